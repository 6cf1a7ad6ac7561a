//! `mesh30k gov award`: rewards for contributions, which reviewers approve and guardians can
//! cancel.

use anyhow::{Result, bail};
use clap::Subcommand;
use mesh30k_api::rewards::{AwardCursor, AwardRow};
use mesh30k_api::routes;
use mesh30k_ledger::features::awards::{AwardStatus, AwardTerms};
use mesh30k_ledger::operation::{CancelAward, EndorseAward, Operation};
use mesh30k_ledger::types::{Contribution, Hash, Uftns};
use mesh30k_terminal::utc;

use crate::output::{hash_of, note};
use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::units::price;

/// Reward contributions, or cancel an award.
#[derive(Subcommand)]
pub(crate) enum Award {
    /// Propose and endorse an award for a contribution, and print its ID (reviewers only).
    ///
    /// The award is paid after a majority of the reviewers has endorsed it and the timelock has
    /// ended.
    #[command(
        after_help = "Example: mesh30k gov award propose bob 25 --kind research --evidence \
            paper.pdf"
    )]
    Propose {
        /// Recipient: an address (ftns1...), node:N, a key name or a member name.
        to: String,
        /// Amount in FTNS.
        amount: Uftns,
        /// One of data, model, research, teaching, governance, safety, relaying or climate.
        #[arg(long)]
        kind: Contribution,
        /// The contribution: a file to hash, or a hash such as a listing's ID.
        #[arg(long, value_name = "FILE|HASH")]
        evidence: String,
        /// Key of a reviewer.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Endorse a proposed award (reviewers only).
    #[command(after_help = "Example: mesh30k gov award endorse 5f0c9a1e")]
    Endorse {
        /// Award ID, or its first digits.
        award: String,
        /// Key of a reviewer.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Cancel an award before it is paid; two thirds of the guardians must do so.
    #[command(after_help = "Example: mesh30k gov award cancel 5f0c9a1e --key alice")]
    Cancel {
        /// Award ID, or its first digits.
        award: String,
        /// Key of a guardian.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// List awards, pending ones first.
    #[command(
        after_help = "Examples:\n  mesh30k gov award list\n  mesh30k gov award list --account bob"
    )]
    List {
        /// Show only the awards to this account.
        #[arg(long)]
        account: Option<String>,
    },
}

impl Award {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Propose {
                to,
                amount,
                kind,
                evidence,
                key,
            } => {
                let terms = AwardTerms {
                    to: session.account(&to)?,
                    amount,
                    kind,
                    evidence: hash_of(&evidence)?,
                };
                propose(session, &key, terms)
            }
            Self::Endorse { award, key } => {
                let AwardTerms {
                    to,
                    amount,
                    kind,
                    evidence,
                } = find(session, &award)?.terms;
                note(format_args!(
                    "award of {amount} to {} for {kind}, evidence {evidence}",
                    session.names().of(&to)
                ));
                send(
                    session,
                    &key,
                    Operation::EndorseAward(EndorseAward(AwardTerms {
                        to,
                        amount,
                        kind,
                        evidence,
                    })),
                )
            }
            Self::Cancel { award, key } => send(
                session,
                &key,
                Operation::CancelAward(CancelAward {
                    award: find(session, &award)?.id,
                }),
            ),
            Self::List { account } => list(session, account.as_deref()),
        }
    }
}

fn propose(session: &Session, key: &str, terms: AwardTerms) -> Result<Output> {
    let op = Operation::EndorseAward(EndorseAward(terms));
    session.refuse_if_rejected(key, &op)?;
    let Some(row) = session.submit(key, op)? else {
        return Ok(Output::empty());
    };
    let mut out = Output::new(&row);
    out.hint(row.outcome.unwrap_or_default());
    out.line(terms.id());
    Ok(out)
}

/// Submits `op`, unless the ledger would reject it.
fn send(session: &Session, key: &str, op: Operation) -> Result<Output> {
    session.refuse_if_rejected(key, &op)?;
    session.execute(key, op)
}

/// Returns the only award whose id starts with `prefix`.
fn find(session: &Session, prefix: &str) -> Result<AwardRow> {
    // Start the page at the lowest id that can have this prefix.
    let first = format!("{prefix:0<64}").parse().unwrap_or(Hash::ZERO);
    let page = session
        .client()?
        .call(routes::AWARDS.query(&AwardCursor { from: Some(first) }))?;

    let mut matching = page
        .rows
        .into_iter()
        .filter(|row| row.id.to_string().starts_with(prefix));
    match (matching.next(), matching.next()) {
        (Some(row), None) => Ok(row),
        (Some(_), Some(_)) => bail!("several award IDs start with `{prefix}`; add more digits"),
        (None, _) => bail!("no award ID starts with `{prefix}`; see `mesh30k gov award list`"),
    }
}

fn list(session: &Session, account: Option<&str>) -> Result<Output> {
    let client = session.client()?;
    let to = account.map(|text| session.account(text)).transpose()?;

    let mut rows = Vec::new();
    let mut from = Some(Hash::ZERO);
    // Read every page, so that junk proposals cannot hide an award from the guardians.
    while let Some(first) = from {
        let page = client.call(routes::AWARDS.query(&AwardCursor { from: Some(first) }))?;
        rows.extend(
            page.rows
                .into_iter()
                .filter(|row| to.is_none_or(|to| row.terms.to == to)),
        );
        from = page.next;
    }
    rows.sort_by_key(|row| (row.status, row.deadline));

    let mut out = Output::new(&rows);
    if rows.is_empty() {
        out.line("No awards have been proposed.");
        return Ok(out);
    }

    let names = session.names();
    let cells = rows.iter().map(
        |AwardRow {
             id,
             terms,
             status,
             reviewers,
             deadline,
         }| {
            let verb = if *status == AwardStatus::Queued {
                "pays at"
            } else {
                "expires"
            };
            let status = match *deadline {
                Some(at) => format!("{status}, {verb} {}", utc(at)),
                None => status.to_string(),
            };
            let kind = terms.kind.to_string();
            let endorsed = reviewers.len().to_string();
            vec![
                id.short(),
                names.of(&terms.to),
                price(terms.amount),
                kind,
                terms.evidence.short(),
                endorsed,
                status,
            ]
        },
    );

    out.table(
        &[
            "award",
            "to",
            "amount",
            "kind",
            "evidence",
            "reviewers",
            "status",
        ],
        &[2, 5],
        cells.collect(),
    );
    Ok(out)
}
