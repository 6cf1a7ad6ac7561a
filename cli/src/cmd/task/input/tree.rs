//! `--project`, `--mount`, and the files that a command names: the local files that all
//! parts see.

pub(in crate::cmd::task) mod hashes;
mod named;
mod part_files;
mod placeholders;
mod root;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{LocalEntry, LocalTree, Selection};
use mesh30k_client::manifest::{Decisions, Manifest, Omitted, Placeholders, Scope};
pub(in crate::cmd::task) use mesh30k_client::manifest::{
    Omissions, Reason, first_omitted, is_environment, repository_top,
};
use mesh30k_types::blob::{TimedEntry, Tree, check_path};
use mesh30k_types::job::{MOUNTS_MAX, Mount};
use mesh30k_types::native::check_working_dir;

pub(in crate::cmd::task) use self::named::outside_problem;
pub(in crate::cmd::task) use self::part_files::{PartFiles, Search};
use self::placeholders::exact;
pub(in crate::cmd::task) use self::root::Root;
use super::source::Kind;
use crate::cmd::task::record::sent_files::SentFiles;
use crate::output::note;
use crate::sending::{options, refuse_omissions};

/// The directories of a job in which nothing can be mounted.
const OUT: &str = "out";
const TMP: &str = "tmp";
/// Maximum number of paths in a notice.
const SHOWN_MAX: usize = 3;
/// A job also has mounts for its placeholders, its locale, `--each`, its part's files, `--after` and its
/// checkpoint.
const LAYERS_MAX: usize = MOUNTS_MAX - 6;

/// One `--mount` argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountArg {
    local: PathBuf,
    /// The path from the job's working directory. Empty for that directory itself.
    destination: String,
}

impl MountArg {
    /// Returns the mount that gives a job the local file or directory at a [`job_path`], if that
    /// exists.
    pub(crate) fn if_present(path: &str, is_project: bool) -> Option<Self> {
        let is_present = Path::new(path).exists() && (is_project || !is_below(path, OUT));
        is_present.then(|| Self {
            local: path.into(),
            destination: path.to_owned(),
        })
    }

    /// Returns the local path, if the job sees it under another one.
    pub(crate) fn renamed(&self) -> Option<&Path> {
        (self.local.to_str().and_then(relative).as_ref() != Some(&self.destination))
            .then_some(self.local.as_path())
    }
}

impl FromStr for MountArg {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some((local, destination)) = text.rsplit_once(':') {
            let destination = relative(destination.trim_start_matches('/'));
            let destination =
                destination.ok_or("use a destination without `.`, `..` or backslashes")?;
            return Ok(Self {
                local: local.into(),
                destination,
            });
        }
        let destination =
            relative(text).or_else(|| relative(Path::new(text).file_name()?.to_str()?));
        Ok(Self {
            local: text.into(),
            destination: destination.ok_or("add a destination, as in ..:project")?,
        })
    }
}

/// Parses the path of a file or directory below a job's working directory.
pub(crate) fn job_path(text: &str) -> Result<String, &'static str> {
    relative(text)
        .filter(|path| !path.is_empty())
        .ok_or("use a path below the job's working directory, without `..`")
}

/// Returns the normal form of a path that stays in its directory. The directory itself is the empty
/// string.
fn relative(path: &str) -> Option<String> {
    let names: Vec<_> = path
        .split('/')
        .filter(|name| !matches!(*name, "" | "."))
        .collect();
    let normal = names.join("/");
    let is_valid = !path.starts_with('/') && (normal.is_empty() || check_path(&normal).is_ok());
    is_valid.then_some(normal)
}

fn is_below(path: &str, dir: &str) -> bool {
    Path::new(path).starts_with(dir)
}

fn has_entry_below(tree: &LocalTree, dir: &str) -> bool {
    let first = tree.range(format!("{dir}/")..).next();
    first.is_some_and(|(path, _)| is_below(path, dir))
}

/// The local files that all parts see. Paths in the job are relative to the [`Root`].
#[derive(Debug, Default)]
pub(crate) struct Mounts {
    root: Root,
    decisions: Decisions,
    /// The files, by the directory at which they appear. A later layer wins over an earlier one.
    layers: Vec<(String, Arc<LocalTree>)>,
    /// What is not sent, by its path in the job.
    withheld: BTreeMap<PathBuf, Omitted>,
    /// The canonical paths of `--mount` and `--send`.
    requested: Vec<PathBuf>,
    /// The paths in the job at which `--mount` replaces what this machine has.
    replaced: Vec<String>,
    /// Set if the job uses local files that are in no layer.
    uses_local_files: bool,
    outer_paths: BTreeSet<String>,
    each_dir: Option<PathBuf>,
    /// The files that have been stored.
    sent: SentFiles,
    /// The canonical directories of the files that this command has generated.
    generated_dirs: Vec<PathBuf>,
}

impl Mounts {
    /// Lists the files of the project, those that the user has approved, and the `--mount` arguments.
    pub(crate) fn read(
        root: &Root,
        args: &[MountArg],
        kind: Kind,
        selection: &Selection,
        decisions: &Decisions,
    ) -> Result<Self> {
        let mut mounts = Self {
            root: root.clone(),
            decisions: decisions.clone(),
            requested: Vec::from_iter(decisions.approved.iter().cloned()),
            sent: SentFiles::new(selection.cache.clone()),
            ..Self::default()
        };
        let selection = Selection {
            is_exact: kind == Kind::Native,
            ..selection.clone()
        };

        if root.is_project {
            // A script may read or extend its earlier results, so the directory of `--out` is like
            // any other.
            let selection = Selection {
                excluded: Vec::new(),
                ..exact(&selection)
            };
            let manifest = Manifest::read(&root.top, Scope::Project, decisions, &selection)?;
            mounts.withhold("", &root.top, &manifest);
            mounts.add_layer("", manifest.sent);
        } else if Kind::JOBS.contains(&kind) && !decisions.approved.is_empty() {
            let manifest = Manifest::read(&root.top, Scope::Current, decisions, &selection)?;
            mounts.add_layer("", manifest.sent);
        }

        for arg in args {
            mounts.add_mount(arg, kind, &selection)?;
        }
        Ok(mounts)
    }

    fn add_mount(&mut self, arg: &MountArg, kind: Kind, selection: &Selection) -> Result<()> {
        let MountArg { local, destination } = arg;
        let shown = local.display();
        let is_project = self.root.is_project;
        if (!is_project && is_below(destination, OUT))
            || (kind == Kind::Wasm && is_below(destination, TMP))
        {
            bail!(
                "cannot mount {shown} at {destination}, where the program writes; use {}",
                options("--mount", &[format!("{shown}:DEST")])
            );
        }

        let canonical = fs::canonicalize(local).with_context(|| format!("cannot mount {shown}"))?;
        self.requested.push(canonical.clone());
        let place = self.root.in_job(destination);
        // A mount at a project's working directory only adds to it, unless it is that directory.
        if !is_project || !destination.is_empty() || canonical == self.root.current() {
            self.withheld.retain(|path, _| !path.starts_with(&place));
            self.replaced.push(place.clone());
        }

        if canonical.is_dir() {
            let mut selection = selection.clone();
            if destination.is_empty() && !is_project {
                selection.excluded.push(canonical.join(OUT));
            }
            let manifest = Manifest::read(local, Scope::Named, &self.decisions, &selection)?;
            if kind == Kind::Wasm {
                refuse_omissions(local, &manifest, |reason| *reason == Reason::Secret)?;
            }
            self.withhold(&place, &canonical, &manifest);
            self.add_layer(&place, manifest.sent);
            return Ok(());
        }

        if !canonical.is_file() {
            bail!("cannot mount {shown}: it is neither a directory nor a regular file");
        }
        if destination.is_empty() {
            bail!(
                "cannot mount the file {shown} as the top directory; add a file name to the \
                 destination"
            );
        }
        let (parent, name) = place.rsplit_once('/').unwrap_or(("", &place));
        let file = BTreeMap::from([(name.to_owned(), LocalEntry::File(local.clone()))]);
        self.add_layer(parent, file);
        Ok(())
    }

    fn add_layer(&mut self, dir: &str, files: LocalTree) {
        self.layers.push((dir.to_owned(), Arc::new(files)));
    }

    fn replaces(&self, path: &Path) -> bool {
        self.replaced.iter().any(|place| path.starts_with(place))
    }

    pub(crate) const fn root(&self) -> &Root {
        &self.root
    }

    /// Returns the canonical paths that the user has asked for with `--mount` and `--send`.
    pub(crate) fn requested(&self) -> &[PathBuf] {
        &self.requested
    }

    /// Returns the path at which the job should see a project, or warns if no job can have it.
    pub(crate) fn working_dir(&self) -> Option<String> {
        let top = self.root.is_project.then_some(&self.root.top)?;
        let path = top.to_str().filter(|path| check_working_dir(path).is_ok());
        if path.is_none() {
            note(format_args!(
                "warning: a job's working directory cannot be {top:?}, so only relative paths mean \
                 the same there as on your machine"
            ));
        } else if let Some(alias) = &self.root.alias {
            note(format_args!(
                "warning: the job has the project at {:?}, but not the link {alias:?}; use the \
                 first path, or relative ones",
                self.root.current()
            ));
        }
        path.map(str::to_owned)
    }

    /// Creates the canonical directory of `--out` in a native job, if the job's script or its
    /// arguments may refer to it.
    pub(crate) fn add_output_dir(&mut self, dir: &Path, args: &[String]) {
        let Some(name) = dir
            .strip_prefix(&self.root.top)
            .ok()
            .and_then(Path::to_str)
            .and_then(relative)
        else {
            return;
        };
        let may_be_used = !self.layers.is_empty() || args.iter().any(|arg| arg.contains(&name));
        let is_there =
            self.merged().contains_key(&name) || self.withheld.contains_key(Path::new(&name));
        if may_be_used && !name.is_empty() && !is_there {
            let dir = LocalTree::from([(name, LocalEntry::Directory { modified_ns: None })]);
            self.layers.insert(0, (String::new(), Arc::new(dir)));
        }
    }

    /// Takes an absolute directory out of the project.
    pub(crate) fn remove_dir(&mut self, dir: &Path) {
        let Ok(name) = dir.strip_prefix(&self.root.top) else {
            return;
        };
        self.withheld.retain(|path, _| !path.starts_with(name));
        if let Some((_, project)) = self.layers.first_mut() {
            Arc::make_mut(project).retain(|path, _| !Path::new(path).starts_with(name));
        }
    }

    /// Returns whether the job has this directory of its project. The empty path is the project.
    pub(crate) fn has_project_dir(&self, dir: &str) -> bool {
        self.root.is_project
            && (dir.is_empty()
                || self.merged().contains_key(dir)
                || Path::new(dir)
                    .ancestors()
                    .any(|it| self.withheld.contains_key(it)))
    }

    /// Adds `files` below the job's directory `dir`, except those that are there already. Returns
    /// the paths of the added ones.
    pub(crate) fn add_files(&mut self, dir: &str, files: LocalTree) -> Vec<String> {
        let mounted = self.merged();
        let mut added = LocalTree::new();
        for (name, entry) in files {
            let path = Path::new(dir).join(name);
            let path = path.to_string_lossy().into_owned();
            if mounted.get(&path) != Some(&entry) {
                added.insert(path, entry);
            }
        }

        let paths = added.keys().cloned().collect();
        if !added.is_empty() {
            self.add_layer("", added);
        }
        paths
    }

    /// Adds the project in the canonical directory `root` as the job's directory `dir`, together
    /// with what `--mount` names in it.
    pub(crate) fn add_outer_project(&mut self, dir: &str, root: &Path) -> Result<()> {
        let mut decisions = self.decisions.clone();
        decisions.approved.extend(self.requested.iter().cloned());
        let selection = exact(&Selection {
            cache: self.sent.cache.clone(),
            ..Selection::default()
        });
        let manifest = Manifest::read(root, Scope::Project, &decisions, &selection)?;
        self.withhold(dir, root, &manifest);
        self.add_files(dir, manifest.sent);
        Ok(())
    }

    /// Stores the files in the node. Each layer keeps its own listing if possible, so that a change
    /// to a script does not rename the large directory beside it.
    pub(crate) fn store(
        &mut self,
        client: &ApiClient,
        kind: Kind,
        placeholders: &Placeholders,
    ) -> Result<Vec<Mount>> {
        let mount = |dir: &str, entries: &BTreeMap<String, TimedEntry>| -> Result<Mount> {
            Ok(Mount {
                path: format!("/{dir}"),
                tree: client.put_blob_bytes(&Tree::with_times(entries)?.to_bytes())?,
            })
        };

        let mut mounts = Vec::new();
        let background = self.background(placeholders);
        if !background.is_empty() {
            mounts.push(mount("", &background)?);
        }

        let merged = self.merged();
        self.sent.add_links(&self.root.top, &merged);

        // A native job may have a directory `tmp`, which is no valid mount point.
        if self.layers.len() > LAYERS_MAX || self.layers.iter().any(|(dir, _)| is_below(dir, TMP)) {
            mounts.push(mount(
                "",
                &store_files(client, &merged, kind, &mut self.sent)?,
            )?);
            return Ok(mounts);
        }
        for (dir, files) in &self.layers {
            mounts.push(mount(
                dir,
                &store_files(client, files, kind, &mut self.sent)?,
            )?);
        }
        Ok(mounts)
    }

    /// Leaves the files in `dir` out of the task's record, because they are not the user's.
    pub(crate) fn add_generated_dir(&mut self, dir: &Path) {
        self.generated_dirs.extend(dir.canonicalize());
    }

    /// Returns the user's files that [`Self::store`] has stored.
    pub(crate) fn take_sent(&mut self) -> SentFiles {
        std::mem::take(&mut self.sent).without(&self.generated_dirs)
    }

    /// Returns all layers as one tree.
    pub(crate) fn merged(&self) -> Arc<LocalTree> {
        // Most projects have one layer.
        if let [(dir, files)] = self.layers.as_slice()
            && dir.is_empty()
        {
            return Arc::clone(files);
        }

        let mut merged = LocalTree::new();
        for (dir, files) in &self.layers {
            let prefix = if dir.is_empty() {
                String::new()
            } else {
                format!("{dir}/")
            };
            if !dir.is_empty() {
                merged.insert(dir.clone(), LocalEntry::Directory { modified_ns: None });
            }
            merged.extend(
                files
                    .iter()
                    .map(|(name, entry)| (format!("{prefix}{name}"), entry.clone())),
            );
        }
        Arc::new(merged)
    }
}

/// Returns the files of the project in the canonical directory `root` that git tracks or would add,
/// and what is omitted. This is for a build on this machine.
pub(in crate::cmd::task) fn project_files(root: &Path) -> Result<(LocalTree, Omissions)> {
    let decisions = Decisions {
        approves_untracked: true,
        ..Decisions::default()
    };
    let selection = exact(&Selection::default());
    let manifest = Manifest::read(root, Scope::Project, &decisions, &selection)?;
    Ok((manifest.sent, manifest.omitted))
}

/// Stores files in the node. Only a native job gets their times, so other cached results depend on
/// the content alone.
pub(super) fn store_files(
    client: &ApiClient,
    files: &LocalTree,
    kind: Kind,
    sent: &mut SentFiles,
) -> Result<BTreeMap<String, TimedEntry>> {
    let mut hashed = client.put_timed_blob_files(files, &sent.cache)?;
    sent.add_tree(files, &hashed);
    if kind != Kind::Native {
        for (_, time) in hashed.entries.values_mut() {
            *time = None;
        }
    }
    Ok(hashed.entries)
}

/// Names the first few of `paths`, on one line.
pub(crate) fn summary(
    paths: impl ExactSizeIterator<Item: AsRef<Path>>,
    shown_max: usize,
) -> String {
    let more = paths.len().saturating_sub(shown_max);
    let shown: Vec<_> = paths
        .take(shown_max)
        .map(|path| format!("{:?}", path.as_ref()))
        .collect();
    let shown = shown.join(", ");
    if more == 0 {
        shown
    } else {
        format!("{shown} and {more} more")
    }
}
