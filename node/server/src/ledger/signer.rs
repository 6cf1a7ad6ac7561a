//! The dashboard's signing routes on a node. In a private mesh, they sign with the member's key;
//! see ADR 0057.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use mesh30k_api::routes;
use mesh30k_api::signer::{CommandRequest, Outcome, SignerAnswer, SignerKey};
use mesh30k_client::ApiClient;
use mesh30k_client::journal::JOURNALS_DIR;
use mesh30k_client::signer::{Signer, SignerError, Step};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_tasks::gate;
use tokio::sync::Semaphore;

use super::blocking;
use crate::http::bearer::token;
use crate::http::extract::Body;
use crate::http::problem::{ApiError, sentence};
use crate::routes::Routes;
use crate::state::ApiState;

/// The name of the member's key, as in the CLI.
const KEY_NAME: &str = "node";
/// Maximum number of commands in progress. Each holds a blocking thread while its own requests need
/// another, so without a limit they could exhaust the node's thread pool.
const COMMANDS_MAX: usize = 8;
static COMMANDS: Semaphore = Semaphore::const_new(COMMANDS_MAX);

pub(crate) fn routes() -> Routes {
    Routes::new()
        .undescribed(routes::SIGNER.route(), keys)
        .undescribed(routes::PREVIEW_COMMAND.route(), |state, headers, body| {
            handle(state, headers, body, Step::Preview)
        })
        .undescribed(routes::EXECUTE_COMMAND.route(), |state, headers, body| {
            handle(state, headers, body, Step::Execute)
        })
}

async fn keys(State(state): State<ApiState>) -> Result<Json<Option<SignerAnswer>>, ApiError> {
    let Some(key) = &state.access().member_key else {
        return Ok(Json(None));
    };
    let operators = state
        .ledger()
        .reader()
        .read(|state| query::operators(state))
        .map_err(|error| ApiError::internal(&error))?;
    let account = KeyPolicy::single(key.public()).account();
    let is_operator = operators.keys.contains(&key.public());
    let keys = vec![SignerKey {
        name: KEY_NAME.to_owned(),
        account,
        is_operator,
    }];
    Ok(Json(Some(SignerAnswer {
        node: format!("http://{}", state.access().address),
        keys,
    })))
}

/// Runs the same code as `mesh30k dashboard --key`. That code calls this node's API with the
/// caller's token.
async fn handle(
    State(state): State<ApiState>,
    headers: HeaderMap,
    Body(request): Body<CommandRequest>,
    step: Step,
) -> Result<Json<Outcome>, ApiError> {
    let key = match &state.access().member_key {
        Some(key) if request.key == KEY_NAME => key,
        _ => {
            return Err(ApiError::refused(
                "this node cannot sign with that key; run `mesh30k dashboard --key NAME`",
            ));
        }
    };

    let permit = COMMANDS.acquire().await.map_err(|_| ApiError::broken())?;
    let key = SecretKey::from_seed(key.to_seed());
    let client = ApiClient::new(&state.access().address.to_string()).with_token(token(&headers));
    let journals = state.access().data_dir.join(JOURNALS_DIR);
    let handled = blocking(move || -> Result<Outcome, SignerError> {
        // The command continues if its client disconnects.
        let _permit = permit;
        Signer {
            name: request.key,
            wallet: Wallet::open(client, key)?,
            open_files: None,
            journals,
        }
        .handle(request.order, step.insisting(request.again))
    });

    // Skip the gate. The command makes API requests that need gate permits, so it must not hold
    // one.
    gate::exempt(handled)
        .await?
        .map(Json)
        .map_err(|error| match error {
            SignerError::Duplicate { .. } => ApiError::conflict(sentence(&error)),
            _ => ApiError::refused(sentence(&error)),
        })
}
