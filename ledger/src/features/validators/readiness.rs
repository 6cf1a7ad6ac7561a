//! Readiness checks, which precede every change of a public network's validator set.
//!
//! A check opens when a change is requested, when a node that missed the last check reports, and
//! once a day while a change is pending, or more often while there is a standby. It ends when all
//! requested nodes have reported, or after [`READINESS_CHECK_MS`].

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::pending::{APPROVAL_MS, PendingSeats, ReadinessCheck};
use super::seats;
use super::standby::{STANDBY_CHECK_MS, Standbys};
use crate::codec::encode;
use crate::features::governance::terms;
use crate::features::members::check_possession;
use crate::features::topology::NodeRecord;
use crate::finality::{Validator, ValidatorSet};
use crate::keys::{PublicKey, SecretKey};
use crate::rejection::{Done, Field, Missing, Rejection, within};
use crate::signing::{ChainContext, Domain, KeyedSignature, signing_hash};
use crate::state::{StateError, keyspace};
use crate::types::{AccountId, Hash, NodeId, Office, PERIOD_MS, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Time for which a check collects reports. It is also the maximum age of the block that a report
/// names.
pub const READINESS_CHECK_MS: u64 = 15_000;

/// Reports that a validator or a candidate is up and in sync. Nodes send this operation
/// automatically.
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
pub struct SignalReady {
    /// The time of the node's last final block.
    pub block_time: TimeMs,
    /// The validator key's signature over that time and the sending account.
    pub proof: KeyedSignature,
}

/// A node answered a readiness check.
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
#[error("node {node} is ready to validate")]
pub struct ReadinessSignalled {
    pub node: NodeId,
}

impl SignalReady {
    /// Returns the report of the node with this account and validator key.
    pub fn new(
        context: &ChainContext,
        account: &AccountId,
        block_time: TimeMs,
        key: &SecretKey,
    ) -> Self {
        let signature = key.sign(report_hash(context, account, block_time).as_bytes());
        Self {
            block_time,
            proof: KeyedSignature {
                key: key.public(),
                signature,
            },
        }
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<ReadinessSignalled, ExecError> {
        let KeyedSignature { key, signature } = self.proof;
        let mut pending = seats::pending(working)?;
        let node = awaited_node(working, &pending, &call.account, &key)?;
        within(
            Field::BlockAge,
            working.now.0.abs_diff(self.block_time.0),
            0,
            READINESS_CHECK_MS,
        )?;
        check_possession(
            &key,
            &report_hash(&working.chain.context, &call.account, self.block_time),
            &signature,
        )?;

        if !pending.check.is_open {
            pending.check = ReadinessCheck::open(working.now);
        }
        pending.check.ready.insert(key);
        seats::store(working, pending)?;
        Ok(ReadinessSignalled { node })
    }
}

fn report_hash(context: &ChainContext, account: &AccountId, block_time: TimeMs) -> Hash {
    signing_hash(Domain::Readiness, context, &encode(&(*account, block_time)))
}

/// Returns the node with this account and validator key, if the ledger waits for its report.
pub(crate) fn awaited_node(
    working: &WorkingState<'_>,
    pending: &PendingSeats,
    account: &AccountId,
    key: &PublicKey,
) -> Result<NodeId, ExecError> {
    let current = seats::upcoming(working)?;
    let seat = pending
        .requested(&current)
        .into_iter()
        .find(|seat| seat.account == *account && seat.key == *key);
    let seat = seat.ok_or(Rejection::Unknown(Missing::ValidatorAccount(*account)))?;
    if *pending == PendingSeats::default() || pending.check.ready.contains(key) {
        return Err(Rejection::AlreadyDone(Done::ReadinessSignalled).into());
    }
    if !current.0.contains(&seat) {
        eligible_node(working, seat.node)?;
    }
    Ok(seat.node)
}

/// Returns a node's record, unless the node is jailed or unreachable.
pub(crate) fn eligible_node(
    working: &WorkingState<'_>,
    id: NodeId,
) -> Result<NodeRecord, ExecError> {
    let node: NodeRecord = working
        .read(&NodeRecord::key(id))?
        .ok_or(Rejection::UnknownNode(id))?;
    working.must_not_be_jailed(&node.account)?;
    if !node.service.is_reachable {
        return Err(Rejection::NodeUnreachable(id).into());
    }
    Ok(node)
}

/// Opens or ends a check that is due. Runs at the end of every block.
pub(crate) fn advance(working: &mut WorkingState<'_>) -> Result<(), StateError> {
    let Some(mut pending) = working.read::<PendingSeats>(PendingSeats::KEY)? else {
        return Ok(());
    };
    if seats::is_changing(working)? {
        return Ok(());
    }

    let now = working.now;
    let age_ms = now.0.abs_diff(pending.check.opened_at.0);
    let must_open = if pending.check.is_open {
        // The chain stalled during the check, so its reports are stale. Start again.
        age_ms > READINESS_CHECK_MS.saturating_mul(2)
    } else {
        let has_standby = working.get(Standbys::KEY)?.is_some();
        let interval_ms = if has_standby {
            STANDBY_CHECK_MS
        } else {
            PERIOD_MS
        };
        // An approval expires only in a check, so that a long outage does not end it.
        age_ms >= interval_ms
            || pending
                .candidates
                .iter()
                .any(|candidate| candidate.expires <= now)
    };
    let is_complete =
        age_ms >= READINESS_CHECK_MS || pending.absent(&working.chain.validators).is_empty();

    if must_open {
        pending.check = ReadinessCheck::open(now);
    } else if pending.check.is_open && is_complete {
        conclude(working, &mut pending)?;
    } else {
        return Ok(());
    }
    seats::store(working, pending)
}

/// Renews or ends the approvals, and changes the validator set if that is safe.
fn conclude(working: &mut WorkingState<'_>, pending: &mut PendingSeats) -> Result<(), StateError> {
    let now = working.now;
    let ready = pending.check.ready.clone();
    let is_ready = |seat: &Validator| ready.contains(&seat.key);
    pending.check.is_open = false;
    for candidate in pending
        .candidates
        .iter_mut()
        .filter(|candidate| is_ready(&candidate.seat))
    {
        candidate.expires = now.plus_ms(APPROVAL_MS);
    }
    pending
        .candidates
        .retain(|candidate| now < candidate.expires);

    let current = working.chain.validators.clone();
    let mut standbys = seats::standbys(working)?;
    let absent = pending.absent(&current).into_iter();
    standbys.note_absent(absent.filter(|node| current.get(*node).is_some()), now);

    let overdue = terms::overdue_validators(working)?;
    let Some(next) = standbys.next_set(pending, &current, &overdue, now, is_ready) else {
        return seats::store_standbys(working, &standbys);
    };

    // A validator that was replaced as dead stands by in turn, in case it returns.
    let dead: Vec<NodeId> = standbys.dead(now).collect();
    for seat in current.0.iter().filter(|seat| dead.contains(&seat.node)) {
        if next.get(seat.node).is_none() && !pending.leaving.contains(&seat.node) {
            pending.approve(*seat, now);
            standbys.nodes.insert(seat.node);
        }
    }
    seats::store_standbys(working, &standbys)?;

    if next.len() == 1 {
        // A validator that gives way only to avoid a set of two becomes a candidate.
        for seat in pending.requested(&current) {
            if next.get(seat.node).is_none() && pending.candidate(seat.node).is_none() {
                pending.approve(seat, now);
            }
        }
    }
    begin_terms(working, &next)?;
    working.write(keyspace::NEXT_VALIDATORS.to_vec(), &next);
    Ok(())
}

fn begin_terms(working: &mut WorkingState<'_>, next: &ValidatorSet) -> Result<(), StateError> {
    for seat in &next.0 {
        // A returning validator may have reached the term limit. It then serves until a successor
        // replaces it.
        if working.chain.validators.get(seat.node).is_none()
            && let Err(ExecError::State(error)) =
                terms::begin(working, Office::Validator(seat.node))
        {
            return Err(error);
        }
    }
    Ok(())
}
