//! Keepalives and the idle timeout on the direct connections of a private mesh.
//!
//! Any received data shows that a member is alive, so a connection that is in use needs no
//! keepalives. On an idle one, each side sends a frame that needs no answer. Unlike a TCP keepalive,
//! it comes from the process, so a member that hangs is noticed too.
//!
//! Rust's Yamux has no keepalive setting, so [`KeepaliveSocket`] adds the frames below it.
//!
//! A member is connected to all others, so these packets are most of its idle traffic. The second
//! side sends its keepalive together with TCP's acknowledgement of the first, which makes three
//! packets for each interval.

mod ping_filter;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{Either, Ready};
use futures::{AsyncRead, AsyncWrite, FutureExt as _};
use libp2p::core::UpgradeInfo;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::{PeerId, yamux};
use tokio::time::Sleep;

use self::ping_filter::PingFilter;
use crate::clock::{self, Instant};
use crate::config::Timing;
use crate::counters::Live;
use crate::peers::directory::Directory;
use crate::peers::remote::{PeerClass, PeerClassifier};
use crate::peers::table::OWN_STALL;

/// A Yamux window update of zero bytes for no stream, which the receiver ignores.
const FRAME: [u8; 12] = [0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// Additional silence allowed for a distant member, in round trips. TCP's retransmission timeout
/// exceeds a round trip and doubles, so three losses in a row take more than seven.
const EXTRA_ROUND_TRIPS: u32 = 10;
const EXTRA_SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long an early keepalive waits for a response that would replace it. Linux delays an
/// acknowledgement by at least 40 ms.
const REPLY_DELAY: Duration = Duration::from_millis(20);
/// A node with more peers sends keepalives a fifth later. The silence limit stays the same.
const FEW_PEERS: usize = 32;

/// State shared by the keepalives of all connections.
pub(crate) struct Keepalives {
    pub(crate) timing: Timing,
    pub(crate) classifier: PeerClassifier,
    pub(crate) directory: Arc<Directory>,
    pub(crate) counters: Arc<Live>,
}

/// The upgrade of one connection to Yamux.
#[derive(Clone)]
pub(crate) struct Upgrade {
    pub(crate) yamux: yamux::Config,
    pub(crate) peer: PeerId,
    /// `None` on a public network, and for a circuit, which ends with the connections that carry it.
    pub(crate) keepalives: Option<Arc<Keepalives>>,
}

impl Upgrade {
    fn wrap<S>(&self, socket: S) -> Either<KeepaliveSocket<S>, S> {
        let Some(shared) = &self.keepalives else {
            return Either::Right(socket);
        };
        let now = clock::now();
        let is_member = shared.classifier.of(&self.peer) != PeerClass::Unregistered;
        Either::Left(KeepaliveSocket {
            socket,
            peer: self.peer,
            shared: Arc::clone(shared),
            interval: shared.timing.keepalive,
            keepalive_at: now + shared.timing.keepalive,
            heard_at: is_member.then_some(now),
            timer: Box::pin(tokio::time::sleep(shared.timing.keepalive)),
            unsent: &[],
            pings: PingFilter::default(),
        })
    }
}

impl UpgradeInfo for Upgrade {
    type Info = <yamux::Config as UpgradeInfo>::Info;
    type InfoIter = <yamux::Config as UpgradeInfo>::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.yamux.protocol_info()
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<S> for Upgrade {
    type Output = yamux::Muxer<Either<KeepaliveSocket<S>, S>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Output>>;

    fn upgrade_inbound(self, socket: S, info: Self::Info) -> Self::Future {
        let socket = self.wrap(socket);
        self.yamux.upgrade_inbound(socket, info)
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<S> for Upgrade {
    type Output = yamux::Muxer<Either<KeepaliveSocket<S>, S>>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Output>>;

    fn upgrade_outbound(self, socket: S, info: Self::Info) -> Self::Future {
        let socket = self.wrap(socket);
        self.yamux.upgrade_outbound(socket, info)
    }
}

/// A socket between Noise and Yamux that sends keepalives, and fails when its peer is silent.
pub(crate) struct KeepaliveSocket<S> {
    socket: S,
    peer: PeerId,
    shared: Arc<Keepalives>,
    /// The longest time without a write.
    interval: Duration,
    /// When a keepalive is due, unless something else is written first.
    keepalive_at: Instant,
    /// When data last arrived. `None` for a guest, which need not send keepalives; its connection
    /// has a time limit anyway.
    heard_at: Option<Instant>,
    /// Fires no later than the next deadline. Traffic does not reset it.
    timer: Pin<Box<Sleep>>,
    /// The rest of a keepalive frame, which must precede the next write.
    unsent: &'static [u8],
    pings: PingFilter,
}

impl<S> KeepaliveSocket<S> {
    /// Returns an error once the peer has been silent for too long. Until then, it also wakes the
    /// task whenever a keepalive is due.
    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        ready!(self.timer.poll_unpin(cx));
        let now = clock::now();
        let timing = &self.shared.timing;
        self.interval = interval(timing, self.shared.directory.peer_count());

        let mut wake_at = if self.keepalive_at > now {
            self.keepalive_at
        } else {
            now + self.interval
        };

        if let Some(heard_at) = &mut self.heard_at {
            let info = self.shared.directory.info(&self.peer);
            let limit = silence_max(timing, info.and_then(|info| info.rtt));
            match silent_since(now, *heard_at, limit) {
                Some(since) => *heard_at = since,
                None => {
                    self.shared.counters.node.silent_closed.one();
                    let cause = format!("the peer has sent nothing for {limit:.1?}");
                    return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, cause));
                }
            }
            wake_at = wake_at.min(*heard_at + limit);
        }

        // The next poll flushes a due keepalive, and registers with the timer.
        self.timer.as_mut().reset(wake_at.into());
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn on_received(&mut self) {
        let now = clock::now();
        if let Some(heard_at) = &mut self.heard_at {
            *heard_at = now;
        }

        if let Some(early) = early_keepalive(now, self.keepalive_at, self.interval) {
            self.keepalive_at = early;
            let wake_at = self.timer.deadline().min(early.into());
            self.timer.as_mut().reset(wake_at);
        }
    }
}

impl<S: AsyncWrite + Unpin> KeepaliveSocket<S> {
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let bytes = ready!(Pin::new(&mut self.socket).poll_write(cx, self.unsent))?;
            if bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.unsent = self.unsent.get(bytes..).unwrap_or_default();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for KeepaliveSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(read) = Pin::new(&mut self.socket).poll_read(cx, buffer) else {
            return self.poll_silence(cx).map(Err);
        };
        self.on_received();
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for KeepaliveSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(cx))?;
        if self.pings.drops(buffer) {
            return Poll::Ready(Ok(buffer.len()));
        }

        self.keepalive_at = clock::now() + self.interval;
        Pin::new(&mut self.socket).poll_write(cx, buffer)
    }

    /// Yamux flushes whenever its task wakes, and only between frames.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.pings.on_flush();
        let now = clock::now();
        if self.unsent.is_empty() && now >= self.keepalive_at {
            self.shared.counters.node.keepalives_sent.one();
            self.keepalive_at = now + self.interval;
            self.unsent = &FRAME;
        }

        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_close(cx)
    }
}

fn interval(timing: &Timing, peers: usize) -> Duration {
    if peers > FEW_PEERS {
        timing.keepalive + timing.keepalive / 5
    } else {
        timing.keepalive
    }
}

/// Returns an earlier time for the keepalive that is `due`, if it can share a packet with the
/// acknowledgement of data that has arrived `now`. It does so in the last quarter of the
/// interval, because more frequent keepalives would cost more than they save.
fn early_keepalive(now: Instant, due: Instant, interval: Duration) -> Option<Instant> {
    let early = now + REPLY_DELAY;
    (early < due && due <= now + interval / 4).then_some(early)
}

fn silence_max(timing: &Timing, rtt: Option<Duration>) -> Duration {
    let extra = rtt.unwrap_or_default().saturating_mul(EXTRA_ROUND_TRIPS);
    timing.member_silence + extra.min(EXTRA_SILENCE_MAX)
}

/// Returns the time from which a peer's silence counts, or `None` if it has reached `limit`. If this
/// process was paused past the deadline, the silence counts from `now`.
fn silent_since(now: Instant, heard_at: Instant, limit: Duration) -> Option<Instant> {
    match now.checked_duration_since(heard_at + limit) {
        None => Some(heard_at),
        Some(late) if late > OWN_STALL => Some(now),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_closes_connection_unless_this_process_was_paused() {
        let t = clock::now();
        let limit = Duration::from_secs(8);
        assert_eq!(silent_since(t + limit / 2, t, limit), Some(t));
        assert_eq!(silent_since(t + limit, t, limit), None);
        assert_eq!(silent_since(t + 2 * limit, t, limit), Some(t + 2 * limit));
    }

    #[test]
    fn received_data_advances_a_keepalive_but_starts_no_endless_exchange() {
        let written = clock::now();
        let interval = Duration::from_secs(6);
        let early = |after_ms| {
            let now = written + Duration::from_millis(after_ms);
            early_keepalive(now, written + interval, interval).map(|early| early - now)
        };
        assert_eq!(early(600), None, "the reply of a distant peer");
        assert_eq!(early(3_000), None);
        assert_eq!(early(5_000), Some(REPLY_DELAY));
        assert_eq!(early(5_990), None, "a keepalive is never postponed");
    }

    #[test]
    fn distant_member_may_lose_a_keepalive_three_times() {
        let timing = Timing::private();
        let rtt = Duration::from_millis(600);

        // A full uplink doubles the round trip, and Linux adds at least 200 ms.
        let retransmission = 2 * rtt + Duration::from_millis(200);
        let gap = interval(&timing, usize::MAX) + (1 + 2 + 4) * retransmission;
        assert!(gap < silence_max(&timing, Some(rtt)));

        let longest = silence_max(&timing, Some(Duration::MAX));
        assert_eq!(longest, Duration::from_secs(20));
    }
}
