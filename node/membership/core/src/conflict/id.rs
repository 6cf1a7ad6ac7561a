//! Conflict identifiers.

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::SectorId;

/// Identifies a conflict by its sector and the number of its first log record, for example `0:17`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ConflictId {
    pub sector: SectorId,
    pub number: u64,
}

/// The string is not a valid conflict id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid conflict id: expected SECTOR:NUMBER, such as 0:17; see `mesh30k mesh conflict list`"
)]
pub struct ConflictIdError;

impl fmt::Display for ConflictId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.sector, self.number)
    }
}

impl FromStr for ConflictId {
    type Err = ConflictIdError;

    fn from_str(text: &str) -> Result<Self, ConflictIdError> {
        let read = |(sector, number): (&str, &str)| {
            Some(Self {
                sector: SectorId(sector.parse().ok()?),
                number: number.parse().ok()?,
            })
        };
        text.split_once(':').and_then(read).ok_or(ConflictIdError)
    }
}
