//! Overlapping events under random faults. EVENTS sets their number, and SEED chooses the faults.

mod audit;
mod faults;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use mesh30k_api::agents::AttachedRow;
use mesh30k_arrival_core::event::{EventId, MissReason};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::dice::Dice;
use mesh30k_tests::native::Lab;
use mesh30k_tests::wait::{pause, wait_until};

use self::audit::{Audit, Report};
use self::faults::{Fault, Program};

const EVENTS: u64 = 1_000;
/// Events in flight. A program refuses more than 16.
const SENDERS: u64 = 12;
const RECOVERY_MAX: Duration = Duration::from_secs(120);
const BROADCAST: &str = "exec mesh30k event broadcast --in 2s --timeout 2s --json";
/// Longer than the life of an event whose report was lost.
const DRAIN: Duration = Duration::from_secs(5);

#[test]
#[ignore = "sends 1,000 events under faults, for about five minutes: make soak"]
fn reports_agree_with_logs_under_random_faults() {
    let setting = |name: &str, default: u64| {
        env::var(name).map_or(default, |value| value.parse().expect("a number"))
    };
    let events = setting("EVENTS", EVENTS);
    let seed = setting("SEED", 1);
    eprintln!("EVENTS={events} SEED={seed}");
    let mut lab = Lab::start();
    let requester = Shell::new(lab.ana().shell.home());
    let log = requester.home().join("actions.log");
    let mut programs: Vec<Program> = lab
        .members
        .iter()
        .flat_map(|member| Program::start_on(member, &log))
        .collect();
    // A restarted program keeps its id.
    let owners = lab
        .members
        .iter()
        .map(|member| member.api().as_owner().unwrap());
    let rows = owners.flat_map(|owner| owner.get::<Vec<AttachedRow>>("/v1/agents").unwrap());
    let names: BTreeMap<_, _> = rows.map(|row| (row.agent, row.name.to_string())).collect();

    let is_over = AtomicBool::new(false);
    let (sent, injections) = thread::scope(|scope| {
        let injectors = [
            scope.spawn(|| faults::disturb_nodes(&mut lab.members, seed, &is_over)),
            scope.spawn(|| faults::disturb_programs(&mut programs, seed, &is_over)),
        ];
        // The injectors must also stop if a sender panics.
        let sent = scope.spawn(|| send_all(&requester, events, seed)).join();
        is_over.store(true, Ordering::Relaxed);
        (
            sent,
            injectors.map(|injector| injector.join().unwrap()).concat(),
        )
    });
    let reports = sent.unwrap();
    pause(DRAIN);

    let audit = Audit::of(
        &reports,
        &fs::read_to_string(log).unwrap(),
        &names,
        &injections,
    );
    let injected = Fault::ALL.map(|fault| {
        (
            fault,
            injections.iter().filter(|it| it.fault == fault).count() as u64,
        )
    });
    eprintln!(
        "{events} events, {} reports, {} agents\n{injected:?}\n{:#?}",
        reports.len(),
        names.len(),
        audit.counts
    );
    assert!(
        audit.violations.is_empty(),
        "{} violations:\n{}",
        audit.violations.len(),
        audit.violations.join("\n")
    );
    assert!(
        reports.len() as u64 >= events * 3 / 4,
        "too many reports were lost"
    );
    assert!(
        audit.counts.confirmed >= events * names.len() as u64 / 3,
        "too few agents acted"
    );
    let least = events.div_ceil(250);
    assert!(
        injected.iter().all(|(_, count)| *count >= least),
        "a fault was injected fewer than {least} times"
    );
    for reason in [
        MissReason::NoProgram,
        MissReason::NoAnswer,
        MissReason::Frozen,
        MissReason::Cancelled,
    ] {
        let misses = audit.counts.misses.get(&reason);
        assert!(
            misses.is_some_and(|count| *count >= least),
            "too few faults hit an event: {misses:?} of {reason:?}"
        );
    }
}

/// Starts `events` events, and returns the reports that were not lost with the requester's node.
fn send_all(requester: &Shell, events: u64, seed: u64) -> Vec<Report> {
    let send_share = |sender: u64| -> Vec<Report> {
        let name = format!("sender-{sender}");
        let mut dice = Dice::new(seed, &name);
        let share = (sender..events).step_by(SENDERS as usize);
        share
            .filter_map(|_| {
                wait_until("an event starts", RECOVERY_MAX, || {
                    send(requester, &name, &mut dice)
                })
            })
            .collect()
    };
    thread::scope(|scope| {
        let senders: Vec<_> = (0..SENDERS)
            .map(|sender| scope.spawn(move || send_share(sender)))
            .collect();
        senders
            .into_iter()
            .flat_map(|sender| sender.join().unwrap())
            .collect()
    })
}

/// Sends one event, and cancels one in ten near T. Fails if the event did not start, as during a
/// freeze.
fn send(requester: &Shell, name: &str, dice: &mut Dice) -> Result<Option<Report>, String> {
    pause(dice.millis(0..1_000));
    let broadcast = requester.paste(name, BROADCAST);
    if dice.below(10) == 0 {
        pause(dice.millis(1_200..2_200));
        if let Some(id) = announced_id(&broadcast.said()) {
            // The cancellation may be too late. The report must be true either way.
            requester
                .paste(
                    &format!("{name}-cancel"),
                    &format!("exec mesh30k event cancel {id}"),
                )
                .ended();
        }
    }
    let output = broadcast.ended();
    if output.stdout.contains("\"has_summary\"") {
        return Ok(Some(serde_json::from_str(&output.stdout).unwrap()));
    }
    announced_id(&output.stderr)
        .map(|_| None)
        .ok_or_else(|| format!("{output:?}"))
}

fn announced_id(output: &str) -> Option<EventId> {
    output
        .lines()
        .find_map(|line| line.strip_prefix("event ")?.split_once(':')?.0.parse().ok())
}
