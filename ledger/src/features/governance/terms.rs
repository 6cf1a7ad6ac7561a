//! Terms of office for roles and validators: staggering and term limits.
//!
//! A role ends with its term. A validator whose term has ended stays until a successor replaces it.
//! Otherwise a third of the power could shrink the validator set by blocking every election.
//! Private meshes have no terms.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Office, Rules};
use crate::codec::encode;
use crate::parameters::{Parameter, Parameters};
use crate::records::Due;
use crate::rejection::Rejection;
use crate::state::keyspace::{self, key};
use crate::state::{StateError, decode_record};
use crate::types::{AccountId, ElectedRole, NodeId, TimeMs};
use crate::working::leap::Leap;
use crate::working::{ExecError, WorkingState};

/// The latest term of an office holder. The record outlives the term, because the term limit needs
/// it.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct TermRecord {
    /// Start of the first of the consecutive terms.
    pub since: TimeMs,
    /// End of the term (exclusive). `None` in a private mesh, until the holder is dismissed.
    pub until: Option<TimeMs>,
    /// Time from which the holder can be re-elected. The ledger then opens the election, unless
    /// this is the last term.
    pub election_at: Option<TimeMs>,
    /// Number of consecutive terms, including this one. A break of one term resets it.
    pub consecutive: u32,
}

impl TermRecord {
    /// Key prefix of the terms in roles.
    pub(crate) const ROLES: &'static [u8] = b"go";
    /// Key prefix of the validators' terms.
    pub(crate) const VALIDATORS: &'static [u8] = b"gs";

    /// Returns the key prefix of all holders of one role.
    pub(crate) fn keys_of(role: ElectedRole) -> Vec<u8> {
        key(Self::ROLES, &[&encode(&role)])
    }

    pub(crate) fn key(office: Office) -> Vec<u8> {
        match office {
            Office::Role(role, account) => key(&Self::keys_of(role), &[&account.0]),
            Office::Validator(node) => key(Self::VALIDATORS, &[&node.0.to_be_bytes()]),
        }
    }

    /// Returns whether the term has not ended at `now`.
    pub fn is_running(&self, now: TimeMs) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// Returns a term that never ends, as in a private mesh.
    pub(crate) const fn unlimited(since: TimeMs) -> Self {
        Self {
            since,
            until: None,
            election_at: None,
            consecutive: 1,
        }
    }

    /// Returns a first term in an office with `holders` holders, whose other terms end at
    /// `other_ends`.
    ///
    /// To stagger the terms, the possible ends are spread evenly over the second half of a full
    /// term, one per holder. The term gets the latest end that is not close to another holder's.
    pub(crate) fn staggered(
        start: TimeMs,
        holders: usize,
        other_ends: &[TimeMs],
        parameters: &Parameters,
    ) -> Self {
        let term_ms = parameters.get(Parameter::TermMs);
        let holders = holders as u64;
        let gap_ms = term_ms.checked_div(holders.saturating_mul(2)).unwrap_or(0);
        let until = (0..holders)
            .map(|slot| start.plus_ms(term_ms.saturating_sub(gap_ms.saturating_mul(slot))))
            .find(|end| {
                other_ends
                    .iter()
                    .all(|other| end.0.abs_diff(other.0) >= gap_ms.div_euclid(2))
            })
            .unwrap_or_else(|| start.plus_ms(term_ms));
        Self::unlimited(start).ending_at(until, start, parameters)
    }

    /// Sets the end. The election opens early enough to finish before it, and at least a sixth of a
    /// term before it.
    fn ending_at(self, until: TimeMs, now: TimeMs, parameters: &Parameters) -> Self {
        let vote_ms = Rules::of(parameters).longest_ms();
        let lead_ms = vote_ms
            .saturating_add(vote_ms.div_ceil(4))
            .max(parameters.get(Parameter::TermMs).div_ceil(6));
        let election_at = TimeMs(until.0.saturating_sub(lead_ms)).max(now.plus_ms(1));
        Self {
            until: Some(until),
            election_at: Some(election_at),
            ..self
        }
    }
}

/// Returns the term that an appointment would start now. Rejects a re-election that is too early or
/// over the limit.
pub(crate) fn next_term(
    working: &WorkingState<'_>,
    office: Office,
) -> Result<TermRecord, ExecError> {
    let now = working.now;
    let parameters = &working.chain.parameters;
    if working.kind().is_membership_closed() {
        return Ok(TermRecord::unlimited(now));
    }

    let other_ends = other_ends(working, office)?;
    let first_term = TermRecord::staggered(
        now,
        other_ends.len().saturating_add(1),
        &other_ends,
        parameters,
    );
    let Some(last) = working.read::<TermRecord>(&TermRecord::key(office))? else {
        return Ok(first_term);
    };

    // After a full term out of office, the count of consecutive terms starts again.
    let term_ms = parameters.get(Parameter::TermMs);
    let is_seated =
        matches!(office, Office::Validator(node) if working.chain.validators.get(node).is_some());
    let until = last.until.unwrap_or(now);
    let eligible_at = if is_seated { until.max(now) } else { until }.plus_ms(term_ms);
    if now >= eligible_at {
        return Ok(first_term);
    }

    let max = parameters.get(Parameter::MaxConsecutiveTerms);
    if u64::from(last.consecutive) >= max {
        return Err(Rejection::TermLimit { max, eligible_at }.into());
    }

    let consecutive = last.consecutive.saturating_add(1);
    match last.election_at {
        Some(from) if now < from => Err(Rejection::InOffice {
            until,
            election_at: from,
        }
        .into()),
        _ if now < until => Ok(TermRecord {
            consecutive,
            ..last
        }
        .ending_at(until.plus_ms(term_ms), now, parameters)),
        _ => Ok(TermRecord {
            consecutive,
            ..first_term
        }),
    }
}

/// Returns the ends of the running terms of the other holders of the same office.
fn other_ends(working: &WorkingState<'_>, office: Office) -> Result<Vec<TimeMs>, StateError> {
    let mut terms = Vec::new();
    match office {
        Office::Role(role, me) => {
            terms.extend(
                working
                    .terms(role)?
                    .into_iter()
                    .filter(|(account, _)| *account != me)
                    .map(|(_, term)| term),
            );
        }
        Office::Validator(me) => {
            for seat in working
                .chain
                .validators
                .0
                .iter()
                .filter(|seat| seat.node != me)
            {
                terms.extend(
                    working.read::<TermRecord>(&TermRecord::key(Office::Validator(seat.node)))?,
                );
            }
        }
    }
    Ok(terms
        .iter()
        .filter_map(|term| term.until)
        .filter(|until| working.now < *until)
        .collect())
}

/// Returns the validators whose terms have ended, in the order of those ends.
pub(crate) fn overdue_validators(working: &WorkingState<'_>) -> Result<Vec<NodeId>, StateError> {
    let mut overdue = Vec::new();
    for seat in &working.chain.validators.0 {
        let term = working.read::<TermRecord>(&TermRecord::key(Office::Validator(seat.node)))?;
        overdue.extend(
            term.filter(|term| !term.is_running(working.now))
                .map(|term| (term.until, seat.node)),
        );
    }
    overdue.sort_unstable();
    Ok(overdue.into_iter().map(|(_, node)| node).collect())
}

/// Starts the holder's next term, and schedules the election at its end.
pub(crate) fn begin(working: &mut WorkingState<'_>, office: Office) -> Result<(), ExecError> {
    let term = next_term(working, office)?;
    working.write(TermRecord::key(office), &term);
    if let Some(at) = term.election_at {
        working.schedule(at, &Due::Election(office));
    }
    Ok(())
}

/// Ends the holder's term now, and cancels its scheduled election.
pub(crate) fn end(working: &mut WorkingState<'_>, office: Office) -> Result<(), StateError> {
    if let Some(term) = working.read::<TermRecord>(&TermRecord::key(office))? {
        if let Some(at) = term.election_at {
            working.remove(keyspace::due(at, &Due::Election(office)));
        }
        working.write(
            TermRecord::key(office),
            &TermRecord {
                until: Some(working.now),
                election_at: None,
                ..term
            },
        );
    }
    Ok(())
}

/// Ends all roles of an account now.
pub(crate) fn end_roles(
    working: &mut WorkingState<'_>,
    account: AccountId,
) -> Result<(), StateError> {
    for &role in ElectedRole::ALL {
        end(working, Office::Role(role, account))?;
    }
    Ok(())
}

/// Updates the validators' terms at the start of an epoch.
///
/// A node that lost its seat loses its term, so that a vote can seat it again at once. A node
/// seated by a restart begins its first term. Only votes and restarts create these records, so the
/// scan is short.
pub(crate) fn follow_validators(working: &mut WorkingState<'_>) -> Result<(), ExecError> {
    if working.kind().is_membership_closed() {
        return Ok(());
    }
    let seated: Vec<NodeId> = working
        .chain
        .validators
        .0
        .iter()
        .map(|seat| seat.node)
        .collect();

    for (key, value) in working.scan(TermRecord::VALIDATORS, usize::MAX)? {
        let id = key.strip_prefix(TermRecord::VALIDATORS).unwrap_or_default();
        let node = NodeId(u64::from_be_bytes(decode_record(&key, id)?));
        if !seated.contains(&node)
            && decode_record::<TermRecord>(&key, &value)?
                .election_at
                .is_some()
        {
            end(working, Office::Validator(node))?;
        }
    }

    for office in seated.into_iter().map(Office::Validator) {
        if working.get(&TermRecord::key(office))?.is_none() {
            begin(working, office)?;
        }
    }
    Ok(())
}

/// Returns the terms of the seated validators, and all terms in roles.
fn current(working: &WorkingState<'_>) -> Result<Vec<(Office, TermRecord)>, StateError> {
    let mut terms = Vec::new();
    for &role in ElectedRole::ALL {
        terms.extend(
            working
                .terms(role)?
                .into_iter()
                .map(|(account, term)| (Office::Role(role, account), term)),
        );
    }
    for seat in &working.chain.validators.0 {
        let office = Office::Validator(seat.node);
        terms.extend(
            working
                .read::<TermRecord>(&TermRecord::key(office))?
                .map(|term| (office, term)),
        );
    }
    Ok(terms)
}

/// Moves each term by a leap in block time, so that its remaining time is unchanged.
pub(crate) fn shift(working: &mut WorkingState<'_>, leap: Leap) -> Result<(), StateError> {
    for (office, term) in current(working)? {
        // An election that has opened must not open again.
        if let Some(at) = term.election_at.filter(|at| *at > working.tip.time) {
            leap.reschedule(working, at, &Due::Election(office))?;
        }
        let since = leap.shift(term.since);
        let until = term.until.map(|time| leap.shift(time));
        let election_at = term.election_at.map(|time| leap.shift(time));
        working.write(
            TermRecord::key(office),
            &TermRecord {
                since,
                until,
                election_at,
                ..term
            },
        );
    }
    Ok(())
}

/// Handles a rewind of block time: ends again the terms of dismissed holders, which would otherwise
/// be running again.
pub(crate) fn on_rewind(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    for (office, term) in current(working)? {
        let is_dismissed = matches!(office, Office::Role(..))
            && term.until.is_some()
            && term.election_at.is_none();
        if is_dismissed && term.is_running(working.now) {
            end(working, office)?;
        }
    }
    Ok(())
}
