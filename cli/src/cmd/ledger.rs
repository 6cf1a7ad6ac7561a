//! `mesh30k ledger`: balances, payments, receipts, proofs, and ledger export and import.

mod anchor;
mod evidence;
mod pay;
mod rewards;
mod schedule;

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Subcommand;
use mesh30k_api::transactions::{HistoryRow, PaymentRow, TransactionRow};
use mesh30k_chain::archive::{self, Archived, History};
use mesh30k_files::Access;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::types::{AccountId, SpanMs, TxId, Uftns};

use crate::cmd::node::recover::NodeArgs;
use crate::cmd::prove::{ProveArgs, verify};
use crate::files::create_with;
use crate::output::{json, line, note, or_dash, table};
use crate::session::{NODE_KEY, Names, Session};

/// Check balances, send payments and verify receipts.
#[derive(Subcommand)]
pub(crate) enum Ledger {
    /// Show an account's balance.
    #[command(after_help = "Example: mesh30k ledger balance alice")]
    Balance {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// Show an account's dividends, validator rewards and hub pay.
    #[command(after_help = "Example: mesh30k ledger rewards alice")]
    Rewards {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// Send or schedule a payment, and wait until the transaction is final.
    #[command(after_help = "Examples:\n  mesh30k ledger send 12.5 bob --memo lunch\n  mesh30k ledger send 12.5 \
                            bob --key alice --at 2026-12-01T08:00Z\n  mesh30k ledger send 100 bob --key alice --at +1h \
                            --every 4w --times 12 --memo rent")]
    Send {
        /// Amount in FTNS.
        amount: Uftns,
        /// Recipient: an address (ftns1...), node:N, a key name or a member name.
        to: String,
        /// Key that signs and pays.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
        /// Memo of at most 128 bytes.
        #[arg(long, default_value = "")]
        memo: String,
        #[command(flatten)]
        timing: schedule::Timing,
    },
    /// Send up to 1,000 payments from a file in one atomic transaction.
    #[command(
        after_help = "Examples:\n  mesh30k ledger pay wages.csv --key alice --dry-run\n  mesh30k ledger pay wages.csv --key alice"
    )]
    Pay(pay::PayArgs),
    /// List or cancel scheduled payments.
    #[command(subcommand)]
    Schedule(schedule::Schedule),
    /// Timestamp a file by recording its hash on the ledger, or check such a timestamp.
    #[command(
        after_help = "Examples:\n  mesh30k ledger timestamp report.pdf --key alice\n  mesh30k ledger timestamp --check report.pdf\n  \
                      mesh30k ledger timestamp --check report.pdf --genesis genesis.json"
    )]
    Timestamp(anchor::TimestampArgs),
    /// List an account's recent transactions.
    #[command(after_help = "Example: mesh30k ledger history alice --limit 5")]
    History {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
        /// Maximum number of rows.
        #[arg(long, default_value_t = 20)]
        limit: usize,
    },
    /// Show a transaction's status.
    #[command(after_help = "Example: mesh30k ledger show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Transaction ID.
        id: TxId,
    },
    /// Print the receipt of a final transaction, which can be verified offline.
    #[command(after_help = "Example: mesh30k ledger receipt \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e > receipt.json")]
    Receipt {
        /// Transaction ID.
        id: TxId,
    },
    /// Fetch a proof of an account's balance, or of its non-existence, at the latest final block.
    #[command(after_help = "Example: mesh30k ledger prove alice --out proof.json")]
    Prove(ProveArgs),
    /// Verify a receipt or state proof offline, trusting only the genesis file.
    #[command(after_help = "Example: mesh30k ledger verify proof.json --genesis genesis.json")]
    Verify {
        /// Output of `ledger receipt` or `ledger prove`.
        file: PathBuf,
        /// Genesis file of the chain.
        #[arg(long)]
        genesis: PathBuf,
    },
    /// List this node's evidence of validator misbehaviour and its status on the ledger.
    #[command(after_help = "Examples:\n  mesh30k ledger evidence\n  mesh30k ledger evidence --hex")]
    Evidence {
        /// Also print the evidence in hexadecimal, so that others can verify it.
        #[arg(long)]
        hex: bool,
    },
    /// Export a stopped node's blocks and state to a file, with proof of finality.
    #[command(
        after_help = "Examples:\n  mesh30k ledger export ledger.jsonl --config node.toml\n  mesh30k ledger export state.jsonl \
                      --state-only --config node.toml"
    )]
    Export {
        /// Output file, which must not exist yet.
        file: PathBuf,
        /// Omit the blocks. A node initialised from such a file cannot serve receipts for earlier transactions.
        #[arg(long)]
        state_only: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Initialise a new node from an exported ledger instead of syncing every block.
    #[command(after_help = "Example: mesh30k ledger import ledger.jsonl --config node.toml")]
    Import {
        /// File written by `ledger export`. You need not trust its source, because the file is verified against this
        /// node's genesis.
        file: PathBuf,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Export all transfers of a stopped node as a double-entry journal for hledger.
    ///
    /// Every block is re-executed and compared with its certified result.
    #[command(after_help = "Example: mesh30k ledger journal ledger.journal --config node.toml")]
    Journal {
        /// Output file, which must not exist yet.
        file: PathBuf,
        #[command(flatten)]
        node: NodeArgs,
    },
}

impl Ledger {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Balance { account } => balance(session, &account),
            Self::Rewards { account } => rewards::show(session, &account),
            Self::Send { amount, to, key, memo, timing } => {
                let order = schedule::PaymentSpec { from: &key, to: session.account(&to)?, amount, memo };
                match timing.at() {
                    Some(at) => schedule::set(session, order, at, &timing),
                    None => send(session, order),
                }
            }
            Self::Pay(args) => pay::pay(session, &args),
            Self::Schedule(command) => command.run(session),
            Self::Timestamp(args) => anchor::anchor(session, &args),
            Self::History { account, limit } => history(session, &account, limit),
            Self::Show { id } => show(session, id),
            Self::Receipt { id } => json(&session.client()?.receipt(&id)?),
            Self::Prove(args) => args.run(session),
            Self::Verify { file, genesis } => verify(session, &file, &genesis),
            Self::Evidence { hex } => evidence::show(session, hex),
            Self::Export { file, state_only, node } => {
                let history = if state_only { History::StateOnly } else { History::Kept };
                write_new(&file, |out| Ok(archive::export(&node.read()?, history, out).map(held)?))
            }
            Self::Journal { file, node } => write_new(&file, |out| {
                let height = archive::journal(&node.read()?, out)?;
                Ok(format!("transfers up to block {height}"))
            }),
            Self::Import { file, node } => {
                let lines = File::open(&file).with_context(|| format!("cannot read {}", file.display()))?;
                let height = archive::import(&node.read()?, BufReader::new(lines))?;
                line(format!("imported the ledger up to block {height}; start the node to continue from there"));
                Ok(())
            }
        }
    }
}

fn held(archived: Archived) -> String {
    let Archived { first, last } = archived;
    match first {
        Some(first) if first == last => format!("block {last} and the state after it"),
        Some(first) => format!("blocks {first} to {last} and the state after them"),
        None => format!("the state after block {last}, without blocks,"),
    }
}

/// Writes a new output file with `fill`, and prints the summary that `fill` returns.
fn write_new(path: &Path, fill: impl FnOnce(&mut BufWriter<&File>) -> Result<String>) -> Result<()> {
    let what = create_with(path, Access::Shared, fill)?;
    line(format!("{what} written to {}", path.display()));
    Ok(())
}

fn balance(session: &Session, account: &str) -> Result<()> {
    let account = session.account(account)?;
    let row = session.client()?.account(&account)?;
    if session.wants_json() {
        return json(&row);
    }
    line(format!("{}  {}  (final, block {})", row.account, row.balance_uftns, row.height));
    if !row.grant_uftns.is_zero() {
        line(format!("and a starter grant of {}, for fees only", row.grant_uftns));
    }
    Ok(())
}

fn send(session: &Session, order: schedule::PaymentSpec<'_>) -> Result<()> {
    let schedule::PaymentSpec { from, to, amount, memo } = order;
    let Some(row) = session.submit(from, Operation::Transfer(Transfer { to, amount, memo }))? else { return Ok(()) };
    if session.wants_json() {
        return json(&row);
    }
    let to = session.names().of(&to);
    line(format!("sent {amount} to {to}: final in block {}, id {}", or_dash(row.height), row.id));
    Ok(())
}

fn history(session: &Session, account: &str, limit: usize) -> Result<()> {
    let account = session.account(account)?;
    let client = session.client()?;
    let rows: Vec<HistoryRow> = client.get(&format!("/v1/accounts/{account}/history?limit={limit}"))?;
    let status = client.status()?;
    if let Some(retention_ms) = status.retention_ms
        && status.final_time.since_ms(client.genesis()?.time) > retention_ms
    {
        note(format_args!(
            "This node has pruned blocks older than {}, so older transactions may be missing. To list them, query a \
             validator or an archive node with --api.",
            SpanMs(retention_ms)
        ));
    }
    if session.wants_json() {
        return json(&rows);
    }
    let names = session.names();
    let cells = rows.into_iter().map(|row| {
        let what = describe_transaction(&row, &account, &names);
        let HistoryRow { transaction: TransactionRow { id, height, fee_uftns, .. }, payment, .. } = row;
        vec![
            or_dash(height),
            what,
            payment.map(|payment| payment.memo).unwrap_or_default(),
            or_dash(fee_uftns),
            id.to_string(),
        ]
    });
    table(&["block", "what", "memo", "fee", "transaction"], &[0, 3], cells.collect());
    Ok(())
}

/// Describes a transaction from the point of view of `account`.
fn describe_transaction(row: &HistoryRow, account: &AccountId, names: &Names) -> String {
    match &row.payment {
        Some(PaymentRow { to, amount_uftns, .. }) if row.transaction.succeeded == Some(true) => {
            if row.account == *account {
                format!("paid {amount_uftns} to {}", to.map_or_else(|| "several".to_owned(), |to| names.of(&to)))
            } else {
                format!("received {amount_uftns} from {}", names.of(&row.account))
            }
        }
        _ => row.transaction.outcome.clone().unwrap_or_default(),
    }
}

fn show(session: &Session, id: TxId) -> Result<()> {
    let row = session.client()?.transaction(&id)?;
    if session.wants_json() {
        return json(&row);
    }
    line(format!("{}: {} in block {}, {}", row.id, row.status, or_dash(row.height), row.outcome.unwrap_or_default()));
    Ok(())
}
