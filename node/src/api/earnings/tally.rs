//! A day of paid work, summed a few blocks at a time: outwards from the tip, so that the newest shows first. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

use mesh30k_api::earnings::{PaidHour, PaidWork};
use mesh30k_ledger::types::{Height, TimeMs};

const HOUR_MS: u64 = 3_600_000;
const HOURS: u64 = 24;

/// What counts of a block.
pub(super) struct BlockPay {
    pub(super) time: TimeMs,
    pub(super) transactions: usize,
    pub(super) work: PaidWork,
}

/// Sums by hour over a stretch of blocks without gaps.
#[derive(Default)]
pub(super) struct Tally {
    heights: Range<u64>,
    /// Times of the first and the last of them.
    since: TimeMs,
    until: TimeMs,
    /// Earlier blocks are too old, or not kept.
    has_beginning: bool,
    hours: BTreeMap<TimeMs, PaidWork>,
}

impl Tally {
    /// Reads about `budget` blocks and transactions; says whether all is counted up to `tip`, which was made at `now`.
    pub(super) fn advance<E>(
        &mut self,
        tip: Height,
        now: TimeMs,
        mut budget: usize,
        read: impl Fn(Height) -> Result<Option<BlockPay>, E>,
    ) -> Result<bool, E> {
        let horizon = TimeMs(hour_of(now).0.saturating_sub((HOURS - 1) * HOUR_MS));
        let end = tip.next().0;
        let anew = || Self { heights: end..end, since: now, until: now, ..Self::default() };
        if self.until <= horizon || self.heights.end > end {
            *self = anew();
        }
        while budget > 0 && self.heights.end < end {
            let Some(block) = read(Height(self.heights.end))? else {
                // The node has jumped to a snapshot.
                *self = anew();
                break;
            };
            (self.heights.end, self.until) = (self.heights.end + 1, block.time);
            budget = budget.saturating_sub(self.count(&block));
        }
        while budget > 0 && !self.has_beginning {
            let before = self.heights.start.saturating_sub(1);
            match read(Height(before))?.filter(|block| before > 0 && block.time >= horizon) {
                Some(block) => {
                    (self.heights.start, self.since) = (before, block.time);
                    budget = budget.saturating_sub(self.count(&block));
                }
                None => self.has_beginning = true,
            }
        }
        self.hours = self.hours.split_off(&horizon);
        self.since = self.since.max(horizon);
        Ok(self.has_beginning && self.heights.end == end)
    }

    pub(super) const fn since(&self) -> TimeMs {
        self.since
    }

    pub(super) fn total(&self) -> PaidWork {
        self.hours.values().copied().fold(PaidWork::default(), PaidWork::plus)
    }

    pub(super) fn hours(&self) -> Vec<PaidHour> {
        self.hours.iter().map(|(hour, work)| PaidHour { hour: *hour, work: *work }).collect()
    }

    /// Returns what the block took of the budget.
    fn count(&mut self, block: &BlockPay) -> usize {
        if block.work.parts > 0 {
            let sum = self.hours.entry(hour_of(block.time)).or_default();
            *sum = sum.plus(block.work);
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

    /// On a chain with a block and a paid part each minute, kept from `kept` on: whether all is counted, and the parts.
    fn advance(tally: &mut Tally, kept: u64, tip: u64, budget: usize) -> (bool, u64) {
        let time = |height: u64| TimeMs(100 * HOUR_MS + height * 60_000);
        let work = PaidWork { parts: 1, ..PaidWork::default() };
        let read = |Height(height)| {
            Ok::<_, Infallible>((height >= kept).then_some(BlockPay { time: time(height), transactions: 1, work }))
        };
        (tally.advance(Height(tip), time(tip), budget, read).unwrap(), tally.total().parts)
    }

    #[test]
    fn every_block_counts_once_however_small_the_steps() {
        let mut tally = Tally::default();
        assert_eq!(advance(&mut tally, 1, 100, 20), (false, 10));
        assert_eq!(advance(&mut tally, 1, 105, 20), (false, 20));
        assert_eq!(advance(&mut tally, 1, 110, 1_000), (true, 110));
        assert_eq!(advance(&mut tally, 1, 110, 1_000), (true, 110));
        assert_eq!(advance(&mut tally, 1, 200, 20), (false, 120));
    }

    #[test]
    fn a_day_is_kept_and_no_more_is_read_after_a_long_rest() {
        let mut tally = Tally::default();
        for hours in [30, 31, 1_000] {
            assert_eq!(advance(&mut tally, 1, hours * 60 - 1, 3_000), (true, 24 * 60));
            assert_eq!((tally.hours().len(), tally.since()), (24, TimeMs((76 + hours) * HOUR_MS)));
        }
    }

    #[test]
    fn after_a_snapshot_it_begins_with_the_blocks_that_are_kept() {
        let mut tally = Tally::default();
        assert_eq!(advance(&mut tally, 1, 10, 1_000), (true, 10));
        assert_eq!(advance(&mut tally, 96, 100, 1_000), (true, 5));
    }
}
