//! `mesh30k contribution`: contribution rewards and account reputation.

use mesh30k_api::accounts::OwnedContentRow;
use mesh30k_api::contributions::{ContributionRow, ContributionsAnswer, EmissionRow};
use mesh30k_ledger::features::auction::CONFIDENCE_MAX_PPM;
use mesh30k_ledger::features::emission::{Contribution as Kind, ContributionRecord, EarningsRecord};
use mesh30k_ledger::features::reputation::REPUTATION_START;
use mesh30k_ledger::operation::{AttestContribution, ClaimContribution, Operation};
use mesh30k_ledger::query::{AutomaticRewards, ValidatorReward};
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_terminal::bar;

use crate::output::{from_now, hash_of, json, line, or_dash, percent, table};
use crate::session::{NODE_KEY, Names, Session};
use crate::units::utc;
use anyhow::Result;
use clap::Subcommand;

/// Width of a full bar, in characters.
const BAR_WIDTH: usize = 20;

/// Claim contribution rewards and show account reputation.
#[derive(Subcommand)]
pub(crate) enum Contribution {
    /// Claim a reward for a contribution; it is paid after reviewers attest it.
    #[command(
        after_help = "Examples:\n  mesh30k contribution claim research paper.pdf 25 --key alice\n  mesh30k contribution claim \
                            data 5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e 25 --key alice"
    )]
    Claim {
        /// One of data, model, research, teaching, governance, safety or relaying. Hosting and validating are rewarded
        /// automatically.
        kind: Kind,
        /// Evidence: a hash, or a file to hash. The ledger accepts each piece of evidence only once. If the hash
        /// identifies content that you own, you earn a bonus based on its impact score.
        evidence: String,
        /// Requested reward, in FTNS.
        amount: Uftns,
        /// Key of the contributor.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Attest a contribution and its amount (reviewers only); the last required attestation pays it.
    #[command(after_help = "Example: mesh30k contribution attest \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e --key keys/account.key")]
    Attest {
        /// Evidence of the claim: its hash, or the file.
        evidence: String,
        /// Key of a reviewer.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Show a contribution.
    #[command(after_help = "Example: mesh30k contribution show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Evidence of the claim: its hash, or the file.
        evidence: String,
    },
    /// List contributions and today's remaining budget for each kind.
    #[command(after_help = "Examples:\n  mesh30k contribution list\n  mesh30k contribution list --account alice")]
    List {
        /// Show only contributions of this account (an address, node:N, a key name or a member name).
        #[arg(long = "account", value_name = "ACCOUNT")]
        of: Option<String>,
    },
    /// Show an account's reputation, automatic rewards, roles, content and contributions.
    #[command(after_help = "Example: mesh30k contribution reputation alice")]
    Reputation {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
}

impl Contribution {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Claim { kind, evidence, amount, key } => {
                let evidence = hash_of(&evidence)?;
                let op = ClaimContribution { kind, evidence, amount };
                let said = format!("contribution of {kind} claimed with {evidence}");
                session.done(&key, Operation::ClaimContribution(op), &said)
            }
            Self::Attest { evidence, key } => {
                let op = AttestContribution { evidence: hash_of(&evidence)? };
                session.execute_and_print(&key, Operation::AttestContribution(op))
            }
            Self::Show { evidence } => show(session, &evidence),
            Self::List { of } => list(session, of.as_deref()),
            Self::Reputation { account } => reputation(session, &account),
        }
    }
}

fn show(session: &Session, evidence: &str) -> Result<()> {
    let evidence = hash_of(evidence)?;
    let row = session.client()?.contribution(&evidence)?;
    if session.wants_json() {
        return json(&row);
    }
    let (record, names) = (&row.record, session.names());
    line(format!("contribution {evidence}"));
    line(format!("  {} by {}, {} requested", record.kind, names.of(&record.account), record.amount));
    match record.paid_at {
        Some(at) => line(format!("  paid {} at {}", record.paid, utc(at))),
        None => line("  not paid yet"),
    }
    if !record.attested_by.is_empty() {
        line(format!("  attested by {}", names.of_all(&record.attested_by)));
    }
    Ok(())
}

fn list(session: &Session, of: Option<&str>) -> Result<()> {
    let of = of.map(|text| session.account(text)).transpose()?;
    let query = of.map_or_else(String::new, |account| format!("?account={account}"));
    let answer: ContributionsAnswer = session.client()?.get(&format!("/v1/contributions{query}"))?;
    if session.wants_json() {
        return json(&answer);
    }
    if answer.contributions.is_empty() {
        line("No contributions have been claimed.");
    } else {
        contribution_table(&answer.contributions, answer.needed, answer.time, &session.names());
    }
    if answer.is_truncated {
        line("The list is truncated; more contributions exist.");
    }
    line("Today's budget by kind (UTC day of block time):");
    let most = answer.shares.iter().map(|row| row.share.0).max().unwrap_or(0);
    let cells = answer.shares.iter().map(|EmissionRow { kind, share, paid }| {
        if kind.is_automatic() {
            let by_itself = "paid automatically".to_owned();
            return vec![kind.to_string(), share.to_string(), String::new(), String::new(), by_itself];
        }
        let left = Uftns(share.0.saturating_sub(paid.0));
        let cells = [kind.to_string(), share.to_string(), paid.to_string(), left.to_string()];
        cells.into_iter().chain([bar(left.0, most, BAR_WIDTH)]).collect()
    });
    table(&["kind", "share", "paid", "left", ""], &[1, 2, 3], cells.collect());
    Ok(())
}

fn contribution_table(rows: &[ContributionRow], needed: u64, now: TimeMs, names: &Names) {
    let cells = rows.iter().map(|ContributionRow { evidence, record }| {
        vec![
            evidence.to_string(),
            record.kind.to_string(),
            record.amount.to_string(),
            payment_status(record, needed, now),
            names.of(&record.account),
        ]
    });
    table(&["evidence", "kind", "requested", "paid", "by"], &[2], cells.collect());
}

fn payment_status(record: &ContributionRecord, needed: u64, now: TimeMs) -> String {
    match record.paid_at {
        Some(at) => format!("{}, {}", record.paid, from_now(now, at)),
        None => format!("not yet, {} of {needed} attestations", record.attested_by.len()),
    }
}

fn reputation(session: &Session, account: &str) -> Result<()> {
    let account = session.account(account)?;
    let answer = session.client()?.account_reputation(&account)?;
    if session.wants_json() {
        return json(&answer);
    }
    let names = session.names();
    let name = names.of(&account);
    line(if name == account.to_string() { name } else { format!("{name} {account}") });
    line(format!(
        "  reputation {:>4} of 1000 │{:<BAR_WIDTH$}│",
        answer.reputation,
        bar(answer.reputation.into(), 1_000, BAR_WIDTH)
    ));
    match answer.changed {
        Some(last) => {
            line(format!(
                "    was {} {}, because of {}",
                last.score,
                from_now(answer.time, last.updated_at),
                last.because
            ));
        }
        None => line(format!("    never changed; all accounts start at {REPUTATION_START}")),
    }
    line(format!(
        "  confidence {:>8}     │{:<BAR_WIDTH$}│",
        percent(answer.confidence_ppm),
        bar(answer.confidence_ppm.into(), CONFIDENCE_MAX_PPM.into(), BAR_WIDTH)
    ));
    match answer.calibrated {
        Some(last) => {
            let when = from_now(answer.time, last.updated_at);
            line(format!(
                "    {} predictions checked against receipts, most recently {when} in order {}",
                last.predictions, last.because
            ));
        }
        None => line("    no predictions checked against receipts yet; all accounts start at the midpoint"),
    }
    print_rewards(&answer.pay, answer.time);
    for role in &answer.roles {
        let until = role.term.until.map(|until| format!(" until {}", utc(until))).unwrap_or_default();
        line(format!("  {}{until}", role.role));
    }
    if !answer.contents.is_empty() {
        content_table(&answer.contents);
    }
    if !answer.contributions.is_empty() {
        let needed =
            session.client()?.get::<ContributionsAnswer>(&format!("/v1/contributions?account={account}"))?.needed;
        contribution_table(&answer.contributions, needed, answer.time, &names);
    }
    if answer.is_truncated {
        line("The output is truncated.");
    }
    Ok(())
}

/// Prints an account's paid and pending automatic rewards.
fn print_rewards(pay: &AutomaticRewards, now: TimeMs) {
    match pay.paid {
        Some(EarningsRecord { validating, hosting, paid_at }) => {
            let last = from_now(now, paid_at);
            line(format!("  automatic rewards: {validating} for validating, {hosting} for hosting, last paid {last}"));
        }
        None => line("  automatic rewards: none paid yet"),
    }
    if let Some(until) = pay.locked_until {
        line(format!("    no rewards for any time before {} because of a proven offence", utc(until)));
    }
    match pay.seat {
        Some(ValidatorReward { since, amount }) => {
            line(format!(
                "    {amount} for its validator seat since {}, paid in the first block of the next UTC day",
                utc(since)
            ));
        }
        None => line("    holds no validator seat"),
    }
    for work in &pay.work {
        let day = if work.is_over { "on a past day" } else { "today (provisional)" };
        line(format!("    {} for work done {day}, paid when the account is next updated after that day", work.amount));
        if let Some(of) = work.of {
            let (own, all, pool) = (work.weight, of.weight, of.hosting_pool());
            line(format!("      its weight is {own} of {all}, in a hosting pool of {pool}"));
        }
    }
    if pay.work.is_empty() {
        line(
            "    no pending hosting reward; a task part counts towards it only if another account paid a premium \
             on that part",
        );
    }
}

fn content_table(rows: &[OwnedContentRow]) {
    let cells = rows.iter().map(|row| {
        let stars = row.record.stars.saturating_mul(10).checked_div(row.record.ratings);
        vec![
            row.content.to_string(),
            percent(row.share_ppm),
            row.impact.to_string(),
            percent(row.bonus_ppm),
            of_kind(row.impact_by_kind.uses, row.record.uses),
            of_kind(row.impact_by_kind.downloads, row.record.downloads),
            of_kind(row.impact_by_kind.citations, row.record.cited),
            or_dash(stars.map(|tenths| format!("{}.{}", tenths / 10, tenths % 10))),
        ]
    });
    let headings = ["content", "own share", "impact", "bonus", "of uses", "of downloads", "of citations", "stars"];
    table(&headings, &[1, 2, 3, 4, 5, 6, 7], cells.collect());
}

/// Formats the impact score and the count of one activity (uses, downloads or citations) as `impact (count)`.
fn of_kind(impact: u64, times: u64) -> String {
    format!("{impact} ({times})")
}
