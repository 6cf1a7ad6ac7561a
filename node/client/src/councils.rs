//! Client workflow for councils: plan, convene, wait for the report and verify the transcript.

use mesh30k_api::councils::{CouncilPlan, CouncilReport, CouncilRequest};
use mesh30k_arrival_core::council::Transcript;
use mesh30k_arrival_core::event::{EventId, Session};

use crate::ApiClient;
use crate::events::EventsError;
use crate::wallet::Wallet;

/// Maximum duration of one long-poll request. Longer waits use several requests.
const WAIT_STEP_MS: u64 = 20_000;

/// Plans a council without starting it. Returns the selected agents and the required lead time.
///
/// # Errors
/// Fails if the request fails or the node finds no attached agent.
pub fn plan(client: &ApiClient, request: &CouncilRequest) -> Result<CouncilPlan, EventsError> {
    Ok(client.post("/v1/councils/plan", request)?)
}

/// Starts a council (commit-reveal poll) and returns without waiting for answers. Its agents may be attached to any
/// node.
///
/// The wallet's key must be an operator key or the key of `session`.
///
/// # Errors
/// Same as [`plan`]. Also fails if the node refuses the council.
pub fn convene(
    wallet: &Wallet,
    session: Option<Session>,
    request: &CouncilRequest,
) -> Result<CouncilReport, EventsError> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(|error| EventsError::NoRandomness(error.to_string()))?;
    let event = plan(wallet.client(), request)?.event(&request.question, &nonce);
    Ok(wallet.client().post("/v1/councils", &wallet.event(event, session)?)?)
}

/// Convenes a council of the node's own attached agents and returns without waiting for answers.
///
/// No signing key is needed, but `client` must have the owner token or a spending token.
///
/// # Errors
/// Same as [`convene`].
pub fn convene_own(client: &ApiClient, request: &CouncilRequest) -> Result<CouncilReport, EventsError> {
    Ok(client.post("/v1/councils/own", request)?)
}

/// Waits for a council to complete, which happens at most three seconds after T.
///
/// # Errors
/// Fails if the request fails or the node has restarted.
pub fn wait(client: &ApiClient, council: EventId) -> Result<CouncilReport, EventsError> {
    loop {
        let report: CouncilReport = client.get(&format!("/v1/councils/{council}?wait_ms={WAIT_STEP_MS}"))?;
        if report.complete {
            return Ok(report);
        }
    }
}

/// Asks a node to verify a council's transcript against the public keys on the ledger. The node need not have taken
/// part in the council.
///
/// # Errors
/// Fails if the request fails or the transcript is invalid.
pub fn verify(client: &ApiClient, transcript: &Transcript) -> Result<CouncilReport, EventsError> {
    Ok(client.post("/v1/councils/verify", transcript)?)
}
