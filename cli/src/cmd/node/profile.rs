//! `mesh30k node profile`: publishes or shows this node's name and contact.

use anyhow::Result;
use clap::Args;
use mesh30k_api::explorer::{NodesQuery, Page};
use mesh30k_api::routes;
use mesh30k_ledger::operation::{NodeProfile, Operation, SetProfile};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_terminal::or_dash;

use crate::cmd::show::node_page;
use crate::exit::{RefusedError, UsageError};
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

pub(super) const HELP: &str = "Examples:
  mesh30k node profile --name \"Harbour Lab\" --contact ops@example.org
  mesh30k node profile

Anyone can read the profile, and old blocks keep it after you change it.
Names are not unique, and nobody checks them.";

/// Arguments of `mesh30k node profile`.
#[derive(Args)]
pub(crate) struct Profile {
    /// Name of the node, at most 32 bytes; an empty text removes it [default: unchanged]
    #[arg(long)]
    name: Option<String>,
    /// How to reach you, at most 128 bytes; an empty text removes it [default: unchanged]
    #[arg(long, value_name = "TEXT")]
    contact: Option<String>,
    /// Key of the node's account.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl Profile {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let account = session.sender(&self.key)?.0;
        let own = NodesQuery {
            account: Some(account),
            ..NodesQuery::default()
        };
        let mut page = session.client()?.call(routes::NODES.query(&own))?;
        let missing = || RefusedError(Rejection::NodeMissing(account).to_string());
        let entry = page.nodes.pop().ok_or_else(missing)?;
        if self.name.is_none() && self.contact.is_none() {
            return Ok(node_page(session, &entry));
        }

        let profile = NodeProfile {
            name: trimmed(self.name.or(entry.name)),
            contact: trimmed(self.contact.or(entry.contact)),
        };
        // The ledger would charge a fee for the rejection.
        profile
            .check()
            .map_err(|rejection| UsageError(rejection.to_string()))?;

        let operation = Operation::SetProfile(SetProfile { profile });
        let Some(row) = session.submit(&self.key, operation)? else {
            return Ok(Output::empty());
        };
        let mut out = Output::new(&row);
        out.line(format!(
            "profile of node {} changed: final in block {}",
            entry.node,
            or_dash(row.height)
        ));
        session.link(&mut out, Page::Node(entry.node));
        Ok(out)
    }
}

fn trimmed(text: Option<String>) -> String {
    text.as_deref().unwrap_or_default().trim().to_owned()
}
