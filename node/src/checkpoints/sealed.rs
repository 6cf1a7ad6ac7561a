//! Sealing a checkpoint: anybody can tell that it is whole, only its node can read or make one.

use std::io;
use std::path::Path;

use chacha20poly1305::aead::{Aead as _, KeyInit as _, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use mesh30k_api::agents::LogRow;
use mesh30k_core::attached::AgentName;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::lanes;
use serde::{Deserialize, Serialize};

use super::wire::Sealed;

/// What is kept of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    /// Who has the seat, or had it last.
    pub(crate) name: Option<AgentName>,
    pub(crate) state: String,
    pub(crate) log: Vec<LogRow>,
}

impl Sealed {
    pub(super) fn seal(key: &[u8; 32], agent: AgentId, version: u64, content: &Content) -> io::Result<Self> {
        let mut nonce = [0; 24];
        getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
        let plain = postcard::to_stdvec(content).map_err(io::Error::other)?;
        let ciphertext = XChaCha20Poly1305::new(key.into())
            .encrypt(XNonce::from_slice(&nonce), Payload { msg: &plain, aad: &encode(&(agent, version)) })
            .map_err(|error| io::Error::other(error.to_string()))?;
        let unsummed = Self { agent, version, nonce, ciphertext, checksum: Hash::ZERO };
        Ok(Self { checksum: unsummed.sum(), ..unsummed })
    }

    /// Nothing unless it was sealed with this key, for this agent and as this version.
    pub(super) fn open(&self, key: &[u8; 32], agent: AgentId) -> Option<Content> {
        let payload = Payload { msg: &self.ciphertext, aad: &encode(&(agent, self.version)) };
        let plain = XChaCha20Poly1305::new(key.into()).decrypt(XNonce::from_slice(&self.nonce), payload).ok()?;
        postcard::from_bytes(&plain).ok()
    }

    /// An agent's file in a folder, unless it is missing or damaged.
    pub(super) fn read(folder: &Path, agent: AgentId) -> Option<Self> {
        Self::parse(&std::fs::read(folder.join(agent.to_string())).ok()?).filter(|sealed| sealed.agent == agent)
    }

    pub(super) fn is_whole(&self) -> bool {
        self.sum() == self.checksum
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        decode(bytes, lanes::CHECKPOINT.max_body_bytes()).ok().filter(Self::is_whole)
    }

    fn sum(&self) -> Hash {
        Hash::derive("mesh30k checkpoint v1", &[&encode(&(self.agent, self.version, self.nonce)), &self.ciphertext])
    }
}

/// The agents that have a file in a folder, each with its bytes.
pub(super) fn files(folder: &Path) -> impl Iterator<Item = (AgentId, u64)> {
    let entries = folder.read_dir().into_iter().flatten().flatten();
    entries.filter_map(|file| Some((file.file_name().to_str()?.parse().ok()?, file.metadata().ok()?.len())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_notices_any_flipped_bit_and_can_neither_read_nor_forge() {
        let (key, agent) = ([1; 32], AgentId(7));
        let content = Content { state: "a secret".to_owned(), ..Content::default() };
        let sealed = Sealed::seal(&key, agent, 5, &content).unwrap();
        let bytes = encode(&sealed);
        assert_eq!(Sealed::parse(&bytes).unwrap().open(&key, agent), Some(content));
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Sealed::parse(&flipped), None, "bit {bit}");
        }
        assert_eq!((sealed.open(&[2; 32], agent), sealed.open(&key, AgentId(8))), (None, None));
        assert_eq!(Sealed { version: 6, ..sealed }.open(&key, agent), None, "an old one passed off as new");
    }
}
