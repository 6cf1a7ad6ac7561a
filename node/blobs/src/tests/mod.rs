//! Tests with real nodes on loopback TCP.

mod access;
mod delta;
mod packs;
mod purchase;
mod replication;
mod storage;
mod transfer;

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::{NodeRecord, Service, TopologyChanges};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AccountId, ChainId, Hash, NodeId};
use mesh30k_p2p::{Config, Control, Events, keypair_from_seed};
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{Request as _, call};
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_runtime::supervise::spawn;
use mesh30k_runtime::telemetry::{BlobMetrics, Metrics};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use tempfile::TempDir;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::store::{Store, encoded_bytes};
use crate::wire::{
    BlobRequest, Data, Find, Purchase, Read, ReplicaOrder, ReplicaStatus, SaleStatus,
};
use crate::{BlobError, BlobLease, BlobParts, Blobs, PinSettings, Ticket};

const MIB: usize = 1 << 20;
/// Long enough that a slow machine does not look like a fault.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Nine registered nodes, of which a test starts those that it needs.
struct Mesh {
    dir: TempDir,
    roster: SharedRoster,
    running: BTreeMap<u8, (Control, Events)>,
}

struct Node {
    id: NodeId,
    blobs: Blobs,
    metrics: BlobMetrics,
    dir: PathBuf,
    _stop: DropGuard,
}

fn id(number: u8) -> NodeId {
    NodeId(number.into())
}

fn record(number: u8) -> NodeRecord {
    NodeRecord {
        id: id(number),
        transport_key: keypair_from_seed([number; 32])
            .unwrap()
            .public()
            .try_into_ed25519()
            .unwrap()
            .to_bytes()
            .into(),
        account: AccountId([number; 20]),
        host_key: SecretKey::from_seed([number; 32]).public(),
        store_id: Hash::ZERO,
        addresses: Vec::new(),
        region: "US".parse().unwrap(),
        renewable_ppm: 0,
        sector: None,
        voter_seats: 0,
        agents: Vec::new(),
        service: Service {
            days: 0,
            seen: 0,
            away_since: None,
            is_reachable: true,
            is_volunteer: false,
        },
    }
}

impl Mesh {
    fn new() -> Self {
        let roster = SharedRoster::default();
        let nodes = (1..10).map(record).collect();
        roster.store(Roster::default().with(&TopologyChanges {
            nodes,
            ..TopologyChanges::default()
        }));
        Self {
            dir: tempfile::tempdir().unwrap(),
            roster,
            running: BTreeMap::new(),
        }
    }

    /// Starts a node's network, replacing an earlier one, and gives it the other nodes' addresses.
    async fn connect(&mut self, number: u8, change: impl FnOnce(&mut Config)) -> Control {
        self.kill(number).await;
        let mut config = Config::new(
            "test",
            keypair_from_seed([number; 32]).unwrap(),
            number.into(),
        );
        config.wanted_peers = 0;
        config.classifier = self.roster.classifier();
        config.listen = vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()];
        change(&mut config);
        let is_listening = !config.listen.is_empty();
        let (control, events) = mesh30k_p2p::spawn(config).unwrap();
        eventually(|| !is_listening || !control.listen_addresses().is_empty()).await;
        for (other, _) in self.running.values() {
            for (from, to) in [(other, &control), (&control, other)] {
                let address = to
                    .listen_addresses()
                    .pop()
                    .unwrap_or_else(mesh30k_p2p::through_any_relay);
                from.add_address(to.local_peer_id(), address).unwrap();
            }
        }
        self.running.insert(number, (control.clone(), events));
        control
    }

    async fn kill(&mut self, number: u8) {
        if let Some((control, _)) = self.running.remove(&number) {
            control.shutdown().await;
        }
    }

    fn serve(&self, number: u8, control: Control, change: impl FnOnce(&mut BlobParts)) -> Node {
        let metrics = Metrics::new().unwrap().blobs;
        let stop = CancellationToken::new();
        let dir = self.dir.path().join(number.to_string());
        let key = Arc::new(SecretKey::from_seed([number; 32]));
        let mut parts = BlobParts {
            me: id(number),
            context: ChainContext {
                chain: ChainId::new("test").unwrap(),
                genesis: Hash::ZERO,
            },
            key: Arc::new(move || Arc::clone(&key)),
            control,
            roster: self.roster.clone(),
            delivery_node: Arc::new(|_, _| None),
            must_refuse: Arc::new(|_| false),
            dir: dir.clone(),
            quota_bytes: 1 << 32,
            is_quota_soft: false,
            replica_bytes: 0,
            disk_reserve_bytes: 0,
            repair_interval: Duration::from_millis(50),
            stall_timeout: TIMEOUT,
            metrics: metrics.clone(),
            stop: stop.clone(),
        };
        change(&mut parts);
        Node {
            id: id(number),
            blobs: Blobs::start(parts).unwrap(),
            metrics,
            dir,
            _stop: stop.drop_guard(),
        }
    }

    async fn start_with(&mut self, number: u8, change: impl FnOnce(&mut BlobParts)) -> Node {
        let control = self.connect(number, |_| {}).await;
        self.serve(number, control, change)
    }

    async fn start(&mut self, number: u8) -> Node {
        self.start_with(number, |_| {}).await
    }

    /// Starts a node that answers with `respond`, or never if that returns `None`.
    async fn fake(
        &mut self,
        number: u8,
        mut respond: impl FnMut(BlobRequest) -> Option<Bytes> + Send + 'static,
    ) {
        let mut inbox = self
            .connect(number, |_| {})
            .await
            .accept(lanes::BLOB)
            .unwrap();
        spawn("fake", async move {
            while let Some(inbound) = inbox.recv().await {
                match respond(borsh::from_slice(&inbound.body).unwrap()) {
                    Some(response) => inbound.reply.unwrap().send(response),
                    None => std::mem::forget(inbound.reply),
                }
            }
        });
    }
}

impl Node {
    fn put(&self, bytes: &[u8]) -> BlobRef {
        self.blobs.put(self.id, bytes).unwrap().blob()
    }

    fn put_tree(&self, files: &[Vec<u8>]) -> BlobRef {
        let entries = files
            .iter()
            .enumerate()
            .map(|(name, bytes)| (format!("d/{name}"), TreeEntry::File(self.put(bytes))));
        self.put(&Tree::new(entries.collect()).unwrap().to_bytes())
    }

    fn ticket(&self, grantee: &Self, blob: BlobRef) -> Ticket {
        self.blobs.ticket(grantee.id, &[], &[blob], TIMEOUT)
    }

    async fn fetch(&self, owner: &Self, blob: BlobRef) -> Result<BlobLease, BlobError> {
        self.blobs.fetch(&owner.ticket(self, blob), blob, &[]).await
    }

    /// Pins a listing as a directory, and anything else as a file.
    fn pin(&self, blob: BlobRef, mut settings: PinSettings) {
        settings.is_directory = self.blobs.tree(self.id, &blob).is_ok();
        self.blobs.pin(&blob.hash.to_string(), settings).unwrap();
    }
}

/// Returns pseudo-random bytes.
fn content(seed: u64, size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

/// Hashes a leased file, independently of the store.
fn on_disk(lease: &BlobLease) -> BlobRef {
    BlobRef::of(&std::fs::read(lease.path()).unwrap())
}

/// Returns the proof and the content of a range.
fn encode_range(store: &Store, lease: &BlobLease, range: Range<u64>) -> Vec<u8> {
    let mut encoded = vec![0; encoded_bytes(lease.blob().size, &range)];
    store.encode(lease, &range, true, &mut encoded).unwrap();
    encoded
}

/// Flips a bit as a failing disk would, without changing the modification time.
fn flip_bit(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    let modified = file.metadata().unwrap().modified().unwrap();
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    file.set_modified(modified).unwrap();
}

async fn eventually(mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait)
        .await
        .expect("the condition never held");
}

/// The HTTP server and the task service move these futures between threads. This function only has
/// to compile.
#[expect(dead_code, reason = "a compile-time check")]
fn futures_are_send(blobs: Blobs, ticket: Ticket, blob: BlobRef) -> impl Future + Send {
    async move {
        let body = futures::stream::empty::<std::io::Result<bytes::Bytes>>();
        let _ = blobs.upload(body).await;
        let _ = blobs.prepare_upload(Vec::new()).await;
        let _ = blobs.fetch_shared_tree(&ticket, blob, &[]).await;
        let _ = blobs.obtain("", None).await;
        (
            blobs.fetch_tree(&ticket, blob, &[]).await,
            blobs.remove("").await,
        )
    }
}
