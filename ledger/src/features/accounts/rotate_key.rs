//! New keys for old ones: of an account, of a host, of an agent. What carries the keys keeps its name; old keys keep no power.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::topology::{AgentRecord, NodeRecord, index};
use crate::key_policy::{KeyPolicy, MAX_KEYS};
use crate::keys::PublicKey;
use crate::rejection::{Rejection, within};
use crate::types::{AccountId, AgentId, NodeId};
use crate::working::{Call, Stop, Working};

/// Replaces keys from the next transaction on. Always signed by the account's present keys.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotateKey {
    /// Who signs for the account from now on; its identifier stays that of its first policy.
    Account(KeyPolicy),
    /// What signs host batches and receipts of the account's node.
    Host(PublicKey),
    /// What signs receipts of an agent of the account's node.
    Agent {
        agent: AgentId,
        /// Its new key.
        key: PublicKey,
    },
}

/// Other keys sign for an account.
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
#[error("{threshold} of {keys} new keys sign for {account} from now on")]
pub struct AccountKeysRotated {
    pub account: AccountId,
    /// So many of them together.
    pub threshold: u8,
    /// How many there are.
    pub keys: u8,
}

/// A host signs with another key.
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
#[error("node {node} signs with {key} from now on")]
pub struct HostKeyRotated {
    pub node: NodeId,
    pub key: PublicKey,
}

/// An agent signs with another key.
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
#[error("agent {agent} signs with {key} from now on")]
pub struct AgentKeyRotated {
    pub agent: AgentId,
    pub key: PublicKey,
}

/// One of the three.
pub(crate) enum KeysRotated {
    Account(AccountKeysRotated),
    Host(HostKeyRotated),
    Agent(AgentKeyRotated),
}

impl RotateKey {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<KeysRotated, Stop> {
        match self {
            Self::Account(policy) => rotate_account(working, call, policy).map(KeysRotated::Account),
            Self::Host(key) => rotate_host(working, call, *key).map(KeysRotated::Host),
            Self::Agent { agent, key } => rotate_agent(working, call, *agent, *key).map(KeysRotated::Agent),
        }
    }
}

fn rotate_account(working: &mut Working<'_>, call: &Call<'_>, policy: &KeyPolicy) -> Result<AccountKeysRotated, Stop> {
    within("keys", policy.keys.len() as u64, 1, MAX_KEYS as u64)?;
    within("threshold", u64::from(policy.threshold), 1, policy.keys.len() as u64)?;
    for key in &policy.keys {
        check_key(key)?;
    }
    if let Some((_, after)) = policy.keys.iter().zip(policy.keys.iter().skip(1)).find(|(a, b)| a >= b) {
        return Err(Rejection::KeyOrder(*after).into());
    }
    let account = working.account_mut(&call.account)?;
    if account.policy.as_ref() == Some(policy) {
        return Err(in_force());
    }
    account.policy = Some(policy.clone());
    Ok(AccountKeysRotated {
        account: call.account,
        threshold: policy.threshold,
        keys: u8::try_from(policy.keys.len()).unwrap_or(u8::MAX),
    })
}

fn rotate_host(working: &mut Working<'_>, call: &Call<'_>, key: PublicKey) -> Result<HostKeyRotated, Stop> {
    check_key(&key)?;
    let owned: Option<NodeId> = working.read(&index::node_of_account(&call.account))?;
    let id = owned.ok_or(Rejection::NodeMissing(call.account))?;
    let mut node: NodeRecord = working.must_read(&NodeRecord::key(id))?;
    if node.host_key == key {
        return Err(in_force());
    }
    node.host_key = key;
    working.write(NodeRecord::key(id), &node);
    Ok(HostKeyRotated { node: id, key })
}

fn rotate_agent(
    working: &mut Working<'_>,
    call: &Call<'_>,
    id: AgentId,
    key: PublicKey,
) -> Result<AgentKeyRotated, Stop> {
    check_key(&key)?;
    let mut agent: AgentRecord = working.read(&AgentRecord::key(id))?.ok_or(Rejection::UnknownAgent(id))?;
    let node: NodeRecord = working.must_read(&NodeRecord::key(agent.node))?;
    if node.account != call.account {
        return Err(Rejection::NotOwner { what: "the agent".into(), owner: node.account }.into());
    }
    if agent.key == key {
        return Err(in_force());
    }
    agent.key = key;
    working.write(AgentRecord::key(id), &agent);
    Ok(AgentKeyRotated { agent: id, key })
}

/// Whether somebody could sign with it at all: a typing error here locks its owner out for good.
fn check_key(key: &PublicKey) -> Result<(), Rejection> {
    if key.is_valid() { Ok(()) } else { Err(Rejection::BadKey(*key)) }
}

fn in_force() -> Stop {
    Rejection::AlreadyDone("these keys are in force".into()).into()
}
