//! SLI history for one sector, recorded by this node while it is the coordinator.

use std::collections::{BTreeMap, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::ProposalId;
use mesh30k_types::time::TimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::counts::{Counts, Share, millis};
use super::event::{EventOutcome, LastEvent};
use crate::lead::LEASE_US;

const HOUR_US: i64 = 3_600_000_000;
/// Number of canaries whose counts are kept. A sector runs one at a time, but an event may outlast
/// its canary.
const CANARIES_KEPT: usize = 4;

/// Resolution of the history: hourly for 24 hours, or daily for 30 days. Periods are in UTC and
/// include the current hour or day.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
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

    pub(crate) fn start_of(self, time: TimeUs) -> TimeUs {
        time.minus_us(time.0.checked_rem_euclid(self.length_us()).unwrap_or(0))
    }

    /// Returns the start times of the periods shown at `now`.
    fn starts(self, now: TimeUs) -> impl Iterator<Item = TimeUs> {
        (0..self.periods()).map(move |back| {
            self.start_of(now)
                .minus_us(self.length_us().saturating_mul(back.into()))
        })
    }
}

/// The part of the history that a query requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Window {
    /// One total for the last 24 hours. The response is small enough for frequent polling.
    Total,
    /// The total, the counts for each period, and the last event.
    Each(Granularity),
    /// One total for the events dispatched during the measurement of a proposal's canary.
    Canary(ProposalId),
}

/// The result of a history query, from one node or summed over several.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SliExcerpt {
    pub total: Counts,
    /// Counts by period start time. Periods without data are omitted.
    pub periods: BTreeMap<TimeUs, Counts>,
    pub last_event: Option<LastEvent>,
}

impl SliExcerpt {
    /// Merges a peer's response. Ignores periods that were not requested and events in the future.
    pub fn merge(&mut self, now: TimeUs, window: Window, other: Self) {
        self.total.merge(&other.total);
        let Window::Each(by) = window else { return };
        for (start, counts) in by
            .starts(now)
            .filter_map(|start| other.periods.get_key_value(&start))
        {
            self.periods.entry(*start).or_default().merge(counts);
        }

        // Sectors that saw the same event add up. Otherwise the newer event wins.
        match (
            &mut self.last_event,
            other.last_event.filter(|event| event.target <= now),
        ) {
            (Some(own), Some(theirs)) if own.id == theirs.id => {
                own.enrolled = own.enrolled.saturating_add(theirs.enrolled);
                own.emulated = own.emulated.saturating_add(theirs.emulated);
                own.errors.merge(&theirs.errors);
            }
            (own, theirs) => {
                *own = own
                    .take()
                    .into_iter()
                    .chain(theirs)
                    .max_by_key(|event| (event.target, event.id))
            }
        }
    }
}

/// Hourly and daily SLI counts. The oldest periods are evicted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliHistory {
    hours: BTreeMap<TimeUs, Counts>,
    days: BTreeMap<TimeUs, Counts>,
    /// The counts of the latest canaries, oldest first.
    canaries: VecDeque<(ProposalId, Counts)>,
    last_event: Option<LastEvent>,
}

impl SliHistory {
    /// Adds `counts` to the hour and the day that contain `at`.
    pub fn add(&mut self, at: TimeUs, counts: &Counts) {
        for (by, periods) in [
            (Granularity::Hour, &mut self.hours),
            (Granularity::Day, &mut self.days),
        ] {
            periods.entry(by.start_of(at)).or_default().merge(counts);
            if periods.len() > by.periods().into() {
                periods.pop_first();
            }
        }
    }

    /// Records the outcome of an event.
    pub fn on_event(&mut self, now: TimeUs, outcome: EventOutcome) {
        self.add(now, &outcome.counts);
        self.last_event = Some(outcome.around_target);
        let Some(proposal) = outcome.canary else {
            return;
        };
        match self.canaries.iter_mut().find(|(id, _)| *id == proposal) {
            Some((_, counts)) => counts.merge(&outcome.counts),
            None => self.canaries.push_back((proposal, outcome.counts)),
        }
        if self.canaries.len() > CANARIES_KEPT {
            self.canaries.pop_front();
        }
    }

    /// Records a coordinator failover to this node. `leased_until` is the expiry time of the
    /// sector's last lease.
    ///
    /// No coordinator recorded data between `leased_until` and `now`, so all `agents` count as
    /// unavailable for that time.
    pub fn on_takeover(&mut self, now: TimeUs, leased_until: TimeUs, agents: u64) {
        let mut from = Granularity::Day
            .starts(now)
            .last()
            .unwrap_or(now)
            .max(leased_until);
        while from < now {
            let until = Granularity::Hour.start_of(from).plus_us(HOUR_US).min(now);
            let availability =
                Share::new(0_u64, agents.saturating_mul(millis(until.since_us(from))));
            self.add(
                from,
                &Counts {
                    availability,
                    ..Counts::default()
                },
            );
            from = until;
        }

        let mut counts = Counts::default();
        counts
            .sector_recovery_ms
            .add(millis(now.since_us(leased_until.minus_us(LEASE_US))));
        self.add(now, &counts);
    }

    /// Returns the data for a window that ends at `now`.
    pub fn excerpt(&self, now: TimeUs, window: Window) -> SliExcerpt {
        let (by, stored) = match window {
            Window::Total | Window::Each(Granularity::Hour) => (Granularity::Hour, &self.hours),
            Window::Each(Granularity::Day) => (Granularity::Day, &self.days),
            Window::Canary(proposal) => {
                let counts = self
                    .canaries
                    .iter()
                    .find(|(id, _)| *id == proposal)
                    .map(|(_, counts)| counts);
                return SliExcerpt {
                    total: counts.cloned().unwrap_or_default(),
                    ..SliExcerpt::default()
                };
            }
        };

        let periods: BTreeMap<_, _> = by
            .starts(now)
            .filter_map(|start| Some((start, stored.get(&start)?.clone())))
            .collect();
        let mut total = Counts::default();
        for counts in periods.values() {
            total.merge(counts);
        }

        match window {
            Window::Total | Window::Canary(_) => SliExcerpt {
                total,
                ..SliExcerpt::default()
            },
            Window::Each(_) => SliExcerpt {
                total,
                periods,
                last_event: self.last_event.clone(),
            },
        }
    }
}
