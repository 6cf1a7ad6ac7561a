//! The calls that answer one request.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_ledger::types::{NodeId, Uftns};
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;

/// The calls that answer one request. They share a budget, and spread over the hosts. Clones share
/// the same state.
#[derive(Clone, Debug)]
pub struct CallGroup {
    budget: Arc<Mutex<Budget>>,
    hosts: Arc<Mutex<BTreeSet<NodeId>>>,
}

#[derive(Debug)]
struct Budget {
    limit: Uftns,
    /// What the ended calls have cost, and what the running ones have reserved.
    used: Uftns,
}

impl CallGroup {
    /// Returns a group whose calls together cost at most `limit`, including charges and fees.
    pub fn new(limit: Uftns) -> Self {
        Self::resumed(limit, Uftns::ZERO)
    }

    /// Like [`Self::new`], for a budget of which earlier calls have `used` a part.
    pub fn resumed(limit: Uftns, used: Uftns) -> Self {
        Self {
            budget: Arc::new(Mutex::new(Budget { limit, used })),
            hosts: Arc::default(),
        }
    }

    /// Returns the group for another request that has the same budget.
    #[must_use]
    pub fn sharing_budget(&self) -> Self {
        Self {
            budget: Arc::clone(&self.budget),
            hosts: Arc::default(),
        }
    }

    /// Returns what the ended calls have cost with their charges and fees, and what the running
    /// ones may still cost.
    pub fn used(&self) -> Uftns {
        self.budget.lock().used
    }

    pub(super) fn reserve(&self, amount: Uftns) -> Result<(), Failure> {
        let mut state = self.budget.lock();
        let total = state.used.saturating_add(amount);
        if total > state.limit {
            let limit = state.limit;
            let calls = if state.used.is_zero() {
                "this request"
            } else {
                "this call and the earlier ones"
            };
            return Err(Failure::budget(format!(
                "{calls} may cost {total}, but the limit is {limit}"
            )));
        }
        state.used = total;
        Ok(())
    }

    pub(super) fn release(&self, amount: Uftns) {
        let mut state = self.budget.lock();
        state.used = state.used.saturating_sub(amount);
    }

    /// Lets `choose` pick among the candidates whose hosts the group has not used, or among all if
    /// there are none.
    pub(super) fn spread<T: Copy>(
        &self,
        candidates: &[T],
        host_of: impl Fn(T) -> Option<NodeId>,
        choose: impl FnOnce(&[T]) -> Option<T>,
    ) -> Option<T> {
        let mut hosts = self.hosts.lock();
        let is_unused =
            |candidate: &T| host_of(*candidate).is_some_and(|host| !hosts.contains(&host));
        let unused: Vec<T> = candidates.iter().copied().filter(is_unused).collect();
        let chosen = choose(if unused.is_empty() {
            candidates
        } else {
            &unused
        })?;
        hosts.extend(host_of(chosen));
        Some(chosen)
    }
}
