//! From facts to findings: a function a check.

use std::io::ErrorKind;

use mesh30k_api::status::{NatKind, ProtocolRow, Reachability, Status};
use mesh30k_api::troubles::{Severity, TroubleKind};
use mesh30k_config::{NetworkFile, NetworkFileError};
use mesh30k_ledger::features::upgrades::Outdated;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_node::probe::{Miss, Probe};
use mesh30k_runtime::disk::DiskState;
use mesh30k_terminal::{count, grouped};

use super::facts::{Disk, Facts, Keys, Port, Process};
use super::{Finding, State};

/// A clock that is so far off is told to be set: half the time that asking for it may take.
const CLOCK_WARN_MS: u64 = 2_000;
/// From so far off a node calls itself not ready, and soon what it signs has expired.
const CLOCK_FAIL_MS: u64 = 10_000;
/// A last block of this age is behind: twelve pauses of an idle chain.
const BLOCK_AGE_MAX_MS: u64 = 60_000;
const UPDATE: &str = "`mesh30k update` fetches it";
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// All findings but that of the network file; causes stand before what follows from them.
pub(crate) fn diagnose(facts: &Facts) -> Vec<Finding> {
    let status = if let Process::Running(status) = &facts.process { Some(&**status) } else { None };
    let ahead_ms = clock_ahead_ms(&facts.bootstrap);
    let mut findings = vec![keys(&facts.keys), disk(&facts.disk, status), ports(&facts.ports)];
    findings.extend(bootstrap(facts, status.is_some_and(|status| status.peers > 0)));
    findings.extend([clock(ahead_ms), process(&facts.process)]);
    if let Some(status) = status {
        let steps = steps(status, ahead_ms.unwrap_or(0));
        // Without peers the other steps have nothing to add.
        findings.extend(steps.into_iter().take(if status.peers == 0 { 1 } else { usize::MAX }));
        findings.extend(status.nat.map(nat));
        findings.push(reachability(status.reachability));
        findings.extend(status.warnings.iter().map(|warning| State::Warn.of("mesh", warning)));
    }
    findings
}

/// What a running node goes through, in order; its clock is `ahead_ms` ahead of the network's.
pub(crate) fn steps(status: &Status, ahead_ms: i64) -> [Finding; 4] {
    [peers(status), ledger(status, ahead_ms), registration(status), service(status)]
}

/// `is_known`: the node has taken this very file before, and does not stop for its age.
pub(crate) fn network(file: &NetworkFile, is_known: bool, now: TimeMs) -> Finding {
    match file.verify(now) {
        Ok(()) => {
            let (signers, operators) = (file.signers().len(), file.genesis().operators.keys.len());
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
        (Err(reason), _) => State::Fail.of("keys", reason),
        (Ok(_), Some(dir)) => {
            State::Fail.of("keys", format!("key files are open to other users; run `chmod -R go= {}`", dir.display()))
        }
        (Ok(account), None) => State::Ok.of("keys", format!("account {account}")),
    }
}

pub(crate) fn disk(disk: &Disk, status: Option<&Status>) -> Finding {
    let (free, needed) = (grouped(disk.free_bytes >> 20), grouped(disk.limits.resume_bytes >> 20));
    let dir = disk.dir.display();
    if disk.free_bytes >= disk.limits.resume_bytes {
        return State::Ok.of("disk", format!("{free} MiB free in {dir}"));
    }
    let has_stopped = status.is_some_and(|status| status.disk.state == DiskState::ReadOnly.as_str());
    let state = if has_stopped || disk.free_bytes < disk.limits.read_only_bytes { State::Fail } else { State::Warn };
    state.of("disk", format!("only {free} MiB are free in {dir}, and a node needs {needed} MiB; make room there"))
}

pub(crate) fn ports(ports: &[Port]) -> Finding {
    let Some((Port { flag, socket, .. }, refusal)) = ports.iter().find_map(|port| Some((port, port.refusal?))) else {
        return State::Ok.of("ports", ports.iter().map(|port| port.socket.to_string()).collect::<Vec<_>>().join(", "));
    };
    let reason = match refusal {
        ErrorKind::AddrInUse => format!("another program listens at {socket}; stop it, or join with another {flag}"),
        other => format!("this machine can't listen at {socket} ({other}); join with another {flag}"),
    };
    State::Fail.of("ports", reason)
}

/// One way in is enough: while there is one, the others only warn.
fn bootstrap(facts: &Facts, has_peers: bool) -> Vec<Finding> {
    let (all, answering) =
        (facts.bootstrap.len(), facts.bootstrap.iter().filter(|one| one.clock_ahead_ms.is_ok()).count());
    let state = if answering > 0 || has_peers { State::Warn } else { State::Fail };
    let mut findings = Vec::new();
    if all == 0 {
        findings.push(state.of("bootstrap", "no bootstrap node is named; fetch a newer network file"));
    } else if answering > 0 {
        findings.push(State::Ok.of("bootstrap", format!("{answering} of {all} answered")));
    }
    for probe in &facts.bootstrap {
        let Err(miss) = probe.clock_ahead_ms else { continue };
        let check = if miss == Miss::Unresolved { "dns" } else { "bootstrap" };
        findings.push(state.of(check, format!("{} {}", probe.place, missed(miss))));
    }
    if let Some(variable) = facts.proxy_variable.filter(|_| state == State::Fail) {
        let reason =
            format!("{variable} is set, and nodes use no proxy; if it is the only way out, ask for direct TCP");
        findings.push(state.of("proxy", reason));
    }
    findings
}

const fn missed(miss: Miss) -> &'static str {
    match miss {
        Miss::Malformed => "is no address with a TCP port; correct network.bootstrap, or fetch a newer network file",
        Miss::Unresolved => "does not resolve; check this machine's DNS, or fetch a newer network file",
        Miss::NoRoute { is_ipv6: true } => {
            "needs IPv6, for which this machine has no route; connect it, or ask the operators for an IPv4 address"
        }
        Miss::NoRoute { is_ipv6: false } => {
            "needs IPv4, for which this machine has no route; connect it, or ask the operators for an IPv6 address"
        }
        Miss::Refused => "refuses connections, so its node is down; try later, or fetch a newer network file",
        Miss::Silent => "does not answer; let TCP to that port out of your firewall, or try later",
        Miss::NoNode => {
            "answers, but not as a node; sign in if this network has a captive portal, else its node hangs: try later"
        }
        Miss::HungUp => "hangs up, being full or of another network; try later, or fetch a newer network file",
        Miss::Foreign => "is a node of another network; fetch a newer network file",
        Miss::OtherKey => "has another key than the network file says; fetch a newer file, or tell the operators",
    }
}

/// The median of what bootstrap nodes say, of two the milder: one that lies has nobody set a right clock.
fn clock_ahead_ms(probes: &[Probe]) -> Option<i64> {
    let mut told: Vec<i64> = probes.iter().filter_map(|probe| probe.clock_ahead_ms.ok()?).collect();
    told.sort_unstable_by_key(|ahead_ms| ahead_ms.unsigned_abs());
    told.get(told.len().checked_sub(1)? / 2).copied()
}

fn clock(ahead_ms: Option<i64>) -> Finding {
    let Some(ahead_ms) = ahead_ms else {
        return State::Warn.of("clock", "not compared: no bootstrap node told the time");
    };
    let (apart, side) = (SpanMs(ahead_ms.unsigned_abs()), if ahead_ms > 0 { "ahead of" } else { "behind" });
    let state = match apart.0 {
        ..CLOCK_WARN_MS => return State::Ok.of("clock", format!("{apart} from the network's")),
        CLOCK_WARN_MS..CLOCK_FAIL_MS => State::Warn,
        CLOCK_FAIL_MS.. => State::Fail,
    };
    state.of("clock", format!("this machine is {apart} {side} the network; set its clock: `timedatectl set-ntp true`"))
}

fn process(process: &Process) -> Finding {
    let (state, reason) = match process {
        Process::Stopped => (State::Fail, "it does not run; start it with `mesh30k join`".to_owned()),
        Process::Starting(doing) => (State::Wait, doing.clone()),
        Process::Mute { pid } => (State::Fail, format!("pid {pid} does not answer at its API; end it and join again")),
        Process::Running(status) if status.version == VERSION => {
            match status.protocol.pending.as_ref().map(|it| it.version) {
                Some(voted) if voted > status.protocol.supported => (
                    State::Warn,
                    format!("{VERSION} lacks protocol version {voted}, which is voted; run `mesh30k update`"),
                ),
                _ => (State::Ok, format!("runs version {VERSION}")),
            }
        }
        Process::Running(status) => {
            (State::Warn, format!("runs version {}, this program is {VERSION}; stop it and join again", status.version))
        }
    };
    state.of("node", reason)
}

fn peers(status: &Status) -> Finding {
    let (state, reason) = match status.peers {
        0 => (State::Wait, "none is connected; the node keeps dialling".to_owned()),
        peers if fails(status, TroubleKind::Unreachable) => (
            State::Wait,
            format!("{peers} connected, but too little comes of them: this machine is cut off, or they stand still"),
        ),
        peers => (State::Ok, format!("{peers} connected")),
    };
    state.of("peers", reason)
}

fn fails(status: &Status, kind: TroubleKind) -> bool {
    status.troubles.iter().any(|trouble| (trouble.kind, trouble.severity) == (kind, Severity::Fail))
}

fn ledger(status: &Status, ahead_ms: i64) -> Finding {
    let age = SpanMs(status.clock.0.saturating_sub_signed(ahead_ms).saturating_sub(status.final_time.0));
    let height = grouped(status.final_height.0);
    let ProtocolRow { version: needed, since, supported, .. } = status.protocol;
    let (state, reason) = match &status.halted {
        Some(reason) => (State::Fail, format!("the chain is halted here: {reason}")),
        None if supported < needed => (State::Fail, format!("{} ({UPDATE})", Outdated { since, needed, supported })),
        None if status.final_height.0 == 0 => (
            State::Wait,
            "no certified block or snapshot is here yet; if this lasts for minutes, ask the operators whether the validators run".to_owned(),
        ),
        None if fails(status, TroubleKind::Down) => (
            State::Wait,
            format!("too many validators are down for a block to follow {height}, which is {age} old; `mesh30k status` names them"),
        ),
        None if age.0 > BLOCK_AGE_MAX_MS => (
            State::Wait,
            format!("the last block, {height}, is {age} old; unless the node is catching up, ask the operators whether the validators run"),
        ),
        None => (State::Ok, format!("block {height}, certified, {age} old")),
    };
    state.of("ledger", reason)
}

fn registration(status: &Status) -> Finding {
    let (state, reason) = match (status.node, &status.registration_failure) {
        (Some(node), _) => (State::Ok, format!("node {node} with {}", count(status.hosted_agents, "agent"))),
        (None, Some(failure)) => (State::Wait, format!("{failure}; leave the node running, it tries again")),
        (None, None) => (State::Wait, "under way".to_owned()),
    };
    state.of("registration", reason)
}

fn service(status: &Status) -> Finding {
    match status.not_ready.first() {
        Some(missing) => State::Wait.of("service", missing),
        None if status.hosted_agents == 0 => State::Ok.of("service", "ready"),
        None => State::Ok.of("service", "ready, its agents are placed and counted in"),
    }
}

fn nat(kind: NatKind) -> Finding {
    let reason = match kind {
        NatKind::None => "none: peers see this machine's own address",
        NatKind::Cone => "cone: the router shows all peers the same port",
        NatKind::Symmetric => "symmetric: the router shows each peer another port",
    };
    State::Ok.of("nat", reason)
}

pub(crate) fn reachability(reachability: Reachability) -> Finding {
    let (state, reason) = match reachability {
        Reachability::Unknown => (State::Warn, "no peer has measured it yet"),
        Reachability::Direct => (State::Ok, "others reach this node directly"),
        Reachability::Relayed => (State::Ok, "others reach it over its own connections and by relay"),
        Reachability::Outbound => (
            State::Warn,
            "others reach it only over its own connections; to let other homes in, forward its port at the router",
        ),
    };
    state.of("reachability", reason)
}
