//! Every way to withdraw a right, on every kind of running work. Ana hosts all of it.

use std::thread;
use std::time::Duration;

use mesh30k_api::jobs::{JobKind, JobList, JobState};
use mesh30k_client::ApiClient;
use mesh30k_tests::cli::Background;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, start, started, write};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::tasks::wasi_program;
use mesh30k_tests::wait::{pause, wait_until};
use mesh30k_types::blob::BlobRef;
use serde_json::{Value, json};

use self::Work::{AgentCall, ModelCall, Native, Shell, Wasi};
use crate::models::hub::{Hub, ends};

const TIMEOUT: Duration = Duration::from_secs(90);
/// A host repeats its admission rule within this time.
const SWEEP: Duration = Duration::from_millis(2_500);
/// It leaves a file in its cache if it gets a grace period.
const NATIVE_JOB: &str = "--data set --cache marks:marks --memory 64MiB -- \
    sh -c 'trap \"touch marks/had-grace; exit\" TERM; sleep 600 & wait'";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    /// A running job, and a second one that waits for its cores.
    Native,
    Wasi,
    AgentCall,
    ModelCall,
    /// A tunnel into the native job.
    Shell,
}

/// Who has started the work.
#[derive(Clone, Copy)]
enum User {
    Ana,
    Ben,
    TokenOfBen(&'static str),
    CleoViaBen,
}

struct Row {
    user: User,
    work: &'static [Work],
    /// Each command, which the owner of the first field runs, with words that it prints and the
    /// work that is left after it.
    steps: &'static [(User, &'static str, &'static str, &'static [Work])],
}

const ALL: &[Work] = &[Native, Wasi, AgentCall, ModelCall, Shell];
#[rustfmt::skip]
const ROWS: [Row; 4] = [
    Row { user: User::TokenOfBen("eve"), work: ALL, steps: &[
        (User::Ben, "node token rotate eve", "m30k_", &[Native, Wasi, AgentCall]),
        (User::Ben, "node token revoke eve", "cancelled 4 unfinished tasks", &[]),
    ] },
    Row { user: User::CleoViaBen, work: &[Native, Wasi, Shell], steps: &[
        (User::Ana, "mesh member remove cleo", "ended 2 jobs", &[]),
    ] },
    Row { user: User::Ben, work: ALL, steps: &[
        (User::Ana, "mesh member remove ben", "ended 4 jobs", &[]),
    ] },
    Row { user: User::Ana, work: ALL, steps: &[
        (User::Ana, "node data remove set", "ended 1 job", &[Wasi, AgentCall, ModelCall]),
        (User::Ana, "agent detach slow", "slow", &[Wasi, ModelCall]),
        (User::Ana, "gov propose deny module:$MODULE && mesh30k gov vote 1 yes", "", &[ModelCall]),
    ] },
];

struct Lab {
    ana: Member,
    ben: Member,
    cleo: Member,
}

impl Lab {
    const fn member(&self, user: User) -> &Member {
        match user {
            User::Ana => &self.ana,
            User::Ben | User::TokenOfBen(_) => &self.ben,
            User::CleoViaBen => &self.cleo,
        }
    }

    /// Starts the work of a row, and returns the client of its shell.
    fn start_work(&self, Row { user, work, .. }: &Row) -> Background {
        let member = self.member(*user);
        let mut api = member.api();
        let mut mesh30k = "mesh30k".to_owned();
        if let User::TokenOfBen(name) = user {
            let token = ok(member, &format!("mesh30k node token add {name} --jobs"));
            mesh30k = format!(
                "MESH30K_API={} MESH30K_API_TOKEN={token} mesh30k",
                api.base()
            );
            api = api.with_token(&token);
        }
        let via = if matches!(user, User::CleoViaBen) {
            "--via ben"
        } else {
            ""
        };
        let run = format!("{mesh30k} run </dev/null --detach {via}");

        let task = ok(member, &format!("{run} --host ana {NATIVE_JOB}"));
        ok(member, &format!("{run} --host ana ../toolbox.wasm -- loop"));
        if work.contains(&AgentCall) {
            ok(member, &format!("{run} slow --text hello"));
        }
        if work.contains(&ModelCall) {
            call_model(&api);
        }
        let jobs: Vec<Work> = work.iter().copied().filter(|kind| *kind != Shell).collect();
        self.wait_for(&jobs, None);

        ok(member, &format!("{run} --host ana --cpus 2 {NATIVE_JOB}"));
        let script = format!("{mesh30k} task shell {task} -- sh -c 'echo inside; sleep 600'");
        let shell = start(member, "shell", &script);
        shell.wait_for("inside");
        shell
    }

    /// Waits until exactly this work runs.
    fn wait_for(&self, expected: &[Work], mut shell: Option<&mut Background>) {
        wait_until(&format!("only {expected:?} runs"), TIMEOUT, || {
            let JobList { jobs, .. } = self.ana.api().get("/v1/jobs").unwrap();
            let started = jobs.iter().filter(|job| job.state != JobState::Queued);
            let mut running: Vec<Work> = started
                .map(|job| match job.kind {
                    JobKind::Native => Native,
                    JobKind::Wasi => Wasi,
                    JobKind::Agent => AgentCall,
                    JobKind::Model => ModelCall,
                })
                .collect();
            running.extend(
                shell
                    .as_mut()
                    .and_then(|shell| (!shell.has_ended()).then_some(Shell)),
            );
            running.sort();
            if running == expected {
                Ok(())
            } else {
                Err(format!("{running:?}"))
            }
        });
    }
}

/// Starts a call that the model never answers.
fn call_model(api: &ApiClient) {
    wait_for_servers(api, "tiny", 1);
    let api = api.with_new_timeout(10 * TIMEOUT);
    let request =
        json!({ "model": "tiny", "messages": [{ "role": "user", "content": "#stall=1" }] });
    thread::spawn(move || {
        api.post::<_, Value>("/openai/v1/chat/completions", &request)
            .is_ok()
    });
}

#[test]
fn each_withdrawal_ends_the_work_that_depends_on_it() {
    let ana = started(
        "ana",
        "init",
        "lab --native-jobs all --set resources.cores=2",
    );
    let [ben, cleo] = ["ben", "cleo"].map(|name| joined(&ana, name, "--set tasks.enabled=false"));
    ok(&ben, "mesh30k node token add cleo --member");
    write(&ana, "set/file", "data");
    ok(&ana, "mesh30k node data add set set");
    ok(
        &ana,
        "mesh30k agent attach slow --save --no-trial -- sleep 600",
    );
    let server = StandIn::start(&ana.shell, "--model tiny");
    let _model = server.attach(&ana.shell, "--model tiny --no-trial");
    let module = BlobRef::of(&std::fs::read(wasi_program("toolbox.wasm")).unwrap()).hash;
    let lab = Lab { ana, ben, cleo };

    for row in &ROWS {
        let mut shell = lab.start_work(row);
        for (owner, command, words, left) in row.steps {
            let said = ok(
                lab.member(*owner),
                &format!("MODULE={module}; mesh30k </dev/null {command}"),
            );
            assert!(said.contains(words), "{command}: {said}");
            lab.wait_for(left, Some(&mut shell));

            // The queued job must not take the free cores, and the other work must go on.
            pause(SWEEP);
            lab.wait_for(left, Some(&mut shell));
            assert_eq!(
                ok(&lab.ana, "find ~ -name had-grace 2>/dev/null; true"),
                "",
                "{command}"
            );
        }

        if matches!(row.user, User::CleoViaBen) {
            assert!(!ok(&lab.ben, "mesh30k node token list").contains("cleo"));
            assert!(
                lab.ben
                    .api()
                    .tasks()
                    .unwrap()
                    .iter()
                    .all(|task| task.state.has_ended())
            );
        }
    }
}

#[test]
fn calls_end_with_a_logout_a_narrower_allow_list_or_a_denial() {
    let ana = started("ana", "init", "lab");
    let attach = "mesh30k agent attach slow --save --no-trial";
    ok(&ana, &format!("{attach} -- sleep 600"));

    // A single logout ends only the access.
    let (login, task) = call_as_login(&ana);
    login.post::<_, Value>("/v1/logout", &json!({})).unwrap();
    login.get::<Value>(&task).unwrap_err();
    pause(SWEEP);
    wait_for_calls(&ana, 1);

    let login = log_in(&ana);
    assert!(ok(&ana, "mesh30k dashboard --logout").contains("cancelled 1 unfinished task"));
    login.get::<Value>(&task).unwrap_err();
    wait_for_calls(&ana, 0);

    call_as_login(&ana);
    ok(&ana, &format!("{attach} --allow owner -- sleep 600"));
    wait_for_calls(&ana, 0);

    let slow: Value = ana.api().get("/v1/agents/slow").unwrap();
    ok(
        &ana,
        "mesh30k agent attach other --save --no-trial -- sleep 600",
    );
    let targets = [
        ("slow", format!("agent:{}", slow["agent"])),
        ("other", "skill:run".to_owned()),
    ];
    for (proposal, (name, target)) in (1..).zip(targets) {
        ok(&ana, &format!("mesh30k run {name} --detach --text hello"));
        wait_for_calls(&ana, 1);
        deny(&ana, &target, proposal);
        wait_for_calls(&ana, 0);
    }
}

#[test]
fn model_stops_when_its_file_is_denied() {
    let ana = started("ana", "init", "lab");
    let hub = Hub::start(&ana.shell);
    ends(hub.model(&ana.shell, "add tiny.gguf"), 0, "Added tiny");
    ends(hub.model(&ana.shell, "serve tiny"), 0, "tiny answered");

    let file = std::fs::read(ana.shell.home().join("tiny.gguf")).unwrap();
    deny(&ana, &format!("module:{}", BlobRef::of(&file).hash), 1);
    wait_for_servers(&ana.api(), "tiny", 0);
}

fn log_in(owner: &Member) -> ApiClient {
    let made: Value = owner.api().post("/v1/logins", &json!({})).unwrap();
    owner.api().with_token(made["token"].as_str().unwrap())
}

/// Lets a new login call the agent `slow`. Returns the login and the path of the running task.
fn call_as_login(owner: &Member) -> (ApiClient, String) {
    let login = log_in(owner);
    let id = BlobRef::of(login.token().unwrap().as_bytes()).hash;
    let parts = json!([{ "stdin": login.put_blob_stream(&mut b"?".as_slice()).unwrap() }]);
    let program = json!({ "agent": { "name": "slow" } });
    let spec = json!({ "id": id, "label": "", "program": program, "parts": parts });
    login.post::<_, Value>("/v1/tasks", &spec).unwrap();

    wait_for_calls(owner, 1);
    (login, format!("/v1/tasks/{id}"))
}

#[track_caller]
fn wait_for_calls(host: &Member, expected: usize) {
    wait_until(&format!("{expected} calls run"), TIMEOUT, || {
        let JobList { jobs, .. } = host.api().get("/v1/jobs").unwrap();
        (jobs.len() == expected)
            .then_some(())
            .ok_or_else(|| format!("{jobs:?}"))
    });
}

fn deny(operator: &Member, target: &str, proposal: u32) {
    ok(
        operator,
        &format!("mesh30k gov propose deny {target} && mesh30k gov vote {proposal} yes"),
    );
}
