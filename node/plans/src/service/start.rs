//! The approval gate: every run starts here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::api::{Approval, FolderUpdate, RunRow, StartAnswer, StartRequest};
use mesh30k_plans_core::parameter::bind;
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::schedule::{Schedule, Timetable};
use mesh30k_plans_core::value::Fields;
use mesh30k_text::CommandLine;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::{Failure, FailureCode};

use super::inputs::{self, Place, Snapshot};
use super::policy::Policy;
use super::store::Record;
use super::submit::hash_of;
use super::{Plans, Shared, approval};
use crate::catalog::actions;
use crate::error::PlanError;
use crate::folder::Folder;
use crate::prepared::{Definition, Prepared};
use crate::run::Run;
use crate::services::now;

/// The right to start one run.
pub(super) struct Permission {
    budget: Uftns,
    /// For the audit log.
    why: String,
}

impl Plans {
    /// Starts a run, or activates the plan's schedule in place of that of an earlier version.
    /// A trial always starts at once.
    ///
    /// # Errors
    /// Fails unless an approval or the policy covers the plan, its inputs and actions are
    /// unchanged, and the arguments fit its parameters. Only the owner may pass arguments, or run a
    /// revoked plan that the policy covers.
    pub async fn start(
        &self,
        id: String,
        request: StartRequest,
        caller: Caller,
    ) -> Result<StartAnswer, PlanError> {
        // A run has the owner's rights, and an argument may choose a command or be sent to the
        // owner's agents.
        if !caller.has_owner_rights() && !request.arguments.is_empty() {
            let refusal = "a dashboard login cannot set arguments; use \
                `mesh30k plan run HASH --arg NAME=VALUE`";
            return Err(PlanError::Forbidden(refusal.into()));
        }

        let record = self.blocking(move |shared| shared.store.find(&id)).await?;
        let hash = record.definition.hash;
        let schedule = record.definition.schedule.clone();
        let Some(schedule) = schedule.filter(|_| !request.is_trial) else {
            let mut id = Hash([0; 32]);
            getrandom::fill(&mut id.0)
                .map_err(|error| PlanError::Unavailable(format!("no random id: {error}")))?;
            let run = Some(self.start_run(hash, id, request, caller).await?);
            return Ok(StartAnswer {
                plan: self.blocking(move |shared| shared.row(&record)).await,
                run,
            });
        };

        // A login may start a schedule again, but that must not replace the owner's arguments with
        // the defaults.
        let arguments = if caller.has_owner_rights() {
            request.arguments
        } else {
            record.scheduled_arguments.clone()
        };
        let slot = self.slot(Caller::Owner).await?;
        let admitted = self.blocking(move |shared| {
            let _slot = slot;
            shared.admit(hash, &arguments).map(|_| arguments)
        });
        let arguments = admitted.await?;

        let _approvals = self.0.approvals.lock().await;
        self.blocking(move |shared| {
            shared.current_permission(hash)?;
            let timetable = Timetable::new(Schedule::parse(&schedule)?, now());
            Ok(StartAnswer {
                plan: shared.row(&*shared.store.activate(hash, timetable, arguments, caller)?),
                run: None,
            })
        })
        .await
    }

    /// Writes the files that a trial has held back. It makes no call.
    ///
    /// # Errors
    /// Writes nothing unless the trial is done, its plan is not revoked, its bytes are still
    /// stored, and none of the files was edited since. After a failed write, the trial is partly
    /// applied.
    pub async fn apply(&self, run: &Run, caller: Caller) -> Result<FolderUpdate, PlanError> {
        let plan = run.row().plan;
        self.blocking(move |shared| shared.check_not_revoked(plan, caller))
            .await?;
        run.apply().await
    }

    pub(super) async fn start_run(
        &self,
        hash: Hash,
        id: Hash,
        request: StartRequest,
        caller: Caller,
    ) -> Result<RunRow, PlanError> {
        let StartRequest {
            arguments,
            is_trial,
        } = request;
        let slot = self.slot(Caller::Owner).await?;
        let admitted = self.blocking(move |shared| (shared.admit(hash, &arguments), drop(slot)).0);
        let mut plan = admitted.await?;
        Arc::make_mut(&mut plan.definition).is_trial = is_trial;

        // The permission is checked again under the lock, because it may have been revoked
        // meanwhile.
        let _approvals = self.0.approvals.lock().await;
        self.blocking(move |shared| shared.store.get(hash)?.check_caller(caller))
            .await?;
        let Permission { budget, why } = self
            .blocking(move |shared| shared.current_permission(hash))
            .await?;
        self.blocking(move |shared| shared.attribute_run(hash, id, caller))
            .await?;
        Ok(self.0.runs.start(id, plan, budget, why).await?.row())
    }
}

impl Shared {
    /// Returns the right to run a plan now. An approval takes precedence over the policy, but not
    /// over its denials.
    pub(super) fn permission(
        &self,
        policy: &Policy,
        record: &Record,
    ) -> Result<Permission, PlanError> {
        policy.check(&record.definition.actions)?;

        let key = self.services.identity.account();
        let hash = record.definition.hash;
        let approval = approval::check(&key, hash, record.approval.as_ref(), now())
            .and_then(|it| self.check_members(&record.definition, it).map(|()| it));
        match approval {
            Ok(it) => {
                let why = format!("approved by {} until {}", it.signer, it.expires);
                Ok(Permission {
                    budget: it.budget_uftns,
                    why,
                })
            }
            Err(_) if record.replaces.is_none() && policy.covers(&record.row()) => Ok(Permission {
                budget: record.budget,
                why: "allowed by the policy's auto_approve".into(),
            }),
            Err(error) => Err(error),
        }
    }

    fn check_members(&self, definition: &Definition, approval: &Approval) -> Result<(), PlanError> {
        // This spares most plans the compilation.
        if !definition.source.contains('@') {
            return Ok(());
        }
        let reader = self.services.ledger.reader();
        let members = reader.read(|state| query::members(state));
        let members = members.map_err(Failure::from)?;
        approval::check_members(&definition.compile()?, &members, approval)
    }

    /// Takes a new snapshot of a plan's inputs, and checks that the plan may run with them and with
    /// the arguments. Blocks.
    fn admit(&self, hash: Hash, given: &BTreeMap<String, String>) -> Result<Prepared, PlanError> {
        let record = self.store.get(hash)?;
        self.permission(&self.policy()?, &record)?;
        let program = record
            .definition
            .compile()
            .map_err(|failure| refusal(&failure))?;
        let arguments = bind(&program.parameters, given)?;
        self.refresh(&record, program, arguments)
            .map_err(|failure| refusal(&failure))
    }

    /// Checks the permission against the stored plan and policy as they are now. Call this after
    /// [`Self::admit`], because the owner may revoke the approval during a long snapshot. Blocks.
    fn current_permission(&self, hash: Hash) -> Result<Permission, PlanError> {
        self.permission(&self.policy()?, &*self.store.get(hash)?)
    }

    /// Records a run that a login is about to start or resume, so that it ends when the logins are
    /// revoked. Hold `approvals` until the run exists. Blocks.
    pub(super) fn attribute_run(
        &self,
        plan: Hash,
        run: Hash,
        caller: Caller,
    ) -> Result<(), PlanError> {
        if caller.has_owner_rights() {
            return Ok(());
        }

        let existing_runs = BTreeSet::from_iter(self.runs.list().iter().map(|row| row.id));
        let change = |record: &mut Record| {
            record
                .runs_of_logins
                .retain(|id| existing_runs.contains(id));
            record.runs_of_logins.insert(run);
        };
        self.store.update(plan, change).map(drop)
    }

    /// Fails if the plan's approval was revoked, unless the owner asks and the policy covers the
    /// plan. Blocks.
    pub(super) fn check_not_revoked(&self, hash: Hash, caller: Caller) -> Result<(), PlanError> {
        if !caller.has_owner_rights() {
            // This also refuses an evicted plan, which may have been revoked.
            return self.store.get(hash)?.check_caller(caller);
        }
        // A run has its own copy of its plan, and stays usable after the store has evicted the
        // original.
        let is_revoked = self.store.get(hash).is_ok_and(|record| record.is_revoked);
        if is_revoked {
            self.current_permission(hash).map(drop)
        } else {
            Ok(())
        }
    }

    fn refresh(
        &self,
        record: &Record,
        program: Program,
        arguments: Fields,
    ) -> Result<Prepared, Failure> {
        let stored = &record.definition;
        let current = actions(&self.services);
        let every = stored
            .schedule
            .as_ref()
            .map(|cron| format!(" {}", CommandLine::new("--cron").arg(cron)))
            .unwrap_or_default();
        let again =
            format!("simulate and approve the plan again with `mesh30k plan run FILE{every}`");

        for action in &stored.actions {
            let name = &action.name;
            let Some(available) = current.iter().find(|it| it.name == *name) else {
                return Err(Failure::absent(format!(
                    "the tool {name} is not available; wait until its MCP server has started, \
                     or attach that with `mesh30k agent attach --mcp`"
                )));
            };
            if !is_compatible(available, action) {
                return Err(Failure::forbidden(format!(
                    "the schema of {name} has changed since the plan was checked; {again}"
                )));
            }
        }

        let folder = Folder::open(&self.services, &stored.folder)?;
        if let Some(error) =
            inputs::inspect(&program, &stored.source, Place::Folder(&folder)).first()
        {
            return Err(Failure::invalid(format!(
                "line {}: {}",
                error.line, error.message
            )));
        }

        let Snapshot { inputs, leases, .. } = Snapshot::take(&self.services, &folder, &program)?;
        let mut bound = inputs
            .iter()
            .filter(|(path, _)| !record.by_path.contains(*path));
        if let Some((path, _)) = bound.find(|(path, value)| stored.inputs.get(*path) != Some(value))
        {
            let hint = if stored.schedule.is_some() {
                ". To let data change, list it in `plan(inputs=[...])`"
            } else {
                ""
            };
            return Err(Failure::forbidden(format!(
                "the input {path:?} has changed since the plan was checked; {again}{hint}"
            )));
        }

        // The signature covers only the hash, so the hash must cover what is about to run.
        let definition = Definition {
            inputs,
            arguments,
            ..stored.clone()
        };
        if hash_of(&definition, &record.by_path) != stored.hash {
            return Err(Failure::forbidden(format!(
                "the stored plan does not match its hash; {again}"
            )));
        }

        Ok(Prepared {
            definition: Arc::new(definition),
            program: Arc::new(program),
            leases,
        })
    }
}

/// Converts a failure to start a run. A problem of the node, such as a full disk, counts as
/// temporary, so the scheduler retries the tick.
fn refusal(failure: &Failure) -> PlanError {
    match failure.code {
        FailureCode::Internal => PlanError::Unavailable(failure.to_string()),
        _ => PlanError::Conflict(failure.to_string()),
    }
}

/// Returns whether a plan that was checked with the action `stored` may call `available`. A later
/// minor version of a built-in action only adds optional parameters, so an update of the node keeps
/// approvals and schedules valid.
fn is_compatible(available: &Action, stored: &Action) -> bool {
    if available.tool.is_some() || stored.tool.is_some() {
        return (&available.version, &available.tool) == (&stored.version, &stored.tool);
    }
    major_version(available) == major_version(stored)
}

fn major_version(action: &Action) -> Option<&str> {
    action.version.split('.').next()
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn stored_plan_survives_a_minor_version_of_a_built_in_action() {
        let with_version = |version: &str| Action {
            version: version.to_owned(),
            ..Action::built_in()[0].clone()
        };
        assert!(is_compatible(&with_version("1.1"), &with_version("1.0")));
        assert!(!is_compatible(&with_version("2.0"), &with_version("1.0")));
    }

    #[test]
    fn full_disk_is_temporary_but_a_changed_input_is_not() {
        let full = Failure::from(io::Error::from(io::ErrorKind::StorageFull))
            .context("cannot store the input");
        assert!(matches!(refusal(&full), PlanError::Unavailable(_)));
        assert!(matches!(
            refusal(&Failure::forbidden("the input has changed")),
            PlanError::Conflict(_)
        ));
    }
}
