//! The owner's control over the jobs on this machine: list them, stop them, and drain the node
//! before a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::data_sets::{AddedDataSet, DataSet, RemovedDataSet};
use mesh30k_api::diagnosis::{Finding, FindingKind, Severity};
use mesh30k_api::jobs::{JobList, StoppedJobs, UncollectedResults};
use mesh30k_api::resources::{OfferState, ResourceOffer};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::private_file::FileError;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use mesh30k_types::host_dir::DirName;
use tokio::time::{sleep, timeout};

use crate::executor::{Executor, ModelLimits, ModelNeeds, ModelReservation};
use crate::host::Host;
use crate::services::blocking;

/// How long a stopping node waits for its jobs to save their checkpoints.
const SAVE_WAIT: Duration = Duration::from_secs(240);
/// How long it then waits for the requesters to copy those checkpoints.
const COPY_WAIT: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// A handle to the jobs on this machine.
#[derive(Clone)]
pub struct Machine {
    pub(crate) executor: Arc<Executor>,
    pub(crate) host: Arc<Host>,
}

impl Machine {
    /// Returns the jobs, and the progress of a drain.
    pub fn jobs(&self) -> JobList {
        // These reads follow the stages of a job's life, so a job that advances in between is still
        // seen.
        let is_draining = self.executor.is_draining();
        let jobs = self.executor.jobs();
        let at_risk = self.host.runs_at_risk();
        let is_idle = jobs.is_empty() && at_risk.is_empty();

        let mut counts = BTreeMap::new();
        for run in at_risk
            .iter()
            .filter(|run| run.has_ended && run.requester != self.host.me())
        {
            *counts.entry(run.requester).or_default() += 1;
        }
        let uncollected = counts
            .into_iter()
            .map(|(requester, count)| UncollectedResults { requester, count });

        let is_drained = is_draining && is_idle;
        JobList {
            is_draining,
            is_drained,
            jobs,
            uncollected: uncollected.collect(),
        }
    }

    /// Returns whether [`Self::save_checkpoints`] has anything to do.
    pub fn has_jobs_with_checkpoints(&self) -> bool {
        self.executor.job_table.has_jobs_with_checkpoints()
    }

    /// Stops the jobs that have checkpoints, before the node stops. A checkpoint that its requester
    /// does not copy in time is delivered after the restart.
    pub async fn save_checkpoints(&self) {
        self.executor.job_table.drain_until_restart();
        wait_while(SAVE_WAIT, || self.has_jobs_with_checkpoints()).await;
        wait_while(COPY_WAIT, || self.host.has_checkpoints()).await;
    }

    /// Stops jobs. Their requesters run them again elsewhere, and count no failure.
    #[must_use]
    pub fn stop(&self, ids: &[u64]) -> StoppedJobs {
        let answer = self.executor.job_table.stop(ids);
        tracing::info!(count = answer.stopped.len(), "the owner stopped jobs");
        answer
    }

    /// Starts or ends a drain. The setting survives a restart.
    ///
    /// # Errors
    /// Fails without any change if the setting cannot be stored.
    pub async fn set_draining(&self, is_draining: bool) -> Result<(), FileError> {
        let table = Arc::clone(&self.executor.job_table);
        blocking(move || table.set_draining(is_draining)).await?;
        tracing::info!(is_draining, "the owner changed whether the node takes jobs");
        Ok(())
    }

    /// Returns the data sets that the owner has added, including those whose directory is gone.
    pub fn data_sets(&self) -> Vec<DataSet> {
        self.executor.data_sets.list()
    }

    /// Offers a directory to native jobs, and returns it with its canonical path. The offer
    /// survives a restart.
    ///
    /// # Errors
    /// Fails if the name is taken, or if jobs must not or cannot read the directory.
    pub async fn add_data_set(&self, data_set: DataSet) -> Result<AddedDataSet, Failure> {
        Box::pin(
            self.executor
                .data_sets
                .add(&self.executor.services.native, data_set),
        )
        .await
    }

    /// Stops offering a data set, and ends the jobs that use it.
    ///
    /// # Errors
    /// Fails if there is no such data set, or the change cannot be stored.
    pub async fn remove_data_set(&self, name: DirName) -> Result<RemovedDataSet, Failure> {
        let DataSet { name, dir } = self.executor.data_sets.remove(name).await?;
        let ended = self.executor.end_withdrawn_jobs();
        Ok(RemovedDataSet { name, dir, ended })
    }

    /// Deletes the files that this machine keeps of the projects of another node.
    pub fn remove_projects_of(&self, node: NodeId) {
        self.executor.trim_projects(Some(node));
    }

    /// Returns the most that a model can ever get here.
    pub fn model_limits(&self) -> ModelLimits {
        self.executor.model_limits()
    }

    /// Waits for a model's memory and GPUs, in the queue of the jobs. Dropping the future leaves
    /// the queue. If there is room, it completes when it is first polled.
    ///
    /// # Errors
    /// Returns `Declined` at once if the model can never fit. Fails with another code if the node
    /// is draining, or if the owner stops the waiting model.
    pub async fn reserve_model(
        &self,
        name: AgentName,
        needs: ModelNeeds,
    ) -> Result<ModelReservation, Failure> {
        self.executor.reserve_model(name, needs).await
    }

    /// Returns a warning while the node is draining.
    pub fn drain_finding(&self) -> Option<Finding> {
        let finding = Severity::Warn.of(
            FindingKind::Draining,
            "this node is draining, and takes no new jobs",
        );
        self.executor
            .is_draining()
            .then(|| finding.with_remedy("to take jobs again, run `mesh30k node resume`"))
    }

    /// Returns `offer`, or an empty offer while the node is draining.
    pub(crate) fn restrict(&self, offer: ResourceOffer) -> ResourceOffer {
        if !self.executor.is_draining() {
            return offer;
        }
        let reason = "it takes no new jobs until `mesh30k node resume`".to_owned();
        ResourceOffer {
            state: OfferState::Draining,
            slots: 0,
            memory_mib: 0,
            reason,
        }
    }
}

async fn wait_while(limit: Duration, condition: impl Fn() -> bool + Sync) {
    let waiting = async {
        while condition() {
            sleep(POLL_EVERY).await;
        }
    };
    drop(timeout(limit, waiting).await);
}
