//! A new node that joins a running mesh.

use std::fs;

use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

use super::{PORTAL, laid_out, says, serve};

/// Returns listen flags with free ports.
fn own_ports() -> [String; 2] {
    let mut ports = Ports::default();
    ["--listen=/ip4/127.0.0.1/tcp/", "--api-listen=127.0.0.1:"]
        .map(|flag| format!("{flag}{}", ports.free().unwrap()))
}

#[test]
fn interrupted_join_resumes_and_registers_once() {
    let mesh = TestMesh::start_distant(2, 1, 4);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    let [listen, api] = own_ports();
    let url = format!(
        "http://127.0.0.1:{}/",
        serve(
            "200 OK",
            &fs::read_to_string(mesh.layout().network_file()).unwrap()
        )
    );
    let join = ["join", &url, "--agents=2", "--hub", &listen, &api];
    for step in [
        "downloaded without TLS",
        "ok keys",
        "ok peers",
        "ok ledger",
        "ok registration",
    ] {
        shell.start(&join).wait_for(step);
    }
    // `join` needs no arguments now, because it saved the network and the flags.
    let node = shell.start(&["join"]);
    for words in [
        "node 3 with 2 agents",
        "ok service",
        "reachability",
        "ok balance",
        "ok dashboard",
        "wallet balance node",
    ] {
        node.wait_for(words);
    }
    node.wait_for("volunteer");
    says(&shell.run(&["status"]), 0, &["volunteer", "per month:"]);
    says(&shell.run(&["status", "--json"]), 0, &["is_volunteer"]);
    says(&shell.run(&join), 0, &["already running"]);
    says(&shell.run(&["wallet", "balance", "node"]), 0, &["FTNS"]);
    says(
        &shell.run(&["doctor"]),
        0,
        &[
            "ok bootstrap 2 of 2",
            "ok clock",
            "ok ledger",
            "ok registration",
        ],
    );

    says(&node.interrupt(), 0, &["Stopped."]);
    says(
        &shell.run(&["status"]),
        3,
        &["is not running", "mesh30k join"],
    );
    says(
        &shell.run(&["doctor"]),
        1,
        &["ok bootstrap", "ok clock", "FAIL node not running"],
    );
}

#[test]
fn join_and_doctor_diagnose_each_bootstrap_node() {
    let mesh = TestMesh::start(2, 1, 4);
    let home = tempfile::tempdir().unwrap();
    let other = laid_out(home.path(), "other");
    let [listen, api] = own_ports();
    let shell = Shell::new(home.path()).with("ALL_PROXY", "http://127.0.0.1:1");
    let portal = format!("/ip4/127.0.0.1/tcp/{}", serve("200 OK", PORTAL));
    let ways = [
        (
            "/ip4/127.0.0.1/tcp/1",
            "FAIL bootstrap 127.0.0.1:1 refuses connections",
        ),
        (
            "/dns4/nowhere.invalid/tcp/7430",
            "FAIL dns nowhere.invalid:7430 does not resolve",
        ),
        // No machine has a TCP route to a multicast address.
        (
            "/ip4/224.0.0.1/tcp/7430",
            "needs IPv4, but this machine has no IPv4 route",
        ),
        (
            "/ip6/ff0e::1/tcp/7430",
            "needs IPv6, but this machine has no IPv6 route",
        ),
        (&portal, "answers, but not as a node; sign in"),
        (&mesh.node(1).address, "belongs to another network"),
    ];
    let bootstrap = format!(
        "--set=network.bootstrap={}",
        ways.map(|(address, _)| address).join(",")
    );
    let stuck = shell.start(&["join", "other/network.json", &bootstrap, &listen, &api]);
    let wanted = [
        &ways.map(|(_, words)| words)[..],
        &["ALL_PROXY is set", "wait peers"],
    ]
    .concat();
    for words in &wanted {
        stuck.wait_for(words);
    }
    says(&shell.run(&["doctor"]), 1, &wanted);
    says(&stuck.interrupt(), 0, &["Stopped."]);

    let file = mesh.layout().network_file();
    let other_key = other.nodes[0].address.rsplit('/').next().unwrap();
    let impostor = format!(
        "--set=network.bootstrap=/ip4/127.0.0.1/tcp/{}/p2p/{other_key}",
        mesh.node(1).p2p_port
    );
    says(
        &shell.run(&[
            "node",
            "init",
            "--network",
            file.to_str().unwrap(),
            "--dir=misled",
            &impostor,
        ]),
        0,
        &[],
    );
    says(
        &shell.run(&["doctor", "--dir=misled"]),
        1,
        &["has a different key", "contact the operators"],
    );
}
