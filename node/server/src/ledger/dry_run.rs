//! `POST /v1/transactions/simulate`: executes an unsigned transaction without changing the ledger.

use axum::Json;
use axum::extract::State;
use mesh30k_api::transactions::{DryRunBody, DryRunRow};
use mesh30k_api::views::accounts;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock;

use super::{blocking, view};
use crate::http::extract::Body;
use crate::http::problem::ApiError;
use crate::state::ApiState;

pub(crate) async fn simulate(
    State(state): State<ApiState>,
    Body(body): Body<DryRunBody>,
) -> Result<Json<DryRunRow>, ApiError> {
    let now = TimeMs(clock::wall_ms());
    blocking(move || view(&state, |state| accounts::dry_run(state, &body, now)))
        .await?
        .map(Json)
}
