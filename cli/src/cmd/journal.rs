//! `mesh30k journal`.

use anyhow::Result;
use clap::Args;
use mesh30k_api::journal::Change;

use crate::output::{from_now, json, line, table};
use crate::session::Session;

/// What changed its state lately, and why.
#[derive(Args)]
#[command(after_help = "Example: mesh30k journal --limit 50")]
pub(crate) struct Journal {
    /// So many changes, the newest first.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
}

impl Journal {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let mut changes = session.client()?.journal()?;
        changes.truncate(self.limit.into());
        if session.wants_json() {
            return json(&changes);
        }
        let now = session.now()?;
        let row = |change: Change| vec![from_now(now, change.at), change.subject, change.state, change.reason];
        if changes.is_empty() {
            line("nothing has changed since this node started");
        } else {
            table(&["when", "what", "is", "why"], &[], changes.into_iter().map(row).collect());
        }
        Ok(())
    }
}
