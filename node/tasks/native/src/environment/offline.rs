//! Runs uv on a project of this machine's user, in the confinement of a job and without the
//! network. uv may run a project's code, such as its build backend.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;

use super::owner::{Manager, Owner};
use crate::enforcement::Confinement;
use crate::runner::{Runner, RunnerSettings, Tool};

const TIMEOUT: Duration = Duration::from_secs(120);
const WRITTEN_BYTES_MAX: u64 = 256 << 20;

/// A confined uv that has the user's settings and Pythons. It changes none of the user's files.
pub struct OfflineUv {
    runner: Runner,
    program: PathBuf,
    env: BTreeMap<String, String>,
    readable: Vec<PathBuf>,
    work_dir: PathBuf,
}

/// How a command of uv has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum UvOutcome {
    Succeeded,
    Failed { stderr: String },
}

impl OfflineUv {
    /// `dir` is an empty directory for its files, and `readable` are the project's paths.
    ///
    /// # Errors
    /// Fails if uv is not installed, or `dir` cannot be written.
    pub async fn new(
        helper: Vec<OsString>,
        dir: &Path,
        mut readable: Vec<PathBuf>,
    ) -> Result<Self, Failure> {
        let owner = Arc::new(Owner::of_process());
        let program = owner.find(Manager::Uv).await?;
        let work_dir = dir.join("work");
        tokio::fs::create_dir(&work_dir).await?;

        // A lock file records the settings with which it was made, such as the index.
        let mut env = owner.variables.clone();
        env.retain(|name, _| name.starts_with("UV_") && name != "UV_FROZEN");
        let config_home = owner.base_dir("XDG_CONFIG_HOME", ".config");
        let data_home = owner.base_dir("XDG_DATA_HOME", ".local/share");
        let pythons = env
            .get("UV_PYTHON_INSTALL_DIR")
            .map_or_else(|| data_home.join("uv/python"), PathBuf::from);
        readable.extend(env.get("UV_CONFIG_FILE").map(PathBuf::from));
        readable.extend([config_home.join("uv"), pythons.clone()]);
        readable.retain(|path| path.exists());

        let places = [
            ("XDG_CONFIG_HOME", config_home),
            ("UV_PYTHON_INSTALL_DIR", pythons),
            ("UV_CACHE_DIR", work_dir.join("cache")),
            ("UV_PROJECT_ENVIRONMENT", work_dir.join("unused")),
        ];
        env.extend(places.map(|(name, path)| (name.to_owned(), path.display().to_string())));
        env.extend(["UV_OFFLINE", "NO_COLOR"].map(|name| (name.to_owned(), "1".to_owned())));

        let settings = RunnerSettings {
            dir: dir.join("runner"),
            private_dirs: Vec::new(),
            extra_paths: Vec::new(),
            allows_unconfined: false,
            helper,
            disk_reserve_bytes: 0,
        };
        // With bubblewrap, root's tools run as a user who may be unable to read the project.
        let candidates = [Confinement::Landlock, Confinement::Bubblewrap];
        Ok(Self {
            runner: Runner::with_candidates(settings, &candidates)?,
            program,
            env,
            readable,
            work_dir,
        })
    }

    /// Runs one command.
    ///
    /// # Errors
    /// Fails if this machine cannot confine programs.
    pub async fn run(&self, args: &[&str]) -> Result<UvOutcome, Failure> {
        let tool = Tool {
            program: self.program.clone(),
            args: args.iter().copied().map(Into::into).collect(),
            env: self.env.clone(),
            work_dir: self.work_dir.clone(),
            writable: Vec::new(),
            readable: self.readable.clone(),
            timeout: TIMEOUT,
            bytes_max: WRITTEN_BYTES_MAX,
            needs_network: false,
            servers: Vec::new(),
            lease: None,
        };
        let output = Box::pin(self.runner.run_tool(tool)).await?;
        Ok(match output.exit {
            Exit::Code(0) => UvOutcome::Succeeded,
            _ => UvOutcome::Failed {
                stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            },
        })
    }
}
