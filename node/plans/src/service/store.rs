//! The stored plans. Every method blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use mesh30k_ledger::types::{Hash, TimeMs, Uftns};
use mesh30k_plans_core::action::Hazard;
use mesh30k_plans_core::api::{Approval, PlanRow, Simulation};
use mesh30k_plans_core::schedule::Timetable;
use mesh30k_platform::files::{Access, TEMPORARY_SUFFIX, if_present, set_aside};
use mesh30k_types::caller::Caller;
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::PlanError;
use crate::folder::FOLDERS_DIR;
use crate::prepared::Definition;

/// The directory of the records and their simulations, in the data directory.
const STORED_DIR: &str = "plans/stored";
const RECORD: &str = "plan";
const SIMULATION: &str = "simulation";
/// Maximum number of plans that the owner has submitted or approved.
const PLANS_MAX: usize = 256;
/// Maximum number of proposals that the owner has not approved, in total and of one token.
const PROPOSALS_MAX: usize = 32;
const TOKEN_PROPOSALS_MAX: usize = 8;
/// Minimum number of digits of an abbreviated hash.
const PREFIX_DIGITS_MIN: usize = 4;
/// Why a schedule skips a tick after a restore or a repair.
pub(super) const OUTDATED_REASON: &str =
    "it may have run after the backup was made, or before the store was damaged";

/// A stored plan. It holds no leases, because each run takes a new snapshot of the inputs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) definition: Definition,
    /// The inputs whose content the hash does not cover.
    pub(super) by_path: BTreeSet<String>,
    pub(super) hazard: Hazard,
    pub(super) budget: Uftns,
    pub(super) created: TimeMs,
    pub(super) proposed_by: Option<String>,
    /// The run that the plan replaces. Such a plan may repeat effects, so the policy never approves
    /// it.
    pub(super) replaces: Option<Hash>,
    /// Stays true after the approval is revoked, because the folder may hold results.
    pub(super) was_approved: bool,
    /// True from a revocation until the next approval, even if only the policy had covered the
    /// plan.
    pub(super) is_revoked: bool,
    pub(super) approval: Option<Approval>,
    /// Who has given `approval`.
    pub(super) approver: Option<Caller>,
    /// Set while the schedule is active.
    pub(super) timetable: Option<Timetable>,
    /// Who has activated `timetable`. Its runs count as theirs.
    pub(super) activator: Option<Caller>,
    /// The runs that a dashboard login has started or resumed since all logins were last revoked.
    #[serde(default)]
    pub(super) runs_of_logins: BTreeSet<Hash>,
    /// The arguments with which the schedule was last activated.
    #[serde(default)]
    pub(super) scheduled_arguments: BTreeMap<String, String>,
    pub(super) problem: Option<String>,
}

type Records = BTreeMap<Hash, Arc<Record>>;

/// The records by hash, each with a file.
pub(super) struct Store {
    dir: PathBuf,
    folders: PathBuf,
    /// The folders that may belong to an unreadable record. They are never deleted.
    orphans: BTreeSet<PathBuf>,
    records: Mutex<Records>,
}

impl Record {
    /// Returns the summary, without the fields that depend on the time and the policy.
    pub(super) fn row(&self) -> PlanRow {
        PlanRow {
            hash: self.definition.hash,
            name: self.definition.name.clone(),
            folder: self.definition.folder.clone(),
            created: self.created,
            proposed_by: self.proposed_by.clone(),
            is_proposal: self.is_proposal(),
            is_revoked: self.is_revoked,
            hazard: self.hazard,
            budget_uftns: self.budget,
            approval: self.approval.clone(),
            may_run: false,
            schedule: self.definition.schedule.clone(),
            next_run: None,
            problem: self.problem.clone(),
        }
    }

    /// Returns whether both are versions of one plan.
    pub(super) fn is_version_of(&self, other: &Self) -> bool {
        (&self.definition.folder, &self.definition.name)
            == (&other.definition.folder, &other.definition.name)
    }

    /// Returns whether a token has proposed the plan and the owner has never approved it.
    pub(super) const fn is_proposal(&self) -> bool {
        self.proposed_by.is_some() && !self.was_approved
    }

    /// Fails if the plan is revoked, unless the caller is the owner. A dashboard login cannot undo
    /// a revocation.
    pub(super) fn check_caller(&self, caller: Caller) -> Result<(), PlanError> {
        if caller.has_owner_rights() || !self.is_revoked {
            return Ok(());
        }
        let id = self.definition.hash.short();
        Err(PlanError::Forbidden(format!(
            "a dashboard login cannot approve or run a revoked plan; review it with \
             `mesh30k plan approve {id}`"
        )))
    }
}

impl Store {
    /// Loads the records. A damaged one is logged and left out.
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let dir = data_dir.join(STORED_DIR);
        let folders = data_dir.join(FOLDERS_DIR);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)?;
        fs::create_dir_all(&folders)?;

        let mut records = Records::new();
        let mut has_unreadable = false;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with(TEMPORARY_SUFFIX) {
                fs::remove_file(&path)?;
            } else if path
                .extension()
                .is_some_and(|extension| extension == RECORD)
            {
                match load::<Record>(&path) {
                    Ok(record) => drop(records.insert(record.definition.hash, Arc::new(record))),
                    Err(error) => {
                        tracing::warn!(path = %path.display(), %error, "cannot read a plan; submit it again");
                        has_unreadable = true;
                    }
                }
            }
        }

        let folders = folders.canonicalize()?;
        let mut orphans = BTreeSet::new();
        if has_unreadable {
            for entry in fs::read_dir(&folders)? {
                orphans.insert(entry?.path());
            }
            for record in records.values() {
                orphans.remove(&folders.join(&record.definition.folder));
            }
        }

        Ok(Self {
            dir,
            folders,
            orphans,
            records: Mutex::new(records),
        })
    }

    /// Skips the tick that each schedule would catch up with.
    pub(super) fn skip_due_ticks(&self, now: TimeMs) -> io::Result<()> {
        for record in self.all() {
            let Some(mut timetable) = record.timetable.clone() else {
                continue;
            };

            let skipped = timetable.restore(now);
            let skip = |record: &mut Record| {
                record.timetable = Some(timetable);
                if let Some(tick) = skipped {
                    record.problem = Some(format!("skipped the run of {tick}: {OUTDATED_REASON}"));
                }
            };
            self.update(record.definition.hash, skip)
                .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Returns the path of a folder that the node creates for a plan.
    pub(super) fn folder(&self, id: Hash) -> PathBuf {
        self.folders.join(format!("{:.32}", id.to_string()))
    }

    /// Returns the form in which a [`Definition`] stores the folder at the absolute `path`.
    pub(super) fn portable_folder(&self, path: &Path) -> PathBuf {
        match path.file_name() {
            Some(name) if path.parent() == Some(self.folders.as_path()) => PathBuf::from(name),
            _ => path.to_owned(),
        }
    }

    /// Returns the absolute path of a plan's folder.
    pub(super) fn folder_of(&self, record: &Record) -> PathBuf {
        self.folders.join(&record.definition.folder)
    }

    /// Returns the records, newest first.
    pub(super) fn all(&self) -> Vec<Arc<Record>> {
        let mut all: Vec<_> = self.lock().values().cloned().collect();
        all.sort_by_key(|record| std::cmp::Reverse(record.created));
        all
    }

    pub(super) fn get(&self, hash: Hash) -> Result<Arc<Record>, PlanError> {
        self.lock()
            .get(&hash)
            .cloned()
            .ok_or_else(|| unknown(&hash.short()))
    }

    /// Finds a record by its hash, which may be abbreviated.
    pub(super) fn find(&self, prefix: &str) -> Result<Arc<Record>, PlanError> {
        let records = self.lock();
        let mut matches = records
            .iter()
            .filter(|(hash, _)| hash.to_string().starts_with(prefix));
        match (matches.next(), matches.next()) {
            (None, _) => Err(unknown(prefix)),
            (Some((_, record)), None) if prefix.len() >= PREFIX_DIGITS_MIN => {
                Ok(Arc::clone(record))
            }
            _ => Err(PlanError::Invalid(format!(
                "{prefix:?} is too short to identify a plan; give more digits"
            ))),
        }
    }

    /// Returns `None` if the plan was stored without a simulation.
    pub(super) fn simulation(&self, hash: Hash) -> Result<Option<Simulation>, PlanError> {
        match load(&self.path(hash, SIMULATION)) {
            Ok(simulation) => Ok(Some(simulation)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(PlanError::Unavailable(format!(
                "cannot read the plan's simulation: {error}; simulate the plan again"
            ))),
        }
    }

    /// Stores a plan. If it is already stored, it keeps its proposer, approval and schedule. `runs`
    /// tells for each plan that has a run whether one is still active.
    pub(super) fn insert(
        &self,
        mut record: Record,
        simulation: Option<&Simulation>,
        runs: &BTreeMap<Hash, bool>,
    ) -> Result<Arc<Record>, PlanError> {
        let mut records = self.lock();
        let hash = record.definition.hash;
        let evicted = match records.get(&hash) {
            Some(old) => {
                record = Record {
                    definition: record.definition,
                    created: record.created,
                    ..Record::clone(old)
                };
                None
            }
            None => plan_to_evict(&records, &record, runs)?,
        };

        let record = self.save(&mut records, record)?;
        if let Some(evicted) = evicted {
            tracing::debug!(plan = %evicted.short(), new_plan = %hash.short(), "evicting a plan to make room");
            self.remove(&mut records, evicted)?;
        }

        if let Some(simulation) = simulation {
            write(&self.path(hash, SIMULATION), simulation)?;
        }
        Ok(record)
    }

    /// Changes a record durably.
    pub(super) fn update(
        &self,
        hash: Hash,
        change: impl FnOnce(&mut Record),
    ) -> Result<Arc<Record>, PlanError> {
        self.try_update(hash, |record| {
            change(record);
            Ok(())
        })
    }

    /// Changes a record durably, unless `change` fails.
    pub(super) fn try_update(
        &self,
        hash: Hash,
        change: impl FnOnce(&mut Record) -> Result<(), PlanError>,
    ) -> Result<Arc<Record>, PlanError> {
        let mut records = self.lock();
        let mut record = Record::clone(records.get(&hash).ok_or_else(|| unknown(&hash.short()))?);
        change(&mut record)?;
        self.save(&mut records, record)
    }

    /// Activates a plan's schedule unless it is active, sets its arguments, and stops the schedules
    /// of the plan's other versions. The owner takes over a login's schedule, but not the reverse.
    pub(super) fn activate(
        &self,
        hash: Hash,
        timetable: Timetable,
        scheduled_arguments: BTreeMap<String, String>,
        caller: Caller,
    ) -> Result<Arc<Record>, PlanError> {
        let mut records = self.lock();
        let mut record = Record::clone(records.get(&hash).ok_or_else(|| unknown(&hash.short()))?);
        if record.timetable.is_none() || caller.has_owner_rights() {
            record.activator = Some(caller);
        }
        let timetable = record.timetable.take().unwrap_or(timetable);

        let others = records
            .values()
            .filter(|it| it.timetable.is_some() && it.definition.hash != hash);
        for old in others
            .filter(|it| it.is_version_of(&record))
            .cloned()
            .collect::<Vec<_>>()
        {
            let problem = Some(format!("plan {} has replaced this schedule", hash.short()));
            self.save(
                &mut records,
                Record {
                    timetable: None,
                    problem,
                    ..Record::clone(&old)
                },
            )?;
        }

        self.save(
            &mut records,
            Record {
                timetable: Some(timetable),
                scheduled_arguments,
                problem: None,
                ..record
            },
        )
    }

    /// Removes a plan's approval and stops its schedule. A proposal that was never approved is
    /// deleted.
    pub(super) fn revoke(&self, hash: Hash) -> Result<Arc<Record>, PlanError> {
        let mut records = self.lock();
        let old = records
            .get(&hash)
            .cloned()
            .ok_or_else(|| unknown(&hash.short()))?;
        if old.is_proposal() {
            self.remove(&mut records, hash)?;
            return Ok(old);
        }
        let revoked = Record {
            is_revoked: true,
            approval: None,
            approver: None,
            timetable: None,
            problem: None,
            ..Record::clone(&old)
        };
        self.save(&mut records, revoked)
    }

    fn remove(&self, records: &mut Records, hash: Hash) -> Result<(), PlanError> {
        for extension in [SIMULATION, RECORD] {
            if let Err(error) = mesh30k_platform::files::remove(&self.path(hash, extension))
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(PlanError::Unavailable(format!(
                    "cannot delete plan {}: {error}",
                    hash.short()
                )));
            }
        }

        let Some(old) = records.remove(&hash) else {
            return Ok(());
        };
        let folder = self.folder_of(&old);
        if !old.was_approved {
            self.remove_folder(records, &folder);
        } else if self.is_unused(records, &folder) && folder.exists() {
            // Keep the folder, because runs may have written results. Rename it, because a later
            // proposal could reuse and delete it under its old name.
            let renamed = folder.with_extension(format!("evicted-{}", old.created.0));
            fs::rename(&folder, renamed).map_err(|error| {
                PlanError::Unavailable(format!("cannot rename {}: {error}", folder.display()))
            })?;
        }
        Ok(())
    }

    /// Returns whether the node has created this folder, and no stored plan uses it.
    fn is_unused(&self, records: &Records, folder: &Path) -> bool {
        folder.parent() == Some(&self.folders)
            && !self.orphans.contains(folder)
            && records.values().all(|it| self.folder_of(it) != folder)
    }

    /// Deletes a folder if the node has created it and no stored plan uses it.
    pub(super) fn release_folder(&self, folder: &Path) {
        self.remove_folder(&self.lock(), folder);
    }

    fn remove_folder(&self, records: &Records, folder: &Path) {
        if self.is_unused(records, folder)
            && let Err(error) = fs::remove_dir_all(folder)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(folder = %folder.display(), %error, "cannot delete the folder of a plan");
        }
    }

    fn save(&self, records: &mut Records, record: Record) -> Result<Arc<Record>, PlanError> {
        let hash = record.definition.hash;
        let path = self.path(hash, RECORD);
        // A file without a record is unreadable.
        if !records.contains_key(&hash) {
            if_present(set_aside(&path)).map_err(|error| {
                PlanError::Unavailable(format!("cannot set the plan's old file aside: {error}"))
            })?;
        }

        let record = Arc::new(record);
        write(&path, &*record)?;
        records.insert(hash, Arc::clone(&record));
        Ok(record)
    }

    fn path(&self, hash: Hash, extension: &str) -> PathBuf {
        self.dir.join(format!("{hash}.{extension}"))
    }

    fn lock(&self) -> MutexGuard<'_, Records> {
        self.records.lock()
    }
}

/// Returns the plan that must be evicted to make room for `new`. A proposal evicts only a proposal
/// of the same token.
fn plan_to_evict(
    records: &Records,
    new: &Record,
    runs: &BTreeMap<Hash, bool>,
) -> Result<Option<Hash>, PlanError> {
    let mut rivals: Vec<_> = records
        .iter()
        .filter(|(_, it)| it.is_proposal() == new.is_proposal())
        .collect();
    let limit = if new.is_proposal() {
        PROPOSALS_MAX
    } else {
        PLANS_MAX
    };
    let mut is_full = rivals.len() >= limit;
    if new.is_proposal() {
        rivals.retain(|(_, it)| it.proposed_by == new.proposed_by);
        is_full |= rivals.len() >= TOKEN_PROPOSALS_MAX;
    }
    if !is_full {
        return Ok(None);
    }

    let idle = rivals
        .into_iter()
        .filter(|(hash, it)| it.timetable.is_none() && runs.get(hash) != Some(&true));

    // Evict an unapproved plan first, then one without runs, then the oldest.
    let is_approved = |it: &Record| {
        it.approval
            .as_ref()
            .is_some_and(|approval| approval.expires > new.created)
    };
    let least_used =
        idle.min_by_key(|(hash, it)| (is_approved(it), runs.contains_key(hash), it.created));
    least_used.map(|(hash, _)| Some(*hash)).ok_or_else(|| {
        PlanError::Conflict(if new.is_proposal() {
            format!(
                "{limit} proposals are waiting, which is the limit; ask the node's owner to \
                 approve or revoke one"
            )
        } else {
            format!(
                "{limit} plans are scheduled or running, which is the limit; revoke a schedule or \
                 cancel a run"
            )
        })
    })
}

fn unknown(prefix: &str) -> PlanError {
    PlanError::NotFound(format!(
        "no plan has the hash {:?}; see `mesh30k plan list`",
        format!("{prefix:.64}")
    ))
}

fn load<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

fn write(path: &Path, value: &impl Serialize) -> Result<(), PlanError> {
    let bytes = serde_json::to_vec(value).map_err(io::Error::from);
    let written =
        bytes.and_then(|bytes| mesh30k_platform::files::replace(path, &bytes, Access::Owner));
    written.map_err(|error| PlanError::Unavailable(format!("cannot store the plan: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_file_is_not_taken_for_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert!(store.simulation(Hash::ZERO).unwrap().is_none());
        assert!(store.remove(&mut Records::new(), Hash::ZERO).is_ok());
        fs::create_dir(store.path(Hash::ZERO, SIMULATION)).unwrap();
        assert!(store.simulation(Hash::ZERO).is_err());
        assert!(store.remove(&mut Records::new(), Hash::ZERO).is_err());
    }

    #[test]
    fn stored_folder_does_not_name_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(
            store.portable_folder(&store.folder(Hash::ZERO)),
            PathBuf::from("0".repeat(32))
        );
        assert_eq!(
            store.portable_folder(Path::new("/home/ana")),
            Path::new("/home/ana")
        );
    }

    fn record(number: usize) -> Record {
        Record {
            definition: Definition {
                hash: Hash::of(&number.to_le_bytes()),
                name: String::new(),
                source: String::new(),
                actions: Vec::new(),
                folder: PathBuf::from(if number == 0 { "created" } else { "/home/ana" }),
                inputs: BTreeMap::new(),
                schedule: None,
                arguments: BTreeMap::new(),
                is_trial: false,
            },
            by_path: BTreeSet::new(),
            hazard: Hazard::None,
            budget: Uftns::ZERO,
            created: TimeMs(number as u64),
            proposed_by: None,
            replaces: None,
            was_approved: true,
            is_revoked: false,
            approval: None,
            approver: None,
            timetable: None,
            activator: None,
            runs_of_logins: BTreeSet::new(),
            scheduled_arguments: BTreeMap::new(),
            problem: None,
        }
    }

    #[test]
    fn unreadable_plan_keeps_its_file_and_its_results() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let path = store.path(record(0).definition.hash, RECORD);
        let folder = store.folder_of(&record(0));
        fs::write(&path, "{}").unwrap();
        fs::create_dir(&folder).unwrap();

        // A dry run of the same plan releases the folder.
        let store = Store::open(dir.path()).unwrap();
        store.release_folder(&folder);
        assert!(folder.exists());

        store.insert(record(0), None, &BTreeMap::new()).unwrap();
        let kept = fs::read_to_string(path.with_added_extension("damaged")).unwrap();
        assert_eq!(kept, "{}");
    }

    #[test]
    fn eviction_keeps_the_results_of_a_plan() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        fs::create_dir(store.folders.join("created")).unwrap();
        fs::write(store.folders.join("created/result"), "42").unwrap();
        *store.lock() = (0..PLANS_MAX)
            .map(record)
            .map(|it| (it.definition.hash, Arc::new(it)))
            .collect();
        store
            .insert(record(PLANS_MAX), None, &BTreeMap::new())
            .unwrap();
        assert_eq!(
            fs::read_to_string(store.folders.join("created.evicted-0/result")).unwrap(),
            "42"
        );
    }
}
