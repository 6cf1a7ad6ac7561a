//! The client side of a lane: one worker per (peer, lane) opens the stream on demand, writes frames
//! and matches responses to requests.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use libp2p::PeerId;
use libp2p_stream::OpenStreamError;
use mesh30k_backoff::{Backoff, JitteredBackoff};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::frame::{Frame, Kind};
use super::hub::Hub;
use super::link::{Link, LinkError};
use super::queue::{Answer, Outgoing, QueueReceiver, queue};
use super::{Lane, MAX_IN_FLIGHT, MAX_REASON_BYTES};
use crate::clock;
use crate::command::{Command, Violation};
use crate::counters::LiveLane;
use crate::error::RequestError;
use crate::peers::directory::Reach;
use crate::spawner::TaskKind;
use crate::streams::PeerStream;

/// Time to wait for a connection before failing the queued requests. It covers a handshake
/// and the identify protocol through a distant relay. A failed dial ends the wait earlier.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for opening a stream, including the `Ready` frame. `libp2p_stream` may otherwise wait
/// indefinitely.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for the peer to read an old stream before sending on the new one. It bounds
/// the delay that a dead relay circuit can cause.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of streams that a connected peer may lose before the queued requests fail.
const OPEN_ATTEMPTS: u32 = 6;
const OPEN_RETRY: Backoff = Backoff::from_millis(10, 160);
/// A worker with no stream and no work exits after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// If a stream fails within this time of opening, the reopen backoff increases.
const SHORT_LIFE: Duration = Duration::from_secs(1);
/// Initial backoff before reopening a stream.
const REOPEN_FIRST: Duration = Duration::from_millis(50);
const REOPEN_MAX: Duration = Duration::from_secs(5);
/// Maximum number of frames dequeued per write.
const BATCH_FRAMES: usize = 64;
/// Number of loop iterations after which the task yields.
const BUDGET_STEPS: u32 = 64;

/// The reason why a stream ended.
enum End {
    /// The stream failed and may be reopened.
    Broken,
    /// The queue is closed because the node is shutting down.
    Closed,
    /// The stream has an outdated route, or is an idle bulk stream. New work needs a new stream.
    Moved,
}

enum Step {
    Work(usize),
    Frame(Frame),
    Broken(LinkError),
}

/// In-flight requests that are awaiting their responses.
#[derive(Default)]
struct Pending {
    answers: HashMap<u64, Answer>,
    last_id: u64,
}

impl Pending {
    /// Returns whether another request may be sent. At the limit, cancelled requests are removed
    /// first.
    fn has_capacity(&mut self) -> bool {
        if self.answers.len() >= MAX_IN_FLIGHT {
            self.answers.retain(|_, answer| !answer.is_closed());
        }
        self.answers.len() < MAX_IN_FLIGHT
    }

    fn add(&mut self, answer: Answer) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.answers.insert(self.last_id, answer);
        self.last_id
    }

    /// Fails all pending requests with [`RequestError::Lost`].
    fn fail_all(self) {
        for answer in self.answers.into_values() {
            let _ = answer.send(Err(RequestError::Lost));
        }
    }

    /// Completes when no caller waits for a response.
    fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self
            .answers
            .values_mut()
            .all(|answer| answer.poll_closed(cx).is_ready())
        {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

pub(crate) struct Worker {
    hub: Arc<Hub>,
    peer: PeerId,
    lane: Lane,
    queue: QueueReceiver,
    reach: watch::Receiver<Reach>,
    counters: Arc<LiveLane>,
    backoff: JitteredBackoff,
    /// Paces the attempts to open one stream, during which requests wait.
    retry: JitteredBackoff,
}

impl Worker {
    pub(crate) fn new(hub: Arc<Hub>, peer: PeerId, lane: Lane, queue: QueueReceiver) -> Self {
        let peer_bytes = peer.to_bytes();
        let salt = peer_bytes
            .iter()
            .chain(lane.name().as_bytes())
            .fold(hub.seed, |seed, &byte| {
                (seed ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3) // FNV-1a
            });
        Self {
            reach: hub.directory.watch(peer),
            counters: hub.counters.lane(lane.name()),
            backoff: Backoff::new(REOPEN_FIRST, REOPEN_MAX).with_jitter(salt),
            retry: OPEN_RETRY.with_jitter(salt),
            hub,
            peer,
            lane,
            queue,
        }
    }

    pub(crate) async fn run(mut self) {
        while let Some(first) = self.next_work().await {
            let opened = self.open().await;
            self.queue.progress.lock().is_connecting = false;
            match opened {
                Ok(link) => {
                    let opened = clock::now();
                    self.counters.streams_opened.one();
                    match self.serve(link, first).await {
                        End::Closed => break,
                        End::Moved => continue,
                        End::Broken => {}
                    }

                    self.counters.streams_lost.one();
                    if clock::now().saturating_duration_since(opened) < SHORT_LIFE {
                        tokio::time::sleep(self.backoff.next_delay()).await;
                    } else {
                        self.backoff.reset();
                    }
                }
                Err(error) => {
                    self.fail(first, &error);
                    if !self.back_off(&error).await {
                        break;
                    }
                }
            }
        }

        self.hub.directory.release(self.peer, self.reach);
    }

    /// Waits for the next frame to send. Returns `None` if the worker should exit.
    async fn next_work(&mut self) -> Option<Outgoing> {
        loop {
            match timeout(IDLE_TIMEOUT, self.queue.recv()).await {
                Ok(work) => return work,
                Err(_) if self.hub.retire(self.peer, self.lane, &self.queue) => return None,
                Err(_) => {}
            }
        }
    }

    async fn open(&mut self) -> Result<Link<PeerStream>, RequestError> {
        let unreachable = RequestError::Unreachable { peer: self.peer };
        let progress = Arc::clone(&self.queue.progress);
        progress.lock().is_connecting = self.is_probably_online();
        timeout(CONNECT_TIMEOUT, self.connected())
            .await
            .map_err(|_| unreachable.clone())??;
        progress.lock().advance(clock::now());
        progress.lock().is_connecting = self.lane.is_bulk();

        // A healthy peer loses a new stream if another one arrives at the same moment, or if it
        // closes a duplicate connection. Nothing has been sent yet, so trying again is safe.
        let time_limit = OPEN_TIMEOUT + self.hub.streams.bulk_wait(self.lane);
        let opened = timeout(time_limit, async {
            for _ in 0..OPEN_ATTEMPTS {
                if let Some(link) = self.try_open().await? {
                    self.retry.reset();
                    progress.lock().advance(clock::now());
                    return Ok(link.reporting_to(progress));
                }
                tokio::time::sleep(self.retry.next_delay()).await;
                if *self.reach.borrow() != Reach::Up {
                    break;
                }
            }
            Err(unreachable.clone())
        });
        opened.await.map_err(|_| unreachable.clone())?
    }

    /// Returns whether requests should wait for the end of a dial. The members of a private mesh stay
    /// connected, so one without a connection is offline.
    fn is_probably_online(&self) -> bool {
        let is_member = self.hub.is_membership_closed && !self.hub.is_guest(&self.peer);
        !is_member && !matches!(*self.reach.borrow(), Reach::Down { failures: 1.. })
    }

    /// Opens a stream and waits for its `Ready` frame. Returns `None` if the stream was lost.
    async fn try_open(&self) -> Result<Option<Link<PeerStream>>, RequestError> {
        let stream = match self.hub.streams.open_lane(self.peer, self.lane).await {
            Ok(stream) => stream,
            Err(OpenStreamError::UnsupportedProtocol(_)) => {
                return Err(RequestError::NotServed {
                    peer: self.peer,
                    lane: self.lane.name(),
                });
            }
            Err(_) => return Ok(None),
        };

        let mut link = Link::new(stream, self.lane.max_body_bytes(), self.hub.stall_timeout);
        match poll_fn(|cx| link.poll_frame(cx)).await {
            Ok(Frame {
                kind: Kind::Ready,
                body,
                ..
            }) => {
                if let Some(version) = std::str::from_utf8(&body)
                    .ok()
                    .and_then(crate::Version::parse)
                    && let Err(reason) = self.hub.version.on(self.lane).check(version)
                {
                    tracing::debug!(lane = %self.lane, %reason, "peer has an incompatible version");
                    return Err(RequestError::Incompatible(reason));
                }
                return Ok(Some(link));
            }
            Err(LinkError::Io(_) | LinkError::Ended) => return Ok(None),
            Ok(_) => self.hub.report(self.peer, Violation::Unexpected),
            Err(error) => self.report_error(&error),
        }
        Err(RequestError::Unreachable { peer: self.peer })
    }

    /// Waits until the peer is connected and identified, requesting a dial if necessary.
    async fn connected(&self) -> Result<(), RequestError> {
        let mut reach = self.reach.clone();
        let seen = *reach.borrow_and_update();
        if let Reach::Down { .. } = seen {
            // If the command queue is full, this waits for the swarm task. The caller's timeout
            // bounds the wait.
            let _ = self.hub.commands.send(Command::Connect(self.peer)).await;
        }

        loop {
            match (seen, *reach.borrow_and_update()) {
                (_, Reach::Up) => return Ok(()),
                (_, Reach::Closed) => return Err(RequestError::Closed),
                (Reach::Down { failures: before }, Reach::Down { failures: now })
                    if now > before =>
                {
                    return Err(RequestError::Unreachable { peer: self.peer });
                }
                _ => {}
            }
            if reach.changed().await.is_err() {
                return Err(RequestError::Closed);
            }
        }
    }

    /// Fails all queued and new messages until the backoff expires or the peer connects. Returns
    /// `false` if the worker should exit.
    async fn back_off(&mut self, error: &RequestError) -> bool {
        if matches!(error, RequestError::Closed) {
            return false;
        }

        let pause = tokio::time::sleep(self.backoff.next_delay());
        tokio::pin!(pause);
        let was_up = *self.reach.borrow_and_update() == Reach::Up;
        loop {
            tokio::select! {
                biased;
                () = &mut pause => return true,
                changed = self.reach.changed(), if !was_up => {
                    if changed.is_err() {
                        return false;
                    }
                    if *self.reach.borrow_and_update() == Reach::Up {
                        // The next attempt may fail too, because a starting peer accepts
                        // connections before it serves its lanes. Reset the backoff so that such a
                        // failure causes only a short delay.
                        self.backoff.reset();
                        return true;
                    }
                }
                work = self.queue.recv() => match work {
                    Some(work) => self.fail(work, error),
                    None => return false,
                },
            }
        }
    }

    fn fail(&self, work: Outgoing, error: &RequestError) {
        match work.answer {
            Some(answer) => {
                // The caller may have timed out and dropped the receiver.
                let _ = answer.send(Err(error.clone()));
            }
            None => self.counters.notices_dropped.one(),
        }
    }

    async fn serve(&mut self, mut link: Link<PeerStream>, first: Outgoing) -> End {
        let mut pending = Pending::default();
        let mut batch = vec![first];
        let mut steps = 0_u32;
        let hub = Arc::clone(&self.hub);
        let moved = hub
            .streams
            .route_outdated(self.peer, self.lane, link.stream().route);
        let idle_bulk = hub.streams.bulk.timing.idle_bulk;
        tokio::pin!(moved);

        let end = loop {
            for work in batch.drain(..) {
                self.write(&mut link, &mut pending, work);
            }

            let step = tokio::select! {
                biased;
                () = &mut moved => return self.hand_over(link, pending).await,
                step = poll_step(&mut link, &mut self.queue, &mut batch) => step,
                () = tokio::time::sleep(idle_bulk), if self.lane.is_bulk() => return self.hand_over(link, pending).await,
            };
            match step {
                Step::Work(0) => break End::Closed,
                Step::Work(_) => {}
                Step::Frame(frame) => {
                    if !self.deliver_response(&mut pending, frame) {
                        self.hub.report(self.peer, Violation::Unexpected);
                        break End::Broken;
                    }
                }
                Step::Broken(error) => {
                    self.report_error(&error);
                    break End::Broken;
                }
            }

            steps = steps.wrapping_add(1);
            if steps.is_multiple_of(BUDGET_STEPS) {
                tokio::task::yield_now().await;
            }
        };

        pending.fail_all();
        end
    }

    /// Passes the old stream to a separate task, which receives its outstanding responses. Waits
    /// until the peer has read everything that was sent on it, so that messages on the next stream
    /// cannot overtake those.
    async fn hand_over(&mut self, mut link: Link<PeerStream>, pending: Pending) -> End {
        link.push(Kind::Ready, 0, Bytes::new());
        let (_, no_work) = queue(self.lane);
        let drainer = Self::new(Arc::clone(&self.hub), self.peer, self.lane, no_work);
        let (is_read, was_read) = oneshot::channel();
        self.hub.spawner.spawn(
            "lane-drain",
            TaskKind::Stream,
            drainer.drain(link, pending, is_read),
        );
        let _ = timeout(HAND_OVER_TIMEOUT, was_read).await;
        End::Moved
    }

    /// Delivers the outstanding responses of a stream. Signals `is_read` when the peer echoes the
    /// `Ready` frame.
    async fn drain(
        self,
        mut link: Link<PeerStream>,
        mut pending: Pending,
        is_read: oneshot::Sender<()>,
    ) {
        let mut is_read = Some(is_read);
        loop {
            let next = poll_fn(|cx| match link.poll_drain(cx) {
                Poll::Ready(Err(error)) => Poll::Ready(Some(Err(error))),
                _ if is_read.is_none() && pending.poll_settled(cx).is_ready() => Poll::Ready(None),
                _ => link.poll_frame(cx).map(Some),
            });

            match next.await {
                None => break,
                Some(Ok(Frame {
                    kind: Kind::Ready, ..
                })) if let Some(is_read) = is_read.take() => {
                    let _ = is_read.send(());
                }
                Some(Ok(frame)) => {
                    if !self.deliver_response(&mut pending, frame) {
                        self.hub.report(self.peer, Violation::Unexpected);
                        break;
                    }
                }
                Some(Err(error)) => {
                    self.report_error(&error);
                    break;
                }
            }
            tokio::task::coop::consume_budget().await;
        }

        pending.fail_all();
        self.hub.directory.release(self.peer, self.reach);
    }

    fn write(&self, link: &mut Link<PeerStream>, pending: &mut Pending, work: Outgoing) {
        let (kind, id) = match work.answer {
            None => (Kind::Notice, 0),
            // Skip requests that the caller has cancelled.
            Some(answer) if answer.is_closed() => return,
            Some(answer) if !pending.has_capacity() => {
                let full = RequestError::QueueFull {
                    peer: self.peer,
                    lane: self.lane.name(),
                };
                return self.fail(
                    Outgoing {
                        body: Bytes::new(),
                        answer: Some(answer),
                    },
                    &full,
                );
            }
            Some(answer) => (Kind::Request, pending.add(answer)),
        };

        self.counters.frames_out.one();
        self.counters.bytes_out.add(work.body.len());
        link.push(kind, id, work.body);
    }

    /// Delivers a response to its caller. Returns `false` if the frame is unexpected.
    fn deliver_response(&self, pending: &mut Pending, frame: Frame) -> bool {
        self.counters.frames_in.one();
        self.counters.bytes_in.add(frame.body.len());

        let result = match frame.kind {
            Kind::Response => Ok(frame.body),
            Kind::Busy => Err(RequestError::Busy),
            Kind::Unsupported => Err(RequestError::Unsupported),
            Kind::Refused => {
                let reason = frame
                    .body
                    .get(..frame.body.len().min(MAX_REASON_BYTES))
                    .unwrap_or_default();
                Err(RequestError::Refused {
                    reason: String::from_utf8_lossy(reason).into_owned(),
                })
            }
            Kind::Notice | Kind::Request | Kind::Ready => return false,
        };

        match pending.answers.remove(&frame.id) {
            Some(answer) => {
                let _ = answer.send(result);
                true
            }
            // A late response to a cancelled request is not a violation.
            None => frame.id != 0 && frame.id <= pending.last_id,
        }
    }

    fn report_error(&self, error: &LinkError) {
        tracing::debug!(lane = %self.lane, %error, "outbound stream ended");
        match error {
            LinkError::Garbage(_) => self.hub.report(self.peer, Violation::Garbage),
            // A ban would also close the main connection, which may be healthy.
            LinkError::Stalled if self.lane.is_bulk() => {}
            LinkError::Stalled => self.hub.report(self.peer, Violation::Stalled),
            // An honest peer truncates a response when it preempts the stream.
            LinkError::Truncated
            | LinkError::Io(_)
            | LinkError::Ended
            | LinkError::OverBudget { .. }
            | LinkError::Preempted => {}
        }
    }
}

/// Writes pending data, then waits for a frame or for new work. Work is taken only while the write
/// buffer has capacity.
async fn poll_step(
    link: &mut Link<PeerStream>,
    queue: &mut QueueReceiver,
    batch: &mut Vec<Outgoing>,
) -> Step {
    poll_fn(|cx| {
        if let Poll::Ready(Err(error)) = link.poll_drain(cx) {
            return Poll::Ready(Step::Broken(error));
        }
        if let Poll::Ready(frame) = link.poll_frame(cx) {
            return Poll::Ready(match frame {
                Ok(frame) => Step::Frame(frame),
                Err(error) => Step::Broken(error),
            });
        }
        if link.has_capacity()
            && let Poll::Ready(taken) = queue.poll_recv_many(cx, batch, BATCH_FRAMES)
        {
            return Poll::Ready(Step::Work(taken));
        }
        Poll::Pending
    })
    .await
}
