//! Integration tests of the binary without a mesh. Tests that need a node use a stub.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod answers;
mod event;
mod fake_node;
mod keys;
mod local_network;
mod output;
mod reference;
mod service;
mod setup;
mod task;
mod update;
mod upgrade_steps;

use std::path::Path;
use std::process::{Command, Output};

/// Builds a command that runs the binary in isolation. It uses `home` as its home directory and
/// inherits no mesh30k or proxy settings.
fn mesh30k(home: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh30k"));
    command
        .args(arguments)
        .current_dir(home)
        .env("HOME", home)
        .env_remove("XDG_DATA_HOME");
    for variable in [
        "MESH30K_API",
        "MESH30K_KEYS",
        "MESH30K_PASSPHRASE",
        "http_proxy",
        "HTTP_PROXY",
        "ALL_PROXY",
    ] {
        command.env_remove(variable);
    }
    command
}

/// Returns the exit code, stdout and stderr.
fn exit_and_output(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (
        output.status.code(),
        text(&output.stdout),
        text(&output.stderr),
    )
}
