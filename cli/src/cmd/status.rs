//! `mesh30k status`: the one screen.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::client::ApiClient;
use mesh30k_api::events::EventReport;
use mesh30k_api::live::LiveState;
use mesh30k_api::mesh::StatisticsRow;
use mesh30k_terminal::Line;

use crate::output::json;
use crate::screen::{self, Census, Summary};
use crate::session::Session;

/// For counting agents the node asks others, who may be gone; what is wrong is told without them.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(5);

/// One screen: what is wrong, what to do, how things stand.
#[derive(Args)]
#[command(
    after_help = "Example: mesh30k status\n\nIt ends with 0 whenever the node answers; with --json, `troubles` is empty when all is well."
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
        screen::troubles(&state.status.troubles, columns).iter().for_each(Line::print);
        // A node that is no part of the mesh yet refuses both, and has just said why.
        let client = ApiClient::with_timeout(client.base(), CENSUS_TIMEOUT);
        let counts: Vec<StatisticsRow> = client.get("/v1/mesh/statistics").unwrap_or_default();
        let events: Vec<EventReport> = client.get("/v1/events?limit=10").unwrap_or_default();
        let summary = Summary { state: &state, census: counts.first().map(Census::from), events: &events };
        Line::default().print();
        summary.lines(columns).iter().for_each(Line::print);
        Ok(())
    }
}
