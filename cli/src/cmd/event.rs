//! `mesh30k event`: starts synchronised events and reports how closely agents met the target time
//! T.

mod context;
mod dry_run;
pub(crate) mod id;
mod list;
mod report;
mod start;
mod steps;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use mesh30k_api::events::{Recipient, Until};
use mesh30k_arrival_core::event::{
    EventKind, MAX_PAYLOAD_LEN, QuestionKind, Session as EventSession, Strategy, UnknownQuestion,
};
use mesh30k_client::events::{self, EventRequest, IfTooSoon, When};
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::types::{AgentClass, SectorId};
use mesh30k_tasks_core::spec::minimum::Minimum;
use mesh30k_terminal::sentence;

use self::id::EventPrefix;
use crate::exit::UsageError;
use crate::files::read_json;
use crate::render::Output;
use crate::sending::SendArgs;
use crate::session::{OPERATOR_KEY, Session};
use crate::when::{HOUR_MS, MINUTE_MS, SECOND_MS, Span};

/// Maximum size of a session file.
const SESSION_BYTES_MAX: u64 = 64 << 10;

/// Start synchronised events and inspect their timing.
#[derive(Subcommand)]
pub(crate) enum Event {
    /// Make all subscribed agents act at the same target time T.
    #[command(
        after_help = "Examples: mesh30k event cascade --to camera --min 90%\n          \
            mesh30k event cascade --mode wave --sector 0\n          \
            mesh30k event cascade --dry-run --confidence 99.9%"
    )]
    Cascade {
        #[command(flatten)]
        options: EventOptions,
        /// Run in steps: parallel (0.90), wave (0.98 at each tree level), or priority-first (by
        /// agent class: D 0.99, C 0.98, B 0.95, A 0.90, E 0.85). Each number is the share of agents
        /// that must be ready in that step.
        #[arg(long, value_enum, conflicts_with_all = ["lead", "at_best", "force", "minimum"])]
        mode: Option<steps::Mode>,
        /// Predict the share of agents on time for each lead time, without starting the event.
        #[arg(long, conflicts_with_all = ["mode", "wait_all"])]
        dry_run: bool,
        #[command(flatten)]
        action: ActionOptions,
    },
    /// Send a message on which subscribed agents act at T, and report who acted and when.
    #[command(
        after_help = "Examples: mesh30k event broadcast --to camera --in 5s\n          \
            mesh30k event broadcast --to solver --file config/\n          \
            mesh30k event broadcast \"maintenance at noon\" --min 90%"
    )]
    Broadcast {
        /// Message that the programs receive, at most 64 KiB; `-` reads it from stdin, where it may
        /// be binary.
        text: Option<String>,
        /// Switch the agents to this file or directory at T; their later calls find it in the
        /// directory `$MESH30K_CONTEXT`. To roll back, give the hash of an earlier context.
        #[arg(long, value_name = "PATH", requires = "to")]
        file: Option<PathBuf>,
        #[command(flatten)]
        sending: SendArgs,
        #[command(flatten)]
        action: ActionOptions,
        #[command(flatten)]
        options: EventOptions,
    },
    /// Ask nodes for their agents' context hash, class or state; no program is called.
    #[command(
        after_help = "Examples: mesh30k event ask \"what is your context hash?\"\n          \
            mesh30k event ask state --sample 100 --class C,D"
    )]
    Ask {
        /// Question to ask: context_hash, class, state or digest.
        #[arg(value_parser = parse_question)]
        question: QuestionKind,
        /// Ask about a random sample of this many matching agents.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..=4_096))]
        sample: Option<u32>,
        #[command(flatten)]
        options: EventOptions,
    },
    /// Authorise another key to start events for a limited time, and print the signed session file.
    #[command(
        after_help = "Example: mesh30k event session --for alice --duration 60m > alice.session"
    )]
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
    /// Cancel an event before T, on the node that started it.
    #[command(after_help = "Example: mesh30k event cancel 01976f3a5c2b4d5e6f708192a3b4c5d6")]
    Cancel {
        /// Event ID, or a unique prefix of it.
        id: EventPrefix,
    },
    /// Show who acted in an event, when, and why the others did not.
    #[command(after_help = "Example: mesh30k event show 01976f3a5c2b4d5e6f708192a3b4c5d6")]
    Show {
        /// Event ID, or a unique prefix of it.
        id: EventPrefix,
    },
}

/// Options of the events that make programs act.
#[derive(Args)]
pub(crate) struct ActionOptions {
    /// Cancel the event unless this many agents are ready before T, and fail unless they act: a
    /// count or a share, such as 90% [default: never cancel, and fail below 95%]
    #[arg(long = "min", value_name = "COUNT|SHARE")]
    minimum: Option<Minimum>,
    /// Wait this long after T for programs to end; those that take longer are reported as still
    /// running [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = Span::within(SECOND_MS, 20 * MINUTE_MS))]
    timeout: Option<Span>,
    /// Wait for every emulated agent, instead of returning once the quorum is decided.
    #[arg(long)]
    wait_all: bool,
}

/// Options shared by all kinds of event.
#[derive(Args)]
pub(crate) struct EventOptions {
    /// Include only the agents with this name or ID, even if they are offline; repeat for several.
    #[arg(long, value_delimiter = ',', value_name = "NAME[@MEMBER]")]
    to: Vec<Recipient>,
    /// Share of agents that should be ready at T, such as 99.9%. 100% allows enough time for the
    /// slowest agent and for a standby to replace it [default: 99%, or 100% with --to or --min]
    #[arg(long = "confidence", value_name = "SHARE", value_parser = dry_run::share_ppm)]
    confidence_ppm: Option<u32>,
    /// Set the target time T this long from now, such as 3s
    /// [default: as soon as the agents can be ready]
    #[arg(long = "in", value_name = "DURATION", value_parser = Span::within(0, 24 * HOUR_MS))]
    lead: Option<Span>,
    /// If T is too soon, let the node choose it.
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
    /// Priority from 0 (background) to 3 (urgent); a degraded mesh refuses low priorities.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=3))]
    priority: u8,
    /// Key to sign with: an operator key or a session key
    /// [default: node in a private mesh, else operator]
    #[arg(long, default_value = OPERATOR_KEY, hide_default_value = true)]
    key: String,
    /// Session file that authorises the key, from `mesh30k event session`.
    #[arg(long, value_name = "FILE", value_parser = read_session)]
    session: Option<EventSession>,
}

fn read_session(path: &str) -> Result<EventSession, UsageError> {
    read_json(
        Path::new(path),
        SESSION_BYTES_MAX,
        "a session printed by `mesh30k event session`",
    )
    .map_err(|error| UsageError(sentence(&error)))
}

impl Event {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Cascade {
                options,
                action,
                mode,
                dry_run,
            } => {
                let order = action.apply(options.order(EventKind::Cascade, Vec::new()));
                match mode {
                    Some(mode) => steps::run(session, &options.key, mode, &order),
                    None if dry_run => dry_run::run(session, &order),
                    None => start::run(
                        session,
                        &options.wallet(session)?,
                        &order,
                        action.until(&order),
                    ),
                }
            }
            Self::Broadcast {
                text,
                file,
                sending,
                action,
                options,
            } => {
                let order = action.apply(options.order(EventKind::Broadcast, payload(text)?));
                let wallet = options.wallet(session)?;
                let context = file
                    .map(|path| context::store(session, &path, &sending, &order.to))
                    .transpose()?;
                let order = EventRequest { context, ..order };
                start::run(session, &wallet, &order, action.until(&order))
            }
            Self::Ask {
                question,
                sample,
                options,
            } => {
                let order = options.order(EventKind::Ask, question.name().into());
                start::run(
                    session,
                    &options.wallet(session)?,
                    &EventRequest { sample, ..order },
                    Until::Complete,
                )
            }
            Self::Session {
                holder,
                duration,
                key,
            } => {
                let holder = session.public_or_member(&holder)?;
                let lifetime = Duration::from_millis(duration.ms);
                let opened =
                    events::open_session(&session.operator_wallet(&key)?, holder, lifetime)?;
                Ok(Output::json_document(&serde_json::to_string(&opened)?))
            }
            Self::List => list::run(session),
            Self::Cancel { id } => {
                let client = session.client()?;
                start::cancel(&client, id.resolve(&client)?)
            }
            Self::Show { id } => {
                let client = session.client()?;
                report::output(
                    &client,
                    &session.testnet_nodes(),
                    None,
                    &events::show(&client, id.resolve(&client)?)?,
                )
            }
        }
    }
}

/// Returns the message of a broadcast. Stdin is read only on request, because a script's stdin may
/// never close.
fn payload(text: Option<String>) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match text.as_deref() {
        Some("-") => {
            std::io::stdin()
                .take(MAX_PAYLOAD_LEN as u64 + 1)
                .read_to_end(&mut bytes)
                .context("cannot read stdin")?;
        }
        Some(text) => bytes.extend(text.bytes()),
        None => {}
    }
    if bytes.len() > MAX_PAYLOAD_LEN {
        let advice = "send larger data with --file";
        return Err(UsageError(format!(
            "the message exceeds the limit of {MAX_PAYLOAD_LEN} bytes; {advice}"
        ))
        .into());
    }
    Ok(bytes)
}

impl ActionOptions {
    fn apply(&self, order: EventRequest) -> EventRequest {
        let timeout = self
            .timeout
            .map(|timeout| Duration::from_millis(timeout.ms));
        EventRequest {
            minimum: self.minimum,
            timeout,
            ..order
        }
    }

    /// Returns the state to wait for. A stricter requirement than the default quorum needs the
    /// final counts.
    fn until(&self, order: &EventRequest) -> Until {
        let is_strict =
            order.confidence_ppm.is_some() || order.minimum.is_some() || !order.to.is_empty();
        if self.wait_all || is_strict {
            Until::Complete
        } else {
            Until::Decided
        }
    }
}

/// Extracts a question keyword from free text, such as "what is your context hash?".
fn parse_question(text: &str) -> Result<QuestionKind, UnknownQuestion> {
    let normalized = text.to_lowercase().replace([' ', '-'], "_");
    match QuestionKind::ALL
        .into_iter()
        .find(|kind| normalized.contains(kind.name()))
    {
        Some(kind) => Ok(kind),
        None => text.parse(),
    }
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
        self.lead.map_or(When::Best, |lead| When::In {
            us: lead.us(),
            if_near,
        })
    }

    /// Builds the event request from these options.
    fn order(&self, kind: EventKind, payload: Vec<u8>) -> EventRequest {
        let strategy =
            if kind == EventKind::Ask && self.lead.is_none() && self.confidence_ppm.is_none() {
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
            to: self.to.clone(),
            payload,
            priority: self.priority,
            session: self.session,
            ..EventRequest::cascade(strategy)
        }
    }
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
    fn only_a_question_is_sent_at_once() {
        let strategy = |kind| {
            Typed::parse_from(["event"])
                .options
                .order(kind, Vec::new())
                .strategy
        };
        assert_eq!(
            [EventKind::Ask, EventKind::Broadcast].map(strategy),
            [Strategy::AtOnce, Strategy::Hold]
        );
    }

    #[test]
    fn maps_free_form_questions_to_keywords() {
        assert_eq!(
            parse_question("what is your context hash?"),
            Ok(QuestionKind::ContextHash)
        );
        assert_eq!(parse_question("State"), Ok(QuestionKind::State));
        assert!(parse_question("why?").is_err());
    }
}
