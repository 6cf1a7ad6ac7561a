//! `mesh30k carbon purpose`: the declared purpose of a task.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_ledger::features::purpose::Purpose;
use mesh30k_ledger::operation::{DeclarePurpose, Operation, ReclassifyPurpose};
use mesh30k_ledger::types::EscrowId;

use crate::output::{json, line};
use crate::session::{NODE_KEY, Session};

/// Declare, reclassify or show the purpose of a task.
#[derive(Subcommand)]
pub(crate) enum PurposeCommand {
    /// Declare the purpose of your open task. You can do this only once, and a false declaration costs FTNS and
    /// reputation.
    #[command(after_help = "Example: mesh30k carbon purpose declare \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e disaster-response --key alice")]
    Declare {
        /// Escrow ID of the task.
        escrow: EscrowId,
        /// One of climate-adaptation, disaster-response, renewable-optimisation, sustainable-agriculture,
        /// climate-science, education, general-research, luxury or proof-of-work.
        purpose: Purpose,
        /// Key that opened the escrow.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Vote to reclassify a task (reviewers only); enough matching votes override the declared purpose.
    #[command(after_help = "Example: mesh30k carbon purpose reclassify \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e luxury --key keys/account.key")]
    Reclassify {
        /// Escrow ID of the task.
        escrow: EscrowId,
        /// The task's actual purpose.
        purpose: Purpose,
        /// Key of a reviewer.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Show a task's purpose and any votes to reclassify it.
    #[command(after_help = "Example: mesh30k carbon purpose show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Escrow ID of the task.
        escrow: EscrowId,
    },
}

impl PurposeCommand {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Declare { escrow, purpose, key } => {
                session.execute_and_print(&key, Operation::DeclarePurpose(DeclarePurpose { escrow, purpose }))
            }
            Self::Reclassify { escrow, purpose, key } => {
                session.execute_and_print(&key, Operation::ReclassifyPurpose(ReclassifyPurpose { escrow, purpose }))
            }
            Self::Show { escrow } => show(session, &escrow),
        }
    }
}

fn show(session: &Session, escrow: &EscrowId) -> Result<()> {
    let answer = session.client()?.escrow(escrow)?;
    if session.wants_json() {
        return json(&answer.purpose);
    }
    let names = session.names();
    let Some(purpose) = &answer.purpose else {
        line(format!("no purpose was declared for {escrow}; it counts as {}", Purpose::GeneralResearch));
        return Ok(());
    };
    line(format!("task of escrow {escrow} counts as {}", purpose.in_force));
    if purpose.declared != purpose.in_force {
        line(format!("  {} declared {}; reviewers reclassified it", names.of(&answer.escrow.opener), purpose.declared));
    }
    for (reviewer, word) in &purpose.reports {
        line(format!("  {} voted for {word}", names.of(reviewer)));
    }
    if purpose.false_claim {
        line("  the requester paid a penalty for overstating the purpose");
    }
    if let Some(draw) = &answer.draw {
        line(format!("  it has borrowed {} units of quota from {} less urgent tasks", draw.units(), draw.taken.len()));
    }
    Ok(())
}
