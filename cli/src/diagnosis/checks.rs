//! Diagnostic checks: pure functions that turn facts into findings, one function per check.

use std::io::ErrorKind;

use mesh30k_api::alerts::{AlertKind, Severity};
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::status::{NatKind, ProtocolRow, Reachability, Status};
use mesh30k_config::{NetworkFile, NetworkFileError};
use mesh30k_keys::identity::IdentityError;
use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_membership::probe::{Probe, ProbeFailure};
use mesh30k_runtime::disk::DiskState;
use mesh30k_terminal::{count, grouped};

use super::facts::{Disk, Facts, Keys, Port, Process};
use super::{Finding, State};
use crate::output::sentence;

/// Clock offset that triggers a warning. Equal to half of the clock probe timeout.
const CLOCK_WARN_MS: u64 = 2_000;
/// Clock offset that fails the check. At this offset a node reports itself as not ready, because peers would soon
/// reject its messages as expired.
const CLOCK_FAIL_MS: u64 = 10_000;
/// Maximum age of the last block: twelve block intervals of an idle chain.
const BLOCK_AGE_MAX_MS: u64 = 60_000;
/// The first words of [`mesh30k_api::members::ledger_outage`].
const PAUSED: &str = "the mesh is paused";
const UPDATE: &str = "run `mesh30k node update`";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs all checks except the network file check. Causes are listed before their consequences.
pub(crate) fn diagnose(facts: &Facts) -> Vec<Finding> {
    let status = if let Process::Running(status) = &facts.process { Some(&**status) } else { None };
    let ahead_ms = facts.bootstrap.as_deref().and_then(clock_ahead_ms);
    let mut findings = vec![keys(&facts.keys), disk(&facts.disk, status), ports(&facts.ports)];
    if let Some(probes) = &facts.bootstrap {
        findings.extend(bootstrap(probes, facts.proxy_variable, status.is_some_and(is_connected)));
        findings.push(clock(ahead_ms));
    }
    findings.push(process(&facts.process, &facts.start_command));
    findings.extend(status.into_iter().flat_map(|status| running(status, ahead_ms.unwrap_or(0))));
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
    findings.extend((status.peers > 0).then(|| reachability(status.reachability)));
    findings.extend(status.warnings.iter().map(|warning| State::Warn.of("mesh", warning)));
    findings.extend(status.freezes.iter().filter(|_| status.kind.is_private()).map(freeze));
    findings
}

/// Returns the reason and the advice if a private mesh is paused because too few validators are online.
pub(crate) fn pause(status: &Status) -> Option<&String> {
    status.not_ready.iter().find(|reason| reason.starts_with(PAUSED))
}

fn freeze(row: &FreezeRow) -> Finding {
    let FreezeRow { scope, by, reason, until, .. } = row;
    let advice = format!("to end the freeze, run `{}`", row.thaw_command());
    State::Warn.of("freeze", format!("scope {scope} is frozen until {until} ({reason}), by {by}; {advice}"))
}

/// Returns whether the node has the peers that it needs. The only validator of a mesh needs none.
fn is_connected(status: &Status) -> bool {
    status.peers > 0 || (status.not_ready.is_empty() && status.leader.is_some() && status.leader == status.node)
}

/// Returns one finding per startup step of a running node, in order. `ahead_ms` is the local clock minus the network's
/// clock.
pub(crate) fn steps(status: &Status, ahead_ms: i64) -> [Finding; 4] {
    [peers(status), ledger(status, ahead_ms), registration(status), service(status)]
}

/// Checks the network file. `is_known` means that the node already uses this file. In that case, expiry is only a
/// warning.
pub(crate) fn network(file: &NetworkFile, is_known: bool, now: TimeMs) -> Finding {
    match file.verify(now) {
        Ok(()) if file.genesis().kind().is_private() => State::Ok.of("network", "private mesh"),
        Ok(()) => {
            let signers = file.signers().len();
            let operators = file.genesis().operators.keys.len();
            let edition = file.description().edition;
            State::Ok
                .of("network", format!("edition {edition}, signed by {signers} of {}", count(operators, "operator")))
        }
        Err(error @ NetworkFileError::Expired { .. }) if is_known => State::Warn.of("network", error.to_string()),
        Err(error @ NetworkFileError::Protocol { .. }) => State::Fail.of("network", format!("{error} ({UPDATE})")),
        Err(error) => State::Fail.of("network", error.to_string()),
    }
}

pub(crate) fn keys(keys: &Keys) -> Finding {
    match (&keys.account, &keys.exposed) {
        (Err(error), _) => State::Fail.of("keys", sentence(error)),
        (Ok(_), Some(dir)) => State::Fail.of("keys", IdentityError::Exposed { dir: dir.clone() }.to_string()),
        (Ok(account), None) => State::Ok.of("keys", format!("account {account}")),
    }
}

pub(crate) fn disk(disk: &Disk, status: Option<&Status>) -> Finding {
    let free = grouped(disk.free_bytes >> 20);
    let needed = grouped(disk.limits.resume_bytes >> 20);
    let dir = disk.dir.display();
    if disk.free_bytes >= disk.limits.resume_bytes {
        return State::Ok.of("disk", format!("{free} MiB free in {dir}"));
    }
    let has_stopped = status.is_some_and(|status| status.disk.state == DiskState::ReadOnly.as_str());
    let state = if has_stopped || disk.free_bytes < disk.limits.read_only_bytes { State::Fail } else { State::Warn };
    state.of("disk", format!("only {free} MiB are free in {dir}, and a node needs {needed} MiB; free up disk space"))
}

pub(crate) fn ports(ports: &[Port]) -> Finding {
    let Some((Port { flag, socket, .. }, refusal)) = ports.iter().find_map(|port| Some((port, port.refusal?))) else {
        return State::Ok.of("ports", ports.iter().map(|port| port.socket.to_string()).collect::<Vec<_>>().join(", "));
    };
    let reason = match refusal {
        ErrorKind::AddrInUse => {
            format!("another program listens on {socket}; stop it, or join with a different {flag}")
        }
        other => format!("cannot listen on {socket} ({other}); join with a different {flag}"),
    };
    State::Fail.of("ports", reason)
}

/// Checks that the bootstrap nodes are reachable. A failure is only a warning if another bootstrap node responds or the
/// local node has peers.
fn bootstrap(probes: &[Probe], proxy_variable: Option<&str>, has_peers: bool) -> Vec<Finding> {
    let all = probes.len();
    let answering = probes.iter().filter(|one| one.clock_ahead_ms.is_ok()).count();
    let state = if answering > 0 || has_peers { State::Warn } else { State::Fail };
    let mut findings = Vec::new();
    if all == 0 {
        findings.push(state.of("bootstrap", "no bootstrap node is configured; fetch a newer network file"));
    } else if answering > 0 {
        findings.push(State::Ok.of("bootstrap", format!("{answering} of {all} answered")));
    }
    for probe in probes {
        let Err(miss) = probe.clock_ahead_ms else { continue };
        let check = if miss == ProbeFailure::Unresolved { "dns" } else { "bootstrap" };
        findings.push(state.of(check, format!("{} {}", probe.place, missed(miss))));
    }
    if let Some(variable) = proxy_variable.filter(|_| state == State::Fail) {
        let reason = format!("{variable} is set, but nodes do not use a proxy; they need direct outbound TCP");
        findings.push(state.of("proxy", reason));
    }
    findings
}

const fn missed(miss: ProbeFailure) -> &'static str {
    match miss {
        ProbeFailure::Malformed => {
            "is not an address with a TCP port; correct network.bootstrap, or fetch a newer network file"
        }
        ProbeFailure::Unresolved => "does not resolve; check this machine's DNS, or fetch a newer network file",
        ProbeFailure::NoRoute { is_ipv6: true } => {
            "needs IPv6, but this machine has no IPv6 route; enable IPv6, or ask the operators for an IPv4 address"
        }
        ProbeFailure::NoRoute { is_ipv6: false } => {
            "needs IPv4, but this machine has no IPv4 route; enable IPv4, or ask the operators for an IPv6 address"
        }
        ProbeFailure::Refused => "refuses connections, so its node is down; try later, or fetch a newer network file",
        ProbeFailure::Silent => "does not answer; allow outbound TCP to that port in your firewall, or try later",
        ProbeFailure::NoNode => "answers, but not as a node; sign in if you are behind a captive portal, or try later",
        ProbeFailure::HungUp => {
            "closed the connection: it is full or belongs to another network; try later, or fetch a \
             newer network file"
        }
        ProbeFailure::Foreign => "belongs to another network; fetch a newer network file",
        ProbeFailure::OtherKey => {
            "has a different key from the one in the network file; fetch a newer file, or contact the operators"
        }
    }
}

/// Returns the median clock offset from the bootstrap nodes.
///
/// For an even count, takes the middle value with the smaller magnitude. One dishonest node then cannot make a correct
/// clock look wrong.
fn clock_ahead_ms(probes: &[Probe]) -> Option<i64> {
    let mut offsets_ms: Vec<i64> = probes.iter().filter_map(|probe| probe.clock_ahead_ms.ok()?).collect();
    offsets_ms.sort_unstable_by_key(|ahead_ms| ahead_ms.unsigned_abs());
    offsets_ms.get(offsets_ms.len().checked_sub(1)? / 2).copied()
}

fn clock(ahead_ms: Option<i64>) -> Finding {
    let Some(ahead_ms) = ahead_ms else {
        return State::Warn.of("clock", "not compared: no bootstrap node reported its time");
    };
    let apart = SpanMs(ahead_ms.unsigned_abs());
    let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let state = match apart.0 {
        ..CLOCK_WARN_MS => return State::Ok.of("clock", format!("within {apart} of the network's clock")),
        CLOCK_WARN_MS..CLOCK_FAIL_MS => State::Warn,
        CLOCK_FAIL_MS.. => State::Fail,
    };
    state.of("clock", format!("this machine is {apart} {side} the network; set its clock: `timedatectl set-ntp true`"))
}

fn process(process: &Process, start_command: &str) -> Finding {
    let (state, reason) = match process {
        Process::Stopped => (State::Fail, format!("not running; start it with `{start_command}`")),
        Process::Starting(doing) => (State::Wait, doing.clone()),
        Process::Unresponsive { pid } => {
            (State::Fail, format!("the API of pid {pid} does not respond; resume or restart the process"))
        }
        Process::Running(status) if status.version == VERSION => {
            match status.protocol.pending.as_ref().map(|it| it.version) {
                Some(voted) if voted > status.protocol.supported => (
                    State::Warn,
                    format!(
                        "{VERSION} does not support protocol version {voted}, which governance has approved; run \
                         `mesh30k node update`"
                    ),
                ),
                _ => (State::Ok, format!("runs version {VERSION}")),
            }
        }
        Process::Running(status) => {
            (State::Warn, format!("runs version {}, but {VERSION} is installed; restart the node", status.version))
        }
    };
    state.of("node", reason)
}

fn peers(status: &Status) -> Finding {
    if let Some(pause) = pause(status) {
        return State::Wait.of("members", pause);
    }
    let (state, reason) = match status.peers {
        0 if is_connected(status) => (State::Ok, "none connected; this node runs the mesh alone".to_owned()),
        0 => (State::Wait, "none connected; the node keeps dialling".to_owned()),
        peers if fails(status, AlertKind::Unreachable) => (
            State::Wait,
            format!(
                "{peers} connected, but mostly unresponsive: either this machine is cut off or the peers have stalled"
            ),
        ),
        peers => (State::Ok, format!("{peers} connected")),
    };
    state.of("peers", reason)
}

fn fails(status: &Status, kind: AlertKind) -> bool {
    status.alerts.iter().any(|trouble| (trouble.kind, trouble.severity) == (kind, Severity::Fail))
}

fn ledger(status: &Status, ahead_ms: i64) -> Finding {
    let age = SpanMs(status.clock.0.saturating_sub_signed(ahead_ms).saturating_sub(status.final_time.0));
    let height = grouped(status.final_height.0);
    let ProtocolRow { version: needed, since, supported, .. } = status.protocol;
    let (state, reason) = match &status.halted {
        Some(reason) => (State::Fail, format!("the chain has halted on this node: {reason}")),
        None if supported < needed => (State::Fail, format!("{} ({UPDATE})", Outdated { since, needed, supported })),
        None if status.final_height.0 == 0 => (
            State::Wait,
            "no certified block or snapshot received yet; if this lasts several minutes, ask the operators \
             whether the validators are running"
                .to_owned(),
        ),
        None if fails(status, AlertKind::Down) => (
            State::Wait,
            format!(
                "too many validators are down to certify a block after {height}, which is {age} old; `mesh30k \
                 status` lists them"
            ),
        ),
        None if age.0 > BLOCK_AGE_MAX_MS => (
            State::Wait,
            format!(
                "the last block, {height}, is {age} old; unless the node is catching up, ask the operators \
                 whether the validators are running"
            ),
        ),
        None => (State::Ok, format!("block {height}, certified, {age} old")),
    };
    state.of("ledger", reason)
}

fn registration(status: &Status) -> Finding {
    let (state, reason) = match (status.node, &status.registration_failure) {
        (Some(node), _) if status.kind.is_private() => (State::Ok, format!("node {node}")),
        (Some(node), _) => (State::Ok, format!("node {node} with {}", count(status.hosted_agents, "agent"))),
        (None, Some(failure)) => (State::Wait, format!("{failure}; leave the node running, it will retry")),
        (None, None) => (State::Wait, "in progress".to_owned()),
    };
    state.of("registration", reason)
}

fn service(status: &Status) -> Finding {
    match status.not_ready.first() {
        Some(missing) => State::Wait.of("service", missing),
        None if status.hosted_agents == 0 => State::Ok.of("service", "ready"),
        None => State::Ok.of("service", "ready, its agents are placed and active"),
    }
}

fn nat(kind: NatKind) -> Finding {
    let reason = match kind {
        NatKind::None => "none: peers see this machine's own address",
        NatKind::Cone => "cone: all peers see the same external port",
        NatKind::Symmetric => "symmetric: each peer sees a different external port",
    };
    State::Ok.of("nat", reason)
}

pub(crate) fn reachability(reachability: Reachability) -> Finding {
    let (state, reason) = match reachability {
        Reachability::Unknown => (State::Warn, "not measured by any peer yet"),
        Reachability::Direct => (State::Ok, "peers reach this node directly"),
        Reachability::Relayed => (State::Ok, "peers reach this node over its outbound connections and by relay"),
        Reachability::Outbound => (
            State::Warn,
            "peers reach this node only over its outbound connections; to accept other nodes behind NAT, \
             forward its port on the router",
        ),
    };
    state.of("reachability", reason)
}
