//! Health reporting for the API, the event log and metrics.

use std::collections::BTreeSet;

use mesh30k_api::event_log::ChangeKind::{Breaker, Failure, Mode as ModeChange};
use mesh30k_api::health::{BreakerRow, HealthReport};
use mesh30k_ledger::types::Scope;
use mesh30k_membership_core::health::{BreakerOverrides, HealthView};
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::telemetry::HealthMetrics;

use crate::event_log::EventLog;

/// Maximum length of each host or agent list in a report.
const NAMED_MAX: usize = 256;

pub(crate) fn of(view: &HealthView) -> HealthReport {
    HealthReport {
        mode: view.mode,
        counted: view.counted,
        active: view.active,
        breakers: view
            .tripped()
            .into_iter()
            .filter_map(|scope| row(view, scope))
            .collect(),
        unresponsive: view.silent.iter().copied().collect(),
        down: view.down.iter().copied().take(NAMED_MAX).collect(),
        slow: view
            .slow
            .values()
            .flatten()
            .copied()
            .take(NAMED_MAX)
            .collect(),
    }
}

fn row(view: &HealthView, scope: Scope) -> Option<BreakerRow> {
    let manual_overrides = view.manual_overrides.get(&scope);
    let (since, reason) = match manual_overrides {
        Some(signed) => (signed.issued, signed.order.reason.clone()),
        None => view
            .breakers
            .get(&scope)
            .map(|status| (status.since.to_ms(), status.cause.to_string()))?,
    };
    let until = manual_overrides.map(|signed| since.plus_ms(signed.order.open_for_ms));
    Some(BreakerRow {
        scope,
        state: view.state(scope),
        since,
        until,
        reason,
        is_manual: manual_overrides.is_some(),
    })
}

pub(crate) fn measure(metrics: &HealthMetrics, view: &HealthView) {
    let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
    metrics.mode.set(view.mode.map_or(-1, |mode| mode as i64));
    metrics.breakers_open.set(count(view.tripped().len()));
    metrics.hosts_down.set(count(view.down.len()));
    metrics
        .agents_slow
        .set(count(view.slow.values().map(BTreeSet::len).sum()));
}

/// Writes the differences between two views to the event log, causes before effects. Changes that a
/// volunteer can cause by going offline are logged at info level.
pub(crate) fn journal(
    journal: &EventLog,
    roster: &SharedRoster,
    old: &HealthView,
    new: &HealthView,
    orders: &BreakerOverrides,
) {
    failures(journal, roster, old, new);

    for scope in (&old.tripped() | &new.tripped())
        .into_iter()
        .filter(|scope| old.state(*scope) != new.state(*scope))
    {
        let state = new.state(scope);
        let was_manual = old.manual_overrides.contains_key(&scope);
        let reason = match orders.get(scope).map(|signed| &signed.order) {
            Some(order)
                if new.manual_overrides.contains_key(&scope)
                    || was_manual && order.open_for_ms == 0 =>
            {
                format!("operator command: {}", order.reason)
            }
            _ if was_manual => "the operator's command has expired".to_owned(),
            _ => match row(new, scope) {
                Some(row) => row.reason,
                None => "the coordinator reports no failures".to_owned(),
            },
        };

        let log = if new.manual_overrides.contains_key(&scope) {
            EventLog::warn
        } else {
            EventLog::info
        };
        log(journal, Breaker, scope, state, reason);
    }

    if let Some(mode) = new.mode
        && new.mode != old.mode
    {
        journal.info(
            ModeChange,
            Scope::Global,
            mode,
            format!("{} of {} agents are active", new.active, new.counted),
        );
    }
}

fn failures(journal: &EventLog, roster: &SharedRoster, old: &HealthView, new: &HealthView) {
    for host in new.down.difference(&old.down) {
        let log = if roster.may_be_absent(*host) {
            EventLog::info
        } else {
            EventLog::warn
        };
        log(
            journal,
            Failure,
            format!("node:{host}"),
            "down",
            "direct and indirect probes failed",
        );
    }
    for host in old.down.difference(&new.down) {
        journal.info(
            Failure,
            format!("node:{host}"),
            "cleared",
            "no longer reported down",
        );
    }

    for sector in new.silent.difference(&old.silent) {
        journal.warn(
            Failure,
            Scope::Sector(*sector),
            "silent",
            "no summary received from the sector's coordinator",
        );
    }
    for sector in old.silent.difference(&new.silent) {
        journal.info(
            Failure,
            Scope::Sector(*sector),
            "cleared",
            "receiving summaries from the coordinator again",
        );
    }

    for (sector, agents) in new
        .slow
        .iter()
        .filter(|(sector, _)| !old.slow.contains_key(sector))
    {
        let reason = format!(
            "{} agents have at least twice their usual latency",
            agents.len()
        );
        journal.warn(Failure, Scope::Sector(*sector), "slow", reason);
    }
    for sector in old
        .slow
        .keys()
        .filter(|sector| !new.slow.contains_key(sector))
    {
        journal.info(
            Failure,
            Scope::Sector(*sector),
            "cleared",
            "agent latency is back to normal",
        );
    }
}
