//! The faucet: a daily payment from the treasury, so that a newcomer to a test network can pay for
//! its first tasks.
//!
//! Each account with a registered node may claim once a day. A daily cap limits what Sybil nodes
//! can take. The faucet is off unless the genesis or a vote sets both of its parameters.

pub(crate) mod claim;
mod record;

pub(crate) use record::{FaucetPeriod, FaucetRecord};

use crate::types::Uftns;

/// The usual amount of one claim on a network with a faucet.
pub const USUAL_AMOUNT: Uftns = Uftns::ftns(100);
/// The usual daily cap on a public test network.
pub const USUAL_DAILY_CAP: Uftns = Uftns::ftns(2_500);
