//! Councils from question to report.

use mesh30k_core::council::Transcript;
use mesh30k_core::event::{EventId, Session};
use mesh30k_ledger::codec::encode;

use crate::client::ApiClient;
use crate::client::events::EventsError;
use crate::client::wallet::Wallet;
use crate::councils::{CouncilPlan, CouncilReport, CouncilRequest};
use crate::transactions::HexBody;

/// The longest one request waits for a report; longer waits ask again.
const WAIT_STEP_MS: u64 = 20_000;

/// Who would be asked, and how long they need. No program works for this.
///
/// # Errors
/// When the node can't be asked, or finds no attached agent.
pub fn plan(client: &ApiClient, request: &CouncilRequest) -> Result<CouncilPlan, EventsError> {
    Ok(client.post("/v1/councils/plan", request)?)
}

/// Convenes attached agents of any node; the wallet's key is an operator's, or that of `session`. Returns at once.
///
/// # Errors
/// As [`plan`], and when the council is refused.
pub fn convene(
    wallet: &Wallet,
    session: Option<Session>,
    request: &CouncilRequest,
) -> Result<CouncilReport, EventsError> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(|error| EventsError::NoRandomness(error.to_string()))?;
    let event = plan(wallet.client(), request)?.event(&request.question, &nonce);
    let signed = match session {
        Some(session) => event.sign_by_session(wallet.context(), wallet.key(), session),
        None => event.sign(wallet.context(), wallet.key()),
    };
    Ok(wallet.client().post("/v1/councils", &HexBody { hex: hex::encode(encode(&signed)) })?)
}

/// Convenes the node's own attached agents, which takes no key but a client with the owner's token or one that may spend. Returns at once.
///
/// # Errors
/// As [`convene`].
pub fn convene_own(client: &ApiClient, request: &CouncilRequest) -> Result<CouncilReport, EventsError> {
    Ok(client.post("/v1/councils/own", request)?)
}

/// Waits until a council is complete, which it is three seconds after T at the latest.
///
/// # Errors
/// When the node can't be asked, or has begun anew.
pub fn wait(client: &ApiClient, council: EventId) -> Result<CouncilReport, EventsError> {
    loop {
        let report: CouncilReport = client.get(&format!("/v1/councils/{council}?wait_ms={WAIT_STEP_MS}"))?;
        if report.complete {
            return Ok(report);
        }
    }
}

/// Has a node check a transcript against the keys on its ledger; it need not have heard of the council.
///
/// # Errors
/// When the node can't be asked, or the transcript does not hold.
pub fn verify(client: &ApiClient, transcript: &Transcript) -> Result<CouncilReport, EventsError> {
    Ok(client.post("/v1/councils/verify", transcript)?)
}
