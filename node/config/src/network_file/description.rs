//! What operators say of their network.

use std::collections::BTreeMap;

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::TimeMs;
use serde::{Deserialize, Serialize};

use super::error::NetworkFileError;

/// Bootstrap addresses in one file.
pub(super) const ADDRESSES_MAX: usize = 64;
/// A clock that is so far behind the founders' is not told to wait.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The signed part of a network file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkDescription {
    /// Counts the files of one network from 1, so that an old one can't be passed off as new.
    pub edition: u64,
    /// Its operators are those who sign the file.
    pub genesis: Genesis,
    /// Who handed in the keys of the genesis' accounts.
    pub founders: BTreeMap<PublicKey, String>,
    pub bootstrap: Vec<BootstrapNode>,
    /// None before there are blocks.
    pub checkpoint: Option<Checkpoint>,
    /// The protocol version that a program must speak to follow the chain.
    pub protocol: u64,
    /// From when on newcomers join.
    pub starts: TimeMs,
    /// When the operators give the network up.
    pub ends: Option<TimeMs>,
    /// Where the file of the network after this one is.
    pub successor: Option<String>,
    /// Addresses of pages to look at, by what they are.
    pub pages: BTreeMap<String, String>,
    /// From when on this edition is too old to join by; local networks have no such time.
    pub expires: Option<TimeMs>,
}

/// A node to meet first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapNode {
    /// Who runs it.
    pub name: String,
    /// Multiaddresses that end in `/p2p/PEER`.
    pub addresses: Vec<String>,
}

impl NetworkDescription {
    /// The first edition of a network that is open from its genesis on, without end.
    #[must_use]
    pub fn of(genesis: Genesis, bootstrap: Vec<BootstrapNode>) -> Self {
        Self {
            edition: 1,
            starts: genesis.time,
            protocol: genesis.parameters.get(Parameter::ProtocolVersion),
            genesis,
            founders: BTreeMap::new(),
            bootstrap,
            checkpoint: None,
            ends: None,
            successor: None,
            pages: BTreeMap::new(),
            expires: None,
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.bootstrap.iter().flat_map(|node| &node.addresses)
    }

    pub(super) fn is_open(&self, now: TimeMs) -> Result<(), NetworkFileError> {
        // First: nobody renews the last file of a network, and it still has to lead to the next.
        if let Some(at) = self.ends.filter(|at| now >= *at) {
            return Err(NetworkFileError::Ended { at, successor: self.successor.clone() });
        }
        if let Some(at) = self.expires.filter(|at| now >= *at) {
            return Err(NetworkFileError::Expired { at, now });
        }
        if now.plus_ms(CLOCK_SKEW_MS) < self.starts {
            return Err(NetworkFileError::NotStarted { at: self.starts, now });
        }
        if self.protocol > NEWEST_VERSION {
            return Err(NetworkFileError::Protocol { needed: self.protocol, spoken: NEWEST_VERSION });
        }
        Ok(())
    }
}
