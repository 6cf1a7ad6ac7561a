//! Transaction files, for offline signing, multisig accounts and commands that several operators
//! sign.
//!
//! A file holds one transaction in its canonical encoding, with the signatures collected so far. It
//! has no readable copy of the transaction, so what a signer sees is always decoded from the bytes
//! that are signed. The CLI and the dashboard share these steps:
//!
//! 1. [`TransactionFile::draft`] needs a node, but only public keys.
//! 2. [`TransactionFile::describe`] and [`TransactionFile::sign`] need no node.
//! 3. [`TransactionFile::fate`] asks a node whether the transaction can still be executed.
//!
//! A file takes one nonce of its account. [`OpenFiles`] warns when another file or transaction
//! takes the same one.

mod describe;
mod fate;
mod open_files;

use mesh30k_api::routes;
use mesh30k_api::transactions::{DryRunBody, DryRunRow};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::freeze::{FreezeCommandError, verify_freeze_command};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, verify};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::transaction::{
    MAX_SIGNATURES, MAX_TRANSACTION_BYTES, SignedTransaction, Transaction,
};
use mesh30k_ledger::types::{AccountId, ChainId, SpanMs, TimeMs};
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use self::describe::describe;
pub use self::fate::Fate;
pub use self::open_files::OpenFiles;
use crate::signing_key::SigningKey;
use crate::ssh_agent::SshAgentError;
use crate::wallet::{COMMAND_VALIDITY_MS, FEE_LIMIT_DEFAULT, nonce_for};
use crate::{ApiClient, ChainHead, ClientError};

const VERSION: u32 = 1;
const HOUR_MS: u64 = 3_600_000;
/// Maximum size of a file: the largest transaction in hexadecimal, and the list of signers.
pub const FILE_BYTES_MAX: u64 = 2 * MAX_TRANSACTION_BYTES as u64 + (16 << 10);
const VALIDITY_MS: u64 = 12 * HOUR_MS;
/// Maximum validity of a file. The mempool refuses transactions that expire later.
pub const VALIDITY_MAX_MS: u64 = 24 * HOUR_MS;
/// Tolerated difference between the clocks of a file's creator and its signers.
const CLOCK_SKEW_MS: u64 = HOUR_MS;

/// Error returned when a file cannot be created, read, signed or submitted.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    SshAgent(#[from] SshAgentError),
    #[error("this is not a transaction file ({0}); create one with --offline FILE")]
    Malformed(String),
    #[error("the files hold different transactions; all signers must sign copies of one file")]
    OtherTransaction,
    #[error("the transaction was changed after key {0} signed it; do not use this file")]
    Tampered(PublicKey),
    #[error(
        "the file is for another network (chain {0}) than the node; select a node of that network \
         with --api"
    )]
    OtherChain(ChainId),
    #[error("this key does not control account {0}; select another with --key")]
    NotAccountKey(AccountId),
    #[error("this key is not an operator key; select yours with --key")]
    NotOperator,
    /// The transaction can no longer be executed, or is already submitted.
    #[error("{0}")]
    Closed(Fate),
    /// The transaction is invalid, or signing it would harm the signer.
    #[error("{0}; create a new file")]
    Invalid(String),
}

/// Optional terms of a new transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DraftOptions {
    /// Validity period. The default is twelve hours, or three days for a freeze or thaw.
    pub valid_ms: Option<u64>,
    /// The default is the account's lowest nonce that is neither used nor pending, or the time in
    /// ms for a freeze.
    pub nonce: Option<u64>,
}

/// The JSON content of a file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    version: u32,
    /// The canonical encoding of the [`SignedTransaction`], as `POST /v1/transactions` takes it.
    hex: String,
    /// The keys that must sign. The list is not signed, and only guides signers who have no node.
    signers: KeyPolicy,
}

/// The field that the files of all versions have.
#[derive(Deserialize)]
struct AnyVersion {
    version: u32,
}

/// A transaction that is collecting signatures. All of its signatures are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionFile {
    signed: SignedTransaction,
    signers: KeyPolicy,
}

/// Reads the keys that must sign `tx` from the ledger. `initial` is the policy of an account that
/// has not sent a transaction yet.
fn fetch_signers(
    client: &ApiClient,
    tx: &Transaction,
    initial: &KeyPolicy,
) -> Result<KeyPolicy, ClientError> {
    if tx.op.needs_operators() {
        let Operators { threshold, keys } = client.operators()?;
        return Ok(KeyPolicy::new(threshold, keys));
    }
    let stored = client.call(routes::ACCOUNT_KEYS.at(&tx.account))?.policy;
    Ok(stored.unwrap_or_else(|| initial.clone()))
}

const fn wrong_key(tx: &Transaction) -> FileError {
    if tx.op.needs_operators() {
        FileError::NotOperator
    } else {
        FileError::NotAccountKey(tx.account)
    }
}

impl TransactionFile {
    /// Creates an unsigned transaction of `account`, whose keys the caller knows as `policy`.
    ///
    /// # Errors
    /// Fails if a request fails, if the keys may not send the operation, or if `options` are out of
    /// range.
    pub fn draft(
        client: &ApiClient,
        account: AccountId,
        policy: &KeyPolicy,
        op: Operation,
        options: DraftOptions,
    ) -> Result<Self, FileError> {
        let ChainHead {
            context,
            mesh_time: now,
            ..
        } = client.head()?;
        let account = op.sender(account);
        let row = client.account(&account)?;

        let nonce = options
            .nonce
            .unwrap_or_else(|| nonce_for(&op, row.pending_nonce, now));
        if nonce < row.next_nonce {
            return Err(FileError::Invalid(format!(
                "nonce {nonce} is already used; the next is {}",
                row.next_nonce
            )));
        }

        let (default_ms, max_ms) = validity_ms(&op);
        let valid_ms = options.valid_ms.unwrap_or(default_ms);
        if valid_ms > max_ms {
            let name = op.name();
            let asked = SpanMs(valid_ms);
            let limit = SpanMs(max_ms);
            return Err(FileError::Invalid(format!(
                "a {name} can be valid for at most {limit}, not {asked}"
            )));
        }

        let valid_until = now.plus_ms(valid_ms);
        let tx = Transaction::new(&context, account, nonce, valid_until, FEE_LIMIT_DEFAULT, op);
        let signers = fetch_signers(client, &tx, policy)?;
        if !policy.keys.iter().any(|key| signers.contains(key)) {
            return Err(wrong_key(&tx));
        }

        // The first transaction of a multisig account must reveal the policy from which its address
        // is derived.
        let must_reveal = policy.keys.len() > 1 && row.next_nonce == 0;
        let revealed = must_reveal.then(|| policy.clone());
        Ok(Self {
            signed: SignedTransaction {
                policy: revealed,
                ..tx.sign(&[])
            },
            signers,
        })
    }

    /// Parses a file and verifies its signatures.
    ///
    /// # Errors
    /// Returns [`FileError::Malformed`] or [`FileError::Tampered`].
    pub fn parse(text: &str) -> Result<Self, FileError> {
        let malformed = |reason: &dyn std::fmt::Display| FileError::Malformed(reason.to_string());
        let AnyVersion { version } =
            serde_json::from_str(text).map_err(|error| malformed(&error))?;
        if version != VERSION {
            return Err(malformed(&format_args!(
                "format version {version}; this program supports version {VERSION}"
            )));
        }

        let Stored { hex, signers, .. } =
            serde_json::from_str(text).map_err(|error| malformed(&error))?;
        let bytes = hex::decode(hex).map_err(|error| malformed(&error))?;
        let signed = SignedTransaction::from_bytes(&bytes).map_err(|error| malformed(&error))?;

        let is_ordered = signed
            .signatures
            .is_sorted_by(|one, next| one.key < next.key);
        if !signers.is_well_formed() || !is_ordered || signed.signatures.len() > MAX_SIGNATURES {
            return Err(malformed(&"its list of signers is invalid"));
        }
        // A sponsor's signature covers the same hash, so a signer could be made to pay for another
        // account.
        if signed.tx.sponsor.is_some() || !signed.sponsor_signatures.is_empty() {
            return Err(malformed(&"it names a sponsor"));
        }

        let hash = signed.tx.signing_hash();
        match signed
            .signatures
            .iter()
            .find(|keyed| !verify(&keyed.key, hash.as_bytes(), &keyed.signature))
        {
            Some(keyed) => Err(FileError::Tampered(keyed.key)),
            None => Ok(Self { signed, signers }),
        }
    }

    /// Returns the JSON text of the file.
    pub fn text(&self) -> String {
        let hex = hex::encode(self.signed.to_bytes());
        let signers = self.signers.clone();
        format!(
            "{:#}\n",
            json!(Stored {
                version: VERSION,
                hex,
                signers
            })
        )
    }

    pub const fn transaction(&self) -> &Transaction {
        &self.signed.tx
    }

    pub const fn signed(&self) -> &SignedTransaction {
        &self.signed
    }

    /// Returns whether a signature by `key` counts for the account or for the operators.
    pub fn accepts(&self, key: &PublicKey) -> bool {
        self.signers.contains(key)
    }

    /// Returns whether `key` has signed.
    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        self.signed.signatures.iter().any(|keyed| keyed.key == *key)
    }

    /// Returns the minimum number of signatures that are still needed.
    pub fn missing(&self) -> usize {
        self.missing_with(None)
    }

    /// Like [`Self::missing`], but counts `next` as if it had signed.
    pub fn missing_with(&self, next: Option<PublicKey>) -> usize {
        let keys = self.signers.keys.iter();
        let signed = keys.filter(|key| self.is_signed_by(key) || Some(**key) == next);
        usize::from(self.signers.threshold).saturating_sub(signed.count())
    }

    /// Returns the last time at which it can be submitted. A freeze must not have ended by then.
    pub fn deadline(&self) -> TimeMs {
        let tx = &self.signed.tx;
        match &tx.op {
            Operation::Freeze(freeze) => tx.valid_until.min(freeze.until),
            _ => tx.valid_until,
        }
    }

    /// Adds the signatures of a copy that was signed in parallel.
    ///
    /// # Errors
    /// Returns [`FileError::OtherTransaction`] if it is no copy.
    pub fn merge(&mut self, copy: &Self) -> Result<(), FileError> {
        if copy.signed.tx != self.signed.tx {
            return Err(FileError::OtherTransaction);
        }
        for keyed in &copy.signed.signatures {
            self.add_signature(*keyed);
        }
        Ok(())
    }

    /// Says how many signatures are still needed, and by when.
    pub fn progress(&self) -> String {
        let until = self.deadline();
        match self.missing() {
            0 => format!(
                "Not in force yet: it has all signatures, and must be submitted before {until}."
            ),
            missing => format!("Not in force yet: {missing} more must sign before {until}."),
        }
    }

    /// Checks that it is useful and safe for `key` to sign at time `now`.
    ///
    /// # Errors
    /// Fails if the key is not needed, or if the transaction is expired, invalid or unsafe to sign.
    pub fn check_signer(&self, key: &PublicKey, now: TimeMs) -> Result<(), FileError> {
        let Transaction {
            valid_until,
            fee_limit,
            op,
            ..
        } = &self.signed.tx;

        if !self.accepts(key) {
            return Err(wrong_key(&self.signed.tx));
        }
        if now > *valid_until {
            return Err(FileError::Closed(Fate::Expired(*valid_until)));
        }

        let invalid = |reason: String| Err(FileError::Invalid(reason));
        let latest = now.plus_ms(validity_ms(op).1 + CLOCK_SKEW_MS);
        if *valid_until > latest {
            return invalid(format!(
                "the transaction is valid until {valid_until}, but the limit is {latest}"
            ));
        }
        if *fee_limit > FEE_LIMIT_DEFAULT {
            return invalid(format!(
                "the fee limit is {fee_limit}, above the maximum of {FEE_LIMIT_DEFAULT}"
            ));
        }

        if !op.needs_operators() {
            return Ok(());
        }
        if let Operation::Freeze(freeze) = op
            && freeze.until <= now
        {
            return invalid(format!("the freeze would have ended at {}", freeze.until));
        }

        let operators = Operators {
            threshold: self.signers.threshold,
            keys: self.signers.keys.to_vec(),
        };
        match verify_freeze_command(&self.signed, &operators, &self.signed.tx.context(), now) {
            Ok(_) | Err(FreezeCommandError::BelowThreshold { .. }) => Ok(()),
            Err(error) => invalid(error.to_string()),
        }
    }

    /// Adds a signature. Call [`Self::check_signer`] first. A key that signs twice counts once.
    ///
    /// # Errors
    /// Fails if the key is in ssh-agent, and the agent does not sign.
    pub fn sign(&mut self, key: &SigningKey) -> Result<(), FileError> {
        self.add_signature(key.sign(&self.signed.tx.signing_hash())?);
        Ok(())
    }

    fn add_signature(&mut self, keyed: KeyedSignature) {
        self.signed
            .signatures
            .retain(|other| other.key != keyed.key);
        self.signed.signatures.push(keyed);
        self.signed.signatures.sort_by_key(|keyed| keyed.key);
    }

    /// Replaces the list of signers with the ledger's, and drops the signatures of keys that no
    /// longer count.
    pub fn refresh_signers(&mut self, client: &ApiClient) -> Result<(), ClientError> {
        self.signers = fetch_signers(client, &self.signed.tx, &self.signers)?;
        self.signed.signatures = self
            .signed
            .signatures
            .iter()
            .copied()
            .filter(|one| self.accepts(&one.key))
            .collect();
        Ok(())
    }

    /// Executes the transaction on a copy of the node's state, as if all keys had signed.
    ///
    /// # Errors
    /// Fails if the request fails. A rejection is not an error.
    pub fn simulate(&self, client: &ApiClient) -> Result<DryRunRow, ClientError> {
        let signers = self.signers.keys.to_vec();
        let body = DryRunBody {
            hex: hex::encode(encode(&self.signed.tx)),
            signers,
            policy: self.signed.policy.clone(),
        };
        client.call(routes::SIMULATE_TRANSACTION.with(&body))
    }
}

/// Returns the default and the maximum validity period of a file with this operation.
const fn validity_ms(op: &Operation) -> (u64, u64) {
    if op.needs_operators() {
        (COMMAND_VALIDITY_MS, COMMAND_VALIDITY_MS)
    } else {
        (VALIDITY_MS, VALIDITY_MAX_MS)
    }
}

#[cfg(test)]
mod tests;
