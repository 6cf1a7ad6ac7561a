//! One seeded simulation run of a group, and its invariants.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::group::MemberId;
use mesh30k_consensus::raft::{Group, ProposeError};
use mesh30k_raft_sim::{SimRuntime, schedule_hash};
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;
use rand::RngExt;

use super::cluster::{Cluster, Faults};
use super::net::{Conditions, Net};
use crate::raft::recorder::Keeps;

/// Number of rounds per simulation run.
const ROUNDS: u64 = 600;
const CHECKS_PER_ROUND: u64 = 5;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Number of rounds allowed for convergence after all faults are healed.
const SETTLE_ROUNDS: u64 = 400;

pub struct Plan {
    pub members: u64,
    pub faults: Faults,
    pub keeps: Keeps,
}

/// Summary of a simulation run. The same seed always produces the same summary. The trace hash
/// covers every scheduling decision.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub acknowledged: u64,
    pub uncertain: u64,
    pub crashes: u64,
    pub lost_batches: u64,
    pub elections: u64,
    pub calls: u64,
    pub trace: u64,
}

impl Outcome {
    pub fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.crashes += other.crashes;
        self.lost_batches += other.lost_batches;
        self.elections += other.elections;
    }
}

/// The outcomes of proposals, as observed by the clients.
#[derive(Default)]
struct Clients {
    acknowledged: Vec<(Vec<u8>, LogPosition)>,
    uncertain: u64,
}

pub fn run(seed: u64, plan: &Plan) -> Outcome {
    SimRuntime::with_seed(seed).block_on(async {
        let mut outcome = live(seed, plan).await;
        outcome.trace = schedule_hash();
        outcome
    })
}

async fn live(seed: u64, plan: &Plan) -> Outcome {
    let mut cluster = Cluster::start(seed, plan.members, plan.faults, plan.keeps).await;
    let clients = Arc::new(Mutex::new(Clients::default()));
    let mut outcome = Outcome::default();
    for round in 0..ROUNDS {
        inject_fault(&mut cluster, &mut outcome).await;
        for nth in 0..cluster.rng.random_range(0..3_u64) {
            let member = pick(&mut cluster);
            if let Some(group) = cluster.group(member) {
                let entry = (round << 8 | nth).to_be_bytes().to_vec();
                SimRuntime::spawn(client(group, entry, Arc::clone(&clients)));
            }
        }
        wait(&mut cluster).await;
    }
    settle(&mut cluster, &clients).await;
    check_invariants(&mut cluster, &clients.lock(), seed);
    let clients = clients.lock();
    outcome.acknowledged = clients.acknowledged.len() as u64;
    outcome.uncertain = clients.uncertain;
    outcome.elections = cluster.leaders.len() as u64;
    outcome.calls = cluster.net.carried();
    outcome
}

async fn wait(cluster: &mut Cluster) {
    for _ in 0..CHECKS_PER_ROUND {
        SimRuntime::sleep(CHECK_INTERVAL).await;
        cluster.check_leaders();
    }
}

fn pick(cluster: &mut Cluster) -> MemberId {
    let nth = cluster.rng.random_range(0..cluster.all.len());
    cluster.all.iter().nth(nth).copied().unwrap()
}

async fn inject_fault(cluster: &mut Cluster, outcome: &mut Outcome) {
    let member = pick(cluster);
    match cluster.rng.random_range(0..1000) {
        0..20 => {
            if let Some(lost) = cluster.crash(member).await {
                outcome.crashes += 1;
                outcome.lost_batches += lost as u64;
            }
        }
        // Crash all members at once, as in a site-wide power loss.
        20..24 => {
            for member in cluster.all.clone() {
                if let Some(lost) = cluster.crash(member).await {
                    outcome.crashes += 1;
                    outcome.lost_batches += lost as u64;
                }
            }
        }
        24..300 => cluster.restart(member).await,
        300..315 => {
            let all = cluster.all.clone();
            let side: BTreeSet<_> = all
                .iter()
                .copied()
                .filter(|_| cluster.rng.random())
                .collect();
            let one_way = cluster.rng.random_range(0..4) == 0;
            partition(&cluster.net, &side, &all, one_way);
        }
        315..400 => cluster.net.heal(),
        400..408 => cluster.net.set_conditions(Conditions {
            loss_ppm: 100_000,
            delay_us: 100..40_000,
            ..Conditions::FAIR
        }),
        408..430 => cluster.net.set_conditions(Conditions::FAIR),
        430..450 => {
            if let Some(group) = cluster.group(member).filter(Group::is_leader) {
                let to = pick(cluster);
                group.transfer_leader(to).await.unwrap();
            }
        }
        _ => {}
    }
}

/// Partitions `side` from the other members, optionally in one direction only.
fn partition(net: &Net, side: &BTreeSet<MemberId>, all: &BTreeSet<MemberId>, one_way: bool) {
    for inside in side {
        for outside in all.difference(side) {
            net.cut(*inside, *outside);
            if !one_way {
                net.cut(*outside, *inside);
            }
        }
    }
}

/// Proposes an entry on one member, with a timeout of two seconds.
async fn client(group: Group<SimRuntime>, entry: Vec<u8>, clients: Arc<Mutex<Clients>>) {
    let tried = SimRuntime::timeout(Duration::from_secs(2), group.propose(entry.clone())).await;
    let mut clients = clients.lock();
    match tried {
        Ok(Ok(proposed)) => clients.acknowledged.push((entry, proposed.position)),
        Ok(Err(
            ProposeError::NotLeader { .. } | ProposeError::Busy { .. } | ProposeError::ReadOnly,
        )) => {}
        Ok(Err(ProposeError::Uncertain { .. } | ProposeError::Stopped)) | Err(_) => {
            clients.uncertain += 1
        }
        Ok(Err(error @ ProposeError::TooLarge { .. })) => panic!("{error}"),
    }
}

/// Heals all faults, then waits until a new entry is committed and applied on all members.
async fn settle(cluster: &mut Cluster, clients: &Arc<Mutex<Clients>>) {
    cluster.net.heal();
    cluster.net.set_conditions(Conditions::FAIR);
    for member in cluster.all.clone() {
        cluster.restart(member).await;
    }
    let last = b"last".to_vec();
    let mut ordered = false;
    for _ in 0..SETTLE_ROUNDS {
        wait(cluster).await;
        if !ordered {
            let leader = cluster
                .all
                .iter()
                .find_map(|member| cluster.group(*member).filter(Group::is_ready_leader));
            if let Some(leader) = leader {
                client(leader, last.clone(), Arc::clone(clients)).await;
                ordered = clients
                    .lock()
                    .acknowledged
                    .iter()
                    .any(|(entry, _)| *entry == last);
            }
            continue;
        }
        if cluster
            .all
            .iter()
            .all(|member| cluster.applied(*member).contains(&last))
        {
            return;
        }
    }
    panic!("the group did not settle; ordered the last entry: {ordered}");
}

/// Checks that no acknowledged entry was lost or moved, and that all members have the same state.
/// The recorder has already checked for diverging histories.
fn check_invariants(cluster: &mut Cluster, clients: &Clients, seed: u64) {
    let history = cluster.history.lock();
    for (entry, at) in &clients.acknowledged {
        let found = history.seen.get(&at.index);
        assert_eq!(
            found,
            Some(&(at.term, Some(entry.clone()))),
            "seed {seed}: acknowledged entry lost at {at}"
        );
    }
    let whole: Vec<_> = history
        .seen
        .values()
        .filter_map(|(_, entry)| entry.clone())
        .collect();
    for member in &cluster.all {
        let applied = cluster.applied(*member);
        let up_to = applied.len();
        assert!(
            whole.starts_with(&applied),
            "seed {seed}: member {member} holds another state"
        );
        for (entry, _) in &clients.acknowledged {
            assert!(
                applied.contains(entry),
                "seed {seed}: member {member} lost {entry:?} among its {up_to}"
            );
        }
    }
}
