//! Messages of the admission lane.

use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::AdmitMember;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::types::{Hash, Height, NodeId, Round, TimeMs};
use mesh30k_p2p::{Control, PeerId, RequestError};
use mesh30k_runtime::lanes;

/// Time that a member waits for an application to become final.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum Request {
    /// Asks whether the sender is a member.
    Check,
    /// Applies for membership. Repeating an accepted application is harmless. `clock` is the sender's system clock.
    Apply { admit: Box<AdmitMember>, clock: TimeMs },
    /// Asks a validator to approve the next validators.
    Approve { validators: Vec<NodeId> },
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum Response {
    /// The sender of a check is a member, so it may learn the state of the answering node.
    Member { height: Height, can_vote: bool, branch: Hash },
    /// The sender of a check is not a member on the answering node's branch.
    Unknown { branch: Hash },
    /// The sender was removed from the mesh. Its keys can never join again. `round` counts the answering node's recoveries.
    Removed { round: Round },
    /// The applicant is a member.
    Admitted(Box<Genesis>),
    /// The ledger rejects the application, for this reason.
    Refused(String),
    /// The answering validator approves the next validators.
    Approved(KeyedSignature),
}

/// The reason why a member gave no usable answer. A later attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    /// The member cannot decide now. Only its message is sent over the wire.
    #[error("{reason}")]
    Postponed { reason: String },
    #[error(transparent)]
    Request(RequestError),
    #[error("the member's answer is invalid: {0}")]
    Malformed(CodecError),
    #[error("the member did not answer the application")]
    UnexpectedAnswer,
}

impl Request {
    /// Sends the request to a member.
    pub(super) async fn send(&self, control: &Control, peer: PeerId, timeout: Duration) -> Result<Response, SendError> {
        let answer = control.request(peer, lanes::ADMISSION, encode(self).into(), timeout).await;
        let answer = answer.map_err(|error| match error {
            RequestError::Refused { reason } => SendError::Postponed { reason },
            other => SendError::Request(other),
        })?;
        decode(&answer, answer.len()).map_err(SendError::Malformed)
    }
}
