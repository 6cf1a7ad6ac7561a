//! Running totals of this node's paid work in the last 24 hours. The block scan runs backwards from
//! the newest block, so that recent work is counted first. Sans-IO.

use std::collections::BTreeMap;
use std::ops::Range;

use mesh30k_api::earnings::{PaidHour, PaidWork};
use mesh30k_ledger::types::{AgentId, Height, TimeMs};

const HOUR_MS: u64 = 3_600_000;
const HOURS: u64 = 24;

/// The paid work in one block, with the block's time and transaction count.
pub(super) struct BlockPay {
    pub(super) time: TimeMs,
    pub(super) transactions: usize,
    pub(super) work: Vec<(AgentId, PaidWork)>,
}

/// Hourly totals over a contiguous range of blocks.
#[derive(Default)]
pub(super) struct Tally {
    heights: Range<u64>,
    /// Time of the first block in the range.
    since: TimeMs,
    until: TimeMs,
    /// True once the backward scan has reached a block that is too old or is not stored.
    has_beginning: bool,
    hours: BTreeMap<TimeMs, PaidWork>,
    agent_hours: BTreeMap<(TimeMs, AgentId), PaidWork>,
}

impl Tally {
    /// Scans more blocks. `budget` is a soft limit on the number of blocks plus transactions to
    /// scan. `now` is the time of the block at `tip`. Returns true if the totals are complete up to
    /// `tip`.
    pub(super) fn advance<E>(
        &mut self,
        tip: Height,
        now: TimeMs,
        mut budget: usize,
        read: impl Fn(Height) -> Result<Option<BlockPay>, E>,
    ) -> Result<bool, E> {
        let horizon = TimeMs(hour_of(now).0.saturating_sub((HOURS - 1) * HOUR_MS));
        let end = tip.next().0;
        let empty = || Self {
            heights: end..end,
            since: now,
            until: now,
            ..Self::default()
        };
        if self.until <= horizon || self.heights.end > end {
            *self = empty();
        }

        // Scan forwards over the new blocks, and then backwards to the horizon.
        while budget > 0 && self.heights.end < end {
            let Some(block) = read(Height(self.heights.end))? else {
                // The block is missing because the node skipped ahead to a snapshot.
                *self = empty();
                break;
            };
            self.heights.end += 1;
            self.until = block.time;
            budget = budget.saturating_sub(self.add_block(&block));
        }

        while budget > 0 && !self.has_beginning {
            let before = self.heights.start.saturating_sub(1);
            match read(Height(before))?.filter(|block| before > 0 && block.time >= horizon) {
                Some(block) => {
                    self.heights.start = before;
                    self.since = block.time;
                    budget = budget.saturating_sub(self.add_block(&block));
                }
                None => self.has_beginning = true,
            }
        }

        self.hours = self.hours.split_off(&horizon);
        self.agent_hours = self.agent_hours.split_off(&(horizon, AgentId(0)));
        self.since = self.since.max(horizon);
        Ok(self.has_beginning && self.heights.end == end)
    }

    pub(super) const fn since(&self) -> TimeMs {
        self.since
    }

    pub(super) fn total(&self) -> PaidWork {
        self.hours
            .values()
            .copied()
            .fold(PaidWork::default(), PaidWork::plus)
    }

    pub(super) fn of_agent(&self, agent: AgentId) -> PaidWork {
        let own = self.agent_hours.iter().filter(|((_, id), _)| *id == agent);
        own.fold(PaidWork::default(), |sum, (_, work)| sum.plus(*work))
    }

    pub(super) fn hours(&self) -> Vec<PaidHour> {
        self.hours
            .iter()
            .map(|(hour, work)| PaidHour {
                hour: *hour,
                work: *work,
            })
            .collect()
    }

    /// Adds a block to the totals. Returns the amount of scan budget used.
    fn add_block(&mut self, block: &BlockPay) -> usize {
        let hour = hour_of(block.time);
        for (agent, work) in &block.work {
            for sum in [
                self.hours.entry(hour).or_default(),
                self.agent_hours.entry((hour, *agent)).or_default(),
            ] {
                *sum = sum.plus(*work);
            }
        }
        block.transactions + 1
    }
}

const fn hour_of(time: TimeMs) -> TimeMs {
    TimeMs(time.0 - time.0 % HOUR_MS)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// Scans a fake chain with one block per minute and one paid part per block. Blocks below
    /// height `kept` are not stored. Returns whether the scan is complete, and the number of parts.
    fn advance(tally: &mut Tally, kept: u64, tip: u64, budget: usize) -> (bool, u64) {
        let time = |height: u64| TimeMs(100 * HOUR_MS + height * 60_000);
        let work = PaidWork {
            parts: 1,
            ..PaidWork::default()
        };
        let read = |Height(height)| {
            let work = vec![(AgentId(height % 2), work)];
            let block = BlockPay {
                time: time(height),
                transactions: 1,
                work,
            };
            Ok::<_, Infallible>((height >= kept).then_some(block))
        };
        (
            tally.advance(Height(tip), time(tip), budget, read).unwrap(),
            tally.total().parts,
        )
    }

    #[test]
    fn each_block_counts_once_with_small_budgets() {
        let mut tally = Tally::default();
        assert_eq!(advance(&mut tally, 1, 100, 20), (false, 10));
        assert_eq!(advance(&mut tally, 1, 105, 20), (false, 20));
        assert_eq!(advance(&mut tally, 1, 110, 1_000), (true, 110));
        assert_eq!(advance(&mut tally, 1, 110, 1_000), (true, 110));
        assert_eq!(advance(&mut tally, 1, 200, 20), (false, 120));
    }

    #[test]
    fn scan_covers_one_day_after_long_pause() {
        let mut tally = Tally::default();
        for hours in [30, 31, 1_000] {
            assert_eq!(
                advance(&mut tally, 1, hours * 60 - 1, 3_000),
                (true, 24 * 60)
            );
            assert_eq!(tally.of_agent(AgentId(1)).parts, 12 * 60);
            assert_eq!(
                (tally.hours().len(), tally.since()),
                (24, TimeMs((76 + hours) * HOUR_MS))
            );
        }
    }

    #[test]
    fn scan_restarts_from_stored_blocks_after_snapshot() {
        let mut tally = Tally::default();
        assert_eq!(advance(&mut tally, 1, 10, 1_000), (true, 10));
        assert_eq!(advance(&mut tally, 96, 100, 1_000), (true, 5));
    }
}
