//! Deterministic signing keys for test members.

use mesh30k_consensus::group::MemberId;
use mesh30k_consensus::raft::Electorate;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Hash};

pub fn context() -> ChainContext {
    ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash([7; 32]),
    }
}

pub fn key(member: MemberId) -> SecretKey {
    SecretKey::from_seed([member as u8; 32])
}

/// Returns a fixed electorate, as seen by member `me`.
pub fn electorate(me: MemberId, voters: impl IntoIterator<Item = MemberId>) -> Electorate {
    Electorate::fixed(
        context(),
        key(me),
        voters.into_iter().map(|voter| (voter, key(voter).public())),
    )
}
