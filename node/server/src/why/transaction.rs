//! Diagnosis for `doctor transaction`: a transaction's status and result.

use axum::Json;
use axum::extract::State;
use mesh30k_api::diagnosis::{Diagnosis, FindingKind};
use mesh30k_chain::TxStatus;
use mesh30k_ledger::types::TxId;

use super::{DiagnosisBuilder, blocks_finality};
use crate::http::extract::Segment;
use crate::http::problem::ApiError;
use crate::state::ApiState;
use crate::status::current_status;

pub(super) async fn answer(
    State(state): State<ApiState>,
    Segment(id): Segment<TxId>,
) -> Result<Json<Diagnosis>, ApiError> {
    let status = state
        .ledger()
        .transactions()
        .wait_final(&id, std::time::Duration::ZERO)
        .await;
    let status = status.map_err(|error| ApiError::internal(&error))?;
    let mut why =
        DiagnosisBuilder::from_alerts(FindingKind::Transaction, &current_status(&state), |alert| {
            !matches!(status, TxStatus::Final(..)) && blocks_finality(alert)
        });
    explain(&mut why, id, &status);
    Ok(Json(why.build()))
}

fn explain(why: &mut DiagnosisBuilder, id: TxId, status: &TxStatus) {
    let receipt = format!("mesh30k wallet receipt {id}");
    match status {
        TxStatus::Unknown => why.cause_with_remedy(
            "The transaction is not in this node's mempool or stored blocks.",
            "Query the node that it was sent to. If that node has no record of it either, the \
             transaction was refused or has expired, and no fee was charged. Check the account's \
             history before you resend it.",
            Some("mesh30k wallet history ACCOUNT"),
        ),
        TxStatus::Accepted => why.cause_with_remedy(
            "The transaction is in this node's mempool. The node keeps forwarding it until it is \
             included in a block or expires.",
            "Do not send it again as a new transaction: both could be executed.",
            None,
        ),
        TxStatus::Ordered(height) => why.cause(
            format!(
                "The transaction is in block {height}, which is waiting for validator votes. Do \
                 not resend it."
            ),
            None,
        ),
        TxStatus::Final(height, outcome) if outcome.is_executed() => {
            why.note(
                format!("The transaction was executed in block {height}: {outcome}."),
                Some(&receipt),
            );
        }
        TxStatus::Final(height, outcome) => {
            let fee = outcome.fee();
            why.cause(
                format!(
                    "The ledger rejected the transaction in block {height}: {outcome}. Only the \
                     fee of {fee} was charged."
                ),
                Some(&receipt),
            );
        }
    }
}
