//! Tests of write errors and closed pipes on stdout.

use std::fs::File;
use std::io;
use std::process::Stdio;

use crate::{exit_and_output, mesh30k};

const COMMANDS: [&[&str]; 3] = [
    &["node", "config", "--explain"],
    &["--help"],
    &["testnet", "status", "--json"],
];

#[test]
fn full_disk_is_reported_as_error() {
    let home = tempfile::tempdir().unwrap();
    for arguments in COMMANDS {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = mesh30k(home.path(), arguments)
            .stdout(full)
            .output()
            .unwrap();
        let (code, _, errors) = exit_and_output(&output);
        assert_eq!(code, Some(1), "{arguments:?}: {errors}");
        assert!(
            errors.contains("could not be written: No space left on device"),
            "{arguments:?}: {errors}"
        );
    }
}

#[test]
fn closed_pipe_exits_quietly() {
    let home = tempfile::tempdir().unwrap();
    for arguments in COMMANDS {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let output = mesh30k(home.path(), arguments)
            .stdout(Stdio::from(writer))
            .output()
            .unwrap();
        let (code, _, errors) = exit_and_output(&output);
        assert_eq!(code, Some(0), "{arguments:?}: {errors}");
        assert!(
            !errors.contains("panicked") && !errors.contains("mesh30k:"),
            "{arguments:?}: {errors}"
        );
    }
}
