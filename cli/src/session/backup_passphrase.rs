//! The passphrase of a backup. Unlike that of a key, it never comes from the local testnet.

use anyhow::Result;
use mesh30k_home::keys::keystore::{PASSPHRASE_VARIABLE, Passphrase};

use super::{Session, read_hidden};

impl Session {
    /// Returns the passphrase from `--passphrase-file` or the environment.
    pub(crate) fn explicit_passphrase(&self) -> Result<Option<Passphrase>> {
        let variable = match std::env::var(PASSPHRASE_VARIABLE) {
            Err(std::env::VarError::NotUnicode(_)) => {
                anyhow::bail!("{PASSPHRASE_VARIABLE} is not valid UTF-8")
            }
            variable => variable.ok(),
        };
        Ok(Passphrase::find(
            self.args.passphrase_file.as_deref(),
            variable,
        )?)
    }

    /// Like [`Self::explicit_passphrase`], but prompts if there is none.
    pub(crate) fn backup_passphrase(&self) -> Result<Passphrase> {
        match self.explicit_passphrase()? {
            Some(given) => Ok(given),
            None => Ok(Passphrase::new(read_hidden("Passphrase of the backup: ")?)?),
        }
    }

    pub(crate) const fn has_passphrase_file(&self) -> bool {
        self.args.passphrase_file.is_some()
    }
}
