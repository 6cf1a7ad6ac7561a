//! Signs transactions locally and sees them through to final; the CLI and the testnet driver share it.

use std::time::Duration;

use mesh30k_core::order::{Order, SignedOrder};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, ChainId, SpanMs, TimeMs, TxId, Uftns};

use crate::accounts::AccountRow;
use crate::client::{ApiClient, ClientError};
use crate::clock::wall_ms;
use crate::transactions::{HexBody, TransactionRow};

/// How long a transaction stays valid after it was signed.
const VALIDITY_MS: u64 = 60_000;
/// The most that a node's clock is believed to be ahead of one's own: a node that lies makes a signature hold a day longer.
const BEHIND_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// The most a transaction may cost unless the caller says otherwise.
pub const FEE_LIMIT_DEFAULT: Uftns = Uftns::ftns(1);

/// What may go wrong between wanting a transaction and seeing it final.
#[derive(Debug, thiserror::Error)]
pub enum WalletError {
    /// The node could not be asked, or refused.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The node names its chain in a way this version cannot read.
    #[error("the node says its chain is `{0}`, which is no name of a chain")]
    Chain(String),
    /// Executed and rejected; the fee is spent.
    #[error("transaction {id} was rejected: {reason}")]
    Rejected { id: TxId, reason: String },
    /// Not final in time; it may still become so.
    #[error("transaction {id} is {status}, not final, after {}; ask again with `mesh30k ledger show {id}`", SpanMs(*.waited_ms))]
    NotFinal { id: TxId, status: String, waited_ms: u64 },
}

/// One account of one key at one node.
pub struct Wallet {
    client: ApiClient,
    key: SecretKey,
    context: ChainContext,
    account: AccountId,
    behind_ms: u64,
}

impl Wallet {
    /// A wallet of the account that belongs to `key`, at the chain the node of `client` is on.
    ///
    /// # Errors
    /// When the node can't be asked.
    pub fn open(client: ApiClient, key: SecretKey) -> Result<Self, WalletError> {
        let account = KeyPolicy::single(key.public()).account();
        Self::of_account(client, key, account)
    }

    /// As [`Self::open`], of an account that began with another key.
    ///
    /// # Errors
    /// When the node can't be asked, or names no chain.
    pub fn of_account(client: ApiClient, key: SecretKey, account: AccountId) -> Result<Self, WalletError> {
        let status = client.status()?;
        let chain = ChainId::new(&status.chain).map_err(|_| WalletError::Chain(status.chain.clone()))?;
        let context = ChainContext { chain, genesis: status.genesis };
        let behind_ms = status.clock.since_ms(TimeMs(wall_ms())).min(BEHIND_MS_MAX);
        Ok(Self { client, key, context, account, behind_ms })
    }

    /// Signs an operator's order, as the body of a request.
    #[must_use]
    pub fn order<T: Order>(&self, order: T) -> HexBody {
        HexBody { hex: hex::encode(encode(&SignedOrder::sign(order, self.now(), &self.context, &self.key))) }
    }

    /// So much the clock of this machine is behind that of the node, milliseconds.
    #[must_use]
    pub const fn behind_ms(&self) -> u64 {
        self.behind_ms
    }

    /// The time now: by the node's clock where that of this machine is behind, since what is signed is judged by clocks like the node's.
    #[must_use]
    pub fn now(&self) -> TimeMs {
        TimeMs(wall_ms()).plus_ms(self.behind_ms)
    }

    #[must_use]
    pub const fn account(&self) -> AccountId {
        self.account
    }

    #[must_use]
    pub const fn context(&self) -> &ChainContext {
        &self.context
    }

    /// The key that signs.
    #[must_use]
    pub const fn key(&self) -> &SecretKey {
        &self.key
    }

    /// The node asked.
    #[must_use]
    pub const fn client(&self) -> &ApiClient {
        &self.client
    }

    /// The account as the node sees it at its last final block.
    ///
    /// # Errors
    /// When the node can't be asked.
    pub fn row(&self) -> Result<AccountRow, WalletError> {
        Ok(self.client.account(&self.account)?)
    }

    /// Signs `op` with this nonce; sends nothing.
    #[must_use]
    pub fn sign(&self, nonce: u64, op: Operation) -> SignedTransaction {
        let valid_until = self.now().plus_ms(VALIDITY_MS);
        Transaction::new(&self.context, self.account, nonce, valid_until, FEE_LIMIT_DEFAULT, op).sign(&[&self.key])
    }

    /// Signs `op` with the account's next nonce, sends it and waits until it is final.
    ///
    /// # Errors
    /// When it is refused, rejected or not final within `timeout`.
    pub fn execute(&self, op: Operation, timeout: Duration) -> Result<TransactionRow, WalletError> {
        let signed = self.sign(self.row()?.next_nonce, op);
        self.submit(&signed)?;
        self.wait_final(signed.id(), timeout)
    }

    /// Sends a signed transaction; returns when the node has accepted it.
    ///
    /// # Errors
    /// When it is refused.
    pub fn submit(&self, signed: &SignedTransaction) -> Result<TransactionRow, WalletError> {
        let body = HexBody { hex: hex::encode(signed.to_bytes()) };
        Ok(self.client.post("/v1/transactions", &body)?)
    }

    /// Waits until a transaction is final.
    ///
    /// # Errors
    /// When it was rejected, or is not final within `timeout`.
    pub fn wait_final(&self, id: TxId, timeout: Duration) -> Result<TransactionRow, WalletError> {
        let waited_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let row: TransactionRow = self.client.get(&format!("/v1/transactions/{id}?wait_ms={waited_ms}"))?;
        match (row.status.as_str(), row.succeeded) {
            ("final", Some(true)) => Ok(row),
            ("final", _) => Err(WalletError::Rejected { id, reason: row.outcome.unwrap_or_default() }),
            (status, _) => Err(WalletError::NotFinal { id, status: status.to_owned(), waited_ms }),
        }
    }
}
