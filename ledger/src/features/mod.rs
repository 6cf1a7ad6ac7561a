//! The ledger's business logic, one module per feature.
//!
//! A feature defines its operations, the effects that they return, its records and their key
//! prefixes, and its scheduled actions. [`crate::operation`] lists all operations, and
//! [`crate::execute`] dispatches to them.
//!
//! - Tokens: [`payments`], [`dividends`], [`awards`], [`grants`], [`faucet`].
//! - Paid work: [`escrow`], [`pricing`], [`priority`], [`market`].
//! - Membership: [`accounts`], [`members`], [`topology`], [`validators`], [`staking`].
//! - Control: [`governance`], [`freeze`], [`policy`], [`upgrades`].
//! - Climate: [`carbon`], [`emergency`].
//!
//! Operations write to a state overlay. If an operation is rejected, the executor rolls back all of
//! its writes, so an operation may fail at any point. Tokens that leave a balance must be added to
//! another total; [`crate::invariants`] checks this for every block.

pub mod accounts;
pub mod awards;
pub mod carbon;
pub mod dividends;
pub mod emergency;
pub mod escrow;
pub mod faucet;
pub mod freeze;
pub mod governance;
pub mod grants;
pub mod market;
pub mod members;
pub mod payments;
pub mod policy;
pub mod pricing;
pub mod priority;
pub mod staking;
pub mod topology;
pub mod upgrades;
pub mod validators;
