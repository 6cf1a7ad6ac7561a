//! `mesh30k node token`: spending tokens. A token lets a program pay from the node's account without the account key.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::tokens::{RevokeAnswer, TokenAnswer, TokenRequest, TokenRow};
use mesh30k_ledger::types::Uftns;
use mesh30k_types::agent_name::AgentName;

use crate::render::Output;
use crate::session::Session;

/// Manage API tokens: spending tokens and the owner token.
#[derive(Subcommand)]
pub(crate) enum Token {
    /// Create a token (API key) that can run tasks and call models, and print it once.
    ///
    /// In an editor or another OpenAI client, the base URL is the node's API address followed by /openai/v1, by default
    /// `http://127.0.0.1:7400/openai/v1`.
    #[command(after_help = "Examples:\n  mesh30k node token add editor\n  mesh30k node token add editor --spend 5")]
    Add {
        /// Name of the token.
        name: AgentName,
        /// Total spending limit; 0 is enough for the free agents of a private mesh.
        #[arg(long, value_name = "FTNS", default_value = "0", help_heading = "Payment")]
        spend: Uftns,
    },
    /// List tokens and their usage.
    #[command(after_help = "Example: mesh30k node token list")]
    List,
    /// Revoke a token.
    #[command(after_help = "Example: mesh30k node token revoke editor")]
    Revoke { name: AgentName },
    /// Print the owner token, which gives full access to the node's API.
    #[command(after_help = "Example: mesh30k node token owner")]
    Owner,
}

impl Token {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let owner = session.client()?.as_owner()?;
        match self {
            Self::Add { name, spend } => {
                let answer: TokenAnswer =
                    owner.post("/v1/tokens", &TokenRequest { name, limit_uftns: spend, jobs: None })?;
                let mut out = Output::new(&answer);
                let purpose = if spend.is_zero() && !session.members().is_empty() {
                    "use the mesh's free agents".to_owned()
                } else {
                    format!("spend up to {spend} from this node's account")
                };
                out.hint(format_args!("This token can {purpose}. It is shown only once."));
                out.line(answer.token);
                Ok(out)
            }
            Self::List => {
                let rows: Vec<TokenRow> = owner.get("/v1/tokens")?;
                let mut out = Output::new(&rows);
                let cells = |row: &TokenRow| {
                    vec![row.name.to_string(), row.spent_uftns.to_string(), row.limit_uftns.to_string()]
                };
                out.table(&["token", "spent", "limit"], &[1, 2], rows.iter().map(cells).collect());
                Ok(out)
            }
            Self::Revoke { name } => {
                let answer: RevokeAnswer = owner.post(&format!("/v1/tokens/{name}/revoke"), &())?;
                Ok(Output::new(&answer).with_line(format!("{name} is revoked")))
            }
            Self::Owner => {
                let answer = TokenAnswer { token: owner.token()?, earlier_tasks: None };
                Ok(Output::new(&answer).with_line(answer.token))
            }
        }
    }
}
