//! A private Redis server on a Unix socket, without persistence, killed on drop.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::resp::Client;
use crate::baseline_server::BaselineServer;

/// Name of the Debian package and its binary.
const PROGRAM: &str = "redis-server";

/// A running server. Field order ensures that the process is killed before its directory is deleted.
pub struct RedisServer {
    process: BaselineServer,
    folder: Folder,
}

/// The directory that holds the socket, deleted on drop.
struct Folder(PathBuf);

impl RedisServer {
    /// Starts a server. Returns `None` if Redis is not installed.
    ///
    /// # Errors
    /// Fails if Redis is installed but does not start.
    pub fn start() -> Result<Option<Self>> {
        let folder = Folder(std::env::temp_dir().join(format!("mesh30k-bench-redis-{}", std::process::id())));
        std::fs::create_dir_all(&folder.0)?;
        let mut command = Command::new(PROGRAM);
        command.args(["--port", "0", "--save", "", "--appendonly", "no", "--daemonize", "no", "--unixsocket"]);
        command.arg(folder.socket()).current_dir(&folder.0);
        let process = BaselineServer::start(&mut command, || {
            Client::connect(&folder.socket()).and_then(|mut client| client.call(&[b"PING"])).is_ok()
        })?;
        Ok(process.map(|process| Self { process, folder }))
    }

    /// Opens a new connection.
    ///
    /// # Errors
    /// Fails if the server is not listening.
    pub fn connect(&self) -> Result<Client> {
        Client::connect(&self.folder.socket())
    }

    /// Returns the server's process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}

impl Folder {
    fn socket(&self) -> PathBuf {
        Path::join(&self.0, "redis.sock")
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
