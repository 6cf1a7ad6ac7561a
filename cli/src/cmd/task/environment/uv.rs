//! Reads a project's `uv.lock` with uv, without running any of the project's code as the user.
//!
//! `uv export --frozen` only converts the lock. Comparing the lock with the project starts a Python
//! and may start a build backend, so that step is confined.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context as _, Result, bail};
use mesh30k_native::environment::{OfflineUv, UvOutcome};
use mesh30k_native::own_helper;
use mesh30k_types::failure::Failure;
use toml::{Table, Value};

use super::pyproject::{PYPROJECT, UV_LOCK};
use crate::files::read_text;
use crate::output::note;

const LOCK_BYTES_MAX: u64 = 64 << 20;
/// The keys with which a lock names a package on this machine.
const LOCAL_SOURCES: [&str; 4] = ["editable", "virtual", "directory", "path"];

/// How a lock compares with its project.
enum Freshness {
    Current,
    /// The text is uv's.
    Stale(String),
    /// The text says why uv cannot tell.
    Unknown(String),
}

/// Returns the locked packages as a requirements file. `python` is the project's `requires-python`,
/// and `options` select extras and groups. Fails if the lock does not match the project.
pub(super) fn export(dir: &Path, python: &str, options: &[&str]) -> Result<String> {
    let dir = dir.canonicalize()?;
    let output = export_frozen(&dir, options)?;

    let freshness = if output.status.success() {
        check(&dir, python)?
    } else {
        Freshness::Stale(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    };
    match freshness {
        Freshness::Current => {}
        Freshness::Stale(problem) => {
            bail!("cannot use {UV_LOCK}; if it is out of date, run `uv lock`. uv says: {problem}")
        }
        Freshness::Unknown(reason) => note(format_args!(
            "warning: {UV_LOCK} is used without a check that it is up to date, because {reason}"
        )),
    }
    Ok(String::from_utf8(output.stdout)?)
}

fn export_frozen(dir: &Path, options: &[&str]) -> Result<Output> {
    let installed = std::env::home_dir().map(|home| home.join(".local/bin/uv"));
    for program in [PathBuf::from("uv")].into_iter().chain(installed) {
        let mut command = Command::new(program);
        // The shims of pyenv, asdf and mise let the current directory choose the program.
        command.current_dir("/").env_remove("UV_LOCKED");
        command
            .args(["export", "--frozen", "--offline", "--no-cache"])
            .args(["--no-hashes", "--no-header", "--no-annotate"])
            .args(["--color", "never", "--directory"])
            .arg(dir)
            .args(options);
        match command.output() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            output => return output.context("cannot run uv"),
        }
    }
    bail!("reading {UV_LOCK} needs uv, which is not on the PATH; see https://docs.astral.sh/uv")
}

fn check(dir: &Path, python: &str) -> Result<Freshness> {
    let readable = project_paths(dir)?;
    let scratch = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let checked = runtime.block_on(check_confined(dir, python, scratch.path(), readable));
    Ok(checked.unwrap_or_else(|failure| {
        Freshness::Unknown(format!("uv cannot be confined here ({})", failure.detail))
    }))
}

async fn check_confined(
    dir: &Path,
    python: &str,
    scratch: &Path,
    readable: Vec<PathBuf>,
) -> Result<Freshness, Failure> {
    let uv = OfflineUv::new(own_helper()?, scratch, readable).await?;
    let dir = format!("--directory={}", dir.display());
    let request = format!("--python={python}");
    let check = ["lock", "--locked", "--no-build", &request, &dir];
    let UvOutcome::Failed { stderr } = uv.run(&check).await? else {
        return Ok(Freshness::Current);
    };

    Ok(match uv.run(&["python", "find", "--", python]).await? {
        UvOutcome::Succeeded => Freshness::Stale(stderr),
        UvOutcome::Failed { .. } => Freshness::Unknown(format!(
            "neither the system nor uv has Python {python}; run `uv python install '{python}'`"
        )),
    })
}

/// Returns the project, its local packages, and the settings that uv looks for above it.
fn project_paths(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = vec![dir.to_owned()];
    for parent in dir.ancestors().skip(1) {
        paths.extend([PYPROJECT, "uv.toml", ".python-version"].map(|name| parent.join(name)));
    }

    let lock: Table = toml::from_str(&read_text(&dir.join(UV_LOCK), LOCK_BYTES_MAX)?)?;
    let packages = lock.get("package").and_then(Value::as_array);
    for package in packages.into_iter().flatten() {
        let sources = LOCAL_SOURCES
            .iter()
            .filter_map(|key| package.get("source")?.get(*key)?.as_str());
        paths.extend(sources.filter_map(|path| dir.join(path).canonicalize().ok()));
    }
    Ok(paths)
}
