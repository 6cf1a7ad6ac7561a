//! Client for validator-set proof requests.

use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::ValidatorSetProof;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{Epoch, Round};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::lanes;

use super::wire::{ANSWER_BYTES_MAX, SyncAnswer, SyncRequest};

/// Timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests the validator-set changes after an epoch and round from `peer`, without verifying them. Returns `None` if
/// the peer does not respond or has no proof.
pub(crate) async fn ask(control: &Control, peer: PeerId, after: (Epoch, Round)) -> Option<ValidatorSetProof> {
    let body = Bytes::from(encode(&SyncRequest::ValidatorSetProof { epoch: after.0, round: after.1 }));
    let answer = control.request(peer, lanes::SYNC, body, TIMEOUT).await.ok()?;
    match decode(&answer, ANSWER_BYTES_MAX) {
        Ok(SyncAnswer::ValidatorSetProof(proof)) => Some(*proof),
        _ => None,
    }
}
