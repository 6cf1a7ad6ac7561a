//! `mesh30k token`: what lets a program spend from the node's account without its key.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::tokens::{TokenAnswer, TokenRequest, TokenRow};
use mesh30k_api::work::Accepted;
use mesh30k_core::attached::AgentName;
use mesh30k_ledger::types::Uftns;

use crate::output::{json, line, note, table};
use crate::session::Session;

/// Let a program spend from the node's account, up to a limit.
#[derive(Subcommand)]
pub(crate) enum Token {
    /// Make a token and print it, this once.
    #[command(after_help = "Example: mesh30k token new editor --spend 5")]
    New {
        /// What it is for.
        name: AgentName,
        /// The most it ever spends.
        #[arg(long, value_name = "FTNS")]
        spend: Uftns,
    },
    /// The tokens there are, and what each has spent.
    #[command(after_help = "Example: mesh30k token list")]
    List,
    /// End a token.
    #[command(after_help = "Example: mesh30k token revoke editor")]
    Revoke { name: AgentName },
}

impl Token {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let owner = session.client()?.as_owner()?;
        match self {
            Self::New { name, spend } => {
                let answer: TokenAnswer = owner.post("/v1/tokens", &TokenRequest { name, limit_uftns: spend })?;
                if session.wants_json() {
                    return json(&answer);
                }
                note(format_args!("It spends up to {spend} of this node's account, and is shown only now."));
                line(answer.token);
            }
            Self::List => {
                let rows: Vec<TokenRow> = owner.get("/v1/tokens")?;
                if session.wants_json() {
                    return json(&rows);
                }
                let cells = |row: &TokenRow| {
                    vec![row.name.to_string(), row.spent_uftns.to_string(), row.limit_uftns.to_string()]
                };
                table(&["token", "spent", "limit"], &[1, 2], rows.iter().map(cells).collect());
            }
            Self::Revoke { name } => {
                let answer: Accepted = owner.post(&format!("/v1/tokens/{name}/revoke"), &())?;
                if session.wants_json() {
                    return json(&answer);
                }
                line(format!("{name} is revoked"));
            }
        }
        Ok(())
    }
}
