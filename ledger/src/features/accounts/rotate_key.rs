//! Key rotation for accounts, hosts, agents and validators. The id stays the same, and the old keys
//! stop being valid.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::features::members;
use crate::features::topology::{AgentRecord, NodeRecord, RetiredHostKeys, index};
use crate::features::validators::seats;
use crate::key_policy::{KeyPolicy, MAX_KEYS};
use crate::keys::{PublicKey, SecretKey};
use crate::parameters::Parameter;
use crate::rejection::{Done, Field, Owned, Rejection, within};
use crate::signing::{ChainContext, Domain, KeyedSignature, signing_hash};
use crate::types::{AccountId, AgentId, Hash, NodeId};
use crate::working::{Call, ExecError, WorkingState};

/// Replaces keys, effective from the next transaction. Must be signed by the account's current
/// keys.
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
#[serde(rename_all = "snake_case")]
pub enum RotateKey {
    /// The account's new key policy. The account id does not change. A private mesh rejects this,
    /// because its operators are named by their keys.
    Account(KeyPolicy),
    /// A new host key for the account's node. It signs heartbeat batches and receipts. False
    /// receipts signed by the old key remain slashable for the unbonding period.
    Host(PublicKey),
    /// A new receipt-signing key for an agent on the account's node.
    Agent {
        agent: AgentId,
        /// The agent's new key.
        key: PublicKey,
    },
    /// A new validator key for the sending member, validator or candidate. A seat keeps its key, so
    /// the new key is used only from a later epoch on. The new key signs the sender's account id,
    /// as proof of possession.
    Validator(KeyedSignature),
}

/// An account's keys were rotated.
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
#[error("keys of {account} rotated; {threshold} of {keys} must sign")]
pub struct AccountKeysRotated {
    pub account: AccountId,
    /// Number of signatures required.
    pub threshold: u8,
    /// Number of keys in the policy.
    pub keys: u8,
}

/// A host key was rotated.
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
#[error("host key of node {node} rotated to {key}")]
pub struct HostKeyRotated {
    pub node: NodeId,
    pub key: PublicKey,
}

/// An agent key was rotated.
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
#[error("key of agent {agent} rotated to {key}")]
pub struct AgentKeyRotated {
    pub agent: AgentId,
    pub key: PublicKey,
}

/// A node's validator key was replaced.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("validator key of node {node} rotated to {key}")]
pub struct ValidatorKeyRotated {
    pub node: NodeId,
    pub key: PublicKey,
}

/// The effect of a key rotation.
pub(crate) enum KeysRotated {
    Account(AccountKeysRotated),
    Host(HostKeyRotated),
    Agent(AgentKeyRotated),
    Validator(ValidatorKeyRotated),
}

impl RotateKey {
    /// Returns the rotation that gives the member with `account` this validator key.
    pub fn for_validator_key(context: &ChainContext, account: &AccountId, key: &SecretKey) -> Self {
        let signature = key.sign(possession_hash(context, account).as_bytes());
        Self::Validator(KeyedSignature {
            key: key.public(),
            signature,
        })
    }

    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<KeysRotated, ExecError> {
        match self {
            Self::Account(policy) => {
                rotate_account(working, call, policy).map(KeysRotated::Account)
            }
            Self::Host(key) => rotate_host(working, call, *key).map(KeysRotated::Host),
            Self::Agent { agent, key } => {
                rotate_agent(working, call, *agent, *key).map(KeysRotated::Agent)
            }
            Self::Validator(proof) => {
                rotate_validator(working, call, proof).map(KeysRotated::Validator)
            }
        }
    }
}

fn rotate_account(
    working: &mut WorkingState<'_>,
    call: &Call,
    policy: &KeyPolicy,
) -> Result<AccountKeysRotated, ExecError> {
    if working.kind().is_membership_closed() {
        return Err(Rejection::MemberKeyFixed.into());
    }

    within(Field::Keys, policy.keys.len() as u64, 1, MAX_KEYS as u64)?;
    within(
        Field::Threshold,
        u64::from(policy.threshold),
        1,
        policy.keys.len() as u64,
    )?;
    for key in &policy.keys {
        check_key(key)?;
    }
    if let Some((_, after)) = policy
        .keys
        .iter()
        .zip(policy.keys.iter().skip(1))
        .find(|(a, b)| a >= b)
    {
        return Err(Rejection::KeyOrder(*after).into());
    }

    let account = working.account_mut(&call.account)?;
    if account.policy.as_ref() == Some(policy) {
        return Err(keys_already_in_use());
    }
    account.policy = Some(policy.clone());
    Ok(AccountKeysRotated {
        account: call.account,
        threshold: policy.threshold,
        keys: u8::try_from(policy.keys.len()).unwrap_or(u8::MAX),
    })
}

fn rotate_host(
    working: &mut WorkingState<'_>,
    call: &Call,
    key: PublicKey,
) -> Result<HostKeyRotated, ExecError> {
    check_key(&key)?;

    let owned: Option<NodeId> = working.read(&index::node_of_account(&call.account))?;
    let id = owned.ok_or(Rejection::NodeMissing(call.account))?;
    let mut node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    if node.host_key == key {
        return Err(keys_already_in_use());
    }

    // The old key is kept for a while, so that rotating it does not escape slashing.
    let mut retired: RetiredHostKeys = working.read(&RetiredHostKeys::key(id))?.unwrap_or_default();
    retired.retire(
        node.host_key,
        working.globals(),
        working.now,
        working.parameter(Parameter::UnbondingMs),
    )?;
    working.write(RetiredHostKeys::key(id), &retired);

    node.host_key = key;
    working.write(NodeRecord::key(id), &node);
    Ok(HostKeyRotated { node: id, key })
}

fn rotate_agent(
    working: &mut WorkingState<'_>,
    call: &Call,
    id: AgentId,
    key: PublicKey,
) -> Result<AgentKeyRotated, ExecError> {
    check_key(&key)?;
    let mut agent: AgentRecord = working
        .read(&AgentRecord::key(id))?
        .ok_or(Rejection::UnknownAgent(id))?;
    let node: NodeRecord = working.must_read(&NodeRecord::key(agent.node))?;
    if node.account != call.account {
        return Err(Rejection::NotOwner {
            what: Owned::Agent,
            owner: node.account,
        }
        .into());
    }
    if agent.key == key {
        return Err(keys_already_in_use());
    }
    agent.key = key;
    working.write(AgentRecord::key(id), &agent);
    Ok(AgentKeyRotated { agent: id, key })
}

fn rotate_validator(
    working: &mut WorkingState<'_>,
    call: &Call,
    proof: &KeyedSignature,
) -> Result<ValidatorKeyRotated, ExecError> {
    let key = proof.key;
    check_key(&key)?;
    members::check_possession(
        &key,
        &possession_hash(&working.chain.context, &call.account),
        &proof.signature,
    )?;

    if !working.kind().is_membership_closed() {
        return Ok(ValidatorKeyRotated {
            node: seats::replace_key(working, &call.account, key)?,
            key,
        });
    }

    let member = working.must_be_member(&call.account)?;
    let is_seated = working
        .chain
        .validators
        .0
        .iter()
        .any(|validator| validator.key == key);
    if is_seated
        || working
            .members()?
            .iter()
            .any(|other| other.validator_key == key)
    {
        return Err(Rejection::AlreadyDone(Done::ValidatorKeyInUse(key)).into());
    }

    let node = member.node;
    working.write(
        members::MemberRecord::key(node),
        &members::MemberRecord {
            validator_key: key,
            ..member
        },
    );
    Ok(ValidatorKeyRotated { node, key })
}

fn possession_hash(context: &ChainContext, account: &AccountId) -> Hash {
    signing_hash(Domain::ValidatorKey, context, &account.0)
}

/// Rejects an invalid public key, because a typo here would lock the owner out permanently.
fn check_key(key: &PublicKey) -> Result<(), Rejection> {
    if key.is_valid() {
        Ok(())
    } else {
        Err(Rejection::BadKey(*key))
    }
}

fn keys_already_in_use() -> ExecError {
    Rejection::AlreadyDone(Done::KeysInUse).into()
}
