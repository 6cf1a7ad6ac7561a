//! Routes to list, show and resolve conflicts, to read the conflict log, and to inject faults on
//! local test networks.

use axum::extract::State;
use axum::{Extension, Json};
use mesh30k_api::conflicts::{
    ConflictChain, ConflictList, ConflictLogParams, ConflictParams, ConflictRow,
};
use mesh30k_api::harness::Injection;
use mesh30k_api::routes;
use mesh30k_api::transactions::HexBody;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{SectorId, period_of};
use mesh30k_membership_core::conflict::{Case, ConflictId, Observation, ResolveCommand, Suspicion};
use mesh30k_repair::conflicts::{CaseFilter, ConflictError, PAGE_MAX};
use mesh30k_types::caller::Caller;
use mesh30k_types::command::{MAX_SIGNED_COMMAND_BYTES, SignedCommand};

use super::harness::disabled;
use crate::http::extract::{Body, Params, Segment, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::routes::Routes;
use crate::state::ApiState;

const LIMIT_DEFAULT: u16 = 50;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::CONFLICTS, list)
        .route(routes::CONFLICT_LOG, chain)
        .route(routes::CONFLICT, show)
        .route(routes::RESOLVE_CONFLICT, resolve)
        .route(routes::INJECT_CONFLICT, inject)
}

async fn list(
    State(state): State<ApiState>,
    Params(params): Params<ConflictParams>,
) -> Result<Json<ConflictList>, ApiError> {
    let limit = params.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit.into()) {
        return Err(ApiError::bad_request(format!(
            "`limit` is {limit}; expected 1 to {PAGE_MAX}"
        )));
    }
    let filter = CaseFilter {
        all: params.all.unwrap_or(false),
        agent: params.agent,
        limit,
    };
    Ok(Json(
        state
            .member()?
            .conflicts
            .list(params.sector, filter)
            .await?,
    ))
}

async fn show(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Result<Json<ConflictRow>, ApiError> {
    let id = id
        .parse::<ConflictId>()
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let case = state.member()?.conflicts.show(id).await?;
    with_trace(&state, caller, id.sector, case).await.map(Json)
}

async fn resolve(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(body): Body<HexBody>,
) -> Result<Json<ConflictRow>, ApiError> {
    let signed: SignedCommand<ResolveCommand> =
        decode(&unhex("hex", &body.hex)?, MAX_SIGNED_COMMAND_BYTES).map_err(|error| {
            ApiError::bad_request(format!(
                "`hex` is not a signed conflict resolution: {}",
                sentence(&error)
            ))
        })?;
    let sector = signed.order.conflict.sector;
    let case = state.member()?.conflicts.resolve(signed).await?;
    with_trace(&state, caller, sector, case).await.map(Json)
}

/// Adds the input and the outputs of a disagreement, if its task is on this node and `caller` may
/// read it.
async fn with_trace(
    state: &ApiState,
    caller: Caller,
    sector: SectorId,
    case: Case,
) -> Result<ConflictRow, ApiError> {
    let member = state.member()?;
    let mut row = ConflictRow::new(sector, case);
    let conflict = &row.case.conflict;

    if let Observation::Disagreement(disagreement) = &conflict.observation
        && conflict.reporter == member.mesh.me()
        && let Ok(task) = member
            .tasks
            .history(caller)
            .task(&disagreement.task.to_string())
    {
        let trace = task.trace(disagreement).await;
        row.trace = Some(trace.map_err(|error| ApiError::internal(&error))?);
    }
    Ok(row)
}

async fn chain(
    State(state): State<ApiState>,
    Params(ConflictLogParams { sector, after }): Params<ConflictLogParams>,
) -> Result<Json<ConflictChain>, ApiError> {
    let today = period_of(state.ledger().reader().tip().time);
    let head = |days_ago| {
        let record = state
            .ledger()
            .reader()
            .read(|state| query::anchor(state, today.saturating_sub(days_ago), sector));
        record
            .map(|record| Some(record?.anchored?.conflicts_head))
            .map_err(|error| ApiError::internal(&error))
    };
    let attested_head = head(1)?.or(head(2)?);

    Ok(Json(ConflictChain {
        records: state
            .member()?
            .conflicts
            .chain(sector, after.unwrap_or(0))
            .await?,
        attested_head,
    }))
}

async fn inject(
    State(state): State<ApiState>,
    Body(inject): Body<Injection>,
) -> Result<Json<()>, ApiError> {
    if !state.harness().is_enabled() {
        return Err(disabled());
    }

    match inject {
        Injection::Fault { agents, fault } => {
            for agent in agents {
                state.harness().set_fault(agent, fault);
            }
        }
        Injection::Suspicion {
            agents,
            observation,
        } => {
            let arrival = &state.member()?.arrival;
            for agent in agents {
                arrival.suspect(Suspicion::new(agent, observation.clone()));
            }
        }
        Injection::Conflicts { conflicts, .. } if conflicts.len() > PAGE_MAX => {
            return Err(ApiError::too_large(format!(
                "the request has {} conflicts; the limit is {PAGE_MAX}",
                conflicts.len()
            )));
        }
        Injection::Conflicts { sector, conflicts } => {
            state
                .member()?
                .conflicts
                .log_unverified(sector, conflicts)
                .await?
        }
    }
    Ok(Json(()))
}

impl From<ConflictError> for ApiError {
    fn from(error: ConflictError) -> Self {
        use ConflictError::{NoAgent, NoConflict, NoCoordinator, NoSector, Refused, Unanswered};
        match error {
            NoSector(_) | NoAgent(_) | NoConflict(_) => Self::not_found(error.to_string()),
            NoCoordinator(_) | Unanswered { .. } => Self::unavailable(error.to_string()),
            Refused(why) => Self::refused(why),
        }
    }
}
