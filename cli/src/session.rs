//! Context shared by all commands: the node to query, the output format and the keystore.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use mesh30k_config::running;
use mesh30k_keys::identity::read_account_key;
use mesh30k_keys::keystore::{KeyName, Keystore, PASSPHRASE_VARIABLE, Passphrase};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::types::{AccountId, SpanMs, TimeMs};

use crate::exit::UsageError;
use crate::failover;
use crate::joined::JoinedNode;
use crate::output::{json, line, note, or_dash};

/// Global flags.
#[derive(Args, Clone, Debug)]
pub(crate) struct SessionArgs {
    /// API address of the node [default: the running local testnet, or else the joined node]
    #[arg(long, global = true, env = "MESH30K_API", value_name = "URL")]
    api: Option<String>,
    /// Print JSON instead of text.
    #[arg(long, global = true)]
    json: bool,
    /// Directory of the encrypted keys [default: that of the running local testnet, or else your own]
    #[arg(long, global = true, env = "MESH30K_KEYS", value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Read the key passphrase from this file.
    #[arg(long, global = true, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// The global flags, with defaults from the running local testnet.
#[derive(Clone)]
pub(crate) struct Session {
    args: SessionArgs,
    testnet: Option<running::RunningTestnet>,
    /// Cached API client, set after the node passes the liveness check. It ensures that a command sends all requests to
    /// one node.
    client: OnceLock<ApiClient>,
}

impl SessionArgs {
    /// Looks up the running local testnet, if there is one.
    pub(crate) fn open(self) -> Session {
        let testnet = running::find();
        Session { args: self, testnet, client: OnceLock::new() }
    }
}

impl Session {
    /// Returns whether `--json` was given.
    pub(crate) const fn wants_json(&self) -> bool {
        self.args.json
    }

    /// Returns an API client for `--api`, or else the local testnet, or else the joined node.
    pub(crate) fn client(&self) -> Result<ApiClient> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let client = match (&self.args.api, &self.testnet) {
            (Some(api), _) => failover::responsive(api)?,
            (None, Some(testnet)) => failover::first_responsive(testnet)?,
            (None, None) => {
                let advice = "no node is running on this machine; start one with `mesh30k join` or `mesh30k testnet up`, \
                 or pass --api";
                failover::responsive(&JoinedNode::find().ok_or_else(|| UsageError(advice.into()))?.reachable_api()?)?
            }
        };
        Ok(self.client.get_or_init(|| client).clone())
    }

    /// Returns an owner's client for the node that holds the user's tasks. Unlike [`Self::client`], it never
    /// fails over to another testnet node, because no other node knows those tasks.
    pub(crate) fn home_node(&self) -> Result<ApiClient> {
        if let (None, Some(testnet), None) = (&self.args.api, &self.testnet, self.client.get()) {
            let first = failover::responsive(&testnet.api)?;
            self.client.get_or_init(|| first);
        }
        Ok(self.client()?.as_owner()?)
    }

    /// Returns whether commands query a node other than the joined one.
    pub(crate) const fn uses_other_node(&self) -> bool {
        self.args.api.is_some() || self.testnet.is_some()
    }

    /// Returns a client for each node of the running local testnet. Returns an empty list if `--api` was given.
    pub(crate) fn testnet_nodes(&self) -> Vec<ApiClient> {
        let testnet = self.testnet.as_ref().filter(|_| self.args.api.is_none());
        testnet
            .into_iter()
            .flat_map(|testnet| &testnet.nodes)
            .map(|node| ApiClient::with_timeout(&node.api, TESTNET_NODE_TIMEOUT))
            .collect()
    }

    /// Returns the keystore.
    pub(crate) fn keystore(&self) -> Result<Keystore> {
        let testnet = self.testnet.as_ref().map(|testnet| testnet.keys.clone());
        let dir = self.args.keys.clone().or(testnet).map_or_else(running::default_keys_dir, Ok)?;
        Ok(Keystore::new(dir))
    }

    /// Reads the passphrase from a file, the environment or the running testnet, or else prompts for it.
    pub(crate) fn passphrase(&self, prompt: &str) -> Result<Passphrase> {
        let file = self.args.passphrase_file.clone().or_else(|| {
            let is_testnet_store = self.args.keys.is_none();
            self.testnet.as_ref().filter(|_| is_testnet_store).map(|testnet| testnet.passphrase_file.clone())
        });
        let variable = std::env::var(PASSPHRASE_VARIABLE).ok();
        if let Some(found) = Passphrase::find(file.as_deref(), variable)? {
            return Ok(found);
        }
        Ok(Passphrase::new(read_hidden(prompt)?)?)
    }

    /// Unlocks the key called `name`. `name` can also be the path of a node's unencrypted `account.key`.
    pub(crate) fn unlock(&self, name: &str) -> Result<SecretKey> {
        Ok(self.unlock_with_account(name)?.0)
    }

    /// Like [`Self::unlock`], but also returns the key's account.
    fn unlock_with_account(&self, name: &str) -> Result<(SecretKey, AccountId)> {
        if let Some(path) = self.key_file(name) {
            let key = read_account_key(&path)?;
            let account = KeyPolicy::single(key.public()).account();
            return Ok((key, account));
        }
        let name: KeyName = name.parse()?;
        let keystore = self.keystore()?;
        keystore.show(&name)?;
        if keystore.waiting(&name)?.is_some() {
            note(format_args!(
                "The rotation of key {name} is unfinished; run `mesh30k key rotate {name}` to resume it."
            ));
        }
        let passphrase = self.passphrase(&format!("Passphrase for key {name}: "))?;
        let opened = keystore.unlock(&name, &passphrase)?;
        Ok((SecretKey::from_seed(*opened.seed()), opened.account()))
    }

    /// Resolves `text` to a key file if it is a path or the name of the joined node's key.
    ///
    /// Key names cannot contain `/` or `.`, so text with either character is a path.
    fn key_file(&self, text: &str) -> Option<PathBuf> {
        if text == NODE_KEY && !self.names().0.values().any(|name| name == NODE_KEY) {
            return JoinedNode::find().map(|joined| joined.folder.account_key());
        }
        text.contains(['/', '.']).then(|| PathBuf::from(text))
    }

    /// Resolves an `ftns1...` address, or a key name or path as accepted by [`Self::unlock`].
    pub(crate) fn account(&self, text: &str) -> Result<AccountId> {
        if text.starts_with("ftns1") {
            return Ok(text.parse()?);
        }
        if self.key_file(text).is_some() {
            return Ok(KeyPolicy::single(self.public(text)?).account());
        }
        Ok(self.keystore()?.show(&text.parse()?)?.account)
    }

    /// Returns the public key for a key name or path as accepted by [`Self::unlock`].
    pub(crate) fn public(&self, name: &str) -> Result<PublicKey> {
        if let Some(path) = self.key_file(name) {
            return Ok(read_account_key(&path)?.public());
        }
        Ok(PublicKey(self.keystore()?.show(&name.parse()?)?.public))
    }

    /// Executes an operation signed by `key`. Prints `what`, the IDs of any created records, and the block height.
    pub(crate) fn done(&self, key: &str, op: Operation, what: &str) -> Result<()> {
        let row = self.wallet(key)?.execute(op, FINAL_TIMEOUT)?;
        if self.wants_json() {
            return json(&row);
        }
        let made = row.created.iter().map(|id| format!(" {id}")).collect::<String>();
        line(format!("{what}{made}: final in block {}", or_dash(row.height)));
        Ok(())
    }

    /// Executes an operation signed by `key`, and prints the ledger's description of the result.
    pub(crate) fn execute_and_print(&self, key: &str, op: Operation) -> Result<()> {
        let row = self.wallet(key)?.execute(op, FINAL_TIMEOUT)?;
        if self.wants_json() {
            return json(&row);
        }
        line(format!("{}: final in block {}", row.outcome.unwrap_or_default(), or_dash(row.height)));
        Ok(())
    }

    /// Returns the directory of a key, given its name or path as accepted by [`Self::unlock`].
    pub(crate) fn key_folder(&self, name: &str) -> Result<PathBuf> {
        match self.key_file(name) {
            Some(path) => Ok(path.parent().map_or_else(PathBuf::new, Path::to_owned)),
            None => Ok(self.keystore()?.dir().to_owned()),
        }
    }

    /// Returns display names for the accounts in the keystore. Other accounts are shown by address.
    pub(crate) fn names(&self) -> Names {
        // Names are optional, so ignore an unreadable keystore.
        let keys = self.keystore().and_then(|store| Ok(store.list()?)).unwrap_or_default();
        Names(keys.into_iter().map(|key| (key.account, key.name.to_string())).collect())
    }

    /// Opens a wallet with the key called `name`.
    pub(crate) fn wallet(&self, name: &str) -> Result<Wallet> {
        let client = self.client()?;
        let (key, account) = self.unlock_with_account(name)?;
        let wallet = Wallet::of_account(client, key, account)?;
        if wallet.behind_ms() >= CLOCK_LAG_WARN_MS {
            let behind = SpanMs(wallet.behind_ms());
            note(format_args!("The clock of this machine is {behind} behind the node's; please synchronise it."));
        }
        Ok(wallet)
    }

    /// Estimates the current ledger time as the later of the last block's time and the node's clock. An idle ledger's
    /// last block may be several seconds old.
    pub(crate) fn now(&self) -> Result<TimeMs> {
        let status = self.client()?.status()?;
        Ok(status.final_time.max(status.clock))
    }
}

/// Maps accounts to their key names, for display.
pub(crate) struct Names(BTreeMap<AccountId, String>);

impl Names {
    /// Returns the account's key name, or else its address.
    pub(crate) fn of(&self, account: &AccountId) -> String {
        self.0.get(account).cloned().unwrap_or_else(|| account.to_string())
    }

    /// Returns the display names of several accounts, separated by commas.
    pub(crate) fn of_all<'a>(&self, accounts: impl IntoIterator<Item = &'a AccountId>) -> String {
        accounts.into_iter().map(|account| self.of(account)).collect::<Vec<_>>().join(", ")
    }
}

/// Key name that refers to the joined node's account, unless the keystore has a key with this name.
pub(crate) const NODE_KEY: &str = "node";
/// Per-node timeout when querying all nodes of the local testnet.
pub(crate) const TESTNET_NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Warn if the local clock is at least this far behind the node's.
const CLOCK_LAG_WARN_MS: u64 = 10_000;
/// Timeout for a transaction to become final.
pub(crate) const FINAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads a line from the terminal with echo disabled.
fn read_hidden(prompt: &str) -> Result<String> {
    use rustix::termios::{LocalModes, OptionalActions, isatty, tcgetattr, tcsetattr};
    let terminal = std::io::stdin();
    if !isatty(&terminal) {
        return Err(UsageError(format!(
            "a passphrase is needed: set {PASSPHRASE_VARIABLE}, use --passphrase-file, or run in a terminal"
        ))
        .into());
    }
    let _ = write!(std::io::stderr(), "{prompt}");
    let shown = tcgetattr(&terminal).context("reading the terminal's settings")?;
    let mut hidden = shown.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Flush, &hidden).context("disabling terminal echo")?;
    let mut text = String::new();
    let read = terminal.read_line(&mut text);
    tcsetattr(&terminal, OptionalActions::Flush, &shown).context("restoring the terminal")?;
    note("");
    read.context("reading the passphrase")?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
