//! Linearizability checker for one account's history: the Wing and Gong algorithm with Lowe's
//! memoisation.
//!
//! The account is modelled as a register that holds its next nonce. A payment with nonce n is a
//! compare-and-set from n to n + 1, and a query is a read. A history is linearizable if some order
//! of the operations, each placed between its call and its response, explains every response.

use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// This payment consumed the nonce.
    Took(u64),
    /// Another payment consumed the nonce.
    Lost(u64),
    /// A read returned this next nonce.
    Saw(u64),
    /// A payment without a response yet. It consumes the nonce if the nonce is still unused at its
    /// linearization point. That point may come after all other operations.
    Open(u64),
}

/// One operation. `end` is `u64::MAX` while it has no response.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub start: u64,
    pub end: u64,
    pub op: Op,
}

impl Op {
    fn apply(self, value: u64) -> Option<u64> {
        match self {
            Self::Took(n) if n == value => Some(n + 1),
            Self::Lost(n) if value > n => Some(value),
            Self::Saw(n) if n == value => Some(value),
            Self::Open(n) => Some(if n == value { n + 1 } else { value }),
            _ => None,
        }
    }
}

/// Returns whether the history is linearizable, starting from the value 0.
pub fn is_linearizable(history: &[Call]) -> bool {
    let mut calls = history.to_vec();
    calls.sort_by_key(|call| (call.start, call.end));
    let all = calls.len();
    let mut seen = BTreeSet::new();
    let mut open = vec![(Done::default(), 0_u64)];
    while let Some((done, value)) = open.pop() {
        if done.first == all {
            return true;
        }
        // A pending call can be linearized next only if no other pending call ended before it
        // started.
        let pending = (done.first..all).filter(|index| !done.has(*index));
        let deadline = pending
            .clone()
            .map(|index| calls[index].end)
            .min()
            .unwrap_or(u64::MAX);
        for index in pending.take_while(|index| calls[*index].start <= deadline) {
            if let Some(after) = calls[index].op.apply(value) {
                let next = (done.with(index), after);
                if seen.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
    }
    all == 0
}

/// The set of linearized calls: all below `first`, plus those in `beyond`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Done {
    first: usize,
    beyond: Vec<usize>,
}

impl Done {
    fn has(&self, index: usize) -> bool {
        index < self.first || self.beyond.contains(&index)
    }

    fn with(&self, index: usize) -> Self {
        let mut next = self.clone();
        next.beyond.push(index);
        next.beyond.sort_unstable();
        while next.beyond.first() == Some(&next.first) {
            next.beyond.remove(0);
            next.first += 1;
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(start: u64, end: u64, op: Op) -> Call {
        Call { start, end, op }
    }

    #[test]
    fn checker_accepts_only_linearizable_histories() {
        let took = call(1, 5, Op::Took(0));
        assert!(is_linearizable(&[]));
        assert!(is_linearizable(&[
            took,
            call(2, 3, Op::Saw(0)),
            call(2, 4, Op::Saw(1)),
            call(6, 7, Op::Saw(1))
        ]));
        assert!(
            !is_linearizable(&[took, call(6, 7, Op::Saw(0))]),
            "a look after the answer that does not see it"
        );
        assert!(
            !is_linearizable(&[took, call(2, 3, Op::Saw(1)), call(4, 5, Op::Saw(0))]),
            "time does not run back"
        );
        assert!(
            !is_linearizable(&[took, call(7, 8, Op::Took(0))]),
            "one number, two payments"
        );
        assert!(is_linearizable(&[took, call(2, 9, Op::Lost(0))]));
        assert!(
            !is_linearizable(&[call(1, 2, Op::Lost(0))]),
            "a lost race needs a winner"
        );
        let open = call(1, u64::MAX, Op::Open(0));
        assert!(
            is_linearizable(&[open, call(9, 10, Op::Saw(1))])
                && is_linearizable(&[open, call(9, 10, Op::Saw(0))])
        );
        assert!(
            is_linearizable(&[open, call(2, 3, Op::Lost(0))]),
            "lost against one that is open"
        );
        assert!(!is_linearizable(&[open, call(9, 10, Op::Saw(2))]));
    }
}
