//! A concurrency limit on the answers in the turns of spending tokens.
//!
//! An answer is recorded even if it exceeds the storage quota, and stays in memory until its client
//! has read it. Each answer has a maximum size, so limiting their number bounds both.

use std::sync::Arc;

use mesh30k_home::tokens::TokenId;
use mesh30k_runtime::budget::{BudgetPermit, Exhausted, KeyedBudget};
use mesh30k_types::caller::Payer;

use super::error::ConversationError;

/// Maximum number of open answers of one token, and of all tokens. It allows one turn at a time in
/// every single-member conversation.
const TOKEN_ANSWERS_MAX: usize = 64;
const SHARED_ANSWERS_MAX: usize = 192;

/// Counts the members of each token's running or unread turns. Clones share the same state.
#[derive(Clone)]
pub(super) struct OpenAnswers(Arc<KeyedBudget<TokenId>>);

impl Default for OpenAnswers {
    fn default() -> Self {
        Self(Arc::new(KeyedBudget::new(
            TOKEN_ANSWERS_MAX,
            SHARED_ANSWERS_MAX,
        )))
    }
}

impl OpenAnswers {
    /// Acquires a permit for a turn with this many `members`. The owner needs no permit.
    pub(super) fn admit(
        &self,
        payer: Payer,
        members: usize,
    ) -> Result<Option<Arc<BudgetPermit>>, ConversationError> {
        let Payer::Token(token) = payer else {
            return Ok(None);
        };

        let (holder, limit, available) = match self.0.of(token).try_acquire(members) {
            Ok(permit) => return Ok(Some(Arc::new(permit))),
            Err(Exhausted::Key { available }) => ("this token", TOKEN_ANSWERS_MAX, available),
            Err(Exhausted::Total { available }) => {
                ("this node's tokens", SHARED_ANSWERS_MAX, available)
            }
        };

        let count = limit - available + members;
        Err(ConversationError::Busy(format!(
            "the turns of {holder} would have {count} unfinished or unread answers, but the limit \
             is {limit}; retry when another turn has ended"
        )))
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn open_answers_are_limited_for_tokens_only() {
        let answers = OpenAnswers::default();
        let fill = |token: u8| {
            (0..64)
                .filter_map(|_| answers.admit(Payer::Token(Hash([token; 32])), 8).ok())
                .collect::<Vec<_>>()
        };
        let turns: Vec<_> = (0..4).map(fill).collect();
        assert_eq!(turns.iter().map(Vec::len).collect::<Vec<_>>(), [8, 8, 8, 0]);
        assert!(answers.admit(Payer::NodeAccount, 8).is_ok());
        drop(turns);
        assert_eq!(answers.0.used(), 0);
    }
}
