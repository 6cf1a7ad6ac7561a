//! Reservations: entries that wait like jobs, and whose resources a job takes over later (late
//! binding).

use super::{Claim, Entry, Kind, Precedence, Queue, Room, Stage, Ticket};

/// How long after a grant the queue expects the next reservation of the same backlog.
const SUCCESSOR_MS: u64 = 1_000;

/// A reservation that holds resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The time from its arrival until it was granted.
    pub waited_ms: u64,
    /// The time since it was granted.
    pub held_ms: u64,
    /// True if another node's work waits.
    pub is_contended: bool,
}

impl Entry {
    pub(super) fn expects_successor(&self, now_ms: u64) -> bool {
        self.kind == Kind::Reservation
            && self.stage == Stage::Running
            && now_ms.saturating_sub(self.started_ms) < SUCCESSOR_MS
    }
}

impl Queue {
    /// Adds a waiting reservation, which [`Self::admit`] grants. The caller limits their number.
    pub fn reserve(&mut self, claim: Claim, now_ms: u64) -> Ticket {
        self.insert(Entry {
            kind: Kind::Reservation,
            ..Entry::new(claim, now_ms)
        })
    }

    /// Returns the state of a reservation that holds resources.
    pub fn turn(&self, ticket: Ticket, now_ms: u64) -> Option<Turn> {
        let entry = self
            .entries
            .get(&ticket)
            .filter(|it| it.kind == Kind::Reservation && it.stage == Stage::Running)?;
        let is_rival = |other: &Entry| {
            other.wants_to_run() && other.claim.person.node != entry.claim.person.node
        };
        Some(Turn {
            waited_ms: entry.started_ms.saturating_sub(entry.arrived_ms),
            held_ms: now_ms.saturating_sub(entry.started_ms),
            is_contended: self.entries.values().any(is_rival),
        })
    }

    /// Takes back the resources of a granted reservation whose job is not ready. When the job is
    /// ready, it goes ahead of the fair order.
    pub fn defer(&mut self, ticket: Ticket, now_ms: u64) {
        if self.turn(ticket, now_ms).is_some() {
            self.set_stage(ticket, Stage::Deferred, now_ms);
        }
    }

    /// Replaces a reservation by a waiting job. If the reservation was granted and covers the
    /// claim, the job has its turn: it is admitted next, or goes ahead of the fair order if the
    /// reservation was deferred.
    pub fn take_over(&mut self, reserved: Ticket, claim: Claim, now_ms: u64) -> Ticket {
        let reservation = self
            .entries
            .get(&reserved)
            .copied()
            .filter(|it| it.kind == Kind::Reservation);
        let Some(reservation) = reservation.filter(|it| it.claim.person == claim.person) else {
            return self.enter(claim, now_ms);
        };

        let precedence = match reservation.stage {
            _ if !reservation.claim.needs.contains(claim.needs) => Precedence::Ordinary,
            _ if reservation.claim.gpu_share_bytes < claim.gpu_share_bytes => Precedence::Ordinary,
            Stage::Running => Precedence::Granted,
            Stage::Deferred => Precedence::Deferred,
            Stage::Waiting | Stage::Parked | Stage::Suspended => Precedence::Ordinary,
        };

        self.remove(reserved, now_ms);
        self.insert(Entry {
            precedence,
            ..Entry::new(claim, now_ms)
        })
    }

    /// Keeps room for the reservation that will follow a grant (anticipatory scheduling). Otherwise
    /// a backlog would lose the rest of a large gap to others during one round trip.
    pub(super) fn without_successor(&self, free: Room, granted: &Entry) -> Room {
        let successor = Entry {
            stage: Stage::Waiting,
            ..*granted
        };
        let has_arrived = self
            .entries
            .values()
            .any(|other| other.wants_to_run() && other.is_like(granted));
        if has_arrived || !free.fits(&successor) {
            return free;
        }
        free.without(&successor, &free)
    }

    /// Subtracts from `free` the resources of deferred reservations like `entry`. Granting those
    /// resources to the same backlog again would bind all of its tasks to this host while one
    /// environment is built.
    pub(super) fn without_promised(&self, free: Room, entry: &Entry) -> Room {
        if entry.kind != Kind::Reservation {
            return free;
        }
        let deferred = self
            .entries
            .values()
            .filter(|other| other.stage == Stage::Deferred && other.is_like(entry));
        deferred.fold(free, |room, other| room.without(other, &room))
    }
}
