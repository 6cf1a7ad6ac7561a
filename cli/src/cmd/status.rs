//! `mesh30k status`: prints alerts and a one-screen summary of the node and the mesh.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::events::EventReport;
use mesh30k_api::live::LiveState;
use mesh30k_api::mesh::StatisticsRow;
use mesh30k_client::ApiClient;
use mesh30k_terminal::Line;

use crate::output::json;
use crate::screen::{self, AgentCounts, Summary};
use crate::session::Session;

/// Timeout for fetching agent counts. It is short so that the status still appears when the node is waiting for
/// unreachable peers.
const AGENT_COUNTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Show the node's status, alerts and suggested fixes.
#[derive(Args)]
#[command(
    after_help = "Example: mesh30k status\n\nExits with 0 whenever the node responds. With --json, `alerts` lists \
         the alerts."
)]
pub(crate) struct Status {}

impl Status {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let client = session.client()?;
        if session.wants_json() {
            return json(&client.status()?);
        }
        let state: LiveState = client.get("/v1/live/state")?;
        let columns = screen::columns();
        screen::headline(&state.status).fold(columns).iter().for_each(Line::print);
        screen::alerts(&state.status.alerts, columns).iter().for_each(Line::print);
        // A node that has not joined yet refuses both of these requests. Ignore the errors, because the alerts printed
        // above explain the cause.
        let client = ApiClient::with_timeout(client.base(), AGENT_COUNTS_TIMEOUT);
        let counts: Vec<StatisticsRow> = client.get("/v1/mesh/statistics").unwrap_or_default();
        let events: Vec<EventReport> = client.get("/v1/events?limit=10").unwrap_or_default();
        let summary = Summary { state: &state, agent_counts: counts.first().map(AgentCounts::from), events: &events };
        Line::default().print();
        summary.lines(columns).iter().for_each(Line::print);
        Ok(())
    }
}
