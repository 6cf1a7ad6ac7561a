//! `mesh30k gov seat | unseat | validators`: lists the validator set and proposes changes to it.

use anyhow::Result;
use clap::Args;
use mesh30k_ledger::features::governance::{ProposalKind, SeatChange};
use mesh30k_ledger::keys::PublicKey;

use crate::output::{json, line, table};
use crate::session::{NODE_KEY, Session};

/// Arguments of `mesh30k gov seat`.
#[derive(Args)]
pub(crate) struct SeatArgs {
    /// A node ID; the node must have bonded stake as a validator.
    node: String,
    /// The node's validator key, as shown by `mesh30k node identity` on its machine.
    validator_key: PublicKey,
    #[command(flatten)]
    by: Proposer,
}

/// Arguments of `mesh30k gov unseat`.
#[derive(Args)]
pub(crate) struct UnseatArgs {
    /// Node ID.
    node: String,
    #[command(flatten)]
    by: Proposer,
}

#[derive(Args)]
struct Proposer {
    /// One-line title of the proposal [default: a description of the change]
    #[arg(long)]
    title: Option<String>,
    /// Key that submits the proposal and pays the deposit.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

pub(super) fn seat(session: &Session, args: SeatArgs) -> Result<()> {
    let SeatArgs { node, validator_key, by } = args;
    let node = session.node(&node)?;
    let title = by.title.unwrap_or_else(|| format!("add node {node} as a validator"));
    super::open(session, title, ProposalKind::Seat(SeatChange { node, key: Some(validator_key) }), &by.key)
}

pub(super) fn unseat(session: &Session, args: UnseatArgs) -> Result<()> {
    let UnseatArgs { node, by } = args;
    let node = session.node(&node)?;
    let title = by.title.unwrap_or_else(|| format!("remove node {node} as a validator"));
    super::open(session, title, ProposalKind::Seat(SeatChange { node, key: None }), &by.key)
}

pub(super) fn validators(session: &Session) -> Result<()> {
    let answer = session.client()?.validators()?;
    if session.wants_json() {
        return json(&answer);
    }
    line(format!("epoch {}  {} validators, quorum {}", answer.epoch, answer.validators.len(), answer.quorum));
    if session.members().is_empty() {
        let cells = answer.validators.iter().map(|row| {
            let (bonded, key) = (row.bonded_uftns.to_string(), row.validator_key.to_string());
            vec![row.node.to_string(), row.account.to_string(), bonded, key]
        });
        table(&["node", "account", "bonded", "validator key"], &[0, 2], cells.collect());
    } else {
        let cells =
            answer.validators.iter().map(|row| vec![session.node_label(row.node), row.validator_key.to_string()]);
        table(&["member", "validator key"], &[], cells.collect());
    }
    if let Some(next) = answer.next {
        let nodes: Vec<String> = next.iter().map(|node| session.node_label(*node)).collect();
        line(format!("validators from the block after next: nodes {}", nodes.join(", ")));
    }
    Ok(())
}
