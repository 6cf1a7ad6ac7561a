//! Bounds the JSON bodies that one spending token holds in memory. Its further requests wait before they are read.
//! Also bounds their number, so that one token's long polls cannot take all the places that the guard has.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use mesh30k_tasks::attached::TokenId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::ApiError;

/// Room for two of the largest task specifications.
const BUDGET_BYTES: usize = 320 << 20;
/// Half of the limit of a route class with long polls.
const REQUESTS_MAX: usize = 512;

/// The free bytes of each token that has a request in progress. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct BodyBudgets(Arc<Mutex<BTreeMap<TokenId, Arc<Budget>>>>);

/// One token's budget. The map and each request in progress hold one reference.
struct Budget {
    bytes: Arc<Semaphore>,
}

/// One request's share of a budget. Dropping it returns the bytes.
pub(super) struct BodyShare {
    budget: Arc<Budget>,
    kept: OnceLock<Option<OwnedSemaphorePermit>>,
}

impl BodyBudgets {
    pub(super) fn share(&self, token: TokenId) -> Result<Arc<BodyShare>, ApiError> {
        let mut budgets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.retain(|_, budget| Arc::strong_count(budget) > 1);
        let unused = || Arc::new(Budget { bytes: Arc::new(Semaphore::new(BUDGET_BYTES)) });
        let budget = budgets.entry(token).or_insert_with(unused);
        if Arc::strong_count(budget) > REQUESTS_MAX {
            return Err(ApiError::unavailable(format!(
                "this token already has its limit of {REQUESTS_MAX} concurrent requests; retry later"
            )));
        }
        Ok(Arc::new(BodyShare { budget: Arc::clone(budget), kept: OnceLock::new() }))
    }
}

impl BodyShare {
    /// Waits until there is room for a body of up to `bytes`.
    pub(super) async fn reserve(&self, bytes: u64) -> Result<OwnedSemaphorePermit, ApiError> {
        let permits = bytes.min(BUDGET_BYTES as u64) as u32;
        Arc::clone(&self.budget.bytes).acquire_many_owned(permits).await.map_err(|_| ApiError::broken())
    }

    /// Keeps the `bytes` that the body really has, and returns the rest.
    pub(super) fn keep(&self, mut reserved: OwnedSemaphorePermit, bytes: usize) {
        self.kept.get_or_init(move || reserved.split(bytes));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn long_polls_block_only_their_own_token() {
        let budgets = BodyBudgets::default();
        let mut polls: Vec<_> = (0..1_024).filter_map(|_| budgets.share(Hash::ZERO).ok()).collect();
        assert_eq!(polls.len(), REQUESTS_MAX);
        assert!(budgets.share(Hash::of(b"other")).is_ok());
        polls.pop();
        assert!(budgets.share(Hash::ZERO).is_ok());
    }

    #[test]
    fn large_body_delays_only_its_own_token() {
        let budgets = BodyBudgets::default();
        let reserve =
            |token: Hash, bytes: u64| budgets.share(token).unwrap().reserve(bytes).now_or_never().and_then(Result::ok);
        let large = budgets.share(Hash::ZERO).unwrap();
        large.keep(reserve(Hash::ZERO, u64::MAX).unwrap(), BUDGET_BYTES - 1);
        assert!(reserve(Hash::ZERO, 1).is_some());
        assert!(reserve(Hash::ZERO, 2).is_none());
        assert!(reserve(Hash::of(b"other"), 2).is_some());
        drop(large);
        assert!(reserve(Hash::ZERO, 2).is_some());
    }
}
