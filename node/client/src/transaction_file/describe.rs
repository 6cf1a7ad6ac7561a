//! Describes a transaction for the person who signs it. Every field of the operation is shown.

use mesh30k_ledger::operation::{
    BatchTransfer, Bond, Freeze, NodeProfile, Operation, Propose, SetProfile, Thaw, Transfer,
    TransferItem, Unbond, Vote,
};
use mesh30k_ledger::types::{Uftns, visible};
use serde_json::{Value, json};

use super::TransactionFile;

impl TransactionFile {
    /// Calls [`describe`] on the file's operation.
    pub fn describe(&self) -> Vec<String> {
        describe(&self.transaction().op)
    }
}

/// Returns lines that describe an operation, with untrusted text escaped. The first is a summary.
pub fn describe(op: &Operation) -> Vec<String> {
    lines(op)
        .iter()
        .map(|line| visible(line).into_owned())
        .collect()
}

/// Describes `op` line by line. The patterns name every field, so that a new field cannot be signed
/// without being shown.
fn lines(op: &Operation) -> Vec<String> {
    let optional = |name: &str, text: &str| (!text.is_empty()).then(|| format!("  {name}: {text}"));

    let (summary, details): (String, Vec<String>) = match op {
        Operation::Freeze(Freeze {
            scope,
            reason,
            until,
        }) => (
            format!("Freeze {scope} until {until}: {reason}"),
            Vec::new(),
        ),
        Operation::Thaw(Thaw { scope, reason }) => (format!("Thaw {scope}: {reason}"), Vec::new()),
        Operation::Transfer(Transfer { to, amount, memo }) => (
            format!("Pay {amount} to {to}"),
            Vec::from_iter(optional("memo", memo)),
        ),
        Operation::BatchTransfer(BatchTransfer { transfers }) => {
            let total = Uftns(
                transfers
                    .iter()
                    .fold(0, |sum: u64, item| sum.saturating_add(item.amount.0)),
            );
            let items = transfers
                .iter()
                .map(|TransferItem { to, amount }| format!("  {amount} to {to}"));
            (
                format!("Pay {total} in {} payments", transfers.len()),
                items.collect(),
            )
        }
        Operation::Bond(Bond { role, amount }) => (format!("Bond {amount} as {role}"), Vec::new()),
        Operation::Unbond(Unbond { role, amount }) => {
            (format!("Unbond {amount} as {role}"), Vec::new())
        }
        Operation::SetProfile(SetProfile {
            profile: NodeProfile { name, contact },
        }) => (
            "Replace the public name and contact of the account's node".to_owned(),
            vec![format!("  name: {name}"), format!("  contact: {contact}")],
        ),
        Operation::Vote(Vote {
            proposal,
            choice,
            reason,
        }) => (
            format!("Vote {choice} on proposal {proposal}"),
            Vec::from_iter(optional("reason", reason)),
        ),
        Operation::Propose(Propose {
            title,
            description,
            kind,
            not_before,
        }) => {
            let changes = kind
                .sentences(None)
                .into_iter()
                .map(|sentence| format!("  change: {sentence}"));
            // The sentences round durations and shorten lists.
            let mut exact = Vec::new();
            fields("exact", &json!(kind), &mut exact);
            let start = not_before.map(|time| format!("  not before: {time}"));
            let text = description
                .lines()
                .filter_map(|line| optional("description", line));
            (
                format!("Propose: {title}"),
                changes.chain(exact).chain(start).chain(text).collect(),
            )
        }
        other => {
            let mut details = Vec::new();
            // An operation is serialised as an object with one entry, whose key is the operation's
            // name.
            for (_, value) in json!(other).as_object().into_iter().flatten() {
                fields("", value, &mut details);
            }
            (
                format!(
                    "Operation: {} (amounts in millionths of an FTNS, times in Unix milliseconds)",
                    other.name()
                ),
                details,
            )
        }
    };

    [vec![summary], details].concat()
}

/// Appends one `path: value` line for each leaf of `value`.
fn fields(path: &str, value: &Value, lines: &mut Vec<String>) {
    let mut descend = |name: &str, value: &Value| {
        fields(
            format!("{path}.{name}").trim_start_matches('.'),
            value,
            lines,
        )
    };

    match value {
        Value::Object(entries) => {
            for (name, value) in entries {
                descend(name, value);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                descend(&index.to_string(), item);
            }
        }
        leaf => lines.push(format!("  {path}: {leaf}")),
    }
}
