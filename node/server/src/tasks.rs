//! Task routes: dispatch, decryption, status and receipts.

use axum::Json;
use axum::extract::State;
use mesh30k_api::reserve::ReserveAnswer;
use mesh30k_api::tasks::{
    DecryptAnswer, DecryptRequest, DispatchAnswer, DispatchRequest, ReceiptRow, SkillRequest, TaskRow,
};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::{EnergyMethod, EscrowStatus};
use mesh30k_ledger::query::needed_reserve;
use mesh30k_ledger::types::{AccountId, EscrowId, Hash, Uftns};
use mesh30k_tasks::{Dispatch, DispatchError, Dispatched, SkillCall, TaskModule};
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::{Body, Params, Segment, unhex};
use super::problem::{ApiError, sentence};
use super::state::ApiState;

/// Runs one part of a task on an agent and returns the receipt and output. The call is idempotent: repeating it for the
/// same part returns the same receipt.
pub(super) async fn dispatch(
    State(state): State<ApiState>,
    Body(body): Body<DispatchRequest>,
) -> Result<Json<DispatchAnswer>, ApiError> {
    let done = state.member()?.tasks.dispatch(order(body)?).await.map_err(|error| problem(&error))?;
    Ok(Json(answer(&done)))
}

pub(super) async fn unseal(
    State(state): State<ApiState>,
    Body(body): Body<DecryptRequest>,
) -> Result<Json<DecryptAnswer>, ApiError> {
    let sealed = unhex("encrypted_hex", &body.encrypted_hex)?;
    let output = state.member()?.tasks.unseal(body.release, &sealed).await.map_err(|error| problem(&error))?;
    Ok(Json(DecryptAnswer { output_hex: hex::encode(output) }))
}

/// Converts the request to a `Dispatch`. It takes the request by value to free the hex-encoded fields before the task
/// runs. They are twice the size of the decoded data.
fn order(request: DispatchRequest) -> Result<Dispatch, ApiError> {
    let module = match (request.module_name.is_empty(), request.module_hex.is_empty(), request.skill) {
        (false, true, None) => TaskModule::Builtin(request.module_name),
        (true, false, None) => TaskModule::Bytes(unhex("module_hex", &request.module_hex)?),
        (true, true, Some(SkillRequest { skill, name })) => {
            TaskModule::Skill(SkillCall { skill, name, price_uftns: 0 })
        }
        _ => return Err(ApiError::bad_request("specify exactly one of `module_name`, `module_hex` or `skill`")),
    };
    let input = unhex("input_hex", &request.input_hex)?;
    Ok(Dispatch {
        escrow: request.escrow,
        part: request.part,
        module,
        input,
        inputs: request.inputs,
        agent: request.agent,
    })
}

/// Safety factor for the estimated carbon charge in the recommended reserve. The unused amount is refunded.
const CARBON_MARGIN: u64 = 10;

/// Query parameters of [`reserve`].
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReserveParams {
    account: AccountId,
    price_uftns: Uftns,
    module: Hash,
}

/// Returns the amount to reserve in addition to the price of each part.
pub(super) async fn reserve(
    State(state): State<ApiState>,
    Params(wanted): Params<ReserveParams>,
) -> Result<Json<ReserveAnswer>, ApiError> {
    let ReserveParams { account, price_uftns, module } = wanted;
    let needed = state.ledger().read(|state| needed_reserve(state, &account, price_uftns, &module));
    let needed = needed.map_err(|error| ApiError::internal(&error))?;
    let margin = Uftns(needed.carbon.0.saturating_mul(CARBON_MARGIN - 1));
    Ok(Json(ReserveAnswer {
        needed_uftns: needed.total(),
        advised_uftns: Uftns(needed.total().0.saturating_add(margin.0)),
        premium_uftns: needed.premium,
        royalty_uftns: needed.royalty,
        carbon_uftns: needed.carbon,
    }))
}

fn answer(done: &Dispatched) -> DispatchAnswer {
    let report = &done.receipt.report;
    DispatchAnswer {
        receipt_hex: hex::encode(encode(&done.receipt)),
        output_hex: hex::encode(&done.output),
        agent: report.agent,
        host: report.host,
        energy_mj: report.energy_mj,
        energy_method: energy_method(report.energy_method).to_owned(),
        carbon_ug: report.carbon_ug,
        wall_us: report.wall_us,
        usage: done.usage,
    }
}

const fn energy_method(method: EnergyMethod) -> &'static str {
    match method {
        EnergyMethod::Rapl => "measured by the CPU's energy counter",
        EnergyMethod::Fuel => "estimated from WebAssembly fuel, calibrated on this host",
        EnergyMethod::ClassDefault => "run time multiplied by the default power of the agent's class",
    }
}

fn problem(error: &DispatchError) -> ApiError {
    match error {
        DispatchError::UnknownEscrow(_) => ApiError::not_found(sentence(error)),
        DispatchError::UnknownModule(_) | DispatchError::UnknownAgent(_) => ApiError::bad_request(sentence(error)),
        DispatchError::TooLarge { .. } => ApiError::too_large(sentence(error)),
        DispatchError::EscrowClosed { .. }
        | DispatchError::UnknownPart { .. }
        | DispatchError::Released(_)
        | DispatchError::OtherModule { .. } => ApiError::conflict(sentence(error)),
        DispatchError::Refused(_) | DispatchError::WrongKey(_) => ApiError::refused(sentence(error)),
        DispatchError::NoEligibleAgent(_)
        | DispatchError::NoKey(_)
        | DispatchError::NoAttachedAgent { .. }
        | DispatchError::Exhausted { .. } => ApiError::unavailable(sentence(error)),
        DispatchError::State(_) => ApiError::internal(error),
    }
}

pub(super) async fn show(
    State(state): State<ApiState>,
    Segment(id): Segment<EscrowId>,
) -> Result<Json<TaskRow>, ApiError> {
    let shown = state.member()?.tasks.show(&id).map_err(|error| ApiError::internal(&error))?;
    let (escrow, receipts) = shown.ok_or_else(|| ApiError::not_found(format!("there is no escrow {id}")))?;
    let status = match escrow.status {
        EscrowStatus::Open => "open",
        EscrowStatus::Settled => "settled",
        EscrowStatus::Refunded => "refunded",
    };
    Ok(Json(TaskRow {
        escrow: id,
        opener: escrow.opener,
        task: escrow.task,
        module: escrow.module,
        status: status.to_owned(),
        parts: escrow.parts,
        released_parts: escrow.released_parts,
        locked_uftns: escrow.locked,
        release_deadline: escrow.release_deadline,
        receipts,
    }))
}

/// Lists this node's cached receipts for the parts of an escrow.
pub(super) async fn receipts(
    State(state): State<ApiState>,
    Segment(id): Segment<EscrowId>,
) -> Result<Json<Vec<ReceiptRow>>, ApiError> {
    let rows = state.member()?.tasks.receipts(&id).into_iter().map(|receipt| ReceiptRow {
        part: receipt.report.part,
        agent: receipt.report.agent,
        host: receipt.report.host,
        input: receipt.report.input,
        receipt_hex: hex::encode(encode(&receipt)),
    });
    Ok(Json(rows.collect()))
}
