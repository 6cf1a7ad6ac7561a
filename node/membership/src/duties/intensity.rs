//! Scheduling of an oracle's carbon intensity reports, based on its grid data source and the ledger state.

use mesh30k_api::status::{BackgroundJob, BackgroundJobRow, BackgroundJobState};
use mesh30k_grid::{GridError, Reading};
use mesh30k_ledger::features::carbon::{IntensityRecord, OracleReport};
use mesh30k_ledger::operation::{ReportIntensity, WINDOW_MS};
use mesh30k_ledger::types::{AccountId, Region, TimeMs};

use super::retry::RetryState;

/// Relative deviation threshold (2 %). Smaller changes are not reported, to save fees.
pub(super) const STEP_PPM: u64 = 20_000;
/// Absolute deviation threshold (1 g/kWh).
const STEP_MIN_MG_PER_KWH: u64 = 1_000;
/// An abandoned report is retried after one day.
pub(super) const RETRY_ABANDONED_AFTER_MS: u64 = 86_400_000;

/// A snapshot of the data source and the ledger's oracle state.
#[derive(Clone, Debug)]
pub(super) struct OracleSnapshot {
    /// The data source's current valid reading. It is never the ledger's fallback value, because that value must not be
    /// reported as a new measurement.
    pub(super) reading: Result<Reading, GridError>,
    /// Whether the node's account is an oracle.
    pub(super) is_oracle: bool,
    /// The oracles' reports for the region.
    pub(super) record: Option<IntensityRecord>,
    /// Validity period of a report, from the ledger parameters.
    pub(super) fresh_ms: u64,
    /// Minimum number of oracle reports required for the ledger to compute a median.
    pub(super) reports_needed: u64,
}

/// A report that is being submitted.
#[derive(Debug)]
struct PendingReport {
    measured_at: TimeMs,
    /// The time at which the ledger accepted this account's previous report.
    since: Option<TimeMs>,
    began_at: TimeMs,
    progress: RetryState,
}

impl PendingReport {
    fn may_retry(&self, now: TimeMs) -> bool {
        self.progress.state == BackgroundJobState::Abandoned && now.since_ms(self.began_at) >= RETRY_ABANDONED_AFTER_MS
    }
}

/// Schedules the carbon intensity reports for one zone.
#[derive(Debug)]
pub(super) struct IntensityScheduler {
    account: AccountId,
    zone: String,
    pending: Option<PendingReport>,
    /// Measurement time of this node's last accepted report.
    reported_at: Option<TimeMs>,
    last_done: Option<TimeMs>,
    state: BackgroundJobState,
    note: String,
}

impl IntensityScheduler {
    pub(super) const fn new(account: AccountId, zone: String) -> Self {
        Self {
            account,
            zone,
            pending: None,
            reported_at: None,
            last_done: None,
            state: BackgroundJobState::Idle,
            note: String::new(),
        }
    }

    /// Returns the report to submit now, if any.
    pub(super) fn due(
        &mut self,
        now: TimeMs,
        snapshot: &OracleSnapshot,
        can_pay: impl FnOnce(&ReportIntensity) -> bool,
    ) -> Option<ReportIntensity> {
        let own = snapshot.record.as_ref().and_then(|record| record.reports.get(&self.account)).copied();
        self.settle(own);
        let (report, measured_at) = match self.wanted(now, snapshot, own) {
            Ok(wanted) => wanted,
            Err(note) => {
                self.note = note;
                let has_report = self.last_done.is_some_and(|at| now.since_ms(at) < WINDOW_MS);
                self.state = if has_report { BackgroundJobState::Done } else { BackgroundJobState::Idle };
                return None;
            }
        };
        // A newer reading does not reset the retry count, because every rejected attempt costs a fee.
        let kept = self.pending.take().filter(|pending| !pending.may_retry(now));
        let since = own.map(|word| word.at);
        let new = || PendingReport { measured_at, since, began_at: now, progress: RetryState::waiting(now) };
        let pending = self.pending.insert(kept.unwrap_or_else(new));
        let is_due = pending.progress.tries_now(now, || can_pay(&report));
        if is_due {
            pending.measured_at = measured_at;
        }
        self.state = pending.progress.state;
        self.note = format!("report of {} mg/kWh is pending", report.mg_per_kwh);
        is_due.then_some(report)
    }

    /// Updates the status from this account's report on the ledger.
    fn settle(&mut self, own: Option<OracleReport>) {
        self.last_done = own.map(|word| word.at).or(self.last_done);
        if let Some(pending) = self.pending.take_if(|pending| own.is_some_and(|word| Some(word.at) > pending.since)) {
            self.reported_at = Some(pending.measured_at);
        }
    }

    /// Returns the report to submit and its measurement time, or the reason why no report is needed.
    fn wanted(
        &self,
        now: TimeMs,
        snapshot: &OracleSnapshot,
        own: Option<OracleReport>,
    ) -> Result<(ReportIntensity, TimeMs), String> {
        if !snapshot.is_oracle {
            return Err("the node's account is not an oracle".to_owned());
        }
        // A zone within a country is not representative of the whole country.
        let not_whole =
            |_| format!("zone {} is not a country: its value is used on receipts but not reported", self.zone);
        let region: Region = self.zone.parse().map_err(not_whole)?;
        let reading = snapshot.reading.as_ref().map_err(|error| format!("the data source has no value: {error}"))?;
        if reading.is_estimated {
            return Err("the data source's value is estimated: it is used on receipts but not reported".to_owned());
        }
        // Use the locally stored time of the last report, because the ledger drops stale reports.
        if let Some(at) = self.last_done {
            if now.since_ms(at) < WINDOW_MS {
                return Err("last reported less than an hour ago".to_owned());
            }
            // After a restart the last measurement time is unknown, so skip any reading that predates the last report.
            if reading.at <= self.reported_at.unwrap_or(at) {
                return Err("the data source has no new value since the last report".to_owned());
            }
        }
        if own.is_some_and(|word| !is_worth_reporting(now, snapshot, word, reading.mg_per_kwh)) {
            return Err("the value has not changed significantly since the last report".to_owned());
        }
        Ok((ReportIntensity { region, mg_per_kwh: reading.mg_per_kwh }, reading.at))
    }

    /// Returns the status row.
    pub(super) fn row(&self) -> BackgroundJobRow {
        let is_open = matches!(self.state, BackgroundJobState::Pending | BackgroundJobState::Unpaid);
        BackgroundJobRow {
            job: BackgroundJob::Intensity,
            subject: self.zone.clone(),
            state: self.state,
            last_done: self.last_done,
            next_at: self.pending.as_ref().filter(|_| is_open).and_then(|pending| pending.progress.next_at()),
            note: self.note.clone(),
        }
    }
}

/// Returns whether a reading justifies a new report, given this account's previous report.
fn is_worth_reporting(now: TimeMs, snapshot: &OracleSnapshot, word: OracleReport, mg_per_kwh: u64) -> bool {
    // Refresh at half of the validity period, which leaves the other half for retries.
    let ages = now.since_ms(word.at) >= snapshot.fresh_ms / 2;
    // The ledger's value is rate-limited: it moves towards the median by one step per hour, and only when a report
    // arrives. Keep reporting until it reaches the median.
    let lagging = |record: &IntensityRecord| {
        median(record, now, snapshot).is_some_and(|median| has_moved(record.mg_per_kwh, median))
    };
    ages || has_moved(word.mg_per_kwh, mg_per_kwh) || snapshot.record.as_ref().is_some_and(lagging)
}

fn has_moved(from: u64, to: u64) -> bool {
    let step = u128::from(from).saturating_mul(u128::from(STEP_PPM)) / 1_000_000;
    u128::from(from.abs_diff(to)) > step.max(u128::from(STEP_MIN_MG_PER_KWH))
}

/// Computes the median as the ledger does. For an even count, it is the lower middle value.
fn median(record: &IntensityRecord, now: TimeMs, snapshot: &OracleSnapshot) -> Option<u64> {
    let fresh = record.reports.values().filter(|word| now.since_ms(word.at) <= snapshot.fresh_ms);
    let mut words: Vec<u64> = fresh.map(|word| word.mg_per_kwh).collect();
    words.sort_unstable();
    if (words.len() as u64) < snapshot.reports_needed {
        return None;
    }
    words.get(words.len().saturating_sub(1) / 2).copied()
}

#[cfg(test)]
mod tests;
