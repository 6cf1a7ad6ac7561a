//! `--project`, `--mount`, and the files that a command names: the local files that all
//! parts see.

mod git;
mod omissions;
mod part_files;
mod project;
mod surroundings;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{env, fs};

use anyhow::{Context as _, Result, bail};
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{Directory, LocalEntry, LocalTree, Selection};
use mesh30k_types::blob::{TimedEntry, Tree, check_path};
use mesh30k_types::job::{MOUNTS_MAX, Mount};
use mesh30k_types::native::check_working_dir;

pub(in crate::cmd::task) use self::omissions::{
    Omissions, Reason, first_omitted, is_environment, note_omissions,
};
pub(in crate::cmd::task) use self::part_files::{PartFiles, Search};
pub(in crate::cmd::task) use self::project::{project_files, repository_top};
use super::hazards::{is_code, option_value};
use super::source::Kind;
use super::template::Template;
use crate::output::note;

/// The directories of a job in which nothing can be mounted.
const OUT: &str = "out";
const TMP: &str = "tmp";
/// The top-level directories in which a native job sees its host's files.
const SYSTEM_DIRS: [&str; 11] = [
    "bin", "dev", "etc", "lib", "lib64", "nix", "opt", "proc", "sbin", "sys", "usr",
];
const MOUNT_ADVICE: &str = "add --mount PATH";
/// Maximum number of paths in a notice.
const SHOWN_MAX: usize = 3;
/// A job also has mounts for `--each`, its part's files, `--after` and its checkpoint.
const LAYERS_MAX: usize = MOUNTS_MAX - 4;

/// One `--mount` argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountArg {
    local: PathBuf,
    /// The path in the job, without a leading slash. Empty for the job's top directory.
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

/// The files to mount, by the directory at which they appear. A later layer wins over an earlier
/// one.
#[derive(Debug, Default)]
pub(crate) struct Mounts {
    layers: Vec<(String, LocalTree)>,
    omitted: Omissions,
    /// The canonical directory of `--project`. In a project, `out` is an ordinary name.
    project: Option<PathBuf>,
    /// The path by which the shell knows the project, if that leads through a link.
    project_alias: Option<PathBuf>,
    /// The canonical paths of the `--mount` arguments.
    requested: Vec<PathBuf>,
}

/// What a word of a command refers to on this machine.
#[derive(Debug, PartialEq, Eq)]
enum Reference {
    /// A file that is sent without being asked for, with its path in the job.
    File(String),
    /// Something that only `--mount` sends.
    Unsent,
}

impl Mounts {
    /// Lists the files of the project, if its canonical directory is given, and of all `--mount`
    /// arguments.
    pub(crate) fn read(
        project: Option<&Path>,
        args: &[MountArg],
        kind: Kind,
        selection: &Selection,
    ) -> Result<Self> {
        let selection = Selection {
            is_exact: kind == Kind::Native,
            ..selection.clone()
        };
        let is_project = project.is_some();

        let mut layers = Vec::new();
        let mut requested = Vec::new();
        let mut omitted = Omissions::new();
        if let Some(root) = project {
            project::note_partial_repository(root);
            let (files, left_out) = project::list(root, &selection)?;
            layers.push((String::new(), files));
            omitted = left_out;
        }

        for MountArg { local, destination } in args {
            let shown = local.display();
            if (!is_project && is_below(destination, OUT))
                || (kind == Kind::Wasm && is_below(destination, TMP))
            {
                bail!(
                    "cannot mount {shown} at {destination}, where the program writes; use --mount \
                     {shown}:DEST"
                );
            }

            let canonical =
                fs::canonicalize(local).with_context(|| format!("cannot mount {shown}"))?;
            omitted.retain(|path, _| !path.starts_with(without_dot(local)));
            requested.push(canonical.clone());
            if canonical.is_dir() {
                let mut selection = selection.clone();
                if destination.is_empty() && !is_project {
                    selection.excluded.push(canonical.join(OUT));
                }
                layers.push((
                    destination.clone(),
                    select(local, &selection, &mut omitted)?,
                ));
                continue;
            }

            if !canonical.is_file() {
                bail!("cannot mount {shown}: it is neither a directory nor a regular file");
            }
            let (parent, name) = destination.rsplit_once('/').unwrap_or(("", destination));
            if name.is_empty() {
                bail!(
                    "cannot mount the file {shown} as the top directory; add a file name to the \
                     destination"
                );
            }
            layers.push((
                parent.to_owned(),
                BTreeMap::from([(name.to_owned(), LocalEntry::File(local.clone()))]),
            ));
        }

        Ok(Self {
            layers,
            omitted,
            project: project.map(Path::to_owned),
            project_alias: project.and_then(|root| alias(root, env::var_os("PWD")?.into())),
            requested,
        })
    }

    /// Returns the canonical paths that the user has asked for with `--mount`.
    pub(crate) fn requested(&self) -> &[PathBuf] {
        &self.requested
    }

    const fn is_project(&self) -> bool {
        self.project.is_some()
    }

    /// Returns the path at which the job should see a project, or warns if no job can have it.
    pub(crate) fn working_dir(&self) -> Option<String> {
        let root = self.project.as_ref()?;
        let path = root.to_str().filter(|path| check_working_dir(path).is_ok());
        if path.is_none() {
            note(format_args!(
                "warning: a job's working directory cannot be {root:?}, so only relative paths \
                 mean the same there as on your machine"
            ));
        } else if let Some(alias) = &self.project_alias {
            note(format_args!(
                "warning: the job has the project at {root:?}, but not the link {alias:?}; use \
                 the first path, or relative ones"
            ));
        }
        path.map(str::to_owned)
    }

    /// Makes an absolute path in the project relative, because both name the same file in the job.
    fn within_project(&self, path: String) -> String {
        let mut roots = self.project_alias.iter().chain(&self.project);
        let inner = roots.find_map(|root| Path::new(&path).strip_prefix(root).ok()?.to_str());
        inner.map(str::to_owned).unwrap_or(path)
    }

    /// Creates the canonical directory of `--out` in a native job, if the job's script or its
    /// arguments may refer to it.
    pub(crate) fn add_output_dir(&mut self, dir: &Path, args: &[String], current: &Path) {
        let Some(name) = dir
            .strip_prefix(current)
            .ok()
            .and_then(Path::to_str)
            .and_then(relative)
        else {
            return;
        };
        let may_be_used = !self.layers.is_empty() || args.iter().any(|arg| arg.contains(&name));
        if may_be_used && !name.is_empty() && !self.merged().contains_key(&name) {
            self.layers.insert(
                0,
                (
                    String::new(),
                    [(name, LocalEntry::Directory { modified_ns: None })].into(),
                ),
            );
        }
    }

    /// Names what the code of the project uses of this shell, such as the variables in `unsent`.
    pub(crate) fn note_surroundings(&self, args: &[String], unsent: &BTreeMap<String, String>) {
        for message in surroundings::notices(&self.merged(), args, unsent) {
            note(message);
        }
    }

    /// Takes an absolute directory below `current` out of the project.
    pub(crate) fn remove_dir(&mut self, dir: &Path, current: &Path) {
        if let (Ok(name), Some((_, project))) = (dir.strip_prefix(current), self.layers.first_mut())
        {
            project.retain(|path, _| !Path::new(path).starts_with(name));
        }
    }

    /// Returns whether the job has this directory of its project. The empty path is the project.
    pub(crate) fn has_project_dir(&self, dir: &str) -> bool {
        self.is_project() && (dir.is_empty() || self.merged().contains_key(dir))
    }

    /// Adds `files` below the job's directory `dir`, except those that are there already. Returns
    /// the paths of the added ones.
    pub(crate) fn add_files(&mut self, dir: &str, files: LocalTree) -> Vec<String> {
        let mounted = self.merged();
        let mut added = LocalTree::new();
        for (name, entry) in files {
            let path = Path::new(dir).join(name);
            self.omitted.remove(&path);
            if let LocalEntry::File(local) = &entry {
                self.omitted.remove(local);
            }
            let path = path.to_string_lossy().into_owned();
            if mounted.get(&path) != Some(&entry) {
                added.insert(path, entry);
            }
        }

        let paths = added.keys().cloned().collect();
        if !added.is_empty() {
            self.layers.push((String::new(), added));
        }
        paths
    }

    /// Adds the project in the canonical directory `root` as the job's directory `dir`, together
    /// with what `--mount` names in it.
    pub(crate) fn add_outer_project(&mut self, dir: &str, root: &Path) -> Result<()> {
        let (mut files, mut omitted) = project_files(root)?;
        let selection = Selection {
            is_exact: true,
            skips_unsupported: true,
            ..Selection::default()
        };
        for local in &self.requested {
            let Some(inner) = local.strip_prefix(root).ok().and_then(Path::to_str) else {
                continue;
            };
            omitted.retain(|path, _| !path.starts_with(inner));
            if local.is_file() {
                files.insert(inner.to_owned(), LocalEntry::File(local.clone()));
                continue;
            }
            // `read` has recorded the omissions of this mount.
            for (name, entry) in select(local, &selection, &mut Omissions::new())? {
                let path = Path::new(inner).join(name);
                files.insert(path.to_string_lossy().into_owned(), entry);
            }
        }

        self.add_files(dir, files);
        self.omit(omitted.into_iter().map(|(path, it)| (root.join(path), it)));
        Ok(())
    }

    /// Records more that stays at home.
    pub(in crate::cmd::task) fn omit(&mut self, more: impl IntoIterator<Item = (PathBuf, Reason)>) {
        self.omitted.extend(more);
    }

    /// Names what has stayed at home.
    pub(crate) fn note_omitted(&self) {
        let root = self.project.clone().unwrap_or_default();
        let shortened = self.omitted.iter().map(|(path, reason)| {
            let path = path.strip_prefix(&root).unwrap_or(path);
            (path.to_owned(), reason.clone())
        });
        note_omissions(&shortened.collect(), MOUNT_ADVICE);
    }

    /// Adds the files below the canonical directory `current` that a command names. Returns
    /// notices about them, and about the local paths that the job will not see. `args` starts with
    /// the command only for a native job.
    pub(crate) fn add_named(&mut self, kind: Kind, args: &[String], current: &Path) -> Vec<String> {
        let mounted = self.merged();
        let mut named = LocalTree::new();
        let mut unsent = BTreeSet::new();
        for (position, arg) in args.iter().enumerate() {
            // The host looks up a command without a slash in its PATH.
            if kind == Kind::Native && position == 0 && !arg.contains('/') {
                continue;
            }

            // A word inside code may only look like a path, so it gets no more than a hint.
            if is_code(arg, &args[..position]) {
                let words = arg.split(ends_word);
                let paths = words
                    .filter(|word| word.contains(['.', '/']))
                    .filter_map(constant_path)
                    .map(|path| self.within_project(path));
                unsent.extend(paths.filter(|path| {
                    reference(path, current, &mounted, self.is_project()).is_some()
                }));
            }

            for path in [arg, option_value(arg)]
                .into_iter()
                .filter_map(constant_path)
                .map(|path| self.within_project(path))
            {
                if kind == Kind::Wasm && is_in_sandbox(&path, &mounted) {
                    continue;
                }
                match reference(&path, current, &mounted, self.is_project()) {
                    Some(Reference::File(name)) => {
                        drop(named.insert(name, LocalEntry::File(current.join(path))))
                    }
                    Some(Reference::Unsent) => drop(unsent.insert(path)),
                    None => {}
                }
            }
        }

        unsent.retain(|path| !relative(path).is_some_and(|name| named.contains_key(&name)));
        let mut notices: Vec<_> = unsent
            .iter()
            .take(SHOWN_MAX)
            .map(|path| mount_hint(path))
            .collect();
        notices.extend(
            args.first()
                .filter(|_| kind == Kind::Native)
                .and_then(|command| command_hint(command, current)),
        );

        if !named.is_empty() {
            notices.insert(
                0,
                format!(
                    "sending {}, which the command names",
                    summary(named.keys(), SHOWN_MAX)
                ),
            );
            self.omitted
                .retain(|path, _| !path.to_str().is_some_and(|name| named.contains_key(name)));
            self.layers.push((String::new(), named));
        }
        notices
    }

    /// Stores the files in the node. Each layer keeps its own listing if possible, so that a change
    /// to a script does not rename the large directory beside it.
    pub(crate) fn store(&self, client: &ApiClient, kind: Kind) -> Result<Vec<Mount>> {
        let store = |dir: &str, files: &LocalTree| -> Result<Mount> {
            let tree = Tree::with_times(&store_files(client, files, kind)?)?;
            Ok(Mount {
                path: format!("/{dir}"),
                tree: client.put_blob_bytes(&tree.to_bytes())?,
            })
        };

        // A native job may have a directory `tmp`, which is no valid mount point.
        if self.layers.len() > LAYERS_MAX || self.layers.iter().any(|(dir, _)| is_below(dir, TMP)) {
            return Ok(vec![store("", &self.merged())?]);
        }
        self.layers
            .iter()
            .map(|(dir, files)| store(dir, files))
            .collect()
    }

    fn merged(&self) -> LocalTree {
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
        merged
    }
}

/// Returns `path` if it is another absolute path of the canonical directory `root`.
fn alias(root: &Path, path: PathBuf) -> Option<PathBuf> {
    let is_same = path.is_absolute() && path.canonicalize().is_ok_and(|real| real == root);
    (is_same && path != root).then_some(path)
}

/// Returns whether a path names a mount of a WASI job, or a directory in which it writes. Its
/// working directory is `/`.
fn is_in_sandbox(path: &str, mounted: &LocalTree) -> bool {
    relative(path.trim_start_matches('/')).is_some_and(|name| {
        let is_mounted = mounted.keys().any(|known| is_below(known, &name));
        is_mounted || is_below(&name, OUT) || is_below(&name, TMP)
    })
}

/// Returns `word` if it has no placeholder.
fn constant_path(word: &str) -> Option<String> {
    let template = Template::parse(word);
    template.is_constant().then(|| template.prefix().to_owned())
}

/// Returns whether a character cannot belong to a path inside code.
fn ends_word(letter: char) -> bool {
    letter.is_whitespace() || "\"'=;&|<>(),".contains(letter)
}

/// Returns `None` if `path` does not exist on this machine, or if the job has it anyway.
fn reference(
    path: &str,
    current: &Path,
    mounted: &LocalTree,
    is_project: bool,
) -> Option<Reference> {
    // Most arguments are not paths, so any error means only that there is nothing to send.
    let target = fs::canonicalize(current.join(path)).ok()?;
    let Some(name) = relative(path) else {
        let inner = path.trim_matches('/');
        let is_system =
            inner.is_empty() || inner == TMP || SYSTEM_DIRS.iter().any(|dir| is_below(inner, dir));
        return (!is_system).then_some(Reference::Unsent);
    };

    // The job has stand-ins for the programs of the project's environment.
    let bin = Path::new(&name).parent().filter(|dir| dir.ends_with("bin"));
    let prefix = bin.and_then(Path::parent);
    if is_project && prefix.is_some_and(|dir| is_environment(&current.join(dir))) {
        return None;
    }

    // Nothing can be mounted below a link, so a path that leads through one stands for its target.
    let inner = target.strip_prefix(current).ok();
    let is_link = |name: &str| matches!(mounted.get(name), Some(LocalEntry::Link { .. }));
    let has_link = Path::new(&name)
        .ancestors()
        .filter_map(Path::to_str)
        .any(is_link);
    let name = inner
        .and_then(Path::to_str)
        .filter(|_| has_link)
        .map_or(name, str::to_owned);

    let is_output = |path: &Path| !is_project && path.starts_with(OUT);
    let first_inside = mounted.range(format!("{name}/")..).next();
    let is_mounted =
        mounted.contains_key(&name) || first_inside.is_some_and(|(path, _)| is_below(path, &name));
    if name.is_empty() || is_mounted || is_output(name.as_ref()) {
        return None;
    }

    // An argument may name a secret only to exclude it, so that is no request to send it.
    let is_secret = [&current.join(path), &target]
        .into_iter()
        .any(|path| omissions::is_secret(path, current));
    let is_sent = target.is_file() && !is_secret && inner.is_some_and(|inner| !is_output(inner));
    Some(if is_sent {
        Reference::File(name)
    } else {
        Reference::Unsent
    })
}

/// Returns a hint if the command names a local file that a host will not start.
fn command_hint(command: &str, current: &Path) -> Option<String> {
    let file = current
        .join(command)
        .metadata()
        .ok()
        .filter(std::fs::Metadata::is_file)?;
    if !command.contains('/') {
        return Some(format!(
            "hosts look for {command:?} in their PATH; to run your own file, write ./{command}"
        ));
    }
    if file.mode() & 0o111 == 0 {
        return Some(format!(
            "{command:?} is not executable; run `chmod +x` on it"
        ));
    }
    None
}

fn mount_hint(path: &str) -> String {
    let advice = match relative(path) {
        Some(_) => format!("--mount {path}"),
        None => format!("--mount {path}:NAME, and write NAME in the command"),
    };
    format!("hint: {path:?} is not sent to the job; if the job reads it, add {advice}")
}

/// Lists a local directory, and prints a notice about what is left out.
pub(super) fn list(dir: &Path, selection: &Selection) -> Result<LocalTree> {
    let mut omitted = Omissions::new();
    let entries = select(dir, selection, &mut omitted)?;
    note_omissions(&omitted, MOUNT_ADVICE);
    Ok(entries)
}

fn select(dir: &Path, selection: &Selection, omitted: &mut Omissions) -> Result<LocalTree> {
    let Directory {
        entries, excluded, ..
    } = Directory::read_filtered(dir, selection, &mut |entry| {
        let Some(reason) = omissions::reason(entry) else {
            return true;
        };
        omitted.insert(without_dot(entry.path).to_owned(), reason);
        false
    })?;
    omitted.extend(
        excluded
            .iter()
            .map(|path| (without_dot(path).to_owned(), Reason::Output)),
    );
    Ok(entries)
}

fn without_dot(path: &Path) -> &Path {
    path.strip_prefix(".").unwrap_or(path)
}

/// Stores files in the node. Only a native job gets their times, so other cached results depend on
/// the content alone.
pub(super) fn store_files(
    client: &ApiClient,
    files: &LocalTree,
    kind: Kind,
) -> Result<BTreeMap<String, TimedEntry>> {
    let entries = client.put_timed_blob_files(files)?.into_iter();
    Ok(entries
        .map(|(name, (entry, time))| (name, (entry, time.filter(|_| kind == Kind::Native))))
        .collect())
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn project() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let current = home.path().canonicalize().unwrap().join("project");
        for name in [
            "run.sh",
            "python",
            "data/a.csv",
            ".env",
            "out/old.txt",
            "../secret",
        ] {
            fs::create_dir_all(current.join(name).parent().unwrap()).unwrap();
            fs::write(current.join(name), name).unwrap();
        }
        fs::set_permissions(current.join("run.sh"), fs::Permissions::from_mode(0o755)).unwrap();
        symlink("../secret", current.join("outer")).unwrap();
        symlink(".env", current.join("alias")).unwrap();
        (home, current)
    }

    #[test]
    fn destination_is_normal_and_defaults_to_the_local_path() {
        let destination = |text: &str| text.parse::<MountArg>().ok().map(|mount| mount.destination);
        let cases = [
            ("data/", "data"),
            ("./a/b", "a/b"),
            (".", ""),
            ("/srv/x/", "x"),
            ("../x", "x"),
            ("a:b:s", "s"),
        ];
        for (text, expected) in cases.into_iter().chain([("a:/s/", "s"), ("a:/", "")]) {
            assert_eq!(destination(text).as_deref(), Some(expected), "{text}");
        }
        assert_eq!(
            ["a:/s/../t", "..", "/"].map(destination),
            [None, None, None]
        );
    }

    #[test]
    fn only_ordinary_files_below_the_current_directory_are_sent_unasked() {
        let (_home, current) = project();
        let sent = |args: &[&str]| {
            let mut mounts = Mounts::default();
            let notices = mounts.add_named(
                Kind::Native,
                &args.iter().map(ToString::to_string).collect::<Vec<_>>(),
                &current,
            );
            (
                mounts.merged().into_keys().collect::<Vec<_>>(),
                notices.join("\n"),
            )
        };
        assert_eq!(
            sent(&["./run.sh", "--table=data/a.csv"]).0,
            ["data/a.csv", "run.sh"]
        );
        let (files, notices) = sent(&["python"]);
        assert!(
            files.is_empty() && notices.contains("write ./python"),
            "{notices}"
        );
        assert!(sent(&["./python"]).1.contains("chmod +x"));
        assert_eq!(
            sent(&["cat", "out/old.txt", "/dev/null", "missing", ""]),
            (Vec::new(), String::new())
        );
        assert_eq!(sent(&["awk", "-f", "run.sh"]).0, ["run.sh"]);
        let absolute = current.join("run.sh");
        for path in [
            ".env",
            "alias",
            "outer",
            "../secret",
            "data",
            absolute.to_str().unwrap(),
        ] {
            let (files, notices) = sent(&["cat", path]);
            assert!(
                files.is_empty() && notices.contains("--mount"),
                "{path}: {notices}"
            );
        }
        assert!(
            sent(&["sh", "-c", "wc <data/a.csv"])
                .1
                .contains("--mount data/a.csv")
        );
    }

    #[test]
    fn wasi_job_gets_the_files_that_its_arguments_name() {
        let (_home, current) = project();
        fs::create_dir(current.join(TMP)).unwrap();
        fs::write(current.join("tmp/a"), "").unwrap();
        let args = ["python", "--in=data/a.csv", "tmp/a", "out/old.txt", ".env"];

        let mut mounts = Mounts::default();
        let notices = mounts.add_named(Kind::Wasm, &args.map(String::from), &current);

        assert!(mounts.merged().keys().eq(["data/a.csv", "python"]));
        assert!(
            notices.len() == 2 && notices[1].contains("--mount .env"),
            "{notices:?}"
        );
    }

    #[test]
    fn named_files_join_the_project_and_leave_the_warning() {
        let (_home, current) = project();
        fs::write(current.join(".gitignore"), "*.csv").unwrap();
        symlink("data", current.join("latest")).unwrap();
        let mut mounts =
            Mounts::read(Some(&current), &[], Kind::Native, &Selection::default()).unwrap();
        mounts.add_named(
            Kind::Native,
            &["cat", "latest/a.csv", "alias"].map(String::from),
            &current,
        );
        let absolute = ["cat".into(), current.join("run.sh"), current.clone()];
        let absolute = absolute.map(|path: PathBuf| path.display().to_string());
        assert!(
            mounts
                .add_named(Kind::Native, &absolute, &current)
                .is_empty()
        );
        let sent = [
            ".gitignore",
            "alias",
            "data",
            "data/a.csv",
            "latest",
            "out",
            "out/old.txt",
            "python",
            "run.sh",
        ];
        assert_eq!(mounts.merged().keys().collect::<Vec<_>>(), sent);
        assert!(mounts.omitted.keys().eq([".env", "outer"].map(Path::new)));
    }

    #[test]
    fn later_mount_wins_and_old_output_stays_behind() {
        let (_home, current) = project();
        fs::remove_file(current.join("outer")).unwrap();
        let mount = |text| {
            format!("{}/{text}", current.display())
                .parse::<MountArg>()
                .unwrap()
        };
        let selection = Selection::default();
        let mut mounts = Mounts::read(
            None,
            &[":.", "run.sh:data/a.csv"].map(mount),
            Kind::Native,
            &selection,
        )
        .unwrap();
        assert!(
            mounts
                .add_named(
                    Kind::Native,
                    &["./run.sh", "data"].map(String::from),
                    &current
                )
                .is_empty()
        );
        assert_eq!(
            mounts.merged().keys().collect::<Vec<_>>(),
            ["alias", "data", "data/a.csv", "out", "python", "run.sh"]
        );
        assert_eq!(
            mounts.merged()["data/a.csv"],
            LocalEntry::File(current.join("run.sh"))
        );
        assert!(Mounts::read(None, &[mount("out")], Kind::Native, &selection).is_err());
    }

    #[test]
    fn path_through_a_link_to_the_project_gets_no_hint() {
        let (_home, current) = project();
        let link = current.with_file_name("link");
        symlink(&current, &link).unwrap();
        assert_eq!(alias(&current, current.clone()), None);
        assert_eq!(alias(&current, current.join("data")), None);

        let selection = Selection::default();
        let mut mounts = Mounts::read(Some(&current), &[], Kind::Native, &selection).unwrap();
        mounts.project_alias = alias(&current, link.clone());
        let args = ["ls".to_owned(), format!("{}/data", link.display())];
        assert!(mounts.add_named(Kind::Native, &args, &current).is_empty());
    }

    #[test]
    fn omissions_of_an_outer_project_are_named_unless_they_are_mounted() {
        let (_home, root) = project();
        fs::write(root.join(".gitignore"), "data\nrun.sh\npython").unwrap();
        fs::remove_file(root.join("outer")).unwrap();
        let mut mounts = Mounts {
            requested: vec![root.join("data"), root.join("python")],
            ..Mounts::default()
        };
        mounts.add_outer_project("lib", &root).unwrap();

        let expected = [(".env", Reason::Secret), ("run.sh", Reason::Ignored)];
        let expected = expected.map(|(name, reason)| (root.join(name), reason));
        assert_eq!(mounts.omitted, Omissions::from(expected));
        let sent = mounts.merged();
        assert!(sent.contains_key("lib/data/a.csv") && sent.contains_key("lib/python"));
    }
}
