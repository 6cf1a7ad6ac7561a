//! A key that can sign: a secret key in memory, or a key in ssh-agent.

use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::signing::KeyedSignature;
use mesh30k_ledger::types::Hash;

use crate::ssh_agent::{SshAgentError, SshAgentKey};

/// A key that can sign transactions and operator commands.
#[derive(Clone, Debug)]
pub enum SigningKey {
    Secret(Box<SecretKey>),
    SshAgent(SshAgentKey),
}

impl SigningKey {
    pub fn public(&self) -> PublicKey {
        match self {
            Self::Secret(key) => key.public(),
            Self::SshAgent(key) => key.public(),
        }
    }

    /// Signs a signing hash. An agent may wait for the user to confirm.
    ///
    /// # Errors
    /// Fails only for a key in ssh-agent, if the agent does not sign.
    pub fn sign(&self, hash: &Hash) -> Result<KeyedSignature, SshAgentError> {
        let signature = match self {
            Self::Secret(key) => key.sign(hash.as_bytes()),
            Self::SshAgent(key) => key.sign(hash)?,
        };
        Ok(KeyedSignature {
            key: self.public(),
            signature,
        })
    }
}

impl From<SecretKey> for SigningKey {
    fn from(key: SecretKey) -> Self {
        Self::Secret(Box::new(key))
    }
}
