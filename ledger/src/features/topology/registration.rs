//! Registration data for nodes and agents.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::keys::{PublicKey, SecretKey, Signature, verify};
use crate::rejection::{Field, Rejection, within};
use crate::signing::{ChainContext, Domain, signing_hash};
use crate::types::{AccountId, AgentClass, Capabilities, Hash, Region};

/// Maximum number of addresses per node.
pub const MAX_ADDRESSES: usize = 4;
/// Maximum length of an address, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 128;
/// Maximum length of a transport key, in bytes.
pub const MAX_TRANSPORT_KEY_BYTES: usize = 64;

/// The data with which a node registers.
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
pub struct NodeRegistration {
    /// The node's peer id, at most [`MAX_TRANSPORT_KEY_BYTES`] bytes.
    #[serde(with = "crate::types::hex_bytes")]
    #[schemars(with = "String")]
    pub transport_key: Vec<u8>,
    /// The key that signs heartbeat batches and task receipts. Usually the account's key.
    pub host_key: PublicKey,
    /// Random id of the node's data directory. Used to detect a node that has lost its data but
    /// kept its identity.
    pub store_id: Hash,
    /// Dial addresses: at most [`MAX_ADDRESSES`], each at most [`MAX_ADDRESS_BYTES`] bytes.
    pub addresses: Vec<String>,
    /// The region of the node's power grid.
    pub region: Region,
    /// Whether the node volunteers as a hub. A private mesh ignores it.
    pub is_volunteer: bool,
}

/// A registration signed by its transport key. The signature is a proof of possession, so another
/// account cannot register the key or alter the data.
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
pub struct SignedRegistration {
    #[serde(flatten)]
    pub registration: NodeRegistration,
    /// Signature by the transport key, bound to one account and chain.
    pub signature: Signature,
}

/// The data with which an agent is registered.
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
pub struct AgentRegistration {
    /// The key that signs the agent's receipts. Registering another agent's public key is harmless,
    /// because each receipt also names its agent and host.
    pub key: PublicKey,
    pub class: AgentClass,
    /// The agent's capabilities.
    pub capabilities: Capabilities,
}

impl SignedRegistration {
    /// Checks the field limits and the transport key's signature for this account.
    pub(crate) fn check(
        &self,
        context: &ChainContext,
        account: &AccountId,
    ) -> Result<(), Rejection> {
        self.registration.check()?;
        let message = self.registration.message(context, account);
        let key = <[u8; 32]>::try_from(self.registration.transport_key.as_slice()).map(PublicKey);
        let is_signed = key.is_ok_and(|key| verify(&key, message.as_bytes(), &self.signature));
        if is_signed {
            Ok(())
        } else {
            Err(Rejection::TransportKeyUnproven)
        }
    }
}

impl NodeRegistration {
    /// Signs the registration for an account with its transport key.
    pub fn sign(
        self,
        context: &ChainContext,
        account: &AccountId,
        transport: &SecretKey,
    ) -> SignedRegistration {
        let signature = transport.sign(self.message(context, account).as_bytes());
        SignedRegistration {
            registration: self,
            signature,
        }
    }

    fn message(&self, context: &ChainContext, account: &AccountId) -> Hash {
        signing_hash(Domain::NodeRegistration, context, &encode(&(account, self)))
    }

    /// Checks the field limits.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        within(
            Field::TransportKey,
            self.transport_key.len() as u64,
            1,
            MAX_TRANSPORT_KEY_BYTES as u64,
        )?;
        check_addresses(&self.addresses)
    }
}

/// Validates addresses. Only printable ASCII is allowed, because other users' terminals display
/// them.
pub(super) fn check_addresses(addresses: &[String]) -> Result<(), Rejection> {
    within(
        Field::Addresses,
        addresses.len() as u64,
        0,
        MAX_ADDRESSES as u64,
    )?;
    for address in addresses {
        within(
            Field::AddressLength,
            address.len() as u64,
            1,
            MAX_ADDRESS_BYTES as u64,
        )?;
        for byte in address.bytes() {
            within(
                Field::AddressByte,
                u64::from(byte),
                u64::from(b'!'),
                u64::from(b'~'),
            )?;
        }
    }
    Ok(())
}
