//! All settings, with one struct per section.
//!
//! Users read the comment of each section and field, in the output of [`super::explain()`].
#![allow(
    clippy::doc_markdown,
    reason = "the comments are printed as plain text"
)]

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use mesh30k_consensus::storage::RocksMemory;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::features::upgrades::NEWEST_VERSION;
use mesh30k_ledger::types::{AgentClass, MemberName, TimeMs, Zone};
use mesh30k_runtime::disk::DiskLimits;
use mesh30k_runtime::telemetry::LogSettings;
use serde::{Deserialize, Serialize};

use super::declaration::{Key, Kind, Section, section};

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

/// All sections, in the order of the reference.
pub(super) const SECTIONS: &[Section] = &[
    NetworkSettings::SECTION,
    NodeSettings::SECTION,
    P2pSettings::SECTION,
    ApiSettings::SECTION,
    AgentSettings::SECTION,
    TaskSettings::SECTION,
    ResourceSettings::SECTION,
    NativeSettings::SECTION,
    BlobSettings::SECTION,
    CarbonSettings::SECTION,
    LedgerSettings::SECTION,
    HarnessSettings::SECTION,
    LOG_SECTION,
];

/// The keys of [`LogSettings`], which belongs to a crate below this one.
const LOG_SECTION: Section = Section {
    name: "log",
    doc: "Logging.",
    keys: &[
        Key {
            name: "log.level",
            kind: Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
            default: r#""info""#,
            unit: "",
            doc: "Minimum log level; RUST_LOG overrides it.",
        },
        Key {
            name: "log.format",
            kind: Kind::Choice(&["auto", "human", "json"]),
            default: r#""auto""#,
            unit: "",
            doc: "Log format; auto is human-readable on a terminal or beside the text of `join`, \
                  and else JSON.",
        },
    ],
};

/// Returns all keys, grouped by section.
pub(super) fn keys() -> impl Iterator<Item = &'static Key> {
    SECTIONS.iter().flat_map(|section| section.keys)
}

section! {
    /// Storage for files: programs, inputs, results and replicas.
    #[section("blobs")]
    pub struct BlobSettings {
        /// Disk space for all blobs, including replicas. In a private mesh, those that are in use
        /// may exceed it.
        #[key(Kind::Integer(1, 1 << 30), default = "10240", unit = "MiB")]
        pub quota_mib: u64,
        /// Part of the quota that other nodes may use for replicas; 0 to store none.
        #[key(Kind::Integer(0, 1 << 30), default = "0", unit = "MiB")]
        pub replica_mib: u64,
        /// Interval between checks of pins and their replicas.
        #[key(Kind::Integer(1, 86_400), default = "60", unit = "s")]
        pub repair_s: u64,
    }
}

section! {
    /// The network to join; usually set by `mesh30k join`.
    #[section("network")]
    pub struct NetworkSettings {
        /// Path of the genesis file (JSON), relative to this file. If empty, genesis.json.
        #[key(Kind::Text, default = r#""""#)]
        pub genesis: PathBuf,
        /// Multiaddresses of the bootstrap nodes, each ending in /p2p/PEER.
        #[key(Kind::Addresses, default = "[]")]
        pub bootstrap: Vec<String>,
        /// Trusted checkpoint from the network file: a block that the chain must contain. Empty for
        /// none.
        #[key(Kind::Checkpoint, default = r#""""#)]
        checkpoint: String,
        /// Unix time at which the network shuts down, from the network file; 0 for never.
        #[key(Kind::Integer(0, i64::MAX), default = "0", unit = "ms")]
        ends_ms: u64,
        /// Public address on which to serve the network file, the front page, the explorer and the
        /// gateway over HTTP. If empty, only a validator of a test network serves them, on the port
        /// of p2p.listen plus 50.
        #[key(Kind::Socket, default = r#""""#)]
        publish: String,
        /// URL of a reverse proxy for network.publish, which the founder of a test network puts in
        /// the network file. If empty, the URL has the announced host and the port of
        /// network.publish.
        #[key(Kind::Url, default = r#""""#)]
        pub public_url: String,
    }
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

section! {
    /// Storage and location of this node.
    #[section("node")]
    pub struct NodeSettings {
        /// Data directory, relative to this file; never share it with another node. If empty, this
        /// file's directory.
        #[key(Kind::Text, default = r#""""#)]
        pub data_dir: PathBuf,
        /// Accept key files that their group can access.
        #[key(Kind::Bool, default = "false")]
        pub group_readable_keys: bool,
        /// Country of this machine (ISO 3166 alpha-2), used for the carbon intensity of its
        /// electricity. ZZ means unknown.
        #[key(Kind::Region, default = r#""ZZ""#)]
        pub region: String,
        /// Free disk space below which the node becomes read-only: it accepts no transactions and
        /// stops voting.
        #[key(Kind::Integer(1, 1_048_576), default = "256", unit = "MiB")]
        pub disk_read_only_mib: u64,
        /// Free disk space at which a read-only node resumes writing. Must exceed
        /// node.disk_read_only_mib.
        #[key(Kind::Integer(2, 1_048_576), default = "384", unit = "MiB")]
        pub disk_resume_mib: u64,
    }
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

section! {
    /// Peer-to-peer networking.
    #[section("p2p")]
    pub struct P2pSettings {
        /// Multiaddresses to listen on; tcp/0 picks a free port.
        #[key(Kind::Addresses, default = r#"["/ip4/0.0.0.0/tcp/7430", "/ip6/::/tcp/7430"]"#)]
        pub listen: Vec<String>,
        /// Public multiaddresses to advertise, if peers reach this node through a DNS name or a
        /// different port.
        #[key(Kind::Addresses, default = "[]")]
        pub announce: Vec<String>,
        /// Ask the router to forward the port if the node is not reachable from outside.
        #[key(Kind::Bool, default = "true")]
        pub port_mapping: bool,
        /// In a private mesh, find other members on the LAN with mDNS.
        #[key(Kind::Bool, default = "true")]
        pub lan_discovery: bool,
        /// Volunteer as a hub, which serves a sector's nodes on a public network. Needs a public
        /// address.
        #[key(Kind::Bool, default = "false")]
        pub hub: bool,
        /// Relay connections between nodes behind NAT; intended for bootstrap nodes. Hubs and
        /// members of a private mesh always relay.
        #[key(Kind::Bool, default = "false")]
        pub relay: bool,
        /// Maximum number of connected peers. Validators, hubs, and the nodes that this node serves
        /// do not count.
        #[key(Kind::Integer(1, 1_000), default = "64", unit = "peers")]
        pub max_peers: u32,
        /// Maximum number of concurrent outbound connection attempts.
        #[key(Kind::Integer(1, 1_000), default = "16", unit = "dials")]
        pub max_pending_dials: u32,
    }
}

section! {
    /// The HTTP API, which is served on loopback only, and the metrics.
    #[section("api")]
    pub struct ApiSettings {
        /// Address of the HTTP API. Must be a loopback address; port 0 picks a free port.
        #[key(Kind::Loopback, default = r#""127.0.0.1:7400""#)]
        pub listen: SocketAddr,
        /// Host names under which a reverse proxy publishes the API. If set, even local reads need
        /// a token.
        #[key(Kind::Hosts, default = "[]")]
        pub allowed_hosts: Vec<String>,
        /// Origins of pages that may call models (CORS), or of a reverse proxy. If set, even local
        /// reads need a token.
        #[key(Kind::Origins, default = "[]")]
        pub allowed_origins: Vec<String>,
        /// A further address that serves only /metrics, without a token, to anyone who can reach
        /// it. If empty, only the API serves them.
        #[key(Kind::Socket, default = r#""""#)]
        metrics_listen: String,
    }
}

impl ApiSettings {
    /// Returns the address that serves only the metrics, if there is one.
    pub fn metrics_listen(&self) -> Option<SocketAddr> {
        self.metrics_listen.parse().ok()
    }
}

section! {
    /// Agents hosted by this node. They are WebAssembly workers unless agents.replay is set.
    #[section("agents")]
    pub struct AgentSettings {
        /// Number of agents to host.
        #[key(Kind::Integer(0, 3_000), default = "2", unit = "agents")]
        pub count: u32,
        /// Relative shares of the agent classes: A edge, B serverless, C persistent, D GPU, E
        /// local, F human.
        #[key(Kind::Shares, default = r#""A=10,B=8,C=5,D=2,E=3,F=2""#)]
        pub classes: ClassShares,
        /// Random seed for simulated delays, clock offsets and processing times; the same seed
        /// gives the same agents.
        #[key(Kind::Integer(0, i64::MAX), default = "1")]
        pub seed: u64,
        /// Simulate agents with replayed delays, using agents.classes and agents.seed; for local
        /// testnets.
        #[key(Kind::Bool, default = "false")]
        pub replay: bool,
    }
}

section! {
    /// Resource limits for tasks.
    #[section("tasks")]
    pub struct TaskSettings {
        /// Run other users' tasks in the sandbox.
        #[key(Kind::Bool, default = "true")]
        pub enabled: bool,
        /// This node's own jobs at once; 0 for one per core.
        #[key(Kind::Integer(0, 1_024), default = "0", unit = "jobs")]
        pub parallel: usize,
        /// Largest output limit of another node's job.
        #[key(Kind::Integer(1, 4_096), default = "1024", unit = "MiB")]
        pub output_mib: u64,
        /// Wall-clock time limit of a job.
        #[key(Kind::Integer(10, 86_400_000), default = "3600000", unit = "ms")]
        pub wall_ms: u64,
        /// Price of this node's fuel, relative to the ledger's task_unit_price. It rises to twice
        /// this under load.
        #[key(Kind::Integer(0, 400), default = "100", unit = "%")]
        pub price_percent: u64,
    }
}

section! {
    /// How much of this machine other nodes' jobs may use. The owner's own tasks are not
    /// restricted.
    #[section("resources")]
    pub struct ResourceSettings {
        /// Cores for other nodes' jobs; 0 for all.
        #[key(Kind::Integer(0, 1_024), default = "0", unit = "cores")]
        pub cores: u32,
        /// Memory for other nodes' jobs and for loaded models; 0 for half of the machine's memory,
        /// but at least 1024.
        #[key(Kind::Integer(0, 1 << 30), default = "0", unit = "MiB")]
        pub memory_mib: u64,
        /// Offer only the cores that other programs leave idle.
        #[key(Kind::Bool, default = "true")]
        pub back_off_when_busy: bool,
        /// Accept no new jobs while the CPU is hot.
        #[key(Kind::Bool, default = "true")]
        pub back_off_when_hot: bool,
        /// Accept no new jobs while running on battery.
        #[key(Kind::Bool, default = "true")]
        pub back_off_on_battery: bool,
        /// CPU temperature that counts as hot.
        #[key(Kind::Integer(40, 120), default = "90", unit = "°C")]
        pub temperature_c: u32,
    }
}

section! {
    /// Native jobs: ordinary programs that run on this machine, confined by the operating system.
    #[section("native")]
    pub struct NativeSettings {
        /// Who may run native jobs here besides this node. On a public network, only accounts
        /// count.
        #[key(Kind::Requesters, default = "[]")]
        pub allow: Vec<String>,
        /// Give network access to jobs that ask for it.
        #[key(Kind::Bool, default = "false")]
        pub network: bool,
        /// Run jobs even if this machine cannot confine them. They can then read your files and the
        /// node's keys.
        #[key(Kind::Bool, default = "false")]
        pub unconfined: bool,
        /// Disk space for the working directory of one part; 0 for what the disk allows.
        #[key(Kind::Integer(0, 1 << 30), default = "0", unit = "MiB")]
        pub scratch_mib: u64,
        /// Disk space for cached environments.
        #[key(Kind::Integer(1, 1 << 30), default = "20480", unit = "MiB")]
        pub environments_mib: u64,
        /// Disk space for the caches of all jobs.
        #[key(Kind::Integer(1, 1 << 30), default = "102400", unit = "MiB")]
        pub caches_mib: u64,
        /// Directories that jobs may read besides the system's.
        #[key(Kind::Paths, default = "[]")]
        pub paths: Vec<String>,
    }
}

impl NativeSettings {
    /// The entry of `allow` that stands for every member of a private mesh. On a public network it
    /// matches nobody.
    pub const ALL: &'static str = "all";
    /// How a flag or a variable spells an empty `allow`.
    pub const NONE: &'static str = "none";

    /// Returns the members' names in `allow`.
    pub fn member_names(&self) -> Vec<MemberName> {
        let entries = self.allow.iter().filter(|entry| *entry != Self::ALL);
        entries.filter_map(|entry| entry.parse().ok()).collect()
    }
}

section! {
    /// Live carbon intensity and disaster feeds. Without a working feed, the ledger's value is
    /// used.
    #[section("carbon")]
    pub struct CarbonSettings {
        /// This machine's grid. If empty, node.region is used when carbon.key_file or carbon.source
        /// is set.
        #[key(Kind::Zone, default = r#""""#)]
        pub zone: String,
        /// File with the Electricity Maps API key. If empty, the variable
        /// MESH30K_ELECTRICITY_MAPS_KEY is used.
        #[key(Kind::Text, default = r#""""#)]
        pub key_file: String,
        /// Intensity data in the Electricity Maps format; {zone} stands for the zone. If empty,
        /// their API.
        #[key(Kind::Source, default = r#""""#)]
        pub source: String,
        /// A forecast in the Electricity Maps format; {zone} stands for the zone. If empty, the
        /// node makes its own.
        #[key(Kind::Source, default = r#""""#)]
        pub forecast_source: String,
        /// PEM file with root certificates that replace the built-in ones.
        #[key(Kind::Text, default = r#""""#)]
        pub ca_file: String,
        /// Polling interval of each feed.
        #[key(Kind::Integer(1, 3_600), default = "300", unit = "s")]
        pub refresh_s: u64,
        /// Age at which a feed's data is no longer used.
        #[key(Kind::Integer(60, 86_400), default = "7200", unit = "s")]
        pub fresh_s: u64,
        /// Send reports and signals if the node's account is an oracle.
        #[key(Kind::Bool, default = "true")]
        pub report: bool,
        /// Further zones that an oracle reads and reports.
        #[key(Kind::Zones, default = "[]")]
        pub report_zones: Vec<Zone>,
        /// As an oracle, signal severe disasters as emergencies.
        #[key(Kind::Bool, default = "false")]
        pub watch_disasters: bool,
        /// Disaster alerts in the GeoJSON format of GDACS.
        #[key(
            Kind::Source,
            default = r#""https://www.gdacs.org/gdacsapi/api/events/geteventlist/SEARCH?eventlist=EQ;TC;FL;VO;WF&alertlevel=Orange;Red""#
        )]
        pub disaster_source: String,
    }
}

section! {
    /// The ledger's database. Validators are set by the genesis and by governance, not here.
    #[section("ledger")]
    pub struct LedgerSettings {
        /// Size of the database block cache, shared by the whole process. The ledger's record cache
        /// uses an additional half of this.
        #[key(Kind::Integer(1, 4_096), default = "8", unit = "MiB")]
        pub block_cache_mib: usize,
        /// Size of the write buffer for each table.
        #[key(Kind::Integer(1, 256), default = "4", unit = "MiB")]
        pub memtable_mib: usize,
        /// A node that is this many blocks behind syncs from a certified snapshot and skips the
        /// history. This node replaces the snapshot that it serves after a quarter of this many
        /// blocks. Downloads in progress can postpone that by up to ten minutes.
        #[key(Kind::Integer(4, 1_000_000), default = "256")]
        pub snapshot_after_blocks: u64,
        /// Download and keep every block: never prune or sync from a snapshot. A private member
        /// only stops pruning.
        #[key(Kind::Bool, default = "false")]
        pub archive: bool,
        /// Age at which blocks are pruned. The node keeps the receipts of its own history.
        #[key(Kind::Integer(1, 315_360_000), default = "604800", unit = "s")]
        pub retention_s: u64,
        /// Size of the stored blocks and their indexes, before compression, above which younger
        /// blocks are pruned too.
        #[key(Kind::Integer(1, 100_000_000), default = "4096", unit = "MiB")]
        pub retention_mib: u64,
        /// Highest protocol version to support, for rehearsing an upgrade; 0 for no limit.
        #[key(Kind::Integer(0, 65_535), default = "0")]
        pub protocol_version_max: u64,
    }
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

section! {
    /// Test harness support, for local tests only.
    #[section("harness")]
    pub struct HarnessSettings {
        /// Expose the true times at which agents release their results to a local test harness. The
        /// node itself must never use these times.
        #[key(Kind::Bool, default = "false")]
        pub enabled: bool,
        /// Round-trip time to add to the connections that this node dials, in milliseconds: 140-160
        /// for all of them, or 7431=93-99,7432=228-234 by remote port. Empty for none.
        #[key(Kind::Text, default = r#""""#)]
        pub link_delays: String,
    }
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
