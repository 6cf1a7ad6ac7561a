//! Everyday commands without flags, and moving and restoring a member's directory.

use std::fs;

use mesh30k_client::ApiClient;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_closely, wait_until};
use rustix::process::Signal;

#[track_caller]
fn says(member: &Member, command: &str, code: i32, parts: &[&str]) {
    let answer = member.shell.run(&command.split(' ').collect::<Vec<_>>());
    let said = unwrapped(&format!("{}\n{}", answer.stdout, answer.stderr));
    assert!(
        answer.code == Some(code) && parts.iter().all(|part| said.contains(part)),
        "{command}: {answer:?}"
    );
}

#[test]
fn members_need_no_keys_and_survive_move_and_restore() {
    let mut ana = Member::init("ana");
    for command in [
        "freeze --reason drill --duration 1.5h",
        "thaw --reason over",
        "wallet balance",
        "wallet key show node",
        "doctor no-work",
        "doctor",
    ] {
        ana.shell.run_ok(command);
    }
    says(
        &ana,
        "doctor",
        0,
        &[
            "ok native other nodes may not",
            "ok confinement",
            "ok gpus",
            "ok environments",
        ],
    );
    says(
        &ana,
        "node config set resources.coers 1",
        2,
        &["did you mean resources.cores?"],
    );
    says(
        &ana,
        "node config set native.allow ben",
        0,
        &["Restart needed"],
    );
    says(
        &ana,
        "gov carbon signal BD flood",
        0,
        &["emergency in BD until"],
    );
    says(&ana, "node logs", 0, &["frozen", "thawed", "(drill): over"]);
    let follower = ana.shell.paste("follower", "exec mesh30k node logs -f");
    follower.wait_for("(drill): over");
    let metrics_address = format!("127.0.0.1:{}", Member::new("ports").api_port);
    ana.shell.run_ok(&format!(
        "node config set api.metrics_listen {metrics_address}"
    ));
    says(&ana, "invite --expires 40d", 2, &["at most 30 days"]);
    says(&ana, "invite --expires 30d", 0, &["This token admits"]);
    says(
        &ana,
        "join --agents 7",
        0,
        &["warn node already running", "not applied"],
    );
    says(
        &ana,
        "node backup --out alone.backup",
        0,
        &["and the ledger up to block"],
    );

    // The mesh makes blocks only if its single validator still signs after the move.
    fs::rename(ana.dir(), ana.shell.home().join("moved")).unwrap();
    let stopped = ana.node.take().unwrap().ended();
    assert!(
        unwrapped(&stopped.stderr).contains("moved or deleted"),
        "{stopped:?}"
    );
    says(
        &ana,
        "status",
        2,
        &["no longer exists", "mesh30k join --dir NEW"],
    );
    ana.node = Some(ana.shell.start(&["join", "--dir", "moved"]));
    // A command waits for a node that is starting.
    wait_closely("the API listens", OUTCOME_TIMEOUT, || {
        ana.api()
            .text("/healthz")
            .map_err(|error| error.to_string())
    });
    ana.shell.run_ok("task list");
    ana.wait_ready();
    let ben = ana.add("ben");
    follower.wait_for("the node has restarted");
    follower.wait_for("ben joined the mesh");
    drop(follower);
    let scraper = ApiClient::new(&format!("http://{metrics_address}"));
    assert!(
        scraper
            .text("/metrics")
            .unwrap()
            .contains("mesh30k_validator_seated")
    );
    assert!(scraper.text("/v1/status").is_err() && scraper.text("/healthz").is_err());
    ana.prints("doctor", "ok native jobs are allowed for ben");
    let mut cleo = ana.add("cleo");
    cleo.wait_validators(3);
    says(
        &ben,
        "freeze --reason drill",
        4,
        &["not an operator", "(ana)"],
    );
    says(
        &ben,
        "mesh member remove cleo",
        4,
        &["not an operator", "(ana)"],
    );
    ana.wait_validators(3);
    says(
        &ana,
        "mesh member remove cleo --dry-run",
        0,
        &["from 3 validators to 1"],
    );
    says(&ben, "event broadcast why", 4, &["not an operator"]);
    let account = |name: &str| {
        ben.shell
            .run_ok(&format!("wallet balance {name}"))
            .split(' ')
            .next()
            .map(str::to_owned)
    };
    assert_eq!(account("ana"), account("node:1"));

    let listing = ben.shell.run_ok("market offer program toolbox.wasm");
    cleo.prints(
        &format!("market buy {} --out bought.wasm --json", listing.trim()),
        "blob",
    );
    let read = |name: &str| fs::read(cleo.shell.home().join(name)).unwrap();
    assert!(read("bought.wasm") == read("toolbox.wasm"));

    let old_key = cleo.validator_key();
    cleo.shell.run_ok("node backup --out cleo.backup");
    cleo.node = None;
    fs::remove_dir_all(cleo.dir()).unwrap();
    says(
        &cleo,
        "node restore cleo.backup --keep all",
        0,
        &["mesh30k join --dir"],
    );
    // The test runner may ignore SIGHUP, as under `nohup`.
    cleo.node = Some(
        cleo.shell
            .paste("node", "exec env --default-signal=HUP mesh30k join"),
    );
    cleo.wait_ready();
    wait_until(
        "the restored member is seated with its new key",
        OUTCOME_TIMEOUT,
        || {
            let seats = ben
                .api()
                .validators()
                .map_err(|error| error.to_string())?
                .validators;
            let key = cleo.validator_key();
            let is_seated = key != old_key
                && seats
                    .iter()
                    .any(|seat| key == seat.validator_key.to_string());
            if is_seated {
                Ok(())
            } else {
                Err(cleo.node.as_ref().unwrap().said())
            }
        },
    );

    // Closing the terminal stops a node gracefully.
    let node = cleo.node.take().unwrap();
    node.signal(Signal::HUP);
    assert_eq!(node.ended().code, Some(0));
}

#[test]
fn signed_command_never_guesses_between_two_networks() {
    let ana = Member::init("ana");
    let ports = Member::new("other");
    let second = ana.shell.paste(
        "second",
        &format!(
            "exec mesh30k init club --name ana --region KE --listen /ip4/127.0.0.1/tcp/{} \
             --api-listen 127.0.0.1:{}",
            ports.p2p_port, ports.api_port
        ),
    );
    second.wait_for("Ctrl-C stops the node");

    says(&ana, "network list", 0, &["club running", "lab running"]);
    says(
        &ana,
        "freeze --reason drill",
        2,
        &["(club, lab)", "--network"],
    );
    says(&ana, "--network lav status", 2, &["club, lab"]);
    says(
        &ana,
        "--network lab freeze --reason drill",
        0,
        &["on lab with key node"],
    );
    says(&ana, "thaw --reason over --network club", 4, &["on club"]);
    says(&ana, "thaw --reason over --network lab", 0, &["on lab"]);
}
