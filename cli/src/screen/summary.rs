//! How things stand, a sentence or two a topic.

use mesh30k_api::events::EventReport;
use mesh30k_api::journal::{Change, ChangeKind};
use mesh30k_api::live::LiveState;
use mesh30k_api::proposals::ProposalRow;
use mesh30k_api::status::{DutyRow, DutyState, Reachability};
use mesh30k_core::health::Mode;
use mesh30k_ledger::features::upgrades::PendingUpgrade;
use mesh30k_ledger::types::{TimeMs, Uftns};
use mesh30k_terminal::{Line, Tone, count, grouped, millis, percent};

use super::{Census, label};
use crate::output::{from_now, or_dash};
use crate::units::{carbon, energy};

/// Changes of state, and proposals, that a summary has room for.
const NEWEST: usize = 3;
/// Three pauses of an idle chain.
const IN_STEP_MS: u64 = 15_000;

/// What a few lines are about.
#[derive(Clone, Copy)]
pub(crate) enum Topic {
    Node,
    Earned,
    Duties,
    Ledger,
    Mesh,
    Health,
    Event,
    Targets,
    Votes,
    Changes,
    Note,
}

/// What is known of a node at one moment.
pub(crate) struct Summary<'a> {
    pub(crate) state: &'a LiveState,
    pub(crate) census: Option<Census>,
    /// The newest first.
    pub(crate) events: &'a [EventReport],
}

impl Summary<'_> {
    /// The whole, then this node.
    pub(crate) fn lines(&self, columns: usize) -> Vec<Line> {
        use Topic::{Changes, Duties, Earned, Event, Health, Ledger, Mesh, Node, Note, Targets, Votes};
        let whole = [Mesh, Health, Event, Targets, Ledger, Votes, Changes];
        [self.of(&whole, columns), self.of(&[Node, Earned, Duties, Note], columns)].join(&Line::default())
    }

    /// A topic of which there is nothing to say has no line.
    pub(crate) fn of(&self, topics: &[Topic], columns: usize) -> Vec<Line> {
        let mut lines = Vec::new();
        for topic in topics {
            let (mut name, sentences) = self.sentences(*topic);
            let tone = match topic {
                Topic::Note => Tone::Dim,
                Topic::Targets if self.state.status.key_figures.missed().next().is_some() => Tone::Warn,
                _ => Tone::Plain,
            };
            for sentence in sentences {
                lines.extend(label(Tone::Dim, std::mem::take(&mut name)).paragraph(tone, &sentence, columns));
            }
        }
        lines
    }

    /// The last one that has been counted and had a common instant.
    pub(crate) fn last_event(&self) -> Option<&EventReport> {
        self.events.iter().find(|event| !event.at_once && event.state == "complete")
    }

    /// By the mesh's clock: that of the machine that shows it may be off.
    pub(crate) fn when(&self, then: TimeMs) -> String {
        from_now(instant(self.state.now_us), then)
    }

    pub(crate) fn event(&self, event: &EventReport) -> String {
        let (when, all) = (self.when(instant(event.at_us)), count(event.enrolled as usize, "agent"));
        if event.state != "complete" {
            return format!("{when}: {} for {all}", event.state);
        }
        let how = if event.thrown { " (best effort)" } else { "" };
        format!(
            "{when}: {} of {all} asked were within 10 ms of T{how}",
            percent(event.estimated_within_10ms, event.enrolled)
        )
    }

    pub(crate) fn change(&self, change: &Change) -> String {
        let Change { at, kind, subject, state, reason, .. } = change;
        let what = match kind {
            ChangeKind::Mode => format!("{state} service"),
            ChangeKind::Breaker => format!("breaker of {subject} {state}"),
            _ => format!("{} {state}", subject.replace(':', " ")),
        };
        format!("{}: {what} ({reason})", self.when(*at))
    }

    fn sentences(&self, topic: Topic) -> (&'static str, Vec<String>) {
        let LiveState { status, proposals, journal, .. } = self.state;
        match topic {
            Topic::Node => ("node", self.node()),
            Topic::Earned => ("earned", self.earned()),
            Topic::Duties => ("duties", status.duties.iter().map(|row| self.duty(row)).collect()),
            Topic::Ledger => ("ledger", self.ledger()),
            Topic::Mesh => {
                ("mesh", vec![self.census.map_or_else(|| "not known now".to_owned(), |census| census.sentence())])
            }
            Topic::Health => ("health", vec![self.health()]),
            Topic::Event => ("event", self.last_event().map(|event| self.event(event)).into_iter().collect()),
            Topic::Targets => ("targets", status.key_figures.sentences()),
            Topic::Votes => ("votes", proposals.iter().rev().take(NEWEST).map(|row| self.proposal(row)).collect()),
            Topic::Changes => ("changes", journal.iter().take(NEWEST).map(|change| self.change(change)).collect()),
            Topic::Note => ("note", vec![status.replay.clone()]),
        }
    }

    fn node(&self) -> Vec<String> {
        let status = &self.state.status;
        let reached = match status.reachability {
            Reachability::Unknown => "reachability not tried yet",
            Reachability::Direct => "reachable directly",
            Reachability::Relayed => "reachable by relay",
            Reachability::Outbound => "not reachable from outside",
        };
        let clock = match self.state.clock_bound_us {
            None => "no mesh time yet".to_owned(),
            Some(0) => "sets mesh time".to_owned(),
            Some(bound_us) => format!("mesh time ±{}", millis(bound_us)),
        };
        let free_gib = status.disk.free_bytes as f64 / f64::from(1 << 30);
        vec![
            format!(
                "{} with {}, {}, {reached}",
                status.role,
                count(status.hosted_agents, "agent"),
                count(status.peers, "peer")
            ),
            format!(
                "version {} on protocol {}, {free_gib:.1} GiB free, {clock}",
                status.version, status.protocol.version
            ),
        ]
    }

    fn earned(&self) -> Vec<String> {
        let Some(earnings) = &self.state.earnings else { return Vec::new() };
        let (work, pay) = (earnings.total, &earnings.pay);
        let span = if earnings.is_complete { "in the last day" } else { "so far (still counting)" };
        let tasks = if work.parts == 0 {
            format!("nothing by tasks {span}; `mesh30k why unpaid` explains")
        } else {
            let (income, parts) = (Uftns(work.income_uftns), count(work.parts as usize, "task"));
            format!("{income} for {parts} {span}; {}, {} CO2e", energy(work.energy_mj), carbon(work.carbon_ug))
        };
        let coming = pay.work.iter().map(|work| work.amount.0).chain(pay.seat.map(|seat| seat.amount.0));
        let (balance, grant) =
            self.state.account.as_ref().map(|row| (row.balance_uftns, row.grant_uftns)).unwrap_or_default();
        let more = [(grant, "granted for fees"), (Uftns(coming.fold(0, u64::saturating_add)), "to come")];
        let more: String = more
            .iter()
            .filter(|(amount, _)| !amount.is_zero())
            .map(|(amount, what)| format!(", {amount} {what}"))
            .collect();
        vec![tasks, format!("balance {balance}{more}")]
    }

    fn duty(&self, row: &DutyRow) -> String {
        let state = match row.state {
            DutyState::Resting => "nothing to do".to_owned(),
            DutyState::Waiting => format!("to be done ({})", row.note),
            DutyState::Done => "done".to_owned(),
            DutyState::Unpaid => "no money for the fee".to_owned(),
            DutyState::GivenUp => format!("given up ({})", row.note),
        };
        let last = row.last_done.map(|at| format!(", last {}", self.when(at))).unwrap_or_default();
        format!("{} of {}: {state}{last}", row.duty.as_str(), row.subject)
    }

    fn ledger(&self) -> Vec<String> {
        let status = &self.state.status;
        let tip = match status.final_height.0 {
            0 => "no final block yet".to_owned(),
            height => {
                let is_recent = instant(self.state.now_us).since_ms(status.final_time) <= IN_STEP_MS;
                let step = if is_recent { "in step" } else { "behind or stalled" };
                format!("{step}: block {} final {}", grouped(height), self.when(status.final_time))
            }
        };
        let leader = status.leader.map(|node| format!(", node {node} leads")).unwrap_or_default();
        let mut sentences = vec![format!("{tip}{leader}, {} waiting", count(status.pool, "transaction"))];
        if let Some(PendingUpgrade { version, ready, missing, needed }) = &status.protocol.pending {
            let missing =
                missing.iter().map(|node| format!("node {node}")).reduce(|all, next| format!("{all}, {next}"));
            let (ready, missing) = (ready.len(), or_dash(missing));
            sentences.push(format!(
                "upgrade: version {version} is voted; {ready} validators run it, {needed} must; not yet: {missing}"
            ));
        }
        sentences
    }

    fn health(&self) -> String {
        let (health, conflicts) = (&self.state.status.health, &self.state.status.conflicts);
        let Some(mode) = health.mode else { return "not judged yet".to_owned() };
        let (breakers, open) = (count(health.breakers.len(), "breaker"), count(conflicts.open as usize, "conflict"));
        let service = match mode {
            Mode::Full if self.state.status.freezes.is_empty() => "full service".to_owned(),
            Mode::Full => "a freeze in force".to_owned(),
            _ => format!("mode {mode}"),
        };
        format!("{service}, {breakers} open, {open} open")
    }

    fn proposal(&self, row: &ProposalRow) -> String {
        let ProposalRow { proposal, title, status, .. } = row;
        if status != "Active" {
            return format!("{proposal} “{title}”: {status}");
        }
        let (yes, no) = (percent(row.yes, row.total), percent(row.no.saturating_add(row.veto), row.total));
        format!("{proposal} “{title}”: {yes} yes, {no} no, ends {}", self.when(row.voting_ends))
    }
}

fn instant(us: i64) -> TimeMs {
    TimeMs(u64::try_from(us / 1_000).unwrap_or_default())
}
