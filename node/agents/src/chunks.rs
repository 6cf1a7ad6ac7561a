//! Output that a program sends in parts, before its job ends.

use mesh30k_agents_core::{LeaseId, OUTPUT_BYTES_MAX, WorkError};
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_models_core::calls::Head;
use mesh30k_runtime::clock::monotonic_us;
use tokio::sync::mpsc::Sender;

use super::Attached;

/// A part of a job's output.
#[derive(Debug)]
pub struct Chunk {
    /// The model server's status and format. It counts only in the first chunk.
    pub head: Option<Head>,
    /// The hash of the model file that answers, if the node runs its server. It counts only in the
    /// first chunk.
    pub file: Option<Hash>,
    /// The listing of that file.
    pub listing: Option<Hash>,
    pub bytes: Vec<u8>,
}

/// Where a job's chunks go.
pub(super) enum Chunks {
    /// To a requester that reads them as they come.
    Streamed(Sender<Chunk>),
    /// To the start of the job's output.
    Collected(Vec<u8>),
}

impl Attached {
    /// Takes the next part of a job's output, and renews the job's lease. Waits while the requester
    /// is behind.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the agent does not hold the lease, or the requester has
    /// gone.
    pub async fn add_chunk(
        &self,
        agent: AgentId,
        lease: LeaseId,
        chunk: Chunk,
    ) -> Result<(), WorkError> {
        let streamed = self.with(agent, |it| {
            it.worker.renew(monotonic_us(), lease)?;
            Ok(match it.chunks(lease).ok_or(WorkError::NoLease)? {
                Chunks::Streamed(sender) => Some((sender.clone(), chunk)),
                Chunks::Collected(output) => {
                    // One byte beyond the limit is enough to fail the job when it ends.
                    output.extend(
                        chunk
                            .bytes
                            .into_iter()
                            .take((OUTPUT_BYTES_MAX + 1).saturating_sub(output.len())),
                    );
                    None
                }
            })
        });

        // Sending may wait for the requester, so it happens outside the lock.
        match streamed.unwrap_or(Err(WorkError::NoLease))? {
            Some((sender, chunk)) => sender.send(chunk).await.map_err(|_| WorkError::NoLease),
            None => Ok(()),
        }
    }

    /// Records the stream that a job's outcome lacks: stderr after a success, or stdout after a
    /// non-zero exit. Call it before [`Self::finish`].
    pub fn set_other_stream(&self, agent: AgentId, lease: LeaseId, tail: String) {
        if let Some(cell) = self.with(agent, |it| it.other_stream(lease)).flatten() {
            cell.get_or_init(|| tail);
        }
    }

    /// Returns the output of a job that ends with `last`: its collected chunks, and then `last`.
    #[must_use]
    pub fn with_collected(&self, agent: AgentId, lease: LeaseId, last: Vec<u8>) -> Vec<u8> {
        let collected = self.with(agent, |it| match it.chunks(lease) {
            Some(Chunks::Collected(output)) => std::mem::take(output),
            _ => Vec::new(),
        });
        [collected.unwrap_or_default(), last].concat()
    }
}
