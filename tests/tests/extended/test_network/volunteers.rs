//! A test network goes on when machines are absent, and when its founder's server moves.

use std::path::Path;

use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_home::config::NetworkFile;
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::Background;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::{Person, READY};

/// Returns a person whose node could serve the network file as a validator, and the port on which
/// it would.
fn person_with_public_port(home: &Path, ports: &mut Ports) -> (Person, u16) {
    let mut person = Person::new(home, ports);
    let mut free = Vec::new();
    let public = loop {
        let port = ports.free().unwrap();
        if free.contains(&(port - 50)) {
            break port;
        }
        free.push(port);
    };
    let api = person.client.base().trim_start_matches("http://");
    person.flags = format!(
        "--agents 1 --listen /ip4/127.0.0.1/tcp/{} --api-listen {api}",
        public - 50
    );
    (person, public)
}

/// Starts a node, and waits until it is ready.
#[track_caller]
fn ready(person: &Person, command: &str) -> Background {
    let node = person.starts(command);
    node.wait_for(READY);
    node
}

/// Returns the `join` commands that a launch has printed. The first is for anyone, and the others
/// are for validators.
fn join_commands(server: &Background) -> Vec<String> {
    server
        .said()
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("mesh30k join http"))
        .map(Into::into)
        .collect()
}

#[track_caller]
fn runs_a_task(requester: &Person, host: &Person) {
    let host = host.client.status().unwrap().node.unwrap().to_string();
    wait_until("a task runs", OUTCOME_TIMEOUT, || {
        let answer = requester.shell.run(&[
            "run",
            "builtin:toolbox",
            "--host",
            &host,
            "--text",
            "a",
            "--",
            "upper",
        ]);
        if answer.code == Some(0) {
            Ok(())
        } else {
            Err(format!("{answer:?}"))
        }
    });
}

#[test]
#[ignore = "is slow: make soak"]
fn newcomer_joins_and_works_while_the_founder_is_down() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [
        (founder, public),
        (second, mirror),
        (third, _),
        (newcomer, _),
    ] = ["ana", "ben", "cem", "dan"]
        .map(|name| person_with_public_port(&root.path().join(name), &mut ports));
    // The sector must fail over by itself, and not be reported as lost.
    let parameters =
        "--parameter voting_ms=10s --parameter timelock_ms=0s --parameter sector_lost_after_ms=1d";
    let launch = format!(
        "mesh30k network launch harbour --address 127.0.0.1 --set \
         network.publish=127.0.0.1:{public}"
    );
    let server = ready(&founder, &format!("{launch} {parameters}"));
    let commands = join_commands(&server);
    let _validators = [second.starts(&commands[1]), third.starts(&commands[2])];
    wait_until(
        "the sector has three voters",
        OUTCOME_TIMEOUT,
        || match second.client.call(routes::MESH_TREE) {
            Ok(tree) if tree.sectors.iter().any(|sector| sector.voters.len() == 3) => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
    drop(server);

    let join = commands[0].replace(&format!(":{public}/"), &format!(":{mirror}/"));
    wait_until(
        "status names the other validator's URL",
        OUTCOME_TIMEOUT,
        || {
            let said = third.shell.run_ok("status");
            let is_named =
                |command: &str| said.contains(command.trim_start_matches("mesh30k join "));
            if is_named(&join) && !is_named(&commands[0]) {
                Ok(())
            } else {
                Err(said)
            }
        },
    );
    let _node = ready(&newcomer, &join);
    runs_a_task(&newcomer, &third);
}

#[test]
fn network_follows_its_server_to_a_new_address() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [mut founder, member, newcomer] =
        ["ana", "ben", "cem"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let public = ports.free().unwrap();
    let launch = |ip| {
        format!("mesh30k network launch harbour --address {ip} --set network.publish={ip}:{public}")
    };
    let server = ready(&founder, &launch("127.0.0.1"));
    let old = join_commands(&server).remove(0);
    let _member_node = ready(&member, &old);
    let refused = founder
        .shell
        .run(&["network", "launch", "harbour", "--address", "127.0.0.2"]);
    assert!(
        refused.code != Some(0) && refused.stderr.contains("cannot change"),
        "{refused:?}"
    );
    server.interrupt();

    // Nothing listens at the old address any more.
    founder.flags = founder.flags.replace("/ip4/127.0.0.1/", "/ip4/127.0.0.2/");
    let server = ready(&founder, &launch("127.0.0.2"));
    let new = join_commands(&server).remove(0);
    assert_eq!(new, old.replace("127.0.0.1", "127.0.0.2"));
    let _newcomer_node = ready(&newcomer, &new);
    wait_until(
        "the member learns the new address",
        OUTCOME_TIMEOUT,
        || match member.client.validators() {
            Ok(set) if set.validators[0].addresses[0].starts_with("/ip4/127.0.0.2/") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
    runs_a_task(&member, &newcomer);

    let copy = "cp data/mesh30k/harbour-testnet/network.json .; mesh30k network renew network.json";
    founder.shell.script_ok(copy);
    let renewed = NetworkFile::read(&founder.shell.home().join("network.json")).unwrap();
    let renewed = renewed.description();
    assert_eq!(renewed.expiry(), renewed.latest_expiry());

    // The file follows the configuration, also when a service starts the node with `join`.
    server.interrupt();
    let _server = ready(
        &founder,
        "mesh30k join --set network.public_url=http://127.0.0.3:1/mesh",
    );
    let public = ApiClient::new(&format!("127.0.0.2:{public}"));
    wait_until(
        "the file names the proxy",
        OUTCOME_TIMEOUT,
        || match public.text("/network.json") {
            Ok(file) if file.contains("http://127.0.0.3:1/mesh/network.json") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
}
