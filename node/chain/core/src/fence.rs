//! Fencing of a node that has lost its voting history.
//!
//! After a restore or the loss of a file, a node does not know what it has signed. It follows the
//! chain as an observer until it can sign in a way that cannot conflict with any earlier vote: with
//! a new key, or in a new round.
//!
//! An intact sign-log does not end the fence. It prevents votes for two conflicting blocks, but a
//! lost database also held the Raft vote, the Raft log and the stances of the agreement. Without
//! them, the node could elect a second leader in a term, or one that lacks ordered blocks. The
//! sign-log does allow a [recovery statement](crate::check_statement), which leads to a new round.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{Height, NetworkKind, TimeMs};

/// Returns how long the only validator listens for nodes with later blocks, in ms. The members of a
/// private mesh redial it every second. Other nodes do so every five seconds, and may try other
/// hubs first.
pub const fn listen_ms(kind: NetworkKind) -> u64 {
    if kind.is_membership_closed() {
        8_000
    } else {
        20_000
    }
}

/// What a fenced node has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Fence {
    /// Only its sign-log.
    Votes,
    /// Perhaps also final blocks, which other nodes may have.
    Blocks,
    /// Perhaps also the records of other members, as after restoring an old backup. A ledger that
    /// lists only this node then does not prove that no other node exists.
    Members,
}

/// The way in which a fenced node may sign again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceExit {
    /// The chain advances without this node, so the validators can add it again with a new key.
    NewKey,
    /// This node is the only validator, and nobody has a block after `height`.
    NewRound { height: Height },
}

/// The result of asking all peers for their last block.
#[derive(Clone, Copy, Debug)]
pub struct FenceSurvey {
    /// This node's last block, read after the peers have answered.
    pub height: Height,
    /// Whether this node is the only validator at that block.
    pub is_only_validator: bool,
    /// The highest block height that a node listed in the ledger has reported. A height above this
    /// node's counts only with a proof.
    pub member_height: Option<Height>,
    /// The highest proven block of any other peer, which may have joined after `height`.
    pub guest_height: Option<Height>,
    /// Whether a permanent member did not answer. On a public network: whether there are other
    /// nodes, and none answered.
    pub has_absent_member: bool,
}

/// Decides from repeated surveys when a fence ends.
#[derive(Debug)]
pub struct FenceWatch {
    fence: Fence,
    listens_until: TimeMs,
    /// This node's height when it first had caught up with all members.
    caught_up_at: Option<Height>,
    /// The highest block that any peer has proven. It still exists after that peer has
    /// disconnected.
    highest_seen: Option<Height>,
}

impl FenceWatch {
    /// Starts watching at the monotonic time `now`.
    pub fn new(fence: Fence, kind: NetworkKind, now: TimeMs) -> Self {
        Self {
            fence,
            listens_until: now.plus_ms(listen_ms(kind)),
            caught_up_at: None,
            highest_seen: None,
        }
    }

    /// Returns the exit that is safe after `survey`, if there is one.
    pub fn step(&mut self, now: TimeMs, survey: &FenceSurvey) -> Option<FenceExit> {
        let height = survey.height;
        self.highest_seen = self
            .highest_seen
            .max(survey.member_height)
            .max(survey.guest_height);

        if survey.is_only_validator {
            let has_witness = self.fence != Fence::Members || survey.member_height.is_some();
            let has_heard_all =
                has_witness && !survey.has_absent_member && now >= self.listens_until;
            let has_all_blocks =
                self.highest_seen <= Some(height) && (self.fence == Fence::Votes || has_heard_all);
            return has_all_blocks.then_some(FenceExit::NewRound { height });
        }

        // Keep the old key while the chain is stalled, because a recovery on this node would need
        // it.
        let is_caught_up = survey.member_height.is_some_and(|theirs| theirs <= height);
        if !is_caught_up {
            return None;
        }
        let caught_up_at = *self.caught_up_at.get_or_insert(height);
        (caught_up_at < height).then_some(FenceExit::NewKey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALONE: FenceSurvey = FenceSurvey {
        height: Height(10),
        is_only_validator: true,
        member_height: None,
        guest_height: None,
        has_absent_member: false,
    };
    const NEW_ROUND: Option<FenceExit> = Some(FenceExit::NewRound { height: Height(10) });
    const KIND: NetworkKind = NetworkKind::Private;
    const LISTEN_MS: u64 = listen_ms(KIND);
    const LATER: TimeMs = TimeMs(LISTEN_MS);

    #[test]
    fn only_validator_listens_and_waits_for_absent_members() {
        let absent = FenceSurvey {
            has_absent_member: true,
            ..ALONE
        };
        let mut watch = FenceWatch::new(Fence::Blocks, KIND, TimeMs(0));
        assert_eq!(watch.step(TimeMs(LISTEN_MS - 1), &ALONE), None);
        assert_eq!(watch.step(LATER, &absent), None);
        assert_eq!(watch.step(LATER, &ALONE), NEW_ROUND);
        assert_eq!(
            FenceWatch::new(Fence::Votes, KIND, TimeMs(0)).step(TimeMs(0), &absent),
            NEW_ROUND
        );
    }

    #[test]
    fn restored_node_never_assumes_that_it_is_alone() {
        let mut watch = FenceWatch::new(Fence::Members, KIND, TimeMs(0));
        assert_eq!(watch.step(TimeMs(u64::MAX), &ALONE), None);
        assert_eq!(
            watch.step(
                LATER,
                &FenceSurvey {
                    member_height: Some(Height(10)),
                    ..ALONE
                }
            ),
            NEW_ROUND
        );
    }

    #[test]
    fn later_block_on_any_peer_must_be_fetched_first() {
        let behind = FenceSurvey {
            height: Height(9),
            ..ALONE
        };
        let ahead = Some(Height(10));
        for survey in [
            FenceSurvey {
                member_height: ahead,
                ..behind
            },
            FenceSurvey {
                guest_height: ahead,
                ..behind
            },
        ] {
            let mut watch = FenceWatch::new(Fence::Blocks, KIND, TimeMs(0));
            assert_eq!(watch.step(LATER, &survey), None);
            assert_eq!(
                watch.step(LATER, &behind),
                None,
                "the peer has disconnected"
            );
            assert_eq!(watch.step(LATER, &ALONE), NEW_ROUND);
        }
    }

    #[test]
    fn key_is_replaced_only_while_the_chain_advances() {
        let mut watch = FenceWatch::new(Fence::Blocks, KIND, TimeMs(0));
        for (own, theirs, exit) in [
            (1, 9, None),
            (5, 9, None),
            (9, 9, None),
            (9, 9, None),
            (10, 10, Some(FenceExit::NewKey)),
        ] {
            let member_height = Some(Height(theirs));
            let survey = FenceSurvey {
                height: Height(own),
                member_height,
                is_only_validator: false,
                ..ALONE
            };
            assert_eq!(watch.step(LATER, &survey), exit);
        }
    }
}
