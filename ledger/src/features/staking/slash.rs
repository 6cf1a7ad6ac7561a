//! Penalties on proof.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BondRecord, StakeRole};
use crate::codec::encode;
use crate::features::reputation;
use crate::finality::{Equivocation, SignedHeader, SignedVote, SigningPlace};
use crate::parameters::Parameter;
use crate::rejection::Rejection;
use crate::signing::ChainContext;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs, Uftns};
use crate::working::{Call, Stop, Working};

const OFFENCES: &[u8] = b"cy";

/// Two votes of one validator at one height, or two headers of one proposer at one height in one term, that say different things:
/// nobody who keeps a sign-log can have signed both. Counts while the epoch they are of runs, and for as long after it as bonds answer.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ProveEquivocation(
    /// What is shown. Boxed: every operation would be as large.
    pub Box<Equivocation>,
);

/// A proven offence was punished.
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
#[error(
    "{account} locked out until {jailed_until}; {amount} taken from its bond, {reward} of it as a reward, the rest burned"
)]
pub struct Slashed {
    pub account: AccountId,
    /// What was taken.
    pub amount: Uftns,
    /// What of it went to whoever proved it; the rest is burned.
    pub reward: Uftns,
    /// It is locked out until then.
    pub jailed_until: TimeMs,
}

impl ProveEquivocation {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Slashed, Stop> {
        let no = |why: &str| Rejection::BadEvidence(why.into());
        let (shown, context) = (&*self.0, working.chain.context);
        contradict(shown, &context).map_err(no)?;
        let place = shown.place();
        let seat = working.answering_seat(place.epoch, place.validator)?;
        if !shown.is_signed_by(&seat.key, &context) {
            return Err(no(match shown {
                Equivocation::Votes { .. } => "a vote is not signed by the validator's key",
                Equivocation::Headers { .. } => "a header is not signed by the validator's key",
            })
            .into());
        }
        let key = offence_key(&place);
        if working.get(&key)?.is_some() {
            return Err(Rejection::AlreadyDone("this offence was punished".into()).into());
        }
        working.write(key, &call.id);
        let share = working.parameter(Parameter::SlashPpm);
        working.judge(&seat.account, reputation::EQUIVOCATED, &call.id)?;
        let (amount, reward) = penalize(working, &seat.account, StakeRole::Validator, share, &call.account)?;
        // Not every validator has a bond, and a bond is no licence: either way it is locked out.
        let jailed_until = working.jail(&seat.account, &call.id)?;
        Ok(Slashed { account: seat.account, amount, reward, jailed_until })
    }
}

/// Whether the two are of this chain, for one place, and say different things; else why not.
fn contradict(shown: &Equivocation, context: &ChainContext) -> Result<(), &'static str> {
    let must = |holds: bool, why| if holds { Ok(()) } else { Err(why) };
    let [one, other] = shown.places();
    match shown {
        Equivocation::Votes { first: SignedVote { vote: a, .. }, second: SignedVote { vote: b, .. } } => {
            must(a.context == *context && b.context == *context, "a vote is for another chain")?;
            must(
                one == other,
                "the votes differ in validator, phase, epoch, round or height; only one of the two at one place is an offence",
            )?;
            must(a != b, "the votes say the same")
        }
        Equivocation::Headers { first: SignedHeader { header: a, .. }, second: SignedHeader { header: b, .. } } => {
            must(a.chain == context.chain && b.chain == context.chain, "a header is for another chain")?;
            must(
                one == other,
                "the headers differ in proposer, epoch, round, term or height; only one of the two at one place is an offence",
            )?;
            must(a != b, "the headers say the same")
        }
    }
}

/// Takes a share of what answers for a duty, rounded up, which is nothing where nothing does; part of it rewards whoever proved the
/// offence. An offender gets no reward for proving its own.
pub(crate) fn penalize(
    working: &mut Working<'_>,
    offender: &AccountId,
    duty: StakeRole,
    share_ppm: u64,
    prover: &AccountId,
) -> Result<(Uftns, Uftns), Stop> {
    let key = BondRecord::key(offender);
    let mut record: BondRecord = working.read(&key)?.unwrap_or_default();
    let answering = record.answering(duty);
    if answering.is_zero() {
        return Ok((Uftns::ZERO, Uftns::ZERO));
    }
    let part = |of: Uftns, ppm: u64| u128::from(of.0).saturating_mul(u128::from(ppm));
    let wanted = u64::try_from(part(answering, share_ppm).div_ceil(1_000_000)).unwrap_or(u64::MAX);
    let amount = record.take(duty, Uftns(wanted));
    working.write(key, &record);
    let reward_ppm = if prover == offender { 0 } else { working.parameter(Parameter::SlashRewardPpm) };
    let reward = part(amount, reward_ppm).checked_div(1_000_000).and_then(|reward| u64::try_from(reward).ok());
    let reward = Uftns(reward.unwrap_or(0));
    working.slash(offender, amount, reward, prover)?;
    Ok((amount, reward))
}

/// One offence: what a validator signed at one place, whatever it says. Leads to the transaction that proved it.
pub(crate) fn offence_key(place: &SigningPlace) -> Vec<u8> {
    key(OFFENCES, &[&encode(place)])
}
