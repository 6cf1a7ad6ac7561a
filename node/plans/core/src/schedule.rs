//! Cron schedules, and the decision when to start a run.
//!
//! A *tick* is a time that the cron expression matches. A [`Timetable`] remembers the ticks that it
//! has handled as ranges, not as one latest time. A clock that is briefly far ahead therefore uses
//! up one tick, and not all ticks before it.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use mesh30k_ledger::types::{Hash, TimeMs};
use serde::{Deserialize, Serialize};

/// Maximum length of a cron expression, in bytes.
const EXPRESSION_BYTES_MAX: usize = 256;
/// Maximum number of ranges of handled ticks. Beyond it, the two earliest are merged.
const RANGES_MAX: usize = 32;
const MINUTE_MS: u64 = 60_000;
/// A tick that is older than this was missed, or the clock has jumped past it.
const ON_TIME_MS_MAX: u64 = 5 * MINUTE_MS;

/// A cron expression with five fields, in UTC.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule {
    text: String,
    cron: Cron,
}

/// An invalid cron expression.
#[derive(Debug, thiserror::Error)]
#[error(
    "invalid schedule {text:?} ({}); give minute, hour, day, month and weekday in UTC, such as \"0 \
     3 * * *\"",
    reason.escape_debug()
)]
pub struct ScheduleError {
    text: String,
    reason: String,
}

/// An active schedule and the ticks that it has handled.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Timetable {
    schedule: Schedule,
    /// Sorted, disjoint and inclusive.
    handled: Vec<(TimeMs, TimeMs)>,
    /// The tick that was handled last, until the clock goes back before it.
    last: Option<TimeMs>,
    /// True from a restore until the next tick has been handled.
    is_restored: bool,
}

/// What to do about a tick. Afterwards, pass the tick to [`Timetable::mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    Start(TimeMs),
    /// An earlier run has not ended.
    Skip(TimeMs),
    /// The tick may have run after the backup was made.
    Outdated(TimeMs),
}

impl Schedule {
    /// Parses an expression such as `0 3 * * *`.
    ///
    /// # Errors
    /// Fails if the expression is invalid or matches no date.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let invalid = |reason: &str| ScheduleError {
            text: format!("{text:.60}"),
            reason: reason.trim_end_matches('.').to_owned(),
        };
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(invalid(&format!(
                "it is longer than {EXPRESSION_BYTES_MAX} bytes"
            )));
        }

        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .build();
        let schedule = Self {
            cron: parser
                .parse(&text)
                .map_err(|error| invalid(&error.to_string()))?,
            text,
        };

        schedule
            .after(TimeMs(0))
            .ok_or_else(|| invalid("it matches no date"))?;
        Ok(schedule)
    }

    /// Returns the first tick after `time`.
    fn after(&self, time: TimeMs) -> Option<TimeMs> {
        from_civil(
            self.cron
                .find_next_occurrence(&minute_of(time)?, false)
                .ok()?,
        )
    }

    /// Returns the last tick that is not after `time`.
    fn latest(&self, time: TimeMs) -> Option<TimeMs> {
        from_civil(
            self.cron
                .find_previous_occurrence(&minute_of(time)?, true)
                .ok()?,
        )
    }
}

impl Timetable {
    /// Activates a schedule. Its first tick is after `now`.
    pub fn new(schedule: Schedule, now: TimeMs) -> Self {
        Self {
            schedule,
            handled: vec![(TimeMs(0), now)],
            last: None,
            is_restored: false,
        }
    }

    /// Returns the latest tick if it has not been handled. Earlier missed ticks are dropped, so a
    /// schedule catches up with at most one run. Nothing is due from `expires` on. `is_busy` tells
    /// whether another tick's run has not ended.
    pub fn due(
        &self,
        now: TimeMs,
        expires: TimeMs,
        is_busy: impl FnOnce(TimeMs) -> bool,
    ) -> Option<Due> {
        let tick = self
            .schedule
            .latest(now)
            .filter(|tick| now < expires && self.range_of(*tick).is_none())?;
        if self.is_restored && now.since_ms(tick) > ON_TIME_MS_MAX {
            return Some(Due::Outdated(tick));
        }
        Some(if is_busy(tick) {
            Due::Skip(tick)
        } else {
            Due::Start(tick)
        })
    }

    /// Records that a tick has been handled.
    pub fn mark(&mut self, tick: TimeMs) {
        self.last = Some(tick);
        self.is_restored = false;
        self.insert(tick);
    }

    /// Skips and returns the tick that a restored schedule would catch up with, because the lost
    /// node may have run it. The clock may still be slow, so the next tick also runs only if it is
    /// on time.
    pub fn restore(&mut self, now: TimeMs) -> Option<TimeMs> {
        let skipped = self
            .schedule
            .latest(now)
            .filter(|tick| self.range_of(*tick).is_none());
        if let Some(tick) = skipped {
            self.mark(tick);
        }
        self.is_restored = true;
        skipped
    }

    /// Returns whether the clock is before the tick that was handled last. If so, call
    /// [`Self::rewind`] before [`Self::due`].
    pub fn has_clock_gone_back(&self, now: TimeMs) -> bool {
        self.last.is_some_and(|last| now < last)
    }

    /// Marks the latest tick as handled after the clock has gone back. That tick may look missed,
    /// but the run of a later tick already caught up for it.
    pub fn rewind(&mut self, now: TimeMs) {
        self.last = None;
        if let Some(tick) = self.schedule.latest(now) {
            self.insert(tick);
        }
    }

    fn insert(&mut self, tick: TimeMs) {
        if self.range_of(tick).is_some() {
            return;
        }
        let at = self.handled.partition_point(|(_, end)| *end < tick);
        match at
            .checked_sub(1)
            .and_then(|before| self.handled.get_mut(before))
        {
            Some((_, end)) if self.schedule.after(*end) == Some(tick) => *end = tick,
            _ => self.handled.insert(at, (tick, tick)),
        }
        if self.handled.len() > RANGES_MAX {
            self.handled[0].1 = self.handled.remove(1).1;
        }
    }

    /// Makes the ticks after `now` due again. A schedule that was activated under a fast clock
    /// counts them as handled.
    pub fn forget_after(&mut self, now: TimeMs) {
        self.handled.retain(|(start, _)| *start <= now);
        if let Some((_, end)) = self.handled.last_mut() {
            *end = now.min(*end);
        }
    }

    /// Returns the next tick that has not been handled, unless it is at or after `expires`.
    pub fn next(&self, now: TimeMs, expires: TimeMs) -> Option<TimeMs> {
        let mut tick = self.schedule.after(now)?;
        while let Some((_, end)) = self.range_of(tick) {
            tick = self.schedule.after(end)?;
        }
        (tick < expires).then_some(tick)
    }

    fn range_of(&self, tick: TimeMs) -> Option<(TimeMs, TimeMs)> {
        self.handled
            .iter()
            .copied()
            .find(|(start, end)| (*start..=*end).contains(&tick))
    }
}

/// Returns the id of a tick's run. It is the same after a crash, so one tick cannot start two runs.
pub fn run_id(plan: Hash, tick: TimeMs) -> Hash {
    Hash::derive(
        "mesh30k scheduled run v1",
        &[&plan.0, &tick.0.to_le_bytes()],
    )
}

fn minute_of(time: TimeMs) -> Option<DateTime> {
    let ms = i64::try_from(time.0 - time.0 % MINUTE_MS).ok()?;
    Some(Offset::UTC.to_datetime(Timestamp::from_millisecond(ms).ok()?))
}

fn from_civil(time: DateTime) -> Option<TimeMs> {
    u64::try_from(Offset::UTC.to_timestamp(time).ok()?.as_millisecond())
        .ok()
        .map(TimeMs)
}

impl TryFrom<String> for Schedule {
    type Error = ScheduleError;

    fn try_from(text: String) -> Result<Self, ScheduleError> {
        Self::parse(&text)
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> Self {
        schedule.text
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const HOUR_MS: u64 = 60 * MINUTE_MS;
    /// A midnight in 2024.
    const START_MS: u64 = 20_000 * 24 * HOUR_MS;
    const NEVER: TimeMs = TimeMs(u64::MAX);

    fn at(minute: u64) -> TimeMs {
        TimeMs(START_MS + minute * MINUTE_MS + 1_500)
    }

    fn hourly() -> Timetable {
        Timetable::new(Schedule::parse("0 * * * *").unwrap(), at(0))
    }

    /// Polls at each of `minutes`, with a restart each time. Returns the hours of the ticks that
    /// started a run.
    fn drive(
        timetable: &mut Timetable,
        minutes: impl IntoIterator<Item = u64>,
        expires: TimeMs,
    ) -> Vec<u64> {
        let poll = |minute| {
            if timetable.has_clock_gone_back(at(minute)) {
                timetable.rewind(at(minute));
            }
            let Due::Start(tick) = timetable.due(at(minute), expires, |_| false)? else {
                panic!()
            };
            timetable.mark(tick);
            *timetable =
                serde_json::from_value(serde_json::to_value(&*timetable).unwrap()).unwrap();
            Some((tick.0 - START_MS) / HOUR_MS)
        };
        minutes.into_iter().filter_map(poll).collect()
    }

    #[test]
    fn invalid_expressions_are_refused() {
        for text in [
            "",
            "* * * *",
            "* * * * * *",
            "61 * * * *",
            "*/0 * * * *",
            "0 0 30 2 *",
            "@reboot",
            "\u{1b}",
        ] {
            let error = Schedule::parse(text).unwrap_err().to_string();
            assert!(
                error.contains("0 3 * * *") && !error.contains(char::is_control),
                "{error}"
            );
        }
        let weekly = Timetable::new(Schedule::parse(" 30 3  * * MON").unwrap(), at(0));
        assert_eq!(
            weekly.next(at(0), NEVER).unwrap().to_string(),
            "2024-10-07 03:30:00 UTC"
        );
    }

    #[test]
    fn downtime_is_caught_up_with_one_run() {
        assert_eq!(
            drive(&mut hourly(), (0..130).chain(630..730), NEVER),
            [1, 2, 10, 11, 12]
        );
    }

    #[test]
    fn tick_is_skipped_while_a_run_has_not_ended() {
        let mut timetable = hourly();
        let tick = TimeMs(START_MS + HOUR_MS);
        assert_eq!(
            timetable.due(at(60), NEVER, |_| true),
            Some(Due::Skip(tick))
        );
        timetable.mark(tick);
        assert_eq!(drive(&mut timetable, 61..130, NEVER), [2]);
    }

    #[test]
    fn clock_that_goes_back_repeats_nothing() {
        let mut timetable = hourly();
        assert_eq!(drive(&mut timetable, 0..200, NEVER), [1, 2, 3]);
        assert_eq!(timetable.due(TimeMs(HOUR_MS), NEVER, |_| false), None);
        assert_eq!(
            timetable.next(at(10), NEVER),
            Some(TimeMs(START_MS + 4 * HOUR_MS))
        );
        assert_eq!(drive(&mut timetable, 10..250, NEVER), [4]);
    }

    #[test]
    fn clock_that_goes_back_does_not_catch_up_again() {
        assert_eq!(
            drive(&mut hourly(), [60, 600, 599, 600, 660], NEVER),
            [1, 10, 11]
        );
    }

    #[test]
    fn restored_schedule_does_not_catch_up_when_a_slow_clock_is_corrected() {
        let mut timetable = hourly();
        assert_eq!(timetable.restore(at(10)), None);
        let tick = TimeMs(START_MS + 10 * HOUR_MS);
        assert_eq!(
            timetable.due(at(630), NEVER, |_| false),
            Some(Due::Outdated(tick))
        );
        assert_eq!(timetable.restore(at(630)), Some(tick));
        assert_eq!(drive(&mut timetable, [631, 660, 810], NEVER), [11, 13]);
    }

    #[test]
    fn brief_jump_into_the_future_uses_up_one_tick() {
        let minutes = || (0..70).chain([6_000_000]).chain(70..190);
        assert_eq!(drive(&mut hourly(), minutes(), NEVER), [1, 100_000, 2, 3]);
        assert_eq!(drive(&mut hourly(), minutes(), at(10_000)), [1, 2, 3]);
        assert_eq!(hourly().due(TimeMs(u64::MAX - 1), NEVER, |_| false), None);
    }

    #[test]
    fn schedule_that_was_activated_in_the_future_can_resume() {
        let mut timetable = Timetable::new(Schedule::parse("0 * * * *").unwrap(), at(500_000));
        timetable.forget_after(at(70));
        assert_eq!(drive(&mut timetable, 70..190, NEVER), [2, 3]);
    }

    #[test]
    fn nothing_starts_after_the_expiry() {
        let mut timetable = hourly();
        assert_eq!(drive(&mut timetable, (0..70).chain(150..400), at(150)), [1]);
        assert_eq!(timetable.next(at(140), at(150)), None);
    }

    proptest! {
        #[test]
        fn no_clock_starts_a_tick_twice(minutes in prop::collection::vec(0..12_000_u64, 0..120)) {
            let mut timetable = hourly();
            let hours = drive(&mut timetable, minutes.iter().copied(), NEVER);
            prop_assert_eq!(hours.iter().collect::<BTreeSet<_>>().len(), hours.len());
            prop_assert!(hours.iter().all(|hour| minutes.iter().any(|minute| minute / 60 == *hour)));
            prop_assert!(timetable.handled.len() <= RANGES_MAX);
            prop_assert_eq!(drive(&mut timetable, [12_000, 12_060], NEVER), [200, 201]);
        }

        #[test]
        fn no_expression_panics(text in "([0-9*,/#LW?+-]{1,5} ){5}|\\PC{0,20}") {
            drop(Schedule::parse(&text));
        }
    }
}
