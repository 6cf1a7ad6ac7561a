//! `mesh30k wallet faucet`: claims the daily payment from the treasury.

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::stakes::Owner;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::operation::{ClaimFaucet, Operation};
use mesh30k_ledger::types::AccountId;
use mesh30k_terminal::or_dash;

use crate::exit::RefusedError;
use crate::output::note;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Get free FTNS for your first tasks, once a day.
#[derive(Args)]
#[command(after_help = "Example: mesh30k wallet faucet")]
pub(crate) struct Faucet {
    /// Key of the receiving account, which must own a node.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl Faucet {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if !session.members().is_empty() {
            note(
                "Tasks are free in a private mesh. You need FTNS only for agents that have a \
                 price.",
            );
        }
        if let Ok(client) = session.client()
            && client.is_gateway()
        {
            check_has_node(&client, session.sender(&self.key)?.0)?;
        }
        let Some(row) = session.submit(&self.key, Operation::ClaimFaucet(ClaimFaucet {}))? else {
            return Ok(Output::empty());
        };
        let mut out = Output::new(&row);
        let recipient = session.names().of(&session.sender(&self.key)?.0);
        out.line(format!(
            "{recipient} {}: final in block {}",
            row.outcome.unwrap_or_default(),
            or_dash(row.height)
        ));
        Ok(out)
    }
}

/// The ledger's own advice to an account without funds is this command.
fn check_has_node(client: &ApiClient, account: AccountId) -> Result<()> {
    let node = match client.call(routes::STAKE.at(&Owner::Account(account))) {
        Err(ClientError::Refused(_)) => None,
        answer => answer?.stake.node,
    };
    ensure!(
        node.is_some(),
        RefusedError(format!(
            "the faucet pays only the account of a node; run one with `mesh30k join URL`, or ask \
             someone to send FTNS to {account}"
        ))
    );
    Ok(())
}
