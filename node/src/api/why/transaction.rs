//! What became of a transaction.

use axum::Json;
use axum::extract::State;
use mesh30k_api::why::Explanation;
use mesh30k_ledger::types::TxId;
use mesh30k_ledger_service::TxStatus;

use super::{begin, stops_the_ledger};
use crate::api::extract::Segment;
use crate::api::problem::ApiError;
use crate::api::state::ApiState;
use crate::api::status::look;

pub(super) async fn answer(
    State(state): State<ApiState>,
    Segment(id): Segment<TxId>,
) -> Result<Json<Explanation>, ApiError> {
    let found = state.ledger().wait_final(&id, std::time::Duration::ZERO).await;
    let found = found.map_err(|error| ApiError::internal(&error))?;
    let mut why = begin(&look(&state), |trouble| !matches!(found, TxStatus::Final(..)) && stops_the_ledger(trouble));
    explain(&mut why, id, &found);
    Ok(Json(why))
}

fn explain(why: &mut Explanation, id: TxId, found: &TxStatus) {
    let receipt = format!("mesh30k ledger receipt {id}");
    match found {
        TxStatus::Unknown => why.cause(
            "It is in no block that this node keeps, and does not wait here. Ask the node it was sent to. If it is unknown there too, \
             it was refused or has expired, and cost nothing: look at the account's history, then send it anew.",
            Some("mesh30k ledger history ACCOUNT"),
        ),
        TxStatus::Accepted => why.cause(
            "It waits here for a block, and is passed on until it is in one or expires. Do not send it anew: both could be carried out.",
            None,
        ),
        TxStatus::Ordered(height) => why.cause(format!("It is in block {height}, which waits for the validators' votes. Do not send it anew."), None),
        TxStatus::Final(height, outcome) if outcome.is_executed() => {
            why.fact(format!("It was carried out in block {height}: {outcome}."), Some(&receipt));
        }
        TxStatus::Final(height, outcome) => {
            let fee = outcome.fee();
            why.cause(format!("The ledger rejected it in block {height}: {outcome}. Only its fee was taken, {fee}."), Some(&receipt));
        }
    }
}
