//! Model servers that come and go: the node follows their state, and loads models on demand.

use std::time::Duration;
use std::{fs, thread};

use mesh30k_api::jobs::{JobList, JobState};
use mesh30k_api::models::{ModelRow, ModelState};
use mesh30k_client::{ClientError, in_parallel};
use mesh30k_tests::member::Member;
use mesh30k_tests::native;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::models::llama_server;
use crate::models::hub::{Hub, chat, ends};

/// The scripted `llama-server` keeps loading while this file exists.
const HOLD_FILE: &str = "llama-server.hold";

fn ask(member: &Member, model: &str, text: &str) -> Result<Value, ClientError> {
    let body = json!({ "model": model, "messages": [{ "role": "user", "content": text }] });
    member.api().post("/openai/v1/chat/completions", &body)
}

/// Waits until exactly these models hold memory on the member's machine.
#[track_caller]
pub(super) fn wait_for_reservations(member: &Member, models: &[&str]) {
    wait_until("the models hold memory", OUTCOME_TIMEOUT, || {
        let list: JobList = member
            .api()
            .get("/v1/jobs")
            .map_err(|error| error.to_string())?;
        let holders = list
            .jobs
            .iter()
            .filter(|job| job.needs.memory_bytes > 0 && job.state == JobState::Running);
        let names: Vec<&str> = holders.map(|job| job.program.as_str()).collect();
        if names == models {
            Ok(())
        } else {
            Err(format!("{list:?}"))
        }
    });
}

#[track_caller]
pub(super) fn wait_for_exit(server: Pid) {
    let command_line = format!("/proc/{}/cmdline", server.as_raw_nonzero());
    wait_until(
        "the server has ended",
        OUTCOME_TIMEOUT,
        || match fs::read_to_string(&command_line) {
            Ok(command) if !command.is_empty() => Err(command),
            _ => Ok(()),
        },
    );
}

#[test]
fn model_is_loaded_on_demand_and_survives_crashes() {
    let mut ana = native::started("ana", "init", "lab --native-jobs all");
    let ben = ana.add("ben");
    let hub = Hub::start(&ana.shell);
    ends(
        hub.model(&ana.shell, "serve"),
        0,
        "every model that a member adds",
    );
    ends(
        hub.model(&ana.shell, "add tiny.gguf --name one"),
        0,
        "Added one",
    );
    ends(
        hub.model(&ana.shell, "add hf:lab/tiny:q8_0 --name two"),
        0,
        "Added two",
    );
    for model in ["one", "two"] {
        assert_eq!(
            wait_for_servers(&ana.api(), model, 1)[0].model.state,
            ModelState::Unloaded
        );
    }
    wait_until(
        "the size is known before the first load",
        OUTCOME_TIMEOUT,
        || {
            let rows = wait_for_servers(&ana.api(), "one", 1);
            rows[0]
                .model
                .parameters
                .zip(rows[0].model.context_tokens)
                .ok_or_else(|| format!("{rows:?}"))
        },
    );
    fifty_requests_share_one_load(&ana);
    // The node has just cached the model as loading, but `model list` asks again.
    let listed: Value = serde_json::from_str(&ana.shell.run_ok("model list --json")).unwrap();
    assert_eq!(
        listed[0]["servers"][0]["model"]["state"],
        json!(ModelState::Loaded),
        "{listed}"
    );
    wait_for_reservations(&ana, &["one"]);
    ana.prints("model list", "one chat loaded on ana 1,048,576");

    kill_process(llama_server(&ana).0, Signal::KILL).unwrap();
    ask(&ana, "one", "Hello").unwrap();
    wait_for_servers(&ben.api(), "one", 1);
    // Another member cannot take the name of a model.
    ends(
        hub.model(&ben.shell, "add hf:lab/tiny --name two --replace"),
        4,
        "only that member or an operator",
    );

    // The server ends with its node. After the restart, the memory suffices for one model.
    ana.shell.run_ok("node config set resources.memory_mib 600");
    let (server, _) = llama_server(&ana);
    ana.node = None;
    wait_for_exit(server);
    ana.resume();
    ana.wait_ready();
    // The next requests succeed, on the serving node and through another member. An unknown name
    // does not wait.
    in_parallel(&[&ana, &ben], |member| ask(member, "one", "Hello").unwrap());
    wait_for_reservations(&ana, &["one"]);
    let asked = Stopwatch::start();
    ask(&ana, "three", "Hello").unwrap_err();
    assert!(
        asked.elapsed() < Duration::from_secs(20),
        "the wait for a restart took {:?}",
        asked.elapsed()
    );
    ask(&ana, "two", "Hello").unwrap();
    wait_for_reservations(&ana, &["two"]);

    // The idle model gives way to a job, long before its ten minutes are over.
    let (server, _) = llama_server(&ana);
    assert_eq!(
        native::ok(&ben, "mesh30k run --host ana --memory 200MiB -- echo ran"),
        "ran"
    );
    wait_for_exit(server);
    ask(&ana, "two", "Hello").unwrap();

    // A request right after `model add` waits until a member offers the model.
    ends(
        hub.model(&ben.shell, "add hf:lab/tiny:q8_0 --name fresh"),
        0,
        "Added fresh",
    );
    ask(&ben, "fresh", "Hello").unwrap();

    // A refused trial restores the settings, and `stop` deletes them.
    let (server, _) = llama_server(&ana);
    ends(
        hub.model(&ana.shell, "serve one --gpus 99"),
        4,
        "99 GPUs, but the host offers 600 MiB",
    );
    ends(hub.model(&ana.shell, "stop"), 0, "stops serving");
    wait_for_exit(server);
    wait_for_reservations(&ana, &[]);

    failed_loads_are_explained_and_free_their_slots(&ana, &hub);
}

#[test]
#[ignore = "is slow: make soak"]
fn server_that_stops_answering_is_restarted_but_a_slow_one_is_kept() {
    let ana = Member::init("ana");
    let hub = Hub::start(&ana.shell);
    ends(hub.model(&ana.shell, "add tiny.gguf"), 0, "Added tiny");
    ends(
        hub.model(&ana.shell, "serve tiny --timeout 5s"),
        0,
        "tiny answered",
    );
    let (server, _) = llama_server(&ana);

    ask(&ana, "tiny", "#stall=0").unwrap_err();
    ask(&ana, "tiny", "Hello").unwrap();
    assert_eq!(llama_server(&ana).0, server);

    ask(&ana, "tiny", "#wedge").unwrap_err();
    wait_for_exit(server);
    ask(&ana, "tiny", "Hello").unwrap();
    ana.prints("model logs tiny", "answered nothing for");
}

fn fifty_requests_share_one_load(member: &Member) {
    let home = member.shell.home();
    fs::write(home.join(HOLD_FILE), "").unwrap();
    thread::scope(|scope| {
        scope.spawn(|| in_parallel(&[(); 50], |()| ask(member, "one", "Hello").unwrap()));
        wait_until("50 requests wait for the load", OUTCOME_TIMEOUT, || {
            let row = wait_for_servers(&member.api(), "one", 1).remove(0);
            if row.model.state == ModelState::Loading && row.queued == 50 {
                Ok(())
            } else {
                Err(format!("{row:?}"))
            }
        });
        fs::remove_file(home.join(HOLD_FILE)).unwrap();
    });
    assert_eq!(
        fs::read_to_string(home.join("llama-state/starts"))
            .unwrap()
            .lines()
            .count(),
        1
    );
}

/// The member offers 600 MiB, and is the only one that serves models.
fn failed_loads_are_explained_and_free_their_slots(member: &Member, hub: &Hub) {
    let request = json!({ "model": "one", "messages": [{ "role": "user", "content": "Hello" }] });
    let fails = |options: &str, answer: &str, reason: &str| {
        ends(
            hub.model(&member.shell, &format!("serve one --no-trial {options}")),
            0,
            "serves one",
        );
        let said = chat(&member.shell, member.api().base(), &request);
        let wanted = ["HTTP/1.1 503", r#""code":"model_unavailable""#, answer];
        assert!(
            wanted.iter().all(|words| said.contains(words)),
            "{options}: {said}"
        );
        member.prints("agent list", reason);
        wait_until(
            "no call and no reservation is left",
            OUTCOME_TIMEOUT,
            || {
                let list: JobList = member
                    .api()
                    .get("/v1/jobs")
                    .map_err(|error| error.to_string())?;
                if list.jobs.is_empty() {
                    Ok(())
                } else {
                    Err(format!("{list:?}"))
                }
            },
        );
    };
    ends(
        hub.model(&member.shell, "set one --context 1048576"),
        0,
        "does not serve the model now",
    );
    fails("", "the model needs 1025 MiB", "the host offers 600 MiB");
    member.prints("agent list", "build it with -DGGML_RPC=ON");
    member
        .shell
        .run_ok("model set one --reset --no-trial -- --damaged");
    fails("", "FILE is corrupted", "llama-server ended while loading");
    member.prints("model logs one", "error loading model");
    member.shell.run_ok("model set one --reset --no-trial");
    fs::write(member.shell.home().join(HOLD_FILE), "").unwrap();
    // The request's timeout and the limit of the load end at about the same time, so either error
    // can come.
    fails("--timeout 2s", "load", "did not load the model within");
    wait_for_exit(llama_server(member).0);
}

#[test]
fn requests_follow_the_context_and_the_health_of_servers() {
    let ana = Member::init("ana");
    let ben = ana.add("ben");
    let small = StandIn::start(&ana.shell, "--model m --context 100");
    let large = StandIn::start(&ben.shell, "--model m --context 5000");
    let _agents = [
        small.attach(&ana.shell, "--model m --no-trial"),
        large.attach(&ben.shell, "--model m --no-trial"),
    ];
    wait_for_servers(&ana.api(), "m", 2);
    let listed_context =
        || ana.api().get::<Value>("/openai/v1/models/m").unwrap()["max_model_len"].clone();

    // The name means ana's own server, unless she or an operator lists the owners.
    let long = "long ".repeat(200);
    assert_eq!(listed_context(), 100);
    ask(&ana, "m@ana,ben", &long).unwrap();
    ana.shell.run_ok("agent pool m@ana,ben");
    assert_eq!(listed_context(), 5_000);
    ask(&ana, "m", &long).unwrap();
    assert_eq!((small.stats().requests, large.stats().requests), (0, 2));

    let port = large.url.rsplit(':').next().unwrap().to_owned();
    drop(large);
    ben.prints("agent list", "m is failing: cannot reach");
    ben.prints("doctor", "the model m is failing");
    ana.prints("model list", "m is failing on ben");
    assert_eq!(listed_context(), 100);
    // Only a request makes a failed load start again, so a failing model must still take them.
    ana.shell.run_ok("chat move talk --model m@ben");

    let _replacement = StandIn::start(
        &ben.shell,
        &format!("--model /models/M.gguf --context 7000 --port {port}"),
    );
    wait_until("the new server is known", OUTCOME_TIMEOUT, || {
        let rows: Vec<ModelRow> = ana
            .api()
            .get("/v1/model-servers")
            .map_err(|error| error.to_string())?;
        if rows
            .iter()
            .any(|row| row.model.context_tokens == Some(7_000))
        {
            Ok(())
        } else {
            Err(format!("{rows:?}"))
        }
    });
    assert_eq!(
        ask(&ana, "m@ben", "#name").unwrap()["choices"][0]["message"]["content"],
        "/models/M.gguf"
    );
}
