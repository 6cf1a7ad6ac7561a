//! Routes for freezes and the safety policy.

use axum::Json;
use axum::extract::State;
use mesh30k_api::freezes::FreezeRow;
use mesh30k_ledger::features::freeze::FreezeRecord;
use mesh30k_ledger::features::policy::Denial;
use mesh30k_ledger::query;

use crate::http::problem::ApiError;
use crate::state::ApiState;

pub(crate) async fn freezes(
    State(state): State<ApiState>,
) -> Result<Json<Vec<FreezeRow>>, ApiError> {
    Ok(Json(in_force(&state)?))
}

/// Returns the freezes on the ledger, and those that this node has received but the ledger has not
/// recorded.
pub(crate) fn in_force(state: &ApiState) -> Result<Vec<FreezeRow>, ApiError> {
    let mesh = &state.member()?.mesh;
    // Read the pending freezes first, so that one that is recorded in between appears in at least
    // one list.
    let view = mesh.freezes().view();
    let now = mesh.now();
    let recorded = state
        .ledger()
        .reader()
        .read(|state| query::freezes(state))
        .map_err(|error| ApiError::internal(&error))?;

    let row = |FreezeRecord {
                   scope,
                   by,
                   reason,
                   until,
               },
               recorded| FreezeRow {
        scope,
        by,
        reason,
        until,
        recorded,
    };

    let pending = view
        .active()
        .pending()
        .filter(|freeze| !recorded.contains(freeze));
    let mut rows: Vec<_> = pending.map(|freeze| row(freeze, false)).collect();
    rows.extend(recorded.into_iter().map(|freeze| row(freeze, true)));
    rows.retain(|row| row.until > now.to_ms());
    rows.sort_by_key(|row| (row.scope, std::cmp::Reverse(row.until)));
    Ok(rows)
}

pub(crate) async fn policy(State(state): State<ApiState>) -> Result<Json<Vec<Denial>>, ApiError> {
    let policy = state
        .ledger()
        .reader()
        .read(|state| query::policy(state))
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(policy.denials().copied().collect()))
}
