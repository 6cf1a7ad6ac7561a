//! Collects the misbehaving validators and sector voters for the node's status.

use mesh30k_api::status::OffenderRow;
use mesh30k_chain::{EvidenceKind, EvidenceState, LedgerHandle};
use mesh30k_consensus::raft::{Offence, OffenceKind};
use mesh30k_ledger::finality::Validator;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, SectorId, SpanMs, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_types::time::round_us;

use crate::state::ApiState;

/// Returns the current offenders. A validator is listed only while it has a seat.
pub(super) fn offenders(state: &ApiState) -> Vec<OffenderRow> {
    let ledger = state.ledger();
    let now = TimeMs(clock::wall_ms());
    // If the seats are unreadable, list all offenders. The node separately reports that it is not
    // ready.
    let seats = ledger
        .reader()
        .read(|state| query::validator_set(state))
        .map(|set| set.0)
        .ok();

    let split_order = ledger.health().split_order();
    let offences = ledger
        .health()
        .offences()
        .into_iter()
        .filter(|offence| is_reported(offence.kind, split_order.is_some()));
    let mut rows: Vec<OffenderRow> = offences
        .map(|offence| suspended(None, offence, now))
        .collect();
    rows.extend(
        seats
            .iter()
            .flatten()
            .filter_map(|seat| jailed(ledger, seat, now)),
    );
    rows.extend(equivocators(ledger));
    rows.extend(split_order.map(|(node, height)| {
        let description = "gave the validators different blocks".to_owned();
        row(
            node,
            "split-order",
            description,
            format!("two headers with votes at height {height}"),
        )
    }));

    if let Ok(member) = state.member() {
        rows.extend(
            member
                .mesh
                .clock()
                .outliers()
                .into_iter()
                .map(|(node, ahead_us)| wrong_clock(node, ahead_us)),
        );
        let in_sectors = member
            .mesh
            .sectors()
            .voter_groups()
            .offences()
            .into_iter()
            .filter(|(_, offence)| !offence.remaining.is_zero());
        rows.extend(in_sectors.map(|(sector, offence)| suspended(Some(sector), offence, now)));
    }

    if let Some(seats) = seats {
        rows.retain(|row| row.sector.is_some() || seats.iter().any(|seat| seat.node == row.node));
    }
    rows
}

/// Returns whether a validator's suspension names it as an offender.
const fn is_reported(kind: OffenceKind, has_split_order: bool) -> bool {
    match kind {
        // The ledger knows when a jail term ends, so `jailed` reports it instead.
        OffenceKind::Jailed => false,
        // After a split order, no leader can make a block final, however honest it is.
        OffenceKind::Stalled | OffenceKind::Censored => !has_split_order,
        _ => true,
    }
}

fn row(node: NodeId, kind: &str, description: String, evidence: String) -> OffenderRow {
    OffenderRow {
        node,
        sector: None,
        kind: kind.to_owned(),
        description,
        count: 1,
        suspended_until: None,
        evidence,
    }
}

fn suspended(sector: Option<SectorId>, offence: Offence, now: TimeMs) -> OffenderRow {
    let Offence {
        member,
        kind,
        count,
        evidence,
        remaining,
        ..
    } = offence;
    let description = match (sector, kind) {
        (None, OffenceKind::InvalidEntry) => "proposed blocks with wrong timestamps".to_owned(),
        _ => kind.to_string(),
    };
    let suspended_until = u64::try_from(remaining.as_millis())
        .ok()
        .map(|ms| now.plus_ms(ms));
    OffenderRow {
        sector,
        count,
        suspended_until,
        ..row(NodeId(member), kind.name(), description, evidence)
    }
}

fn jailed(ledger: &LedgerHandle, seat: &Validator, now: TimeMs) -> Option<OffenderRow> {
    let jail = ledger
        .reader()
        .read(|state| query::jail(state, &seat.account))
        .ok()?
        .filter(|jail| jail.is_in_force(now))?;
    let kind = OffenceKind::Jailed;
    let evidence = format!("transaction {}", jail.because.short());
    let row = row(seat.node, kind.name(), kind.to_string(), evidence);
    Some(OffenderRow {
        count: jail.offences,
        suspended_until: Some(jail.until),
        ..row
    })
}

/// Returns the validators whose double signing the ledger has not punished yet, for example because
/// it has stopped.
fn equivocators(ledger: &LedgerHandle) -> Vec<OffenderRow> {
    let pending = ledger.evidence().rows().into_iter().filter_map(|item| {
        if !matches!(item.state, EvidenceState::Waiting | EvidenceState::GivenUp) {
            return None;
        }
        let node = item.offender?;
        let what = if item.kind == EvidenceKind::DoubleVote {
            "votes"
        } else {
            "headers"
        };
        let evidence = format!("two {what} at height {}", item.height);
        Some(row(
            node,
            "equivocation",
            format!("signed conflicting {what}"),
            evidence,
        ))
    });

    let mut rows: Vec<OffenderRow> = pending.collect();
    rows.sort_by_key(|row| row.node);
    rows.dedup_by_key(|row| row.node);
    rows
}

fn wrong_clock(node: NodeId, ahead_us: f64) -> OffenderRow {
    let side = if ahead_us > 0.0 { "ahead of" } else { "behind" };
    let description = format!(
        "reports a time {} {side} mesh time",
        SpanMs(round_us(ahead_us).unsigned_abs() / 1_000)
    );
    row(
        node,
        "clock",
        description,
        "outvoted by the clocks of two other time sources".to_owned(),
    )
}
