//! Runs uv and micromamba for this machine's user, in the confinement of a job. uv may run a
//! project's code, such as its build backend.

use std::ffi::OsString;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_types::failure::Failure;
use mesh30k_types::native::EnvironmentKind;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::lock::PythonVersion;
use super::manifest::Manifest;
use super::owner::{Manager, Owner};
use super::resolve::{self, CondaSolution};
use super::session::{self, Session};
use crate::enforcement::Confinement;
use crate::part_dir::remove_tree;
use crate::runner::{Runner, RunnerSettings};

/// Maximum duration of one call of a tool, which may compile a large package.
const STEP_TIMEOUT: Duration = Duration::from_secs(2 * 3_600);
const WRITTEN_BYTES_MAX: u64 = 64 << 30;

/// Confined package managers that have the network, and the user's settings and Pythons. They write
/// only to [`Self::dir`]. All methods block.
pub struct LocalTools {
    session: Session,
    runtime: Runtime,
}

impl LocalTools {
    /// The tools keep their files below the canonical directory `dir`. They can also read
    /// `readable`.
    ///
    /// # Errors
    /// Fails if `dir` cannot be written.
    pub fn new(helper: Vec<OsString>, dir: &Path, readable: Vec<PathBuf>) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let settings = RunnerSettings {
            dir: dir.join("runner"),
            private_dirs: Vec::new(),
            extra_paths: Vec::new(),
            allows_unconfined: false,
            helper,
            disk_reserve_bytes: 0,
            backs_off_when_busy: false,
        };
        // With bubblewrap, root's tools run as a user who may be unable to read the project.
        let candidates = [Confinement::Landlock, Confinement::Bubblewrap];
        let runner = Runner::with_candidates(settings, &candidates)?;

        let session = runtime.block_on(Session::start(
            runner,
            Arc::new(Owner::of_process()),
            dir.join("work"),
            watch::channel(()).1,
            WRITTEN_BYTES_MAX,
            STEP_TIMEOUT,
        ))?;
        Ok(Self {
            session: session.for_project(readable),
            runtime,
        })
    }

    /// Returns the tools' working directory. A project's code may have written anything there,
    /// including symbolic links.
    pub fn dir(&self) -> &Path {
        &self.session.dir
    }

    /// Replaces an entry of [`Self::dir`] with a file, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> std::io::Result<String> {
        let path = self.dir().join(name);
        remove_tree(&path)?;
        fs::File::create_new(&path)?.write_all(text.as_bytes())?;
        Ok(path.display().to_string())
    }

    /// Runs uv, and returns its stdout.
    ///
    /// # Errors
    /// Returns `Declined` if this machine lacks uv or cannot confine it, `Invalid` if uv finds no
    /// solution, and `Unavailable` if it fails for another reason.
    pub fn uv(&self, args: &[&str]) -> Result<String, Failure> {
        let output = self
            .runtime
            .block_on(Box::pin(self.session.online(Manager::Uv, args)))?;
        resolve::uv_stdout(&output)
    }

    /// Returns the path of a Python: the system's, or else conda-forge's. `request` is a version
    /// such as `3.12`, or a range such as `>=3.12`.
    ///
    /// # Errors
    /// Fails if micromamba is needed, and is missing or fails.
    pub fn python(&self, request: &str) -> Result<String, Failure> {
        let place = self.dir().join("python");
        remove_tree(&place)?;
        let place = place.display().to_string();
        self.runtime
            .block_on(Box::pin(self.session.trusted_python(request, &place)))
    }

    /// Returns a Python with which uv can look up the wheels for `version`.
    ///
    /// # Errors
    /// Fails as [`Self::python`] does.
    pub fn any_python(&self, version: PythonVersion) -> Result<String, Failure> {
        self.python(&session::system_python().unwrap_or(version).to_string())
    }

    /// Resolves the conda packages of an `environment.yml`.
    ///
    /// # Errors
    /// Fails as [`Environments::resolve`](super::Environments::resolve) does.
    pub fn solve_conda(&self, text: &str) -> Result<CondaSolution, Failure> {
        let manifest = Manifest::parse_any(EnvironmentKind::Conda, text)?;
        self.runtime
            .block_on(Box::pin(resolve::solve_conda(&self.session, &manifest)))
    }
}
