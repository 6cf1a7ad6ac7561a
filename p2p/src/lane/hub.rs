//! Shared state of all lanes. It routes each outgoing message to the worker task for its peer and
//! lane, and reports protocol violations to the swarm task.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use libp2p::PeerId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::outbound::Worker;
use super::progress::{RequestTimer, SharedProgress};
use super::queue::{Outgoing, QueueReceiver, QueueSender, queue};
use super::{Lane, Traffic, inbound};
use crate::clock;
use crate::command::{Command, Report, Violation};
use crate::counters::Live;
use crate::error::{AcceptError, NotifyError, RequestError};
use crate::lane::buffer_budget::BufferBudget;
use crate::lane::inbox::{self, Inbox};
use crate::logging::{bounded, peer_span};
use crate::peers::activity::Activity;
use crate::peers::directory::Directory;
use crate::peers::remote::{PeerClass, PeerClassifier};
use crate::peers::round_trip::UNMEASURED_TIMEOUT;
use crate::rate_limit::RateLimits;
use crate::spawner::{Spawner, TaskKind};
use crate::streams::Streams;
use crate::version::Version;

/// Maximum number of concurrent workers, one per (peer, lane).
const MAX_WORKERS: usize = 4096;

/// The reason why a frame was not queued.
enum Refused {
    Full,
    Closed,
}

/// The state shared by all handles and lane tasks.
pub(crate) struct Hub {
    pub(crate) spawner: Spawner,
    pub(crate) streams: Streams,
    pub(crate) directory: Arc<Directory>,
    pub(crate) counters: Arc<Live>,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) reports: mpsc::Sender<Report>,
    pub(crate) shutdown: CancellationToken,
    pub(crate) local: PeerId,
    pub(crate) seed: u64,
    pub(crate) stall_timeout: Duration,
    pub(crate) classifier: PeerClassifier,
    pub(crate) is_membership_closed: bool,
    pub(crate) version: Version,
    pub(crate) activity: Activity,
    pub(crate) rate_limits: RateLimits,
    pub(crate) buffers: BufferBudget,
    pub(crate) workers: Mutex<HashMap<(PeerId, &'static str, Traffic), QueueSender>>,
}

impl Hub {
    /// Returns whether this is a private mesh and the peer is not one of its members.
    pub(crate) fn is_guest(&self, peer: &PeerId) -> bool {
        self.is_membership_closed && self.classifier.of(peer) == PeerClass::Unregistered
    }

    pub(crate) async fn request(
        self: &Arc<Self>,
        peer: PeerId,
        lane: Lane,
        body: Bytes,
        service_time: Duration,
    ) -> Result<Bytes, RequestError> {
        let started = clock::now();
        let result = self.exchange(peer, lane, body, service_time).await;
        if let Err(error) = &result {
            let _span = peer_span(&peer).entered();
            let elapsed = clock::now().saturating_duration_since(started);
            let reason = error.to_string();
            tracing::debug!(%lane, ?elapsed, reason = bounded(&reason), "request failed");
            self.counters.lane(lane.name()).requests_failed.one();
        }
        result
    }

    async fn exchange(
        self: &Arc<Self>,
        peer: PeerId,
        lane: Lane,
        body: Bytes,
        service_time: Duration,
    ) -> Result<Bytes, RequestError> {
        let max = lane.max_request_bytes();
        if body.len() > max {
            return Err(RequestError::TooLarge {
                lane: lane.name(),
                bytes: body.len(),
                max,
            });
        }
        if peer == self.local {
            return Err(RequestError::ToSelf);
        }

        let _in_flight = self.activity.begin(peer);
        let bytes = body.len();
        let (answer, answered) = oneshot::channel();
        let progress = self
            .send(
                peer,
                lane,
                Outgoing {
                    body,
                    answer: Some(answer),
                },
            )
            .map_err(|refused| match refused {
                Refused::Full => RequestError::QueueFull {
                    peer,
                    lane: lane.name(),
                },
                Refused::Closed => RequestError::Closed,
            })?;

        let timer = RequestTimer::start(progress, clock::now(), lane, bytes);
        tokio::select! {
            biased;
            answer = answered => match answer {
                Ok(result) => result,
                Err(_) if self.directory.is_closed() => Err(RequestError::Closed),
                Err(_) => Err(RequestError::Lost),
            },
            () = self.wait_for_timeout(peer, &timer, service_time) => Err(RequestError::Timeout {
                peer,
                lane: lane.name(),
                after: service_time,
            }),
        }
    }

    /// Completes when a request has timed out.
    async fn wait_for_timeout(&self, peer: PeerId, timer: &RequestTimer, service_time: Duration) {
        let mut remaining = service_time;
        loop {
            tokio::time::sleep(remaining).await;
            let network_time = match self.directory.info(&peer) {
                Some(info) => info.round_trip_timeout,
                None if timer.is_connecting() => UNMEASURED_TIMEOUT,
                None => return,
            };
            remaining = timer.remaining(clock::now(), service_time.saturating_add(network_time));
            if remaining.is_zero() {
                return;
            }
        }
    }

    pub(crate) fn notify(
        self: &Arc<Self>,
        peer: PeerId,
        lane: Lane,
        body: Bytes,
    ) -> Result<(), NotifyError> {
        let max = lane.max_request_bytes();
        if body.len() > max {
            return Err(NotifyError::TooLarge {
                lane: lane.name(),
                bytes: body.len(),
                max,
            });
        }
        if peer == self.local {
            return Err(NotifyError::ToSelf);
        }
        self.activity.touch(peer);
        self.send(peer, lane, Outgoing { body, answer: None })
            .map(drop)
            .map_err(|refused| match refused {
                Refused::Full => {
                    self.counters.lane(lane.name()).notices_dropped.one();
                    NotifyError::QueueFull {
                        peer,
                        lane: lane.name(),
                    }
                }
                Refused::Closed => NotifyError::Closed,
            })
    }

    /// Queues a message, starting a worker if needed. The lock is held throughout, so that the
    /// worker cannot exit between the lookup and the send.
    fn send(
        self: &Arc<Self>,
        peer: PeerId,
        lane: Lane,
        outgoing: Outgoing,
    ) -> Result<SharedProgress, Refused> {
        let mut workers = self.workers.lock();
        if self.directory.is_closed() {
            return Err(Refused::Closed);
        }

        let key = (peer, lane.name(), lane.traffic);
        if workers.get(&key).is_none_or(QueueSender::is_closed) {
            if workers.len() >= MAX_WORKERS {
                return Err(Refused::Full);
            }
            let (sender, receiver) = queue(lane);
            workers.insert(key, sender);
            // The worker outlives its first request, so it must not inherit that request's span.
            let span = tracing::debug_span!(parent: None, "peer", %peer);
            let worker = Worker::new(Arc::clone(self), peer, lane, receiver);
            self.spawner
                .spawn("lane-out", TaskKind::Stream, worker.run().instrument(span));
        }

        let Some(sender) = workers.get(&key) else {
            return Err(Refused::Closed);
        };
        sender.try_send(outgoing).map_err(|_| Refused::Full)?;
        Ok(Arc::clone(&sender.progress))
    }

    /// Removes an idle worker. Returns `false` if new work has arrived in the meantime.
    pub(crate) fn retire(&self, peer: PeerId, lane: Lane, receiver: &QueueReceiver) -> bool {
        let mut workers = self.workers.lock();
        if !receiver.is_empty() {
            return false;
        }
        workers.remove(&(peer, lane.name(), lane.traffic));
        true
    }

    pub(crate) fn accept(self: &Arc<Self>, lane: Lane) -> Result<Inbox, AcceptError> {
        if self.directory.is_closed() {
            return Err(AcceptError::Closed);
        }
        let incoming = self.streams.accept(lane.protocol()).map_err(
            |_: libp2p_stream::AlreadyRegistered| AcceptError::Taken { lane: lane.name() },
        )?;
        let (inbox, feeder) = inbox::inbox(lane);
        let acceptor = inbound::acceptor(Arc::clone(self), lane, incoming, feeder);
        self.spawner.spawn("lane-accept", TaskKind::Vital, acceptor);
        Ok(inbox)
    }

    /// Counts a violation and reports it to the swarm task, which decides on the penalty.
    pub(crate) fn report(&self, peer: PeerId, violation: Violation) {
        let node = &self.counters.node;
        match violation {
            Violation::Garbage => node.garbage_frames.one(),
            Violation::Unexpected => node.unexpected_frames.one(),
            Violation::Misbehaviour => node.misbehaviour.one(),
            // The swarm task filters these two before counting them. A frame cut off by a lost
            // connection is not a violation. A stalled peer is reported once per stream but must be
            // counted only once.
            Violation::Truncated | Violation::Stalled => {}
        }

        // If the queue is full, drop the report. The swarm task already has enough reports to act
        // on.
        let _ = self.reports.try_send(Report { peer, violation });
    }

    /// Stops all workers and fails their pending requests.
    pub(crate) fn close(&self) {
        self.directory.close();
        self.workers.lock().clear();
    }
}
