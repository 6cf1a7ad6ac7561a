//! Simulated fsync latency. It is shared by the Raft simulation and the chain simulation in
//! `node/chain/core/tests/it/faults`.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::storage::{KvStore, MemDisk, Table};
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::net::now_ms;

/// The slowest fsync that consensus must tolerate.
pub const SLOWEST_FSYNC: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct DiskLatency {
    /// Time that each fsync takes, in addition to a few random milliseconds.
    pub fsync: Duration,
    /// No fsync starts before this time.
    pub stalled_until_ms: u64,
}

/// Runs one fsync after another, as the real flusher thread does, until the disk crashes.
pub async fn flusher(
    disk: MemDisk,
    store: Arc<dyn KvStore>,
    latency: Arc<Mutex<DiskLatency>>,
    seed: u64,
) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    while store.get(Table::Misc, b"").is_ok() {
        SimRuntime::sleep(Duration::from_micros(rng.random_range(200..4_000))).await;
        let pending = disk.pending();
        if pending == 0 || latency.lock().stalled_until_ms > now_ms() {
            continue;
        }

        wait_for_fsync(&latency).await;
        if store.get(Table::Misc, b"").is_ok() {
            disk.flush_first(pending);
        }
    }
}

pub async fn wait_for_fsync(latency: &Mutex<DiskLatency>) {
    let fsync = latency.lock().fsync;
    if !fsync.is_zero() {
        SimRuntime::sleep(fsync).await;
    }
}
