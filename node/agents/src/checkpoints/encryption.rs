//! Agent checkpoint encryption.
//!
//! Any node can verify the checksum. Only the agent's host can decrypt or create a checkpoint.

use std::io;
use std::path::Path;

use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use mesh30k_api::agents::LogRow;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::lanes;
use mesh30k_runtime::private_file::FileError;
use mesh30k_types::agent_name::AgentName;
use serde::{Deserialize, Serialize};

use super::wire::EncryptedCheckpoint;

/// The plaintext of an agent checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The agent's name. After the agent is detached, this keeps its last name.
    pub(crate) name: Option<AgentName>,
    pub(crate) state: String,
    pub(crate) log: Vec<LogRow>,
}

impl EncryptedCheckpoint {
    pub(crate) fn seal(
        key: &[u8; 32],
        agent: AgentId,
        version: u64,
        content: &Content,
    ) -> io::Result<Self> {
        let mut nonce = [0; 24];
        getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
        let plain = postcard::to_vec(content).map_err(io::Error::other)?;
        let ciphertext = XChaCha20Poly1305::new(key.into())
            .encrypt(
                &XNonce::from(nonce),
                Payload {
                    msg: &plain,
                    aad: &encode(&(agent, version)),
                },
            )
            .map_err(|error| io::Error::other(error.to_string()))?;

        let unsummed = Self {
            agent,
            version,
            nonce,
            ciphertext,
            checksum: Hash::ZERO,
        };
        Ok(Self {
            checksum: unsummed.sum(),
            ..unsummed
        })
    }

    /// Decrypts the checkpoint. Returns `None` unless it was encrypted with `key` for this agent
    /// and version.
    pub(crate) fn open(&self, key: &[u8; 32], agent: AgentId) -> Option<Content> {
        let payload = Payload {
            msg: &self.ciphertext,
            aad: &encode(&(agent, self.version)),
        };
        let plain = XChaCha20Poly1305::new(key.into())
            .decrypt(&XNonce::from(self.nonce), payload)
            .ok()?;
        postcard::from_bytes(&plain).ok()
    }

    /// Reads an agent's checkpoint file from `folder`. Returns `None` if it is missing or corrupt.
    ///
    /// # Errors
    /// The file cannot be read. It may still be the newest copy, so it does not count as lost.
    pub(crate) fn read(folder: &Path, agent: AgentId) -> Result<Option<Self>, FileError> {
        let path = folder.join(agent.to_string());
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Self::parse(&bytes).filter(|sealed| sealed.agent == agent)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(FileError::unreadable(&path, error)),
        }
    }

    pub(crate) fn is_intact(&self) -> bool {
        self.sum() == self.checksum
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        decode(bytes, lanes::CHECKPOINT.max_body_bytes())
            .ok()
            .filter(Self::is_intact)
    }

    fn sum(&self) -> Hash {
        Hash::derive(
            "mesh30k checkpoint v1",
            &[
                &encode(&(self.agent, self.version, self.nonce)),
                &self.ciphertext,
            ],
        )
    }
}

/// Lists the agents that have a file in `folder`, with each file's size in bytes.
pub(crate) fn files(folder: &Path) -> Result<Vec<(AgentId, u64)>, FileError> {
    let unreadable = |error| FileError::unreadable(folder, error);
    let entries = match folder.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(unreadable)?,
    };

    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.map_err(unreadable)?;
        if let Ok(agent) = entry.file_name().to_string_lossy().parse() {
            files.push((agent, entry.metadata().map_err(unreadable)?.len()));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_detects_corruption_but_cannot_read_or_forge() {
        let key = [1; 32];
        let agent = AgentId(7);
        let content = Content {
            state: "a secret".to_owned(),
            ..Content::default()
        };
        let sealed = EncryptedCheckpoint::seal(&key, agent, 5, &content).unwrap();
        let bytes = encode(&sealed);
        assert_eq!(
            EncryptedCheckpoint::parse(&bytes)
                .unwrap()
                .open(&key, agent),
            Some(content)
        );
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(EncryptedCheckpoint::parse(&flipped), None, "bit {bit}");
        }
        assert_eq!(
            (sealed.open(&[2; 32], agent), sealed.open(&key, AgentId(8))),
            (None, None)
        );
        assert_eq!(
            EncryptedCheckpoint {
                version: 6,
                ..sealed
            }
            .open(&key, agent),
            None,
            "a forged version number must be rejected"
        );
    }
}
