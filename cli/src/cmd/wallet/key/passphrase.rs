//! `mesh30k wallet key passphrase`: encrypts a key with a new passphrase.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_home::keys::keystore::{Kdf, Keystore, Passphrase};

use super::{encrypted, row};
use crate::exit::UsageError;
use crate::hidden_input;
use crate::render::Output;
use crate::session::{Session, ask_new_passphrase};

/// Arguments of `mesh30k wallet key passphrase`.
#[derive(Args)]
pub(crate) struct PassphraseArgs {
    /// Key name.
    name: String,
    /// Read the new passphrase from this file [default: ask on the terminal]
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
}

impl PassphraseArgs {
    pub(super) fn run(self, session: &Session, keystore: &Keystore) -> Result<Output> {
        let entry = encrypted(session, keystore, &self.name)?;
        let name = &entry.name;
        let refusal = "a new passphrase is needed: use --new-passphrase-file, or run in a terminal";
        ensure!(
            self.new_passphrase_file.is_some() || hidden_input::is_available(),
            UsageError(refusal.into())
        );

        let lock = keystore.lock_rotation()?;
        let old = session.passphrase(&format!("Current passphrase for key {name}: "))?;
        let key = keystore.unlock(name, &old)?;
        let new = match &self.new_passphrase_file {
            Some(path) => Passphrase::from_file(path)?,
            None => ask_new_passphrase(&format!("New passphrase for key {name}: "))?,
        };
        keystore.change_passphrase(&lock, &key, &new, Kdf::standard())?;

        let mut out = Output::new(&row(&entry));
        out.line(format!("changed the passphrase of key {name}"));
        out.hint("Earlier copies of the key file still open with the old passphrase.");
        Ok(out)
    }
}
