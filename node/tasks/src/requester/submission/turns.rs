//! Locks for submissions, so that a repeated submission is charged only once.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use mesh30k_ledger::types::Hash;
use mesh30k_types::caller::Caller;
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};

/// One lock for each task id that is being submitted.
pub(crate) struct SubmissionLocks {
    ids: parking_lot::Mutex<BTreeMap<Hash, Weak<Mutex<()>>>>,
    /// Lock stripes that limit the concurrent submissions of tokens and logins. The first byte of
    /// the id selects the stripe.
    stripes: [Mutex<()>; 256],
}

/// The right to submit one id. Dropping it lets the next submission proceed.
pub(crate) struct SubmissionGuard<'a> {
    _id: OwnedMutexGuard<()>,
    _stripe: Option<MutexGuard<'a, ()>>,
}

impl SubmissionLocks {
    pub(crate) fn new() -> Self {
        Self {
            ids: parking_lot::Mutex::default(),
            stripes: std::array::from_fn(|_| Mutex::default()),
        }
    }

    /// Locks an id for one submission. The owner waits only for submissions with the same id.
    pub(crate) async fn lock(&self, id: Hash, submitter: Caller) -> SubmissionGuard<'_> {
        let stripe = if submitter.has_owner_rights() {
            None
        } else {
            Some(self.stripes[usize::from(id.0[0])].lock().await)
        };
        SubmissionGuard {
            _id: self.lock_of(id).lock_owned().await,
            _stripe: stripe,
        }
    }

    fn lock_of(&self, id: Hash) -> Arc<Mutex<()>> {
        let mut ids = self.ids.lock();
        if let Some(lock) = ids.get(&id).and_then(Weak::upgrade) {
            return lock;
        }
        let lock = Arc::new(Mutex::new(()));
        ids.retain(|_, other| other.strong_count() > 0);
        ids.insert(id, Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn owner_waits_only_for_the_same_id() {
        let turns = SubmissionLocks::new();
        let mut similar = Hash::ZERO;
        similar.0[1] = 1;
        let of_token = turns
            .lock(Hash::ZERO, Caller::Login)
            .now_or_never()
            .unwrap();
        assert!(turns.lock(similar, Caller::Owner).now_or_never().is_some());
        assert!(turns.lock(similar, Caller::Login).now_or_never().is_none());
        assert!(
            turns
                .lock(Hash::ZERO, Caller::Owner)
                .now_or_never()
                .is_none()
        );
        drop(of_token);
        assert!(
            turns
                .lock(Hash::ZERO, Caller::Owner)
                .now_or_never()
                .is_some()
        );
    }
}
