//! Where puts wait for the log: whatever has gathered becomes one entry, as transactions become one block.

use std::sync::Arc;

use mesh30k_consensus::raft::{Group, ProposeError};
use mesh30k_runtime::raft::RaftRuntime;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::values::Put;

/// Puts that wait, at most; further ones wait in their connections.
const WAITING_MAX: usize = 4_096;
/// Puts of one entry, at most: as many as a block has transactions.
const ENTRY_PUTS_MAX: usize = 1_000;
/// Entries on their way at a time. One is on its way to the disks while the next one gathers.
const ENTRIES_MAX: usize = 2;

/// Why a put has no revision.
#[derive(Clone, Copy, Debug)]
pub(super) enum PutError {
    /// It is in no log, and may be put again: this member does not lead, or no majority has answered it lately.
    NotLeader,
    /// It may stand or not.
    Uncertain,
}

/// A put, and who waits for its revision.
pub(super) struct Waiting {
    put: Put,
    done: oneshot::Sender<Result<u64, PutError>>,
}

/// The clients' side.
#[derive(Clone)]
pub(super) struct Door(mpsc::Sender<Waiting>);

impl Door {
    /// Opens it: what comes in is proposed to `group` until nobody can hand in any more.
    pub(super) fn open(group: Group<RaftRuntime>) -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(order(waiting, group));
        Self(sender)
    }

    /// Waits until a majority has the value on disk and it is applied here.
    pub(super) async fn put(&self, put: Put) -> Result<u64, PutError> {
        let (done, revision) = oneshot::channel();
        self.0.send(Waiting { put, done }).await.map_err(|_| PutError::Uncertain)?;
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
            let (puts, waiting): (Vec<Put>, Vec<_>) = gathered.into_iter().map(|one| (one.put, one.done)).unzip();
            let proposed = match borsh::to_vec(&puts) {
                Ok(entry) => group.propose(entry).await,
                Err(error) => return tracing::error!(%error, "puts can't be encoded"),
            };
            drop(place);
            let revision = match proposed {
                Ok(proposed) => Ok(proposed.response.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))),
                Err(ProposeError::NotLeader { .. }) => Err(PutError::NotLeader),
                Err(_) => Err(PutError::Uncertain),
            };
            for done in waiting {
                // Nobody waits any more where the connection is gone.
                let _ = done.send(revision);
            }
        });
    }
}
