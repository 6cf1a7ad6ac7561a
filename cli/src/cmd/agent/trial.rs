//! The last step of attaching an agent: waits until the agent appears in its sector's agent registry, then runs a trial
//! task.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::agents::{AttachedRow, TrialAnswer, TrialRequest};
use mesh30k_api::councils::CouncilRequest;
use mesh30k_client::operations::{FindRequest, find};
use mesh30k_client::tasks::{self, Module, TaskError, TaskOrder};
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, councils};
use mesh30k_ledger::types::Uftns;
use mesh30k_terminal::millis;

use super::attach::say;
use crate::output::note;
use crate::session::Session;

/// Maximum number of times to poll the agent registry. The total wait equals four heartbeat intervals.
const POLLS_MAX: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of characters shown of the trial's input and output.
const SHOWN_CHARS_MAX: usize = 66;
const FAILED: &str = "the trial failed (change its input with --trial TEXT, or skip it with --no-trial)";

/// Returns the name of the funded demo key if the node belongs to a local testnet.
pub(super) fn demo_key(session: &Session) -> Option<&'static str> {
    (!session.testnet_nodes().is_empty()).then_some("alice")
}

/// Waits until the agent is listed in the registry, so that tasks can find it.
pub(super) fn wait_listed(client: &ApiClient, row: &AttachedRow) -> Result<()> {
    let capabilities = row.skill.capabilities().names().map(str::to_owned).collect();
    let order = FindRequest { capabilities, n: Some(10_000), ..FindRequest::default() };
    for _ in 0..POLLS_MAX {
        if find(client, &order)?.iter().any(|found| (found.agent, found.name) == (row.agent, Some(row.name))) {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
    }
    note("The agent is not listed as active yet; see `mesh30k status`.");
    Ok(())
}

/// Runs one trial task. `key` pays for it, or else the demo account of a local testnet. If neither exists, the task is
/// unpaid.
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
            // A failed payment is not the agent's fault, so fall back to an unpaid trial. Payment can fail when several
            // agents attach at once and pay from the same account.
            Err(TaskError::Wallet(error)) => note(format_args!("{key} could not pay for the trial: {error}")),
            answer => bought = answer.context(FAILED)?.map(|answer| (answer, format!("paid by {key}"))),
        }
    }
    let (answer, how) = match bought {
        Some(bought) => bought,
        None => {
            let answer =
                owner.post(&format!("/v1/agents/{}/trial", row.name), &TrialRequest { input: input.to_owned() });
            (answer.context(FAILED)?, "not charged".to_owned())
        }
    };
    say(session, format!("  answer   {}", shown(&answer.output)));
    say(session, format!("  price    {} for {}, {how}", answer.price_uftns, millis(answer.wall_us)));
    Ok(())
}

/// Runs one trial event. Errors are printed but not returned, because the trial task has already shown that the agent
/// works.
pub(super) fn run_trial_event(session: &Session, owner: &ApiClient, row: &AttachedRow, input: &str) {
    say(session, format!("  event    {}", event(owner, row, input).unwrap_or_else(|error| error.to_string())));
}

/// Runs the trial event, which is a council (commit-reveal poll) with this agent as its only member.
fn event(owner: &ApiClient, row: &AttachedRow, input: &str) -> Result<String> {
    let request = CouncilRequest { question: input.to_owned(), agents: vec![row.agent], ..CouncilRequest::default() };
    let report = councils::wait(owner, councils::convene_own(owner, &request)?.council)?;
    let member = report.members.first().context("the agent was not included in the trial event")?;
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
