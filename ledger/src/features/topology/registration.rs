//! What nodes and agents say about themselves when they register.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::rejection::{Rejection, within};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{AccountId, AgentClass, Capabilities, Hash, Region};

/// Addresses of a node, at most.
pub const MAX_ADDRESSES: usize = 4;
/// Bytes of one address, at most.
pub const MAX_ADDRESS_BYTES: usize = 128;
/// Bytes of a transport key, at most.
pub const MAX_TRANSPORT_KEY_BYTES: usize = 64;

/// What a node says about itself.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct NodeRegistration {
    /// Its peer id in bytes, at most [`MAX_TRANSPORT_KEY_BYTES`].
    #[serde(with = "crate::types::hex_bytes")]
    #[schemars(with = "String")]
    pub transport_key: Vec<u8>,
    /// Signs host batches and task receipts; usually the account's key.
    pub host_key: PublicKey,
    /// Random name of its data directory: a wiped disk under an old name is noticed by it.
    pub store_id: Hash,
    /// Where to dial it: at most [`MAX_ADDRESSES`] of [`MAX_ADDRESS_BYTES`].
    pub addresses: Vec<String>,
    /// Where its electricity comes from.
    pub region: Region,
}

/// A registration by whoever holds its transport key: nobody can take that key from somebody else's registration, or change what is said with it.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SignedRegistration {
    #[serde(flatten)]
    pub registration: NodeRegistration,
    /// By the transport key, for one account of one chain.
    pub signature: Signature,
}

/// What is said about one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct AgentRegistration {
    /// Signs its receipts, which name agent and host: to know somebody else's key is of no use.
    pub key: PublicKey,
    pub class: AgentClass,
    /// What it can do.
    pub capabilities: Capabilities,
}

impl SignedRegistration {
    /// Whether every field is within its limits and the transport key signed all of them for this account.
    pub(crate) fn check(&self, context: &ChainContext, account: &AccountId) -> Result<(), Rejection> {
        self.registration.check()?;
        let message = self.registration.message(context, account);
        let key = <[u8; 32]>::try_from(self.registration.transport_key.as_slice()).map(PublicKey);
        let is_signed = key.is_ok_and(|key| verify(&key, message.as_bytes(), &self.signature));
        if is_signed { Ok(()) } else { Err(Rejection::TransportKeyUnproven) }
    }
}

impl NodeRegistration {
    /// Signs it for an account with the transport key it names.
    #[must_use]
    pub fn sign(self, context: &ChainContext, account: &AccountId, transport: &SecretKey) -> SignedRegistration {
        let signature = transport.sign(self.message(context, account).as_bytes());
        SignedRegistration { registration: self, signature }
    }

    fn message(&self, context: &ChainContext, account: &AccountId) -> Hash {
        signing_hash(Domain::NodeRegistration, context, &encode(&(account, self)))
    }

    /// Whether every field is within its limits.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        within("transport key (bytes)", self.transport_key.len() as u64, 1, MAX_TRANSPORT_KEY_BYTES as u64)?;
        check_addresses(&self.addresses)
    }
}

/// Addresses are printed on the terminals of others: letters, digits and signs of ASCII only.
pub(super) fn check_addresses(addresses: &[String]) -> Result<(), Rejection> {
    within("addresses", addresses.len() as u64, 0, MAX_ADDRESSES as u64)?;
    for address in addresses {
        within("address (bytes)", address.len() as u64, 1, MAX_ADDRESS_BYTES as u64)?;
        for byte in address.bytes() {
            within("character of an address", u64::from(byte), u64::from(b'!'), u64::from(b'~'))?;
        }
    }
    Ok(())
}
