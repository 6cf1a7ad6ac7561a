//! A read-through cache of the live output of runs on other nodes, so that each byte crosses the
//! network once.
//!
//! What one client has read, later clients read from the disk. The download of the result then
//! verifies the same bytes, and fetches only the rest. A spool that cannot be written only costs
//! traffic.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_blobs::LocalCopy;
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::order::{INLINE_BYTES_MAX, RunId};
use mesh30k_tasks_core::record::TaskRecord;
use mesh30k_tasks_wire::LogOffsetsRequest;
use mesh30k_types::output::LogStream;

use crate::requester::shared_task::SharedTask;
use crate::requester::storage::spool::Spool;
use crate::requester::task::Task;
use crate::services::blocking;

impl Task {
    /// Returns up to `bytes_max` of a run's stream from `offset`, if this node has them.
    pub(crate) async fn read_spooled(
        &self,
        run: (NodeId, RunId),
        stream: LogStream,
        offset: u64,
        bytes_max: usize,
    ) -> Option<Vec<u8>> {
        let spool = select(self.0.task.log_spools.lock().get(&run)?, stream);
        let read = spool.read(offset, bytes_max).await;
        read.inspect_err(|error| tracing::debug!(%error, "cannot read spooled output"))
            .ok()
            .filter(|bytes| !bytes.is_empty())
    }

    /// Keeps the `bytes` that a run's host has sent from `offset` of a stream.
    pub(crate) async fn spool(
        &self,
        run: (NodeId, RunId),
        stream: LogStream,
        offset: u64,
        bytes: &[u8],
    ) {
        if !bytes.is_empty()
            && let Some(spool) = self.spool_of(run, stream)
            && let Err(error) = spool.write(offset, Bytes::copy_from_slice(bytes)).await
        {
            tracing::debug!(rate_limited = true, %error, "cannot spool live output");
        }
    }

    fn spool_of(&self, run: (NodeId, RunId), stream: LogStream) -> Option<Arc<Spool>> {
        let SharedTask { context, task } = &self.0;
        let resources = task.submission().spec.program.resources()?;
        let mut spools = task.log_spools.lock();
        if !is_in_progress(&task.record(), run) {
            return None;
        }
        let create = |()| Spool::new(&context.services.blobs, resources.output_bytes);
        let pair = spools.entry(run).or_insert_with(|| [(); 2].map(create));
        Some(select(pair, stream))
    }
}

impl SharedTask {
    /// Deletes the spools of the runs that have ended.
    pub(in crate::requester) fn prune_log_spools(&self) {
        let mut spools = self.task.log_spools.lock();
        let record = self.task.record();
        let ended = Vec::from_iter(spools.extract_if(.., |run, _| !is_in_progress(&record, *run)));
        if !ended.is_empty() {
            // Deleting a large file takes a while.
            mesh30k_runtime::supervise::spawn("log-spools", blocking(move || drop(ended)));
        }
    }

    /// Removes the spools of a run that has delivered, and returns them as copies of parts of its
    /// output archive.
    pub(in crate::requester) async fn take_log_spools(
        &self,
        host: NodeId,
        run: RunId,
    ) -> Vec<LocalCopy> {
        let spools = self.task.log_spools.lock().get(&(host, run)).cloned();
        // A few bytes are not worth a round trip.
        let is_large = |spool: &Arc<Spool>| spool.stored_bytes() > INLINE_BYTES_MAX;
        let Some(spools) = spools.filter(|spools| spools.iter().any(is_large)) else {
            return Vec::new();
        };

        // The bytes that were on their way when the run ended arrive meanwhile.
        let offsets = self.context.call(host, LogOffsetsRequest(run)).await;
        self.task.log_spools.lock().remove(&(host, run));
        blocking(move || {
            let offsets = offsets
                .inspect_err(|error| tracing::debug!(?error, "cannot reuse the spooled output"));
            let located = spools.iter().zip(offsets.into_iter().flatten());
            located
                .filter_map(|(spool, offset)| {
                    // A stream without output has no file.
                    let file = File::open(spool.path()).ok()?;
                    Some(LocalCopy { file, offset })
                })
                .collect()
        })
        .await
    }
}

fn select([stdout, stderr]: &[Arc<Spool>; 2], stream: LogStream) -> Arc<Spool> {
    Arc::clone(match stream {
        LogStream::Stdout => stdout,
        LogStream::Stderr => stderr,
    })
}

fn is_in_progress(record: &TaskRecord, (host, id): (NodeId, RunId)) -> bool {
    let mut runs = record.runs_of(id.part).iter();
    record.ended().is_none() && runs.any(|run| run.on.host == host && run.id == id)
}
