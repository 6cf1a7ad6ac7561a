//! Routes for `mesh30k doctor --fix`: preview the repairs for a part of the mesh, or carry them
//! out.

use axum::Json;
use axum::extract::State;
use mesh30k_api::heal::HealReport;
use mesh30k_api::routes;
use mesh30k_api::transactions::HexBody;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::types::Scope;
use mesh30k_repair::heal::{HealRequest, HealRun};
use mesh30k_types::command::MAX_SIGNED_COMMAND_BYTES;

use crate::http::extract::{Body, Segment, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::routes::Routes;
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::PREVIEW_HEAL, dry_run)
        .route(routes::HEAL, heal)
}

async fn dry_run(
    State(state): State<ApiState>,
    Segment(scope): Segment<Scope>,
) -> Result<Json<HealReport>, ApiError> {
    run(&state, HealRequest::DryRun { scope }).await
}

async fn heal(
    State(state): State<ApiState>,
    Body(body): Body<HexBody>,
) -> Result<Json<HealReport>, ApiError> {
    let order = decode(&unhex("hex", &body.hex)?, MAX_SIGNED_COMMAND_BYTES).map_err(|error| {
        ApiError::bad_request(format!(
            "`hex` is not a signed heal command: {}",
            sentence(&error)
        ))
    })?;
    run(&state, HealRequest::Order { signed: order }).await
}

async fn run(state: &ApiState, request: HealRequest) -> Result<Json<HealReport>, ApiError> {
    let member = state.member()?;
    let scope = request.scope();
    member
        .healer
        .admit(&request)
        .map_err(|refusal| ApiError::refused(sentence(&refusal)))?;
    let nobody = || ApiError::not_found(format!("{scope} has no agents; see `mesh30k mesh tree`"));
    Ok(Json(
        HealRun::of(&member.mesh, &member.healer, &member.conflicts, request)
            .ok_or_else(nobody)?
            .run()
            .await,
    ))
}
