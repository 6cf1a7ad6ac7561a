//! What one node counted of one sector while it coordinated it.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share, millis};
use super::event::{EventOutcome, LastEvent};
use crate::lead::LEASE_US;
use crate::time::TimeUs;

const HOUR_US: i64 = 3_600_000_000;

/// The last 24 hours one by one, or the last 30 days; of UTC, the running one included.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Granularity {
    #[default]
    Hour,
    Day,
}

impl Granularity {
    const fn length_us(self) -> i64 {
        match self {
            Self::Hour => HOUR_US,
            Self::Day => 24 * HOUR_US,
        }
    }

    const fn periods(self) -> u8 {
        match self {
            Self::Hour => 24,
            Self::Day => 30,
        }
    }

    fn start_of(self, time: TimeUs) -> TimeUs {
        time.minus_us(time.0.checked_rem_euclid(self.length_us()).unwrap_or(0))
    }

    /// The beginnings of the periods that are shown at `now`.
    fn starts(self, now: TimeUs) -> impl Iterator<Item = TimeUs> {
        (0..self.periods()).map(move |back| self.start_of(now).minus_us(self.length_us().saturating_mul(back.into())))
    }
}

/// What is asked of a book.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Window {
    /// The last 24 hours as one sum: small enough to be asked for all the time.
    Total,
    /// Each period as well, and the last event.
    Each(Granularity),
}

/// A window of one book, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Excerpt {
    pub total: Counts,
    /// By their beginning; only those in which something was counted.
    pub periods: BTreeMap<TimeUs, Counts>,
    pub last_event: Option<LastEvent>,
}

impl Excerpt {
    /// Adds a peer's answer, without periods that were not asked for and events that are yet to come.
    pub fn merge(&mut self, now: TimeUs, window: Window, other: Self) {
        self.total.merge(&other.total);
        let Window::Each(by) = window else { return };
        for (start, counts) in by.starts(now).filter_map(|start| other.periods.get_key_value(&start)) {
            self.periods.entry(*start).or_default().merge(counts);
        }
        match (&mut self.last_event, other.last_event.filter(|event| event.target <= now)) {
            (Some(own), Some(theirs)) if own.id == theirs.id => {
                own.enrolled = own.enrolled.saturating_add(theirs.enrolled);
                own.errors.merge(&theirs.errors);
            }
            (own, theirs) => *own = own.take().into_iter().chain(theirs).max_by_key(|event| (event.target, event.id)),
        }
    }
}

/// Counts by hour and by day; the oldest give way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FigureBook {
    hours: BTreeMap<TimeUs, Counts>,
    days: BTreeMap<TimeUs, Counts>,
    last_event: Option<LastEvent>,
}

impl FigureBook {
    /// Adds to the hour and the day of `at`.
    pub fn add(&mut self, at: TimeUs, counts: &Counts) {
        for (by, periods) in [(Granularity::Hour, &mut self.hours), (Granularity::Day, &mut self.days)] {
            periods.entry(by.start_of(at)).or_default().merge(counts);
            if periods.len() > by.periods().into() {
                periods.pop_first();
            }
        }
    }

    /// An event was summed up.
    pub fn on_event(&mut self, now: TimeUs, outcome: EventOutcome) {
        self.add(now, &outcome.counts);
        self.last_event = outcome.around_target.or(self.last_event.take());
    }

    /// This node took over a sector whose last lease lasts until `leased_until`. Nobody counted since, so it does: from the end of that
    /// lease on, none of the `agents` could be given work.
    pub fn on_takeover(&mut self, now: TimeUs, leased_until: TimeUs, agents: u64) {
        let mut from = Granularity::Day.starts(now).last().unwrap_or(now).max(leased_until);
        while from < now {
            let until = Granularity::Hour.start_of(from).plus_us(HOUR_US).min(now);
            let availability = Share::new(0_u64, agents.saturating_mul(millis(until.since_us(from))));
            self.add(from, &Counts { availability, ..Counts::default() });
            from = until;
        }
        let mut counts = Counts::default();
        counts.sector_recovery_ms.add(millis(now.since_us(leased_until.minus_us(LEASE_US))));
        self.add(now, &counts);
    }

    /// What it holds of a window that ends at `now`.
    #[must_use]
    pub fn excerpt(&self, now: TimeUs, window: Window) -> Excerpt {
        let (by, kept) = match window {
            Window::Total | Window::Each(Granularity::Hour) => (Granularity::Hour, &self.hours),
            Window::Each(Granularity::Day) => (Granularity::Day, &self.days),
        };
        let periods: BTreeMap<_, _> =
            by.starts(now).filter_map(|start| Some((start, kept.get(&start)?.clone()))).collect();
        let mut total = Counts::default();
        periods.values().for_each(|counts| total.merge(counts));
        match window {
            Window::Total => Excerpt { total, ..Excerpt::default() },
            Window::Each(_) => Excerpt { total, periods, last_event: self.last_event.clone() },
        }
    }
}
