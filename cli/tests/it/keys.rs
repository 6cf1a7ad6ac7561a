//! Tests of a key's export, import, change of passphrase and removal.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::{exit_and_output, mesh30k};

/// Runs `wallet key WORDS` with the file `stdin` as its input, and returns all that it prints.
#[track_caller]
fn key(home: &Path, words: &str, code: i32) -> String {
    let arguments: Vec<&str> = ["wallet", "key"]
        .into_iter()
        .chain(words.split(' '))
        .collect();
    let output = mesh30k(home, &arguments)
        .env("MESH30K_PASSPHRASE", "first")
        .stdin(File::open(home.join("stdin")).unwrap())
        .output();
    let (found, stdout, stderr) = exit_and_output(&output.unwrap());
    assert_eq!(found, Some(code), "{words}: {stdout}{stderr}");
    stdout + &stderr
}

fn home_with_stdin(text: &str) -> tempfile::TempDir {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("stdin"), text).unwrap();
    home
}

#[test]
fn removed_key_returns_from_its_phrase() {
    let folder = home_with_stdin("");
    let home = folder.path();
    key(home, "add alice", 0);
    let before = key(home, "show alice", 0);

    fs::write(home.join("new"), "second\n").unwrap();
    key(home, "passphrase alice", 2);
    key(home, "passphrase alice --new-passphrase-file new", 0);
    assert!(key(home, "export alice --out words", 1).contains("wrong passphrase"));
    key(home, "export alice --out words --passphrase-file new", 0);
    key(home, "export alice --out words --passphrase-file new", 2);
    let mode = home.join("words").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0);

    key(home, "import alice --file words", 2);
    key(home, "remove alice", 4);
    assert_eq!(key(home, "show alice", 0), before);
    key(home, "remove alice --yes", 0);
    key(home, "show alice", 1);
    key(home, "import alice --file words", 0);
    assert_eq!(key(home, "show alice", 0), before);
}

#[test]
fn phrase_is_printed_only_on_request() {
    let folder = home_with_stdin(&("Abandon\r\n".repeat(23) + "ART"));
    let home = folder.path();
    // The Ed25519 public key of 32 zero bytes.
    let public = "3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29";
    assert!(key(home, "import zero", 0).contains(public));
    assert!(key(home, "export zero --out -", 0).contains("23. abandon\n24. art\n"));

    fs::write(home.join("typo"), "abandon abandon abandom").unwrap();
    let typo = key(home, "import other --file typo", 2);
    assert!(typo.contains("word 3 "), "{typo}");
    for said in [
        typo,
        key(home, "export zero", 2),
        key(home, "import other abandon abandon", 2),
    ] {
        assert!(!said.contains("abando"), "{said}");
    }
}
