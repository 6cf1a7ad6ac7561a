//! Creates an environment from a file, such as a `requirements.txt` or a `pyproject.toml`.
//!
//! uv works in confinement, and in a copy of the project, because a build backend may write there.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::environments::EnvironmentRequest;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{LocalEntry, LocalTree};
use mesh30k_ledger::types::Hash;
use mesh30k_native::environment::{CondaSolution, LocalTools, Manifest, PythonVersion, Wheel};
use mesh30k_native::remove_tree;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::native::{ENVIRONMENT_BYTES_MAX, EnvironmentKind};
use toml::Table;

use super::Stored;
use super::cache::Entry;
use super::conda::Files;
use super::index::{Index, Release};
use super::installed::{Prefix, Stamp, python_version};
use super::snapshot::{self, Copied, Snapshot};
use crate::cmd::task::input::tree::{project_files, repository_top};
use crate::output::note;

pub(super) const PYPROJECT: &str = "pyproject.toml";
const SETUP_PY: &str = "setup.py";
pub(super) const UV_LOCK: &str = "uv.lock";
pub(super) const VENV: &str = ".venv";
const PYTHON_VERSION: &str = ".python-version";
/// What `--project` uses, in this order and before a `pyproject.toml`.
const USUAL_FILES: [&str; 4] = [
    UV_LOCK,
    "environment.yml",
    "environment.yaml",
    "requirements.txt",
];
pub(super) const POETRY_LOCK: &str = "poetry.lock";
/// The lock files that uv cannot read, each with the way to use its environment.
const OTHER_LOCKS: [(&str, &str); 6] = [
    (
        POETRY_LOCK,
        "run `poetry install`, and then `poetry run -- mesh30k run ...`",
    ),
    (
        "pdm.lock",
        "run `pdm install`, and then `pdm run mesh30k run ...`",
    ),
    (
        "Pipfile.lock",
        "run `pipenv sync`, and then `pipenv run mesh30k run ...`",
    ),
    ("pixi.lock", "use `pixi run mesh30k run ...`"),
    ("pylock.toml", "run `uv venv` and `uv pip sync pylock.toml`"),
    (
        "conda-lock.yml",
        "run `conda-lock install`, and activate that environment",
    ),
];
/// The first line of uv's output, if no other index is configured.
const DEFAULT_INDEX: &str = "--index-url https://pypi.org/simple";
/// After this time, a file is resolved again, and may get newer versions.
const LIFETIME: Duration = Duration::from_secs(24 * 3_600);
/// A larger file of a project is taken for data, which no build needs.
const COPIED_BYTES_MAX: u64 = 256 << 20;

pub(super) struct EnvironmentFile {
    path: PathBuf,
    content: Content,
    /// Whether the user has not asked for it.
    is_default: bool,
    /// The `NAME==VERSION` lines that a resolution takes where the file leaves the choice.
    preferred: String,
}

enum Content {
    /// A requirements file or a conda file.
    List { kind: EnvironmentKind, text: String },
    /// A `pyproject.toml` or a `setup.py`, with the chosen extras and dependency groups.
    Project { extras: Vec<String> },
}

/// One attempt to create an environment.
struct Build<'a> {
    tools: &'a LocalTools,
    /// The copy of the project, which gets a `.venv`.
    copy: &'a Path,
    /// The copy of the file.
    file: PathBuf,
    preferred: &'a str,
}

/// Returns whether `dir` can be installed as a Python package.
pub(super) fn has_build_file(dir: &Path) -> bool {
    dir.join(PYPROJECT).is_file() || dir.join(SETUP_PY).is_file()
}

/// Returns whether `uv sync` works in `dir`.
pub(super) fn is_uv_project(dir: &Path) -> Result<bool> {
    Ok(dir.join(UV_LOCK).is_file() || pyproject(dir)?.contains_key("project"))
}

/// Returns an empty table if there is no such file.
fn pyproject(dir: &Path) -> Result<Table> {
    let path = dir.join(PYPROJECT);
    if !path.exists() {
        return Ok(Table::new());
    }
    toml::from_str(&mesh30k_text::read(&path, ENVIRONMENT_BYTES_MAX)?)
        .with_context(|| format!("cannot read {}", path.display()))
}

/// Returns the `requires-python` of the project in `dir`, without spaces.
fn required_python(dir: &Path) -> Result<Option<String>> {
    let pyproject = pyproject(dir)?;
    let project = pyproject.get("project");
    let range = project.and_then(|project| project.get("requires-python")?.as_str());
    Ok(range.map(|range| range.replace(' ', "")))
}

impl EnvironmentFile {
    /// Parses the value of `--environment`.
    pub(super) fn named(argument: &str) -> Result<Self> {
        let with_extras = argument
            .strip_suffix(']')
            .and_then(|it| it.rsplit_once('['));
        let (file, extras) = with_extras.unwrap_or((argument, ""));
        let path = PathBuf::from(file);
        if [PYPROJECT, UV_LOCK, SETUP_PY]
            .iter()
            .any(|name| path.ends_with(name))
        {
            path.metadata()
                .with_context(|| format!("cannot read {file}"))?;
            let extras = extras.split(',').map(str::trim).filter(|it| !it.is_empty());
            return Ok(Self {
                path,
                content: Content::Project {
                    extras: extras.map(str::to_owned).collect(),
                },
                is_default: false,
                preferred: String::new(),
            });
        }

        let extension = Path::new(argument)
            .extension()
            .map(OsStr::to_ascii_lowercase);
        let kind = match extension.as_deref().and_then(OsStr::to_str) {
            Some("yml" | "yaml") => EnvironmentKind::Conda,
            Some("txt" | "in") => EnvironmentKind::Python,
            _ => bail!(
                "--environment takes the directory of a virtual or conda environment, a Python \
                 interpreter, a conda file (.yml, .yaml), Python requirements (.txt, .in), a \
                 pyproject.toml, a setup.py or `none`, not {argument}"
            ),
        };
        let text = mesh30k_text::read(&path, ENVIRONMENT_BYTES_MAX)?;
        Ok(Self {
            path,
            content: Content::List { kind, text },
            is_default: false,
            preferred: String::new(),
        })
    }

    /// Finds the file of the project in the current directory.
    pub(super) fn of_project() -> Result<Option<Self>> {
        let is_present = |name: &&str| Path::new(name).is_file();
        let other_lock = OTHER_LOCKS.into_iter().find(|(name, _)| is_present(name));
        if let Some((name, advice)) = other_lock.filter(|_| !is_present(&UV_LOCK)) {
            bail!(
                "the project has {name}, but no environment with those versions was found; {advice}"
            );
        }

        let name = if let Some(name) = USUAL_FILES.into_iter().find(is_present) {
            name
        } else if is_uv_project(Path::new(""))? {
            PYPROJECT
        } else if is_present(&SETUP_PY) {
            SETUP_PY
        } else if pyproject(Path::new(""))?.contains_key("build-system") {
            PYPROJECT
        } else {
            // Many a pyproject.toml only configures a formatter.
            return Ok(None);
        };
        Ok(Some(Self {
            is_default: true,
            ..Self::named(name)?
        }))
    }

    /// Returns whether the user would run a command in the environment of this file, and not with
    /// the packages that the shell's Python has.
    pub(super) fn is_authoritative(&self) -> bool {
        let is_conda = matches!(
            self.content,
            Content::List {
                kind: EnvironmentKind::Conda,
                ..
            }
        );
        !self.is_default || is_conda || self.path.ends_with(UV_LOCK)
    }

    /// Keeps these versions where the file allows them.
    pub(super) fn prefer(&mut self, versions: &BTreeMap<String, String>) {
        let is_plain = |version: &str| version.split('.').all(|it| it.parse::<u32>().is_ok());
        let plain = versions.iter().filter(|(_, version)| {
            let (release, post) = version.split_once(".post").unwrap_or((version, "0"));
            is_plain(release) && is_plain(post)
        });
        self.preferred = plain
            .map(|(name, version)| format!("{name}=={version}\n"))
            .collect();
    }

    /// Resolves the file, and stores the result. `python` overrides its `.python-version`.
    pub(super) fn store(
        &self,
        client: &ApiClient,
        python: Option<PythonVersion>,
    ) -> Result<Stored> {
        let shown = self.path.display();
        if self.is_default {
            note(format_args!(
                "resolving {shown}, because the project has no virtual environment; to use the \
                 host's packages, add `--environment none`"
            ));
        } else {
            note(format_args!("resolving {shown}"));
        }
        self.resolve(client, python)
            .with_context(|| format!("cannot resolve {shown}"))
    }

    fn resolve(&self, client: &ApiClient, python: Option<PythonVersion>) -> Result<Stored> {
        let python = python.or_else(|| self.pinned_python());
        let Content::List { kind, text } = &self.content else {
            return self.resolve_here(client, python);
        };
        let has_pip = !Manifest::parse_any(*kind, text)?.pip.is_empty();
        if has_pip || *kind == EnvironmentKind::Python {
            match self.resolve_here(client, python) {
                // With --via, the node may have the tools that this machine lacks.
                Err(error) if self.is_self_contained() && is_declined(&error) => {}
                stored => return stored,
            }
        }

        let request = EnvironmentRequest {
            kind: *kind,
            text: text.clone(),
            python: python
                .filter(|_| *kind == EnvironmentKind::Python)
                .map(|version| version.to_string()),
        };
        let environment =
            client.call_without_timeout(routes::RESOLVE_ENVIRONMENT.with(&request))?;
        Ok(Stored {
            environment: Some(environment),
            ..Stored::default()
        })
    }

    /// Returns the version in `.python-version`. That file may also name a program, which is ignored.
    fn pinned_python(&self) -> Option<PythonVersion> {
        let path = self.path.with_file_name(PYTHON_VERSION);
        let text = mesh30k_text::read(&path, ENVIRONMENT_BYTES_MAX).ok()?;
        text.lines()
            .filter(|line| !line.starts_with('#'))
            .find_map(|line| line.trim().get(line.trim().find("3.")?..)?.parse().ok())
    }

    /// Returns whether the file refers to no other file.
    fn is_self_contained(&self) -> bool {
        matches!(&self.content, Content::List { kind, text } if Manifest::parse(*kind, text).is_ok())
    }

    fn resolve_here(&self, client: &ApiClient, python: Option<PythonVersion>) -> Result<Stored> {
        let current = fs::canonicalize(".")?;
        let name = self.path.file_name().unwrap_or_default();
        let dir = self.path.with_file_name(".").canonicalize()?;
        let root = if dir.starts_with(&current) {
            &current
        } else {
            &dir
        };
        let inner = dir.strip_prefix(root)?.join(name);

        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{python:?}").as_bytes());
        match &self.content {
            Content::List { kind, text } => hasher.update(format!("{kind:?}{text}").as_bytes()),
            Content::Project { extras } => hasher.update(extras.join(",").as_bytes()),
        };
        let mut files = LocalTree::new();
        let mut git = None;
        if !self.is_self_contained() {
            hasher.update(dir.join(name).as_os_str().as_encoded_bytes());
            files = project_files(root)?.0;
            // Build backends take a version from the repository.
            git =
                Some(root.join(".git")).filter(|git| git.is_dir() && repository_top(root) == *root);
        }
        let entry = Entry::open(Hash(hasher.finalize().into()))?;
        hasher.update(self.preferred.as_bytes());
        for (name, file) in &files {
            if let LocalEntry::File(path) = file {
                Stamp::of(&path.metadata()?).hash(name, &mut hasher);
            }
        }

        let snapshot = entry.get_or_take(Hash(hasher.finalize().into()), || {
            let tools = entry.tools(git.iter().cloned().collect())?;
            let copy = tools.dir().join("project");
            files.insert(
                inner.to_string_lossy().into_owned(),
                LocalEntry::File(self.path.clone()),
            );
            copy_project(&files, git.as_deref(), &copy)?;
            let build = Build {
                tools: &tools,
                copy: &copy,
                file: copy.join(&inner),
                preferred: &self.preferred,
            };
            let snapshot = build.take(&entry, &self.content, python, root).context(
                "uv sees only the files that --project would send; if that is the cause, install \
                 the environment yourself, and activate it",
            )?;

            // The copy has the products of editable installs, and uv's cache speeds up the next
            // build of a project that has changed.
            remove_tree(&copy.join(VENV))?;
            drop(tools);
            if self.is_self_contained() {
                entry.remove_tools()?;
            }
            Ok(snapshot)
        })?;

        // An empty environment would only hide the host's packages.
        let system_python = python_version(Path::new("/usr/bin/python3"));
        let is_needless = snapshot.lock.conda.is_empty()
            && snapshot
                .lock
                .pip
                .as_ref()
                .is_some_and(|pip| pip.wheels.is_empty() && Some(pip.python) == system_python);
        if self.is_default && is_needless {
            return Ok(Stored::default());
        }
        entry.upload(client, &snapshot)?;
        snapshot.store(client)
    }
}

fn is_declined(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<Failure>()
        .is_some_and(|failure| failure.code == FailureCode::Declined)
}

/// Replaces `copy` with `files`, and a link to the repository's directory `git`.
fn copy_project(files: &LocalTree, git: Option<&Path>, copy: &Path) -> Result<()> {
    remove_tree(copy)?;
    fs::create_dir(copy)?;
    let mut links = Vec::new();
    for (name, entry) in files {
        let path = copy.join(name);
        fs::create_dir_all(path.parent().unwrap_or(copy))?;
        match entry {
            LocalEntry::Directory { .. } => fs::create_dir_all(path)?,
            LocalEntry::Link { target, .. } => links.push((PathBuf::from(target), path)),
            LocalEntry::File(file) => {
                if !path.ends_with(PYTHON_VERSION) && file.metadata()?.len() <= COPIED_BYTES_MAX {
                    fs::copy(file, path)?;
                }
            }
        }
    }

    // The links come last, so that nothing is written through one.
    links.extend(git.map(|git| (git.to_owned(), copy.join(".git"))));
    for (target, path) in links {
        symlink(target, path)?;
    }
    Ok(())
}

impl Build<'_> {
    /// Creates the environment, and returns its snapshot. `root` is the original of the copy.
    fn take(
        &self,
        entry: &Entry,
        content: &Content,
        python: Option<PythonVersion>,
        root: &Path,
    ) -> Result<Snapshot> {
        let dir = self.file.parent().unwrap_or(self.copy);
        let mut conda = CondaSolution::default();
        let mut venv = self.copy.join(VENV);
        let public = match content {
            Content::Project { extras } if is_uv_project(dir)? => {
                self.sync(dir, extras, python)?;
                if dir.join(VENV).exists() {
                    venv = dir.join(VENV);
                }
                Vec::new()
            }
            Content::Project { extras } => {
                let line = format!("-e {}[{}]", dir.display(), extras.join(","));
                let file = self.tools.write("own.txt", line.trim_end_matches("[]"))?;
                self.install(dir, &file, python, &conda)?
            }
            Content::List {
                kind: kind @ EnvironmentKind::Conda,
                text,
            } => {
                conda = self.tools.solve_conda(text)?;
                let pip = Manifest::parse_any(*kind, text)?.pip;
                let file = self.tools.write("pip.txt", &pip.join("\n"))?;
                // conda takes paths relative to the file, and pip to the current directory.
                self.install(dir, &file, conda.python, &conda)?
            }
            Content::List { .. } => {
                self.install(self.copy, &self.file.to_string_lossy(), python, &conda)?
            }
        };

        let prefix = Prefix::at(&venv).filter(|prefix| prefix.dir == venv);
        let prefix = prefix.context("the build has replaced its virtual environment")?;
        let site = prefix.site()?.context("the environment has no Python")?;
        let copied = Copied {
            copy: self.copy,
            original: root,
        };
        let mut snapshot =
            snapshot::take(entry, self.tools, &site, &Files::new(), Some(copied), &[])?;
        if let Some(pip) = &mut snapshot.lock.pip {
            pip.wheels.extend(public);
        }
        snapshot.lock.conda = conda.packages;
        snapshot.lifetime.get_or_insert(LIFETIME);
        Ok(snapshot)
    }

    /// Installs what `uv run` would, and the `chosen` extras and dependency groups.
    fn sync(&self, dir: &Path, chosen: &[String], python: Option<PythonVersion>) -> Result<()> {
        let project = pyproject(dir)?;
        let is_locked = dir.join(UV_LOCK).is_file();
        let mut args = vec!["sync".to_owned(), self.python_option(dir, python)?];
        args.extend(is_locked.then(|| "--locked".to_owned()));
        for name in chosen {
            let groups = project.get("dependency-groups");
            let is_group = groups.is_some_and(|groups| groups.get(name).is_some());
            args.push(format!(
                "--{}={name}",
                if is_group { "group" } else { "extra" }
            ));
        }
        self.uv(dir, &args.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok(())
    }

    /// Resolves a requirements `file`. Returns the packages that PyPI has as wheels, and installs
    /// only the others.
    fn install(
        &self,
        dir: &Path,
        file: &str,
        python: Option<PythonVersion>,
        conda: &CondaSolution,
    ) -> Result<Vec<Wheel>> {
        let venv = self.copy.join(VENV);
        let interpreter = self.python_option(dir, python)?;
        self.uv(
            dir,
            &[
                "venv",
                "--no-project",
                &interpreter,
                &venv.to_string_lossy(),
            ],
        )?;
        let in_venv = format!("--python={}", venv.display());

        let constraints = self.tools.write("constraints.txt", &conda.constraints)?;
        let mut args = vec![
            "pip",
            "compile",
            file,
            &in_venv,
            "--no-header",
            "--no-annotate",
        ];
        args.extend([
            "--emit-index-url",
            "--emit-find-links",
            "--emit-build-options",
        ]);
        if !conda.constraints.is_empty() {
            args.extend(["--constraint", &constraints]);
        }
        let exclusions = conda.exclusions();
        args.extend(exclusions.iter().map(String::as_str));

        // uv prefers the versions that its output file already has.
        let preferred = self.tools.write("preferred.txt", self.preferred)?;
        args.extend(["--output-file", &preferred]);
        let compiled = self.uv(dir, &args)?;
        let name_of = |line: &str| line.split_once("==").map(|(name, _)| name.to_owned());
        let mut lines: Vec<_> = compiled
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#') && *line != DEFAULT_INDEX)
            .collect();

        // With any option, a package may differ from PyPI's. Only its files can tell.
        let mut public = Vec::new();
        if lines.iter().all(|line| !line.starts_with("--")) {
            let version = python_version(&venv.join("bin/python"));
            let version = version.context("hosts provide only the standard CPython")?;
            let pins = lines
                .iter()
                .filter(|line| line.contains("==") && !line.contains([' ', '/']));
            let pins = pins.map(|pin| (*pin).to_owned()).collect();
            let releases = Index::new(self.tools, version)?.look_up(pins)?;
            public = releases.iter().map(Release::locked).collect();
            lines.retain(|line| {
                releases
                    .iter()
                    .all(|it| name_of(line).as_ref() != Some(&it.name))
            });
        }

        if !lines.is_empty() {
            let rest = self.tools.write("rest.txt", &lines.join("\n"))?;
            self.uv(dir, &["pip", "install", "--no-deps", &in_venv, "-r", &rest])?;
        }
        Ok(public)
    }

    /// Returns the option that selects a Python of this `version`, or else one that suits the project.
    fn python_option(&self, dir: &Path, version: Option<PythonVersion>) -> Result<String> {
        let version = version.map(|version| version.to_string());
        let mut args = vec!["python", "find", "--system", "--python-preference=system"];
        args.extend(version.as_deref());
        let path = match self.uv(dir, &args) {
            Ok(path) => path,
            Err(failure) => {
                // uv would download it from GitHub. We take it from where the hosts do.
                let Some(wanted) = version.or(required_python(dir)?) else {
                    return Err(failure.into());
                };
                self.install_python(&wanted)?
            }
        };
        Ok(format!("--python={}", path.trim()))
    }

    /// Returns the path of a Python from conda-forge. Later builds of the project reuse it.
    fn install_python(&self, request: &str) -> Result<String> {
        const RECORD: &str = "python.txt";

        let record = fs::read_to_string(self.tools.dir().join(RECORD)).unwrap_or_default();
        if let Some((known, path)) = record.split_once('\n')
            && known == request
        {
            return Ok(path.to_owned());
        }

        self.tools.write(RECORD, "")?;
        let path = self.tools.python(request)?;
        self.tools.write(RECORD, &format!("{request}\n{path}"))?;
        Ok(path)
    }

    fn uv(&self, dir: &Path, args: &[&str]) -> Result<String, Failure> {
        let dir = format!("--directory={}", dir.display());
        self.tools.uv(&[args, &[dir.as_str()]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_packages_may_be_utf16() {
        let dir = tempfile::tempdir().unwrap();
        for (name, written) in [
            ("requirements.txt", "six==1.17.0\r\n"),
            ("environment.yml", "dependencies:\r\n  - zlib\r\n"),
        ] {
            let path = dir.path().join(name);
            let units = [0xfeff].into_iter().chain(written.encode_utf16());
            fs::write(&path, Vec::from_iter(units.flat_map(u16::to_le_bytes))).unwrap();
            let file = EnvironmentFile::named(path.to_str().unwrap()).unwrap();
            assert!(matches!(&file.content, Content::List { text, .. } if text == written));
            assert!(file.is_self_contained());
        }
    }
}
