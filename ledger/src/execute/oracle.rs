//! Pluggable signature verification.

use crate::keys::{PublicKey, Signature, verify, verify_batch};
use crate::types::Hash;

/// A signature verifier. An implementation may cache results to avoid verifying a signature twice,
/// but must agree with [`crate::keys::verify`].
pub trait SignatureOracle {
    /// Returns whether a signature over a signing hash is valid.
    fn verify(&self, key: &PublicKey, message: &Hash, signature: &Signature) -> bool;

    /// Returns the index of the first invalid signature, if any.
    fn first_invalid(&self, items: &[(PublicKey, Hash, Signature)]) -> Option<usize> {
        items
            .iter()
            .position(|(key, message, signature)| !self.verify(key, message, signature))
    }
}

/// Verifies every signature under the ZIP 215 rules, in batches where possible, without caching.
#[derive(Debug, Clone, Copy, Default)]
pub struct Zip215;

impl SignatureOracle for Zip215 {
    fn verify(&self, key: &PublicKey, message: &Hash, signature: &Signature) -> bool {
        verify(key, message.as_bytes(), signature)
    }

    fn first_invalid(&self, items: &[(PublicKey, Hash, Signature)]) -> Option<usize> {
        let batch: Vec<_> = items
            .iter()
            .map(|(key, message, sig)| (*key, message.0.as_slice(), *sig))
            .collect();
        first_bad(&batch, verify_batch)
    }
}

/// Finds the index of the first invalid item by bisection. `all_valid` returns whether all items of
/// a slice are valid.
///
/// Each slice is about half as long as the previous one. The search therefore checks at most about
/// `2 * items.len()` items, regardless of how many are invalid.
fn first_bad<T>(items: &[T], all_valid: impl Fn(&[T]) -> bool) -> Option<usize> {
    if all_valid(items) {
        return None;
    }
    // Invariant: `rest` contains an invalid item, and all items before it are valid.
    let mut before = 0_usize;
    let mut rest = items;
    while rest.len() > 1 {
        let (left, right) = rest.split_at_checked(rest.len() >> 1)?;
        if all_valid(left) {
            before = before.saturating_add(left.len());
            rest = right;
        } else {
            rest = left;
        }
    }
    Some(before)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use std::cell::RefCell;

    use super::first_bad;

    /// Runs the bisection. Returns the index of the first invalid item and the size of each checked
    /// batch.
    fn asked(items: &[bool]) -> (Option<usize>, Vec<usize>) {
        let questions = RefCell::new(Vec::new());
        let found = first_bad(items, |part| {
            questions.borrow_mut().push(part.len());
            part.iter().all(|good| *good)
        });
        (found, questions.into_inner())
    }

    #[test]
    fn bisects_1024_items_in_eleven_batches() {
        for bad in 0..1_024 {
            let (found, questions) =
                asked(&std::array::from_fn::<bool, 1_024, _>(|index| index != bad));
            assert_eq!(found, Some(bad));
            assert_eq!(questions, [1_024, 512, 256, 128, 64, 32, 16, 8, 4, 2, 1]);
        }
        let (found, questions) = asked(&[false; 1_024]);
        assert_eq!(
            (found, questions.len(), questions.iter().sum::<usize>()),
            (Some(0), 11, 2_047)
        );
        assert_eq!(asked(&[true; 1_024]), (None, vec![1_024]));
    }

    proptest! {
        #[test]
        fn finds_first_invalid_item_with_bounded_work(items in prop::collection::vec(prop::bool::weighted(0.9), 0..300)) {
            let (found, questions) = asked(&items);
            prop_assert_eq!(found, items.iter().position(|good| !good));
            prop_assert!(questions.iter().sum::<usize>() <= 2 * items.len() + 10);
        }
    }
}
