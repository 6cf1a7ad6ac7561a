//! Diagnostic checks: pure functions that turn facts into findings, one function per check.

use std::io::ErrorKind;

use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::status::{NatKind, Paths, ProtocolRow, Reachability, Status};
use mesh30k_home::config::{NetworkFile, NetworkFileError};
use mesh30k_home::keys::identity::IdentityError;
use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::types::{MemberName, Scope, SpanMs, TimeMs};
use mesh30k_membership::probe::{Probe, ProbeFailure};
use mesh30k_runtime::disk::DiskState;
use mesh30k_terminal::{count, grouped, sentence};

use super::facts::{Disk, Facts, Keys, Launched, Port, Process};
use super::set_aside::{Reason, SetAside};
use crate::units;

/// Clock offset that triggers a warning. Equal to half of the clock probe timeout.
const CLOCK_WARN_MS: u64 = 2_000;
/// Clock offset that fails the check. At this offset a node reports itself as not ready, because
/// peers would soon reject its messages as expired.
const CLOCK_FAIL_MS: u64 = 10_000;
/// Maximum age of the last block: twelve block intervals of an idle chain.
const BLOCK_AGE_MAX_MS: u64 = 60_000;
const UPDATE: &str = "run `mesh30k node update`";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs all checks except the network file check. Causes are listed before their consequences.
pub(crate) fn diagnose(facts: &Facts) -> Vec<Finding> {
    let status = if let Process::Running(status) = &facts.process {
        Some(&**status)
    } else {
        None
    };
    let ahead_ms = facts.bootstrap.as_deref().and_then(clock_ahead_ms);

    let mut findings = vec![
        keys(&facts.keys),
        disk(&facts.disk, status),
        ports(&facts.ports),
    ];
    findings.extend(network_file_system(&facts.disk));
    findings.extend(facts.set_aside.iter().map(set_aside));
    if let Some(probes) = &facts.bootstrap {
        findings.extend(bootstrap(probes, facts, status.is_some_and(is_connected)));
        findings.push(clock(ahead_ms));
    }

    findings.push(process(&facts.process, &facts.start_command));
    findings.extend(
        status
            .into_iter()
            .flat_map(|status| running(status, ahead_ms.unwrap_or(0))),
    );
    findings
}

/// Runs the checks that need only the status of a running node.
pub(crate) fn running(status: &Status, ahead_ms: i64) -> Vec<Finding> {
    // A node without peers cannot complete the later steps, so report only the first.
    let reached = match (is_connected(status), pause(status)) {
        (false, _) => 1,
        // The service check would only repeat the pause.
        (true, Some(_)) => 2,
        (true, None) => usize::MAX,
    };

    let mut findings: Vec<_> = steps(status, ahead_ms).into_iter().take(reached).collect();
    findings.extend(status.nat.map(nat));
    if status.peers > 0 {
        findings.push(reachability(status.reachability));
    }
    findings.extend(paths(&status.paths));
    findings.extend(
        status
            .warnings
            .iter()
            .map(|warning| Severity::Warn.of_error(Kind::Mesh, warning)),
    );

    // These are faults of the mesh, so they do not fail this node's check.
    let of_mesh = status.alerts.iter().filter(|alert| match alert.kind {
        // The ledger's check reports an outage that stops the chain.
        Kind::Down => alert.severity == Severity::Warn,
        kind => matches!(kind, Kind::Breaker | Kind::Conflict | Kind::Expiring),
    });
    findings.extend(of_mesh.map(|alert| Finding {
        severity: Severity::Warn,
        ..alert.clone()
    }));

    findings.extend(
        status
            .freezes
            .iter()
            .filter(|row| status.kind.is_membership_closed() || row.scope == Scope::Global)
            .map(freeze),
    );
    findings
}

/// Returns the node's alert if a private mesh is paused because too few validators are online.
pub(crate) fn pause(status: &Status) -> Option<&Finding> {
    status
        .alerts
        .iter()
        .find(|alert| alert.kind == Kind::Paused)
}

fn freeze(row: &FreezeRow) -> Finding {
    let FreezeRow {
        scope,
        by,
        reason,
        until,
        ..
    } = row;
    let remedy = format!("to end the freeze, run `{}`", row.thaw_command());
    Severity::Frozen
        .of(
            Kind::Frozen,
            format!("scope {scope} is frozen until {until} ({reason}), by {by}"),
        )
        .with_remedy(remedy)
}

/// Returns whether the node has the peers that it needs. The only validator of a mesh needs none.
pub(super) fn is_connected(status: &Status) -> bool {
    let is_leader = status.leader.is_some() && status.leader == status.node;
    // A leader that is not ready for another reason, for example because it is starting, waits for
    // no peer.
    let misses_peers = !status.not_ready.is_empty()
        && [Kind::Paused, Kind::Behind, Kind::Unreachable]
            .into_iter()
            .any(|kind| fails(status, kind));
    status.peers > 0 || (is_leader && !misses_peers)
}

/// Returns one finding per startup step of a running node, in order. `ahead_ms` is the local clock
/// minus the network's clock.
pub(crate) fn steps(status: &Status, ahead_ms: i64) -> [Finding; 4] {
    [
        peers(status),
        ledger(status, ahead_ms),
        registration(status),
        service(status),
    ]
}

/// Checks the network file. `is_known` means that the node already uses this file. A start time in
/// the future is then only a warning, because the node must be able to restart while its clock is
/// wrong. Expiry is then no fault, because a joined node follows the chain and needs no newer
/// edition.
pub(crate) fn network(file: &NetworkFile, is_known: bool, now: TimeMs) -> Finding {
    match file.verify(now) {
        Ok(()) if file.genesis().kind().is_membership_closed() => {
            Severity::Ok.of(Kind::Network, "private mesh")
        }
        Ok(()) => {
            let signers = file.signers().len();
            let operators = file.operators().keys.len();
            let edition = file.description().edition;
            let label = if file.is_run_by_one_party() {
                "; run by one party"
            } else {
                ""
            };
            Severity::Ok.of(
                Kind::Network,
                format!(
                    "edition {edition}, signed by {signers} of {}{label}",
                    count(operators, "operator")
                ),
            )
        }
        Err(NetworkFileError::Expired { .. }) if is_known => {
            let edition = file.description().edition;
            Severity::Ok.of(
                Kind::Network,
                format!("edition {edition}; only new nodes need a newer one"),
            )
        }
        Err(error @ NetworkFileError::NotStarted { .. }) if is_known => {
            Severity::Warn.of_error(Kind::Network, error)
        }
        Err(error @ NetworkFileError::Protocol { .. }) => Severity::Fail
            .of(Kind::Network, error.to_string())
            .with_remedy(UPDATE),
        Err(error) => Severity::Fail.of_error(Kind::Network, error),
    }
}

pub(crate) fn keys(keys: &Keys) -> Finding {
    match (&keys.account, &keys.exposed) {
        (Err(error), _) => Severity::Fail.of_error(Kind::Keys, sentence(error)),
        (Ok(_), Some(dir)) => {
            Severity::Fail.of_error(Kind::Keys, IdentityError::Exposed { dir: dir.clone() })
        }
        (Ok(account), None) => Severity::Ok.of(Kind::Keys, format!("account {account}")),
    }
}

pub(crate) fn disk(disk: &Disk, status: Option<&Status>) -> Finding {
    let free = grouped(disk.free_bytes >> 20);
    let needed = grouped(disk.limits.resume_bytes >> 20);
    let dir = disk.dir.display();
    if disk.free_bytes >= disk.limits.resume_bytes {
        return Severity::Ok.of(Kind::Disk, format!("{free} MiB free in {dir}"));
    }

    let has_stopped =
        status.is_some_and(|status| status.disk.state == DiskState::ReadOnly.as_str());
    let severity = if has_stopped || disk.free_bytes < disk.limits.read_only_bytes {
        Severity::Fail
    } else {
        Severity::Warn
    };
    severity
        .of(
            Kind::Disk,
            format!("only {free} MiB are free in {dir}, and a node needs {needed} MiB"),
        )
        .with_remedy("free up disk space")
}

/// Warns of a database on a network file system.
pub(crate) fn network_file_system(disk: &Disk) -> Option<Finding> {
    let kind = disk.network_type?;
    let dir = disk.dir.display();
    let cause = format!(
        "the database is on a network file system ({kind}), where an outage can stall or damage it"
    );
    let remedy =
        format!("stop the node, move {dir} to a local disk, and run `mesh30k join --dir NEW`");
    Some(Severity::Warn.of(Kind::Disk, cause).with_remedy(remedy))
}

fn set_aside(kept: &SetAside) -> Finding {
    let path = kept.path.display();
    let size = units::size(kept.bytes);
    let reason = match kept.reason {
        Reason::Unreadable => "the node could not read it",
        Reason::Abandoned => "the node left this ledger for another branch",
    };
    Severity::Warn
        .of(
            Kind::Disk,
            format!("{path} ({size}) was set aside, because {reason}"),
        )
        .with_remedy(
            "the node neither uses nor deletes it, so delete it if you miss no data, or else move \
             it to a safe place",
        )
}

pub(crate) fn ports(ports: &[Port]) -> Finding {
    let Some((Port { flag, socket, .. }, refusal)) =
        ports.iter().find_map(|port| Some((port, port.refusal?)))
    else {
        return Severity::Ok.of(
            Kind::Ports,
            ports
                .iter()
                .map(|port| port.socket.to_string())
                .collect::<Vec<_>>()
                .join(", "),
        );
    };

    match refusal {
        ErrorKind::AddrInUse => Severity::Fail
            .of(Kind::Ports, format!("another program listens on {socket}"))
            .with_remedy(format!("stop it, or join with a different {flag}")),
        other => Severity::Fail
            .of(Kind::Ports, format!("cannot listen on {socket} ({other})"))
            .with_remedy(format!("join with a different {flag}")),
    }
}

/// Checks that the bootstrap nodes are reachable. A failure is only a warning if another bootstrap
/// node responds or the local node has peers.
fn bootstrap(probes: &[Probe], facts: &Facts, has_peers: bool) -> Vec<Finding> {
    let all = probes.len();
    let answering = probes
        .iter()
        .filter(|one| one.clock_ahead_ms.is_ok())
        .count();
    let severity = if answering > 0 || has_peers {
        Severity::Warn
    } else {
        Severity::Fail
    };

    let mut findings = Vec::new();
    if all == 0 {
        findings.push(
            severity
                .of(Kind::Bootstrap, "no bootstrap node is configured")
                .with_remedy("fetch a newer network file"),
        );
    } else if answering > 0 {
        findings.push(Severity::Ok.of(Kind::Bootstrap, format!("{answering} of {all} answered")));
    }

    for probe in probes {
        let Err(miss) = probe.clock_ahead_ms else {
            continue;
        };
        if let ProbeFailure::Version(incompatible) = miss {
            findings.push(
                severity.of_error(Kind::Bootstrap, format!("{} {incompatible}", probe.place)),
            );
            continue;
        }

        let (cause, remedy) = cause_and_remedy(miss);
        let kind = if miss == ProbeFailure::Unresolved {
            Kind::Dns
        } else {
            Kind::Bootstrap
        };
        let own = facts
            .launched
            .as_ref()
            .filter(|launched| launched.address.to_string() == probe.place);
        let remedy = match own {
            // A stopped node cannot answer itself. The check of the process reports that.
            Some(_) if matches!(facts.process, Process::Stopped) => continue,
            Some(Launched { chain, .. }) => format!(
                "that is this node's own address; if it has changed, stop the node and run \
                 `mesh30k network launch {chain} --address ADDRESS`"
            ),
            None => remedy.to_owned(),
        };

        findings.push(
            severity
                .of(kind, format!("{} {cause}", probe.place))
                .with_remedy(remedy),
        );
    }

    if severity == Severity::Fail
        && !findings.is_empty()
        && let Some(variable) = facts.proxy_variable
    {
        let cause = format!("{variable} is set, but nodes do not use a proxy");
        let remedy = "they need direct outbound TCP";
        findings.push(severity.of(Kind::Proxy, cause).with_remedy(remedy));
    }
    findings
}

/// Returns the cause and the remedy of a failed probe.
const fn cause_and_remedy(miss: ProbeFailure) -> (&'static str, &'static str) {
    match miss {
        ProbeFailure::Malformed => (
            "is not an address with a TCP port",
            "correct network.bootstrap, or fetch a newer network file",
        ),
        ProbeFailure::Unresolved => (
            "does not resolve",
            "check this machine's DNS, or fetch a newer network file",
        ),
        ProbeFailure::NoRoute { is_ipv6: true } => (
            "needs IPv6, but this machine has no IPv6 route",
            "enable IPv6, or ask the operators for an IPv4 address",
        ),
        ProbeFailure::NoRoute { is_ipv6: false } => (
            "needs IPv4, but this machine has no IPv4 route",
            "enable IPv4, or ask the operators for an IPv6 address",
        ),
        ProbeFailure::Refused => (
            "refuses connections, so its node is down",
            "try later, or fetch a newer network file",
        ),
        ProbeFailure::Silent => (
            "does not answer",
            "allow outbound TCP to that port in your firewall, or fetch a newer network file",
        ),
        ProbeFailure::NoNode => (
            "answers, but not as a node",
            "sign in if you are behind a captive portal, or try later",
        ),
        ProbeFailure::HungUp => (
            "closed the connection: it is full or belongs to another network",
            "try later, or fetch a newer network file",
        ),
        ProbeFailure::Foreign => ("belongs to another network", "fetch a newer network file"),
        ProbeFailure::Version(_) => ("runs an incompatible version", UPDATE),
        ProbeFailure::OtherKey => (
            "has a different key from the one in the network file",
            "fetch a newer file, or contact the operators",
        ),
    }
}

/// Returns the median clock offset from the bootstrap nodes.
///
/// For an even count, takes the middle value with the smaller magnitude. One dishonest node then
/// cannot make a correct clock look wrong.
fn clock_ahead_ms(probes: &[Probe]) -> Option<i64> {
    let mut offsets_ms: Vec<i64> = probes
        .iter()
        .filter_map(|probe| probe.clock_ahead_ms.ok()?)
        .collect();
    offsets_ms.sort_unstable_by_key(|ahead_ms| ahead_ms.unsigned_abs());
    offsets_ms
        .get(offsets_ms.len().checked_sub(1)? / 2)
        .copied()
}

fn clock(ahead_ms: Option<i64>) -> Finding {
    let Some(ahead_ms) = ahead_ms else {
        return Severity::Warn.of(
            Kind::Clock,
            "not compared: no bootstrap node reported its time",
        );
    };

    let apart = SpanMs(ahead_ms.unsigned_abs());
    let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let severity = match apart.0 {
        ..CLOCK_WARN_MS => {
            return Severity::Ok.of(
                Kind::Clock,
                format!("about {apart} from the network's clock"),
            );
        }
        CLOCK_WARN_MS..CLOCK_FAIL_MS => Severity::Warn,
        CLOCK_FAIL_MS.. => Severity::Fail,
    };
    severity
        .of(
            Kind::Clock,
            format!("this machine is {apart} {side} the network"),
        )
        .with_remedy("set its clock: `timedatectl set-ntp true`")
}

fn process(process: &Process, start_command: &str) -> Finding {
    match process {
        Process::Stopped => Severity::Fail
            .of(Kind::Node, "not running")
            .with_remedy(format!("start it with `{start_command}`")),
        Process::Starting(doing) => Severity::Wait.of(Kind::Node, doing.clone()),
        Process::Unresponsive { pid } => Severity::Fail
            .of(Kind::Node, format!("the API of pid {pid} does not respond"))
            .with_remedy("resume or restart the process"),
        Process::Running(status) if status.version == VERSION => {
            match status.protocol.pending.as_ref().map(|it| it.version) {
                Some(voted) if voted > status.protocol.supported => Severity::Warn
                    .of(
                        Kind::Node,
                        format!(
                            "{VERSION} does not support protocol version {voted}, which governance \
                             has approved"
                        ),
                    )
                    .with_remedy(UPDATE),
                _ => Severity::Ok.of(Kind::Node, format!("runs version {VERSION}")),
            }
        }
        Process::Running(status) => Severity::Warn
            .of(
                Kind::Node,
                format!(
                    "runs version {}, but {VERSION} is installed",
                    status.version
                ),
            )
            .with_remedy("restart the node"),
    }
}

fn peers(status: &Status) -> Finding {
    if let Some(pause) = pause(status) {
        return Finding {
            severity: Severity::Wait,
            ..pause.clone()
        };
    }

    match status.peers {
        0 if is_connected(status) => {
            Severity::Ok.of(Kind::Peers, "none connected; this node runs the mesh alone")
        }
        0 => Severity::Wait.of(Kind::Peers, "none connected; the node keeps dialling"),
        peers if fails(status, Kind::Unreachable) => Severity::Wait.of(
            Kind::Peers,
            format!(
                "{peers} connected, but mostly unresponsive: either this machine is cut off or the \
                 peers have stalled"
            ),
        ),
        peers => Severity::Ok.of(Kind::Peers, format!("{peers} connected")),
    }
}

fn fails(status: &Status, kind: Kind) -> bool {
    status
        .alerts
        .iter()
        .any(|alert| (alert.kind, alert.severity) == (kind, Severity::Fail))
}

fn ledger(status: &Status, ahead_ms: i64) -> Finding {
    let corrected_age_ms = status
        .clock
        .0
        .saturating_sub_signed(ahead_ms)
        .saturating_sub(status.final_time.0);
    // The node may already have corrected its clock.
    let age = SpanMs(corrected_age_ms.min(status.clock.0.abs_diff(status.final_time.0)));

    let height = grouped(status.final_height.0);
    let ProtocolRow {
        version: needed,
        since,
        supported,
        ..
    } = status.protocol;

    // Once the node is unready, the service's check gives the node's own explanation.
    let has_stalled = status.not_ready.is_empty() && fails(status, Kind::Behind);

    match &status.halted {
        Some(reason) => Severity::Fail.of(Kind::Ledger, reason.clone()),
        None if supported < needed => Severity::Fail
            .of(
                Kind::Ledger,
                Outdated {
                    since,
                    needed,
                    supported,
                }
                .to_string(),
            )
            .with_remedy(UPDATE),
        None if status.final_height.0 == 0 => Severity::Wait
            .of(Kind::Ledger, "no certified block or snapshot received yet")
            .with_remedy(
                "if this lasts several minutes, ask the operators whether the validators are \
                 running",
            ),
        None if fails(status, Kind::Down) => Severity::Wait
            .of(
                Kind::Ledger,
                format!(
                    "too many validators are down to certify a block after {height}, which is \
                     {age} old"
                ),
            )
            .with_remedy("`mesh30k status` lists them"),
        None if has_stalled || age.0 > BLOCK_AGE_MAX_MS => Severity::Wait
            .of(
                Kind::Ledger,
                format!("the last block, {height}, is {age} old"),
            )
            .with_remedy(
                "unless the node is catching up, check this machine's clock, and that the \
                 validators run",
            ),
        None => Severity::Ok.of(
            Kind::Ledger,
            format!("block {height}, certified, {age} old"),
        ),
    }
}

fn registration(status: &Status) -> Finding {
    match (status.node, &status.registration_failure) {
        (Some(node), _) if status.kind.is_membership_closed() => {
            Severity::Ok.of(Kind::Registration, format!("node {node}"))
        }
        (Some(node), _) => Severity::Ok.of(
            Kind::Registration,
            format!("node {node} with {}", count(status.hosted_agents, "agent")),
        ),
        (None, Some(failure)) => Severity::Wait
            .of(Kind::Registration, failure)
            .with_remedy("leave the node running, it will retry"),
        (None, None) => Severity::Wait.of(Kind::Registration, "in progress"),
    }
}

fn service(status: &Status) -> Finding {
    match status.not_ready.first() {
        Some(missing) => Severity::Wait.of_error(Kind::Service, missing),
        None => Severity::Ok.of(Kind::Service, "ready"),
    }
}

fn nat(kind: NatKind) -> Finding {
    let reason = match kind {
        NatKind::None => "none: peers see this machine's own address",
        NatKind::Cone => "cone: all peers see the same external port",
        NatKind::Symmetric => "symmetric: each peer sees a different external port",
    };
    Severity::Ok.of(Kind::Nat, reason)
}

/// Says which peers are connected directly, and which through a relay. A public network has this
/// finding only while a peer is relayed.
pub(crate) fn paths(paths: &Paths) -> Option<Finding> {
    let list = |names: &[MemberName]| {
        names
            .iter()
            .map(|name| name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    };

    let mut parts = Vec::new();
    if !paths.direct_members.is_empty() {
        parts.push(format!("direct to {}", list(&paths.direct_members)));
    }
    if !paths.relayed_members.is_empty() {
        parts.push(format!("by relay to {}", list(&paths.relayed_members)));
    } else if paths.relayed_peers > 0 {
        parts.push(format!(
            "by relay to {}",
            count(paths.relayed_peers, "peer")
        ));
    }
    (!parts.is_empty()).then(|| Severity::Ok.of(Kind::Paths, parts.join("; ")))
}

pub(crate) fn reachability(reachability: Reachability) -> Finding {
    match reachability {
        Reachability::Unknown => {
            Severity::Warn.of(Kind::Reachability, "not measured by any peer yet")
        }
        Reachability::Direct => {
            Severity::Ok.of(Kind::Reachability, "peers reach this node directly")
        }
        Reachability::Relayed => Severity::Ok.of(
            Kind::Reachability,
            "peers reach this node over its outbound connections and by relay",
        ),
        Reachability::Outbound => Severity::Warn
            .of(
                Kind::Reachability,
                "peers reach this node only over its outbound connections",
            )
            .with_remedy("to accept other nodes behind NAT, forward its port on the router"),
    }
}
