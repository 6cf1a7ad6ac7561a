//! Access control and rate limits for every kind of inbound message.
//!
//! One table lists each message's allowed sender class, rate limit, concurrency limit, maximum size
//! and worst-case cost. All lanes, gossip topics and HTTP routes enforce this table. The table in
//! the documentation is generated from it.

use std::fmt::Write as _;

use mesh30k_ledger::transaction::MAX_TRANSACTION_BYTES;
use mesh30k_p2p::{Lane, MAX_RECEIVED_GOSSIP_BYTES, PeerClass, RateLimit};

use crate::lanes;

/// No limit. Used where the work is cheap or is already bounded by ledger fees.
const ANY: usize = usize::MAX;

/// The limits for one kind of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Allowed sender class and rate limit. The name starts with the lane or topic.
    pub quota: RateLimit,
    /// Maximum message size, in bytes.
    pub bytes_max: usize,
    /// Description of the worst-case cost of handling one message.
    pub work: &'static str,
}

const fn on_lane(
    lane: Lane,
    name: &'static str,
    from: PeerClass,
    rate: (usize, usize),
    work: &'static str,
) -> Rule {
    let (per_minute, at_once) = rate;
    Rule {
        quota: RateLimit {
            name,
            from,
            per_minute,
            at_once,
        },
        bytes_max: lane.max_request_bytes(),
        work,
    }
}

const fn on_topic(
    name: &'static str,
    from: PeerClass,
    per_minute: usize,
    work: &'static str,
) -> Rule {
    Rule {
        quota: RateLimit {
            name,
            from,
            per_minute,
            at_once: ANY,
        },
        bytes_max: MAX_RECEIVED_GOSSIP_BYTES,
        work,
    }
}

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident = $rule:expr;)*) => {
        $($(#[$doc])* pub const $name: Rule = $rule;)*

        /// All rules.
        pub const RULES: &[Rule] = &[$($name,)*];
    };
}

use PeerClass::{Member, Unregistered};

rules! {
    /// Requests of all Raft groups, except appends and snapshots.
    RAFT = on_lane(lanes::RAFT, "raft", lanes::RAFT.from(), (ANY, 64), "accepted only from a voter of that group, under its own id");
    /// Log appends and snapshots of all Raft groups.
    RAFT_APPEND = on_lane(lanes::RAFT_APPEND, "raft-append", lanes::RAFT_APPEND.from(), (ANY, 64), "same as raft");
    /// Block votes and complaints about the leader.
    VOTE = on_lane(lanes::VOTE, "vote", lanes::VOTE.from(), (ANY, ANY), "one signature check");
    /// Request for the chain tip.
    SYNC_TIP = on_lane(lanes::SYNC, "sync: tip", Unregistered, (600, 8), "one in-memory lookup");
    /// Request for final blocks.
    SYNC_BLOCKS = on_lane(lanes::SYNC, "sync: blocks", Unregistered, (1_200, 4), "reading and sending 5 MiB");
    /// Long poll for the next blocks. One address prefix may hold all the nodes of a hub.
    SYNC_NEXT_BLOCKS = on_lane(lanes::SYNC, "sync: next blocks", Member, (12_000, 32), "waiting 6 s, then sending up to 8 blocks that are read once for all requesters");
    /// Request for the votes or certificate of a height.
    SYNC_VOTES = on_lane(lanes::SYNC, "sync: votes", Unregistered, (1_200, 8), "reading one block");
    /// Request for a snapshot manifest.
    SYNC_MANIFEST = on_lane(lanes::SYNC, "sync: manifest", Unregistered, (20, 1), "one scan of the state, shared by all requesters");
    /// Request for a snapshot chunk.
    SYNC_CHUNK = on_lane(lanes::SYNC, "sync: chunk", Unregistered, (1_200, 8), "reading and sending 1 MiB");
    /// Request for the history of validator-set changes.
    SYNC_VALIDATORS = on_lane(lanes::SYNC, "sync: validators", Unregistered, (120, 2), "reading and sending all validator-set changes");
    /// Request to store, verify or return a replica of an agent checkpoint.
    CHECKPOINT = on_lane(lanes::CHECKPOINT, "checkpoint", Member, (240, 1), "reading or writing one file of the sender's agent; 32 MiB of storage");
    /// Request for a range of a blob, or for the nodes that hold it.
    BLOB_READ = on_lane(lanes::BLOB, "blob: read", Member, (600_000, 128), "checking a ticket, then reading and sending 512 KiB");
    /// Request for a shared blob's ticket or providers, to announce a blob, or to store or release
    /// a replica.
    BLOB_MANAGE = on_lane(lanes::BLOB, "blob: find, replicate", Member, (3_000, 32), "one signature; a download, within `blobs.replica_mib`");
    /// Request for the ticket of a blob that is sold on the market, or a check that it can be
    /// delivered.
    BLOB_PURCHASE = on_lane(lanes::BLOB, "blob: purchase", Member, (600, 2), "checking the files of one pinned blob, one ledger lookup and one signature");
    /// A heal command or its dry run.
    HEAL = on_lane(lanes::HEAL, "heal", Member, (240, 4), "one in-memory lookup; for an operator, verifying agent checkpoints");
    /// Transactions for the mempool.
    TX_SUBMIT = on_lane(lanes::TX, "tx: submit", Unregistered, (30_000, ANY), "one mempool slot, paid by the fee");
    /// An ordinary node's transactions, which its hub forwards to the leader.
    TX_RELAY = on_lane(lanes::TX, "tx: relay", Unregistered, (30_000, ANY), "one mempool slot, paid by the fee, and forwarding the transaction");
    /// Request that a validator sponsor a node's registration.
    TX_SPONSOR = on_lane(lanes::TX, "tx: sponsor", Unregistered, (60, 1), "one registration, paid by proof of work");
    /// Messages that deliver events to agents and return their results.
    EVENT = on_lane(lanes::EVENT, "event", lanes::EVENT.from(), (120_000, ANY), "checking one message against the current leases");
    /// Heartbeats, and cluster leads' reports about hosts.
    CONTROL_HEARTBEATS = on_lane(lanes::CONTROL, "control: heartbeats", Member, (30_000, ANY), "one signature check");
    /// Clock synchronisation.
    CONTROL_CLOCK = on_lane(lanes::CONTROL, "control: clock", Unregistered, (3_000, 8), "one clock read");
    /// Request to probe whether a host is alive.
    CONTROL_PROBE = on_lane(lanes::CONTROL, "control: probe", Member, (3_000, 64), "contacting one host, for a voter of its sector");
    /// Operator commands for circuit breakers.
    CONTROL_BREAKERS = on_lane(lanes::CONTROL, "control: breakers", Member, (120, 8), "verifying and storing new commands, and sending all commands");
    /// Request for a sector's coordinator.
    CONTROL_LEADER = on_lane(lanes::CONTROL, "control: coordinator", Unregistered, (6_000, 64), "one in-memory lookup");
    /// Request for a sector's updates.
    CONTROL_UPDATES = on_lane(lanes::CONTROL, "control: updates", Member, (1_200, 16), "copying a sector's heartbeats, 1 MiB");
    /// Request for the sectors or hosts that match an agent search, or for statistics.
    CONTROL_SEARCH = on_lane(lanes::CONTROL, "control: search", Member, (1_200, 32), "copying all summaries or a sector's heartbeats, 1 MiB");
    /// An ordinary node's long poll of its sector's feed or of mesh health.
    CONTROL_FEED = on_lane(lanes::CONTROL, "control: feed, health", Member, (6_000, 64), "waiting up to 15 s, then sending a sector's leases or a health bulletin");
    /// Request for a sector's SLIs or the node's software version.
    CONTROL_SLIS = on_lane(lanes::CONTROL, "control: SLIs", Member, (6_000, 64), "copying 30 periods");
    /// Expired messages, and messages for another chain. Honest peers can also send these.
    CONTROL_STALE = on_lane(lanes::CONTROL, "control: late, other chain", Unregistered, (120, ANY), "decoding one envelope");
    /// A private mesh's registry updates.
    REGISTRY = on_lane(lanes::REGISTRY, "registry", lanes::REGISTRY.from(), (30_000, ANY), "in a private mesh, checking the signatures of one update from a voter");
    /// A coordinator's challenge to a host.
    CONFLICT_CHALLENGE = on_lane(lanes::CONFLICT, "conflict: challenge", Member, (1_200, 16), "signing 64 answers, for a voter of their sector");
    /// Reports of suspected conflicts, sent to a coordinator.
    CONFLICT_REPORT = on_lane(lanes::CONFLICT, "conflict: report", Member, (240, 4), "probing 64 agents, or re-running a module (limited to 10 % of the time)");
    /// Conflict log queries, resolutions and context reloads.
    CONFLICT_LOG = on_lane(lanes::CONFLICT, "conflict: log", Member, (240, 16), "searching the log and sending 1000 records");
    /// Offers, orders, polls and keys of tasks.
    TASK = on_lane(lanes::TASK, "task", lanes::TASK.from(), (120_000, 256), "checking two signatures, or running one job");
    /// Request that a validator check a receipt. It also counts as a task request.
    TASK_ATTEST = on_lane(lanes::TASK, "task: attest", Member, (6, 1), "running one job for about ten seconds, one at a time for all senders");
    /// Calls to language models, reads of their answers, and bills.
    MODEL = on_lane(lanes::MODEL, "model", lanes::MODEL.from(), (600_000, 256), "queueing one call, sending about 1 MiB of an answer, or signing one receipt");
    /// A tunnel to a member that holds part of a model. llama.cpp opens many in turn while it
    /// loads.
    RPC = on_lane(lanes::RPC, "rpc", lanes::RPC.from(), (60_000, 64), "in a private mesh, one byte stream to the model service, or to an `rpc-server` that runs for the sender");
    /// A tunnel from a member that submits its tasks through this node.
    VIA = on_lane(lanes::VIA, "via", lanes::VIA.from(), (60_000, 64), "in a private mesh, one request to the task API, within the limits of the sender's token");
    /// A tunnel to a job's port or shell, between two ranks, or from a job to its submitter's
    /// gateway.
    JOB = on_lane(lanes::JOB, "job", lanes::JOB.from(), (60_000, 512), "in a private mesh, one connection or shell in a sandbox of the sender's task, or one connection to the gateway");
    /// Dial-back request that tests the sender's reachability.
    DIAL_BACK = on_lane(lanes::DIAL_BACK, "dial-back", Unregistered, (20, 2), "four handshakes with the requesting host");
    /// Check-in that detects a second copy of the sender.
    CHECK_IN = on_lane(lanes::DIAL_BACK, "dial-back: check-in", Unregistered, (60, 2), "one lookup in memory");
    /// An application to join a private mesh, or a check whether the sender is a member.
    ADMISSION = on_lane(lanes::ADMISSION, "admission", Unregistered, (120, 4), "checking one signature; with a valid invitation, three more and one transaction");
    /// Certified blocks.
    TOPIC_BLOCK = on_topic("gossip: block", Unregistered, 6_000, "one certificate check");
    /// Evidence against validators.
    TOPIC_EVIDENCE = on_topic("gossip: evidence", Unregistered, 16, "checking certificates and writing one file");
    /// Freezes and thaws.
    TOPIC_FREEZE = on_topic("gossip: freeze", Unregistered, 120, "checking the operators' signatures");
    /// Signatures of open freeze and thaw orders.
    TOPIC_ORDER = on_topic("gossip: order", Unregistered, 600, "checking one operator's signature");
    /// Summaries and sector updates from coordinators.
    TOPIC_SECTOR = on_topic("gossip: summary, sector", Unregistered, 12_000, "one signature check");
}

/// Maximum size of an HTTP request body. Task specifications and blob uploads have their own
/// limits.
pub const HTTP_BODY_BYTES_MAX: usize = 4 << 20;

/// A group of HTTP routes that share a concurrency limit. Saturating one group does not block the
/// others (bulkhead pattern).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteClass {
    /// Path prefixes of the routes.
    pub prefixes: &'static [&'static str],
    /// Maximum number of concurrent requests from all clients, including long polls.
    pub at_once: usize,
    /// Description of the worst-case cost of one request.
    pub work: &'static str,
}

/// The route classes. A request belongs to the first class that matches its path; the last class
/// matches every path.
pub const ROUTE_CLASSES: [RouteClass; 5] = [
    RouteClass {
        prefixes: &["/healthz", "/readyz", "/metrics", "/v1/status"],
        at_once: 256,
        work: "reading a few records",
    },
    RouteClass {
        prefixes: &["/v1/transactions", "/v1/accounts", "/v1/freezes"],
        at_once: 1_024,
        work: "checking signatures and waiting for a block",
    },
    RouteClass {
        prefixes: &["/v1/events", "/v1/tasks"],
        at_once: 1_024,
        work: "planning, and waiting for other nodes",
    },
    RouteClass {
        prefixes: &["/openai", "/v1/conversations"],
        at_once: 1_024,
        work: "waiting for a language model",
    },
    RouteClass {
        prefixes: &[""],
        at_once: 1_024,
        work: "reading records and waiting",
    },
];

impl RouteClass {
    /// Returns true if `path` starts with one of the class's prefixes.
    pub fn has(&self, path: &str) -> bool {
        self.prefixes.iter().any(|prefix| path.starts_with(prefix))
    }
}

/// Maximum size of a request body on the public port. It fits the largest transaction in
/// hexadecimal.
pub const PUBLIC_BODY_BYTES_MAX: usize = 2 * MAX_TRANSACTION_BYTES + (16 << 10);
/// On the public port, a response counts as one more request for each of this many bytes.
pub const PUBLIC_BYTES_PER_REQUEST: u64 = 64 << 10;
/// Maximum size of the large responses that one address prefix has not read yet.
pub const PUBLIC_UNSENT_BYTES_PER_PREFIX: usize = 16 << 20;
/// The same for all addresses together.
pub const PUBLIC_UNSENT_BYTES_MAX: usize = 128 << 20;
/// Maximum number of connections from one address prefix to the public port.
pub const PUBLIC_CONNECTIONS_PER_PREFIX: usize = 96;

/// The limits of one kind of request on the public port. The rates are those of token buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    pub requests_per_s: u64,
    /// Number of requests that the full bucket holds.
    pub requests_burst: u64,
    /// CPU time that the requests may take in each second.
    pub cpu_ms_per_s: u64,
    /// CPU time that the full bucket holds.
    pub cpu_burst_ms: u64,
    /// Maximum number of concurrent requests, including long polls.
    pub at_once: usize,
}

/// A kind of request on the public port. Each has its own limits, so that a flood of one kind does
/// not lock out the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicClass {
    /// A plural noun. It is also the label of the class in metrics.
    pub name: &'static str,
    /// The limits of each address prefix.
    pub of_prefix: Quota,
    /// The limits of all addresses together.
    pub of_all: Quota,
}

/// The network file, the pages, and requests that match no route.
pub const PUBLIC_FILES: PublicClass = PublicClass {
    name: "files",
    of_prefix: Quota {
        requests_per_s: 50,
        requests_burst: 400,
        cpu_ms_per_s: 50,
        cpu_burst_ms: 2_000,
        at_once: 48,
    },
    of_all: Quota {
        requests_per_s: 1_000,
        requests_burst: 4_000,
        cpu_ms_per_s: 200,
        cpu_burst_ms: 8_000,
        at_once: 192,
    },
};

/// Reads of the ledger through a gateway.
pub const PUBLIC_READS: PublicClass = PublicClass {
    name: "reads",
    of_prefix: Quota {
        requests_per_s: 50,
        requests_burst: 200,
        cpu_ms_per_s: 150,
        cpu_burst_ms: 3_000,
        at_once: 32,
    },
    of_all: Quota {
        requests_per_s: 1_000,
        requests_burst: 2_000,
        cpu_ms_per_s: 400,
        cpu_burst_ms: 9_000,
        at_once: 512,
    },
};

/// Transactions, freezes and dry runs through a gateway.
pub const PUBLIC_TRANSACTIONS: PublicClass = PublicClass {
    name: "transactions",
    of_prefix: Quota {
        requests_per_s: 5,
        requests_burst: 20,
        cpu_ms_per_s: 50,
        cpu_burst_ms: 1_000,
        at_once: 16,
    },
    of_all: Quota {
        requests_per_s: 100,
        requests_burst: 400,
        cpu_ms_per_s: 200,
        cpu_burst_ms: 4_000,
        at_once: 192,
    },
};

/// Returns the rule for a gossip topic.
pub fn of_topic(topic: &str) -> &'static Rule {
    match topic {
        lanes::TOPIC_BLOCK => &TOPIC_BLOCK,
        lanes::TOPIC_EVIDENCE => &TOPIC_EVIDENCE,
        lanes::TOPIC_FREEZE => &TOPIC_FREEZE,
        lanes::TOPIC_ORDER => &TOPIC_ORDER,
        _ => &TOPIC_SECTOR,
    }
}

/// Renders all rules as the Markdown table used in the documentation.
pub fn table() -> String {
    let mut table =
        "| message | sender | max size | per minute | concurrent | cost per message |\n\
         |---|---|---:|---:|---:|---|\n"
            .to_owned();

    for Rule {
        quota:
            RateLimit {
                name,
                from,
                per_minute,
                at_once,
            },
        bytes_max,
        work,
    } in RULES
    {
        let per_minute = count(*per_minute);
        let at_once = count(*at_once);
        // Writing to a String does not fail.
        let _ = writeln!(
            table,
            "| {name} | {from} | {} | {per_minute} | {at_once} | {work} |",
            size(*bytes_max)
        );
    }

    for RouteClass {
        prefixes,
        at_once,
        work,
    } in ROUTE_CLASSES
    {
        let paths = if prefixes == [""] {
            "all other paths".to_owned()
        } else {
            prefixes.join(", ")
        };
        let _ = writeln!(
            table,
            "| http: {paths} | this machine | {} | any | {at_once} | {work} |",
            size(HTTP_BODY_BYTES_MAX)
        );
    }
    table
}

fn count(number: usize) -> String {
    if number == ANY {
        "any".to_owned()
    } else {
        number.to_string()
    }
}

fn size(bytes: usize) -> String {
    match bytes >> 10 {
        kib if kib >= 1_024 => format!("{} MiB", kib >> 10),
        kib => format!("{kib} KiB"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn documented_table_matches_rules() {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/rate-limits.md");
        let page = std::fs::read_to_string(&path).unwrap();
        let begin = page.find("| message |").unwrap();
        let end = begin
            + page[begin..]
                .find("\n\n")
                .map_or(page.len() - begin, |end| end + 1);
        if page[begin..end] != table() {
            // Regenerate the table, so that the developer only has to review the diff.
            std::fs::write(&path, [&page[..begin], &table(), &page[end..]].concat()).unwrap();
            panic!(
                "{} was out of date and has been regenerated; review and commit it",
                path.display()
            );
        }
    }

    #[test]
    fn every_rule_belongs_to_a_listed_lane() {
        let of_rules: BTreeSet<&str> = RULES
            .iter()
            .filter_map(|rule| rule.quota.name.split(':').next())
            .collect();
        assert_eq!(
            of_rules,
            lanes::ALL
                .iter()
                .map(Lane::name)
                .chain(["gossip"])
                .collect()
        );
        assert_eq!(
            lanes::ALL
                .into_iter()
                .filter(Lane::is_open_to_guests)
                .collect::<Vec<_>>(),
            [lanes::ADMISSION]
        );
    }

    #[test]
    fn rules_have_unique_names_and_nonzero_limits() {
        let names: BTreeSet<&str> = RULES.iter().map(|rule| rule.quota.name).collect();
        assert_eq!(names.len(), RULES.len());
        assert!(
            RULES
                .iter()
                .all(|rule| rule.quota.per_minute > 0 && rule.quota.at_once > 0)
        );
    }
}
