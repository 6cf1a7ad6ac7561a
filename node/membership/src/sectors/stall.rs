//! Stall detection: a sans-IO watchdog for a coordinator that sends Raft heartbeats but commits no
//! leases.

use std::collections::BTreeMap;

use mesh30k_consensus::group::MemberId;
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_types::time::TimeUs;

/// Time for which a leader may send heartbeats without committing a lease. An honest leader commits
/// a lease at least every 6 s.
pub(super) const STALL_US: i64 = 15_000_000;
/// Maximum time counted for one heartbeat. A partition, a paused process or a clock step therefore
/// counts very little.
const STEP_MAX_US: i64 = 1_500_000;

/// Measures how long each leader has sent heartbeats to this voter since the last committed lease.
/// The time adds up across terms.
#[derive(Debug, Default)]
pub(super) struct StallWatch {
    newest_lease: FencingToken,
    /// The group's count of accepted appends, and the time at which it last changed.
    heard: Option<(u64, TimeUs)>,
    stalled_us: BTreeMap<MemberId, i64>,
}

impl StallWatch {
    /// Returns the leader if it has stalled. `leader` is `None` while no other node is expected to
    /// commit leases.
    pub(super) fn poll(
        &mut self,
        now: TimeUs,
        leader: Option<MemberId>,
        heard: u64,
        newest_lease: FencingToken,
    ) -> Option<MemberId> {
        if std::mem::replace(&mut self.newest_lease, newest_lease) != newest_lease {
            self.stalled_us.clear();
        }
        if self.heard.is_some_and(|(count, _)| count == heard) {
            return None;
        }
        let ((_, since), leader) = self.heard.replace((heard, now)).zip(leader)?;
        let stalled_us = self.stalled_us.entry(leader).or_default();
        *stalled_us += now.since_us(since).clamp(0, STEP_MAX_US);
        if *stalled_us < STALL_US {
            return None;
        }
        self.stalled_us.remove(&leader);
        Some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls once per second. `at` returns the leader, the heartbeat count and the newest lease's
    /// index.
    fn first_stall(at: impl Fn(u64) -> (Option<MemberId>, u64, u64)) -> Option<(u64, MemberId)> {
        let mut watch = StallWatch::default();
        (0..600).find_map(|second| {
            let (leader, heard, lease) = at(second);
            let now = TimeUs(second as i64 * 1_000_000);
            Some((
                second,
                watch.poll(now, leader, heard, FencingToken::new(1, lease))?,
            ))
        })
    }

    #[test]
    fn names_leader_that_commits_no_lease_even_across_terms() {
        assert_eq!(first_stall(|second| (Some(2), second, 7)), Some((15, 2)));
        assert_eq!(
            first_stall(|second| ((second % 2 == 0).then_some(2), second, 7)),
            Some((30, 2))
        );
    }

    #[test]
    fn slow_or_unreachable_leader_is_not_named() {
        assert_eq!(first_stall(|second| (Some(2), second, second / 14)), None);
        assert_eq!(
            first_stall(|second| (Some(2), second / 100, 7)),
            None,
            "it is heard once in 100 s"
        );
        assert_eq!(first_stall(|second| (None, second, 7)), None);
    }
}
