//! Sets the governance metrics when they are scraped, so that they cost nothing otherwise.

use std::time::Duration;

use mesh30k_chain::LedgerReader;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, NodeId, Scope};
use mesh30k_runtime::telemetry::GovernanceMetrics;

use super::pages::{FILTERED_MAX, needs_vote};
use super::proposals::with_ranking;
use super::ranking::Ranking;
use crate::ledger::safety::in_force;
use crate::state::ApiState;

/// Time for which a scrape waits for the ledger. It then gets the previous values, so that a flood
/// of proposals cannot delay the other metrics.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn update_metrics(state: &ApiState) {
    let metrics = state.metrics().governance.clone();
    metrics.set_release(&state.control().version().release.to_string());
    if let Ok(freezes) = in_force(state) {
        let is_frozen = freezes.iter().any(|row| row.scope == Scope::Global);
        metrics.global_freeze.set(is_frozen.into());
    }

    let node = state.node();
    let account = state.account();
    let read = with_ranking(state, move |ledger, ranking| {
        set_seat_and_protocol(&metrics, ledger, node)?;
        set_votes(&metrics, ledger, ranking, account)
    });
    if !matches!(tokio::time::timeout(READ_TIMEOUT, read).await, Ok(Ok(()))) {
        tracing::debug!("the governance metrics keep their previous values");
    }
}

fn set_seat_and_protocol(
    metrics: &GovernanceMetrics,
    ledger: &LedgerReader,
    node: Option<NodeId>,
) -> Result<(), StateError> {
    let validators = ledger.read(query::validator_set)?;
    let is_seated = validators.0.iter().any(|seat| Some(seat.node) == node);
    metrics.seated.set(is_seated.into());

    let required = match ledger.read(query::pending_upgrade)? {
        Some(upgrade) => upgrade.version,
        None => ledger.read(query::protocol)?.version,
    };
    metrics.protocol_required.set(signed(required));
    metrics
        .protocol_supported
        .set(signed(ledger.supported_version()));
    Ok(())
}

/// Counts the proposals that `gov list --needs-vote` would list for `account`.
fn set_votes(
    metrics: &GovernanceMetrics,
    ledger: &LedgerReader,
    ranking: &Ranking,
    account: Option<AccountId>,
) -> Result<(), StateError> {
    let open: Vec<_> = ranking.entries.iter().filter(|it| it.is_active).collect();

    let mut deadlines = Vec::new();
    for entry in open.iter().take(FILTERED_MAX) {
        if ledger.read(|state| needs_vote(state, entry.id, account.as_slice()))? {
            let proposal = ledger.read(|state| query::proposal(state, entry.id))?;
            deadlines.extend(proposal.map(|proposal| proposal.voting_ends));
        }
    }

    let earliest_s = deadlines.iter().min().map_or(0, |end| end.0 / 1_000);
    metrics.proposals_open.set(signed(open.len() as u64));
    metrics
        .proposals_awaiting_vote
        .set(signed(deadlines.len() as u64));
    metrics.vote_deadline_s.set(signed(earliest_s));
    Ok(())
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
