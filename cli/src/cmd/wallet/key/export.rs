//! `mesh30k wallet key export`: shows or saves a key's recovery phrase.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_home::keys::keystore::{Keystore, RecoveryPhrase};
use mesh30k_platform::files::Access;

use super::{encrypted, row};
use crate::confirm::is_interactive;
use crate::exit::UsageError;
use crate::files::{check_new, create_bytes, is_stdout};
use crate::render::{Output, is_text_merged};
use crate::session::Session;

/// Arguments of `mesh30k wallet key export`.
#[derive(Args)]
pub(crate) struct ExportArgs {
    /// Key name.
    name: String,
    /// Write the phrase to this new file, or - for a pipe [default: show it on the terminal]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl ExportArgs {
    pub(super) fn run(self, session: &Session, keystore: &Keystore) -> Result<Output> {
        let entry = encrypted(session, keystore, &self.name)?;
        let name = &entry.name;
        if let Some(path) = &self.out {
            check_new(path)?;
        } else {
            // Redirected output may end up in a log.
            let refusal = "the recovery phrase is shown only as text on a terminal; use --out FILE, \
                or `--out -` for a pipe";
            ensure!(
                is_interactive() && is_text_merged(),
                UsageError(refusal.into())
            );
        }

        let passphrase = session.passphrase(&format!("Passphrase for key {name}: "))?;
        let phrase = RecoveryPhrase::of(&keystore.unlock(name, &passphrase)?)?;
        let text = phrase.to_text();

        let mut out = Output::new(&row(&entry));
        if let Some(path) = &self.out {
            create_bytes(path, text.as_bytes(), Access::Owner)?;
            if is_stdout(path) {
                out = Output::empty();
            } else {
                out.line(format!(
                    "wrote the recovery phrase of {name} to {}",
                    path.display()
                ));
            }
        } else {
            out.lines(text.lines());
        }

        out.hint("Anyone who has these words can sign with the key, without its passphrase.");
        if phrase.account().is_some() {
            out.hint("This key was rotated, so keep the account address with the words.");
        }
        if keystore.waiting(name)?.is_some() {
            out.note(format_args!(
                "The rotation of key {name} is unfinished, and revokes this phrase; run \
                 `mesh30k wallet key rotate {name}`, and export the key again."
            ));
        }
        Ok(out)
    }
}
