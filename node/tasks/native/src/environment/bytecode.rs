//! Compiles the Python packages of an environment to bytecode.
//!
//! Jobs cannot write bytecode, so each part would compile its imports again. Compiling all modules
//! takes longer than installing them, so the first jobs do not wait for it.
//!
//! That needs the system's Python of the same minor version. The environment's own interpreter may
//! be a peer's code, which must not run after its job has ended. A host without that Python
//! therefore compiles during the build.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::output::Exit;
use tokio::sync::watch;

use super::cache::{self, PREFIX, Prefix};
use super::lock::PythonVersion;
use super::session::{Session, system_program};
use super::{Environments, read_lock};

const SCRIPT: &str = include_str!("bytecode.py");
/// Maximum duration of a compilation in the background. The bytecode so far is kept.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Compiles as the last step of a build, unless that can be done later.
pub(super) async fn compile_in_build(
    session: &Session,
    version: PythonVersion,
) -> Result<(), Failure> {
    if system_python(version).is_some() {
        return Ok(());
    }

    // As in pip, a file that does not compile is not an error. `env` follows the untrusted path
    // inside the confinement.
    let interpreter = format!("./{PREFIX}/bin/python");
    let libraries = format!("./{PREFIX}/{}", libraries(version));
    let args = [&interpreter, "-m", "compileall", "-qq", &libraries];
    session.offline("/usr/bin/env".into(), &args).await?;
    Ok(())
}

impl Environments {
    /// Starts to compile an environment in the background, unless it has its bytecode. `path` is
    /// its lock file. If the node stops meanwhile, the next use starts again.
    pub(super) async fn start_compiling(
        &self,
        lock: BlobRef,
        path: &Path,
        prefix: &Prefix,
    ) -> Result<(), Failure> {
        let key = lock.hash;
        if !self.cache.may_lack_bytecode(key) {
            return Ok(());
        }

        let version = read_lock(path, lock).await?.pip.map(|pip| pip.python);
        if self.cache.claim_compilation(key)
            && let Some(version) = version
            && let Some(python) = system_python(version)
        {
            let compilation = self.clone().compile(key, prefix.clone(), python, version);
            tokio::spawn(async move {
                if let Err(failure) = Box::pin(compilation).await {
                    tracing::warn!(%key, %failure, "cannot compile an environment; its jobs start more slowly");
                }
            });
        }
        Ok(())
    }

    /// Holding `prefix` prevents its eviction.
    async fn compile(
        self,
        key: Hash,
        prefix: Prefix,
        python: PathBuf,
        version: PythonVersion,
    ) -> Result<(), Failure> {
        let _turn = self.cache.compilation_turn().await?;
        let root = prefix.path().join(libraries(version)).display().to_string();
        let room_bytes = self.cache.room_bytes().to_string();
        // With these options, Python runs nothing from the environment.
        let args = ["-ISB", "-Wignore", "-c", SCRIPT, &root, &room_bytes];

        let dir = self.cache.temporary_path();
        let (leases, lease) = watch::channel(());
        let bytes_max = self.cache.quota_bytes().saturating_mul(2);
        let compiling = async {
            let session = Session::start(
                self.runner,
                self.owner,
                dir.clone(),
                lease,
                bytes_max,
                TIMEOUT,
            );
            session.await?.extend(&prefix, python, &args).await
        };
        let output = compiling.await;

        // The tool must have ended before its files are deleted or measured.
        leases.closed().await;
        cache::remove(dir).await?;
        let exit = output.map(|output| output.exit);
        let is_final = matches!(exit, Ok(Exit::Code(0) | Exit::TimeLimit));
        self.cache.finish_compilation(key, is_final).await?;

        match exit? {
            Exit::Code(0) => Ok(()),
            exit => Err(Failure::failed(format!("Python {exit}"))),
        }
    }
}

fn system_python(version: PythonVersion) -> Option<PathBuf> {
    system_program(&format!("python{version}"))
}

/// Returns the directory of the packages, relative to the prefix.
fn libraries(version: PythonVersion) -> String {
    format!("lib/python{version}/site-packages")
}
