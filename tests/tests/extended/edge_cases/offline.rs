//! User mistakes that are detected without a running mesh.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use mesh30k_tests::cli::{CommandOutput, Shell};
use mesh30k_tests::program::program;

fn says(answer: &CommandOutput, code: i32, parts: &[&str]) {
    assert_eq!(answer.code, Some(code), "{answer:?}");
    for part in parts {
        assert!(
            answer.stderr.contains(part),
            "`{part}` is not in: {}",
            answer.stderr
        );
    }
    assert!(!answer.stderr.contains("panicked"), "{}", answer.stderr);
}

#[test]
fn unknown_config_key_gets_suggestion() {
    let home = tempfile::tempdir().unwrap();
    let config = home.path().join("config.toml");
    fs::write(&config, "[agents]\ncuont = 5\n").unwrap();
    let shell = Shell::new(home.path());
    let answer = shell.run(&["node", "run", "--config", config.to_str().unwrap()]);
    says(
        &answer,
        1,
        &[
            "config.toml",
            "unknown key agents.cuont",
            "did you mean agents.count?",
        ],
    );
    let answer = Shell::new(home.path())
        .with("MESH30K_AGENTS_CUONT", "5")
        .run(&["node", "config"]);
    says(&answer, 1, &["MESH30K_AGENTS_CUONT", "did you mean"]);
}

#[test]
fn usage_error_exits_with_2() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    says(&shell.run(&["wallet", "blance"]), 2, &["blance", "balance"]);
    says(&shell.run(&["mesh", "agents", "--class", "Z"]), 2, &["Z"]);
    says(
        &shell.run(&["testnet", "up", "--nodes", "many"]),
        2,
        &["many"],
    );
    // The command parses, but no node is configured.
    says(&shell.run(&["status"]), 3, &["testnet up", "--api"]);
}

#[test]
fn unreachable_node_exits_with_3() {
    let home = tempfile::tempdir().unwrap();
    // Bind a port and release it. It is unlikely to be reused this soon.
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let api = format!("http://127.0.0.1:{port}");
    let answer = Shell::new(home.path()).run(&["status", "--api", &api]);
    says(&answer, 3, &[&api, "mesh30k doctor"]);
}

#[test]
fn wrong_passphrase_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let keys = home.path().join("keys");
    let keys = keys.to_str().unwrap();
    let right = Shell::new(home.path()).with("MESH30K_PASSPHRASE", "correct horse battery");
    assert_eq!(
        right
            .run(&["wallet", "key", "add", "alice", "--keys", keys])
            .code,
        Some(0)
    );
    let shown = right
        .run(&["wallet", "key", "show", "alice", "--keys", keys, "--json"])
        .stdout;
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let account = shown["account"].as_str().unwrap();
    // The key is unlocked before the node is contacted. Nothing listens on port 1.
    let send = [
        "wallet",
        "send",
        "1",
        account,
        "--key",
        "alice",
        "--keys",
        keys,
        "--api",
        "http://127.0.0.1:1",
    ];
    says(&right.run(&send), 3, &["cannot reach a node"]);
    let wrong = Shell::new(home.path()).with("MESH30K_PASSPHRASE", "incorrect horse battery");
    says(&wrong.run(&send), 1, &["wrong passphrase for key alice"]);
    let none = Shell::new(home.path());
    says(
        &none.run(&send),
        2,
        &["a passphrase is needed", "MESH30K_PASSPHRASE"],
    );
    let typo = [
        "wallet",
        "send",
        "1",
        account,
        "--key",
        "alcie",
        "--keys",
        keys,
        "--api",
        "http://127.0.0.1:1",
    ];
    says(
        &wrong.run(&typo),
        1,
        &["there is no key named alcie", "did you mean alice?"],
    );
}

#[test]
fn closed_output_pipe_does_not_panic() {
    let gone = || Stdio::from(std::io::pipe().unwrap().1);
    let code = |arguments: &[&str]| {
        Command::new(program())
            .args(arguments)
            .stdout(gone())
            .stderr(gone())
            .status()
            .unwrap()
            .code()
    };
    assert_eq!(code(&["node", "config", "--explain"]), Some(0));
    assert_eq!(
        code(&["node", "config", "--config", "/nowhere.toml"]),
        Some(1)
    );
}

#[test]
fn testnet_with_explicit_directory_needs_no_home() {
    let home = tempfile::tempdir().unwrap();
    // Even root cannot create a directory under /dev/null.
    let shell = Shell::new(home.path())
        .with("HOME", "/dev/null")
        .with("XDG_DATA_HOME", "/dev/null");
    let up = shell.start(&[
        "testnet",
        "up",
        "--dir",
        "net",
        "--nodes",
        "1",
        "--validators",
        "1",
        "--agents",
        "2",
    ]);
    up.wait_for("The mesh was ready");
    assert!(
        up.said().contains("Other commands cannot discover"),
        "{}",
        up.said()
    );
    up.interrupt();
}
