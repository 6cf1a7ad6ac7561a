//! Every way to withdraw a right, on every kind of running work. Ana and Dan host it.

use std::io::{self, ErrorKind, Read};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{env, fs};

use mesh30k_api::jobs::{JobKind, JobList, JobState};
use mesh30k_client::ApiClient;
use mesh30k_client::via::Via;
use mesh30k_tests::cli::Background;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{machine, ok, start, started, write};
use mesh30k_tests::speed::assert_within;
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::tasks::wasi_program;
use mesh30k_tests::wait::{Stopwatch, pause, wait_until};
use mesh30k_types::blob::BlobRef;
use serde_json::{Value, json};

use self::Work::{
    AgentCall, Build, Cancelled, Gateway, ModelCall, Native, Plan, Port, Shell, Upload, Wasi,
};
use crate::models::hub::{Hub, ends};
use crate::native::tunnels::{Forwarded, SCRIPT};

const TIMEOUT: Duration = Duration::from_secs(90);
/// A host repeats its admission rule within this time.
const SWEEP: Duration = Duration::from_millis(2_500);
/// A cancellation usually reaches its job within this time.
const CANCELLATION: Duration = Duration::from_millis(500);
/// Access ends within this time.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(5);
const STALLING_CHAT: &str =
    r##"{"model":"inner","messages":[{"role":"user","content":"#stall=1"}]}"##;
const SOLUTION: &str = r#"{"actions":{"LINK":[{"name":"a","version":"1","sha256":"%064d","url":"https://conda.anaconda.org/a.conda"}]}}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    /// A running job with a data set, and a second one that waits for its cores.
    Native,
    Wasi,
    AgentCall,
    ModelCall,
    /// A shell in the native job.
    Shell,
    /// A connection to a port of the native job.
    Port,
    /// The native job's own call to a model.
    Gateway,
    /// The build of an environment, for a job with the data set.
    Build,
    Upload,
    /// The job of a plan's run.
    Plan,
    /// A job that is cancelled just before the last step, and ignores SIGTERM.
    Cancelled,
}

/// Who starts the work, or runs a command.
#[derive(Clone, Copy)]
enum User {
    Ana,
    Ben,
    TokenOfBen,
    CleoViaBen,
    Dan,
}

struct Row {
    user: User,
    work: &'static [Work],
    /// Each command, which the owner of the first field runs, with words that it prints and the
    /// work that ends with it.
    steps: &'static [(User, &'static str, &'static str, &'static [Work])],
}

#[rustfmt::skip]
const ROWS: [Row; 4] = [
    Row {
        user: User::TokenOfBen,
        work: &[Native, Wasi, AgentCall, ModelCall, Shell, Port, Gateway, Build, Upload, Cancelled],
        steps: &[
            (User::Ben, "node token rotate eve", "m30k_", &[ModelCall, Shell, Port, Upload]),
            (User::Ben, "node token revoke eve", "unfinished tasks", &[Native, Wasi, AgentCall, Gateway, Build, Cancelled]),
        ],
    },
    Row {
        user: User::CleoViaBen,
        work: &[Native, Wasi, Shell, Port, Build, Upload, Cancelled],
        steps: &[
            (User::Ana, "mesh member remove cleo", "ended 2 jobs", &[Native, Wasi, Shell, Port, Build, Upload, Cancelled]),
        ],
    },
    Row {
        user: User::Ben,
        work: &[Native, Wasi, AgentCall, ModelCall, Shell, Port, Gateway, Build, Cancelled],
        steps: &[
            (User::Ana, "mesh member remove ben", "ended 5 jobs", &[Native, Wasi, AgentCall, ModelCall, Shell, Port, Gateway, Build, Cancelled]),
        ],
    },
    Row {
        user: User::Ana,
        work: &[Native, Wasi, AgentCall, ModelCall, Shell, Port, Gateway, Build, Plan],
        steps: &[
            (User::Ana, "plan revoke wait", "is revoked", &[Plan]),
            (User::Ana, "node data remove set", "ended 2 jobs", &[Native, Shell, Port, Gateway, Build]),
            (User::Ana, "agent detach slow", "slow", &[AgentCall]),
            (User::Ana, "gov propose deny module:$MODULE && mesh30k gov vote 1 yes", "", &[]),
            (User::Dan, "gov vote 1 yes", "", &[Wasi]),
        ],
    },
];

struct Lab {
    ana: Member,
    ben: Member,
    cleo: Member,
    dan: Member,
    programs: Programs,
}

/// The commands of the jobs. The test finds their processes without asking a node.
struct Programs {
    /// Tells them from those of other tests.
    id: u16,
}

/// The user's side of the running work.
struct Clients {
    shell: Background,
    _forwarder: Background,
    port: TcpStream,
    upload: Option<JoinHandle<()>>,
    /// The task that is yet to be cancelled.
    doomed: Option<String>,
}

/// A slow file without an end.
struct Trickle;

impl Read for Trickle {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        pause(Duration::from_millis(100));
        Ok(buffer.len().min(16 << 10))
    }
}

impl Programs {
    fn of(&self, work: Work) -> String {
        format!("sleep 600.{}{:02}", self.id, work as u8)
    }

    /// What a job becomes in a grace period.
    fn in_grace(&self) -> String {
        format!("sleep 601.{}", self.id)
    }

    fn script(&self, work: Work, background: &str) -> String {
        let [in_grace, program] = [self.in_grace(), self.of(work)];
        format!("trap 'exec {in_grace}' TERM; {background} {program} & wait")
    }
}

fn is_running(command: &str) -> bool {
    let found = Command::new("pgrep").args(["-fx", command]).output();
    found.unwrap().status.success()
}

impl Lab {
    fn start() -> Self {
        let mut members = ["ana", "ben", "cleo", "dan"].map(machine);
        let programs = Programs {
            id: members[0].api_port,
        };

        // This package manager resolves anything, and never finishes a build.
        let tool = members[0].shell.home().join("tools/micromamba");
        let build = programs.of(Build);
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in *--dry-run*) printf '{SOLUTION}' 0;; *) exec {build};; esac"
        );
        fs::create_dir(tool.with_file_name("")).unwrap();
        fs::write(&tool, script).unwrap();
        fs::set_permissions(&tool, fs::Permissions::from_mode(0o755)).unwrap();
        let tools = tool.with_file_name("").display().to_string();
        let path = format!("{tools}:{}", env::var("PATH").unwrap());
        members = members.map(|mut member| {
            member.shell = member.shell.with("PATH", &path);
            member
        });

        let host = "--native-jobs all --set resources.cores=2";
        let guest = "--set tasks.enabled=false";
        let [mut ana, mut ben, mut cleo, mut dan] = members;
        ana.start("init", &format!("lab {host}"));
        ana.wait_ready();
        for (member, flags) in [(&mut dan, host), (&mut ben, guest), (&mut cleo, guest)] {
            member.start("join", &format!("{} {flags}", ana.invite("")));
            member.wait_ready();
        }
        Self {
            ana,
            ben,
            cleo,
            dan,
            programs,
        }
    }

    const fn member(&self, user: User) -> &Member {
        match user {
            User::Ana => &self.ana,
            User::Ben | User::TokenOfBen => &self.ben,
            User::CleoViaBen => &self.cleo,
            User::Dan => &self.dan,
        }
    }

    /// Returns the user's command, its options for `run`, and its client.
    fn identity(&self, user: User) -> (String, &'static str, ApiClient) {
        let member = self.member(user);
        let api = member.api().with_new_timeout(10 * TIMEOUT);
        match user {
            User::Ana | User::Ben | User::Dan => ("mesh30k".to_owned(), "", api),
            User::TokenOfBen => {
                let token = ok(member, "mesh30k node token add eve --jobs");
                let variables = format!("MESH30K_API={} MESH30K_API_TOKEN={token}", api.base());
                (format!("{variables} mesh30k"), "", api.with_token(&token))
            }
            User::CleoViaBen => {
                let via = Via {
                    member: self.ben.api().status().unwrap().node.unwrap(),
                    dir: member.shell.home().to_owned(),
                };
                ("mesh30k".to_owned(), "--via ben", api.through(via))
            }
        }
    }

    fn start_work(&self, Row { user, work, .. }: &Row) -> Clients {
        let member = self.member(*user);
        let (mesh30k, via, api) = self.identity(*user);
        let run = |arguments: &str| {
            ok(
                member,
                &format!("{mesh30k} run </dev/null --detach {via} {arguments}"),
            )
        };
        let on_ana = "--host ana --data set --memory 128MiB";

        let mut background = "python3 tunnels.py serve 8888 &".to_owned();
        let mut models = "";
        if work.contains(&Gateway) {
            models = "--models";
            background +=
                &format!(" curl -s $OPENAI_BASE_URL/chat/completions --json '{STALLING_CHAT}' &");
        }
        write(member, "tunnels.py", SCRIPT);
        write(member, "job.sh", self.programs.script(Native, &background));
        let task = run(&format!(
            "{on_ana} {models} --mount tunnels.py -- sh job.sh"
        ));

        write(member, "environment.yml", "dependencies: [a]");
        run(&format!("{on_ana} --environment environment.yml -- true"));
        run("--host dan ../toolbox.wasm -- loop");
        let doomed = work.contains(&Cancelled).then(|| {
            let program = self.programs.of(Cancelled);
            run(&format!(
                "--host dan -- sh -c 'trap \"\" TERM; exec {program}'"
            ))
        });

        if work.contains(&AgentCall) {
            run("slow --text hello");
        }
        if work.contains(&ModelCall) {
            call_model(&api);
        }
        if work.contains(&Plan) {
            let script = self.programs.script(Plan, "");
            let plan =
                format!(r#"native.run(command="sh", args=["-c", "{script}"], on="remote");"#);
            write(member, "plan/wait.plan", plan);
            ok(member, "mesh30k plan run plan/wait.plan --yes --detach");
        }
        let upload = work
            .contains(&Upload)
            .then(|| thread::spawn(move || drop(api.put_blob_stream(&mut Trickle))));

        let script = format!("{mesh30k} task shell {task} -- sh -c 'echo inside; sleep 600'");
        let shell = start(member, "shell", &script);
        shell.wait_for("inside");
        let script = format!("exec env {mesh30k} task forward {task} 0:8888");
        let forwarder = Forwarded::of(start(member, "forward", &script));
        let port = wait_until("the job's server greets", TIMEOUT, || {
            let mut port = TcpStream::connect(&forwarder.address).unwrap();
            let greeted = port.read_exact(&mut [0; 9]);
            greeted.map(|()| port).map_err(|error| error.to_string())
        });
        port.set_nonblocking(true).unwrap();

        let mut clients = Clients {
            shell,
            _forwarder: forwarder.command,
            port,
            upload,
            doomed,
        };
        self.wait_for(work, &mut clients);
        run(&format!("{on_ana} --cpus 2 -- sh job.sh"));
        clients
    }

    fn running(&self, clients: &mut Clients) -> Vec<Work> {
        let mut running = vec![Native, Build, Plan, Cancelled];
        running.retain(|work| is_running(&self.programs.of(*work)));

        for host in [&self.ana, &self.dan] {
            let JobList { jobs, .. } = host.api().get("/v1/jobs").unwrap();
            for job in jobs.iter().filter(|job| job.state != JobState::Queued) {
                match job.kind {
                    JobKind::Native => {}
                    JobKind::Wasi => running.push(Wasi),
                    JobKind::Agent => running.push(AgentCall),
                    JobKind::Model if job.program == "inner" => running.push(Gateway),
                    JobKind::Model => running.push(ModelCall),
                }
            }
        }

        if !clients.shell.has_ended() {
            running.push(Shell);
        }
        let read = clients.port.read(&mut [0]);
        if read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            running.push(Port);
        }
        if clients.upload.as_ref().is_some_and(|it| !it.is_finished()) {
            running.push(Upload);
        }
        running.sort();
        running
    }

    /// Waits until exactly this work runs.
    fn wait_for(&self, expected: &[Work], clients: &mut Clients) {
        wait_until(&format!("only {expected:?} runs"), TIMEOUT, || {
            let has_grace = is_running(&self.programs.in_grace());
            assert!(!has_grace, "a job has a grace period");
            match self.running(clients) {
                running if running == expected => Ok(()),
                running => Err(format!("{running:?}")),
            }
        });
    }

    /// Takes the steps of a row, and returns the longest time from the start of a command until
    /// its work had ended.
    fn withdraw(&self, row: &Row) -> Duration {
        let module = BlobRef::of(&fs::read(wasi_program("toolbox.wasm")).unwrap()).hash;
        let mut clients = self.start_work(row);
        let mut left = row.work.to_vec();
        let mut slowest = Duration::ZERO;
        for (owner, command, words, ended) in row.steps {
            if let Some(task) = clients.doomed.take_if(|_| ended.contains(&Cancelled)) {
                // Ben's node keeps the task in every such row.
                let cancel = format!("/v1/tasks/{task}/cancel");
                let api = self.ben.api();
                thread::spawn(move || drop(api.post::<_, Value>(&cancel, &json!({}))));
                pause(CANCELLATION);
            }

            let since = Stopwatch::start();
            let script = format!("MODULE={module}; mesh30k </dev/null {command}");
            let said = ok(self.member(*owner), &script);
            assert!(said.contains(words), "{command}: {said}");
            left.retain(|work| !ended.contains(work));
            self.wait_for(&left, &mut clients);
            eprintln!("{command}: {ended:?} ended in {:.1?}", since.elapsed());
            slowest = slowest.max(since.elapsed());

            // The queued job must not take the free cores, and the other work must go on.
            pause(SWEEP);
            self.wait_for(&left, &mut clients);
        }
        slowest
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

/// Tries all rows, and returns the time of the slowest withdrawal.
fn withdraw_each_right() -> Duration {
    let lab = Lab::start();
    let Lab { ana, ben, .. } = &lab;
    ok(ben, "mesh30k node token add cleo --member");
    write(ana, "set/file", "data");
    ok(ana, "mesh30k node data add set set");
    ok(
        ana,
        "mesh30k agent attach slow --save --no-trial -- sleep 600",
    );
    let server = StandIn::start(&ana.shell, "--model tiny");
    let _models = ["tiny", "inner"].map(|name| {
        let model = server.attach(&ana.shell, &format!("{name} --model tiny --no-trial"));
        wait_for_servers(&ben.api(), name, 1);
        model
    });

    let mut slowest = Duration::ZERO;
    for row in &ROWS {
        slowest = slowest.max(lab.withdraw(row));
        if matches!(row.user, User::CleoViaBen) {
            assert!(!ok(ben, "mesh30k node token list").contains("cleo"));
            let tasks = ben.api().tasks().unwrap();
            assert!(tasks.iter().all(|task| task.state.has_ended()));
        }
    }
    slowest
}

#[test]
fn each_withdrawal_ends_the_work_that_depends_on_it() {
    withdraw_each_right();
}

#[test]
#[ignore = "has a bound on speed: make soak"]
fn each_withdrawal_takes_effect_in_time() {
    assert_within("a withdrawal", WITHDRAWAL_MAX, withdraw_each_right);
}

#[test]
fn calls_end_with_a_logout_a_narrower_allow_list_or_a_denial() {
    let ana = started("ana", "init", "lab");
    let attach = "mesh30k agent attach slow --save --no-trial --slots 3";
    ok(&ana, &format!("{attach} -- sleep 600"));

    // A single logout ends only the access.
    let (login, task) = call_as_login(&ana);
    login.post::<_, Value>("/v1/logout", &json!({})).unwrap();
    login.get::<Value>(&task).unwrap_err();
    pause(SWEEP);
    wait_for_calls(&ana, 1);

    // The owner has stored this plan, but only a login has approved it.
    let login = log_in(&ana);
    write(
        &ana,
        "ask.plan",
        r#"agent.ask(agent="slow", input="hello");"#,
    );
    let stored = ok(&ana, "mesh30k plan simulate ask.plan --json");
    let stored: Value = serde_json::from_str(&stored).unwrap();
    for verb in ["approve", "run"] {
        let path = format!(
            "/v1/plans/{}/{verb}",
            stored["plan"]["hash"].as_str().unwrap()
        );
        login.post::<_, Value>(&path, &json!({})).unwrap();
    }

    // The owner has approved these, but a login starts them.
    write(&ana, "own.plan", r#"agent.ask(agent="slow", input="own");"#);
    write(&ana, "cron.plan", r#"file.write(from="x", path="x.txt");"#);
    let plans = ["own.plan", "cron.plan --cron '0 3 * * *'"].map(|plan| {
        let stored = ok(&ana, &format!("mesh30k plan simulate {plan} --json"));
        let stored: Value = serde_json::from_str(&stored).unwrap();
        let path = format!("/v1/plans/{}", stored["plan"]["hash"].as_str().unwrap());
        for (client, verb) in [(&ana.api(), "approve"), (&login, "run")] {
            let route = format!("{path}/{verb}");
            client.post::<_, Value>(&route, &json!({})).unwrap();
        }
        path
    });
    wait_for_calls(&ana, 3);

    let said = ok(&ana, "mesh30k dashboard --logout");
    assert!(
        said.contains("cancelled 1 unfinished task") && said.contains("revoked 1 plan"),
        "{said}"
    );
    assert!(
        said.contains("cancelled 2 runs") && said.contains("stopped 1 schedule"),
        "{said}"
    );
    login.get::<Value>(&task).unwrap_err();
    wait_for_calls(&ana, 0);
    for path in plans {
        let plan = &ana.api().get::<Value>(&path).unwrap()["plan"];
        assert!(
            plan["may_run"] == true && plan["next_run"].is_null(),
            "{plan}"
        );
    }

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

    let file = fs::read(ana.shell.home().join("tiny.gguf")).unwrap();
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
