//! Which programs an action calls, and what its report says when they fail.

use mesh30k_api::mesh::FoundRow;
use mesh30k_api::report::SliReport;
use mesh30k_arrival_core::event::{MissReason, Stage};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_membership_core::reliability::RELIABILITY_PRIOR_PPM;
use mesh30k_membership_core::sli::Sli;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::member::Member;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::native::{ok, start, started, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use super::witness::{Report, Witness, broadcast, event_id, wait_attached};

/// The stage, the reason and a part of the text that the report must give for each program.
const MISSES: [(&str, Stage, MissReason, &str); 10] = [
    (
        "refuses",
        Stage::Received,
        MissReason::Refused,
        "lens cap on",
    ),
    (
        "conflicts",
        Stage::Received,
        MissReason::Conflict,
        "door open",
    ),
    (
        "raises-early",
        Stage::Received,
        MissReason::Failed,
        "KeyError",
    ),
    ("hangs-early", Stage::Received, MissReason::NotReady, ""),
    ("raises", Stage::Started, MissReason::Failed, "KeyError"),
    (
        "dies-later",
        Stage::Started,
        MissReason::NoAnswer,
        "disconnected",
    ),
    (
        "exits",
        Stage::Started,
        MissReason::Failed,
        "code 3: jammed",
    ),
    ("objects", Stage::Started, MissReason::Conflict, "in use"),
    ("crashes", Stage::Started, MissReason::Failed, ""),
    ("overruns", Stage::Started, MissReason::Failed, "timed out"),
];

#[test]
fn report_says_what_each_faulty_program_did() {
    let ana = started("ana", "init", "lab");
    let node = ana.api();
    let api = node.base();
    let mut witness = Witness::new(&ana.shell);
    let programs = [
        witness.attach_sdk(api, &["killed"]),
        witness.attach_sdk(api, &["stopped"]),
        witness.attach_sdk(api, &["dies"]),
        witness.attach_sdk(api, &["dies-later"]),
        witness.attach_sdk(
            api,
            &[
                "lamp",
                "refuses",
                "conflicts",
                "raises-early",
                "hangs-early",
                "raises",
                "hangs",
            ],
        ),
        witness.attach_plain(api, "silent", "--on-event --events-per-hour 1", ""),
        witness.attach_plain(api, "exits", "--on-event", "echo jammed >&2; exit 3"),
        witness.attach_plain(api, "objects", "--on-event", "echo in use >&2; exit 75"),
        witness.attach_plain(api, "crashes", "--on-event", "kill -9 $$"),
        witness.attach_plain(api, "overruns", "--on-event --timeout 1s", "exec sleep 60"),
    ];
    wait_attached(&ana.shell, &programs, 16);
    let [killed, stopped, ..] = &programs;
    assert_eq!(reliability_ppm(&ana, "killed"), None);

    let command = broadcast(&ana.shell, "--in 4s --timeout 4s");
    // Before its `ready` report, a program that dies between two polls looks to the node like a
    // slow one.
    witness.wait_for(&event_id(&command), "ready", &["killed", "stopped"]);
    killed.signal(Signal::KILL);
    stopped.signal(Signal::STOP);
    let report = witness.check(&command.ended());
    stopped.signal(Signal::CONT);

    faults_are_named(&report);
    stated_conflicts_are_logged(&ana);
    arrival_sli_counts_the_misses(&ana, &report);
    absent_agents_confirm_nothing(&ana, &mut witness);
    let actions = witness.calls("act");
    assert!(
        actions
            .iter()
            .all(|action| action.payload_hex == "ff000a" && action.name != "stopped"),
        "{actions:?}"
    );
    waves_and_plans_act_once_and_questions_never(&ana, &witness);
    let [killed_ppm, lamp_ppm] = ["killed", "lamp"].map(|name| {
        let measured = || reliability_ppm(&ana, name).ok_or_else(|| format!("{name} has no score"));
        wait_until(
            "a heartbeat carries the reliability",
            OUTCOME_TIMEOUT,
            measured,
        )
    });
    assert!(
        killed_ppm < RELIABILITY_PRIOR_PPM && lamp_ppm > RELIABILITY_PRIOR_PPM,
        "{killed_ppm}, {lamp_ppm}"
    );
}

/// The log has the two conflicts, but no refusal or failure, and quarantines nobody.
fn stated_conflicts_are_logged(ana: &Member) {
    wait_until("both conflicts are logged", OUTCOME_TIMEOUT, || {
        let json = ok(ana, "mesh30k mesh conflict list --all --json");
        let list: Value = serde_json::from_str(&json).unwrap();
        let rows = list["conflicts"].as_array().unwrap().iter();
        let mut reasons: Vec<_> = rows
            .map(|row| row["case"]["conflict"]["observation"]["stated"]["reason"].as_str())
            .collect();
        reasons.sort_unstable();
        let is_complete = reasons == [Some("door open"), Some("in use")];
        is_complete.then_some(()).ok_or(json)
    });
    assert_eq!(
        ok(ana, "mesh30k mesh conflict list"),
        "no open conflicts and no agents in quarantine"
    );
}

fn faults_are_named(report: &Report) {
    assert_eq!(
        (report.code, report.counts.selected),
        (Some(1), 16),
        "{report:?}"
    );
    for (name, stage) in [
        ("lamp", Stage::Finished),
        ("silent", Stage::Finished),
        ("hangs", Stage::Started),
    ] {
        assert_eq!(
            (report.row(name).stage, report.reason(name)),
            (stage, None),
            "{name}"
        );
    }
    for (name, stage, reason, words) in MISSES {
        let row = report.row(name);
        let is_explained = row
            .miss
            .as_ref()
            .is_some_and(|miss| miss.reason == reason && miss.text.contains(words));
        assert!(row.stage == stage && is_explained, "{row:?}");
    }
    assert_eq!(report.reason("killed"), Some(MissReason::NoProgram));
    // Each of these two races with its own report, so the reasons vary.
    assert!(
        report.reason("dies").is_some() && report.reason("stopped").is_some(),
        "{report:?}"
    );
}

/// Returns the score in the registry, which an agent has only after its first outcome.
fn reliability_ppm(ana: &Member, name: &str) -> Option<u32> {
    let json = ana
        .shell
        .run_ok("mesh find --capability actuate --state any -n 20 --json");
    let rows: Vec<FoundRow> = serde_json::from_str(&json).unwrap();
    rows.iter()
        .find(|row| row.name.is_some_and(|own| own.as_str() == name))?
        .reliability_ppm
}

fn arrival_sli_counts_the_misses(ana: &Member, report: &Report) {
    let arrival = wait_until("the arrival SLI has samples", OUTCOME_TIMEOUT, || {
        let SliReport { total, .. } = ana
            .api()
            .get("/v1/report")
            .map_err(|error| error.to_string())?;
        let row = total
            .rows
            .iter()
            .find(|row| row.sli == Sli::Arrival && row.samples > 0);
        row.cloned().ok_or_else(|| format!("{total:?}"))
    });
    assert!(
        arrival.met == Some(false) && arrival.samples == report.counts.selected,
        "{arrival:?}"
    );
}

/// Sends an event to a dead program, a program at its rate limit, and a person who does not
/// respond.
fn absent_agents_confirm_nothing(ana: &Member, witness: &mut Witness) {
    let person = start(
        ana,
        "pat",
        "mkfifo keys; exec mesh30k agent attach --person pat --on-event --no-trial <>keys",
    );
    person.wait_for("pat is ready");
    let command = start(
        ana,
        "absent",
        "mesh30k event broadcast hi --to killed,silent,pat --in 2s --timeout 2s --json",
    );
    let report = witness.check(&command.ended());
    let expected = [
        MissReason::NoProgram,
        MissReason::RateLimited,
        MissReason::NoAnswer,
    ]
    .map(Some);
    assert_eq!(
        ["killed", "silent", "pat"].map(|name| report.reason(name)),
        expected,
        "{report:?}"
    );
}

fn waves_and_plans_act_once_and_questions_never(ana: &Member, witness: &Witness) {
    let before = witness.calls("act").len();
    ok(ana, "mesh30k event ask state --to lamp --priority 3");
    ok(
        ana,
        "mesh30k event cascade --mode wave --to lamp --priority 3",
    );
    write(
        ana,
        "go.plan",
        r#"event.start(payload="p", to=["lamp"], sample=1);"#,
    );
    ok(ana, "mesh30k plan run go.plan --yes");
    let payloads: Vec<_> = witness
        .calls("act")
        .into_iter()
        .skip(before)
        .map(|action| action.payload_hex)
        .collect();
    assert_eq!(payloads, ["", "70"]);
}

#[test]
fn event_without_ids_reaches_subscribers_in_all_sectors_and_no_other_program() {
    // With 256 emulated agents or fewer, the node would list the ids.
    let mesh = TestMesh::start_with(3, 1, 300, |layout| {
        layout
            .genesis
            .parameters
            .set(Parameter::SectorCapacity, 100);
        layout.write().unwrap();
    });
    assert_eq!(mesh.tree(1).unwrap().sectors.len(), 3);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let mut witness = Witness::new(&shell);
    let mut programs = Vec::new();
    for number in mesh.numbers() {
        let api = mesh.node(number).api_url();
        programs.push(witness.attach_sdk(&api, &[format!("lamp-{number}").as_str()]));
        programs.push(witness.attach_plain(&api, &format!("camera-{number}"), "--on-event", ""));
        programs.push(witness.attach_plain(&api, &format!("worker-{number}"), "--no-trial", ""));
    }
    wait_attached(&shell, &programs, 6);

    let output = broadcast(&shell, "--in 4s --at-best --timeout 3s").ended();
    let report = witness.check(&output);
    let json: Value = serde_json::from_str(&output.stdout).unwrap();
    assert!(
        json["plan"]["programs"] == 6 && json["plan"]["agents"].is_null(),
        "{}",
        json["plan"]
    );
    let refused = broadcast(&shell, "--to worker-1").ended();
    assert!(
        refused.code == Some(4) && refused.stderr.contains("does not subscribe"),
        "{refused:?}"
    );

    let mut names: Vec<_> = witness
        .calls("act")
        .into_iter()
        .map(|action| action.name)
        .collect();
    names.sort();
    assert_eq!(
        names,
        [
            "camera-1", "camera-2", "camera-3", "lamp-1", "lamp-2", "lamp-3"
        ],
        "{report:?}"
    );
    assert!(
        names
            .iter()
            .all(|name| report.row(name).stage == Stage::Finished),
        "{report:?}"
    );
    assert_eq!(report.counts.selected - report.counts.emulated, 6);
}
