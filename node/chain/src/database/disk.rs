//! Disk space monitor. Checks free space every two seconds and switches writers to read-only mode
//! when it runs low.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::disk::{DiskHandle, DiskReading, DiskState, DiskWatch};
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{clock, shared_tick};
use tokio_util::sync::CancellationToken;

use crate::base_services::BaseServices;
use crate::role::ConsensusRole;

/// Polling interval. It is short, so a node cannot use up its reserved disk space between two
/// checks.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The disk monitor and the components that it notifies.
struct DiskTask {
    disk: DiskHandle,
    role: ConsensusRole,
    /// Initialised when the node first joins a Raft group.
    groups: Arc<ProcessGroups>,
    metrics: Metrics,
    stop: CancellationToken,
}

/// Reads the free and total space of the file system that contains `path`.
pub fn read(path: &Path) -> io::Result<DiskReading> {
    let stats = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize);
    Ok(DiskReading {
        free_bytes: bytes(stats.f_bavail),
        total_bytes: bytes(stats.f_blocks),
    })
}

/// Starts the disk space monitor.
pub fn watch(base: &BaseServices, disk: DiskHandle, metrics: &Metrics, stop: &CancellationToken) {
    let role = base.ledger.role().clone();
    let groups = Arc::clone(&base.groups);
    let task = DiskTask {
        disk,
        role,
        groups,
        metrics: metrics.clone(),
        stop: stop.clone(),
    };
    spawn_restarted("disk", task, |task| Box::pin(run(task)));
}

/// Runs the disk monitor until the node stops.
async fn run(task: &DiskTask) {
    let mut watch = DiskWatch::new(task.disk.limits(), task.disk.seen().0);
    let mut timer = shared_tick::interval(POLL_INTERVAL);
    loop {
        task.check_disk(&mut watch).await;
        tokio::select! {
            _ = timer.tick() => {}
            () = task.stop.cancelled() => return,
        }
    }
}

impl DiskTask {
    async fn check_disk(&self, watch: &mut DiskWatch) {
        // Read the previous mode from the shared handle, not from `watch`, because another
        // component may have checked the disk first.
        let was_read_only = self.disk.is_read_only();
        match read(self.disk.path()) {
            Ok(reading) => {
                let should_warn = watch.observe(TimeMs(clock::wall_ms()), reading);
                self.disk.show(watch.state(), reading);
                self.metrics
                    .disk_free_bytes
                    .set(i64::try_from(reading.free_bytes).unwrap_or(i64::MAX));
                if should_warn {
                    tracing::warn!("{}", self.disk.sentence());
                }
            }
            // Keep the previous state: a failed check says nothing about free space.
            Err(error) => {
                tracing::warn!(%error, path = %self.disk.path().display(), "cannot read free disk space")
            }
        }

        let is_read_only = watch.state() == DiskState::ReadOnly;
        self.metrics.disk_read_only.set(i64::from(is_read_only));
        if is_read_only || was_read_only {
            self.set_writers_read_only(is_read_only).await;
        }
    }

    /// Propagates read-only mode to the ledger and the Raft groups.
    ///
    /// This runs on every check while the disk is full, because new groups may have started. This
    /// node may also have been re-elected leader if there was no other candidate.
    async fn set_writers_read_only(&self, is_read_only: bool) {
        self.role.set_read_only(is_read_only);
        let Some(groups) = self.groups.made() else {
            return;
        };
        groups.set_read_only(is_read_only);
        if is_read_only {
            groups.step_down_all().await;
        }
    }
}
