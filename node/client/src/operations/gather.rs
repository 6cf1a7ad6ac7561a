//! Scatter-gather: runs an event and checks whether enough of the enrolled agents were ready on time.

use std::time::Duration;

use mesh30k_api::events::GatherAnswer;

use super::OperationError;
use crate::events::{self, EventRequest, EventsError, Started};
use crate::wallet::Wallet;

/// Grace period after the gather's timeout, to let the summary reach the client.
const GRACE: Duration = Duration::from_secs(3);

/// Parameters of a gather.
#[derive(Clone, Debug)]
pub struct GatherSpec {
    /// The event to run. Its `summary_after` is the gather's timeout.
    pub event: EventRequest,
    /// Half-width of the window around T, in microseconds.
    pub window_us: i64,
    /// Share of enrolled agents that must release within the window, in parts per million.
    pub ready_ppm: u32,
}

/// Starts the event and evaluates it when the summary arrives or the timeout expires.
///
/// # Errors
/// Fails if a request fails or the node refuses the event.
pub fn gather(wallet: &Wallet, order: &GatherSpec) -> Result<(Started, GatherAnswer), OperationError> {
    let started = events::start(wallet, &order.event)?;
    let judged = judge(wallet, order, &started)?;
    Ok((started, judged))
}

fn judge(wallet: &Wallet, order: &GatherSpec, started: &Started) -> Result<GatherAnswer, OperationError> {
    match events::wait(wallet.client(), started, order.event.summary_after.saturating_add(GRACE)) {
        // A missing summary is not an error. The gather is then evaluated as if no agent had answered.
        Ok(_) | Err(EventsError::NoSummary { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let GatherSpec { window_us, ready_ppm, .. } = order;
    let path = format!("/v1/events/{}/gather?window_us={window_us}&ready_ppm={ready_ppm}", started.id);
    Ok(wallet.client().get(&path)?)
}
