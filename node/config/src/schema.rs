//! The configuration schema: a table of all keys, and validation of their values.

use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::types::Region;

use super::addresses::{check_address, check_host, check_loopback, check_origin};
use super::error::{ConfigError, Origin};
use super::settings::ClassShares;

/// Maximum length of a string value, in bytes.
const MAX_TEXT_BYTES: usize = 4_096;
/// Maximum number of entries in a list.
const MAX_LIST: usize = 64;

/// A configuration value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Integer(i64),
    Text(String),
    /// A list of strings.
    List(Vec<String>),
}

/// The type and constraints of a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Bool,
    /// An integer with inclusive bounds.
    Integer(i64, i64),
    /// Any string. Empty means "not set".
    Text,
    Choice(&'static [&'static str]),
    /// A country code of two capital letters.
    Region,
    /// `127.0.0.1:PORT` or `[::1]:PORT`.
    Loopback,
    /// A list of libp2p multiaddresses.
    Addresses,
    /// A list of host names without ports.
    Hosts,
    /// A list of web origins.
    Origins,
    /// Relative shares of the agent classes.
    Shares,
    /// A path or an `http://` URL. Empty means "not set".
    GridSource,
    /// A trusted checkpoint in the network file's format. Empty means "not set".
    Checkpoint,
}

#[derive(Debug)]
pub(super) struct Key {
    /// Full name, as `section.key`.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Default value, in TOML syntax.
    pub(super) default: &'static str,
    /// Unit of a numeric value, or empty.
    pub(super) unit: &'static str,
    pub(super) doc: &'static str,
}

const fn key(name: &'static str, kind: Kind, default: &'static str, unit: &'static str, doc: &'static str) -> Key {
    Key { name, kind, default, unit, doc }
}

/// All sections with their descriptions.
pub(super) const SECTIONS: [(&str, &str); 12] = [
    ("network", "The network to join; usually set by `mesh30k join`."),
    ("node", "Storage and location of this node."),
    ("p2p", "Peer-to-peer networking."),
    ("api", "The HTTP API and metrics, served on loopback only."),
    ("agents", "Agents hosted by this node. They are WebAssembly workers unless agents.replay is set."),
    ("tasks", "Resource limits for tasks."),
    ("resources", "How much of this machine other nodes' jobs may use. The owner's own tasks are not restricted."),
    ("blobs", "Storage for files: programs, inputs, results and replicas."),
    ("carbon", "A source for the local grid's carbon intensity. If it is unset or fails, the ledger's value is used."),
    ("ledger", "The ledger's database. Validators are set by the genesis and by governance, not here."),
    ("harness", "Test harness support, for local tests only."),
    ("log", "Logging."),
];

/// All keys, grouped by section.
pub(super) const KEYS: &[Key] = &[
    key(
        "network.genesis",
        Kind::Text,
        r#""""#,
        "",
        "Path of the genesis file (JSON), relative to this file. If empty, genesis.json.",
    ),
    key(
        "network.bootstrap",
        Kind::Addresses,
        "[]",
        "",
        "Multiaddresses of the bootstrap nodes, each ending in /p2p/PEER.",
    ),
    key(
        "network.checkpoint",
        Kind::Checkpoint,
        r#""""#,
        "",
        "Trusted checkpoint from the network file: a block that the chain must contain. Empty for none.",
    ),
    key(
        "network.ends_ms",
        Kind::Integer(0, i64::MAX),
        "0",
        "ms",
        "Unix time at which the network shuts down, from the network file; 0 for never.",
    ),
    key(
        "node.data_dir",
        Kind::Text,
        r#""""#,
        "",
        "Data directory, relative to this file; never share it with another node. If empty, this file's directory.",
    ),
    key("node.group_readable_keys", Kind::Bool, "false", "", "Accept key files that their group can access."),
    key(
        "node.region",
        Kind::Region,
        r#""ZZ""#,
        "",
        "Country of this machine (ISO 3166 alpha-2), used for the carbon intensity of its electricity. ZZ means unknown.",
    ),
    key(
        "node.disk_read_only_mib",
        Kind::Integer(1, 1_048_576),
        "256",
        "MiB",
        "Free disk space below which the node becomes read-only: it accepts no transactions and stops voting.",
    ),
    key(
        "node.disk_resume_mib",
        Kind::Integer(2, 1_048_576),
        "384",
        "MiB",
        "Free disk space at which a read-only node resumes writing. Must exceed node.disk_read_only_mib.",
    ),
    key(
        "p2p.listen",
        Kind::Addresses,
        r#"["/ip4/0.0.0.0/tcp/7430"]"#,
        "",
        "Multiaddresses to listen on; tcp/0 picks a free port.",
    ),
    key(
        "p2p.announce",
        Kind::Addresses,
        "[]",
        "",
        "Public multiaddresses to advertise, if peers reach this node through a DNS name or a different port.",
    ),
    key(
        "p2p.port_mapping",
        Kind::Bool,
        "true",
        "",
        "Ask the router to forward the port if the node is not reachable from outside.",
    ),
    key("p2p.lan_discovery", Kind::Bool, "true", "", "In a private mesh, find other members on the LAN with mDNS."),
    key(
        "p2p.relay",
        Kind::Bool,
        "false",
        "",
        "Relay connections between nodes behind NAT; intended for bootstrap nodes. Members of a private mesh always relay.",
    ),
    key("p2p.max_peers", Kind::Integer(1, 1_000), "64", "peers", "Maximum number of connected peers."),
    key(
        "p2p.max_pending_dials",
        Kind::Integer(1, 1_000),
        "16",
        "dials",
        "Maximum number of concurrent outbound connection attempts.",
    ),
    key(
        "api.listen",
        Kind::Loopback,
        r#""127.0.0.1:7400""#,
        "",
        "Address of the HTTP API. Must be a loopback address; port 0 picks a free port.",
    ),
    key(
        "api.allowed_hosts",
        Kind::Hosts,
        "[]",
        "",
        "Host names under which a reverse proxy publishes the API. If set, even local reads need a token.",
    ),
    key(
        "api.allowed_origins",
        Kind::Origins,
        "[]",
        "",
        "Browser origins to allow besides those of api.allowed_hosts. If set, even local reads need a token.",
    ),
    key("agents.count", Kind::Integer(0, 3_000), "2", "agents", "Number of agents to host."),
    key(
        "agents.classes",
        Kind::Shares,
        r#""A=10,B=8,C=5,D=2,E=3,F=2""#,
        "",
        "Relative shares of the agent classes: A edge, B serverless, C persistent, D GPU, E local, F human.",
    ),
    key(
        "agents.seed",
        Kind::Integer(0, i64::MAX),
        "1",
        "",
        "Random seed for simulated delays, clock offsets and processing times; the same seed gives the same agents.",
    ),
    key(
        "agents.replay",
        Kind::Bool,
        "false",
        "",
        "Simulate agents with replayed delays, using agents.classes and agents.seed; for local testnets.",
    ),
    key("tasks.enabled", Kind::Bool, "true", "", "Run other users' tasks in the sandbox."),
    key("tasks.parallel", Kind::Integer(0, 1_024), "0", "jobs", "This node's own jobs at once; 0 for one per core."),
    key("tasks.output_mib", Kind::Integer(1, 4_096), "1024", "MiB", "Largest output limit of another node's job."),
    key("tasks.wall_ms", Kind::Integer(10, 86_400_000), "3600000", "ms", "Wall-clock time limit of a job."),
    key(
        "tasks.price_percent",
        Kind::Integer(0, 400),
        "100",
        "%",
        "Price of this node's fuel, relative to the ledger's task_unit_price. It rises to twice this under load.",
    ),
    key("resources.cores", Kind::Integer(0, 1_024), "0", "cores", "Cores for other nodes' jobs, one each; 0 for all."),
    key(
        "resources.memory_mib",
        Kind::Integer(0, 1 << 30),
        "0",
        "MiB",
        "Memory for all jobs of other nodes together; 0 for half of the machine's memory, but at least 1024.",
    ),
    key("resources.back_off_when_busy", Kind::Bool, "true", "", "Offer only the cores that other programs leave idle."),
    key("resources.back_off_when_hot", Kind::Bool, "true", "", "Accept no new jobs while the CPU is hot."),
    key("resources.back_off_on_battery", Kind::Bool, "true", "", "Accept no new jobs while running on battery."),
    key("resources.temperature_c", Kind::Integer(40, 120), "90", "°C", "CPU temperature that counts as hot."),
    key("blobs.quota_mib", Kind::Integer(1, 1 << 30), "10240", "MiB", "Disk space for all blobs, including replicas."),
    key(
        "blobs.replica_mib",
        Kind::Integer(0, 1 << 30),
        "0",
        "MiB",
        "Part of the quota that other nodes may use for replicas; 0 to store none.",
    ),
    key("blobs.repair_s", Kind::Integer(1, 86_400), "60", "s", "Interval between checks of pins and their replicas."),
    key(
        "carbon.source",
        Kind::GridSource,
        r#""""#,
        "",
        "Path or http:// URL of intensity data in the Electricity Maps format. Empty for none.",
    ),
    key(
        "carbon.zone",
        Kind::Text,
        r#""""#,
        "",
        "Grid zone that the source must report on, such as US-CAL-CISO. If empty, node.region.",
    ),
    key("carbon.refresh_s", Kind::Integer(5, 86_400), "300", "s", "Polling interval of the source."),
    key(
        "carbon.fresh_s",
        Kind::Integer(60, 86_400),
        "7200",
        "s",
        "Maximum age of a reading. After that, the ledger's value is used.",
    ),
    key(
        "carbon.report",
        Kind::Bool,
        "true",
        "",
        "Report the source's readings to the ledger. Has no effect unless the node's account is an oracle.",
    ),
    key(
        "ledger.block_cache_mib",
        Kind::Integer(1, 4_096),
        "8",
        "MiB",
        "Size of the database block cache, shared by the whole process. The ledger's record cache uses an \
         additional half of this.",
    ),
    key("ledger.memtable_mib", Kind::Integer(1, 256), "4", "MiB", "Size of the write buffer for each table."),
    key(
        "ledger.snapshot_after_blocks",
        Kind::Integer(4, 1_000_000),
        "256",
        "",
        "A node that is this many blocks behind syncs from a certified snapshot and skips the history. \
         Snapshots that this node serves are at most a quarter of this many blocks old.",
    ),
    key(
        "ledger.protocol_version_max",
        Kind::Integer(0, 65_535),
        "0",
        "",
        "Highest protocol version to support, for rehearsing an upgrade; 0 for no limit.",
    ),
    key(
        "harness.enabled",
        Kind::Bool,
        "false",
        "",
        "Expose the true times at which agents release their results to a local test harness. The node itself \
         must never use these times.",
    ),
    key(
        "log.level",
        Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        r#""info""#,
        "",
        "Minimum log level; RUST_LOG overrides it.",
    ),
    key(
        "log.format",
        Kind::Choice(&["auto", "human", "json"]),
        r#""auto""#,
        "",
        "Log format; auto is human-readable on a terminal and JSON otherwise.",
    ),
];

pub(super) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// Builds the error for an unknown key, with a spelling suggestion.
pub(super) fn unknown(origin: &Origin, name: &str) -> ConfigError {
    let nearest = super::nearest(name, KEYS.iter().map(|key| key.name));
    ConfigError::UnknownKey { origin: origin.clone(), key: name.to_owned(), nearest }
}

impl Key {
    /// Returns the section and the name within it.
    pub(super) fn split(&self) -> (&'static str, &'static str) {
        self.name.split_once('.').unwrap_or(("", self.name))
    }

    /// Describes the valid values.
    pub(super) fn expects(&self) -> String {
        match self.kind {
            Kind::Bool => "true or false".to_owned(),
            Kind::Integer(min, max) if max == i64::MAX => format!("a whole number of at least {min}"),
            Kind::Integer(min, max) => format!("a whole number from {min} to {max}"),
            Kind::Text => "a string".to_owned(),
            Kind::Choice(choices) => format!("one of {}", choices.join(", ")),
            Kind::Region => "a country code of two capital letters".to_owned(),
            Kind::Loopback => "a loopback address with a port".to_owned(),
            Kind::Addresses => "a list of addresses like /ip4/192.0.2.1/tcp/7430".to_owned(),
            Kind::Hosts => "a list of host names like mesh.example.org".to_owned(),
            Kind::Origins => "a list of origins like https://mesh.example.org".to_owned(),
            Kind::Shares => "shares like A=10,B=8,C=5".to_owned(),
            Kind::Checkpoint => "HEIGHT:BLOCK:EPOCH:VALIDATORS".to_owned(),
            Kind::GridSource => "a path or an http:// URL".to_owned(),
        }
    }

    /// Converts and validates a value from a TOML file.
    pub(super) fn take_toml(&self, origin: &Origin, value: &toml::Value) -> Result<Value, ConfigError> {
        let taken = match value {
            toml::Value::Boolean(value) => Value::Bool(*value),
            toml::Value::Integer(value) => Value::Integer(*value),
            toml::Value::String(text) => Value::Text(text.clone()),
            toml::Value::Array(items) => {
                let texts: Option<Vec<_>> = items.iter().map(|item| item.as_str().map(str::to_owned)).collect();
                Value::List(texts.ok_or_else(|| self.wrong_type(origin, "a list with non-string entries"))?)
            }
            other => return Err(self.wrong_type(origin, &format!("a {}", other.type_str()))),
        };
        self.check(origin, taken)
    }

    /// Parses and validates a value from a variable or flag. Lists are comma-separated.
    pub(super) fn take_text(&self, origin: &Origin, text: &str) -> Result<Value, ConfigError> {
        let given = || format!("{text:?}");
        let taken = match self.kind {
            Kind::Bool => Value::Bool(text.parse().map_err(|_| self.wrong_type(origin, &given()))?),
            Kind::Integer(..) => Value::Integer(text.parse().map_err(|_| self.wrong_type(origin, &given()))?),
            Kind::Addresses | Kind::Hosts | Kind::Origins => {
                Value::List(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect())
            }
            _ => Value::Text(text.to_owned()),
        };
        self.check(origin, taken)
    }

    /// Returns `value` if it is valid for this key.
    pub(super) fn check(&self, origin: &Origin, value: Value) -> Result<Value, ConfigError> {
        match (self.kind, &value) {
            (Kind::Bool, Value::Bool(_)) => {}
            (Kind::Integer(min, max), Value::Integer(number)) => {
                if !(min..=max).contains(number) {
                    let (key, unit) = (self.name.to_owned(), self.unit);
                    return Err(ConfigError::OutOfRange {
                        origin: origin.clone(),
                        key,
                        value: *number,
                        min,
                        max,
                        unit,
                    });
                }
            }
            (Kind::Addresses | Kind::Hosts | Kind::Origins, Value::List(items)) => {
                if items.len() > MAX_LIST {
                    let reason = format!("a list can have at most {MAX_LIST} entries");
                    return Err(self.refused(origin, &items.len().to_string(), reason));
                }
                for item in items {
                    self.check_text(item).map_err(|reason| self.refused(origin, item, reason))?;
                }
            }
            (Kind::Bool | Kind::Integer(..) | Kind::Addresses | Kind::Hosts | Kind::Origins, found) => {
                return Err(self.wrong_type(origin, found.describe()));
            }
            (_, Value::Text(text)) => {
                self.check_text(text).map_err(|reason| self.refused(origin, text, reason))?;
            }
            (_, found) => return Err(self.wrong_type(origin, found.describe())),
        }
        Ok(value)
    }

    /// Validates a string value or list entry, and returns the reason if it is invalid.
    fn check_text(&self, text: &str) -> Result<(), String> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(format!("a string can have at most {MAX_TEXT_BYTES} bytes"));
        }
        match self.kind {
            Kind::Choice(choices) if !choices.contains(&text) => {
                let hint = super::nearest(text, choices.iter().copied());
                Err(format!(
                    "it must be {}{}",
                    self.expects(),
                    hint.map_or(String::new(), |h| format!("; did you mean {h}?"))
                ))
            }
            Kind::Region => text.parse::<Region>().map(|_| ()).map_err(|error| error.to_string()),
            Kind::Loopback => check_loopback(text),
            Kind::GridSource if text.contains("://") && !text.starts_with("http://") => Err(
                "it must be a path or an http:// URL; for https, download the file periodically (see docs/guides/carbon.md)"
                    .to_owned(),
            ),
            Kind::Checkpoint if !text.is_empty() => {
                text.parse::<Checkpoint>().map(|_| ()).map_err(|error| error.to_string())
            }
            Kind::Addresses => check_address(text),
            Kind::Hosts => check_host(text),
            Kind::Origins => check_origin(text),
            Kind::Shares => text.parse::<ClassShares>().map(|_| ()),
            _ => Ok(()),
        }
    }

    fn wrong_type(&self, origin: &Origin, found: &str) -> ConfigError {
        ConfigError::WrongType {
            origin: origin.clone(),
            key: self.name.to_owned(),
            expected: self.expects(),
            found: found.to_owned(),
        }
    }

    fn refused(&self, origin: &Origin, value: &str, reason: String) -> ConfigError {
        let value = value.chars().take(200).collect();
        ConfigError::Refused { origin: origin.clone(), key: self.name.to_owned(), value, reason }
    }
}

impl Value {
    fn describe(&self) -> &'static str {
        match self {
            Self::Bool(_) => "a boolean",
            Self::Integer(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
        }
    }

    /// Converts to a TOML value.
    pub(super) fn to_toml(&self) -> toml::Value {
        match self {
            Self::Bool(value) => toml::Value::Boolean(*value),
            Self::Integer(value) => toml::Value::Integer(*value),
            Self::Text(text) => toml::Value::String(text.clone()),
            Self::List(items) => toml::Value::Array(items.iter().cloned().map(toml::Value::String).collect()),
        }
    }
}
