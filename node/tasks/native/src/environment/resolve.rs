//! Dependency resolution: from the packages that a file asks for to a lock.

use std::time::Duration;

use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::output::Exit;
use serde::Deserialize;

use super::lock::{CondaPackage, Lock, PipLock, PythonVersion};
use super::manifest::Manifest;
use super::owner::{Manager, without_credentials};
use super::session::{DEFAULT_CHANNEL, Session, system_python, tool_failure};
use crate::runner::ToolOutput;

/// Maximum duration of one call of a tool.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The Python of a requirements file, if neither the client nor the system names one.
const DEFAULT_PYTHON: PythonVersion = PythonVersion { minor: 12 };
const CONTEXT: &str = "cannot resolve the environment";

/// The conda packages of an environment, and what they mean for its Python requirements.
#[derive(Debug, Default)]
pub struct CondaSolution {
    pub packages: Vec<CondaPackage>,
    pub python: Option<PythonVersion>,
    /// The normalised names of the Python libraries among the packages.
    pub provided: Vec<String>,
    /// A constraints file that keeps their versions.
    pub constraints: String,
}

impl CondaSolution {
    fn of(records: &[Record]) -> Self {
        let python = records.iter().find(|record| record.name == "python");
        let packages = records.iter().map(|record| CondaPackage {
            url: without_credentials(&record.url),
            sha256: record.sha256.clone(),
        });
        Self {
            packages: packages.collect(),
            python: python.and_then(|record| record.version.parse().ok()),
            provided: records.iter().filter_map(Record::python_name).collect(),
            constraints: records.iter().filter_map(Record::constraint).collect(),
        }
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
    /// Returns the normalised name of a Python library. Conda's name is nearly always the one on
    /// PyPI.
    fn python_name(&self) -> Option<String> {
        let needs_python = self
            .depends
            .iter()
            .any(|spec| spec.split(' ').next() == Some("python"));
        (needs_python && !self.name.starts_with('_')).then(|| self.name.replace(['_', '.'], "-"))
    }

    /// Returns a pip constraint, unless pip might read the version differently.
    fn constraint(&self) -> Option<String> {
        let is_numeric = self
            .version
            .split('.')
            .all(|number| number.parse::<u64>().is_ok());
        self.python_name()
            .filter(|_| is_numeric)
            .map(|name| format!("{name}=={}\n", self.version))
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
            conda: Vec::new(),
            pip: Some(solve_pip(session, &manifest, python, &CondaSolution::default()).await?),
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
    })
}

pub(super) async fn solve_conda(
    session: &Session,
    manifest: &Manifest,
) -> Result<CondaSolution, Failure> {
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
        }) if has_succeeded => return Ok(CondaSolution::of(&actions.link)),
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
    let output = session.online(Manager::Uv, &args).await?;
    let compiled = uv_stdout(&output).map_err(|failure| failure.context(CONTEXT))?;

    let mut lock = PipLock::of_compiled(python, &compiled)?;
    lock.wheels
        .retain(|wheel| !conda.provided.contains(&wheel.name));
    Ok(lock)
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
