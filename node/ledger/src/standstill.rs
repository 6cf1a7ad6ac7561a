//! What to say of a chain that stands still, or only seems to because a clock is wrong.

use mesh30k_consensus::finality::halt::RECOVER_COMMAND;
use mesh30k_ledger::types::{Height, SpanMs, TimeMs};

/// A chain that made no block for so long stands still, ms: three times the pause of an idle one.
const STILL_MS: u64 = 15_000;
/// And for so long without a reason that its clocks give, ms: twelve times.
const STALLED_MS: u64 = 60_000;
/// Block time and this node's clock may differ by so much, ms: what validators let a leader order.
const CLOCKS_APART_MS: u64 = mesh30k_chain::MAX_ORDER_AHEAD_MS;

/// What a node sees of its chain's progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// By this node's clock, which may be wrong.
    pub(crate) now: TimeMs,
    /// The last final block.
    pub(crate) height: Height,
    pub(crate) block_time: TimeMs,
    /// How long ago it became final here, or this node started, whatever clocks say.
    pub(crate) still_ms: u64,
    /// Whether any block became final since this node started.
    pub(crate) has_advanced: bool,
}

impl Progress {
    /// What is wrong, until when, and what to do; nothing while all is well.
    pub(crate) fn complaint(&self) -> Option<String> {
        let Self { now, height, block_time, still_ms, has_advanced } = *self;
        let (ahead_ms, behind_ms) = (block_time.0.saturating_sub(now.0), now.0.saturating_sub(block_time.0));
        if height.0 == 0 {
            return (still_ms > STALLED_MS).then(|| {
                format!(
                    "this node has no block after {}: it still fetches a snapshot, or fewer than two thirds of the validators run or \
                     can be reached",
                    SpanMs(still_ms)
                )
            });
        }
        // Only blocks that arrive say anything about this node's clock.
        let do_blocks_arrive = has_advanced && still_ms <= STILL_MS;
        if ahead_ms > CLOCKS_APART_MS {
            let apart = SpanMs(ahead_ms);
            return Some(if !do_blocks_arrive {
                format!(
                    "no block can become final for another {apart}: the last one, {height}, is that far ahead of this node's clock, and block \
                     time never goes back. Clocks of most validators were ahead and have been set right; the ledger goes on by itself \
                     once that time has come. If it is this node's clock that is wrong, set it"
                )
            } else {
                format!(
                    "this node's clock is {apart} behind the blocks that become final: set it, or what is signed here has expired"
                )
            });
        }
        if still_ms > STALLED_MS {
            return Some(format!(
                "no block has become final here for {}, the last is {height}: fewer than two thirds of the validators agree or can be \
                 reached; if so many are lost for good, see `{RECOVER_COMMAND}` and docs/operating/recovery.md",
                SpanMs(still_ms)
            ));
        }
        (behind_ms > STALLED_MS).then(|| {
            let why = if do_blocks_arrive {
                "though blocks arrive: either this node is catching up, or its clock is that far ahead; if this stays, set the clock"
            } else {
                "and no newer one arrives: this node has not reached the validators yet, or the chain stands still"
            };
            format!("the last final block here, {height}, is of {} ago by this node's clock, {why}", SpanMs(behind_ms))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn complaint(block_ahead_ms: i64, still_ms: u64) -> Option<String> {
        let now = TimeMs(100 * HOUR_MS);
        let block_time = TimeMs(now.0.saturating_add_signed(block_ahead_ms));
        Progress { now, height: Height(7), block_time, still_ms, has_advanced: true }.complaint()
    }

    #[test]
    fn a_node_that_gets_no_blocks_says_so_and_blames_no_clock() {
        let started = |height, still_ms, has_advanced| {
            Progress { now: TimeMs(HOUR_MS), height: Height(height), block_time: TimeMs(0), still_ms, has_advanced }
                .complaint()
        };
        for said in [started(7, 1_000, false), started(7, 59_000, false), started(7, 20_000, true)] {
            assert!(said.as_ref().unwrap().ends_with("the chain stands still"), "{said:?}");
        }
        assert_eq!(started(0, 59_000, false), None);
        assert!(started(0, 61_000, false).unwrap().contains("no block after 1 min 1 s"));
    }

    #[test]
    fn it_says_why_a_chain_stands_until_when_and_whose_clock_is_wrong() {
        let hour = HOUR_MS as i64;
        assert_eq!(complaint(-5_000, 5_000), None);
        assert_eq!(complaint(2_000, 1_000), None);
        for (ahead_ms, still_ms, said) in [
            (hour - 90_000, 90_000, "no block can become final for another 58 min 30 s"),
            (hour, 1_000, "this node's clock is 1 h behind"),
            (-hour, 1_000, "or its clock is that far ahead"),
            (-hour, HOUR_MS, "no block has become final here for 1 h, the last is 7"),
            // Its clock says nothing about how long it is.
            (0, 61_000, "no block has become final here for 1 min 1 s"),
        ] {
            let complaint = complaint(ahead_ms, still_ms).unwrap();
            assert!(complaint.contains(said), "{complaint}");
        }
    }
}
