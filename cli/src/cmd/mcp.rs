//! `mesh30k mcp`: a Model Context Protocol (MCP) server on stdio that exposes the mesh to AI assistants.

use std::io::IsTerminal as _;

use anyhow::{Context as _, Result};
use clap::Args;

use crate::output::note;
use crate::session::Session;

pub(super) const TOKEN_VARIABLE: &str = "MESH30K_TOKEN";

#[derive(Args)]
#[command(after_help = "Example: MESH30K_TOKEN=$(cat assistant.token) mesh30k mcp")]
pub(crate) struct Mcp {
    /// Spending token from `token new`, required to run tasks. Prefer the environment variable, because other users can
    /// see command-line arguments.
    #[arg(long, env = TOKEN_VARIABLE, hide_env_values = true)]
    token: Option<String>,
}

impl Mcp {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        // An assistant must never get the owner's rights, which the client would otherwise find by itself.
        let node = match &self.token {
            Some(token) => session.client()?.with_token(token.trim()),
            None => session.client()?.without_token(),
        };
        if std::io::stdin().is_terminal() {
            note("This is an MCP server on stdio, meant to be started by an AI assistant. Press Ctrl-D to exit.");
        }
        mesh30k_gateway::serve_stdio(node).context("serving MCP on stdio")
    }
}
