//! Write batching (group commit). Queued puts are combined into one log entry, like transactions
//! into a block.

use std::sync::Arc;

use mesh30k_consensus::raft::{Group, ProposeError};
use mesh30k_runtime::raft::RaftRuntime;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::values::Put;

/// Queue capacity. When the queue is full, further put requests wait, which applies backpressure to
/// the clients.
const WAITING_MAX: usize = 4_096;
/// Maximum puts per entry, equal to the maximum transactions per block.
const ENTRY_PUTS_MAX: usize = 1_000;
/// Maximum number of log entries in flight. With two, the next batch can be proposed while the
/// previous one is being written.
const ENTRIES_MAX: usize = 2;

/// The reason a put failed.
#[derive(Clone, Copy, Debug)]
pub(super) enum PutError {
    /// The put was not logged and is safe to retry. This member is not the leader, or has recently
    /// lost contact with the majority.
    NotLeader,
    /// The put may or may not have been committed.
    Uncertain,
}

/// A queued put and the channel for its result.
pub(super) struct Waiting {
    put: Put,
    done: oneshot::Sender<Result<u64, PutError>>,
}

/// The sending side of the put queue.
#[derive(Clone)]
pub(super) struct PutQueue(mpsc::Sender<Waiting>);

impl PutQueue {
    /// Spawns a task that proposes queued puts to `group` until all senders are dropped.
    pub(super) fn open(group: Group<RaftRuntime>) -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(order(waiting, group));
        Self(sender)
    }

    /// Writes a value and returns the new revision. Waits until a majority has persisted the write
    /// and this member has applied it.
    pub(super) async fn put(&self, put: Put) -> Result<u64, PutError> {
        let (done, revision) = oneshot::channel();
        self.0
            .send(Waiting { put, done })
            .await
            .map_err(|_| PutError::Uncertain)?;
        revision.await.unwrap_or(Err(PutError::Uncertain))
    }
}

async fn order(mut waiting: mpsc::Receiver<Waiting>, group: Group<RaftRuntime>) {
    let places = Arc::new(Semaphore::new(ENTRIES_MAX));
    while let Ok(place) = Arc::clone(&places).acquire_owned().await {
        let mut gathered = Vec::new();
        if waiting.recv_many(&mut gathered, ENTRY_PUTS_MAX).await == 0 {
            return;
        }

        let group = group.clone();
        tokio::spawn(async move {
            let (puts, waiting): (Vec<Put>, Vec<_>) =
                gathered.into_iter().map(|one| (one.put, one.done)).unzip();
            let proposed = match borsh::to_vec(&puts) {
                Ok(entry) => group.propose(entry).await,
                Err(error) => return tracing::error!(%error, "cannot encode puts"),
            };
            drop(place);

            let revision = match proposed {
                Ok(proposed) => Ok(proposed
                    .response
                    .first_chunk()
                    .map_or(0, |bytes| u64::from_be_bytes(*bytes))),
                Err(ProposeError::NotLeader { .. }) => Err(PutError::NotLeader),
                Err(_) => Err(PutError::Uncertain),
            };
            for done in waiting {
                // Sending fails if the client has disconnected.
                let _ = done.send(revision);
            }
        });
    }
}
