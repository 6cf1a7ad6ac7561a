//! The table of all configuration keys.

use super::{Key, Kind};

const fn key(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    unit: &'static str,
    doc: &'static str,
) -> Key {
    Key {
        name,
        kind,
        default,
        unit,
        doc,
    }
}

/// All sections with their descriptions.
pub(crate) const SECTIONS: [(&str, &str); 13] = [
    (
        "network",
        "The network to join; usually set by `mesh30k join`.",
    ),
    ("node", "Storage and location of this node."),
    ("p2p", "Peer-to-peer networking."),
    ("api", "The HTTP API and metrics, served on loopback only."),
    (
        "agents",
        "Agents hosted by this node. They are WebAssembly workers unless agents.replay is set.",
    ),
    ("tasks", "Resource limits for tasks."),
    (
        "resources",
        "How much of this machine other nodes' jobs may use. The owner's own tasks are not \
         restricted.",
    ),
    (
        "native",
        "Native jobs: ordinary programs that run on this machine, confined by the operating \
         system.",
    ),
    (
        "blobs",
        "Storage for files: programs, inputs, results and replicas.",
    ),
    (
        "carbon",
        "Live carbon intensity and disaster feeds. Without a working feed, the ledger's value is \
         used.",
    ),
    (
        "ledger",
        "The ledger's database. Validators are set by the genesis and by governance, not here.",
    ),
    ("harness", "Test harness support, for local tests only."),
    ("log", "Logging."),
];

/// All keys, grouped by section.
pub(crate) const KEYS: &[Key] = &[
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
        "Trusted checkpoint from the network file: a block that the chain must contain. Empty for \
         none.",
    ),
    key(
        "network.ends_ms",
        Kind::Integer(0, i64::MAX),
        "0",
        "ms",
        "Unix time at which the network shuts down, from the network file; 0 for never.",
    ),
    key(
        "network.publish",
        Kind::Socket,
        r#""""#,
        "",
        "Public address on which to serve the network file and a status page over HTTP. If empty, \
         only a validator of a test network serves them, on the port of p2p.listen plus 50.",
    ),
    key(
        "network.public_url",
        Kind::Url,
        r#""""#,
        "",
        "URL of a reverse proxy for network.publish, which the founder of a test network puts in \
         the network file. If empty, the URL has the announced host and the port of \
         network.publish.",
    ),
    key(
        "node.data_dir",
        Kind::Text,
        r#""""#,
        "",
        "Data directory, relative to this file; never share it with another node. If empty, this \
         file's directory.",
    ),
    key(
        "node.group_readable_keys",
        Kind::Bool,
        "false",
        "",
        "Accept key files that their group can access.",
    ),
    key(
        "node.region",
        Kind::Region,
        r#""ZZ""#,
        "",
        "Country of this machine (ISO 3166 alpha-2), used for the carbon intensity of its \
         electricity. ZZ means unknown.",
    ),
    key(
        "node.disk_read_only_mib",
        Kind::Integer(1, 1_048_576),
        "256",
        "MiB",
        "Free disk space below which the node becomes read-only: it accepts no transactions and \
         stops voting.",
    ),
    key(
        "node.disk_resume_mib",
        Kind::Integer(2, 1_048_576),
        "384",
        "MiB",
        "Free disk space at which a read-only node resumes writing. Must exceed \
         node.disk_read_only_mib.",
    ),
    key(
        "p2p.listen",
        Kind::Addresses,
        r#"["/ip4/0.0.0.0/tcp/7430", "/ip6/::/tcp/7430"]"#,
        "",
        "Multiaddresses to listen on; tcp/0 picks a free port.",
    ),
    key(
        "p2p.announce",
        Kind::Addresses,
        "[]",
        "",
        "Public multiaddresses to advertise, if peers reach this node through a DNS name or a \
         different port.",
    ),
    key(
        "p2p.port_mapping",
        Kind::Bool,
        "true",
        "",
        "Ask the router to forward the port if the node is not reachable from outside.",
    ),
    key(
        "p2p.lan_discovery",
        Kind::Bool,
        "true",
        "",
        "In a private mesh, find other members on the LAN with mDNS.",
    ),
    key(
        "p2p.hub",
        Kind::Bool,
        "false",
        "",
        "Volunteer as a hub, which serves a sector's nodes on a public network. Needs a public \
         address.",
    ),
    key(
        "p2p.relay",
        Kind::Bool,
        "false",
        "",
        "Relay connections between nodes behind NAT; intended for bootstrap nodes. Hubs and \
         members of a private mesh always relay.",
    ),
    key(
        "p2p.max_peers",
        Kind::Integer(1, 1_000),
        "64",
        "peers",
        "Maximum number of connected peers. Validators, hubs, and the nodes that this node serves \
         do not count.",
    ),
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
        "Host names under which a reverse proxy publishes the API. If set, even local reads need a \
         token.",
    ),
    key(
        "api.allowed_origins",
        Kind::Origins,
        "[]",
        "",
        "Origins of pages that may call models (CORS), or of a reverse proxy. If set, even local \
         reads need a token.",
    ),
    key(
        "agents.count",
        Kind::Integer(0, 3_000),
        "2",
        "agents",
        "Number of agents to host.",
    ),
    key(
        "agents.classes",
        Kind::Shares,
        r#""A=10,B=8,C=5,D=2,E=3,F=2""#,
        "",
        "Relative shares of the agent classes: A edge, B serverless, C persistent, D GPU, E local, \
         F human.",
    ),
    key(
        "agents.seed",
        Kind::Integer(0, i64::MAX),
        "1",
        "",
        "Random seed for simulated delays, clock offsets and processing times; the same seed gives \
         the same agents.",
    ),
    key(
        "agents.replay",
        Kind::Bool,
        "false",
        "",
        "Simulate agents with replayed delays, using agents.classes and agents.seed; for local \
         testnets.",
    ),
    key(
        "tasks.enabled",
        Kind::Bool,
        "true",
        "",
        "Run other users' tasks in the sandbox.",
    ),
    key(
        "tasks.parallel",
        Kind::Integer(0, 1_024),
        "0",
        "jobs",
        "This node's own jobs at once; 0 for one per core.",
    ),
    key(
        "tasks.output_mib",
        Kind::Integer(1, 4_096),
        "1024",
        "MiB",
        "Largest output limit of another node's job.",
    ),
    key(
        "tasks.wall_ms",
        Kind::Integer(10, 86_400_000),
        "3600000",
        "ms",
        "Wall-clock time limit of a job.",
    ),
    key(
        "tasks.price_percent",
        Kind::Integer(0, 400),
        "100",
        "%",
        "Price of this node's fuel, relative to the ledger's task_unit_price. It rises to twice \
         this under load.",
    ),
    key(
        "resources.cores",
        Kind::Integer(0, 1_024),
        "0",
        "cores",
        "Cores for other nodes' jobs; 0 for all.",
    ),
    key(
        "resources.memory_mib",
        Kind::Integer(0, 1 << 30),
        "0",
        "MiB",
        "Memory for other nodes' jobs and for loaded models; 0 for half of the machine's memory, \
         but at least 1024.",
    ),
    key(
        "resources.back_off_when_busy",
        Kind::Bool,
        "true",
        "",
        "Offer only the cores that other programs leave idle.",
    ),
    key(
        "resources.back_off_when_hot",
        Kind::Bool,
        "true",
        "",
        "Accept no new jobs while the CPU is hot.",
    ),
    key(
        "resources.back_off_on_battery",
        Kind::Bool,
        "true",
        "",
        "Accept no new jobs while running on battery.",
    ),
    key(
        "resources.temperature_c",
        Kind::Integer(40, 120),
        "90",
        "°C",
        "CPU temperature that counts as hot.",
    ),
    key(
        "native.allow",
        Kind::Requesters,
        "[]",
        "",
        "Who may run native jobs here besides this node. On a public network, only accounts count.",
    ),
    key(
        "native.network",
        Kind::Bool,
        "false",
        "",
        "Give network access to jobs that ask for it.",
    ),
    key(
        "native.unconfined",
        Kind::Bool,
        "false",
        "",
        "Run jobs even if this machine cannot confine them. They can then read your files and the \
         node's keys.",
    ),
    key(
        "native.scratch_mib",
        Kind::Integer(0, 1 << 30),
        "0",
        "MiB",
        "Disk space for the working directory of one part; 0 for what the disk allows.",
    ),
    key(
        "native.environments_mib",
        Kind::Integer(1, 1 << 30),
        "20480",
        "MiB",
        "Disk space for cached environments.",
    ),
    key(
        "native.caches_mib",
        Kind::Integer(1, 1 << 30),
        "102400",
        "MiB",
        "Disk space for the caches of all jobs.",
    ),
    key(
        "native.paths",
        Kind::Paths,
        "[]",
        "",
        "Directories that jobs may read besides the system's.",
    ),
    key(
        "blobs.quota_mib",
        Kind::Integer(1, 1 << 30),
        "10240",
        "MiB",
        "Disk space for all blobs, including replicas. In a private mesh, those that are in use \
         may exceed it.",
    ),
    key(
        "blobs.replica_mib",
        Kind::Integer(0, 1 << 30),
        "0",
        "MiB",
        "Part of the quota that other nodes may use for replicas; 0 to store none.",
    ),
    key(
        "blobs.repair_s",
        Kind::Integer(1, 86_400),
        "60",
        "s",
        "Interval between checks of pins and their replicas.",
    ),
    key(
        "carbon.zone",
        Kind::Zone,
        r#""""#,
        "",
        "This machine's grid. If empty, node.region is used when carbon.key_file or carbon.source \
         is set.",
    ),
    key(
        "carbon.key_file",
        Kind::Text,
        r#""""#,
        "",
        "File with the Electricity Maps API key. If empty, the variable \
         MESH30K_ELECTRICITY_MAPS_KEY is used.",
    ),
    key(
        "carbon.source",
        Kind::Source,
        r#""""#,
        "",
        "Intensity data in the Electricity Maps format; {zone} stands for the zone. If empty, \
         their API.",
    ),
    key(
        "carbon.forecast_source",
        Kind::Source,
        r#""""#,
        "",
        "A forecast in the Electricity Maps format; {zone} stands for the zone. If empty, the node \
         makes its own.",
    ),
    key(
        "carbon.ca_file",
        Kind::Text,
        r#""""#,
        "",
        "PEM file with root certificates that replace the built-in ones.",
    ),
    key(
        "carbon.refresh_s",
        Kind::Integer(1, 3_600),
        "300",
        "s",
        "Polling interval of each feed.",
    ),
    key(
        "carbon.fresh_s",
        Kind::Integer(60, 86_400),
        "7200",
        "s",
        "Age at which a feed's data is no longer used.",
    ),
    key(
        "carbon.report",
        Kind::Bool,
        "true",
        "",
        "Send reports and signals if the node's account is an oracle.",
    ),
    key(
        "carbon.report_zones",
        Kind::Zones,
        "[]",
        "",
        "Further zones that an oracle reads and reports.",
    ),
    key(
        "carbon.watch_disasters",
        Kind::Bool,
        "false",
        "",
        "As an oracle, signal severe disasters as emergencies.",
    ),
    key(
        "carbon.disaster_source",
        Kind::Source,
        r#""https://www.gdacs.org/gdacsapi/api/events/geteventlist/SEARCH?eventlist=EQ;TC;FL;VO;WF&alertlevel=Orange;Red""#,
        "",
        "Disaster alerts in the GeoJSON format of GDACS.",
    ),
    key(
        "ledger.block_cache_mib",
        Kind::Integer(1, 4_096),
        "8",
        "MiB",
        "Size of the database block cache, shared by the whole process. The ledger's record cache \
         uses an additional half of this.",
    ),
    key(
        "ledger.memtable_mib",
        Kind::Integer(1, 256),
        "4",
        "MiB",
        "Size of the write buffer for each table.",
    ),
    key(
        "ledger.snapshot_after_blocks",
        Kind::Integer(4, 1_000_000),
        "256",
        "",
        "A node that is this many blocks behind syncs from a certified snapshot and skips the \
         history. This node replaces the snapshot that it serves after a quarter of this many \
         blocks. Downloads in progress can postpone that by up to ten minutes.",
    ),
    key(
        "ledger.archive",
        Kind::Bool,
        "false",
        "",
        "Download and keep every block: never prune or sync from a snapshot. A private member only \
         stops pruning.",
    ),
    key(
        "ledger.retention_s",
        Kind::Integer(1, 315_360_000),
        "604800",
        "s",
        "Age at which blocks are pruned. The node keeps the receipts of its own history.",
    ),
    key(
        "ledger.retention_mib",
        Kind::Integer(1, 100_000_000),
        "4096",
        "MiB",
        "Size of the stored blocks and their indexes, before compression, above which younger \
         blocks are pruned too.",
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
        "Expose the true times at which agents release their results to a local test harness. The \
         node itself must never use these times.",
    ),
    key(
        "harness.link_delays",
        Kind::Text,
        r#""""#,
        "",
        "Round-trip time to add to the connections that this node dials, in milliseconds: 140-160 \
         for all of them, or 7431=93-99,7432=228-234 by remote port. Empty for none.",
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
        "Log format; auto is human-readable on a terminal or beside the text of `join`, and else \
         JSON.",
    ),
];
