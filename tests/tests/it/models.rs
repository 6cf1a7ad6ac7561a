//! Every endpoint of the gateway across two nodes, with its errors, its bill and the requester's
//! checks.

use mesh30k_api::agents::AttachAnswer;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use serde_json::{Value, json};

/// Both servers. Only the one on node 2 has the endpoints beyond chat, so those requests must pass
/// over the other.
const ANY: &str = "tiny@*";

/// A client on node 1 that sends its key as Anthropic's clients do.
struct Client<'a> {
    shell: &'a Shell,
    url: String,
    key: String,
}

impl Client<'_> {
    /// Returns the headers and the body of the response.
    fn send(&self, path: &str, options: &str) -> String {
        let Self { shell, url, key } = self;
        let headers = format!(
            "-H 'x-api-key: {key}' -H 'anthropic-version: 2023-06-01' -H 'anthropic-beta: any'"
        );
        shell
            .paste(
                "curl",
                &format!("curl -si {headers} {options} '{url}/openai{path}'"),
            )
            .ended()
            .stdout
    }

    fn post(&self, path: &str, body: &Value) -> String {
        self.send(path, &format!("--json '{body}'"))
    }
}

#[track_caller]
fn assert_has(said: &str, wanted: &[&str]) {
    assert!(
        wanted.iter().all(|words| said.contains(words)),
        "{wanted:?}: {said}"
    );
}

fn last_request(server: &StandIn) -> String {
    let stats: Value = ApiClient::new(&server.url)
        .without_token()
        .get("/stats")
        .unwrap();
    stats["last"].as_str().unwrap().to_owned()
}

#[test]
fn every_endpoint_reaches_a_server_that_has_it() {
    let mesh = TestMesh::start_distant(2, 1, 4);
    let home = tempfile::tempdir().unwrap();
    let shell = guide::shell(home.path(), &mesh);
    let basic = StandIn::start(&shell, "--model tiny");
    let full = StandIn::start(&shell, "--model tiny --all-endpoints");
    let _agents = [
        basic.attach(&shell, "--no-trial --model tiny"),
        full.attach(&shell, "--api $NODE2 --no-trial --model tiny --price 0.1"),
    ];
    let key = shell
        .run_ok("node token add client --spend 50")
        .trim()
        .to_owned();
    let client = Client {
        shell: &shell,
        url: mesh.node(1).api_url(),
        key,
    };
    let rows = wait_for_servers(&mesh.api(1), "tiny", 2);
    let owners: Vec<String> = rows.iter().map(|row| row.owner.to_string()).collect();

    json_endpoints_answer(&client);
    llama_endpoints_answer(&client);
    audio_endpoints_answer(&client, &full);
    auto_serves_other_endpoints(&client, &format!("auto:gone,tiny@{}", owners.join(",")));
    optional_parts_are_dropped(&client, &basic);
    models_are_chosen_by_kind(&client, &mesh.api(1));
    // This is last, because a broken answer makes the router avoid its server.
    anthropic_client_gets_its_own_forms(&client);
}

fn json_endpoints_answer(client: &Client) {
    let rerank = |model: &str| {
        client.post(
            "/v1/rerank",
            &json!({ "model": model, "query": "fruit", "documents": ["fig"] }),
        )
    };
    assert_has(&rerank(ANY), &["relevance_score", r#""prompt_tokens":2"#]);
    assert_has(&rerank("tiny"), &["HTTP/1.1 404", "File Not Found"]);
    assert_has(
        &client.post("/v1/completions", &json!({ "model": ANY, "prompt": "a" })),
        &["completed"],
    );
    let infill = json!({ "model": ANY, "input_prefix": "a", "n_predict": 9, "stream": true });
    let said = client.post("/infill", &infill);
    assert!(
        said.contains("filled") && said.contains(": mesh30k") && !said.contains("error"),
        "{said}"
    );
}

fn llama_endpoints_answer(client: &Client) {
    for path in ["/completion", "/completions"] {
        let said = client.post(
            path,
            &json!({ "model": ANY, "prompt": "a", "n_predict": 2 }),
        );
        assert_has(
            &said,
            &["native", r#""prompt_tokens":5"#, r#""completion_tokens":2"#],
        );
    }
    for (path, answer) in [
        ("/tokenize", "[100, 101]"),
        ("/detokenize", "detokenized"),
        ("/apply-template", "templated"),
    ] {
        assert_has(
            &client.post(path, &json!({ "model": ANY, "content": "a" })),
            &[answer, r#""cost_uftns":0"#],
        );
    }
}

/// Adds an embedding model to node 1, beside its `tiny`. It claims to be the largest model, and
/// never answers.
fn models_are_chosen_by_kind(client: &Client, node: &ApiClient) {
    let file = Hash::of(b"weights");
    let model = json!({ "id": "bge", "kind": "embedding", "file": file, "context_tokens": u32::MAX, "parameters": u64::MAX });
    let declared = json!({
        "name": "bge", "skill": "infer", "price_uftns": 0, "slots": 1, "lease_ms": 600_000, "energy": "grid",
        "model": model,
    });
    let owner = node.as_owner().unwrap();
    let attached: AttachAnswer = owner.post("/v1/agents", &declared).unwrap();
    let _: Value = node
        .clone()
        .with_token(&attached.token)
        .post("/v1/work/next?wait_ms=1", &())
        .unwrap();
    wait_for_servers(node, "bge", 1);
    assert_has(
        &client.send("/v1/models/bge", ""),
        &[r#""kind":"embedding""#, &format!(r#""file":"{file}""#)],
    );

    for model in [
        Value::Null,
        json!(""),
        json!("auto"),
        json!("auto:bge,tiny"),
    ] {
        let request = json!({ "model": model, "messages": [{ "role": "user", "content": "a" }] });
        assert_has(
            &client.post("/v1/chat/completions", &request),
            &["mesh30k-model: tiny@", r#""failed":[]"#],
        );
    }
    // The server of `tiny` reports no kind, so it may have embeddings too.
    for model in [Value::Null, json!("auto")] {
        let said = client.post("/v1/embeddings", &json!({ "model": model, "input": "a" }));
        assert_has(
            &said,
            &[
                "HTTP/1.1 400",
                "invalid_request_error",
                "one of bge@",
                ", tiny@",
            ],
        );
    }
    let found = node
        .get::<Value>("/v1/mesh/search?skill=infer")
        .unwrap()
        .to_string();
    assert!(
        found.contains(r#""tiny""#) && !found.contains(r#""bge""#),
        "{found}"
    );
    let all = client
        .shell
        .run(&["run", "infer", "--all", "--local", "--text", "a"]);
    assert!(
        all.code == Some(0) && all.stdout.contains("w0 w1"),
        "{all:?}"
    );
    for (command, words) in [
        ("model env codex bge", "needs a chat model"),
        ("chat talk --model bge --text a", "is not a chat model"),
        ("run bge --text a", "is not a chat model"),
    ] {
        let output = client.shell.run(&command.split(' ').collect::<Vec<_>>());
        assert_has(&unwrapped(&output.stderr), &[words]);
    }
}

fn audio_endpoints_answer(client: &Client, server: &StandIn) {
    let form =
        format!("--form-string 'model={ANY}' -F 'file=sound;filename=a.wav' -F prompt=names");
    assert_has(&client.send("/v1/audio/transcriptions", &form), &["heard"]);
    assert_has(
        &last_request(server),
        &[
            "multipart/form-data",
            ".wav\"",
            "\r\n\r\nsound\r\n",
            "\r\n\r\ntiny\r\n",
        ],
    );
    assert_has(
        &client.send("/v1/audio/translations", &form),
        &["content-type: text/plain", "translated"],
    );
    let mut speech = json!({ "model": ANY, "input": "12345678" });
    assert_has(
        &client.post("/v1/audio/speech", &speech),
        &["content-type: audio/wav", r#""prompt_tokens":2"#, "RIFF"],
    );
    speech["mesh30k"] = json!({ "checks": [{ "block": "secrets" }] });
    assert_has(
        &client.post("/v1/audio/speech", &speech),
        &["output_blocked", "cannot be checked"],
    );
}

fn auto_serves_other_endpoints(client: &Client, model: &str) {
    let chosen = "mesh30k-model: tiny@";
    let form = format!("--form-string 'model={model}' -F 'file=sound;filename=a.wav'");
    assert_has(
        &client.send("/v1/audio/transcriptions", &form),
        &[chosen, "heard"],
    );
    assert_has(
        &client.post("/v1/audio/speech", &json!({ "model": model, "input": "a" })),
        &[chosen, "RIFF"],
    );
    assert_has(
        &client.post("/v1/embeddings", &json!({ "model": model, "input": "a" })),
        &[chosen, "embedding"],
    );
}

fn optional_parts_are_dropped(client: &Client, server: &StandIn) {
    let tools = json!([{ "type": "function", "name": "add" }, { "type": "web_search" }]);
    let request = json!({ "model": "tiny", "input": "a", "stream": true, "keep_alive": "5m", "tools": tools });
    let said = client.post("/v1/responses", &request);
    assert_has(
        &said,
        &[
            "mesh30k-dropped: keep_alive, tools.web_search",
            "response.completed",
        ],
    );
    let forwarded = last_request(server);
    assert!(
        !forwarded.contains("keep_alive") && !forwarded.contains("web_search"),
        "{forwarded}"
    );

    let bare = json!({ "model": "tiny", "stream": true, "messages": [{ "role": "user", "content": "#bare" }] });
    let said = client.post("/v1/chat/completions", &bare);
    assert!(
        said.contains(r#""finish_reason": "stop""#) && !said.contains("error"),
        "{said}"
    );
}

fn anthropic_client_gets_its_own_forms(client: &Client) {
    let request = |text: &str| {
        let call = json!({ "type": "tool_use", "id": "t", "name": "open", "input": { "url": "https://example.org" } });
        let question =
            json!({ "type": "text", "text": text, "cache_control": { "type": "ephemeral" } });
        let messages = json!([{ "role": "assistant", "content": [call] }, { "role": "user", "content": [question] }]);
        json!({ "model": ANY, "max_tokens": 50, "stream": true, "metadata": { "user_id": "u" }, "messages": messages })
    };
    let said = client.post("/v1/messages?beta=true", &request("#tokens=5"));
    assert_has(
        &said,
        &["w4 ", r#""completion_tokens":5"#, "event: message_stop"],
    );
    assert_has(
        &client.post("/v1/messages/count_tokens", &request("a")),
        &["input_tokens", r#""cost_uftns":0"#],
    );

    let stranger = Client {
        shell: client.shell,
        url: client.url.clone(),
        key: "guessed".to_owned(),
    };
    assert_has(
        &stranger.post("/v1/messages", &request("a")),
        &["HTTP/1.1 401", "authentication_error"],
    );
    let mut checked = request("a");
    checked["mesh30k"] = json!({ "checks": [{ "block": { "regex": "w2 w3" } }] });
    assert_has(
        &client.post("/v1/messages", &checked),
        &["output_blocked", r#""type":"error""#],
    );
    assert_has(
        &client.post("/v1/messages", &request("#cut=3")),
        &["api_error", r#""type":"error""#],
    );
}
