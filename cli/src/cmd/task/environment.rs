//! A native job's packages: the environment in which its command would run on this machine.
//!
//! There is one way to describe an environment, a `snapshot` of what is `installed` in a virtual or
//! `conda` environment. Hosts download what the public `index` has as the same wheel. Every other
//! package is packed into a `wheel` from its installed files, so its origin and its credentials do
//! not matter. If there is no environment, uv first creates one from the project's `files`.
//! `editable` gives the job the sources of editable installs, and the `cache` keeps the result.
//! `poetry` finds Poetry's environments, and `changes` packs the edits to conda's packages.
//!
//! An `interpreter` may have packages outside any environment. They are sent if the user names it.
//! Otherwise the job learns what is `unsent`, and fails if it imports that. R has `r_libraries`.
//!
//! # Invariants
//! A downloaded project may be hostile, and may bring its own `.venv`.
//! - This process starts no program of a project. Build backends run in confinement.
//! - A wheel has no content from outside its environment.
//!
//! Each file of an environment, and of the sources of an editable install, is either in the job or
//! among its [`Omissions`]. The exceptions are caches, and the files of the environment's own tools.

mod cache;
mod changes;
mod conda;
mod editable;
mod files;
mod index;
mod installed;
mod interpreter;
mod poetry;
mod r_libraries;
mod snapshot;
mod unsent;
mod wheel;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::ApiClient;
use mesh30k_native::environment::{PythonVersion, UNSENT_VARIABLE};
use mesh30k_text::CommandLine;
use mesh30k_types::native::{ENVIRONMENT_BYTES_MAX, Environment};
use serde_json::json;

use self::editable::Editable;
use self::files::{EnvironmentFile, POETRY_LOCK, PYPROJECT, UV_LOCK, VENV};
use self::installed::{Prefix, python_version};
use self::interpreter::{Interpreter, find_program};
use self::unsent::Unsent;
use super::input::tree::{Mounts, Omissions, repository_top};
use crate::render::Output;
use crate::session::Session;

/// The value of `--environment` that selects the host's own programs.
const NONE: &str = "none";
/// How to get a package that the job lacks, if it has no environment, or if it has a part of one.
const SEND_ALL: &str = "to send your packages, add `--environment python3` with the name or the \
    path of your interpreter, and start that by its name; to use the host's, add `--environment none`";
const SEND_INHERITED: &str = "install it in your environment, or name that environment's \
    bin/python with --environment, which also sends what it inherits";
/// The same for a conda environment, which also sees the packages of `pip install --user`.
const LEAVE_USER_SITE: &str = "install it in your conda environment instead of your home \
    directory, or set PYTHONNOUSERSITE=1";
/// The same on another system, whose packages are of no use to a host.
const LIST_VERSIONS: &str = "run `python3 -m pip freeze >versions.txt`, and add `--environment \
    versions.txt`; to use the host's packages, add `--environment none`";

/// Arguments of `task environment`.
#[derive(Args)]
pub(crate) struct Describe {
    /// Use this interpreter's environment, or with FILE, its version of Python.
    #[arg(long, value_name = "INTERPRETER")]
    python: Option<PathBuf>,
    /// A file, a directory or an interpreter, as for `mesh30k run --environment`.
    file: Option<String>,
}

/// Where the packages come from.
enum Source {
    Installed(Prefix),
    /// All that an interpreter imports, from several directories.
    Layers(Interpreter),
    File(EnvironmentFile),
}

/// An environment whose files are in the node.
#[derive(Default)]
struct Stored {
    /// `None` if the host's own programs will do.
    environment: Option<Environment>,
    editable: Vec<Editable>,
    omitted: Omissions,
}

impl Describe {
    pub(super) fn run(&self, session: &Session) -> Result<Output> {
        let source = match (&self.file, &self.python) {
            (Some(file), _) => Source::named(file)?,
            (None, Some(python)) => Prefix::of_program(python).map(Source::Installed),
            (None, None) => Prefix::active().map(Source::Installed),
        };
        let python = self.python.as_deref().and_then(python_version);
        let is_chosen = self.file.is_some();
        let local = || Interpreter::of_command(self.python.as_deref().and_then(Path::to_str));
        let mut unsent = match &source {
            None if is_chosen => Unsent::default(),
            source => unsent_packages(source.as_ref(), local),
        };
        let stored = match source {
            Some(source) => source.store(&session.home_node()?, python, &[])?,
            None => Stored::default(),
        };
        unsent.add_omitted(&stored.omitted);

        let editable: Vec<_> = stored.editable.iter().map(|it| &it.source).collect();
        let env = BTreeMap::from_iter(unsent.into_value()?.map(|it| (UNSENT_VARIABLE, it)));
        let answer = json!({ "environment": stored.environment, "editable": editable, "env": env });
        Ok(Output::json_document(&answer.to_string()))
    }
}

/// Returns the `--environment` that a command implies, and makes `args` run in it.
pub(super) fn implied(args: &mut Vec<String>, is_project: bool) -> Result<Option<String>> {
    let current = fs::canonicalize(".")?;
    let is_run_by =
        |tool: &str| is_project && args.starts_with(&[tool.to_owned(), "run".to_owned()]);
    if is_run_by("uv") {
        args.drain(..2);
        return as_uv_run(args, &python_project(&current));
    }
    if is_run_by("poetry") {
        args.drain(..2);
        return as_poetry_run(args, &python_project(&current));
    }
    let Some(command) = args.first_mut() else {
        return Ok(None);
    };

    let active = Prefix::active();
    let prefix = if command.contains('/') {
        // Any other path may be meant for the hosts.
        Prefix::of_program(Path::new(command)).filter(|prefix| {
            prefix.dir.starts_with(repository_top(&current)) || active.as_ref() == Some(prefix)
        })
    } else {
        active.filter(|prefix| prefix.dir.join("bin").join(&*command).is_file())
    };
    let Some(dir) = prefix.as_ref().and_then(|prefix| prefix.dir.to_str()) else {
        return Ok(None);
    };
    *command = command.rsplit('/').next().unwrap_or_default().to_owned();
    Ok(Some(dir.to_owned()))
}

/// Returns the nearest directory of the repository that has a `pyproject.toml`, or else `current`.
fn python_project(current: &Path) -> PathBuf {
    let top = repository_top(current);
    let mut dirs = current.ancestors().take_while(|dir| dir.starts_with(&top));
    let nearest = dirs.find(|dir| dir.join(PYPROJECT).is_file());
    nearest.unwrap_or(current).to_owned()
}

/// Selects the environment in which `poetry run ARGS` would run on this machine.
fn as_poetry_run(args: &mut Vec<String>, project: &Path) -> Result<Option<String>> {
    const ADVICE: &str = "poetry run -- mesh30k run --project -- COMMAND";

    if args.first().is_some_and(|word| word == "--") {
        args.remove(0);
    }
    ensure!(
        args.first().is_some_and(|word| !word.starts_with('-')),
        "a job cannot apply the options of `poetry run`; give them to Poetry here: {ADVICE}"
    );
    let Some(prefix) = poetry::environment(project) else {
        bail!(
            "cannot find Poetry's environment for {}; run `poetry install`, and if that does not \
             help, let Poetry activate it: {ADVICE}",
            project.display()
        );
    };
    Ok(Some(prefix.dir.display().to_string()))
}

/// Does on this machine what `uv run ARGS` would do in the job, which has no network.
fn as_uv_run(args: &mut Vec<String>, project: &Path) -> Result<Option<String>> {
    const ADVICE: &str = "let uv prepare the environment here: uv run [UV OPTIONS] mesh30k run \
        --project -- COMMAND";

    match args.first().map(String::as_str) {
        Some(script) if Path::new(script).extension().is_some_and(|it| it == "py") => {
            let text =
                mesh30k_text::read(Path::new(script), ENVIRONMENT_BYTES_MAX).unwrap_or_default();
            ensure!(
                !text.lines().any(|line| line == "# /// script"),
                "{script} declares its own dependencies; write them to a file with `{} -o \
                 script.txt`, and use `{}`",
                CommandLine::new("uv export --script").path(script),
                CommandLine::new("--environment script.txt -- python").path(script)
            );
            args.insert(0, "python".to_owned());
        }
        Some("-m") => args.insert(0, "python".to_owned()),
        Some(command) if !command.starts_with('-') => {}
        _ => bail!("a job cannot apply the options of `uv run`; {ADVICE}"),
    }
    if !files::is_uv_project(project)? {
        return Ok(None);
    }

    // `uv run` keeps the extras that `.venv` has, but first applies changes to the project's files.
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let mut synced_at = None;
    if let Some(prefix) = Prefix::at(&project.join(VENV))
        && let Some(site) = prefix.site()?
    {
        synced_at = modified(&prefix.dir.join(site.dir));
    }
    let changed_at = modified(&project.join(PYPROJECT)).max(modified(&project.join(UV_LOCK)));
    let source = if synced_at >= changed_at {
        VENV
    } else {
        PYPROJECT
    };
    Ok(Some(project.join(source).display().to_string()))
}

/// Gives `program` the environment that the user has chosen, or else the project's. Adds the files
/// that it needs to `mounts`.
pub(super) fn apply(
    client: &ApiClient,
    chosen: Option<&str>,
    is_project: bool,
    program: &mut NativeProgram,
    mounts: &mut Mounts,
) -> Result<()> {
    const ADVICE: &str = "cannot send the environment (name another one with --environment, or \
        add `--environment none`)";

    let current = fs::canonicalize(".")?;
    let mut source = match chosen {
        Some(NONE) => return Ok(()),
        Some(argument) => Source::named(argument)?,
        None if is_project => Source::of_project(&current).context(ADVICE)?,
        None => None,
    };

    let local = || Interpreter::of_command(program.args.first().map(String::as_str));
    let mut unsent = unsent_packages(source.as_ref(), local);
    if let Some(Source::File(file)) = &mut source
        && !file.is_authoritative()
        && let Some(python) = local()
    {
        file.prefer(&python.versions());
    }
    if !matches!(&source, Some(Source::File(file)) if file.is_authoritative()) {
        r_libraries::add(program, mounts).context(ADVICE)?;
    }

    if let Some(source) = source {
        let stored = source
            .store(client, None, mounts.requested())
            .context(ADVICE)?;
        program.environment = stored.environment;
        unsent.add_omitted(&stored.omitted);

        let top = mounts.root().top.clone();
        editable::add_sources(&stored.editable, &top, program, mounts)?;
        if let (Source::Installed(prefix), true) = (&source, is_project) {
            editable::add_launchers(prefix, &top, mounts)?;
        }
    }
    let variable = unsent
        .into_value()?
        .map(|it| (UNSENT_VARIABLE.to_owned(), it));
    program.env.extend(variable);
    Ok(())
}

/// Returns the packages that a local run would have, and that `source` does not send. `local` returns
/// the Python of such a run, if the source does not decide that.
fn unsent_packages(source: Option<&Source>, local: impl Fn() -> Option<Interpreter>) -> Unsent {
    let mut unsent = Unsent::default();
    match source {
        Some(Source::Layers(_)) => {}
        Some(Source::File(file)) if file.is_authoritative() => {}
        Some(Source::Installed(prefix)) => {
            if let Some(python) = Interpreter::at(&prefix.dir.join("bin/python")) {
                let advice = match python.conda() {
                    Some(conda) if conda == prefix => LEAVE_USER_SITE,
                    Some(_) => "install it in your virtual environment",
                    None => SEND_INHERITED,
                };
                unsent.add_packages(&python, Some(prefix), advice);
            }
        }
        Some(Source::File(_)) | None => {
            if let Some(python) = local() {
                let is_linux = env::consts::OS == "linux";
                let advice = if is_linux { SEND_ALL } else { LIST_VERSIONS };
                unsent.add_packages(&python, None, advice);
            }
        }
    }
    unsent
}

impl Source {
    /// Parses the value of `--environment`.
    fn named(argument: &str) -> Result<Option<Self>> {
        if argument == NONE {
            return Ok(None);
        }
        if let Some(prefix) = Prefix::at(Path::new(argument)) {
            return Ok(Some(Self::Installed(prefix)));
        }
        let program = find_program(argument).unwrap_or_else(|| argument.into());
        let Some(python) = Interpreter::at(&program) else {
            return Ok(Some(Self::File(EnvironmentFile::named(argument)?)));
        };

        // conda's packages cannot be merged with others.
        let is_whole = python.layers.len() == 1 || python.conda().is_some();
        let own = Prefix::of_program(&program).or_else(|| python.conda().cloned());
        Ok(Some(match own.filter(|_| is_whole) {
            Some(prefix) => Self::Installed(prefix),
            None => Self::Layers(python),
        }))
    }

    /// Finds the environment of the project in the canonical directory `root`.
    fn of_project(root: &Path) -> Result<Option<Self>> {
        let top = repository_top(root);
        let mut dirs = root.ancestors().take_while(|dir| dir.starts_with(&top));
        let installed = Prefix::active()
            .or_else(|| dirs.find_map(|dir| Prefix::at(&dir.join(VENV))))
            .or_else(|| {
                let project = python_project(root);
                let is_locked = project.join(POETRY_LOCK).is_file();
                is_locked.then(|| poetry::environment(&project))?
            })
            .or_else(|| Prefix::only_one_in(root));
        if let Some(prefix) = installed {
            if env::consts::OS == "linux" {
                return Ok(Some(Self::Installed(prefix)));
            }
            // A host cannot use these files, and only a lock file has the same versions.
            ensure!(
                Path::new(UV_LOCK).is_file() || Prefix::active().is_some(),
                "{} is not for Linux; activate it, {LIST_VERSIONS}",
                prefix.dir.display()
            );
        }
        Ok(EnvironmentFile::of_project()?.map(Self::File))
    }

    /// `python` overrides the version that a file asks for. The `requested` paths are sent even if
    /// they look like secrets.
    fn store(
        &self,
        client: &ApiClient,
        python: Option<PythonVersion>,
        requested: &[PathBuf],
    ) -> Result<Stored> {
        match self {
            Self::Installed(prefix) => {
                let python = Interpreter::at(&prefix.dir.join("bin/python"));
                let has_system_packages = python.is_some_and(|it| it.has_system_packages);
                snapshot::store_installed(client, prefix, has_system_packages, requested)
                    .with_context(|| format!("cannot read {}", prefix.dir.display()))
            }
            Self::Layers(python) => snapshot::store_layers(client, python, requested),
            Self::File(file) => file.store(client, python),
        }
    }
}
