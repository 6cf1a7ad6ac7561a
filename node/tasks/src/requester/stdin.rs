//! A task's stdin that arrives while its part is running.
//!
//! ```text
//! client --one request--> spool file ==one tunnel for each attempt==> host --pipe--> job
//! ```
//!
//! Every attempt reads the spool from its first byte, so a part can run again on another host. Only
//! the proper end of the client's request ends the input. The spool then becomes the part's stored
//! stdin, which survives a restart and serves a retry. If the request breaks off, the task is
//! stopped, and its job never sees end-of-file.

use std::fmt::Display;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use mesh30k_blobs::{BlobError, BlobLease};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::Event;
use mesh30k_types::failure::Failure;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::timeout;

use super::error::TaskError;
use super::shared_task::SharedTask;
use super::storage::spool::Spool;
use super::submission::uploads::{UploadError, UploadMeter};
use super::task::Task;
use crate::services::blocking;

/// The task fails unless its client begins to send within this time.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The spool stops growing this far ahead of the job (backpressure). With the pieces that are
/// queued or being written, the node has then read at most 16 MiB more than the job.
const WINDOW_BYTES: u64 = 12 << 20;
/// Maximum size of one read for a host.
const READ_BYTES_MAX: usize = 512 << 10;
/// Maximum number of pieces of the request that share one write, and the size of each.
const PIECES_MAX: usize = 64;
const PIECE_BYTES_MAX: usize = 16 << 10;
const DISCONNECTED: &str = "the command that was sending it has ended, or lost its connection";

/// The state of a streamed stdin.
pub(crate) struct StdinStream {
    spool: Arc<Spool>,
    /// It also counts as changed whenever the spool grows.
    phase: watch::Sender<Phase>,
    /// How far the furthest attempt has read.
    read_bytes: watch::Sender<u64>,
    /// Locked while the input is being received or stored.
    stored: Mutex<Option<BlobLease>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Awaited,
    /// A request has begun, or it is too late for one.
    Claimed,
    Complete,
}

impl StdinStream {
    /// Returns `true` to the first caller.
    fn claim(&self) -> bool {
        self.phase.send_if_modified(|phase| {
            let is_first = *phase == Phase::Awaited;
            if is_first {
                *phase = Phase::Claimed;
            }
            is_first
        })
    }

    /// Spools `body`. Clients send pieces of a few kilobytes, so those that arrive during one write
    /// share the next.
    async fn fill<E: Display>(
        &self,
        mut body: impl Stream<Item = Result<Bytes, E>> + Unpin,
        meter: &mut UploadMeter<'_>,
    ) -> Result<(), Failure> {
        let (sender, mut receiver) = mpsc::channel(PIECES_MAX);
        let receive = async move {
            while let Some(bytes) = body.next().await {
                let bytes = bytes.map_err(|_| Failure::incomplete(DISCONNECTED))?;
                for piece in bytes.chunks(PIECE_BYTES_MAX) {
                    // This cannot fail, because the receiver outlives this future.
                    drop(sender.send(bytes.slice_ref(piece)).await);
                }
            }
            Ok(())
        };

        let store = async {
            let mut pieces = Vec::new();
            while receiver.recv_many(&mut pieces, PIECES_MAX).await > 0 {
                self.append(pieces.concat(), meter).await?;
                pieces.clear();
            }
            Ok(())
        };
        tokio::try_join!(receive, store).map(drop)
    }

    /// Adds `bytes` to the spool, and waits until the job is close enough behind.
    async fn append(&self, bytes: Vec<u8>, meter: &mut UploadMeter<'_>) -> Result<(), Failure> {
        let offset = self.spool.stored_bytes();
        meter
            .grow_to(offset.saturating_add(bytes.len() as u64))
            .map_err(UploadError::Quota)?;
        self.spool.write(offset, bytes.into()).await?;
        self.phase.send_modify(|_| {});

        // This cannot fail, because `self` holds the sender.
        let mut read_bytes = self.read_bytes.subscribe();
        let is_close = |read: &u64| offset.saturating_sub(*read) < WINDOW_BYTES;
        drop(read_bytes.wait_for(is_close).await);
        Ok(())
    }

    async fn read(&self, offset: u64) -> std::io::Result<Vec<u8>> {
        self.read_bytes
            .send_modify(|read| *read = offset.max(*read));
        let mut phase = self.phase.subscribe();
        let is_known = |it: &Phase| *it == Phase::Complete || self.spool.stored_bytes() > offset;
        drop(phase.wait_for(is_known).await);
        self.spool.read(offset, READ_BYTES_MAX).await
    }
}

impl Task {
    /// Prepares a new task for its streamed stdin.
    pub(super) fn expect_stdin(&self) {
        let services = &self.0.context.services;
        let stream = Arc::new(StdinStream {
            spool: Spool::new(&services.blobs, None),
            phase: watch::Sender::new(Phase::Awaited),
            read_bytes: watch::Sender::new(0),
            stored: Mutex::default(),
        });
        *self.0.task.stdin.lock() = Some(Arc::clone(&stream));

        let task = self.clone();
        let watchdog = async move {
            let mut phase = stream.phase.subscribe();
            let begun = async { drop(phase.wait_for(|it| *it != Phase::Awaited).await) };
            if timeout(BEGIN_TIMEOUT, begun).await.is_err() && stream.claim() {
                task.cut_stdin("its client did not begin to send it");
            }
        };
        let shutdown = services.shutdown.clone();
        spawn("task-stdin", shutdown.run_until_cancelled_owned(watchdog));
    }

    /// Passes `body` to the task's job as its stdin, and stores it. Returns early if the part ends.
    /// The future must not be dropped.
    ///
    /// # Errors
    /// Fails if the task takes no stream. Also fails, together with the task, if the body does, or
    /// exceeds a quota.
    pub async fn receive_stdin<E: Display>(
        &self,
        body: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), TaskError> {
        let SharedTask { context, task } = &self.0;
        let stream = task.stdin.lock().clone();
        let Some(stream) = stream.filter(|stream| stream.claim()) else {
            return Err(TaskError::Conflict(
                "the task has ended, has no `streams_stdin`, or has got its stdin".to_owned(),
            ));
        };

        let mut stored = stream.stored.lock().await;
        let cut = |cause: Failure| TaskError::Conflict(self.cut_stdin(&cause.detail).detail);
        let meter = context.uploads.meter(self.submitter());
        let mut meter = meter.map_err(|error| cut(error.into()))?;
        let part_ended = task.wait_for(|record| {
            (record.ended().is_some() || record.waiting().is_empty()).then_some(())
        });
        tokio::select! {
            biased;
            () = part_ended => return Ok(()),
            filled = stream.fill(body, &mut meter) => filled.map_err(cut)?,
        }

        // The job need not wait for the disk, because a restart before this step only fails it.
        stream.phase.send_replace(Phase::Complete);
        match self.store_stdin(&stream.spool, meter).await {
            Ok(lease) => {
                task.log(Event::StdinStored(lease.blob()));
                *stored = Some(lease);
            }
            Err(failure) => task.log(Event::Warned {
                warning: format!("its stdin is not stored, so it cannot be retried: {failure}"),
            }),
        }
        Ok(())
    }

    /// Waits for the bytes of a streamed stdin from `offset`. They are empty at its end.
    ///
    /// # Errors
    /// Fails, together with the task, if this node has lost them.
    pub(crate) async fn read_stdin(&self, offset: u64) -> Result<Vec<u8>, Failure> {
        let stream = self.0.task.stdin.lock().clone();
        let read = match stream {
            Some(stream) => stream.read(offset).await.map_err(Failure::from),
            None => self.read_stored_stdin(offset).await,
        };
        read.map_err(|failure| self.cut_stdin(&format!("this node cannot read it: {failure}")))
    }

    async fn read_stored_stdin(&self, offset: u64) -> Result<Vec<u8>, Failure> {
        let SharedTask { context, task } = &self.0;
        // The record comes first, because the blob is only a placeholder until then.
        let is_stored = !task.record().lacks_stdin();
        let blob = task.submission().spec.parts.first().map(|part| part.stdin);
        let blob = blob
            .filter(|_| is_stored)
            .ok_or_else(|| Failure::incomplete("it was not stored"))?;

        let services = Arc::clone(&context.services);
        blocking(move || {
            let lease = services.blobs.get(services.me(), &blob);
            let lease = lease.ok_or(BlobError::Missing(blob.hash))?;
            let left_bytes = blob.size.saturating_sub(offset);
            let mut bytes = vec![0; left_bytes.min(READ_BYTES_MAX as u64) as usize];
            File::open(lease.path())?.read_exact_at(&mut bytes, offset)?;
            Ok(bytes)
        })
        .await
    }

    async fn store_stdin(
        &self,
        spool: &Arc<Spool>,
        meter: UploadMeter<'_>,
    ) -> Result<BlobLease, Failure> {
        let services = Arc::clone(&self.0.context.services);
        let spool = Arc::clone(spool);
        let lease = blocking(move || {
            let blobs = &services.blobs;
            let lease = match spool.stored_bytes() {
                0 => blobs.put(services.me(), b"")?,
                _ => blobs.import(services.me(), blobs.temp_link(spool.path())?.path())?,
            };
            blobs.sync(&lease).map(|()| lease)
        })
        .await?;
        meter.finish(lease.blob()).await?;
        Ok(lease)
    }

    /// Ends the task, because its stdin will never be complete.
    fn cut_stdin(&self, cause: &str) -> Failure {
        let SharedTask { context, task } = &self.0;
        let failure = Failure::incomplete(format!("its stdin was cut off: {cause}"));
        let is_open = {
            let record = task.record();
            record.ended().is_none() && !record.is_cancelling()
        };
        if is_open {
            task.log(Event::StdinCut(failure.clone()));
            context.backlog.on_cancelled(task.submission().sequence);
        }
        failure
    }
}

impl SharedTask {
    /// Deletes the spool of a task that has ended. Waits for a complete input to be stored, and
    /// returns its lease.
    pub(super) async fn take_stdin(&self) -> Option<BlobLease> {
        let stream = self.task.stdin.lock().take()?;
        stream.claim();
        let lease = stream.stored.lock().await.take();
        blocking(move || drop(stream)).await;
        lease
    }
}
