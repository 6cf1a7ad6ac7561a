//! Fixed-size impedance time series for the last hour, day and week, at decreasing resolution (a
//! round-robin database).

use super::sketch::{bucket_of, middle_of};
use borsh::{BorshDeserialize, BorshSerialize};

/// Length of the shortest sampling period (one minute), in microseconds.
pub const HISTORY_STEP_US: i64 = 60_000_000;
/// Number of one-minute periods in the hour series.
const MINUTES: usize = 60;
/// Period length of the day series, in minutes.
const DAY_STEP: u32 = 30;
const DAY_PERIODS: usize = 48;
/// Period length of the week series, in minutes.
const WEEK_STEP: u32 = 180;
const WEEK_PERIODS: usize = 56;
/// Sentinel for a period without reports.
const ABSENT: u16 = u16::MAX;

/// Size of one history in memory, in bytes. It does not grow over time.
pub const HISTORY_BYTES: usize = size_of::<History>();
const _: () = assert!(HISTORY_BYTES <= 728);

/// Selects one of the three series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The last hour, in one-minute periods.
    Hour,
    /// The last day, in half-hour periods.
    Day,
    /// The last week, in three-hour periods.
    Week,
}

/// Impedance statistics for one period. Only periods with at least one report are represented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// Start of the period, in minutes since the epoch of mesh time.
    pub minute: u32,
    /// Mean of the reported values, accurate to [`super::SKETCH_RELATIVE_ERROR_PPM`].
    pub mean_us: u64,
    /// Maximum of the reported values, with the same accuracy.
    pub worst_us: u64,
}

/// Mean impedance over several time windows. A field is `None` if its window has no reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trend {
    /// Mean of the last five minutes.
    pub now_us: Option<u64>,
    /// Mean of the last hour.
    pub hour_us: Option<u64>,
    /// Mean of the last day.
    pub day_us: Option<u64>,
    /// Mean of the last week.
    pub week_us: Option<u64>,
}

impl Trend {
    /// Returns the change of the five-minute mean relative to the daily mean, in ppm. Positive
    /// means slower.
    pub fn change_ppm(&self) -> Option<i64> {
        let now = i128::from(self.now_us?);
        let day = i128::from(self.day_us?);
        let change = now
            .saturating_sub(day)
            .saturating_mul(1_000_000)
            .checked_div(day)?;
        i64::try_from(change).ok()
    }
}

/// Mean and maximum of one period, each stored as a two-byte logarithmic bucket index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Sample {
    mean: u16,
    worst: u16,
}

const NOTHING: Sample = Sample {
    mean: ABSENT,
    worst: ABSENT,
};

/// Ring buffer of the last `N` periods of one resolution. Period `i` (time divided by period
/// length) is stored at `i mod N`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Ring<const N: usize> {
    samples: [Sample; N],
    /// The current, incomplete period.
    open: Open,
}

/// Accumulator for an incomplete period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Open {
    index: u32,
    count: u32,
    sum_us: u64,
    worst_us: u64,
}

/// The impedance history of one agent or one sector. For a sector, it records the median and the
/// 95th percentile.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct History {
    hour: Ring<MINUTES>,
    day: Ring<DAY_PERIODS>,
    week: Ring<WEEK_PERIODS>,
}

impl Default for History {
    fn default() -> Self {
        Self {
            hour: Ring::new(),
            day: Ring::new(),
            week: Ring::new(),
        }
    }
}

impl History {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records a report for `minute` (mesh time divided by [`HISTORY_STEP_US`]).
    ///
    /// For a single measurement, pass it as both `mean_us` and `worst_us`. For a distribution, pass
    /// its median and a high percentile. Returns `false` and ignores the report if `minute` is
    /// earlier than in the last call.
    pub fn record(&mut self, minute: u32, mean_us: u64, worst_us: u64) -> bool {
        if minute < self.hour.open.index {
            return false;
        }
        self.hour.record(minute, mean_us, worst_us);
        self.day.record(minute / DAY_STEP, mean_us, worst_us);
        self.week.record(minute / WEEK_STEP, mean_us, worst_us);
        true
    }

    /// Returns the periods that have reports, oldest first. Omits periods that have left the window
    /// by `minute`.
    pub fn periods(&self, resolution: Resolution, minute: u32) -> Vec<Period> {
        match resolution {
            Resolution::Hour => self.hour.periods(minute, 1),
            Resolution::Day => self.day.periods(minute, DAY_STEP),
            Resolution::Week => self.week.periods(minute, WEEK_STEP),
        }
    }

    /// Returns the means over the last five minutes, hour, day and week, as of `minute`.
    pub fn trend(&self, minute: u32) -> Trend {
        let hour = self.periods(Resolution::Hour, minute);
        let latest: Vec<Period> = hour
            .iter()
            .filter(|period| period.minute.saturating_add(5) > minute)
            .copied()
            .collect();
        Trend {
            now_us: mean(&latest),
            hour_us: mean(&hour),
            day_us: mean(&self.periods(Resolution::Day, minute)),
            week_us: mean(&self.periods(Resolution::Week, minute)),
        }
    }
}

fn mean(periods: &[Period]) -> Option<u64> {
    let sum = periods.iter().fold(0_u128, |sum, period| {
        sum.saturating_add(u128::from(period.mean_us))
    });
    sum.checked_div(periods.len() as u128)
        .and_then(|mean| u64::try_from(mean).ok())
}

impl<const N: usize> Ring<N> {
    fn new() -> Self {
        Self {
            samples: [NOTHING; N],
            open: Open::default(),
        }
    }

    fn record(&mut self, index: u32, mean_us: u64, worst_us: u64) {
        if index != self.open.index {
            self.close(index);
        }
        let open = &mut self.open;
        open.count = open.count.saturating_add(1);
        open.sum_us = open.sum_us.saturating_add(mean_us);
        open.worst_us = open.worst_us.max(worst_us);
    }

    /// Closes the current period and starts period `next`. Any skipped periods are cleared.
    fn close(&mut self, next: u32) {
        let sample = self.open.sample();
        self.put(self.open.index, sample);
        let silent = next
            .saturating_sub(self.open.index)
            .saturating_sub(1)
            .min(u32::try_from(N).unwrap_or(u32::MAX));
        for back in 1..=silent {
            self.put(next.saturating_sub(back), NOTHING);
        }
        self.open = Open {
            index: next,
            ..Open::default()
        };
    }

    fn put(&mut self, index: u32, sample: Sample) {
        let place = (index as usize).checked_rem(N).unwrap_or(0);
        if let Some(slot) = self.samples.get_mut(place) {
            *slot = sample;
        }
    }

    fn periods(&self, minute: u32, step: u32) -> Vec<Period> {
        let count = u32::try_from(N).unwrap_or(u32::MAX);
        let last = self.open.index;
        let newest = minute.checked_div(step).unwrap_or(0);
        let first = newest
            .saturating_add(1)
            .saturating_sub(count)
            .max(last.saturating_add(1).saturating_sub(count));

        let closed = (first..last).map(|index| {
            let place = (index as usize).checked_rem(N).unwrap_or(0);
            (index, self.samples.get(place).copied().unwrap_or(NOTHING))
        });
        let open = (last >= first).then_some((last, self.open.sample()));

        let present = closed.chain(open).filter(|(_, sample)| *sample != NOTHING);
        present
            .map(|(index, sample)| Period {
                minute: index.saturating_mul(step),
                mean_us: middle_of(sample.mean),
                worst_us: middle_of(sample.worst),
            })
            .collect()
    }
}

impl Open {
    fn sample(&self) -> Sample {
        match self.sum_us.checked_div(u64::from(self.count)) {
            Some(mean_us) => Sample {
                mean: bucket_of(mean_us),
                worst: bucket_of(self.worst_us),
            },
            None => NOTHING,
        }
    }
}

#[cfg(test)]
mod tests;
