//! Lists the validators and operators, and proposes changes.

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args};
use mesh30k_api::routes;
use mesh30k_ledger::features::governance::{ProposalKind, SeatChange, StandbyApproval};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::visible;
use mesh30k_terminal::{count, or_dash, utc};

use super::proposing::Proposer;
use crate::exit::UsageError;
use crate::render::Output;
use crate::session::Session;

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

pub(super) fn validators(session: &Session) -> Result<Output> {
    let client = session.client()?;
    let answer = client.validators()?;
    let status = client.status()?;
    let mut out = Output::new(&answer);
    let size = count(answer.validators.len(), "validator");
    out.line(format!(
        "epoch {}  {size}, quorum {}",
        answer.epoch, answer.quorum
    ));

    if session.members().is_empty() {
        let cells = answer.validators.iter().map(|row| {
            let bonded = row.bonded_uftns.to_string();
            let key = row.validator_key.to_string();
            vec![
                row.node.to_string(),
                row.missed_blocks.to_string(),
                row.account.to_string(),
                bonded,
                or_dash(row.term_ends.map(utc)),
                key,
            ]
        });
        out.table(
            &[
                "node",
                "missed blocks",
                "account",
                "bonded",
                "term ends",
                "validator key",
            ],
            &[0, 1, 3],
            cells.collect(),
        );
    } else {
        let cells = answer.validators.iter().map(|row| {
            vec![
                session.node_label(row.node),
                row.missed_blocks.to_string(),
                row.validator_key.to_string(),
            ]
        });
        out.table(
            &["member", "missed blocks", "validator key"],
            &[1],
            cells.collect(),
        );
    }

    for row in &answer.validators {
        if status.offline.contains(&row.node) {
            out.line(format!(
                "validator {} is offline",
                session.node_label(row.node)
            ));
        }
    }
    let has_misses = answer.validators.iter().any(|row| row.missed_blocks > 0);
    if has_misses && status.role != "validator" {
        out.note(
            "This node sees only the votes that made the quorum, so a distant validator may seem \
             to miss blocks.",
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
