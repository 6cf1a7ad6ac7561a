//! Tells clients what a task waits for.

use std::collections::BTreeSet;

use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::dispatch::{ABSENCE_MAX_MS, Progress};
use mesh30k_tasks_core::spec::Program;
use mesh30k_types::failure::Failure;

use super::DriverLoop;
use crate::requester::storage::stored_task::QUIET_MS;
use crate::services::now;

impl DriverLoop<'_> {
    /// Returns why the task must not start parts now: this node could not store their results.
    ///
    /// In a private mesh, parts start anyway, because their hosts keep the results until there is
    /// room.
    pub(super) fn disk_obstacle(&self) -> Option<Failure> {
        let context = &self.shared.context;
        let may_wait = !context.services.kind().is_membership_closed()
            && self.task.submission().spec.is_patient()
            && !self.task.submission().spec.options.is_group();
        if !may_wait || context.services.ledger.disk().has_room_for(0) {
            return None;
        }
        context.executor.check_disk().err()
    }

    /// Tells clients what the task is waiting for.
    pub(super) fn show(&self, progress: Progress) {
        let names = |hosts: BTreeSet<NodeId>| {
            hosts
                .into_iter()
                .map(|host| self.shared.context.name_of(host))
                .collect::<Vec<_>>()
                .join(", ")
        };

        let spec = &self.task.submission().spec;
        let program = &spec.program;
        let has_environment =
            matches!(program, Program::Native(native) if native.environment.is_some());
        let is_gathering = self.task.record().is_gathering();

        let reason = match progress {
            Progress::Frozen(freeze) => Some(format!("waiting for a thaw: {freeze}")),
            Progress::Stuck(_) => return,
            Progress::Stopping => {
                Some("waiting for its running parts, because it has reached --max-fails".to_owned())
            }
            Progress::Unconfirmed(hosts) => Some(format!(
                "waiting up to {} s for {} to answer, and to confirm the failures of another host",
                ABSENCE_MAX_MS / 1_000,
                names(hosts)
            )),
            Progress::Waiting(failure) => Some(match program {
                Program::Agent(query) if spec.awaits_agent() => {
                    format!("waiting for agent {query}: {failure}")
                }
                _ => format!("waiting for a host: {failure}"),
            }),
            Progress::Queued(_) | Progress::Working if is_gathering => {
                let hosts = self.unready_hosts();
                let is_slow = !hosts.is_empty() && self.task.record().elapsed_ms(now()) > QUIET_MS;
                is_slow.then(|| format!("waiting for {} to be ready", names(hosts)))
            }
            Progress::Queued(_) if spec.options.together => None,
            Progress::Compiling => {
                Some("compiling the module; each host does this only once".to_owned())
            }
            Progress::Queued(hosts) if program.layers().is_some() => Some(format!(
                "waiting for {} to start it; each host fetches and unpacks the image once, which \
                 can take minutes",
                names(hosts)
            )),
            Progress::Queued(hosts) if has_environment => Some(format!(
                "waiting for {} to start it; each host builds the environment once, which can take \
                 minutes",
                names(hosts)
            )),
            Progress::Queued(hosts) => Some(format!("waiting for {} to start it", names(hosts))),
            Progress::Silent(hosts) => match self.incompatible_host(&hosts) {
                Some(host) => Some(format!("waiting for {host}")),
                None => Some(format!("waiting for {} to answer again", names(hosts))),
            },
            Progress::Working => {
                let obstacle = self.driver.obstacle_to_collection();
                let reason = obstacle.map(|it| format!("waiting to collect a result: {it}"));
                reason.or_else(|| self.driver.payment_delay())
            }
        };
        self.task.set_reason(reason);
    }

    /// Names the first of `hosts` that runs another minor release, and says what to do.
    fn incompatible_host(&self, hosts: &BTreeSet<NodeId>) -> Option<Failure> {
        let context = &self.shared.context;
        hosts.iter().find_map(|host| {
            let refusal = context.check_release(*host).err()?;
            Some(refusal.context(context.name_of(*host)))
        })
    }

    /// Returns the hosts that a gang waits for.
    fn unready_hosts(&self) -> BTreeSet<NodeId> {
        let ready = self.driver.ready_parts();
        let record = self.task.record();
        record
            .waiting()
            .difference(&ready)
            .filter_map(|part| self.task.host_of(&record, *part))
            .collect()
    }
}
