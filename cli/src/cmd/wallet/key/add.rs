//! `mesh30k wallet key add`: creates a key, or names one whose secret is not in the keystore.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args};
use mesh30k_client::ssh_agent::{SshAgentKey, parse_public_key};
use mesh30k_home::keys::keystore::{Kdf, KeyEntry, KeyKind, KeyName};
use mesh30k_ledger::key_policy::{KeyPolicy, MAX_KEYS};
use mesh30k_ledger::keys::PublicKey;

use crate::exit::UsageError;
use crate::output::note;
use crate::session::Session;

/// Maximum size of an OpenSSH public key file. It is large enough for RSA keys, so that they get a
/// specific error.
const SSH_KEY_BYTES_MAX: u64 = 16 << 10;

/// Arguments of `mesh30k wallet key add`.
#[derive(Args)]
#[command(group = ArgGroup::new("source"))]
pub(crate) struct AddArgs {
    /// Key name: letters, digits and dashes.
    name: String,
    /// Sign with this key in ssh-agent: an OpenSSH public key file of type ssh-ed25519.
    #[arg(long, value_name = "FILE", group = "source")]
    ssh_agent: Option<PathBuf>,
    /// Add a watch-only key, for --offline and --dry-run: the public key that `wallet key show`
    /// prints on its machine.
    #[arg(long, value_name = "PUBLIC_KEY", group = "source")]
    watch_only: Option<PublicKey>,
    /// Add a multisig account of these key names or public keys, separated by commas.
    #[arg(
        long,
        value_name = "KEYS",
        value_delimiter = ',',
        group = "source",
        requires = "threshold"
    )]
    multisig: Vec<String>,
    /// Number of signatures that the multisig account needs.
    #[arg(long, value_name = "N", requires = "multisig", conflicts_with_all = ["ssh_agent", "watch_only"])]
    threshold: Option<u8>,
    /// The key's account, if the key has been rotated [default: the address derived from the key]
    #[arg(long, requires = "source")]
    account: Option<String>,
}

impl AddArgs {
    pub(super) fn run(self, session: &Session) -> Result<KeyEntry> {
        let name: KeyName = self.name.parse()?;
        let (kind, policy) = if let Some(path) = &self.ssh_agent {
            let key = parse_public_key(&mesh30k_text::read(path, SSH_KEY_BYTES_MAX)?);
            let key = key.map_err(|error| UsageError(format!("{}: {error}", path.display())))?;
            if let Err(error) = SshAgentKey::find(key) {
                note(format_args!("Warning: {error}."));
            }
            (KeyKind::SshAgent, KeyPolicy::single(key))
        } else if let Some(key) = self.watch_only {
            (KeyKind::WatchOnly, KeyPolicy::single(key))
        } else if self.multisig.is_empty() {
            let keystore = session.keystore()?;
            let passphrase = session.new_passphrase(&format!("New passphrase for key {name}: "))?;
            keystore.create(&name, &passphrase, Kdf::standard())?;
            return Ok(keystore.show(&name)?);
        } else {
            (KeyKind::Multisig, self.multisig_policy(session)?)
        };

        if let Some(key) = policy.keys.iter().find(|key| !key.is_valid()) {
            return Err(UsageError(format!("{key} is not a valid Ed25519 public key")).into());
        }

        let account = match &self.account {
            Some(text) => session.account(text)?,
            None => policy.account(),
        };
        Ok(session
            .keystore()?
            .add_reference(&name, kind, policy, account)?)
    }

    fn multisig_policy(&self, session: &Session) -> Result<KeyPolicy> {
        let keys = self
            .multisig
            .iter()
            .map(|text| text.parse::<PublicKey>().or_else(|_| session.public(text)));
        let policy = KeyPolicy::new(self.threshold.unwrap_or(0), keys.collect::<Result<_>>()?);

        let threshold = policy.threshold;
        let count = policy.keys.len();
        ensure!(
            count == self.multisig.len(),
            UsageError("--multisig names the same key twice".into())
        );
        ensure!(
            count > 1 && policy.is_well_formed(),
            UsageError(format!(
                "the account has {count} keys and a threshold of {threshold}; it needs 2 to \
                 {MAX_KEYS} keys, and a threshold from 1 to the number of keys"
            ))
        );
        Ok(policy)
    }
}
