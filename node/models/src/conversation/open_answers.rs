//! A concurrency limit on the answers in the turns of spending tokens.
//!
//! An answer is recorded even if it exceeds the storage quota, and stays in memory until its client has read it. Each
//! answer has a maximum size, so limiting their number bounds both.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_tasks::attached::TokenId;
use parking_lot::{Mutex, MutexGuard};

use super::error::ConversationError;

/// Maximum number of open answers of one token, and of all tokens. Every conversation with one member can have a turn.
const TOKEN_ANSWERS_MAX: usize = 64;
const SHARED_ANSWERS_MAX: usize = 192;

/// Counts the members of each token's running or unread turns. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct OpenAnswers(Arc<Mutex<BTreeMap<TokenId, usize>>>);

/// The answers of one turn. They count until this is dropped.
pub(super) struct AnswerPermit {
    answers: OpenAnswers,
    token: TokenId,
    members: usize,
}

impl OpenAnswers {
    /// Counts a turn with this many `members`. The owner, whose token is `None`, needs no permit.
    pub(super) fn admit(
        &self,
        token: Option<TokenId>,
        members: usize,
    ) -> Result<Option<Arc<AnswerPermit>>, ConversationError> {
        let Some(token) = token else { return Ok(None) };
        let mut counts = self.lock();
        let of_token = counts.get(&token).copied().unwrap_or(0) + members;
        let of_tokens = counts.values().sum::<usize>() + members;
        for (holder, count, limit) in
            [("this token", of_token, TOKEN_ANSWERS_MAX), ("this node's tokens", of_tokens, SHARED_ANSWERS_MAX)]
        {
            if count > limit {
                return Err(ConversationError::Busy(format!(
                    "the turns of {holder} would have {count} unfinished or unread answers, but the limit is {limit}; \
                     retry when another turn has ended"
                )));
            }
        }
        counts.insert(token, of_token);
        Ok(Some(Arc::new(AnswerPermit { answers: self.clone(), token, members })))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TokenId, usize>> {
        self.0.lock()
    }
}

impl Drop for AnswerPermit {
    fn drop(&mut self) {
        let mut counts = self.answers.lock();
        let left = counts.remove(&self.token).unwrap_or(0).saturating_sub(self.members);
        if left > 0 {
            counts.insert(self.token, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn open_answers_are_limited_for_tokens_only() {
        let answers = OpenAnswers::default();
        let fill =
            |token: u8| (0..64).filter_map(|_| answers.admit(Some(Hash([token; 32])), 8).ok()).collect::<Vec<_>>();
        let turns: Vec<_> = (0..4).map(fill).collect();
        assert_eq!(turns.iter().map(Vec::len).collect::<Vec<_>>(), [8, 8, 8, 0]);
        assert!(answers.admit(None, 8).is_ok());
        drop(turns);
        assert!(answers.lock().is_empty());
    }
}
