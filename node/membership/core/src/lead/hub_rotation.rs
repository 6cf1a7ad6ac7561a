//! Selection of the hub that an ordinary node polls for its sector feed.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{NodeId, TimeMs};

use crate::fencing::FencingToken;

/// The node changes hub this often even without a fault. This bounds the effect of a hub that hides
/// a change.
const TURN_MS: u64 = 60_000;
/// Shortened time on one hub after a peer has contradicted the hub's leases. It is not zero,
/// because any peer can claim a contradiction.
const DISPUTED_TURN_MS: u64 = 6_000;
/// Leases are renewed every 3 s and last 6 s. After this time without a renewal, another hub can
/// still supply it in time.
const LEASE_OVERDUE_MS: u64 = 3_400;
/// Time without a newly committed heartbeat of this node (three intervals) after which it asks
/// another hub.
const COMMIT_OVERDUE_MS: u64 = 15_000;
/// Time for which a hub that was silent or behind has the lowest priority.
const PENALTY_MS: u64 = 300_000;

/// How far a hub has followed its sector's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedProgress {
    /// The highest fencing token of any lease.
    pub lease: FencingToken,
    /// This node's newest committed heartbeat sequence number, or `None` if it sends no heartbeats.
    pub committed: Option<u64>,
}

/// The period in which the node polls one hub.
#[derive(Clone, Copy, Debug)]
struct HubTurn {
    hub: NodeId,
    since: TimeMs,
    length_ms: u64,
    /// `None` before the hub's first answer.
    progress: Option<FeedProgress>,
    leased_at: TimeMs,
    committed_at: TimeMs,
}

/// Chooses the hub to poll, and detects one that stays behind. `now` may come from any monotonic
/// clock.
#[derive(Clone, Debug, Default)]
pub struct HubRotation {
    turn: Option<HubTurn>,
    /// The end of each hub's last turn, plus any penalty. The hub with the lowest value is next.
    last_used: BTreeMap<NodeId, TimeMs>,
    /// The last hub, if it made no progress. It is at fault only if the next hub is ahead of it.
    suspect: Option<(NodeId, FeedProgress)>,
}

impl HubRotation {
    /// Returns the hub to poll, and whether this is the first poll of its turn. `hubs` is in order
    /// of preference.
    pub fn pick(
        &mut self,
        now: TimeMs,
        hubs: &[NodeId],
        reaches: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, bool)> {
        self.last_used.retain(|hub, _| hubs.contains(hub));
        if !self.turn.is_some_and(|turn| hubs.contains(&turn.hub)) {
            let hub = hubs
                .iter()
                .copied()
                .min_by_key(|hub| (!reaches(*hub), self.last_used.get(hub).copied()));
            self.turn = hub.map(|hub| HubTurn {
                hub,
                since: now,
                length_ms: TURN_MS,
                progress: None,
                leased_at: now,
                committed_at: now,
            });
        }
        self.turn.map(|turn| (turn.hub, turn.progress.is_none()))
    }

    /// Ends the turn of a hub that gave no usable answer. `is_silent` is set if the poll timed out.
    pub fn on_failure(&mut self, now: TimeMs, is_silent: bool) {
        self.end_turn(if is_silent {
            now.plus_ms(PENALTY_MS)
        } else {
            now
        });
    }

    /// Shortens the turn, because a peer knows of a lease or quarantine that the hub may be hiding.
    pub const fn on_dispute(&mut self) {
        if let Some(turn) = &mut self.turn {
            turn.length_ms = DISPUTED_TURN_MS;
        }
    }

    /// Records an answer. Returns the previous hub if this answer proves that it was behind.
    pub fn on_answer(&mut self, now: TimeMs, progress: FeedProgress) -> Option<NodeId> {
        let turn = self.turn.as_mut()?;
        let hub = turn.hub;
        let before = turn.progress.replace(progress);
        if before.is_none_or(|before| progress.lease > before.lease) {
            turn.leased_at = now;
        }
        if progress.committed.is_none()
            || before.is_none_or(|before| progress.committed > before.committed)
        {
            turn.committed_at = now;
        }

        let is_lease_overdue = now.since_ms(turn.leased_at) >= LEASE_OVERDUE_MS;
        let is_commit_overdue = now.since_ms(turn.committed_at) >= COMMIT_OVERDUE_MS;
        let is_over = now.since_ms(turn.since) >= turn.length_ms;

        // The previous hub was behind if this one already has what was overdue there.
        let is_behind = |(_, previous): &(NodeId, FeedProgress)| {
            progress.lease > previous.lease
                || previous.committed.is_some() && progress.committed > previous.committed
        };
        let behind = self
            .suspect
            .take()
            .filter(is_behind)
            .map(|(last, _)| last)
            .filter(|last| *last != hub);
        self.last_used
            .extend(behind.map(|last| (last, now.plus_ms(PENALTY_MS))));

        if is_lease_overdue || is_commit_overdue {
            // Compare only what was overdue. The other value advances between any two polls.
            let lease = if is_lease_overdue {
                progress.lease
            } else {
                FencingToken::new(u64::MAX, u64::MAX)
            };
            let committed = if is_commit_overdue {
                progress.committed
            } else {
                None
            };
            self.suspect = Some((hub, FeedProgress { lease, committed }));
        }

        if is_lease_overdue || is_commit_overdue || is_over {
            self.end_turn(now);
        }
        behind
    }

    fn end_turn(&mut self, until: TimeMs) {
        self.last_used
            .extend(self.turn.take().map(|turn| (turn.hub, until)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUBS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Polls every 3.5 s for `seconds`. `answer` returns a hub's lease index and committed sequence
    /// number at a second. Returns the hubs in the order of their turns, and those found to be
    /// behind.
    fn run(seconds: u64, answer: impl Fn(u64, u64) -> Option<(u64, u64)>) -> (Vec<u64>, Vec<u64>) {
        let mut rotation = HubRotation::default();
        let mut turns = Vec::new();
        let mut behind = Vec::new();
        for now in (0..seconds * 1_000).step_by(3_500).map(TimeMs) {
            let (hub, is_first) = rotation.pick(now, &HUBS, |_| true).unwrap();
            turns.extend(is_first.then_some(hub.0));
            let Some((lease, committed)) = answer(hub.0, now.0 / 1_000) else {
                rotation.on_failure(now, true);
                continue;
            };
            let progress = FeedProgress {
                lease: FencingToken::new(1, lease),
                committed: Some(committed),
            };
            behind.extend(rotation.on_answer(now, progress).map(|hub| hub.0));
        }
        (turns, behind)
    }

    #[test]
    fn healthy_hubs_take_turns() {
        assert_eq!(
            run(240, |_, second| Some((second, second / 5))),
            (vec![1, 2, 3, 1], vec![])
        );
    }

    #[test]
    fn silent_hub_is_left_at_once_and_skipped() {
        assert_eq!(
            run(180, |hub, second| (hub != 1).then_some((second, second))),
            (vec![1, 2, 3, 2], vec![])
        );
    }

    #[test]
    fn hub_that_withholds_leases_or_commits_is_named() {
        let leases = run(180, |hub, second| {
            Some((if hub == 1 { 0 } else { second }, second))
        });
        let commits = run(180, |hub, second| {
            Some((second, if hub == 1 { 0 } else { second }))
        });
        assert_eq!((&leases, &commits), (&(vec![1, 2, 3, 2], vec![1]), &leases));
    }

    #[test]
    fn no_hub_is_blamed_for_a_sector_without_progress() {
        assert_eq!(run(120, |_, _| Some((7, 7))).1, Vec::<u64>::new());
        assert_eq!(run(120, |_, second| Some((second, 7))).1, Vec::<u64>::new());
    }

    #[test]
    fn disputed_hub_is_left_early_but_not_at_once() {
        let mut rotation = HubRotation::default();
        let polled = [0, 3_000, 6_000, 9_000, 12_000, 15_000, 18_000].map(|ms| {
            let (hub, _) = rotation.pick(TimeMs(ms), &HUBS, |_| true).unwrap();
            if ms == 0 {
                rotation.on_dispute();
            }
            rotation.on_answer(
                TimeMs(ms),
                FeedProgress {
                    lease: FencingToken::new(1, ms),
                    committed: None,
                },
            );
            hub.0
        });
        assert_eq!(polled, [1, 1, 1, 2, 2, 2, 2]);
    }
}
