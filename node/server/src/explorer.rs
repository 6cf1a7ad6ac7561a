//! Explorer routes: the chain, lists of blocks, the content of transactions, nodes and search.
//!
//! Strangers call these through a gateway. Each handler therefore reads at most one page of
//! records, on a blocking thread, and asks no other node.

mod blocks;
mod health;
mod nodes;
mod search;

use axum::Json;
use axum::extract::State;
use mesh30k_api::explorer::{ChainRow, PAGE_DEFAULT, PAGE_MAX};
use mesh30k_api::routes;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock;

pub(super) use self::health::HealthCache;
use super::routes::Routes;
use super::state::ApiState;
use crate::http::problem::ApiError;
use crate::ledger::blocking;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::CHAIN, chain)
        .route(routes::SEARCH, search::search)
        .route(routes::BLOCKS, blocks::list)
        .route(routes::TRANSACTION_CONTENT, blocks::content)
        .route(routes::NODES, nodes::list)
        .route(routes::NODE, nodes::show)
}

async fn chain(State(state): State<ApiState>) -> Result<Json<ChainRow>, ApiError> {
    blocking(move || chain_row(&state)).await?.map(Json)
}

fn chain_row(state: &ApiState) -> Result<ChainRow, ApiError> {
    let reader = state.ledger().reader();
    let health = state.network_health().read(state);
    let context = reader.context();
    let tip = reader.tip();
    let complete_from = reader.store().complete_from();

    Ok(ChainRow {
        chain: context.chain,
        genesis: context.genesis,
        kind: reader.genesis().kind(),
        height: tip.height,
        time: tip.time,
        now: TimeMs(clock::wall_ms().saturating_add_signed(health.mesh_offset_ms)),
        complete_from: complete_from.map_err(|error| ApiError::internal(&error))?,
        verdict: health.verdict.clone(),
        one_party: health.one_party.clone(),
    })
}

/// Returns the number of rows for a request's `limit`.
fn page_size(limit: Option<usize>) -> usize {
    limit.unwrap_or(PAGE_DEFAULT).clamp(1, PAGE_MAX)
}
