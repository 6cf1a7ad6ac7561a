//! A host's admission rule: whether a person may use a program, an agent or a model here.
//!
//! [`Executor::check_right`] admits each job, and [`Executor::end_withdrawn_jobs`] repeats it for
//! every job that waits or runs. A job whose right was withdrawn is killed without a grace period.
//! Its tunnels, its downloads and its wait for an environment end with it.
//!
//! Load, prices, drains and freezes are not rights, and are checked elsewhere.

use mesh30k_agents::check_delegate;
use mesh30k_api::jobs::JobRow;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId};
use mesh30k_tasks_core::host::consent;
use mesh30k_tasks_core::order::{Work, native_module};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_core::users::right::Refusal;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::CallerKind;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::host_dir::HostDir;

use super::Executor;

/// What a job uses on its host.
#[derive(Clone, Debug)]
pub enum Access {
    Wasi {
        module: Hash,
    },
    Native {
        needs_network: bool,
        data: Vec<HostDir>,
    },
    /// A task's call to an attached agent.
    Agent(AgentAccess),
    /// A streamed call to a language model.
    Model(AgentAccess),
}

/// Who calls which agent.
#[derive(Clone, Copy, Debug)]
pub struct AgentAccess {
    pub agent: AgentId,
    pub name: AgentName,
    /// The account that the agent's allow list must cover.
    pub account: AccountId,
    pub caller: CallerKind,
}

impl Access {
    /// Returns what `work` uses, for which `account` pays.
    pub(crate) fn of(work: &Work, account: AccountId, caller: CallerKind) -> Self {
        match work {
            Work::Job(job) => Self::Wasi {
                module: job.module.hash,
            },
            Work::Native(job) => Self::Native {
                needs_network: job.needs_network,
                data: job.data.clone(),
            },
            Work::Call(call) => Self::Agent(AgentAccess {
                agent: call.agent,
                name: call.name,
                account,
                caller,
            }),
        }
    }
}

impl Executor {
    /// Checks that `person` has the right to `access` now.
    ///
    /// # Errors
    /// Returns why the right is withdrawn or unknown.
    pub fn check_right(&self, person: Person, access: &Access) -> Result<(), Refusal> {
        for node in self.other_nodes(person) {
            self.services.check_member(node)?;
        }

        match access {
            Access::Wasi { module } => self.check_not_denied(*module),
            Access::Native {
                needs_network,
                data,
            } => self.check_native_right(person, *needs_network, data),
            // Use `Declined`, because after `Forbidden` a requester would send the order again
            // instead of trying another host.
            Access::Agent(call) => self.check_agent_right(call, FailureCode::Declined),
            Access::Model(call) => self.check_agent_right(call, FailureCode::Forbidden),
        }
    }

    /// Kills the jobs whose right was withdrawn, and returns them.
    pub(crate) fn end_withdrawn_jobs(&self) -> Vec<JobRow> {
        let mut ended = Vec::new();
        for (id, person, access) in self.job_table.accesses() {
            match self.check_right(person, &access) {
                Ok(()) => {}
                Err(Refusal::Unknown(reason)) => {
                    tracing::debug!(job = id, %reason, "kept a job whose right is unknown");
                }
                Err(Refusal::Withdrawn(reason)) => {
                    tracing::info!(rate_limited = true, job = id, %reason, "ended a job whose right was withdrawn");
                    ended.extend(self.job_table.kill(id, reason));
                }
            }
        }
        ended
    }

    /// Checks that this node's owner has agreed to run native jobs from another node.
    pub(crate) fn check_consent(&self, requester: NodeId) -> Result<(), Refusal> {
        let services = &self.services;
        let unknown = || Refusal::Unknown(Failure::unavailable("the requester is not registered"));
        let node = services.node(requester).ok_or_else(unknown)?;
        let member = if services.kind().is_membership_closed() {
            let member = services
                .ledger
                .reader()
                .read(|state| query::member(state, requester))?;
            Some(member.ok_or_else(unknown)?)
        } else {
            None
        };

        services.bind_names().map_err(Refusal::Unknown)?;
        consent::check(
            &services.native_settings.allow,
            &services.named_members.accounts(),
            &services.account(),
            &node.account,
            member.as_ref(),
        )
        .map_err(Refusal::Withdrawn)
    }

    /// Returns the submitter and the requester of a person's work, except this node. Each needs the
    /// right, so that a member gains no host by submitting through another one.
    fn other_nodes(&self, person: Person) -> impl Iterator<Item = NodeId> + use<> {
        let me = self.services.me();
        let nodes = person.submitter().into_iter().chain([person.node]);
        nodes.filter(move |node| *node != me)
    }

    fn check_native_right(
        &self,
        person: Person,
        needs_network: bool,
        data: &[HostDir],
    ) -> Result<(), Refusal> {
        // Consent comes first, because the other refusals describe the machine.
        for node in self.other_nodes(person) {
            self.check_consent(node)?;
        }

        let is_owner = person == Person::from(self.services.me());
        if needs_network && !is_owner && !self.services.native_settings.network {
            return Err(Refusal::Withdrawn(Failure::declined(
                "the host does not let jobs use the network; its owner can set `native.network` to \
                 true",
            )));
        }

        self.check_not_denied(native_module())?;
        self.data_sets
            .check_offered(data)
            .map_err(Refusal::Withdrawn)
    }

    /// Checks the right to call an agent. A caller that the agent does not allow gets a failure
    /// with `code`.
    fn check_agent_right(&self, call: &AgentAccess, code: FailureCode) -> Result<(), Refusal> {
        let AgentAccess {
            agent,
            name,
            account,
            caller,
        } = *call;
        let attached = &self.services.attached;
        // Detaching an agent ends its calls by itself. Another program may then take its id.
        let row = attached.row(agent).filter(|row| row.name == name);
        let row = row.ok_or_else(|| {
            Refusal::Unknown(Failure::absent(format!("{name} is no longer attached")))
        })?;

        if !row.allow.allows(&row.owner, &account) {
            let reason = format!("the owner of {name} does not allow calls from account {account}");
            return Err(Refusal::Withdrawn(Failure::new(code, reason)));
        }
        if !caller.has_owner_rights() {
            check_delegate(&row, &account)
                .map_err(|refusal| Refusal::Withdrawn(Failure::new(code, refusal.detail)))?;
        }

        self.check_not_denied(row.skill.module())?;
        let file = attached.model(agent).and_then(|model| model.file);
        file.map_or(Ok(()), |file| self.check_not_denied(file))
    }

    fn check_not_denied(&self, hash: Hash) -> Result<(), Refusal> {
        self.kill_switch
            .check_module(hash)
            .map_err(|denial| Refusal::Withdrawn(denial.into()))
    }
}
