//! Preemption: keeps a part away from a host whose owner has stopped it or is draining the machine.
//!
//! The host decides how long it refuses the part, with [`Bans`]. That holds even if the requester
//! restarts. The requester only backs off, with `Avoidance`, so that the part goes to another host
//! if there is one.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_types::failure::FailureCode;

use crate::order::RunId;
use crate::schedule::CandidateId;

/// How long a host refuses a part that its owner has stopped.
pub const BAN_MS: u64 = 600_000;
/// Delay before a part asks the same host again.
const ASK_AGAIN: Backoff = Backoff::from_millis(2_000, 30_000);

/// The parts that a host's owner has stopped. A ban covers all attempts of its part.
#[derive(Debug, Default)]
pub struct Bans {
    expiries: BTreeMap<(NodeId, Hash, u32), TimeMs>,
}

impl Bans {
    /// Bans the part of a run for [`BAN_MS`].
    pub fn insert(&mut self, requester: NodeId, run: RunId, now: TimeMs) {
        self.expiries.retain(|_, expiry| now < *expiry);
        self.expiries
            .insert((requester, run.task, run.part), now.plus_ms(BAN_MS));
    }

    /// Returns whether the part of a run is banned.
    pub fn contains(&self, requester: NodeId, run: RunId, now: TimeMs) -> bool {
        self.expiries
            .get(&(requester, run.task, run.part))
            .is_some_and(|expiry| now < *expiry)
    }
}

/// The candidates that the parts of one task avoid for now.
#[derive(Debug, Default)]
pub(crate) struct Avoidance {
    parts: BTreeMap<u32, BTreeMap<CandidateId, Refusals>>,
    stopped: BTreeSet<u32>,
}

#[derive(Debug)]
struct Refusals {
    count: u32,
    retry_at: TimeMs,
}

impl Avoidance {
    pub(crate) fn on_refused(
        &mut self,
        part: u32,
        on: CandidateId,
        code: FailureCode,
        now: TimeMs,
    ) {
        if code == FailureCode::Preempted {
            self.stopped.insert(part);
        }
        let refusals = self
            .parts
            .entry(part)
            .or_default()
            .entry(on)
            .or_insert(Refusals {
                count: 0,
                retry_at: now,
            });
        refusals.retry_at = now.plus_ms(ASK_AGAIN.delay_ms(refusals.count));
        refusals.count = refusals.count.saturating_add(1);
    }

    pub(crate) fn on_part_ended(&mut self, part: u32) {
        self.parts.remove(&part);
        self.stopped.remove(&part);
    }

    /// Returns whether an owner has stopped a part. Later tasks need not wait behind it.
    pub(crate) fn was_stopped(&self, part: u32) -> bool {
        self.stopped.contains(&part)
    }

    pub(crate) fn allows(&self, part: u32, on: CandidateId, now: TimeMs) -> bool {
        self.parts
            .get(&part)
            .and_then(|hosts| hosts.get(&on))
            .is_none_or(|refusals| refusals.retry_at <= now)
    }

    /// Returns whether a candidate has ever refused a part. A queued part is never moved to such a
    /// candidate.
    pub(crate) fn has_refused(&self, part: u32, on: CandidateId) -> bool {
        self.parts
            .get(&part)
            .is_some_and(|hosts| hosts.contains_key(&on))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ban_covers_later_attempts_of_one_part_until_it_expires() {
        let node = NodeId(1);
        let run = RunId {
            task: Hash::ZERO,
            part: 0,
            attempt: 0,
            work: Hash::ZERO,
        };
        let mut bans = Bans::default();
        bans.insert(node, run, TimeMs(0));
        assert!(bans.contains(node, RunId { attempt: 1, ..run }, TimeMs(BAN_MS - 1)));
        assert!(!bans.contains(node, RunId { part: 1, ..run }, TimeMs(0)));
        assert!(!bans.contains(node, run, TimeMs(BAN_MS)));
    }
}
