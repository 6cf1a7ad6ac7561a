//! An action is cancelled or frozen, or loses a member, after its programs have prepared.

use mesh30k_api::events::EventReport;
use mesh30k_arrival_core::event::MissReason;
use mesh30k_tests::cli::{Background, CommandOutput, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, ok};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

use super::CLOCK_ERROR_US;
use super::witness::{Report, Witness, broadcast, event_id, wait_attached};

/// The SDK programs of Ana, Ben and Cleo. Ben also has the plain program `camera`.
const LAMPS: [&str; 3] = ["lamp-a", "lamp-b", "lamp-c"];
const HEALTHY: [&str; 4] = ["lamp-a", "lamp-b", "lamp-c", "camera"];

#[test]
fn interrupted_action_has_a_true_report() {
    let mut lab = Lab::start();
    let [ana, ben, cleo] = &mut lab.members;
    let mut witness = Witness::new(&ana.shell);
    let programs = [
        witness.attach_sdk(ana.api().base(), &["lamp-a"]),
        witness.attach_sdk(ben.api().base(), &["lamp-b", "refuses"]),
        witness.attach_sdk(cleo.api().base(), &["lamp-c"]),
        witness.attach_plain(ben.api().base(), "camera", "--on-event", ""),
    ];
    wait_attached(&ana.shell, &programs, 5);

    cancellation_stops_everyone(ana, &mut witness);
    freeze_stops_everyone(ana, &mut witness);
    for member in [&*ana, &*ben, &*cleo] {
        wait_thawed(member);
    }
    missed_minimum_stops_everyone(ana, &mut witness);
    late_context_is_not_switched(ana, &mut witness);
    suspended_member_does_not_act_late(ana, cleo, &mut witness);
    restarted_requester_admits_the_lost_report(ana, &witness);
    cleo.node = None;
    offline_member_is_not_replaced(ana, &mut witness);
    let actions = witness.calls("act");
    let mut distinct: Vec<_> = actions
        .iter()
        .map(|action| (&action.event, &action.name))
        .collect();
    distinct.sort();
    distinct.dedup();
    assert_eq!(
        distinct.len(),
        actions.len(),
        "a program acted twice: {actions:?}"
    );
}

#[test]
#[ignore = "needs faketime: make soak"]
fn host_whose_clock_is_a_minute_off_acts_at_t() {
    let mut lab = Lab::start();
    let [ana, _, cleo] = &mut lab.members;
    let mut witness = Witness::new(&ana.shell);
    ok(
        cleo,
        &format!(
            "mesh30k agent attach camera --on-event --save -- {}",
            witness.script("camera", "")
        ),
    );
    let library = ok(cleo, "faketime -m -f +0 printenv LD_PRELOAD");
    for error_s in ["+60", "-60"] {
        let clock =
            format!("LD_PRELOAD='{library}' FAKETIME={error_s} FAKETIME_DONT_FAKE_MONOTONIC=1");
        cleo.node = None;
        cleo.node = Some(
            cleo.shell
                .paste("node", &format!("exec env {clock} mesh30k join")),
        );
        repeat_until_acted(ana, &mut witness, &["camera"], 1);
    }
}

/// Starts a broadcast, and returns it with its event's id once the lamps have prepared.
fn prepared(ana: &Member, witness: &Witness) -> (Background, String) {
    let command = broadcast(
        &ana.shell,
        &format!("--to {} --in 4s --timeout 2s", HEALTHY.join(",")),
    );
    let event = event_id(&command);
    witness.wait_for(&event, "prepare", &LAMPS);
    (command, event)
}

#[track_caller]
fn assert_all_missed(report: &Report, reason: MissReason) {
    assert_eq!(
        HEALTHY.map(|name| report.reason(name)),
        [Some(reason); 4],
        "{report:?}"
    );
    assert_eq!(
        (report.code, report.counts.acted),
        (Some(1), 0),
        "{report:?}"
    );
}

fn cancellation_stops_everyone(ana: &Member, witness: &mut Witness) {
    let (command, event) = prepared(ana, witness);
    ok(ana, &format!("mesh30k event cancel {event}"));
    assert_all_missed(&witness.check(&command.ended()), MissReason::Cancelled);

    let distant = broadcast(&ana.shell, "--in 2h");
    let event = event_id(&distant);
    ok(ana, &format!("mesh30k event cancel {event}"));
    assert_all_missed(&witness.check(&distant.ended()), MissReason::Cancelled);
    assert!(
        witness
            .calls("prepare")
            .iter()
            .all(|call| call.event != event),
        "a program prepared two hours early"
    );
}

fn freeze_stops_everyone(ana: &Member, witness: &mut Witness) {
    let (command, _) = prepared(ana, witness);
    ok(ana, "mesh30k freeze --reason drill");
    assert_all_missed(&witness.check(&command.ended()), MissReason::Frozen);
    ok(ana, "mesh30k thaw --reason over");
}

fn wait_thawed(member: &Member) {
    wait_until("the thaw", OUTCOME_TIMEOUT, || {
        let status = member.shell.run(&["status"]).stdout;
        if status.contains("FROZEN") {
            Err(status)
        } else {
            Ok(())
        }
    });
}

fn missed_minimum_stops_everyone(ana: &Member, witness: &mut Witness) {
    let report = witness.check(&broadcast(&ana.shell, "--min 100% --in 3s").ended());
    assert_all_missed(&report, MissReason::Cancelled);
    assert!(report.counts.prepared_at_cancel.is_some(), "{report:?}");
    assert_eq!(report.reason("refuses"), Some(MissReason::Refused));

    let report = witness.check(&broadcast(&ana.shell, "--min 4 --in 3s").ended());
    assert_eq!(
        (report.code, report.counts.acted),
        (Some(0), 4),
        "{report:?}"
    );
}

fn late_context_is_not_switched(ana: &Member, witness: &mut Witness) {
    // After a stall, the event itself can miss so near a T.
    wait_until("a context that arrives too late", OUTCOME_TIMEOUT, || {
        ok(ana, "head -c 30000000 /dev/urandom >weights");
        let output = broadcast(
            &ana.shell,
            "--to lamp-b --file project/weights --in 300ms --force --timeout 2s",
        )
        .ended();
        let report = check_if_sent(witness, &output)?;
        if report.reason("lamp-b") == Some(MissReason::ContextUnavailable) {
            Ok(())
        } else {
            Err(format!("{report:?}"))
        }
    });
}

fn suspended_member_does_not_act_late(ana: &Member, cleo: &Member, witness: &mut Witness) {
    let node = cleo.node.as_ref().unwrap();
    let (command, event) = prepared(ana, witness);
    node.signal(Signal::STOP);
    let report = witness.check(&command.ended());
    node.signal(Signal::CONT);
    assert_eq!(
        (report.code, report.reason("lamp-c")),
        (Some(1), Some(MissReason::NoAnswer)),
        "{report:?}"
    );
    assert_eq!(
        report.counts.acted, 3,
        "the others count even if Cleo was their cluster lead: {report:?}"
    );

    repeat_until_acted(ana, witness, &HEALTHY, 4);
    assert!(
        !witness
            .calls("act")
            .iter()
            .any(|action| action.event == event && action.name == "lamp-c")
    );
}

fn restarted_requester_admits_the_lost_report(ana: &mut Member, witness: &Witness) {
    let (command, event) = prepared(ana, witness);
    let at_us = ana.api().event(event.parse().unwrap()).unwrap().at_us;
    let cancelled = cancelled_event(ana);
    ana.node = None;
    ana.resume();
    let lost = command.ended();
    assert!(
        lost.code != Some(0) && unwrapped(&lost.stderr).contains("may still act"),
        "{lost:?}"
    );
    witness.wait_for(&event, "act", &["lamp-b", "lamp-c", "camera"]);
    ana.wait_ready();
    let actions = witness.calls("act");
    let is_early = actions
        .iter()
        .any(|action| action.event == event && action.time_us < at_us - CLOCK_ERROR_US);
    assert!(!is_early, "T is {at_us}: {actions:?}");
    assert_eq!(cancelled_event(ana), cancelled, "an ended report survives");
}

/// Returns the text of the oldest report, which has ended long ago.
fn cancelled_event(ana: &Member) -> String {
    let reports: Vec<EventReport> = ana.api().get("/v1/events?limit=256").unwrap();
    let oldest = reports.last().expect("the node has no report");
    ok(ana, &format!("mesh30k event show {}", oldest.event))
}

fn offline_member_is_not_replaced(ana: &Member, witness: &mut Witness) {
    let report = repeat_until_acted(ana, witness, &HEALTHY, 3);
    assert_eq!(
        (report.code, report.counts.selected, report.counts.hedged),
        (Some(1), 4, 0),
        "{report:?}"
    );
    assert_eq!(report.reason("lamp-c"), Some(MissReason::NoAnswer));
}

/// Repeats a broadcast while the mesh may still be replacing a coordinator or cluster lead. Every
/// report must be true.
fn repeat_until_acted(ana: &Member, witness: &mut Witness, names: &[&str], acted: u64) -> Report {
    wait_until(&format!("{acted} programs act"), OUTCOME_TIMEOUT, || {
        let output = broadcast(
            &ana.shell,
            &format!("--to {} --in 1s --timeout 2s", names.join(",")),
        )
        .ended();
        let report = check_if_sent(witness, &output)?;
        if report.counts.acted == acted {
            Ok(report)
        } else {
            Err(format!("{report:?}"))
        }
    })
}

fn check_if_sent(witness: &mut Witness, output: &CommandOutput) -> Result<Report, String> {
    if output.stdout.contains("has_summary") {
        Ok(witness.check(output))
    } else {
        Err(format!("{output:?}"))
    }
}
