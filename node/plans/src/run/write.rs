//! `file.write`. The journal has each file's hash before and after the write, so recovery can tell
//! whether it happened. A trial stores the new content as a blob instead, so its write is complete
//! once it is in the journal.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::expression::Expression;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::Body;
use mesh30k_plans_core::record::{Changes, Demand, FileChange, Intent};
use mesh30k_plans_core::value::Value;
use mesh30k_platform::files::project::ProjectCheck;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::PathSample;
use mesh30k_types::result_names::safe_path;

use super::message::{Bill, Report, Verdict};
use super::worker::Worker;
use crate::actions::Output;
use crate::folder::{self, Folder, content_of};
use crate::services::blocking;

/// A write that has not been applied yet.
struct Write {
    folder: Folder,
    path: String,
    is_append: bool,
    files: Vec<PlannedFile>,
    /// The directories that it creates.
    directories: BTreeSet<String>,
}

struct PlannedFile {
    change: FileChange,
    /// The bytes to write or to append. In a trial, the whole new content.
    content: BlobLease,
    /// The old content, which must be backed up for an undo. `None` if no backup is needed.
    original: Option<BlobRef>,
}

impl Worker {
    /// Writes files and reports the outcome. `changes` has the run's earlier writes.
    pub(super) async fn write(&self, call: Call, changes: Arc<Changes>) {
        let _write_guard = self.context.writing.lock().await;
        let worker = self.clone();
        let planned = call.clone();
        let write = match blocking(move || worker.plan_write(&planned, &changes)).await {
            Ok(write) => write,
            Err(failure) => {
                return self
                    .report(Report::of([call], &Verdict::Finished(Err(failure)), None))
                    .await;
            }
        };

        let files: Vec<_> = write.files.iter().map(|it| it.change.clone()).collect();
        let intent = Intent::Write {
            path: write.path.clone(),
            files: files.clone(),
            directories: write.directories.clone(),
        };
        let Some((batch, _)) = self
            .open(
                std::slice::from_ref(&call),
                intent,
                Demand::Exactly(Uftns::ZERO),
            )
            .await
        else {
            return self.report(Report::of([call], &Verdict::Again, None)).await;
        };

        let worker = self.clone();
        let verdict = blocking(move || match worker.apply(&write) {
            Ok(()) => written(&write.path),
            // The error may have come after the rename, and a retry must not append again.
            Err(failure) => match worker.inspect_write(&write.path, &files) {
                Verdict::Again => Verdict::Finished(Err(failure)),
                verdict => verdict,
            },
        });
        self.report(Report::of([call], &verdict.await, Some(Bill::free(batch))))
            .await;
    }

    /// Finds out whether an interrupted write has happened. Blocks.
    pub(super) fn inspect_write(&self, path: &str, files: &[FileChange]) -> Verdict {
        if self.definition.is_trial {
            return written(path);
        }

        let inspect = || {
            let folder = Folder::open(&self.context.services, &self.definition.folder)?;
            let mut is_complete = true;
            for FileChange {
                path,
                before,
                after,
            } in files
            {
                let current = folder.content(path)?;
                if current != *before && current != Some(*after) {
                    return Err(Failure::incomplete(format!(
                        "{path} has neither its old nor its new content"
                    )));
                }
                is_complete &= current == Some(*after);
            }
            // A partial write can safely be repeated. Only a directory has several files, and
            // directories are never appended to.
            Ok(if is_complete {
                written(path)
            } else {
                Verdict::Again
            })
        };
        inspect().unwrap_or_else(|failure| Verdict::Unknown(failure.to_string()))
    }

    fn plan_write(&self, call: &Call, changes: &Changes) -> Result<Write, Failure> {
        let arguments = &call.arguments;
        let services = &self.context.services;
        let path = arguments
            .get("path")
            .unwrap_or(&Value::Null)
            .to_text(&**services)?
            .to_string();
        let is_append = arguments.get("append") == Some(&Value::Bool(true));
        let (paths, contents): (Vec<_>, Vec<_>) =
            match arguments.get("from").unwrap_or(&Value::Null) {
                Value::Directory(_) if is_append => {
                    return Err(Failure::invalid(
                        "a directory cannot be appended; remove `append`",
                    ));
                }
                Value::Directory(root) => {
                    let (tree, _leases) = services.blobs.tree(services.mesh.me(), root)?;
                    let file = |(name, blob)| {
                        Ok((
                            format!("{}/{name}", path.trim_end_matches('/')),
                            services.lease(blob)?,
                        ))
                    };
                    tree.files().map(file).collect::<Result<_, Failure>>()?
                }
                value => (vec![path.clone()], vec![self.context.content(value)?]),
            };

        let folder = Folder::open(services, &self.definition.folder)?;
        if arguments.get("keep_names") != Some(&Value::Bool(true)) {
            check_names(
                folder.path(),
                self.spelled_path(call).unwrap_or_default(),
                &paths,
            )?;
        }

        let mut write = Write {
            folder,
            path,
            is_append,
            files: Vec::new(),
            directories: BTreeSet::new(),
        };
        for (path, content) in paths.into_iter().zip(contents) {
            write.folder.check_writable(&path)?;
            let file = if self.definition.is_trial {
                self.plan_held_file(&write, changes, path, content)?
            } else {
                let missing = write.folder.missing_directories(&path)?;
                write.directories.extend(missing);
                write.plan_file(changes, path, content)?
            };
            write.files.push(file);
        }

        if self.definition.is_trial {
            let contents: Vec<_> = write.files.iter().map(|it| it.content.clone()).collect();
            self.context.sync(&contents)?;
        } else if !is_append {
            self.check_no_edit_is_lost(&write, changes)?;
        }
        Ok(write)
    }

    /// Fails if a write would replace a file that someone has edited since the run read it.
    fn check_no_edit_is_lost(&self, write: &Write, changes: &Changes) -> Result<(), Failure> {
        for input in self.definition.inputs.keys() {
            let files = write.files.iter().map(|file| &file.change);
            let mut replaced = files
                .filter(|it| it.before != Some(it.after) && Path::new(&it.path).starts_with(input))
                .peekable();
            if replaced.peek().is_none() {
                continue;
            }

            let read = self.definition.files_read(&self.context.services, input)?;
            let edited = replaced.find(|it| changes.original(it) != read.get(&it.path).copied());
            if let Some(FileChange { path, .. }) = edited {
                return Err(Failure::invalid(format!(
                    "did not replace {path:?}, because it was edited after the run read it; start \
                     a new run"
                )));
            }
        }
        Ok(())
    }

    /// Plans a trial's write as if the earlier ones were in the folder.
    fn plan_held_file(
        &self,
        write: &Write,
        changes: &Changes,
        path: String,
        mut content: BlobLease,
    ) -> Result<PlannedFile, Failure> {
        if let Some(other) = changes.obstacle(&path) {
            return Err(Failure::invalid(format!(
                "cannot write both {other:?} and {path:?}, because a file is not a directory"
            )));
        }

        let services = &self.context.services;
        let (before, old) = match changes.files().get(&path) {
            Some(held) => {
                let file = File::open(services.lease(held.after)?.path())?;
                (Some(held.after), Some(file))
            }
            None => (write.folder.content(&path)?, write.folder.read(&path)?),
        };
        if write.is_append
            && let Some((before, old)) = before.zip(old)
        {
            let joined = old.take(before.size).chain(File::open(content.path())?);
            let mut stored = Output::default();
            let blob = stored.file(services, joined, before.size + content.blob().size)?;
            content = services.lease(blob)?;
        }

        Ok(PlannedFile {
            change: FileChange {
                path,
                before,
                after: content.blob(),
            },
            content,
            original: None,
        })
    }

    /// Returns the part of a call's path that its approver has seen: all of a constant path, or the
    /// directory at the start of a computed one.
    fn spelled_path(&self, call: &Call) -> Option<&str> {
        let steps = self.program.all_steps();
        let step = steps.into_iter().find(|step| step.path == call.step)?;
        let Body::Call { arguments, .. } = &step.body else {
            return None;
        };

        match arguments.get("path")? {
            Expression::Constant(Value::Text(path)) => Some(&**path),
            Expression::Template(parts) => match parts.first()? {
                Expression::Constant(Value::Text(start)) => Some(start.rsplit_once('/')?.0),
                _ => None,
            },
            _ => None,
        }
    }

    fn apply(&self, write: &Write) -> Result<(), Failure> {
        if self.definition.is_trial {
            return Ok(());
        }

        for file in &write.files {
            let change = &file.change;
            if change.before == Some(change.after) {
                continue;
            }
            if self.stop.is_cancelled() {
                return Err(Failure::incomplete("the run has ended"));
            }
            let mut content = write.new_content(&change.path, &file.content)?;
            write
                .folder
                .change(self.run, change, file.original, &mut content)?;
        }
        Ok(())
    }
}

impl Write {
    fn plan_file(
        &self,
        changes: &Changes,
        path: String,
        content: BlobLease,
    ) -> Result<PlannedFile, Failure> {
        let before = self.folder.content(&path)?;
        let after = if self.is_append {
            content_of(self.new_content(&path, &content)?)?
        } else {
            content.blob()
        };
        let change = FileChange {
            path,
            before,
            after,
        };
        Ok(PlannedFile {
            original: if self.is_append {
                None
            } else {
                changes.original(&change)
            },
            change,
            content,
        })
    }

    fn new_content(&self, path: &str, content: &BlobLease) -> Result<Box<dyn Read>, Failure> {
        let added = File::open(content.path())?;
        let old = if self.is_append {
            self.folder.read(path)?
        } else {
            None
        };
        Ok(match old {
            Some(old) => Box::new(old.chain(added)),
            None => Box::new(added),
        })
    }
}

/// Rejects file names that the user's tools might execute. A path passes if the plan `spelled` it
/// out, or if it names a data file outside any project. A host or a model may have chosen the other
/// names. They are rejected instead of renamed, because a run cannot ask the user.
fn check_names(root: &Path, spelled: &str, paths: &[String]) -> Result<(), Failure> {
    for path in paths {
        folder::check(path)?;
    }
    if paths == [spelled] {
        return Ok(());
    }

    let mut projects = ProjectCheck::new(&root.join(spelled), None);
    let mut refused = PathSample::default();
    for path in paths {
        let stays_outside = Path::new(path)
            .strip_prefix(spelled)
            .is_ok_and(|inner| !projects.enters_project(inner));
        if !stays_outside || safe_path(path, "") != *path {
            refused.add(path);
        }
    }

    if refused.count() > 0 {
        return Err(Failure::invalid(format!(
            "did not write files that your tools might run, because the plan does not spell their \
             names, and they are not data or would enter a project: {refused}; if you trust their \
             source, add keep_names=true"
        )));
    }
    Ok(())
}

fn written(path: &str) -> Verdict {
    Verdict::Finished(Ok(Output {
        value: Value::Text(Arc::from(path)),
        ..Output::default()
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_constant_path_may_name_code() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("code/web/.git")).unwrap();
        for (path, spelled, is_allowed) in [
            ("out/a.csv", "out", true),
            ("conftest.py", "conftest.py", true),
            ("out/conftest.py", "out", false),
            ("out/test_a.txt", "out", false),
            ("code/web/package.json", "code/web/package.json", true),
            ("code/web/package.json", "code/web", false),
            ("code/web/package.json", "code", false),
            ("code/web/results/a.csv", "code/web/results", true),
        ] {
            let checked = check_names(root.path(), spelled, &[path.to_owned()]);
            assert_eq!(checked.is_ok(), is_allowed, "{path} in {spelled}");
        }
    }
}
