//! Context shared by all commands: the node to query, the write mode and the keystore.

mod backup_passphrase;
mod gateway;
mod journal;
mod network;
mod saved_token;
mod submit;
mod write_mode;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::members::MemberRow;
use mesh30k_api::routes;
use mesh30k_client::journal::{Claim, Repeat};
use mesh30k_client::signing_key::SigningKey;
use mesh30k_client::ssh_agent::SshAgentKey;
use mesh30k_client::urls::{node_host_and_port, with_scheme};
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_home::config::running;
use mesh30k_home::keys::identity::read_account_key;
use mesh30k_home::keys::keystore::{
    KeyKind, KeyName, Keystore, KeystoreError, PASSPHRASE_VARIABLE, Passphrase,
};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::types::{AccountId, NodeId, SpanMs, TimeMs};
use mesh30k_types::agent_name::AgentName;
use parking_lot::Mutex;

pub(crate) use self::gateway::explain_assurance;
pub(crate) use self::journal::journals_dir;
pub(crate) use self::saved_token::SavedToken;
pub(crate) use self::write_mode::{WithMode, WriteMode};
use crate::exit::{RefusedError, UsageError};
use crate::failover;
use crate::hidden_input;
use crate::joined::JoinedNode;
use crate::networks::{self, KnownNode};
use crate::node_dir::NodeDir;
use crate::output::note;
use crate::render::FormatArgs;

/// Global flags.
#[derive(Args, Clone, Debug)]
pub(crate) struct SessionArgs {
    /// Use this network, through your node or its gateways; see `mesh30k network list`.
    #[arg(id = networks::OPTION_ID, long = "network", value_name = "NAME")]
    pub(crate) network: Option<String>,
    /// API address of the node [default: the running local testnet, or else the joined node]
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "MESH30K_API", value_name = "URL")]
    api: Option<String>,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
    /// Directory of the encrypted keys
    /// [default: that of the running local testnet, or else your own]
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, env = "MESH30K_KEYS", value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Read the key passphrase from this file.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// The global flags, with defaults from the running local testnet.
#[derive(Clone)]
pub(crate) struct Session {
    args: SessionArgs,
    testnet: Option<running::RunningTestnet>,
    /// Cached API client, set after the node passes the liveness check. It ensures that a command
    /// sends all requests to one node.
    client: OnceLock<ApiClient>,
    /// The added network that replaces a node, once that is decided.
    gateway: OnceLock<Option<gateway::Chosen>>,
    /// The name that [`Self::key_name`] has found.
    only_key: OnceLock<String>,
    /// The members of a private mesh, fetched on first use.
    members: OnceLock<Result<Vec<MemberRow>, ClientError>>,
    mode: WriteMode,
    /// `None` if the command is safe to repeat without the journal.
    repeat: Option<Repeat>,
    /// Held from the command's first final transaction until its result is printed.
    claim: Arc<Mutex<Option<Claim>>>,
    /// Whether [`Self::client`] waits for a node that is starting.
    pub(crate) waits_for_start: bool,
    /// Set once the file of `--offline` is written.
    written: OnceLock<()>,
}

impl SessionArgs {
    /// Looks up the running local testnet, if there is one.
    pub(crate) fn open(self) -> Session {
        // Most commands need no testnet, so they go on after a warning.
        let mut testnet = running::find().unwrap_or_else(|error| {
            note(format_args!("Warning: {error}"));
            None
        });
        if let Some(name) = &self.network {
            JoinedNode::select_network(name);
            testnet.take_if(|it| !KnownNode::of_testnet(it).is_some_and(|it| it.has_name(name)));
        }

        let (client, members, claim, written) = Default::default();
        Session {
            args: self,
            testnet,
            client,
            gateway: OnceLock::new(),
            only_key: OnceLock::new(),
            members,
            mode: WriteMode::Send,
            repeat: None,
            claim,
            waits_for_start: false,
            written,
        }
    }
}

impl Session {
    /// Returns an API client for `--api`, or else the local testnet, the joined node, the saved
    /// token's node or the gateways of an added network.
    pub(crate) fn client(&self) -> Result<ApiClient> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }

        let client = match (&self.args.api, &self.testnet) {
            (Some(api), _) => self.named_client(api)?,
            (None, Some(testnet)) => failover::first_responsive(testnet)?,
            (None, None) => match self.gateway_client()? {
                Some(client) => client,
                None => saved_token::default_client()?,
            },
        };

        if self.waits_for_start && !client.is_gateway() {
            let is_running = || {
                self.local_node()
                    .is_some_and(|node| node.holder().is_some())
            };
            failover::wait_for_start(&client, &is_running);
        }
        Ok(self.client.get_or_init(|| client).clone())
    }

    /// Returns a session that looks for the node again. A long-lived command needs this, because
    /// the node may start later or move to another port.
    pub(crate) fn reopened(&self) -> Self {
        self.args.clone().open()
    }

    /// Like [`Self::home_client`], with the owner token.
    pub(crate) fn home_node(&self) -> Result<ApiClient> {
        Ok(self.home_client()?.as_owner()?)
    }

    /// Returns a client for the node that holds the user's tasks and tokens. Unlike
    /// [`Self::client`], it never fails over to another testnet node, because no other node knows
    /// them.
    pub(crate) fn home_client(&self) -> Result<ApiClient> {
        if let (None, Some(testnet), None) = (&self.args.api, &self.testnet, self.client.get()) {
            let first = failover::responsive(&testnet.api)?;
            self.client.get_or_init(|| first);
        }
        self.client()
    }

    /// Returns the known files and directories that hold keys, passphrases or a node's state.
    pub(crate) fn secret_paths(&self) -> Vec<PathBuf> {
        let testnet = self
            .testnet
            .iter()
            .flat_map(|testnet| [&testnet.dir, &testnet.keys, &testnet.passphrase_file]);
        let given = testnet
            .chain(&self.args.keys)
            .chain(&self.args.passphrase_file)
            .cloned();
        let joined = JoinedNode::find().into_iter().chain(JoinedNode::running());
        let joined = joined
            .flat_map(|joined| [joined.folder.path().to_owned(), joined.folder.config_file()]);
        given.chain(joined).chain(running::data_home()).collect()
    }

    /// Returns whether commands query a node other than the joined one.
    pub(crate) const fn uses_other_node(&self) -> bool {
        self.args.api.is_some() || self.testnet.is_some()
    }

    /// Returns whether a local testnet is running.
    pub(crate) const fn has_testnet(&self) -> bool {
        self.testnet.is_some()
    }

    /// Returns the `--api` address, if one was given.
    pub(crate) fn api(&self) -> Option<&str> {
        self.args.api.as_deref()
    }

    /// Returns the directory of the node that commands query, or `None` if it is not a node of this
    /// user.
    pub(crate) fn local_node(&self) -> Option<NodeDir> {
        if self.api().is_none() {
            return self.queried_among(JoinedNode::find().into_iter());
        }
        self.queried_among(JoinedNode::running().chain(JoinedNode::find()))
    }

    /// Returns whether commands may query the node at `api`. Without `--api`, any node qualifies.
    fn is_queried(&self, api: &str) -> bool {
        self.api()
            .is_none_or(|given| authority(given) == authority(api))
    }

    /// Returns the directory of the first node that commands query, among the testnet's nodes and
    /// then `joined`.
    fn queried_among(&self, mut joined: impl Iterator<Item = JoinedNode>) -> Option<NodeDir> {
        if let Some(testnet) = &self.testnet
            && let Some(node) = testnet.nodes.iter().find(|node| self.is_queried(&node.api))
        {
            let folder = NodeDir::configured(&testnet.config_of(node));
            return folder
                .inspect_err(|error| note(format_args!("Warning: {error:#}")))
                .ok();
        }

        Some(
            joined
                .find(|node| self.is_queried(&node.api.to_string()))?
                .folder,
        )
    }

    /// Like [`Self::try_members`], but empty after an error. Use it only to display names.
    pub(crate) fn members(&self) -> &[MemberRow] {
        self.try_members().unwrap_or_default()
    }

    /// Returns the members of a private mesh. The list is empty on a public network, and if no node
    /// is running.
    fn try_members(&self) -> Result<&[MemberRow], ClientError> {
        let members = self.members.get_or_init(|| match self.client() {
            Ok(client) if !client.is_gateway() => Ok(client.call(routes::MEMBERS)?.members),
            Ok(_) | Err(_) => Ok(Vec::new()),
        });
        members.as_deref().map_err(Clone::clone)
    }

    /// Returns an agent's full name, `NAME@OWNER`. In a private mesh, the owner is a member's name.
    pub(crate) fn agent_name(&self, name: AgentName, owner: AccountId) -> String {
        match self.members().iter().find(|member| member.account == owner) {
            Some(member) => format!("{name}@{}", member.name),
            None => format!("{name}@{owner}"),
        }
    }

    /// Returns a member's name, or else the node's ID. [`Self::node`] accepts both.
    pub(crate) fn node_label(&self, node: NodeId) -> String {
        let member = self.members().iter().find(|member| member.node == node);
        match member {
            Some(member) => member.name.to_string(),
            None => node.to_string(),
        }
    }

    /// Returns the name of a token. That of a member's token is followed by the member's name.
    pub(crate) fn token_label(&self, token: AgentName) -> String {
        match token.member() {
            Some(member) => format!("{token} ({})", self.node_label(member)),
            None => token.to_string(),
        }
    }

    fn member(&self, name: &str) -> Result<Option<&MemberRow>> {
        Ok(self
            .try_members()?
            .iter()
            .find(|member| member.name.as_str() == name))
    }

    /// Returns a client for each node of the running local testnet. Returns an empty list if
    /// `--api` was given.
    pub(crate) fn testnet_nodes(&self) -> Vec<ApiClient> {
        if self.args.api.is_some() {
            return Vec::new();
        }
        let Some(testnet) = &self.testnet else {
            return Vec::new();
        };
        testnet
            .nodes
            .iter()
            .map(|node| ApiClient::with_timeout(&node.api, TESTNET_NODE_TIMEOUT))
            .collect()
    }

    /// Returns the keystore.
    pub(crate) fn keystore(&self) -> Result<Keystore> {
        let testnet = self.testnet.as_ref().map(|testnet| testnet.keys.clone());
        let dir = match self.args.keys.clone().or(testnet) {
            Some(dir) => dir,
            None => running::default_keys_dir()?,
        };
        Ok(Keystore::new(dir))
    }

    /// Reads the passphrase from a file, the environment or the running testnet, or else prompts
    /// for it.
    pub(crate) fn passphrase(&self, prompt: &str) -> Result<Passphrase> {
        match self.given_passphrase()? {
            Some(passphrase) => Ok(passphrase),
            None => Ok(Passphrase::new(read_hidden(prompt)?)?),
        }
    }

    /// Like [`Self::passphrase`], but prompts twice.
    pub(crate) fn new_passphrase(&self, prompt: &str) -> Result<Passphrase> {
        match self.given_passphrase()? {
            Some(given) => Ok(given),
            None => ask_new_passphrase(prompt),
        }
    }

    fn given_passphrase(&self) -> Result<Option<Passphrase>> {
        let is_testnet_store = self.args.keys.is_none();
        let file = match (&self.args.passphrase_file, &self.testnet) {
            (Some(file), _) => Some(file.clone()),
            (None, Some(testnet)) if is_testnet_store => Some(testnet.passphrase_file.clone()),
            (None, _) => None,
        };
        Ok(Passphrase::find(
            file.as_deref(),
            std::env::var(PASSPHRASE_VARIABLE).ok(),
        )?)
    }

    /// Unlocks the key called `name`, or finds it in ssh-agent. `name` can also be the path of a
    /// node's unencrypted `account.key`.
    pub(crate) fn unlock(&self, name: &str) -> Result<SigningKey> {
        Ok(self.unlock_with_account(name)?.0)
    }

    /// Like [`Self::unlock`], but also returns the key's account.
    fn unlock_with_account(&self, name: &str) -> Result<(SigningKey, AccountId)> {
        // Every signature needs a key from here, so a command that bypasses `submit` cannot ignore
        // these options.
        let refusal =
            "this command must sign at once, so it cannot be used with --dry-run or --offline";
        ensure!(self.mode == WriteMode::Send, UsageError(refusal.into()));

        let name = self.key_name(name)?;
        if let Some(path) = self.key_file(name)? {
            let key = read_account_key(&path)?;
            let account = KeyPolicy::single(key.public()).account();
            return Ok((key.into(), account));
        }

        let name: KeyName = name.parse()?;
        let keystore = self.keystore()?;
        let entry = keystore.show(&name)?;
        match entry.kind {
            KeyKind::Encrypted => {}
            KeyKind::SshAgent => {
                return Ok((
                    SigningKey::SshAgent(SshAgentKey::find(entry.public()?)?),
                    entry.account,
                ));
            }
            KeyKind::WatchOnly | KeyKind::Multisig => return Err(entry.no_secret().into()),
        }

        if keystore.waiting(&name)?.is_some() {
            note(format_args!(
                "The rotation of key {name} is unfinished; run `mesh30k wallet key rotate {name}` \
                 to resume it."
            ));
        }

        let passphrase = self.passphrase(&format!("Passphrase for key {name}: "))?;
        let opened = keystore.unlock(&name, &passphrase)?;
        Ok((
            SecretKey::from_seed(*opened.seed()).into(),
            opened.account(),
        ))
    }

    /// Returns the account and the public keys of a key as accepted by [`Self::unlock`], without
    /// unlocking it.
    pub(crate) fn sender(&self, name: &str) -> Result<(AccountId, KeyPolicy)> {
        let name = self.key_name(name)?;
        if let Some(path) = self.key_file(name)? {
            let policy = KeyPolicy::single(read_account_key(&path)?.public());
            return Ok((policy.account(), policy));
        }
        let entry = self.keystore()?.show(&name.parse()?)?;
        Ok((entry.account, entry.policy))
    }

    /// Resolves `text` to a key file if it is a path or [`NODE_KEY`].
    ///
    /// Key names cannot contain `/` or `.`, so text with either character is a path.
    fn key_file(&self, text: &str) -> Result<Option<PathBuf>> {
        if text != NODE_KEY || self.is_stored(text) {
            return Ok(text.contains(['/', '.']).then(|| PathBuf::from(text)));
        }

        if let Some(api) = self.api() {
            // Ignore stopped nodes, because another node or an SSH tunnel may now use their port.
            let folder = self
                .queried_among(JoinedNode::running())
                .ok_or_else(|| no_default_key(api))?;
            return Ok(Some(folder.account_key()));
        }

        let advice = "there is no default key, because no node has run on this machine; name a key \
            or an account (see --help), start a node with `mesh30k init` or `mesh30k join`, or use a \
            public network without one: `mesh30k network add NAME URL`";
        Ok(Some(
            self.local_node()
                .ok_or_else(|| UsageError(advice.into()))?
                .account_key(),
        ))
    }

    /// Returns whether the keystore has a file for this key, even a damaged one.
    pub(crate) fn is_stored(&self, name: &str) -> bool {
        let (Ok(keystore), Ok(name)) = (self.keystore(), name.parse::<KeyName>()) else {
            return false;
        };
        !matches!(keystore.show(&name), Err(KeystoreError::NotFound { .. }))
    }

    /// Resolves an account argument: an `ftns1...` address, `node:N`, a key as accepted by
    /// [`Self::unlock`], or a member's name.
    pub(crate) fn account(&self, text: &str) -> Result<AccountId> {
        if text.starts_with("ftns1") {
            return Ok(text.parse()?);
        }
        if text.starts_with(NODE_PREFIX) {
            return Ok(self.client()?.node_account(self.node(text)?)?);
        }
        let text = self.key_name(text)?;
        if let Some(path) = self.key_file(text)? {
            return Ok(KeyPolicy::single(read_account_key(&path)?.public()).account());
        }

        if !self.is_stored(text) && !self.try_members()?.is_empty() {
            return Ok(self
                .member(text)?
                .ok_or_else(|| unknown(text, "an account address, a key"))?
                .account);
        }
        Ok(self.keystore()?.show(&text.parse()?)?.account)
    }

    /// Resolves a node argument: an ID, with or without `node:`, or a member's name.
    pub(crate) fn node(&self, text: &str) -> Result<NodeId> {
        let name = text.strip_prefix(NODE_PREFIX).unwrap_or(text);
        name.parse().or_else(|_| {
            Ok(self
                .member(name)?
                .ok_or_else(|| unknown(text, "a node ID"))?
                .node)
        })
    }

    /// Returns the public key for a key name or path as accepted by [`Self::unlock`].
    pub(crate) fn public(&self, name: &str) -> Result<PublicKey> {
        let name = self.key_name(name)?;
        if let Some(path) = self.key_file(name)? {
            return Ok(read_account_key(&path)?.public());
        }
        Ok(self.keystore()?.show(&name.parse()?)?.public()?)
    }

    /// Like [`Self::public`], but also accepts a member's name.
    pub(crate) fn public_or_member(&self, name: &str) -> Result<PublicKey> {
        let member = if self.is_stored(name) {
            None
        } else {
            self.member(name)?
        };
        let Some(member) = member else {
            return self.public(name);
        };
        let policy = self
            .client()?
            .call(routes::ACCOUNT_KEYS.at(&member.account))?
            .policy;
        policy
            .and_then(|policy| policy.keys.first().copied())
            .with_context(|| format!("the key of {name} is not known yet"))
    }

    /// Opens a wallet for a command that only operators may give. The default [`OPERATOR_KEY`]
    /// stands for the node's key in a private mesh, and wherever no such key is stored and the
    /// node's key is an operator's.
    pub(crate) fn operator_wallet(&self, name: &str) -> Result<Wallet> {
        self.wallet(self.operator_key(name, "")?)
    }

    /// Like [`Self::operator_wallet`], for starting an event. With a session file, the default is
    /// the node's key.
    pub(crate) fn event_wallet(&self, name: &str, has_session: bool) -> Result<Wallet> {
        let alternative = ", or to authorise you with `mesh30k event session`";
        self.wallet(if has_session && name == OPERATOR_KEY {
            NODE_KEY
        } else {
            self.operator_key(name, alternative)?
        })
    }

    /// Resolves the default operator key. Any other key is returned unchanged, and the node checks
    /// it.
    pub(crate) fn operator_key<'a>(&'a self, name: &'a str, alternative: &str) -> Result<&'a str> {
        if name != OPERATOR_KEY {
            return Ok(name);
        }

        self.check_network_is_unambiguous()?;
        self.client()?;

        // On a public network, the operator key is a stored key or else the node's own.
        if self.try_members()?.is_empty() {
            if self.is_stored(name) {
                return Ok(name);
            }
            if let Ok(own) = self.public(NODE_KEY)
                && self.client()?.operators()?.keys.contains(&own)
            {
                return self.key_name(NODE_KEY);
            }
            let reason = format!(
                "only an operator may do this, and there is no key named {name}; select your \
                 operator key with --key, or ask an operator to do it{alternative}"
            );
            return Err(RefusedError(reason).into());
        }

        let own = self.account(NODE_KEY)?;
        let operators = || self.members().iter().filter(|member| member.is_operator);
        ensure!(
            operators().any(|member| member.account == own),
            RefusedError(format!(
                "this member is not an operator; ask an operator ({}) to do it{alternative}",
                self.names()
                    .of_all(operators().map(|member| &member.account))
            ))
        );
        Ok(NODE_KEY)
    }

    /// Returns display names for the accounts of members and of stored keys. Other accounts are
    /// shown by address.
    pub(crate) fn names(&self) -> Names {
        // Names are optional, so ignore an unreadable keystore, and do not contact a node only for
        // them.
        let keys = self
            .keystore()
            .and_then(|store| Ok(store.list()?))
            .unwrap_or_default();
        let members = self
            .client
            .get()
            .map(|_| self.members())
            .unwrap_or_default();
        let members = members
            .iter()
            .map(|member| (member.account, member.name.to_string()));
        Names(
            members
                .chain(
                    keys.into_iter()
                        .map(|key| (key.account, key.name.to_string())),
                )
                .collect(),
        )
    }

    /// Opens a wallet with the key called `name`.
    pub(crate) fn wallet(&self, name: &str) -> Result<Wallet> {
        self.check_network_is_unambiguous()?;
        let client = self.client()?;
        let (key, account) = self.unlock_with_account(name).map_err(|error| {
            let is_missing = matches!(
                error.downcast_ref(),
                Some(KeystoreError::NotFound { nearest: None, .. })
            );
            if is_missing && !self.members().is_empty() {
                anyhow::anyhow!("{error}; leave out the option to use the node's key")
            } else {
                error
            }
        })?;

        let wallet = Wallet::of_account(client, key, account)?;
        if wallet.behind_ms() >= CLOCK_LAG_WARN_MS {
            let behind = SpanMs(wallet.behind_ms());
            note(format_args!(
                "The clock of this machine is {behind} behind the node's; please synchronise it."
            ));
        }
        Ok(wallet)
    }

    /// Returns the mesh time. The next block has this time, even if the last block or the node's
    /// clock has a wrong one.
    pub(crate) fn now(&self) -> Result<TimeMs> {
        Ok(self.client()?.head()?.mesh_time)
    }
}

/// Maps accounts to their key or member names, for display.
pub(crate) struct Names(BTreeMap<AccountId, String>);

impl Names {
    /// Returns the account's name, or else its address.
    pub(crate) fn of(&self, account: &AccountId) -> String {
        self.0
            .get(account)
            .cloned()
            .unwrap_or_else(|| account.to_string())
    }

    pub(crate) fn into_map(self) -> BTreeMap<AccountId, String> {
        self.0
    }

    /// Returns the display names of several accounts, separated by commas.
    pub(crate) fn of_all<'a>(&self, accounts: impl IntoIterator<Item = &'a AccountId>) -> String {
        accounts
            .into_iter()
            .map(|account| self.of(account))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// The default key and account: those of the node that commands query, unless the keystore has a
/// key with this name. Without a node, see [`Session::key_name`].
pub(crate) const NODE_KEY: &str = "node";
/// The default key of operator commands; see [`Session::operator_wallet`].
pub(crate) const OPERATOR_KEY: &str = "operator";
/// Prefix of a node ID that is used as an account.
const NODE_PREFIX: &str = "node:";
/// Heading of the global flags in every help text.
pub(crate) const GLOBAL_OPTIONS: &str = "Global options";
/// Per-node timeout when querying all nodes of the local testnet.
pub(crate) const TESTNET_NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Warn if the local clock is at least this far behind the node's.
const CLOCK_LAG_WARN_MS: u64 = 10_000;

/// Normalises an API address for comparison. A node that listens on all interfaces gets the
/// loopback address.
fn authority(api: &str) -> String {
    let url = with_scheme(api.trim_end_matches('/'));
    match node_host_and_port(&url) {
        Some((host, port)) if host == "localhost" || host == "0.0.0.0" => {
            format!("127.0.0.1:{port}")
        }
        Some((host, port)) => format!("{host}:{port}"),
        None => url,
    }
}

fn no_default_key(api: &str) -> UsageError {
    UsageError(format!(
        "there is no default key, because none of your nodes on this machine is running at {api}; \
         name a key, an account (node:N) or a key file (DIR/keys/account.key) instead of \
         `{NODE_KEY}`, for example with --key"
    ))
}

fn unknown(text: &str, expected: &str) -> UsageError {
    UsageError(format!(
        "`{text}` is not {expected} or the name of a member; see `mesh30k mesh member list`"
    ))
}

/// Reads a passphrase from the terminal with echo disabled.
fn read_hidden(prompt: &str) -> Result<String> {
    ensure!(
        hidden_input::is_available(),
        UsageError(format!(
            "a passphrase is needed: set {PASSPHRASE_VARIABLE}, use --passphrase-file, or run in a \
             terminal"
        ))
    );
    let line = hidden_input::read(prompt, |_| true)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Prompts for a new passphrase twice, because a typing error would make the key unusable.
pub(crate) fn ask_new_passphrase(prompt: &str) -> Result<Passphrase> {
    let first = read_hidden(prompt)?;
    let second = read_hidden("Repeat the passphrase: ")?;
    ensure!(
        first == second,
        UsageError("the passphrases differ, so nothing was changed; try again".into())
    );
    Ok(Passphrase::new(first)?)
}

#[cfg(test)]
mod tests {
    use super::authority;

    #[test]
    fn only_the_whole_name_localhost_is_an_alias() {
        assert_eq!(
            authority("http://localhost:7400/"),
            authority("0.0.0.0:7400")
        );
        assert_ne!(
            authority("localhost.example:7400"),
            authority("127.0.0.1.example:7400")
        );
    }
}
