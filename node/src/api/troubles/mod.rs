//! What is wrong with a node and what to do: one list for `status`, `top`, `why` and the page. Pure.

#[cfg(test)]
mod tests;

use mesh30k_api::events::EventReport;
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::health::{BreakerRow, HealthReport};
use mesh30k_api::report::FigureRow;
use mesh30k_api::status::{DutyRow, DutyState, Reachability, Status};
use mesh30k_api::troubles::Severity::{Fail, Frozen, Wait, Warn};
use mesh30k_api::troubles::{Trouble, TroubleKind as Kind};
use mesh30k_core::conflict::ConflictCounts;
use mesh30k_core::figures::{Counts, KeyFigure, Share};
use mesh30k_core::health::Mode;
use mesh30k_ledger::features::governance::Office;
use mesh30k_ledger::types::{AccountId, NodeId, Scope, SpanMs, TimeMs, Uftns};
use mesh30k_runtime::disk::DiskState;

/// Troubles of one kind that are told one by one; the rest is counted.
const OF_A_KIND_MAX: usize = 8;
/// Mesh time that may be further off is named. The bound is half a round trip, so distance alone makes tens of milliseconds.
const CLOCK_BOUND_US: u64 = 100_000;
/// A machine's clock that is further from mesh time is named: transactions expire by it.
const CLOCK_OFFSET_US: u64 = 2_000_000;
/// Less pays only a few more fees: a tenth of a starter grant.
const LOW_FUNDS: Uftns = Uftns(1_000);
/// What ends sooner is named: time enough for a vote.
const NOTICE_MS: u64 = 14 * 24 * 3_600_000;
/// An event that missed its target is named for so long, unless a better one follows.
const EVENT_NOTICE_MS: u64 = 600_000;
/// Three pauses of an idle chain.
const SILENCE_MS: u64 = 15_000;
const DOCTOR: &str = "mesh30k doctor";

/// What a part of the node says is wrong, in a sentence.
pub(super) type Complaint = (Kind, String);

/// What troubles are made of, beside the [`Status`].
#[derive(Default)]
pub(super) struct Symptoms {
    pub(super) not_ready: Vec<Complaint>,
    pub(super) warnings: Vec<Complaint>,
    /// Mesh time minus the machine's.
    pub(super) clock_offset_us: i64,
    pub(super) clock_bound_us: Option<u64>,
    pub(super) account: Option<OwnAccount>,
    pub(super) network_ends: Option<TimeMs>,
    pub(super) outage: Outage,
    /// The last one started here that was held until T, and is counted.
    pub(super) last_event: Option<EventReport>,
}

/// Who is down, by the word of witnesses or by missing heartbeats.
#[derive(Default)]
pub(super) struct Outage {
    pub(super) nodes: Vec<NodeId>,
    /// Theirs, of all in the mesh.
    pub(super) agents: Share,
    /// Too few validators are left.
    pub(super) stops_the_ledger: bool,
    /// This node is missed, too. It is not among `nodes`: it runs, and the advice is another.
    pub(super) is_unheard: bool,
}

/// The node's account.
pub(super) struct OwnAccount {
    pub(super) id: AccountId,
    /// What fees can be paid of.
    pub(super) funds: Uftns,
    pub(super) locked_until: Option<TimeMs>,
    /// With the ends of their terms.
    pub(super) offices: Vec<(Office, TimeMs)>,
}

/// The worst first, and causes before what follows from them; none when all is well.
pub(super) fn troubles(status: &Status, symptoms: &Symptoms) -> Vec<Trouble> {
    let now = TimeMs(status.clock.0.saturating_add_signed(symptoms.clock_offset_us / 1_000));
    let mut all: Vec<Trouble> = connection(status, now).into_iter().collect();
    all.extend(symptoms.not_ready.iter().map(|complaint| complained(complaint, true)));
    all.extend(status.registration_failure.as_deref().map(|failure| {
        Trouble::new(Kind::NotReady, Wait, &format!("{failure}; leave the node running, it tries again"))
    }));
    // Who is down is told once, not sector by sector.
    all.extend(symptoms.outage.is_unheard.then(unheard));
    all.extend(outage(&symptoms.outage));
    all.extend(symptoms.warnings.iter().filter(|(kind, _)| *kind != Kind::Down).map(|told| complained(told, false)));
    all.extend(symptoms.last_event.as_ref().and_then(|event| arrival(event, now)));
    all.extend(status.freezes.iter().map(|freeze| frozen(freeze, now)));
    all.extend(health(&status.health));
    all.extend(conflicts(&status.conflicts));
    all.extend(disk(status));
    all.extend(clock(symptoms));
    all.extend(status.duties.iter().filter_map(duty));
    all.extend(symptoms.account.iter().flat_map(|own| account(own, status, now)));
    all.extend(symptoms.network_ends.and_then(|ends| network(ends, now)));
    all.sort_by_key(|trouble| (trouble.severity, trouble.kind));
    all.chunk_by(|a, b| (a.severity, a.kind) == (b.severity, b.kind)).flat_map(bounded).collect()
}

fn bounded(alike: &[Trouble]) -> impl Iterator<Item = Trouble> {
    let more = |next: &Trouble| {
        Trouble::new(next.kind, next.severity, &format!("and {} more like these", alike.len() - OF_A_KIND_MAX))
    };
    alike.iter().take(OF_A_KIND_MAX).cloned().chain(alike.get(OF_A_KIND_MAX).map(more))
}

fn complained((kind, told): &Complaint, keeps_from_serving: bool) -> Trouble {
    let severity = match kind {
        _ if !keeps_from_serving => Warn,
        Kind::NotReady => Wait,
        _ => Fail,
    };
    let trouble = Trouble::new(*kind, severity, told);
    match kind {
        Kind::Upgrade => trouble.with_command("mesh30k update"),
        Kind::Mesh => trouble.with_command("mesh30k mesh tree"),
        _ => trouble,
    }
}

fn connection(status: &Status, now: TimeMs) -> Option<Trouble> {
    // A validator that leads without a peer is a network of one.
    if status.peers == 0 && (status.node.is_none() || status.leader != status.node) {
        let severity = if status.not_ready.is_empty() { Fail } else { Wait };
        let told = "no peer is connected; the node keeps dialling. If this lasts, have its way out checked";
        return Some(Trouble::new(Kind::Unreachable, severity, told).with_command(DOCTOR));
    }
    // Connections outlive their silence by minutes.
    let HealthReport { mode, active, counted, .. } = &status.health;
    if mode.is_some() && *counted > 0 && *active == 0 && now.since_ms(status.final_time) > SILENCE_MS {
        let told = "nothing reaches this node, neither blocks nor word of any agent: it is cut off, or most others stand \
                    still; have its way out checked first";
        return Some(Trouble::new(Kind::Unreachable, Fail, told).with_command(DOCTOR));
    }
    let told =
        "others reach this node only over its own connections; to let other homes in, forward its port at the router";
    (status.reachability == Reachability::Outbound).then(|| Trouble::new(Kind::Unreachable, Warn, told))
}

fn unheard() -> Trouble {
    let told = "this node's heartbeats have not been recorded lately: it is cut off, or its sector is down. So its agents count as \
                offline, and more nodes may be down than it knows";
    Trouble::new(Kind::Down, Warn, told).with_command(DOCTOR)
}

fn outage(Outage { nodes, agents, stops_the_ledger, .. }: &Outage) -> Option<Trouble> {
    let mut named: Vec<String> = nodes.iter().take(OF_A_KIND_MAX).map(NodeId::to_string).collect();
    named.extend((nodes.len() > named.len()).then(|| format!("{} more", nodes.len() - OF_A_KIND_MAX)));
    let (who, them) = match named.split_last()? {
        (only, []) => (format!("node {only} is"), "it"),
        (last, others) => (format!("nodes {} and {last} are", others.join(", ")), "them"),
    };
    let ledger = if *stops_the_ledger { ". Too few validators are left, so no block becomes final" } else { "" };
    let told = format!(
        "{who} down, and with {them} {} of {} agents{ledger}; whoever runs {them} should start {them} again, or try this there",
        agents.part, agents.whole
    );
    Some(Trouble::new(Kind::Down, if *stops_the_ledger { Fail } else { Warn }, &told).with_command(DOCTOR))
}

fn arrival(event: &EventReport, now: TimeMs) -> Option<Trouble> {
    let arrival = Share::new(event.estimated_within_10ms, event.enrolled);
    let row = FigureRow::new(KeyFigure::Arrival, &Counts { arrival, ..Counts::default() });
    let target = TimeMs(u64::try_from(event.at_us / 1_000).ok()?);
    (row.met == Some(false) && now.since_ms(target) < EVENT_NOTICE_MS).then(|| {
        let told = format!(
            "in the last held event only {} of {} agents acted in time (target {})",
            arrival.part,
            arrival.whole,
            row.target_text()
        );
        Trouble::new(Kind::Arrival, Warn, &told).with_command(format!("mesh30k why late {}", event.event))
    })
}

fn frozen(FreezeRow { scope, reason, until, recorded }: &FreezeRow, now: TimeMs) -> Trouble {
    let (name, left) = (scope_name(*scope), SpanMs(until.since_ms(now)));
    let unrecorded = if *recorded { "" } else { ". The ledger has not recorded it yet" };
    let told = format!(
        "{name} is frozen: “{reason}”. It ends by itself in {left}, at {until}{unrecorded}; operators can end it sooner"
    );
    let trouble = Trouble { scope: Some(*scope), ..Trouble::new(Kind::Frozen, Frozen, &told) };
    trouble.with_command(format!("mesh30k thaw --scope {scope} --reason WHY"))
}

fn scope_name(scope: Scope) -> String {
    if scope == Scope::Global { "everything".to_owned() } else { scope.to_string().replace(':', " ") }
}

fn health(report: &HealthReport) -> Vec<Trouble> {
    let mode = report.mode.filter(|mode| *mode != Mode::Full).map(|mode| {
        let severity = if matches!(mode, Mode::DegradedSevere | Mode::Emergency) { Fail } else { Warn };
        let restriction = mode.restriction();
        let told = format!("for lack of agents the mesh is in mode {mode}: {restriction}; that ends by itself some time after they are back");
        Trouble::new(Kind::Mode, severity, &told)
    });
    mode.into_iter().chain(report.breakers.iter().map(breaker)).collect()
}

fn breaker(BreakerRow { scope, reason, is_by_hand, .. }: &BreakerRow) -> Trouble {
    let (advice, command) = if *is_by_hand {
        ("an operator opened it, and can close it", format!("mesh30k breaker close {scope} --reason WHY"))
    } else {
        ("it closes by itself when probes are answered", "mesh30k breaker list".to_owned())
    };
    let told = format!("{} is cut off by its breaker: “{reason}”; {advice}", scope_name(*scope));
    Trouble { scope: Some(*scope), ..Trouble::new(Kind::Breaker, Warn, &told) }.with_command(command)
}

fn conflicts(ConflictCounts { open, urgent, quarantined, .. }: &ConflictCounts) -> Option<Trouble> {
    (*open > 0 || *quarantined > 0).then(|| {
        let counts = [
            ("Conflicts that wait for an operator", open),
            ("Of them urgent", urgent),
            ("Agents in quarantine", quarantined),
        ];
        let told: Vec<_> = counts.iter().filter(|(_, n)| **n > 0).map(|(what, n)| format!("{what}: {n}")).collect();
        let told = told.join(". ");
        Trouble::new(Kind::Conflict, if *urgent > 0 { Fail } else { Warn }, &told).with_command("mesh30k conflict list")
    })
}

fn disk(status: &Status) -> Option<Trouble> {
    (status.disk.state == DiskState::Low.as_str()).then(|| {
        let free = status.disk.free_bytes >> 20;
        let told = format!("the disk has {free} MiB left, and the node will soon stop writing; make room on it");
        Trouble::new(Kind::Disk, Warn, &told)
    })
}

fn clock(symptoms: &Symptoms) -> Option<Trouble> {
    let (apart_us, bound_us) = (symptoms.clock_offset_us.unsigned_abs(), symptoms.clock_bound_us?);
    if apart_us > CLOCK_OFFSET_US.saturating_add(bound_us) {
        let side = if symptoms.clock_offset_us < 0 { "ahead of" } else { "behind" };
        let told = format!("this machine's clock is {} {side} the mesh's; set it", SpanMs(apart_us / 1_000));
        return Some(Trouble::new(Kind::Clock, Warn, &told).with_command("timedatectl set-ntp true"));
    }
    (bound_us > CLOCK_BOUND_US).then(|| {
        let told = format!(
            "this node knows mesh time only to within {}; a quicker link to the validators, or less load here, narrows that",
            SpanMs(bound_us / 1_000)
        );
        Trouble::new(Kind::Clock, Warn, &told)
    })
}

fn duty(row: &DutyRow) -> Option<Trouble> {
    (row.state == DutyState::GivenUp).then(|| {
        let (duty, subject) = (row.duty.as_str(), &row.subject);
        let told = format!("the ledger did not take this node's {duty} of {subject}; its log has the refusals");
        Trouble::new(Kind::Duty, Warn, &told)
    })
}

fn account(own: &OwnAccount, status: &Status, now: TimeMs) -> Vec<Trouble> {
    let OwnAccount { id, funds, .. } = own;
    let mut found = Vec::new();
    let unpaid = status.duties.iter().find(|row| row.state == DutyState::Unpaid);
    if unpaid.is_some() || *funds < LOW_FUNDS {
        let (severity, lack) = match unpaid {
            Some(row) => (Fail, format!("can't pay the fee for its {} of {}", row.duty.as_str(), row.subject)),
            None => (Warn, format!("has only {funds} for fees")),
        };
        let told = format!("this node {lack}; send its account some money, unless it earns soon");
        found.push(
            Trouble::new(Kind::Unpaid, severity, &told).with_command(format!("mesh30k ledger send 1 {id} --from KEY")),
        );
    }
    if let Some(until) = own.locked_until.filter(|until| *until > now) {
        let told = format!("for a proven offence the ledger pays this node nothing until {until}");
        found.push(Trouble::new(Kind::Unpaid, Fail, &told).with_command("mesh30k ledger evidence"));
    }
    for (office, until) in own.offices.iter().filter(|(_, until)| (1..NOTICE_MS).contains(&until.since_ms(now))) {
        let told = format!("this node's term as {office} ends in {}; a vote renews it", SpanMs(until.since_ms(now)));
        found.push(
            Trouble::new(Kind::Expiring, Warn, &told)
                .with_command(format!("mesh30k gov appoint {office} {id} --key KEY")),
        );
    }
    found
}

fn network(ends: TimeMs, now: TimeMs) -> Option<Trouble> {
    let (severity, when) = match ends.since_ms(now) {
        0 => (Fail, format!("ended at {ends}")),
        left_ms @ 1..NOTICE_MS => (Warn, format!("ends in {}", SpanMs(left_ms))),
        NOTICE_MS.. => return None,
    };
    let told = format!("by its file this network {when}; join with a newer file, or with that of its successor");
    Some(Trouble::new(Kind::Expiring, severity, &told))
}
