//! `mesh30k wallet key`: manages users' signing keys.

mod add;
mod export;
mod import;
mod passphrase;
mod remove;
mod rotate;

use anyhow::{Result, ensure};
use clap::Subcommand;
use mesh30k_home::keys::keystore::{KeyEntry, KeyKind, Keystore};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_terminal::or_dash;
use serde::Serialize;
use serde_json::json;

use crate::exit::UsageError;
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Create, back up, rotate and remove signing keys.
#[derive(Subcommand)]
pub(crate) enum Key {
    /// Create a key with a passphrase, or add an ssh-agent key, a watch-only key or a multisig
    /// account.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet key add alice\n  \
        mesh30k wallet key add token --ssh-agent id_ed25519.pub\n  \
        mesh30k wallet key add cold --watch-only \
        3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29\n  \
        mesh30k wallet key add team --multisig alice,bob,cold --threshold 2")]
    Add(add::AddArgs),
    /// Show or save a key's recovery phrase of 24 words.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet key export alice\n  \
        mesh30k wallet key export alice --out alice.txt")]
    Export(export::ExportArgs),
    /// Restore a key from its recovery phrase.
    #[command(after_help = "Examples:\n  \
        mesh30k wallet key import alice\n  \
        mesh30k wallet key import alice --file alice.txt")]
    Import(import::ImportArgs),
    /// Change a key's passphrase.
    #[command(after_help = "Example: mesh30k wallet key passphrase alice")]
    Passphrase(passphrase::PassphraseArgs),
    /// Delete a key from this machine.
    #[command(after_help = "Example: mesh30k wallet key remove alice")]
    Remove(remove::RemoveArgs),
    /// List keys; no passphrase is needed.
    #[command(after_help = "Example: mesh30k wallet key list")]
    List,
    /// Replace a key; the account keeps its address and balance, and the old key is revoked.
    #[command(after_help = "Example: mesh30k wallet key rotate alice")]
    Rotate {
        /// Key name.
        name: String,
    },
    /// Show a key's account and public key.
    #[command(after_help = "Example: mesh30k wallet key show alice")]
    Show {
        /// Key name, or `node` for the node's own key.
        name: String,
    },
}

#[derive(Serialize)]
struct KeyRow {
    name: String,
    kind: KeyKind,
    account: String,
    /// Absent for a multisig account.
    public_key: Option<PublicKey>,
    /// Present only for a multisig account.
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<KeyPolicy>,
}

impl Key {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        let keystore = session.keystore()?;
        match self {
            Self::Add(args) => {
                let entry = args.run(session)?;
                let mut out = show(&entry);
                if entry.kind == KeyKind::Encrypted {
                    out.hint(format_args!(
                        "Back up its recovery phrase: mesh30k wallet key export {}",
                        entry.name
                    ));
                }
                Ok(out)
            }
            Self::Export(args) => args.run(session, &keystore),
            Self::Import(args) => Ok(show(&args.run(session, &keystore)?)),
            Self::Passphrase(args) => args.run(session, &keystore),
            Self::Remove(args) => args.run(session, &keystore),
            Self::List => {
                let rows: Vec<KeyRow> = keystore.list()?.iter().map(row).collect();
                let mut out = Output::new(&rows);
                let cells = rows.into_iter().map(|row| {
                    vec![
                        row.name,
                        row.account,
                        row.kind.to_string(),
                        or_dash(row.public_key),
                    ]
                });
                out.table(
                    &["name", "account", "kind", "public key"],
                    &[],
                    cells.collect(),
                );
                Ok(out)
            }
            Self::Rotate { name } => rotate::rotate(session, &keystore, &name.parse()?),
            Self::Show { name } if name == NODE_KEY && !session.is_stored(&name) => {
                show_node_key(session)
            }
            Self::Show { name } => Ok(show(&keystore.show(&name.parse()?)?)),
        }
    }
}

/// Looks up a key in the keystore, and explains why the node's own key is not there.
fn stored(session: &Session, keystore: &Keystore, name: &str) -> Result<KeyEntry> {
    let refusal = "the node's own key is in its data directory, and not in the keystore; back it up \
        with `mesh30k node backup`";
    ensure!(
        name != NODE_KEY || session.is_stored(name),
        UsageError(refusal.into())
    );
    Ok(keystore.show(&name.parse()?)?)
}

/// Like [`stored`], for a command that needs the secret key.
fn encrypted(session: &Session, keystore: &Keystore, name: &str) -> Result<KeyEntry> {
    let entry = stored(session, keystore, name)?;
    ensure!(
        entry.kind == KeyKind::Encrypted,
        UsageError(format!(
            "the keystore has no secret for {name}, whose kind is {}",
            entry.kind
        ))
    );
    Ok(entry)
}

fn row(entry: &KeyEntry) -> KeyRow {
    KeyRow {
        name: entry.name.to_string(),
        account: entry.account.to_string(),
        kind: entry.kind,
        public_key: entry.public().ok(),
        policy: if entry.kind == KeyKind::Multisig {
            Some(entry.policy.clone())
        } else {
            None
        },
    }
}

fn show(entry: &KeyEntry) -> Output {
    let row = row(entry);
    let mut out = Output::new(&row);
    out.line(row.name);
    out.line(format!("  account     {}", row.account));
    for key in &entry.policy.keys {
        out.line(format!("  public key  {key}"));
    }
    match entry.kind {
        KeyKind::Encrypted => {}
        KeyKind::Multisig => out.line(format!(
            "  kind        multisig, {} must sign",
            entry.policy.threshold
        )),
        kind => out.line(format!("  kind        {kind}")),
    }
    out
}

/// Shows the node's account key, which is not in the keystore.
fn show_node_key(session: &Session) -> Result<Output> {
    let key = session.public(NODE_KEY)?;
    let account = session.account(NODE_KEY)?.to_string();
    let row = json!({ "name": NODE_KEY, "kind": NODE_KEY, "account": account, "public_key": key });
    let mut out = Output::new(&row);
    out.line(NODE_KEY);
    out.line(format!("  account     {account}"));
    out.line(format!("  public key  {key}"));
    Ok(out)
}
