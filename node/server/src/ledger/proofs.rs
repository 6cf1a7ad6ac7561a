//! Proof routes. With a proof, a client verifies a block or a value without trusting the node.

use axum::Json;
use axum::extract::State;
use mesh30k_api::blocks::BlockName;
use mesh30k_api::routes;
use mesh30k_api::views::{CHANGES_PER_PAGE, ChangesQuery, Question, ViewError};
use mesh30k_chain::StateProofError;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::query;
use mesh30k_ledger::state_receipt::{MAX_KEY_BYTES, ProveError, StateReceipt};
use mesh30k_ledger::types::AccountId;
use mesh30k_ledger::validator_set_change::ValidatorSetChange;
use mesh30k_ledger::witness::Witness;

use super::{blocking, height_of, no_block};
use crate::http::extract::{Body, Params, Segment, unhex};
use crate::http::problem::{ApiError, sentence};
use crate::routes::Routes;
use crate::state::ApiState;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::ACCOUNT_PROOF, account)
        .route(routes::KEY_PROOF, key)
        .route(routes::WITNESS, witness)
        .route(routes::BLOCK_PROOF, block)
        .route(routes::VALIDATOR_CHANGES, validator_changes)
}

/// Returns a proof of an account's state, or of its absence.
async fn account(
    State(state): State<ApiState>,
    Segment(id): Segment<AccountId>,
) -> Result<Json<StateReceipt>, ApiError> {
    prove(&state, query::account_key(&id)).await
}

/// Returns a proof for any key of the committed state. The key is given in hexadecimal.
async fn key(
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
    proven.map(Json).map_err(|error| problem(&error))
}

/// Returns the proofs of all records that the answer to a question reads.
async fn witness(
    State(state): State<ApiState>,
    Body(question): Body<Question>,
) -> Result<Json<Witness>, ApiError> {
    let ledger = state.ledger().clone();
    let proven = blocking(move || {
        // The client finds any other error itself, from the same records.
        ledger
            .reader()
            .witness(|state| match question.answer(state) {
                Err(ViewError::State(error)) => Err(error),
                _ => Ok(()),
            })
    });
    proven.await?.map(Json).map_err(|error| problem(&error))
}

/// Returns the proof that a block is final.
async fn block(
    State(state): State<ApiState>,
    Segment(name): Segment<BlockName>,
) -> Result<Json<FinalityProof>, ApiError> {
    let ledger = state.ledger().clone();
    let height = height_of(&ledger, name);
    let proof = blocking(move || ledger.reader().finality(height))
        .await?
        .map_err(|error| ApiError::internal(&error))?;
    proof
        .map(Json)
        .ok_or_else(|| no_block(state.ledger(), height))
}

/// Lists the changes of the validator set after an epoch and round.
async fn validator_changes(
    State(state): State<ApiState>,
    Params(after): Params<ChangesQuery>,
) -> Result<Json<Vec<ValidatorSetChange>>, ApiError> {
    let store = state.ledger().reader().store().clone();
    let place = (after.epoch, after.round);
    let changes = blocking(move || store.set_changes_after(place, CHANGES_PER_PAGE)).await?;
    changes
        .map(Json)
        .map_err(|error| ApiError::internal(&error))
}

fn problem(error: &StateProofError) -> ApiError {
    match error {
        StateProofError::Prove(ProveError::NoDomain(_)) => ApiError::bad_request(sentence(error)),
        StateProofError::Prove(ProveError::TooManyRecords) => ApiError::too_large(sentence(error)),
        StateProofError::NoCertificate(_) | StateProofError::Prove(ProveError::NotCertified) => {
            ApiError::unavailable(sentence(error))
        }
        StateProofError::Prove(ProveError::State(_)) | StateProofError::State(_) => {
            ApiError::internal(error)
        }
    }
}
