//! An assistant uses a node through MCP. The extended tests use the official clients.

use mesh30k_tests::member::Member;
use mesh30k_tests::native::{ok, start, started, write};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

#[test]
fn assistant_runs_a_program_only_with_a_token() {
    let ana = started("ana", "init", "lab");
    let token = ok(&ana, "mesh30k node token add assistant --spend 5");
    let arguments = json!({
        "program": "builtin:toolbox",
        "args": ["upper"],
        "stdin": "hello",
        "request_id": "greeting",
    });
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

    // On a busy machine, the call may return before the result. Its repetition has the same task.
    wait_until("the program has run", OUTCOME_TIMEOUT, || {
        let answer = ok(&ana, &format!("{post} -H 'Authorization: Bearer {token}'"));
        if answer.contains("HELLO") {
            Ok(())
        } else {
            Err(answer)
        }
    });
}

#[test]
fn council_answers_over_stdio_and_stops_when_cancelled() {
    let ana = started("ana", "init", "lab");
    let shell = &ana.shell;
    let fast = StandIn::start(shell, "--model small --model large --rate 20");
    let slow = StandIn::start(shell, "--model medium --rate 1");
    let _agents = [
        fast.attach(shell, "--no-trial --model small"),
        slow.attach(shell, "--no-trial --model medium"),
        fast.attach(shell, "--no-trial --model large"),
    ];
    for model in ["small", "medium", "large"] {
        wait_for_servers(&ana.api(), model, 1);
    }

    // The server opens the pipe for writing too, so its input does not end between messages.
    ok(
        &ana,
        "mesh30k node token add assistant --spend 5 >token; mkfifo input",
    );
    let server = start(
        &ana,
        "mcp",
        "exec mesh30k node mcp --token-file token <>input",
    );
    let params = json!({
        "protocolVersion": "2025-06-18",
        "capabilities": {},
        "clientInfo": { "name": "test", "version": "1" },
    });
    send(
        &ana,
        json!({ "id": 1, "method": "initialize", "params": params }),
    );
    send(&ana, json!({ "method": "notifications/initialized" }));

    send(&ana, council_call(2, "#tokens=2"));
    server.wait_for("w0 w1");
    let arguments = json!({ "agent": "council:small,medium,large", "question": "#tokens=3" });
    let params = json!({ "name": "ask", "arguments": arguments });
    send(
        &ana,
        json!({ "id": 4, "method": "tools/call", "params": params }),
    );
    server.wait_for("w0 w1 w2");

    // This answer takes the small model 6 s, and the medium one longer than the test waits.
    let earlier_requests = fast.stats().requests;
    send(&ana, council_call(3, "#tokens=120"));
    wait_for_active_requests(&slow, 1);
    send(
        &ana,
        json!({ "method": "notifications/cancelled", "params": { "requestId": 3 } }),
    );
    wait_for_active_requests(&slow, 0);
    // Without the cancellation, the large model would have been asked in place of the slow one.
    assert_eq!(fast.stats().requests, earlier_requests + 1);
}

fn send(member: &Member, mut message: Value) {
    message["jsonrpc"] = "2.0".into();
    write(member, "input", format!("{message}\n"));
}

fn council_call(id: u32, question: &str) -> Value {
    let arguments = json!({ "model": "council:small,medium,large", "question": question });
    let params = json!({ "name": "council", "arguments": arguments });
    json!({ "id": id, "method": "tools/call", "params": params })
}

#[track_caller]
fn wait_for_active_requests(server: &StandIn, count: u64) {
    wait_until(
        &format!("{count} requests are active"),
        OUTCOME_TIMEOUT,
        || {
            let stats = server.stats();
            if stats.active == count {
                Ok(())
            } else {
                Err(format!("{stats:?}"))
            }
        },
    );
}
