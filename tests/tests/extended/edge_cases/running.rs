//! Mistakes and attacks against a running mesh. All cases share one small mesh, which must stay
//! healthy.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::types::Uftns;
use mesh30k_tests::cli::{CommandOutput, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

/// The timeout of an adversarial connection.
const ATTACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of one garbage payload.
const GARBAGE_BYTES: usize = 64 * 1_024;
/// The number of concurrent adversarial connections.
const ATTACKERS: usize = 32;

struct Setup {
    mesh: TestMesh,
    shell: Shell,
    home: PathBuf,
}

#[test]
fn mesh_withstands_mistakes_and_attacks() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start(3, 3, 6);
    let shell = Shell::of(home.path(), &mesh);
    let mut setup = Setup {
        mesh,
        shell,
        home: home.path().to_owned(),
    };
    let before: Vec<u32> = [1, 2, 3].map(|number| setup.mesh.pid(number)).to_vec();
    data_directory_in_use(&mut setup);
    ports_in_use(&setup);
    refusals_of_the_ledger(&setup);
    garbage_at_p2p_port(&setup);
    garbage_at_api(&setup);
    foreign_hosts(&setup);
    for number in [1, 2, 3] {
        let status = setup.mesh.status(number).unwrap();
        assert!(
            status.not_ready.is_empty() && status.halted.is_none(),
            "node {number}: {status:?}"
        );
        assert!(setup.mesh.ended(number).is_none());
        assert!(
            !setup.mesh.log(number).contains("panicked"),
            "node {number} panicked"
        );
    }
    assert_eq!(
        [1, 2, 3].map(|number| setup.mesh.pid(number)).to_vec(),
        before
    );
    receipts(setup);
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn says(answer: &CommandOutput, code: i32, parts: &[&str]) {
    assert_eq!(answer.code, Some(code), "{answer:?}");
    for part in parts {
        assert!(
            answer.stderr.contains(part),
            "`{part}` is not in: {}",
            answer.stderr
        );
    }
}

fn data_directory_in_use(setup: &mut Setup) {
    let pid = format!("pid {}", setup.mesh.pid(2));
    let config = setup.mesh.node(2).config.clone();
    let answer = setup.shell.run(&["node", "run", "--config", text(&config)]);
    says(&answer, 1, &["in use", &pid]);
}

fn ports_in_use(setup: &Setup) {
    let one = setup.mesh.node(1);
    let two = setup.mesh.node(2);
    let run = ["node", "run", "--config", text(&one.config)];
    let own = setup.home.join("own");
    let elsewhere = || Shell::new(&setup.home).with("MESH30K_NODE_DATA_DIR", text(&own));
    // Use node 1's configuration with a different data directory, so that both ports are in use.
    let free = "/ip4/127.0.0.1/tcp/0";
    let answer = elsewhere().with("MESH30K_P2P_LISTEN", free).run(&run);
    says(
        &answer,
        1,
        &["api.listen", &one.api.to_string(), "already in use"],
    );
    let taken = format!("/ip4/127.0.0.1/tcp/{}", two.p2p_port);
    let answer = elsewhere()
        .with("MESH30K_API_LISTEN", "127.0.0.1:0")
        .with("MESH30K_P2P_LISTEN", &taken)
        .run(&run);
    says(&answer, 1, &[&two.p2p_port.to_string(), "in use"]);
}

fn refusals_of_the_ledger(setup: &Setup) {
    let bob = setup.mesh.account("bob").to_string();
    let send = |amount: &str| {
        setup
            .shell
            .run(&["wallet", "send", amount, &bob, "--key", "alice", "--json"])
    };
    let balance = || {
        let row = setup.shell.run(&["wallet", "balance", "alice", "--json"]);
        serde_json::from_str::<AccountRow>(&row.stdout)
            .unwrap()
            .balance_uftns
    };
    let before = balance();
    let overdrawn = send("999999999");
    says(&overdrawn, 4, &["mesh30k: "]);
    assert_eq!(send("1").code, Some(0));
    let spent = before.0 - balance().0;
    assert!(
        spent > Uftns::ftns(1).0 && spent < Uftns::ftns(2).0,
        "{spent} uFTNS for a payment of 1 FTNS"
    );
}

/// Returns deterministic pseudo-random bytes.
fn garbage(seed: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_u32.wrapping_add(seed as u32);
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        state as u8
    };
    (0..GARBAGE_BYTES).map(|_| next()).collect()
}

/// Opens a connection, writes `bytes` while ignoring errors, and returns the connection.
fn stranger(to: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect_timeout(&to, ATTACK_TIMEOUT).unwrap();
    stream.set_read_timeout(Some(ATTACK_TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(ATTACK_TIMEOUT)).unwrap();
    // The node may close the connection at any time.
    let _ = stream.write_all(bytes);
    stream
}

fn still_works(setup: &Setup, after: &str) {
    for number in setup.mesh.numbers() {
        let status = setup.mesh.status(number).unwrap();
        assert!(
            status.not_ready.is_empty(),
            "node {number} after {after}: {:?}",
            status.not_ready
        );
        let api = setup.mesh.node(number).api;
        assert_eq!(
            http(api, &request("/readyz", &api.to_string())).0,
            200,
            "after {after}"
        );
    }
    let bob = setup.mesh.account("bob").to_string();
    let answer = setup
        .shell
        .run(&["wallet", "send", "0.5", &bob, "--key", "alice"]);
    assert_eq!(answer.code, Some(0), "a payment after {after}: {answer:?}");
}

fn garbage_at_p2p_port(setup: &Setup) {
    let to = SocketAddr::from(([127, 0, 0, 1], setup.mesh.node(1).p2p_port));
    // Send a broken handshake, a huge length prefix, or plain garbage. Half of the connections stay
    // open.
    let openings: [&[u8]; 4] = [
        b"\x13/multistream/1.0.0\n\x07/noise\n",
        &[0xff; 16],
        b"GET / HTTP/1.1\r\n\r\n",
        b"",
    ];
    let strangers =
        (0..ATTACKERS).map(|seed| stranger(to, &[openings[seed % 4], &garbage(seed)].concat()));
    let staying: Vec<TcpStream> = strangers.step_by(2).collect();
    still_works(setup, "garbage at the p2p port");
    drop(staying);
}

fn garbage_at_api(setup: &Setup) {
    let to = setup.mesh.node(1).api;
    let staying: Vec<TcpStream> = (0..ATTACKERS)
        .map(|seed| stranger(to, &garbage(seed)))
        .collect();
    let body = "{\"hex\":\"".to_owned() + &"0".repeat(20 * 1_024 * 1_024);
    let token = setup.mesh.api(1).token().unwrap();
    assert_eq!(http(to, &post(to, "guessed", "")).0, 401);
    let huge = post(to, &token, &body);
    let half = stranger(to, &huge.as_bytes()[..1_000]);
    let (code, _) = http(to, &huge);
    assert!(code == 0 || code == 413, "20 MiB of transaction: {code}");
    for wrong in [
        "not json",
        "{}",
        "{\"hex\":\"zz\"}",
        "{\"hex\":\"00\",\"more\":1}",
        "{\"hex\":\"deadbeef\"}",
    ] {
        let (code, text) = http(to, &post(to, &token, wrong));
        assert!((400..500).contains(&code), "{wrong}: {code} {text}");
        let (_, problem) = text.split_once("\r\n\r\n").unwrap();
        let problem: mesh30k_api::problem::Problem = serde_json::from_str(problem).unwrap();
        assert!(
            problem.status == code && !problem.detail.is_empty(),
            "{problem:?}"
        );
    }
    still_works(setup, "garbage at the API");
    drop((staying, half));
}

fn foreign_hosts(setup: &Setup) {
    let api = setup.mesh.node(1).api;
    let port = api.port();
    let rebound = [
        format!("evil.example:{port}"),
        format!("127.0.0.1.evil.example:{port}"),
        format!("10.0.0.1:{port}"),
    ];
    for host in rebound.iter().map(String::as_str).chain(["127.0.0.1:", ""]) {
        let (code, text) = http(api, &request("/v1/status", host));
        assert_eq!(code, 403, "Host: {host}: {text}");
    }
    // A client behind a tunnel would send one of the last two `Host` values.
    for host in [
        api.to_string(),
        format!("localhost:{port}"),
        "127.0.0.1:1".into(),
        "127.0.0.1".into(),
    ] {
        assert_eq!(
            http(api, &request("/v1/status", &host)).0,
            200,
            "Host: {host}"
        );
    }
}

fn request(path: &str, host: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")
}

fn post(to: SocketAddr, token: &str, body: &str) -> String {
    format!(
        "POST /v1/transactions HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\nAuthorization: \
         Bearer {token}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Sends a raw HTTP request and returns the status code and the full response.
fn http(to: SocketAddr, request: &str) -> (u16, String) {
    answer_of(stranger(to, request.as_bytes()))
}

/// Reads an HTTP response. The status is 0 if the node closed the connection without responding.
fn answer_of(mut stream: TcpStream) -> (u16, String) {
    let mut bytes = Vec::new();
    // Ignore read errors and use whatever was received.
    let _ = stream.read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes).into_owned();
    (
        text.split_whitespace()
            .nth(1)
            .and_then(|code| code.parse().ok())
            .unwrap_or(0),
        text,
    )
}

/// Fetches a receipt and state proofs from the mesh, stops the mesh, and verifies them offline.
fn receipts(setup: Setup) {
    let bob = setup.mesh.account("bob").to_string();
    let sent = setup
        .shell
        .run(&["wallet", "send", "2", &bob, "--key", "alice", "--json"]);
    let id = serde_json::from_str::<TransactionRow>(&sent.stdout)
        .unwrap()
        .id
        .to_string();
    let receipt = setup.shell.run(&["wallet", "receipt", &id]).stdout;
    let (held, absent) = proofs_of_state(&setup, &bob);
    let balance = setup.shell.run(&["wallet", "balance", "bob", "--json"]);
    let balance = serde_json::from_str::<AccountRow>(&balance.stdout)
        .unwrap()
        .balance_uftns;
    let genesis = setup.home.join("genesis.json");
    fs::copy(setup.mesh.layout().genesis_file(), &genesis).unwrap();
    let api = setup.mesh.node(1).api;
    drop(setup.mesh);
    wait_until("the mesh is gone", ATTACK_TIMEOUT, || {
        TcpStream::connect(api).map_or(Ok(()), |_| Err(api.to_string()))
    });

    let shell = Shell::new(&setup.home);
    let path = setup.home.join("receipt.json");
    let verify = |content: &str| {
        fs::write(&path, content).unwrap();
        shell.run(&["wallet", "verify", text(&path), "--genesis", text(&genesis)])
    };
    let valid = verify(&receipt);
    assert!(
        valid.code == Some(0) && valid.stdout.contains(&id) && valid.stdout.contains("final"),
        "{valid:?}"
    );

    no_digit_may_change(&receipt, verify);
    let valid = verify(&held);
    for part in [
        &format!("account {bob} holds {balance} after block"),
        "certified by nodes",
        "block time 20",
    ] {
        assert!(
            valid.code == Some(0) && valid.stdout.contains(part),
            "no `{part}`: {valid:?}"
        );
    }
    no_digit_may_change(&held, verify);
    let valid = verify(&absent);
    assert!(
        valid.code == Some(0) && valid.stdout.contains("does not exist after block"),
        "{valid:?}"
    );
    let hidden = verify(&absent.replace(&hex_text(&absent, "key"), &hex_text(&held, "key")));
    says(&hidden, 1, &["the state proof is invalid"]);
    says(
        &verify("{}"),
        1,
        &["is neither a receipt", "nor a state proof"],
    );
    let other = verify(&receipt.replace(&hex_text(&receipt, "tx_root"), &"0".repeat(64)));
    says(
        &other,
        1,
        &["the certificate is for block", "but the header is block"],
    );
}

/// Returns two state proofs as JSON: an inclusion proof for Bob's account, and a non-inclusion
/// proof for an unknown account.
fn proofs_of_state(setup: &Setup, bob: &str) -> (String, String) {
    let nobody = mesh30k_ledger::types::AccountId([7; 20]).to_string();
    let prove = |account: &str, name: &str| {
        let path = setup.home.join(name);
        let answer = setup
            .shell
            .run(&["wallet", "prove", account, "--out", text(&path)]);
        assert!(
            answer.code == Some(0) && answer.stdout.contains("mesh30k wallet verify"),
            "{answer:?}"
        );
        fs::read_to_string(path).unwrap()
    };
    let proofs = (prove(bob, "held.json"), prove(&nobody, "absent.json"));
    let again = setup.shell.run(&[
        "wallet",
        "prove",
        bob,
        "--out",
        text(&setup.home.join("held.json")),
    ]);
    says(&again, 2, &["already exists"]);
    says(
        &setup.shell.run(&["wallet", "prove", "--out", "x.json"]),
        2,
        &["no default key"],
    );
    says(
        &setup
            .shell
            .run(&["wallet", "prove", "--state-key", "6g", "--out", "x.json"]),
        2,
        &["is not hexadecimal"],
    );
    let outside = setup
        .shell
        .run(&["wallet", "prove", "--state-key", "6d74", "--out", "x.json"]);
    says(&outside, 4, &["key 6d74 is not in the committed state"]);
    proofs
}

/// Asserts that changing a digit in any field makes the proof fail with an error message.
fn no_digit_may_change(proof: &str, verify: impl Fn(&str) -> CommandOutput) {
    let places = places(proof);
    assert!(
        places.len() >= 20,
        "a proof has hashes, signatures and numbers: {proof}"
    );
    for place in places {
        let mut changed = proof.to_owned().into_bytes();
        changed[place] = flip(changed[place]);
        let answer = verify(std::str::from_utf8(&changed).unwrap());
        let around = proof.get(place.saturating_sub(60)..place + 10);
        assert!(
            answer.code.is_some_and(|code| code != 0),
            "a bit flipped in {around:?} passes: {answer:?}"
        );
        assert!(
            answer.stderr.starts_with("mesh30k: ") && answer.stderr.len() > 20,
            "no reason: {answer:?}"
        );
    }
}

/// Returns the position of one digit in every hex string and every number of a JSON document.
fn places(json: &str) -> Vec<usize> {
    let mut places = Vec::new();
    let mut at = 0;
    for (index, part) in json.split('"').enumerate() {
        let is_text = index % 2 == 1;
        if is_text && part.len() >= 40 && part.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            places.push(at + part.len() / 2);
        }
        let bytes = part.as_bytes();
        let ends_number = |at: &usize| {
            bytes[*at].is_ascii_digit() && !bytes.get(at + 1).is_some_and(u8::is_ascii_digit)
        };
        if !is_text {
            places.extend(
                (0..bytes.len())
                    .filter(ends_number)
                    .map(|inside| at + inside),
            );
        }
        at += part.len() + 1;
    }
    places
}

/// Flips the lowest bit of a hex digit.
fn flip(digit: u8) -> u8 {
    let value = (digit as char).to_digit(16).unwrap() ^ 1;
    char::from_digit(value, 16).unwrap() as u8
}

/// Returns the hex string of the first field with this name.
fn hex_text(json: &str, field: &str) -> String {
    let after = json.split_once(&format!("\"{field}\"")).unwrap().1;
    after.split('"').nth(1).unwrap().to_owned()
}
