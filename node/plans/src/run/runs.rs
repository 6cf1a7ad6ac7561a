//! All runs of this node: starts new ones, restores stored ones, and forgets old ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_plans_core::api::{FileState, RunRow, RunState};
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::record::{Event, PastEffects, RunRecord, Status};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};
use serde_json::value::{RawValue, to_raw_value};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, mpsc, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::copies::Copies;
use super::debug_log::run_span;
use super::driver::{Driver, MESSAGES_MAX};
use super::handle::Run;
use super::journal::{AuditReader, Cursor, RunJournal};
use super::message::Message;
use super::stored_run::{Item, StoredRun};
use super::view::View;
use super::worker::Worker;
use crate::actions::describe_argument;
use crate::error::PlanError;
use crate::folder::Folder;
use crate::prepared::{Definition, Prepared};
use crate::services::{Services, blocking, now};

/// Maximum number of runs that are neither done nor cancelled.
const ACTIVE_MAX: usize = 100;
/// The node remembers at most this many runs. The oldest ones that have ended are deleted first.
const RUNS_MAX: usize = 500;
/// Maximum time that a start waits for the write lock, in order to delete an old run's copies.
const WRITE_LOCK_WAIT: Duration = Duration::from_secs(2);

/// The runs of this node. Clones share the same state.
#[derive(Clone)]
pub struct Runs {
    context: Arc<Context>,
    runs: Arc<Mutex<BTreeMap<Hash, Run>>>,
    /// Serialises starts, so that a repeated start finds the run of the first one.
    starting: Arc<Mutex<()>>,
}

impl Runs {
    /// Loads the stored runs, and continues those that have not ended. Blocks.
    pub(crate) fn open(services: Arc<Services>) -> io::Result<Self> {
        let runs = Self {
            context: Arc::new(Context::new(services)),
            runs: Arc::default(),
            starting: Arc::default(),
        };

        let services = &runs.context.services;
        let writing = Arc::new(
            Arc::clone(&runs.context.writing)
                .try_lock_owned()
                .map_err(io::Error::other)?,
        );
        for id in StoredRun::ids(&services.store).map_err(io::Error::other)? {
            match View::load(&runs.context.stored(id)) {
                Ok(Some(view)) => runs.add_ended(view),
                Ok(None) => runs.restore(id, &writing),
                Err(error) => {
                    tracing::warn!(run = %id.short(), %error, "cannot read the summary of a run; replaying it");
                    runs.restore(id, &writing);
                }
            }
        }

        Ok(runs)
    }

    /// Stores a run and starts it. If a run with the same id exists, returns that run instead.
    /// `why` names the approval or the policy for the audit log.
    pub(crate) async fn start(
        &self,
        id: Hash,
        plan: Prepared,
        budget: Uftns,
        why: String,
    ) -> Result<Run, PlanError> {
        let runs = self.clone();
        blocking(move || {
            let _guard = runs.starting.lock();
            if let Some(run) = runs.lock().get(&id) {
                return Ok(run.clone());
            }
            runs.make_room()?;
            runs.create(id, plan, budget, &why).map_err(|error| {
                runs.forget(id);
                PlanError::Unavailable(format!("cannot store the run: {error}"))
            })
        })
        .await
    }

    /// Returns all runs, newest first.
    pub fn list(&self) -> Vec<RunRow> {
        let mut rows: Vec<_> = self
            .lock()
            .values()
            .map(|run| (run.order(), run.row()))
            .collect();
        rows.sort_by_key(|(order, _)| std::cmp::Reverse(*order));
        rows.into_iter().map(|(_, row)| row).collect()
    }

    /// Returns the run whose id starts with `prefix`, in hexadecimal.
    ///
    /// # Errors
    /// Fails unless exactly one run matches.
    pub fn find(&self, prefix: &str) -> Result<Run, PlanError> {
        let runs = self.lock();
        let shown = format!("{prefix:.64}");

        // The ids with this prefix form a range.
        let bound = |filler: &str| {
            format!(
                "{prefix}{}",
                filler.repeat(64_usize.saturating_sub(prefix.len()))
            )
            .parse()
        };
        let (Ok(first), Ok(last)): (Result<Hash, _>, _) = (bound("0"), bound("f")) else {
            return Err(PlanError::Invalid(format!(
                "{shown:?} is not a run id; use its first hexadecimal digits"
            )));
        };

        match runs
            .range(first..=last)
            .take(2)
            .collect::<Vec<_>>()
            .as_slice()
        {
            [(_, run)] => Ok((*run).clone()),
            [] => Err(PlanError::NotFound(format!(
                "this node has no run {shown}; see `mesh30k plan list`"
            ))),
            _ => Err(PlanError::Invalid(format!(
                "several run ids start with {shown}; add more digits"
            ))),
        }
    }

    /// Returns the warnings about the effects of the run that `program` replaces, if there is one.
    /// Blocks.
    pub(crate) fn replacement_warnings(&self, program: &Program) -> Vec<String> {
        let Some(id) = program.replaces else {
            return Vec::new();
        };
        self.compare_effects(id, program).unwrap_or_else(|failure| {
            vec![format!(
                "any step may REPEAT an effect, because run {} cannot be read: {failure}",
                id.short()
            )]
        })
    }

    fn compare_effects(&self, id: Hash, program: &Program) -> Result<Vec<String>, Failure> {
        let run = self
            .lock()
            .get(&id)
            .map(Run::row)
            .ok_or_else(|| Failure::not_found("this node does not have it"))?;
        if run.files == FileState::Held {
            return Ok(Vec::new());
        }

        let stored = self.context.stored(id);
        let (definition, _) = load_definition(&stored)?;
        let mut past = PastEffects::default();
        AuditReader::new(Cursor::start(&stored))
            .replay(|_, event| past.apply(&event))
            .map_err(|error| Failure::internal(error.to_string()))?;
        let mut warnings = past.warnings(&definition.compile()?, program);
        if run.ended.is_none() {
            let advice = format!("end it with `mesh30k plan cancel {}`", id.short());
            warnings.push(format!(
                "the replaced run is {}, and may have more effects; {advice}",
                run.state
            ));
        }
        Ok(warnings)
    }

    fn create(&self, id: Hash, plan: Prepared, budget: Uftns, why: &str) -> io::Result<Run> {
        let json = to_raw_value(&*plan.definition)?;
        let definition = Hash::of(json.get().as_bytes());
        self.context.sync(&plan.leases).map_err(io::Error::other)?;
        let journal = RunJournal::create(self.context.stored(id), json);

        let is_trial = plan.definition.is_trial;
        let kind = if is_trial { "a trial of " } else { "" };
        let mut text = format!(
            "started {kind}plan {} ({}) with a budget of {budget}: {why}",
            plan.definition.name, plan.definition.hash
        );
        for (name, value) in &plan.definition.arguments {
            text += &format!("; argument {}", describe_argument(name, value));
        }

        let (mut driver, inbox) = self.driver(id, plan, (journal, RunRecord::default()), false);
        let sequence = self
            .lock()
            .values()
            .map(|run| run.order().0)
            .fold(0, u64::max)
            .saturating_add(1);
        driver.log(
            &text,
            Event::Started {
                definition,
                budget,
                sequence,
                is_trial,
            },
        );

        driver.commit();
        driver.disk_problem().map_err(io::Error::other)?;
        Ok(self.launch(driver, inbox, None))
    }

    /// Continues a stored run. If it is damaged, it is listed as failed and left as it is.
    fn restore(&self, id: Hash, writing: &Arc<OwnedMutexGuard<()>>) {
        let run = self.context.stored(id);
        let mut record = RunRecord::default();
        let mut expected = None;
        let journal = RunJournal::open(&run, |at, event| {
            if let Event::Started { definition, .. } = event {
                expected = Some(definition);
            }
            record.apply(at, event);
        });

        let stored = load_definition(&run);
        let (hash, name) = stored
            .as_ref()
            .map(|(it, _)| (it.hash, it.name.clone()))
            .unwrap_or_default();
        let restored = journal
            .map_err(|error| Failure::internal(error.to_string()))
            .and_then(|journal| {
                let (definition, stored_hash) = stored?;
                let expected = expected
                    .ok_or_else(|| Failure::internal("its journal has lost all records"))?;
                if expected != stored_hash {
                    return Err(Failure::internal(
                        "its plan is not the one that it started with",
                    ));
                }
                let is_outdated = run
                    .is_outdated()
                    .map_err(|error| Failure::internal(error.to_string()))?;
                Ok((
                    journal,
                    Prepared::restore(&self.context.services, definition)?,
                    is_outdated,
                ))
            });

        match restored {
            Ok((journal, plan, is_outdated)) => {
                let (mut driver, inbox) = self.driver(id, plan, (journal, record), true);
                driver.is_outdated = is_outdated;
                if is_outdated && must_pause_at_once(&driver.record) {
                    driver.pause_as_outdated();
                    driver.commit();
                }
                self.launch(driver, inbox, Some(Arc::clone(writing)));
            }
            Err(failure) => {
                tracing::warn!(run = %id.short(), %failure, "cannot restore a run");
                let reason = format!(
                    "the run cannot be restored: {failure}; check its effects, and cancel it"
                );

                record.apply(
                    now(),
                    Event::Changed(Status::stopped(RunState::Failed, failure).because(reason)),
                );
                let mut view = View::new(id, (hash, &name), &record, now());
                view.detail.run.open_questions = 0;
                view.detail.questions = Vec::new();
                self.add_ended(view);
            }
        }
    }

    fn driver(
        &self,
        id: Hash,
        plan: Prepared,
        stored: (RunJournal, RunRecord),
        is_restored: bool,
    ) -> (Driver, mpsc::Receiver<Message>) {
        let context = Arc::clone(&self.context);
        let definition = Arc::clone(&plan.definition);
        let (driver, inbox) = mpsc::channel(MESSAGES_MAX);
        let restored = is_restored.then(monotonic);
        let worker = Worker {
            context,
            run: id,
            definition,
            program: Arc::clone(&plan.program),
            driver,
            stop: CancellationToken::new(),
            revocation: CancellationToken::new(),
            restored,
        };
        (Driver::new(id, plan, worker, stored), inbox)
    }

    fn launch(
        &self,
        driver: Driver,
        inbox: mpsc::Receiver<Message>,
        writing: Option<Arc<OwnedMutexGuard<()>>>,
    ) -> Run {
        let context = Arc::clone(&self.context);
        let shutdown = self.context.services.shutdown.clone();
        let run = Run::new(
            context,
            driver.view.clone(),
            driver.worker.driver.clone(),
            driver.cancel.clone(),
            driver.worker.revocation.clone(),
        );
        self.lock().insert(driver.id, run.clone());
        spawn(
            "plan-run",
            shutdown.run_until_cancelled_owned(Box::pin(driver.run(inbox, writing))),
        );
        run
    }

    fn add_ended(&self, view: View) {
        let id = view.detail.run.id;
        let context = Arc::clone(&self.context);
        let closed = mpsc::channel(1).0;
        self.lock().insert(
            id,
            Run::new(
                context,
                watch::Sender::new(view),
                closed,
                CancellationToken::new(),
                CancellationToken::new(),
            ),
        );
    }

    /// Deletes the oldest runs that have ended. If too many are active, cancels the oldest failed
    /// one, or fails.
    fn make_room(&self) -> Result<(), PlanError> {
        let rows = self.list();
        let mut active = Vec::new();
        let mut surplus = (rows.len() + 1).saturating_sub(RUNS_MAX);
        for RunRow { id, state, .. } in rows.into_iter().rev() {
            let Some(run) = self.lock().get(&id).cloned() else {
                continue;
            };
            if run.has_driver() {
                if state != RunState::Done && !run.cancel.is_cancelled() {
                    active.push((state, run));
                }
            } else if surplus > 0 && state != RunState::Failed {
                // A failed run without a driver could not be restored. It stays until a person
                // cancels it.
                tracing::debug!(parent: &run_span(id), runs_max = RUNS_MAX, "deleting an old run to make room");
                // While the write lock is busy, the old runs stay until a later start.
                surplus = if self.forget_with_copies(id) {
                    surplus - 1
                } else {
                    0
                };
            }
        }

        match active.iter().find(|(state, _)| *state == RunState::Failed) {
            _ if active.len() < ACTIVE_MAX => {}
            Some((_, oldest)) => {
                let _span = run_span(oldest.row().id).entered();
                tracing::debug!(
                    active_max = ACTIVE_MAX,
                    "cancelling a failed run to make room"
                );
                oldest.cancel.cancel();
            }
            None => {
                tracing::debug!(
                    active_max = ACTIVE_MAX,
                    "refused a run, because too many are active"
                );
                let advice = "wait for one to end, or use `mesh30k plan cancel`";
                return Err(PlanError::Unavailable(format!(
                    "{ACTIVE_MAX} runs are active, which is the limit; {advice}"
                )));
            }
        }
        Ok(())
    }

    /// Deletes a run's copies of replaced files, and then the run. Returns `false`, and deletes
    /// nothing, if the write lock stays busy.
    fn forget_with_copies(&self, id: Hash) -> bool {
        let deleted = match Copies::of(&self.context.stored(id)) {
            Ok(copies) if copies.is_empty() || self.shares_short_id(id) => Ok(()),
            Ok(copies) => {
                let lock = async { timeout(WRITE_LOCK_WAIT, self.context.writing.lock()).await };
                let Ok(_write_guard) = Handle::current().block_on(lock) else {
                    return false;
                };
                self.folder_of(id).and_then(|folder| copies.delete(&folder))
            }
            Err(failure) => Err(failure),
        };

        // A folder that is gone or closed must not make the node remember its runs forever.
        if let Err(failure) = deleted {
            tracing::warn!(
                rate_limited = true,
                run = %id.short(),
                %failure,
                "cannot delete an old run's copies in .replaced"
            );
        }
        self.forget(id);
        true
    }

    /// Returns whether another run has the same directory in `.replaced/`, and may need its copies.
    fn shares_short_id(&self, id: Hash) -> bool {
        let short = id.short();
        self.lock()
            .keys()
            .any(|other| *other != id && other.short() == short)
    }

    fn folder_of(&self, id: Hash) -> Result<Folder, Failure> {
        let (definition, _) = load_definition(&self.context.stored(id))?;
        Folder::open(&self.context.services, &definition.folder)
    }

    fn forget(&self, id: Hash) {
        if let Err(error) = self.context.stored(id).delete() {
            tracing::warn!(run = %id.short(), %error, "cannot delete a run");
        }
        self.lock().remove(&id);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Hash, Run>> {
        self.runs.lock()
    }
}

/// Returns whether an outdated run must be paused when it is loaded, because it would repeat
/// effects. A failed run is paused only at its first `resume`. All runs become outdated together,
/// and pausing old failures would block their schedules.
const fn must_pause_at_once(record: &RunRecord) -> bool {
    record.ended.is_none()
}

/// Returns a run's stored plan and the hash of its JSON.
pub(super) fn load_definition(run: &StoredRun) -> Result<(Definition, Hash), Failure> {
    let json = run
        .load::<Box<RawValue>>(Item::Plan)
        .map_err(|error| Failure::internal(error.to_string()))?;
    let json = json.ok_or_else(|| Failure::internal("its plan is missing from the store"))?;
    let damaged = |error| Failure::internal(format!("its plan is damaged: {error}"));
    Ok((
        serde_json::from_str(json.get()).map_err(damaged)?,
        Hash::of(json.get().as_bytes()),
    ))
}

#[cfg(test)]
mod tests {
    use mesh30k_plans_core::value::Value;

    use super::*;
    use crate::run::stored_run::tests::empty_run;

    #[test]
    fn only_an_unfinished_outdated_run_is_paused_at_once() {
        for (state, is_paused) in [
            (RunState::Running, true),
            (RunState::Failed, false),
            (RunState::Cancelled, false),
        ] {
            let mut record = RunRecord::default();
            record.apply(now(), Event::Changed(Status::of(state)));
            assert_eq!(must_pause_at_once(&record), is_paused);
        }
    }

    #[test]
    fn plan_is_stored_with_the_first_commit_and_keeps_its_hash() {
        let (_dir, run) = empty_run();
        let definition = Definition {
            hash: Hash::ZERO,
            name: "report".to_owned(),
            source: String::new(),
            actions: Vec::new(),
            folder: "folder".into(),
            inputs: BTreeMap::new(),
            schedule: None,
            arguments: BTreeMap::from([("count".to_owned(), Value::Number(0.1))]),
            is_trial: false,
        };
        let json = to_raw_value(&definition).unwrap();
        let expected = (definition, Hash::of(json.get().as_bytes()));
        let mut journal = RunJournal::create(run.clone(), json);
        load_definition(&run).unwrap_err();
        journal.commit(false).unwrap();
        assert_eq!(load_definition(&run).unwrap(), expected);
    }
}
