//! A host's table of reservations, with their limits and timeouts.
//!
//! A reservation waits in a [`Queue`](super::queue::Queue) until it is granted. A run then *claims*
//! it, fetches its inputs, and takes over the resources. They are idle from the grant until that
//! moment, so the table limits each step, and rate-limits the idle time that a requester causes
//! with grants that it never claims.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_types::failure::Failure;

use super::queue::Turn;
use crate::order::ReservationId;

/// Maximum number of one requester's unclaimed reservations on a host. Each keeps a request of the
/// task lane open.
pub const RESERVATIONS_MAX: usize = 64;
/// How long a host holds a poll for a reservation before it answers that the reservation still
/// waits.
pub const LONG_POLL_MS: u64 = 30_000;
/// A reservation expires this long after its latest poll began. It survives one lost poll.
const UNPOLLED_MS: u64 = 3 * LONG_POLL_MS;
/// How long a grant waits for a run to claim it.
pub const GRANT_MS: u64 = 5_000;
/// Granted resources are held for a run that still prepares its inputs and environment for a tenth
/// of the time that the reservation waited, within these bounds. So a machine that took hours to
/// empty is not filled again because of a short download.
const PREPARATION_MIN_MS: u64 = 2_000;
const PREPARATION_MAX_MS: u64 = 600_000;
/// Rate limit on wasted grants: a requester's unclaimed grants may delay others for 1/20 of the
/// time, after a burst of 15 s.
const WASTE_FACTOR: u64 = 20;
const DEBT_MAX_MS: u64 = 15_000 * WASTE_FACTOR;

/// A reservation's entry in a queue. Dropping it leaves the queue.
pub trait Place {
    /// Returns the state of the grant, while the reservation holds resources.
    fn turn(&self) -> Option<Turn>;
    /// Gives up the resources, but keeps the turn for the run that takes over.
    fn defer(&self);
}

/// The reservations on a host.
#[derive(Debug)]
pub struct Reservations<P> {
    requesters: BTreeMap<NodeId, Requester<P>>,
}

#[derive(Debug)]
struct Requester<P> {
    entries: BTreeMap<ReservationId, Entry<P>>,
    waste: Waste,
}

#[derive(Debug)]
struct Entry<P> {
    place: P,
    polled: TimeMs,
    is_claimed: bool,
}

/// A leaky bucket of the time during which unclaimed grants have delayed other nodes.
#[derive(Clone, Copy, Debug)]
struct Waste {
    empty_at: TimeMs,
    /// Grants that overlap count once, so that a single crash of the requester fits in the bucket.
    counted_until: TimeMs,
}

impl Waste {
    fn count(&mut self, turn: Option<Turn>, now: TimeMs) {
        let Some(turn) = turn.filter(|turn| turn.is_contended) else {
            return;
        };
        let wasted_ms = turn.held_ms.min(now.since_ms(self.counted_until));
        self.empty_at = self
            .empty_at
            .max(now)
            .plus_ms(wasted_ms.saturating_mul(WASTE_FACTOR));
        self.counted_until = now;
    }

    /// Returns how long the requester must wait before it may reserve again.
    fn penalty_ms(self, now: TimeMs) -> u64 {
        self.empty_at.since_ms(now).saturating_sub(DEBT_MAX_MS)
    }
}

impl<P: Place> Requester<P> {
    fn unclaimed(&self) -> usize {
        self.entries
            .values()
            .filter(|entry| !entry.is_claimed)
            .count()
    }

    fn sweep(&mut self, now: TimeMs) {
        self.entries.retain(|_, entry| {
            let turn = entry.place.turn();
            if entry.is_claimed {
                if turn.is_some_and(|turn| turn.held_ms >= preparation_ms(turn)) {
                    entry.place.defer();
                }
                return true;
            }
            let has_expired = now.since_ms(entry.polled) >= UNPOLLED_MS
                || turn.is_some_and(|turn| turn.held_ms >= GRANT_MS)
                || self.waste.penalty_ms(now) > 0;
            if has_expired {
                self.waste.count(turn, now);
            }
            !has_expired
        });
    }
}

impl<P> Default for Reservations<P> {
    fn default() -> Self {
        Self {
            requesters: BTreeMap::new(),
        }
    }
}

impl<P: Place> Reservations<P> {
    /// Renews a reservation, or creates it with `enter`. All requesters together may have
    /// `total_max` unclaimed ones.
    ///
    /// # Errors
    /// Refuses a new reservation as busy if a limit is reached.
    pub fn poll(
        &mut self,
        (node, id): (NodeId, ReservationId),
        total_max: usize,
        now: TimeMs,
        enter: impl FnOnce() -> P,
    ) -> Result<&P, Failure> {
        if self.entry_mut(node, id).is_none() {
            self.check_room(node, total_max, now)?;
        }
        let waste = Waste {
            empty_at: now,
            counted_until: now,
        };
        let requester = self.requesters.entry(node).or_insert_with(|| Requester {
            entries: BTreeMap::new(),
            waste,
        });
        let entry = requester.entries.entry(id).or_insert_with(|| Entry {
            place: enter(),
            polled: now,
            is_claimed: false,
        });
        entry.polled = now;
        Ok(&entry.place)
    }

    /// Notes that a run has named a reservation, which then stays until [`Self::remove`].
    pub fn claim(&mut self, node: NodeId, id: ReservationId) -> Option<&P> {
        let entry = self.entry_mut(node, id)?;
        entry.is_claimed = true;
        Some(&entry.place)
    }

    /// Removes a reservation, unless a run has claimed it.
    pub fn release(&mut self, node: NodeId, id: ReservationId, now: TimeMs) {
        if self
            .entry_mut(node, id)
            .is_some_and(|entry| !entry.is_claimed)
        {
            self.remove(node, id, now);
        }
    }

    /// Removes a reservation. If it still holds resources, they count as wasted.
    pub fn remove(&mut self, node: NodeId, id: ReservationId, now: TimeMs) {
        if let Some(requester) = self.requesters.get_mut(&node)
            && let Some(entry) = requester.entries.remove(&id)
        {
            requester.waste.count(entry.place.turn(), now);
        }
    }

    /// Removes expired reservations, and takes resources back from runs that are slow to start.
    pub fn sweep(&mut self, now: TimeMs) {
        self.requesters.retain(|_, requester| {
            requester.sweep(now);
            !requester.entries.is_empty() || now < requester.waste.empty_at
        });
    }

    fn check_room(&self, node: NodeId, total_max: usize, now: TimeMs) -> Result<(), Failure> {
        let unclaimed: usize = self.requesters.values().map(Requester::unclaimed).sum();
        if unclaimed >= total_max {
            return Err(Failure::busy(format!(
                "the host has reached its limit of {total_max} reservations"
            )));
        }

        let Some(requester) = self.requesters.get(&node) else {
            return Ok(());
        };
        if requester.unclaimed() >= RESERVATIONS_MAX {
            return Err(Failure::busy(format!(
                "the host already has {RESERVATIONS_MAX} reservations of this node"
            )));
        }

        match requester.waste.penalty_ms(now).div_ceil(1_000) {
            0 => Ok(()),
            seconds => Err(Failure::busy(format!(
                "this node has left too many grants unused; the host accepts its reservations \
                 again in {seconds} s"
            ))),
        }
    }

    fn entry_mut(&mut self, node: NodeId, id: ReservationId) -> Option<&mut Entry<P>> {
        self.requesters.get_mut(&node)?.entries.get_mut(&id)
    }
}

fn preparation_ms(turn: Turn) -> u64 {
    (turn.waited_ms / 10).clamp(PREPARATION_MIN_MS, PREPARATION_MAX_MS)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const ID: ReservationId = ReservationId(0);
    const START: TimeMs = TimeMs(0);

    type Fake = Cell<Option<Turn>>;

    impl Place for Fake {
        fn turn(&self) -> Option<Turn> {
            self.get()
        }

        fn defer(&self) {
            self.set(None);
        }
    }

    fn granted(waited_ms: u64, held_ms: u64) -> Fake {
        Cell::new(Some(Turn {
            waited_ms,
            held_ms,
            is_contended: true,
        }))
    }

    #[test]
    fn limits_refuse_only_new_reservations() {
        let mut table = Reservations::default();
        let mut accepts = |node, id| {
            table
                .poll(
                    (NodeId(node), ReservationId(id)),
                    RESERVATIONS_MAX + 1,
                    START,
                    Fake::default,
                )
                .is_ok()
        };
        assert_eq!(
            (0..1_000).filter(|id| accepts(1, *id)).count(),
            RESERVATIONS_MAX
        );
        assert_eq!(
            [accepts(2, 0), accepts(3, 0), accepts(1, 0)],
            [true, false, true]
        );
        table.sweep(TimeMs(UNPOLLED_MS));
        assert!(table.requesters.is_empty());
    }

    #[test]
    fn unused_grants_idle_the_host_for_a_small_part_of_the_time() {
        const HOUR_MS: u64 = 3_600_000;
        for held_ms in [100, GRANT_MS - 1, GRANT_MS] {
            let mut table = Reservations::default();
            let mut idle_ms = 0;
            for now in (0..HOUR_MS / held_ms).map(|round| TimeMs(round * held_ms)) {
                table.sweep(now);
                table.release(NODE, ID, now);
                idle_ms += table
                    .poll((NODE, ID), 1, now, || granted(0, held_ms))
                    .map_or(0, |_| held_ms);
            }
            assert!(
                (HOUR_MS / 25..HOUR_MS / 16).contains(&idle_ms),
                "{held_ms}: {idle_ms}"
            );
        }
    }

    #[test]
    fn requester_can_reserve_again_after_a_crash() {
        let mut table = Reservations::default();
        for id in 0..RESERVATIONS_MAX as u64 {
            table
                .poll((NODE, ReservationId(id)), usize::MAX, START, || {
                    granted(0, GRANT_MS)
                })
                .unwrap();
        }
        table.sweep(TimeMs(GRANT_MS));
        assert!(
            table
                .poll((NODE, ID), 1, TimeMs(GRANT_MS), Fake::default)
                .unwrap()
                .get()
                .is_none()
        );
    }

    #[test]
    fn slow_run_keeps_its_resources_only_after_a_long_wait() {
        for (waited_ms, is_kept) in [(0, false), (3_600_000, true)] {
            let mut table = Reservations::default();
            table
                .poll((NODE, ID), 1, START, || granted(waited_ms, 60_000))
                .unwrap();
            table.claim(NODE, ID).unwrap();
            table.release(NODE, ID, START);
            table.sweep(TimeMs(UNPOLLED_MS));
            assert_eq!(table.claim(NODE, ID).unwrap().get().is_some(), is_kept);
        }
    }
}
