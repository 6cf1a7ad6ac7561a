//! Forwarded ports, shells and model calls of jobs on another member.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use mesh30k_api::tasks::TaskState;
use mesh30k_client::via::Via;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::{Background, MESH_FAILED};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, joined, ok, start, started, write};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::connectivity::Target;
use rustix::process::Signal;

pub(crate) const SCRIPT: &str = include_str!("tunnels.py");
const JOB_PORT: u16 = 8_888;
const SERVE: &str = "python3 tunnels.py serve 8888";
/// Tells a revoked tunnel from one whose silent peer has timed out, which takes 7 s.
const BEFORE_SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// A command that forwards a free local port to a job.
pub(crate) struct Forwarded {
    pub(crate) command: Background,
    /// The task's own address, with the port.
    pub(crate) address: String,
    pub(crate) id: String,
}

impl Forwarded {
    /// Starts `mesh30k` with `arguments`.
    pub(crate) fn start(user: &Member, name: &str, arguments: &str) -> Self {
        Self::of(start(
            user,
            name,
            &format!("exec mesh30k {arguments} </dev/null"),
        ))
    }

    /// Waits until a command forwards its port.
    pub(crate) fn of(command: Background) -> Self {
        let (address, id) = wait_until("the port is forwarded", OUTCOME_TIMEOUT, || {
            let said = command.said();
            let parse = || {
                let (address, rest) = said.split_once("Forwarding http://")?.1.split_once(' ')?;
                Some((
                    address.to_owned(),
                    rest.split_once("of task ")?.1.split_once('.')?.0.to_owned(),
                ))
            };
            parse().ok_or_else(|| said.clone())
        });
        Self {
            command,
            address,
            id,
        }
    }

    fn server(user: &Member, name: &str, options: &str) -> Self {
        let job = Self::start(
            user,
            name,
            &format!("run --host ben --port 0:{JOB_PORT} {options} -- {SERVE}"),
        );
        job.command.wait_for("listening");
        job
    }

    /// Returns the identity of the job's process.
    fn ask(&self, user: &Member) -> String {
        ok(user, &format!("python3 tunnels.py ask {}", self.address))
    }
}

/// Returns Ana, and Ben, who runs her jobs.
fn pair() -> [Member; 2] {
    let ana = started("ana", "init", "lab --native-jobs none");
    let ben = joined(&ana, "ben", "--native-jobs all --set native.network=true");
    write(&ana, "tunnels.py", SCRIPT);
    [ana, ben]
}

#[test]
fn only_the_submitter_reaches_a_jobs_ports_and_shells() {
    let [mut ana, ben] = pair();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let in_use = format!(
        "mesh30k run --port {}:80 -- true",
        taken.local_addr().unwrap().port()
    );
    exits(
        &ana,
        MESH_FAILED,
        &in_use,
        &["cannot listen on local port", "LOCAL:80"],
    );
    assert!(ana.api().tasks().unwrap().is_empty());

    let job = Forwarded::server(&ana, "job", "--env GREETING=hello");
    let identity = job.ask(&ana);
    let command_line = fs::read_to_string(format!("/proc/{}/cmdline", job.command.pid())).unwrap();
    assert!(
        command_line.contains("--env") && !command_line.contains("hello"),
        "{command_line}"
    );

    ok(
        &ana,
        &format!(
            "python3 tunnels.py hold {} 200 'mesh30k run --host ben -- true </dev/null'",
            job.address
        ),
    );
    ok(&ana, &format!("python3 tunnels.py browse {}", job.address));
    check_shells(&ana, &job.id);
    check_strangers(&ana, &ben, &job);

    let silent = Forwarded::start(&ana, "silent", &format!("task forward {} 0:9", job.id));
    exits(
        &ana,
        1,
        &format!("python3 tunnels.py ask {}", silent.address),
        &["ConnectionResetError"],
    );
    silent.command.wait_for_stderr("nothing listens on port 9");

    // The job and its port outlive the submitter's node.
    ana.node = None;
    ana.resume();
    ana.wait_ready();
    assert_eq!(job.ask(&ana), identity);

    let waited = remove_host(&ana, &ben, &job);
    assert!(
        waited < BEFORE_SILENCE_TIMEOUT,
        "the tunnel to a removed member stayed open for {waited:?}"
    );
}

/// Removes Ben from the mesh. Returns how long a connection to his job then stays open.
fn remove_host(ana: &Member, ben: &Member, job: &Forwarded) -> Duration {
    // An honest node would exit, which also closes the tunnel.
    let host = ben.node.as_ref().unwrap();
    let removal = format!(
        "kill -STOP {} && mesh30k mesh member remove ben",
        host.pid()
    );
    let waited_ms: u64 = ok(
        ana,
        &format!("python3 tunnels.py time_reset {} '{removal}'", job.address),
    )
    .parse()
    .unwrap();
    host.signal(Signal::CONT);
    Duration::from_millis(waited_ms)
}

fn check_shells(ana: &Member, id: &str) {
    let script = format!(
        "echo piped | mesh30k task shell {id} -- sh -c 'cat; echo $GREETING; ls; echo oops >&2; \
         exit 3'"
    );
    assert_eq!(
        exits(ana, 3, &script, &["oops"]).stdout,
        "piped\nhello\nout\ntunnels.py\n"
    );
    assert_eq!(
        ok(ana, &format!("yes | mesh30k task shell {id} -- head -n 1")),
        "y"
    );
    exits(
        ana,
        127,
        &format!("mesh30k task shell {id} -- no-such-command"),
        &["not found"],
    );
    ok(
        ana,
        &format!("[ $(mesh30k task shell {id} -- nice </dev/null) -ge 5 ]"),
    );
    // A shell has the job's confinement.
    let home = ana.shell.home().display();
    exits(
        ana,
        2,
        &format!("mesh30k task shell {id} -- ls {home}"),
        &["No such file"],
    );
    ok(
        ana,
        &format!("python3 tunnels.py use_terminal mesh30k task shell {id}"),
    );
}

fn check_strangers(ana: &Member, ben: &Member, job: &Forwarded) {
    exits(
        ana,
        1,
        &format!("python3 tunnels.py ask_as_nobody {}", job.address),
        &["ConnectionResetError"],
    );
    job.command.wait_for_stderr("it comes from user 65534");

    let status = |client: ApiClient, task: Hash| match client.open_tunnel(
        task,
        0,
        &Target::Port(JOB_PORT),
    ) {
        Err(ClientError::Refused(problem)) => problem.status,
        other => panic!("not refused: {other:?}"),
    };
    let task = ana
        .api()
        .tasks()
        .unwrap()
        .iter()
        .find(|task| task.id.short() == job.id)
        .unwrap()
        .id;
    let guest = ana
        .api()
        .with_token(&ok(ana, "mesh30k node token add guest --jobs"));
    assert_eq!(status(guest, task), 404);
    // Not even the owner of the job's host, with a token on Ana's node.
    ok(ana, "mesh30k node token add ben --member");
    let via = Via {
        member: ana.api().status().unwrap().node.unwrap(),
        dir: ben.shell.home().to_owned(),
    };
    assert_eq!(status(ben.api().through(via), task), 409);

    // Ben reaches the job that Ana keeps for him, but she does not.
    write(ben, "tunnels.py", SCRIPT);
    let kept = Forwarded::server(ben, "kept", "--via ana");
    kept.ask(ben);
    let hosts = [job, &kept].map(|it| it.address.split_once(':').unwrap().0);
    assert!(
        hosts[0] != hosts[1] && !hosts.contains(&"127.0.0.1"),
        "{hosts:?}"
    );

    exits(
        ana,
        MESH_FAILED,
        &format!("mesh30k task shell {} -- true", kept.id),
        &["only the person who submitted"],
    );
    kept.command.interrupt();
}

#[test]
fn job_with_tunnels_reaches_only_what_it_asked_for() {
    let [ana, ben] = pair();
    let model = StandIn::start(&ben.shell, "--model tiny");
    let _agent = model.attach(&ben.shell, "--model tiny --no-trial");
    wait_for_servers(&ana.api(), "tiny", 1);
    check_models(&ana);
    let _priced = model.attach(&ben.shell, "priced --model tiny --price 1 --no-trial");
    wait_for_servers(&ana.api(), "priced", 1);
    check_budget(&ana);

    // With the network, the job's port is still not on its host, and the host's ports are still
    // closed to the job.
    let job = Forwarded::server(&ana, "job", "--allow-network");
    job.ask(&ana);
    exits(
        &ana,
        1,
        &format!("python3 tunnels.py ask {JOB_PORT}"),
        &["ConnectionRefusedError"],
    );
    let to_host = format!(
        "mesh30k task shell {} -- python3 tunnels.py ask {}",
        job.id, job.address
    );
    exits(&ana, 1, &to_host, &["ConnectionRefusedError"]);
    job.command.interrupt();

    let network = "readlink /proc/self/ns/net";
    let of_host = ok(&ben, network);
    for option in ["--models", "--nodes 2 --share-hosts"] {
        let run =
            format!("mesh30k run --host ben --allow-network {option} -- {network} </dev/null");
        let of_job = ok(&ana, &run);
        assert!(
            of_job.contains("net:") && !of_job.contains(&of_host),
            "{option}: {of_job}"
        );
    }

    let shared = ok(
        &ana,
        "mesh30k run --host ben --allow-network --detach -- sleep 600 </dev/null",
    );
    let refused = Forwarded::start(&ana, "refused", &format!("task forward {shared} 0:22"));
    exits(
        &ana,
        1,
        &format!("python3 tunnels.py ask {}", refused.address),
        &["ConnectionResetError"],
    );
    refused.command.wait_for_stderr("shares its host's network");
    ok(&ana, &format!("mesh30k task cancel {shared}"));
    assert_eq!(refused.command.ended().code, Some(0));

    let idle = "mesh30k run --host ben --port 0:80 --idle-timeout 4s -- sleep 600 </dev/null";
    exits(
        &ana,
        143,
        idle,
        &["ends in 1 s unless you use it", "idle for 4 s"],
    );
}

fn check_models(ana: &Member) {
    write(
        ana,
        "call.sh",
        r#"curl -sS "$OPENAI_BASE_URL/$1" --path-as-is -H "Authorization: Bearer $OPENAI_API_KEY" ${2:+--json "$2"}"#,
    );
    let call = |arguments: &str| {
        format!("mesh30k run --host ben --models -- sh call.sh {arguments} </dev/null")
    };
    let chat = |fields: &str| {
        call(&format!(
            r#"chat/completions '{{"model":"tiny","messages":[{{"role":"user","content":"Hi"}}]{fields}}}'"#
        ))
    };
    let streamed = ok(ana, &chat(r#","stream":true"#));
    assert!(
        streamed.contains("w7 ") && streamed.contains("data: [DONE]"),
        "{streamed}"
    );
    assert!(
        ok(ana, &chat(r#","mesh30k":{"conversation":"diary"}"#))
            .contains("a job cannot use the option")
    );
    assert!(ok(ana, &call("../../v1/status")).contains("unknown path"));
    let api =
        "mesh30k run --host ben --models -- curl -sS http://127.0.0.1:7400/v1/tasks </dev/null";
    assert!(ok(ana, api).contains("a job reaches only"));
    exits(
        ana,
        7,
        "mesh30k run --host ben -- curl -sS http://127.0.0.1:7400/openai/v1/models </dev/null",
        &[],
    );

    // The calls of a token's job are that token's.
    let token = ok(ana, "mesh30k node token add guest --jobs");
    ok(
        ana,
        &format!(
            "MESH30K_API={} MESH30K_API_TOKEN={token} {}",
            ana.api().base(),
            chat("")
        ),
    );
    let history = ana.api().with_token(&token).tasks().unwrap();
    let calls = history
        .iter()
        .filter(|entry| entry.model_call.is_some() && entry.state == TaskState::Done);
    assert_eq!(calls.count(), 1, "{history:?}");
}

/// Each call has its own connection, and fits the limit by itself.
fn check_budget(ana: &Member) {
    ok(ana, "mesh30k wallet faucet");
    let request =
        r#"{"model":"priced","max_tokens":8,"messages":[{"role":"user","content":"Hi"}]}"#;
    write(
        ana,
        "calls.sh",
        format!("for _ in $(seq 20); do sh call.sh chat/completions '{request}'; echo; done"),
    );
    let answers = ok(
        ana,
        "mesh30k run --host ben --models --max-cost 0.5 --mount call.sh -- sh calls.sh </dev/null",
    );
    let (paid, refused) = answers
        .split_once("but the limit is 0.5")
        .unwrap_or_else(|| panic!("{answers}"));
    assert!(paid.contains("w7") && !refused.contains("w7"), "{answers}");
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    const REVOCATION_MAX: Duration = Duration::from_secs(2);

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn tunnel_to_a_removed_member_closes_in_time() {
        assert_within("closing the tunnel", REVOCATION_MAX, || {
            let [ana, ben] = pair();
            let job = Forwarded::server(&ana, "job", "");
            remove_host(&ana, &ben, &job)
        });
    }
}
