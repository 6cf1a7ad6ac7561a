//! Checking, hashing, simulating and storing a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_ledger::types::{Hash, visible};
use mesh30k_plans_core::api::{CheckAnswer, Diagnostic, PlanDetail, PlanRequest};
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::compile;
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::schedule::Schedule;
use mesh30k_runtime::supervise::spawn;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;
use serde_json::json;

use super::inputs::{self, Place, Snapshot};
use super::store::Record;
use super::{Plans, Shared, is_active};
use crate::error::PlanError;
use crate::folder::{self, Folder};
use crate::prepared::{Definition, Prepared};
use crate::services::now;
use crate::simulation::simulate;

/// Maximum total size of the files of a request, in bytes.
const FILES_BYTES_MAX: usize = 1 << 20;
/// Maximum number of names in all their paths, which bounds the files and directories that a
/// request creates.
const FILE_NAMES_MAX: usize = 128;
const NAME_CHARS_MAX: usize = 64;

/// A request whose plan is valid. Its name, schedule and folder are normalised.
struct Checked {
    request: PlanRequest,
    program: Program,
}

impl Plans {
    /// Checks a plan and the paths that it uses, and stores nothing.
    ///
    /// # Errors
    /// Fails if the folder, the files or the schedule are invalid. Errors in the plan are part of
    /// the answer.
    pub async fn check(
        &self,
        request: PlanRequest,
        caller: Caller,
    ) -> Result<CheckAnswer, PlanError> {
        let slot = self.slot(caller).await?;
        let catalog = self.catalog(caller).await?;
        self.blocking(move |shared| {
            let _slot = slot;
            Ok(match shared.check(request, caller, &catalog)? {
                Ok(checked) => CheckAnswer {
                    errors: Vec::new(),
                    steps: checked.program.rows(),
                },
                Err(errors) => CheckAnswer {
                    errors,
                    steps: Vec::new(),
                },
            })
        })
        .await
    }

    /// Checks, simulates and stores a plan. The same request with the same inputs gives the same
    /// hash.
    ///
    /// # Errors
    /// Fails like [`Self::check`], if the plan has mistakes, and if there is no room for it.
    pub async fn submit(
        &self,
        request: PlanRequest,
        caller: Caller,
    ) -> Result<PlanDetail, PlanError> {
        let plans = self.clone();

        let slot = self.slot(caller).await?;
        let catalog = self.catalog(caller).await?;
        // Work in a separate task, so that a client that disconnects neither frees its slot early
        // nor leaves a folder behind.
        let work = spawn("plan-submit", async move {
            let _slot = slot;
            let checked = plans.blocking(move |shared| {
                let name = name_of(&request.name);
                let source = request.source.clone();
                shared
                    .check(request, caller, &catalog)?
                    .map_err(|errors| rendered(&errors, &name, &source))
            });
            let checked = checked.await?;

            let folder = checked.request.folder.clone();
            let folder = folder.unwrap_or_else(|| plans.0.store.folder(checked.folder_id(caller)));
            let detail = Box::pin(plans.store(checked, folder.clone(), caller)).await;
            plans
                .blocking(move |shared| shared.store.release_folder(&folder))
                .await;
            detail
        });

        let mut detail = work
            .await
            .map_err(|_| PlanError::Unavailable("the plan was not stored; try again".into()))??;
        if !caller.has_owner_rights() {
            detail.plan.folder = PathBuf::new();
            detail.plan.problem = None;
        }
        Ok(detail)
    }

    async fn store(
        &self,
        checked: Checked,
        folder: PathBuf,
        caller: Caller,
    ) -> Result<PlanDetail, PlanError> {
        let is_approval_enough = checked.request.is_approval_enough;
        let path = folder.clone();
        let is_dry_run = checked.request.is_dry_run;
        let is_proposal = !caller.has_owner_rights();
        if is_proposal
            && let Some(detail) = self.blocking(move |shared| shared.taken_over(&path)).await
        {
            return detail;
        }

        let (record, plan, may_run) = self
            .blocking(move |shared| {
                let (record, plan) = shared.prepare(checked, folder, caller)?;
                let stored = shared.store.get(record.definition.hash).ok();
                let may_run = shared.row(stored.as_deref().unwrap_or(&record)).may_run;
                Ok::<_, PlanError>((record, plan, may_run))
            })
            .await?;

        let mut simulation = if is_approval_enough && may_run {
            None
        } else {
            Some(simulate(&self.0.services, &plan, is_proposal).await)
        };

        let program = Arc::clone(&plan.program);
        self.blocking(move |shared| {
            if let Some(simulation) = &mut simulation {
                simulation
                    .warnings
                    .extend(shared.runs.replacement_warnings(&program));
            }
            if is_dry_run {
                return shared.detail(&record, simulation);
            }

            let mut runs = BTreeMap::new();
            for run in &shared.runs.list() {
                *runs.entry(run.plan).or_default() |= is_active(run);
            }
            let record = match shared.store.get(record.definition.hash) {
                Ok(stored) if simulation.is_none() => stored,
                _ => shared.store.insert(record, simulation.as_ref(), &runs)?,
            };
            shared.detail(&record, shared.store.simulation(record.definition.hash)?)
        })
        .await
    }
}

impl Shared {
    fn check(
        &self,
        mut request: PlanRequest,
        caller: Caller,
        catalog: &Catalog,
    ) -> Result<Result<Checked, Vec<Diagnostic>>, PlanError> {
        if request.folder.is_some() && !caller.has_owner_rights() {
            return Err(PlanError::Forbidden(
                "only the node's owner may set `folder`; send `files` instead".into(),
            ));
        }
        self.proposer_name(caller)
            .map_err(|failure| PlanError::Forbidden(failure.detail))?;

        let folder = self.normalise(&mut request)?;
        let compiled = compile(&request.source, catalog);
        // The simulation would show the token what one of the owner's runs has done.
        if !caller.has_owner_rights()
            && compiled
                .as_ref()
                .is_ok_and(|program| program.replaces.is_some())
        {
            return Err(PlanError::Forbidden(
                "only the node's owner may set `replaces`; remove it".into(),
            ));
        }

        Ok(compiled.and_then(|program| {
            let place = folder
                .as_ref()
                .map_or(Place::Files(&request.files), Place::Folder);
            let errors = inputs::inspect(&program, &request.source, place);
            request.name = name_of(program.name.as_ref().unwrap_or(&request.name));
            if errors.is_empty() {
                Ok(Checked { request, program })
            } else {
                Err(errors)
            }
        }))
    }

    /// Returns the name of the token that proposes a plan, or `None` for the owner.
    fn proposer_name(&self, caller: Caller) -> Result<Option<String>, Failure> {
        match caller {
            Caller::Owner => Ok(None),
            Caller::Token(token) => {
                let row = self.services.tasks.context().services.tokens.row(token);
                let row = row.ok_or_else(|| Failure::forbidden("the token has been revoked"))?;
                Ok(Some(row.name.to_string()))
            }
            Caller::Login | Caller::Member(_) | Caller::Job { .. } => Err(Failure::forbidden(
                "only the node's owner and its spending tokens can write plans",
            )),
        }
    }

    /// Validates everything but the source, and opens the request's folder.
    fn normalise(&self, request: &mut PlanRequest) -> Result<Option<Folder>, PlanError> {
        request.schedule = request
            .schedule
            .as_deref()
            .map(Schedule::parse)
            .transpose()?
            .map(String::from);

        let bytes: usize = request.files.values().map(String::len).sum();
        let names: usize = request
            .files
            .keys()
            .map(|path| path.split('/').count())
            .sum();
        if bytes > FILES_BYTES_MAX || names > FILE_NAMES_MAX {
            return Err(PlanError::Invalid(format!(
                "`files` has {bytes} bytes and {names} names in its paths, but the limits are \
                 {FILES_BYTES_MAX} and {FILE_NAMES_MAX}; use fewer or smaller files"
            )));
        }

        for path in request.files.keys() {
            folder::check(path)?;
        }

        let Some(path) = &mut request.folder else {
            return Ok(None);
        };
        if names > 0 {
            return Err(PlanError::Invalid(
                "set either `folder` or `files`, not both".into(),
            ));
        }

        *path = Folder::resolve(path)?;
        path.to_str().ok_or_else(|| {
            PlanError::Invalid(format!("the path {path:?} is not UTF-8; rename the folder"))
        })?;
        Ok(Some(Folder::open(&self.services, path)?))
    }

    /// Returns the response to a repeated proposal whose folder the owner has since used. The
    /// folder may now hold private results, so the plan is not simulated again. Returns `None` if
    /// the owner has not used it.
    fn taken_over(&self, folder: &Path) -> Option<Result<PlanDetail, PlanError>> {
        let mut records = self.store.all();
        records.retain(|record| self.store.folder_of(record) == folder);
        if records.iter().all(|record| record.is_proposal()) {
            return None;
        }
        let proposal = records.iter().find(|record| record.proposed_by.is_some());
        let proposal = proposal.ok_or_else(|| {
            PlanError::Conflict("this plan was already proposed; give it another name".into())
        });
        Some(proposal.and_then(|record| {
            Ok(PlanDetail {
                inputs: Vec::new(),
                ..self.detail(record, None)?
            })
        }))
    }

    fn prepare(
        &self,
        checked: Checked,
        path: PathBuf,
        caller: Caller,
    ) -> Result<(Record, Prepared), Failure> {
        let Checked {
            request:
                PlanRequest {
                    source,
                    name,
                    folder: named,
                    files,
                    schedule,
                    ..
                },
            program,
        } = checked;

        if named.is_none() {
            std::fs::create_dir_all(&path).map_err(|error| {
                Failure::internal(format!("cannot create the plan's folder: {error}"))
            })?;
        }
        let folder = Folder::open(&self.services, &path)?;
        for (path, text) in &files {
            // An earlier run may have changed the file.
            if folder.read(path)?.is_none() {
                folder.replace(path, &mut text.as_bytes())?;
            }
        }

        let Snapshot { inputs, leases, .. } = Snapshot::take(&self.services, &folder, &program)?;
        let by_path = if schedule.is_some() {
            program.inputs.clone()
        } else {
            BTreeSet::new()
        };

        let actions = program.actions().into_values().cloned().collect();
        let folder = self.store.portable_folder(&path);
        let arguments = BTreeMap::new();
        let mut definition = Definition {
            hash: Hash([0; 32]),
            name,
            source,
            actions,
            folder,
            inputs,
            schedule,
            arguments,
            is_trial: false,
        };
        definition.hash = hash_of(&definition, &by_path);

        let record = Record {
            definition: definition.clone(),
            by_path,
            hazard: program.hazard(),
            budget: program.budget,
            created: now(),
            proposed_by: self.proposer_name(caller)?,
            replaces: program.replaces,
            was_approved: false,
            is_revoked: false,
            approval: None,
            approver: None,
            timetable: None,
            activator: None,
            runs_of_logins: BTreeSet::new(),
            scheduled_arguments: BTreeMap::new(),
            problem: None,
        };
        Ok((
            record,
            Prepared {
                definition: Arc::new(definition),
                program: Arc::new(program),
                leases,
            },
        ))
    }
}

impl Checked {
    /// Names the folder that the node creates. Each token has its own folders, and therefore its
    /// own hashes.
    fn folder_id(&self, caller: Caller) -> Hash {
        let PlanRequest {
            source,
            name,
            files,
            schedule,
            ..
        } = &self.request;
        let all = json!([caller, name, source, files, schedule]);
        Hash::derive("mesh30k plan folder v1", &[all.to_string().as_bytes()])
    }
}

/// Returns the hash that an approval signs. The inputs in `by_path` count without their content.
pub(super) fn hash_of(definition: &Definition, by_path: &BTreeSet<String>) -> Hash {
    let Definition {
        hash: _,
        name,
        source,
        actions,
        folder,
        inputs,
        schedule,
        arguments: _,
        is_trial: _,
    } = definition;

    let actions: Vec<_> = actions
        .iter()
        .map(|action| (&action.name, &action.version, &action.tool))
        .collect();
    let inputs: Vec<_> = inputs
        .iter()
        .map(|(path, value)| (path, (!by_path.contains(path)).then_some(value)))
        .collect();

    let all = serde_json::to_vec(&(
        name,
        source,
        actions,
        folder.to_string_lossy(),
        inputs,
        schedule,
    ));
    Hash::derive("mesh30k plan v1", &[&all.unwrap_or_default()])
}

/// Returns a name that is short and safe to print.
fn name_of(text: &str) -> String {
    let name = if text.trim().is_empty() {
        "plan"
    } else {
        text.trim()
    };
    format!(
        "{:.NAME_CHARS_MAX$}",
        visible(&format!("{name:.NAME_CHARS_MAX$}"))
    )
}

fn rendered(errors: &[Diagnostic], name: &str, source: &str) -> PlanError {
    let errors: Vec<_> = errors
        .iter()
        .map(|error| error.render(name, source))
        .collect();
    PlanError::Invalid(format!("the plan is invalid:\n{}", errors.join("\n")))
}
