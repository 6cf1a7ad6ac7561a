//! Lists the validators and operators, and proposes changes.

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args};
use mesh30k_api::explorer::{NodeEntry, NodesQuery, PAGE_MAX};
use mesh30k_api::routes;
use mesh30k_api::validators::{ValidatorRow, ValidatorsAnswer};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::features::governance::{ProposalKind, SeatChange, StandbyApproval};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{NodeId, visible};
use mesh30k_terminal::{count, or_dash, utc};
use serde::Serialize;

use super::proposing::Proposer;
use crate::exit::UsageError;
use crate::render::Output;
use crate::session::Session;

/// The columns of a validator's blocks. The last has the newest consecutive blocks for which the
/// node has seen no vote.
const RECORD_HEADINGS: [&str; 3] = ["signed", "missed", "unseen for"];

/// Proposes `node` as a validator with this key, or proposes its removal if `key` is `None`.
pub(super) fn propose(
    session: &Session,
    node: &str,
    key: Option<PublicKey>,
    by: Proposer,
) -> Result<Output> {
    let node = session.node(node)?;
    let verb = if key.is_some() { "add" } else { "remove" };
    by.propose(
        session,
        format!("{verb} node {node} as a validator"),
        ProposalKind::Seat(SeatChange { node, key }),
    )
}

pub(super) fn propose_standby(
    session: &Session,
    node: &str,
    key: PublicKey,
    by: Proposer,
) -> Result<Output> {
    let node = session.node(node)?;
    by.propose(
        session,
        format!("add node {node} as a standby"),
        ProposalKind::Standby(StandbyApproval { node, key }),
    )
}

/// Arguments of `mesh30k gov propose operators`.
#[derive(Args)]
#[command(group = ArgGroup::new("changes").args(["add", "remove", "threshold"]).required(true).multiple(true))]
pub(crate) struct OperatorArgs {
    /// Add an operator: a public key in hexadecimal, a key name or a member name; can be repeated.
    #[arg(long, value_name = "KEY")]
    add: Vec<String>,
    /// Remove an operator, named in the same way; can be repeated.
    #[arg(long, value_name = "KEY")]
    remove: Vec<String>,
    /// Number of operator signatures required [default: unchanged]
    #[arg(long)]
    threshold: Option<u8>,
    #[command(flatten)]
    by: Proposer,
}

impl OperatorArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let mut operators = session.client()?.operators()?;

        for name in &self.remove {
            let key = operator_key(session, name)?;
            ensure!(
                operators.keys.contains(&key),
                UsageError(format!(
                    "{name} is not an operator; `mesh30k gov info operators` lists them"
                ))
            );
            operators.keys.retain(|other| *other != key);
        }

        for name in &self.add {
            let key = operator_key(session, name)?;
            ensure!(
                !operators.keys.contains(&key),
                UsageError(format!("{name} is already an operator"))
            );
            operators.keys.push(key);
        }

        operators.threshold = self.threshold.unwrap_or(operators.threshold);
        self.by.propose(
            session,
            "change the operators".to_owned(),
            ProposalKind::Operators(operators),
        )
    }
}

/// Parses a public key, or else looks up the key or member with that name.
fn operator_key(session: &Session, name: &str) -> Result<PublicKey> {
    name.parse::<PublicKey>()
        .or_else(|_| session.public_or_member(name))
}

pub(super) fn operators(session: &Session) -> Result<Output> {
    let operators = session.client()?.operators()?;
    let mut out = Output::new(&operators);
    out.line(format!(
        "{} of {} operators must sign",
        operators.threshold,
        operators.keys.len()
    ));

    let names = session.names();
    let rows = operators.keys.iter().map(|key| {
        vec![
            names.of(&KeyPolicy::single(*key).account()),
            key.to_string(),
        ]
    });
    out.table(&["operator", "public key"], &[], rows.collect());

    if operators.threshold > 1 {
        for order in session.client()?.call(routes::FREEZE_ORDERS)?.orders {
            out.line(visible(&order.to_string()));
            let signers = order.signed_by.iter();
            out.lines(signers.map(|key| format!("  signed by {key}")));
        }
    }
    Ok(out)
}

/// The result of `gov info validators`.
#[derive(Serialize)]
struct Validators<'a> {
    #[serde(flatten)]
    answer: &'a ValidatorsAnswer,
    /// The names and records of the validators.
    nodes: &'a [NodeEntry],
}

impl Validators<'_> {
    fn entry(&self, node: NodeId) -> Option<&NodeEntry> {
        self.nodes.iter().find(|entry| entry.node == node)
    }

    /// Returns the cells under [`RECORD_HEADINGS`].
    fn record_cells(&self, row: &ValidatorRow) -> Vec<String> {
        let record = self.entry(row.node).and_then(|entry| entry.signing);
        vec![
            or_dash(record.map(|record| record.signed_blocks)),
            or_dash(record.map(|record| record.missed_blocks)),
            row.missed_blocks.to_string(),
        ]
    }

    fn public_table(&self, out: &mut Output) {
        let cells = self.answer.validators.iter().map(|row| {
            let name = self.entry(row.node).and_then(|entry| entry.name.as_deref());
            let seat = vec![
                row.account.to_string(),
                row.bonded_uftns.to_string(),
                or_dash(row.term_ends.map(utc)),
                row.validator_key.to_string(),
            ];
            let node = vec![row.node.to_string(), or_dash(name.map(visible))];
            [node, self.record_cells(row), seat].concat()
        });
        let headings = [
            &["node", "name"][..],
            &RECORD_HEADINGS,
            &["account", "bonded", "term ends", "validator key"],
        ];
        out.table(&headings.concat(), &[0, 2, 3, 4, 6], cells.collect());
    }

    fn member_table(&self, session: &Session, out: &mut Output) {
        let cells = self.answer.validators.iter().map(|row| {
            let member = vec![session.node_label(row.node)];
            let key = vec![row.validator_key.to_string()];
            [member, self.record_cells(row), key].concat()
        });
        let headings = [&["member"][..], &RECORD_HEADINGS, &["validator key"]];
        out.table(&headings.concat(), &[1, 2, 3], cells.collect());
    }
}

/// Returns the entries of the validators. The list is empty if the node's release has no such route.
fn validator_entries(client: &ApiClient) -> Result<Vec<NodeEntry>, ClientError> {
    let query = NodesQuery {
        validators: true,
        limit: Some(PAGE_MAX),
        ..NodesQuery::default()
    };
    match client.call(routes::NODES.query(&query)) {
        Ok(page) => Ok(page.nodes),
        Err(ClientError::Refused(problem)) if problem.status == 404 => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

pub(super) fn validators(session: &Session) -> Result<Output> {
    let client = session.client()?;
    let answer = client.validators()?;
    let nodes = validator_entries(&client)?;
    let status = if client.is_gateway() {
        None
    } else {
        Some(client.status()?)
    };

    let shown = Validators {
        answer: &answer,
        nodes: &nodes,
    };
    let mut out = Output::new(&shown);
    let size = count(answer.validators.len(), "validator");
    out.line(format!(
        "epoch {}  {size}, quorum {}",
        answer.epoch, answer.quorum
    ));
    if session.members().is_empty() {
        shown.public_table(&mut out);
    } else {
        shown.member_table(session, &mut out);
    }

    for row in &answer.validators {
        let is_offline = match &status {
            Some(status) => status.offline.contains(&row.node),
            None => shown.entry(row.node).is_some_and(|entry| !entry.is_online),
        };
        if is_offline {
            out.line(format!(
                "validator {} is offline",
                session.node_label(row.node)
            ));
        }
    }
    let has_misses = answer.validators.iter().any(|row| row.missed_blocks > 0);
    if has_misses && status.is_none_or(|status| status.role != "validator") {
        out.note(
            "Only a validator sees all votes. Any other node sees those that made the quorum, so a \
             distant validator may seem to be absent.",
        );
    }

    let changing = answer
        .candidates
        .iter()
        .map(|row| row.node)
        .chain(answer.leaving.iter().copied());
    out.lines(changing.map(|node| answer.describe(node)));
    if let Some(next) = &answer.next {
        let nodes: Vec<String> = next.iter().map(|node| session.node_label(*node)).collect();
        out.line(format!(
            "validators from the block after next: nodes {}",
            nodes.join(", ")
        ));
    }
    Ok(out)
}
