//! Runs the confined tools of one resolution or build, in a directory of its own.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::is_unprintable;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::output::Exit;

use super::cache::{self, Prefix};
use super::lock::PythonVersion;
use super::owner::{Configuration, Manager, Owner, without_credentials};
use crate::pool::WriteLease;
use crate::runner::{Runner, Tool, ToolOutput};

/// The channel of a file that names none, and of a Python that the host lacks.
pub(super) const DEFAULT_CHANNEL: &str = "conda-forge";
/// The directories whose Pythons a confined job can use.
const SYSTEM_DIRS: [&str; 2] = ["/usr/bin", "/usr/local/bin"];
/// The tools' home directory and caches, relative to the session's directory.
const HOME: &str = "home";
/// The downloaded conda packages.
pub(super) const PACKAGES: &str = "packages";
/// A failure shows this much of the end of a tool's messages, in bytes.
const TAIL_BYTES_MAX: usize = 2_000;

pub(super) struct Session {
    runner: Runner,
    pub(super) owner: Arc<Owner>,
    /// The tools' working directory. Only [`Self::extend`] lets one write elsewhere.
    pub(super) dir: PathBuf,
    lease: WriteLease,
    bytes_max: u64,
    step_timeout: Duration,
    /// Set if the tools work on the owner's own project. They can then read these paths.
    project_paths: Option<Vec<PathBuf>>,
}

impl Session {
    pub(super) async fn start(
        runner: Runner,
        owner: Arc<Owner>,
        dir: PathBuf,
        lease: WriteLease,
        bytes_max: u64,
        step_timeout: Duration,
    ) -> io::Result<Self> {
        tokio::fs::create_dir_all(dir.join(HOME)).await?;
        Ok(Self {
            runner,
            owner,
            dir,
            lease,
            bytes_max,
            step_timeout,
            project_paths: None,
        })
    }

    pub(super) fn for_project(self, readable: Vec<PathBuf>) -> Self {
        Self {
            project_paths: Some(readable),
            ..self
        }
    }

    /// Writes an input for a tool. Do not call it after [`Self::offline`], which may have left
    /// symbolic links.
    pub(super) async fn write(&self, name: &str, text: &str) -> io::Result<()> {
        tokio::fs::write(self.dir.join(name), text).await
    }

    /// Runs a tool with the network and the owner's configuration. It must not run code from a
    /// peer's package.
    pub(super) async fn online(
        &self,
        manager: Manager,
        args: &[&str],
    ) -> Result<ToolOutput, Failure> {
        let program = self.owner.find(manager).await?;
        let mut configuration = self.owner.configuration();
        let servers = super::servers::configured(&configuration, |_| true)?;
        if let Some(paths) = &self.project_paths {
            configuration = self.owner.project_configuration();
            configuration.files.extend_from_slice(paths);
            configuration.files.retain(|path| path.exists());
        }

        let tool = self.tool(program, args, configuration);
        Box::pin(self.runner.run_tool(Tool {
            needs_network: true,
            servers,
            ..tool
        }))
        .await
    }

    /// Like [`Self::online`], but fails unless the tool succeeds.
    pub(super) async fn download(&self, manager: Manager, args: &[&str]) -> Result<(), Failure> {
        require_success(manager, &self.online(manager, args).await?)
    }

    /// Runs a program without the network and the owner's configuration.
    pub(super) async fn offline(
        &self,
        program: PathBuf,
        args: &[&str],
    ) -> Result<ToolOutput, Failure> {
        // The caches of earlier steps may contain addresses with credentials.
        cache::remove(self.dir.join(HOME)).await?;
        tokio::fs::create_dir(self.dir.join(HOME)).await?;
        Box::pin(
            self.runner
                .run_tool(self.tool(program, args, Configuration::default())),
        )
        .await
    }

    /// Runs a program that may also write in a finished environment, without the network and the
    /// owner's configuration. It cannot replace the environment's directory, which jobs can read.
    pub(super) async fn extend(
        self,
        prefix: &Prefix,
        program: PathBuf,
        args: &[&str],
    ) -> Result<ToolOutput, Failure> {
        let mut tool = self.tool(program, args, Configuration::default());
        tool.writable.push(prefix.path().to_owned());
        Box::pin(self.runner.run_tool(tool)).await
    }

    /// Returns the path of a Python that no peer has chosen: the system's, or else conda-forge's,
    /// installed in `place`. `version` may be a range, such as `>=3.12`.
    pub(super) async fn trusted_python(
        &self,
        version: &str,
        place: &str,
    ) -> Result<String, Failure> {
        if let Some(path) = system_program(&format!("python{version}")) {
            return Ok(path.display().to_string());
        }

        let is_range = !version.starts_with(|first: char| first.is_ascii_digit());
        let package = format!("python{}{version}", if is_range { "" } else { "=" });
        let args = [
            "create",
            "--yes",
            "--prefix",
            place,
            "--override-channels",
            "--channel",
            DEFAULT_CHANNEL,
            &package,
        ];
        let installed = self.download(Manager::Micromamba, &args).await;
        installed.map_err(|failure| failure.context(format!("cannot install Python {version}")))?;

        // Remove both directories, because they record the address of the owner's mirror.
        cache::remove(self.dir.join(place).join("conda-meta")).await?;
        cache::remove(self.dir.join(PACKAGES)).await?;
        Ok(format!("{place}/bin/python3"))
    }

    fn tool(&self, program: PathBuf, args: &[&str], configuration: Configuration) -> Tool {
        let Configuration {
            mut env,
            files: readable,
        } = configuration;

        let inside = |name| self.dir.join(name).display().to_string();
        let fixed = [
            ("HOME", inside(HOME)),
            ("TMPDIR", inside(HOME)),
            ("MAMBA_ROOT_PREFIX", inside("home/mamba")),
            ("UV_CACHE_DIR", inside("home/uv")),
            ("CONDA_PKGS_DIRS", inside(PACKAGES)),
            ("PATH", "/usr/local/bin:/usr/bin:/bin".to_owned()),
            ("UV_PYTHON_DOWNLOADS", "never".to_owned()),
            ("UV_LINK_MODE", "hardlink".to_owned()),
            ("NO_COLOR", "1".to_owned()),
        ];
        env.extend(fixed.map(|(name, value)| (name.to_owned(), value)));

        Tool {
            program,
            args: args.iter().copied().map(Into::into).collect(),
            env,
            work_dir: self.dir.clone(),
            writable: vec![self.dir.clone()],
            readable,
            timeout: self.step_timeout,
            bytes_max: self.bytes_max,
            needs_network: false,
            servers: Vec::new(),
            lease: Some(self.lease.clone()),
        }
    }
}

/// Returns the version of the system's `python3`, if a confined job can use it.
pub(super) fn system_python() -> Option<PythonVersion> {
    system_program("python3")?
        .file_name()?
        .to_str()?
        .strip_prefix("python")?
        .parse()
        .ok()
}

pub(super) fn system_program(name: &str) -> Option<PathBuf> {
    let mut targets = SYSTEM_DIRS
        .iter()
        .filter_map(|dir| Path::new(dir).join(name).canonicalize().ok());
    targets.find(|target| target.starts_with("/usr"))
}

pub(super) fn require_success(manager: Manager, output: &ToolOutput) -> Result<(), Failure> {
    if output.exit == Exit::Code(0) {
        Ok(())
    } else {
        Err(tool_failure(FailureCode::Failed, manager, output))
    }
}

/// Describes a tool's failure with the end of its stderr. The text may go to a peer.
pub(super) fn tool_failure(code: FailureCode, manager: Manager, output: &ToolOutput) -> Failure {
    // The usual texts recommend options of a job, which do not apply to a tool.
    let ending = match &output.exit {
        Exit::TimeLimit => "timed out; check the connection to the package server".to_owned(),
        Exit::OutputLimit => {
            "ran out of disk space; use fewer packages, or raise native.environments_mib".to_owned()
        }
        Exit::OutOfMemory { limit_bytes } => {
            format!("ran out of memory at {} MiB", limit_bytes >> 20)
        }
        other => other.to_string(),
    };

    let mut stderr = without_credentials(&String::from_utf8_lossy(&output.stderr));
    stderr.retain(|letter| letter == '\n' || !is_unprintable(letter));
    let tail =
        stderr.split_off(stderr.ceil_char_boundary(stderr.len().saturating_sub(TAIL_BYTES_MAX)));

    Failure::new(
        code,
        format!("{} {ending}\n{tail}", manager.name()).trim_end(),
    )
}
