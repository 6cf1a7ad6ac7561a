//! Staking: bonding, unbonding, slashing and jailing.

pub(crate) mod bond;
mod bond_record;
mod jail;
mod jail_record;
pub(crate) mod slash;

pub use bond_record::{BondRecord, StakeRole, StakeRoleError, Unbonding};
pub use jail_record::JailRecord;
