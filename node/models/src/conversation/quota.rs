//! Storage quotas for the conversations of spending tokens.
//!
//! A conversation's state in memory is a part of its transcript, so the quotas bound both memory
//! and disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_home::tokens::TokenId;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Payer;
use parking_lot::Mutex;

use super::error::ConversationError;

/// Maximum total size of the transcripts of one token, and of all tokens.
pub(super) const TOKEN_BYTES_MAX: u64 = 64 << 20;
const SHARED_BYTES_MAX: u64 = 256 << 20;

type Sizes = BTreeMap<(TokenId, AgentName), u64>;

/// The sizes of the tokens' transcripts. The owner has no quota. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct Quota(Arc<Mutex<Sizes>>);

impl Quota {
    /// Counts a request of `added_bytes` before it is written, so that concurrent requests cannot
    /// exceed a quota.
    ///
    /// A resumed turn adds 0 bytes. It may have been paid for, so it is accepted up to twice the
    /// quota.
    pub(super) fn reserve(
        &self,
        payer: Payer,
        name: AgentName,
        added_bytes: u64,
    ) -> Result<(), ConversationError> {
        let Payer::Token(token) = payer else {
            return Ok(());
        };

        let mut sizes = self.0.lock();
        let token_bytes: u64 = sizes
            .iter()
            .filter(|((holder, _), _)| *holder == token)
            .map(|(_, size)| *size)
            .sum();
        let shared_bytes: u64 = sizes.values().sum();

        let factor = if added_bytes == 0 { 2 } else { 1 };
        for (holder, used_bytes, limit) in [
            ("this token", token_bytes, TOKEN_BYTES_MAX),
            ("this node's tokens", shared_bytes, SHARED_BYTES_MAX),
        ] {
            let bytes = used_bytes + added_bytes;
            if bytes > limit * factor {
                return Err(ConversationError::Limit(format!(
                    "the conversations of {holder} would have {bytes} bytes, but the limit is \
                     {limit}; delete one with `mesh30k chat remove NAME`"
                )));
            }
        }

        *sizes.entry((token, name)).or_default() += added_bytes;
        Ok(())
    }

    /// Records the size of a transcript, which replaces its reservation.
    pub(super) fn set(&self, payer: Payer, name: AgentName, bytes: u64) {
        if let Payer::Token(token) = payer {
            self.0.lock().insert((token, name), bytes);
        }
    }

    /// Forgets a deleted transcript.
    pub(super) fn remove(&self, payer: Payer, name: AgentName) {
        if let Payer::Token(token) = payer {
            self.0.lock().remove(&(token, name));
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn tokens_share_a_quota_that_does_not_limit_the_owner() {
        let quota = Quota::default();
        let name: AgentName = "a".parse().unwrap();
        for number in 1..=SHARED_BYTES_MAX / TOKEN_BYTES_MAX {
            quota
                .reserve(
                    Payer::Token(Hash([number as u8; 32])),
                    name,
                    TOKEN_BYTES_MAX,
                )
                .unwrap();
        }
        assert!(quota.reserve(Payer::Token(Hash::ZERO), name, 1).is_err());
        quota.reserve(Payer::Token(Hash::ZERO), name, 0).unwrap();
        quota.reserve(Payer::NodeAccount, name, 1).unwrap();
    }
}
