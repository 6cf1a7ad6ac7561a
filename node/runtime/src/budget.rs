//! A keyed semaphore: limits how much of a resource is in use, for each key and in total.
//!
//! A rate limit counts requests, but a small request can name a lot of work or memory. The key is
//! the party that causes the work, such as a peer, an address prefix or an API token. A key that
//! has used up its allowance waits for its own earlier work, and takes no place in the queue that
//! it shares with other keys.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits how much of a resource is in use at a time. The caller chooses the unit. Idle keys are
/// forgotten.
#[derive(Debug)]
pub struct KeyedBudget<K> {
    key_limit: usize,
    keys: Mutex<BTreeMap<K, Weak<Semaphore>>>,
    total: Limit,
}

/// One key's access to a [`KeyedBudget`]. All allowances of a key share its limit.
#[derive(Clone, Debug)]
pub struct Allowance {
    own: Limit,
    total: Limit,
}

/// An amount that is in use. Dropping it returns the amount. The default is an amount of zero.
#[derive(Debug, Default)]
#[must_use = "dropping the permit returns its amount"]
pub struct BudgetPermit {
    // Fields drop in order. The total comes first, so that other keys get it before this key's next
    // request does.
    total: Option<OwnedSemaphorePermit>,
    own: Option<OwnedSemaphorePermit>,
}

/// The limit that the requested amount would have exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    #[error("its own limit has only {available} left")]
    Key { available: usize },
    #[error("the shared limit has only {available} left")]
    Total { available: usize },
}

#[derive(Clone, Debug)]
struct Limit {
    semaphore: Arc<Semaphore>,
    units: usize,
}

impl<K: Ord> KeyedBudget<K> {
    /// Creates a budget of `key_limit` units for each key, and `total_limit` for all keys together.
    pub fn new(key_limit: usize, total_limit: usize) -> Self {
        let total = Limit {
            semaphore: Arc::new(Semaphore::new(total_limit)),
            units: total_limit,
        };
        Self {
            key_limit,
            keys: Mutex::default(),
            total,
        }
    }

    /// Creates a budget that limits only each key. Something else must bound the number of keys.
    pub fn without_total(key_limit: usize) -> Self {
        Self::new(key_limit, Semaphore::MAX_PERMITS)
    }

    /// Returns the allowance of `key`.
    pub fn of(&self, key: K) -> Allowance {
        self.with_limit(key, self.key_limit)
    }

    /// Like [`Self::of`], for a key with a limit of its own. The limit must be the same in every
    /// call for that key.
    pub fn with_limit(&self, key: K, units: usize) -> Allowance {
        let mut keys = self.keys.lock();
        let semaphore = match keys.get(&key).and_then(Weak::upgrade) {
            Some(semaphore) => semaphore,
            None => {
                // Allowances and permits keep an entry alive, so a key cannot reset its use by
                // reconnecting.
                keys.retain(|_, other| other.strong_count() > 0);
                let semaphore = Arc::new(Semaphore::new(units));
                keys.insert(key, Arc::downgrade(&semaphore));
                semaphore
            }
        };
        Allowance {
            own: Limit { semaphore, units },
            total: self.total.clone(),
        }
    }

    /// Returns the amount that all keys use together.
    pub fn used(&self) -> usize {
        self.total.units - self.total.semaphore.available_permits()
    }
}

impl Allowance {
    /// Returns the key's limit.
    pub const fn limit(&self) -> usize {
        self.own.units
    }

    /// Waits until `amount` is free, in order of arrival. An amount above a limit takes all of that
    /// limit.
    pub async fn acquire(&self, amount: usize) -> BudgetPermit {
        // The key's limit comes first, so that one key cannot fill the queue for the total.
        let own = self.own.acquire(amount).await;
        let total = self.total.acquire(amount).await;
        BudgetPermit { total, own }
    }

    /// Takes `amount` without waiting.
    ///
    /// # Errors
    /// Fails, and takes nothing, if `amount` would exceed a limit.
    pub fn try_acquire(&self, amount: usize) -> Result<BudgetPermit, Exhausted> {
        let Some(own) = self.own.try_acquire(amount) else {
            return Err(Exhausted::Key {
                available: self.own.semaphore.available_permits(),
            });
        };
        let Some(total) = self.total.try_acquire(amount) else {
            return Err(Exhausted::Total {
                available: self.total.semaphore.available_permits(),
            });
        };
        Ok(BudgetPermit {
            total: Some(total),
            own: Some(own),
        })
    }
}

impl BudgetPermit {
    /// Keeps at most `amount`, and returns the rest to the budget.
    pub fn shrink_to(&mut self, amount: usize) {
        for permit in [&mut self.total, &mut self.own].into_iter().flatten() {
            let surplus = permit.num_permits().saturating_sub(amount);
            drop(permit.split(surplus));
        }
    }
}

impl Limit {
    async fn acquire(&self, amount: usize) -> Option<OwnedSemaphorePermit> {
        let amount = u32::try_from(amount.min(self.units)).unwrap_or(u32::MAX);
        // Only a closed semaphore fails, and none is ever closed.
        Arc::clone(&self.semaphore)
            .acquire_many_owned(amount)
            .await
            .ok()
    }

    fn try_acquire(&self, amount: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.semaphore)
            .try_acquire_many_owned(u32::try_from(amount).ok()?)
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn key_waits_only_for_its_own_work() {
        let budget = KeyedBudget::without_total(10);
        let acquire = |key, amount| budget.of(key).acquire(amount).now_or_never();
        let permit = acquire(1, 6).unwrap();
        assert!(acquire(1, 5).is_none());
        assert!(acquire(1, 4).is_some());
        assert!(acquire(2, 10).is_some());
        drop(permit);
        assert!(acquire(1, usize::MAX).is_some());
        assert_eq!(budget.keys.lock().len(), 1, "idle keys are forgotten");
    }

    proptest! {
        /// Each step asks for an amount, keeps a part of it, and may then drop the oldest permit.
        #[test]
        fn amount_is_granted_exactly_if_it_fits_both_limits(
            steps in prop::collection::vec((0..4_u8, 0..13_usize, 0..13_usize, prop::bool::weighted(0.3)), 0..80),
        ) {
            let budget = KeyedBudget::new(10, 25);
            let mut granted = std::collections::VecDeque::<(u8, usize, BudgetPermit)>::new();
            for (key, amount, kept, drops_oldest) in steps {
                let total: usize = granted.iter().map(|grant| grant.1).sum();
                let own: usize = granted.iter().filter(|grant| grant.0 == key).map(|grant| grant.1).sum();
                prop_assert_eq!(budget.used(), total);
                let result = budget.of(key).try_acquire(amount);
                prop_assert_eq!(result.is_ok(), own + amount <= 10 && total + amount <= 25);
                match result {
                    Ok(mut permit) => {
                        permit.shrink_to(kept);
                        granted.push_back((key, amount.min(kept), permit));
                    }
                    Err(Exhausted::Key { available }) => prop_assert_eq!(available, 10 - own),
                    Err(Exhausted::Total { available }) => prop_assert_eq!(available, 25 - total),
                }
                if drops_oldest {
                    granted.pop_front();
                }
            }
        }
    }
}
