//! The programs and files that the workloads' commands use.

use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use mesh30k_sandbox::programs::COLSTATS;
use mesh30k_terminal::Console;
use mesh30k_testnet::demo::grid_task;

use super::sshd::SSHD;
use super::workload::Need;
use crate::program;
use crate::tasks::timed::{Timed, succeeds};

const NUMPY: &str = "numpy==2.4.6";
const PACKAGES: [&str; 4] = [
    NUMPY,
    "distributed==2027.1.0",
    "uv==0.14.1",
    "wasmtime==51.0.0",
];
const SCRIPTS: [(&str, &str); 6] = [
    ("functions.sh", include_str!("functions.sh")),
    ("calls.py", include_str!("calls.py")),
    ("embedding_server.py", include_str!("embedding_server.py")),
    ("http_calls.py", include_str!("http_calls.py")),
    ("run_wasi.py", include_str!("../run_wasi.py")),
    ("stream.py", include_str!("stream.py")),
];

/// The scripts and binaries of one run, and the Python environment that all runs share.
pub(super) struct Toolbox {
    pub(super) dir: PathBuf,
    /// The node binary to measure.
    pub(super) program: PathBuf,
    /// It also has NumPy's wheel, in `wheels/`.
    pub(super) venv: PathBuf,
}

impl Toolbox {
    pub(super) fn create(dir: PathBuf, program: PathBuf) -> Result<Self> {
        fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        for (name, text) in SCRIPTS {
            fs::write(dir.join(name), text)?;
        }
        fs::write(dir.join("colstats.wasm"), COLSTATS)?;
        fs::write(dir.join("grid.csv"), grid_task::input()?)?;
        symlink(&program, dir.join("mesh30k"))?;
        symlink(program::this()?, dir.join("mesh30k-bench"))?;

        let cache = env::var_os("XDG_CACHE_HOME")
            .map(PathBuf::from)
            .or_else(|| Some(env::home_dir()?.join(".cache")))
            .context("cannot find the cache directory; set HOME")?;
        Ok(Self {
            dir,
            program,
            venv: cache.join("mesh30k/speed-baselines"),
        })
    }

    /// Installs the Python packages, unless an earlier run has.
    pub(super) fn install_packages(&self, console: &Console) -> Result<()> {
        let marker = self.venv.join("complete");
        let wanted = PACKAGES.join(" ");
        if fs::read_to_string(&marker).is_ok_and(|installed| installed == wanted) {
            return Ok(());
        }

        console.text(&format!("Installing {wanted} in {}", self.venv.display()));
        let pip = self.venv.join("bin/pip");
        Timed::run(
            Command::new("python3")
                .args(["-m", "venv", "--clear"])
                .arg(&self.venv),
        )?;
        Timed::run(Command::new(&pip).arg("install").args(PACKAGES))?;
        let wheels = self.venv.join("wheels");
        Timed::run(
            Command::new(&pip)
                .args(["download", NUMPY, "--dest"])
                .arg(wheels),
        )?;
        Ok(fs::write(marker, wanted)?)
    }
}

/// Returns the Debian packages that `need` lacks on this machine, if any.
pub(super) fn missing_packages(need: Need) -> Option<&'static str> {
    let (is_installed, packages) = match need {
        Need::Mesh => (
            succeeds("git", &["--version"]) && succeeds("openssl", &["version"]),
            "git openssl",
        ),
        Need::Ssh => (
            Path::new(SSHD).exists() && succeeds("rsync", &["--version"]),
            "openssh-server rsync",
        ),
        Need::Python => (
            succeeds("python3", &["-c", "import ensurepip"]),
            "python3-venv",
        ),
        Need::Parallel => (
            succeeds("parallel", &["--minversion", "20160822"]),
            "parallel",
        ),
        Need::Etcd => (succeeds("etcd", &["--version"]), "etcd-server"),
    };
    (!is_installed).then_some(packages)
}
