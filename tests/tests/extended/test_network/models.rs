//! Whose models a plain `ask` may use on a test network, and what the public page shows of them.

use std::fs;

use mesh30k_testnet::ports::Ports;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use serde_json::json;

use super::{Person, READY};
use crate::models::hub::chat;

#[test]
fn newcomer_without_a_model_asks_the_operators_and_is_told() {
    let root = tempfile::tempdir().unwrap();
    let mut ports = Ports::default();
    let [founder, newcomer] =
        ["ana", "ben"].map(|name| Person::new(&root.path().join(name), &mut ports));
    let server = founder.starts(&format!(
        "mesh30k network launch harbour --address 127.0.0.1 --set network.publish=127.0.0.1:{}",
        ports.free().unwrap()
    ));
    server.wait_for(READY);
    let said = server.said();
    let mut lines = said.lines().map(str::trim);
    let node = newcomer.starts(lines.find(|line| line.starts_with("mesh30k join")).unwrap());
    node.wait_for(READY);
    let serve = |person: &Person, model: &str| {
        let stand_in = StandIn::start(&person.shell, &format!("--model {model} --always '#name'"));
        person.shell.run_ok(&format!(
            "agent attach --model {model} --server {} --save --no-trial",
            stand_in.url
        ));
        for node in [&founder.client, &newcomer.client] {
            wait_for_servers(node, model, 1);
        }
        stand_in
    };

    // A volunteer's model gets no question unless it is named with its account.
    let volunteers = serve(&newcomer, "mine");
    let address = format!("mine@{}", newcomer.account().account);
    let refused = founder.shell.run(&["ask", "--model", "mine", "Hello"]);
    assert!(refused.stderr.contains(&address), "{refused:?}");
    assert_eq!(founder.shell.run(&["ask", "Hello"]).code, Some(4));
    assert_eq!(volunteers.stats().requests, 0);

    // The operator's model does not replace a node's own, even while that is down.
    let operators = serve(&founder, "tiny");
    assert_eq!(newcomer.shell.run_ok("ask Hello").trim(), "mine");
    drop(volunteers);
    wait_for_servers(&newcomer.client, "mine", 0);
    assert_ne!(newcomer.shell.run(&["ask", "Hello"]).code, Some(0));

    // An API client cannot be told who reads its prompt.
    newcomer.shell.run_ok("agent detach mine");
    let body = json!({ "model": "auto", "messages": [{ "role": "user", "content": "Hello" }] });
    let reply = chat(&newcomer.shell, newcomer.client.base(), &body);
    assert!(reply.starts_with("HTTP/1.1 404"), "{reply}");
    assert_eq!(operators.stats().requests, 0);

    let operator = founder.account().account;
    for model in ["council", "tiny"] {
        let answer = newcomer.shell.run(&["ask", "--model", model, "Hello"]);
        let notice = format!("who can read it: node 1 ({operator})");
        assert!(
            answer.stdout.trim() == "tiny" && unwrapped(&answer.stderr).contains(&notice),
            "{answer:?}"
        );
    }

    founder.shell.run_ok("network page --out public");
    let page = fs::read_to_string(founder.shell.home().join("public/index.html")).unwrap();
    for words in ["tiny <small>operator", r#"/explorer">Open the explorer"#] {
        assert!(page.contains(words), "{words} in {page}");
    }
    // The operators have published no program, and the page ranks no paid work.
    assert!(!page.contains("<h2>Programs") && !page.contains("<h2>Work"));
}
