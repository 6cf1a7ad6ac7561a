//! What the ledger is for, feature by feature: operations with their records, keys and what falls due.

pub mod accounts;
pub mod auction;
pub mod carbon;
pub mod content;
pub mod dividends;
pub mod emergency;
pub mod emission;
pub mod escrow;
pub mod freeze;
pub mod governance;
pub mod grants;
pub mod market;
pub mod payments;
pub mod pricing;
pub mod purpose;
pub mod quota;
pub mod reputation;
pub mod staking;
pub mod topology;
pub mod upgrades;
pub mod validators;
