//! `mesh30k task open | work`: the steps of `task run` as separate commands.

use anyhow::Result;
use clap::Args;
use mesh30k_api::tasks::DispatchAnswer;
use mesh30k_client::tasks::{self, TaskOrder};
use mesh30k_ledger::types::{AgentId, EscrowId};
use mesh30k_terminal::millis;

use super::{TaskArgs, TaskInput, print, print_progress, read_order};
use crate::exit::UsageError;
use crate::output::{json, line, table};
use crate::session::Session;
use crate::units;

/// Maximum lifetime of an escrow: one year, which is the ledger's limit.
const HOURS_MAX: u64 = 365 * 24;

/// Arguments of `mesh30k task open`.
#[derive(Args)]
pub(crate) struct OpenArgs {
    #[command(flatten)]
    task: TaskArgs,
    /// Hours until the escrow expires and unpaid parts are refunded.
    #[arg(long, default_value_t = 48, value_parser = clap::value_parser!(u64).range(1..=HOURS_MAX))]
    hours: u64,
    /// Key that signs and pays.
    #[arg(long)]
    key: String,
}

/// Arguments of `mesh30k task work`.
#[derive(Args)]
pub(crate) struct WorkArgs {
    /// Escrow ID of the task, or the ID of the market order or auction.
    escrow: EscrowId,
    #[command(flatten)]
    what: TaskInput,
    /// Agent to try first [default for a market order or auction: one of the payee's agents]
    #[arg(long)]
    agent: Option<AgentId>,
    /// Run the parts without paying. Pay later by rerunning without this flag, or let the host claim its payment.
    #[arg(long)]
    unpaid: bool,
    /// Key that opened the escrow.
    #[arg(long)]
    key: String,
}

pub(super) fn open(session: &Session, args: &OpenArgs) -> Result<()> {
    let order = TaskOrder { deadline_ms: args.hours.saturating_mul(3_600_000), ..args.task.order(session)? };
    let escrow = tasks::open(&session.wallet(&args.key)?, &order)?;
    if session.wants_json() {
        return json(&serde_json::json!({ "escrow": escrow }));
    }
    let opened = session.client()?.escrow(&escrow)?;
    line(format!("task opened as {escrow}: {} locked for {} parts", opened.escrow.locked, args.task.parts));
    line(format!("  run it: mesh30k task work {escrow} {} --key {}", args.task.what.module, args.key));
    line(format!("  or get a refund: mesh30k task cancel {escrow} --key {}", args.key));
    Ok(())
}

pub(super) fn work(session: &Session, args: &WorkArgs) -> Result<()> {
    let seen = session.client()?.escrow(&args.escrow)?;
    let parts: Vec<u32> = (0..seen.escrow.parts).filter(|part| !seen.escrow.is_released(*part)).collect();
    if parts.is_empty() {
        return Err(UsageError(format!("all parts of {} are already paid", args.escrow)).into());
    }
    let order = TaskOrder {
        agent: args.agent.or_else(|| seen.payee.and_then(|payee| payee.agent)),
        ..read_order(session, &args.what, seen.escrow.parts)?
    };
    let module = order.module.hash()?;
    if module != seen.escrow.module {
        let (found, wanted) = (&args.what.module, seen.escrow.module);
        return Err(UsageError(format!("module `{found}` has hash {module}, but the escrow pays for {wanted}")).into());
    }
    let quiet = session.wants_json();
    if args.unpaid {
        let done = tasks::work_unpaid(&session.client()?, &order, args.escrow, &parts, &|progress| {
            print_progress(quiet, progress)
        })?;
        return print_unpaid(session, args.escrow, &done);
    }
    let wallet = session.wallet(&args.key)?;
    let result = tasks::work(&wallet, &order, args.escrow, &parts, &|progress| print_progress(quiet, progress))?;
    print(session, &args.what.module, &result)
}

fn print_unpaid(session: &Session, escrow: EscrowId, done: &[(u32, DispatchAnswer)]) -> Result<()> {
    if session.wants_json() {
        let rows = done.iter().map(|(part, answer)| serde_json::json!({ "part": part, "answer": answer }));
        return json(&rows.collect::<Vec<_>>());
    }
    let cells = done.iter().map(|(part, answer)| {
        vec![
            part.to_string(),
            answer.agent.to_string(),
            answer.host.to_string(),
            millis(answer.wall_us),
            units::energy(answer.energy_mj),
            units::carbon(answer.carbon_ug),
        ]
    });
    table(&["part", "agent", "node", "took", "energy", "CO2e"], &[0, 1, 2, 3, 4, 5], cells.collect());
    line(format!("{} parts done and not paid; a host can claim its payment with:", done.len()));
    line(format!("  mesh30k market claim part {escrow} PART --key DATA/keys/account.key"));
    Ok(())
}
