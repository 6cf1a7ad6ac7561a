//! Who may send what, how much of it, and what it costs this node: the one table of everything that can be sent. Whoever serves a lane, a
//! topic or a route admits messages by it, and the book shows it.

use std::fmt::Write as _;

use mesh30k_p2p::{Lane, MAX_GOSSIP_BYTES, Quota, Standing};

use crate::lanes;

/// As many as come: the work is small, or is bounded by what the ledger makes it cost.
const ANY: usize = usize::MAX;

/// One kind of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Who may send it and how often. Its name begins with the lane or the topic.
    pub quota: Quota,
    /// Longest message.
    pub bytes_max: usize,
    /// What one costs this node, at most.
    pub work: &'static str,
}

const fn on_lane(lane: Lane, name: &'static str, from: Standing, rate: (usize, usize), work: &'static str) -> Rule {
    let (per_minute, at_once) = rate;
    Rule { quota: Quota { name, from, per_minute, at_once }, bytes_max: lane.max_request_bytes(), work }
}

const fn on_topic(name: &'static str, from: Standing, per_minute: usize, work: &'static str) -> Rule {
    Rule { quota: Quota { name, from, per_minute, at_once: ANY }, bytes_max: MAX_GOSSIP_BYTES, work }
}

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident = $rule:expr;)*) => {
        $($(#[$doc])* pub const $name: Rule = $rule;)*

        /// All of them.
        pub const RULES: &[Rule] = &[$($name,)*];
    };
}

use Standing::{Member, Stranger};

rules! {
    /// Requests of all Raft groups but appends.
    RAFT = on_lane(lanes::RAFT, "raft", lanes::RAFT.from(), (ANY, 64), "only a voter of that group is heard, and only for itself");
    /// Entries of their logs.
    RAFT_APPEND = on_lane(lanes::RAFT_APPEND, "raft-append", lanes::RAFT_APPEND.from(), (ANY, 64), "as raft");
    /// Votes on blocks, and complaints.
    VOTE = on_lane(lanes::VOTE, "vote", lanes::VOTE.from(), (ANY, ANY), "a signature checked");
    /// How far are you?
    SYNC_TIP = on_lane(lanes::SYNC, "sync: tip", Stranger, (600, 8), "a look at memory");
    /// Final blocks.
    SYNC_BLOCKS = on_lane(lanes::SYNC, "sync: blocks", Stranger, (1_200, 4), "5 MiB read and sent");
    /// What is known about the finality of a height.
    SYNC_VOTES = on_lane(lanes::SYNC, "sync: votes", Stranger, (1_200, 8), "a block read");
    /// What a snapshot consists of.
    SYNC_MANIFEST = on_lane(lanes::SYNC, "sync: manifest", Stranger, (20, 1), "the state read once, for all who ask");
    /// A part of it.
    SYNC_CHUNK = on_lane(lanes::SYNC, "sync: chunk", Stranger, (1_200, 8), "1 MiB read and sent");
    /// How the right to certify passed on.
    SYNC_VALIDATORS = on_lane(lanes::SYNC, "sync: validators", Stranger, (120, 2), "all hand-overs read and sent");
    /// A copy of a checkpoint to keep, to verify or to give back.
    CHECKPOINT = on_lane(lanes::CHECKPOINT, "checkpoint", Member, (240, 1), "a file of its own agent read or written, 32 MiB kept");
    /// An order to heal, or what it would do.
    HEAL = on_lane(lanes::HEAL, "heal", Member, (240, 4), "a look at memory; for an operator, checkpoints verified");
    /// Transactions for the pool.
    TX_SUBMIT = on_lane(lanes::TX, "tx: submit", Stranger, (30_000, ANY), "a place in the pool, for the fee");
    /// A registration that a validator is to pay for.
    TX_SPONSOR = on_lane(lanes::TX, "tx: sponsor", Stranger, (60, 1), "a registration, for a puzzle");
    /// Messages of the event tree.
    EVENT = on_lane(lanes::EVENT, "event", lanes::EVENT.from(), (120_000, ANY), "a message judged by who holds which lease");
    /// Heartbeats, and what leads say of hosts.
    CONTROL_NOTICE = on_lane(lanes::CONTROL, "control: heartbeats", Member, (30_000, ANY), "a signature checked");
    /// Mesh time.
    CONTROL_CLOCK = on_lane(lanes::CONTROL, "control: clock", Stranger, (3_000, 8), "a look at a clock");
    /// Is this host there?
    CONTROL_PROBE = on_lane(lanes::CONTROL, "control: probe", Member, (3_000, 64), "a host called, for a voter of its sector");
    /// The operators' orders for breakers.
    CONTROL_BREAKERS = on_lane(lanes::CONTROL, "control: breakers", Member, (120, 8), "new orders checked and written, all sent");
    /// Who coordinates a sector.
    CONTROL_LEADER = on_lane(lanes::CONTROL, "control: who leads", Stranger, (6_000, 64), "a look at memory");
    /// What changed in a sector.
    CONTROL_NEWS = on_lane(lanes::CONTROL, "control: news", Member, (1_200, 16), "heartbeats of a sector copied, 1 MiB");
    /// The key figures of a sector, or the version of the program.
    CONTROL_FIGURES = on_lane(lanes::CONTROL, "control: figures, version", Member, (6_000, 64), "30 periods copied");
    /// What came too late, or in a version or for a chain that is not this node's. Honest peers send such, too.
    CONTROL_VOID = on_lane(lanes::CONTROL, "control: late, other versions", Stranger, (120, ANY), "an envelope read, the known versions told");
    /// A question with a known answer, to a host.
    CONFLICT_PROBE = on_lane(lanes::CONFLICT, "conflict: probe", Member, (1_200, 16), "64 answers signed, for a voter of their sector");
    /// Suspicions, to a coordinator.
    CONFLICT_REPORT = on_lane(lanes::CONFLICT, "conflict: report", Member, (240, 4), "64 agents asked, or a module run in a tenth of the time");
    /// Reading a conflict log; verdicts and reloads.
    CONFLICT_LOG = on_lane(lanes::CONFLICT, "conflict: log", Member, (240, 16), "the log searched, 1000 records sent");
    /// A part of a task.
    TASK = on_lane(lanes::TASK, "task", lanes::TASK.from(), (6_000, 16), "a module run, for an escrow");
    /// Can this node be dialled?
    DIAL_BACK = on_lane(lanes::DIAL_BACK, "dial-back", Stranger, (20, 2), "four handshakes with the host that asks");
    /// Certified blocks.
    TOPIC_BLOCK = on_topic("gossip: block", Stranger, 6_000, "a certificate checked");
    /// Evidence against validators.
    TOPIC_EVIDENCE = on_topic("gossip: evidence", Stranger, 16, "certificates checked, a file written");
    /// Freezes and thaws.
    TOPIC_FREEZE = on_topic("gossip: freeze", Stranger, 120, "the operators' signatures checked");
    /// Words of coordinators.
    TOPIC_SECTOR = on_topic("gossip: summary, sector", Stranger, 12_000, "a signature checked");
}

/// Longest body of a request to the API: a task's module and input in hexadecimal, with room to spare.
pub const HTTP_BODY_BYTES_MAX: usize = 4 << 20;

/// Routes of the local API that share their places: whoever takes all of one class keeps nobody from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteClass {
    /// How their paths begin.
    pub prefixes: &'static [&'static str],
    /// Requests of all programs that are served at a time, waiting ones included.
    pub at_once: usize,
    /// What one costs this node, at most.
    pub work: &'static str,
}

/// A request belongs to the first that has its path; the last has all.
pub const ROUTE_CLASSES: [RouteClass; 4] = [
    RouteClass {
        prefixes: &["/healthz", "/readyz", "/metrics", "/v1/status"],
        at_once: 256,
        work: "a few records read",
    },
    RouteClass {
        prefixes: &["/v1/transactions", "/v1/accounts", "/v1/freezes"],
        at_once: 1_024,
        work: "signatures checked, a wait for a block",
    },
    RouteClass { prefixes: &["/v1/events", "/v1/tasks"], at_once: 1_024, work: "a plan made, a wait for other nodes" },
    RouteClass { prefixes: &[""], at_once: 1_024, work: "records read, a wait" },
];

impl RouteClass {
    /// Whether one of its prefixes begins this path.
    #[must_use]
    pub fn has(&self, path: &str) -> bool {
        self.prefixes.iter().any(|prefix| path.starts_with(prefix))
    }
}

/// The rule of a gossip topic.
#[must_use]
pub fn of_topic(topic: &str) -> &'static Rule {
    match topic {
        lanes::TOPIC_BLOCK => &TOPIC_BLOCK,
        lanes::TOPIC_EVIDENCE => &TOPIC_EVIDENCE,
        lanes::TOPIC_FREEZE => &TOPIC_FREEZE,
        _ => &TOPIC_SECTOR,
    }
}

/// The table as the book shows it.
#[must_use]
pub fn table() -> String {
    let mut table =
        "| message | from | longest | a minute | at a time | one costs this node |\n|---|---|---:|---:|---:|---|\n"
            .to_owned();
    for Rule { quota: Quota { name, from, per_minute, at_once }, bytes_max, work } in RULES {
        let (per_minute, at_once) = (count(*per_minute), count(*at_once));
        // Writing to a String does not fail.
        let _ = writeln!(table, "| {name} | {from} | {} | {per_minute} | {at_once} | {work} |", size(*bytes_max));
    }
    for RouteClass { prefixes, at_once, work } in ROUTE_CLASSES {
        let paths = if prefixes == [""] { "all other paths".to_owned() } else { prefixes.join(", ") };
        let _ = writeln!(
            table,
            "| http: {paths} | this machine | {} | any | {at_once} | {work} |",
            size(HTTP_BODY_BYTES_MAX)
        );
    }
    table
}

fn count(number: usize) -> String {
    if number == ANY { "any".to_owned() } else { number.to_string() }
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
    fn the_book_shows_this_table() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operating/who-may-send-what.md");
        let page = std::fs::read_to_string(&path).unwrap();
        let begin = page.find("| message |").unwrap();
        let end = begin + page[begin..].find("\n\n").map_or(page.len() - begin, |end| end + 1);
        if page[begin..end] != table() {
            // Written anew, so that it only has to be looked at.
            std::fs::write(&path, [&page[..begin], &table(), &page[end..]].concat()).unwrap();
            panic!("{} showed another table; it was written anew: look at it and commit it", path.display());
        }
    }

    #[test]
    fn every_message_has_a_rule_of_its_own() {
        let names: BTreeSet<&str> = RULES.iter().map(|rule| rule.quota.name).collect();
        assert_eq!(names.len(), RULES.len());
        assert!(RULES.iter().all(|rule| rule.quota.per_minute > 0 && rule.quota.at_once > 0));
    }
}
