//! Output checks of an owner and of a requester, across two nodes. Also runs their section of the
//! agents guide.

use mesh30k_api::agents::AttachedRow;
use mesh30k_api::calls::BudgetAnswer;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

/// The stand-in answers `w0 w1 w2 ...`, so this matches only across the tokens of a stream.
const PATTERN: &str = "w2 w3";

/// An OpenAI client on node 1.
struct Client<'a> {
    shell: &'a Shell,
    url: String,
    token: String,
}

impl Client<'_> {
    /// Returns the headers and the body of a streamed answer.
    fn chat(&self, model: &str, tokens: u32, checks: &Value) -> String {
        let messages = [json!({ "role": "user", "content": format!("#tokens={tokens}") })];
        let body = json!({ "model": model, "messages": messages, "stream": true, "mesh30k": { "checks": checks } });
        self.curl(&format!(
            "-i --json '{body}' {}/openai/v1/chat/completions",
            self.url
        ))
    }

    fn spent_uftns(&self) -> u64 {
        serde_json::from_str::<BudgetAnswer>(&self.curl(&format!("{}/v1/budget", self.url)))
            .unwrap()
            .spent_uftns
            .0
    }

    fn curl(&self, options: &str) -> String {
        self.shell
            .paste(
                "curl",
                &format!(
                    "curl -s -H 'Authorization: Bearer {}' {options}",
                    self.token
                ),
            )
            .ended()
            .stdout
    }

    /// Repeats a request until its answer contains `words`, because the breaker's state changes
    /// with time.
    fn wait_for(&self, model: &str, tokens: u32, words: &str) {
        wait_until(words, OUTCOME_TIMEOUT, || {
            let said = self.chat(model, tokens, &Value::Null);
            if said.contains(words) {
                Ok(())
            } else {
                Err(said)
            }
        });
    }
}

#[test]
fn checks_block_and_flag_answers_and_only_the_owners_open_the_breaker() {
    let mesh = TestMesh::start(2, 1, 4);
    let home = tempfile::tempdir().unwrap();
    let shell = guide::shell(home.path(), &mesh);
    let server = StandIn::start(&shell, "--model leaky --model smollm2 --model diary");
    let on_host = |options: &str| {
        server.attach(
            &shell,
            &format!("--api $NODE2 --no-trial --price 0.1 {options}"),
        )
    };
    let _agents = [
        on_host(&format!("--model leaky --block 'regex={PATTERN}'")),
        on_host("--model smollm2 --flag regex=w7"),
    ];
    let token = shell
        .run_ok("node token add client --spend 50")
        .trim()
        .to_owned();
    let client = Client {
        shell: &shell,
        url: mesh.node(1).api_url(),
        token,
    };
    let leaky = format!(
        "leaky@{}",
        wait_for_servers(&mesh.api(1), "leaky", 1)[0].owner
    );
    let _spare = server.attach(&shell, "--no-trial --model leaky");
    wait_for_servers(&mesh.api(1), "leaky", 2);
    wait_for_servers(&mesh.api(1), "smollm2", 1);
    let on_node_2 =
        |command: &str| shell.run_ok(&format!("--api {} {command}", mesh.node(2).api_url()));

    for _ in 0..5 {
        assert_blocked(
            &client.chat(&leaky, 8, &Value::Null),
            "the agent's owner blocked the answer",
        );
    }
    assert!(
        unwrapped(&on_node_2("agent list")).contains("5 of 10 answers failed the output checks")
    );
    client.wait_for("leaky@*", 8, "[DONE]");
    client.wait_for(&leaky, 8, "circuit breaker is open");
    wait_until(
        "blocked answers are free",
        OUTCOME_TIMEOUT,
        || match client.spent_uftns() {
            0 => Ok(()),
            spent => Err(format!("{spent} uFTNS")),
        },
    );

    requester_pays_for_what_it_blocks(&client, &server);
    let row: AttachedRow = serde_json::from_str(&on_node_2("--json agent show smollm2")).unwrap();
    assert_eq!((row.breaker, row.failed), (None, 0));
    guide_works(&shell);

    client.wait_for(&leaky, 2, "[DONE]");
    let log = on_node_2("agent logs leaky");
    assert!(
        log.contains("circuit breaker is open") && log.contains("circuit breaker is closed"),
        "{log}"
    );

    let _diary = server.attach(&shell, "--no-trial --model diary --allow owner");
    let refusal = "does not allow calls from tokens";
    client.wait_for("diary", 2, refusal);
    shell.run_ok("agent attach private-judge --allow owner --save --no-trial -- echo pass");
    let said = client.chat(
        "smollm2",
        2,
        &json!([{ "block": { "agent": "private-judge" } }]),
    );
    assert!(said.contains(refusal), "{said}");
}

#[track_caller]
fn assert_blocked(said: &str, words: &str) {
    assert!(
        said.contains("output_blocked") && said.contains(words),
        "{said}"
    );
    assert!(
        !said.contains("w0 ") && !said.contains(PATTERN) && !said.contains("x-should-retry: true"),
        "{said}"
    );
}

fn requester_pays_for_what_it_blocks(client: &Client, server: &StandIn) {
    let requests = server.stats().requests;
    let blocking = json!([{ "block": { "regex": PATTERN } }]);
    for invalid in [
        json!([{ "block": { "regex": "(" } }]),
        json!([{ "block": { "agent": "absent" } }]),
        json!("pii"),
    ] {
        let said = client.chat("smollm2", 4, &invalid);
        assert!(said.contains(r#""param":"mesh30k.checks""#), "{said}");
    }
    assert_eq!(server.stats().requests, requests);
    for _ in 0..6 {
        assert_blocked(
            &client.chat("smollm2", 4, &blocking),
            "output check 1 (regex) failed",
        );
    }
    assert!(client.spent_uftns() > 0);
    assert!(client.chat("smollm2", 2, &blocking).contains("w1 "));
    let said = client.chat("smollm2", 8, &json!([{ "flag": { "max_bytes": 5 } }]));
    for words in [
        "w7 ",
        "the owner's output check 1 (regex) failed",
        "has 24 bytes; the limit is 5",
        "[DONE]",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
}

fn guide_works(shell: &Shell) {
    let said = unwrapped(&guide::run_in(
        shell,
        "docs/guides/agents.md#Check an agent's answers",
    ));
    for words in [
        "Write to ana@example.org",
        "flagged: output check 3 (pii) failed: the answer contains an email address",
        "blocked the answer: output check 1 (secrets) failed",
        "the checking agent guard rejected the answer",
        "output check 2 (max_bytes) failed",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert!(
        !said.contains("hunter2") && !said.contains("This is confidential"),
        "{said}"
    );

    shell.run_ok("agent detach guard");
    let unchecked = shell.run(&["run", "echo", "--text", "hello"]);
    assert!(
        unwrapped(&unchecked.stderr).contains("the checking agent guard is not attached"),
        "{unchecked:?}"
    );
}
