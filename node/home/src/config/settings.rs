//! Typed configuration, with one struct per section.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use mesh30k_consensus::storage::RocksMemory;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::types::{AccountId, AgentClass, MemberName, TimeMs, Zone};
use mesh30k_runtime::disk::DiskLimits;
use mesh30k_runtime::telemetry::LogSettings;
use serde::{Deserialize, Serialize};

/// A node's complete configuration, built by [`super::Layers::finish`]. Unset keys have their
/// default values.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The network to join.
    pub network: NetworkSettings,
    /// Storage and location of this node.
    pub node: NodeSettings,
    /// Peer-to-peer networking.
    pub p2p: P2pSettings,
    /// HTTP API.
    pub api: ApiSettings,
    /// Hosted agents.
    pub agents: AgentSettings,
    /// Resource limits for tasks.
    pub tasks: TaskSettings,
    /// The share of this machine that other nodes may use.
    pub resources: ResourceSettings,
    /// Native jobs on this machine.
    pub native: NativeSettings,
    /// Storage for files.
    pub blobs: BlobSettings,
    /// Carbon intensity and disaster feeds.
    pub carbon: CarbonSettings,
    /// The ledger's database.
    pub ledger: LedgerSettings,
    /// Test harness.
    pub harness: HarnessSettings,
    pub log: LogSettings,
}

/// The `blobs` section: storage for files.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BlobSettings {
    /// Disk space for all blobs, in MiB.
    pub quota_mib: u64,
    /// Part of the quota that other nodes may use for replicas, in MiB.
    pub replica_mib: u64,
    /// Interval between checks of pins and their replicas, in seconds.
    pub repair_s: u64,
}

/// The `network` section: the network to join.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkSettings {
    /// Path of the genesis file.
    pub genesis: PathBuf,
    /// Multiaddresses of the bootstrap nodes.
    pub bootstrap: Vec<String>,
    /// The trusted checkpoint as text, or empty.
    checkpoint: String,
    /// Time at which the network shuts down, in Unix milliseconds, or 0 for never.
    ends_ms: u64,
    /// The address of the public HTTP port as text, or empty.
    publish: String,
    /// The URL at which others reach that port, or empty.
    pub public_url: String,
}

impl NetworkSettings {
    /// Returns the trusted checkpoint, if set. The node accepts only a chain that contains this
    /// block.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoint.parse().ok()
    }

    /// Returns the address on which the node serves the network file and a status page, if it does.
    pub fn publish(&self) -> Option<SocketAddr> {
        self.publish.parse().ok()
    }

    /// Returns the time at which the network shuts down, if any.
    pub fn ends(&self) -> Option<TimeMs> {
        (self.ends_ms > 0).then_some(TimeMs(self.ends_ms))
    }
}

/// The `node` section: storage and location.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSettings {
    /// The data directory.
    pub data_dir: PathBuf,
    /// Whether to accept key files that their group can access, such as mounted secrets.
    pub group_readable_keys: bool,
    /// Country code (ISO 3166 alpha-2).
    pub region: String,
    /// Free disk space below which the node becomes read-only, in MiB.
    pub disk_read_only_mib: u64,
    /// Free disk space at which writing resumes, in MiB.
    pub disk_resume_mib: u64,
}

impl NodeSettings {
    /// Returns the free space thresholds in bytes.
    pub const fn disk_limits(&self) -> DiskLimits {
        DiskLimits {
            read_only_bytes: self.disk_read_only_mib.saturating_mul(1 << 20),
            resume_bytes: self.disk_resume_mib.saturating_mul(1 << 20),
        }
    }
}

/// The `p2p` section: peer-to-peer networking.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct P2pSettings {
    /// Multiaddresses to listen on.
    pub listen: Vec<String>,
    /// Public multiaddresses to advertise.
    pub announce: Vec<String>,
    /// Whether to ask the router to forward a port.
    pub port_mapping: bool,
    /// Whether members of a private mesh find each other on the LAN.
    pub lan_discovery: bool,
    /// Whether to volunteer as a hub.
    pub hub: bool,
    /// Whether to relay connections for nodes behind NAT.
    pub relay: bool,
    /// Maximum number of connected peers.
    pub max_peers: u32,
    /// Maximum number of concurrent outbound connection attempts.
    pub max_pending_dials: u32,
}

/// The `api` section: the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ApiSettings {
    /// Loopback address and port.
    pub listen: SocketAddr,
    /// Host names under which a reverse proxy publishes the API.
    pub allowed_hosts: Vec<String>,
    /// Browser origins to allow in addition to those of `allowed_hosts`.
    pub allowed_origins: Vec<String>,
}

/// The `agents` section: agents hosted by this node.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AgentSettings {
    pub count: u32,
    pub classes: ClassShares,
    /// Random seed for simulated agents.
    pub seed: u64,
    /// Whether agents are simulated with replayed delays.
    pub replay: bool,
}

/// The `tasks` section: resource limits for tasks.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TaskSettings {
    /// Whether to run other users' tasks.
    pub enabled: bool,
    /// Maximum number of this node's own concurrent jobs. 0 means one per core.
    pub parallel: usize,
    /// Largest output limit of another node's job, in MiB.
    pub output_mib: u64,
    /// Wall-clock time limit of a job, in milliseconds.
    pub wall_ms: u64,
    /// Price of this node's fuel when idle, in percent of the ledger's reference price.
    pub price_percent: u64,
}

/// The `resources` section: the share of this machine that other nodes' jobs may use.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ResourceSettings {
    /// Maximum number of concurrent jobs. 0 means one per core.
    pub cores: u32,
    /// Memory of all jobs together, in MiB. 0 means half of the machine's memory.
    pub memory_mib: u64,
    /// Whether to offer only the cores that other programs leave idle.
    pub back_off_when_busy: bool,
    /// Whether to refuse new jobs while the CPU is hot.
    pub back_off_when_hot: bool,
    /// Whether to refuse new jobs while the machine runs on battery.
    pub back_off_on_battery: bool,
    /// The CPU temperature that counts as hot, in degrees Celsius.
    pub temperature_c: u32,
}

/// The `native` section: who may run ordinary programs on this machine, and what those may use.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NativeSettings {
    /// Who may run native jobs besides this node: [`Self::ALL`], member names or accounts.
    pub allow: Vec<String>,
    /// Whether a job that asks for the network gets it.
    pub network: bool,
    /// Whether to run jobs even if this machine cannot confine them.
    pub unconfined: bool,
    /// Disk space for the working directory of one part, in MiB. 0 means what the disk allows.
    pub scratch_mib: u64,
    /// Disk space for all cached environments, in MiB.
    pub environments_mib: u64,
    /// Disk space for the writable caches of all jobs, in MiB.
    pub caches_mib: u64,
    /// Absolute paths of further directories that jobs may read.
    pub paths: Vec<String>,
}

impl NativeSettings {
    /// The entry of `allow` that stands for every member of a private mesh. On a public network it
    /// matches nobody.
    pub const ALL: &'static str = "all";
    /// How a flag or a variable spells an empty `allow`.
    pub const NONE: &'static str = "none";

    /// Returns whether `allow` covers another node's account. `member` is that node's name in a
    /// private mesh.
    pub fn allows(&self, account: &AccountId, member: Option<&MemberName>) -> bool {
        self.allow
            .iter()
            .any(|entry| match entry.parse::<AccountId>() {
                Ok(allowed) => allowed == *account,
                Err(_) => member.is_some_and(|name| entry == Self::ALL || entry == name.as_str()),
            })
    }
}

/// The `carbon` section: the carbon intensity feeds and the disaster feed. It never holds the API
/// key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct CarbonSettings {
    /// This machine's grid zone, or empty.
    pub zone: String,
    /// Path of the file with the API key, or empty.
    pub key_file: String,
    /// Path or URL of the intensity data. Empty for the Electricity Maps API.
    pub source: String,
    /// Path or URL of the forecast for this machine's zone, or empty.
    pub forecast_source: String,
    /// Path of the root certificates to trust. Empty for the built-in ones.
    pub ca_file: String,
    /// Polling interval, in seconds.
    pub refresh_s: u64,
    /// Maximum age of a feed's data, in seconds.
    pub fresh_s: u64,
    /// Whether to send reports and signals if the node's account is an oracle.
    pub report: bool,
    /// Further zones to read and report.
    pub report_zones: Vec<Zone>,
    /// Whether to poll `disaster_source`.
    pub watch_disasters: bool,
    /// Path or URL of the disaster feed.
    pub disaster_source: String,
}

/// The `ledger` section: the database and syncing.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LedgerSettings {
    /// Size of the database block cache, in MiB.
    pub block_cache_mib: usize,
    /// Size of the write buffer per table, in MiB.
    pub memtable_mib: usize,
    /// Number of blocks that the node must be behind before it syncs from a snapshot instead of
    /// fetching blocks.
    pub snapshot_after_blocks: u64,
    /// Whether to download and keep every block.
    pub archive: bool,
    /// Age at which a block is pruned, in seconds of block time.
    pub retention_s: u64,
    /// Size of the stored blocks above which the oldest are pruned, in MiB.
    pub retention_mib: u64,
    /// Highest protocol version to support, for rehearsing upgrades. 0 means no limit.
    pub protocol_version_max: u64,
}

impl LedgerSettings {
    /// Returns the highest protocol version that the node supports.
    pub fn supported_version(&self) -> u64 {
        match self.protocol_version_max {
            0 => NEWEST_VERSION,
            max => max.min(NEWEST_VERSION),
        }
    }

    /// Returns the age at which a block is pruned in ms, or `None` on an archive node.
    pub const fn retention_ms(&self) -> Option<u64> {
        if self.archive {
            None
        } else {
            Some(self.retention_s.saturating_mul(1_000))
        }
    }

    /// Returns the size of the state record cache in bytes: half of the block cache.
    pub const fn records_bytes(&self) -> usize {
        self.block_cache_mib.saturating_mul(1 << 19)
    }

    /// Returns the database's memory limits.
    pub const fn memory(&self) -> RocksMemory {
        RocksMemory {
            block_cache_bytes: self.block_cache_mib.saturating_mul(1 << 20),
            memtable_bytes: self.memtable_mib.saturating_mul(1 << 20),
        }
    }
}

/// The `harness` section: support for local tests.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct HarnessSettings {
    /// Whether to expose agents' ground-truth release times to a local test harness.
    pub enabled: bool,
    /// Emulated round-trip times of the connections that this node dials.
    pub link_delays: String,
}

/// Relative shares of the agent classes A to F.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClassShares([u32; 6]);

/// Maximum value of one share.
const MAX_SHARE: u32 = 1_000_000;

impl ClassShares {
    /// Returns the shares of classes A to F.
    pub fn shares(&self) -> [u32; 6] {
        self.0
    }

    /// Divides `count` agents among the classes by the largest remainder method. Ties go to the
    /// earlier class.
    pub fn counts(&self, count: u32) -> [u32; 6] {
        let total: u64 = self.0.iter().copied().map(u64::from).sum::<u64>().max(1);
        let exact = self.0.map(|share| u64::from(share) * u64::from(count));
        let mut counts = exact.map(|product| u32::try_from(product / total).unwrap_or(u32::MAX));

        let mut order: Vec<usize> = (0..counts.len()).collect();
        order.sort_by_key(|class| {
            std::cmp::Reverse(exact.get(*class).map_or(0, |product| product % total))
        });
        let given: u32 = counts.iter().sum();
        for class in order.into_iter().take(count.saturating_sub(given) as usize) {
            if let Some(slot) = counts.get_mut(class) {
                *slot += 1;
            }
        }
        counts
    }
}

/// Error parsing [`ClassShares`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SharesError {
    #[error("{part:?} is not CLASS=SHARE with a class from A to F and a share up to {MAX_SHARE}")]
    Syntax { part: String },
    #[error("at least one class needs a share above 0")]
    AllZero,
}

impl FromStr for ClassShares {
    type Err = SharesError;

    fn from_str(text: &str) -> Result<Self, SharesError> {
        let mut shares = [0_u32; 6];
        for part in text.split(',') {
            let expected = || SharesError::Syntax {
                part: part.to_owned(),
            };
            let (class, share) = part.trim().split_once('=').ok_or_else(expected)?;

            let share = share
                .parse()
                .ok()
                .filter(|share| *share <= MAX_SHARE)
                .ok_or_else(expected)?;
            let slot = AgentClass::ALL
                .iter()
                .zip(&mut shares)
                .find(|(known, _)| known.as_str() == class);
            *slot.ok_or_else(expected)?.1 = share;
        }

        if shares.iter().all(|share| *share == 0) {
            return Err(SharesError::AllZero);
        }
        Ok(Self(shares))
    }
}

impl TryFrom<String> for ClassShares {
    type Error = SharesError;

    fn try_from(text: String) -> Result<Self, SharesError> {
        text.parse()
    }
}

impl From<ClassShares> for String {
    fn from(shares: ClassShares) -> Self {
        shares.to_string()
    }
}

impl fmt::Display for ClassShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = AgentClass::ALL
            .iter()
            .zip(self.0)
            .map(|(class, share)| format!("{class}={share}"))
            .collect();
        f.write_str(&parts.join(","))
    }
}
