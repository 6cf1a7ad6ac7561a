//! `mesh30k event`: start events and see how they arrived.

mod council;
mod delegate;
mod gather;
mod list;
mod pipeline;
mod plan;
mod steps;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, Subcommand, ValueEnum};
use mesh30k_api::client::events::{self, EventOrder, IfNear, When};
use mesh30k_api::events::{EventReport, PlanAnswer};
use mesh30k_api::harness::ReleaseRow;
use mesh30k_core::event::{Agreement, EventId, EventKind, Session as EventSession, Strategy};
use mesh30k_ledger::types::{AgentClass, AgentId, Hash, SectorId};
use mesh30k_terminal::histogram;
use serde::Serialize;

use crate::files::read_json;
use crate::output::{json, line, percent, sentence, table};
use crate::session::Session;

/// Largest file of a session that is read.
const SESSION_BYTES_MAX: u64 = 64 << 10;
/// How long after T the summary may take.
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(15);

/// Start events and see how they arrived.
#[derive(Subcommand)]
pub(crate) enum Event {
    /// How soon T can be: the curve of lead against the share that arrives. Starts nothing.
    #[command(after_help = "Examples: mesh30k event plan\n          \
                            mesh30k event plan --sure 99.9% --classes C,D")]
    Plan(EventOptions),
    /// Everybody acts at one instant.
    #[command(after_help = "Examples: mesh30k event cascade --strategy hold --classes A,B,C\n          \
                            mesh30k event cascade --mode wave --sector 0\n          \
                            mesh30k event cascade --mode priority-first")]
    Cascade {
        #[command(flatten)]
        options: EventOptions,
        /// In steps, each judged by its threshold: all at once (0.90), down the tree level by level (0.98), or class by
        /// class (D 0.99, C 0.98, B 0.95, A 0.90, E 0.85).
        #[arg(long, value_enum, conflicts_with_all = ["in_ms", "at_best", "anyway"])]
        mode: Option<steps::Mode>,
        /// A release has effects: who is not armed in time does not release by itself.
        #[arg(long)]
        effects: bool,
    },
    /// Everybody works on a question at one instant; enough of them must be ready in a window.
    #[command(after_help = "Examples: mesh30k event gather --window-ms 10 --min-ready 0.95\n          \
                            mesh30k event gather state --agents 3,17,204 --timeout-ms 5000\n          \
                            mesh30k event gather digest --input \"plan 7\" --classes D --capability infer")]
    Gather(gather::Gather),
    /// Events one after the other: what one gathers is what the next is given.
    #[command(after_help = "Examples: mesh30k event pipeline class digest\n          \
                            mesh30k event pipeline A,B:state C:digest D:digest --min-ready 0.9 --go-on")]
    Pipeline(pipeline::PipelineArgs),
    /// Everybody is told something, and acknowledges what it was told.
    #[command(after_help = "Example: mesh30k event broadcast \"maintenance at noon\" --sector 0")]
    Broadcast {
        /// What they are told.
        text: String,
        #[command(flatten)]
        options: EventOptions,
    },
    /// Everybody, or a sample, answers a question: their context hash, class or state.
    #[command(after_help = "Examples: mesh30k event ask \"what is your context hash?\"\n          \
                            mesh30k event ask state --sample 100 --classes C,D")]
    Ask {
        /// The question.
        question: String,
        /// Ask only so many, drawn at random from all who are meant.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=4_096))]
        sample: Option<u32>,
        #[command(flatten)]
        options: EventOptions,
    },
    /// Attached agents answer a question each alone; all answers are revealed at one instant, so that none can copy.
    #[command(after_help = "Examples: mesh30k event council \"Is 91 prime?\" --sample 5\n          \
                            mesh30k event council \"Ship it?\" --people --in-ms 120000 --out council.json")]
    Council(council::Council),
    /// Checks the transcript of a council against the keys on the ledger: who said what.
    #[command(after_help = "Example: mesh30k event verify council.json")]
    Verify {
        /// What `mesh30k event council --out` wrote.
        file: PathBuf,
    },
    /// A task to the best agent for it, found in the registry; paid and proven as every task.
    #[command(after_help = "Examples: mesh30k event delegate hello --key alice\n          \
                            mesh30k event delegate carbon_aggregate --input hours.csv --class D --max-score 500 --key bob")]
    Delegate(delegate::Delegate),
    /// Let another key start events for a while, without the operator's key at hand; prints the session.
    #[command(after_help = "Example: mesh30k event session --for alice --minutes 60 > alice.session")]
    Session {
        /// Name of the key that may sign.
        #[arg(long = "for", value_name = "KEY")]
        holder: String,
        /// How long.
        #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=10_080))]
        minutes: u64,
        /// The operator key that grants it.
        #[arg(long, default_value = "operator")]
        key: String,
    },
    /// The events that were started at the node, the newest first.
    #[command(after_help = "Example: mesh30k event list")]
    List,
    /// How an event arrived.
    #[command(after_help = "Example: mesh30k event show 01976f3a5c2b4d5e6f708192a3b4c5d6")]
    Show {
        /// Its id.
        id: EventId,
    },
}

/// What all kinds have in common.
#[derive(Args)]
pub(crate) struct EventOptions {
    /// How arrival at T is brought about: hold until T, or throw so that it lands at T. When not given: hold; but `ask` and
    /// a `broadcast` without --agents wait for no T unless this, --sure or --in-ms asks for one.
    #[arg(long, value_enum)]
    strategy: Option<StrategyName>,
    /// The share that is to arrive at T, such as 99.9%; 100% waits for the slowest and a standby [default: 99%, or 100% of --agents]
    #[arg(long = "sure", value_name = "SHARE", value_parser = plan::share_ppm)]
    sure_ppm: Option<u32>,
    /// T is so many milliseconds from now; the earliest feasible instant when not given.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(i64).range(0..=86_400_000))]
    in_ms: Option<i64>,
    /// When T is too near, take the earliest feasible instant instead.
    #[arg(long)]
    at_best: bool,
    /// When T is too near, go all the same.
    #[arg(long, conflicts_with = "at_best", requires = "in_ms")]
    anyway: bool,
    /// Only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Only these classes, A to F; all but F (people) when not given.
    #[arg(long, value_delimiter = ',')]
    classes: Vec<AgentClass>,
    /// Only agents with this capability; several are all needed.
    #[arg(long, value_name = "NAME")]
    capability: Vec<String>,
    /// Only these agents, by number.
    #[arg(long, value_delimiter = ',', value_name = "AGENTS")]
    agents: Vec<AgentId>,
    /// 0 (background) to 3 (urgent); a degraded mesh refuses the lower ones.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=3))]
    priority: u8,
    /// The key that signs: an operator's, or that of a session.
    #[arg(long, default_value = "operator")]
    key: String,
    /// The session by which the key signs, as `mesh30k event session` printed it.
    #[arg(long, value_name = "FILE", value_parser = read_session)]
    session: Option<EventSession>,
}

fn read_session(path: &str) -> Result<EventSession, String> {
    read_json(Path::new(path), SESSION_BYTES_MAX, "what `mesh30k event session` prints")
        .map_err(|error| sentence(&error))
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

/// What `--json` prints.
#[derive(Serialize)]
struct Output {
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<PlanAnswer>,
    report: EventReport,
    /// Whether those who answered agree; none when nobody was asked anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    agreement: Option<Agreement>,
    /// True release minus T by the machine's clock, where a local test network shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    true_errors_us: Option<Vec<i64>>,
}

impl Event {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Cascade { options, mode: Some(mode), effects } => {
                let order = EventOrder { effects, ..options.order(EventKind::Cascade, Vec::new()) };
                steps::run(session, &options.key, mode, &council::with_time_for_programs(&session.client()?, order))
            }
            Self::Cascade { options, mode: None, effects } => {
                let order = EventOrder { effects, ..options.order(EventKind::Cascade, Vec::new()) };
                start(session, &options, order)
            }
            Self::Plan(options) => plan::run(session, &options),
            Self::Gather(gather) => gather.run(session),
            Self::Pipeline(pipeline) => pipeline.run(session),
            Self::Delegate(delegate) => delegate.run(session),
            Self::Broadcast { text, options } => {
                let order = options.order(EventKind::Broadcast, text.into_bytes());
                start(session, &options, order)
            }
            Self::Ask { question, sample, options } => {
                let order = options.order(EventKind::Ask, question_word(&question).into_bytes());
                start(session, &options, EventOrder { sample, ..order })
            }
            Self::Session { holder, minutes, key } => {
                let holder = session.public(&holder)?;
                let lasts = Duration::from_secs(minutes.saturating_mul(60));
                json(&events::open_session(&session.wallet(&key)?, holder, lasts))
            }
            Self::Council(council) => council.run(session),
            Self::Verify { file } => council::verify(session, &file),
            Self::List => list::run(session),
            Self::Show { id } => {
                let report = events::show(&session.client()?, id)?;
                print(session, None, report, None)
            }
        }
    }
}

/// What agents can be asked.
const QUESTIONS: [&str; 4] = ["context_hash", "class", "state", "digest"];

/// The word that agents know for a question put in more words.
fn question_word(question: &str) -> String {
    let plain = question.to_lowercase().replace([' ', '-'], "_");
    QUESTIONS.into_iter().find(|word| plain.contains(word)).map_or_else(|| question.to_owned(), str::to_owned)
}

impl EventOptions {
    fn when(&self) -> When {
        let if_near = match (self.at_best, self.anyway) {
            (true, _) => IfNear::Best,
            (false, true) => IfNear::Go,
            (false, false) => IfNear::Refuse,
        };
        self.in_ms.map_or(When::Best, |ms| When::In { us: ms.saturating_mul(1_000), if_near })
    }

    /// The event these options want.
    fn order(&self, kind: EventKind, payload: Vec<u8>) -> EventOrder {
        // Only what is held reaches a program; sent at once, its node would acknowledge for one that is not even there.
        let only_informs = kind == EventKind::Ask || kind == EventKind::Broadcast && self.agents.is_empty();
        let usual = if only_informs && self.in_ms.is_none() && self.sure_ppm.is_none() {
            Strategy::AtOnce
        } else {
            Strategy::Hold
        };
        EventOrder {
            kind,
            when: self.when(),
            sure_ppm: self.sure_ppm,
            sector: self.sector,
            classes: self.classes.clone(),
            capabilities: self.capability.clone(),
            agents: self.agents.clone(),
            payload,
            priority: self.priority,
            session: self.session,
            ..EventOrder::cascade(self.strategy.map_or(usual, Strategy::from))
        }
    }
}

fn start(session: &Session, options: &EventOptions, order: EventOrder) -> Result<()> {
    let order = council::with_time_for_programs(&session.client()?, order);
    let wallet = session.wallet(&options.key)?;
    let (started, report) = events::run(&wallet, &order, SUMMARY_TIMEOUT)?;
    if !session.wants_json() && !report.at_once {
        let plan = &started.plan;
        line(format!(
            "event {}: {} agents, lead {} ms, predicted within the window {}",
            started.id,
            plan.enrolled,
            started.at_us.saturating_sub(plan.now_us) / 1_000,
            percent(plan.predicted_hit_ppm)
        ));
    }
    let told = (order.kind == EventKind::Broadcast).then(|| Hash::of(&order.payload));
    let judged = check_conflicts(&report, order.kind);
    print(session, Some(started.plan), report, told)?;
    judged
}

/// `told` is the hash of what a broadcast told, by which its acknowledgements are judged.
fn print(session: &Session, plan: Option<PlanAnswer>, report: EventReport, told: Option<Hash>) -> Result<()> {
    let truth = events::truth(&session.testnet_nodes(), report.event)?;
    if session.wants_json() {
        let true_errors_us = truth.map(|rows| rows.iter().map(|row| row.error_us).collect());
        let agreement = agreement_of(&report);
        return json(&Output { plan, report, agreement, true_errors_us });
    }
    if report.at_once {
        line(format!("event {}: {} of {} agents answered", report.event, report.ready, report.enrolled));
        print_answers(&report, told);
        return Ok(());
    }
    print_report(&report);
    print_answers(&report, told);
    if let Some(rows) = truth {
        print_truth(&report, &rows);
    }
    Ok(())
}

/// What the mesh itself knows of an event.
pub(super) fn print_report(report: &EventReport) {
    line(format!(
        "state {}, quorum {}{}",
        report.state,
        report.quorum,
        if report.corrected { ", corrected by late answers" } else { "" }
    ));
    line(format!(
        "enrolled {}  ready {}  conflict {}  transit {}  (standbys sent {}, released twice {})",
        report.enrolled, report.ready, report.conflict, report.transit, report.hedged, report.duplicates
    ));
    if report.unattended > 0 {
        line(format!("{} of those in transit are gone, frozen or unmeasured: nobody asked them", report.unattended));
    }
    line(format!(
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
    table(&["class", "enrolled", "ready", "late", "conflict", "transit"], &[1, 2, 3, 4, 5], rows.collect());
}

/// Who contradicts is no answer: the command has failed, and says in what.
fn check_conflicts(report: &EventReport, kind: EventKind) -> Result<()> {
    if report.quorum != "RESOLVE_CONFLICTS" {
        return Ok(());
    }
    let first = report.conflicts.first().map(|conflict| format!(": agent {} {}", conflict.agent, conflict.kind));
    let hint = match kind {
        EventKind::Ask => format!("; agents know the questions {}", QUESTIONS.join(", ")),
        EventKind::Cascade | EventKind::Gather | EventKind::Broadcast => String::new(),
    };
    bail!("{} of {} agents contradict{}{hint}", report.conflict, report.enrolled, first.unwrap_or_default())
}

fn agreement_of(report: &EventReport) -> Option<Agreement> {
    (!report.answers.is_empty()).then(|| Agreement::of(&report.answers, report.enrolled))
}

/// Answers by how many gave them, and whether they agree; of a broadcast, who acknowledged it.
pub(super) fn print_answers(report: &EventReport, told: Option<Hash>) {
    let Some(agreement) = agreement_of(report) else { return };
    if let Some(told) = told.map(|hash| hash.to_string()) {
        let acked = report.answers.iter().find(|(answer, _)| *answer == told).map_or(0, |(_, count)| *count);
        let other = agreement.agreeing.saturating_add(agreement.differing).saturating_sub(acked);
        line(format!(
            "acknowledged: {acked} of {} were told the same, {other} something else, {} are silent",
            report.enrolled, agreement.silent
        ));
        return;
    }
    for (answer, count) in &report.answers {
        line(format!("{count:>7}  {answer}"));
    }
    line(format!(
        "agreement: {} say the same, {} differ ({} of those who answered), {} are silent",
        agreement.agreeing,
        agreement.differing,
        percent(agreement.divergence_ppm),
        agreement.silent
    ));
}

/// What the test network's harness saw; agents' delays are replayed there, which is said.
fn print_truth(report: &EventReport, rows: &[ReleaseRow]) {
    let errors_us: Vec<i64> = rows.iter().map(|row| row.error_us).collect();
    let within = |us: u64| errors_us.iter().filter(|error| error.unsigned_abs() <= us).count();
    line(format!(
        "by the harness (true time, replayed delays): {} within ±5 ms, {} within ±10 ms, {} within ±50 ms",
        within(5_000),
        within(10_000),
        within(50_000)
    ));
    let missing = report.enrolled.saturating_sub(errors_us.len() as u64);
    for text in histogram(&errors_us, missing) {
        line(text);
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{EventKind, EventOptions, Strategy, question_word};

    #[derive(Parser)]
    struct Typed {
        #[command(flatten)]
        options: EventOptions,
    }

    #[test]
    fn a_broadcast_that_names_agents_is_held() {
        let strategy =
            |words: &str| Typed::parse_from(words.split(' ')).options.order(EventKind::Broadcast, Vec::new()).strategy;
        assert_eq!([strategy("broadcast"), strategy("broadcast --agents 7")], [Strategy::AtOnce, Strategy::Hold]);
    }

    #[test]
    fn questions_in_words_become_the_word_agents_know() {
        assert_eq!(question_word("what is your context hash?"), "context_hash");
        assert_eq!(question_word("State"), "state");
        assert_eq!(question_word("why?"), "why?");
    }
}
