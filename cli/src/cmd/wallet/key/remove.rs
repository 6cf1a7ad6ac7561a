//! `mesh30k wallet key remove`: deletes a key from the keystore, with the user's consent.

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_home::keys::keystore::{KeyKind, Keystore};

use super::{row, stored};
use crate::confirm::{is_confirmed, is_interactive};
use crate::exit::RefusedError;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// Arguments of `mesh30k wallet key remove`.
#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Key name.
    name: String,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

impl RemoveArgs {
    pub(super) fn run(self, session: &Session, keystore: &Keystore) -> Result<Output> {
        let entry = stored(session, keystore, &self.name)?;
        let name = &entry.name;
        let lock = keystore.lock_rotation()?;

        if entry.kind == KeyKind::Encrypted {
            note(format_args!(
                "Without a backup of key {name}, you lose account {} and the key's rights for good.",
                entry.account
            ));
        }
        if keystore.waiting(name)?.is_some() {
            note("Its unfinished rotation has a new key, which is deleted too.");
        }
        ensure!(
            self.yes || (is_interactive() && is_confirmed(&format!("Delete key {name}?"))?),
            RefusedError(format!("key {name} is kept; pass --yes to delete it"))
        );

        keystore.remove(&lock, name)?;
        Ok(Output::new(&row(&entry)).with_line(format!("deleted key {name}")))
    }
}
