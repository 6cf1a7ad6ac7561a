//! Finds free TCP ports on the loopback address.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use anyhow::{Result, anyhow};

/// The default API port. The first node uses it if it is free, so that commands work without
/// `--api`.
pub const DEFAULT_API_PORT: u16 = 7_400;
/// First port of the range to try. The range is below the ephemeral ports, so an outgoing
/// connection cannot take a port before its node binds it.
const FIRST: u16 = 20_000;
const LAST: u16 = 31_999;
/// Number of ports that are reserved together; see [`reserve`]. It must divide `FIRST` and
/// `LAST + 1`.
const BLOCK: u16 = 32;

/// Allocates free ports. It never returns the same port twice.
#[derive(Debug)]
pub struct Ports {
    next: u16,
    left: u16,
}

impl Default for Ports {
    /// Starts at an offset derived from the process id, so that concurrent testnets try different
    /// ports.
    fn default() -> Self {
        let count = LAST - FIRST + 1;
        let block = std::process::id() % u32::from(count / BLOCK);
        Self {
            next: FIRST + u16::try_from(block).unwrap_or(0) * BLOCK,
            left: count,
        }
    }
}

impl Ports {
    /// Returns a port that is not in use.
    ///
    /// # Errors
    /// Fails once the whole range has been tried.
    pub fn free(&mut self) -> Result<u16> {
        while self.left > 0 {
            let port = self.next;
            let is_ours = !port.is_multiple_of(BLOCK) || reserve(port);
            let step = if is_ours { 1 } else { BLOCK };
            self.left = self.left.saturating_sub(step);
            self.next = if port + step > LAST {
                FIRST
            } else {
                port + step
            };
            // The first port of each block is used as the block's lock, so it is never given to a
            // node.
            if !port.is_multiple_of(BLOCK) && is_free(port) {
                return Ok(port);
            }
        }
        Err(anyhow!(
            "no free port between {FIRST} and {LAST} on 127.0.0.1"
        ))
    }

    /// Returns [`DEFAULT_API_PORT`] if it is free, or else another free port.
    ///
    /// # Errors
    /// Same as [`Self::free`].
    pub fn default_api(&mut self) -> Result<u16> {
        if is_free(DEFAULT_API_PORT) {
            Ok(DEFAULT_API_PORT)
        } else {
            self.free()
        }
    }
}

/// Reserves a block of ports, starting at `port`, until this process exits. A UDP socket bound to
/// `port` serves as the lock.
///
/// A node's TCP ports appear free before the node starts and while it restarts. Without the lock,
/// another testnet could take them during that time.
fn reserve(port: u16) -> bool {
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
        .map(std::mem::forget)
        .is_ok()
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_port_in_use() {
        let mut ports = Ports::default();
        let first = ports.free().unwrap();
        let held = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).unwrap();
        let mut again = Ports {
            next: first,
            left: 2_000,
        };
        assert_ne!(again.free().unwrap(), first);
        drop(held);
    }

    #[test]
    fn two_allocators_never_share_a_port() {
        let take = |mut ports: Ports| [(); 40].map(|()| ports.free().unwrap());
        let first = take(Ports::default());
        let second = take(Ports::default());
        assert!(
            first.iter().all(|port| !second.contains(port)),
            "{first:?} and {second:?}"
        );
    }
}
