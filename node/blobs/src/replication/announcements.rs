//! The schedule for announcing this node's public blobs to the voters that store their provider
//! records.

use std::collections::BTreeMap;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};

/// The renewal interval grows by this much for each of this node's records. A connection costs
/// about 5 kB, so renewals average 100 bytes per second until the interval reaches its maximum.
const RENEW_PER_RECORD_MS: u64 = 50_000;
/// Limits of the renewal interval. It is as short as the traffic allows, because a voter loses its
/// records in a restart.
const RENEW_MS_MIN: u64 = 600_000;
const RENEW_MS_MAX: u64 = 6 * 3_600_000;
/// Delay after the first failure. It doubles with each further failure, up to the renewal interval.
const RETRY_MS_MIN: u64 = 30_000;

/// The schedule of this node's announcements, by voter and blob.
#[derive(Default)]
pub(super) struct Announcements(BTreeMap<(NodeId, Hash), RecordSchedule>);

#[derive(Clone, Copy, Default)]
struct RecordSchedule {
    next: TimeMs,
    /// Number of consecutive failures.
    failures: u32,
}

impl Announcements {
    /// Sets the records that should exist, and returns those that are due. A new record is due at
    /// once.
    ///
    /// The result is ordered by voter, so that its announcements share one connection.
    pub(super) fn due(
        &mut self,
        wanted: impl Iterator<Item = (NodeId, Hash)>,
        now: TimeMs,
    ) -> Vec<(NodeId, Hash)> {
        self.0 = wanted
            .map(|record| (record, self.0.get(&record).copied().unwrap_or_default()))
            .collect();
        self.0
            .iter()
            .filter(|(_, schedule)| schedule.next <= now)
            .map(|(record, _)| *record)
            .collect()
    }

    /// Schedules the next announcement of `record`, after one that started at `started`.
    pub(super) fn on_answer(&mut self, record: (NodeId, Hash), is_stored: bool, started: TimeMs) {
        let renew_ms = (self.0.len() as u64)
            .saturating_mul(RENEW_PER_RECORD_MS)
            .clamp(RENEW_MS_MIN, RENEW_MS_MAX);
        let Some(schedule) = self.0.get_mut(&record) else {
            return;
        };
        let retry_ms = Backoff::from_millis(RETRY_MS_MIN, renew_ms).delay_ms(schedule.failures);
        schedule.failures = if is_stored {
            0
        } else {
            schedule.failures.saturating_add(1)
        };
        schedule.next = started.plus_ms(if is_stored { renew_ms } else { retry_ms });
    }
}

#[cfg(test)]
mod tests {
    use super::super::provider_table::RECORD_LIFETIME_MS;
    use super::*;

    /// Returns the minute of each announcement. `voter` gives the voter at a minute, and whether it
    /// stores records.
    fn minutes(blobs: u8, end: u64, voter: impl Fn(u64) -> (u64, bool)) -> Vec<u64> {
        let mut schedule = Announcements::default();
        let mut sent = Vec::new();
        for minute in 0..end {
            let now = TimeMs(minute * 60_000);
            let (node, is_stored) = voter(minute);
            for record in schedule.due((0..blobs).map(|blob| (NodeId(node), Hash([blob; 32]))), now)
            {
                schedule.on_answer(record, is_stored, now);
                sent.push(minute);
            }
        }
        sent
    }

    #[test]
    fn failure_is_retried_with_backoff_and_a_new_voter_is_told_at_once() {
        assert_eq!(
            minutes(1, 20, |minute| (1, minute >= 5)),
            [0, 1, 2, 4, 8, 18]
        );
        assert_eq!(
            minutes(1, 12, |minute| (u64::from(minute >= 3), true)),
            [0, 3]
        );
    }

    #[test]
    fn renewal_traffic_does_not_grow_with_the_number_of_blobs() {
        const { assert!(2 * RENEW_MS_MAX < RECORD_LIFETIME_MS) };
        for blobs in [1, 20, 250] {
            let renewals = minutes(blobs, 600, |_| (1, true)).len() - usize::from(blobs);
            assert!(
                (1..=720).contains(&renewals),
                "{renewals} renewals of {blobs} blobs in ten hours"
            );
        }
    }
}
