//! Suppression of Yamux's periodic pings.
//!
//! Yamux pings every ten seconds while it is polled, and has no setting for that. Keepalives poll
//! it, so the pings would double the traffic of an idle connection. It uses the round trip only to
//! size its receive windows. The first ping is enough for that, because bulk data has its own
//! connections. Yamux sends no further ping while one is unanswered, and sets no time limit.

/// The header of a ping, up to its id: version 0, type 2, the flag SYN and stream 0.
const PING_START: [u8; 8] = [0, 2, 0, 1, 0, 0, 0, 0];

/// Watches the writes of one Yamux connection.
#[derive(Debug, Default)]
pub(super) struct PingFilter {
    /// Whether something was written since the last flush. Only the first write after a flush is
    /// known to be a header, and not the content of a stream.
    is_unflushed: bool,
    has_pinged: bool,
}

impl PingFilter {
    /// Returns whether a write is a repeated ping.
    pub(super) fn drops(&mut self, write: &[u8]) -> bool {
        let is_header = !std::mem::replace(&mut self.is_unflushed, true);
        is_header && write.starts_with(&PING_START) && std::mem::replace(&mut self.has_pinged, true)
    }

    pub(super) const fn on_flush(&mut self) {
        self.is_unflushed = false;
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::muxing::StreamMuxerExt as _;
    use libp2p::core::upgrade::OutboundConnectionUpgrade as _;
    use libp2p::yamux;
    use tokio::io::AsyncReadExt as _;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    /// Returns the first frame that Yamux writes to an idle connection.
    async fn real_ping() -> [u8; 12] {
        let (near, mut far) = tokio::io::duplex(64);
        let upgrade = yamux::Config::default().upgrade_outbound(near.compat(), "");
        let mut muxer = upgrade.await.unwrap();
        tokio::spawn(std::future::poll_fn(move |cx| {
            muxer.poll_unpin(cx).map(drop)
        }));

        let mut ping = [0; 12];
        far.read_exact(&mut ping).await.unwrap();
        ping
    }

    #[tokio::test]
    async fn only_repeated_pings_are_dropped() {
        let ping = real_ping().await;
        let data_header = [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 12];
        let pong = [0, 2, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7];
        let mut filter = PingFilter::default();
        assert!(!filter.drops(&ping));

        filter.on_flush();
        assert!(!filter.drops(&data_header));
        assert!(!filter.drops(&ping), "a stream may contain these bytes");
        filter.on_flush();
        assert!(!filter.drops(&pong));

        filter.on_flush();
        assert!(filter.drops(&ping));
    }
}
