//! What this host's heartbeats say about its work: its queues, and its totals of jobs and calls.

use std::collections::BTreeMap;
use std::convert::Infallible;

use mesh30k_ledger::types::{AgentId, Capabilities, NodeId};
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_membership_core::work::{WorkCounts, WorkTotals};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::host::reservations::Place as _;
use mesh30k_tasks_core::order::Work;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::output::Exit;

use super::{Executor, Finished, RunOptions};

/// The totals of each attached agent, and under `None` those of WASI jobs and native jobs.
pub(super) type Totals = BTreeMap<Option<AgentId>, WorkTotals>;

impl Executor {
    /// Fills in the load and the totals of this host's agents. Neither changes on an idle host.
    pub fn describe_work(&self, reports: &mut [AgentReport]) {
        let roster = self.services.ledger.reader().roster();
        let job_load = self.services.sandbox.pool().load(true);
        let mut totals = self.totals.lock().clone();

        for report in reports {
            let Some(agent) = roster.agents.get(&report.agent) else {
                continue;
            };
            if agent.capabilities.contains(Capabilities::ATTACHED) {
                // Keep the running count that the agent has reported, because events bypass the
                // queue.
                let calls = self.call_load(agent.id);
                report.impedance.load.queued = calls.queued;
                report.impedance.load.wait_ms = calls.wait_ms;
                report.work = totals.remove(&Some(agent.id));
            } else if agent.capabilities.contains(Capabilities::COMPUTE) {
                // These agents share one queue. Only the first has the totals, so they count once.
                report.impedance.load = job_load;
                report.work = totals.remove(&None);
            }
        }
    }

    /// Counts a call to `agent`, or a job for `None`, that starts after a wait of `waited_ms`.
    pub fn count_start(&self, agent: Option<AgentId>, waited_ms: u64) {
        let start = WorkCounts {
            started: 1,
            failed: 0,
            waited_ms,
        };
        self.count(agent, start);
    }

    /// Counts the failure of work that [`Self::count_start`] has counted.
    pub fn count_failure(&self, agent: Option<AgentId>) {
        let failure = WorkCounts {
            failed: 1,
            ..WorkCounts::default()
        };
        self.count(agent, failure);
    }

    /// Returns a future that counts a run when it starts, and never completes. The run's wait
    /// includes that of its reservation.
    pub(super) fn count_run_start<'a>(
        &'a self,
        requester: NodeId,
        work: &Work,
        options: &RunOptions,
    ) -> impl Future<Output = Infallible> + use<'a> {
        let reservation = options.origin.reservation;
        let turn = reservation.and_then(|id| self.reservations.lock().claim(requester, id)?.turn());
        let reserved_ms = turn.map_or(0, |turn| turn.waited_ms);
        let agent = called_agent(work);
        let gate = options.gate.clone();
        let entered = monotonic();
        async move {
            gate.started().await;
            self.count_start(agent, reserved_ms + monotonic().since_ms(entered));
            std::future::pending().await
        }
    }

    /// Counts the end of a run that has started. A run that was stopped has not failed.
    pub(super) fn count_run_end(&self, work: &Work, finished: &Result<Finished, Failure>) {
        let has_failed = match finished {
            Ok(finished) => !matches!(finished.exit, Exit::Code(0) | Exit::Stopped),
            Err(failure) => matches!(failure.code, FailureCode::Failed | FailureCode::Exited),
        };
        if has_failed {
            self.count_failure(called_agent(work));
        }
    }

    fn count(&self, agent: Option<AgentId>, counts: WorkCounts) {
        let zero = || WorkTotals {
            since: self.services.mesh.now(),
            counts: WorkCounts::default(),
        };
        let mut totals = self.totals.lock();
        totals
            .entry(agent)
            .or_insert_with(zero)
            .counts
            .merge(counts);
    }
}

const fn called_agent(work: &Work) -> Option<AgentId> {
    match work {
        Work::Call(call) => Some(call.agent),
        Work::Job(_) | Work::Native(_) => None,
    }
}
