//! `mesh30k status`: prints alerts and a one-screen summary of the node and the mesh.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::events::EventReport;
use mesh30k_api::live::LiveState;
use mesh30k_api::mesh::StatisticsRow;
use mesh30k_api::reviews::ReviewRow;
use mesh30k_terminal::{Line, Tone, count};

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
        let client = client.with_new_timeout(AGENT_COUNTS_TIMEOUT);
        let counts: Vec<StatisticsRow> = client.get("/v1/mesh/statistics").unwrap_or_default();
        let events: Vec<EventReport> = client.get("/v1/events?limit=10").unwrap_or_default();
        let is_private = state.status.kind.is_private();
        let members = if is_private { session.members() } else { &[] };
        let agent_counts = counts.first().map(AgentCounts::from);
        let summary = Summary { state: &state, agent_counts, events: &events, members };
        Line::default().print();
        summary.lines(columns).iter().for_each(Line::print);
        // Only the node's owner may list the reviews.
        let reviews: Vec<ReviewRow> =
            if is_private { client.get("/v1/reviews").unwrap_or_default() } else { Vec::new() };
        if !reviews.is_empty() {
            let text = format!("{} waiting for your answer; open `mesh30k dashboard`", count(reviews.len(), "request"));
            screen::label(Tone::Warn, "reviews").paragraph(Tone::Plain, &text, columns).iter().for_each(Line::print);
        }
        Ok(())
    }
}
