//! Imports of carbon credits.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use crate::features::carbon::credits::{MAX_ISSUE_UG, issue};
use crate::features::governance::MAX_TITLE_BYTES;
use crate::rejection::{Field, Rejection, within};
use crate::types::{AccountId, CarbonMass};
use crate::working::{ExecError, WorkingState};

/// An import of carbon credits. An external carbon registry has retired them, so they can be
/// reissued on this ledger.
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
pub struct CreditImport {
    /// The recipient.
    pub to: AccountId,
    /// Amount in micrograms of CO2e, 1 to [`MAX_ISSUE_UG`].
    pub amount_ug: u64,
    /// Name of the external carbon registry and the credits' serial numbers, 1 to
    /// [`MAX_TITLE_BYTES`] bytes.
    pub source: String,
}

impl fmt::Display for CreditImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of carbon credits to {}, from {}",
            CarbonMass(self.amount_ug),
            self.to,
            self.source
        )
    }
}

impl CreditImport {
    pub(super) fn check(&self) -> Result<(), Rejection> {
        within(
            Field::Source,
            self.source.len() as u64,
            1,
            MAX_TITLE_BYTES as u64,
        )?;
        within(Field::Credits, self.amount_ug, 1, MAX_ISSUE_UG)
    }

    pub(super) fn apply(&self, working: &mut WorkingState<'_>) -> Result<(), ExecError> {
        issue(working, &self.to, self.amount_ug).map(drop)
    }
}
