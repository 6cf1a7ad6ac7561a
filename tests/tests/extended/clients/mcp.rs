//! The MCP server with strict and sloppy clients, and through the life of a node.

use std::{env, fs};

use mesh30k_tests::cli::Shell;
use mesh30k_tests::tools::installed;
use serde_json::{Value, json};

/// Sends `lines` to a new stdio server after the handshake, and returns the replies. No node is
/// running.
fn replies(options: &str, lines: &[String]) -> Vec<Value> {
    let home = tempfile::tempdir().unwrap();
    let client = json!({ "name": "test", "version": "1" });
    let params =
        json!({ "protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": client });
    let hello =
        json!({ "jsonrpc": "2.0", "id": "hello", "method": "initialize", "params": params });
    let ready = json!({ "jsonrpc": "2.0", "method": "notifications/initialized" });
    fs::write(
        home.path().join("input"),
        format!("{hello}\n{ready}\n{}\n", lines.join("\n")),
    )
    .unwrap();
    let output =
        Shell::new(home.path()).script_ok(&format!("exec mesh30k node mcp {options} < input"));
    output
        .lines()
        .skip(1)
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn stdio_server_starts_without_a_node() {
    let find =
        json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": { "name": "find" } });
    let reply = replies("", &[find.to_string()]).remove(0);
    assert!(
        reply["result"]["isError"] == true && reply.to_string().contains("mesh30k init"),
        "{reply}"
    );
}

#[test]
fn stdio_server_suits_strict_and_sloppy_clients() {
    let vote = json!({ "proposal": "7", "choice": "yes" });
    let cases = [
        (
            json!({ "name": "vote_command", "arguments": vote }),
            "gov vote 7 yes",
        ),
        (
            json!({ "name": "vote_command", "arguments": vote.to_string() }),
            "gov vote 7 yes",
        ),
        (
            json!({ "name": "vote_command", "arguments": { "proposal": "x" } }),
            "`proposal` must be an integer",
        ),
        (
            json!({ "name": "council", "arguments": { "question": 1, "model": "", "thorough": null } }),
            "cannot reach",
        ),
        (
            json!({ "name": "find", "arguments": { "skill": "" } }),
            "cannot reach",
        ),
        (json!({ "name": "find", "arguments": null }), "cannot reach"),
        (json!({ "name": "find" }), "cannot reach"),
    ];
    let call = |id: usize| json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": cases[id].0 });
    let calls = (0..cases.len()).map(|id| call(id).to_string());
    let list = json!({ "jsonrpc": "2.0", "id": "list", "method": "tools/list" }).to_string();
    let lines: Vec<_> = ["{broken".to_owned(), list]
        .into_iter()
        .chain(calls)
        .collect();
    let replies = replies("--api 127.0.0.1:1", &lines);
    let reply = |id: Value| {
        replies
            .iter()
            .find(|reply| reply["id"] == id)
            .unwrap_or_else(|| panic!("no reply to {id}"))
    };

    for tool in reply(json!("list"))["result"]["tools"].as_array().unwrap() {
        let mut arguments = tool["inputSchema"]["properties"]
            .as_object()
            .unwrap()
            .values();
        assert!(
            arguments.all(|argument| argument["type"].is_string() && argument["format"].is_null()),
            "{tool}"
        );
    }
    for (id, (params, words)) in cases.iter().enumerate() {
        assert!(
            reply(json!(id)).to_string().contains(words),
            "{params}: {}",
            reply(json!(id))
        );
    }
    assert_eq!(reply(Value::Null)["error"]["code"], -32_700);
}

#[test]
fn official_clients_follow_the_node_run_programs_and_cancel() {
    let installed = installed("clients");
    let home = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        installed.join("node_modules"),
        home.path().join("node_modules"),
    )
    .unwrap();
    fs::write(
        home.path().join("mcp_session.py"),
        include_str!("mcp_session.py"),
    )
    .unwrap();
    fs::write(
        home.path().join("mcp_session.mjs"),
        include_str!("mcp_session.mjs"),
    )
    .unwrap();
    let path = format!(
        "{}/python/bin:{}",
        installed.display(),
        env::var("PATH").unwrap()
    );
    let shell = Shell::new(home.path())
        .with_wasi_programs()
        .with("PATH", &path)
        .with("no_proxy", "127.0.0.1");
    shell.script_ok("exec python3 mcp_session.py");
}
