//! `POST /v1/transactions/simulate`: executes an unsigned transaction without changing the ledger.

use axum::Json;
use axum::extract::State;
use mesh30k_api::transactions::{DryRunBody, DryRunRow};
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::{MAX_SIGNATURES, MAX_TRANSACTION_BYTES, Transaction};
use mesh30k_ledger::types::TimeMs;
use mesh30k_ledger::{execute, query};
use mesh30k_runtime::clock;

use super::blocking;
use crate::http::extract::{Body, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::state::ApiState;

pub(crate) async fn simulate(
    State(state): State<ApiState>,
    Body(body): Body<DryRunBody>,
) -> Result<Json<DryRunRow>, ApiError> {
    let tx: Transaction =
        decode(&unhex("hex", &body.hex)?, MAX_TRANSACTION_BYTES).map_err(|error| {
            ApiError::bad_request(format!(
                "`hex` is not an unsigned transaction: {}",
                sentence(&error)
            ))
        })?;
    let count = body.signers.len();
    if count > MAX_SIGNATURES {
        return Err(ApiError::too_large(format!(
            "`signers` has {count} keys; the limit is {MAX_SIGNATURES}"
        )));
    }

    let ledger = state.ledger().clone();
    let simulated = blocking(move || {
        ledger.reader().read(|state| {
            let tip = query::tip(state)?;
            let now = TimeMs(clock::wall_ms()).max(tip.time);
            Ok::<_, StateError>((
                tip.height,
                execute::simulate(state, now, tx, body.policy, &body.signers)?,
            ))
        })
    });
    let (height, outcome) = simulated
        .await?
        .map_err(|error| ApiError::internal(&error))?;

    Ok(Json(DryRunRow {
        height,
        succeeded: outcome.is_executed(),
        outcome: outcome.to_string(),
        rejection_code: outcome
            .rejection()
            .map(|rejection| rejection.code().to_owned()),
        fee_uftns: outcome.fee(),
    }))
}
