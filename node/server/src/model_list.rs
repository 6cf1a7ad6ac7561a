//! `/v1/model-list`: the mesh's models with their files, servers and scores, the best first.

use axum::Json;
use axum::extract::State;
use mesh30k_api::model_list::ModelList;
use mesh30k_api::model_listing::ModelListing;
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::Params;
use super::market::model_listings;
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ModelListParams {
    /// Words that a model's name, or the description of its file, must contain.
    #[serde(default)]
    words: String,
}

pub(super) fn routes() -> Routes {
    Routes::new().get(
        "/v1/model-list",
        list,
        "List the models with their files, servers and scores, the best first",
    )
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
