//! Target selection for leadership transfer.

use std::cmp::Reverse;
use std::time::Duration;

use crate::group::MemberId;

/// Maximum time that a stopping leader spends on leadership transfer. After that it stops anyway,
/// and the other voters hold an election.
pub const STEP_DOWN_MAX: Duration = Duration::from_secs(1);
/// Timeout for one leadership transfer attempt. When it expires, the next voter is tried.
pub(crate) const TAKEOVER_TIMEOUT: Duration = Duration::from_millis(300);

/// A candidate for leadership transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransferTarget {
    pub(crate) member: MemberId,
    /// Highest log index known to be replicated on the voter.
    pub(crate) matched: Option<u64>,
    /// Whether the voter responded within the last lease period.
    pub(crate) is_heard: bool,
    /// Number of transfer attempts to this voter so far.
    pub(crate) asked: u32,
}

/// Selects the target of a leadership transfer among the responsive voters. Prefers the voter with
/// the fewest attempts, and breaks ties by longest log. Attempts come first because a voter that
/// failed to take over may be down.
pub(crate) fn next_leader(targets: impl IntoIterator<Item = TransferTarget>) -> Option<MemberId> {
    let alive = targets.into_iter().filter(|target| target.is_heard);
    alive
        .min_by_key(|target| (target.asked, Reverse(target.matched), target.member))
        .map(|target| target.member)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn target(
        member: MemberId,
        matched: Option<u64>,
        is_heard: bool,
        asked: u32,
    ) -> TransferTarget {
        TransferTarget {
            member,
            matched,
            is_heard,
            asked,
        }
    }

    #[test]
    fn rotates_through_responsive_voters_by_log_length() {
        let behind = target(1, Some(3), true, 0);
        let dead = target(2, Some(9), false, 0);
        let ahead = target(3, Some(7), true, 0);
        assert_eq!(next_leader([behind, dead, ahead]), Some(3));
        assert_eq!(
            next_leader([behind, dead, TransferTarget { asked: 1, ..ahead }]),
            Some(1)
        );
        assert_eq!(
            next_leader([
                TransferTarget { asked: 1, ..behind },
                TransferTarget { asked: 1, ..ahead }
            ]),
            Some(3)
        );
        assert_eq!(
            next_leader([behind, target(4, None, true, 0)]),
            Some(1),
            "who has nothing comes last"
        );
        assert_eq!(
            next_leader([target(5, Some(3), true, 0), behind]),
            Some(1),
            "all nodes choose the same successor"
        );
    }

    #[test]
    fn no_target_without_responsive_voters() {
        assert_eq!(next_leader([target(2, Some(9), false, 0)]), None);
        assert_eq!(next_leader([]), None);
    }
}
