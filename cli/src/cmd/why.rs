//! `mesh30k why`: the node's answer to a question, with what proves it.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::why::{Explanation, Reason};
use mesh30k_core::event::EventId;
use mesh30k_ledger::types::{EscrowId, ProposalId, TxId};
use mesh30k_terminal::{Line, Tone};

use crate::output::json;
use crate::screen;
use crate::session::{NODE_KEY, Session};

/// Why no work, unpaid, late, not ready, a task waits, a vote not counted.
#[derive(Subcommand)]
pub(crate) enum Why {
    /// Why this node does not serve.
    #[command(after_help = "Example: mesh30k why not-ready")]
    NotReady,
    /// Why this node's agents get no tasks.
    #[command(after_help = "Examples: mesh30k why no-work\n          mesh30k why no-work poet")]
    NoWork {
        /// Name or number of one of them.
        agent: Option<String>,
    },
    /// Why this node was not paid, and what is still to come.
    #[command(after_help = "Example: mesh30k why unpaid")]
    Unpaid,
    /// Why agents were late at T: all, where the event was started; elsewhere this node's own.
    #[command(after_help = "Example: mesh30k why late")]
    Late {
        /// The last one when not given.
        event: Option<EventId>,
    },
    /// Whether a vote counted, and what its proposal needs.
    #[command(after_help = "Example: mesh30k why vote 1 --key alice")]
    Vote {
        /// The proposal's number.
        proposal: ProposalId,
        /// The voter: the name of a key, which stays locked, or an account.
        #[arg(long, visible_alias = "account", default_value = NODE_KEY)]
        key: String,
    },
    /// Why a task waits.
    #[command(
        after_help = "Example: mesh30k why task 5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e"
    )]
    Task {
        /// Its escrow, as `task run` or `task open` printed it.
        escrow: EscrowId,
    },
    /// What became of a transaction, and whether to send it again.
    #[command(
        visible_alias = "tx",
        after_help = "Example: mesh30k why transaction \
                      5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e"
    )]
    Transaction {
        /// As the command that sent it printed it.
        id: TxId,
    },
}

impl Why {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let question = match self {
            Self::NotReady => "not-ready".to_owned(),
            Self::NoWork { agent: None } => "no-work".to_owned(),
            Self::NoWork { agent: Some(agent) } => {
                format!("no-work?agent={}", agent.bytes().map(|byte| format!("%{byte:02x}")).collect::<String>())
            }
            Self::Unpaid => "unpaid".to_owned(),
            Self::Late { event: None } => "late".to_owned(),
            Self::Late { event: Some(event) } => format!("late?event={event}"),
            Self::Vote { proposal, key } => format!("vote?proposal={proposal}&account={}", session.account(&key)?),
            Self::Task { escrow } => format!("task/{escrow}"),
            Self::Transaction { id } => format!("transaction/{id}"),
        };
        let why: Explanation = session.client()?.get(&format!("/v1/why/{question}"))?;
        if session.wants_json() {
            return json(&why);
        }
        lines(&why, screen::columns()).iter().for_each(Line::print);
        Ok(())
    }
}

fn lines(why: &Explanation, columns: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    for (place, Reason { text, command }) in why.causes.iter().chain(&why.facts).enumerate() {
        let head = match (place, place < why.causes.len()) {
            (0, true) => screen::label(Tone::Warn, "because"),
            (_, true) => screen::label(Tone::Warn, "and"),
            (0, false) => screen::label(Tone::Good, "no fault"),
            (_, false) => screen::label(Tone::Dim, "note"),
        };
        lines.extend(head.paragraph(if place == 0 { Tone::Strong } else { Tone::Plain }, text, columns));
        lines.extend(command.as_deref().map(screen::command));
    }
    lines.extend(screen::label(Tone::Dim, "source").paragraph(Tone::Dim, &why.source, columns));
    lines
}
