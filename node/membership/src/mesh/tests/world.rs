//! Test nodes and a test ledger. Transactions execute immediately, and all nodes share one state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mesh30k_chain::{FinalBlockTip, SubmitError};
use mesh30k_consensus::group::{GroupId, StoreId};
use mesh30k_consensus::raft::{Group, GroupSet, GroupSetConfig, accept_any_peer};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::{Zip215, check, execute};
use mesh30k_ledger::features::topology::{AgentRegistration, NodeRegistration, SectorDigests};
use mesh30k_ledger::finality::{Header, Validator, ValidatorSet};
use mesh30k_ledger::genesis::{Genesis, GenesisAccount, GenesisNode, GenesisPools};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{AttestSector, Operation, RegisterHost};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::parameters::Parameters;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::{MemoryState, StateError};
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, ChainId, Epoch, Hash, NodeId, PERIOD_MS, Region, Round,
    SectorId, TimeMs, TxId, Uftns, period_of,
};
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_p2p::{Config, Control, Event, Events, TransportKind, keypair_from_seed, spawn};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_runtime::hubs::Hub;
use mesh30k_runtime::raft::{self, RaftRuntime, RaftTransport};
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{access, lanes, supervise};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::until::until;
use crate::mesh::{AgentReports, MeshHandle, MeshParts, MeshService};
use crate::mesh_ledger::{MeshLedger, SafetyState};

/// Number of agents per host.
pub(super) const AGENTS_EACH: usize = 3;

impl AgentReports for Mutex<Vec<AgentReport>> {
    fn reports(&self) -> Vec<AgentReport> {
        self.lock().clone()
    }
}

fn key(seed: u64) -> SecretKey {
    SecretKey::from_seed(Hash::of(&seed.to_le_bytes()).0)
}

fn account_of(key: &SecretKey) -> AccountId {
    KeyPolicy::single(key.public()).account()
}

fn operator() -> SecretKey {
    key(1_000)
}

fn second_operator() -> SecretKey {
    key(1_001)
}

fn transport_seed(node: u64) -> [u8; 32] {
    key(2_000 + node).to_seed()
}

/// A ledger that executes each transaction in its own block.
pub(super) struct TestLedger {
    state: Mutex<MemoryState>,
    context: ChainContext,
    validators: ValidatorSet,
    recorded: Mutex<BTreeSet<TxId>>,
    finals: watch::Sender<FinalBlockTip>,
}

impl TestLedger {
    fn read<T>(&self, read: impl FnOnce(&MemoryState) -> T) -> T {
        read(&self.state.lock())
    }

    fn execute(&self, transactions: Vec<SignedTransaction>) {
        self.execute_at(wall_ms(), transactions);
    }

    fn execute_at(&self, time_ms: u64, transactions: Vec<SignedTransaction>) {
        let mut state = self.state.lock();
        let tip = query::tip(&*state).unwrap();
        let header = Header {
            chain: self.context.chain,
            epoch: Epoch(0),
            round: Round(0),
            height: tip.height.next(),
            parent: tip.block,
            tx_root: Hash::ZERO,
            parent_state_root: tip.state_root,
            next_validators_hash: self.validators.hash(),
            time: TimeMs(time_ms.max(tip.time.0 + 1)),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        let block = Block::sign(header, transactions, &self.context, &key(3_001));
        let execution = execute(&*state, &block).unwrap();
        assert!(
            execution
                .outcomes
                .iter()
                .all(|outcome| outcome.is_executed()),
            "{:?}",
            execution.outcomes
        );
        self.recorded.lock().extend(&execution.transactions);
        state.apply(execution.changes);
        drop(state);
        let tip = self.read(|state| query::tip(state).unwrap());
        self.finals.send_replace(FinalBlockTip {
            height: tip.height,
            time: tip.time,
            block: tip.block,
        });
    }
}

impl MeshLedger for TestLedger {
    fn follows_mesh_time(&self) -> bool {
        false
    }
    fn context(&self) -> ChainContext {
        self.context
    }
    fn finals(&self) -> watch::Receiver<FinalBlockTip> {
        self.finals.subscribe()
    }
    fn operators(&self) -> Result<Operators, StateError> {
        self.read(|state| query::operators(state))
    }
    fn safety_state(&self) -> Result<SafetyState, StateError> {
        self.read(|state| SafetyState::read(state))
    }
    fn save_commands(&self, _: &[SignedTransaction]) -> Result<(), StateError> {
        Ok(())
    }
    fn saved_commands(&self) -> Result<Vec<SignedTransaction>, StateError> {
        Ok(Vec::new())
    }
    fn validators(&self) -> Result<Vec<NodeId>, StateError> {
        Ok(vec![NodeId(1)])
    }
    fn leader(&self) -> Option<NodeId> {
        Some(NodeId(1))
    }
    fn submit(&self, _now: TimeMs, signed: SignedTransaction) -> Result<TxId, SubmitError> {
        let id = signed.id();
        if !self.recorded.lock().contains(&id) {
            self.execute(vec![signed]);
        }
        Ok(id)
    }
}

/// A test network: a ledger with registered nodes that have not started yet.
pub(super) struct World {
    ledger: Arc<TestLedger>,
    nodes: u64,
    /// Whether the nodes use the networking of a private mesh.
    pub(super) is_membership_closed: bool,
}

impl World {
    /// Creates nodes 1 to `nodes`. Nodes 1 to `hosts` register agents, all in sector 0.
    pub(super) fn new(nodes: u64, hosts: u64) -> Self {
        Self::of(genesis(nodes), nodes, hosts)
    }

    /// Creates one node, on a network whose two operators must both sign.
    pub(super) fn with_two_operators() -> Self {
        let mut genesis = genesis(1);
        genesis.operators.keys.push(second_operator().public());
        genesis.operators.keys.sort();
        genesis.operators.threshold = 2;
        Self::of(genesis, 1, 1)
    }

    fn of(genesis: Genesis, nodes: u64, hosts: u64) -> Self {
        // Register at genesis time. A node counts as present on its registration day, so a recent
        // registration would override the voters' absence reports.
        let came_ms = genesis.time.0;
        let mut state = MemoryState::new();
        state.apply(genesis.initial_changes().unwrap());
        let ledger = Arc::new(TestLedger {
            state: Mutex::new(state),
            context: genesis.context(),
            validators: genesis.validators,
            recorded: Mutex::default(),
            finals: watch::Sender::new(FinalBlockTip::default()),
        });
        let world = Self {
            ledger,
            nodes,
            is_membership_closed: false,
        };
        for host in 1..=hosts {
            let agents = (0..AGENTS_EACH as u64).map(|agent| AgentRegistration {
                key: key(10_000 + 100 * host + agent).public(),
                class: AgentClass::A,
                capabilities: Capabilities::COMPUTE,
            });
            let op = Operation::RegisterHost(RegisterHost {
                node: None,
                agents: agents.collect(),
            });
            let signed = world.transaction(&key(host), op, 0).sign(&[&key(host)]);
            world.ledger.execute_at(came_ms, vec![signed]);
        }
        world
    }

    fn transaction(&self, from: &SecretKey, op: Operation, nonce: u64) -> Transaction {
        Transaction::new(
            &self.ledger.context,
            op.sender(account_of(from)),
            nonce,
            TimeMs(u64::MAX),
            Uftns::ftns(1),
            op,
        )
    }

    /// Executes a transaction in its own block.
    pub(super) fn record(&self, signed: SignedTransaction) {
        self.ledger.execute(vec![signed]);
    }

    /// Runs `work` while every read of the ledger hangs.
    pub(super) fn with_hanging_disk<T>(&self, work: impl FnOnce() -> T) -> T {
        self.ledger.read(|_| work())
    }

    /// Signs `op` with the operator's account.
    pub(super) fn signed(&self, op: Operation, nonce: u64) -> SignedTransaction {
        self.transaction(&operator(), op, nonce)
            .sign(&[&operator()])
    }

    /// Returns an order with the first operator's signature, with the second's, and with both.
    pub(super) fn order(&self, op: Operation, valid_until: TimeMs) -> [SignedTransaction; 3] {
        let order = Transaction {
            valid_until,
            ..self.transaction(&operator(), op, 0)
        };
        [
            order.clone().sign(&[&operator()]),
            order.clone().sign(&[&second_operator()]),
            order.sign(&[&operator(), &second_operator()]),
        ]
    }

    /// Returns whether a block at the time `now` would accept a transaction.
    pub(super) fn check(&self, signed: &SignedTransaction, now: TimeMs) -> Result<(), Rejection> {
        self.ledger
            .read(|state| check(state, now, signed, &Zip215).unwrap())
    }

    /// Signs `op` with the account of a node that is not an operator.
    pub(super) fn signed_by_non_operator(&self, op: Operation) -> SignedTransaction {
        self.transaction(&key(1), op, 1).sign(&[&key(1)])
    }

    /// Makes `voters` attest that node `away` was absent yesterday, and updates every node's
    /// roster.
    pub(super) fn say_away(&self, voters: &[u64], away: NodeId, nodes: &[TestNode]) {
        let heads = SectorDigests {
            registry_root: Hash::ZERO,
            conflicts_head: Hash::ZERO,
        };
        // Keep all attestations within one day, even if the test runs across midnight.
        let today = period_of(TimeMs(wall_ms()));
        let period = today - 1;
        let at_ms = wall_ms().min((today + 1) * PERIOD_MS - 1_000);
        for voter in voters {
            let op = Operation::AttestSector(AttestSector {
                sector: SectorId(0),
                period,
                heads,
                away: [away].into(),
            });
            let signed = self.transaction(&key(*voter), op, 1).sign(&[&key(*voter)]);
            self.ledger.execute_at(at_ms, vec![signed]);
        }
        for node in nodes {
            node.roster
                .store(self.ledger.read(|state| Roster::read(state).unwrap()));
        }
    }

    /// Starts every node and connects them in a full mesh.
    pub(super) async fn start(&self) -> Vec<TestNode> {
        let mut nodes: Vec<TestNode> = Vec::new();
        for number in 1..=self.nodes {
            let node = TestNode::start(number, &self.ledger, self.is_membership_closed);
            until("the node listens", Duration::from_secs(5), || {
                !node.control.listen_addresses().is_empty()
            })
            .await;
            let mine = node.control.listen_addresses();
            for other in &nodes {
                for address in &mine {
                    other.control.dial(address.clone()).await.unwrap();
                }
            }
            nodes.push(node);
        }
        nodes
    }
}

fn genesis(nodes: u64) -> Genesis {
    let registration = |node: u64| NodeRegistration {
        transport_key: SecretKey::from_seed(transport_seed(node))
            .public()
            .0
            .to_vec(),
        host_key: key(node).public(),
        store_id: Hash::of(&node.to_be_bytes()),
        addresses: vec![],
        region: Region::new(*b"KE").unwrap(),
        is_volunteer: true,
    };
    let account = |key: &SecretKey| GenesisAccount {
        policy: KeyPolicy::single(key.public()),
        balance: Uftns::ftns(1_000),
        // With one validator, only attested volunteers become voters.
        region: Some(Region::new(*b"KE").unwrap()),
    };
    Genesis {
        chain: ChainId::new("test").unwrap(),
        time: TimeMs(wall_ms() - 3 * PERIOD_MS),
        validators: ValidatorSet(vec![Validator {
            node: NodeId(1),
            key: key(3_001).public(),
            account: account_of(&key(1)),
        }]),
        nodes: (1..=nodes)
            .map(|n| GenesisNode {
                account: account_of(&key(n)),
                registration: registration(n),
                renewable_ppm: 0,
            })
            .collect(),
        accounts: (1..=nodes)
            .map(|n| account(&key(n)))
            .chain([account(&operator())])
            .collect(),
        operators: Operators {
            threshold: 1,
            keys: vec![operator().public()],
        },
        parameters: Parameters::default(),
        regions: Regions {
            intensities_mg_per_kwh: [(Region::new(*b"KE").unwrap(), 70_000)].into(),
            default_intensity_mg_per_kwh: 480_000,
            ..Regions::default()
        },
        pools: GenesisPools::default(),
        roles: Vec::new(),
        founder: None,
        constitution: Default::default(),
    }
}

#[test]
fn reads_genesis_with_bom_and_crlf() {
    let genesis = genesis(1);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        file.path(),
        format!("\u{feff}{}\r\n", serde_json::to_string(&genesis).unwrap()),
    )
    .unwrap();
    let mut config = mesh30k_home::config::Layers::new().finish().unwrap();
    config.network.genesis = file.path().to_owned();
    assert_eq!(config.genesis().unwrap().hash(), genesis.hash());
}

/// One running node.
pub(super) struct TestNode {
    control: Control,
    disk: MemDisk,
    groups: GroupSet<RaftRuntime>,
    roster: SharedRoster,
    mesh: Arc<MeshService>,
    events: JoinHandle<()>,
    /// What the node reports about its agents.
    pub(super) reports: Arc<Mutex<Vec<AgentReport>>>,
    is_left_behind: Arc<AtomicBool>,
}

impl TestNode {
    fn start(number: u64, ledger: &Arc<TestLedger>, is_membership_closed: bool) -> Self {
        let me = NodeId(number);
        let mut config = Config::new(
            "test",
            keypair_from_seed(transport_seed(number)).unwrap(),
            number,
        );
        config.transport = TransportKind::Memory;
        config.is_membership_closed = is_membership_closed;
        config.listen = vec!["/memory/0".parse().unwrap()];
        let roster = SharedRoster::default();
        roster.store(ledger.read(|state| Roster::read(state).unwrap()));
        config.classifier = roster.classifier();
        let (control, events) = spawn(config).unwrap();
        let disk = MemDisk::new(FlushMode::Immediate);
        let groups = GroupSet::new(GroupSetConfig {
            me: number,
            store_id: StoreId([u8::try_from(number).unwrap(); 8]),
            store: Arc::new(disk.open()),
            transport: Arc::new(RaftTransport::new(control.clone(), roster.clone())),
            check: accept_any_peer(),
        });
        for (lane, rule) in [
            (lanes::RAFT, access::RAFT),
            (lanes::RAFT_APPEND, access::RAFT_APPEND),
        ] {
            let inbox = control.accept(lane).unwrap();
            supervise::spawn(
                "raft-lane",
                raft::serve(inbox, rule, groups.clone(), roster.clone()),
            );
        }
        let reports = roster
            .load()
            .hosted_by(me)
            .map(|agent| AgentReport::unmeasured(agent.id))
            .collect();
        let reports = Arc::new(Mutex::new(reports));
        let is_left_behind = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_left_behind);
        let mesh = MeshService::start(MeshParts {
            me,
            key: key(number).into(),
            control: control.clone(),
            roster: roster.clone(),
            groups: groups.clone(),
            ledger: Arc::<TestLedger>::clone(ledger),
            reports: Arc::<Mutex<_>>::clone(&reports),
            sli_store: crate::sectors::SliStore::default(),
            is_left_behind: Arc::new(move || told.load(Ordering::Relaxed)),
            metrics: Metrics::new().unwrap(),
        });
        let mesh = Arc::new(mesh.unwrap());
        let events = supervise::spawn("gossip", deliver(events, Arc::clone(&mesh)));
        Self {
            control,
            disk,
            groups,
            roster,
            mesh,
            events,
            reports,
            is_left_behind,
        }
    }

    /// Does the work of the hub service: makes this node ordinary with `hubs`, or not ordinary if
    /// there are none.
    pub(super) fn set_hubs(&self, hubs: &[u64]) {
        let hub = |id: &u64| Hub {
            node: NodeId(*id),
            peer: self.roster.load().peer_of(NodeId(*id)).unwrap(),
        };
        self.roster
            .hubs()
            .set(!hubs.is_empty(), hubs.iter().map(hub).collect());
    }

    pub(super) fn leave_behind(&self) {
        self.is_left_behind.store(true, Ordering::Relaxed);
    }

    pub(super) fn handle(&self) -> &MeshHandle {
        self.mesh.handle()
    }

    /// Sets whether all writes to this node's disk fail.
    pub(super) fn fill_disk(&self, is_full: bool) {
        self.disk.fill(is_full);
    }

    /// Returns this node's member of the sector's Raft group.
    pub(super) fn group(&self) -> Group<RaftRuntime> {
        self.groups.get(GroupId::sector(0, 0, 0)).unwrap()
    }

    /// Returns the voters of the sector's Raft group, if this node is one of them.
    pub(super) fn voters(&self) -> BTreeSet<u64> {
        self.groups
            .get(GroupId::sector(0, 0, 0))
            .map(|group| group.voters())
            .unwrap_or_default()
    }

    /// Stops the node abruptly, without notifying its peers.
    pub(super) async fn crash(self) {
        self.mesh.abort();
        self.events.abort();
        self.control.shutdown().await;
        self.groups.end_all().await;
    }
}

async fn deliver(mut events: Events, mesh: Arc<MeshService>) {
    while let Some(event) = events.recv().await {
        match event {
            Event::Gossip {
                topic,
                from,
                data,
                token,
            } => {
                assert!(mesh.on_gossip(&topic, from, &data, token), "{topic}")
            }
            Event::PeerDown { peer } => mesh.on_peer_down(&peer),
            _ => {}
        }
    }
}
