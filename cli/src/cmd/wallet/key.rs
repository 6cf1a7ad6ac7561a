//! `mesh30k wallet key`: manages users' signing keys.

mod add;
mod rotate;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_home::keys::keystore::{KeyEntry, KeyKind};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_terminal::or_dash;
use serde::Serialize;
use serde_json::json;

use crate::render::Output;
use crate::session::{NODE_KEY, Session};

/// Create, add, list and rotate signing keys.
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
            Self::Add(args) => Ok(show(&args.run(session)?)),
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
