//! `mesh30k event`: starts synchronised events and reports how closely agents met the target time T.

mod council;
mod dry_run;
mod gather;
mod list;
mod steps;

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use mesh30k_api::events::{EventReport, PlanAnswer, Until};
use mesh30k_api::harness::ReleaseRow;
use mesh30k_arrival_core::event::{
    Agreement, EventId, EventKind, QuestionKind, Session as EventSession, Strategy, UnknownQuestion,
};
use mesh30k_client::events::{self, EventRequest, IfTooSoon, When};
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, Liveness, in_parallel};
use mesh30k_ledger::types::{AgentClass, AgentId, Hash, SectorId};
use mesh30k_terminal::histogram;
use serde::Serialize;

use crate::exit::UsageError;
use crate::files::read_json;
use crate::output::{percent, sentence};
use crate::render::{Output, emit_line};
use crate::session::{OPERATOR_KEY, Session, TESTNET_NODE_TIMEOUT};
use crate::when::{HOUR_MS, SECOND_MS, Span};

/// Maximum size of a session file.
const SESSION_BYTES_MAX: u64 = 64 << 10;
/// How long to wait for the summary after T.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(15);

/// Start synchronised events and inspect their timing.
#[derive(Subcommand)]
pub(crate) enum Event {
    /// Make all agents act at the same target time T.
    #[command(after_help = "Examples: mesh30k event cascade --strategy hold --class A,B,C\n          \
                            mesh30k event cascade --mode wave --sector 0\n          \
                            mesh30k event cascade --dry-run --confidence 99.9%")]
    Cascade {
        #[command(flatten)]
        options: EventOptions,
        /// Run in steps: parallel (0.90), wave (0.98 at each tree level), or priority-first (by agent class: D 0.99, C
        /// 0.98, B 0.95, A 0.90, E 0.85). Each number is the share of agents that must be ready in that step.
        #[arg(long, value_enum, conflicts_with_all = ["lead", "at_best", "force"])]
        mode: Option<steps::Mode>,
        /// Mark the event as having side effects. Agents that are not ready by T then do not act on their own.
        #[arg(long)]
        effects: bool,
        /// Predict the share of agents on time for each lead time, without starting the event.
        #[arg(long, conflicts_with_all = ["mode", "effects", "wait_all"])]
        dry_run: bool,
        /// Wait until every agent answers or the deadline passes. By default, the command returns once the outcome is
        /// decided.
        #[arg(long)]
        wait_all: bool,
    },
    /// Ask all agents a question at T and check that enough are ready within a time window.
    #[command(after_help = "Examples: mesh30k event gather --window 10ms --min-ready 0.95\n          \
                            mesh30k event gather state --agents 3,17,204 --timeout 5s\n          \
                            mesh30k event gather digest --text \"plan 7\" --class D --capability infer")]
    Gather(gather::Gather),
    /// Send a message to all agents and collect their acknowledgements.
    #[command(after_help = "Example: mesh30k event broadcast \"maintenance at noon\" --sector 0")]
    Broadcast {
        /// Message to send.
        text: String,
        /// Wait until every agent answers or the deadline passes. By default, the command returns once the outcome is
        /// decided.
        #[arg(long)]
        wait_all: bool,
        #[command(flatten)]
        options: EventOptions,
    },
    /// Ask all agents, or a sample, for their context hash, class or state.
    #[command(after_help = "Examples: mesh30k event ask \"what is your context hash?\"\n          \
                            mesh30k event ask state --sample 100 --class C,D")]
    Ask {
        /// Question to ask: context_hash, class, state or digest.
        #[arg(value_parser = parse_question)]
        question: QuestionKind,
        /// Ask a random sample of this many matching agents.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=4_096))]
        sample: Option<u32>,
        #[command(flatten)]
        options: EventOptions,
    },
    /// Ask attached agents a question, and reveal all answers at once so that no agent can copy another's
    /// (commit-reveal).
    #[command(after_help = "Examples: mesh30k event council \"Is 91 prime?\" --sample 5\n          \
                            mesh30k event council \"Ship it?\" --people --in 2m --out council.json")]
    Council(council::Council),
    /// Verify the signatures in a council transcript against the keys on the ledger.
    #[command(after_help = "Example: mesh30k event verify council.json")]
    Verify {
        /// Transcript written by `mesh30k event council --out`.
        file: PathBuf,
    },
    /// Authorise another key to start events for a limited time, and print the signed session file.
    #[command(after_help = "Example: mesh30k event session --for alice --duration 60m > alice.session")]
    Session {
        /// Key or member to authorise.
        #[arg(long = "for", value_name = "KEY")]
        holder: String,
        /// Lifetime of the session, at most one week.
        #[arg(long, default_value = "1h", value_parser = Span::within(SECOND_MS, 168 * HOUR_MS))]
        duration: Span,
        /// Operator key that grants the session [default: node in a private mesh, else operator]
        #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true)]
        key: String,
    },
    /// List the events started on this node, newest first.
    #[command(after_help = "Example: mesh30k event list")]
    List,
    /// Show the timing report of an event.
    #[command(after_help = "Example: mesh30k event show 01976f3a5c2b4d5e6f708192a3b4c5d6")]
    Show {
        /// Event ID.
        id: EventId,
    },
}

/// Options shared by all kinds of event.
#[derive(Args)]
pub(crate) struct EventOptions {
    /// Delivery strategy: hold (deliver early; agents wait for T) or throw (time each message to arrive at T). The
    /// default is hold. Exception: `ask` is sent immediately, and so is `broadcast` without --agents, unless you pass
    /// --strategy, --confidence or --in.
    #[arg(long, value_enum)]
    strategy: Option<StrategyName>,
    /// Share of agents that should be ready at T, such as 99.9%. 100% allows enough time for the slowest agent and for
    /// a standby to replace it [default: 99%, or 100% with --agents]
    #[arg(long = "confidence", value_name = "SHARE", value_parser = dry_run::share_ppm)]
    confidence_ppm: Option<u32>,
    /// Set the target time T this long from now, such as 3s [default: the earliest feasible time]
    #[arg(long = "in", value_name = "DURATION", value_parser = Span::within(0, 24 * HOUR_MS))]
    lead: Option<Span>,
    /// If T is too soon, use the earliest feasible time instead.
    #[arg(long)]
    at_best: bool,
    /// Start the event even if T is too soon.
    #[arg(long, conflicts_with = "at_best", requires = "lead")]
    force: bool,
    /// Include only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Include only these agent classes, A to F [default: all except F (people)]
    #[arg(long = "class", value_delimiter = ',')]
    classes: Vec<AgentClass>,
    /// Include only agents with this capability; repeat to require several.
    #[arg(long, value_name = "NAME")]
    capability: Vec<String>,
    /// Include only these agent IDs.
    #[arg(long, value_delimiter = ',', value_name = "AGENTS")]
    agents: Vec<AgentId>,
    /// Priority from 0 (background) to 3 (urgent); a degraded mesh refuses low priorities.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=3))]
    priority: u8,
    /// Key to sign with: an operator key or a session key [default: node in a private mesh, else operator]
    #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true)]
    key: String,
    /// Session file that authorises the key, from `mesh30k event session`.
    #[arg(long, value_name = "FILE", value_parser = read_session)]
    session: Option<EventSession>,
}

fn read_session(path: &str) -> Result<EventSession, UsageError> {
    read_json(Path::new(path), SESSION_BYTES_MAX, "a session printed by `mesh30k event session`")
        .map_err(|error| UsageError(sentence(&error)))
}

#[derive(Clone, Copy, ValueEnum)]
enum StrategyName {
    Hold,
    Throw,
}

impl From<StrategyName> for Strategy {
    fn from(name: StrategyName) -> Self {
        match name {
            StrategyName::Hold => Self::Hold,
            StrategyName::Throw => Self::Throw,
        }
    }
}

/// The `--json` output.
#[derive(Serialize)]
struct EventJson<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<PlanAnswer>,
    report: &'a EventReport,
    /// The level of agreement among the answers. `None` if the event asked no question.
    #[serde(skip_serializing_if = "Option::is_none")]
    agreement: Option<Agreement>,
    /// Each agent's actual release time minus T, measured by the system clock. Available only on a local testnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    true_errors_us: Option<Vec<i64>>,
}

impl Event {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Cascade { options, dry_run: true, .. } => dry_run::run(session, &options),
            Self::Cascade { options, mode: Some(mode), effects, .. } => {
                let order = EventRequest { effects, ..options.order(EventKind::Cascade, Vec::new()) };
                steps::run(session, &options.key, mode, &council::with_time_for_programs(&session.client()?, order))
            }
            Self::Cascade { options, mode: None, effects, wait_all, dry_run: false } => {
                let order = EventRequest { effects, ..options.order(EventKind::Cascade, Vec::new()) };
                start(session, &options, order, options.until(wait_all))
            }
            Self::Gather(gather) => gather.run(session),
            Self::Broadcast { text, wait_all, options } => {
                let order = options.order(EventKind::Broadcast, text.into_bytes());
                start(session, &options, order, options.until(wait_all))
            }
            Self::Ask { question, sample, options } => {
                let order = options.order(EventKind::Ask, question.name().into());
                start(session, &options, EventRequest { sample, ..order }, Until::Complete)
            }
            Self::Session { holder, duration, key } => {
                let holder = session.public_or_member(&holder)?;
                let lasts = Duration::from_millis(duration.ms);
                let opened = events::open_session(&session.operator_wallet(&key)?, holder, lasts)?;
                Ok(Output::json_document(&serde_json::to_string(&opened)?))
            }
            Self::Council(council) => council.run(session),
            Self::Verify { file } => council::verify(session, &file),
            Self::List => list::run(session),
            Self::Show { id } => {
                let report = events::show(&session.client()?, id)?;
                outcome(&session.testnet_nodes(), None, report, None)
            }
        }
    }
}

/// Extracts a question keyword from free text, such as "what is your context hash?".
fn parse_question(text: &str) -> Result<QuestionKind, UnknownQuestion> {
    let plain = text.to_lowercase().replace([' ', '-'], "_");
    QuestionKind::ALL.into_iter().find(|kind| plain.contains(kind.name())).map_or_else(|| text.parse(), Ok)
}

impl EventOptions {
    fn wallet(&self, session: &Session) -> Result<Wallet> {
        session.event_wallet(&self.key, self.session.is_some())
    }

    fn when(&self) -> When {
        let if_near = match (self.at_best, self.force) {
            (true, _) => IfTooSoon::Best,
            (false, true) => IfTooSoon::Go,
            (false, false) => IfTooSoon::Refuse,
        };
        self.lead.map_or(When::Best, |lead| When::In { us: lead.us(), if_near })
    }

    /// Returns the event state to wait for.
    ///
    /// `--agents` and `--confidence` imply a stricter requirement than the default quorum, so both wait for the final
    /// counts.
    fn until(&self, wait_all: bool) -> Until {
        if wait_all || self.confidence_ppm.is_some() || !self.agents.is_empty() {
            Until::Complete
        } else {
            Until::Decided
        }
    }

    /// Builds the event request from these options.
    fn order(&self, kind: EventKind, payload: Vec<u8>) -> EventRequest {
        // Use the hold strategy for a broadcast to named agents. Attached programs receive only hold events. The node
        // would acknowledge an immediate event itself, even with the program offline.
        let only_informs = kind == EventKind::Ask || kind == EventKind::Broadcast && self.agents.is_empty();
        let usual = if only_informs && self.lead.is_none() && self.confidence_ppm.is_none() {
            Strategy::AtOnce
        } else {
            Strategy::Hold
        };
        EventRequest {
            kind,
            when: self.when(),
            confidence_ppm: self.confidence_ppm,
            sector: self.sector,
            classes: self.classes.clone(),
            capabilities: self.capability.clone(),
            agents: self.agents.clone(),
            payload,
            priority: self.priority,
            session: self.session,
            ..EventRequest::cascade(self.strategy.map_or(usual, Strategy::from))
        }
    }
}

fn start(session: &Session, options: &EventOptions, order: EventRequest, until: Until) -> Result<Output> {
    let order = council::with_time_for_programs(&session.client()?, order);
    let wallet = options.wallet(session)?;
    let started = events::start(&wallet, &order)?;
    // Check which testnet nodes are up while the event runs. Later queries can then skip suspended nodes instead of
    // timing out.
    let nodes = session.testnet_nodes();
    let (report, nodes) = thread::scope(|scope| {
        let probed = scope.spawn(|| responsive_nodes(nodes));
        (events::wait_until(wallet.client(), &started, until, SUMMARY_TIMEOUT), probed.join().unwrap_or_default())
    });
    let report = report?;
    if !report.at_once {
        let plan = &started.plan;
        emit_line(format!(
            "event {}: {} agents, lead time {} ms, predicted within the window {}",
            started.id,
            plan.enrolled,
            started.at_us.saturating_sub(plan.now_us) / 1_000,
            percent(plan.predicted_hit_ppm)
        ));
    }
    let payload_hash = (order.kind == EventKind::Broadcast).then(|| Hash::of(&order.payload));
    let judged = check_conflicts(&report);
    Ok(outcome(&nodes, Some(started.plan), report, payload_hash)?.with_verdict(judged))
}

fn responsive_nodes(nodes: Vec<ApiClient>) -> Vec<ApiClient> {
    let probes = in_parallel(&nodes, |node| node.probe(TESTNET_NODE_TIMEOUT));
    nodes.into_iter().zip(probes).filter(|(_, probe)| *probe == Liveness::Up).map(|(node, _)| node).collect()
}

/// Returns an event's report. For a broadcast, `payload_hash` is the payload hash that acknowledgements must match.
fn outcome(
    testnet_nodes: &[ApiClient],
    plan: Option<PlanAnswer>,
    report: EventReport,
    payload_hash: Option<Hash>,
) -> Result<Output> {
    let truth = events::truth(testnet_nodes, report.event)?;
    let true_errors_us = truth.as_ref().map(|rows| rows.iter().map(|row| row.error_us).collect());
    let agreement = agreement_of(&report);
    let mut out = Output::new(&EventJson { plan, report: &report, agreement, true_errors_us });
    if report.state == "decided" {
        out.hint(format_args!(
            "The quorum is decided; {} of {} agents have not answered yet. For the final counts, run `mesh30k event show {}`.",
            report.transit, report.enrolled, report.event
        ));
    }
    if report.at_once {
        out.line(format!("event {}: {} of {} agents answered", report.event, report.ready, report.enrolled));
        write_answers(&mut out, &report, payload_hash);
        return Ok(out);
    }
    write_report(&mut out, &report);
    write_answers(&mut out, &report, payload_hash);
    if let Some(rows) = truth {
        write_truth(&mut out, &report, &rows);
    }
    Ok(out)
}

/// Adds an event's report. Its timings are estimated by the mesh.
pub(super) fn write_report(out: &mut Output, report: &EventReport) {
    out.line(format!(
        "state {}, quorum {}{}",
        report.state,
        report.quorum,
        if report.corrected { ", corrected by late answers" } else { "" }
    ));
    out.line(format!(
        "enrolled {}  ready {}  conflict {}  transit {}  (standbys sent {}, released twice {})",
        report.enrolled, report.ready, report.conflict, report.transit, report.hedged, report.duplicates
    ));
    if report.unattended > 0 {
        out.line(format!(
            "{} of the agents in transit were not contacted: they are offline, frozen or unmeasured",
            report.unattended
        ));
    }
    out.line(format!(
        "by the mesh's own estimate: {} within ±5 ms, {} within ±10 ms, {} within ±50 ms of T",
        report.estimated_within_5ms, report.estimated_within_10ms, report.estimated_within_50ms
    ));
    let rows = report.classes.iter().map(|row| {
        [
            row.class.to_string(),
            row.enrolled.to_string(),
            row.ready.to_string(),
            row.late.to_string(),
            row.conflict.to_string(),
            row.transit.to_string(),
        ]
        .to_vec()
    });
    out.table(&["class", "enrolled", "ready", "late", "conflict", "transit"], &[1, 2, 3, 4, 5], rows.collect());
}

/// Fails if conflicting answers prevented a quorum, and names the first conflict.
fn check_conflicts(report: &EventReport) -> Result<()> {
    if report.quorum != "RESOLVE_CONFLICTS" {
        return Ok(());
    }
    let first = report.conflicts.first().map(|conflict| format!(": agent {} {}", conflict.agent, conflict.kind));
    bail!("{} of {} agents gave conflicting answers{}", report.conflict, report.enrolled, first.unwrap_or_default())
}

fn agreement_of(report: &EventReport) -> Option<Agreement> {
    (!report.answers.is_empty()).then(|| Agreement::of(&report.answers, report.enrolled))
}

/// Prints each answer with its count, then the level of agreement. For a broadcast, prints acknowledgement counts
/// instead.
pub(super) fn write_answers(out: &mut Output, report: &EventReport, payload_hash: Option<Hash>) {
    let Some(agreement) = agreement_of(report) else { return };
    if let Some(payload_hash) = payload_hash.map(|hash| hash.to_string()) {
        let acked = report.answers.iter().find(|(answer, _)| *answer == payload_hash).map_or(0, |(_, count)| *count);
        let other = agreement.agreeing.saturating_add(agreement.differing).saturating_sub(acked);
        out.line(format!(
            "acknowledged: {acked} of {} confirmed the message, {other} a different one, {} did not answer",
            report.enrolled, agreement.silent
        ));
        return;
    }
    for (answer, count) in &report.answers {
        out.line(format!("{count:>7}  {answer}"));
    }
    out.line(format!(
        "agreement: {} agree, {} differ ({} of those that answered), {} did not answer",
        agreement.agreeing,
        agreement.differing,
        percent(agreement.divergence_ppm),
        agreement.silent
    ));
}

/// Prints the actual release times, as measured by the local testnet. The output notes that network delays are replayed
/// from recordings.
fn write_truth(out: &mut Output, report: &EventReport, rows: &[ReleaseRow]) {
    let errors_us: Vec<i64> = rows.iter().map(|row| row.error_us).collect();
    let within = |us: u64| errors_us.iter().filter(|error| error.unsigned_abs() <= us).count();
    out.line(format!(
        "by the harness (true time, replayed delays): {} within ±5 ms, {} within ±10 ms, {} within ±50 ms",
        within(5_000),
        within(10_000),
        within(50_000)
    ));
    let missing = report.enrolled.saturating_sub(errors_us.len() as u64);
    out.lines(histogram(&errors_us, missing));
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{EventKind, EventOptions, QuestionKind, Strategy, parse_question};

    #[derive(Parser)]
    struct Typed {
        #[command(flatten)]
        options: EventOptions,
    }

    #[test]
    fn broadcast_to_named_agents_is_held() {
        let strategy =
            |words: &str| Typed::parse_from(words.split(' ')).options.order(EventKind::Broadcast, Vec::new()).strategy;
        assert_eq!([strategy("broadcast"), strategy("broadcast --agents 7")], [Strategy::AtOnce, Strategy::Hold]);
    }

    #[test]
    fn maps_free_form_questions_to_keywords() {
        assert_eq!(parse_question("what is your context hash?"), Ok(QuestionKind::ContextHash));
        assert_eq!(parse_question("State"), Ok(QuestionKind::State));
        assert!(parse_question("why?").is_err());
    }
}
