//! Bulk circuits: relayed bulk connections.
//!
//! libp2p's circuits run on the main connections to the relay, where bulk data would delay the
//! relay's own messages. A bulk circuit joins two streams on the bulk connections to the relay
//! instead. Its ends run their own handshake through it, so the relay sees only encrypted data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::io::{BufReader, copy_buf};
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use libp2p::PeerId;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{Bulk, BulkError, BulkStream, Main};
use crate::config::Config;
use crate::nat::relays::CircuitLimits;
use crate::peers::remote::PeerClass;
use crate::rate_limit::RateLimit;

/// The protocol from the source to the relay. The destination's peer id follows.
pub(super) const HOP_PREFIX: &str = "/mesh30k/bulk-hop/1/";
/// The protocol from the relay to the destination.
pub(super) const STOP: &str = "/mesh30k/bulk-stop/1";
/// Rate limit on the handshakes that arrive through one relay.
const HANDSHAKES: RateLimit = RateLimit {
    name: "relayed bulk handshake",
    from: PeerClass::Member,
    per_minute: 240,
    at_once: 32,
};
/// The size of a small Yamux frame. The streams' receive windows hold the data in flight.
const COPY_BYTES: usize = 16 << 10;

/// The relay's state.
pub(crate) struct Relay {
    is_enabled: AtomicBool,
    limits: CircuitLimits,
    circuits: Semaphore,
}

impl Relay {
    pub(super) fn new(config: &Config) -> Self {
        let limits = CircuitLimits::of(config);
        Self {
            is_enabled: AtomicBool::new(config.is_relay || config.is_membership_closed),
            circuits: Semaphore::new(limits.of_all),
            limits,
        }
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Copies one direction of a circuit, until it ends or reaches the limit.
    async fn copy(
        &self,
        from: impl AsyncRead,
        mut to: impl AsyncWrite + Unpin,
    ) -> Result<(), BulkError> {
        let limited = from.take(self.limits.bytes.unwrap_or(u64::MAX));
        copy_buf(BufReader::with_capacity(COPY_BYTES, limited), &mut to).await?;
        Ok(())
    }
}

impl Bulk {
    /// Connects to the peer of `main`, as the source of a circuit.
    pub(super) async fn dial_relayed(
        self: &Arc<Self>,
        main: &Arc<Main>,
        relay: PeerId,
    ) -> Result<(), BulkError> {
        let protocol = format!("{HOP_PREFIX}{}", main.peer);
        let to_relay = self.connection(relay, false).await?;
        let BulkStream { io, in_use, .. } = to_relay.open_unconfirmed(&protocol).await?;
        self.secure_outbound(main, io, Some(in_use)).await
    }

    /// Runs a circuit, as its relay.
    pub(super) async fn forward(
        self: &Arc<Self>,
        source: &Main,
        inbound: BulkStream,
        destination: PeerId,
    ) -> Result<(), BulkError> {
        let relay = &self.relay;
        if !relay.is_enabled.load(Ordering::Relaxed) || source.is_relayed() {
            return Err(BulkError::NotServed);
        }

        let of_source = RateLimit {
            name: "bulk circuit",
            from: PeerClass::Member,
            per_minute: relay.limits.per_minute,
            at_once: relay.limits.of_peer,
        };
        let of_destination = RateLimit {
            name: "bulk circuit to a peer",
            per_minute: usize::MAX,
            ..of_source
        };
        let target = self.main(destination, false)?;
        let _permits = (
            self.rate_limits.admit(&of_source, self.remote(source))?,
            self.rate_limits
                .admit(&of_destination, self.remote(&target))?,
            relay
                .circuits
                .try_acquire()
                .map_err(|_| BulkError::NoRoom)?,
        );

        let onward = self.connection(destination, false).await?;
        let outbound = timeout(self.timing.handshake, onward.open_unconfirmed(STOP)).await??;
        let (from_source, to_source) = inbound.io.split();
        let (from_destination, to_destination) = outbound.io.split();
        tokio::select! {
            ended = relay.copy(from_source, to_destination) => ended,
            ended = relay.copy(from_destination, to_source) => ended,
            () = sleep(relay.limits.duration) => Ok(()),
        }
    }

    /// Accepts a circuit, as its destination.
    pub(super) async fn accept_relayed(
        self: &Arc<Self>,
        relay: &Main,
        stream: BulkStream,
    ) -> Result<(), BulkError> {
        if relay.is_relayed() {
            return Err(BulkError::NotServed);
        }
        let _permit = self.rate_limits.admit(&HANDSHAKES, self.remote(relay))?;
        let handshake = self.secure_inbound(stream.io, Some(stream.in_use));
        timeout(self.timing.handshake, handshake).await?
    }
}
