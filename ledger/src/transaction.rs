//! Transactions: the signed envelope around an operation.

use blake3::hazmat::hash_derive_key_context;
use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::{CodecError, decode, encode, encode_into};
use crate::key_policy::KeyPolicy;
use crate::keys::SecretKey;
use crate::operation::Operation;
use crate::rejection::{Field, Rejection, within};
use crate::signing::{ChainContext, Domain, KeyedSignature};
use crate::types::{AccountId, ChainId, Hash, HashContext, PurposeHasher, TimeMs, TxId, Uftns};

static ID: HashContext = HashContext::new(|| hash_derive_key_context("mesh30k transaction id v1"));
static LEAF: HashContext =
    HashContext::new(|| hash_derive_key_context("mesh30k transaction leaf v2"));
/// Precomputed context for [`crate::signing::signing_hash`] in the transaction domain.
static MESSAGE: HashContext =
    HashContext::new(|| hash_derive_key_context(Domain::Transaction.context()));

/// Maximum size of an encoded signed transaction, in bytes.
pub const MAX_TRANSACTION_BYTES: usize = 128 * 1_024;
/// Maximum size of an encoded freeze or thaw command, in bytes. It is lower because a command pays
/// no fee, but has room for all operators' signatures.
pub const MAX_COMMAND_BYTES: usize = 4 * 1_024;
/// Maximum weight of a transaction. Enough for a full batch of registrations or payments.
pub const MAX_TRANSACTION_WEIGHT: u64 = 8_000;
/// Maximum number of signatures in one list.
pub const MAX_SIGNATURES: usize = 32;

/// The hashes of a signed transaction, computed together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digests {
    /// Length of the canonical encoding.
    pub bytes: usize,
    pub id: TxId,
    /// The signing hash.
    pub message: Hash,
    /// The leaf hash in the block's transaction tree.
    pub leaf: Hash,
}

/// An unsigned transaction: an account's request to execute one operation.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Transaction {
    /// The target chain.
    pub chain: ChainId,
    /// Hash of that chain's genesis.
    pub genesis: Hash,
    /// The sender.
    pub account: AccountId,
    /// The sender's sequence number, starting at 0. Nonces are consumed in order, and each only
    /// once.
    pub nonce: u64,
    /// Expiry time. A block with a later time cannot execute the transaction.
    pub valid_until: TimeMs,
    /// The maximum fee, including any state fee.
    pub fee_limit: Uftns,
    /// An account that pays the fee and also signs. Allowed only for [`Operation::RegisterHost`],
    /// [`Operation::ChangeAddresses`] and [`Operation::UpdateAgents`].
    pub sponsor: Option<AccountId>,
    /// The operation to execute.
    pub op: Operation,
}

/// A transaction with its signatures.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SignedTransaction {
    /// The unsigned transaction.
    pub tx: Transaction,
    /// Signatures by the account's keys, or by the operators for a freeze or thaw, in strictly
    /// ascending key order.
    pub signatures: Vec<KeyedSignature>,
    /// Signatures by the sponsor's keys, in strictly ascending key order.
    pub sponsor_signatures: Vec<KeyedSignature>,
    /// The initial key policy, required in a multisig account's first transaction. A single-key
    /// account needs none, because its id is derived from the signing key.
    pub policy: Option<KeyPolicy>,
}

impl Transaction {
    /// Creates an unsponsored transaction for this chain.
    pub const fn new(
        context: &ChainContext,
        account: AccountId,
        nonce: u64,
        valid_until: TimeMs,
        fee_limit: Uftns,
        op: Operation,
    ) -> Self {
        Self {
            chain: context.chain,
            genesis: context.genesis,
            account,
            nonce,
            valid_until,
            fee_limit,
            sponsor: None,
            op,
        }
    }

    /// Returns the context of the target chain.
    pub const fn context(&self) -> ChainContext {
        ChainContext {
            chain: self.chain,
            genesis: self.genesis,
        }
    }

    /// Returns the sender, the sponsor and the recipients. May contain duplicates.
    pub fn accounts(&self) -> impl Iterator<Item = AccountId> {
        std::iter::once(self.account)
            .chain(self.sponsor)
            .chain(self.op.receivers())
    }

    /// Returns the transaction id, which does not depend on the signatures.
    pub fn id(&self) -> TxId {
        ID.hasher().hash(&[&encode(self)])
    }

    /// Returns the hash to be signed by the account, any operators and the sponsor. It combines the
    /// transaction id with the signature domain and the chain context.
    pub fn signing_hash(&self) -> Hash {
        MESSAGE
            .hasher()
            .hash(&[&encode(&self.context()), self.id().as_bytes()])
    }

    /// Signs the transaction with these keys.
    pub fn sign(self, keys: &[&SecretKey]) -> SignedTransaction {
        let mut signed = SignedTransaction {
            tx: self,
            signatures: Vec::new(),
            sponsor_signatures: Vec::new(),
            policy: None,
        };
        for key in keys {
            signed.add_signature(key);
        }
        signed
    }

    /// Returns the transaction's weight. The fee is the weight times the base fee.
    pub fn weight(&self) -> u64 {
        BASE_WEIGHT.saturating_add(self.op.weight())
    }

    /// Returns the fee at this base fee.
    pub fn fee(&self, base_fee: Uftns) -> Uftns {
        Uftns(self.weight().saturating_mul(base_fee.0))
    }
}

/// Fixed weight of every transaction, for checking the signature and nonce and charging the fee.
const BASE_WEIGHT: u64 = 10;

impl SignedTransaction {
    /// Adds a signature by an account key or an operator key.
    pub fn add_signature(&mut self, key: &SecretKey) {
        let message = self.tx.signing_hash();
        insert(&mut self.signatures, key, &message);
    }

    /// Adds a signature by one of the sponsor's keys.
    pub fn add_sponsor_signature(&mut self, key: &SecretKey) {
        let message = self.tx.signing_hash();
        insert(&mut self.sponsor_signatures, key, &message);
    }

    /// Iterates over all signatures, with the sponsor's last.
    pub(crate) fn keyed(&self) -> impl Iterator<Item = &KeyedSignature> {
        self.signatures.iter().chain(&self.sponsor_signatures)
    }

    /// Attaches the initial key policy of a multisig account.
    #[must_use]
    pub fn with_policy(mut self, policy: KeyPolicy) -> Self {
        self.policy = Some(policy);
        self
    }

    /// Returns the transaction id.
    pub fn id(&self) -> TxId {
        self.tx.id()
    }

    /// Returns the canonical encoding.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a canonical encoding.
    ///
    /// # Errors
    /// Fails unless `bytes` is exactly one canonical signed transaction of at most
    /// [`MAX_TRANSACTION_BYTES`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CodecError> {
        decode(bytes, MAX_TRANSACTION_BYTES)
    }

    /// Returns the leaf hash in the block's transaction tree. Unlike the id, it covers the
    /// signatures.
    pub fn leaf(&self) -> Hash {
        self.digests().leaf
    }

    /// Computes all hashes, encoding the transaction only once.
    pub fn digests(&self) -> Digests {
        Digester::new().digests(self)
    }
}

/// Checks the stateless size limits of a transaction whose encoded length is `bytes`.
pub(crate) fn check_size(signed: &SignedTransaction, bytes: usize) -> Result<(), Rejection> {
    for list in [&signed.signatures, &signed.sponsor_signatures] {
        if list.len() > MAX_SIGNATURES {
            return Err(Rejection::TooManySignatures {
                found: list.len() as u64,
                max: MAX_SIGNATURES as u64,
            });
        }
    }
    let bytes_max = if signed.tx.op.needs_operators() {
        MAX_COMMAND_BYTES
    } else {
        MAX_TRANSACTION_BYTES
    };
    if bytes > bytes_max {
        return Err(Rejection::TooLarge {
            bytes: bytes as u64,
            max: bytes_max as u64,
        });
    }
    within(Field::Weight, signed.tx.weight(), 0, MAX_TRANSACTION_WEIGHT)
}

/// Runs the checks that need only the chain context. The caller has already checked the size.
pub(crate) fn check_stateless(
    signed: &SignedTransaction,
    context: &ChainContext,
) -> Result<(), Rejection> {
    let tx = &signed.tx;
    if tx.context() != *context {
        return Err(Rejection::WrongChain {
            found: tx.chain,
            expected: context.chain,
        });
    }

    // Strictly ascending keys ensure that no signature counts twice.
    for list in [&signed.signatures, &signed.sponsor_signatures] {
        for (before, after) in list.iter().zip(list.iter().skip(1)) {
            if before.key >= after.key {
                return Err(Rejection::SignatureOrder(after.key));
            }
        }
    }

    if (tx.sponsor.is_some() && !tx.op.is_sponsorable())
        || (tx.sponsor.is_none() && !signed.sponsor_signatures.is_empty())
    {
        return Err(Rejection::SponsorNotAllowed);
    }
    if tx.account != tx.op.sender(tx.account)
        && let Some(keyed) = signed.signatures.first()
    {
        return Err(Rejection::UnauthorisedKey {
            key: keyed.key,
            account: tx.account,
        });
    }
    Ok(())
}

/// Computes the digests of many transactions, reusing its buffer and hashers.
pub(crate) struct Digester {
    bytes: Vec<u8>,
    id: PurposeHasher,
    message: PurposeHasher,
    leaf: PurposeHasher,
}

impl Digester {
    pub(crate) fn new() -> Self {
        Self {
            bytes: Vec::with_capacity(512),
            id: ID.hasher(),
            message: MESSAGE.hasher(),
            leaf: LEAF.hasher(),
        }
    }

    pub(crate) fn digests(&mut self, signed: &SignedTransaction) -> Digests {
        let id = self.id.hash(&[encode_reusing(&signed.tx, &mut self.bytes)]);
        let length = self.bytes.len();
        let message = self.message.hash(&[
            encode_reusing(&signed.tx.context(), &mut self.bytes),
            id.as_bytes(),
        ]);
        let envelope = encode_reusing(
            &(
                &signed.signatures,
                &signed.sponsor_signatures,
                &signed.policy,
            ),
            &mut self.bytes,
        );
        let leaf = self.leaf.hash(&[id.as_bytes(), envelope]);
        Digests {
            bytes: length.saturating_add(envelope.len()),
            id,
            message,
            leaf,
        }
    }
}

/// Encodes a value into a reusable buffer.
fn encode_reusing<'a, T: BorshSerialize>(value: &T, bytes: &'a mut Vec<u8>) -> &'a [u8] {
    bytes.clear();
    encode_into(value, bytes);
    bytes
}

fn insert(list: &mut Vec<KeyedSignature>, key: &SecretKey, message: &Hash) {
    let keyed = KeyedSignature {
        key: key.public(),
        signature: key.sign(message.as_bytes()),
    };
    list.retain(|existing| existing.key != keyed.key);
    list.push(keyed);
    list.sort_by_key(|existing| existing.key);
}
