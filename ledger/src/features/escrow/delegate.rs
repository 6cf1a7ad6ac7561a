//! Delegating the management of an escrow.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Escrow;
use super::own::own_open_escrow;
use crate::types::{AccountId, EscrowId};
use crate::working::{Call, ExecError, WorkingState};

/// Replaces the manager of an open escrow. The sender must be the opener, and may name itself to revoke a delegation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct EscrowDelegate {
    pub escrow: EscrowId,
    /// The account that may release parts, cancel the escrow and declare its purpose.
    pub manager: AccountId,
}

/// An escrow has a new manager.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("escrow {escrow} is now managed by {manager}")]
pub struct EscrowDelegated {
    pub escrow: EscrowId,
    pub manager: AccountId,
}

impl EscrowDelegate {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<EscrowDelegated, ExecError> {
        let escrow = own_open_escrow(working, call, &self.escrow)?;
        working.write(Escrow::key(&self.escrow), &Escrow { manager: self.manager, ..escrow });
        Ok(EscrowDelegated { escrow: self.escrow, manager: self.manager })
    }
}
