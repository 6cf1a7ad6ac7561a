//! One person launches a public test network by following docs/guides/founding.md, and later hands it over. The others
//! know only the commands that the launch prints.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::status::SolePower;
use mesh30k_client::ApiClient;
use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::{Background, Shell, unwrapped};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

const LABEL: &str = "run by one party";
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
        let flags = format!("--agents 1 --listen /ip4/127.0.0.1/tcp/{} --api-listen {api}", ports.free().unwrap());
        Self { shell: Shell::new(home), client: ApiClient::new(&api), flags }
    }

    fn starts(&self, command: &str) -> Background {
        self.shell.paste("node", &format!("exec {command} {}", self.flags))
    }

    fn account(&self) -> AccountRow {
        serde_json::from_str(&self.shell.run_ok("wallet balance --json")).unwrap()
    }

    fn key_file(&self) -> String {
        self.shell.home().join("data/mesh30k/harbour-testnet/keys/account.key").display().to_string()
    }

    #[track_caller]
    fn sees_powers(&self, expected: &[SolePower]) {
        wait_until("the label changes", OUTCOME_TIMEOUT, || match self.client.status() {
            Ok(status) if status.one_party == expected => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    #[track_caller]
    fn sees_reset(&self, command: &str) {
        wait_until("status reports the reset", OUTCOME_TIMEOUT, || {
            let said = unwrapped(&self.shell.run_ok("status"));
            if said.contains("This network was reset") && said.contains(command) { Ok(()) } else { Err(said) }
        });
    }

    #[track_caller]
    fn sees_earnings(&self) {
        wait_until("the ledger holds the price for the host", OUTCOME_TIMEOUT, || {
            let row = self.account();
            if row.held_uftns.is_zero() { Err(format!("{row:?}")) } else { Ok(()) }
        });
    }
}

/// Sends one request, and returns all that the server sends until it closes the connection.
fn http(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(format!("{request} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn check_public_port(address: &str, join: &str) {
    let label_in_file = r#""run_by_one_party": true"#;
    for (request, wanted) in [("GET /", [LABEL, join]), ("GET /network.json", [label_in_file, r#""edition": 2"#])] {
        wait_until(request, OUTCOME_TIMEOUT, || {
            let answer = http(address, request);
            if wanted.iter().all(|words| answer.contains(*words)) { Ok(()) } else { Err(answer) }
        });
    }
    for path in ["/v1/status", "/v1/owner", "/metrics", "/node.toml", "/keys/account.key", "/../keys/account.key"] {
        assert!(http(address, &format!("GET {path}")).starts_with("HTTP/1.1 404"), "{path}");
    }
    assert!(http(address, "POST /v1/transactions").starts_with("HTTP/1.1 405"));
}

/// The founder gives up the operator key by a vote, and then its majority.
fn hand_over(founder: &Person, successors: [&Person; 2]) {
    let [first, second] = successors.map(Person::key_file);
    founder.shell.run_ok(&format!("gov propose operators --remove node --add {first} --add {second} --threshold 2"));
    // Proposals 1 and 2 were applications for a seat.
    founder.shell.run_ok("gov vote 3 yes");
    let newcomer = successors[1];
    wait_until("the newcomer sees the proposal", OUTCOME_TIMEOUT, || {
        newcomer.client.text("/v1/proposals/3").map_err(|error| error.to_string())
    });
    assert!(newcomer.shell.run_ok("gov vote 3 no").contains("voted no"));
    newcomer.sees_powers(&[SolePower::Votes]);
    for node in [2, 3] {
        founder.shell.run_ok(&format!("wallet send 70000000 node:{node}"));
    }
    newcomer.sees_powers(&[]);
    assert!(!unwrapped(&newcomer.shell.run_ok("status")).contains(LABEL));
    assert_eq!(founder.shell.run(&["freeze", "--reason", "again"]).code, Some(4));
}

#[test]
fn one_person_launches_a_test_network_and_hands_it_over() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, validator, newcomer] =
        ["ana", "ben", "cem"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let public = format!("127.0.0.1:{}", ports.free().unwrap());
    let quick = format!("--parameter voting_ms=10s --parameter timelock_ms=0s --set network.publish={public}");
    let server = founder.starts(&format!("mesh30k network launch harbour --address 127.0.0.1 {quick}"));
    server.wait_for(READY);
    let said = server.said();
    let printed: Vec<&str> = said.lines().map(str::trim).filter(|line| line.starts_with("mesh30k join http")).collect();
    let [join, join_as_validator, _, _] = printed[..] else { panic!("{said}") };
    founder.sees_powers(&[SolePower::Operator, SolePower::Votes, SolePower::Validator]);
    check_public_port(&public, join);
    let metrics = founder.client.text("/metrics").unwrap();
    for name in ["mesh30k_public_requests_total", "mesh30k_public_file_expiry_timestamp_seconds"] {
        let value = metrics.lines().find_map(|line| line.strip_prefix(name));
        assert!(value.is_some_and(|value| value != " 0"), "{name}: {metrics}");
    }
    let replaced = newcomer.shell.run(&["join", &format!("http://{public}/network.json#{}", "0".repeat(40))]);
    assert!(replaced.code == Some(4) && unwrapped(&replaced.stderr).contains("was reset"), "{replaced:?}");

    let nodes = [validator.starts(join_as_validator), newcomer.starts(join)];
    for node in &nodes {
        node.wait_for(READY);
        assert!(unwrapped(&node.said()).contains(LABEL) && !node.said().contains("without TLS"), "{}", node.said());
    }
    nodes[0].wait_for("applied for a seat");
    // The newcomer has stolen the validator's token.
    newcomer.shell.run_ok(join_as_validator.strip_prefix("mesh30k ").unwrap());
    wait_until("the founder refuses the used token", OUTCOME_TIMEOUT, || {
        let said = unwrapped(&server.said());
        if said.contains("Skipped proposal 2") { Ok(()) } else { Err(said) }
    });
    assert!(unwrapped(&newcomer.shell.run_ok("status")).contains(LABEL));
    assert_eq!(newcomer.shell.run_ok("run builtin:toolbox --remote --text hello -- upper"), "HELLO");
    let host = newcomer.client.status().unwrap().node.unwrap();
    founder.shell.run_ok(&format!("run builtin:toolbox --host {host} --text hello -- upper"));
    newcomer.sees_earnings();
    founder.sees_powers(&[SolePower::Operator, SolePower::Votes]);

    assert_eq!(newcomer.shell.run(&["freeze", "--reason", "prank"]).code, Some(4));
    assert!(founder.shell.run_ok("freeze --reason drill").contains("global frozen"));
    assert!(founder.shell.run_ok("thaw --reason over").contains("global thawed"));
    hand_over(&founder, [&validator, &newcomer]);
    let again = founder.shell.run_ok("network launch harbour");
    assert!(again.contains("already running") && again.contains(join), "{again}");

    let [validator_node, _newcomer_node] = nodes;
    drop((server, validator_node));
    let _server = founder.starts(&format!("mesh30k network launch harbour-2 --address 127.0.0.1 {quick}"));
    newcomer.sees_reset(&format!("mesh30k join http://{public}/network.json"));
}
