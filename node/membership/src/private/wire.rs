//! Messages of the admission lane, and the contents of an invitation token.

use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operation::AdmitMember;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::types::{ChainId, Hash, Height, MemberName, NodeId, Round, TimeMs};
use mesh30k_runtime::request::MEMORY_TIME;
use mesh30k_runtime::{lanes, requests};

/// Time that a member waits for an application to become final. With distant validators and slow
/// disks, a write takes up to 15 s.
pub(super) const APPLY_TIMEOUT: Duration = Duration::from_secs(20);

requests! {
    /// A request on the admission lane. A member refuses it if it cannot decide now.
    pub(super) enum AdmissionRequest on lanes::ADMISSION {
        /// Asks whether the sender is a member.
        Check -> Membership;
        /// Applies for membership. Repeating an accepted application is harmless. `clock` is the
        /// sender's system clock.
        Apply { admit: Box<AdmitMember>, clock: TimeMs } -> Decision,
            within APPLY_TIMEOUT.saturating_add(MEMORY_TIME);
        /// Asks a validator to approve the next validators.
        Approve { validators: Vec<NodeId> } -> KeyedSignature;
    }
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum Membership {
    /// The sender of a check is a member, so it may learn the state of the answering node.
    Member {
        height: Height,
        can_vote: bool,
        branch: Hash,
    },
    /// The sender of a check is not a member on the answering node's branch.
    Unknown { branch: Hash },
    /// The sender was removed from the mesh. Its keys can never join again. `round` counts the
    /// answering node's recoveries.
    Removed { round: Round },
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum Decision {
    /// The applicant is a member.
    Admitted(Box<Genesis>),
    /// The ledger rejects the application, for this reason.
    Refused(String),
    /// The applicant's keys belong to a removed member.
    Removed,
}

/// The contents of an invitation token, in each format that a release has written.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) enum TokenFormat {
    First(EncodedToken),
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct EncodedToken {
    pub(super) secret: [u8; 16],
    pub(super) chain: ChainId,
    pub(super) genesis: Hash,
    pub(super) expires: TimeMs,
    pub(super) is_temporary: bool,
    pub(super) checkpoint: Checkpoint,
    pub(super) branch: Hash,
    pub(super) admission_digest: Hash,
    pub(super) contacts: Vec<EncodedContact>,
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct EncodedContact {
    pub(super) name: MemberName,
    pub(super) is_operator: bool,
    pub(super) peer: Vec<u8>,
    pub(super) addresses: Vec<Vec<u8>>,
}
