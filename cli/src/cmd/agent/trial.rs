//! The end of attaching: the agent is found in the mesh, and tried once.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::{AttachedRow, TrialAnswer, TrialRequest};
use mesh30k_api::client::operations::{FindOrder, find};
use mesh30k_api::client::tasks::{self, Module, TaskError, TaskOrder};
use mesh30k_api::client::wallet::Wallet;
use mesh30k_api::client::{ApiClient, councils};
use mesh30k_api::councils::CouncilRequest;
use mesh30k_ledger::types::Uftns;
use mesh30k_terminal::millis;

use super::attach::say;
use crate::output::note;
use crate::session::Session;

/// Together four heartbeats.
const LOOKS_MAX: usize = 200;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Characters of question and answer that are shown.
const SHOWN_CHARS_MAX: usize = 66;
const FAILED: &str = "the trial failed (give it another input with --trial TEXT, or none with --no-trial)";

/// The key with money to play with, where the node is one of a local testnet.
pub(super) fn demo_key(session: &Session) -> Option<&'static str> {
    (!session.testnet_nodes().is_empty()).then_some("alice")
}

/// Waits until the registry has the agent, where tasks look for it.
pub(super) fn wait_listed(client: &ApiClient, row: &AttachedRow) -> Result<()> {
    let capabilities = row.skill.capabilities().names().map(str::to_owned).collect();
    let order = FindOrder { capabilities, n: Some(10_000), ..FindOrder::default() };
    for _ in 0..LOOKS_MAX {
        if find(client, &order)?.iter().any(|found| (found.agent, found.name) == (row.agent, Some(row.name))) {
            return Ok(());
        }
        thread::sleep(LOOK_EVERY);
    }
    note("The mesh does not list it as active yet; see `mesh30k status`.");
    Ok(())
}

/// One task, paid by `key`, or by the demo account of a local network; else by nobody.
pub(super) fn run(
    session: &Session,
    owner: &ApiClient,
    row: &AttachedRow,
    input: &str,
    key: Option<&str>,
) -> Result<()> {
    say(session, format!("  trial    {}", shown(input)));
    let mut bought = None;
    if let Some(key) = key.or_else(|| demo_key(session)) {
        match paid(&session.wallet(key)?, row, input) {
            // No fault of the agent's, as when several are attached at once and one account pays for all.
            Err(TaskError::Wallet(error)) => note(format_args!("{key} could not pay for the trial: {error}")),
            answer => bought = answer.context(FAILED)?.map(|answer| (answer, format!("paid by {key}"))),
        }
    }
    let (answer, how) = match bought {
        Some(bought) => bought,
        None => {
            let answer =
                owner.post(&format!("/v1/agents/{}/trial", row.name), &TrialRequest { input: input.to_owned() });
            (answer.context(FAILED)?, "had it been paid".to_owned())
        }
    };
    say(session, format!("  answer   {}", shown(&answer.output)));
    say(session, format!("  price    {} for {}, {how}", answer.price_uftns, millis(answer.wall_us)));
    Ok(())
}

/// One event. The agent has shown that it works: missing this is no reason to detach it.
pub(super) fn rehearse(session: &Session, owner: &ApiClient, row: &AttachedRow, input: &str) {
    say(session, format!("  event    {}", event(owner, row, input).unwrap_or_else(|error| error.to_string())));
}

/// A council of one.
fn event(owner: &ApiClient, row: &AttachedRow, input: &str) -> Result<String> {
    let request = CouncilRequest { question: input.to_owned(), agents: vec![row.agent], ..CouncilRequest::default() };
    let report = councils::wait(owner, councils::convene_own(owner, &request)?.council)?;
    let member = report.members.first().context("it was not asked")?;
    let (ready_us, revealed_us) = member.ready_us.zip(member.revealed_us).context(member.state)?;
    Ok(format!(
        "ready {} before T, released {} after it",
        millis(ready_us.unsigned_abs()),
        millis(revealed_us.unsigned_abs())
    ))
}

fn paid(wallet: &Wallet, row: &AttachedRow, input: &str) -> Result<Option<TrialAnswer>, TaskError> {
    let order = TaskOrder::new(Module::Skill { skill: row.skill, name: Some(row.name) }, vec![input.into()]);
    let order =
        TaskOrder { agent: Some(row.agent), amount_per_part: order.amount_per_part.max(row.price_uftns), ..order };
    Ok(tasks::run(wallet, &order, &|_| ())?.parts.pop().map(|part| TrialAnswer {
        output: String::from_utf8_lossy(&part.output).into_owned(),
        wall_us: part.wall_us,
        price_uftns: Uftns(part.price_uftns),
    }))
}

fn shown(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let more = if text.chars().count() > SHOWN_CHARS_MAX { "..." } else { "" };
    text.chars().take(SHOWN_CHARS_MAX).chain(more.chars()).collect()
}
