//! Keystore entries without a secret: watch-only keys, keys in ssh-agent and multisig accounts.

use std::fmt;

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::AccountId;
use serde::{Deserialize, Serialize};

use super::error::Defect;

/// Where the secret of a keystore entry is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyKind {
    /// In the entry's file, encrypted with a passphrase.
    Encrypted,
    /// On another machine.
    WatchOnly,
    SshAgent,
    /// The entry is an account with several keys.
    Multisig,
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Encrypted => "encrypted",
            Self::WatchOnly => "watch-only",
            Self::SshAgent => "ssh-agent",
            Self::Multisig => "multisig",
        })
    }
}

/// The JSON content of an entry without a secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReferenceFile {
    pub(super) version: u32,
    pub(super) kind: KeyKind,
    pub(super) policy: KeyPolicy,
    pub(super) account: AccountId,
}

impl ReferenceFile {
    pub(super) fn check(&self) -> Result<(), Defect> {
        let has_several = self.policy.keys.len() > 1;
        if self.kind == KeyKind::Encrypted || has_several != (self.kind == KeyKind::Multisig) {
            return Err(Defect::KeyCount {
                kind: self.kind,
                keys: self.policy.keys.len(),
            });
        }
        if self.policy.is_well_formed() {
            Ok(())
        } else {
            Err(Defect::Policy)
        }
    }
}
