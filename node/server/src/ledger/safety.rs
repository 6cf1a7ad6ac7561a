//! Routes for freezes and the safety policy.

use axum::Json;
use axum::extract::State;
use mesh30k_api::freezes::{FreezeOrderRow, FreezeOrders, FreezeRow};
use mesh30k_api::transactions::HexBody;
use mesh30k_ledger::features::freeze::FreezeRecord;
use mesh30k_ledger::features::policy::Denial;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::transaction::SignedTransaction;

use super::{freeze_problem, read_signed};
use crate::http::extract::Body;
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
               recorded: bool| FreezeRow {
        scope,
        by,
        reason,
        until,
        recorded,
        unrecordable: !recorded && view.active().is_unrecordable(scope, now),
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

pub(crate) async fn orders(State(state): State<ApiState>) -> Result<Json<FreezeOrders>, ApiError> {
    let open = state.member()?.mesh.freezes().open_orders();
    let (operators, open) = open.map_err(|error| ApiError::internal(&error))?;
    let rows = open.iter().map(|order| order_row(order, &operators));
    let orders = rows.collect::<Result<_, _>>()?;
    Ok(Json(FreezeOrders { operators, orders }))
}

pub(crate) async fn sign_order(
    State(state): State<ApiState>,
    Body(body): Body<HexBody>,
) -> Result<Json<FreezeOrderRow>, ApiError> {
    let freezes = state.member()?.mesh.freezes();
    let order = freezes
        .sign_order(&read_signed("hex", &body.hex)?)
        .map_err(|error| freeze_problem(&error))?;
    let (operators, _) = freezes
        .open_orders()
        .map_err(|error| ApiError::internal(&error))?;
    order_row(&order, &operators).map(Json)
}

fn order_row(order: &SignedTransaction, operators: &Operators) -> Result<FreezeOrderRow, ApiError> {
    FreezeOrderRow::of(order, operators)
        .ok_or_else(|| ApiError::bad_request("expected a freeze or thaw"))
}

pub(crate) async fn policy(State(state): State<ApiState>) -> Result<Json<Vec<Denial>>, ApiError> {
    let policy = state
        .ledger()
        .reader()
        .read(|state| query::policy(state))
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(policy.denials().copied().collect()))
}
