//! `mesh30k node logs`: prints the node's event log.

use anyhow::Result;
use clap::Args;
use mesh30k_api::event_log::keep_newest;
use mesh30k_api::routes;
use mesh30k_terminal::from_now;

use crate::event_log::{Follower, print};
use crate::render::Output;
use crate::session::Session;

/// Show the node's event log of recent state changes.
#[derive(Args)]
#[command(after_help = "Examples:\n  mesh30k node logs --limit 50\n  mesh30k node logs --follow")]
pub(crate) struct Logs {
    /// Maximum number of entries to show, newest first.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Print them oldest first, and keep printing new entries until Ctrl-C.
    #[arg(long, short)]
    follow: bool,
}

impl Logs {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if self.follow {
            return follow(session, self.limit.into());
        }

        let mut changes = session.client()?.call(routes::EVENT_LOG)?;
        keep_newest(&mut changes, self.limit.into());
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

/// Prints the last `limit` entries and all later ones. Returns only with an error.
fn follow(session: &Session, limit: usize) -> Result<Output> {
    let (mut follower, mut changes) = Follower::start(session.client()?, |_| true)?;
    keep_newest(&mut changes, limit);
    changes.reverse();
    loop {
        for change in &changes {
            print(change)?;
        }
        changes = follower.wait()?;
    }
}
