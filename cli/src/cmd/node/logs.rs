//! `mesh30k node logs`: prints the node's event log.

use anyhow::Result;
use clap::Args;
use mesh30k_api::routes;
use mesh30k_terminal::from_now;

use crate::render::Output;
use crate::session::Session;

/// Show the node's event log of recent state changes.
#[derive(Args)]
#[command(after_help = "Example: mesh30k node logs --limit 50")]
pub(crate) struct Logs {
    /// Maximum number of entries to show, newest first.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
}

impl Logs {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let mut changes = session.client()?.call(routes::EVENT_LOG)?;
        changes.truncate(self.limit.into());
        let mut out = Output::new(&changes);
        let now = session.now()?;

        if changes.is_empty() {
            out.line("nothing has changed since this node started");
        } else {
            let rows = changes.into_iter().map(|change| {
                vec![
                    from_now(now, change.at),
                    change.subject,
                    change.state,
                    change.reason,
                ]
            });
            out.table(&["when", "subject", "state", "reason"], &[], rows.collect());
        }
        Ok(out)
    }
}
