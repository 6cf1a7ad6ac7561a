//! Per-minute rate limit on sponsored registrations.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// The window in which sponsored registrations are counted.
const SPONSOR_WINDOW_MS: u64 = 60_000;

/// An account's sponsored registrations in the current one-minute window of block time.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub struct Sponsorship {
    /// Start of the window.
    pub since: TimeMs,
    /// Number of registrations in the window.
    pub count: u64,
}

impl Sponsorship {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cs";

    pub(crate) fn key(sponsor: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&sponsor.0])
    }
}

/// Counts one sponsored registration, or rejects it if the rate limit is reached.
pub(super) fn count(working: &mut WorkingState<'_>, sponsor: &AccountId) -> Result<(), ExecError> {
    let key = Sponsorship::key(sponsor);
    let limit = working.parameter(Parameter::SponsoredPerMinute);
    let mut window: Sponsorship = working.read(&key)?.unwrap_or_default();
    if working.now.0.abs_diff(window.since.0) >= SPONSOR_WINDOW_MS {
        window = Sponsorship {
            since: working.now,
            count: 0,
        };
    }
    if window.count >= limit {
        return Err(Rejection::SponsorLimit {
            sponsor: *sponsor,
            limit,
        }
        .into());
    }
    window.count = window.count.saturating_add(1);
    working.write(key, &window);
    Ok(())
}

/// Returns whether a validator pays the fee. A validator does so only after the node has solved a
/// proof-of-work puzzle and the validator has dialled the node's addresses.
pub(super) fn is_paid_by_validator(working: &WorkingState<'_>, call: &Call) -> bool {
    is_validator(working, &call.sponsor.unwrap_or(call.account))
}

/// Returns whether `account` belongs to a current validator.
pub(crate) fn is_validator(working: &WorkingState<'_>, account: &AccountId) -> bool {
    working
        .chain
        .validators
        .0
        .iter()
        .any(|seat| seat.account == *account)
}
