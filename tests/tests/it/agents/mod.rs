//! Attached programs as processes: bytes, exit codes, signals, descendants, environment and
//! allowlists.

mod saved;

use std::{fs, thread};

use mesh30k_api::agents::{AttachedRow, TrialAnswer, TrialRequest};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::NodeId;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::blob::BlobRef;
use rustix::process::Signal;
use serde_json::{Value, json};

const PAYLOAD_BYTES_MAX: usize = 2 << 20;

/// Starts a daemon that leaves the process group, loses its parent, ignores SIGTERM and keeps
/// stdout open.
const DAEMON: &str = r#"(setsid sh -c 'trap "" TERM; echo $$ > daemon.pid; exec sleep 600' &)
until test -s daemon.pid; do sleep 0.05; done"#;

/// The agents' node, and a shell that uses it.
struct Host {
    shell: Shell,
    owner: ApiClient,
}

#[test]
fn attached_programs_behave_like_local_ones() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start_distant(2, 1, 4);
    let token = format!("Bearer m30k_{}", "5a".repeat(24));
    let shell = Shell::at(home.path(), &mesh, 2)
        .with("OPENAI_API_KEY", &token)
        .with("HARMLESS", "m30k_fan");
    let host = Host {
        shell,
        // A trial returns only when its program has ended.
        owner: mesh
            .api(2)
            .with_new_timeout(OUTCOME_TIMEOUT)
            .as_owner()
            .unwrap(),
    };
    let remote = Shell::at(home.path(), &mesh, 1);
    thread::scope(|scope| {
        // These steps mostly wait for grace periods, and share no agent or file with the others.
        scope.spawn(|| {
            daemon_neither_delays_the_answer_nor_survives(&host);
            for signal in [Signal::INT, Signal::KILL] {
                stopped_program_gets_sigterm_then_sigkill(&host, signal);
            }
        });
        bytes_and_exit_codes_arrive_unchanged(&host, &remote);
        environment_has_no_token(&host);
        login_has_limits_and_its_own_task_ids(&host.owner, mesh.id(2));
    });
    allowlist_holds_for_tasks(&mut mesh, &host, &remote);
    saved::saved_agents_follow_their_node(&mut mesh, 2, &host.shell);
}

impl Host {
    fn attach(&self, name: &str, options: &str, script: &str) -> Background {
        fs::write(self.shell.home().join(format!("{name}.sh")), script).unwrap();
        let command =
            format!("exec mesh30k agent attach {name} --no-trial {options} -- sh {name}.sh");
        let attached = self.shell.paste(name, &command);
        attached.wait_for("is ready");
        attached
    }

    fn row(&self, name: &str) -> AttachedRow {
        self.owner.get(&format!("/v1/agents/{name}")).unwrap()
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.shell.home().join(name)).unwrap_or_default()
    }

    /// Returns whether the process whose id is in this file is running.
    fn is_running(&self, pid_file: &str) -> bool {
        let pid: u32 = self.file(pid_file).trim().parse().unwrap();
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    }
}

fn trial(owner: &ApiClient, name: &str, input: &[u8]) -> Result<Vec<u8>, String> {
    let answer = owner.post(
        &format!("/v1/agents/{name}/trial"),
        &TrialRequest {
            input: input.to_vec(),
        },
    );
    answer
        .map(|answer: TrialAnswer| answer.output)
        .map_err(|error| error.to_string())
}

fn wait_found(shell: &Shell, row: &AttachedRow) {
    wait_until(
        "the other node shows the full name",
        OUTCOME_TIMEOUT,
        || {
            let found = shell.run_ok("mesh find --capability attached");
            if found.contains(&row.full_name()) {
                Ok(())
            } else {
                Err(found)
            }
        },
    );
}

fn bytes_and_exit_codes_arrive_unchanged(host: &Host, remote: &Shell) {
    let _agents = [
        host.attach("copy", "--allow anyone", "cat"),
        host.attach(
            "fussy",
            "--allow anyone",
            "echo partial; echo no good >&2; exit 3",
        ),
    ];
    let binary = Vec::from_iter((0..=u8::MAX).cycle().take(PAYLOAD_BYTES_MAX));
    for input in [
        &b""[..],
        &b"a\tb\r\n\n"[..],
        &binary[..],
        &vec![0; PAYLOAD_BYTES_MAX][..],
    ] {
        assert!(
            trial(&host.owner, "copy", input).unwrap() == input,
            "{} bytes",
            input.len()
        );
    }
    let refused = trial(&host.owner, "copy", &vec![b'x'; PAYLOAD_BYTES_MAX + 1]).unwrap_err();
    assert!(refused.contains("the limit is 2097152"), "{refused}");

    fs::write(host.shell.home().join("binary"), &binary).unwrap();
    for name in ["copy", "fussy"] {
        wait_found(remote, &host.row(name));
    }
    let copied = remote
        .paste(
            "copied",
            "mesh30k run copy --input binary > copy\ncmp binary copy",
        )
        .ended();
    assert_eq!(copied.code, Some(0), "{copied:?}");
    let failed = remote.run(&["run", "fussy", "--text", "?"]);
    assert!(
        failed.code == Some(3) && failed.stderr.contains("no good"),
        "{failed:?}"
    );
}

fn environment_has_no_token(host: &Host) {
    let _agent = host.attach("spy", "", "env");
    let variables = String::from_utf8(trial(&host.owner, "spy", b"").unwrap()).unwrap();
    assert!(variables.contains("HARMLESS=m30k_fan"));
    assert!(!variables.contains("OPENAI_API_KEY") && !variables.contains("MESH30K_PASSPHRASE"));
}

fn daemon_neither_delays_the_answer_nor_survives(host: &Host) {
    let _agent = host.attach("forker", "", &format!("{DAEMON}\necho answer"));
    assert_eq!(trial(&host.owner, "forker", b"").unwrap(), b"answer\n");
    assert!(!host.is_running("daemon.pid"));
}

/// Sends `signal` to `agent attach` while its program runs. The program notes SIGTERM but does not
/// exit.
fn stopped_program_gets_sigterm_then_sigkill(host: &Host, signal: Signal) {
    for file in ["daemon.pid", "program.pid", "signals"] {
        fs::write(host.shell.home().join(file), "").unwrap();
    }
    let name = format!("stubborn{}", signal.as_raw());
    let stubborn = "trap 'echo TERM > signals' TERM; echo $$ > program.pid; while true; do sleep \
        1; done 2> /dev/null";
    let agent = host.attach(&name, "", &format!("{DAEMON}\n{stubborn}"));
    let owner = host.owner.clone();
    thread::spawn(move || trial(&owner, &name, b""));
    wait_until("the program runs", OUTCOME_TIMEOUT, || {
        if host.file("program.pid").is_empty() {
            Err(agent.said())
        } else {
            Ok(())
        }
    });
    agent.signal(signal);
    wait_until(
        "the program and its daemon have ended",
        OUTCOME_TIMEOUT,
        || match ["program.pid", "daemon.pid"].map(|file| host.is_running(file)) {
            [false, false] => Ok(()),
            running => Err(format!("{running:?}")),
        },
    );
    assert_eq!(host.file("signals"), "TERM\n");
}

fn wait_refused(owner: &ApiClient, task: &Value, words: &str) {
    let path = format!("/v1/tasks/{}", task["id"].as_str().unwrap());
    wait_until("the task is refused", OUTCOME_TIMEOUT, || {
        let shown = [path.clone(), format!("{path}/timeline")]
            .map(|path| owner.text(&path).unwrap())
            .concat();
        shown.contains(words).then_some(()).ok_or(shown)
    });
}

fn nested_call_is_not_the_owners(host: &Host) {
    let declared = json!({ "name": "front", "skill": "run", "price_uftns": 1, "slots": 1, "lease_ms": 60_000, "energy": "grid" });
    let attached: Value = host.owner.post("/v1/agents", &declared).unwrap();
    assert_eq!(host.row("front").allow.to_string(), "owner");
    let front = host
        .owner
        .clone()
        .with_token(attached["token"].as_str().unwrap());
    let owner = host.owner.clone();
    thread::spawn(move || trial(&owner, "front", b"?"));
    let leased = wait_until("the call arrives", OUTCOME_TIMEOUT, || {
        front
            .post::<_, Option<Value>>("/v1/work/next?wait_ms=1000", &())
            .unwrap()
            .ok_or_else(String::new)
    });
    let request = json!({ "agent": "private", "input": "?", "lease": leased["lease"] });
    let call: Value = front.post("/v1/calls", &request).unwrap();
    wait_refused(&host.owner, &call, "does not allow calls from tokens");
    host.owner
        .post::<_, Value>("/v1/agents/front/detach", &json!({}))
        .unwrap();
}

/// The tool's allowlist accepts the other node's account, so only the order can tell the host that
/// a token calls.
fn host_refuses_the_token_of_another_node(host: &Host, remote: &Shell, remote_owner: &ApiClient) {
    let _shop = host.attach("shop", "--allow anyone", "echo called >> calls");
    host.owner
        .post::<_, Value>(
            "/v1/agents/shop/tools",
            &json!([{ "name": "buy", "input_schema": {} }]),
        )
        .unwrap();
    wait_found(remote, &host.row("shop"));
    let made: Value = remote_owner
        .post(
            "/v1/tokens",
            &json!({ "name": "far", "limit_uftns": 100_000_000 }),
        )
        .unwrap();
    let guest = remote_owner
        .clone()
        .with_token(made["token"].as_str().unwrap());
    for (name, words) in [
        ("private", "does not allow"),
        ("shop", "may call the tools of shop"),
    ] {
        let request = json!({ "agent": host.row(name).full_name(), "input": r#"{"tool":"buy"}"# });
        let call: Value = guest.post("/v1/calls", &request).unwrap();
        wait_refused(remote_owner, &call, words);
    }
}

/// Uploads a file as the dashboard does, without asking whether the node has it.
fn upload(login: &ApiClient, mut bytes: &[u8]) -> BlobRef {
    login.put_blob_stream(&mut bytes).unwrap()
}

fn login_cannot_pin_a_short_name(foreign: &AttachedRow, shell: &Shell, owner: &ApiClient) {
    let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
    let login = owner.clone().with_token(made["token"].as_str().unwrap());
    let name = foreign.name;
    let parts = json!([{ "stdin": upload(&login, b"?") }]);
    let program = json!({ "agent": { "name": name, "owner": foreign.owner } });
    let spec = json!({ "id": "ef".repeat(32), "label": "", "program": program, "parts": parts, "options": {} });
    login.post::<_, Value>("/v1/tasks", &spec).unwrap();
    let namesake = shell.paste(
        "namesake",
        &format!("exec mesh30k agent attach {name} --no-trial -- echo own"),
    );
    namesake.wait_for("is ready");
    assert_eq!(shell.run_ok(&format!("run {name} --text ?")), "own\n");
}

fn login_has_limits_and_its_own_task_ids(owner: &ApiClient, node: NodeId) {
    let made: Value = owner.post("/v1/logins", &json!({})).unwrap();
    let login = owner.clone().with_token(made["token"].as_str().unwrap());
    let module = upload(&login, b"\0asm\x01\0\0\0");
    let limits = json!({ "fuel": 1_000_000, "memory_bytes": 1 << 20, "output_bytes": 1_025 << 20 });
    let program = json!({ "wasm": { "module": module, "args": ["large"], "limits": limits } });
    let parts = json!([{ "stdin": upload(&login, b"?") }]);
    let options = json!({ "hosts": [node] });
    let spec = json!({ "id": "ba".repeat(32), "label": "", "program": program, "parts": parts, "options": options });
    let task: Value = login.post("/v1/tasks", &spec).unwrap();
    wait_refused(owner, &task, "the host allows at most 1024 MiB");
    login.post::<_, Value>("/v1/tasks", &spec).unwrap();
    let refusal = owner
        .post::<_, Value>("/v1/tasks", &spec)
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("already in use"), "{refusal}");
}

fn delegates_are_not_the_owner(host: &Host) {
    let issue = |path: &str, request: Value| {
        let made: Value = host.owner.post(path, &request).unwrap();
        host.owner
            .clone()
            .with_token(made["token"].as_str().unwrap())
    };
    let guest = issue(
        "/v1/tokens",
        json!({ "name": "guest", "limit_uftns": 100_000_000 }),
    );
    let login = issue("/v1/logins", json!({}));
    let call: Value = guest
        .post("/v1/calls", &json!({ "agent": "private", "input": "?" }))
        .unwrap();
    let parts = json!([{ "name": "", "stdin": upload(&login, b"?") }]);
    let program = json!({ "agent": { "name": "private" } });
    let spec = json!({ "id": "ab".repeat(32), "label": "", "program": program, "parts": parts, "options": {} });
    let task: Value = login.post("/v1/tasks", &spec).unwrap();
    for submitted in [call, task] {
        wait_refused(&host.owner, &submitted, "does not allow calls from tokens");
    }
    let mut effect = spec;
    effect["program"]["agent"]["name"] = json!("shared");
    for (id, at_most_once) in [("cd".repeat(32), true), ("ce".repeat(32), false)] {
        effect["id"] = json!(id);
        effect["options"]["at_most_once"] = json!(at_most_once);
        host.owner.post::<_, Value>("/v1/tasks", &effect).unwrap();
        let retried = login.post::<_, Value>(&format!("/v1/tasks/{id}/retry"), &json!({}));
        assert!(
            retried
                .unwrap_err()
                .to_string()
                .contains("a dashboard login cannot repeat")
        );
    }
}

fn allowlist_holds_for_tasks(mesh: &mut TestMesh, host: &Host, remote: &Shell) {
    let operator = mesh.wallet("operator", 1);
    // On a public network, a program starts as private.
    let _private = host.attach("private", "", "echo called >> calls; echo yes");
    let accounts = format!(
        "--allow {} --allow {}",
        operator.account(),
        host.row("private").owner
    );
    let _shared = host.attach("shared", &accounts, "echo yes");
    let [private, shared] = ["private", "shared"].map(|name| host.row(name));
    let listed = host.shell.run_ok("agent list");
    assert!(
        listed.contains(&private.full_name())
            && listed.contains(&format!("owner, {}", operator.account()))
    );
    for row in [&private, &shared] {
        wait_found(remote, row);
    }

    let refused = remote.run(&[
        "run",
        &private.full_name(),
        "--text",
        "?",
        "--timeout",
        "20s",
    ]);
    assert_eq!(refused.code, Some(125), "{refused:?}");
    delegates_are_not_the_owner(host);
    nested_call_is_not_the_owners(host);
    host_refuses_the_token_of_another_node(host, remote, &mesh.api(1).as_owner().unwrap());
    login_cannot_pin_a_short_name(&shared, remote, &mesh.api(1).as_owner().unwrap());
    assert_eq!(host.file("calls"), "");
    assert_eq!(host.shell.run_ok("run private --text ?"), "yes\n");

    mesh.stop(2);
    mesh.restart(2);
    let restarted = || {
        host.owner
            .get::<AttachedRow>("/v1/agents/shared")
            .map_err(|error| error.to_string())
    };
    assert_eq!(
        wait_until("the node is back", OUTCOME_TIMEOUT, restarted).allow,
        shared.allow
    );
}
