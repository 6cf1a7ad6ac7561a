//! Scheduling of an oracle's intensity reports and emergency signals.
//!
//! What is due follows only from the feeds and the ledger, so a restart neither repeats nor skips a
//! transaction.

use std::collections::BTreeMap;

use mesh30k_api::feeds::Reading;
use mesh30k_api::status::{Duty, DutyRow, DutyState};
use mesh30k_ledger::features::carbon::FRESH_MS;
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::operation::{Operation, ReportIntensity};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Disaster, Region, TimeMs, Zone};
use mesh30k_resources::grid::{DisasterAlert, GridHandle, signals};

use super::retry::RetryState;

const HOUR_MS: u64 = 3_600_000;

/// A snapshot of the feeds, and of what this node's account has sent to the ledger. It is empty
/// unless the account is an oracle.
#[derive(Clone, Debug, Default)]
pub(super) struct OracleView {
    /// Each configured zone's fresh reading. It is never a value from the ledger.
    readings: BTreeMap<Zone, Option<Reading>>,
    /// The time of the last report on each zone.
    reported_at: BTreeMap<Zone, TimeMs>,
    alerts: Vec<DisasterAlert>,
    /// The end of the signal for each country and kind.
    signalled: BTreeMap<(Region, Disaster), TimeMs>,
}

impl OracleView {
    pub(super) fn read(
        state: &dyn StateRead,
        grid: &GridHandle,
        account: &AccountId,
        now: TimeMs,
    ) -> Result<Self, StateError> {
        let has_term = query::role(state, ElectedRole::Oracle, account)?
            .is_some_and(|term| term.is_running(now));
        if !has_term || query::jail(state, account)?.is_some_and(|jail| jail.is_in_force(now)) {
            return Ok(Self::default());
        }

        let mut view = Self {
            alerts: grid.disasters(now),
            ..Self::default()
        };
        for feed in grid.intensity_feeds(now) {
            view.readings.insert(feed.zone, feed.reading);
            let record = query::reported_intensity(state, feed.zone)?.unwrap_or_default();
            view.reported_at.extend(
                record
                    .reports
                    .get(account)
                    .map(|report| (feed.zone, report.at)),
            );
        }

        for (region, record) in query::emergencies(state)? {
            for (kind, emergency) in record.0 {
                view.signalled.extend(
                    emergency
                        .signals
                        .get(account)
                        .map(|until| ((region, kind), *until)),
                );
            }
        }
        Ok(view)
    }

    /// Returns the transactions that the ledger lacks.
    fn wanted(&self, now: TimeMs) -> BTreeMap<Subject, Operation> {
        let reports = self.readings.iter().filter_map(|(&zone, reading)| {
            let reading = reading
                .filter(|reading| is_report_due(now, reading.at, self.reported_at.get(&zone)))?;
            let report = ReportIntensity {
                zone,
                mg_per_kwh: reading.mg_per_kwh,
            };
            Some((
                (Duty::Intensity, zone, None),
                Operation::ReportIntensity(report),
            ))
        });

        let signals = signals(now, &self.alerts, &self.signalled)
            .into_iter()
            .map(|signal| {
                let subject: Subject = (Duty::Emergency, signal.region.into(), Some(signal.kind));
                (subject, Operation::SignalEmergency(signal))
            });
        reports.chain(signals).collect()
    }
}

/// Returns whether a zone's report is due. An oracle reports once in each clock hour, which fills
/// the ledger's hourly history. It waits for a reading from the current hour, but only until half
/// past, because some feeds lag.
fn is_report_due(now: TimeMs, reading_at: TimeMs, reported_at: Option<&TimeMs>) -> bool {
    let hour = TimeMs(now.0 - now.0 % HOUR_MS);
    reported_at
        .is_none_or(|at| *at < hour && (reading_at >= hour || now.since_ms(hour) >= HOUR_MS / 2))
}

/// A duty, the zone or country that it is about, and the kind of an emergency.
type Subject = (Duty, Zone, Option<Disaster>);

/// Retries an oracle's transactions until the ledger has them.
#[derive(Debug, Default)]
pub(super) struct OracleScheduler {
    view: OracleView,
    /// The time of the first attempt and the retry state of each missing transaction.
    pending: BTreeMap<Subject, (TimeMs, RetryState)>,
}

impl OracleScheduler {
    /// Returns the transactions to submit now.
    pub(super) fn due(
        &mut self,
        now: TimeMs,
        view: OracleView,
        can_pay: impl Fn(&Operation) -> bool,
    ) -> Vec<(Duty, Operation)> {
        let wanted = view.wanted(now);
        self.view = view;

        // New data does not reset the retry count, because every rejected attempt costs a fee. An
        // abandoned transaction starts again only after `FRESH_MS`.
        self.pending.retain(|subject, (began, retry)| {
            let may_restart =
                retry.state == DutyState::Abandoned && now.since_ms(*began) >= FRESH_MS;
            wanted.contains_key(subject) && !may_restart
        });

        let due = wanted.into_iter().filter(|(subject, op)| {
            let (_, retry) = self
                .pending
                .entry(*subject)
                .or_insert((now, RetryState::waiting(now)));
            retry.begin_attempt_if_due(now, || can_pay(op))
        });
        due.map(|((duty, ..), op)| (duty, op)).collect()
    }

    /// Returns a status row for each zone, and for each signal that the ledger lacks.
    pub(super) fn rows(&self) -> Vec<DutyRow> {
        let zones = self
            .view
            .readings
            .keys()
            .map(|zone| (Duty::Intensity, *zone, None));
        let signals = self
            .pending
            .keys()
            .copied()
            .filter(|(duty, ..)| *duty == Duty::Emergency);

        let row = |(duty, zone, kind): Subject| {
            let retry = self
                .pending
                .get(&(duty, zone, kind))
                .map(|(_, retry)| retry);
            let (state, note) = match (retry, self.view.readings.get(&zone)) {
                (Some(retry), _) => (retry.state, "not on the ledger yet"),
                (None, Some(Some(_))) => (DutyState::Done, "reports once an hour"),
                (None, _) => (DutyState::Idle, "the feed has no fresh reading"),
            };
            let last_done = if duty == Duty::Intensity {
                self.view.reported_at.get(&zone).copied()
            } else {
                None
            };
            let next_at = retry.and_then(RetryState::next_at);
            let subject = match kind {
                Some(kind) => format!("{zone} {kind}"),
                None => zone.to_string(),
            };
            DutyRow {
                duty,
                subject,
                state,
                last_done,
                next_at,
                note: note.to_owned(),
            }
        };

        zones.chain(signals).map(row).collect()
    }
}

#[cfg(test)]
mod tests;
