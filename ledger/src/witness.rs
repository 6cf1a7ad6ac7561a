//! State witnesses, with which a light client runs a query itself.
//!
//! A server runs the query once, and proves each record that it has read ([`Witness::build`]). The
//! client checks the proofs, and runs the same query on those records ([`Witness::open`]). It takes
//! no computed value from the server, and no query needs a second implementation.
//!
//! The state tree is ordered by the hash of a key, so it cannot prove that a range has no further
//! records. A scan yields only true records, but the server may have left some out;
//! [`ProvenState::has_scanned`] tells whether an answer depends on that.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::finality::{Certificate, Commitment, Header};
use crate::query;
use crate::records::Tip;
use crate::smt::{self, ProofError, StateProof};
use crate::state::{Entry, StateError, StateRead, keyspace};
use crate::state_receipt::{ProveError, value_hex};

/// Maximum number of records in a witness.
pub const MAX_WITNESS_RECORDS: usize = 512;

/// The records that a query reads after a final block, with their proofs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Witness {
    pub header: Header,
    pub commitment: Commitment,
    pub certificate: Certificate,
    pub records: Vec<ProvenRecord>,
}

/// A key's value or absence, with its Merkle proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProvenRecord {
    #[serde(with = "crate::types::hex_bytes")]
    #[schemars(with = "String")]
    pub key: Vec<u8>,
    /// Absent if the key has no value.
    #[serde(with = "value_hex")]
    #[schemars(with = "Option<String>")]
    pub value: Option<Vec<u8>>,
    pub proof: StateProof,
}

impl Witness {
    /// Runs `query` on `state`, and proves what it has read. The other arguments belong to the
    /// state's last block. The witness always includes the operators, because a light client needs
    /// them to judge a restart of the chain.
    ///
    /// # Errors
    /// Fails if the state is uncertified or unreadable, or if the query reads more than
    /// [`MAX_WITNESS_RECORDS`] records.
    pub fn build(
        state: &dyn StateRead,
        header: Header,
        commitment: Commitment,
        certificate: Certificate,
        query: impl FnOnce(&dyn StateRead) -> Result<(), StateError>,
    ) -> Result<Self, ProveError> {
        if query::tip(state)? != tip_after(&header, &commitment) {
            return Err(ProveError::NotCertified);
        }

        let recorder = Recorder {
            state,
            keys: RefCell::new(BTreeSet::from([keyspace::OPERATORS.to_vec()])),
        };
        let result = query(&recorder);
        if recorder.is_full() {
            return Err(ProveError::TooManyRecords);
        }
        result?;

        let mut records = Vec::new();
        for key in recorder.keys.into_inner() {
            records.push(ProvenRecord {
                value: state.get(&key)?,
                proof: smt::prove(state, &key)?,
                key,
            });
        }
        Ok(Self {
            header,
            commitment,
            certificate,
            records,
        })
    }

    /// Checks each record against the commitment, and returns the state that they form. The caller
    /// must check that the block is final, with [`crate::finality_proof::check`].
    pub fn open(&self) -> Result<ProvenState, ProofError> {
        let tip = tip_after(&self.header, &self.commitment);
        let mut records = BTreeMap::from([(keyspace::TIP.to_vec(), Some(encode(&tip)))]);
        for ProvenRecord { key, value, proof } in &self.records {
            proof.verify(&tip.state_root, key, value.as_deref())?;
            records.insert(key.clone(), value.clone());
        }
        Ok(ProvenState {
            records,
            has_scanned: Cell::new(false),
        })
    }
}

/// The state root does not cover the tip, but the certified block determines it.
fn tip_after(header: &Header, commitment: &Commitment) -> Tip {
    Tip {
        height: header.height,
        block: header.id(),
        time: header.time,
        state_root: commitment.state_root,
        round: header.round,
    }
}

/// The part of a state that a witness has proved. Reading any other key is an error.
#[derive(Debug)]
pub struct ProvenState {
    records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    has_scanned: Cell<bool>,
}

impl ProvenState {
    /// Returns whether a query has listed a range of keys, whose completeness is not proved.
    pub const fn has_scanned(&self) -> bool {
        self.has_scanned.get()
    }
}

impl StateRead for ProvenState {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.records.get(key).cloned().ok_or_else(|| {
            StateError::Storage(format!("the witness lacks key {}", hex::encode(key)))
        })
    }

    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        self.has_scanned.set(true);
        Ok(self
            .records
            .range(prefix.max(from).to_vec()..)
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter_map(|(key, value)| Some((key.clone(), value.clone()?)))
            .take(limit)
            .collect())
    }
}

/// Notes the keys that a query reads, and stops it at the limit.
struct Recorder<'a> {
    state: &'a dyn StateRead,
    keys: RefCell<BTreeSet<Vec<u8>>>,
}

impl Recorder<'_> {
    fn is_full(&self) -> bool {
        self.keys.borrow().len() > MAX_WITNESS_RECORDS
    }

    fn note(&self, key: &[u8]) -> Result<(), StateError> {
        if key != keyspace::TIP {
            self.keys.borrow_mut().insert(key.to_vec());
        }
        if self.is_full() {
            return Err(StateError::Storage("the witness is full".to_owned()));
        }
        Ok(())
    }
}

impl StateRead for Recorder<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        self.note(key)?;
        self.state.get(key)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], limit: usize) -> Result<Vec<Entry>, StateError> {
        // One entry beyond the limit is enough to fail.
        let limit = limit.min(MAX_WITNESS_RECORDS.saturating_add(1));
        let entries = self.state.scan(prefix, from, limit)?;
        for (key, _) in &entries {
            self.note(key)?;
        }
        Ok(entries)
    }
}
