//! What travels on lane "checkpoint", from an agent's host to a holder and back.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentId;

use super::sealed::Sealed;

#[derive(BorshSerialize, BorshDeserialize)]
pub(super) enum Request {
    /// Answered with `Option<u64>`: the version of the copy, if that is whole.
    Verify(AgentId),
    /// Answered with `Option<Sealed>`.
    Get(AgentId),
    /// Answered with `()`, once it is on disk.
    Put(Sealed),
}
