//! A real model that exceeds each member's memory limit, with the real llama.cpp.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use mesh30k_tests::member::{MESH, Member};
use mesh30k_tests::native;
use mesh30k_tests::stand_in::wait_for_servers;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::{Value, json};

use super::serving::wait_for_reservations;

/// With its smallest context, llama.cpp estimates 324 MiB for the model.
const LIMIT_MIB: &str = "240";
const SERVE: &str = "model serve -- --threads 1";

#[test]
#[ignore = "builds llama.cpp with its RPC backend: make soak"]
fn split_model_answers_like_one_machine_and_outlives_a_lender() {
    let cache = install();
    let ana = started(&cache, "ana", "init", MESH);
    let mut ben = started(&cache, "ben", "join", &ana.invite(""));
    let cleo = started(&cache, "cleo", "join", &ana.invite(""));
    ana.wait_validators(3);
    let model = cache.join("clients/smollm2.gguf");
    let expected = answer_of_one_machine(&ana, &model);
    ana.shell
        .run_ok(&format!("model add {} --name smollm2", model.display()));
    ana.shell.run_ok(SERVE);
    ben.shell.run_ok(SERVE);
    wait_for_servers(&ana.api(), "smollm2", 2);

    let ask = || {
        ana.api()
            .post::<_, Value>("/openai/v1/chat/completions", &request())
            .map(|answer| text_of(&answer))
    };
    assert_eq!(ask().unwrap(), expected);
    cleo.prints("model list", "ana, with parts on ben");
    wait_for_reservations(&ana, &["smollm2"]);
    wait_for_reservations(&ben, &["smollm2"]);
    wait_for_reservations(&cleo, &[]);

    cleo.shell.run_ok(SERVE);
    wait_for_servers(&ana.api(), "smollm2", 3);
    let mut long = request();
    long["stream"] = json!(true);
    long["max_tokens"] = json!(3_000);
    long["ignore_eos"] = json!(true);
    fs::write(ana.shell.home().join("long.json"), long.to_string()).unwrap();
    let script = format!(
        "token=$(mesh30k node token add test --spend 5)\n\
         exec curl -sN --noproxy '*' {}/openai/v1/chat/completions -H \"Authorization: Bearer \
         $token\" -H 'Content-Type: application/json' -d @long.json",
        ana.api().base()
    );
    let stream = ana.shell.paste("stream", &script);
    stream.wait_for(r#""content":"1""#);
    ben.node = None;
    let said = stream.ended().stdout;
    assert!(said.contains("parts of the model were on ben"), "{said}");

    assert_eq!(ask().unwrap(), expected);
    ana.prints("model list", "ana, with parts on cleo");
    ana.shell.run_ok("model stop");
    wait_for_reservations(&cleo, &[]);
}

/// Installs the model and llama.cpp, and returns their parent directory.
fn install() -> PathBuf {
    for name in ["clients.sh", "llama-rpc.sh"] {
        let script = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../.tools")
            .join(name);
        assert!(
            Command::new(script).status().unwrap().success(),
            ".tools/{name} failed"
        );
    }
    env::var_os("XDG_CACHE_HOME")
        .map_or_else(|| env::home_dir().unwrap().join(".cache"), PathBuf::from)
        .join("mesh30k")
}

fn started(cache: &Path, name: &'static str, command: &str, argument: &str) -> Member {
    let path = format!(
        "{}/llama-rpc/bin:{}",
        cache.display(),
        env::var("PATH").unwrap()
    );
    let mut member = native::machine(name);
    member.shell = member
        .shell
        .with("PATH", &path)
        .with("MESH30K_RESOURCES_MEMORY_MIB", LIMIT_MIB);
    member.start(command, argument);
    member.wait_ready();
    member
}

fn request() -> Value {
    let messages = json!([{ "role": "user", "content": "Count from 1 to 20." }]);
    json!({ "model": "smollm2@ana", "messages": messages, "temperature": 0, "max_tokens": 32 })
}

fn text_of(answer: &Value) -> String {
    assert_eq!(answer["usage"]["completion_tokens"], 32, "{answer}");
    answer["choices"][0]["message"]["content"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Asks llama.cpp directly, without a mesh or a memory limit.
fn answer_of_one_machine(member: &Member, model: &Path) -> String {
    let command = format!(
        "exec llama-server --model '{}' --port 0 --threads 1 --ctx-size 4096",
        model.display()
    );
    let server = member.shell.paste("whole", &command);
    let url = wait_until("the model is loaded", OUTCOME_TIMEOUT, || {
        let log = server.said();
        let line = log
            .split_once("server is listening on ")
            .and_then(|(_, rest)| rest.split_once('\n'));
        line.map(|(url, _)| url.to_owned()).ok_or(log)
    });
    let script = format!(
        "curl -s --noproxy '*' {url}/v1/chat/completions -d '{}'",
        request()
    );
    text_of(&serde_json::from_str(&member.shell.paste("direct", &script).ended().stdout).unwrap())
}
