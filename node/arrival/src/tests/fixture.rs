use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mesh30k_api::events::PlanRequest;
use mesh30k_api::harness::ReleaseRow;
use mesh30k_arrival_core::event::{ArrivalParams, Event, EventKind, SignedEvent, Strategy};
use mesh30k_emulator::{Replay, ReplayEmulator, ReplayedEnvironment};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::features::topology::{
    AgentRange, AgentRecord, ClusterRecord, NodeRecord, SectorRecord, Service,
};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, Capabilities, ChainId, ClusterId, Hash, NodeId, SectorId,
};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::health::HealthView;
use mesh30k_membership_core::lead::{Lease, LeaseError, LeaseTable, Tenure};
use mesh30k_membership_core::sli::EventOutcome;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::roster::{Roster, RosterNode, SharedRoster};
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::{Envelope, MAX_BODY_BYTES};
use parking_lot::Mutex;

use super::super::wire::Message;
use super::super::*;
use super::until::holds_within;

pub(super) const NODES: u64 = 3;
/// A node that hosts no agents and is not a voter of any sector.
const OUTSIDER: u64 = NODES + 1;
pub(super) const PER_NODE: u32 = 20;
pub(super) const AGENTS: u64 = NODES * PER_NODE as u64;
const CLASSES: [AgentClass; 4] = [AgentClass::A, AgentClass::A, AgentClass::B, AgentClass::C];

pub(super) fn context() -> ChainContext {
    ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::of(b"genesis"),
    }
}

pub(super) fn operator() -> SecretKey {
    SecretKey::from_seed([42; 32])
}

pub(super) fn host_key(node: u64) -> SecretKey {
    SecretKey::from_seed([u8::try_from(node).unwrap(); 32])
}

/// Spreads each of the three clusters over all three nodes, so that every cluster lead has remote
/// hosts.
pub(super) fn cluster_of(agent: u64) -> ClusterId {
    match agent % 3 {
        0 => ClusterId {
            sector: SectorId(0),
            index: 0,
        },
        1 => ClusterId {
            sector: SectorId(0),
            index: 1,
        },
        _ => ClusterId {
            sector: SectorId(1),
            index: 0,
        },
    }
}

/// A static mesh view. Nodes 2, 3 and 1 lead clusters 0-0, 0-1 and 1-0. Nodes 1 and 2 coordinate
/// sectors 0 and 1.
pub(super) struct FixedView(LeaseTable, Peers);

impl FixedView {
    fn new(peers: Peers) -> Self {
        let mut table = LeaseTable::new();
        for (agent, lead, index) in [(3, 2, 1), (1, 3, 2), (2, 1, 3)] {
            let lease = Lease {
                cluster: cluster_of(agent),
                lead: NodeId(lead),
                deputy: None,
                from: TimeUs(0),
                until: TimeUs::MAX,
                fencing: FencingToken::new(1, index),
            };
            table.follow(lease).unwrap();
        }
        Self(table, peers)
    }
}

impl MeshView for FixedView {
    fn coordinator(&self, sector: SectorId) -> Option<NodeId> {
        Some(NodeId(u64::from(sector.0) + 1))
    }

    fn count_event(&self, _: SectorId, _: EventOutcome, _: TimeUs) {}

    fn log_calibration_lock(&self, _: u32, _: &[AgentId]) {}

    fn lead(&self, cluster: ClusterId, now: TimeUs) -> Option<(NodeId, Tenure)> {
        self.0.holder(cluster, now)
    }

    fn led_by(&self, node: NodeId, now: TimeUs) -> BTreeMap<ClusterId, Tenure> {
        self.0.held_by(node, now).collect()
    }

    fn is_gone(&self, _: SectorId, host: NodeId, _: TimeUs) -> bool {
        !self.1.lock().contains_key(&host)
    }

    fn health(&self) -> Arc<HealthView> {
        Arc::default()
    }

    fn check_lead(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
        now: TimeUs,
    ) -> Result<(), LeaseError> {
        self.0.check(cluster, node, tenure, now)
    }
}

fn node_record(node: u64) -> NodeRecord {
    let key = host_key(node).public();
    NodeRecord {
        id: NodeId(node),
        transport_key: vec![u8::try_from(node).unwrap(); 32],
        account: KeyPolicy::single(key).account(),
        host_key: key,
        store_id: Hash::ZERO,
        addresses: Vec::new(),
        region: "US".parse().unwrap(),
        renewable_ppm: 0,
        sector: None,
        voter_seats: 0,
        agents: vec![AgentRange {
            first: AgentId((node - 1) * u64::from(PER_NODE) + 1),
            count: PER_NODE,
        }],
        service: Service::default(),
    }
}

pub(super) fn roster() -> Roster {
    let mut roster = Roster::default();
    for node in 1..=NODES {
        roster.nodes.insert(
            NodeId(node),
            RosterNode {
                record: node_record(node),
                peer: PeerId::random(),
            },
        );
    }
    let record = NodeRecord {
        agents: Vec::new(),
        ..node_record(OUTSIDER)
    };
    roster.nodes.insert(
        NodeId(OUTSIDER),
        RosterNode {
            record,
            peer: PeerId::random(),
        },
    );
    for agent in 1..=AGENTS {
        let cluster = cluster_of(agent);
        let record = AgentRecord {
            id: AgentId(agent),
            key: PublicKey([0; 32]),
            class: CLASSES[usize::try_from(agent).unwrap() % CLASSES.len()],
            capabilities: Capabilities::SENSE.union(Capabilities::ACTUATE),
            node: NodeId((agent - 1) / u64::from(PER_NODE) + 1),
            cluster,
        };
        roster.agents.insert(record.id, record);
        let mut agents = roster
            .clusters
            .remove(&cluster)
            .map(|known| known.agents)
            .unwrap_or_default();
        agents.push(AgentId(agent));
        roster.clusters.insert(
            cluster,
            ClusterRecord {
                id: cluster,
                agents,
                away: 0,
            },
        );
        roster
            .sectors
            .entry(cluster.sector)
            .or_insert_with(|| SectorRecord {
                id: cluster.sector,
                agents: 0,
                away: 0,
                clusters: 0,
                first_open: 0,
                nodes: Vec::new(),
                voters: (1..=NODES).map(NodeId).collect(),
                replaced: 0,
                generation: 0,
            });
    }
    roster
}

type Peers = Arc<Mutex<BTreeMap<NodeId, ArrivalHandle>>>;

struct DirectLink {
    me: NodeId,
    peers: Peers,
    sent_down: Arc<AtomicU64>,
}

impl Link for DirectLink {
    fn send(&self, to: NodeId, frame: Bytes) -> bool {
        if let Ok(envelope) = Envelope::decode(&frame)
            && let Ok(Message::Down { .. }) = decode(&envelope.body, MAX_BODY_BYTES)
        {
            self.sent_down.fetch_add(1, Ordering::Relaxed);
        }
        let peer = self.peers.lock().get(&to).cloned();
        peer.inspect(|peer| peer.deliver(self.me, wall_us(), frame))
            .is_some()
    }
}

/// A test mesh of three nodes.
pub(super) struct Trio {
    pub(super) nodes: Vec<ArrivalHandle>,
    pub(super) rules: Arc<Mutex<Rules>>,
    peers: Peers,
    roster: SharedRoster,
    sent_down: Arc<AtomicU64>,
    metrics: Vec<Metrics>,
}

impl Drop for Trio {
    fn drop(&mut self) {
        self.nodes.iter().for_each(ArrivalHandle::stop);
        self.peers.lock().clear();
    }
}

fn replay() -> Arc<Replay> {
    static REPLAY: OnceLock<Arc<Replay>> = OnceLock::new();
    REPLAY
        .get_or_init(|| Arc::new(Replay::embedded().unwrap()))
        .clone()
}

impl Trio {
    pub(super) fn start() -> Self {
        let peers = Peers::default();
        let shared = SharedRoster::default();
        shared.store(roster());
        let rules = Arc::new(Mutex::new(Rules {
            operators: vec![operator().public()],
            params: ArrivalParams::from_ledger(990_000, 0),
            canaries: [].into(),
            anchor: NodeId(1),
        }));
        let metrics = (1..=NODES).map(|_| Metrics::new().unwrap()).collect();
        let mut trio = Self {
            nodes: Vec::new(),
            rules,
            peers,
            roster: shared,
            sent_down: Arc::default(),
            metrics,
        };
        trio.nodes = (1..)
            .zip(&trio.metrics)
            .map(|(node, metrics)| trio.start_node(node, metrics.clone()))
            .collect();
        trio
    }

    /// Starts a fourth node that hosts no agents and is not a voter of any sector.
    pub(super) fn outsider(&self) -> ArrivalHandle {
        self.start_node(OUTSIDER, Metrics::new().unwrap())
    }

    fn start_node(&self, node: u64, metrics: Metrics) -> ArrivalHandle {
        let me = NodeId(node);
        let read = self.rules.clone();
        let handle = start(ArrivalParts {
            me,
            context: context(),
            key: Arc::new(move || Arc::new(host_key(node))),
            roster: self.roster.clone(),
            view: Arc::new(FixedView::new(self.peers.clone())),
            link: Box::new(DirectLink {
                me,
                peers: self.peers.clone(),
                sent_down: self.sent_down.clone(),
            }),
            clock: ArrivalClock::new(|wall_us| Now {
                wall_us,
                mesh: TimeUs(wall_us),
                corrected_us: 0,
                bound_us: Some(0),
            }),
            rules: Arc::new(move || Ok(read.lock().clone())),
            environment: Some(Arc::new(ReplayEmulator::new(
                ReplayedEnvironment::new(5, replay()),
                [0; 6],
            ))),
            harness: Harness::enabled(),
            metrics,
        });
        let handle = handle.unwrap();
        self.peers.lock().insert(me, handle.clone());
        handle
    }

    /// Waits until every node reports that nearly all links are measured.
    pub(super) async fn warm(&self) {
        if holds_within(Duration::from_secs(60), || {
            self.nodes
                .iter()
                .all(|node| node.warm_up().is_warm(980_000))
        })
        .await
        {
            return;
        }
        let warm: Vec<_> = self.nodes.iter().map(ArrivalHandle::warm_up).collect();
        let counters: Vec<_> = self.nodes.iter().map(ArrivalHandle::counters).collect();
        panic!("not warm after a minute: {warm:?} {counters:?}");
    }

    pub(super) async fn plan(&self) -> mesh30k_api::events::PlanAnswer {
        self.nodes[0]
            .plan(&PlanRequest::default(), crate::Directory::default())
            .await
            .unwrap()
    }

    /// Returns the number of messages sent down the event tree between nodes.
    pub(super) fn sent_down(&self) -> u64 {
        self.sent_down.load(Ordering::Relaxed)
    }

    /// Returns a node's metrics in text format.
    pub(super) fn metrics(&self, node: u64) -> String {
        self.metrics[usize::try_from(node).unwrap() - 1]
            .encode(None)
            .unwrap()
    }

    /// Returns the earliest release for each enrolled agent, across all nodes. On a busy machine,
    /// an agent and its standby may both release.
    pub(super) fn releases(&self, event: mesh30k_arrival_core::event::EventId) -> Vec<ReleaseRow> {
        let mut rows: Vec<ReleaseRow> = self
            .nodes
            .iter()
            .flat_map(|node| node.releases(event).unwrap())
            .collect();
        rows.sort_by_key(|row| (row.agent, row.error_us));
        rows.dedup_by_key(|row| row.agent);
        rows
    }

    /// Simulates a crash: stops the node's thread and disconnects it.
    pub(super) fn kill(&self, node: u64) {
        self.nodes[usize::try_from(node).unwrap() - 1].stop();
        self.peers.lock().remove(&NodeId(node));
    }
}

pub(super) fn unsigned(
    kind: EventKind,
    strategy: Strategy,
    target_us: i64,
    payload: &[u8],
) -> Event {
    let nonce = Hash::of(&[target_us.to_le_bytes().as_slice(), payload].concat());
    kind.event(
        strategy,
        TimeUs(target_us),
        payload.to_vec(),
        nonce.as_bytes(),
    )
}

pub(super) fn signed(
    kind: EventKind,
    strategy: Strategy,
    target_us: i64,
    payload: &[u8],
) -> SignedEvent {
    unsigned(kind, strategy, target_us, payload).sign(&context(), &operator())
}
