//! Tests of local network commands that need no running network.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use mesh30k_testnet::layout::Layout;
use mesh30k_testnet::size::Size;
use serde_json::json;

use crate::{exit_and_output, mesh30k};

#[test]
fn testnet_down_ignores_reused_pid() {
    let home = tempfile::tempdir().unwrap();
    let net = home.path().join("net");
    let data = home.path().join(".local/share/mesh30k");
    let mut unrelated = Command::new("sleep").arg("60").spawn().unwrap();
    fs::create_dir_all(&net).unwrap();
    fs::create_dir_all(&data).unwrap();
    fs::write(net.join("lock"), unrelated.id().to_string()).unwrap();
    let left = json!({"pid": unrelated.id(), "dir": net, "api": "", "keys": net, "passphrase_file": net, "genesis": net, "nodes": []});
    fs::write(data.join("testnet.json"), left.to_string()).unwrap();
    let (code, shown, _) =
        exit_and_output(&mesh30k(home.path(), &["testnet", "down"]).output().unwrap());
    let is_alive = unrelated.try_wait().unwrap().is_none();
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
    assert!(
        code == Some(0) && shown.contains("no local testnet is running") && is_alive,
        "{shown}"
    );
    let (_, shown, _) = exit_and_output(
        &mesh30k(home.path(), &["testnet", "down", "--json"])
            .output()
            .unwrap(),
    );
    assert_eq!(shown.trim_end(), r#"{"stopped":null}"#);
}

fn network(dir: &Path) -> String {
    let layout = Layout::create(dir, Size::new(1, 1, 1).unwrap()).unwrap();
    layout.network_file().to_str().unwrap().to_owned()
}

#[test]
fn init_finds_free_ports_and_rejects_other_network() {
    let home = tempfile::tempdir().unwrap();
    let first = network(&home.path().join("first"));
    let second = network(&home.path().join("second"));
    // Occupy the default ports, unless another process already has.
    let _held = ["127.0.0.1:7400", "0.0.0.0:7430"].map(TcpListener::bind);
    let made = mesh30k(
        home.path(),
        &[
            "node",
            "init",
            "--network",
            &first,
            "--dir",
            "guest",
            "--json",
        ],
    )
    .output()
    .unwrap();
    let (code, shown, errors) = exit_and_output(&made);
    assert_eq!(code, Some(0), "{errors}");
    let made: serde_json::Value = serde_json::from_str(&shown).unwrap();
    assert!(
        made["config"]
            .as_str()
            .unwrap()
            .ends_with("guest/node.toml"),
        "{shown}"
    );
    let config = fs::read_to_string(home.path().join("guest/node.toml")).unwrap();
    assert!(
        config.contains("listen = \"127.0.0.1:74")
            && !config.contains(":7400")
            && !config.contains("/7430"),
        "{config}"
    );
    let other = mesh30k(home.path(), &["join", &second, "--dir", "guest"])
        .output()
        .unwrap();
    let (code, _, errors) = exit_and_output(&other);
    assert!(
        code == Some(2) && errors.contains("belongs to another network"),
        "{errors}"
    );
}
