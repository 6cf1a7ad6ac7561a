//! Councils and events with five attached programs on three nodes. One program is the example from the documentation.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use mesh30k_api::agents::AttachAnswer;
use mesh30k_api::councils::{CouncilReport, CouncilRequest};
use mesh30k_api::work::LeasedCall;
use mesh30k_arrival_core::council::{MemberState, Transcript};
use mesh30k_arrival_core::event::MissReason;
use mesh30k_client::{ApiClient, ClientError, councils};
use mesh30k_ledger::types::AgentId;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::{Value, json};

const PAGE: &str = include_str!("../../../docs/guides/events.md");
/// Overall timeout for retrying an event. Retries are needed because a machine stall can make a single event fail.
const TIMEOUT: Duration = Duration::from_secs(60);
const WINDOW_US: i64 = 10_000;

/// A Python process, killed when dropped.
struct Python(Child);

impl Drop for Python {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn council_answers_are_revealed_simultaneously() {
    let mut mesh = TestMesh::start(3, 2, 6);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let [first, second, third] = mesh.numbers()[..] else { panic!("three nodes") };
    let nobody = shell.run(&["event", "council", "Anybody?"]);
    assert!(nobody.stderr.contains("has a program attached"), "{nobody:?}");

    let _lamp = lamp(&shell, &mesh.api(first));
    let programs = [("ada", second, "no"), ("bob", second, "No."), ("cyd", third, "yes"), ("dan", third, "NO")];
    let programs = programs.map(|(name, node, answer)| (name, attach(home.path(), &mesh.api(node), name, answer)));
    for (name, program) in &programs {
        program.wait_for(&format!("{name} is ready"));
    }
    let said = programs.each_ref().map(|(_, program)| program.said()).concat();
    assert!(said.contains("before T"), "no attach ended with an event: {said}");
    wait_until("the lamp is ready", TIMEOUT, || lamp_line(&shell, "lamp is ready"));

    let calls = || fs::read_to_string(home.path().join("ada/calls")).unwrap().lines().count();
    wait_until("an ordinary event", TIMEOUT, || {
        let answer = shell.run(&["event", "cascade"]);
        if answer.code == Some(0) { Ok(()) } else { Err(format!("{answer:?}")) }
    });
    assert!(calls() <= 2, "{} calls: its trials called it, and a probe or an ordinary event too", calls());

    let report = revealed_together(&shell);
    modified_transcript_is_rejected(&shell, &mesh.api(third), report.transcript);
    let [lamp, dan] =
        ["lamp", "dan"].map(|name| report.members.iter().find(|member| member.name == name).unwrap().agent);
    effect_happens_at_t(&shell, lamp);
    assert!(lamp_line(&shell, "Is 91 prime?").is_err(), "a question ran an action");
    unauthorised_councils_are_refused(&shell, &mesh, lamp);
    quarantined_agent_is_not_called(&mesh, third, dan);
    faults_are_named(&mut mesh, &shell, first, third, [dan, lamp]);
}

fn attach(home: &Path, node: &ApiClient, name: &str, answer: &str) -> Background {
    let home = home.join(name);
    fs::create_dir(&home).unwrap();
    let script = format!("echo >> calls; ! grep -q 'fail {name}' && echo {answer}");
    Shell::new(&home)
        .with("MESH30K_API", node.base())
        .start(&["agent", "attach", name, "--skill", "infer", "--", "sh", "-c", &script])
}

fn lamp(shell: &Shell, node: &ApiClient) -> Python {
    fs::write(shell.home().join("mesh30k.py"), shell.run_ok("agent sdk")).unwrap();
    let example = PAGE.split("```").find_map(|block| block.strip_prefix("python")).unwrap();
    fs::write(shell.home().join("lamp.py"), example).unwrap();
    let mut python = Command::new("python3");
    python.arg("lamp.py").current_dir(shell.home()).env("MESH30K_API", node.base());
    Python(python.stdout(File::create(shell.home().join("lamp.out")).unwrap()).spawn().unwrap())
}

/// Searches the example program's output for a line that starts with `begin`, and returns the rest of that line. If
/// there is none, the error is the full output.
fn lamp_line(shell: &Shell, begin: &str) -> Result<String, String> {
    let printed = fs::read_to_string(shell.home().join("lamp.out")).unwrap();
    let rest = printed.lines().find_map(|line| line.strip_prefix(begin)).map(str::to_owned);
    rest.ok_or(printed)
}

fn council(shell: &Shell, question: &str) -> Result<CouncilReport, String> {
    let answer = shell.run(&["event", "council", question, "--to", "ada,bob,cyd,dan,lamp", "--json"]);
    serde_json::from_str(&answer.stdout).map_err(|_| format!("{answer:?}"))
}

fn revealed_together(shell: &Shell) -> CouncilReport {
    let report = wait_until("five answers within 10 ms of T", TIMEOUT, || {
        let report = council(shell, "Is 91 prime?")?;
        let revealed_us: Vec<i64> = report.members.iter().filter_map(|member| member.revealed_us).collect();
        println!("revealed {revealed_us:?} us after T");
        assert!(revealed_us.iter().all(|us| *us >= 0), "revealed before T: {:?}", report.members);
        let in_window = revealed_us.iter().filter(|us| **us <= WINDOW_US).count();
        if in_window == 5 { Ok(report) } else { Err(format!("{:?}", report.members)) }
    });
    let sizes: Vec<usize> = report.groups.iter().map(|group| group.agents.len()).collect();
    assert_eq!((sizes, report.groups[1].answer.as_str()), (vec![4, 1], "yes"), "{:?}", report.groups);
    report
}

fn modified_transcript_is_rejected(shell: &Shell, other_node: &ApiClient, mut transcript: Transcript) {
    let verify = |transcript: &Transcript| {
        fs::write(shell.home().join("council.json"), serde_json::to_string(transcript).unwrap()).unwrap();
        shell.run(&["event", "verify", "council.json", "--api", other_node.base()])
    };
    let sound = verify(&transcript);
    assert!(sound.code == Some(0) && sound.stdout.contains("Answer 1, by 4 of 5"), "{sound:?}");
    println!("{}", sound.stdout);
    transcript.reveals[0].statement.answer = "maybe".to_owned();
    let changed = verify(&transcript);
    assert!(changed.code == Some(4) && changed.stderr.contains("not the one it committed to"), "{changed:?}");
}

/// Checks that the program acts at the target time, according to its own reading of the system clock. Earlier attempts
/// are rechecked too, because the program's output may arrive after the report.
fn effect_happens_at_t(shell: &Shell, lamp: AgentId) {
    let mut targets_us: Vec<i64> = Vec::new();
    wait_until("an effect within 10 ms of T", TIMEOUT, || {
        let text = format!("green-{}", targets_us.len());
        let answer = shell.run(&["event", "broadcast", &text, "--to", &lamp.to_string(), "--json"]);
        let output: Value = serde_json::from_str(&answer.stdout).map_err(|_| format!("{answer:?}"))?;
        targets_us.push(output["at_us"].as_i64().unwrap());
        let acted_us = |number| lamp_line(shell, &format!("green-{number} ")).ok()?.parse::<i64>().ok();
        let errors_us: Vec<i64> =
            (0_u32..).zip(&targets_us).filter_map(|(number, at_us)| Some(acted_us(number)? - at_us)).collect();
        println!("effects {errors_us:?} us after T");
        let is_met = output["acted"] == 1 && errors_us.iter().any(|us| us.abs() <= WINDOW_US);
        if is_met { Ok(()) } else { Err(format!("{errors_us:?} us after T; {output}")) }
    });
}

fn unauthorised_councils_are_refused(shell: &Shell, mesh: &TestMesh, lamp: AgentId) {
    let by_alice = shell.run(&["event", "council", "Work for me", "--key", "alice"]);
    assert!(by_alice.stderr.contains("not an operator"), "{by_alice:?}");
    let node = ApiClient::new(mesh.api(mesh.numbers()[1]).base());
    let request = CouncilRequest { question: "Work for me".to_owned(), ..CouncilRequest::default() };
    assert_eq!(refusal(node.clone().without_token().post("/v1/councils/own", &request)), Some(401));
    // A node's owner starts a council that includes an agent on another node. The other node must ignore the request.
    let agents = councils::plan(&node, &request).unwrap().agents.into_iter().chain([lamp]).collect();
    let begun = councils::convene_own(&node.as_owner().unwrap(), &CouncilRequest { agents, ..request }).unwrap();
    let members = councils::wait(&node, begun.council).unwrap().members;
    assert!(members.iter().any(|member| (member.agent, member.state) == (lamp, MemberState::Silent)), "{members:?}");
}

fn refusal(answer: Result<Value, ClientError>) -> Option<u16> {
    if let Err(ClientError::Refused(problem)) = answer { Some(problem.status) } else { None }
}

fn quarantined_agent_is_not_called(mesh: &TestMesh, host: u32, liar: AgentId) {
    crate::conflicts::quarantine(mesh, host, liar);
    let request = CouncilRequest { question: "Who is left?".to_owned(), ..CouncilRequest::default() };
    wait_until("its host calls the other models, and no plain program", TIMEOUT, || {
        let agents = councils::plan(&mesh.api(host), &request).map_err(|error| error.to_string())?.agents;
        if agents.len() == 3 && !agents.contains(&liar) { Ok(()) } else { Err(format!("{agents:?}")) }
    });
}

/// Checks that the report identifies four faults: a failing program, a double answer, an explicitly invited agent in
/// quarantine, and a node that is killed after answering but before the target time.
fn faults_are_named(mesh: &mut TestMesh, shell: &Shell, convener: u32, doomed: u32, named: [AgentId; 2]) {
    let attached =
        shell.run_ok(&format!("agent attach eve --skill infer --manual --json --api {}", mesh.api(convener).base()));
    let attached: AttachAnswer = serde_json::from_str(&attached).unwrap();
    let owner = ApiClient::new(mesh.api(convener).base());
    let eve = owner.clone().with_token(&attached.token);
    let request =
        CouncilRequest { question: "fail ada".to_owned(), in_us: Some(8_000_000), ..CouncilRequest::default() };
    let agents = wait_until("four models are free", TIMEOUT, || {
        let agents = councils::plan(&owner, &request).map_err(|error| error.to_string())?.agents;
        if agents.len() == 4 { Ok([agents, named.to_vec()].concat()) } else { Err(format!("{agents:?}")) }
    });
    let id = councils::convene(&mesh.wallet("operator", convener), None, &CouncilRequest { agents, ..request })
        .unwrap()
        .council;
    let call: LeasedCall = eve.post("/v1/work/next?wait_ms=25000", &()).unwrap();
    let say =
        |verb: &str, output: &str| eve.post(&format!("/v1/work/{}/{verb}", call.lease), &json!({ "output": output }));
    assert_eq!([refusal(say("done", "first")), refusal(say("done", "second"))], [None, Some(409)]);
    let sealed = wait_until("the list is closed", TIMEOUT, || {
        let report: CouncilReport = owner.get(&format!("/v1/councils/{id}")).unwrap();
        if report.transcript.commitments.is_empty() { Err(format!("{:?}", report.members)) } else { Ok(report) }
    });
    assert_eq!(sealed.groups, []);
    mesh.kill(doomed);
    let report = councils::wait(&owner, id).unwrap();
    let states = [
        MemberState::Revealed,
        MemberState::Committed,
        MemberState::Absent(MissReason::Failed),
        MemberState::Absent(MissReason::Quarantined),
    ];
    let counts = states.map(|state| report.members.iter().filter(|member| member.state == state).count());
    assert_eq!(counts, [3, 1, 1, 1], "{:?}", report.members);
    assert_eq!((report.groups[1].answer.as_str(), &report.groups[1].agents[..]), ("first", &[attached.agent][..]));
}
