//! Holds a task back until other tasks have succeeded, for `mesh30k run --after`, and gives it
//! their files. With `--allow-failed`, those tasks may also have failed.
//!
//! A blocked task counts towards the limits of the queue, but enters the backlog only afterwards.
//! It holds a [`Dependency`] for each task that it waits for, which keeps that task and its outputs
//! on the node.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom};
use std::sync::Arc;

use futures::stream::{FuturesUnordered, TryStreamExt as _};
use mesh30k_blobs::{BlobLease, Protection};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_tasks_core::record::{Event, Inherited, Submission, TaskRecord};
use mesh30k_tasks_core::spec::inheritance::{WrittenFiles, merge};
use mesh30k_tasks_core::status::{PartStatus, TaskState};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::caller::Payer;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::{
    Omission, OutputIndex, PathSample, is_outside_work_dir, is_setting, saved_path,
};
use parking_lot::Mutex;

use super::backlog::Admission;
use super::error::TaskError;
use super::shared_task::SharedTask;
use super::storage::stored_task::StoredTask;
use super::task::Task;
use crate::services::blocking;

/// Maximum number of warnings that a task inherits.
const WARNINGS_MAX: usize = 8;

/// A task that others wait for. All of them share this value.
pub(super) struct Dependency {
    shared: SharedTask,
    /// Protects the outputs, even after a client has read them.
    protections: Mutex<Vec<Protection>>,
    /// Held while waiting, so that a change of the task wakes only one of its dependents.
    watching: tokio::sync::Mutex<()>,
    unpacked: Mutex<Option<Arc<Unpacked>>>,
}

/// The files that a task passes on.
struct Unpacked {
    /// When the task had ended. A retry of a failed task changes its files.
    ended: Option<TimeMs>,
    listing: BlobLease,
    _files: Vec<BlobLease>,
    warnings: Vec<String>,
}

/// Returns the tasks that `submission` names in `after`. Those of other submitters do not exist for
/// it.
pub(super) fn find(
    submission: &Submission,
    tasks: &BTreeMap<Hash, Task>,
) -> Result<Vec<Task>, TaskError> {
    let find = |id: &Hash| match tasks.get(id) {
        Some(task) if task.submitter() == submission.submitter => Ok(task.clone()),
        _ => Err(TaskError::NotFound(format!(
            "--after names {}, which is not one of your tasks on this node; see \
             `mesh30k task list`",
            id.short()
        ))),
    };
    submission.spec.options.after.iter().map(find).collect()
}

/// Waits until a blocked task may start or must end, and logs that outcome in its record.
pub(super) async fn wait(shared: &SharedTask, admission: &mut Admission) {
    let task = &shared.task;
    let dependencies = std::mem::take(&mut *task.dependencies.lock());

    let unblocked = async {
        // A retry may reopen a failed task while this one waits for the others.
        loop {
            wait_for_ends(task, &dependencies)
                .await
                .map_err(|failure| (TaskState::Cancelled, Some(failure)))?;
            if dependencies.iter().all(|it| it.ended().is_some()) {
                break;
            }
        }
        task.set_reason(Some("unpacking the files of its dependencies".to_owned()));
        let inherited = inherit(shared, dependencies.clone(), admission).await;
        inherited.map_err(|failure| {
            (
                TaskState::Failed,
                Some(failure.context("cannot get the files of --after")),
            )
        })
    };

    let outcome = tokio::select! {
        biased;
        () = task.cancelled() => Err((TaskState::Cancelled, task.record().revocation().cloned())),
        outcome = unblocked => outcome,
    };

    tracing::debug!(task = %task.id().short(), ?outcome, "stopped waiting for dependencies");
    task.log(match outcome {
        Ok(inherited) => Event::Unblocked(inherited),
        Err((state, failure)) => Event::Ended { state, failure },
    });
}

async fn wait_for_ends(task: &StoredTask, dependencies: &[Arc<Dependency>]) -> Result<(), Failure> {
    let mut open = task.submission().spec.options.after.clone();
    if dependencies.len() < open.len() {
        return Err(Failure::declined(
            "a task that it needs is damaged or lost; submit both again",
        ));
    }

    let allows_failed = task.submission().spec.options.allow_failed;
    let goal = if allows_failed { "end" } else { "succeed" };
    let mut ends = FuturesUnordered::new();
    for dependency in dependencies {
        ends.push(dependency.wait_for_end(allows_failed));
    }

    while let [first, others @ ..] = open.as_slice() {
        let more = if others.is_empty() {
            String::new()
        } else {
            format!(" and {} more", others.len())
        };
        task.set_reason(Some(format!(
            "waiting for task {}{more} to {goal}",
            first.short()
        )));
        let Some(ended) = ends.try_next().await? else {
            break;
        };
        open.retain(|id| *id != ended);
    }
    Ok(())
}

/// Stores the files of all dependencies as one directory, which becomes an input of the task.
async fn inherit(
    shared: &SharedTask,
    dependencies: Vec<Arc<Dependency>>,
    admission: &mut Admission,
) -> Result<Inherited, Failure> {
    let SharedTask { context, task } = shared.clone();
    if task.submission().agents.is_some() {
        return Ok(Inherited::default());
    }

    // The thread holds the permit, because it outlives a cancellation.
    let permit = Arc::clone(&context.unpacking).acquire_owned().await;
    let stored = blocking(move || -> Result<_, Failure> {
        let _permit = permit;
        let blobs = &context.services.blobs;
        let me = context.services.me();

        let mut tree = Tree::default();
        let mut conflicts = PathSample::default();
        let mut warnings = Vec::new();
        for dependency in &dependencies {
            let unpacked = dependency.unpacked()?;
            tree = merge(&tree, &blobs.listing(&unpacked.listing)?, &mut conflicts)?;
            warnings.extend_from_slice(&unpacked.warnings);
            warnings.truncate(WARNINGS_MAX);
        }
        if conflicts.count() > 0 {
            warnings.push(format!(
                "the tasks of --after left different versions of {conflicts}; this task got the \
                 newest"
            ));
        }

        if tree == Tree::default() {
            return Ok((
                Inherited {
                    tree: None,
                    warnings,
                },
                Vec::new(),
            ));
        }

        let listing = blobs.put(me, &tree.to_bytes())?;
        let (_, leases) = blobs.tree(me, &listing.blob())?;
        if let Payer::Token(token) = task.submission().submitter.payer() {
            context
                .uploads
                .admit(token, &leases.iter().map(BlobLease::blob).collect())?;
        }
        blobs.sync_all(&leases)?;
        Ok((
            Inherited {
                tree: Some(listing.blob()),
                warnings,
            },
            leases,
        ))
    });

    let (inherited, leases) = stored.await?;
    admission.add_inputs(leases).map_err(TaskError::Full)?;
    Ok(inherited)
}

impl Dependency {
    /// Keeps a task and its outputs until the returned value is dropped. This function blocks.
    pub(super) fn on(Task(shared): &Task) -> Arc<Self> {
        let task = &shared.task;
        let mut awaited = task.awaited.lock();
        if let Some(dependency) = awaited.upgrade() {
            return dependency;
        }

        let dependency = Arc::new(Self {
            shared: shared.clone(),
            protections: Mutex::default(),
            watching: tokio::sync::Mutex::default(),
            unpacked: Mutex::default(),
        });
        *awaited = Arc::downgrade(&dependency);
        drop(awaited);

        let outputs: Vec<_> = task
            .record()
            .results()
            .map(|(_, result)| result.output)
            .collect();
        dependency.protect(&outputs, task.inherited_tree().as_slice());
        dependency
    }

    /// Keeps more blobs that the task passes on. With `directories`, this function blocks.
    pub(super) fn protect(&self, files: &[BlobRef], directories: &[BlobRef]) {
        let protection = self
            .shared
            .context
            .services
            .blobs
            .protect(files, directories);
        self.protections.lock().push(protection);
    }

    /// Fails if the task has ended without success. With `allows_failed`, it may have failed.
    pub(super) fn check(&self, allows_failed: bool) -> Result<(), Failure> {
        let task = &self.shared.task;
        let outcome = match task.status().outcome() {
            TaskState::Queued | TaskState::Running | TaskState::Done => return Ok(()),
            TaskState::Failed if allows_failed => return Ok(()),
            TaskState::Cancelled => "was cancelled",
            TaskState::Failed | TaskState::Damaged => "has failed",
        };
        let id = task.id().short();
        Err(Failure::declined(format!(
            "it needs task {id}, which {outcome}; first run `mesh30k task retry --failed {id}`"
        )))
    }

    fn ended(&self) -> Option<TimeMs> {
        self.shared.task.record().ended()
    }

    async fn wait_for_end(&self, allows_failed: bool) -> Result<Hash, Failure> {
        let task = &self.shared.task;
        let _watching = self.watching.lock().await;
        // A retry may reopen the task at any time.
        loop {
            task.wait_for(TaskRecord::ended).await;
            match task.status().outcome() {
                TaskState::Done => return Ok(task.id()),
                TaskState::Failed if allows_failed => return Ok(task.id()),
                _ => self.check(allows_failed)?,
            }
        }
    }

    /// Returns the files of the task, which has ended. This function blocks.
    fn unpacked(&self) -> Result<Arc<Unpacked>, Failure> {
        let mut cached = self.unpacked.lock();
        if let Some(unpacked) = cached.as_ref().filter(|it| it.ended == self.ended()) {
            return Ok(Arc::clone(unpacked));
        }
        let id = self.shared.task.id().short();
        let unpacked = self
            .unpack()
            .map_err(|failure| failure.context(format_args!("task {id}")))?;
        Ok(Arc::clone(cached.insert(Arc::new(unpacked))))
    }

    fn unpack(&self) -> Result<Unpacked, Failure> {
        let SharedTask { context, task } = &self.shared;
        let blobs = &context.services.blobs;
        let me = context.services.me();
        let evicted = || {
            Failure::declined(
                "the node has evicted its files; send your copies with --mount instead",
            )
        };
        let ended = self.ended();
        let status = task.status();
        let Inherited { tree, mut warnings } =
            task.record().inherited().cloned().unwrap_or_default();
        let inherited = tree
            .map(|tree| blobs.tree(me, &tree).map_err(|_| evicted()))
            .transpose()?;
        let (inherited, mut files) = inherited.unwrap_or_default();

        // Store each file of each archive as a blob. A group may have succeeded without some of its
        // parts.
        let submission = task.submission();
        let mut written = WrittenFiles::new(&submission.spec);
        let mut omitted = BTreeMap::<Omission, PathSample>::new();
        let outputs: Vec<_> = task
            .record()
            .accepted_results()
            .map(|(part, it)| (part, it.output))
            .collect();
        for (part, output) in outputs {
            let output = blobs.get(me, &output).ok_or_else(evicted)?;
            let mut archive = BufReader::new(File::open(output.path())?);
            let index = OutputIndex::read(&mut archive)?;

            let start = archive
                .stream_position()?
                .saturating_add(index.stdout_bytes)
                .saturating_add(index.stderr_bytes);
            if index
                .files
                .values()
                .fold(start, |end, bytes| end.saturating_add(*bytes))
                > output.blob().size
            {
                return Err(Failure::invalid(format!(
                    "the output of part {part} is truncated"
                )));
            }

            archive.seek(SeekFrom::Start(start))?;
            for (path, bytes) in &index.files {
                if is_setting(path) {
                    archive.seek_relative(bytes.cast_signed())?;
                    continue;
                }
                blobs.make_disk_room(*bytes)?;
                let temp = blobs.temp_file();
                io::copy(
                    &mut archive.by_ref().take(*bytes),
                    &mut File::create(temp.path())?,
                )?;
                let file = blobs.import(me, temp.path())?;
                written.add(
                    part,
                    saved_path(path),
                    TreeEntry::of_file(file.blob(), index.executables.contains(path)),
                )?;
                files.push(file);
            }

            let links = index
                .links
                .into_iter()
                .map(|(path, target)| (path, TreeEntry::Link(target)));
            for (path, entry) in links.chain(
                index
                    .directories
                    .into_iter()
                    .map(|path| (path, TreeEntry::Directory)),
            ) {
                if !is_outside_work_dir(&path) {
                    written.add(part, &path, entry)?;
                }
            }
            for (omission, paths) in index.omitted {
                omitted.entry(omission).or_default().merge(&paths);
            }
        }

        // A mount cannot remove a file, so name the paths at which a dependent may find an older
        // one.
        let started_ns =
            i64::try_from(task.record().started().0.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        let (tree, separated) = written.on_top_of(&inherited, started_ns)?;

        let id = task.id().short();
        if status.outcome() != TaskState::Done {
            let succeeded = status.progress.count(PartStatus::Done);
            warnings.push(format!(
                "only {succeeded} of {} parts of task {id} succeeded, so this task got only their \
                 files",
                status.parts
            ));
        }
        if separated.count() > 0 {
            warnings.push(format!(
                "several parts of task {id} wrote {separated}, so this task got their versions \
                 only below part-NAME/"
            ));
        }
        for (omission, paths) in omitted {
            warnings.push(format!(
                "this task does not see what task {id} did to {paths}: {omission}"
            ));
        }

        Ok(Unpacked {
            ended,
            listing: blobs.put(me, &tree.to_bytes())?,
            _files: files,
            warnings,
        })
    }
}
