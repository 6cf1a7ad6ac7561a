//! `mesh30k wallet key import`: restores a key from its recovery phrase.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_home::keys::keystore::{Kdf, KeyEntry, KeyName, Keystore, RecoveryPhrase};
use zeroize::Zeroizing;

use crate::exit::UsageError;
use crate::hidden_input;
use crate::session::Session;

const PROMPT: &str = "Recovery phrase (24 words, not shown; Ctrl-D ends the input): ";

/// Arguments of `mesh30k wallet key import`.
#[derive(Args)]
pub(crate) struct ImportArgs {
    /// Name for the key: letters, digits and dashes.
    name: String,
    /// Read the phrase from this file [default: ask on the terminal, or read stdin]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The key's account, if the key has been rotated
    /// [default: the address beside the words, or else the one derived from the key]
    #[arg(long)]
    account: Option<String>,
    /// Catches a phrase on the command line, which the parser's own error would repeat.
    #[arg(hide = true)]
    words: Vec<String>,
}

impl ImportArgs {
    pub(super) fn run(self, session: &Session, keystore: &Keystore) -> Result<KeyEntry> {
        let refusal = "give only the key's name, and a file with --file; a recovery phrase is never \
            read from the command line, so remove any from your shell's history";
        ensure!(
            self.words.is_empty() && !self.name.contains(char::is_whitespace),
            UsageError(refusal.into())
        );

        // Check the arguments before the user types 24 words.
        let name: KeyName = self.name.parse()?;
        ensure!(
            !session.is_stored(name.as_str()),
            UsageError(format!(
                "there is already a key named {name}; choose another name"
            ))
        );
        let account = match &self.account {
            Some(text) => Some(session.account(text)?),
            None => None,
        };

        let phrase = RecoveryPhrase::parse(&self.read_text()?)
            .map_err(|error| UsageError(error.to_string()))?;
        let passphrase = session.new_passphrase(&format!("New passphrase for key {name}: "))?;
        let account = account.or(phrase.account());
        keystore.import(&name, &phrase.seed(), account, &passphrase, Kdf::standard())?;
        Ok(keystore.show(&name)?)
    }

    fn read_text(&self) -> Result<Zeroizing<String>> {
        let file = self.file.as_deref().filter(|path| *path != Path::new("-"));
        let text = match file {
            Some(path) => mesh30k_text::read(path, RecoveryPhrase::BYTES_MAX)?,
            None if hidden_input::is_available() => {
                return hidden_input::read(PROMPT, RecoveryPhrase::is_complete);
            }
            None => mesh30k_text::read_from(io::stdin(), "stdin", RecoveryPhrase::BYTES_MAX)?,
        };
        Ok(Zeroizing::new(text))
    }
}
