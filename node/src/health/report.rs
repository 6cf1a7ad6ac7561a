//! Health in words: for the API, the journal and the metrics.

use std::collections::BTreeSet;

use mesh30k_api::health::{BreakerRow, HealthReport};
use mesh30k_api::journal::ChangeKind::{Breaker, Failure, Mode as ModeChange};
use mesh30k_core::health::{BreakerState, HealthView, Mode, OrderBook};
use mesh30k_ledger::types::Scope;
use mesh30k_runtime::telemetry::HealthMetrics;

use crate::journal::Journal;

/// Hosts and agents named in a report, at most.
const NAMED_MAX: usize = 256;

pub(super) fn of(view: &HealthView) -> HealthReport {
    HealthReport {
        mode: view.mode,
        counted: view.counted,
        active: view.active,
        breakers: view.tripped().into_iter().filter_map(|scope| row(view, scope)).collect(),
        silent: view.silent.iter().copied().collect(),
        down: view.down.iter().copied().take(NAMED_MAX).collect(),
        slow: view.slow.values().flatten().copied().take(NAMED_MAX).collect(),
    }
}

fn row(view: &HealthView, scope: Scope) -> Option<BreakerRow> {
    let by_hand = view.by_hand.get(&scope);
    let (since, reason) = match by_hand {
        Some(signed) => (signed.issued, signed.order.reason.clone()),
        None => view.breakers.get(&scope).map(|status| (status.since.to_ms(), status.cause.to_string()))?,
    };
    let until = by_hand.map(|signed| since.plus_ms(signed.order.open_for_ms));
    Some(BreakerRow { scope, state: view.state(scope), since, until, reason, is_by_hand: by_hand.is_some() })
}

pub(super) fn measure(metrics: &HealthMetrics, view: &HealthView) {
    let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
    metrics.mode.set(view.mode.map_or(-1, |mode| mode as i64));
    metrics.breakers_open.set(count(view.tripped().len()));
    metrics.hosts_down.set(count(view.down.len()));
    metrics.agents_slow.set(count(view.slow.values().map(BTreeSet::len).sum()));
}

/// Writes down what differs between two views, causes before their effects.
pub(super) fn journal(journal: &Journal, old: &HealthView, new: &HealthView, orders: &OrderBook) {
    failures(journal, old, new);
    for scope in (&old.tripped() | &new.tripped()).into_iter().filter(|scope| old.state(*scope) != new.state(*scope)) {
        let (state, was_by_hand) = (new.state(scope), old.by_hand.contains_key(&scope));
        let reason = match orders.get(scope).map(|signed| &signed.order) {
            Some(order) if new.by_hand.contains_key(&scope) || was_by_hand && order.open_for_ms == 0 => {
                format!("by hand: {}", order.reason)
            }
            _ if was_by_hand => "the operator's order has ended".to_owned(),
            _ => row(new, scope).map_or_else(|| "its coordinator knows of no failures".to_owned(), |row| row.reason),
        };
        let note = if state == BreakerState::Open { Journal::warn } else { Journal::info };
        note(journal, Breaker, scope, state, reason);
    }
    if let Some(mode) = new.mode.filter(|_| new.mode != old.mode) {
        let note = if mode > old.mode.unwrap_or(Mode::Full) { Journal::warn } else { Journal::info };
        note(journal, ModeChange, Scope::Global, mode, format!("{} of {} agents are there", new.active, new.counted));
    }
}

fn failures(journal: &Journal, old: &HealthView, new: &HealthView) {
    for host in new.down.difference(&old.down) {
        journal.warn(Failure, format!("node:{host}"), "down", "witnesses don't reach it either");
    }
    for host in old.down.difference(&new.down) {
        journal.info(Failure, format!("node:{host}"), "cleared", "it is missed no more");
    }
    for sector in new.silent.difference(&old.silent) {
        journal.warn(Failure, Scope::Sector(*sector), "silent", "no coordinator of it is heard");
    }
    for sector in old.silent.difference(&new.silent) {
        journal.info(Failure, Scope::Sector(*sector), "cleared", "its coordinator is heard again");
    }
    for (sector, agents) in new.slow.iter().filter(|(sector, _)| !old.slow.contains_key(sector)) {
        let reason = format!("twice the usual delay at {} of its agents", agents.len());
        journal.warn(Failure, Scope::Sector(*sector), "slow", reason);
    }
    for sector in old.slow.keys().filter(|sector| !new.slow.contains_key(sector)) {
        journal.info(Failure, Scope::Sector(*sector), "cleared", "no agent is slower than usual");
    }
}
