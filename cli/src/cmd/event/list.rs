//! `mesh30k event list`: lists the events started on a node.

use anyhow::Result;
use mesh30k_api::events::{EventReport, ListParams};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::TimeMs;
use mesh30k_terminal::{from_now, or_dash};

use crate::render::Output;
use crate::session::Session;

/// Returns all reports that the node has kept, newest first.
pub(super) fn fetch(client: &ApiClient) -> Result<Vec<EventReport>> {
    Ok(client.call(routes::EVENTS.query(&ListParams { limit: Some(256) }))?)
}

pub(super) fn run(session: &Session) -> Result<Output> {
    let events = fetch(&session.client()?)?;
    let mut out = Output::new(&events);
    let now = session.now()?;

    let rows = events.iter().map(|event| {
        let at = TimeMs(u64::try_from(event.at_us / 1_000).unwrap_or_default());
        let counts = [event.acted, event.on_time, event.failed];
        let [started, within, failed] =
            counts.map(|it| or_dash((event.is_action && event.has_summary).then_some(it)));
        let has_failed = event.state == "complete" && event.verdict().is_err();
        let state = if has_failed {
            "failed"
        } else {
            event.state.as_str()
        };
        let agents = event.selected.to_string();

        vec![
            event.event.to_string(),
            from_now(now, at),
            state.to_owned(),
            agents,
            started,
            within,
            failed,
        ]
    });

    out.table(
        &[
            "event",
            "T",
            "state",
            "agents",
            "started",
            "on time",
            "then failed",
        ],
        &[3, 4, 5, 6],
        rows.collect(),
    );
    Ok(out)
}
