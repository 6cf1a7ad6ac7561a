//! Members share a model file, serve it, and let `auto` fall back among their models.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_tests::member::{Member, three_members};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::Stopwatch;
use rustix::process::Pid;
use serde_json::json;

use crate::models::hub::{Hub, chat, ends};

#[test]
fn one_download_serves_the_mesh_and_auto_falls_back() {
    let ana = Member::init("ana");
    let ben = ana.add("ben");
    let hub = Hub::start(&ana.shell);
    let model = |member: &Member, arguments: &str| hub.model(&member.shell, arguments);
    ends(model(&ana, "add hub.py"), 2, "not a GGUF file");
    ends(model(&ana, "add hf:lab/damaged"), 1, "SHA-256 checksum");
    assert_eq!(ana.api().as_owner().unwrap().blobs(true).unwrap().blobs, []);
    ends(
        model(&ana, "add hf:lab/tiny:q8_0 --name tiny"),
        0,
        "2.3 MiB, licence apache-2.0",
    );
    ben.prints("model list apache", "hf:lab/tiny/Tiny-Q8_0.gguf");
    ends(
        model(&ben, "serve tiny -- --host 0.0.0.0"),
        2,
        "sets --host",
    );
    ends(
        model(&ben, "serve tiny -- --lora a"),
        2,
        "would change every model",
    );
    ends(
        model(&ben, "serve tiny -- --threads-typo"),
        4,
        "unrecognized arguments: --threads-typo",
    );

    ends(model(&ben, "serve tiny"), 0, "tiny answered");
    let (_, file) = llama_server(&ben);
    assert!(
        Path::new(&file).starts_with(ben.dir()),
        "the server reads a second copy, {file}"
    );
    ends(
        model(&ben, "add hf:lab/tiny/Tiny-Q8_0.gguf --name tiny"),
        0,
        "Added tiny",
    );
    assert_eq!(
        hub.downloads(),
        2,
        "only the damaged and the first good file come from the hub"
    );
    ana.prints("model list", "tiny chat loaded on ben");
    listing_does_not_open_a_private_blob(&ana, &ben, &hub);
    auto_falls_back(&ana);
}

#[test]
fn models_and_agents_answer_without_a_quorum() {
    let [ana, ben, cleo] = three_members();
    let dan = ana.add("dan");
    let server = StandIn::start(&cleo.shell, "--model large --always '#name'");
    let _model = server.attach(&cleo.shell, "--model large --no-trial");
    let command = "exec mesh30k agent attach shout --no-trial -- tr a-z A-Z";
    let _agent = cleo.shell.paste("shout", command);
    wait_for_servers(&dan.api(), "large", 1);
    dan.prints("mesh find --capability attached", "shout");

    drop((ana, ben));
    dan.prints("mesh find --capability attached --state offline", "large");
    assert!(dan.shell.run_ok("model list").contains("large"));
    assert!(
        dan.shell
            .run_ok("ask --model large Hello")
            .contains("large")
    );
    assert_eq!(dan.shell.run_ok("run shout --text still"), "STILL");
}

fn listing_does_not_open_a_private_blob(ana: &Member, ben: &Member, hub: &Hub) {
    ben.api()
        .as_owner()
        .unwrap()
        .put_blob_file(&ana.shell.home().join("tiny.gguf"))
        .unwrap();
    ends(
        hub.model(&ana.shell, "add tiny.gguf --name guessed"),
        0,
        "Added guessed",
    );
    ben.prints("model list", "guessed");
    ends(
        hub.model(&ben.shell, "serve guessed"),
        4,
        "not public on the serving node",
    );
}

/// Returns the process and the model file of the member's latest server.
pub(super) fn llama_server(member: &Member) -> (Pid, String) {
    let started = fs::read_to_string(member.shell.home().join("llama-state/started")).unwrap();
    let (pid, file) = started.trim().split_once(' ').unwrap();
    (
        Pid::from_raw(pid.parse().unwrap()).unwrap(),
        file.to_owned(),
    )
}

/// `tiny` has 10^9 parameters. The largest model fails.
fn auto_falls_back(ana: &Member) {
    let models = [
        ("broken", 90, "#status=500"),
        ("picky", 80, "#status=400"),
        ("big", 70, "#name"),
    ];
    let _running = models.map(|(name, size, always)| {
        let server = StandIn::start(
            &ana.shell,
            &format!("--model {name} --parameters {size}00000000 --always '{always}'"),
        );
        (
            server.attach(&ana.shell, &format!("--model {name} --no-trial")),
            server,
        )
    });
    for (name, ..) in &models {
        wait_for_servers(&ana.api(), name, 1);
    }
    let says = |model: &str, stream: bool, wanted: &[&str]| {
        let body = json!({ "model": model, "messages": [{ "role": "user", "content": "Hello" }], "stream": stream });
        let said = chat(&ana.shell, ana.api().base(), &body);
        for words in wanted {
            assert!(said.contains(words), "`{words}` is not in: {said}");
        }
    };
    says(
        "auto",
        false,
        &[
            "mesh30k-model: big",
            r#""model":"broken""#,
            r#""model":"picky""#,
            r#""content": "big""#,
        ],
    );
    says(
        "auto:gone,picky,tiny,big",
        true,
        &[
            r#""model":"picky"}],"model":"tiny""#,
            r#""content": "tiny""#,
        ],
    );
    says(
        "auto:picky",
        false,
        &["HTTP/1.1 400", "the stand-in answers 400"],
    );
    says("auto:gone", false, &["HTTP/1.1 404", "found no model"]);
    let answer = ana
        .shell
        .run_ok("chat trip --model auto:picky,tiny --text Hello");
    assert!(answer.contains("tiny"), "{answer}");

    // The node's cached list still has `big`, and a request that named it would wait for its
    // return.
    ana.shell.run_ok("agent detach big");
    let asked = Stopwatch::start();
    says("auto:big,tiny", false, &["mesh30k-model: tiny"]);
    assert!(
        asked.elapsed() < Duration::from_secs(20),
        "`auto` waited {:?}",
        asked.elapsed()
    );
}
