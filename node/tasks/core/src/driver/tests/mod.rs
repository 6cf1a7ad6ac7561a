//! A deterministic simulation of one task, in virtual time.
//!
//! The requester is the real driver, dispatcher, payments, record and links, and each host is the
//! real table of runs with its credit limits. Programs, disks, the network and the ledger are models. A seed chooses the task and its
//! faults: crashes with a loss of unsynced writes, suspensions, partitions, lost and late messages,
//! full disks, outages of the ledger, a restored backup, freezes, displacements, a timeout and a
//! cancellation.
//!
//! The [`Oracle`] watches what really happens on the hosts, and checks the invariants at each step.

mod host;
mod limits;
mod machine;
mod oracle;
mod requester;
mod scenarios;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use mesh30k_backoff::SplitMix;
use mesh30k_ledger::types::{NetworkKind, NodeId, TimeMs, Uftns};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Limits;

use self::host::{Answer, Host, Message};
use self::oracle::Oracle;
use self::requester::Requester;
use crate::record::{Submission, TaskRecord};
use crate::spec::{NativeProgram, Program, WasmProgram};
use crate::status::TaskState;

const STEP_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60_000;
/// The requester's node. It is a host as well.
const ME: NodeId = NodeId(0);
/// Random faults begin within this time.
const FAULTS_MS: u64 = 6 * MINUTE_MS;
/// Number of times that messages go back and forth in one step.
const ROUNDS: usize = 3;

/// The kinds of task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Native,
    FreeWasi,
    PaidWasi,
    AtMostOnce,
    /// Native parts that start together.
    Gang,
}

/// A task and the machines for it.
#[derive(Clone, Debug)]
struct Setup {
    kind: Kind,
    /// The run time of each part.
    parts_ms: Vec<u64>,
    /// The slots of each node. The first is the requester, which has none if it does not take the
    /// task.
    slots: Vec<u32>,
    /// The node on which every program exits with code 1 at once.
    broken: Option<NodeId>,
    /// The parts that exit with code 1 at once, on every node.
    bad_parts: BTreeSet<u32>,
    max_running: Option<NonZeroU32>,
    max_fails: Option<NonZeroU32>,
    timeout_ms: Option<u64>,
    max_cost: Uftns,
    /// Interval at which the requester's journal reaches its disk even without a sync.
    writeback_ms: u64,
    /// How often the ledger loses, delays or rejects a transaction, from 0 for never.
    ledger_severity: u64,
    /// True if the hosts do not read their stored results when they start.
    forgets_results: bool,
}

/// Something that goes wrong for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The node loses power. It loses its processes, and whatever it has not synced.
    Crash(NodeId),
    /// The machine sleeps, and so do its programs and its monotonic clock.
    Suspension(NodeId),
    /// The node reaches no other, but its programs continue.
    Partition(NodeId),
    FullDisk(NodeId),
    /// A third of all messages are lost, and another third are late.
    BadNetwork,
    Freeze,
    /// More important jobs take all slots of the node.
    Displacement(NodeId),
    /// Less important jobs have all slots of the node, and take this long to give way.
    GivingWay(NodeId),
    /// The ledger makes no block.
    LedgerOutage,
    /// The requester's store is backed up.
    Backup,
    /// If the requester crashes now, it comes back with its backup.
    Restore,
    /// The user cancels the task.
    Cancellation,
    /// The user retries the task, if it has ended.
    Retry,
    /// The task takes no work on this node. It is no fault, but lets a scenario choose the first
    /// host.
    Drain(NodeId),
}

/// The faults of a simulation, each with its start and its end.
#[derive(Clone, Debug, Default)]
struct Schedule(pub(super) Vec<(Fault, u64, u64)>);

/// The faults that are in effect during one step.
struct Weather(Vec<Fault>);

/// A message on its way.
enum Packet {
    Request(Message),
    Answer(u64, Answer),
}

/// How a simulation has ended.
struct Ending {
    record: TaskRecord,
    oracle: Oracle,
    ended_ms: u64,
}

impl Weather {
    fn has(&self, fault: Fault) -> bool {
        self.0.contains(&fault)
    }

    fn is_awake(&self, node: NodeId) -> bool {
        !self.has(Fault::Crash(node)) && !self.has(Fault::Suspension(node))
    }

    /// Returns whether the requester and a node can exchange messages.
    fn reaches(&self, node: NodeId) -> bool {
        let is_online = |node| self.is_awake(node) && !self.has(Fault::Partition(node));
        if node == ME {
            self.is_awake(ME)
        } else {
            is_online(ME) && is_online(node)
        }
    }
}

impl Setup {
    fn new(kind: Kind, parts_ms: Vec<u64>, slots: &[u32]) -> Self {
        Self {
            kind,
            parts_ms,
            slots: slots.to_vec(),
            broken: None,
            bad_parts: BTreeSet::new(),
            max_running: None,
            max_fails: None,
            timeout_ms: None,
            max_cost: Uftns::ftns(1),
            writeback_ms: STEP_MS,
            ledger_severity: 0,
            forgets_results: false,
        }
    }

    fn submission(&self) -> Submission {
        let mut submission = crate::record::tests::submission();
        submission.requester = ME;
        submission.at = TimeMs(0);
        submission.max_cost = self.max_cost;
        submission.spec.parts = vec![submission.spec.parts[0].clone(); self.parts_ms.len()];
        submission.spec.options.at_most_once = self.kind == Kind::AtMostOnce;
        submission.spec.options.together = self.kind == Kind::Gang;
        submission.spec.options.timeout_ms = self.timeout_ms;
        submission.spec.options.max_running = self.max_running;
        submission.spec.options.max_fails = self.max_fails;
        submission.spec.program = match self.kind {
            Kind::Native | Kind::AtMostOnce | Kind::Gang => {
                Program::Native(NativeProgram::default())
            }
            Kind::FreeWasi | Kind::PaidWasi => Program::Wasm(WasmProgram {
                module: BlobRef::of(b""),
                args: Vec::new(),
                env: BTreeMap::new(),
                mounts: Vec::new(),
                limits: Limits::default(),
            }),
        };
        submission
    }

    /// Returns whether a host may stop a part for more important work.
    const fn gives_way_by_restart(&self) -> bool {
        matches!(self.kind, Kind::Native | Kind::FreeWasi)
    }

    const fn is_wasi(&self) -> bool {
        matches!(self.kind, Kind::FreeWasi | Kind::PaidWasi)
    }

    const fn network(&self) -> NetworkKind {
        if matches!(self.kind, Kind::PaidWasi) {
            NetworkKind::Public
        } else {
            NetworkKind::Private
        }
    }
}

/// Runs a task until it has ended and the faults are over. Panics if an invariant breaks.
fn simulate(setup: &Setup, schedule: &Schedule, seed: u64) -> Ending {
    let submission = setup.submission();
    let mut rng = SplitMix::new(seed);
    let mut oracle = Oracle::new(setup.kind, setup.max_cost);
    let mut requester = Requester::new(setup, &submission, seed);
    let mut hosts: Vec<_> = (0..)
        .zip(&setup.slots)
        .map(|(node, slots)| Host::new(NodeId(node), *slots, setup))
        .collect();
    let mut network: Vec<(u64, NodeId, Packet)> = Vec::new();
    let calm_ms = schedule
        .0
        .iter()
        .map(|(.., end_ms)| *end_ms)
        .max()
        .unwrap_or(0);
    // Even on one slot, and after a loss of all work.
    let deadline_ms = calm_ms + 2 * setup.parts_ms.iter().sum::<u64>() + 15 * MINUTE_MS;
    let mut ended_ms = None;

    for now_ms in (0..).step_by(STEP_MS as usize) {
        let active = schedule
            .0
            .iter()
            .filter(|(_, start_ms, end_ms)| (*start_ms..*end_ms).contains(&now_ms));
        let weather = Weather(active.map(|(fault, ..)| *fault).collect());
        oracle.now_ms = now_ms;
        // A crash closes the node's connections.
        network.retain(|(_, host, _)| {
            !weather.has(Fault::Crash(*host)) && !weather.has(Fault::Crash(ME))
        });
        for host in &mut hosts {
            host.step(&weather, &mut oracle);
        }
        oracle.on_running(requester.record(), hosts.iter().flat_map(Host::running));
        requester.step(&weather, &hosts, &mut oracle);

        for _ in 0..ROUNDS {
            let mut sent: Vec<_> = requester
                .requests(&weather)
                .into_iter()
                .map(|(to, it)| (to, Packet::Request(it)))
                .collect();
            for host in &mut hosts {
                sent.extend(
                    host.answers(&weather)
                        .into_iter()
                        .map(|(id, it)| (host.node, Packet::Answer(id, it))),
                );
            }
            for (host, packet) in sent {
                match rng.below(3) {
                    0 if host != ME && weather.has(Fault::BadNetwork) => {}
                    1 if host != ME && weather.has(Fault::BadNetwork) => {
                        network.push((now_ms + rng.below(20_000), host, packet));
                    }
                    _ => network.push((now_ms, host, packet)),
                }
            }
            let due: Vec<_> = network
                .extract_if(.., |(at_ms, ..)| *at_ms <= now_ms)
                .collect();
            for (_, host, packet) in due
                .into_iter()
                .filter(|(_, host, _)| weather.reaches(*host))
            {
                match packet {
                    Packet::Request(message) => {
                        hosts[host.0 as usize].on_message(message, &mut oracle)
                    }
                    Packet::Answer(id, answer) => requester.on_answer(id, answer),
                }
            }
            requester.react(&weather, &mut hosts, &mut oracle);
        }

        ended_ms = ended_ms.or(Some(now_ms)).filter(|_| requester.has_ended());
        assert!(
            ended_ms.is_some() || now_ms < deadline_ms,
            "the task does not end: {}",
            requester.describe()
        );
        if let Some(ended_ms) = ended_ms
            && now_ms > calm_ms
            && requester.is_idle()
        {
            oracle.check_end(requester.record(), hosts.iter().flat_map(Host::kept));
            oracle.check_bill(requester.record(), requester.ledger());
            return Ending {
                record: requester.record().clone(),
                oracle,
                ended_ms,
            };
        }
        assert!(
            now_ms < deadline_ms + 5 * MINUTE_MS,
            "a link or a payment does not end: {}",
            requester.describe()
        );
    }
    unreachable!("the deadline ends the loop")
}

fn random_case(seed: u64) -> (Setup, Schedule) {
    let mut rng = SplitMix::new(seed);
    let kinds = [
        Kind::Native,
        Kind::Native,
        Kind::Native,
        Kind::FreeWasi,
        Kind::PaidWasi,
        Kind::PaidWasi,
        Kind::AtMostOnce,
        Kind::Gang,
    ];
    let kind = kinds[rng.below(kinds.len() as u64) as usize];
    let longest_ms = [2_000, MINUTE_MS, 8 * MINUTE_MS][rng.below(3) as usize];
    let parts = 1 + rng.below(if longest_ms > MINUTE_MS { 3 } else { 12 });
    let mut parts_ms: Vec<_> = (0..parts).map(|_| rng.below(longest_ms)).collect();
    let nodes = 2 + rng.below(3);
    let mut slots: Vec<_> = (0..nodes).map(|_| 1 + rng.below(2) as u32).collect();
    if kind == Kind::PaidWasi || rng.below(2) == 0 {
        slots[0] = 0;
    }
    if kind == Kind::Gang {
        parts_ms.truncate(slots.iter().sum::<u32>() as usize);
    }

    let mut schedule = Schedule::default();
    let span_ms = FAULTS_MS.min(longest_ms * parts + 5_000);
    for _ in 0..rng.below(9) {
        let node = NodeId(rng.below(nodes));
        let fault = match rng.below(25) {
            0..6 => Fault::Crash(node),
            6..10 => Fault::Suspension(node),
            10..16 => Fault::Partition(node),
            16..19 => Fault::FullDisk(node),
            19..22 => Fault::BadNetwork,
            22..24 => Fault::Freeze,
            _ => Fault::Cancellation,
        };
        let start_ms = rng.below(span_ms);
        let longest_ms = [5_000, 90_000, 7 * MINUTE_MS][rng.below(3) as usize];
        schedule
            .0
            .push((fault, start_ms, start_ms + STEP_MS + rng.below(longest_ms)));
    }
    let timeout_ms = (rng.below(4) == 0).then(|| rng.below(2 * FAULTS_MS));
    let broken = (kind == Kind::Native && rng.below(8) == 0).then(|| NodeId(rng.below(nodes)));
    let mut setup = Setup {
        timeout_ms,
        broken,
        ..Setup::new(kind, parts_ms, &slots)
    };
    if kind == Kind::PaidWasi {
        add_payment_faults(&mut setup, &mut schedule, span_ms, &mut rng);
    }
    for _ in 0..rng.below(4) {
        let start_ms = rng.below(span_ms);
        let end_ms = start_ms + STEP_MS + rng.below(90_000);
        let fault = Fault::Displacement(NodeId(rng.below(nodes)));
        schedule.0.push((fault, start_ms, end_ms));
    }
    (setup, schedule)
}

fn add_payment_faults(
    setup: &mut Setup,
    schedule: &mut Schedule,
    span_ms: u64,
    rng: &mut SplitMix,
) {
    setup.writeback_ms = 30_000;
    setup.ledger_severity = rng.below(3);
    if rng.below(3) == 0 {
        let price = setup.parts_ms.iter().sum::<u64>() / 1_000 + setup.parts_ms.len() as u64;
        setup.max_cost = Uftns(price / 2 + rng.below(price));
    }

    // The last payments follow the last result.
    let mut some_step_ms = || rng.below(span_ms / STEP_MS + 10) * STEP_MS;
    let [outage_ms, crash_ms, backup_ms] = [(); 3].map(|()| some_step_ms());
    if rng.below(3) == 0 {
        let outage = (
            Fault::LedgerOutage,
            outage_ms,
            outage_ms + rng.below(12 * MINUTE_MS),
        );
        schedule.0.push(outage);
    }
    if rng.below(2) == 0 {
        schedule
            .0
            .push((Fault::Crash(ME), crash_ms, crash_ms + 2 * STEP_MS));
    }
    if rng.below(6) == 0 {
        schedule
            .0
            .push((Fault::Backup, backup_ms, backup_ms + STEP_MS));
        schedule
            .0
            .push((Fault::Restore, crash_ms, crash_ms + STEP_MS));
    }
}

/// Runs the seeds, or only the one in `SEED`. Checks that they have reached the cases that matter.
fn check_seeds(seeds: std::ops::Range<u64>) {
    let only: Option<u64> = std::env::var("SEED").ok().map(|seed| seed.parse().unwrap());
    let mut reached: BTreeMap<&str, u64> = BTreeMap::new();
    let mut failed = Vec::new();
    for seed in only.map_or(seeds, |seed| seed..seed + 1) {
        let (setup, schedule) = random_case(seed);
        let outcome = std::panic::catch_unwind(|| {
            let ending = simulate(&setup, &schedule, seed);
            let may_fail =
                !matches!(setup.kind, Kind::Native | Kind::FreeWasi) || setup.timeout_ms.is_some();
            assert!(
                may_fail || ending.record.state() != TaskState::Failed,
                "a patient task has failed"
            );
            ending
        });
        let Ok(ending) = outcome else {
            println!("SEED={seed}: {setup:?} {schedule:?}");
            failed.push(seed);
            continue;
        };
        for (case, count) in ending.oracle.reached {
            *reached.entry(case).or_default() += count;
        }
    }
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
    println!("{reached:#?}");
    for case in Oracle::CASES {
        assert!(
            only.is_some() || reached.contains_key(case),
            "no schedule has reached: {case}"
        );
    }
}

#[test]
fn seeded_faults_break_no_invariant() {
    check_seeds(0..500);
}

#[test]
#[ignore = "soak: 10,000 schedules"]
fn ten_thousand_schedules_break_no_invariant() {
    check_seeds(0..10_000);
}

mod extended {
    use super::*;
    use crate::safeguard::{OFF, Safeguard};

    /// Returns the first seed with this kind of task that fails with `symptom`.
    fn find_seed(kind: Kind, symptom: &str, change: impl Fn(&mut Setup)) -> Option<u64> {
        (0..10_000).find(|seed| {
            let (mut setup, schedule) = random_case(*seed);
            if setup.kind != kind {
                return false;
            }
            change(&mut setup);
            let panic = std::panic::catch_unwind(|| simulate(&setup, &schedule, *seed)).err();
            panic
                .and_then(|panic| panic.downcast::<String>().ok())
                .is_some_and(|message| message.contains(symptom))
        })
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn planted_bugs_are_found() {
        for (safeguard, kind, symptom) in [
            (Safeguard::FollowAfterRestart, Kind::Gang, "does not end"),
            (
                Safeguard::AgeSinceStart,
                Kind::Native,
                "an older run was stopped",
            ),
            (Safeguard::SyncBeforeRelease, Kind::Native, "work was lost"),
            (Safeguard::ChargeOnce, Kind::PaidWasi, "was paid twice"),
            (
                Safeguard::SyncBeforePayment,
                Kind::PaidWasi,
                "was paid twice",
            ),
        ] {
            OFF.set(Some(safeguard));
            let seed = find_seed(kind, symptom, |_| {});
            let seed = seed.unwrap_or_else(|| panic!("no schedule misses {safeguard:?}"));
            println!("seed {seed} fails without {safeguard:?}");
        }
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn host_that_forgets_its_results_is_found() {
        let symptom = "a stored result was reported as lost";
        assert!(find_seed(Kind::Native, symptom, |setup| setup.forgets_results = true).is_some());
    }
}
