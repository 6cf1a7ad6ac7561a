//! Wallet: signs transactions locally, submits them and waits for finality. Shared by the CLI and the testnet driver.

use std::time::Duration;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::transactions::{HexBody, TransactionRow};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::{Mandate, MandateTerms};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, ChainId, Hash, Height, SpanMs, TimeMs, TxId, Uftns};
use mesh30k_types::command::{OperatorCommand, SignedCommand};

use crate::clock::wall_ms;
use crate::{ApiClient, ClientError};

/// Validity period of a signed transaction.
const VALIDITY_MS: u64 = 60_000;
/// Ranges of the random values that [`Wallet::execute`] adds to the expiry time and subtracts from the fee limit. Two
/// otherwise identical transactions get the same id with a probability of 1 in 2^30.
const SALT_MS: u64 = 1 << 14;
const SALT_UFTNS: u64 = 1 << 16;
/// Interval at which [`Wallet::execute`] checks whether another transaction has used its nonce. Finality ends the wait
/// at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const MANDATE_VALIDITY_MS: u64 = 7 * 24 * 3_600 * 1_000;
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
    /// The operating system's random number generator failed.
    #[error("cannot generate a random number: {0}")]
    Randomness(String),
    /// The ledger rejected the transaction. The fee was charged.
    #[error("{reason} (transaction {} was rejected)", .id.to_string().chars().take(8).collect::<String>())]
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

    /// Signs a mandate that lets `spender` pay up to `limit` from this account for one task, for seven days.
    #[must_use]
    pub fn mandate(&self, spender: AccountId, task: Hash, limit: Uftns) -> Mandate {
        let expires = self.now().plus_ms(MANDATE_VALIDITY_MS);
        MandateTerms { payer: self.account, spender, task, limit, expires }.sign(&self.context, &[&self.key])
    }

    /// Executes `op` at most once and waits until it is final.
    ///
    /// Any number of processes may do this at once with the same key, also through different nodes. Each takes the
    /// lowest free nonce, and signs again if another transaction has taken that nonce.
    ///
    /// # Errors
    /// Fails if the node refuses the transaction, the ledger rejects it, or it is not final within `timeout`.
    pub fn execute(&self, op: Operation, timeout: Duration) -> Result<TransactionRow, WalletError> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let deadline_ms = wall_ms().saturating_add(timeout_ms);
        let mut account = self.row()?;
        loop {
            let signed = self.sign_salted(account.pending_nonce, op.clone())?;
            let (id, nonce) = (signed.id(), signed.tx.nonce);
            if let Err(error) = self.submit(&signed) {
                let is_refused = matches!(&error, WalletError::Client(ClientError::Refused(problem))
                    if matches!(problem.status, 409 | 422));
                if !is_refused || wall_ms() >= deadline_ms {
                    return Err(error);
                }
                account = self.row()?;
                if account.pending_nonce <= nonce {
                    return Err(error);
                }
                continue;
            }
            loop {
                let status = match self.wait_final(id, CHECK_INTERVAL.min(timeout)) {
                    Err(WalletError::NotFinal { status, .. }) => status,
                    finished => return finished,
                };
                if wall_ms() >= deadline_ms {
                    return Err(WalletError::NotFinal { id, status, waited_ms: timeout_ms });
                }
                let latest = self.row()?;
                if latest.next_nonce <= nonce {
                    account = latest;
                } else if self.is_absent(id, account.height, latest.height) {
                    account = latest;
                    break;
                }
            }
        }
    }

    /// Signs `op` with a slightly random expiry time and fee limit. Otherwise two processes that sign the same operation
    /// in the same millisecond would create one transaction, and both would report success.
    fn sign_salted(&self, nonce: u64, op: Operation) -> Result<SignedTransaction, WalletError> {
        let salt = getrandom::u64().map_err(|error| WalletError::Randomness(error.to_string()))?;
        let valid_until = self.now().plus_ms(VALIDITY_MS + salt % SALT_MS);
        let fee_limit = Uftns(FEE_LIMIT_DEFAULT.0 - salt / SALT_MS % SALT_UFTNS);
        Ok(Transaction::new(&self.context, self.account, nonce, valid_until, fee_limit, op).sign(&[&self.key]))
    }

    /// Returns whether transaction `id` is certainly in none of the blocks above `after`, up to `last`. A node that
    /// skipped blocks by snapshot sync cannot tell.
    fn is_absent(&self, id: TxId, after: Height, last: Height) -> bool {
        matches!(self.wait_final(id, Duration::ZERO), Err(WalletError::NotFinal { .. }))
            && (after.next().0..=last.0).all(|height| self.client.block(Height(height)).is_ok())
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
