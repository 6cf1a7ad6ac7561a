//! What accounts pay for others, by the minute.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs};
use crate::working::{Call, Stop, Working};

/// The window in which sponsored registrations are counted.
const SPONSOR_WINDOW_MS: u64 = 60_000;

/// What an account has sponsored in the running minute of block time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Sponsorship {
    /// When the minute began.
    pub since: TimeMs,
    /// Registrations in it.
    pub count: u64,
}

impl Sponsorship {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cs";

    pub(crate) fn key(sponsor: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&sponsor.0])
    }
}

/// Counts one more, unless it was the last of the minute already.
pub(super) fn count(working: &mut Working<'_>, sponsor: &AccountId) -> Result<(), Stop> {
    let key = Sponsorship::key(sponsor);
    let limit = working.parameter(Parameter::SponsoredPerMinute);
    let mut window: Sponsorship = working.read(&key)?.unwrap_or_default();
    if working.now.since_ms(window.since) >= SPONSOR_WINDOW_MS {
        window = Sponsorship { since: working.now, count: 0 };
    }
    if window.count >= limit {
        return Err(Rejection::SponsorLimit { sponsor: *sponsor, limit }.into());
    }
    window.count = window.count.saturating_add(1);
    working.write(key, &window);
    Ok(())
}

/// Whether a validator pays the fee, which it does only after a puzzle was solved and the addresses named were dialled.
pub(super) fn is_vouched(working: &Working<'_>, call: &Call<'_>) -> bool {
    let payer = call.sponsor.unwrap_or(call.account);
    working.chain.validators.0.iter().any(|seat| seat.account == payer)
}
