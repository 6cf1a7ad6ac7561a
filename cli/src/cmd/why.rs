//! `mesh30k why`: asks the node to explain a problem, and prints the causes and supporting facts.

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::why::{Explanation, Reason};
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::{ProposalId, TxId};
use mesh30k_terminal::{Line, Tone};

use crate::output::{json, note};
use crate::screen;
use crate::session::{NODE_KEY, Session};

/// Explain why a node, payment or vote is stuck or late.
#[derive(Args)]
#[command(
    after_help = "Example: mesh30k why\n\nWithout a question, explains why the node is not ready, or else why it gets no work."
)]
pub(crate) struct Why {
    #[command(subcommand)]
    question: Option<Question>,
}

#[derive(Subcommand)]
enum Question {
    /// Explain why this node is not ready.
    #[command(after_help = "Example: mesh30k why not-ready")]
    NotReady,
    /// Explain why this node's agents get no tasks.
    #[command(after_help = "Examples: mesh30k why no-work\n          mesh30k why no-work poet")]
    NoWork {
        /// Name or ID of one of this node's agents.
        agent: Option<String>,
    },
    /// Explain why this node was not paid, and which payments are pending.
    #[command(after_help = "Example: mesh30k why unpaid")]
    Unpaid,
    /// Explain why agents were late for an event.
    ///
    /// The node that started the event reports on all agents. Any other node reports only on the agents that it hosts.
    #[command(after_help = "Example: mesh30k why late")]
    Late {
        /// Event ID [default: the most recent event]
        event: Option<EventId>,
    },
    /// Explain whether a vote counted, and what the proposal needs to pass.
    #[command(after_help = "Example: mesh30k why vote 1 --account alice")]
    Vote {
        /// Proposal ID.
        proposal: ProposalId,
        /// The voter: an address, node:N, a key name or a member name.
        #[arg(long, default_value = NODE_KEY)]
        account: String,
    },
    /// Explain what happened to a transaction, and whether to resend it.
    #[command(
        visible_alias = "tx",
        after_help = "Example: mesh30k why transaction \
                      5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e"
    )]
    Transaction {
        /// Transaction ID.
        id: TxId,
    },
}

impl Why {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        if let Some(question) = self.question {
            return question.run(session);
        }
        let is_ready = session.client()?.status()?.not_ready.is_empty();
        note(if is_ready { "The node is ready. Do its agents get tasks?" } else { "Why is the node not ready?" });
        let question = if is_ready { Question::NoWork { agent: None } } else { Question::NotReady };
        question.run(session)?;
        note("For other questions, see `mesh30k why --help`.");
        Ok(())
    }
}

impl Question {
    fn run(self, session: &Session) -> Result<()> {
        let question = match self {
            Self::NotReady => "not-ready".to_owned(),
            Self::NoWork { agent: None } => "no-work".to_owned(),
            Self::NoWork { agent: Some(agent) } => {
                format!("no-work?agent={}", agent.bytes().map(|byte| format!("%{byte:02x}")).collect::<String>())
            }
            Self::Unpaid => "unpaid".to_owned(),
            Self::Late { event: None } => "late".to_owned(),
            Self::Late { event: Some(event) } => format!("late?event={event}"),
            Self::Vote { proposal, account } => {
                format!("vote?proposal={proposal}&account={}", session.account(&account)?)
            }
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
