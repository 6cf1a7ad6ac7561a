//! The faucet: a daily payment from the treasury, so that a newcomer to a test network can pay for
//! its first tasks.
//!
//! Each account with a registered node may claim once a day. A daily cap limits what Sybil nodes
//! can take. The faucet is off unless the genesis or a vote sets both of its parameters.
//!
//! The *access fund* is a part of that cap. Only accounts that are attested to be in a vulnerable
//! country can claim from it, and their claims are twice as large. It is a capped gift like the
//! rest, so no amount of invented work increases it.

pub(crate) mod claim;
mod record;

pub(crate) use record::{FaucetPeriod, FaucetRecord};

use crate::parameters::{Parameter, Parameters};
use crate::types::Uftns;

/// The usual amount of one claim on a network with a faucet.
pub const USUAL_AMOUNT: Uftns = Uftns::ftns(100);
/// The usual daily cap on a public test network.
pub const USUAL_DAILY_CAP: Uftns = Uftns::ftns(2_500);

/// The access fund's share of the daily cap.
const ACCESS_FUND_PPM: u64 = 200_000;
/// An account in a vulnerable country claims this multiple of the usual amount.
const ACCESS_CLAIM_FACTOR: u64 = 2;

/// Returns the part of the daily cap that is reserved for accounts in vulnerable countries. It is
/// rounded down to whole claims, so a very small faucet reserves nothing.
pub fn access_fund(parameters: &Parameters) -> Uftns {
    let share = Uftns(parameters.get(Parameter::FaucetPerPeriod)).share(ACCESS_FUND_PPM);
    let rest_uftns = share.0.checked_rem(access_claim(parameters).0);
    share.saturating_sub(Uftns(rest_uftns.unwrap_or(0)))
}

/// Returns the amount that an account in a vulnerable country may claim.
fn access_claim(parameters: &Parameters) -> Uftns {
    let usual_uftns = parameters.get(Parameter::FaucetAmount);
    Uftns(usual_uftns.saturating_mul(ACCESS_CLAIM_FACTOR))
}
