//! An assistant runs a program through a node's MCP endpoint. The extended tests use the official
//! clients.

use mesh30k_tests::native::{ok, started, write};
use serde_json::json;

#[test]
fn assistant_runs_a_program_only_with_a_token() {
    let ana = started("ana", "init", "lab");
    let token = ok(&ana, "mesh30k node token add assistant --spend 5");
    let arguments = json!({ "program": "builtin:toolbox", "args": ["upper"], "stdin": "hello" });
    let params = json!({ "name": "run", "arguments": arguments });
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    write(&ana, "call.json", call.to_string());
    let post = format!(
        "curl -si {}/mcp -d @call.json -H 'Content-Type: application/json' \
         -H 'Accept: application/json, text/event-stream'",
        ana.api().base()
    );

    let refusal = ok(&ana, &post);
    assert!(refusal.starts_with("HTTP/1.1 401"), "{refusal}");

    let answer = ok(&ana, &format!("{post} -H 'Authorization: Bearer {token}'"));
    assert!(answer.contains("HELLO"), "{answer}");
}
