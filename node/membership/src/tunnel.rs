//! Tunnels: authenticated byte streams between the members of a private mesh, directly or through a
//! relay.
//!
//! Each use of tunnels defines a [`Route`]. It has its own lane and budget, so it cannot starve
//! other tunnels or messages. The opener sends the route, and the other member answers with its
//! consent or a [`Failure`].
//!
//! Both ends count a tunnel against the budget, and close it within a second after they see the
//! other's removal.

use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_backoff::Backoff;
use mesh30k_chain::LedgerReader;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::NodeId;
pub use mesh30k_p2p::Tunnel as Stream;
use mesh30k_p2p::{
    AcceptError, Control, Lane, PeerId, Permit, RateLimit, RequestError, TunnelListener,
};
use mesh30k_runtime::shared_tick;
use mesh30k_runtime::supervise::spawn;
use mesh30k_types::failure::Failure;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream,
    copy_bidirectional_with_sizes, duplex,
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Number of attempts to open a stream. Even a healthy peer drops some streams when many arrive at
/// once.
const OPEN_ATTEMPTS: u32 = 8;
const OPEN_RETRY: Backoff = Backoff::from_millis(5, 100);
/// Time limit for setting up a tunnel, which may first wait for a bulk connection. An open tunnel
/// may be idle for any time.
pub const SETUP_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between two checks that a tunnel is still allowed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The buffer of each direction of a spliced tunnel.
const BUFFER_BYTES: usize = 256 << 10;

/// What a tunnel leads to on the other member.
pub trait Route: BorshSerialize + BorshDeserialize + Send + Sync + 'static {
    /// The lane of such tunnels. Its size limit applies to the route and to a refusal.
    const LANE: Lane;
    /// Limits such tunnels with one member, in both directions together. All budgets must add up to
    /// less than the streams of one connection.
    const BUDGET: RateLimit;
}

/// Opens and accepts tunnels. On a public network, it refuses all of them.
#[derive(Clone)]
pub struct Tunnels {
    pub ledger: LedgerReader,
    pub control: Control,
    /// Closes all tunnels when cancelled.
    pub shutdown: CancellationToken,
}

/// An open tunnel. Use the stream only within [`TunnelLease::guard`].
pub struct Tunnel<S = Stream> {
    pub stream: S,
    pub lease: TunnelLease,
}

/// Holds a tunnel's permit from the budget, and checks that the tunnel may stay open.
pub struct TunnelLease {
    tunnels: Tunnels,
    member: NodeId,
    /// `None` for a loopback tunnel, which has no budget.
    _permit: Option<Permit>,
}

/// A tunnel whose opener waits for this node's decision.
pub struct Pending(Tunnel);

/// The tunnels that members open with routes of the type `R`.
pub struct Listener<R> {
    tunnels: Tunnels,
    incoming: TunnelListener,
    route: PhantomData<R>,
}

impl Tunnels {
    /// Opens a tunnel to `member`.
    ///
    /// # Errors
    /// The failure is `Busy` if a budget is used up, `Unavailable` if the member is offline, and
    /// `Incompatible` if it runs another minor release. It may also be the member's refusal.
    pub async fn open<R: Route>(&self, member: NodeId, route: &R) -> Result<Tunnel, Failure> {
        let (peer, lease) = self.lease::<R>(member)?;
        let lost =
            |error: io::Error| Failure::unavailable(format!("the connection was lost ({error})"));

        let setup = async {
            let mut stream = self.open_stream(peer, R::LANE).await?;
            write_frame(&mut stream, &encode(route))
                .await
                .map_err(lost)?;
            let decision: Result<(), Failure> =
                read_message(&mut stream, R::LANE).await.map_err(lost)?;
            decision.map_err(|refusal| refusal.claimed_by_peer(false))?;
            Ok::<_, Failure>(Tunnel { stream, lease })
        };

        let silent = |_| {
            Failure::unavailable(format!(
                "it did not answer within {} s",
                SETUP_TIMEOUT.as_secs()
            ))
        };
        timeout(SETUP_TIMEOUT, setup).await.map_err(silent)?
    }

    /// Returns both ends of a tunnel from this node, which is `me`, to itself. It has no budget.
    pub fn loopback(&self, me: NodeId) -> [Tunnel<DuplexStream>; 2] {
        let ends: [DuplexStream; 2] = duplex(BUFFER_BYTES).into();
        ends.map(|stream| Tunnel {
            stream,
            lease: TunnelLease {
                tunnels: self.clone(),
                member: me,
                _permit: None,
            },
        })
    }

    /// Starts to accept tunnels.
    ///
    /// # Errors
    /// Fails if the route's lane is already being served.
    pub fn listen<R: Route>(&self) -> Result<Listener<R>, AcceptError> {
        Ok(Listener {
            tunnels: self.clone(),
            incoming: self.control.accept_tunnels(R::LANE)?,
            route: PhantomData,
        })
    }

    async fn open_stream(&self, peer: PeerId, lane: Lane) -> Result<Stream, Failure> {
        for failures in 0..OPEN_ATTEMPTS {
            match self.control.open_tunnel(peer, lane).await {
                Ok(stream) => return Ok(stream),
                Err(RequestError::Lost) => sleep(OPEN_RETRY.delay(failures)).await,
                Err(RequestError::Unreachable { .. }) => return Err(offline()),
                Err(RequestError::Incompatible(versions)) => {
                    return Err(Failure::incompatible(format!("it {versions}")));
                }
                Err(error) => return Err(Failure::unavailable(error.to_string())),
            }
        }
        Err(Failure::busy("it accepts no more tunnels now"))
    }

    fn lease<R: Route>(&self, member: NodeId) -> Result<(PeerId, TunnelLease), Failure> {
        let peer = self
            .peer_of(member)
            .ok_or_else(|| Failure::declined("it is not a member, or was removed"))?;
        let permit = self.control.admit(peer, &R::BUDGET).map_err(|error| {
            if self.control.is_connected(&peer) {
                Failure::busy(error.to_string())
            } else {
                offline()
            }
        })?;
        Ok((
            peer,
            TunnelLease {
                tunnels: self.clone(),
                member,
                _permit: Some(permit),
            },
        ))
    }

    /// Returns `None` unless the node is a member. A removed validator stays in the roster until it
    /// is replaced.
    fn peer_of(&self, member: NodeId) -> Option<PeerId> {
        if !self.control.is_membership_closed() || self.ledger.must_refuse(member) {
            return None;
        }
        self.ledger.roster().peer_of(member)
    }
}

fn offline() -> Failure {
    Failure::unavailable("it is offline")
}

impl<R: Route> Listener<R> {
    /// Runs `handle` for each tunnel in its own task, until the node shuts down. `handle` receives
    /// the authenticated id of the member that opened the tunnel.
    pub async fn serve<H, F>(&mut self, handle: H)
    where
        H: FnOnce(NodeId, R, Pending) -> F + Clone + Send + 'static,
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        while let Some(Some((peer, pending))) = self
            .tunnels
            .shutdown
            .run_until_cancelled(self.incoming.accept())
            .await
        {
            let Some(member) = self.tunnels.ledger.roster().node_of(&peer) else {
                tracing::debug!(%peer, "dropped inbound tunnel: the peer is not a member");
                continue;
            };
            let lease = match self.tunnels.lease::<R>(member) {
                Ok((_, lease)) => lease,
                Err(failure) => {
                    tracing::debug!(%member, reason = %failure.detail, "dropped inbound tunnel");
                    continue;
                }
            };

            let handle = handle.clone();
            let served = async move {
                let mut stream = timeout(SETUP_TIMEOUT, pending.confirm()).await??;
                let route: R = timeout(SETUP_TIMEOUT, read_message(&mut stream, R::LANE)).await??;
                handle(member, route, Pending(Tunnel { stream, lease })).await
            };
            spawn("tunnel", async move {
                if let Err(error) = served.await {
                    tracing::debug!(%member, lane = R::LANE.name(), %error, "inbound tunnel ended");
                }
            });
        }
    }
}

impl Pending {
    /// Sends this node's decision. Returns the tunnel, with the local end that the route leads to.
    ///
    /// # Errors
    /// Fails if `decision` is a refusal, or the stream was lost.
    pub async fn decide<T>(self, decision: Result<T, Failure>) -> io::Result<(Tunnel, T)> {
        let Self(mut tunnel) = self;
        let answer = encode(&decision.as_ref().map(|_| ()));
        timeout(SETUP_TIMEOUT, write_frame(&mut tunnel.stream, &answer)).await??;
        match decision {
            Ok(local) => Ok((tunnel, local)),
            Err(refusal) => {
                timeout(SETUP_TIMEOUT, tunnel.stream.shutdown()).await??;
                Err(io::Error::new(ErrorKind::PermissionDenied, refusal.detail))
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Tunnel<S> {
    /// Copies bytes between the tunnel and `local` until both have closed.
    ///
    /// # Errors
    /// As for [`TunnelLease::guard`].
    pub async fn splice(
        mut self,
        mut local: impl AsyncRead + AsyncWrite + Unpin,
        is_allowed: impl Fn() -> bool,
    ) -> io::Result<()> {
        let copy =
            copy_bidirectional_with_sizes(&mut local, &mut self.stream, BUFFER_BYTES, BUFFER_BYTES);
        self.lease.guard(is_allowed, copy).await.map(drop)
    }
}

impl TunnelLease {
    /// Runs `work` while the other end is a member and the route's own condition `is_allowed`
    /// holds.
    ///
    /// # Errors
    /// Fails if `work` fails, or the tunnel is revoked.
    pub async fn guard<T>(
        &self,
        is_allowed: impl Fn() -> bool,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let revoked = async move {
            while !self.tunnels.shutdown.is_cancelled()
                && self.tunnels.peer_of(self.member).is_some()
                && is_allowed()
            {
                shared_tick::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = revoked => Err(io::Error::new(ErrorKind::PermissionDenied, "the tunnel was revoked")),
            done = work => done,
        }
    }
}

/// Writes `bytes` after their length, and flushes them.
pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(&encode(bytes)).await?;
    stream.flush().await
}

/// Reads what [`write_frame`] has written.
///
/// # Errors
/// Fails if the stream ends, or the frame has more than `bytes_max` bytes.
pub async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await? as usize;
    if length > bytes_max {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Reads and decodes a frame within the size limit of `lane`.
///
/// # Errors
/// Fails if the stream ends, or the frame is too large or malformed.
pub async fn read_message<T: BorshDeserialize + BorshSerialize>(
    stream: &mut (impl AsyncRead + Unpin),
    lane: Lane,
) -> io::Result<T> {
    let bytes = read_frame(stream, lane.max_body_bytes()).await?;
    decode(&bytes, bytes.len()).map_err(|_| ErrorKind::InvalidData.into())
}
