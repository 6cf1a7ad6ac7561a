//! Tests of connection plans and the topology: ordinary nodes, their hubs, and the limits that
//! apply to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_p2p::{
    Config, ConnectionPlan, Event, Lane, Multiaddr, PeerId, Topology, TransportKind,
    ValidationResult, through_any_relay,
};
use parking_lot::Mutex;

use crate::support::{Node, TIMEOUT, config, connect, eventually, start};

/// What all nodes of a test know about a peer.
#[derive(Clone, Debug, Default)]
struct Record {
    addresses: Vec<Multiaddr>,
    relays: Vec<PeerId>,
    is_ordinary: bool,
}

#[derive(Debug, Default)]
struct Ledger(Mutex<BTreeMap<PeerId, Record>>);

impl Topology for Ledger {
    fn addresses(&self, peer: &PeerId) -> Vec<Multiaddr> {
        self.record(peer).unwrap_or_default().addresses
    }

    fn relays_of(&self, peer: &PeerId) -> Vec<PeerId> {
        self.record(peer).unwrap_or_default().relays
    }

    fn is_ordinary(&self, peer: &PeerId) -> bool {
        self.record(peer).unwrap_or_default().is_ordinary
    }

    fn is_assigned(&self, peer: &PeerId) -> bool {
        self.record(peer).is_some()
    }
}

impl Ledger {
    fn record(&self, peer: &PeerId) -> Option<Record> {
        self.0.lock().get(peer).cloned()
    }

    async fn node(self: &Arc<Self>, n: u8, change: impl FnOnce(&mut Config)) -> Node {
        let mut config = config(n, TransportKind::Memory);
        config.topology = Arc::<Self>::clone(self);
        change(&mut config);
        let node = start(config).await;
        let record = Record {
            addresses: vec![node.address.clone()],
            ..Record::default()
        };
        self.0.lock().insert(node.id(), record);
        node
    }

    /// Makes a node ordinary, and waits until its hubs are connected.
    async fn assign(&self, node: &Node, hubs: &[&Node]) {
        self.0.lock().get_mut(&node.id()).unwrap().is_ordinary = true;
        let kept: BTreeSet<PeerId> = hubs.iter().map(|hub| hub.id()).collect();
        let relays = kept.clone();
        node.control.set_plan(ConnectionPlan {
            kept,
            relays,
            is_ordinary: true,
            leaves_bootstrap: true,
            is_relay: false,
        });
        for hub in hubs {
            eventually("the hub is connected", || {
                node.control.is_connected(&hub.id())
            })
            .await;
        }
    }
}

fn sweeps_often(config: &mut Config) {
    config.timing.idle_edge = Duration::from_millis(100);
}

async fn closes_as_idle(node: &mut Node, other: PeerId) {
    node.until(|event| matches!(event, Event::PeerIdle { peer } if peer == other).then_some(()))
        .await;
}

#[tokio::test]
async fn ordinary_node_leaves_bootstrap_node_but_keeps_hubs_and_open_requests() {
    let ledger = Arc::new(Ledger::default());
    let bootstrap = ledger.node(1, |_| {}).await;
    let hub = ledger.node(2, |_| {}).await;
    let worker = ledger.node(3, |_| {}).await;
    let mut node = ledger
        .node(4, |config| {
            sweeps_often(config);
            config.bootstrap = vec![bootstrap.full_address()];
        })
        .await;
    node.up(bootstrap.id()).await;
    let mut inbox = worker.control.accept(Lane::TASK).unwrap();
    let control = node.control.clone();
    let to = worker.id();
    let request =
        tokio::spawn(async move { control.request(to, Lane::TASK, Bytes::new(), TIMEOUT).await });
    let inbound = inbox.recv().await.unwrap();

    ledger.assign(&node, &[&hub]).await;
    closes_as_idle(&mut node, bootstrap.id()).await;
    // This connection is newer than the request, so its end shows that the request has outlasted
    // the idle time.
    node.control.connect(bootstrap.id()).unwrap();
    closes_as_idle(&mut node, bootstrap.id()).await;
    inbound.reply.unwrap().send(Bytes::from_static(b"done"));
    assert_eq!(request.await.unwrap().unwrap(), "done");
    closes_as_idle(&mut node, to).await;
    assert_eq!(
        node.control
            .peers()
            .iter()
            .map(|info| info.peer)
            .collect::<Vec<_>>(),
        [hub.id()]
    );
    assert_eq!(node.control.counters().node.idle_closed, 3);

    node.control.set_plan(ConnectionPlan {
        is_ordinary: true,
        ..ConnectionPlan::default()
    });
    node.up(bootstrap.id()).await;
}

#[tokio::test]
async fn assigned_peers_do_not_count_towards_limits() {
    let ledger = Arc::new(Ledger::default());
    let mut hub = ledger
        .node(1, |config| {
            (config.limits.inbound_max, config.limits.connections_max) = (1, 1)
        })
        .await;
    let mut nodes = Vec::new();
    for n in 2..10 {
        let mut node = if n == 5 {
            Node::new(n, TransportKind::Memory).await
        } else {
            ledger.node(n, |_| {}).await
        };
        connect(&mut node, &mut hub).await;
        nodes.push(node);
    }
    let unassigned = Node::new(10, TransportKind::Memory).await;
    let _ = unassigned.control.dial(hub.full_address()).await;
    eventually("the second unassigned peer is refused", || {
        hub.control.counters().node.inbound_failures == 1
    })
    .await;
    assert!(hub.control.dial(unassigned.full_address()).await.is_err());
    assert_eq!(hub.control.peers().len(), nodes.len());
}

#[tokio::test]
async fn hub_pushes_gossip_to_more_nodes_than_its_mesh_holds() {
    let ledger = Arc::new(Ledger::default());
    // Without heartbeats there is no IHAVE gossip, so only pushed messages arrive.
    let quiet = |config: &mut Config| config.timing.gossip_heartbeat = 10 * TIMEOUT;
    let mut hub = ledger.node(1, quiet).await;
    hub.control.subscribe("freeze").await.unwrap();
    let mut nodes = Vec::new();
    for n in 2..14 {
        let node = ledger.node(n, quiet).await;
        node.control.subscribe("freeze").await.unwrap();
        ledger.assign(&node, &[&hub]).await;
        nodes.push(node);
    }
    // A node's subscription reaches the hub before its message does. The last message therefore
    // reaches all others.
    for (n, node) in (0_u8..).zip(&nodes) {
        while node
            .control
            .publish_checked("freeze", Bytes::from(vec![n]))
            .await
            .is_err()
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let token = hub
            .until(|event| {
                if let Event::Gossip { token, .. } = event {
                    Some(token)
                } else {
                    None
                }
            })
            .await;
        hub.control
            .validate(token, ValidationResult::Accept)
            .unwrap();
    }
    for node in &mut nodes[..11] {
        node.until(|event| {
            matches!(event, Event::Gossip { data, .. } if data[..] == [11]).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn unreachable_node_is_dialled_through_its_own_hub() {
    let ledger = Arc::new(Ledger::default());
    let hub = ledger.node(1, |_| {}).await;
    let hidden = ledger.node(2, |_| {}).await;
    let caller = ledger.node(3, |_| {}).await;
    let record = Record {
        addresses: vec![through_any_relay()],
        relays: vec![hub.id()],
        is_ordinary: true,
    };
    ledger.0.lock().insert(hidden.id(), record);
    hidden.control.listen_at_relays(true).unwrap();
    ledger.assign(&hidden, &[&hub]).await;
    // The hub learns its role after the node has connected.
    hub.control.set_plan(ConnectionPlan {
        is_relay: true,
        ..ConnectionPlan::default()
    });
    eventually("it has a reservation", || {
        hidden.control.is_listening_at_relay()
    })
    .await;
    caller.control.connect(hidden.id()).unwrap();
    eventually("they meet", || {
        caller
            .control
            .peer(&hidden.id())
            .is_some_and(|info| info.is_relayed())
    })
    .await;
}
