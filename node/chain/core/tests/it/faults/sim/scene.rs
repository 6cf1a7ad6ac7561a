//! Test fixture: a healthy simulated network for tests that inject one specific fault.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::finality::Evidence;
use mesh30k_ledger::operation::{Operation, ProveEquivocation};
use mesh30k_ledger::query;
use mesh30k_ledger::types::NodeId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;

use super::client::{Client, Closing, Logs};
use super::genesis::{account_of, key};
use super::seat::submit;
use super::world::{ACCOUNTS, World};
use super::{Plan, now_ms};

/// Duration of an attack, in virtual ms.
const ATTACK_MS: u64 = 4_000;

/// Four healthy validators and clients that make payments. The test injects any faults.
pub struct Scene {
    pub world: World,
    pub logs: Arc<Mutex<Logs>>,
    pub closing: Closing,
    pub leader: NodeId,
}

impl Scene {
    /// Starts the network and waits until it has a leader and a few final blocks.
    pub async fn new(seed: u64) -> Self {
        // Some attacks break Raft's ordering, so check only the guarantees that certificates give.
        Self::with(
            seed,
            Plan {
                lying_disks: true,
                ..Plan::HEALTHY
            },
        )
        .await
    }

    pub async fn with(seed: u64, plan: Plan) -> Self {
        Self::of(seed, World::start(seed, plan).await).await
    }

    pub async fn of(seed: u64, world: World) -> Self {
        let logs = Arc::new(Mutex::new(Logs::default()));
        let closing = Closing::default();
        for n in 0..ACCOUNTS {
            let client = Client::new(
                seed ^ n,
                n,
                world.common.clone(),
                Arc::clone(&logs),
                closing.clone(),
            );
            SimRuntime::spawn(client.run());
        }
        let mut scene = Self {
            world,
            logs,
            closing,
            leader: NodeId(0),
        };
        scene.wait_for(10_000, |scene| scene.top() >= 5).await;
        let leads = |node: &NodeId| {
            scene
                .world
                .common
                .process(*node)
                .is_some_and(|one| one.group.is_ready_leader())
        };
        scene.leader = scene.world.nodes().into_iter().find(leads).unwrap();
        scene
    }

    pub fn top(&self) -> u64 {
        self.world.common.truth.lock().top().0
    }

    /// Returns the current leader and its term.
    pub fn leads(&self) -> (NodeId, u64) {
        let processes = self
            .world
            .nodes()
            .into_iter()
            .filter_map(|node| self.world.common.process(node));
        let mut leading = processes.filter(|process| process.group.is_leader());
        leading
            .next()
            .map(|process| (process.me, process.group.term()))
            .unwrap()
    }

    /// Returns the number of leaders deposed by complaints.
    pub fn recalls(&self) -> usize {
        self.world.common.truth.lock().recalls.len()
    }

    pub async fn wait_for(&self, most_ms: u64, done: impl Fn(&Self) -> bool) {
        let since = now_ms();
        while !done(self) {
            assert!(
                now_ms() < since + most_ms,
                "not within {most_ms} ms: {}",
                self.told()
            );
            SimRuntime::sleep(Duration::from_millis(10)).await;
        }
    }

    pub async fn attack(&self) {
        SimRuntime::sleep(Duration::from_millis(ATTACK_MS)).await;
    }

    pub fn told(&self) -> String {
        let truth = self.world.common.truth.lock();
        truth
            .trace
            .iter()
            .map(|(at, line)| format!("{at:>7} ms  {line}\n"))
            .collect()
    }

    pub fn honest(&self) -> Vec<NodeId> {
        let liars = self.world.common.truth.lock().liars.clone();
        self.world
            .nodes()
            .into_iter()
            .filter(|node| !liars.contains(node))
            .collect()
    }

    /// Returns the validators named in the evidence that honest validators hold.
    pub fn named(&self) -> BTreeSet<NodeId> {
        let truth = self.world.common.truth.lock();
        let set = &truth.validators;
        let context = &truth.context;
        let honest = truth
            .evidence
            .iter()
            .filter(|(node, _)| !truth.liars.contains(node));
        let findings = honest.map(|(_, evidence)| {
            evidence
                .verify(set, context)
                .expect("reported evidence checks")
        });
        findings.flat_map(|finding| finding.culprits).collect()
    }

    pub fn has_evidence(&self, kind: impl Fn(&Evidence) -> bool) -> bool {
        self.world
            .common
            .truth
            .lock()
            .evidence
            .iter()
            .any(|(_, one)| kind(one))
    }

    /// Returns the jailed validators according to an honest validator's ledger.
    pub fn locked_out(&self) -> BTreeSet<NodeId> {
        let process = self
            .honest()
            .into_iter()
            .find_map(|node| self.world.common.process(node))
            .unwrap();
        let is_out = |node: &NodeId| {
            query::jail(&process.store, &account_of(&key("host", node.0)))
                .unwrap()
                .is_some()
        };
        self.world.nodes().into_iter().filter(is_out).collect()
    }

    /// Submits one piece of an honest validator's evidence to the ledger, as nodes do
    /// automatically.
    pub fn prove(&self) {
        let honest = self.honest();
        let truth = self.world.common.truth.lock();
        let held = truth
            .evidence
            .iter()
            .filter(|(node, _)| honest.contains(node));
        let (node, shown) = held
            .flat_map(|(node, one)| one.equivocations().into_iter().map(|one| (*node, one)))
            .next()
            .unwrap();
        drop(truth);
        let process = self.world.common.process(node).unwrap();
        submit(
            &self.world.common,
            &process,
            Operation::ProveEquivocation(ProveEquivocation(Box::new(shown))),
        );
    }

    /// Asserts that no invariant was violated and that no evidence names an honest validator.
    pub fn check(&self) {
        assert_eq!(
            self.world.common.truth.lock().violations,
            Vec::<String>::new(),
            "{}",
            self.told()
        );
        let honest: BTreeSet<NodeId> = self.honest().into_iter().collect();
        assert!(
            self.named().is_disjoint(&honest),
            "{:?} are named",
            self.named()
        );
    }

    pub fn halted(&self) -> Vec<NodeId> {
        self.world
            .common
            .truth
            .lock()
            .halts
            .keys()
            .copied()
            .collect()
    }

    /// Asserts that new blocks become final and that no node has halted.
    pub async fn goes_on(&self) {
        let before = self.top();
        self.wait_for(20_000, |scene| scene.top() >= before + 3)
            .await;
        assert_eq!(self.halted(), [], "{}", self.told());
    }
}

/// Returns the seeds 1 to `last` if the variable `ALL_SEEDS` is set, as `make test-all` does, and
/// otherwise only the first.
pub fn seeds_up_to(last: u64) -> RangeInclusive<u64> {
    match std::env::var_os("ALL_SEEDS") {
        Some(_) => 1..=last,
        None => 1..=1,
    }
}

pub fn each_seed<F: Future<Output = ()>>(act: impl Fn(u64) -> F) {
    with_seeds(seeds_up_to(4), act);
}

pub fn with_seeds<F: Future<Output = ()>>(seeds: RangeInclusive<u64>, act: impl Fn(u64) -> F) {
    for seed in seeds {
        SimRuntime::with_seed(seed).block_on(act(seed));
    }
}
