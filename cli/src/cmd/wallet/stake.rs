//! `mesh30k wallet stake`: bonds and unbonds stake, and submits evidence for slashing.

mod evidence;
mod prove;

use anyhow::Result;
use clap::{Args, Subcommand};
use mesh30k_api::routes;
use mesh30k_api::stakes::{AccountPage, Owner, StakeAnswer, StakeRow};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{Bond, Operation, Unbond};
use mesh30k_ledger::types::{AccountId, TimeMs, Uftns};
use mesh30k_terminal::{or_dash, utc};

use crate::render::Output;
use crate::session::{NODE_KEY, Session};
use crate::when::Span;

/// Maximum number of result pages to fetch.
const PAGES_MAX: usize = 20;

/// Manage stake and slashing.
#[derive(Subcommand)]
pub(crate) enum Stake {
    /// Show the bonded and unbonding stake of an account or a node.
    #[command(after_help = "Example: mesh30k wallet stake show node:2")]
    Show {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(value_name = "ACCOUNT", default_value = NODE_KEY)]
        owner: String,
    },
    /// List all accounts that have stake.
    #[command(after_help = "Example: mesh30k wallet stake list")]
    List,
    /// Bond stake for a role.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet stake add 20 --role host --key alice\n  \
        mesh30k wallet stake add 100 --role validator --key keys/account.key")]
    Add(StakeArgs),
    /// Unbond stake; it can still be slashed until the unbonding period ends.
    #[command(after_help = "Example: mesh30k wallet stake withdraw 5 --role host --key alice")]
    Withdraw(StakeArgs),
    /// List this node's evidence of validator misbehaviour and its status on the ledger.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet stake evidence\n  \
        mesh30k wallet stake evidence --hex")]
    Evidence {
        /// Also print the evidence in hexadecimal, so that others can verify it.
        #[arg(long)]
        hex: bool,
    },
    /// Submit proof that a validator double-signed; the validator is slashed and you get part of
    /// the penalty.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet stake prove halted.json --key alice\n  \
        mesh30k wallet stake prove votes.json --key alice")]
    Prove(prove::ProveArgs),
}

/// Arguments of `mesh30k wallet stake add` and `mesh30k wallet stake withdraw`.
#[derive(Args)]
pub(crate) struct StakeArgs {
    /// Amount in FTNS.
    amount: Uftns,
    /// Role to stake for. A host loses its stake for a false receipt, and a validator loses part of
    /// it for double signing (values: host, validator, reviewer).
    #[arg(long)]
    role: StakeRole,
    /// Key of the account that owns the funds; a node's key is in its data directory.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

impl Stake {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Show { owner } => show(session, &owner),
            Self::List => list(session),
            Self::Evidence { hex } => evidence::show(session, hex),
            Self::Add(args) => add(session, &args),
            Self::Withdraw(args) => withdraw(session, &args),
            Self::Prove(args) => prove::prove(session, &args),
        }
    }
}

fn add(session: &Session, args: &StakeArgs) -> Result<Output> {
    let StakeArgs {
        amount,
        role,
        ref key,
    } = *args;
    let Some(row) = session.submit(key, Operation::Bond(Bond { role, amount }))? else {
        return Ok(Output::empty());
    };

    let mut out = Output::new(&row);
    let account = session.sender(key)?.0;
    let session = session.clone();
    out.lazy_text(move |out| {
        let answer = fetch(&session, account)?;
        let bonded = answer
            .stake
            .record
            .bonded
            .get(&role)
            .copied()
            .unwrap_or_default();
        out.line(format!(
            "{amount} bonded, {bonded} as {role} in total: final in block {}",
            or_dash(row.height)
        ));
        Ok(())
    });
    Ok(out)
}

fn withdraw(session: &Session, args: &StakeArgs) -> Result<Output> {
    let StakeArgs {
        amount,
        role,
        ref key,
    } = *args;
    let Some(row) = session.submit(key, Operation::Unbond(Unbond { role, amount }))? else {
        return Ok(Output::empty());
    };

    let mut out = Output::new(&row);
    let account = session.sender(key)?.0;
    let session = session.clone();
    out.lazy_text(move |out| {
        let answer = fetch(&session, account)?;
        // The newest unbonding entry is the one that ends last.
        let until = answer
            .stake
            .record
            .unbonding
            .iter()
            .map(|part| part.until.planned)
            .max();

        out.line(format!(
            "{amount} unbonding: final in block {}",
            or_dash(row.height)
        ));
        match until {
            Some(until) => out.line(format!(
                "  slashable as {role} until {}",
                ahead(until, answer.time)
            )),
            None => out.line("  the funds are already available"),
        }
        Ok(())
    });
    Ok(out)
}

fn fetch(session: &Session, account: AccountId) -> Result<StakeAnswer> {
    Ok(session
        .client()?
        .call(routes::STAKE.at(&Owner::Account(account)))?)
}

/// Formats a future time together with the time remaining.
fn ahead(until: TimeMs, now: TimeMs) -> String {
    format!(
        "{}, in {}",
        utc(until),
        Span::of_ms(until.0.saturating_sub(now.0))
    )
}

fn show(session: &Session, owner: &str) -> Result<Output> {
    let answer = fetch(session, session.account(owner)?)?;
    let mut out = Output::new(&answer);
    let StakeRow {
        account,
        node,
        record,
    } = &answer.stake;
    let node = match node {
        Some(node) => format!(", node {node}"),
        None => String::new(),
    };

    out.line(format!(
        "account {account}{node}, {} available",
        answer.free_uftns
    ));
    if record.bonded.is_empty() && record.unbonding.is_empty() {
        out.line("  no stake");
    } else {
        let bonded = record
            .bonded
            .iter()
            .map(|(role, amount)| (*role, *amount, "bonded".to_owned()));
        let leaving = record.unbonding.iter();
        let leaving = leaving.map(|part| {
            (
                part.role,
                part.amount,
                format!("unbonding until {}", ahead(part.until.planned, answer.time)),
            )
        });

        let mut rows: Vec<(StakeRole, Uftns, String)> = bonded.chain(leaving).collect();
        rows.sort_by_key(|(role, ..)| *role);
        let cells = rows
            .into_iter()
            .map(|(role, amount, state)| vec![role.to_string(), amount.to_string(), state]);
        out.table(&["role", "amount", ""], &[1], cells.collect());
    }

    if !record.slashed.is_zero() {
        out.line(format!("  {} slashed so far", record.slashed));
    }
    out.line(format!(
        "The unbonding period is {}; stake can be slashed until it ends.",
        Span::of_ms(answer.unbonding_ms)
    ));
    Ok(out)
}

fn list(session: &Session) -> Result<Output> {
    let client = session.client()?;
    let mut rows: Vec<StakeRow> = Vec::new();
    let mut is_truncated = true;
    for _ in 0..PAGES_MAX {
        let from = rows.last().map_or(AccountId([0; 20]), |row| row.account);
        let page = client.call(routes::STAKES.query(&AccountPage { from: Some(from) }))?;

        // A page starts with the last account of the previous one.
        let more = page
            .into_iter()
            .filter(|row| rows.last().is_none_or(|last| last.account != row.account));
        let more: Vec<StakeRow> = more.collect();
        if more.is_empty() {
            is_truncated = false;
            break;
        }
        rows.extend(more);
    }

    let mut out = Output::new(&rows);
    let mut cells = Vec::new();
    for StakeRow {
        account,
        node,
        record,
    } in &rows
    {
        for role in [StakeRole::Validator, StakeRole::Host, StakeRole::Reviewer] {
            let at_stake = record.answering(role);
            let bonded = record.bonded.get(&role).copied().unwrap_or_default();
            if !at_stake.is_zero() {
                let leaving = Uftns(at_stake.0.saturating_sub(bonded.0));
                let amounts = [at_stake.to_string(), leaving.to_string()];
                cells.push(
                    [
                        vec![account.to_string(), or_dash(*node), role.to_string()],
                        amounts.to_vec(),
                    ]
                    .concat(),
                );
            }
        }
    }

    if cells.is_empty() {
        out.line("No account has stake.");
        return Ok(out);
    }
    out.table(
        &["account", "node", "role", "stake", "of which unbonding"],
        &[1, 3, 4],
        cells,
    );
    if is_truncated {
        out.line("The list is truncated; more accounts exist.");
    }
    Ok(out)
}
