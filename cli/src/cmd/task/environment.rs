//! A native job's packages: the environment in which its command would run on this machine.
//!
//! There is one way to describe an environment, a `snapshot` of what is `installed` in a virtual or
//! `conda` environment. Hosts download what the public `index` has as the same wheel. Every other
//! package is packed into a `wheel` from its installed files, so its origin and its credentials do
//! not matter. If there is no environment, uv first creates one from the project's `files`.
//! `editable` gives the job the sources of editable installs, and the `cache` keeps the result.
//!
//! # Invariants
//! A downloaded project may be hostile, and may bring its own `.venv`.
//! - This process only reads files. Interpreters and build backends run in confinement.
//! - A wheel has no content from outside its environment.
//!
//! Each file of an environment, and of the sources of an editable install, is either in the job or
//! among its [`Omissions`]. The exceptions are caches, and the files of the environment's own tools.

mod cache;
mod conda;
mod editable;
mod files;
mod index;
mod installed;
mod snapshot;
mod wheel;

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::ApiClient;
use mesh30k_native::environment::PythonVersion;
use mesh30k_types::native::Environment;
use serde_json::json;

use self::editable::Editable;
use self::files::{EnvironmentFile, PYPROJECT, UV_LOCK, VENV};
use self::installed::{Prefix, python_version};
use super::input::tree::{Mounts, Omissions, note_omissions, repository_top};
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// The value of `--environment` that selects the host's own programs.
const NONE: &str = "none";

/// Arguments of `task environment`.
#[derive(Args)]
pub(crate) struct Describe {
    /// Use this interpreter's environment, or with FILE, its version of Python.
    #[arg(long, value_name = "INTERPRETER")]
    python: Option<PathBuf>,
    /// A file or a directory, as for `mesh30k run --environment`.
    file: Option<String>,
}

/// Where the packages come from.
enum Source {
    Installed(Prefix),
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
        let stored = match source {
            Some(source) => source.store(&session.home_node()?, python, &[])?,
            None => Stored::default(),
        };
        note_omissions(&stored.omitted, "send it as an input");

        let editable: Vec<_> = stored.editable.iter().map(|it| &it.source).collect();
        let answer = json!({ "environment": stored.environment, "editable": editable });
        Ok(Output::json_document(&answer.to_string()))
    }
}

/// Returns the `--environment` that a command implies, and makes `args` run in it.
pub(super) fn implied(args: &mut Vec<String>, is_project: bool) -> Result<Option<String>> {
    let current = fs::canonicalize(".")?;
    if is_project && args.starts_with(&["uv".to_owned(), "run".to_owned()]) {
        args.drain(..2);
        return as_uv_run(args);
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

/// Does on this machine what `uv run ARGS` would do in the job, which has no network.
fn as_uv_run(args: &mut Vec<String>) -> Result<Option<String>> {
    const ADVICE: &str = "let uv prepare the environment here: uv run [UV OPTIONS] mesh30k run \
        --project -- COMMAND";

    match args.first().map(String::as_str) {
        Some(script) if Path::new(script).extension().is_some_and(|it| it == "py") => {
            let text = fs::read_to_string(script).unwrap_or_default();
            ensure!(
                !text.lines().any(|line| line == "# /// script"),
                "{script} declares its own dependencies; write them to a file with `uv export \
                 --script {script} -o script.txt`, and use `--environment script.txt -- python \
                 {script}`"
            );
            args.insert(0, "python".to_owned());
        }
        Some("-m") => args.insert(0, "python".to_owned()),
        Some(command) if !command.starts_with('-') => {}
        _ => bail!("a job cannot apply the options of `uv run`; {ADVICE}"),
    }
    if !files::is_uv_project(Path::new(""))? {
        return Ok(None);
    }

    // `uv run` keeps the extras that `.venv` has, but first applies changes to the project's files.
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let mut synced_at = None;
    if let Some(prefix) = Prefix::at(Path::new(VENV))
        && let Some(site) = prefix.site()?
    {
        synced_at = modified(&prefix.dir.join(site.dir));
    }
    let changed_at = modified(Path::new(PYPROJECT)).max(modified(Path::new(UV_LOCK)));
    let source = if synced_at >= changed_at {
        VENV
    } else {
        PYPROJECT
    };
    Ok(Some(source.to_owned()))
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
    let source = match chosen {
        Some(argument) => Source::named(argument)?,
        None if is_project => Source::of_project(&current).context(ADVICE)?,
        None => {
            if let Some(Prefix { dir }) = Prefix::active() {
                note(format_args!(
                    "hint: the job has the host's packages; for yours, add --environment {}",
                    dir.display()
                ));
            }
            None
        }
    };
    let Some(source) = source else {
        return Ok(());
    };
    let Stored {
        environment,
        editable,
        omitted,
    } = source
        .store(client, None, mounts.requested())
        .context(ADVICE)?;
    program.environment = environment;
    mounts.omit(omitted);

    editable::add_sources(&editable, &current, program, mounts)?;
    if let (Source::Installed(prefix), true) = (&source, is_project) {
        editable::add_launchers(prefix, &current, mounts)?;
    }
    Ok(())
}

impl Source {
    /// Parses the value of `--environment`.
    fn named(argument: &str) -> Result<Option<Self>> {
        if argument == NONE {
            return Ok(None);
        }
        Ok(Some(match Prefix::at(Path::new(argument)) {
            Some(prefix) => Self::Installed(prefix),
            None => Self::File(EnvironmentFile::named(argument)?),
        }))
    }

    /// Finds the environment of the project in the canonical directory `root`.
    fn of_project(root: &Path) -> Result<Option<Self>> {
        let top = repository_top(root);
        let mut dirs = root.ancestors().take_while(|dir| dir.starts_with(&top));
        let installed = Prefix::active()
            .or_else(|| dirs.find_map(|dir| Prefix::at(&dir.join(VENV))))
            .or_else(|| Prefix::only_one_in(root));
        match installed {
            // The packages of another system are of no use to a host.
            Some(prefix) if env::consts::OS != "linux" => note(format_args!(
                "warning: {} is not for Linux, so the job may get other versions",
                prefix.dir.display()
            )),
            Some(prefix) => return Ok(Some(Self::Installed(prefix))),
            None => {}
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
            Self::Installed(prefix) => snapshot::store_installed(client, prefix, requested)
                .with_context(|| format!("cannot read {}", prefix.dir.display())),
            Self::File(file) => file.store(client, python),
        }
    }
}
