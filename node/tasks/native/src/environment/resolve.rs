//! Dependency resolution: from the packages that a file asks for to a lock.

use std::time::Duration;

use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::output::Exit;
use serde::Deserialize;

use super::cache;
use super::lock::{CondaPackage, Lock, PipLock, PythonVersion};
use super::manifest::Manifest;
use super::owner::{Manager, without_credentials};
use super::session::{DEFAULT_CHANNEL, PACKAGES, Session, system_python, tool_failure};
use crate::runner::ToolOutput;

/// Maximum duration of one call of a tool.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The Python of a requirements file, if neither the client nor the system names one.
const DEFAULT_PYTHON: PythonVersion = PythonVersion { minor: 12 };
const CONTEXT: &str = "cannot resolve the environment";
/// Prints the constraints for the conda packages in a directory.
const PROVIDED: &str = include_str!("provided.py");

/// The conda packages of an environment, and what they mean for its Python requirements.
#[derive(Debug, Default)]
pub struct CondaSolution {
    pub packages: Vec<CondaPackage>,
    pub python: Option<PythonVersion>,
    /// A constraints file that keeps the Python distributions in the packages. It is empty if the
    /// environment has no Python requirements.
    pub constraints: String,
}

impl CondaSolution {
    /// Returns the options with which `uv pip compile` leaves out what conda provides.
    pub fn exclusions(&self) -> Vec<String> {
        let names = self
            .constraints
            .lines()
            .filter_map(|it| it.split(' ').next());
        names
            .map(|name| format!("--no-emit-package={name}"))
            .collect()
    }
}

/// The output of `micromamba create --dry-run --json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Solution {
    actions: Option<Actions>,
    solver_problems: Vec<String>,
    /// With `--json`, recent versions log here instead of to stderr.
    log_history: Vec<LogEntry>,
}

#[derive(Deserialize)]
struct Actions {
    #[serde(rename = "LINK")]
    link: Vec<Record>,
}

#[derive(Deserialize)]
struct LogEntry {
    message: String,
}

#[derive(Deserialize)]
struct Record {
    name: String,
    version: String,
    url: String,
    sha256: String,
    #[serde(default)]
    depends: Vec<String>,
}

impl Record {
    fn needs_python(&self) -> bool {
        let mut names = self.depends.iter().map(|it| it.split([' ', '=', '<', '>']));
        names.any(|mut words| words.next() == Some("python"))
    }
}

pub(super) async fn lock(
    session: &Session,
    mut manifest: Manifest,
    python: Option<PythonVersion>,
) -> Result<Lock, Failure> {
    if manifest.conda.is_empty() {
        let python = python.or_else(system_python).unwrap_or(DEFAULT_PYTHON);
        return Ok(Lock {
            pip: Some(solve_pip(session, &manifest, python, &CondaSolution::default()).await?),
            ..Lock::default()
        });
    }

    manifest
        .conda
        .extend(python.map(|version| format!("python={version}")));
    let conda = solve_conda(session, &manifest).await?;

    let mut pip = None;
    if !manifest.pip.is_empty() {
        let python = conda
            .python
            .ok_or_else(|| Failure::invalid("the `pip:` section needs the conda package python"))?;
        pip = Some(solve_pip(session, &manifest, python, &conda).await?);
    }
    Ok(Lock {
        conda: conda.packages,
        pip,
        changes: None,
    })
}

pub(super) async fn solve_conda(
    session: &Session,
    manifest: &Manifest,
) -> Result<CondaSolution, Failure> {
    let records = conda_records(session, manifest).await?;
    let python = records.iter().find(|record| record.name == "python");
    let python = python.and_then(|record| record.version.parse().ok());

    let mut constraints = String::new();
    if let Some(python) = python.filter(|_| !manifest.pip.is_empty()) {
        constraints = Box::pin(constraints_of(session, &records, python))
            .await
            .map_err(|failure| failure.context(CONTEXT))?;
    }

    let packages = records.into_iter().map(|record| CondaPackage {
        url: without_credentials(&record.url),
        sha256: record.sha256,
    });
    Ok(CondaSolution {
        packages: packages.collect(),
        python,
        constraints,
    })
}

/// Downloads the Python libraries among `records`, and returns the constraints that keep them. Only
/// a package's own metadata says what it provides: conda's `pytorch` is PyPI's `torch`.
async fn constraints_of(
    session: &Session,
    records: &[Record],
    python: PythonVersion,
) -> Result<String, Failure> {
    const READER: &str = "./reader";
    const DOWNLOADED: &str = "./downloaded";
    const LIST: &str = "libraries.txt";
    const WHEELS: &str = "provided";

    let libraries = records.iter().filter(|record| record.needs_python());
    let urls: String = libraries.map(|it| format!("{}\n", it.url)).collect();
    if urls.is_empty() {
        return Ok(String::new());
    }

    // A project's build may have left anything under these names.
    for name in [READER, DOWNLOADED, LIST, WHEELS, PACKAGES] {
        cache::remove(session.dir.join(name)).await?;
    }
    let version = system_python().unwrap_or(python).to_string();
    let reader = session.trusted_python(&version, READER).await?;

    session.write(LIST, &format!("@EXPLICIT\n{urls}")).await?;
    let mut download = vec!["create", "--yes", "--download-only"];
    download.extend(["--prefix", DOWNLOADED, "--file", LIST]);
    session.download(Manager::Micromamba, &download).await?;

    let args = [&reader, "-I", "-c", PROVIDED, PACKAGES, WHEELS];
    let output = session.offline("/usr/bin/env".into(), &args).await?;
    for name in [READER, LIST, PACKAGES] {
        cache::remove(session.dir.join(name)).await?;
    }
    if output.exit != Exit::Code(0) {
        return Err(Failure::failed(format!(
            "cannot read the conda packages: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

async fn conda_records(session: &Session, manifest: &Manifest) -> Result<Vec<Record>, Failure> {
    let mut args = vec![
        "create",
        "--yes",
        "--dry-run",
        "--json",
        "--prefix",
        "./unused",
        "--override-channels",
    ];
    let default_channel = manifest.channels.is_empty().then_some(DEFAULT_CHANNEL);
    let channels = manifest
        .channels
        .iter()
        .map(String::as_str)
        .chain(default_channel);
    args.extend(manifest.conda.iter().map(String::as_str));
    args.extend(channels.flat_map(|channel| ["--channel", channel]));

    let mut output = session.online(Manager::Micromamba, &args).await?;
    let has_succeeded = output.exit == Exit::Code(0);

    let code = match serde_json::from_slice(&output.stdout) {
        Ok(Solution {
            actions: Some(actions),
            ..
        }) if has_succeeded => return Ok(actions.link),
        Ok(Solution {
            solver_problems,
            log_history,
            ..
        }) => {
            let mut messages: Vec<_> = log_history.into_iter().map(|entry| entry.message).collect();
            messages.dedup();
            output.stderr.extend(messages.join("\n").bytes());
            if solver_problems.is_empty() {
                FailureCode::Unavailable
            } else {
                FailureCode::Invalid
            }
        }
        Err(error) if has_succeeded => {
            return Err(Failure::failed(format!(
                "{CONTEXT}: the output of micromamba is malformed: {error}"
            )));
        }
        Err(_) => FailureCode::Unavailable,
    };
    Err(tool_failure(code, Manager::Micromamba, &output).context(CONTEXT))
}

/// Resolves the Python requirements. Those that `conda` provides keep their version, and are left
/// out of the result.
async fn solve_pip(
    session: &Session,
    manifest: &Manifest,
    python: PythonVersion,
    conda: &CondaSolution,
) -> Result<PipLock, Failure> {
    session.write("constraints.txt", &conda.constraints).await?;
    session
        .write("requirements.in", &manifest.pip.join("\n"))
        .await?;

    // uv needs an interpreter, but it can resolve for another version.
    let interpreter = session
        .trusted_python(&system_python().unwrap_or(python).to_string(), "./python")
        .await?;

    let version = python.to_string();
    let mut args = vec![
        "pip",
        "compile",
        "requirements.in",
        "--generate-hashes",
        "--only-binary=:all:",
    ];
    args.extend(["--python", &interpreter, "--python-version", &version]);
    args.extend((!conda.constraints.is_empty()).then_some("--constraint=constraints.txt"));
    let exclusions = conda.exclusions();
    args.extend(exclusions.iter().map(String::as_str));
    let output = session.online(Manager::Uv, &args).await?;
    let compiled = uv_stdout(&output).map_err(|failure| failure.context(CONTEXT))?;
    Ok(PipLock::of_compiled(python, &compiled)?)
}

/// Returns uv's stdout if it has succeeded. uv exits with 1 if there is no solution, and with 2
/// after any other error.
pub(super) fn uv_stdout(output: &ToolOutput) -> Result<String, Failure> {
    match output.exit {
        Exit::Code(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Exit::Code(1) => Err(tool_failure(FailureCode::Invalid, Manager::Uv, output)),
        _ => Err(tool_failure(FailureCode::Unavailable, Manager::Uv, output)),
    }
}
