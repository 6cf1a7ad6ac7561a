//! `mesh30k event list`: lists the events started on a node.

use anyhow::Result;
use mesh30k_api::events::EventReport;
use mesh30k_ledger::types::TimeMs;

use crate::output::{from_now, or_dash};
use crate::render::Output;
use crate::session::Session;

pub(super) fn run(session: &Session) -> Result<Output> {
    let events: Vec<EventReport> = session.client()?.get("/v1/events?limit=256")?;
    let mut out = Output::new(&events);
    let now = session.now()?;
    let row = |event: &EventReport| {
        let at = TimeMs(u64::try_from(event.at_us / 1_000).unwrap_or_default());
        let within = or_dash((event.is_action && event.has_summary).then_some(event.on_time));
        let agents = event.selected.to_string();
        vec![event.event.to_string(), from_now(now, at), event.state.clone(), agents, within]
    };
    let rows = events.iter().map(row).collect();
    out.table(&["event", "T", "state", "agents", "within 10 ms"], &[3, 4], rows);
    Ok(out)
}
