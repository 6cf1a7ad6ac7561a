//! Delegation: runs a task on the best matching agent.

use mesh30k_api::mesh::FoundRow;
use mesh30k_ledger::types::Capabilities;

use super::OperationError;
use super::find::{FindRequest, find};
use crate::tasks::{self, Module, Progress, TaskOrder, TaskResult};
use crate::wallet::Wallet;

/// Maximum number of agents to search when looking for an agent by name.
const NAMED_AMONG: usize = 10_000;

/// Runs `order` on the best capable agent that matches `wanted`. `wallet` pays for the task.
///
/// If that agent fails, the node retries on other agents. The result shows which agent did the work.
///
/// # Errors
/// Returns [`OperationError::NoMatchingAgent`] if no agent matches. Otherwise the same as [`tasks::run`].
pub fn delegate(
    wallet: &Wallet,
    wanted: &FindRequest,
    order: TaskOrder,
    on_progress: &(dyn Fn(Progress) + Sync),
) -> Result<(FoundRow, TaskResult), OperationError> {
    let (needed, name) = match order.module {
        Module::Skill { skill, name } => (skill.capabilities(), name),
        Module::Named(_) | Module::Bytes(_) => (Capabilities::COMPUTE, None),
    };
    let mut wanted = FindRequest { n: Some(name.map_or(1, |_| NAMED_AMONG)), ..wanted.clone() };
    wanted.capabilities.extend(needed.names().map(str::to_owned));
    let best = find(wallet.client(), &wanted)?.into_iter().find(|row| name.is_none() || row.name == name);
    let best = best.ok_or(OperationError::NoMatchingAgent)?;
    let order = TaskOrder { agent: Some(best.agent), ..order };
    let result = tasks::run(wallet, &order, on_progress)?;
    Ok((best, result))
}
