//! A task to the best agent for it.

use mesh30k_ledger::types::Capabilities;

use super::OperationError;
use super::find::{FindOrder, find};
use crate::client::tasks::{self, Module, Progress, TaskOrder, TaskResult};
use crate::client::wallet::Wallet;
use crate::mesh::FoundRow;

/// Agents among which one of a name is looked for.
const NAMED_AMONG: usize = 10_000;

/// Finds the best agent that can do the task and is as `wanted`, and has it do `order`, paid by the wallet. Should it fail,
/// the node offers the task to others, which the result shows.
///
/// # Errors
/// [`OperationError::Nobody`] when no agent is as wanted; else as [`tasks::run`].
pub fn delegate(
    wallet: &Wallet,
    wanted: &FindOrder,
    order: TaskOrder,
    tell: &(dyn Fn(Progress) + Sync),
) -> Result<(FoundRow, TaskResult), OperationError> {
    let (needed, name) = match order.module {
        Module::Skill { skill, name } => (skill.capabilities(), name),
        Module::Named(_) | Module::Bytes(_) => (Capabilities::COMPUTE, None),
    };
    let mut wanted = FindOrder { n: Some(name.map_or(1, |_| NAMED_AMONG)), ..wanted.clone() };
    wanted.capabilities.extend(needed.names().map(str::to_owned));
    let best = find(wallet.client(), &wanted)?.into_iter().find(|row| name.is_none() || row.name == name);
    let best = best.ok_or(OperationError::Nobody)?;
    let order = TaskOrder { agent: Some(best.agent), ..order };
    let result = tasks::run(wallet, &order, tell)?;
    Ok((best, result))
}
