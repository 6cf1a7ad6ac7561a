//! Wallet: signs transactions locally, submits them and waits for finality. Shared by the CLI and the testnet driver.

use std::time::Duration;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::transactions::{HexBody, TransactionRow};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, ChainId, SpanMs, TimeMs, TxId, Uftns};
use mesh30k_types::command::{OperatorCommand, SignedCommand};

use crate::clock::wall_ms;
use crate::{ApiClient, ClientError};

/// Validity period of a signed transaction.
const VALIDITY_MS: u64 = 60_000;
/// Maximum clock skew correction. It limits how far a node with a false clock can extend a signature's validity.
const BEHIND_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// Default fee limit of a transaction.
pub const FEE_LIMIT_DEFAULT: Uftns = Uftns::ftns(1);

/// Error returned while submitting a transaction or waiting for its finality.
#[derive(Debug, thiserror::Error)]
pub enum WalletError {
    /// A request to the node failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The node reported an invalid chain id.
    #[error("the node reported an invalid chain id `{0}`")]
    Chain(String),
    /// The ledger rejected the transaction. The fee was charged.
    #[error("transaction {id} was rejected: {reason}")]
    Rejected { id: TxId, reason: String },
    /// The transaction was not final before the timeout. It may still become final.
    #[error("transaction {id} is {status}, not final, after {}; check again with `mesh30k ledger show {id}`", SpanMs(*.waited_ms))]
    NotFinal { id: TxId, status: String, waited_ms: u64 },
}

/// A signing key, its account and a client for one node.
pub struct Wallet {
    client: ApiClient,
    key: SecretKey,
    context: ChainContext,
    account: AccountId,
    behind_ms: u64,
}

impl Wallet {
    /// Opens a wallet for the account derived from `key`. Fetches the chain's identity from the node.
    ///
    /// # Errors
    /// Fails if the request to the node fails.
    pub fn open(client: ApiClient, key: SecretKey) -> Result<Self, WalletError> {
        let account = KeyPolicy::single(key.public()).account();
        Self::of_account(client, key, account)
    }

    /// Like [`Self::open`], but takes the account explicitly. Use this after a key rotation, when the address no longer
    /// derives from `key`.
    ///
    /// # Errors
    /// Fails if the request fails or the node reports an invalid chain id.
    pub fn of_account(client: ApiClient, key: SecretKey, account: AccountId) -> Result<Self, WalletError> {
        let status = client.status()?;
        let chain = ChainId::new(&status.chain).map_err(|_| WalletError::Chain(status.chain.clone()))?;
        let context = ChainContext { chain, genesis: status.genesis };
        let behind_ms = status.clock.since_ms(TimeMs(wall_ms())).min(BEHIND_MS_MAX);
        Ok(Self { client, key, context, account, behind_ms })
    }

    /// Signs an operator command and returns it as a request body.
    #[must_use]
    pub fn order<T: OperatorCommand>(&self, order: T) -> HexBody {
        HexBody { hex: hex::encode(encode(&SignedCommand::sign(order, self.now(), &self.context, &self.key))) }
    }

    /// Returns how far the local clock is behind the node's clock, in milliseconds.
    #[must_use]
    pub const fn behind_ms(&self) -> u64 {
        self.behind_ms
    }

    /// Returns the current time, corrected if the local clock is behind the node's. This matters because nodes check
    /// expiry against their own clocks.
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

    /// Returns the signing key.
    #[must_use]
    pub const fn key(&self) -> &SecretKey {
        &self.key
    }

    /// Returns the API client.
    #[must_use]
    pub const fn client(&self) -> &ApiClient {
        &self.client
    }

    /// Returns the account's state at the node's last final block.
    ///
    /// # Errors
    /// Fails if the request to the node fails.
    pub fn row(&self) -> Result<AccountRow, WalletError> {
        Ok(self.client.account(&self.account)?)
    }

    /// Signs `op` with the given nonce without submitting it.
    #[must_use]
    pub fn sign(&self, nonce: u64, op: Operation) -> SignedTransaction {
        let valid_until = self.now().plus_ms(VALIDITY_MS);
        Transaction::new(&self.context, self.account, nonce, valid_until, FEE_LIMIT_DEFAULT, op).sign(&[&self.key])
    }

    /// Signs `op` with the account's next nonce, submits it and waits until it is final.
    ///
    /// # Errors
    /// Fails if the node refuses the transaction, the ledger rejects it, or it is not final within `timeout`.
    pub fn execute(&self, op: Operation, timeout: Duration) -> Result<TransactionRow, WalletError> {
        let signed = self.sign(self.row()?.next_nonce, op);
        self.submit(&signed)?;
        self.wait_final(signed.id(), timeout)
    }

    /// Submits a signed transaction and returns once the node has accepted it.
    ///
    /// # Errors
    /// Fails if the node refuses the transaction.
    pub fn submit(&self, signed: &SignedTransaction) -> Result<TransactionRow, WalletError> {
        let body = HexBody { hex: hex::encode(signed.to_bytes()) };
        Ok(self.client.post("/v1/transactions", &body)?)
    }

    /// Waits until a transaction is final.
    ///
    /// # Errors
    /// Fails if the ledger rejected the transaction or it is not final within `timeout`.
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
