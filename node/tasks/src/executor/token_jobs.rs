//! Admits the jobs of this node's tokens. Their holders are other users, who must not gain the
//! owner's rights.

use mesh30k_native::Confinement;
use mesh30k_tasks_core::order::Work;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;

use super::{Executor, Origin, check_listings};

impl Executor {
    /// Returns whether a person's jobs are limited to the resources that the owner offers to
    /// others. A token without job rights belongs to one of the owner's apps, so it is not foreign.
    /// A revoked token is foreign, so that its remaining jobs gain nothing.
    pub(crate) fn is_foreign(&self, person: Person) -> bool {
        let is_app = |name: AgentName| {
            self.services
                .tokens
                .rows()
                .iter()
                .any(|row| row.name == name && row.jobs.is_none())
        };
        person.node != self.services.me()
            || person.submitter().is_some()
            || person.token.is_some_and(|name| !is_app(name))
    }

    /// Applies the owner's limits to work that was submitted on this node, and returns who it runs
    /// for.
    ///
    /// A login has no token. Its jobs have the limits of foreign jobs, but wait in the owner's
    /// queue.
    pub(crate) fn admit_local(
        &self,
        submission: &Submission,
        work: &Work,
    ) -> Result<Origin, Failure> {
        let token = submission.token_name;
        let is_login = submission.submitter == Caller::Login;
        let is_foreign = self.is_foreign(Person {
            node: self.services.me(),
            token,
        });
        let purpose = submission.spec.options.purpose.unwrap_or_default();
        let is_wasi = matches!(work, Work::Job(_));
        match work {
            Work::Job(job) if is_foreign || is_login => self.check_limits(job)?,
            Work::Native(job) if is_foreign => check_listings(&job.mounts)?,
            _ => {}
        }

        let priority = if is_wasi && !is_foreign {
            Self::own_wasi_priority(purpose)
        } else {
            self.priority(&self.services.account(), purpose)?
        };
        Ok(Origin {
            // The owner's limits do not apply to the slots of agents.
            is_foreign: is_foreign && !matches!(work, Work::Call(_)),
            priority,
            token,
            ..Origin::OWN
        })
    }

    /// Refuses a token's work on a machine where it could read the owner token.
    pub(crate) async fn check_confinement(&self) -> Result<(), Failure> {
        if self.confines_jobs().await {
            return Ok(());
        }
        Err(Failure::declined(
            "the host cannot confine native jobs, and never runs those of its tokens unconfined; \
             its owner can see the remedy with `mesh30k doctor`",
        ))
    }

    /// Refuses a job that needs confinement on a machine that has none.
    pub(super) async fn check_required_confinement(&self) -> Result<(), Failure> {
        if self.confines_jobs().await {
            return Ok(());
        }
        Err(Failure::declined(
            "the host cannot confine native jobs, which a plan's trial needs; its owner can see \
             the remedy with `mesh30k doctor`",
        ))
    }

    async fn confines_jobs(&self) -> bool {
        let enforcement = self.services.native.enforcement().await;
        enforcement
            .confinement
            .is_some_and(|confinement| confinement != Confinement::Unconfined)
    }
}
