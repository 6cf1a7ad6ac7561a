//! Alert rules. They turn a node's status into a list of alerts. The `status`, `status --watch` and
//! `doctor` commands and the dashboard all show this list. Sans-IO.

#[cfg(test)]
mod tests;

use mesh30k_api::diagnosis::Severity::{Fail, Frozen, Wait, Warn};
use mesh30k_api::diagnosis::{Finding, FindingKind as Kind};
use mesh30k_api::events::EventReport;
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::health::{BreakerRow, HealthReport};
use mesh30k_api::report::SliRow;
use mesh30k_api::status::{DutyRow, DutyState, OffenderRow, Reachability, Status};
use mesh30k_consensus::raft::OffenceKind;
use mesh30k_ledger::features::freeze::Freezer;
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::{
    AccountId, MemberName, NetworkKind, NodeId, Scope, SpanMs, TimeMs, Uftns,
};
use mesh30k_membership_core::conflict::ConflictCounts;
use mesh30k_membership_core::sli::{Counts, Share, Sli};
use mesh30k_runtime::disk::DiskState;

/// Maximum number of alerts listed per kind and severity. The rest are summarised as a count.
const ALERTS_PER_KIND_MAX: usize = 8;
/// Alert threshold for the system clock's offset from mesh time. Transaction expiry depends on the
/// system clock.
const CLOCK_OFFSET_US: u64 = 2_000_000;
/// Alert threshold for low funds. This is a tenth of a starter grant, enough for only a few more
/// transaction fees.
const LOW_FUNDS: Uftns = Uftns(1_000);
/// An expiry alert is raised this long before the expiry. This leaves enough time for a governance
/// vote.
const NOTICE_MS: u64 = 14 * 24 * 3_600_000;
/// How long an alert is shown after an event misses its SLO target. A later event that meets the
/// target clears the alert.
const EVENT_NOTICE_MS: u64 = 600_000;
/// If no new block arrives for this long, the node suspects a network partition. Even an idle chain
/// produces three blocks in this time.
const SILENCE_MS: u64 = 15_000;
const DOCTOR: &str = "mesh30k doctor";

/// A problem reported by one of the node's components: its kind and message.
pub(super) type ReportedProblem = (Kind, String);

/// Inputs to the alert rules, in addition to the [`Status`].
#[derive(Default)]
pub(super) struct AlertInputs {
    pub(super) not_ready: Vec<ReportedProblem>,
    /// The time since the last final block, if even an idle chain would have made several since.
    pub(super) silence_ms: Option<u64>,
    /// The warning of a slow or hanging disk.
    pub(super) slow_disk: Option<String>,
    pub(super) warnings: Vec<ReportedProblem>,
    /// Mesh time minus the node clock.
    pub(super) clock_offset_us: i64,
    /// The system clock minus the node clock.
    pub(super) system_ahead_us: i64,
    pub(super) clock_bound_us: Option<u64>,
    pub(super) account: Option<OwnAccount>,
    pub(super) network_ends: Option<TimeMs>,
    /// The expiry time of the network file that this node serves.
    pub(super) file_expires: Option<TimeMs>,
    pub(super) outage: Outage,
    /// The latest action that this node started and that has ended.
    pub(super) last_event: Option<EventReport>,
    /// The warning of a node that is draining.
    pub(super) drain: Option<Finding>,
}

/// The nodes that are considered down, because other nodes reported them or their heartbeats
/// stopped. With open membership, only validators count.
#[derive(Default)]
pub(super) struct Outage {
    pub(super) nodes: Vec<NodeId>,
    /// Their names, in a private mesh.
    pub(super) names: Vec<MemberName>,
    /// The agents on these nodes, as a share of all agents in the mesh.
    pub(super) agents: Share,
    /// True if the remaining validators are fewer than a quorum.
    pub(super) blocks_finality: bool,
    /// True if this node is itself reported as down. It is not listed in `nodes`, because it is
    /// evidently running and gets a separate alert.
    pub(super) is_self_reported_down: bool,
}

/// The node's account.
pub(super) struct OwnAccount {
    pub(super) id: AccountId,
    /// Funds available for fees: balance plus starter grant.
    pub(super) funds: Uftns,
    /// Whether transactions cost a fee. In a private mesh they are free by default.
    pub(super) pays_fees: bool,
    pub(super) locked_until: Option<TimeMs>,
    /// The account's elected roles, each with the time at which the appointment ends.
    pub(super) roles: Vec<(ElectedRole, TimeMs)>,
}

/// Returns all alerts, most severe first. Within a severity, root causes come before their
/// symptoms.
pub(super) fn alerts(status: &Status, alert_inputs: &AlertInputs) -> Vec<Finding> {
    let now = TimeMs(
        status
            .clock
            .0
            .saturating_add_signed(alert_inputs.clock_offset_us / 1_000),
    );

    let mut all: Vec<Finding> = connection(status, now).into_iter().collect();
    all.extend(
        alert_inputs
            .not_ready
            .iter()
            .map(|problem| reported_alert(problem, true)),
    );
    all.extend(status.registration_failure.as_deref().map(|failure| {
        Wait.of(Kind::NotReady, failure)
            .with_remedy("leave the node running, it retries automatically")
    }));
    all.extend(
        status
            .offenders
            .iter()
            .map(|row| offender(row, status.kind)),
    );

    // Report an outage once, not once per sector.
    if alert_inputs.outage.is_self_reported_down {
        all.push(self_reported_down());
    }
    all.extend(outage(&alert_inputs.outage));
    all.extend(
        alert_inputs
            .warnings
            .iter()
            .filter(|(kind, _)| *kind != Kind::Down)
            .map(|message| reported_alert(message, false)),
    );

    all.extend(
        alert_inputs
            .last_event
            .as_ref()
            .and_then(|event| arrival(event, now)),
    );
    all.extend(status.freezes.iter().map(|freeze| frozen(freeze, now)));

    // In an open network, list only manual breakers. Automatic ones open whenever volunteers leave
    // together, and the operator cannot fix that.
    let breakers = status
        .health
        .breakers
        .iter()
        .filter(|row| row.is_manual || status.kind.is_membership_closed());
    all.extend(breakers.map(breaker));

    all.extend(conflicts(&status.conflicts));
    all.extend(disk(status));
    all.extend(alert_inputs.drain.clone());
    all.extend(clock(alert_inputs));
    all.extend(status.duties.iter().filter_map(duty));
    all.extend(
        alert_inputs
            .account
            .iter()
            .flat_map(|own| account(own, status, now)),
    );

    all.extend(
        alert_inputs
            .network_ends
            .and_then(|ends| network(ends, now)),
    );
    all.extend(
        alert_inputs
            .file_expires
            .and_then(|expires| network_file(expires, now)),
    );

    let is_stall_explained = all
        .iter()
        .any(|alert| matches!(alert.kind, Kind::Behind | Kind::Paused));
    if let Some(silence_ms) = alert_inputs.silence_ms
        && !is_stall_explained
    {
        all.push(stall(status, silence_ms));
    }

    if let Some(message) = &alert_inputs.slow_disk {
        all.push(slow_disk(message, &all));
    }

    all.sort_by_key(|alert| (alert.severity, alert.kind));
    all.chunk_by(|a, b| (a.severity, a.kind) == (b.severity, b.kind))
        .flat_map(limit_group)
        .map(punctuated)
        .collect()
}

/// Reports missing blocks long before they make the node unready.
fn stall(status: &Status, silence_ms: u64) -> Finding {
    // A new node may be downloading a snapshot.
    let severity = if status.final_height.0 == 0 {
        Wait
    } else {
        Fail
    };
    let cause = format!("this node has seen no new block for {}", SpanMs(silence_ms));
    severity
        .of(Kind::Behind, cause)
        .with_remedy("check that the validators run, and that this node can reach them")
        .with_command("mesh30k gov info validators")
}

/// Returns the alert for a slow disk. A slow disk also causes alerts about lost peers and missing
/// blocks. This alert takes the highest severity among those, so that it is listed before them.
fn slow_disk(message: &str, others: &[Finding]) -> Finding {
    let symptoms = [Kind::Down, Kind::Paused, Kind::Unreachable, Kind::Behind];
    let severity = others
        .iter()
        .filter(|alert| symptoms.contains(&alert.kind))
        .map(|alert| alert.severity)
        .min();
    severity.unwrap_or(Warn).of_error(Kind::Disk, message)
}

/// Gives the cause and the remedy a capital letter and a full stop.
fn punctuated(alert: Finding) -> Finding {
    let sentence = |text: &str| {
        let mut letters = text.trim_end_matches('.').chars();
        letters
            .next()
            .map(|first| format!("{}{}.", first.to_uppercase(), letters.as_str()))
            .unwrap_or_default()
    };
    Finding {
        cause: sentence(&alert.cause),
        remedy: alert.remedy.as_deref().map(sentence),
        ..alert
    }
}

/// Returns the first [`ALERTS_PER_KIND_MAX`] alerts of a group, plus one that counts the rest.
fn limit_group(group: &[Finding]) -> impl Iterator<Item = Finding> {
    let more = |next: &Finding| {
        next.severity.of(
            next.kind,
            format!(
                "and {} more similar alerts",
                group.len() - ALERTS_PER_KIND_MAX
            ),
        )
    };
    group
        .iter()
        .take(ALERTS_PER_KIND_MAX)
        .cloned()
        .chain(group.get(ALERTS_PER_KIND_MAX).map(more))
}

fn reported_alert((kind, message): &ReportedProblem, blocks_readiness: bool) -> Finding {
    let severity = match kind {
        _ if !blocks_readiness => Warn,
        Kind::NotReady => Wait,
        _ => Fail,
    };
    let alert = severity.of_error(*kind, message);
    match kind {
        Kind::Upgrade => alert.with_command("mesh30k node update"),
        Kind::Mesh => alert.with_command("mesh30k mesh tree"),
        _ => alert,
    }
}

fn connection(status: &Status, now: TimeMs) -> Option<Finding> {
    // If a node without peers is the leader, this is a single-node network. No alert is needed.
    if status.peers == 0 && (status.node.is_none() || status.leader != status.node) {
        let severity = if status.not_ready.is_empty() {
            Fail
        } else {
            Wait
        };
        let cause = "no peer is connected";
        let remedy = "the node keeps retrying. If this persists, check its outbound connectivity";
        return Some(
            severity
                .of(Kind::Unreachable, cause)
                .with_remedy(remedy)
                .with_command(DOCTOR),
        );
    }

    // A dead connection can appear open for minutes, so also check whether blocks and heartbeats
    // still arrive.
    let HealthReport {
        mode,
        active,
        counted,
        ..
    } = &status.health;
    if mode.is_some()
        && *counted > 0
        && *active == 0
        && now.since_ms(status.final_time) > SILENCE_MS
    {
        let cause = "this node receives neither blocks nor agent heartbeats: it is partitioned, or \
            most other nodes are down";
        let remedy = "check its network connectivity first";
        return Some(
            Fail.of(Kind::Unreachable, cause)
                .with_remedy(remedy)
                .with_command(DOCTOR),
        );
    }

    if status.reachability != Reachability::Outbound {
        return None;
    }
    let cause = "this node is reachable only over its outbound connections";
    let remedy = "forward its port on the router so that other nodes behind NAT can connect";
    Some(Warn.of(Kind::Unreachable, cause).with_remedy(remedy))
}

fn offender(row: &OffenderRow, kind: NetworkKind) -> Finding {
    let OffenderRow {
        node,
        sector,
        description,
        evidence,
        ..
    } = row;
    let who = match sector {
        Some(sector) => format!("voter {node} of sector {sector}"),
        None => format!("validator {node}"),
    };

    let suspension = row
        .suspended_until
        .map(|until| format!("It may not lead until {until}."));
    // From outside, a deliberate delay looks the same as a slow machine.
    let is_delay = [OffenceKind::Stalled, OffenceKind::Censored]
        .iter()
        .any(|delay| row.kind == delay.name());
    let (remedy, command) = if is_delay {
        (
            "run `mesh30k doctor` on that node to check its links, its disk and its clock",
            None,
        )
    } else if sector.is_some() || kind.is_membership_closed() {
        (
            "check the load, the clock and the software on that node",
            None,
        )
    } else {
        (
            "unless its operator finds and fixes a fault, vote it out",
            Some(format!("mesh30k gov propose remove-validator {node}")),
        )
    };

    let cause = format!("{who} {description} ({evidence})");
    Finding {
        command,
        ..Warn
            .of(Kind::Validator, cause)
            .with_remedy(remedy)
            .with_facts(suspension)
    }
}

fn self_reported_down() -> Finding {
    let cause = "this node's recent heartbeats were not recorded: it is partitioned, or its sector \
        is down. As a result, its agents count as offline, and its list of failed nodes may be \
        incomplete";
    Warn.of(Kind::Down, cause).with_command(DOCTOR)
}

fn outage(
    Outage {
        nodes,
        names,
        agents,
        blocks_finality,
        ..
    }: &Outage,
) -> Option<Finding> {
    if !names.is_empty() {
        let names: Vec<&str> = names.iter().map(MemberName::as_str).collect();
        let cause = format!("members offline: {}", names.join(", "));
        let remedy = "they rejoin automatically when they return";
        return Some(
            Warn.of(Kind::Down, cause)
                .with_remedy(remedy)
                .with_command("mesh30k mesh member list"),
        );
    }

    let mut named: Vec<String> = nodes
        .iter()
        .take(ALERTS_PER_KIND_MAX)
        .map(NodeId::to_string)
        .collect();
    if nodes.len() > named.len() {
        named.push(format!("{} more", nodes.len() - ALERTS_PER_KIND_MAX));
    }
    let (who, them) = match named.split_last()? {
        (only, []) => (format!("node {only} is"), "it"),
        (last, others) => (
            format!("nodes {} and {last} are", others.join(", ")),
            "them",
        ),
    };

    let severity = if *blocks_finality { Fail } else { Warn };
    let ledger = blocks_finality.then_some("Too few validators are left to finalise blocks.");
    let cause = format!(
        "{who} down, affecting {} of {} agents",
        agents.part, agents.whole
    );
    let remedy = format!("restart {them}, or run this command there");
    Some(
        severity
            .of(Kind::Down, cause)
            .with_remedy(remedy)
            .with_facts(ledger)
            .with_command(DOCTOR),
    )
}

fn arrival(event: &EventReport, now: TimeMs) -> Option<Finding> {
    let arrival = Share::new(event.on_time, event.selected);
    let row = SliRow::new(
        Sli::Arrival,
        &Counts {
            arrival,
            ..Counts::default()
        },
    );
    let target = TimeMs(u64::try_from(event.at_us / 1_000).ok()?);

    let problem = match event.verdict() {
        Err(failure) if event.failed > 0 || event.prepared_at_cancel.is_some() => {
            failure.to_string()
        }
        _ if row.met == Some(false) => {
            format!(
                "too few agents acted in time ({} of {}; target {})",
                arrival.part,
                arrival.whole,
                row.target_text()
            )
        }
        _ => return None,
    };
    if now.since_ms(target) >= EVENT_NOTICE_MS {
        return None;
    }

    let alert = Warn.of(Kind::Arrival, format!("last event: {problem}"));
    Some(alert.with_command(format!("mesh30k doctor late {}", event.event)))
}

fn frozen(row: &FreezeRow, now: TimeMs) -> Finding {
    let FreezeRow {
        scope,
        by,
        reason,
        until,
        recorded,
        unrecordable,
    } = row;
    let name = scope_name(*scope);
    let left = SpanMs(until.since_ms(now));
    let unrecorded = if *unrecordable {
        Some(format!(
            "The ledger can no longer record it, so only the nodes that received it apply it. To \
             record it, the operators must repeat `mesh30k freeze --scope {scope} --reason WHY`."
        ))
    } else if *recorded {
        None
    } else {
        Some("The ledger has not recorded it yet.".to_owned())
    };
    let remedy = match by {
        Freezer::Operators => "operators can thaw it sooner",
        Freezer::Guardians(_) => "it lapses when voting ends, unless the proposal passes",
        Freezer::Vote(_) => "a vote can thaw it sooner",
    };

    Finding {
        scope: Some(*scope),
        ..Frozen.of(
            Kind::Frozen,
            format!("{name} is frozen: “{reason}”, by {by}"),
        )
    }
    .with_facts([format!("The freeze expires in {left}, at {until}.")])
    .with_facts(unrecorded)
    .with_remedy(remedy)
    .with_command(row.thaw_command())
}

fn scope_name(scope: Scope) -> String {
    if scope == Scope::Global {
        "everything".to_owned()
    } else {
        scope.to_string().replace(':', " ")
    }
}

fn breaker(
    BreakerRow {
        scope,
        reason,
        is_manual,
        ..
    }: &BreakerRow,
) -> Finding {
    let (remedy, command) = if *is_manual {
        (
            "an operator opened the breaker and can close it",
            format!("mesh30k mesh breaker close {scope} --reason WHY"),
        )
    } else {
        (
            "the breaker closes automatically when probes succeed",
            "mesh30k mesh breaker list".to_owned(),
        )
    };

    let cause = format!(
        "{} is isolated by its circuit breaker: “{reason}”",
        scope_name(*scope)
    );
    Finding {
        scope: Some(*scope),
        ..Warn.of(Kind::Breaker, cause).with_remedy(remedy)
    }
    .with_command(command)
}

fn conflicts(
    ConflictCounts {
        open,
        urgent,
        quarantined,
        ..
    }: &ConflictCounts,
) -> Option<Finding> {
    if *open == 0 && *quarantined == 0 {
        return None;
    }
    let counts = [
        ("Conflicts waiting for an operator", open),
        ("Urgent conflicts", urgent),
        ("Agents in quarantine", quarantined),
    ];
    let counts: Vec<_> = counts
        .iter()
        .filter(|(_, n)| **n > 0)
        .map(|(what, n)| format!("{what}: {n}"))
        .collect();
    let severity = if *urgent > 0 { Fail } else { Warn };
    Some(
        severity
            .of(Kind::Conflict, counts.join(". "))
            .with_command("mesh30k mesh conflict list"),
    )
}

fn disk(status: &Status) -> Option<Finding> {
    if status.disk.state != DiskState::Low.as_str() {
        return None;
    }
    let free = status.disk.free_bytes >> 20;
    let cause = format!("the disk has {free} MiB left, and the node will soon become read-only");
    let remedy = "free up disk space";
    Some(Warn.of(Kind::Disk, cause).with_remedy(remedy))
}

/// Reports a system clock that is certainly wrong. A large error bound of mesh time raises no
/// alert. The bound is half a round trip, so it only shows the distance to the validators.
fn clock(alert_inputs: &AlertInputs) -> Option<Finding> {
    let ahead_us = alert_inputs
        .system_ahead_us
        .saturating_sub(alert_inputs.clock_offset_us);
    let apart_us = ahead_us.unsigned_abs();
    let bound_us = alert_inputs.clock_bound_us?;
    if apart_us <= CLOCK_OFFSET_US.saturating_add(bound_us) {
        return None;
    }

    let side = if ahead_us > 0 { "ahead of" } else { "behind" };
    let cause = format!(
        "this machine's clock is {} {side} mesh time",
        SpanMs(apart_us / 1_000)
    );
    Some(
        Warn.of(Kind::Clock, cause)
            .with_remedy("synchronise the clock")
            .with_command("timedatectl set-ntp true"),
    )
}

fn duty(row: &DutyRow) -> Option<Finding> {
    if row.state != DutyState::Abandoned {
        return None;
    }
    let duty = row.duty.as_str();
    let subject = &row.subject;
    let cause = format!("this node gave up submitting its {duty} transaction for {subject}");
    let remedy = "see the node's log for the errors";
    Some(Warn.of(Kind::Duty, cause).with_remedy(remedy))
}

fn account(own: &OwnAccount, status: &Status, now: TimeMs) -> Vec<Finding> {
    let OwnAccount {
        id,
        funds,
        pays_fees,
        ..
    } = own;
    let mut alerts = Vec::new();
    let unpaid = status
        .duties
        .iter()
        .find(|row| row.state == DutyState::Unpaid);
    if unpaid.is_some() || (*pays_fees && *funds < LOW_FUNDS) {
        let (severity, lack) = match unpaid {
            Some(row) => (
                Fail,
                format!(
                    "cannot pay the fee for its {} transaction for {}",
                    row.duty.as_str(),
                    row.subject
                ),
            ),
            None => (Warn, format!("has only {funds} for fees")),
        };
        let cause = format!("this node {lack}");
        alerts.push(
            severity
                .of(Kind::Unpaid, cause)
                .with_remedy(HOW_TO_GET_FUNDS)
                .with_command(format!("mesh30k wallet send 1 {id} --key KEY")),
        );
    }

    if let Some(until) = own.locked_until.filter(|until| *until > now) {
        let cause =
            format!("this node gets no tasks or fees until {until} because of a proven offence");
        alerts.push(
            Fail.of(Kind::Unpaid, cause)
                .with_command("mesh30k wallet stake evidence"),
        );
    }

    for (role, until) in own
        .roles
        .iter()
        .filter(|(_, until)| (1..NOTICE_MS).contains(&until.since_ms(now)))
    {
        let cause = format!(
            "this node's term as {role} ends in {}",
            SpanMs(until.since_ms(now))
        );
        let remedy = "an election opens automatically, unless the term limit is reached";
        alerts.push(
            Warn.of(Kind::Expiring, cause)
                .with_remedy(remedy)
                .with_command("mesh30k gov list --unsettled"),
        );
    }
    alerts
}

fn network(ends: TimeMs, now: TimeMs) -> Option<Finding> {
    let (severity, when) = match ends.since_ms(now) {
        0 => (Fail, format!("ended at {ends}")),
        left_ms @ 1..NOTICE_MS => (Warn, format!("ends in {}", SpanMs(left_ms))),
        NOTICE_MS.. => return None,
    };
    let cause = format!("according to its network file, this network {when}");
    let remedy = "join with a newer network file, or with that of the successor network";
    Some(severity.of(Kind::Expiring, cause).with_remedy(remedy))
}

fn network_file(expires: TimeMs, now: TimeMs) -> Option<Finding> {
    let cause = match expires.since_ms(now) {
        0 => format!(
            "the network file that this node serves expired at {expires}, so no new node can join"
        ),
        left_ms @ 1..NOTICE_MS => format!(
            "the network file that this node serves expires in {}",
            SpanMs(left_ms)
        ),
        NOTICE_MS.. => return None,
    };

    let remedy = "if the founder is still the only operator, start the founder's node. Otherwise \
        the operators download the file, renew and sign it, and copy it over network.json in this \
        node's data directory";
    Some(
        Warn.of(Kind::Expiring, cause)
            .with_remedy(remedy)
            .with_command("mesh30k network renew network.json"),
    )
}
