//! Stall diagnostics: explains why the chain has stalled, or only appears to because a clock is
//! wrong.

use mesh30k_consensus::finality::halt::RECOVER_COMMAND;
use mesh30k_ledger::types::{Height, NetworkKind, NodeId, SpanMs, TimeMs};

/// If no block arrives for this many ms, the chain is considered not to be advancing. Equals three
/// idle block intervals.
pub(crate) const NO_PROGRESS_MS: u64 = 15_000;
/// If no block arrives for this many ms, a stall is reported. Equals twelve idle block intervals.
const STALLED_MS: u64 = 60_000;
/// Maximum clock skew between block time and the local clock, in ms. Validators enforce the same
/// limit.
const CLOCKS_APART_MS: u64 = mesh30k_chain_core::MAX_ORDER_AHEAD_MS;

/// A node's view of the chain's progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The local wall-clock time, which may be wrong.
    pub(crate) now: TimeMs,
    /// The height of the last final block.
    pub(crate) height: Height,
    pub(crate) block_time: TimeMs,
    /// Time since the last block became final on this node, measured by the monotonic clock.
    /// Initially the time since startup.
    pub(crate) still_ms: u64,
    /// Whether any block has become final since the node started.
    pub(crate) has_advanced: bool,
    /// Whether the chain has only one validator, so that there is no quorum to lose.
    pub(crate) has_one_validator: bool,
}

/// What a node knows about the block that does not become final.
#[derive(Clone, Debug)]
pub(crate) enum Blocker {
    /// The node has evidence of a split order.
    SplitOrder { proposer: NodeId, height: Height },
    /// The block lacks the votes of these validators.
    MissingVotes {
        proposer: NodeId,
        height: Height,
        missing: Vec<NodeId>,
    },
}

impl Progress {
    /// Returns a message with the problem and its remedy, or `None` if the chain is healthy.
    pub(crate) fn complaint(&self, kind: NetworkKind, blocker: Option<&Blocker>) -> Option<String> {
        let Self {
            now,
            height,
            block_time,
            still_ms,
            has_advanced,
            has_one_validator,
        } = *self;
        // In a private mesh, `status` reports unreachable validators separately, so this advice is
        // for reachable ones. Replacing those needs `--force`.
        let command = if kind.is_membership_closed() {
            "mesh30k node recover --force"
        } else {
            RECOVER_COMMAND
        };

        if let Some(Blocker::SplitOrder { proposer, height }) = blocker {
            return Some(format!(
                "no block has become final on this node for {}: validator {proposer} gave the \
                 validators different blocks at height {height} (a split order), so too few of \
                 them agree; recover the chain without validator {proposer}, see `{command}` and \
                 docs/guides/recovery.md",
                SpanMs(still_ms)
            ));
        }

        let ahead_ms = block_time.0.saturating_sub(now.0);
        let behind_ms = now.0.saturating_sub(block_time.0);
        if height.0 == 0 {
            if still_ms <= STALLED_MS {
                return None;
            }
            return Some(format!(
                "this node has no block after {}: either it is still downloading a snapshot, or \
                 fewer than two thirds of the validators are running and reachable",
                SpanMs(still_ms)
            ));
        }

        // Block timestamps reveal a wrong local clock only while new blocks are arriving.
        let do_blocks_arrive = has_advanced && still_ms <= NO_PROGRESS_MS;
        // Do not blame a stall on the clock, because the next block would correct a wrong block
        // time.
        if ahead_ms > CLOCKS_APART_MS && do_blocks_arrive {
            return Some(format!(
                "this node's clock is {} behind the timestamps of new blocks, so transactions \
                 signed on this node are rejected as expired. Correct this clock; if it is right, \
                 the validators must correct theirs",
                SpanMs(ahead_ms)
            ));
        }

        if still_ms > STALLED_MS {
            let votes = blocker.and_then(missing_votes).unwrap_or_default();
            if kind.is_membership_closed() {
                return Some(format!(
                    "no block has become final on this node for {}, and the last is block \
                     {height}{votes}; run `mesh30k status` on the validators. If they run, and \
                     none reports a slow disk or link, run `{command}` on an operator",
                    SpanMs(still_ms)
                ));
            }
            if has_one_validator {
                return Some(format!(
                    "no block has become final on this node for {}, and the last is block \
                     {height}: the only validator is down, unreachable or not signing. Its owner \
                     should start it, or run `mesh30k status` there",
                    SpanMs(still_ms)
                ));
            }
            return Some(format!(
                "no block has become final on this node for {}, and the last is block {height}: \
                 fewer than two thirds of the validators are known to have voted since{votes}; \
                 `mesh30k status` on a validator names a slow disk or link. Only if validators \
                 are lost permanently, see `{command}` and docs/guides/recovery.md",
                SpanMs(still_ms)
            ));
        }

        if behind_ms <= STALLED_MS {
            return None;
        }
        let why = if do_blocks_arrive {
            "although blocks are arriving: either this node is catching up, or its clock is that \
             far ahead. If this persists, correct this clock; if it is right, the validators must \
             correct theirs"
        } else {
            "and no newer block is arriving: either this node has not reached the validators yet, \
             or the chain has stalled"
        };
        Some(format!(
            "the last final block, {height}, is {} old by this node's clock, {why}",
            SpanMs(behind_ms)
        ))
    }
}

/// Describes the missing votes. A leader can split the order without signing two blocks, by
/// withholding one from a follower. It must then also withhold its own vote.
fn missing_votes(blocker: &Blocker) -> Option<String> {
    let Blocker::MissingVotes {
        proposer,
        height,
        missing,
    } = blocker
    else {
        return None;
    };
    let names: Vec<String> = missing.iter().map(ToString::to_string).collect();
    let mut text = format!(
        ". Block {height} lacks the votes of validators {}",
        names.join(", ")
    );
    if missing.contains(proposer) {
        text += &format!(
            ". If they are running and not slow, its proposer, validator {proposer}, may have \
             split the order"
        );
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn complaint(block_ahead_ms: i64, still_ms: u64) -> Option<String> {
        let now = TimeMs(100 * HOUR_MS);
        let block_time = TimeMs(now.0.saturating_add_signed(block_ahead_ms));
        let progress = Progress {
            now,
            height: Height(7),
            block_time,
            still_ms,
            has_advanced: true,
            has_one_validator: false,
        };
        progress.complaint(NetworkKind::Public, None)
    }

    #[test]
    fn missing_blocks_are_not_blamed_on_clock() {
        let started = |height, still_ms, has_advanced| {
            Progress {
                now: TimeMs(HOUR_MS),
                height: Height(height),
                block_time: TimeMs(0),
                still_ms,
                has_advanced,
                has_one_validator: false,
            }
            .complaint(NetworkKind::Public, None)
        };
        for said in [
            started(7, 1_000, false),
            started(7, 59_000, false),
            started(7, 20_000, true),
        ] {
            assert!(
                said.as_ref().unwrap().ends_with("the chain has stalled"),
                "{said:?}"
            );
        }
        assert_eq!(started(0, 59_000, false), None);
        assert!(
            started(0, 61_000, false)
                .unwrap()
                .contains("no block after 1 min 1 s")
        );
    }

    #[test]
    fn stalled_private_mesh_names_the_command_that_replaces_reachable_validators() {
        let now = TimeMs(HOUR_MS);
        let progress = Progress {
            now,
            height: Height(7),
            block_time: now,
            still_ms: 61_000,
            has_advanced: true,
            has_one_validator: false,
        };
        assert!(
            progress
                .complaint(NetworkKind::Private, None)
                .unwrap()
                .contains("node recover --force")
        );
    }

    #[test]
    fn network_of_one_validator_is_not_told_to_recover_a_quorum() {
        let now = TimeMs(HOUR_MS);
        let progress = Progress {
            now,
            height: Height(7),
            block_time: now,
            still_ms: 61_000,
            has_advanced: true,
            has_one_validator: true,
        };
        let said = progress.complaint(NetworkKind::Public, None).unwrap();
        assert!(
            said.contains("the only validator") && !said.contains("recover"),
            "{said}"
        );
    }

    #[test]
    fn split_order_is_blamed_on_proposer() {
        let now = TimeMs(HOUR_MS);
        let proposer = NodeId(4);
        let height = Height(8);
        let progress = Progress {
            now,
            height: Height(7),
            block_time: now,
            still_ms: 61_000,
            has_advanced: true,
            has_one_validator: false,
        };
        let message = |blocker| {
            progress
                .complaint(NetworkKind::Public, Some(&blocker))
                .unwrap()
        };
        let split = message(Blocker::SplitOrder { proposer, height });
        assert!(
            split.contains("without validator 4") && !split.contains("reachable"),
            "{split}"
        );
        let missing = |node| {
            message(Blocker::MissingVotes {
                proposer,
                height,
                missing: vec![NodeId(2), node],
            })
        };
        assert!(
            missing(proposer).contains("validator 4, may have split")
                && !missing(NodeId(3)).contains("split")
        );
    }

    #[test]
    fn message_names_cause_and_duration() {
        let hour = HOUR_MS as i64;
        assert_eq!(complaint(-5_000, 5_000), None);
        assert_eq!(complaint(2_000, 1_000), None);
        for (ahead_ms, still_ms, said) in [
            (
                hour - 90_000,
                90_000,
                "no block has become final on this node for 1 min 30 s",
            ),
            (hour, 1_000, "this node's clock is 1 h behind"),
            (-hour, 1_000, "or its clock is that far ahead"),
            (
                -hour,
                HOUR_MS,
                "no block has become final on this node for 1 h, and the last is block 7",
            ),
            // The duration comes from the monotonic clock, not the wall clock.
            (
                0,
                61_000,
                "no block has become final on this node for 1 min 1 s",
            ),
        ] {
            let complaint = complaint(ahead_ms, still_ms).unwrap();
            assert!(complaint.contains(said), "{complaint}");
        }
    }
}
