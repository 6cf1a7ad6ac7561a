//! Finds the stored plans and the runs that a command's argument means.

use std::collections::BTreeSet;
use std::env;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use mesh30k_api::routes;
use mesh30k_api::runs::RunChangeParams;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::api::{PlanRow, RunDetail, RunRow};
use mesh30k_text::CommandLine;

use super::plan_file::PlanFile;
use crate::cmd::task::reconnect::retrying;
use crate::exit::UsageError;

/// Timeout of a long poll for a run's next change.
const POLL_MS: u64 = 5_000;
/// Delay before each long poll, so that a run with many calls does not exhaust the API's rate
/// limit.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// The plans and runs that match an argument, newest first.
pub(super) struct Selection {
    /// Empty if the argument is a run's id.
    pub(super) plans: Vec<PlanRow>,
    pub(super) runs: Vec<RunRow>,
}

impl Selection {
    /// Tries `target` as a file, as a plan's name, and as the start of a run's id or a plan's hash.
    /// `None` matches all.
    pub(super) fn find(client: &ApiClient, target: Option<&str>) -> Result<Self> {
        let all = Self {
            plans: client.call(routes::PLANS)?,
            runs: client.call(routes::RUNS)?,
        };
        let Some(target) = target else { return Ok(all) };
        if !Path::new(target).is_file() {
            return all.named(target);
        }
        let file = PlanFile::read(Path::new(target))?;
        let name = file.name();
        let found = all.of_plans(|plan| plan.folder == file.folder && plan.name == name);
        if found.plans.is_empty() {
            let run = CommandLine::new("mesh30k plan run").path(target);
            bail!("the node does not know {target} yet; start with `{run}`");
        }
        Ok(found)
    }

    fn named(mut self, target: &str) -> Result<Self> {
        let prefix = target.to_ascii_lowercase();
        let ids = self
            .plans
            .iter()
            .map(|plan| plan.hash)
            .chain(self.runs.iter().map(|run| run.id));
        let ids: Vec<Hash> = ids
            .filter(|id| !prefix.is_empty() && id.to_string().starts_with(&prefix))
            .collect();
        let is_name = self.plans.iter().any(|it| it.name == target)
            || self.runs.iter().any(|it| it.name == target);

        match ids[..] {
            // An id of the printed length takes precedence over a name. Otherwise a token could
            // name its plan after another plan's id.
            [id] if !is_name || target.len() >= id.short().len() => {
                if self.runs.iter().any(|run| run.id == id) {
                    self.runs.retain(|run| run.id == id);
                    return Ok(Self {
                        plans: Vec::new(),
                        runs: self.runs,
                    });
                }
                Ok(self.of_plans(|plan| plan.hash == id))
            }
            _ if is_name => {
                self.plans.retain(|plan| plan.name == target);
                self.runs.retain(|run| run.name == target);
                self.in_one_folder(target)
            }
            [] => Err(UsageError(format!(
                "`{target}` is not a file, a plan or a run; see `mesh30k plan list`"
            ))
            .into()),
            _ => Err(UsageError(format!(
                "{} ids start with `{target}`; give more digits",
                ids.len()
            ))
            .into()),
        }
    }

    /// Keeps the plans of the current directory, if it has any. Fails if `name` still means plans
    /// in several folders.
    fn in_one_folder(self, name: &str) -> Result<Self> {
        if let Ok(here) = env::current_dir()
            && self.plans.iter().any(|plan| plan.folder == here)
        {
            return Ok(self.of_plans(|plan| plan.folder == here));
        }

        let folders = self.plans.iter().map(|plan| plan.folder.display());
        let mut places: BTreeSet<String> = folders.map(|folder| folder.to_string()).collect();
        // The folder of an evicted plan is unknown, so its hash stands for it.
        for run in &self.runs {
            if self.plans.iter().all(|plan| plan.hash != run.plan) {
                places.insert(format!("that of plan {}", abbreviated(&run.plan)));
            }
        }

        if places.len() > 1 {
            bail!(UsageError(format!(
                "`{name}` names plans in several folders: {}; give the plan's file, or an id from \
                 `mesh30k plan list`",
                Vec::from_iter(places).join(", ")
            )));
        }
        Ok(self)
    }

    fn of_plans(mut self, is_wanted: impl Fn(&PlanRow) -> bool) -> Self {
        self.plans.retain(is_wanted);
        self.runs
            .retain(|run| self.plans.iter().any(|plan| plan.hash == run.plan));
        self
    }
}

/// Returns the latest run that matches `target`.
pub(super) fn latest_run(client: &ApiClient, target: Option<&str>) -> Result<RunRow> {
    let Some(run) = Selection::find(client, target)?.runs.into_iter().next() else {
        bail!(
            "{} has not run yet; see `mesh30k plan list`",
            target.unwrap_or("a plan on this node")
        );
    };
    Ok(run)
}

/// Waits for a run to change, also across a restart of the node. It may return the same version.
pub(super) fn next_change(client: &ApiClient, run: &RunRow) -> Result<RunDetail> {
    thread::sleep(POLL_INTERVAL);
    let query = RunChangeParams {
        after: Some(run.version),
        wait_ms: POLL_MS,
    };
    Ok(retrying(|| {
        client.call(routes::RUN.at(&run.id).query(&query))
    })?)
}

/// Returns whether a plan's schedule is active, even if it cannot start runs now.
pub(super) const fn is_scheduled(plan: &PlanRow) -> bool {
    plan.next_run.is_some() || plan.problem.is_some()
}

/// Abbreviates a plan's hash to 16 digits. Other ids are shorter, but a token could brute-force a
/// plan with the same short prefix.
pub(super) fn abbreviated(hash: &Hash) -> String {
    format!("{:.16}", hash.to_string())
}
