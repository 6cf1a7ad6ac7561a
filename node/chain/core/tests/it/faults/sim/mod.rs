//! Deterministic full-stack simulation.
//!
//! It runs openraft on its simulated runtime, the Raft log on an in-memory disk, the finality layer
//! and the real ledger, with clients that log their own operations. Time is virtual, there is one
//! thread, and every random choice derives from the seed, so a seed always produces the same trace.

pub mod agreement;
pub mod attacker;
pub mod censorship;
pub mod checks;
pub mod client;
pub mod clock;
#[path = "../../../../../../../consensus/tests/it/raft/sim/disk.rs"]
pub mod disk;
pub mod genesis;
pub mod intrusion;
pub mod linear;
pub mod malice;
#[path = "../../../../../../../consensus/tests/it/raft/sim/net.rs"]
pub mod net;
pub mod observer;
pub mod oracle;
pub mod panics;
pub mod plant;
pub mod process;
pub mod recovery;
pub mod scene;
pub mod seat;
pub mod sign_file;
pub mod world;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::raft::Timing;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;
use rand::RngExt;

use attacker::{Abuse, Takeover};
use client::{Client, Closing, Logs};
pub use net::now_ms;
use plant::InjectedBug;
use world::{ACCOUNTS, World};

/// Number of fault-injection steps.
const STEPS: u64 = 120;
/// Time between two chances of a fault. Many faults must outlast an election timeout.
const STEP: Duration = Duration::from_millis(150);
/// Time within which the network must recover after all faults are removed, in virtual ms.
pub const SETTLE_MS: u64 = 30_000;

/// The attacks that seeds combine with random faults. None of them gets an entry accepted, so
/// Raft's own guarantees must hold as well.
const INTRUSIONS: [(Takeover, Abuse); 9] = [
    (Takeover::Claim, Abuse::Stall),
    (Takeover::Election, Abuse::FutureBlock),
    (Takeover::Election, Abuse::SoleVoter),
    (Takeover::Election, Abuse::Churn),
    (Takeover::ForgedVotes, Abuse::FutureBlock),
    (Takeover::Election, Abuse::Stall),
    (Takeover::ForcedElection, Abuse::SoleVoter),
    (Takeover::Election, Abuse::Vanish),
    (Takeover::Resignation, Abuse::Churn),
];

/// The fault configuration of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Disks acknowledge fsync but lose the data at the next power cut. Committed entries may be
    /// lost and the chain may stall, but conflicting final blocks are still forbidden.
    pub lying_disks: bool,
    /// Clocks may jump an hour ahead.
    pub hour_ahead: bool,
    /// Start with five validators, and remove the last one by vote while faults are active.
    pub takes_seat: bool,
    /// An attacker uses one validator's keys from the start of the faults to the end of the run.
    /// That validator's own process keeps running.
    pub intrusion: Option<(Takeover, Abuse)>,
    pub plant: Option<InjectedBug>,
    pub timing: Timing,
}

impl Plan {
    pub const HEALTHY: Self = Self {
        lying_disks: false,
        hour_ahead: false,
        takes_seat: false,
        intrusion: None,
        plant: None,
        timing: Timing::DEFAULT,
    };

    /// Returns the plan for a seed. One seed in eight has disks that lose fsynced data, one in
    /// sixteen has clock jumps of an hour, one in four removes a validator, and one in four has an
    /// attacker.
    pub const fn of(seed: u64) -> Self {
        let intrusion = if seed % 4 == 2 {
            Some(INTRUSIONS[(seed / 4) as usize % INTRUSIONS.len()])
        } else {
            None
        };
        Self {
            lying_disks: seed % 8 == 7,
            hour_ahead: seed % 16 == 3,
            takes_seat: seed % 4 == 1,
            intrusion,
            ..Self::HEALTHY
        }
    }

    /// Returns the initial number of validators. Four always remain at the end.
    pub const fn validators(&self) -> u64 {
        if self.takes_seat { 5 } else { 4 }
    }
}

/// The result of a simulation run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    pub violations: Vec<String>,
    pub height: u64,
    pub paid: u64,
    pub attempts: u64,
    pub looks: u64,
    pub acknowledged: u64,
    pub terms: u64,
    pub noops: u64,
    pub halts: u64,
    pub recalls: u64,
    pub carried: u64,
    pub virtual_ms: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub trace: Vec<(u64, String)>,
}

/// Runs the simulation for one seed.
pub fn run(seed: u64, plan: Plan) -> Outcome {
    let panics = panics::so_far();
    let mut outcome = SimRuntime::with_seed(seed).block_on(live(seed, plan));
    // A panic ends only its own task, so it would otherwise go unnoticed.
    if panics::so_far() > panics {
        outcome
            .violations
            .push(format!("nothing panics: {} did", panics::so_far() - panics));
    }
    outcome
}

async fn live(seed: u64, plan: Plan) -> Outcome {
    let mut world = World::start(seed, plan).await;
    let logs = Arc::new(Mutex::new(Logs::default()));
    let closing = Closing::default();
    // The first two accounts are each used by two clients.
    for n in 0..ACCOUNTS + 2 {
        let common = world.common.clone();
        let logs = Arc::clone(&logs);
        let client = Client::new(
            world.rng.random(),
            n % ACCOUNTS,
            common,
            logs,
            closing.clone(),
        );
        SimRuntime::spawn(client.run());
    }
    if plan.takes_seat {
        SimRuntime::spawn(seat::take(world.common.clone()));
    }
    if let Some((takeover, abuse)) = plan.intrusion {
        let node = world.pick();
        world.count("attacker");
        world.common.intrude(node, takeover, abuse);
    }
    if plan.lying_disks {
        world.lie(true);
    }
    for _ in 0..STEPS {
        world.sweep().await;
        world.inject_fault().await;
        SimRuntime::sleep(STEP).await;
    }
    world.lie(false);
    world.heal().await;
    closing.close();
    checks::settle(&mut world, &logs).await;
    checks::verdict(&world, &logs.lock());
    outcome(seed, &world, &logs.lock())
}

fn outcome(seed: u64, world: &World, logs: &Logs) -> Outcome {
    let truth = world.common.truth.lock();
    Outcome {
        seed,
        violations: truth.violations.clone(),
        height: truth.top().0,
        paid: logs.paid.len() as u64,
        attempts: logs.attempts,
        looks: logs
            .calls
            .values()
            .flatten()
            .filter(|call| matches!(call.op, linear::Op::Saw(_)))
            .count() as u64,
        acknowledged: truth.acknowledged.len() as u64,
        terms: truth.leaders.len() as u64,
        noops: truth.noops,
        halts: truth.halts.len() as u64,
        recalls: truth.recalls.len() as u64,
        carried: world.common.net.carried(),
        virtual_ms: now_ms(),
        faults: world.faults.clone(),
        trace: truth.trace.clone(),
    }
}
