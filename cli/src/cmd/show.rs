//! `mesh30k show`: the explorer's pages, on the command line.

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::blocks::BlockName;
use mesh30k_api::explorer::{NodeEntry, Page};
use mesh30k_api::routes;
use mesh30k_api::validators::{ValidatorRow, ValidatorsAnswer};
use mesh30k_ledger::features::topology::REPUTATION_DAYS;
use mesh30k_ledger::types::{NodeId, TxId, visible};
use mesh30k_terminal::{count, or_dash, utc};
use serde::Serialize;

use super::gov::ShowArgs;
use super::wallet::Wallet;
use crate::render::Output;
use crate::session::Session;

/// Show a block, node, validator, account, transaction or proposal.
#[derive(Subcommand)]
pub(crate) enum Show {
    /// Show a final block, its signers and its transactions.
    #[command(after_help = "Examples:\n  mesh30k show block\n  mesh30k show block 120")]
    Block {
        /// Block height, or `latest`.
        #[arg(default_value = "latest")]
        height: BlockName,
    },
    /// Show a node's name, contact and time in the network.
    #[command(after_help = "Example: mesh30k show node 4")]
    Node {
        /// Node ID or member name.
        node: String,
    },
    /// Show a validator's seat, and its signed and missed blocks.
    #[command(after_help = "Example: mesh30k show validator 1")]
    Validator {
        /// Node ID or member name.
        node: String,
    },
    /// Show an account's balance, as `wallet balance` does.
    #[command(after_help = "Example: mesh30k show account node:4")]
    Account {
        /// An address, node:N, a key name or a member name.
        account: String,
    },
    /// Show a transaction, as `wallet show` does.
    #[command(
        visible_alias = "tx",
        after_help = "Example: mesh30k show transaction \
            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e"
    )]
    Transaction {
        /// Transaction ID.
        id: TxId,
    },
    /// Show a proposal, as `gov show` does.
    #[command(after_help = "Example: mesh30k show proposal 1")]
    Proposal(ShowArgs),
}

impl Show {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Block { height } => block(session, height),
            Self::Node { node } => {
                let id = session.node(&node)?;
                let entry = session.client()?.call(routes::NODE.at(&id))?;
                Ok(node_page(session, &entry))
            }
            Self::Validator { node } => validator(session, session.node(&node)?),
            Self::Account { account } => Wallet::Balance { account }.run(session),
            Self::Transaction { id } => Wallet::Show { id }.run(session),
            Self::Proposal(args) => args.run(session),
        }
    }
}

fn block(session: &Session, name: BlockName) -> Result<Output> {
    let row = session.client()?.call(routes::BLOCK.at(&name))?;
    let signers: Vec<String> = row.certified_by.iter().map(NodeId::to_string).collect();

    let mut out = Output::new(&row);
    out.line(format!("block {}", row.height));
    out.lines([
        field("id", row.id),
        field("parent", row.parent),
        field("time", utc(row.time)),
        field("proposer", format!("node {}", row.proposer)),
        field("certified by", format!("nodes {}", signers.join(", "))),
        field("transactions", row.transactions.len()),
    ]);
    out.lines(row.transactions.iter().map(|id| format!("    {id}")));
    session.link(&mut out, Page::Block(row.height));
    Ok(out)
}

/// Renders a node, with its link.
pub(super) fn node_page(session: &Session, entry: &NodeEntry) -> Output {
    let mut out = Output::new(entry);
    out.lines(node_lines(entry));
    session.link(&mut out, Page::Node(entry.node));
    out
}

/// The result of `show validator`.
#[derive(Serialize)]
struct ShownValidator<'a> {
    #[serde(flatten)]
    entry: &'a NodeEntry,
    /// `None` if the node is not in the current validator set.
    seat: Option<&'a ValidatorRow>,
}

fn validator(session: &Session, node: NodeId) -> Result<Output> {
    let client = session.client()?;
    let entry = client.call(routes::NODE.at(&node))?;
    let answer: ValidatorsAnswer = client.validators()?;
    let seat = answer.validators.iter().find(|row| row.node == node);

    let mut out = Output::new(&ShownValidator {
        entry: &entry,
        seat,
    });
    out.lines(node_lines(&entry));
    if let Some(seat) = seat {
        out.lines([
            field("validator key", seat.validator_key),
            field("bonded", seat.bonded_uftns),
            field("term ends", or_dash(seat.term_ends.map(utc))),
        ]);
    }
    out.line(answer.describe(node));
    session.link(&mut out, Page::Validator(node));
    Ok(out)
}

fn node_lines(entry: &NodeEntry) -> Vec<String> {
    let role = if entry.is_validator {
        "validator"
    } else {
        "not a validator"
    };
    let presence = if entry.is_online { "online" } else { "offline" };
    let days = count(entry.days_of_service as usize, "day");
    let service = if entry.days_of_service >= u64::from(REPUTATION_DAYS) {
        format!("at least {days}")
    } else {
        days
    };

    let mut lines = vec![
        format!("node {}  {role}, {presence}", entry.node),
        field("name", or_dash(entry.name.as_deref().map(visible))),
        field("contact", or_dash(entry.contact.as_deref().map(visible))),
        field("account", entry.account),
        field("peer id", visible(&entry.peer_id)),
        field("region", entry.region),
        field("joined", or_dash(entry.joined_at.map(utc))),
        field("service", service),
    ];
    if let Some(record) = entry.signing {
        let blocks = format!(
            "{} signed, {} missed, since block {}",
            record.signed_blocks, record.missed_blocks, record.since
        );
        lines.push(field("blocks", blocks));
    }
    lines
}

fn field(name: &str, value: impl std::fmt::Display) -> String {
    format!("  {name:<15}{value}")
}

#[cfg(test)]
mod tests {
    use mesh30k_api::explorer::SigningRecord;
    use mesh30k_ledger::types::{AccountId, Height, Region};

    use super::*;

    #[test]
    fn name_cannot_imitate_another_field() {
        let entry = NodeEntry {
            node: NodeId(4),
            account: AccountId([1; 20]),
            peer_id: String::new(),
            name: Some("a\n  blocks \u{202e}".to_owned()),
            contact: None,
            region: Region::UNKNOWN,
            joined_at: None,
            days_of_service: 100,
            is_online: false,
            is_validator: true,
            signing: Some(SigningRecord {
                since: Height(3),
                signed_blocks: 7,
                missed_blocks: 2,
            }),
        };

        let lines = node_lines(&entry);
        assert_eq!(lines[0], "node 4  validator, offline");
        assert_eq!(lines[1], "  name           a\\u000a  blocks \\u202e");
        assert_eq!(lines[7], "  service        at least 100 days");
        assert_eq!(
            lines[8],
            "  blocks         7 signed, 2 missed, since block 3"
        );
    }
}
