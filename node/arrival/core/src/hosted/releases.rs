//! The release queue, which holds agents' results until their release time.
//!
//! All due results are released with a single split of an ordered map, and the bookkeeping runs
//! afterwards. This is cheap enough for 100 hosts on two cores to release within the same
//! millisecond.

use std::collections::{BTreeMap, VecDeque};

use super::due::SlotKey;

/// Held results, ordered by release time. Ties keep their insertion order.
type Held = BTreeMap<(i64, u64), SlotKey>;

/// Results that are still held, and released results that await bookkeeping. Times are true time,
/// in microseconds.
#[derive(Debug, Default)]
pub(super) struct Releases {
    held: Held,
    released: VecDeque<(i64, Held)>,
    sequence: u64,
}

impl Releases {
    /// Holds `key` until `due_us`.
    pub(super) fn hold(&mut self, due_us: i64, key: SlotKey) {
        self.sequence = self.sequence.wrapping_add(1);
        self.held.insert((due_us, self.sequence), key);
    }

    /// Releases all results that are due at `now_us`.
    pub(super) fn release_due(&mut self, now_us: i64) {
        let later = self.held.split_off(&(now_us.saturating_add(1), 0));
        let due = std::mem::replace(&mut self.held, later);
        if !due.is_empty() {
            self.released.push_back((now_us, due));
        }
    }

    /// Returns the time of the next entry to process. Released results come before held ones.
    pub(super) fn next_us(&self) -> Option<i64> {
        self.released
            .front()
            .map(|(at_us, _)| *at_us)
            .or_else(|| self.next_held_us())
    }

    /// Returns the due time of the next held result.
    pub(super) fn next_held_us(&self) -> Option<i64> {
        self.held.first_key_value().map(|((due_us, _), _)| *due_us)
    }

    /// Returns one wake-up time for the next batch of releases. The batch covers all results due
    /// within `grain_us` of the earliest, and the last of their due times is returned.
    pub(super) fn next_held_together_us(&self, grain_us: i64) -> Option<i64> {
        let until_us = self.next_held_us()?.saturating_add(grain_us);
        self.held
            .range(..=(until_us, u64::MAX))
            .next_back()
            .map(|((due_us, _), _)| *due_us)
    }

    /// Pops the next result and its release time. The result must be already released or due by
    /// `now_us`.
    pub(super) fn pop(&mut self, now_us: i64) -> Option<(i64, SlotKey)> {
        self.pop_released().or_else(|| {
            let first = self
                .held
                .first_entry()
                .filter(|first| first.key().0 <= now_us)?;
            Some((now_us, first.remove()))
        })
    }

    /// Pops the next result that is already released.
    pub(super) fn pop_released(&mut self) -> Option<(i64, SlotKey)> {
        let (at_us, keys) = self.released.front_mut()?;
        let released = keys.pop_first().map(|(_, key)| (*at_us, key));
        if keys.is_empty() {
            self.released.pop_front();
        }
        released
    }

    /// Returns the number of results that are held or await bookkeeping.
    pub(super) fn len(&self) -> usize {
        self.released
            .iter()
            .map(|(_, keys)| keys.len())
            .fold(self.held.len(), usize::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::AgentId;

    use super::*;
    use crate::event::EventId;

    fn key(agent: u64) -> SlotKey {
        SlotKey {
            event: EventId([0; 16]),
            agent: AgentId(agent),
            slot: AgentId(agent),
        }
    }

    #[test]
    fn slot_keeps_release_time_and_releases_once() {
        let mut releases = Releases::default();
        for (due_us, agent) in [(50, 1), (10, 2), (30, 3), (30, 4)] {
            releases.hold(due_us, key(agent));
        }
        releases.release_due(9);
        assert_eq!((releases.next_us(), releases.len()), (Some(10), 4));
        let together = [0, 19, 20, 39, 40].map(|grain_us| releases.next_held_together_us(grain_us));
        assert_eq!(together, [10, 10, 30, 30, 50].map(Some));
        releases.release_due(31);
        assert_eq!(
            (releases.next_us(), releases.next_held_us(), releases.len()),
            (Some(31), Some(50), 4)
        );
        let gone: Vec<_> = std::iter::from_fn(|| releases.pop(60)).collect();
        assert_eq!(
            gone,
            [(31, key(2)), (31, key(3)), (31, key(4)), (60, key(1))]
        );
        assert_eq!(
            (
                releases.next_us(),
                releases.next_held_together_us(9),
                releases.len()
            ),
            (None, None, 0)
        );
    }
}
