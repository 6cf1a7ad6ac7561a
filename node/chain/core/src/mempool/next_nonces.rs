//! Lookup of next nonces for the mempool, which cannot handle a storage error itself.

use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::AccountId;

/// Calls `choose` with a function that returns an account's next nonce in `state`.
///
/// # Errors
/// Returns the first read error, and discards the result of `choose`. A guessed nonce would
/// silently leave the account's transactions out of every block.
pub(crate) fn with_next_nonces<T>(
    state: &dyn StateRead,
    choose: impl FnOnce(&mut dyn FnMut(&AccountId) -> u64) -> T,
) -> Result<T, StateError> {
    let mut first_error = None;
    let chosen = choose(&mut |account| {
        query::next_nonce(state, account).unwrap_or_else(|error| {
            first_error.get_or_insert(error);
            u64::MAX
        })
    });
    match first_error {
        Some(error) => Err(error),
        None => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::state::{Entry, MemoryState};

    use super::*;

    struct FailingState;

    impl StateRead for FailingState {
        fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
            Err(StateError::Storage("disk error".to_owned()))
        }

        fn scan(&self, _: &[u8], _: &[u8], _: usize) -> Result<Vec<Entry>, StateError> {
            Err(StateError::Storage("disk error".to_owned()))
        }
    }

    #[test]
    fn unreadable_account_is_an_error_not_nonce_zero() {
        let nonce_in = |state: &dyn StateRead| {
            with_next_nonces(state, |next_nonce| next_nonce(&AccountId([1; 20])))
        };
        assert_eq!(nonce_in(&MemoryState::new()), Ok(0));
        assert_eq!(
            nonce_in(&FailingState),
            Err(StateError::Storage("disk error".to_owned()))
        );
    }
}
