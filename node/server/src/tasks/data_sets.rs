//! Routes to manage this machine's data sets, and to find those of all members.

use axum::Json;
use axum::extract::State;
use mesh30k_api::data_sets::{
    AddedDataSet, DataSearch, DataSet, MemberData, RemovedDataSet, check_search,
};
use mesh30k_api::routes;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::host_dir::DirName;

use crate::http::extract::{Body, Segment};
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::DATA_SETS, list)
        .route(routes::ADD_DATA_SET, add)
        .route(routes::SEARCH_DATA_SETS, search)
        .route(routes::REMOVE_DATA_SET, remove)
}

async fn list(State(state): State<ApiState>) -> Answer<Vec<DataSet>> {
    Ok(Json(state.member()?.tasks.machine().data_sets()))
}

async fn add(State(state): State<ApiState>, Body(data_set): Body<DataSet>) -> Answer<AddedDataSet> {
    if data_set.dir.is_relative() {
        return Err(ApiError::bad_request(
            "the directory of a data set needs an absolute path",
        ));
    }
    state
        .member()?
        .tasks
        .machine()
        .add_data_set(data_set)
        .await
        .map(Json)
        .map_err(refusal)
}

async fn remove(
    State(state): State<ApiState>,
    Segment(name): Segment<DirName>,
) -> Answer<RemovedDataSet> {
    state
        .member()?
        .tasks
        .machine()
        .remove_data_set(name)
        .await
        .map(Json)
        .map_err(refusal)
}

async fn search(
    State(state): State<ApiState>,
    Body(search): Body<DataSearch>,
) -> Answer<Vec<MemberData>> {
    check_search(&search.paths).map_err(refusal)?;
    state
        .member()?
        .tasks
        .search_data(&search.paths)
        .await
        .map(Json)
        .map_err(|error| ApiError::internal(&error))
}

fn refusal(failure: Failure) -> ApiError {
    match failure.code {
        FailureCode::Invalid => ApiError::bad_request(failure.detail),
        FailureCode::NotFound => ApiError::not_found(failure.detail),
        FailureCode::Internal => ApiError::internal(&failure),
        _ => ApiError::conflict(failure.detail),
    }
}
