//! One person launches a public test network with the commands of the README and
//! docs/guides/founding.md, and later hands it over. The others know only the commands that the
//! launch prints.

mod clocks;
mod first_day;
mod lying_gateway;
mod models;
mod month;
mod programs;
mod recovery;
mod validators;
mod volunteers;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::status::SolePower;
use mesh30k_client::ApiClient;
use mesh30k_client::carbon_totals::CarbonTotals;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::types::ProposalId;
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::guide::{self, Commands};
use mesh30k_tests::readme;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

use crate::dashboard;

const PAGE: &str = include_str!("../../../docs/guides/founding.md");
const LABEL: &str = "run by one party";
/// Short votes, and a faucet for two nodes a day.
const PARAMETERS: &str = "--parameter voting_ms=10s --parameter timelock_ms=0s --parameter \
    faucet_per_period_uftns=20FTNS";
const READY: &str = "Ctrl-C stops the node.";

/// A person with a home directory and free ports.
struct Person {
    shell: Shell,
    client: ApiClient,
    /// The flags that let several nodes share this machine.
    flags: String,
}

impl Person {
    fn new(home: &Path, ports: &mut Ports) -> Self {
        fs::create_dir(home).unwrap();
        let api = format!("127.0.0.1:{}", ports.free().unwrap());
        let flags = format!(
            "--agents 1 --listen /ip4/127.0.0.1/tcp/{} --api-listen {api}",
            ports.free().unwrap()
        );
        let shell = Shell::new(home).with("MESH30K_PASSPHRASE", "only this person knows it");
        Self {
            shell,
            client: ApiClient::new(&api),
            flags,
        }
    }

    fn starts(&self, command: &str) -> Background {
        self.shell
            .paste("node", &format!("exec {command} {}", self.flags))
    }

    fn account(&self) -> AccountRow {
        serde_json::from_str(&self.shell.run_ok("wallet balance --json")).unwrap()
    }

    /// Runs the guide's first block that contains `words`, with `values` for its placeholders.
    /// Returns the last proposal that it opened, which also replaces the placeholder `ID`.
    #[track_caller]
    fn follows(&self, words: &str, values: &[(String, String)]) -> Option<ProposalId> {
        let mut proposal: Option<ProposalId> = None;
        for line in guide::block(PAGE, words).lines() {
            let line =
                proposal.map_or_else(|| line.to_owned(), |id| line.replace("ID", &id.to_string()));
            let command = values.iter().fold(line, |line, (name, value)| {
                line.replace(name.as_str(), value)
            });
            let answer = self.shell.paste("guide", &command).ended();
            assert_eq!(answer.code, Some(0), "{command}: {answer:?}");
            if let Some((id, _)) = answer
                .stdout
                .strip_prefix("proposed ")
                .and_then(|rest| rest.split_once(':'))
            {
                proposal = Some(id.parse().unwrap());
            }
        }
        proposal
    }

    #[track_caller]
    fn sees_powers(&self, expected: &[SolePower]) {
        wait_until("the label changes", OUTCOME_TIMEOUT, || {
            match self.client.status() {
                Ok(status) if status.one_party == expected => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }

    #[track_caller]
    fn sees_reset(&self, command: &str) {
        wait_until("status reports the reset", OUTCOME_TIMEOUT, || {
            let said = unwrapped(&self.shell.run_ok("status"));
            if said.contains("This network was reset") && said.contains(command) {
                Ok(())
            } else {
                Err(said)
            }
        });
    }

    #[track_caller]
    fn sees_earnings(&self) {
        let host = self.client.status().unwrap().node.unwrap();
        wait_until("the host is paid", OUTCOME_TIMEOUT, || {
            let uses = CarbonTotals::fetch(&self.client)
                .map_err(|error| error.to_string())?
                .uses;
            if uses
                .iter()
                .any(|row| row.key.host == host && row.figures.base_uftns > 0)
            {
                Ok(())
            } else {
                Err(format!("{uses:?}"))
            }
        });
    }
}

/// Sends one request, and returns all that the server sends until it closes the connection.
fn http(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .write_all(
            format!("{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn check_public_port(address: &str, join: &str) {
    let label_in_file = r#""run_by_one_party": true"#;
    for (request, wanted) in [
        ("GET /", [LABEL, join]),
        ("GET /", ["The chain is running", r#"data-live="true""#]),
        ("GET /heartbeat.txt", ["200 OK", "no-cache"]),
        ("GET /network.json", [label_in_file, r#""edition": 2"#]),
    ] {
        wait_until(request, OUTCOME_TIMEOUT, || {
            let answer = http(address, request);
            if wanted.iter().all(|words| answer.contains(*words)) {
                Ok(())
            } else {
                Err(answer)
            }
        });
    }
    for path in [
        "/v1/status",
        "/v1/owner",
        "/metrics",
        "/node.toml",
        "/keys/account.key",
        "/../keys/account.key",
    ] {
        assert!(
            http(address, &format!("GET {path}")).starts_with("HTTP/1.1 404"),
            "{path}"
        );
    }
    assert!(http(address, "POST /v1/tasks").starts_with("HTTP/1.1 404"));
    wait_until("the gateway is open", OUTCOME_TIMEOUT, || {
        let answer = http(address, "GET /v1/validators");
        if answer.starts_with("HTTP/1.1 200") {
            Ok(())
        } else {
            Err(answer)
        }
    });
}

/// Runs the guide's steps 3 and 4 of the handover. `keys` maps its placeholders to the successors'
/// keys and accounts.
fn hand_over(founder: &Person, newcomer: &Person, keys: &[(String, String)]) {
    // The founder's vote would end the voting, so the newcomer votes on another proposal.
    let proposed = founder.shell.run_ok("gov propose text Handover");
    let (id, _) = proposed["proposed ".len()..].split_once(':').unwrap();
    wait_until("the newcomer sees the proposal", OUTCOME_TIMEOUT, || {
        newcomer
            .client
            .proposal(id.parse().unwrap())
            .map_err(|error| error.to_string())
    });
    assert!(
        newcomer
            .shell
            .run_ok(&format!("gov vote {id} no"))
            .contains("voted no")
    );

    let id = founder.follows("gov propose operators", keys).unwrap();
    wait_until(
        "the last proposal is executed",
        OUTCOME_TIMEOUT,
        || match founder.client.proposal(id) {
            Ok(detail) if detail.row.status == ProposalStatus::Executed => Ok(()),
            other => Err(format!("{other:?}")),
        },
    );
    newcomer.sees_powers(&[SolePower::Votes]);
    founder.follows("wallet send 50000000", keys);
    newcomer.sees_powers(&[]);
    assert!(!unwrapped(&newcomer.shell.run_ok("status")).contains(LABEL));
    assert_eq!(
        founder.shell.run(&["freeze", "--reason", "again"]).code,
        Some(4)
    );

    // The successor's voting power is now in the operator key.
    let proposed = newcomer
        .shell
        .run_ok("gov propose text Next --key operator");
    let (id, _) = proposed["proposed ".len()..].split_once(':').unwrap();
    let asked = newcomer.shell.run(&["gov", "vote", id, "yes"]);
    assert!(
        asked.code == Some(2) && unwrapped(&asked.stderr).contains("--key operator (4999"),
        "{asked:?}"
    );
}

/// Runs the guide's step 2 of the handover, and returns the values of its placeholders.
fn operator_keys(successors: [&Person; 3]) -> Vec<(String, String)> {
    let mut values = Vec::new();
    for (number, successor) in (1..).zip(successors) {
        successor.follows("wallet key add operator", &[]);
        let key: Value =
            serde_json::from_str(&successor.shell.run_ok("wallet key show operator --json"))
                .unwrap();
        for (placeholder, field) in [("KEY", "public_key"), ("ACCOUNT", "account")] {
            values.push((
                format!("{placeholder}{number}"),
                key[field].as_str().unwrap().to_owned(),
            ));
        }
    }
    values
}

/// Two of the new operators sign the edition that follows the founder's last one.
fn renew(founder: &Person, [first, second]: [&Person; 2]) {
    let file = |person: &Person| person.shell.home().join("network.json");
    let published = founder
        .shell
        .home()
        .join("data/mesh30k/harbour-testnet/network.json");
    let api = format!("--api {}", founder.client.base());
    fs::copy(&published, file(first)).unwrap();
    first
        .shell
        .run_ok(&format!("network renew network.json {api}"));
    first
        .shell
        .run_ok(&format!("network sign network.json {api}"));
    fs::copy(file(first), file(second)).unwrap();
    second
        .shell
        .run_ok(&format!("network sign network.json {api}"));
    let checked = second.shell.run_ok(&format!(
        "network check network.json --after {}",
        published.display()
    ));
    assert!(
        checked.contains("edition 3") && !unwrapped(&checked).contains(LABEL),
        "{checked}"
    );

    let renewed = fs::read_to_string(file(second)).unwrap();
    let renewed: Value = serde_json::from_str(&renewed).unwrap();
    let contacts = renewed["contacts"].as_array().unwrap();
    for seat in founder.client.validators().unwrap().validators {
        let address = seat.addresses[0].as_str();
        assert!(contacts.contains(&Value::from(address)), "{contacts:?}");
    }
}

fn help_after_the_faucet_ran_out(founder: &Person, latecomer: &Person, node: Background) {
    node.wait_for(READY);
    let account = latecomer.account().account.to_string();
    let said = unwrapped(&node.said());
    assert!(
        said.contains("today's cap") && said.contains(&format!("mesh30k wallet send 10 {account}")),
        "{said}"
    );
    founder.follows("larger faucet", &[("ACCOUNT".to_owned(), account)]);
    wait_until("the latecomer has FTNS", OUTCOME_TIMEOUT, || {
        let row = latecomer.account();
        if row.balance_uftns.is_zero() {
            Err(format!("{row:?}"))
        } else {
            Ok(())
        }
    });
}

/// Returns a documented command for `join`, after checking that the launch has printed it with real
/// values.
#[track_caller]
fn filled_in(documented: &str, printed: &str) -> String {
    let values: Vec<&str> = printed.split(' ').collect();
    let command = documented
        .replace("URL", values[2])
        .replace("TOKEN", values.last().unwrap());
    assert_eq!(command, printed);
    command
}

/// Runs the guide's command for the service, and the README's remaining commands, on the server.
fn operate(founder: &Shell, mut commands: Commands<'_>) {
    // `cli/tests/it/service.rs` installs the unit with a stand-in, and `make try-release` with
    // systemd.
    let install = Commands::of(PAGE).take("service install");
    let unit = founder.script_ok(&format!("{install} --print"));
    assert!(unit.contains("harbour-testnet"), "{unit}");
    let proposed = founder.script_ok(commands.take("gov propose"));
    let (id, _) = proposed
        .strip_prefix("proposed ")
        .unwrap()
        .split_once(':')
        .unwrap();
    assert!(
        founder
            .script_ok(&commands.take("gov vote").replace("ID", id))
            .contains("voted yes")
    );
    assert!(
        founder
            .script_ok(commands.take("freeze"))
            .contains("global frozen")
    );
    assert!(
        founder
            .script_ok(commands.take("thaw"))
            .contains("global thawed")
    );
    commands.finish();
}

#[test]
fn dashboard_says_that_one_party_runs_the_network() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let founder = Person::new(&root.path().join("ana"), &mut ports);
    let mut commands = Commands::of(readme::section(readme::TEST_NETWORK));
    let launch = commands
        .take("network launch")
        .replace("testnet.example.org", "127.0.0.1");
    let server = founder.starts(&format!(
        "{launch} --set network.publish=127.0.0.1:{}",
        ports.free().unwrap()
    ));
    server.wait_for(READY);
    dashboard::shows_one_party(founder.client.base());
}

#[test]
fn free_work_needs_no_server() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, requester, friend] =
        ["ana", "ben", "cem"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let public = format!("--set network.publish=127.0.0.1:{}", ports.free().unwrap());
    let server = founder.starts(&format!(
        "mesh30k network launch harbour --address 127.0.0.1 {public}"
    ));
    server.wait_for(READY);
    let said = server.said();
    let join = said
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("mesh30k join http"))
        .unwrap();
    let laptop = requester.starts(join);
    laptop.wait_for(READY);
    let desktop = friend.starts(&format!(
        "{join} --native-jobs {}",
        requester.account().account
    ));
    desktop.wait_for(READY);
    let host = friend.client.status().unwrap().node.unwrap();
    let remote = format!("run --host {host} -- true");
    requester.shell.run_ok(&remote);

    // After its restart, the laptop has no copy of the registry.
    drop((server, laptop));
    let _laptop = requester.starts("mesh30k join");
    wait_until("a local task runs", OUTCOME_TIMEOUT, || {
        let ran = requester.shell.run(&[
            "run",
            "builtin:toolbox",
            "--local",
            "--text",
            "a",
            "--",
            "upper",
        ]);
        if ran.code == Some(0) {
            Ok(())
        } else {
            Err(format!("{ran:?}"))
        }
    });
    requester.shell.run_ok(&remote);
}

#[test]
fn one_person_launches_a_test_network_and_hands_it_over() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, validator, newcomer, latecomer] =
        ["ana", "ben", "cem", "dan"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let public = format!("127.0.0.1:{}", ports.free().unwrap());
    let quick = format!("{PARAMETERS} --set network.publish={public}");
    let sections = [readme::TEST_NETWORK, readme::GOVERN]
        .map(readme::section)
        .concat();
    let mut commands = Commands::of(&sections);
    let launch = commands
        .take("network launch")
        .replace("testnet.example.org", "127.0.0.1");
    let server = founder.starts(&format!("{launch} {quick}"));
    server.wait_for(READY);
    let said = server.said();
    let printed: Vec<&str> = said
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("mesh30k join http"))
        .collect();
    let [join, join_as_validator, join_as_third, _] = printed[..] else {
        panic!("{said}")
    };
    founder.sees_powers(&[SolePower::Operator, SolePower::Votes, SolePower::Validator]);
    check_public_port(&public, join);
    let metrics = founder.client.text("/metrics").unwrap();
    for name in [
        "mesh30k_public_requests_total",
        "mesh30k_public_file_expiry_timestamp_seconds",
    ] {
        let value = metrics.lines().find_map(|line| line.strip_prefix(name));
        assert!(
            value.is_some_and(|value| value != " 0"),
            "{name}: {metrics}"
        );
    }
    let replaced = newcomer.shell.run(&[
        "join",
        &format!("http://{public}/network.json#{}", "0".repeat(40)),
    ]);
    assert!(
        replaced.code == Some(4) && unwrapped(&replaced.stderr).contains("was reset"),
        "{replaced:?}"
    );

    let nodes = [
        validator.starts(&format!(
            "{} 2>&1",
            filled_in(Commands::of(PAGE).take("--validator"), join_as_validator)
        )),
        newcomer.starts(&filled_in(commands.take("join URL"), join)),
    ];
    for node in &nodes {
        node.wait_for(READY);
        assert!(
            unwrapped(&node.said()).contains(LABEL) && !node.said().contains("without TLS"),
            "{}",
            node.said()
        );
    }
    nodes[0].wait_for("applied for a seat");
    let [merged, apart] = nodes.each_ref().map(Background::said);
    assert!(
        !merged.contains("INFO") && apart.contains(r#""level":"INFO""#),
        "{merged}\n{apart}"
    );
    // The newcomer has stolen the validator's token.
    newcomer
        .shell
        .run_ok(join_as_validator.strip_prefix("mesh30k ").unwrap());
    wait_until(
        "the founder refuses the used token",
        OUTCOME_TIMEOUT,
        || {
            let said = unwrapped(&server.said());
            if said.contains("Skipped proposal 2") {
                Ok(())
            } else {
                Err(said)
            }
        },
    );
    // The set grows from one validator to three, so the first candidate waits for this one.
    newcomer
        .shell
        .run_ok(join_as_third.strip_prefix("mesh30k ").unwrap());
    assert!(unwrapped(&newcomer.shell.run_ok("status")).contains(LABEL));
    assert_eq!(
        newcomer.shell.script_ok(commands.take("builtin:toolbox")),
        "HELLO"
    );
    let host = newcomer.client.status().unwrap().node.unwrap();
    founder.shell.run_ok(&format!(
        "run builtin:toolbox --host {host} --text hello -- upper"
    ));
    newcomer.sees_earnings();
    founder.sees_powers(&[SolePower::Operator, SolePower::Votes]);

    assert_eq!(
        newcomer.shell.run(&["freeze", "--reason", "prank"]).code,
        Some(4)
    );
    operate(&founder.shell, commands);
    let keys = operator_keys([&validator, &newcomer, &latecomer]);
    // The third node joins while the vote runs.
    let late_node = latecomer.starts(join);
    hand_over(&founder, &newcomer, &keys);
    help_after_the_faucet_ran_out(&founder, &latecomer, late_node);
    renew(&founder, [&validator, &newcomer]);
    let again = founder.shell.run_ok("network launch harbour");
    assert!(
        again.contains("already running") && again.contains(join),
        "{again}"
    );

    let [validator_node, _newcomer_node] = nodes;
    drop((server, validator_node));
    let _server = founder.starts(&format!(
        "mesh30k network launch harbour-2 --address 127.0.0.1 {quick}"
    ));
    newcomer.sees_reset(&format!("mesh30k join http://{public}/network.json"));
}
