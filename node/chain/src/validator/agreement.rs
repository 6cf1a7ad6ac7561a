//! The validator's messages for the agreement on each block, which precedes its vote.

use std::sync::Arc;

use mesh30k_chain_core::AgreementMessage;
use mesh30k_ledger::types::{BlockId, Height, NodeId};
use mesh30k_runtime::request::call;
use mesh30k_runtime::supervise;

use super::driver::ValidatorDriver;
use crate::wire::{GetCandidate, ValidatorNotice};

impl ValidatorDriver {
    /// Advances the agreement and sends its messages. This may queue votes.
    pub(super) fn agree(&self) {
        for message in self
            .shared
            .agree()
            .unwrap_or_else(|error| crate::stop_process(&error))
        {
            match message {
                AgreementMessage::Stance(stance) => {
                    self.broadcast(&ValidatorNotice::Stance(stance))
                }
                AgreementMessage::Fetch {
                    from,
                    height,
                    block,
                } => self.ask_for_candidate(from, height, block),
            }
        }
    }

    /// Requests a block that Raft has not delivered. After a failure, the agreement asks another
    /// validator.
    fn ask_for_candidate(&self, from: NodeId, height: Height, block: BlockId) {
        let Some(peer) = self.peers.peer_of(from) else {
            return;
        };
        let control = self.control.clone();
        let shared = Arc::clone(&self.shared);
        supervise::spawn("candidate", async move {
            match call(&control, peer, GetCandidate { height, block }).await {
                Ok(Some(block)) => tokio::task::block_in_place(|| shared.on_candidate(block)),
                Ok(None) => {}
                Err(error) => tracing::debug!(%peer, %height, %error, "candidate request failed"),
            }
        });
    }
}
