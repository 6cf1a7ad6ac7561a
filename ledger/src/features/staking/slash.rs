//! Slashing based on signed evidence.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{BondRecord, StakeRole};
use crate::codec::encode;
use crate::finality::{Equivocation, SignedHeader, SignedVote, SigningSlot};
use crate::parameters::Parameter;
use crate::rejection::{Done, EvidenceFlaw, Rejection};
use crate::signing::ChainContext;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

const OFFENCES: &[u8] = b"cy";

/// Proves that a validator equivocated (double signing). It signed either two different votes at
/// one height, or two different headers at one height in one Raft term. A validator that keeps a
/// sign log never does this. Evidence is accepted during the epoch of the offence and for the
/// unbonding period after that epoch.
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
pub struct ProveEquivocation(
    /// The evidence. Boxed to keep the operation enum small.
    pub Box<Equivocation>,
);

/// A proven offence was punished.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error(
    "{account} jailed until {jailed_until}; {amount} slashed, {reward} of it paid as a reward, the \
     rest burned"
)]
pub struct Slashed {
    pub account: AccountId,
    /// The amount slashed.
    pub amount: Uftns,
    /// The reporter's share of the slashed amount. The rest is burned.
    pub reward: Uftns,
    /// End of the jail term.
    pub jailed_until: TimeMs,
}

impl ProveEquivocation {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Slashed, ExecError> {
        let evidence = &*self.0;
        let context = working.chain.context;
        check_conflict(evidence, &context).map_err(Rejection::BadEvidence)?;

        let place = evidence.place();
        let seat = working.slashable_validator(place.epoch, place.validator)?;
        if !evidence.is_signed_by(&seat.key, &context) {
            return Err(Rejection::BadEvidence(match evidence {
                Equivocation::Votes { .. } => EvidenceFlaw::VoteSignature,
                Equivocation::Headers { .. } => EvidenceFlaw::HeaderSignature,
            })
            .into());
        }

        // Each offence is punished once, however many proofs of it exist.
        let key = offence_key(&place);
        if working.get(&key)?.is_some() {
            return Err(Rejection::AlreadyDone(Done::OffencePunished).into());
        }
        working.write(key, &call.id);

        let share = working.parameter(Parameter::SlashPpm);
        let (amount, reward) = penalize(
            working,
            &seat.account,
            StakeRole::Validator,
            share,
            &call.account,
        )?;

        // Always jail the offender. It may have no stake to slash, and a rich validator could
        // otherwise treat slashing as an acceptable cost.
        let jailed_until = working.jail(&seat.account, &call.id)?;
        Ok(Slashed {
            account: seat.account,
            amount,
            reward,
            jailed_until,
        })
    }
}

/// Checks that the two messages conflict: they must be for this chain, share a `SigningSlot` and
/// differ.
fn check_conflict(evidence: &Equivocation, context: &ChainContext) -> Result<(), EvidenceFlaw> {
    let must = |holds: bool, why| if holds { Ok(()) } else { Err(why) };
    let [one, other] = evidence.places();
    match evidence {
        Equivocation::Votes {
            first: SignedVote { vote: a, .. },
            second: SignedVote { vote: b, .. },
        } => {
            must(
                a.context == *context && b.context == *context,
                EvidenceFlaw::VoteChain,
            )?;
            must(one == other, EvidenceFlaw::VotesUnrelated)?;
            must(a != b, EvidenceFlaw::VotesIdentical)
        }
        Equivocation::Headers {
            first: SignedHeader { header: a, .. },
            second: SignedHeader { header: b, .. },
        } => {
            must(
                a.chain == context.chain && b.chain == context.chain,
                EvidenceFlaw::HeaderChain,
            )?;
            must(one == other, EvidenceFlaw::HeadersUnrelated)?;
            must(a != b, EvidenceFlaw::HeadersIdentical)
        }
    }
}

/// Slashes a share of the offender's stake for a role, rounded up, and pays part of it to the
/// reporter. An offender that reports itself gets no reward. Returns the amount slashed and the
/// reward.
pub(crate) fn penalize(
    working: &mut WorkingState<'_>,
    offender: &AccountId,
    role: StakeRole,
    share_ppm: u64,
    prover: &AccountId,
) -> Result<(Uftns, Uftns), ExecError> {
    let key = BondRecord::key(offender);
    let mut record: BondRecord = working.read(&key)?.unwrap_or_default();
    let slashable = record.answering(role);
    if slashable.is_zero() {
        return Ok((Uftns::ZERO, Uftns::ZERO));
    }

    let part = |of: Uftns, ppm: u64| u128::from(of.0).saturating_mul(u128::from(ppm));
    let wanted = u64::try_from(part(slashable, share_ppm).div_ceil(1_000_000)).unwrap_or(u64::MAX);
    let amount = record.take(role, Uftns(wanted));
    working.write(key, &record);

    let reward_ppm = if prover == offender {
        0
    } else {
        working.parameter(Parameter::SlashRewardPpm)
    };
    let reward = part(amount, reward_ppm)
        .checked_div(1_000_000)
        .and_then(|reward| u64::try_from(reward).ok());
    let reward = Uftns(reward.unwrap_or(0));

    working.slash(offender, amount, reward, prover)?;
    Ok((amount, reward))
}

/// Returns the storage key that marks an equivocation as punished. The stored value is the id of
/// the transaction that proved it.
pub(crate) fn offence_key(place: &SigningSlot) -> Vec<u8> {
    key(OFFENCES, &[&encode(place)])
}
