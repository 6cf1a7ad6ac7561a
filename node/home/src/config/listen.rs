//! Binds TCP listeners, with errors that name the configuration key.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

/// An error from binding a port.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The port is already in use.
    #[error("{key} = {address}: port {} is already in use; stop the process that uses it, or \
        choose another port (0 picks a free one)",
        address.port())]
    InUse {
        key: &'static str,
        address: SocketAddr,
    },
    /// Binding failed for another reason.
    #[error("{key} = {address}: cannot listen on this address")]
    Refused {
        key: &'static str,
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
}

/// Binds the address set by configuration key `key`. The listener is non-blocking, as
/// `tokio::net::TcpListener::from_std` requires.
///
/// # Errors
/// [`ListenError::InUse`] or [`ListenError::Refused`].
pub fn bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, ListenError> {
    let refused = |source: std::io::Error| match source.kind() {
        ErrorKind::AddrInUse => ListenError::InUse { key, address },
        _ => ListenError::Refused {
            key,
            address,
            source,
        },
    };
    let listener = TcpListener::bind(address).map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    Ok(listener)
}
