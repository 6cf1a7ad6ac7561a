//! The server side of a lane: accepts streams, reads frames into the inbox and writes responses.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use libp2p::PeerId;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::buffer_budget::BufferReservation;
use super::frame::{Frame, Kind};
use super::hub::Hub;
use super::inbox::InboxSender;
use super::link::{Link, LinkError};
use super::shared_buffers::StreamProgress;
use super::{Lane, MAX_IN_FLIGHT, MAX_REASON_BYTES, NOT_A_MEMBER};
use crate::command::{Command, Violation};
use crate::counters::LiveLane;
use crate::logging::{bounded, peer_span};
use crate::peers::activity::InFlight;
use crate::peers::address_prefix::AddressPrefix;
use crate::peers::directory::Reach;
use crate::peers::remote::{PeerClass, Remote};
use crate::rate_limit::{Permit, RateLimit, RateLimitError};
use crate::spawner::TaskKind;
use crate::streams::{Incoming, PeerStream, Route};

/// Maximum number of open streams per (peer, lane) on main connections, and again on bulk
/// connections. The extra slots allow for dead streams that have not been detected yet.
const MAX_STREAMS_PER_PEER: usize = 4;
/// Maximum number of unanswered requests that are read from one stream of a bulk lane. The others
/// wait in the stream, so that a long pipeline does not fill the buffers with its responses.
const BULK_IN_FLIGHT_MAX: usize = 8;
/// Timeout for the peer of a new inbound stream to complete the identify protocol.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of loop iterations after which the task yields.
const BUDGET_STEPS: u32 = 64;

/// A request or a notice (a one-way message) received on a lane.
#[derive(Debug)]
pub struct Inbound {
    /// The sender, authenticated by the connection.
    pub peer: PeerId,
    pub body: Bytes,
    /// The handle for responding, or `None` for a notice.
    pub reply: Option<Reply>,
    pub(super) remote: Remote,
    source: Arc<Source>,
}

/// The reason why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undecodable {
    /// It has a type or a variant that a later version may have added.
    Unknown,
    /// No version sends these bytes.
    Malformed,
}

impl Inbound {
    /// Applies a rate limit to this message. Hold the returned permit until the message has been
    /// processed.
    ///
    /// # Errors
    /// Returns [`RateLimitError`], whose message is suitable for the sender.
    pub fn admit(&self, rate_limit: &RateLimit) -> Result<Permit, RateLimitError> {
        let Source {
            hub,
            lane,
            counters,
            ..
        } = &*self.source;
        let admitted = hub
            .rate_limits
            .admit(rate_limit, self.remote)
            .and_then(|permit| permit.with_bytes(self.body.len()));
        if let Err(reason) = &admitted {
            let _span = peer_span(&self.peer).entered();
            tracing::debug!(%lane, %reason, "message not admitted");
            counters.rate_limited.one();
        }
        admitted
    }

    /// Decodes the body with `read`. If that fails, it answers the request or drops the notice, and
    /// returns `None`.
    ///
    /// An unknown request gets "unsupported", or a refusal above a rate limit, and is never
    /// misbehaviour. A malformed message is refused, and only a flood of them is misbehaviour.
    pub fn decode<T>(&mut self, read: impl FnOnce(&[u8]) -> Result<T, Undecodable>) -> Option<T> {
        let cause = match read(&self.body) {
            Ok(message) => return Some(message),
            Err(cause) => cause,
        };

        let Source {
            hub,
            lane,
            counters,
            ..
        } = &*self.source;
        peer_span(&self.peer)
            .in_scope(|| tracing::debug!(%lane, ?cause, "cannot decode a message"));

        let response = match (
            cause,
            hub.rate_limits
                .admit_undecodable(cause, self.remote, self.body.len()),
        ) {
            (Undecodable::Unknown, Ok(())) => Response::Unsupported,
            (Undecodable::Unknown, Err(over)) => {
                counters.rate_limited.one();
                Response::Refused(over.to_string())
            }
            (Undecodable::Malformed, admitted) => {
                if admitted.is_err() {
                    self.blame();
                }
                Response::Refused("the request is malformed".to_owned())
            }
        };

        if let Some(mut reply) = self.reply.take() {
            reply.answer(response);
        }
        None
    }

    /// Reports the sender for misbehaviour. Use this only for messages that an honest peer would
    /// never send. Three reports within a minute disconnect and temporarily ban the peer.
    pub fn blame(&self) {
        let _span = peer_span(&self.peer).entered();
        tracing::debug!(lane = %self.source.lane, "peer sent a message that no honest node sends");
        self.source.hub.report(self.peer, Violation::Misbehaviour);
    }
}

/// Context shared by all frames of a stream.
struct Source {
    hub: Arc<Hub>,
    lane: Lane,
    counters: Arc<LiveLane>,
    progress: Arc<StreamProgress>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.lane, f)
    }
}

/// A response waiting to be written.
#[derive(Debug)]
enum Response {
    /// A successful response. It holds a buffer reservation until it is written.
    Body(Bytes, BufferReservation),
    Refused(String),
    Busy,
    Unsupported,
}

/// The handle for responding to a request. Dropping it sends a refusal, so that the requester does
/// not wait for its timeout.
#[derive(Debug)]
pub struct Reply {
    id: u64,
    remote: Remote,
    source: Arc<Source>,
    response_sender: Option<mpsc::Sender<(u64, Response)>>,
    _in_flight: InFlight,
}

impl Reply {
    /// Sends a response. Delivery is not confirmed, and the requester may already be gone.
    ///
    /// If the body exceeds the lane's limit, a refusal is sent instead. If the peer has too many
    /// unread responses, `Busy` is sent instead.
    pub fn send(mut self, body: Bytes) {
        let Source {
            hub,
            lane,
            counters,
            progress,
        } = &*self.source;

        let max = lane.max_body_bytes();
        let response = if body.len() > max {
            Response::Refused(format!(
                "response of {} bytes exceeds the limit of {max} bytes on lane {lane}",
                body.len()
            ))
        } else if let Some(reservation) = hub.buffers.reserve(progress, &self.remote, body.len()) {
            Response::Body(body, reservation)
        } else {
            let _span = peer_span(&self.remote.peer).entered();
            tracing::debug!(%lane, bytes = body.len(), "dropped response: too many unread responses");
            counters.answers_dropped.one();
            Response::Busy
        };
        self.answer(response);
    }

    /// Closes the streams of slow peers that hold at least `bytes` of buffers, if the requester may
    /// preempt them. Call this when unread responses have exhausted a limit of your own. If it
    /// returns `true`, send despite that limit.
    pub fn preempt_slow_peers(&self, bytes: usize) -> bool {
        // A closed stream may not preempt. It reserves no buffer and gets no penalty, so it could
        // do so repeatedly.
        !self.source.progress.closed.is_cancelled()
            && self.source.hub.buffers.preempt(&self.remote, bytes)
    }

    /// Tells the requester that this node is overloaded, and that it may try again.
    pub fn busy(mut self) {
        let _span = peer_span(&self.remote.peer).entered();
        tracing::debug!(lane = %self.source.lane, "refused request: this node is overloaded");
        self.source.counters.answers_dropped.one();
        self.answer(Response::Busy);
    }

    /// Refuses the request with a human-readable reason, truncated to [`MAX_REASON_BYTES`] bytes.
    pub fn refuse(mut self, reason: &str) {
        let _span = peer_span(&self.remote.peer).entered();
        tracing::debug!(lane = %self.source.lane, reason = bounded(reason), "refused request");
        self.answer(Response::Refused(reason.to_owned()));
    }

    /// Queues the response. The channel is never full, because it has capacity for all in-flight
    /// requests.
    fn answer(&mut self, response: Response) {
        if let Some(response_sender) = self.response_sender.take() {
            let _ = response_sender.try_send((self.id, response));
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.answer(Response::Refused(
            "the request was dropped without a response".to_owned(),
        ));
    }
}

/// State shared by all streams of one peer.
#[derive(Default)]
struct PeerStreams {
    main_streams: usize,
    bulk_streams: usize,
    in_inbox: Arc<AtomicUsize>,
}

impl PeerStreams {
    const fn streams(&mut self, route: Route) -> &mut usize {
        if route.is_bulk {
            &mut self.bulk_streams
        } else {
            &mut self.main_streams
        }
    }
}

/// Maps each peer to the shared state of its open streams.
type OpenStreams = Arc<Mutex<HashMap<PeerId, PeerStreams>>>;

/// A guard that counts one open stream towards its peer's limit until it is dropped.
struct Slot {
    open: OpenStreams,
    route: Route,
    peer: PeerId,
    /// Number of the peer's frames in the inbox.
    in_inbox: Arc<AtomicUsize>,
}

impl Slot {
    fn take(open: &OpenStreams, peer: PeerId, route: Route) -> Option<Self> {
        let mut peers = open.lock();
        let of_peer = peers.entry(peer).or_default();
        let streams = of_peer.streams(route);
        if *streams >= MAX_STREAMS_PER_PEER {
            return None;
        }
        *streams = streams.saturating_add(1);
        Some(Self {
            open: Arc::clone(open),
            route,
            peer,
            in_inbox: Arc::clone(&of_peer.in_inbox),
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut peers = self.open.lock();
        if let Some(of_peer) = peers.get_mut(&self.peer) {
            let streams = of_peer.streams(self.route);
            *streams = streams.saturating_sub(1);
            if of_peer.main_streams == 0 && of_peer.bulk_streams == 0 {
                peers.remove(&self.peer);
            }
        }
    }
}

/// Accepts streams and spawns a task for each. It must do no other work, because `libp2p_stream`
/// drops streams that arrive while the acceptor is busy.
pub(crate) async fn acceptor(
    hub: Arc<Hub>,
    lane: Lane,
    mut incoming: Incoming,
    feeder: InboxSender,
) {
    let open = OpenStreams::default();
    let counters = hub.counters.lane(lane.name());

    loop {
        let (peer, stream) = tokio::select! {
            biased;
            next = incoming.next() => match next {
                Some(next) => next,
                None => return,
            },
            () = hub.shutdown.cancelled() => return,
            () = feeder.closed() => return,
        };
        let Some(slot) = Slot::take(&open, peer, stream.route) else {
            let _span = peer_span(&peer).entered();
            tracing::debug!(%lane, limit = MAX_STREAMS_PER_PEER, "refused stream: too many are open");
            counters.streams_refused.one();
            continue;
        };

        let source = Source {
            hub: Arc::clone(&hub),
            lane,
            counters: Arc::clone(&counters),
            progress: Arc::default(),
        };
        let server = Server {
            source: Arc::new(source),
            peer,
            feeder: feeder.clone(),
            slot,
        };
        hub.spawner.spawn(
            "lane-in",
            TaskKind::Stream,
            server.run(stream).instrument(peer_span(&peer)),
        );
    }
}

enum Step {
    Responses,
    Frame(Frame),
    Ended(LinkError),
    Closed,
}

/// Serves one inbound stream.
struct Server {
    source: Arc<Source>,
    peer: PeerId,
    feeder: InboxSender,
    slot: Slot,
}

/// The outgoing responses of one stream.
struct Answers {
    responses: mpsc::Receiver<(u64, Response)>,
    batch: Vec<(u64, Response)>,
    /// Responses waiting for space in the write buffer.
    waiting: VecDeque<(u64, Response)>,
    /// Buffer reservation of the last response written. Earlier reservations are released, because
    /// their data has left the write buffer or is about to.
    last: Option<BufferReservation>,
    in_flight: usize,
}

impl Server {
    async fn run(self, stream: PeerStream) {
        let Source {
            hub,
            lane,
            counters,
            progress,
        } = &*self.source;

        // Serve only a peer that has identified itself.
        let mut reach = hub.directory.watch(self.peer);
        let up = |reach: &Reach| matches!(reach, Reach::Up | Reach::Closed);
        let verified = matches!(timeout(VERIFY_TIMEOUT, reach.wait_for(up)).await, Ok(Ok(seen)) if *seen == Reach::Up);
        hub.directory.release(self.peer, reach);
        if !verified {
            tracing::debug!(%lane, timeout = ?VERIFY_TIMEOUT, "refused stream: the peer has not identified itself");
            counters.streams_refused.one();
            return;
        }

        if lane.is_open_to_guests() {
            // This fails only during shutdown.
            let _ = hub.commands.send(Command::Applied(self.peer)).await;
        }

        let prefix = hub.directory.prefix(&self.peer);
        let link = Link::new(stream, lane.max_request_bytes(), hub.stall_timeout);
        let link = link.with_budget(
            hub.buffers.clone(),
            Arc::clone(progress),
            self.remote(prefix),
        );
        let error = tokio::select! {
            biased;
            () = progress.closed.cancelled() => Some(LinkError::Preempted),
            error = self.serve(link, prefix) => error,
        };

        let logged_error = error.as_ref().map(tracing::field::display);
        tracing::debug!(%lane, error = logged_error, "inbound stream ended");
        match error {
            Some(LinkError::Garbage(_)) => hub.report(self.peer, Violation::Garbage),
            // A bulk connection can fail while the main connection to an honest peer stays open.
            Some(LinkError::Truncated | LinkError::Stalled) if self.slot.route.is_bulk => {}
            Some(LinkError::Truncated) => hub.report(self.peer, Violation::Truncated),
            Some(LinkError::Stalled) => hub.report(self.peer, Violation::Stalled),
            Some(LinkError::OverBudget { .. }) => counters.inbox_dropped.one(),
            Some(LinkError::Preempted) => counters.answers_dropped.one(),
            _ => {}
        }
    }

    /// Returns the remote peer with its current class.
    fn remote(&self, prefix: AddressPrefix) -> Remote {
        Remote {
            peer: self.peer,
            prefix,
            class: self.source.hub.classifier.of(&self.peer),
        }
    }

    /// Serves the stream until it ends. Returns `None` if the inbox was dropped or a violation has
    /// already been reported.
    async fn serve(&self, mut link: Link<PeerStream>, prefix: AddressPrefix) -> Option<LinkError> {
        let (response_sender, responses) = mpsc::channel(MAX_IN_FLIGHT);
        let mut answers = Answers {
            responses,
            batch: Vec::new(),
            waiting: VecDeque::new(),
            last: None,
            in_flight: 0,
        };
        // Cancel `closed` before `answers` and `link` are dropped, so that their buffer
        // reservations are released as unfinished.
        let _closing = self.source.progress.closed.clone().drop_guard();

        let mut steps = 0_u32;
        let version = self.source.hub.version.on(self.source.lane);
        link.push(Kind::Ready, 0, version.announcement().into());

        loop {
            match self.step(&mut link, &mut answers).await {
                Step::Closed => return None,
                Step::Ended(error) => return Some(error),
                Step::Responses => {
                    while link.has_capacity()
                        && let Some((id, response)) = answers.waiting.pop_front()
                    {
                        answers.in_flight = answers.in_flight.saturating_sub(1);
                        answers.last = self.write(&mut link, id, response).or(answers.last);
                    }
                }
                Step::Frame(frame) => {
                    if !self.handle_frame(
                        &mut link,
                        frame,
                        self.remote(prefix),
                        &mut answers.in_flight,
                        &response_sender,
                    ) {
                        self.source.hub.report(self.peer, Violation::Unexpected);
                        return None;
                    }
                }
            }

            steps = steps.wrapping_add(1);
            if steps.is_multiple_of(BUDGET_STEPS) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Writes pending data, then waits for a response or an incoming frame. While the write buffer
    /// is full, neither is processed, which applies backpressure to the peer.
    async fn step(&self, link: &mut Link<PeerStream>, answers: &mut Answers) -> Step {
        poll_fn(|cx| {
            match link.poll_drain(cx) {
                Poll::Ready(Err(error)) => return Poll::Ready(Step::Ended(error)),
                Poll::Ready(Ok(())) => answers.last = None,
                Poll::Pending => {}
            }
            if !link.has_capacity() {
                return Poll::Pending;
            }

            if !answers.waiting.is_empty() {
                return Poll::Ready(Step::Responses);
            }
            if answers
                .responses
                .poll_recv_many(cx, &mut answers.batch, MAX_IN_FLIGHT)
                .is_ready()
            {
                answers.waiting.extend(answers.batch.drain(..));
                return Poll::Ready(Step::Responses);
            }
            if self.source.lane.is_bulk() && answers.in_flight >= BULK_IN_FLIGHT_MAX {
                return Poll::Pending;
            }

            match link.poll_frame(cx) {
                Poll::Ready(Ok(_)) if self.feeder.is_closed() => Poll::Ready(Step::Closed),
                Poll::Ready(Ok(frame)) => Poll::Ready(Step::Frame(frame)),
                Poll::Ready(Err(error)) => Poll::Ready(Step::Ended(error)),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    fn write(
        &self,
        link: &mut Link<PeerStream>,
        id: u64,
        response: Response,
    ) -> Option<BufferReservation> {
        let (kind, body, reservation) = match response {
            Response::Body(body, reservation) => (Kind::Response, body, Some(reservation)),
            Response::Refused(reason) => {
                let mut bytes = reason.into_bytes();
                bytes.truncate(MAX_REASON_BYTES);
                (Kind::Refused, Bytes::from(bytes), None)
            }
            Response::Busy => (Kind::Busy, Bytes::new(), None),
            Response::Unsupported => (Kind::Unsupported, Bytes::new(), None),
        };

        self.source.counters.frames_out.one();
        self.source.counters.bytes_out.add(body.len());
        link.push(kind, id, body);
        reservation
    }

    /// Delivers a frame to the inbox. Returns `false` if the frame kind is unexpected.
    fn handle_frame(
        &self,
        link: &mut Link<PeerStream>,
        frame: Frame,
        remote: Remote,
        in_flight: &mut usize,
        response_sender: &mpsc::Sender<(u64, Response)>,
    ) -> bool {
        let Source {
            hub,
            lane,
            counters,
            ..
        } = &*self.source;
        counters.frames_in.one();
        counters.bytes_in.add(frame.body.len());

        let is_request = match frame.kind {
            Kind::Notice => false,
            Kind::Request => true,
            Kind::Ready => {
                link.push(Kind::Ready, 0, Bytes::new());
                return true;
            }
            Kind::Response | Kind::Busy | Kind::Refused | Kind::Unsupported => return false,
        };

        let is_guest = hub.is_membership_closed && remote.class == PeerClass::Unregistered;
        if remote.class < lane.from() || (is_guest && !lane.is_open_to_guests()) {
            // This is not a violation: the peer may have just registered, and this node may not
            // know yet.
            counters.not_admitted.one();
            if is_guest {
                tracing::debug!(%lane, "refused message: the peer is not a member");
            } else {
                tracing::debug!(
                    %lane,
                    class = ?remote.class,
                    required = ?lane.from(),
                    "refused message: the peer may not use this lane"
                );
            }

            if is_request {
                let reason = if is_guest {
                    NOT_A_MEMBER.to_owned()
                } else {
                    format!("lane {lane} is restricted to {}", lane.from())
                };
                link.push(Kind::Refused, frame.id, Bytes::from(reason));
            }
            return true;
        }

        let source = Arc::clone(&self.source);
        hub.activity.touch(self.peer);
        let reply = if is_request {
            Some(Reply {
                id: frame.id,
                remote,
                source: Arc::clone(&source),
                response_sender: Some(response_sender.clone()),
                _in_flight: hub.activity.begin(self.peer),
            })
        } else {
            None
        };
        let inbound = Inbound {
            peer: self.peer,
            body: frame.body,
            reply,
            remote,
            source,
        };

        // If there is no room, a request is answered with `Busy` and a notice is dropped.
        let refused = if is_request && *in_flight >= MAX_IN_FLIGHT {
            Some(inbound)
        } else {
            self.feeder.try_send(inbound, &self.slot.in_inbox)
        };
        match refused {
            None if is_request => *in_flight = in_flight.saturating_add(1),
            None => {}
            Some(mut inbound) => match inbound.reply.as_mut() {
                Some(reply) => {
                    // Disarm the reply, so that dropping it does not send a second response.
                    reply.response_sender = None;
                    tracing::debug!(
                        %lane,
                        in_flight = *in_flight,
                        limit = MAX_IN_FLIGHT,
                        "refused request: the inbox is full, or too many are in flight"
                    );
                    counters.busy_answers.one();
                    link.push(Kind::Busy, frame.id, Bytes::new());
                }
                None => {
                    tracing::debug!(%lane, "dropped notice: the inbox is full");
                    counters.inbox_dropped.one();
                }
            },
        }
        true
    }
}
