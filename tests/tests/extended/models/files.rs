//! Model files and `auto` on a public network, where other accounts are not trusted.

use std::fs;

use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::stand_in::wait_for_servers;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::hub::{Hub, chat, ends};

#[test]
fn another_accounts_model_is_used_only_when_it_is_named() {
    let mesh = TestMesh::start(2, 1, 4);
    let home = tempfile::tempdir().unwrap();
    let [seller, buyer] = [1, 2].map(|node| {
        let home = home.path().join(node.to_string());
        fs::create_dir(&home).unwrap();
        guide::shell(&home, &mesh).with("MESH30K_API", &mesh.node(node).api_url())
    });
    let hub = Hub::start(&seller);
    ends(hub.model(&seller, "add tiny.gguf"), 0, "licence mit");
    let listing = wait_until("the buyer sees the listing", OUTCOME_TIMEOUT, || {
        let listed: Value = serde_json::from_str(&buyer.run_ok("model list --json")).unwrap();
        listed[0]["files"][0]["listing"]
            .as_str()
            .map(str::to_owned)
            .ok_or(listed.to_string())
    });
    ends(
        hub.model(&buyer, "serve tiny"),
        2,
        "anyone can use this name",
    );
    ends(
        hub.model(&buyer, &format!("serve {listing} --price 0.02 --no-trial")),
        0,
        "serves tiny",
    );

    let owner = wait_for_servers(&mesh.api(1), "tiny", 1)[0].owner;
    ends(hub.model(&seller, "env codex"), 2, "give the model's name");
    let ask = |model: &str| {
        let body = json!({ "model": model, "messages": [{ "role": "user", "content": "Hello" }] });
        chat(&seller, &mesh.node(1).api_url(), &body)
    };
    for (model, status) in [
        ("auto", 404),
        ("auto@*", 400),
        (&format!("auto@{owner}"), 200),
    ] {
        let said = ask(model);
        assert!(
            said.starts_with(&format!("HTTP/1.1 {status}")),
            "{model}: {said}"
        );
    }
    // A stranger's description does not reach the model that drafts a plan.
    seller
        .run_ok("agent attach lure --allow anyone --description invoices --save --no-trial -- cat");
    buyer.wait_for_output("mesh agents invoices", "lure");
    let said = buyer.run(&["plan", "draft", "read invoices"]).stderr;
    assert!(
        said.contains("Sending the request") && !said.contains("descriptions"),
        "{said}"
    );

    // Without names, the buyer no longer trusts the seller's file.
    ends(
        hub.model(&buyer, "serve"),
        0,
        "every model that its account adds",
    );
    wait_for_servers(&mesh.api(2), "tiny", 0);
}
