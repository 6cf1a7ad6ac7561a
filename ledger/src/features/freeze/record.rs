//! The record of an active freeze.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::state::keyspace::key;
use crate::types::{Scope, TimeMs, TxId};

/// An active freeze.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct FreezeRecord {
    /// The frozen part of the mesh.
    pub scope: Scope,
    pub reason: String,
    /// Block time at which the freeze started.
    pub since: TimeMs,
    /// Time at which the freeze expires.
    pub until: TimeMs,
    /// Id of the freeze transaction.
    pub order: TxId,
}

impl FreezeRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gf";

    pub(crate) fn key(scope: &Scope) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(scope)])
    }
}
