//! The subscribers, and the faults that hit them and their nodes.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mesh30k_runtime::clock::wall_us;
use mesh30k_tests::cli::{Background, Shell};
use mesh30k_tests::dice::Dice;
use mesh30k_tests::member::Member;
use mesh30k_tests::wait::{pause, wait_until};
use rustix::process::Signal;

const RESTART_MAX: Duration = Duration::from_secs(180);
/// Both programs log the event, their name, T and the time. They then keep running, so that some
/// faults hit an action.
const SDK_PROGRAM: &str = r#"
import sys, time
from mesh30k import Subscriber, serve

name = sys.argv[1]
log = open(sys.argv[2], "ab", buffering=0)

def act(event):
    log.write(f"{event.id} {name} {event.at_us} {time.time_ns() // 1000}\n".encode())
    time.sleep(0.1)

serve([Subscriber(name, lambda event: lambda: act(event), events_per_hour=1000000)])
"#;
const PLAIN_PROGRAM: &str =
    r#"date "+$MESH30K_EVENT_ID $1 $MESH30K_EVENT_AT_US %s%6N" >> "$2" && exec sleep 0.1"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    KillProgram,
    SuspendProgram,
    KillNode,
    SuspendNode,
    Freeze,
}

impl Fault {
    pub(super) const ALL: [Self; 5] = [
        Self::KillProgram,
        Self::SuspendProgram,
        Self::KillNode,
        Self::SuspendNode,
        Self::Freeze,
    ];
}

/// A fault that began at `at_us` on the wall clock.
#[derive(Clone, Debug)]
pub(super) struct Injection {
    pub(super) fault: Fault,
    pub(super) victim: String,
    pub(super) at_us: i64,
}

impl Injection {
    fn begin(fault: Fault, victim: &str) -> Self {
        let at_us = wall_us();
        eprintln!("{at_us} {fault:?} {victim}");
        Self {
            fault,
            victim: victim.to_owned(),
            at_us,
        }
    }
}

/// A subscriber: a Python process, or the `agent attach` of a plain program.
pub(super) struct Program {
    name: String,
    shell: Shell,
    script: String,
    process: Background,
}

impl Program {
    /// Starts one program of each kind.
    pub(super) fn start_on(member: &Member, log: &Path) -> [Self; 2] {
        let home = member.shell.home();
        fs::write(home.join("mesh30k.py"), member.shell.run_ok("agent sdk")).unwrap();
        fs::write(home.join("act.py"), SDK_PROGRAM).unwrap();
        fs::write(home.join("act.sh"), PLAIN_PROGRAM).unwrap();
        let plain = r#"mesh30k agent attach $name --on-event --events-per-hour 1000000 -- sh "$PWD/act.sh""#;
        [("sdk", "python3 act.py"), ("plain", plain)].map(|(kind, command)| {
            let name = format!("{kind}-{}", member.name);
            let shell = Shell::new(home);
            let script = format!("name={name}\nexec {command} $name '{}'", log.display());
            let process = attach(&shell, &name, &script);
            Self {
                name,
                shell,
                script,
                process,
            }
        })
    }
}

/// Retries, because the node may be down, or may not have noticed that the previous program is
/// gone.
fn attach(shell: &Shell, name: &str, script: &str) -> Background {
    let mut process = shell.paste(name, script);
    wait_until(&format!("{name} attaches"), RESTART_MAX, || {
        let said = process.said();
        if process.has_ended() {
            pause(Duration::from_millis(500));
            process = shell.paste(name, script);
        } else if said.contains("until Ctrl-C") {
            return Ok(());
        }
        Err(said)
    });
    process
}

/// Kills and suspends random programs until `is_over`.
pub(super) fn disturb_programs(
    programs: &mut [Program],
    seed: u64,
    is_over: &AtomicBool,
) -> Vec<Injection> {
    let mut dice = Dice::new(seed, "programs");
    let mut injections = Vec::new();
    for fault in repeat_until(&[Fault::KillProgram, Fault::SuspendProgram], is_over) {
        pause(dice.millis(0..2_000));
        let victim = dice.below(programs.len());
        let Program {
            name,
            shell,
            script,
            process,
        } = &mut programs[victim];
        assert!(
            !process.has_ended(),
            "{name} exited by itself: {}",
            process.said()
        );
        injections.push(Injection::begin(fault, name));
        let length = dice.millis(50..2_500);
        if fault == Fault::KillProgram {
            process.signal(Signal::KILL);
            pause(length);
            *process = attach(shell, name, script);
        } else {
            suspend(process, length);
        }
    }
    injections
}

/// Kills and suspends random nodes, and freezes the mesh, until `is_over`. The first member is the
/// operator.
pub(super) fn disturb_nodes(
    members: &mut [Member],
    seed: u64,
    is_over: &AtomicBool,
) -> Vec<Injection> {
    let mut dice = Dice::new(seed, "nodes");
    let mut injections = Vec::new();
    for fault in repeat_until(
        &[Fault::Freeze, Fault::SuspendNode, Fault::KillNode],
        is_over,
    ) {
        pause(dice.millis(3_000..10_000));
        let victim = if fault == Fault::Freeze {
            0
        } else {
            dice.below(members.len())
        };
        let member = &mut members[victim];
        injections.push(Injection::begin(fault, member.name));
        let length = dice.millis(50..4_000);
        if fault == Fault::Freeze {
            member.shell.run_ok("freeze --reason soak");
            pause(length);
            member.shell.run_ok("thaw --reason soak");
        } else if fault == Fault::KillNode {
            member.node = None;
            member.resume();
            member.wait_ready();
        } else {
            suspend(member.node.as_ref().unwrap(), length);
        }
    }
    injections
}

fn repeat_until(faults: &[Fault], is_over: &AtomicBool) -> impl Iterator<Item = Fault> {
    faults
        .iter()
        .copied()
        .cycle()
        .take_while(move |_| !is_over.load(Ordering::Relaxed))
}

fn suspend(process: &Background, length: Duration) {
    process.signal(Signal::STOP);
    pause(length);
    process.signal(Signal::CONT);
}
