//! Errors that stop `join` before a node starts.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use mesh30k_home::config::{NetworkDescription, NetworkFile};
use mesh30k_ledger::types::TimeMs;
use mesh30k_testnet::layout::{Layout, OPERATOR};
use mesh30k_tests::cli::Shell;

use super::{PORTAL, laid_out, says, serve};

/// Returns the network file with `change` applied and signed by the operator.
fn signed(layout: &Layout, change: impl FnOnce(&mut NetworkDescription)) -> String {
    let mut description = NetworkFile::read(&layout.network_file())
        .unwrap()
        .description()
        .clone();
    change(&mut description);
    let mut file = NetworkFile::new(description).unwrap();
    file.sign(&layout.unlock(OPERATOR).unwrap()).unwrap();
    file.to_json()
}

#[test]
fn download_errors_name_cause_and_fix() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path())
        .with("ALL_PROXY", "http://me:secret@127.0.0.1:1")
        .with("NO_PROXY", "localhost");
    says(
        &shell.run(&["doctor"]),
        2,
        &["no node has joined from this machine", "mesh30k join"],
    );
    says(
        &shell.run(&["join", "netwrok.json"]),
        2,
        &[
            "is not a file, a URL or a built-in network",
            "operators publish",
        ],
    );
    let portal = serve("200 OK", PORTAL);
    let missing = serve("404 Not Found", "");
    for (url, cause, remedy) in [
        (
            "http://127.0.0.1:1/".to_owned(),
            "can't be reached (",
            "connection and DNS",
        ),
        (
            format!("http://127.0.0.1:{missing}/"),
            "HTTP status 404",
            "check the URL",
        ),
        (
            format!("http://127.0.0.1:{portal}/"),
            "is a web page",
            "sign in",
        ),
        (
            format!("https://127.0.0.1:{portal}/"),
            "cannot be reached over TLS",
            "sign in",
        ),
        (
            "https://192.0.2.1/".to_owned(),
            "through the proxy",
            "unset ALL_PROXY",
        ),
    ] {
        let answer = shell.run(&["join", &url]);
        says(&answer, 1, &[cause, remedy]);
        assert!(
            answer.stderr.lines().count() == 1 && !answer.stderr.contains("secret"),
            "{answer:?}"
        );
    }
}

#[test]
fn invalid_network_file_names_cause_and_fix() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    let net = laid_out(home.path(), "net");
    let good = signed(&net, |_| {});
    let long_ago = Some(TimeMs(1));
    for (text, cause, remedy) in [
        (
            good[..good.len() / 2].to_owned(),
            "not a valid network file",
            "fetch it again",
        ),
        (
            good.replace("\"edition\": 1", "\"edition\": 2"),
            "forged",
            "fetch it again",
        ),
        (
            signed(&net, |it| it.expires = long_ago),
            "expired at",
            "correct the clock",
        ),
        (
            signed(&net, |it| it.starts.0 += 7_200_000),
            "starts at",
            "correct the clock",
        ),
        (
            signed(&net, |it| {
                (it.ends, it.successor) = (long_ago, Some("next.example".into()))
            }),
            "ended at",
            "next.example",
        ),
        (
            signed(&net, |it| it.protocol = 999),
            "protocol version 999",
            "install a newer",
        ),
        (
            r#"{"format": 999}"#.to_owned(),
            "format 999",
            "install a newer",
        ),
    ] {
        fs::write(home.path().join("unfit.json"), text).unwrap();
        says(&shell.run(&["join", "unfit.json"]), 1, &[cause, remedy]);
    }
    assert!(!home.path().join("data").exists());
    fs::write(
        home.path().join("second.json"),
        signed(&net, |it| it.edition = 2),
    )
    .unwrap();
    says(
        &shell.run(&["node", "init", "--network", "second.json"]),
        0,
        &[],
    );
    says(
        &shell.run(&["join", "net/network.json"]),
        1,
        &["already has edition 2", "fetch a later"],
    );
    laid_out(home.path(), "namesake");
    says(
        &shell.run(&["join", "namesake/network.json"]),
        2,
        &["belongs to another network", "--dir"],
    );
}

#[test]
fn unsuitable_machine_names_cause_and_fix() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    let _net = laid_out(home.path(), "net");
    let join = |flags: &[&str]| {
        shell.run(&[&["join", "net/network.json", "--dir", "mine"], flags].concat())
    };
    let disk = rustix::fs::statvfs(home.path()).unwrap();
    // Skip this case if more than about 1 TiB is free, because the free-space thresholds cannot be
    // set higher than that.
    if disk.f_bavail * disk.f_frsize < 1_000_000 << 20 {
        let greedy = [
            "--set",
            "node.disk_read_only_mib=1048575",
            "--set",
            "node.disk_resume_mib=1048576",
        ];
        says(&join(&greedy), 1, &["MiB are free", "free up disk space"]);
    }
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = held.local_addr().unwrap().to_string();
    says(
        &join(&["--api-listen", &taken]),
        1,
        &["another program listens", "a different --api-listen"],
    );
    says(
        &join(&["--set", "agents.cuont=1"]),
        1,
        &["did you mean agents.count?"],
    );
    assert!(
        !home.path().join("mine").exists(),
        "what was refused is not kept"
    );

    says(
        &shell.run(&[
            "node",
            "init",
            "--network",
            "net/network.json",
            "--dir",
            "mine",
        ]),
        0,
        &[],
    );
    let key = home.path().join("mine/keys/account.key");
    fs::set_permissions(&key, Permissions::from_mode(0o644)).unwrap();
    says(
        &shell.run(&["doctor", "--dir", "mine"]),
        1,
        &["FAIL keys key files are open to other users; run `chmod"],
    );
    says(&join(&[]), 1, &["key files are open to other users"]);
    fs::write(&key, "").unwrap();
    for answer in [join(&[]), shell.run(&["doctor", "--dir", "mine"])] {
        says(&answer, 1, &["account.key is damaged", "restore it"]);
    }
}

#[test]
fn wrong_directory_is_named_and_left_alone() {
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    shell.script_ok("mkdir -p project/environments; touch project/environments/mine");
    let files = shell.script_ok("find project");

    says(
        &shell.run(&["join", "--dir", "project"]),
        2,
        &["project/network.json does not exist"],
    );
    says(
        &shell.run(&["init", "lab", "--dir", "project"]),
        1,
        &["subdirectory environments", "new or empty"],
    );
    assert_eq!(shell.script_ok("find project"), files);
}
