//! Attaching a model: names, API keys, and servers that think or serve only embeddings.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use mesh30k_api::agents::{AttachedRow, SavedRow};
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use serde_json::json;

use super::faults::{BUYER, SELLER, Setup};

/// O5: the first loose match was attached, and long names were cut, so that two quantisations
/// collided.
pub(super) fn names_are_kept_exactly(setup: &Setup) {
    let long = ["Q4_K_M", "Q8_0"]
        .map(|tag| format!("hf.co/unsloth/Qwen3-Coder-30B-A3B-Instruct-1M-GGUF:{tag}"));
    let shell = setup.shell(SELLER);
    let listed = ["someone/llama3:latest", "llama3:latest", &long[0], &long[1]].join(" --model ");
    let server = StandIn::start(
        &shell,
        &format!("--model {listed} --slots 3 --context 999 --parameters 7"),
    );
    let ambiguous = server.attach(&shell, "--model llama3").ended();
    assert!(
        ambiguous.code != Some(0) && ambiguous.stderr.contains("ambiguous"),
        "{ambiguous:?}"
    );

    let names = ["llama3:latest", &long[0], &long[1]];
    let _agents = names.map(|name| server.attach(&shell, &format!("--model {name}")));
    let loose = server.attach(&shell, "mine --model someone/llama3 --context 500");
    loose.wait_for("as someone/llama3:latest");
    for (name, served, context) in
        names
            .map(|it| (it, it, 999))
            .into_iter()
            .chain([("mine", "someone/llama3:latest", 500)])
    {
        let row = wait_for_servers(&setup.mesh.api(BUYER), name, 1).remove(0);
        assert_eq!(
            (row.slots, row.model.context_tokens, row.model.parameters),
            (3, Some(context), Some(7))
        );
        assert_eq!(setup.buyer.ask(name, "#name", false).content, served);
    }
}

/// O6: there was no way to give a key, and a refused look-up was reported as a missing server.
pub(super) fn api_key_is_used_and_never_shown(setup: &Setup) {
    const KEY: &str = "sk-very-secret";
    let shell = setup.shell(SELLER);
    let node = setup.mesh.api(SELLER);
    let server = StandIn::start(&shell, &format!("--model locked --api-key {KEY}"));
    fs::write(shell.home().join("wrong.key"), "sk-wrong\n").unwrap();
    fs::write(shell.home().join("right.key"), format!("{KEY}\n")).unwrap();
    for (options, words) in [
        ("", "needs an API key"),
        ("--api-key-file wrong.key", "refused the API key"),
    ] {
        let refused = server
            .attach(&shell, &format!("--model locked {options}"))
            .ended();
        assert!(
            refused.stderr.contains(words) && !refused.stderr.contains("sk-"),
            "{refused:?}"
        );
    }
    let saving = [
        server.attach(
            &shell,
            "from-file --model locked --save --api-key-file right.key",
        ),
        server.attach(
            &setup.shell(SELLER).with("MESH30K_MODEL_API_KEY", KEY),
            "from-variable --model locked --save",
        ),
    ];
    for (name, saving) in ["from-file", "from-variable"].into_iter().zip(saving) {
        let saved = saving.ended();
        let shown = format!(
            "{saved:?}{}{}",
            shell.run_ok(&format!("agent logs {name}")),
            setup.mesh.log(SELLER)
        );
        assert!(saved.code == Some(0) && !shown.contains(KEY), "{saved:?}");
        wait_for_servers(&setup.mesh.api(BUYER), name, 1);
        assert_eq!(setup.buyer.ask(name, "#name", true).content, "locked");
    }
    for saved in node.get::<Vec<SavedRow>>("/v1/saved-agents").unwrap() {
        assert_eq!(
            fs::metadata(&saved.file).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }
}

/// O3: a small `max_tokens` made a thinking model fail, which lowered its reliability.
pub(super) fn requester_cannot_lower_reliability(setup: &Setup) {
    let here = setup.shell(SELLER);
    let there = setup.shell(BUYER);
    let servers = [
        "--model thinker --always '#think=200'",
        "--model embedder --embeddings-only",
    ];
    let [thinker, embedder] = servers.map(|options| StandIn::start(&here, options));
    let agents = [
        thinker.attach(&here, "--model thinker"),
        embedder.attach(&here, "--model embedder"),
    ];
    for (agent, words) in agents.iter().zip(["still thinking", "3 dimensions"]) {
        agent.wait_for(words);
        agent.wait_for("is ready");
    }
    wait_for_servers(&setup.mesh.api(BUYER), "thinker", 1);
    let reliability = || {
        setup
            .mesh
            .api(SELLER)
            .get::<AttachedRow>("/v1/agents/thinker")
            .unwrap()
            .reliability_ppm
    };
    let before = reliability();
    let mut runs = Vec::new();
    for (text, code) in [
        ("why?", 0),
        ("#status=400", MESH_FAILED),
        ("#status=500", MESH_FAILED),
    ] {
        let input = json!({ "messages": [{ "role": "user", "content": text }], "max_tokens": 5 })
            .to_string();
        let run = there.run(&["run", "thinker", "--text", &input, "--key", "alice"]);
        runs.push(reliability());
        assert_eq!((run.code, run.stdout.trim()), (Some(code), ""), "{run:?}");
    }
    assert!(
        before.or(Some(900_000)) < runs[0] && runs.iter().all(|it| *it == runs[0]),
        "{before:?}, then {runs:?}"
    );

    let cut = setup
        .buyer
        .begin("thinker", "why?", json!({ "max_tokens": 50 }))
        .finish();
    assert_eq!(
        (
            cut.status,
            cut.content.as_str(),
            cut.finish_reason.as_deref()
        ),
        (200, "", Some("length")),
        "{cut:?}"
    );
    let whole = setup.buyer.ask("thinker", "#tokens=3", true);
    assert_eq!(
        [cut, whole].map(|seen| seen.bill.unwrap().usage.completion_tokens),
        [50, 203]
    );
    assert!(reliability() > runs[0]);
}
