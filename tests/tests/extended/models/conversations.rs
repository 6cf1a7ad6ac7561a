//! Conversations that outlive a context window, a server and the requester's node.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;

use mesh30k_api::conversations::{
    Change, ConversationRow, INTERRUPTED, MemberAnswer, Partner, TurnEvent, TurnRequest,
};
use mesh30k_api::tokens::TokenAnswer;
use mesh30k_client::{ApiClient, in_parallel};
use mesh30k_ledger::types::NodeId;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::store::write_ahead_log;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::call::Buyer;

const REQUESTER: u32 = 2;
/// The nodes that serve `qwen3`, each with its context size.
const HOSTS: [(u32, u32); 2] = [(1, 512), (3, 640)];
const FACTS: [&str; 2] = ["The budget is 900 euros.", "Ana does not fly."];
/// Appends its input to its state and prints that. The input `!` waits for the file `go`.
const TALLY: &str = r#"input=$(cat); echo "$input" >> runs
if [ "$input" = '!' ]; then until [ -e ../go ]; do sleep 0.05; done; fi
printf %s "$input" >> "$MESH30K_WORK_STATE"; cat "$MESH30K_WORK_STATE""#;

/// Independent cases, each with the model and the options of its own stand-in.
const CASES: [(&str, &str, Case); 4] = [
    ("gemma3", "", |setup, _| {
        drop(guide::run_in(
            &setup.shell(REQUESTER),
            "docs/guides/openai.md#Hold long conversations",
        ))
    }),
    ("tools", "", openai_clients_send_only_new_messages),
    ("slow", "--rate 20", disconnects_are_paid_once),
    (
        "liar",
        "--context 400 --stated-context 8000 --tokens 0",
        unknown_context_size_is_learned,
    ),
];

type Case = fn(&Setup, &StandIn);

struct Setup {
    mesh: TestMesh,
    home: tempfile::TempDir,
}

impl Setup {
    fn shell(&self, node: u32) -> Shell {
        let home = self.home.path().join(node.to_string());
        fs::create_dir_all(&home).unwrap();
        Shell::of(&home, &self.mesh).with("MESH30K_API", &self.mesh.node(node).api_url())
    }

    fn node(&self) -> ApiClient {
        self.mesh.api(REQUESTER)
    }

    fn serve(&self, node: u32, model: &str, options: &str) -> (StandIn, Background) {
        let server = StandIn::start(
            &self.shell(node),
            &format!("--model {model} --record {options}"),
        );
        let agent = server.attach(&self.shell(node), &format!("--model {model} --no-trial"));
        (server, agent)
    }

    fn tally(&self, node: u32) -> Background {
        let shell = self.shell(node);
        fs::write(
            shell.home().join("tally.sh"),
            format!("cd {:?}\n{TALLY}", shell.home()),
        )
        .unwrap();
        let agent = shell.paste(
            "tally",
            "exec mesh30k agent attach tally --allow anyone --no-trial -- sh \"$PWD/tally.sh\"",
        );
        wait_until("the agent is attached", OUTCOME_TIMEOUT, || {
            let row: Value = self
                .mesh
                .api(node)
                .get("/v1/agents/tally")
                .map_err(|error| error.to_string())?;
            if row["is_present"] == true {
                Ok(())
            } else {
                Err(row.to_string())
            }
        });
        agent
    }
}

#[test]
fn conversations_outlive_contexts_servers_and_restarts() {
    let mut setup = Setup {
        mesh: TestMesh::start(3, 1, 8),
        home: tempfile::tempdir().unwrap(),
    };
    let (servers, mut agents): (Vec<_>, Vec<_>) = HOSTS
        .iter()
        .map(|(node, tokens)| {
            setup.serve(*node, "qwen3", &format!("--context {tokens} --tokens 70"))
        })
        .unzip();
    let others = CASES.map(|(model, options, _)| setup.serve(1, model, options));
    let tally = setup.tally(3);
    wait_for_servers(&setup.node(), "qwen3", 2);
    let shell = setup.shell(REQUESTER);
    shell.run_ok("chat move long --model qwen3@*");
    for fact in FACTS {
        assert_eq!(shell.run(&["chat", "pin", "long", fact]).code, Some(0));
    }

    let first_host = talk(&setup.node(), 0..20);
    let used = HOSTS
        .iter()
        .position(|(node, _)| Some(setup.mesh.id(*node)) == first_host)
        .unwrap();
    agents.remove(used).interrupt();
    wait_for_servers(&setup.node(), "qwen3", 1);
    assert_ne!(talk(&setup.node(), 20..40), first_host);
    wait_until("the requester knows the agent", OUTCOME_TIMEOUT, || {
        let output = shell.run(&["chat", "state", "--agent", "tally", "--text", "a"]);
        if output.stdout == "a\n" {
            Ok(())
        } else {
            Err(output.stderr)
        }
    });
    crash_in_mid_turn(&mut setup);
    talk(&setup.node(), 40..60);
    prompts_fit_and_contain_every_fact(&setup.node(), &servers);

    let cases: Vec<_> = CASES.iter().zip(&others).collect();
    in_parallel(&cases, |((model, _, case), (server, _))| {
        wait_for_servers(&setup.node(), model, 1);
        case(&setup, server);
    });
    agent_is_never_replaced_by_a_namesake(&setup, tally);
}

fn say(node: &ApiClient, name: &str, text: &str) -> MemberAnswer {
    let request = TurnRequest {
        messages: vec![json!({ "role": "user", "content": text })],
        max_tokens: None,
    };
    let mut events = Vec::new();
    node.turn(&name.parse().unwrap(), &request, |event| events.push(event))
        .unwrap();
    match events.pop() {
        Some(TurnEvent::Answered(answer)) => answer,
        last => panic!("{text}: {last:?}"),
    }
}

/// Runs these turns of the long conversation, and returns the node that answered the last.
fn talk(node: &ApiClient, turns: std::ops::Range<u32>) -> Option<NodeId> {
    let answers: Vec<_> = turns
        .map(|turn| {
            say(
                node,
                "long",
                &format!("{turn}: {}", "tell me more ".repeat(15)),
            )
        })
        .collect();
    answers.last()?.host
}

fn changes(node: &ApiClient, name: &str) -> Vec<Change> {
    node.transcript(&name.parse().unwrap())
        .unwrap()
        .into_iter()
        .map(|entry| entry.change)
        .collect()
}

fn prompts(server: &StandIn) -> Vec<Vec<Value>> {
    let stats: Value = ApiClient::new(&server.url)
        .without_token()
        .get("/stats")
        .unwrap();
    let bodies = stats["bodies"].as_array().unwrap().iter();
    let bodies = bodies.map(|body| serde_json::from_str::<Value>(body.as_str().unwrap()).unwrap());
    bodies
        .map(|body| body["messages"].as_array().unwrap().clone())
        .collect()
}

/// Kills the requester while a model and an agent answer, and leaves a torn record in its store.
fn crash_in_mid_turn(setup: &mut Setup) {
    let shell = setup.shell(REQUESTER);
    let runs = setup.shell(3).home().join("runs");
    let model = shell.paste("stalled", "exec mesh30k chat long --text '#stall=3'");
    let agent = shell.paste("waiting", "exec mesh30k chat state --text '!'");
    model.wait_for("w2");
    let read_runs = || fs::read_to_string(&runs).unwrap();
    wait_until("the agent runs", OUTCOME_TIMEOUT, || {
        if read_runs().contains('!') {
            Ok(())
        } else {
            Err(read_runs())
        }
    });
    let before = changes(&setup.node(), "long");
    setup.mesh.kill(REQUESTER);
    assert_eq!([model.ended().code, agent.ended().code], [Some(3); 2]);
    let log = write_ahead_log(&setup.mesh.node(REQUESTER).data_dir);
    // A checksum, a length of 144 bytes and the type of a whole record, and then only the start of
    // that record.
    fs::File::options()
        .append(true)
        .open(log)
        .unwrap()
        .write_all(b"0123\x90\x00\x01{\"at\":17")
        .unwrap();
    setup.mesh.restart(REQUESTER);
    setup.mesh.wait_caught_up(REQUESTER, 1);
    wait_for_servers(&setup.node(), "qwen3", 1);
    assert_eq!(changes(&setup.node(), "long"), before);
    fs::write(setup.home.path().join("go"), "").unwrap();
    assert_eq!(shell.run_ok("chat state --text !").trim(), "a!");
    assert_eq!(read_runs(), "a\n!\n");
}

fn prompts_fit_and_contain_every_fact(node: &ApiClient, servers: &[StandIn]) {
    let text = |prompt: &[Value]| {
        prompt
            .iter()
            .map(|one| one["content"].as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    };
    let mut requests = 0;
    for (server, (_, context_tokens)) in servers.iter().zip(HOSTS) {
        for prompt in prompts(server).iter().map(|prompt| text(prompt)) {
            assert!(FACTS.iter().all(|fact| prompt.contains(fact)), "{prompt}");
            assert!(prompt.len() as u32 / 4 < context_tokens * 3 / 4, "{prompt}");
            requests += 1;
        }
    }
    let mut bytes = 0;
    let mut hosts = BTreeSet::new();
    let mut calls = 0;
    for change in changes(node, "long") {
        match change {
            Change::Asked { messages } => {
                bytes += text(&messages).len();
                calls += 1;
            }
            Change::Answered(answer) => {
                assert_eq!(answer.finish_reason, "stop");
                bytes += text(&[answer.message]).len();
                hosts.insert(answer.host);
            }
            Change::Handover(handover) if !handover.is_fallback => calls += 1,
            Change::Handover(_) | Change::Failed(_) => panic!("{change:?}"),
            _ => {}
        }
    }
    println!(
        "{} tokens in 61 turns, with {} handovers",
        bytes / 4,
        calls - 61
    );
    assert!(bytes as u32 / 4 >= 10 * HOSTS[1].1, "{bytes}");
    assert_eq!(
        (hosts.len(), requests),
        (2, calls),
        "no request was repeated"
    );
}

fn openai_clients_send_only_new_messages(setup: &Setup, server: &StandIn) {
    let client = |name: &str| {
        let made: TokenAnswer = setup
            .node()
            .post(
                "/v1/tokens",
                &json!({ "name": name, "limit_uftns": 1_000_000 }),
            )
            .unwrap();
        setup.node().with_token(&made.token)
    };
    let ana = client("ana");
    let bob = client("bob");
    let ask = |messages: Value| -> Value {
        let tools = json!([{ "type": "function", "function": { "name": "f" } }]);
        let body = json!({ "model": "tools", "messages": messages, "tools": tools, "mesh30k": { "conversation": "long" } });
        ana.post("/openai/v1/chat/completions", &body).unwrap()
    };
    let call = ask(
        json!([{ "role": "system", "content": "Be brief." }, { "role": "user", "content": "#tool" }]),
    );
    assert_eq!(call["choices"][0]["finish_reason"], "tool_calls", "{call}");
    let reply = ask(json!([{ "role": "tool", "tool_call_id": "call_1", "content": "7" }]));
    assert!(
        reply["mesh30k"]["conversation"]["turn"] == 2
            && reply["mesh30k"]["cost_uftns"] != Value::Null,
        "{reply}"
    );
    let prompt = prompts(server).remove(1);
    assert_eq!(
        prompt.iter().map(|one| &one["role"]).collect::<Vec<_>>(),
        ["system", "user", "assistant", "tool"]
    );
    assert_eq!(prompt[2], call["choices"][0]["message"]);

    let list = |client: &ApiClient| {
        client
            .get::<Vec<ConversationRow>>("/v1/conversations")
            .unwrap()
    };
    assert_eq!((list(&ana).len(), list(&bob).len()), (1, 0));
    let id = list(&ana)[0].id;
    assert!(
        bob.transcript(&"long".parse().unwrap()).is_err()
            && bob.transcript(&id.as_str().parse().unwrap()).is_err()
    );
    assert_eq!(
        setup
            .node()
            .transcript(&id.as_str().parse().unwrap())
            .unwrap(),
        ana.transcript(&"long".parse().unwrap()).unwrap()
    );
}

fn disconnects_are_paid_once(setup: &Setup, server: &StandIn) {
    let buyer = Buyer::new(setup.node(), "impatient", 1_000_000);
    let options = |is_stream| json!({ "stream": is_stream, "mesh30k": { "conversation": "slow" } });
    let timed_out = buyer.begin("slow", "#tokens=40", options(false));
    wait_until("the model answers", OUTCOME_TIMEOUT, || {
        (server.stats().tokens > 0)
            .then_some(())
            .ok_or_else(String::new)
    });
    drop(timed_out);
    let retried = buyer.begin("slow", "#tokens=40", options(true)).finish();
    assert_eq!(
        (
            retried.tokens(),
            retried.finish_reason.as_deref(),
            server.stats().requests
        ),
        (40, Some("stop"), 1)
    );

    let mut stopped = buyer.begin("slow", "#endless", options(true));
    stopped.read_until(|seen| seen.tokens() >= 2);
    drop(stopped);
    assert_eq!(
        buyer
            .begin("slow", "#status=400", options(true))
            .finish()
            .status,
        400
    );
    assert!(
        buyer
            .begin("slow", "#tokens=1", options(false))
            .finish()
            .bill
            .is_some()
    );
    let prompt = prompts(server).pop().unwrap();
    assert!(
        prompt.len() == 5 && prompt[3]["content"].as_str().unwrap().starts_with("w0 w1 "),
        "{prompt:?}"
    );
    let rows: Vec<ConversationRow> = setup.node().get("/v1/conversations").unwrap();
    let transcript = changes(
        &setup.node(),
        rows.iter()
            .find(|row| row.name.as_str() == "slow")
            .unwrap()
            .id
            .as_str(),
    );
    assert!(
        transcript.iter().any(
            |change| matches!(change, Change::Answered(it) if it.finish_reason == INTERRUPTED)
        )
    );
}

/// The server overstates its context, and its model writes no summaries.
fn unknown_context_size_is_learned(setup: &Setup, server: &StandIn) {
    let shell = setup.shell(REQUESTER);
    let node = setup.node();
    shell.run_ok("chat move small --model liar");
    for _ in 0..12 {
        say(&node, "small", &"word ".repeat(50));
    }
    let member = node
        .get::<ConversationRow>("/v1/conversations/small")
        .unwrap()
        .members
        .remove(0);
    assert_eq!(member.context_tokens, Some(400));
    assert_eq!(
        server.stats().requests,
        12 + u64::from(member.handovers) + 1,
        "one context error"
    );
    assert!(
        changes(&node, "small")
            .iter()
            .any(|change| matches!(change, Change::Handover(it) if it.is_fallback))
    );
    let long = "word ".repeat(200);
    for arguments in [
        ["chat", "pin", "small", &long],
        ["chat", "small", "--text", &long],
    ] {
        let refused = shell.run(&arguments);
        assert!(
            refused.code == Some(4) && refused.stderr.contains("tokens, but the limit is"),
            "{refused:?}"
        );
    }
}

fn agent_is_never_replaced_by_a_namesake(setup: &Setup, pinned: Background) {
    // Tasks prefer an agent on their own node.
    let shell = setup.shell(REQUESTER);
    let _namesake = setup.tally(REQUESTER);
    assert_eq!(
        shell.run_ok("chat state --agent tally --text c").trim(),
        "a!abc"
    );
    pinned.interrupt();
    // While the registry still lists the agent, a turn waits 30 s for it before it fails.
    wait_until("only the namesake is listed", OUTCOME_TIMEOUT, || {
        let rows: Vec<Value> = setup
            .node()
            .get("/v1/mesh/find?name=tally")
            .map_err(|error| error.to_string())?;
        let is_own = |row: &Value| row["host"] == json!(setup.mesh.id(REQUESTER));
        if rows.iter().all(is_own) {
            Ok(())
        } else {
            Err(format!("{rows:?}"))
        }
    });
    let failed = shell.run(&["chat", "state", "--text", "d"]);
    assert!(
        failed.code == Some(4)
            && failed
                .stderr
                .contains("which has this conversation's state"),
        "{failed:?}"
    );
    assert!(!shell.home().join("runs").exists());
    let host = setup.mesh.id(REQUESTER);
    shell.run_ok(&format!("chat move state --agent tally --host {host}"));
    assert_eq!(shell.run_ok("chat state --text d").trim(), "d");
    let row: ConversationRow = setup.node().get("/v1/conversations/state").unwrap();
    assert_eq!(
        row.members[0].partner,
        Partner::Agent {
            name: "tally".parse().unwrap(),
            host: Some(host)
        }
    );
}
