//! The directory of a local testnet: keys, genesis and node configurations.
//!
//! ```text
//! DIR/lock              lock held by the supervisor process; contains its pid
//! DIR/layout.json       the list of nodes; written last
//! DIR/genesis.json      the genesis, used by all nodes and for offline verification
//! DIR/network.json      for external nodes: `mesh30k join DIR/network.json`
//! DIR/keys/             encrypted operator and user keys; unlocked by DIR/passphrase
//! DIR/colstats.wasm     the demo's program, with its input in DIR/grid.csv
//! DIR/node-1/           a node's configuration, log and data directory
//! ```

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_home::config::datadir::{self, DataDir, DataDirError, DirLock};
use mesh30k_home::config::{BootstrapNode, NetworkDescription, NetworkFile, Value, compose};
use mesh30k_home::keys::identity::{ACCOUNT_KEY_FILE, NodeIdentity, read_account_key};
use mesh30k_home::keys::keystore::{Kdf, KeyName, Keystore, Passphrase};
use mesh30k_ledger::features::topology::NodeRegistration;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{Hash, Region, TimeMs};
use mesh30k_platform::files::Access;
use mesh30k_runtime::clock::wall_ms;
use serde::{Deserialize, Serialize};

use crate::genesis::{self, Founder, Person};
use crate::links::{Links, Place};
use crate::ports::Ports;
use crate::size::Size;

/// Name of the operator key, which signs freezes, thaws and events.
pub const OPERATOR: &str = "operator";
/// Names and regions of the test users. They are also the guardians. Only Bob's region is on the
/// access list.
pub const USERS: [(&str, &str); 3] = [("alice", "DE"), ("bob", "BD"), ("carol", "DE")];
/// Number of bootstrap nodes.
const BOOTSTRAP_NODES: usize = 4;
/// Base seed for agents. Each node adds its number, so that every node hosts different agents.
const AGENT_SEED: u32 = 30_000;
/// Number of random bytes in the passphrase.
const PASSPHRASE_BYTES: usize = 24;
/// Snapshot threshold for large testnets: a joining node that is this many blocks behind starts
/// from a snapshot. Otherwise the last nodes to join would replay all earlier registrations. For
/// 100 nodes on two cores, that takes 30 s.
const SNAPSHOT_AFTER_BLOCKS: i64 = 8;

/// The paths, addresses and settings of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeLayout {
    /// Node number, starting at 1. Validators come first, and their number is also their ledger
    /// node id.
    pub number: u32,
    /// The node's name, which is also the name of its directory.
    pub name: String,
    /// Path of the data directory.
    pub data_dir: PathBuf,
    /// Path of the configuration file.
    pub config: PathBuf,
    /// Path of the log file.
    pub log: PathBuf,
    /// Listen address of the HTTP API.
    pub api: SocketAddr,
    /// Listen port for peer connections.
    pub p2p_port: u16,
    /// Region of the power grid that the node uses.
    pub region: Region,
    /// Number of agents that the node hosts.
    pub agents: u32,
    /// Whether the node volunteers as a hub. All nodes do, unless [`Layout::set_hubs`] chooses
    /// some.
    pub is_volunteer: bool,
    /// The node's multiaddress, including its peer id.
    pub address: String,
}

impl NodeLayout {
    /// Returns the base URL of the HTTP API.
    pub fn api_url(&self) -> String {
        format!("http://{}", self.api)
    }

    /// Returns the path of the key of the node's account.
    pub fn account_key_file(&self) -> PathBuf {
        datadir::keys_of(&self.data_dir).join(ACCOUNT_KEY_FILE)
    }

    /// Reads the key of the node's account.
    pub fn account_key(&self) -> Result<SecretKey> {
        Ok(read_account_key(&self.account_key_file())?)
    }
}

/// A local testnet on disk, ready to be started.
#[derive(Debug)]
pub struct Layout {
    /// The testnet's directory.
    pub dir: PathBuf,
    /// Numbers of nodes, validators and agents.
    pub size: Size,
    pub nodes: Vec<NodeLayout>,
    /// The genesis of the testnet's ledger.
    pub genesis: Genesis,
    links: Links,
    /// Exclusive lock on the directory.
    _lock: DirLock,
}

/// The contents of `layout.json`.
#[derive(Serialize, Deserialize)]
struct LayoutFile {
    /// The directory in which the testnet was created. Node configurations contain absolute paths
    /// into it, so it cannot be moved.
    dir: PathBuf,
    size: Size,
    nodes: Vec<NodeLayout>,
    links: Links,
}

impl Layout {
    /// Creates a testnet in `dir`, which must be empty or absent, using arbitrary free ports.
    ///
    /// # Errors
    /// Fails if the directory is locked, not empty or not writable, or if no ports are free.
    pub fn create(dir: &Path, size: Size) -> Result<Self> {
        Self::create_with(dir, size, Ports::free)
    }

    /// Like [`Self::create`], for the demo. The links have measured delays, and the first node
    /// gets the default API port if it is free.
    ///
    /// # Errors
    /// Same as [`Self::create`].
    pub fn create_interactive(dir: &Path, size: Size) -> Result<Self> {
        let mut layout = Self::create_with(dir, size, Ports::default_api)?;
        layout.emulate_launched(Links::Measured)?;
        Ok(layout)
    }

    /// Loads an existing testnet from `dir`. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the directory is locked or its files cannot be read.
    pub fn resume(dir: &Path) -> Result<Option<Self>> {
        let path = layout_file(dir);
        if !path.exists() {
            return Ok(None);
        }

        let lock = claim(dir)?;
        let read =
            |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        let damaged = |path: &Path| format!("{} is corrupt; choose another --dir", path.display());
        let saved: LayoutFile =
            serde_json::from_slice(&read(&path)?).with_context(|| damaged(&path))?;
        if saved.dir != dir {
            bail!(
                "the testnet in {} was created in {} and cannot be moved; move it back",
                dir.display(),
                saved.dir.display()
            );
        }

        let genesis_path = genesis_file(dir);
        let genesis = serde_json::from_slice(&read(&genesis_path)?)
            .with_context(|| damaged(&genesis_path))?;
        Ok(Some(Self {
            dir: saved.dir,
            size: saved.size,
            nodes: saved.nodes,
            links: saved.links,
            genesis,
            _lock: lock,
        }))
    }

    fn create_with(
        dir: &Path,
        size: Size,
        first_api: fn(&mut Ports) -> Result<u16>,
    ) -> Result<Self> {
        let is_used = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
        if is_used && datadir::holder(dir).is_none() {
            bail!(
                "{} is not empty; a new testnet needs an empty directory, so delete it or choose \
                 another --dir",
                dir.display()
            );
        }

        let made = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir);
        made.with_context(|| format!("cannot create directory {}", dir.display()))?;
        let lock = claim(dir)?;

        let mut ports = Ports::default();
        let nodes = (1..=size.nodes).map(|number| {
            let api = if number == 1 {
                first_api(&mut ports)?
            } else {
                ports.free()?
            };
            Draft::make(dir, number, size, api, ports.free()?)
        });
        let drafts = nodes.collect::<Result<Vec<_>>>()?;

        let people = UserKeys::make(dir)?;
        let founders: Vec<Founder> = drafts
            .iter()
            .take(size.validators as usize)
            .map(|d| d.founder.clone())
            .collect();
        let mut genesis = genesis::compose(
            TimeMs(wall_ms()),
            &founders,
            people.operator,
            &people.users,
            size,
        )?;
        let observers = drafts.iter().skip(founders.len());
        genesis
            .accounts
            .extend(observers.map(|draft| genesis::node_account(draft.founder.account)));

        let nodes = drafts.into_iter().map(|draft| draft.node).collect();
        let layout = Self {
            dir: dir.to_owned(),
            size,
            nodes,
            links: Links::Loopback,
            genesis,
            _lock: lock,
        };
        layout.write()?;
        Ok(layout)
    }

    /// Gives the testnet these links, and the parameters of `network launch` except for
    /// [`genesis::DIFFERENCES`]. Call it before starting any node.
    pub fn emulate_launched(&mut self, links: Links) -> Result<()> {
        self.links = links;
        self.genesis.parameters = genesis::launched_parameters(&self.genesis.parameters);
        self.write()
    }

    /// Resets these parameters to their public-network defaults. Call it before starting any node.
    pub fn use_defaults(&mut self, parameters: &[Parameter]) -> Result<()> {
        self.genesis.parameters.extend(
            parameters
                .iter()
                .map(|parameter| (*parameter, parameter.default_value())),
        );
        self.write()
    }

    /// Makes the nodes with these numbers the only volunteers, and rewrites the files. Call it
    /// before starting any node.
    pub fn set_hubs(&mut self, numbers: &[u32]) -> Result<()> {
        for node in &mut self.nodes {
            node.is_volunteer = numbers.contains(&node.number);
        }
        for (founder, node) in self.genesis.nodes.iter_mut().zip(&self.nodes) {
            founder.registration.is_volunteer = node.is_volunteer;
        }
        self.write()
    }

    pub fn genesis_file(&self) -> PathBuf {
        genesis_file(&self.dir)
    }

    /// Returns the path of the network file that external nodes use to join.
    pub fn network_file(&self) -> PathBuf {
        self.dir.join("network.json")
    }

    /// Returns the directory of the operator and user keys.
    pub fn keys_dir(&self) -> PathBuf {
        keys_dir(&self.dir)
    }

    /// Returns the path of the passphrase file that unlocks the keys.
    pub fn passphrase_file(&self) -> PathBuf {
        passphrase_file(&self.dir)
    }

    /// Decrypts the operator or user key called `name`.
    ///
    /// # Errors
    /// Fails if the key does not exist or the passphrase is wrong.
    pub fn unlock(&self, name: &str) -> Result<SecretKey> {
        let passphrase = Passphrase::from_file(&self.passphrase_file())?;
        let name: KeyName = name.parse()?;
        Ok(SecretKey::from_seed(
            *Keystore::new(self.keys_dir())
                .unlock(&name, &passphrase)?
                .seed(),
        ))
    }

    /// Writes or rewrites the testnet's files. Call it only before any node has run.
    pub fn write(&self) -> Result<()> {
        write(
            &self.genesis_file(),
            &serde_json::to_vec_pretty(&self.genesis)?,
        )?;

        let entry = |node: &NodeLayout| BootstrapNode {
            name: node.name.clone(),
            addresses: vec![node.address.clone()],
        };
        let bootstrap = self.nodes.iter().take(BOOTSTRAP_NODES).map(entry).collect();
        let mut network =
            NetworkFile::new(NetworkDescription::of(self.genesis.clone(), bootstrap))?;
        network.sign(&self.unlock(OPERATOR)?)?;
        write(&self.network_file(), network.to_json().as_bytes())?;

        for node in &self.nodes {
            write(&node.config, self.config_of(node)?.as_bytes())?;
        }

        let saved = LayoutFile {
            dir: self.dir.clone(),
            size: self.size,
            nodes: self.nodes.clone(),
            links: self.links,
        };
        // Write this file last, because it marks the testnet as complete.
        write(&layout_file(&self.dir), &serde_json::to_vec_pretty(&saved)?)
    }

    fn bootstrap(&self) -> impl Iterator<Item = &str> {
        self.nodes
            .iter()
            .take(BOOTSTRAP_NODES)
            .map(|node| node.address.as_str())
    }

    fn config_of(&self, node: &NodeLayout) -> Result<String> {
        let path = |path: &Path| {
            path.to_str()
                .map(|text| Value::Text(text.to_owned()))
                .ok_or_else(|| anyhow!("path {path:?} is not valid UTF-8"))
        };
        let others = self
            .bootstrap()
            .filter(|address| *address != node.address)
            .map(str::to_owned)
            .collect();

        let mut settings = vec![
            ("network.genesis", path(&self.genesis_file())?),
            ("network.bootstrap", Value::List(others)),
            ("node.data_dir", path(&node.data_dir)?),
            ("node.region", Value::Text(node.region.to_string())),
            (
                "p2p.listen",
                Value::List(vec![listen_address(node.p2p_port)]),
            ),
            ("p2p.hub", Value::Bool(node.is_volunteer)),
            ("api.listen", Value::Text(node.api.to_string())),
            ("agents.count", Value::Integer(i64::from(node.agents))),
            ("agents.replay", Value::Bool(true)),
            (
                "agents.seed",
                Value::Integer(i64::from(AGENT_SEED.saturating_add(node.number))),
            ),
            ("blobs.replica_mib", Value::Integer(4_096)),
            ("blobs.repair_s", Value::Integer(5)),
            // All nodes share this machine's cores, so run one task at a time to limit each node's
            // resource use.
            ("tasks.parallel", Value::Integer(1)),
            ("resources.cores", Value::Integer(1)),
            ("resources.memory_mib", Value::Integer(4_096)),
            ("harness.enabled", Value::Bool(true)),
            (
                "harness.link_delays",
                Value::Text(self.links.delays(node, &self.nodes)?),
            ),
            ("log.format", Value::Text("human".to_owned())),
        ];

        let back_off = [
            "resources.back_off_when_busy",
            "resources.back_off_when_hot",
            "resources.back_off_on_battery",
        ];
        settings.extend(back_off.map(|key| (key, Value::Bool(false))));
        if self.size.is_large() {
            settings.push((
                "ledger.snapshot_after_blocks",
                Value::Integer(SNAPSHOT_AFTER_BLOCKS),
            ));
        }

        compose(&settings)
            .with_context(|| format!("cannot generate the configuration of {}", node.name))
    }
}

/// A node's layout together with its genesis entry.
struct Draft {
    node: NodeLayout,
    founder: Founder,
}

impl Draft {
    fn make(dir: &Path, number: u32, size: Size, api: u16, p2p_port: u16) -> Result<Self> {
        let name = format!("node-{number}");
        let home = dir.join(&name);
        let data_dir = dir.join(&name).join("data");
        let opened = DataDir::open(&data_dir)?;
        let identity = NodeIdentity::load_or_create(&opened.keys())?;

        let transport = identity.transport()?.public();
        let region = genesis::region(Place::of(number).country)?;
        let transport_key = transport
            .clone()
            .try_into_ed25519()
            .context("a node's transport key is not Ed25519")?;
        let registration = NodeRegistration {
            transport_key: transport_key.to_bytes().to_vec(),
            host_key: identity.account().public(),
            store_id: Hash(opened.store_id()),
            addresses: vec![listen_address(p2p_port)],
            region,
            is_volunteer: true,
        };

        let account = identity.account().public();
        let validator = identity.validator().public();
        let address = format!(
            "{}/p2p/{}",
            listen_address(p2p_port),
            transport.to_peer_id()
        );
        let node = NodeLayout {
            number,
            config: home.join(datadir::CONFIG_FILE),
            log: home.join("log"),
            api: SocketAddr::from(([127, 0, 0, 1], api)),
            agents: size.agents_of(number),
            is_volunteer: true,
            name,
            data_dir,
            p2p_port,
            region,
            address,
        };

        Ok(Self {
            node,
            founder: Founder {
                account,
                validator,
                registration,
            },
        })
    }
}

/// The public keys of the operator and the users.
struct UserKeys {
    operator: PublicKey,
    users: Vec<Person>,
}

impl UserKeys {
    fn make(dir: &Path) -> Result<Self> {
        let mut secret = [0_u8; PASSPHRASE_BYTES];
        getrandom::fill(&mut secret)
            .map_err(|error| anyhow!("cannot generate a random passphrase: {error}"))?;
        let text = hex::encode(secret);
        let path = passphrase_file(dir);
        let written =
            mesh30k_platform::files::create(&path, format!("{text}\n").as_bytes(), Access::Owner);
        written.with_context(|| format!("cannot write {}", path.display()))?;

        let keystore = Keystore::new(keys_dir(dir));
        let passphrase = Passphrase::new(text)?;
        let create = |name: &str| -> Result<PublicKey> {
            let name: KeyName = name.parse()?;
            Ok(PublicKey(
                keystore
                    .create(&name, &passphrase, Kdf::local_testnet())?
                    .public(),
            ))
        };

        let users = USERS.iter().map(|(name, place)| {
            Ok(Person {
                key: create(name)?,
                region: Some(genesis::region(place)?),
            })
        });
        Ok(Self {
            operator: create(OPERATOR)?,
            users: users.collect::<Result<_>>()?,
        })
    }
}

/// Locks the directory until the returned file is closed.
fn claim(dir: &Path) -> Result<DirLock> {
    datadir::lock(dir).map_err(|error| match error {
        DataDirError::InUse { pid, .. } => anyhow!(
            "a testnet is already running in {}{}; stop it with `mesh30k testnet down`, or choose \
             another --dir",
            dir.display(),
            pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default()
        ),
        error => error.into(),
    })
}

fn layout_file(dir: &Path) -> PathBuf {
    dir.join("layout.json")
}

fn genesis_file(dir: &Path) -> PathBuf {
    dir.join("genesis.json")
}

fn keys_dir(dir: &Path) -> PathBuf {
    dir.join("keys")
}

fn passphrase_file(dir: &Path) -> PathBuf {
    dir.join("passphrase")
}

fn listen_address(port: u16) -> String {
    format!("/ip4/127.0.0.1/tcp/{port}")
}

fn write(path: &Path, content: &[u8]) -> Result<()> {
    mesh30k_platform::files::replace(path, content, Access::Shared)
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests;
