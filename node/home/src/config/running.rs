//! Discovery of the running local testnet, through a small file in the user's data directory.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{env, fs};

use mesh30k_platform::files::Access;
use mesh30k_platform::process::has_open;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::datadir::{self, DataDirError};

/// An error from publishing a local testnet's discovery file or from stopping the testnet.
#[derive(Debug, thiserror::Error)]
pub enum RunningError {
    /// The system cannot tell which process holds the testnet's lock.
    #[error(
        "cannot verify that process {pid} runs the testnet; check it, and stop it with `kill {pid}`"
    )]
    Unverified { pid: u32, source: io::Error },
    /// The user's data directory cannot be determined.
    #[error(transparent)]
    Home(#[from] DataDirError),
    /// The discovery file is unreadable or damaged.
    #[error(
        "cannot tell from {path} whether a local testnet is running; if none is, delete the file"
    )]
    Read { path: PathBuf, source: io::Error },
    /// The discovery file or its directory cannot be written.
    #[error("writing {path}")]
    Write {
        /// Path of the file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The recorded PID belongs to a different process in this PID namespace.
    #[error(
        "cannot stop the testnet in {dir} from here; it may be running in another container, so \
         stop it there"
    )]
    Elsewhere {
        /// The testnet's directory.
        dir: PathBuf,
    },
}

/// The location and addresses of a running testnet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunningTestnet {
    /// PID of the testnet driver (the `testnet up` process).
    pub pid: u32,
    /// The testnet's directory.
    pub dir: PathBuf,
    /// Address of the first node's HTTP API.
    pub api: String,
    /// Directory with the keys of the testnet's operator and users.
    pub keys: PathBuf,
    /// File with the passphrase of those keys.
    pub passphrase_file: PathBuf,
    /// The genesis file, for offline verification.
    pub genesis: PathBuf,
    #[serde(default)]
    pub nodes: Vec<RunningNode>,
}

/// One node of a running testnet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunningNode {
    /// The node's name, which is also the name of its directory.
    pub name: String,
    /// The node's process ID.
    pub pid: u32,
    /// Base URL of the node's HTTP API.
    pub api: String,
}

impl RunningTestnet {
    /// Returns the configuration file of one of the testnet's nodes.
    pub fn config_of(&self, node: &RunningNode) -> PathBuf {
        self.dir.join(&node.name).join(datadir::CONFIG_FILE)
    }

    /// Sends SIGTERM to the driver process.
    ///
    /// # Errors
    /// [`RunningError::Elsewhere`] if the testnet is running but its PID does not identify the lock
    /// holder in this PID namespace, or [`RunningError::Unverified`] if this system cannot tell.
    pub fn end(&self) -> Result<(), RunningError> {
        let is_driver = match has_open(self.pid, &self.dir.join("lock")) {
            Ok(is_open) => is_open,
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
                ) =>
            {
                false
            }
            Err(_) if !self.is_alive() => return Ok(()),
            Err(source) => {
                return Err(RunningError::Unverified {
                    pid: self.pid,
                    source,
                });
            }
        };

        let ended = match i32::try_from(self.pid).ok().and_then(Pid::from_raw) {
            Some(pid) if is_driver => kill_process(pid, Signal::TERM).is_ok(),
            _ => false,
        };
        if ended || !self.is_alive() {
            Ok(())
        } else {
            Err(RunningError::Elsewhere {
                dir: self.dir.clone(),
            })
        }
    }

    /// Returns whether the driver is still running, i.e. holds the directory's lock.
    pub fn is_alive(&self) -> bool {
        datadir::holder(&self.dir) == Some(self.pid)
    }
}

/// Returns `$XDG_DATA_HOME/mesh30k`, or else `~/.local/share/mesh30k`.
///
/// # Errors
/// Fails if neither `XDG_DATA_HOME` nor `HOME` is an absolute path.
pub fn data_home() -> Result<PathBuf, RunningError> {
    Ok(datadir::data_home(
        env::var("XDG_DATA_HOME").ok().as_deref(),
        env::var("HOME").ok().as_deref(),
    )?)
}

/// Returns the user's key directory, which is used when no testnet is running.
pub fn default_keys_dir() -> Result<PathBuf, RunningError> {
    Ok(data_home()?.join("keys"))
}

fn file() -> Result<PathBuf, RunningError> {
    Ok(data_home()?.join("testnet.json"))
}

/// Returns the running testnet, if its driver is alive.
///
/// # Errors
/// [`RunningError::Read`] if the discovery file is unreadable or damaged.
pub fn find() -> Result<Option<RunningTestnet>, RunningError> {
    // A user without a home directory cannot have published a testnet.
    let Ok(path) = file() else { return Ok(None) };
    let running = read(&path).map_err(|source| RunningError::Read { path, source })?;
    Ok(running.filter(RunningTestnet::is_alive))
}

fn read(path: &Path) -> io::Result<Option<RunningTestnet>> {
    match fs::read(path) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

/// Publishes `running` in the discovery file until the returned guard is dropped.
pub fn announce(running: &RunningTestnet) -> Result<AnnouncementGuard, RunningError> {
    let announced = AnnouncementGuard {
        path: file()?,
        dir: running.dir.clone(),
    };
    announced.update(running)?;
    Ok(announced)
}

fn write(path: &Path, running: &RunningTestnet) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
    mesh30k_platform::files::replace(path, &serde_json::to_vec_pretty(running)?, Access::Shared)
}

/// A guard that removes the discovery file when dropped.
#[derive(Debug)]
pub struct AnnouncementGuard {
    path: PathBuf,
    dir: PathBuf,
}

impl AnnouncementGuard {
    /// Rewrites the discovery file, e.g. after more nodes have started.
    pub fn update(&self, running: &RunningTestnet) -> Result<(), RunningError> {
        write(&self.path, running).map_err(|source| RunningError::Write {
            path: self.path.clone(),
            source,
        })
    }
}

impl Drop for AnnouncementGuard {
    fn drop(&mut self) {
        let is_ours = matches!(read(&self.path), Ok(Some(running)) if running.dir == self.dir);
        if is_ours
            && let Err(error) = fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            let _ = writeln!(
                io::stderr(),
                "could not remove {}: {error}",
                self.path.display()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(dir: &Path, pid: u32) -> RunningTestnet {
        let path = dir.to_owned();
        let api = String::new();
        let keys = path.clone();
        let passphrase_file = path.clone();
        let genesis = path.clone();
        RunningTestnet {
            pid,
            dir: path,
            api,
            keys,
            passphrase_file,
            genesis,
            nodes: Vec::new(),
        }
    }

    #[test]
    fn damaged_discovery_file_is_an_error() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("testnet.json");
        assert!(read(&path).unwrap().is_none());
        fs::write(&path, "{").unwrap();
        assert!(read(&path).is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn process_with_reused_pid_is_not_killed() {
        let home = tempfile::tempdir().unwrap();
        // Simulate PID reuse: a killed driver left a lock file that contains this process's PID.
        fs::write(
            home.path().join("lock"),
            format!("{}\n", std::process::id()),
        )
        .unwrap();
        let stale = running(home.path(), std::process::id());
        assert!(!stale.is_alive() && !has_open(stale.pid, &stale.dir.join("lock")).unwrap());
        stale.end().unwrap();
        // Simulate a lock holder in another container. In this PID namespace, its PID belongs to an
        // unrelated process.
        let lock = datadir::lock(home.path()).unwrap();
        assert!(
            stale.is_alive() && has_open(stale.pid, &stale.dir.join("lock")).unwrap(),
            "this one does hold it"
        );
        let elsewhere = RunningTestnet {
            pid: std::os::unix::process::parent_id(),
            ..running(home.path(), 0)
        };
        fs::write(home.path().join("lock"), format!("{}\n", elsewhere.pid)).unwrap();
        assert!(elsewhere.is_alive());
        assert!(matches!(
            elsewhere.end(),
            Err(RunningError::Elsewhere { .. })
        ));
        drop(lock);
    }
}
