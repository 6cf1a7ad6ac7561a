//! State proof routes. A proof lets a client verify a value in the certified ledger state offline.

use axum::Json;
use axum::extract::State;
use mesh30k_chain::StateProofError;
use mesh30k_ledger::query;
use mesh30k_ledger::state_receipt::{MAX_KEY_BYTES, ProveError, StateReceipt};
use mesh30k_ledger::types::AccountId;

use super::blocking;
use crate::http::extract::{Segment, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::state::ApiState;

/// Returns a proof of an account's state, or of its absence.
pub(crate) async fn account(
    State(state): State<ApiState>,
    Segment(id): Segment<AccountId>,
) -> Result<Json<StateReceipt>, ApiError> {
    prove(&state, query::account_key(&id)).await
}

/// Returns a proof for any key of the committed state. The key is given in hexadecimal.
pub(crate) async fn key(
    State(state): State<ApiState>,
    Segment(key): Segment<String>,
) -> Result<Json<StateReceipt>, ApiError> {
    if key.len() > 2 * MAX_KEY_BYTES {
        let bytes = key.len().div_ceil(2);
        return Err(ApiError::bad_request(format!(
            "`key` has {bytes} bytes; the limit is {MAX_KEY_BYTES}"
        )));
    }
    prove(&state, unhex("key", &key)?).await
}

async fn prove(state: &ApiState, key: Vec<u8>) -> Result<Json<StateReceipt>, ApiError> {
    let ledger = state.ledger().clone();
    let proven = blocking(move || ledger.reader().state_receipt(&key)).await?;
    proven.map(Json).map_err(|error| match &error {
        StateProofError::Prove(ProveError::NoDomain(_)) => ApiError::bad_request(sentence(&error)),
        StateProofError::NoCertificate(_) | StateProofError::Prove(ProveError::NotCertified) => {
            ApiError::unavailable(sentence(&error))
        }
        StateProofError::Prove(ProveError::State(_)) | StateProofError::State(_) => {
            ApiError::internal(&error)
        }
    })
}
