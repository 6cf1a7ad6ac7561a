//! `mesh30k wallet history`: every movement of an account's money.

use anyhow::Result;
use mesh30k_api::accounts::{HistoryPage, HistoryQuery, HistoryRow, ReleasedWork};
use mesh30k_api::explorer::Page;
use mesh30k_api::routes;
use mesh30k_ledger::movement::Reason;
use mesh30k_ledger::types::{AccountId, Height, Uftns};
use mesh30k_terminal::{count, or_dash};

use crate::render::Output;
use crate::session::{Names, Session};

pub(super) fn show(session: &Session, account: &str, limit: usize) -> Result<Output> {
    let account = session.account(account)?;
    let history = fetch(session, &account, limit)?;
    let names = session.names();
    let mut rows: Vec<Vec<String>> = history.rows.iter().map(|row| cells(row, &names)).collect();

    // No gateway can prove a past balance.
    let mut json = serde_json::to_value(&history)?;
    if session.client()?.is_gateway() {
        json["opening_balance_uftns"].take();
    } else {
        rows.push(vec![
            String::new(),
            String::new(),
            history.opening_balance_uftns.to_string(),
            "opening balance".to_owned(),
            String::new(),
            String::new(),
        ]);
    }

    let mut out = Output::new(&json);
    let headings = [
        "block",
        "amount",
        "balance",
        "reason",
        "details",
        "transaction",
    ];
    out.table(&headings, &[0, 1, 2], rows);

    session.link(&mut out, Page::Account(account));
    if history.next.is_some() {
        out.hint("To list older rows, raise --limit.");
    }
    if history.complete_from > Height(1) {
        out.note(format!(
            "This node has pruned or skipped blocks below {}, so older rows may be missing. To \
             list them, use --api with an archive node, if the network has one.",
            history.complete_from
        ));
    }
    Ok(out)
}

/// Joins pages until they have `limit` rows.
fn fetch(session: &Session, account: &AccountId, limit: usize) -> Result<HistoryPage> {
    let client = session.client()?;
    let mut rows = Vec::new();
    let mut cursor = None;
    loop {
        let query = HistoryQuery {
            limit: Some(limit - rows.len()),
            cursor,
        };
        let mut page = client.call(routes::ACCOUNT_HISTORY.at(account).query(&query))?;
        let is_last = page.next.is_none() || page.rows.is_empty();
        rows.append(&mut page.rows);
        if is_last || rows.len() >= limit {
            return Ok(HistoryPage { rows, ..page });
        }
        cursor = page.next;
    }
}

fn cells(row: &HistoryRow, names: &Names) -> Vec<String> {
    vec![
        or_dash(row.height),
        or_dash(row.reason.map(|_| signed(row.amount_uftns))),
        or_dash(row.balance_uftns),
        or_dash(row.reason),
        details(row, names),
        or_dash(row.transaction.as_ref().map(|it| it.result.id)),
    ]
}

fn signed(amount_uftns: i128) -> String {
    let sign = if amount_uftns < 0 { '-' } else { '+' };
    let amount = u64::try_from(amount_uftns.unsigned_abs()).unwrap_or(u64::MAX);
    format!("{sign}{}", Uftns(amount))
}

/// Describes a row's transaction from the point of view of the account.
fn details(row: &HistoryRow, names: &Names) -> String {
    let Some(transaction) = &row.transaction else {
        return String::new();
    };
    let outcome = transaction.result.outcome.clone().unwrap_or_default();
    if transaction.result.succeeded != Some(true) {
        return format!("{} rejected: {outcome}", transaction.operation);
    }

    let party = match (row.reason, &transaction.to) {
        (Some(Reason::Sent), Some(to)) => format!("to {}", names.of(to)),
        (Some(Reason::Received), _) => format!("from {}", names.of(&transaction.account)),
        (Some(Reason::Fee), _) => return transaction.operation.clone(),
        _ => return transaction.work.map_or(outcome, describe_work),
    };
    if transaction.memo.is_empty() {
        party
    } else {
        format!("{party}: {}", transaction.memo)
    }
}

fn describe_work(work: ReleasedWork) -> String {
    let amount = match work.tokens {
        0 => count(work.runs as usize, "run"),
        tokens => count(tokens as usize, "token"),
    };
    format!("{amount} on node {}", work.host)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    #[test]
    fn payment_names_its_runs_or_tokens() {
        let describe = |runs, tokens| {
            describe_work(ReleasedWork {
                host: NodeId(3),
                runs,
                tokens,
            })
        };
        assert_eq!(describe(256, 0), "256 runs on node 3");
        assert_eq!(describe(1, 1_200), "1,200 tokens on node 3");
    }
}
