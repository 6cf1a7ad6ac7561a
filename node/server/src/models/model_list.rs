//! `/v1/model-list`: the mesh's models with their files, servers and scores, the best first.

use axum::Json;
use axum::extract::State;
use mesh30k_api::model_list::{ModelList, ModelListParams};
use mesh30k_api::model_listing::ModelListing;
use mesh30k_api::routes;

use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::market::model_listings;
use crate::routes::Routes;
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new().route(routes::MODEL_LIST, list)
}

async fn list(
    State(state): State<ApiState>,
    Params(params): Params<ModelListParams>,
) -> Result<Json<ModelList>, ApiError> {
    let page = model_listings(state.clone(), params.words.clone()).await?;
    let files = page
        .rows
        .iter()
        .filter_map(|row| ModelListing::of(row.id, &row.record))
        .filter(|file| !file.is_candidate())
        .collect();
    let list = state
        .member()?
        .gateway
        .model_list(files, &params.words)
        .await;
    Ok(Json(ModelList {
        omitted_files: page.matches.saturating_sub(page.rows.len()),
        ..list
    }))
}
