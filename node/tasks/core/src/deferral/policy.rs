//! The state machine of a deferred task: when it starts, and when it looks at the grids again.

use std::fmt;

use mesh30k_ledger::types::TimeMs;

use super::{Grid, Terms, Wait, decide};

/// Time between two decisions.
const DECIDE_EVERY_MS: u64 = 600_000;
/// Time between two surveys while a waiting task has no hosts.
const OUTAGE_RETRY_MS: u64 = 30_000;
/// A node that has just started knows no hosts and has no grid reading. It surveys again up to this
/// many times, [`WARM_UP_RETRY_MS`] apart.
const WARM_UP_TRIES: u32 = 10;
const WARM_UP_RETRY_MS: u64 = 1_000;

/// What one survey of the hosts has found.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The grids of the hosts that the task would use.
    pub grids: Vec<Grid>,
    /// True if more data may arrive soon: this node has a feed, or a host could not be used.
    pub may_be_incomplete: bool,
    /// True if no host is allowed to run the task.
    pub is_forbidden: bool,
}

/// What a deferred task does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Start(StartReason),
    /// Survey the hosts again at this time.
    Sleep(TimeMs, SleepReason),
}

/// Why a task does not start yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SleepReason {
    CleanerPower(Wait),
    /// Starting during an outage or a freeze would fail a task that still has time.
    Outage,
    WarmingUp,
}

/// Why a task waits no longer. It is displayed as an entry of the task's timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartReason {
    Deadline,
    NoHost,
    NoCleanerPower,
    NoForecast,
    NoLiveData,
}

/// The deferral of one task. It is not stored, so a restarted node decides again.
#[derive(Debug)]
pub struct Deferral {
    terms: Terms,
    warm_up_tries: u32,
}

impl Deferral {
    /// Defers a task at most until [`super::latest_start`]. `timeout_ms` is the task's timeout.
    pub const fn new(latest_start: TimeMs, timeout_ms: Option<u64>) -> Self {
        Self {
            terms: Terms {
                latest_start,
                timeout_ms,
                has_waited: false,
            },
            warm_up_tries: 0,
        }
    }

    /// Decides after a survey. `now` is on the wall clock.
    pub fn step(&mut self, now: TimeMs, observation: &Observation) -> Decision {
        let grids = &observation.grids;
        let latest_start = self.terms.latest_start;
        let after = |delay_ms| now.plus_ms(delay_ms).min(latest_start);
        if now >= latest_start {
            return Decision::Start(StartReason::Deadline);
        }

        if let Some(wait) = decide(now, self.terms, grids) {
            self.warm_up_tries = 0;
            self.terms.has_waited = true;
            return Decision::Sleep(
                after(DECIDE_EVERY_MS).min(wait.until),
                SleepReason::CleanerPower(wait),
            );
        }

        if grids
            .iter()
            .any(|grid| grid.has_forecast(now, latest_start))
        {
            return Decision::Start(StartReason::NoCleanerPower);
        }
        if grids.iter().any(|grid| !grid.history.is_empty()) {
            return Decision::Start(StartReason::NoForecast);
        }

        if grids.is_empty() && self.terms.has_waited {
            return Decision::Sleep(after(OUTAGE_RETRY_MS), SleepReason::Outage);
        }

        let may_learn_more =
            !observation.is_forbidden && (grids.is_empty() || observation.may_be_incomplete);
        if may_learn_more && self.warm_up_tries < WARM_UP_TRIES {
            self.warm_up_tries = self.warm_up_tries.saturating_add(1);
            return Decision::Sleep(after(WARM_UP_RETRY_MS), SleepReason::WarmingUp);
        }

        Decision::Start(if grids.is_empty() {
            StartReason::NoHost
        } else {
            StartReason::NoLiveData
        })
    }
}

impl fmt::Display for StartReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Deadline => "starting now, to finish in time",
            Self::NoHost => "not waiting for cleaner power, because no host is available",
            Self::NoCleanerPower => "starting now, because waiting would save little or nothing",
            Self::NoForecast => {
                "starting now, because a forecast needs yesterday's data for the coming hours"
            }
            Self::NoLiveData => "starting now, because no host's grid has live intensity data",
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::StartReason::{Deadline, NoCleanerPower, NoForecast, NoHost, NoLiveData};
    use super::*;
    use crate::deferral::tests::grid;
    use crate::deferral::{HOUR_MS, latest_start};

    /// 06:00 on the second day.
    const SUBMITTED: TimeMs = TimeMs(30 * HOUR_MS);

    /// Returns a grid at 400 g/kWh, except for the hour after noon.
    fn solar(noon_g_per_kwh: u64, elapsed_ms: u64) -> Observation {
        let mut daily = [400_000; 24];
        daily[12] = noon_g_per_kwh * 1_000;
        Observation {
            grids: vec![grid(&daily, (SUBMITTED.0 + elapsed_ms) / HOUR_MS)],
            ..Observation::default()
        }
    }

    /// Runs a deferral in virtual time. Returns how long the task has waited, and why it starts.
    fn run(within_ms: u64, mut observe: impl FnMut(u64) -> Observation) -> (u64, StartReason) {
        let mut deferral = Deferral::new(latest_start(SUBMITTED, within_ms, None), None);
        let mut now = SUBMITTED;
        loop {
            match deferral.step(now, &observe(now.since_ms(SUBMITTED))) {
                Decision::Start(reason) => return (now.since_ms(SUBMITTED), reason),
                Decision::Sleep(until, _) if until > now => now = until,
                Decision::Sleep(..) => panic!("busy loop at {now}"),
            }
        }
    }

    #[test]
    fn waits_only_while_cleaner_power_is_forecast_in_time() {
        assert_eq!(
            run(18 * HOUR_MS, |ms| solar(100, ms)),
            (6 * HOUR_MS, NoCleanerPower)
        );
        assert_eq!(run(2 * HOUR_MS, |ms| solar(100, ms)), (0, NoCleanerPower));
        let turns_cloudy = |ms| solar(if ms < HOUR_MS { 100 } else { 400 }, ms);
        assert_eq!(run(18 * HOUR_MS, turns_cloudy), (HOUR_MS, NoCleanerPower));
    }

    #[test]
    fn restarted_node_waits_for_its_feed_and_decides_again() {
        let table = Grid {
            mg_per_kwh: 400_000,
            ..Grid::default()
        };
        let unread = Observation {
            grids: vec![table],
            may_be_incomplete: true,
            is_forbidden: false,
        };
        let feed = |noon, ms| {
            if ms < 3_000 {
                unread.clone()
            } else {
                solar(noon, ms)
            }
        };
        assert_eq!(
            run(18 * HOUR_MS, |ms| feed(100, ms)),
            (6 * HOUR_MS, NoCleanerPower)
        );
        assert_eq!(
            run(18 * HOUR_MS, |ms| feed(400, ms)),
            (3_000, NoCleanerPower)
        );
        assert_eq!(run(18 * HOUR_MS, |_| unread.clone()), (10_000, NoLiveData));
        assert_eq!(
            run(18 * HOUR_MS, |_| Observation {
                may_be_incomplete: false,
                ..unread.clone()
            }),
            (0, NoLiveData)
        );
    }

    #[test]
    fn outage_does_not_end_the_wait_before_the_deadline() {
        let outage = |end, ms| {
            if (1..end).contains(&(ms / HOUR_MS)) {
                Observation::default()
            } else {
                solar(100, ms)
            }
        };
        assert_eq!(
            run(18 * HOUR_MS, |ms| outage(3, ms)),
            (6 * HOUR_MS, NoCleanerPower)
        );
        assert_eq!(
            run(18 * HOUR_MS, |ms| outage(24, ms)),
            (9 * HOUR_MS, Deadline)
        );
    }

    #[test]
    fn starts_soon_without_hosts_or_a_forecast() {
        assert_eq!(
            run(18 * HOUR_MS, |_| Observation::default()),
            (10_000, NoHost)
        );
        assert_eq!(
            run(18 * HOUR_MS, |_| Observation {
                is_forbidden: true,
                ..Observation::default()
            }),
            (0, NoHost)
        );
        let mut new_feed = solar(100, 0);
        new_feed.grids[0].history.retain(|it| it.hour == SUBMITTED);
        assert_eq!(run(18 * HOUR_MS, |_| new_feed.clone()), (0, NoForecast));
    }

    proptest! {
        #[test]
        fn never_starts_late(
            within_ms in prop_oneof![0..20_000_u64, 0..30 * HOUR_MS],
            noons in prop::collection::vec(prop::option::of(0..400_u64), 1..8),
        ) {
            let mut noons = noons.into_iter().cycle();
            let observe = |ms| noons.next().unwrap().map_or_else(Observation::default, |noon| solar(noon, ms));
            prop_assert!(run(within_ms, observe).0 <= within_ms / 2);
        }
    }
}
