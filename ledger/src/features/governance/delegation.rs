//! Delegation of voting power. For each topic, the delegations form a forest.
//!
//! A delegation stores no amount. The count reads each delegator's power, so payments never touch
//! these records.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use thiserror::Error;

use super::Topic;
use crate::codec::encode;
use crate::rejection::{Missing, Rejection};
use crate::state::StateError;
use crate::state::keyspace::key;
use crate::types::{AccountId, TimeMs};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of delegations through which power reaches a voter.
pub const MAX_DELEGATION_DEPTH: usize = 8;

/// Delegates the sender's voting power, or revokes a delegation. It also applies to proposals that
/// are already open.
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
pub struct DelegateVotes {
    /// The delegate. `None` revokes the delegation.
    pub to: Option<AccountId>,
    /// The topic. `None` means all topics.
    pub topic: Option<Topic>,
}

/// A delegation was made or revoked.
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
    "voting power on {} {}",
    topic.map_or_else(|| "all topics".into(), |topic| format!("the topic {topic}")),
    to.map_or_else(|| "is no longer delegated".into(), |to| format!("delegated to {to}"))
)]
pub struct VotesDelegated {
    pub to: Option<AccountId>,
    pub topic: Option<Topic>,
}

/// An account's delegate for each topic.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub(crate) struct Delegations(pub(crate) BTreeMap<Topic, AccountId>);

impl Delegations {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gd";
    /// Key prefix of the reverse index. It maps topic, delegate and delegator to the time of the
    /// delegation.
    pub(crate) const DELEGATORS: &'static [u8] = b"gD";

    pub(crate) fn key(delegator: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&delegator.0])
    }

    /// Returns the key prefix of all direct delegators of one delegate.
    pub(crate) fn delegators_of(topic: Topic, delegate: &AccountId) -> Vec<u8> {
        key(Self::DELEGATORS, &[&encode(&topic), &delegate.0])
    }
}

impl DelegateVotes {
    fn topics(&self) -> &[Topic] {
        self.topic.as_ref().map_or(Topic::ALL, std::slice::from_ref)
    }

    pub(crate) fn weight(&self) -> u64 {
        (self.topics().len() as u64).saturating_mul(10)
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<VotesDelegated, ExecError> {
        if working.kind().is_membership_closed() {
            return Err(Rejection::NoDelegation.into());
        }
        if let Some(to) = self.to
            && working.peek_account(&to)?.is_none()
        {
            return Err(Rejection::Unknown(Missing::Delegate(to)).into());
        }

        let me = call.account;
        let now = working.now;
        let before: Delegations = working.read(&Delegations::key(&me))?.unwrap_or_default();
        let mut after = before.clone();
        let index_key =
            |topic, delegate| key(&Delegations::delegators_of(topic, &delegate), &[&me.0]);
        for &topic in self
            .topics()
            .iter()
            .filter(|topic| before.0.get(topic) != self.to.as_ref())
        {
            if let Some(previous) = after.0.remove(&topic) {
                working.remove(index_key(topic, previous));
            }
            if let Some(to) = self.to {
                check_chain(working, topic, &me, to)?;
                after.0.insert(topic, to);
                working.write(index_key(topic, to), &now);
            }
        }

        if self.to.is_none() && after == before {
            return Err(Rejection::Unknown(Missing::Delegation).into());
        }
        if after.0.is_empty() {
            working.remove(Delegations::key(&me));
        } else {
            working.write(Delegations::key(&me), &after);
        }

        Ok(VotesDelegated {
            to: self.to,
            topic: self.topic,
        })
    }
}

/// Rejects a delegation that would close a cycle, or whose chain of delegates is too long to
/// follow.
fn check_chain(
    working: &WorkingState<'_>,
    topic: Topic,
    me: &AccountId,
    to: AccountId,
) -> Result<(), ExecError> {
    let mut delegate = to;
    for _ in 0..MAX_DELEGATION_DEPTH {
        if delegate == *me {
            return Err(Rejection::DelegationCycle { to, topic }.into());
        }
        match delegate_of(working, topic, &delegate)? {
            Some(next) => delegate = next,
            None => return Ok(()),
        }
    }
    Err(Rejection::DelegationTooDeep {
        to,
        max: MAX_DELEGATION_DEPTH as u64,
    }
    .into())
}

pub(crate) fn delegate_of(
    working: &WorkingState<'_>,
    topic: Topic,
    delegator: &AccountId,
) -> Result<Option<AccountId>, StateError> {
    Ok(working
        .read::<Delegations>(&Delegations::key(delegator))?
        .and_then(|all| all.0.get(&topic).copied()))
}

/// Returns the first direct delegator with an id above `after`, and the time of its delegation.
pub(super) fn next_delegator(
    working: &WorkingState<'_>,
    topic: Topic,
    delegate: &AccountId,
    after: Option<AccountId>,
) -> Result<Option<(AccountId, TimeMs)>, StateError> {
    Ok(working
        .scan_owned(&Delegations::delegators_of(topic, delegate), after, 1)?
        .pop())
}
