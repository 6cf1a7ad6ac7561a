//! `mesh30k mcp`: the mesh as tools of an assistant.

use std::io::IsTerminal as _;

use anyhow::{Context as _, Result};
use clap::Args;

use crate::output::note;
use crate::session::Session;

pub(super) const TOKEN_VARIABLE: &str = "MESH30K_TOKEN";

#[derive(Args)]
#[command(after_help = "Example: MESH30K_TOKEN=$(cat assistant.token) mesh30k mcp")]
pub(crate) struct Mcp {
    /// What `token new` printed; without one no agent works. Prefer the variable: other users can read arguments.
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true)]
    token: Option<String>,
}

impl Mcp {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let mut node = session.client()?;
        if let Some(token) = &self.token {
            node = node.with_token(token.trim());
        }
        if std::io::stdin().is_terminal() {
            note("An assistant starts this command and speaks MCP with it; Ctrl-D ends it.");
        }
        mesh30k_gateway::serve_stdio(node).context("speaking MCP on standard input and output")
    }
}
