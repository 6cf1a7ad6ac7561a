//! Summary of a node's state, with one or two sentences per topic.

use mesh30k_api::diagnosis::Severity;
use mesh30k_api::event_log::{Change, ChangeKind};
use mesh30k_api::events::EventReport;
use mesh30k_api::live::LiveState;
use mesh30k_api::members::MemberRow;
use mesh30k_api::pool::HostCondition;
use mesh30k_api::status::{DutyRow, DutyState, Reachability};
use mesh30k_ledger::features::upgrades::PendingUpgrade;
use mesh30k_ledger::types::{NodeId, TimeMs, Uftns};
use mesh30k_membership_core::health::Mode;
use mesh30k_terminal::{Line, Tone, count, from_now, grouped, millis, or_dash, percent};

use super::governance::proposal_sentence;
use super::node_role::{hub_sentence, usage_sentences};
use super::pool::{self, PoolAnswer};
use super::{AgentCounts, label};
use crate::diagnosis::checks::{paths, pause};

/// Maximum number of entries in each list of the summary (state changes, proposals and offline
/// nodes).
const NEWEST: usize = 3;
/// Maximum age of the last block for the ledger to count as in sync. Equal to three block intervals
/// of an idle chain.
const IN_SYNC_MS: u64 = 15_000;

/// A section of the summary.
#[derive(Clone, Copy)]
pub(crate) enum Topic {
    Node,
    Earned,
    Duties,
    Ledger,
    Mesh,
    Members,
    Control,
    Health,
    Event,
    Targets,
    Votes,
    Changes,
    Note,
}

/// A snapshot of a node's state.
pub(crate) struct Summary<'a> {
    pub(crate) state: &'a LiveState,
    pub(crate) agent_counts: Option<AgentCounts>,
    /// Recent events, newest first.
    pub(crate) events: &'a [EventReport],
    /// The members of a private mesh, if they are known. Nodes are then shown by name.
    pub(crate) members: &'a [MemberRow],
    /// `None` until the node has answered.
    pub(crate) pool: Option<&'a PoolAnswer>,
}

impl Summary<'_> {
    /// Renders the mesh-wide topics, then those about this node.
    pub(crate) fn lines(&self, columns: usize) -> Vec<Line> {
        use Topic::{
            Changes, Duties, Earned, Event, Health, Ledger, Members, Mesh, Node, Note, Targets,
            Votes,
        };
        let topics = self.of(
            &[
                Members,
                Topic::Control,
                Health,
                Event,
                Targets,
                Ledger,
                Votes,
                Changes,
            ],
            columns,
        );
        let whole = match self.private_pool(columns) {
            Some(pool) => [pool, topics].join(&Line::default()),
            None => [self.of(&[Mesh], columns), topics].concat(),
        };
        [whole, self.of(&[Node, Earned, Duties, Note], columns)].join(&Line::default())
    }

    /// Renders the pool of a private mesh, which takes the place of the agent counts.
    pub(crate) fn private_pool(&self, columns: usize) -> Option<Vec<Line>> {
        if !self.state.status.kind.is_membership_closed() {
            return None;
        }
        Some(match self.pool {
            Some(pool) => pool::lines(pool, columns),
            None => label(Tone::Dim, "pool").paragraph(Tone::Plain, "asking the members", columns),
        })
    }

    /// Renders the given topics, omitting empty ones.
    pub(crate) fn of(&self, topics: &[Topic], columns: usize) -> Vec<Line> {
        let mut lines = Vec::new();
        for topic in topics {
            let (mut name, sentences) = self.sentences(*topic);
            let tone = match topic {
                Topic::Note => Tone::Dim,
                Topic::Targets if self.state.status.slis.missed().next().is_some() => Tone::Warn,
                _ => Tone::Plain,
            };
            for sentence in sentences {
                lines.extend(
                    label(Tone::Dim, std::mem::take(&mut name)).paragraph(tone, &sentence, columns),
                );
            }
        }
        lines
    }

    /// Returns the latest action that has ended.
    pub(crate) fn last_event(&self) -> Option<&EventReport> {
        self.events.iter().find(|event| event.is_ended_action())
    }

    /// Formats `then` relative to the current mesh time. The local clock is not used, because it
    /// may be wrong.
    pub(crate) fn when(&self, then: TimeMs) -> String {
        from_now(instant(self.state.now_us), then)
    }

    pub(crate) fn event(&self, event: &EventReport) -> String {
        let when = self.when(instant(event.at_us));
        let mut all = count(event.selected as usize, "agent");
        if event.emulated > 0 {
            all.push_str(&format!(" ({} emulated)", grouped(event.emulated)));
        }
        if event.state != "complete" {
            return format!("{when}: {} for {all}", event.state);
        }
        let mut sentence = format!(
            "{when}: {} of {all} acted within 10 ms of T",
            percent(event.on_time, event.selected)
        );
        if event.failed > 0 {
            sentence.push_str(&format!("; {} failed", grouped(event.failed)));
        }
        sentence
    }

    pub(crate) fn change(&self, change: &Change) -> String {
        let Change {
            at,
            kind,
            subject,
            state,
            reason,
            ..
        } = change;
        let what = match kind {
            ChangeKind::Mode => format!("{state} service"),
            ChangeKind::Breaker => format!("breaker of {subject} {state}"),
            _ => format!("{} {state}", subject.replace(':', " ")),
        };

        // This reason counts the nodes' built-in workers as agents.
        if *kind == ChangeKind::Mode
            && *state == Mode::Full.to_string()
            && self.state.status.kind.is_membership_closed()
        {
            return format!("{}: {what}", self.when(*at));
        }
        format!("{}: {what} ({reason})", self.when(*at))
    }

    fn sentences(&self, topic: Topic) -> (&'static str, Vec<String>) {
        let LiveState {
            status, event_log, ..
        } = self.state;
        match topic {
            Topic::Node => ("node", self.node()),
            Topic::Earned => ("earned", self.earned()),
            Topic::Duties => ("duties", self.duties()),
            Topic::Ledger => ("ledger", self.ledger()),
            Topic::Mesh if pause(status).is_some() => {
                ("mesh", vec!["agent counts are unknown".to_owned()])
            }
            Topic::Mesh => (
                "mesh",
                vec![match self.agent_counts {
                    Some(agent_counts) => agent_counts.sentence(),
                    None => "currently unknown".to_owned(),
                }],
            ),
            Topic::Members => ("members", self.must_stay().into_iter().collect()),
            Topic::Control => ("control", status.one_party_label().into_iter().collect()),
            Topic::Health if pause(status).is_some() => ("health", vec!["paused".to_owned()]),
            Topic::Health => (
                "health",
                [self.health()].into_iter().chain(self.offline()).collect(),
            ),
            Topic::Event => (
                "event",
                self.last_event()
                    .map(|event| self.event(event))
                    .into_iter()
                    .collect(),
            ),
            Topic::Targets if status.kind.is_membership_closed() => ("SLOs", Vec::new()),
            Topic::Targets => ("SLOs", status.slis.sentences()),
            Topic::Votes => ("votes", self.proposals()),
            Topic::Changes => (
                "changes",
                event_log
                    .iter()
                    .take(NEWEST)
                    .map(|change| self.change(change))
                    .collect(),
            ),
            Topic::Note => ("note", vec![status.replay.clone()]),
        }
    }

    fn must_stay(&self) -> Option<String> {
        let status = &self.state.status;
        let names: Vec<&str> = status.must_stay.iter().map(|name| name.as_str()).collect();

        // A validator with a full disk is online, but does not vote.
        let full = pool::machines_in(self.pool, HostCondition::DiskFull);
        let full: Vec<&str> = full
            .iter()
            .filter(|row| !self.has_no_seat(row.node))
            .map(|row| row.name.as_str())
            .collect();

        if !status.kind.is_membership_closed() || !status.not_ready.is_empty() {
            return None;
        }
        Some(match &names[..] {
            _ if !full.is_empty() => {
                format!(
                    "the disk is full on {}, so the ledger may pause if a member goes offline",
                    full.join(" and ")
                )
            }
            [] => "any one member can go offline".to_owned(),
            names => format!(
                "{} must stay online, or the ledger pauses",
                names.join(" and ")
            ),
        })
    }

    fn node(&self) -> Vec<String> {
        let status = &self.state.status;
        let reached = match status.reachability {
            Reachability::Unknown => "reachability not tested yet",
            Reachability::Direct => "reachable directly",
            Reachability::Relayed => "reachable by relay",
            Reachability::Outbound => "not reachable from outside",
        };
        let clock = match self.state.clock_bound_us {
            None => "no mesh time yet".to_owned(),
            Some(0) => "source of mesh time".to_owned(),
            Some(bound_us) => format!("mesh time ±{}", millis(bound_us)),
        };
        let free_gib = status.disk.free_bytes as f64 / f64::from(1 << 30);
        let role = if status.role == "ordinary" {
            "ordinary node"
        } else {
            status.role.as_str()
        };

        // Most agents of a private mesh are its nodes' built-in workers, which nobody has attached.
        let agents = if status.kind.is_membership_closed() {
            String::new()
        } else {
            count(status.hosted_agents, "agent") + ", "
        };

        let mut sentences = vec![
            format!(
                "{role} with {agents}{}, {reached}",
                count(status.peers, "peer")
            ),
            format!(
                "version {} on protocol {}, {free_gib:.1} GiB free, {clock}",
                status.version, status.protocol.version
            ),
        ];
        sentences.extend(super::versions::sentence(
            &status.version,
            &status.peer_versions,
            self.members,
        ));
        sentences.extend(paths(&status.paths).map(|finding| format!("paths: {}", finding.cause)));

        if !status.kind.is_membership_closed()
            && let Some(Ok(own)) = self.pool
        {
            sentences.push(format!("on this node: {}", pool::load(own)));
            sentences.extend(pool::people_sentences(own));
            sentences.push(
                "for everyone's work, run `mesh30k market carbon report --by account`".to_owned(),
            );
        }

        let hubs: Vec<String> = status.hubs.iter().map(|hub| self.node_name(*hub)).collect();
        if !hubs.is_empty() {
            sentences.push(format!("hubs: {}", hubs.join(", ")));
        }
        sentences.extend(self.state.hub.as_ref().map(|hub| hub_sentence(hub, status)));
        sentences.extend(usage_sentences(status));
        sentences
    }

    fn earned(&self) -> Vec<String> {
        // In a private mesh work is free, and `mesh member list` counts it.
        if !self.state.status.kind.is_work_paid() {
            return Vec::new();
        }
        let Some(earnings) = &self.state.earnings else {
            return Vec::new();
        };

        let work = earnings.total;
        let span = if earnings.is_complete {
            "in the last day"
        } else {
            "so far (still counting)"
        };
        let tasks = if work.parts == 0 {
            format!("no task income {span}; see `mesh30k doctor unpaid`")
        } else {
            let income = Uftns(work.income_uftns);
            let parts = count(work.parts as usize, "task");
            format!("{income} for {parts} {span}")
        };

        let (balance, grant) = self
            .state
            .account
            .as_ref()
            .map(|row| (row.balance_uftns, row.grant_uftns))
            .unwrap_or_default();
        let more = if grant.is_zero() {
            String::new()
        } else {
            format!(", {grant} granted for fees")
        };
        vec![tasks, format!("balance {balance}{more}")]
    }

    /// Lists the duties. A private mesh shows only those that are unfinished or have failed.
    fn duties(&self) -> Vec<String> {
        let status = &self.state.status;
        let is_shown = |row: &&DutyRow| {
            !status.kind.is_membership_closed()
                || !matches!(row.state, DutyState::Idle | DutyState::Done)
        };
        status
            .duties
            .iter()
            .filter(is_shown)
            .map(|row| self.duty(row))
            .collect()
    }

    /// Returns whether `node` is known to be a member that is not a validator.
    fn has_no_seat(&self, node: NodeId) -> bool {
        self.members
            .iter()
            .any(|member| member.node == node && !member.is_validator)
    }

    fn node_name(&self, node: NodeId) -> String {
        let member = self.members.iter().find(|member| member.node == node);
        match member {
            Some(member) => member.name.to_string(),
            None => format!("node {node}"),
        }
    }

    fn duty(&self, row: &DutyRow) -> String {
        let state = match row.state {
            DutyState::Idle => "idle".to_owned(),
            DutyState::Pending => format!("pending ({})", row.note),
            DutyState::Done => "done".to_owned(),
            DutyState::Unpaid => {
                "insufficient funds for the fee; try `mesh30k wallet faucet`".to_owned()
            }
            DutyState::Abandoned => format!("failed ({})", row.note),
        };
        let last = row
            .last_done
            .map(|at| format!(", last {}", self.when(at)))
            .unwrap_or_default();
        format!("{} of {}: {state}{last}", row.duty.as_str(), row.subject)
    }

    fn ledger(&self) -> Vec<String> {
        let status = &self.state.status;
        let tip = match status.final_height.0 {
            0 => "no final block yet".to_owned(),
            height => {
                let is_recent =
                    instant(self.state.now_us).since_ms(status.final_time) <= IN_SYNC_MS;
                let step = if is_recent {
                    "in sync"
                } else {
                    "behind or stalled"
                };
                format!(
                    "{step}: block {} final {}",
                    grouped(height),
                    self.when(status.final_time)
                )
            }
        };

        let leader = status
            .leader
            .map(|node| format!(", leader {}", self.node_name(node)))
            .unwrap_or_default();
        let mut sentences = vec![format!(
            "{tip}{leader}, {} waiting",
            count(status.mempool, "transaction")
        )];

        if let Some(PendingUpgrade {
            version,
            ready,
            missing,
            needed,
        }) = &status.protocol.pending
        {
            let missing = missing
                .iter()
                .map(|node| self.node_name(*node))
                .reduce(|all, next| format!("{all}, {next}"));
            let ready = ready.len();
            let missing = or_dash(missing);
            sentences.push(format!(
                "upgrade: version {version} is approved; {ready} validators run it, {needed} \
                 required; not upgraded: {missing}"
            ));
        }
        sentences
    }

    fn health(&self) -> String {
        let health = &self.state.status.health;
        let conflicts = &self.state.status.conflicts;
        let Some(mode) = health.mode else {
            return "not assessed yet".to_owned();
        };

        let breakers = count(health.breakers.len(), "breaker");
        let open = count(conflicts.open as usize, "conflict");
        let service = match mode {
            Mode::Full if !self.state.status.freezes.is_empty() => {
                "a freeze is in force".to_owned()
            }
            Mode::Full if self.state.status.verdict().level == Severity::Fail => {
                "see the alerts".to_owned()
            }
            Mode::Full => "full service".to_owned(),
            _ => format!("mode {mode}"),
        };
        format!("{service}, {breakers} open, {open} open")
    }

    /// Names the offline nodes of a public network. In a private mesh, an alert names them.
    fn offline(&self) -> Option<String> {
        let status = &self.state.status;
        if status.offline.is_empty() || status.kind.is_membership_closed() {
            return None;
        }
        let named = status.offline.iter().take(NEWEST);
        let mut names: Vec<String> = named.map(|node| format!("node {node}")).collect();
        if status.offline.len() > NEWEST {
            names.push(format!("{} more", status.offline.len() - NEWEST));
        }
        Some(format!("offline: {}", names.join(", ")))
    }

    /// Lists the best supported unsettled proposals.
    fn proposals(&self) -> Vec<String> {
        let LiveState {
            proposals,
            more_proposals,
            now_us,
            ..
        } = self.state;
        let shown = proposals
            .iter()
            .take(NEWEST)
            .map(|row| proposal_sentence(row, instant(*now_us)));
        let more = more_proposals.saturating_add(proposals.len().saturating_sub(NEWEST) as u64);
        let more = (more > 0)
            .then(|| format!("{} more; see `mesh30k gov list --unsettled`", grouped(more)));
        shown.chain(more).collect()
    }
}

fn instant(us: i64) -> TimeMs {
    TimeMs(u64::try_from(us / 1_000).unwrap_or_default())
}
