//! Package environments: conda environments and Python requirements, installed with micromamba and
//! uv.
//!
//! The requester resolves an environment file once, to a lock file with the version and the hash of
//! every package. Each host builds that lock file once, and all parts that name it share the result
//! read-only. A package that no public index has as a wheel comes from the requester, as a blob. The
//! command line prepares those with [`LocalTools`]. A container image shares the cache, and `image`
//! unpacks it.
//!
//! # Invariants
//! A lock file comes from a peer, and its packages may be hostile.
//! - A tool never reads a peer's text. It reads a file that is rendered from a validated lock.
//! - No code from a peer's package runs while the network or the owner's credentials are in reach.
//!   That is why Python packages must be wheels, and why conda packages are downloaded and linked
//!   in separate steps.
//! - A host downloads only from the standard channels' servers, and from those that its owner has
//!   configured.
//! - Builds share no package cache, so an environment depends only on its lock file and on the
//!   host.
#![expect(
    clippy::disallowed_methods,
    reason = "a panic in a spawned task reaches its callers as a failure"
)]

mod build;
mod bytecode;
mod cache;
mod conda_file;
mod glibc;
mod image;
mod local;
mod lock;
mod manifest;
mod owner;
mod resolve;
mod servers;
mod session;

use std::collections::BTreeMap;
use std::env::consts::{ARCH, OS};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{ENVIRONMENT_BYTES_MAX, Environment, EnvironmentKind};
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Semaphore, oneshot, watch};

use self::cache::Cache;
pub use self::cache::{CacheLease, Caches, Prefix};
pub use self::glibc::{glibc_minor, own_glibc_minor};
pub use self::local::LocalTools;
pub use self::lock::{Changes, CondaPackage, Lock, LockError, PipLock, PythonVersion, Wheel};
pub use self::manifest::Manifest;
pub use self::owner::without_credentials;
use self::owner::{Manager, Owner};
pub use self::resolve::CondaSolution;
use self::session::Session;
use crate::protocol::TreeSource;
use crate::runner::Runner;

/// The variable that lists the Python packages which the requester has, and has not sent. A part that
/// imports one fails, unless it has the same version. `linux/packages.py` describes the format.
pub const UNSENT_VARIABLE: &str = "MESH30K_UNSENT_PACKAGES";
/// The variable that lists the R libraries among a job's files, separated by colons.
pub const R_LIBRARIES_VARIABLE: &str = "MESH30K_R_LIBRARIES";
/// Maximum number of concurrent resolutions. Further ones wait.
const RESOLUTIONS_MAX: usize = 2;
/// Maximum size of the indexes and the packages that one resolution downloads, in bytes.
const INDEX_BYTES_MAX: u64 = 32 << 30;

/// Resolves, builds and caches environments. Clones share the same state.
#[derive(Clone)]
pub struct Environments {
    runner: Runner,
    owner: Arc<Owner>,
    cache: Arc<Cache>,
    resolutions: Arc<Semaphore>,
    unpack_timeout: Duration,
}

/// A lock file, and the platform for which it was resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    pub platform: String,
    pub lock: Vec<u8>,
}

impl Environments {
    /// Opens the cache in `dir`, and deletes what an interrupted build has left there.
    pub fn new(runner: Runner, dir: PathBuf, quota_bytes: u64) -> io::Result<Self> {
        Ok(Self {
            runner,
            owner: Arc::new(Owner::of_process()),
            cache: Arc::new(Cache::open(&dir, quota_bytes)?),
            resolutions: Arc::new(Semaphore::new(RESOLUTIONS_MAX)),
            unpack_timeout: image::UNPACK_TIMEOUT,
        })
    }

    /// Finds and configures the tools by these variables, such as `PATH` and `HTTPS_PROXY`, instead
    /// of the process's.
    #[must_use]
    pub fn with_variables(self, variables: BTreeMap<String, String>) -> Self {
        Self {
            owner: Arc::new(Owner { variables }),
            ..self
        }
    }

    /// Checks that this host has the environment, or can try to build it.
    ///
    /// # Errors
    /// Returns `Declined` for another platform, an older glibc, a missing tool, or an image on a
    /// host without namespaces.
    pub async fn check(&self, environment: &Environment) -> Result<(), Failure> {
        let manager = match environment.kind {
            EnvironmentKind::Conda => Manager::Micromamba,
            EnvironmentKind::Python => Manager::Uv,
            EnvironmentKind::Image => return self.check_image(environment).await,
        };

        let platform = platform();
        if environment.platform != platform {
            return Err(Failure::declined(format!(
                "the environment was resolved for {:?}, but this machine is {platform}",
                environment.platform
            )));
        }
        if let Some(minor) = environment.glibc_minor {
            glibc::check(minor)?;
        }

        if self.cache.contains(environment.lock.hash) {
            return Ok(());
        }
        self.owner.find(manager).await.map(drop)
    }

    /// Returns the names of the package managers that this machine lacks.
    pub async fn missing_tools(&self) -> Vec<&'static str> {
        let mut missing = Vec::new();
        for manager in [Manager::Micromamba, Manager::Uv] {
            if self.owner.find(manager).await.is_err() {
                missing.push(manager.name());
            }
        }
        missing
    }

    /// Returns the environment's directory, and builds it first if necessary. `lock` is the path of
    /// its lock file, and `trees` provides its wheels.
    ///
    /// Concurrent callers share one build, which ends when the last one drops its future.
    ///
    /// # Errors
    /// Returns `Invalid` for a malformed lock file, `Declined` for a missing tool or an environment
    /// above the quota, `Busy` if there is no room now, and `Failed` if a tool fails. A build's
    /// failure is remembered for a minute.
    pub async fn prepare(
        &self,
        environment: &Environment,
        lock: &Path,
        trees: TreeSource,
    ) -> Result<Prefix, Failure> {
        self.check(environment).await?;
        let prefix = self.get_or_build(environment, lock, trees).await?;
        self.start_compiling(environment.lock, lock, &prefix)
            .await?;
        Ok(prefix)
    }

    async fn get_or_build(
        &self,
        environment: &Environment,
        lock: &Path,
        trees: TreeSource,
    ) -> Result<Prefix, Failure> {
        let key = environment.lock.hash;
        if let Some(lookup) = self.cache.get(key)
            && let Some(outcome) = lookup.wait().await
        {
            return outcome;
        }

        let lock = read_lock(lock, environment.lock).await?;
        servers::check_channels(
            lock.conda.iter().map(|package| &package.url),
            &self.owner.configuration(),
        )?;

        let this = self.clone();
        let wheels = environment.wheels;
        let build = move |dir, lease| async move {
            // Until the build ends, each package exists as an archive, unpacked, and installed.
            let bytes_max = this.cache.quota_bytes().saturating_mul(3);
            let session = Session::start(
                this.runner,
                this.owner,
                dir,
                lease,
                bytes_max,
                build::STEP_TIMEOUT,
            )
            .await?;

            if let Some(wheels) = wheels {
                // `trees` keeps the wheels in the blob store, so it must live until they are copied.
                let read = tokio::task::spawn_blocking(move || (trees(&wheels.hash, None), trees));
                let (wheels, _trees) = read.await.map_err(io::Error::other)?;
                build::copy_sent(&session, &lock, &wheels?, this.cache.quota_bytes()).await?;
            }

            build::install(&session, &lock).await
        };
        self.cache.get_or_build(key, build).await
    }

    /// Checks an environment file that is not the owner's, because [`Self::resolve`] uses the
    /// owner's credentials.
    ///
    /// # Errors
    /// Returns `Invalid` if the file is malformed, and `Declined` if it names a server that a lock
    /// file may not name.
    pub fn check_servers(&self, kind: EnvironmentKind, text: &str) -> Result<(), Failure> {
        let manifest = Manifest::parse(kind, text)?;
        let urls = manifest
            .channels
            .iter()
            .filter(|channel| channel.contains("://"));
        servers::check_channels(urls, &self.owner.configuration())
    }

    /// Resolves the `text` of an environment file for this machine's platform. `python` is a
    /// version such as `3.11`.
    ///
    /// # Errors
    /// Returns `Invalid` if the file is malformed or has no solution, `Declined` for a missing
    /// tool, and `Unavailable` if the tool fails for another reason, such as a package server that
    /// is down.
    pub async fn resolve(
        &self,
        kind: EnvironmentKind,
        text: &str,
        python: Option<&str>,
    ) -> Result<Resolved, Failure> {
        let manifest = Manifest::parse(kind, text)?;
        let python = python.map(str::parse).transpose()?;
        let permit = Arc::clone(&self.resolutions)
            .acquire_owned()
            .await
            .map_err(io::Error::other)?;

        let this = self.clone();
        // If the client disconnects, the resolution ends, and its own task deletes the directory.
        let (mut client, _waiting) = oneshot::channel::<()>();
        let resolution = tokio::spawn(async move {
            let dir = this.cache.temporary_path();
            let (leases, lease) = watch::channel(());
            let session = Session::start(
                this.runner,
                this.owner,
                dir.clone(),
                lease,
                INDEX_BYTES_MAX,
                resolve::STEP_TIMEOUT,
            );
            let resolving =
                Box::pin(async { resolve::lock(&session.await?, manifest, python).await });
            let lock = cache::unless(client.closed(), resolving).await;

            // The tools must have ended before their directory is deleted.
            leases.closed().await;
            cache::remove(dir).await?;
            drop(permit);
            lock.ok_or_else(|| Failure::unavailable("the client has left"))?
        });

        let lock = resolution.await.map_err(io::Error::other)??;
        Ok(Resolved {
            platform: platform(),
            lock: lock.to_bytes()?,
        })
    }
}

async fn read_lock(path: &Path, expected: BlobRef) -> Result<Lock, Failure> {
    let mut bytes = Vec::new();
    tokio::fs::File::open(path)
        .await?
        .take(ENVIRONMENT_BYTES_MAX)
        .read_to_end(&mut bytes)
        .await?;
    // The hash is the cache key, so other content would reach every job that names it.
    if BlobRef::of(&bytes) != expected {
        return Err(Failure::internal(format!(
            "the lock file {} does not match its hash",
            expected.hash.short()
        )));
    }
    Ok(Lock::parse(&bytes)?)
}

/// Returns this machine's platform, as conda names it.
pub fn platform() -> String {
    let system = if OS == "macos" { "osx" } else { OS };
    let processor = match ARCH {
        "x86_64" => "64",
        "aarch64" if OS == "macos" => "arm64",
        other => other,
    };
    format!("{system}-{processor}")
}
