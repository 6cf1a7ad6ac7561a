//! What the requester knows and decides about the tunnels of its tasks.

use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_tasks_core::order::RunId;
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_wire::{RankRun, RanksRequest};
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::Failure;

use crate::requester::task::Task;
use crate::requester::tasks::Tasks;

/// The journal records the cost of model calls in at most this many steps of the task's limit.
const COST_STEPS: u64 = 100;

impl Task {
    /// Returns whether the submitter is the node's owner, or has a token that is not revoked.
    pub fn has_valid_submitter(&self) -> bool {
        match self.submitter().payer() {
            Payer::NodeAccount => true,
            Payer::Token(token) => self.0.context.services.tokens.job_rights(token).is_some(),
        }
    }

    /// Returns the limit on the cost of the jobs' model calls, and an upper bound on what they have
    /// cost.
    pub fn model_budget(&self) -> (Uftns, Uftns) {
        let record = self.0.task.record();
        (record.max_cost(), record.model_calls_cost())
    }

    /// Records the total cost of the jobs' model calls, so that a restart does not renew their
    /// budget.
    pub fn note_model_cost(&self, total: Uftns) {
        let (limit, recorded) = self.model_budget();
        if total > recorded {
            let rounded_up = total.saturating_add(Uftns(limit.0 / COST_STEPS));
            self.0
                .task
                .log(Event::ModelCallsCharged { total: rounded_up });
        }
    }

    /// Returns the runs that a part may have now, oldest first, each with its host.
    pub(crate) fn runs_in_progress(&self, part: u32) -> Result<Vec<(NodeId, RunId)>, Failure> {
        if !self.is_native() {
            return Err(Failure::invalid("only a native job has ports and shells"));
        }
        let record = self.0.task.record();
        if record.ended().is_some() || !record.waiting().contains(&part) {
            let id = self.0.task.id().short();
            return Err(Failure::invalid(format!(
                "part {part} is not running; see `mesh30k task show {id}`"
            )));
        }
        Ok(record
            .runs_of(part)
            .iter()
            .map(|run| (run.on.host, run.id))
            .collect())
    }

    pub(crate) fn may_call_models(&self, host: NodeId, run: RunId) -> bool {
        self.submission().spec.program.connectivity().has_models
            && self.has_valid_submitter()
            && self.is_running_on(host, run)
    }

    pub(crate) fn may_read_stdin(&self, host: NodeId, run: RunId) -> bool {
        self.submission().spec.options.streams_stdin && self.is_running_on(host, run)
    }

    fn is_running_on(&self, host: NodeId, run: RunId) -> bool {
        self.runs_in_progress(run.part)
            .is_ok_and(|runs| runs.contains(&(host, run)))
    }
}

impl Tasks {
    pub(crate) fn get(&self, id: Hash) -> Option<Task> {
        self.within(&(id..=id)).pop()
    }

    /// Returns the run of each rank, if `run` on `host` is one of them. They do not change after
    /// the common start.
    pub(crate) fn ranks(&self, host: NodeId, run: RunId) -> Result<Vec<RankRun>, Failure> {
        let not_a_rank = || Failure::forbidden("this run is not a rank");
        let task = self.get(run.task).ok_or_else(not_a_rank)?;
        let ranks = task
            .submission()
            .spec
            .program
            .connectivity()
            .ranks
            .ok_or_else(not_a_rank)?;

        let record = task.0.task.record();
        if record.is_gathering() {
            return Err(Failure::unavailable("the ranks have not started yet"));
        }

        let runs = (0..ranks.count).map_while(|part| record.latest_run(part));
        let runs: Vec<_> = runs.map(|placed| (placed.on.host, placed.id)).collect();
        if runs.contains(&(host, run)) {
            Ok(runs)
        } else {
            Err(not_a_rank())
        }
    }

    /// Asks the requester of a run on this node for [`Self::ranks`].
    pub(crate) async fn ask_for_ranks(
        &self,
        requester: NodeId,
        run: RunId,
    ) -> Result<Vec<RankRun>, Failure> {
        if requester == self.context().services.me() {
            return self.ranks(requester, run);
        }
        Ok(self.context().call(requester, RanksRequest(run)).await?)
    }
}
