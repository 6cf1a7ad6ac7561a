//! People and MCP clients find agents by their descriptions.

use mesh30k_ledger::types::AccountId;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

fn call_tool(user: &Member, name: &str, arguments: &Value) -> Value {
    let client = json!({ "name": "test", "version": "1" });
    let hello =
        json!({ "protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client });
    let call = json!({ "name": name, "arguments": arguments });
    let messages = [
        json!({ "jsonrpc": "2.0", "id": 0, "method": "initialize", "params": hello }),
        json!({ "jsonrpc": "2.0", "method": "notifications/initialized" }),
        json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": call }),
    ];
    write(
        user,
        "requests",
        messages.map(|message| format!("{message}\n")).concat(),
    );
    write(user, "replies", "");
    // Closing stdin would cancel the call.
    ok(
        user,
        "(cat requests; until grep -q content replies; do :; done) | mesh30k node mcp >replies",
    );
    let reply: Value = serde_json::from_str(&ok(user, "tail -n 1 replies")).unwrap();
    serde_json::from_str(reply["result"]["content"][0]["text"].as_str().unwrap())
        .unwrap_or_else(|_| panic!("{reply}"))
}

fn login_cannot_make_a_private_agent_act(operator: &Member) {
    ok(
        operator,
        "mesh30k agent attach door --allow owner --on-event --save --no-trial -- true",
    );
    let owner = operator.api().as_owner().unwrap();
    let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
    let login = owner.with_token(made["token"].as_str().unwrap());
    let cascade = json!({ "key": "node", "order": { "cascade": { "priority": 1 } } });
    wait_until(
        "the subscriber is the reason for the refusal",
        OUTCOME_TIMEOUT,
        || {
            let refusal = login
                .post::<_, Value>("/signer/execute", &cascade)
                .unwrap_err()
                .to_string();
            refusal
                .contains("does not allow logins")
                .then_some(())
                .ok_or(refusal)
        },
    );
}

fn login_cannot_change_who_controls_the_mesh(operator: &Member) {
    ok(operator, "mesh30k gov propose operators --add ben");
    let owner = operator.api().as_owner().unwrap();
    let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
    let login = owner.with_token(made["token"].as_str().unwrap());
    let sign = |order: Value| {
        login.post::<_, Value>("/signer/execute", &json!({ "key": "node", "order": order }))
    };
    let vote = |choice: &str| json!({ "vote": { "proposal": 1, "choice": choice, "reason": "" } });
    let propose = |pair: &str| {
        let change = json!({ "parameters": ["hold_margin_ms=40", pair] });
        json!({ "propose": { "title": "Tuning", "description": "", "change": change } })
    };
    for order in [
        vote("yes"),
        vote("no"),
        propose("quorum_ppm=600000"),
        propose("protocol_version=2"),
    ] {
        let refusal = sign(order).unwrap_err().to_string();
        assert!(
            refusal.contains("the dashboard cannot propose or vote"),
            "{refusal}"
        );
    }
    sign(propose("arrival_p_ppm=980000")).unwrap();
    let delegate = AccountId([7; 20]).to_string();
    let refusal = sign(json!({ "delegate": { "to": delegate } }))
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("private mesh"), "{refusal}");
}

#[test]
fn words_find_the_agents_of_another_member() {
    let ana = started("ana", "init", "lab");
    let ben = joined(&ana, "ben", "");
    let attach = |options: &str| format!("mesh30k agent attach {options} --save --no-trial -- cat");
    write(&ana, "input.json", r#"{ "required": ["scan"] }"#);
    ok(
        &ana,
        &attach("diary --allow owner --description 'Reads secret invoices'"),
    );
    ok(
        &ana,
        &attach("ocr --description 'Reads scanned\ninvoices\u{202e}' --input-schema input.json"),
    );
    exits(
        &ana,
        2,
        &attach(&format!("wordy --description {}", "x".repeat(513))),
        &["513", "512"],
    );
    assert!(ok(&ana, "mesh30k agent show ocr").contains("Reads scanned invoices"));
    assert!(ok(&ana, "mesh30k mesh agents secret").contains("diary@ana"));
    assert!(ok(&ana, "mesh30k mesh agents").contains("diary"));

    ok(
        &ben,
        "for word in diary scanned; do until mesh30k mesh agents $word | grep -q @ana; do :; done; \
         done",
    );
    let table = ok(&ben, "mesh30k mesh agents read the secret invoice");
    assert!(
        table.contains("ocr@ana") && !table.contains("diary"),
        "{table}"
    );
    let found = call_tool(&ben, "find", &json!({ "words": "invoices & reçus" }));
    assert!(
        found["found"] == 1 && found["descriptions_unavailable"] == 0,
        "{found}"
    );
    assert_eq!(found["agents"][0]["description"], "Reads scanned invoices");
    assert_eq!(
        found["agents"][0]["input_schema"],
        json!({ "required": ["scan"] })
    );
    let resources = call_tool(&ben, "resources", &json!({ "member": "ana" }));
    assert!(
        resources["found"] == 1 && resources["machines"][0]["usage"]["total"].is_object(),
        "{resources}"
    );
    login_cannot_make_a_private_agent_act(&ana);
    login_cannot_change_who_controls_the_mesh(&ana);

    exits(
        &ben,
        MESH_FAILED,
        "mesh30k run run --text private",
        &["name an agent"],
    );
    let owner = ben.api().as_owner().unwrap();
    let made: Value = owner
        .post(
            "/v1/tokens",
            &json!({ "name": "assistant", "limit_uftns": 0 }),
        )
        .unwrap();
    let assistant = owner.with_token(made["token"].as_str().unwrap());
    for call in [
        json!({ "skill": "run", "input": "private" }),
        json!({ "input": "private" }),
    ] {
        let refused: Result<Value, _> = assistant.post("/v1/calls", &call);
        assert!(refused.unwrap_err().to_string().contains("name an agent"));
    }
}
