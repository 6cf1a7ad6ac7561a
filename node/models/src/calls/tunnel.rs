//! The local ends of the tunnels over which members of a private mesh share one model.
//!
//! llama.cpp's RPC protocol has no authentication, so it never gets a TCP port. Each node forwards
//! bytes between the mesh and Unix sockets that only its own user can reach:
//!
//! ```text
//! borrower                                        lender
//!   split         --> node.sock ==Channel::Loan==>  service.sock           --> split
//!   llama-server  --> node.sock ==Channel::Rpc ==>  AGENT-BORROWER.sock    --> rpc-server
//! ```
//!
//! A connection to `node.sock` or `service.sock` starts with a [`Route`]. A refused tunnel is
//! closed.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_platform::files::if_present;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The directory of the sockets, in the node's data directory.
pub const SOCKETS_DIR: &str = "rpc";
/// The size of an encoded [`Route`].
const ROUTE_BYTES: usize = 17;

/// What a tunnel carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Channel {
    /// The messages of a borrower and a lender.
    Loan,
    /// llama.cpp's RPC protocol.
    Rpc,
}

/// The other end of a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Route {
    /// The other member. A lender's node takes it from the authenticated connection.
    pub node: NodeId,
    /// The lender's agent for the model.
    pub agent: AgentId,
    pub channel: Channel,
}

impl Route {
    /// Reads the start of a connection. Fails if the connection ends, or starts with something
    /// else.
    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut bytes = [0; ROUTE_BYTES];
        stream.read_exact(&mut bytes).await?;
        decode(&bytes, ROUTE_BYTES).map_err(|_| ErrorKind::InvalidData.into())
    }
}

/// The paths of one node's sockets.
#[derive(Clone, Debug)]
pub struct Sockets(PathBuf);

impl Sockets {
    /// Returns the sockets of the node with this data directory.
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(SOCKETS_DIR))
    }

    pub(super) fn node(&self) -> PathBuf {
        self.0.join("node.sock")
    }

    /// Returns the socket on which the node lends memory.
    pub fn service(&self) -> PathBuf {
        self.0.join("service.sock")
    }

    /// Returns the socket of the `rpc-server` that runs for the borrower in `route`.
    pub fn rpc_server(&self, route: Route) -> PathBuf {
        self.0
            .join(format!("{}-{}.sock", route.agent.0, route.node.0))
    }

    /// Listens on one of these paths, and replaces what an earlier process has left there.
    ///
    /// # Errors
    /// Fails if the directory cannot be written, or the path has more than about 100 bytes.
    pub fn listen(&self, path: &Path) -> io::Result<UnixListener> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)?;
        if_present(fs::remove_file(path))?;
        UnixListener::bind(path)
    }

    /// Like [`Self::listen`], for the async runtime.
    pub(crate) fn listen_async(&self, path: &Path) -> io::Result<tokio::net::UnixListener> {
        let listener = self.listen(path)?;
        listener.set_nonblocking(true)?;
        tokio::net::UnixListener::from_std(listener)
    }

    /// Opens a tunnel through this node.
    ///
    /// # Errors
    /// Fails if the node does not listen.
    pub fn open(&self, route: Route) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(self.node())?;
        stream.write_all(&encode(&route))?;
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn route_reaches_the_node_through_a_directory_that_others_cannot_enter() {
        let data_dir = tempfile::tempdir().unwrap();
        let sockets = Sockets::of(data_dir.path());
        drop(sockets.listen(&sockets.node()).unwrap());
        let listener = sockets.listen_async(&sockets.node()).unwrap();
        let route = Route {
            node: NodeId(2),
            agent: AgentId(7),
            channel: Channel::Rpc,
        };
        let _opened = sockets.open(route).unwrap();
        assert_eq!(
            Route::read(&mut listener.accept().await.unwrap().0)
                .await
                .unwrap(),
            route
        );
        assert_eq!(
            sockets.0.metadata().unwrap().permissions().mode() & 0o077,
            0
        );
    }
}
