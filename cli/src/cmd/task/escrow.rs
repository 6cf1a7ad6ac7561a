//! `mesh30k task escrow`: a node opens an escrow for each payment, and releases it at once. One stays
//! open only if the node goes offline in between.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::routes;
use mesh30k_ledger::operation::{EscrowCancel, Operation};
use mesh30k_ledger::types::EscrowId;
use mesh30k_terminal::utc;

use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Show or cancel the escrow of a payment.
#[derive(Subcommand)]
pub(crate) enum Escrow {
    /// Show an escrow's balance and paid parts.
    #[command(after_help = "Example: mesh30k task escrow show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Escrow id.
        escrow: EscrowId,
    },
    /// Cancel an open escrow and refund its balance.
    #[command(after_help = "Example: mesh30k task escrow cancel \
        5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key bob")]
    Cancel {
        /// Escrow id.
        escrow: EscrowId,
        /// Key that opened or manages the escrow.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
}

impl Escrow {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Show { escrow } => show(session, &escrow),
            Self::Cancel { escrow, key } => {
                session.execute(&key, Operation::EscrowCancel(EscrowCancel { escrow }))
            }
        }
    }
}

fn show(session: &Session, id: &EscrowId) -> Result<Output> {
    let answer = session.client()?.call(routes::ESCROW.at(id))?;
    let mut out = Output::new(&answer);
    let escrow = &answer.escrow;
    let names = session.names();
    let status = format!("{:?}", escrow.status).to_lowercase();

    out.line(format!(
        "escrow {id}: {status}, {} of {} parts paid, {} locked",
        escrow.released_parts, escrow.parts, escrow.locked
    ));
    out.line(format!(
        "  opened by {}, managed by {}",
        names.of(&escrow.opener),
        names.of(&escrow.manager)
    ));
    out.line(format!(
        "  pays at most {} per part for module {}",
        escrow.amount_per_part, escrow.module
    ));
    out.line(format!("  deadline {}", utc(answer.deadline)));
    Ok(out)
}
