//! `mesh30k event council`: attached agents answer each alone, and all answers are revealed at one instant.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_api::client::events::{EventOrder, IfNear, When};
use mesh30k_api::client::{ApiClient, councils};
use mesh30k_api::councils::{CouncilReport, CouncilRequest, MemberRow};
use mesh30k_core::council::MAX_MEMBERS;
use mesh30k_core::event::{EventKind, Session as EventSession, Strategy};
use mesh30k_core::time::MeshTimeUs;
use mesh30k_ledger::types::AgentId;
use mesh30k_terminal::{millis, wrap};

use crate::files::{create, read_json};
use crate::output::{json, line, or_dash, table};
use crate::session::Session;

const COLUMNS: usize = 80;
/// What a node takes in one request.
const TRANSCRIPT_BYTES_MAX: u64 = 4 << 20;

/// The question, and who is asked.
#[derive(Args)]
pub(crate) struct Council {
    /// Ask for a word or a number, so that answers can be equal.
    question: String,
    /// Ask only so many, drawn at random from all whose program is there.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_MEMBERS as i64))]
    sample: Option<u32>,
    /// Only these agents, by number.
    #[arg(long, value_delimiter = ',')]
    agents: Vec<AgentId>,
    /// Ask people too.
    #[arg(long)]
    people: bool,
    /// T is so many milliseconds from now; foretold by what the members did before when not given.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(i64).range(1_000..=3_600_000))]
    in_ms: Option<i64>,
    /// Keep the transcript, which `mesh30k event verify` checks at any node.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Only the agents attached to your own node; this takes no key.
    #[arg(long, conflicts_with_all = ["key", "session"])]
    own: bool,
    /// The key that signs: an operator's, or that of a session.
    #[arg(long, default_value = "operator")]
    key: String,
    /// The session by which the key signs, as `mesh30k event session` printed it.
    #[arg(long, value_name = "FILE", value_parser = super::read_session)]
    session: Option<EventSession>,
}

impl Council {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        if let Some(out) = &self.out {
            ensure!(!out.exists(), "{} is there already; name another file with --out", out.display());
        }
        let Self { question, sample, agents, people, .. } = self;
        let request = CouncilRequest { question, sample, agents, people, in_us: self.in_ms.map(|ms| ms * 1_000) };
        let client = session.client()?;
        let begun = if self.own {
            councils::convene_own(&client.as_owner()?, &request)?
        } else {
            councils::convene(&session.wallet(&self.key)?, self.session, &request)?
        };
        print_question(session, &begun);
        let report = councils::wait(&client, begun.council)?;
        print_answers(session, &report)?;
        ensure!(!report.groups.is_empty(), "nobody answered; --in-ms gives more time, `mesh30k agent logs` says more");
        self.out.map_or(Ok(()), |out| create(&out, &serde_json::to_string_pretty(&report.transcript)?))
    }
}

/// `mesh30k event verify`.
pub(super) fn verify(session: &Session, file: &Path) -> Result<()> {
    let transcript = read_json(file, TRANSCRIPT_BYTES_MAX, "what `mesh30k event council --out` writes")?;
    let report = councils::verify(&session.client()?, &transcript)?;
    print_question(session, &report);
    print_answers(session, &report)
}

/// A cascade or broadcast that names attached agents is held until a T at which their programs are done.
pub(super) fn with_time_for_programs(client: &ApiClient, order: EventOrder) -> EventOrder {
    let reaches_programs = matches!(order.kind, EventKind::Cascade | EventKind::Broadcast)
        && order.strategy == Strategy::Hold
        && !order.agents.is_empty();
    if !reaches_programs || order.when != When::Best {
        return order;
    }
    let request =
        CouncilRequest { agents: order.agents.clone(), sample: Some(MAX_MEMBERS as u32), ..CouncilRequest::default() };
    // Refused when it names no program; whatever else is wrong is said by the event's own plan.
    let Ok(plan) = councils::plan(client, &request) else { return order };
    EventOrder { when: When::In { us: plan.lead_us, if_near: IfNear::Best }, ..order }
}

fn print_question(session: &Session, report: &CouncilReport) {
    if !session.wants_json() {
        wrap(&report.question, "", COLUMNS).iter().for_each(line);
        line(format!("A council of {}, sealed until T = {}", report.members.len(), MeshTimeUs(report.at_us)));
    }
}

fn print_answers(session: &Session, report: &CouncilReport) -> Result<()> {
    if session.wants_json() {
        return json(report);
    }
    for (number, group) in (1..).zip(&report.groups) {
        line("");
        line(format!("Answer {number}, by {} of {}", group.agents.len(), report.members.len()));
        group.answer.lines().flat_map(|text| wrap(text, "  │ ", COLUMNS)).for_each(line);
    }
    line("");
    let rows = report.members.iter().map(|member| row(report, member)).collect();
    table(&["agent", "name", "node", "answer", "ready", "revealed"], &[0, 2, 4, 5], rows);
    if !report.groups.is_empty() {
        line("");
        line("Proved: each answer matches its commitment and is signed by its host, and all");
        line("were fixed before any of them was revealed. The times are the hosts' own word.");
    }
    Ok(())
}

fn row(report: &CouncilReport, member: &MemberRow) -> Vec<String> {
    let group = report.groups.iter().position(|group| group.agents.contains(&member.agent));
    let from_target = |us: i64| format!("T{}{}", if us < 0 { '-' } else { '+' }, millis(us.unsigned_abs()));
    vec![
        member.agent.to_string(),
        member.name.clone(),
        member.host.to_string(),
        group.map_or_else(|| member.state.to_string(), |index| (index + 1).to_string()),
        or_dash(member.ready_us.map(from_target)),
        or_dash(member.revealed_us.map(from_target)),
    ]
}
