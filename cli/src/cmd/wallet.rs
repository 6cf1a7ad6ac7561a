//! `mesh30k wallet`: balances, payments, keys, stake, receipts and proofs.

mod batch;
mod faucet;
mod history;
mod key;
mod proof;
mod rewards;
mod show;
mod stake;
mod tx;

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use mesh30k_api::accounts::{AccountFunds, AccountRow};
use mesh30k_api::explorer::Page;
use mesh30k_api::routes;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_client::ClientError;
use mesh30k_client::transaction_file::describe;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::state_fee::ACCOUNT_BYTES;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, Height, TxId, Uftns};
use mesh30k_terminal::or_dash;
use serde::Serialize;

use crate::exit::UsageError;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Check your balance, pay, get free FTNS, and manage keys and stake.
#[derive(Subcommand)]
pub(crate) enum Wallet {
    /// Show an account's balance, and what is locked, owed or pending.
    #[command(after_help = "Examples:\n  mesh30k wallet balance\n  mesh30k wallet balance alice")]
    Balance {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// Show an account's dividends.
    #[command(after_help = "Example: mesh30k wallet rewards alice")]
    Rewards {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// Pay one account or a batch of accounts, and wait until the transaction is final.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet send 12.5 bob --memo lunch\n  \
        mesh30k wallet send --batch wages.csv --key alice --dry-run\n  \
        mesh30k wallet send 12.5 bob --idempotency-key invoice-17")]
    Send(SendArgs),
    /// List an account's transactions and every movement of its money, newest first.
    #[command(after_help = "Example: mesh30k wallet history alice --limit 5")]
    History {
        /// An address (ftns1...), node:N, a key name or a member name.
        #[arg(default_value = NODE_KEY)]
        account: String,
        /// Number of rows. The last transaction is listed completely.
        #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
        limit: usize,
    },
    /// Show a transaction's status, and who paid whom.
    #[command(after_help = "Example: mesh30k wallet show \
                            5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e")]
    Show {
        /// Transaction ID.
        id: TxId,
    },
    /// Print the receipt of a final transaction, which can be verified offline.
    #[command(after_help = "Example: mesh30k wallet receipt \
        5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e5f0c9a1e > receipt.json")]
    Receipt {
        /// Transaction ID.
        id: TxId,
    },
    /// Get free FTNS for your first tasks, once a day.
    Faucet(faucet::Faucet),
    /// Create, back up, rotate and remove signing keys.
    #[command(subcommand)]
    Key(key::Key),
    /// Manage stake and slashing.
    #[command(subcommand)]
    Stake(stake::Stake),
    /// Show, sign and submit transaction files (offline and multisig).
    #[command(subcommand)]
    Tx(tx::Tx),
    /// Fetch a proof of an account's balance, or of its non-existence, at the latest final block.
    #[command(after_help = "Example: mesh30k wallet prove alice --out proof.json")]
    Prove(proof::ProofRequest),
    /// Verify a receipt or state proof offline, trusting only the genesis file.
    #[command(after_help = "Example: mesh30k wallet verify proof.json --genesis genesis.json")]
    Verify {
        /// Output of `wallet receipt` or `wallet prove`.
        file: PathBuf,
        /// Genesis file of the chain.
        #[arg(long)]
        genesis: PathBuf,
    },
}

#[derive(Args)]
pub(crate) struct SendArgs {
    /// Amount in FTNS.
    #[arg(required_unless_present = "batch")]
    amount: Option<Uftns>,
    /// Recipient: an address (ftns1...), node:N, a key name or a member name.
    #[arg(required_unless_present = "batch")]
    to: Option<String>,
    /// Send up to 1,000 payments from this file in one atomic transaction: a spreadsheet export of
    /// `ACCOUNT,AMOUNT` rows, or JSON lines such as {"to":"ACCOUNT","amount":"12.5"}.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["amount", "to", "memo"])]
    batch: Option<PathBuf>,
    /// Key that signs and pays.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
    /// Memo of at most 128 bytes.
    #[arg(long, default_value = "")]
    memo: String,
}

impl Wallet {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Balance { account } => balance(session, &account),
            Self::Rewards { account } => rewards::show(session, &account),
            Self::Send(args) => args.run(session),
            Self::History { account, limit } => history::show(session, &account, limit),
            Self::Show { id } => show::show(session, id),
            Self::Receipt { id } => {
                let receipt = session.client()?.receipt(&id)?;
                Ok(Output::json_document(&serde_json::to_string(&receipt)?))
            }
            Self::Faucet(command) => command.run(session),
            Self::Key(command) => command.run(session),
            Self::Stake(command) => command.run(session),
            Self::Tx(command) => command.run(session),
            Self::Prove(request) => request.run(session),
            Self::Verify { file, genesis } => proof::verify(&file, &genesis),
        }
    }
}

impl SendArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let Self {
            amount,
            to,
            batch,
            key,
            memo,
        } = self;
        if let Some(file) = batch {
            return batch::pay(session, &file, &key);
        }
        let Some((amount, to)) = amount.zip(to) else {
            bail!(UsageError(
                "give an amount and a recipient, or --batch".into()
            ));
        };
        send(
            session,
            &key,
            Transfer {
                to: session.account(&to)?,
                amount,
                memo,
            },
        )
    }
}

/// The result of `wallet balance`.
#[derive(Serialize)]
struct Balance<'a> {
    #[serde(flatten)]
    row: &'a AccountRow,
    #[serde(flatten)]
    funds: Option<AccountFunds>,
    /// The transactions that this user has sent, and that may still take effect.
    pending: Vec<TxId>,
}

fn balance(session: &Session, account: &str) -> Result<Output> {
    let account = session.account(account)?;
    let client = session.client()?;
    let row = match client.account(&account) {
        // A newcomer without a node has no faucet to be sent to. The absence is proved.
        Err(ClientError::Refused(problem)) if problem.status == 404 && client.is_gateway() => {
            unused_account(account, client.head()?.height)
        }
        row => row?,
    };
    // Finding the locked funds takes a search, which no gateway can prove.
    let funds = match client.is_gateway() {
        true => None,
        false => Some(client.call(routes::ACCOUNT_FUNDS.at(&account))?),
    };
    let pending = session.pending(account)?;

    let mut out = Output::new(&Balance {
        row: &row,
        funds,
        pending: pending.iter().map(Transaction::id).collect(),
    });
    out.line(format!(
        "{}  {}  (final, block {})",
        row.account, row.balance_uftns, row.height
    ));

    let tabs = funds.and_then(|funds| funds.tabs).unwrap_or_default();
    let funds = funds.map(|funds| funds.on_ledger).unwrap_or_default();
    for (amount, what) in [
        (row.staked_uftns, "staked"),
        (funds.escrows_uftns, "locked in escrows"),
        (funds.deposits_uftns, "locked as deposits of proposals"),
        (
            funds.instalments_uftns,
            "of grants, to be paid in instalments",
        ),
        (
            funds.awards_uftns,
            "of awards, to be paid after their timelock",
        ),
        (
            funds.dividends_uftns,
            "of dividends, to be paid with its next transaction",
        ),
        (row.grant_uftns, "of a starter grant, for fees only"),
        (tabs.receivable_uftns, "that requesters owe it as a host"),
    ] {
        if !amount.is_zero() {
            out.line(format!("and {amount} {what}"));
        }
    }
    for (amount, what) in [
        (tabs.tasks_uftns, "the results of tasks"),
        (tabs.models_uftns, "model calls"),
    ] {
        if !amount.is_zero() {
            out.line(format!("owes hosts {amount} for {what}"));
        }
    }
    for tx in &pending {
        let summary = describe(&tx.op).into_iter().next().unwrap_or_default();
        out.line(format!("pending as {}: {summary}", tx.id()));
    }

    if funds.is_partial {
        out.note("The ledger has too many open payments to search, so more may be locked or owed.");
    }
    session.link(&mut out, Page::Account(account));
    Ok(out)
}

const fn unused_account(account: AccountId, height: Height) -> AccountRow {
    AccountRow {
        account,
        balance_uftns: Uftns::ZERO,
        grant_uftns: Uftns::ZERO,
        staked_uftns: Uftns::ZERO,
        next_nonce: 0,
        pending_nonce: 0,
        height,
    }
}

fn send(session: &Session, key: &str, transfer: Transfer) -> Result<Output> {
    let Transfer { to, amount, .. } = transfer;
    let Some(row) = session.submit(key, Operation::Transfer(transfer))? else {
        return Ok(Output::empty());
    };
    let mut out = Output::new(&row);
    let to = session.names().of(&to);
    out.line(format!(
        "sent {amount} to {to}: final in block {}, id {}",
        or_dash(row.height),
        row.id
    ));
    explain_fee(session, &row, &mut out);
    session.link(&mut out, Page::Transaction(row.id));
    Ok(out)
}

/// Adds a hint with the price of a new account, if a payment's fee is high enough to include it.
fn explain_fee(session: &Session, row: &TransactionRow, out: &mut Output) {
    let price = Uftns(ACCOUNT_BYTES);
    let Some(fee) = row.fee_uftns.filter(|fee| *fee > price) else {
        return;
    };
    // The payment is final, so a failure to explain it must not fail the command.
    let Ok(parameters) = session.client().and_then(|client| Ok(client.parameters()?)) else {
        return;
    };
    if parameters
        .iter()
        .any(|row| row.name == Parameter::StateGrowthPerDay.name() && row.value > 0)
    {
        out.hint(format!(
            "The fee was {fee}. Each recipient that had no account costs a state fee of at least \
             {price}."
        ));
    }
}
