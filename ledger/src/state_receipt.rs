//! State receipts. They let a light client verify offline that a key has a given value, or is
//! absent, in a certified state.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::finality_proof::{FinalityProof, FinalityProofError};
use crate::genesis::Genesis;
use crate::operators::Operators;
use crate::query;
use crate::records::Account;
use crate::smt;
use crate::smt::{ProofError, StateProof};
use crate::state::{StateError, StateRead, decode_record, keyspace};
use crate::types::AccountId;
use crate::witness::MAX_WITNESS_RECORDS;

/// Maximum length of a requested key, in bytes. No record has a longer key.
pub const MAX_KEY_BYTES: usize = 512;

/// The key of the record that names the operators.
pub const OPERATORS_KEY: &[u8] = keyspace::OPERATORS;

/// Proof of a key's value, or of its absence, after a final block.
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
pub struct StateReceipt {
    /// The storage key of an account or of any other record under the state root.
    #[serde(with = "crate::types::hex_bytes")]
    #[schemars(with = "String")]
    pub key: Vec<u8>,
    /// The value, or `None` if the key is absent.
    #[serde(with = "value_hex")]
    #[schemars(with = "Option<String>")]
    pub value: Option<Vec<u8>>,
    /// Merkle proof from the key to the commitment's state root.
    pub state_proof: StateProof,
    /// Proof that this state root results from a final block.
    #[serde(flatten)]
    pub finality: FinalityProof,
}

/// The reason a state receipt is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateReceiptError {
    /// The finality proof is invalid.
    #[error("the block is not proven to be final")]
    NotFinal(#[from] FinalityProofError),
    /// The state proof is invalid.
    #[error("the value is not proven to be in the certified state")]
    NotInState(#[from] ProofError),
    /// The value is proven, but this build cannot decode it as an account.
    #[error("this version cannot decode the proven value as an account")]
    NoAccount(#[source] StateError),
    /// The value is proven, but it is not the record of the operators.
    #[error("the proven value is not the record of the operators")]
    NoOperators,
}

/// The reason a state receipt or a witness cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProveError {
    /// The state root does not cover this key.
    #[error(
        "key {0} is not in the committed state: its first byte must be one of a, c, e, g, t, and \
         it must be at most {MAX_KEY_BYTES} bytes"
    )]
    NoDomain(String),
    /// A restart command changed the state after the last block.
    #[error(
        "an operator restart changed the state after the last block; retry once the next block has \
         certified it"
    )]
    NotCertified,
    /// A query reads more records than a witness may have.
    #[error("the answer rests on more than {MAX_WITNESS_RECORDS} records; ask for fewer rows")]
    TooManyRecords,
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
}

impl StateReceipt {
    /// Builds a receipt for a key. `finality` must certify this state.
    ///
    /// # Errors
    /// Returns a [`ProveError`] if the state root does not cover the key, or if the state is
    /// uncertified or unreadable.
    pub fn build(
        state: &dyn StateRead,
        key: &[u8],
        finality: FinalityProof,
    ) -> Result<Self, ProveError> {
        let is_committed = key
            .first()
            .is_some_and(|domain| keyspace::COMMITTED.contains(domain));
        if !is_committed || key.len() > MAX_KEY_BYTES {
            let shown: String = hex::encode(key).chars().take(80).collect();
            return Err(ProveError::NoDomain(shown));
        }

        let tip = query::tip(state)?;
        if (tip.block, tip.state_root)
            != (finality.certificate.block, finality.commitment.state_root)
        {
            return Err(ProveError::NotCertified);
        }

        let value = state.get(key)?;
        let state_proof = smt::prove(state, key)?;
        Ok(Self {
            key: key.to_vec(),
            value,
            state_proof,
            finality,
        })
    }

    /// Verifies the receipt against the genesis. Returns the proven value, or `None` if the key is
    /// proven absent.
    pub fn verify(&self, genesis: &Genesis) -> Result<Option<&[u8]>, StateReceiptError> {
        self.finality.verify(genesis)?;
        let root = &self.finality.commitment.state_root;
        let value = self.value.as_deref();
        self.state_proof.verify(root, &self.key, value)?;
        Ok(value)
    }

    /// Returns the account id if the key is an account key.
    pub fn account_id(&self) -> Option<AccountId> {
        let (domain, id) = self.key.split_first()?;
        if *domain != keyspace::ACCOUNTS {
            return None;
        }
        id.try_into().ok().map(AccountId)
    }

    /// Like [`Self::verify`], but decodes the value as an account. Returns `None` if the account is
    /// proven not to exist.
    pub fn verify_account(&self, genesis: &Genesis) -> Result<Option<Account>, StateReceiptError> {
        let Some(bytes) = self.verify(genesis)? else {
            return Ok(None);
        };
        decode_record(&self.key, bytes)
            .map(Some)
            .map_err(StateReceiptError::NoAccount)
    }

    /// Like [`Self::verify`], for a receipt of [`OPERATORS_KEY`]. Returns the operators after the
    /// receipt's block.
    pub fn verify_operators(&self, genesis: &Genesis) -> Result<Operators, StateReceiptError> {
        let value = self.verify(genesis)?;
        if self.key != OPERATORS_KEY {
            return Err(StateReceiptError::NoOperators);
        }
        value
            .and_then(|bytes| decode_record(&self.key, bytes).ok())
            .ok_or(StateReceiptError::NoOperators)
    }
}

/// Serialises an optional value as hexadecimal text or `null`.
pub(crate) mod value_hex {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Vec<u8>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match value {
            Some(bytes) => serializer.serialize_some(&hex::encode(bytes)),
            None => serializer.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Vec<u8>>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        text.map(hex::decode)
            .transpose()
            .map_err(serde::de::Error::custom)
    }
}
