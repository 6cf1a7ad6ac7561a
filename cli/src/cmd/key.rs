//! `mesh30k key`: manages users' signing keys.

mod rotate;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_keys::keystore::{Kdf, KeyEntry, KeyName};
use mesh30k_ledger::keys::PublicKey;
use serde::Serialize;

use crate::output::{json, line, table};
use crate::session::Session;

/// Create, list and rotate encrypted signing keys.
#[derive(Subcommand)]
pub(crate) enum Key {
    /// Create a key, encrypted with a passphrase.
    #[command(after_help = "Example: mesh30k key new alice")]
    New {
        /// Key name: letters, digits and dashes.
        name: String,
    },
    /// List keys; no passphrase is needed.
    #[command(after_help = "Example: mesh30k key list")]
    List,
    /// Replace a key; the account keeps its address and balance, and the old key is revoked.
    #[command(after_help = "Example: mesh30k key rotate alice")]
    Rotate {
        /// Key name.
        name: String,
    },
    /// Show a key's account and public key.
    #[command(after_help = "Example: mesh30k key show alice")]
    Show {
        /// Key name.
        name: String,
    },
}

#[derive(Serialize)]
struct KeyRow {
    name: String,
    account: String,
    public_key: String,
}

impl Key {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        let keystore = session.keystore()?;
        match self {
            Self::New { name } => {
                let name: KeyName = name.parse()?;
                let passphrase = session.new_passphrase(&format!("New passphrase for key {name}: "))?;
                keystore.create(&name, &passphrase, Kdf::standard())?;
                show(session, &keystore.show(&name)?)
            }
            Self::List => {
                let rows: Vec<KeyRow> = keystore.list()?.iter().map(row).collect();
                if session.wants_json() {
                    return json(&rows);
                }
                let rows = rows.into_iter().map(|row| vec![row.name, row.account, row.public_key]).collect();
                table(&["name", "account", "public key"], &[], rows);
                Ok(())
            }
            Self::Rotate { name } => rotate::rotate(session, &keystore, &name.parse()?),
            Self::Show { name } => show(session, &keystore.show(&name.parse()?)?),
        }
    }
}

fn row(entry: &KeyEntry) -> KeyRow {
    KeyRow {
        name: entry.name.to_string(),
        account: entry.account.to_string(),
        public_key: PublicKey(entry.public).to_string(),
    }
}

fn show(session: &Session, entry: &KeyEntry) -> Result<()> {
    let row = row(entry);
    if session.wants_json() {
        return json(&row);
    }
    line(row.name);
    line(format!("  account     {}", row.account));
    line(format!("  public key  {}", row.public_key));
    Ok(())
}
