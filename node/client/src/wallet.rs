//! Wallet: signs transactions locally, submits them and waits for finality. Shared by the CLI and
//! the testnet driver.

use std::io;
use std::thread;
use std::time::Duration;

use mesh30k_api::accounts::AccountRow;
use mesh30k_api::freezes::FreezeOrderRow;
use mesh30k_api::routes;
use mesh30k_api::transactions::{HexBody, TransactionRow};
use mesh30k_api::wait::Wait;
use mesh30k_arrival_core::event::{Event, Session};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::{Mandate, MandateTerms};
use mesh30k_ledger::features::freeze::MAX_FREEZE_MS;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, Hash, SpanMs, TimeMs, TxId, Uftns};
use mesh30k_membership_core::freeze::orders::ORDER_OPEN_MS;
use mesh30k_types::command::{OperatorCommand, SignedCommand};

use crate::attempt::{Attempt, Standing};
use crate::clock::wall_ms;
use crate::signing_key::SigningKey;
use crate::ssh_agent::SshAgentError;
use crate::{ApiClient, ClientError};

/// Validity period of a signed transaction.
const VALIDITY_MS: u64 = 60_000;
/// Validity period of a freeze or thaw. A halted ledger must be able to record it for as long as a
/// freeze can last.
pub(crate) const COMMAND_VALIDITY_MS: u64 = MAX_FREEZE_MS;
/// Ranges of the random values that [`Wallet::execute`] adds to the expiry time and subtracts from
/// the fee limit. Two otherwise identical transactions get the same id with a probability of 1 in
/// 2^30.
const SALT_MS: u64 = 1 << 14;
const SALT_UFTNS: u64 = 1 << 16;
/// Interval at which [`Wallet::execute`] checks whether another transaction has used its nonce.
/// Finality ends the wait at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of times that [`Wallet::execute`] restarts its timeout because another transaction of the
/// account went first.
const TIMEOUT_RESTARTS_MAX: u32 = 100;
const MANDATE_VALIDITY_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// Maximum clock skew correction. It limits how far a node with a false clock can extend a
/// signature's validity.
const BEHIND_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// Minimum lead over the node's clock that is corrected. A smaller one may just be response
/// latency.
const AHEAD_MS_MIN: u64 = 10_000;
/// Default timeout for a transaction to become final.
pub const FINAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Default fee limit of a transaction.
pub const FEE_LIMIT_DEFAULT: Uftns = Uftns::ftns(1);

/// Returns the nonce for `op`. A freeze uses at least the current time in milliseconds, so that it
/// supersedes every earlier command for its scope, even one that the node has not seen.
pub(crate) fn nonce_for(op: &Operation, pending_nonce: u64, now: TimeMs) -> u64 {
    match op {
        Operation::Freeze(_) => pending_nonce.max(now.0),
        _ => pending_nonce,
    }
}

/// Error returned while submitting a transaction or waiting for its finality.
#[derive(Debug, thiserror::Error)]
pub enum WalletError {
    /// A request to the node failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The key is in ssh-agent, which did not sign.
    #[error(transparent)]
    SshAgent(#[from] SshAgentError),
    /// The operating system's random number generator failed.
    #[error("cannot generate a random number: {0}")]
    Randomness(String),
    /// The ledger rejected the transaction. The fee was charged.
    #[error("{reason} (transaction {} was rejected)", .id.to_string().chars().take(8).collect::<String>())]
    Rejected {
        id: TxId,
        reason: String,
        /// The stable error code, such as `overdrawn`.
        code: Option<String>,
    },
    /// The transaction was not sent, because it could not be recorded first.
    #[error("cannot record the transaction, so it was not sent")]
    Unrecorded(#[source] io::Error),
    /// The node stopped answering after the transaction was sent. It may still become final.
    #[error(
        "transaction {id} is pending, and may still take effect; check it with `mesh30k wallet show {id}`"
    )]
    Unconfirmed { id: TxId, source: ClientError },
    /// The transaction was not final before the timeout. It may still become final.
    #[error("transaction {id} is {status}, not final, after {}, and may still take effect; check it with `mesh30k wallet show {id}`", SpanMs(*.waited_ms))]
    NotFinal {
        id: TxId,
        status: String,
        waited_ms: u64,
    },
}

impl WalletError {
    /// Returns the transaction that may still take effect. After any other error, the operation has
    /// had no effect.
    pub const fn pending_id(&self) -> Option<TxId> {
        match self {
            Self::Unconfirmed { id, .. } | Self::NotFinal { id, .. } => Some(*id),
            Self::Client(_)
            | Self::SshAgent(_)
            | Self::Randomness(_)
            | Self::Rejected { .. }
            | Self::Unrecorded(_) => None,
        }
    }
}

/// A signing key, its account and a client for one node.
pub struct Wallet {
    client: ApiClient,
    key: SigningKey,
    context: ChainContext,
    account: AccountId,
    behind_ms: u64,
    ahead_ms: u64,
}

impl Wallet {
    /// Opens a wallet for the account derived from `key`. Fetches the chain's identity from the
    /// node.
    pub fn open(client: ApiClient, key: impl Into<SigningKey>) -> Result<Self, WalletError> {
        let key: SigningKey = key.into();
        let account = KeyPolicy::single(key.public()).account();
        Self::of_account(client, key, account)
    }

    /// Like [`Self::open`], but takes the account explicitly. Use this after a key rotation, when
    /// the address no longer derives from `key`.
    ///
    /// # Errors
    /// Fails if the request fails or the node reports an invalid chain id.
    pub fn of_account(
        client: ApiClient,
        key: impl Into<SigningKey>,
        account: AccountId,
    ) -> Result<Self, WalletError> {
        let head = client.head()?;
        let behind_ms = head.clock.since_ms(TimeMs(wall_ms())).min(BEHIND_MS_MAX);
        let lead_ms = TimeMs(wall_ms()).since_ms(head.clock);
        let ahead_ms = if lead_ms < AHEAD_MS_MIN { 0 } else { lead_ms };
        Ok(Self {
            client,
            key: key.into(),
            context: head.context,
            account,
            behind_ms,
            ahead_ms,
        })
    }

    /// Signs an operator command and returns it as a request body.
    pub fn order<T: OperatorCommand>(&self, order: T) -> Result<HexBody, SshAgentError> {
        let issued = self.now();
        let operator = self.key.public();
        let mut command = SignedCommand {
            order,
            issued,
            operator,
            signature: Signature([0; 64]),
        };
        command.signature = self.key.sign(&command.id(&self.context))?.signature;
        Ok(HexBody {
            hex: hex::encode(encode(&command)),
        })
    }

    /// Signs an event and returns it as a request body. `session` authorises a key that is not an
    /// operator key.
    pub(crate) fn event(
        &self,
        mut event: Event,
        session: Option<Session>,
    ) -> Result<HexBody, SshAgentError> {
        event.origin = self.key.public();
        let signature = self.key.sign(&event.signing_hash(&self.context))?.signature;
        Ok(HexBody {
            hex: hex::encode(encode(&event.with_signature(
                &self.context,
                session,
                signature,
            ))),
        })
    }

    /// Returns how far the local clock is behind the node's clock, in milliseconds.
    pub const fn behind_ms(&self) -> u64 {
        self.behind_ms
    }

    /// Returns the current time, corrected by the node's clock. This matters because nodes check
    /// expiry against their own clocks.
    pub fn now(&self) -> TimeMs {
        TimeMs(wall_ms().saturating_sub(self.ahead_ms)).plus_ms(self.behind_ms)
    }

    pub const fn account(&self) -> AccountId {
        self.account
    }

    pub const fn context(&self) -> &ChainContext {
        &self.context
    }

    /// Returns the signing key.
    pub const fn key(&self) -> &SigningKey {
        &self.key
    }

    /// Returns the API client.
    pub const fn client(&self) -> &ApiClient {
        &self.client
    }

    /// Returns the account's state at the node's last final block.
    pub fn row(&self) -> Result<AccountRow, WalletError> {
        Ok(self.client.account(&self.account)?)
    }

    /// Signs `op` with the given nonce without submitting it.
    pub fn sign(&self, nonce: u64, op: Operation) -> Result<SignedTransaction, SshAgentError> {
        let valid_until = self.now().plus_ms(VALIDITY_MS);
        self.signed(Transaction::new(
            &self.context,
            op.sender(self.account),
            nonce,
            valid_until,
            FEE_LIMIT_DEFAULT,
            op,
        ))
    }

    fn signed(&self, tx: Transaction) -> Result<SignedTransaction, SshAgentError> {
        let signatures = vec![self.key.sign(&tx.signing_hash())?];
        Ok(SignedTransaction {
            signatures,
            ..tx.sign(&[])
        })
    }

    /// Signs a mandate that lets `spender` pay up to `limit` from this account for one task, for
    /// seven days.
    pub fn mandate(
        &self,
        spender: AccountId,
        task: Hash,
        limit: Uftns,
    ) -> Result<Mandate, SshAgentError> {
        let expires = self.now().plus_ms(MANDATE_VALIDITY_MS);
        let terms = MandateTerms {
            payer: self.account,
            spender,
            task,
            limit,
            expires,
        };
        let signatures = vec![self.key.sign(&terms.id(&self.context))?];
        Ok(Mandate { terms, signatures })
    }

    /// Executes `op` at most once and waits until it is final.
    ///
    /// Any number of processes may do this at once with the same key, also through different nodes.
    /// Each takes the lowest free nonce, and signs again if another transaction has taken that
    /// nonce. A thaw keeps its nonce, so that it cannot end a later freeze.
    ///
    /// # Errors
    /// Fails if the node refuses the transaction, the ledger rejects it, or it is not final within
    /// `timeout`. The timeout restarts with each higher nonce, at most 100 times.
    pub fn execute(&self, op: Operation, timeout: Duration) -> Result<TransactionRow, WalletError> {
        self.execute_recorded(op, timeout, |_| Ok(()))
    }

    /// Like [`Self::execute`], but calls `record` before it sends a transaction. By then, any
    /// transaction that it has recorded earlier is void.
    pub(crate) fn execute_recorded(
        &self,
        op: Operation,
        timeout: Duration,
        record: impl Fn(&Attempt) -> io::Result<()>,
    ) -> Result<TransactionRow, WalletError> {
        self.execute_with(op, timeout, || self.now(), VALIDITY_MS, record, |_| ())
    }

    /// Like [`Self::execute`], but for a freeze or thaw, which must work whatever the local clocks
    /// say. Calls `on_accepted` when the node has applied the command, before the ledger records
    /// it.
    ///
    /// # Errors
    /// As for [`Self::execute`].
    pub fn execute_emergency(
        &self,
        op: Operation,
        timeout: Duration,
        mesh_time: TimeMs,
        on_accepted: impl FnMut(TransactionRow),
    ) -> Result<TransactionRow, WalletError> {
        self.execute_with(
            op,
            timeout,
            || mesh_time,
            COMMAND_VALIDITY_MS,
            |_| Ok(()),
            on_accepted,
        )
    }

    /// Returns the transaction of a new order: a freeze or thaw that several operators must sign.
    /// It expires when the order closes, so that nobody can complete it later.
    pub fn draft_order(
        &self,
        op: Operation,
        mesh_time: TimeMs,
    ) -> Result<Transaction, WalletError> {
        let sender = op.sender(self.account);
        let nonce = nonce_for(&op, self.client.account(&sender)?.pending_nonce, mesh_time);
        let valid_until = mesh_time.plus_ms(ORDER_OPEN_MS);
        Ok(Transaction::new(
            &self.context,
            sender,
            nonce,
            valid_until,
            FEE_LIMIT_DEFAULT,
            op,
        ))
    }

    /// Signs an order, and hands the signature to the node. The caller has checked what it orders.
    pub fn sign_order(&self, order: Transaction) -> Result<FreezeOrderRow, WalletError> {
        let body = HexBody {
            hex: hex::encode(self.signed(order)?.to_bytes()),
        };
        Ok(self.client.call(routes::SIGN_FREEZE_ORDER.with(&body))?)
    }

    fn execute_with(
        &self,
        op: Operation,
        timeout: Duration,
        now: impl Fn() -> TimeMs,
        validity_ms: u64,
        record: impl Fn(&Attempt) -> io::Result<()>,
        mut on_accepted: impl FnMut(TransactionRow),
    ) -> Result<TransactionRow, WalletError> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let mut deadline_ms = wall_ms().saturating_add(timeout_ms);

        let sender = op.sender(self.account);
        let mut account = self.client.account(&sender)?;
        let mut highest_nonce = account.pending_nonce;
        let fixed_nonce = matches!(op, Operation::Thaw(_)).then_some(account.pending_nonce);
        let mut restarts = 0;

        loop {
            // Waiting behind the account's other transactions is not a failure.
            if account.pending_nonce > highest_nonce && restarts < TIMEOUT_RESTARTS_MAX {
                highest_nonce = account.pending_nonce;
                restarts += 1;
                deadline_ms = wall_ms().saturating_add(timeout_ms);
            }

            let began_ms = wall_ms();
            let nonce = fixed_nonce.unwrap_or_else(|| nonce_for(&op, account.pending_nonce, now()));
            let signed = self.sign_salted(nonce, now().plus_ms(validity_ms), op.clone())?;
            // The time that the user takes to confirm a signature in ssh-agent does not count.
            deadline_ms = deadline_ms.saturating_add(wall_ms().saturating_sub(began_ms));

            let attempt = Attempt {
                signed,
                absent_until: account.height,
            };
            record(&attempt).map_err(WalletError::Unrecorded)?;

            // If the node has not answered, it may have the transaction, so follow that too.
            if let Err(error) = self.submit(&attempt.signed).map(&mut on_accepted)
                && !matches!(error, WalletError::Unconfirmed { .. })
            {
                let WalletError::Client(ClientError::Refused(problem)) = &error else {
                    return Err(error);
                };
                let is_nonce_taken = problem.status == 409;
                let is_rejected = problem.status == 422;
                if !(is_nonce_taken || is_rejected)
                    || fixed_nonce.is_some()
                    || wall_ms() >= deadline_ms
                {
                    return Err(error);
                }

                account = self.client.account(&sender)?;
                // A taken nonce can still look free, because a block may arrive between the node's
                // reads of the ledger and of the mempool.
                if is_rejected && account.pending_nonce <= nonce {
                    return Err(error);
                }
                continue;
            }

            let left = Duration::from_millis(deadline_ms.saturating_sub(wall_ms()));
            match self.follow(attempt, left) {
                Ok(Some(row)) => return Ok(row),
                Ok(None) => account = self.client.account(&sender)?,
                Err(WalletError::NotFinal { id, status, .. }) => {
                    return Err(WalletError::NotFinal {
                        id,
                        status,
                        waited_ms: timeout_ms,
                    });
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until a transaction that was sent is final, also across a restart of the node. Returns
    /// `None` if it is void, so that its operation can be signed again.
    pub(crate) fn follow(
        &self,
        mut attempt: Attempt,
        timeout: Duration,
    ) -> Result<Option<TransactionRow>, WalletError> {
        let id = attempt.signed.id();
        let began_ms = wall_ms();
        loop {
            match self.wait_final(id, CHECK_INTERVAL.min(timeout)) {
                Err(WalletError::NotFinal { .. } | WalletError::Unconfirmed { .. }) => {}
                finished => return finished.map(Some),
            }

            let standing = attempt.standing(&self.client);
            let waited_ms = wall_ms().saturating_sub(began_ms);
            let is_late = Duration::from_millis(waited_ms) >= timeout;
            match standing {
                Ok(Standing::Void) => return Ok(None),
                Ok(Standing::Pending { status }) if is_late => {
                    return Err(WalletError::NotFinal {
                        id,
                        status,
                        waited_ms,
                    });
                }
                Ok(Standing::Pending { status }) if status == "unknown" => self.resend(&attempt),
                Ok(Standing::Pending { .. }) => {}
                Ok(Standing::Final(_)) => return self.wait_final(id, Duration::ZERO).map(Some),
                Err(source) if is_late => return Err(WalletError::Unconfirmed { id, source }),
                Err(_) => thread::sleep(CHECK_INTERVAL),
            }
        }
    }

    /// Sends a transaction again, in case it never arrived or the node has lost it.
    pub(crate) fn resend(&self, attempt: &Attempt) {
        // The node refuses a transaction that is final or void, which `Attempt::standing` reports.
        let _ = self.submit(&attempt.signed);
    }

    /// Signs `op` with a slightly random expiry time and fee limit. Otherwise two processes that
    /// sign the same operation in the same millisecond would create one transaction, and both would
    /// report success.
    fn sign_salted(
        &self,
        nonce: u64,
        valid_until: TimeMs,
        op: Operation,
    ) -> Result<SignedTransaction, WalletError> {
        let salt = getrandom::u64().map_err(|error| WalletError::Randomness(error.to_string()))?;
        let valid_until = valid_until.plus_ms(salt % SALT_MS);
        let fee_limit = Uftns(FEE_LIMIT_DEFAULT.0 - salt / SALT_MS % SALT_UFTNS);
        Ok(self.signed(Transaction::new(
            &self.context,
            op.sender(self.account),
            nonce,
            valid_until,
            fee_limit,
            op,
        ))?)
    }

    /// Calls [`ApiClient::submit`] on the wallet's node.
    pub fn submit(&self, signed: &SignedTransaction) -> Result<TransactionRow, WalletError> {
        self.client.submit(signed)
    }

    /// Calls [`ApiClient::wait_final`] on the wallet's node.
    ///
    /// # Errors
    /// Fails if the ledger rejected the transaction or it is not final within `timeout`.
    pub fn wait_final(&self, id: TxId, timeout: Duration) -> Result<TransactionRow, WalletError> {
        self.client.wait_final(id, timeout)
    }
}

impl ApiClient {
    /// Submits a signed transaction and returns once the node has accepted it.
    pub fn submit(&self, signed: &SignedTransaction) -> Result<TransactionRow, WalletError> {
        let body = HexBody {
            hex: hex::encode(signed.to_bytes()),
        };
        match self.call(routes::SUBMIT_TRANSACTION.with(&body)) {
            Ok(row) => Ok(row),
            // Only an internal error leaves open whether the node has taken the transaction.
            Err(ClientError::Refused(problem)) if problem.status != 500 => {
                Err(ClientError::Refused(problem).into())
            }
            Err(source) => Err(WalletError::Unconfirmed {
                id: signed.id(),
                source,
            }),
        }
    }

    /// Waits until a transaction is final.
    ///
    /// # Errors
    /// Fails if the ledger rejected the transaction or it is not final within `timeout`.
    pub fn wait_final(&self, id: TxId, timeout: Duration) -> Result<TransactionRow, WalletError> {
        let waited_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let row = self
            .call(
                routes::TRANSACTION
                    .at(&id)
                    .query(&Wait { wait_ms: waited_ms }),
            )
            .map_err(|source| WalletError::Unconfirmed { id, source })?;
        match (row.status.as_str(), row.succeeded) {
            ("final", Some(true)) => Ok(row),
            ("final", _) => Err(WalletError::Rejected {
                id,
                reason: row.outcome.unwrap_or_default(),
                code: row.rejection_code,
            }),
            (status, _) => Err(WalletError::NotFinal {
                id,
                status: status.to_owned(),
                waited_ms,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::governance::{
        Assessment, CarbonTableChange, Choice, MAX_DESCRIPTION_BYTES, MAX_FINDING_BYTES,
        MAX_TITLE_BYTES, MAX_VOTE_REASON_BYTES, ProposalKind,
    };
    use mesh30k_ledger::operation::{AttachFinding, DelegateVotes, Propose, Vote};
    use mesh30k_ledger::parameters::Parameter;
    use mesh30k_ledger::types::{ChainId, ProposalId, Region};

    use super::*;

    /// Otherwise one vote could raise the fee until no wallet can pay for the vote that lowers it
    /// again.
    #[test]
    fn default_fee_limit_covers_governance_at_the_highest_legal_base_fee() {
        let text = |bytes| "x".repeat(bytes);
        let regions =
            (b'A'..=b'Z').flat_map(|a| (b'A'..=b'Z').filter_map(move |b| Region::new([a, b]).ok()));
        // The largest kind of proposal, with more entries than the ledger accepts.
        let kind = ProposalKind::CarbonTables(CarbonTableChange {
            source: text(MAX_TITLE_BYTES),
            intensities: regions.clone().map(|region| (region, Some(1))).collect(),
            access: regions.clone().map(|region| (region, true)).collect(),
            vulnerable: regions.map(|region| (region, true)).collect(),
        });
        let title = text(MAX_TITLE_BYTES);
        let description = text(MAX_DESCRIPTION_BYTES);
        let proposal = ProposalId(1);
        let account = AccountId([1; 20]);
        let assessment = Assessment::Sound;
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let base_fee = Uftns(
            Parameter::BaseFee
                .bounds()
                .1
                .max(Parameter::BaseFeeMax.bounds().1),
        );
        for op in [
            Operation::Propose(Propose {
                title,
                description,
                kind,
                not_before: Some(TimeMs(1)),
            }),
            Operation::Vote(Vote {
                proposal,
                choice: Choice::Yes,
                reason: text(MAX_VOTE_REASON_BYTES),
            }),
            Operation::DelegateVotes(DelegateVotes {
                to: Some(account),
                topic: None,
            }),
            Operation::AttachFinding(AttachFinding {
                proposal,
                assessment,
                text: text(MAX_FINDING_BYTES),
            }),
        ] {
            let tx = Transaction::new(&context, account, 0, TimeMs(0), FEE_LIMIT_DEFAULT, op);
            assert!(
                tx.fee(base_fee).0 <= FEE_LIMIT_DEFAULT.0 - SALT_UFTNS,
                "{}: {}",
                tx.op.name(),
                tx.fee(base_fee)
            );
        }
    }
}
