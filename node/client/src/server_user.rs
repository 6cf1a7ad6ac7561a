//! Prevents tokens and secrets from being sent to another local user, who could listen on the
//! node's port while the node is stopped. TCP has no peer credentials, so the client looks up the
//! server's socket in the kernel's socket table.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;

use mesh30k_api::tokens::issuer_uid;
use mesh30k_platform::process::own_uid;
use mesh30k_platform::sockets::tcp_tables;
use parking_lot::Mutex;
use ureq::unversioned::transport::{ConnectionDetails, Connector, Transport};

use crate::urls::node_host_and_port;
use crate::{ApiClient, ClientError};

/// Root can read every token anyway, and forwards the ports of containers.
const ROOT_UID: u32 = 0;

/// The uid of the user who runs the node, once known. As a ureq connector, it checks each new
/// connection before anything is sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerUser(Arc<Mutex<Option<u32>>>);

impl ApiClient {
    /// Returns the uid of the user who listens on this client's address. Returns `None` if the
    /// address is remote or the operating system does not report it.
    pub fn server_uid(&self) -> Result<Option<u32>, ClientError> {
        let uids = self
            .addresses()
            .and_then(|addresses| serving_uids(&addresses));
        Ok(uids
            .map_err(|error| self.check_failure(&error))?
            .first()
            .copied())
    }

    /// Makes this client and its clones refuse a local server of any other user but root and this
    /// process's own.
    ///
    /// # Errors
    /// Fails if another user serves the address now.
    pub fn require_server_uid(&self, uid: u32) -> Result<(), ClientError> {
        self.addresses()
            .and_then(|addresses| check(&addresses, uid))
            .map_err(|error| self.check_failure(&error))?;
        *self.server_user.0.lock() = Some(uid);
        Ok(())
    }

    /// Returns a client that expects the user whom `token` names, unless it already expects one.
    pub(crate) fn expecting_issuer_of(self, token: &str) -> Self {
        let is_known = self.server_user.0.lock().is_some();
        let is_remote = || {
            self.addresses()
                .is_ok_and(|all| !all.iter().any(|address| address.ip().is_loopback()))
        };
        let Some(uid) = issuer_uid(token) else {
            return self;
        };
        if is_known || is_remote() {
            return self;
        }

        // The pooled connections have not been checked, so the client needs a new pool.
        let checked = Self::build(
            &self.base,
            self.timeout,
            ServerUser(Arc::new(Mutex::new(Some(uid)))),
        );
        Self {
            credentials: self.credentials,
            via: self.via,
            ..checked
        }
    }

    /// Returns the addresses of a URL that has the form of a node's own: `http://IP:PORT` or
    /// `http://localhost:PORT`.
    fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        let Some((host, port)) = node_host_and_port(&self.base) else {
            return Ok(Vec::new());
        };
        if host == "localhost" {
            return Ok(("localhost", port).to_socket_addrs()?.collect());
        }
        Ok(format!("{host}:{port}")
            .parse::<SocketAddr>()
            .into_iter()
            .collect())
    }

    fn check_failure(&self, error: &io::Error) -> ClientError {
        ClientError::Unreachable {
            url: self.base.clone(),
            reason: error.to_string(),
        }
    }
}

impl<In: Transport> Connector<In> for ServerUser {
    type Out = In;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<In>, ureq::Error> {
        let required = *self.0.lock();
        if let Some(uid) = required {
            check(&details.addrs, uid)?;
        }
        Ok(chained)
    }
}

/// Checks that `token` may be sent on an open connection to `server`. An [`ApiClient`] does this by
/// itself.
///
/// # Errors
/// Fails if another user of this machine serves the address, or if the socket table cannot be read.
pub fn check_token_recipient(server: SocketAddr, token: &str) -> io::Result<()> {
    match issuer_uid(token) {
        Some(uid) => check(&[server], uid),
        None => Ok(()),
    }
}

fn check(addresses: &[SocketAddr], uid: u32) -> io::Result<()> {
    // This user's own listener may be an SSH tunnel.
    let trusted = [uid, ROOT_UID, own_uid()];
    let stranger = serving_uids(addresses)?
        .into_iter()
        .find(|server_uid| !trusted.contains(server_uid));
    if let Some(found) = stranger {
        return Err(io::Error::other(format!(
            "user {found} listens on the port, but the node belongs to user {uid}"
        )));
    }
    Ok(())
}

/// Returns the users of the sockets at the loopback addresses among `addresses`.
fn serving_uids(addresses: &[SocketAddr]) -> io::Result<Vec<u32>> {
    let is_wanted = |local: SocketAddr| {
        let mut on_port = addresses
            .iter()
            .filter(|it| it.ip().is_loopback() && it.port() == local.port());
        on_port.any(|it| it.ip() == local.ip() || local.ip().is_unspecified())
    };

    let tables = match tcp_tables() {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(Vec::new()),
        tables => tables?,
    };

    let mut uids = Vec::new();
    for socket in tables.into_iter().flatten() {
        let socket = socket?;
        if is_wanted(socket.address) {
            uids.push(socket.uid);
            // Listeners come first. The other sockets reveal a server that has closed its listener.
            if socket.is_listening && addresses == [socket.address] {
                break;
            }
        }
    }
    Ok(uids)
}
