//! The simulated hosts, their processes, and fault injection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain_core::{SignatureCache, SignedRestart, StoredBlock};
use mesh30k_consensus::finality::Mistake;
use mesh30k_consensus::finality::sign_file::MemorySignFile;
use mesh30k_consensus::group::StoreId;
use mesh30k_consensus::raft::{Durability, GroupSet, GroupSetConfig, Retention, accept_any_peer};
use mesh30k_consensus::storage::{FlushMode, KvStore, MemDisk, ScanLimit, Table};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::NodeId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::clock::Clock;
use super::disk::{DiskLatency, flusher};
use super::malice::Attack;
use super::net::Net;
use super::observer::{Feed, Follower, OBSERVER};
use super::oracle::Oracle;
use super::plant::InjectedBug;
use super::process::{Machine, Process};
use super::sign_file::SimFile;
use super::{Plan, now_ms};

pub const ACCOUNTS: u64 = 6;
/// Short log retention, so that a validator needs a snapshot after an outage.
const RETENTION: Retention = Retention {
    snapshot_every: 40,
    keep: 10,
    purge_batch: 5,
};

/// Maximum clock error, in ms.
const HOUR_MS: i64 = 3_600_000;

/// State shared by all simulated nodes.
#[derive(Clone)]
pub struct Common {
    pub genesis: Arc<Genesis>,
    /// The number of hosts. Their ids start at 1.
    hosts: u64,
    pub net: Net,
    pub truth: Arc<Mutex<Oracle>>,
    /// One signature cache for all nodes, to speed up the simulation.
    pub signatures: Arc<SignatureCache>,
    pub mistake: Option<Mistake>,
    pub retention: Retention,
    /// Maps each Byzantine validator to its behaviour.
    pub malice: Arc<Mutex<BTreeMap<NodeId, Attack>>>,
    /// The restart command for the observer, which applies it without being stopped.
    pub order: Arc<Mutex<Option<SignedRestart>>>,
    pub(super) processes: Arc<Mutex<BTreeMap<NodeId, Process>>>,
    feed: Feed,
}

impl Common {
    pub fn process(&self, node: NodeId) -> Option<Process> {
        self.processes
            .lock()
            .get(&node)
            .filter(|process| process.is_up())
            .cloned()
    }

    /// Returns all hosts except `me`.
    pub fn others(&self, me: NodeId) -> Vec<NodeId> {
        (1..=self.hosts)
            .map(NodeId)
            .filter(|node| *node != me)
            .collect()
    }

    /// Makes a validator Byzantine from now on.
    pub fn corrupt(&self, node: NodeId, malice: Attack) {
        self.malice.lock().insert(node, malice);
        let mut truth = self.truth.lock();
        truth.liars.insert(node);
        truth.tell(format!("{node} turns malicious: {malice:?}"));
    }

    /// Returns whether this validator knows that it has lost its seat.
    pub fn has_left(&self, node: NodeId) -> bool {
        self.processes
            .lock()
            .get(&node)
            .is_some_and(Process::has_left)
    }

    pub fn is_decayed(&self, node: NodeId) -> bool {
        self.truth.lock().decayed.contains(&node)
    }

    pub fn attack_of(&self, node: NodeId) -> Option<Attack> {
        self.malice.lock().get(&node).copied()
    }

    pub fn announce(&self, from: NodeId, stored: &StoredBlock) {
        let block = stored.block.clone();
        let certificate = stored.certificate.clone();
        let feed = Arc::clone(&self.feed);
        self.net.send(from.0, OBSERVER.0, move || {
            feed.lock()
                .push_back((from, block.clone(), certificate.clone()));
        });
    }
}

pub(super) struct Host {
    pub(super) disk: MemDisk,
    pub(super) ink: MemorySignFile,
    clock: Clock,
    incarnation: u64,
    disk_latency: Arc<Mutex<DiskLatency>>,
    /// Whether the disk is corrupted. Such a node may fail to start or return wrong data.
    decayed: bool,
    pub(super) refuses: bool,
}

pub struct World {
    pub common: Common,
    pub plan: Plan,
    pub rng: ChaCha8Rng,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    /// Peak number of clocks that were an hour fast at the same time.
    pub most_fast: usize,
    pub faults: BTreeMap<&'static str, u64>,
}

impl World {
    pub async fn start(seed: u64, plan: Plan) -> Self {
        Self::of(
            seed,
            plan,
            super::genesis::genesis(plan.validators(), ACCOUNTS),
            plan.validators(),
        )
        .await
    }

    /// Starts `hosts` hosts, which need not be validators in the genesis.
    pub async fn of(seed: u64, plan: Plan, genesis: Genesis, hosts: u64) -> Self {
        let honest = !plan.lying_disks;
        let truth = Oracle::new(genesis.context(), genesis.validators.clone(), honest);
        let common = Common {
            net: Net::new(seed ^ 0x6e65_7400),
            truth: Arc::new(Mutex::new(truth)),
            signatures: Arc::default(),
            mistake: plan.plant.and_then(InjectedBug::mistake),
            retention: RETENTION,
            malice: Arc::default(),
            order: Arc::default(),
            processes: Arc::default(),
            feed: Feed::default(),
            genesis: Arc::new(genesis),
            hosts,
        };
        let host = || Host {
            disk: MemDisk::new(FlushMode::Manual),
            ink: MemorySignFile::new(),
            clock: Clock::default(),
            incarnation: 0,
            disk_latency: Arc::default(),
            decayed: false,
            refuses: false,
        };
        let hosts = common
            .others(NodeId(0))
            .into_iter()
            .map(|node| (node, host()))
            .collect();
        let rng = ChaCha8Rng::seed_from_u64(seed);
        let mut world = Self {
            common,
            plan,
            rng,
            hosts,
            most_fast: 0,
            faults: BTreeMap::new(),
        };
        for node in world.nodes() {
            world.restart(node).await;
        }
        SimRuntime::spawn(
            Follower::new(world.common.clone(), Arc::clone(&world.common.feed)).run(),
        );
        world
    }

    pub fn nodes(&self) -> Vec<NodeId> {
        self.hosts.keys().copied().collect()
    }

    /// Returns the validators that still have a seat and an intact disk.
    pub fn sound(&self) -> Vec<NodeId> {
        let sound = self
            .hosts
            .iter()
            .filter(|(node, host)| !host.decayed && !self.common.has_left(**node));
        sound.map(|(node, _)| *node).collect()
    }

    pub fn tell(&self, line: impl Into<String>) {
        self.common.truth.lock().tell(line);
    }

    pub(super) fn count(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }

    pub async fn restart(&mut self, me: NodeId) {
        let seed = self.rng.random();
        let Some(host) = self.hosts.get_mut(&me) else {
            return;
        };
        if self.common.process(me).is_some() || host.refuses {
            return;
        }
        host.incarnation += 1;
        let kv: Arc<dyn KvStore> = Arc::new(host.disk.open());
        SimRuntime::spawn(flusher(
            host.disk.clone(),
            Arc::clone(&kv),
            Arc::clone(&host.disk_latency),
            seed,
        ));
        let set = GroupSet::new(GroupSetConfig {
            me: me.0,
            store_id: StoreId([u8::try_from(me.0).unwrap(); 8]),
            store: Arc::clone(&kv),
            transport: self.common.net.port(me.0),
            check: accept_any_peer(),
        });
        let ink = match self.plan.plant {
            Some(InjectedBug::VoteWithoutSignLog) => SimFile::Forgetful,
            _ => SimFile::Kept(host.ink.clone()),
        };
        let durability = match self.plan.plant {
            Some(InjectedBug::AcknowledgeBeforeSync) => Durability::Unsynced,
            _ => Durability::Synced,
        };
        let clock = host.clock.clone();
        let disk_latency = Arc::clone(&host.disk_latency);
        let machine = Machine {
            me,
            kv,
            ink,
            clock,
            set: set.clone(),
            disk_latency,
            durability,
            timing: self.plan.timing,
        };
        match Process::start(machine, self.common.clone()).await {
            Ok(process) => {
                self.common.net.connect(me.0, host.incarnation, set);
                self.common.processes.lock().insert(me, process);
                self.common.truth.lock().tell(format!("{me} starts"));
            }
            Err(reason) => {
                // Only disk corruption may prevent a start. In production, an operator would have
                // to repair such a node.
                let mut truth = self.common.truth.lock();
                truth.tell(format!("{me} refuses to start: {reason}"));
                if !host.decayed && truth.honest_disks {
                    truth.breach(format!("a healthy node starts: {me} failed with {reason}"));
                }
                host.refuses = true;
                host.decayed = true;
            }
        }
    }

    /// Crashes a process. The disk keeps all synced writes and a random part of the rest.
    ///
    /// Does nothing to a validator that has lost its seat. Such a node only serves stored data,
    /// which these tests do not cover.
    pub async fn crash(&mut self, me: NodeId) {
        if self.common.has_left(me) {
            return;
        }
        let process = self.common.processes.lock().remove(&me);
        let Some(process) = process else { return };
        process
            .ended
            .store(true, std::sync::atomic::Ordering::Relaxed);
        self.common.net.disconnect(me.0);
        let Some(host) = self.hosts.get_mut(&me) else {
            return;
        };
        host.disk.fill(false);
        let keep = self.rng.random_range(0..=host.disk.unsynced_bytes());
        let report = host.disk.crash(keep);
        host.ink.lose_unsynced();
        self.tell(format!(
            "{me} crashes: {} batches lost, {} kept",
            report.lost_batches, report.kept_batches
        ));
        self.count("crash");
        process.set.end_all().await;
    }

    /// Cleans up the processes that exited on their own, for example after a storage failure.
    pub async fn sweep(&mut self) {
        for node in self.nodes() {
            let ended = self
                .common
                .processes
                .lock()
                .get(&node)
                .is_some_and(|process| !process.is_up());
            if ended {
                self.tell(format!("{node} exited"));
                let over = self
                    .common
                    .processes
                    .lock()
                    .get(&node)
                    .is_some_and(Process::is_epoch_over);
                // A new process takes over for the next epoch, usually without losing unsynced
                // writes.
                if over && self.rng.random_range(0..4) > 0 {
                    self.hosts[&node].disk.flush();
                }
                self.crash(node).await;
            }
        }
    }

    pub(super) fn pick(&mut self) -> NodeId {
        let nodes: Vec<NodeId> = self
            .nodes()
            .into_iter()
            .filter(|node| !self.common.has_left(*node))
            .collect();
        nodes[self.rng.random_range(0..nodes.len())]
    }

    /// Picks the target of a fault. A third of the faults aim at the leader, because a fault of a
    /// follower causes no election.
    fn pick_target(&mut self) -> NodeId {
        let leader = self.nodes().into_iter().find(|node| {
            let process = self.common.process(*node);
            process.is_some_and(|process| process.group.is_leader())
        });

        match leader {
            Some(leader) if !self.common.has_left(leader) && self.rng.random_ratio(1, 3) => leader,
            _ => self.pick(),
        }
    }

    /// Injects or repairs at most one random fault.
    pub async fn inject_fault(&mut self) {
        let node = self.pick_target();
        match self.rng.random_range(0..1_000) {
            0..25 => self.crash(node).await,
            // A power cut on all hosts.
            25..30 => {
                for node in self.nodes() {
                    self.crash(node).await;
                }
            }
            30..200 => {
                let any_node = self.pick();
                self.restart(any_node).await;
            }
            200..230 => self.cut_something(node),
            230..310 => self.common.net.heal(),
            310..330 => self.bad_weather(),
            330..370 => self.common.net.set_conditions(super::net::Conditions::FAIR),
            370..380 => self.pause(node),
            380..400 => self.jump_clock(node),
            400..420 => self.disk_fault(node).await,
            420..425 => self.decay(node).await,
            425..440 => self.move_leadership(node).await,
            _ => {}
        }
    }

    fn cut_something(&mut self, node: NodeId) {
        let kind = self.rng.random_range(0..3);
        let nodes = self.nodes();
        let mut inside = vec![node];
        if self.rng.random() {
            inside.push(self.pick());
        }
        self.count("partition");
        self.tell(format!(
            "a partition cuts {inside:?} from the rest ({})",
            ["both ways", "one way", "one pair"][kind]
        ));
        for a in &inside {
            for b in nodes.iter().filter(|b| !inside.contains(b)) {
                self.common.net.cut(a.0, b.0);
                if kind == 0 {
                    self.common.net.cut(b.0, a.0);
                }
                if kind == 2 {
                    return;
                }
            }
        }
    }

    fn bad_weather(&mut self) {
        let most = [40_000, 400_000, 2_000_000][self.rng.random_range(0..3)];
        let weather = super::net::Conditions {
            loss_ppm: self.rng.random_range(0..200_000),
            repeat_ppm: self.rng.random_range(0..200_000),
            delay_us: 100..most,
            ..super::net::Conditions::FAIR
        };
        self.count("weather");
        self.tell(format!(
            "the network loses, repeats and delays: {weather:?}"
        ));
        self.common.net.set_conditions(weather);
    }

    fn pause(&mut self, node: NodeId) {
        let ms = self.rng.random_range(500..6_000);
        self.count("pause");
        self.tell(format!("{node} is paused for {ms} ms"));
        self.common.net.freeze(node.0, now_ms() + ms);
    }

    fn jump_clock(&mut self, node: NodeId) {
        let error = match self.rng.random_range(0..6) {
            0 => -HOUR_MS,
            1 => -self.rng.random_range(1..60_000),
            2 => self.rng.random_range(1..4_000),
            3 if self.plan.hour_ahead => HOUR_MS,
            _ => 0,
        };
        self.count("clock");
        self.tell(format!("the clock of {node} is off by {error} ms"));
        self.hosts[&node].clock.set_error_ms(error);
        let fast = self
            .hosts
            .values()
            .filter(|host| host.clock.error_ms() >= HOUR_MS)
            .count();
        self.most_fast = self.most_fast.max(fast);
    }

    async fn disk_fault(&mut self, node: NodeId) {
        let kind = self.rng.random_range(0..3);
        match kind {
            0 => {
                let ms = self.rng.random_range(100..5_000);
                self.count("stall");
                self.stall(node, ms);
            }
            1 => {
                self.count("full disk");
                self.tell(format!("the disk of {node} is full"));
                self.hosts[&node].disk.fill(true);
                SimRuntime::sleep(Duration::from_millis(self.rng.random_range(5..50))).await;
                self.crash(node).await;
                self.hosts[&node].disk.fill(false);
            }
            _ => {
                self.count("fsync error");
                self.tell(format!("an fsync of {node} fails"));
                self.hosts[&node].disk.fail_flush();
                self.crash(node).await;
            }
        }
    }

    /// Flips one bit on one disk. This happens at most once per run, because the chain tolerates
    /// only one permanent failure. An attacker counts as that failure.
    async fn decay(&mut self, node: NodeId) {
        if self.plan.lying_disks
            || self.plan.intrusion.is_some()
            || self.hosts.values().any(|host| host.decayed)
        {
            return;
        }
        self.crash(node).await;
        let Some(host) = self.hosts.get_mut(&node) else {
            return;
        };
        let table = [Table::RaftLog, Table::RaftMeta, Table::State, Table::Blocks]
            [self.rng.random_range(0..4)];
        let keys = host
            .disk
            .open()
            .scan(table, &[], None, ScanLimit::entries(usize::MAX))
            .unwrap_or_default();
        if keys.is_empty() {
            return;
        }
        let (key, value) = &keys[self.rng.random_range(0..keys.len())];
        if value.is_empty() {
            return;
        }
        let bit = self.rng.random_range(0..value.len() * 8);
        host.decayed = host.disk.flip_bit(table, key, bit);
        self.common.truth.lock().decayed.insert(node);
        self.count("bit flip");
        self.tell(format!("a bit flips in table {} of {node}", table.name()));
    }

    async fn move_leadership(&mut self, node: NodeId) {
        let to = self.pick();
        if let Some(process) = self
            .common
            .process(node)
            .filter(|process| process.group.is_leader())
        {
            process.group.transfer_leader(to.0).await.ok();
        }
    }

    /// Sets whether a disk is full. All writes to a full disk fail.
    pub fn fill(&self, node: NodeId, full: bool) {
        self.hosts[&node].disk.fill(full);
        self.tell(format!(
            "the disk of {node} {}",
            if full { "is full" } else { "has room" }
        ));
    }

    /// Stalls a disk for `ms` milliseconds.
    pub fn stall(&self, node: NodeId, ms: u64) {
        self.tell(format!("the disk of {node} stalls for {ms} ms"));
        self.hosts[&node].disk_latency.lock().stalled_until_ms = now_ms() + ms;
    }

    /// Sets the time that each fsync of a disk takes.
    pub fn slow_down(&self, node: NodeId, fsync: Duration) {
        self.hosts[&node].disk_latency.lock().fsync = fsync;
    }

    /// Sets whether all disks acknowledge fsync without persisting the data.
    pub fn lie(&self, lies: bool) {
        for host in self.hosts.values() {
            host.disk.lie_about_syncs(lies);
        }
    }

    /// Simulates an idle hour by advancing all clocks. Nothing else in the simulation reads the
    /// time of day.
    pub fn pass_an_hour(&mut self) {
        self.tell("an hour passes");
        self.count("hour");
        for host in self.hosts.values() {
            host.clock.set_error_ms(HOUR_MS);
        }
    }

    /// Removes all faults and restarts stopped validators.
    pub async fn heal(&mut self) {
        self.tell("all faults are removed");
        self.common.net.heal();
        self.common.net.set_conditions(super::net::Conditions::FAIR);
        for host in self.hosts.values() {
            host.clock.set_error_ms(0);
            host.disk.fill(false);
            *host.disk_latency.lock() = DiskLatency::default();
        }
        self.sweep().await;
        for node in self.nodes() {
            self.restart(node).await;
        }
    }
}
