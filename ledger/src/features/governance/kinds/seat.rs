//! Validator-set changes by vote. A proposal requests the change of one seat, and a readiness check
//! carries it out.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

use crate::features::governance::terms;
use crate::features::staking::{BondRecord, StakeRole};
use crate::features::upgrades;
use crate::features::validators::{MAX_SEATS, PendingSeats, readiness, seats};
use crate::finality::Validator;
use crate::keys::PublicKey;
use crate::parameters::Parameter;
use crate::rejection::{Done, Limit, Rejection};
use crate::types::{NodeId, Office, Uftns};
use crate::working::{ExecError, WorkingState};

/// Approves a candidate or a validator's new key, re-elects a validator, or removes either.
///
/// Once there are four validators, a new one replaces the validator whose term ended first, if any
/// term has ended.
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
pub struct SeatChange {
    pub node: NodeId,
    /// The key with which the node will sign headers and votes. A validator's current key re-elects
    /// it. `None` removes the validator or the candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PublicKey>,
}

/// Approves a node to take the seat of a validator that is dead or leaves.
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
pub struct StandbyApproval {
    pub node: NodeId,
    /// The key with which the node will sign headers and votes.
    pub key: PublicKey,
}

/// The result of a [`SeatChange`] in the current state.
pub(crate) enum Plan {
    /// The validator begins its next term.
    ReElect,
    /// The change is requested. Holds the pending seat changes, including this one.
    Request(PendingSeats),
}

impl fmt::Display for SeatChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key {
            Some(key) => write!(
                f,
                "node {} is approved as a validator, with key {key}",
                self.node
            ),
            None => write!(f, "node {} leaves the validator set", self.node),
        }
    }
}

impl fmt::Display for StandbyApproval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, key } = self;
        write!(
            f,
            "node {node} stands by to replace a validator that is dead or leaves, with key {key}"
        )
    }
}

impl StandbyApproval {
    pub(super) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        upgrades::protocol(working)?.must_have(upgrades::STANDBYS)?;
        if seats::upcoming(working)?.get(self.node).is_some() {
            return Err(Rejection::AlreadyDone(Done::ValidatorSeated(self.node)).into());
        }
        self.as_candidate().plan(working).map(drop)
    }

    /// Returns the change that ends the approval.
    pub(super) fn apply(&self, working: &mut WorkingState<'_>) -> Result<SeatChange, ExecError> {
        self.as_candidate().apply(working)?;
        let mut standbys = seats::standbys(working)?;
        standbys.nodes.insert(self.node);
        seats::store_standbys(working, &standbys)?;
        Ok(SeatChange {
            node: self.node,
            key: None,
        })
    }

    const fn as_candidate(&self) -> SeatChange {
        SeatChange {
            node: self.node,
            key: Some(self.key),
        }
    }
}

impl SeatChange {
    /// Works out the change, or rejects it.
    pub(crate) fn plan(&self, working: &WorkingState<'_>) -> Result<Plan, ExecError> {
        if working.kind().is_membership_closed() {
            return Err(Rejection::ValidatorsAutomatic.into());
        }

        let current = seats::upcoming(working)?;
        let mut pending = seats::pending(working)?;
        let office = Office::Validator(self.node);
        match (self.key, current.get(self.node)) {
            (None, _) => pending.dismiss(self.node, &current)?,
            (Some(_), _) if pending.leaving.contains(&self.node) => {
                return Err(Rejection::AlreadyDone(Done::ValidatorLeaving(self.node)).into());
            }
            (Some(key), Some(seat)) if seat.key == key => {
                working.must_not_be_jailed(&seat.account)?;
                terms::next_term(working, office)?;
                return Ok(Plan::ReElect);
            }
            (Some(key), seated) => {
                let seat = self.candidate(working, key)?;
                let mut others = current
                    .0
                    .iter()
                    .chain(pending.candidates.iter().map(|candidate| &candidate.seat));
                if others.any(|other| other.key == key && *other != seat) {
                    return Err(Rejection::AlreadyDone(Done::ValidatorKeyInUse(key)).into());
                }

                pending.approve(seat, working.now);
                // Replacing a key starts no term, and needs no further seat.
                if seated.is_none() {
                    terms::next_term(working, office)?;
                    check_size(working, &pending.requested(&current))?;
                }
            }
        }
        Ok(Plan::Request(pending))
    }

    pub(super) fn apply(&self, working: &mut WorkingState<'_>) -> Result<Option<Self>, ExecError> {
        let Plan::Request(pending) = self.plan(working)? else {
            terms::begin(working, Office::Validator(self.node))?;
            return Ok(None);
        };
        let before = seats::pending(working)?.requested(&seats::upcoming(working)?);
        let key = before
            .iter()
            .find(|seat| seat.node == self.node)
            .map(|seat| seat.key);
        seats::request(working, pending)?;

        // A standby that is approved as a validator no longer waits for a vacancy.
        let mut standbys = seats::standbys(working)?;
        standbys.nodes.remove(&self.node);
        seats::store_standbys(working, &standbys)?;

        Ok(Some(Self {
            node: self.node,
            key,
        }))
    }

    /// Returns the node's seat with a new key, if the node qualifies.
    fn candidate(
        &self,
        working: &WorkingState<'_>,
        key: PublicKey,
    ) -> Result<Validator, ExecError> {
        if !key.is_valid() {
            return Err(Rejection::BadKey(key).into());
        }
        let node = readiness::eligible_node(working, self.node)?;

        let needed = Uftns(working.parameter(Parameter::ValidatorBond));
        let bond: BondRecord = working
            .read(&BondRecord::key(&node.account))?
            .unwrap_or_default();
        let bonded = bond
            .bonded
            .get(&StakeRole::Validator)
            .copied()
            .unwrap_or_default();
        if bonded < needed {
            return Err(Rejection::BondTooSmall {
                role: StakeRole::Validator,
                needed,
                bonded,
            }
            .into());
        }

        Ok(Validator {
            node: node.id,
            key,
            account: node.account,
        })
    }
}

/// Rejects more nodes than there are seats. A validator whose term has ended does not count,
/// because it makes room.
fn check_size(working: &WorkingState<'_>, requested: &[Validator]) -> Result<(), ExecError> {
    let overdue = terms::overdue_validators(working)?;
    let nodes: BTreeSet<NodeId> = requested
        .iter()
        .map(|seat| seat.node)
        .filter(|node| !overdue.contains(node))
        .collect();
    if nodes.len() > MAX_SEATS {
        return Err(Rejection::TooMany {
            what: Limit::Validators,
            found: nodes.len() as u64,
            max: MAX_SEATS as u64,
        }
        .into());
    }
    Ok(())
}
