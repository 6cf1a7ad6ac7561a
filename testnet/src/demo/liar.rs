//! Part of the demo's task step: makes one host lie about its results, and checks that it is caught and not
//! paid.
//!
//! The liar gets a task of its own, because placement might not choose it among several hosts. The
//! demo does not prove the lie on the ledger. A proof would jail the node, which the user still
//! needs after the demo.

use anyhow::{Context as _, Result};
use mesh30k_api::harness::{Fault, Injection};
use mesh30k_api::mesh::AgentParams;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_api::tasks::TaskStatus;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use serde::Serialize;

use super::DemoContext;
use super::grid_task::{COLUMNS, INPUT_FILE, MODULE_FILE};
use super::requester::{Requester, TIMEOUT};
use crate::bonds::HOST_BOND;

/// What happened to the lying host.
#[derive(Clone, Debug, Serialize)]
pub struct Liar {
    pub host: NodeId,
    /// The task that only this host was allowed to run.
    pub task: Hash,
    /// True if the requester's node found that the host's receipt was false.
    pub is_caught: bool,
    /// The amount by which the task reduced the payer's balance on the ledger, in uFTNS.
    pub paid_uftns: u64,
}

impl Liar {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if !self.is_caught {
            failures.push(format!(
                "node {} lied and was not caught; see `mesh30k task show {}`",
                self.host, self.task
            ));
        }
        if self.paid_uftns > 0 {
            failures.push(format!(
                "the false result of node {} cost {}",
                self.host,
                Uftns(self.paid_uftns)
            ));
        }
        failures
    }
}

/// Runs a task that Bob pays for on a lying host, and prints the outcome. The host is honest again
/// afterwards. Returns `None` if the testnet cannot spare a host.
pub(super) fn catch(stage: &DemoContext<'_>, requester: &Requester<'_>) -> Result<Option<Liar>> {
    let node = &requester.client;
    let Some((host, host_api)) = choose(stage, &node.tasks()?)? else {
        return Ok(None);
    };

    let query = AgentParams {
        node: Some(host),
        limit: Some(1),
        ..AgentParams::default()
    };
    let agents = host_api.call(routes::MESH_AGENTS.query(&query))?;
    let agent = agents
        .first()
        .with_context(|| format!("node {host} has no agents"))?
        .agent;

    let inject = |fault: Option<Fault>| {
        host_api.call(routes::INJECT_CONFLICT.with(&Injection::Fault {
            agents: vec![agent],
            fault,
        }))
    };
    let balance = || {
        node.account(&stage.bob.account())
            .map(|row| row.balance_uftns.0)
    };

    // The fault is removed before any error of the run is returned.
    let before_uftns = balance()?;
    inject(Some(Fault::WrongOutput))?;
    let checked = run_until_checked(stage, requester, host);
    inject(None)?;
    let TaskStatus { id, state, .. } = checked?;

    // The task has no other host to fall back on.
    if !state.has_ended() {
        node.cancel_task(&id)?;
    }
    let is_caught = node.wait_task(&id)?.liars.contains(&host);
    let liar = Liar {
        host,
        task: id,
        is_caught,
        paid_uftns: before_uftns.saturating_sub(balance()?),
    };

    if liar.failures().is_empty() {
        show(stage, &liar);
    }
    Ok(Some(liar))
}

/// Chooses the last host, which is the least likely to be a validator, provided that an honest host
/// remains. On a resumed testnet, the requester still avoids the hosts that lied in its `earlier`
/// tasks.
fn choose<'a>(
    stage: &'a DemoContext<'_>,
    earlier: &[TaskStatus],
) -> Result<Option<(NodeId, &'a ApiClient)>> {
    let statuses: Vec<Status> = stage.ask_all(&routes::STATUS)?;
    let hosts = statuses
        .iter()
        .zip(&stage.clients)
        .skip(1)
        .filter_map(|(status, api)| Some((status.node?, api)));
    let mut trusted: Vec<_> = hosts
        .filter(|(host, _)| !earlier.iter().any(|task| task.liars.contains(host)))
        .collect();
    if trusted.len() < 2 {
        return Ok(None);
    }
    Ok(trusted.pop())
}

/// Submits a task to `host`, and waits until it has ended or the host has been caught.
fn run_until_checked(
    stage: &DemoContext<'_>,
    requester: &Requester<'_>,
    host: NodeId,
) -> Result<TaskStatus> {
    let columns = COLUMNS.join(" ");
    let mut status = requester.submit(&format!(
        "{MODULE_FILE} {TIMEOUT} --input {INPUT_FILE} --host {host} --rerun --key bob -- {columns}"
    ))?;
    while !status.state.has_ended() && status.liars.is_empty() {
        stage.stop.check()?;
        status = requester.client.poll_task(&status.id, status.version)?;
    }
    Ok(status)
}

fn show(stage: &DemoContext<'_>, liar: &Liar) {
    let host = liar.host;
    let task = liar.task.short();
    stage.console.text(&format!(
        "The test harness made node {host} lie, and Bob sent it a job. Bob's node ran the job \
         again before paying and got another output. It paid nothing, and avoids node {host} for a \
         day."
    ));
    stage.details.text(&format!(
        "`mesh30k task prove {task}` would also slash the liar's bond of {HOST_BOND}."
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncaught_or_paid_liar_fails_step() {
        let good = Liar {
            host: NodeId(8),
            task: Hash::ZERO,
            is_caught: true,
            paid_uftns: 0,
        };
        assert!(good.failures().is_empty());
        assert_eq!(
            Liar {
                is_caught: false,
                ..good
            }
            .failures()
            .len(),
            1
        );
        assert_eq!(
            Liar {
                paid_uftns: 1,
                ..good
            }
            .failures()
            .len(),
            1
        );
    }
}
