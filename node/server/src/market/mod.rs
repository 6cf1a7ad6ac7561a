//! Market routes: listings, and the delivery of bought blobs.

mod records;
mod search;

use axum::Json;
use axum::extract::State;
use mesh30k_api::blobs::BlobRow;
use mesh30k_api::market::{Deliverable, Download, ListingParams, ListingRow, ListingsQuery, Page};
use mesh30k_api::routes;
use mesh30k_blobs::Sale;
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::query;
use mesh30k_ledger::types::Hash;
use mesh30k_membership_core::registry::{Capabilities, Query};
use mesh30k_types::blob::BlobRef;

use self::records::{by_prefix, read};
use self::search::{AgentPrices, Search};
use super::ledger::blocking;
use super::routes::Routes;
use super::state::ApiState;
use crate::http::extract::{Body, Params, Segment};
use crate::http::problem::ApiError;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::LISTINGS, listings)
        .route(routes::LISTING, listing)
        .route(routes::CHECK_LISTING, check)
        .route(routes::DOWNLOAD_LISTING, download)
}

async fn listings(
    State(state): State<ApiState>,
    Params(params): Params<ListingsQuery>,
) -> Answer<Page<ListingRow>> {
    let search = Search::new(params)?;
    let agents = agent_prices(&state).await;
    Ok(Json(
        blocking(move || search.run(state.ledger().reader(), &agents)).await??,
    ))
}

/// Returns the best rated listings of model files whose title or description contains all `words`.
pub(super) async fn model_listings(
    state: ApiState,
    words: String,
) -> Result<Page<ListingRow>, ApiError> {
    let search = Search::new(ListingsQuery {
        words,
        kind: Some("model".to_owned()),
        ..ListingsQuery::default()
    })?;
    blocking(move || search.run(state.ledger().reader(), &AgentPrices::new())).await?
}

async fn listing(
    State(state): State<ApiState>,
    Segment(prefix): Segment<String>,
    Params(ListingParams { buyer }): Params<ListingParams>,
) -> Answer<ListingRow> {
    let (id, record) = by_prefix(
        state.ledger().reader(),
        query::listings,
        &prefix,
        ("listing", "market list --all"),
    )?;
    let agents = if matches!(record.item, Item::Agent(_)) {
        agent_prices(&state).await
    } else {
        AgentPrices::new()
    };
    let row = read(state.ledger().reader(), |state| {
        let purchase = buyer
            .map(|buyer| query::purchase(state, &buyer, &id))
            .transpose()?
            .flatten();
        Ok(ListingRow {
            purchase,
            ..search::row(state, &agents, id, record)?
        })
    });
    row.map(Json)
}

/// Returns the prices of the active attached agents. A node that has not joined the mesh knows
/// none.
async fn agent_prices(state: &ApiState) -> AgentPrices {
    let Ok(member) = state.member() else {
        return AgentPrices::new();
    };
    let attached = Query {
        capabilities: Capabilities::ATTACHED,
        n: usize::MAX,
        ..Query::default()
    };
    let rows = member.mesh.found(&attached).await.into_iter();
    rows.filter_map(|row| Some(((row.owner, row.name?.to_string()), row.price_uftns)))
        .collect()
}

async fn check(State(state): State<ApiState>, Segment(id): Segment<Hash>) -> Answer<Deliverable> {
    let sale = sale(&state, id)?;
    Ok(Json(Deliverable {
        total_bytes: state.member()?.blobs.check_sale(sale).await?,
    }))
}

async fn download(
    State(state): State<ApiState>,
    Segment(id): Segment<Hash>,
    Body(Download { buyer }): Body<Download>,
) -> Answer<BlobRow> {
    let sale = sale(&state, id)?;
    let blobs = &state.member()?.blobs;
    let purchase = read(state.ledger().reader(), |state| {
        query::purchase(state, &buyer, &id)
    })?;
    if purchase.and_then(|purchase| purchase.deliver_to) != state.node() {
        let id = id.short();
        let detail = format!(
            "{buyer} has not bought listing {id} on this node; run `mesh30k market buy {id}`"
        );
        return Err(ApiError::conflict(detail));
    }
    Ok(Json(super::blobs::row(
        blobs.obtain_bought(sale, buyer).await?,
    )))
}

fn sale(state: &ApiState, id: Hash) -> Result<Sale, ApiError> {
    let listing = read(state.ledger().reader(), |state| query::listing(state, &id))?;
    let found = listing.and_then(|listing| listing.item.content().zip(listing.terms.node));
    let missing = || {
        ApiError::not_found(format!(
            "there is no listing {id} of a model, data set or program"
        ))
    };
    let (content, seller) = found.ok_or_else(missing)?;

    Ok(Sale {
        listing: id,
        blob: BlobRef {
            hash: content.hash,
            size: content.size,
        },
        seller,
    })
}
