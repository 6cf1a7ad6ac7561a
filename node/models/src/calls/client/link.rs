//! Sends requests to a host: over the model lane, or directly if the host is this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_p2p::{MAX_IN_FLIGHT, RequestError};
use mesh30k_runtime::lanes;
use mesh30k_tasks::Services;
use mesh30k_tasks::attached::one_line;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::calls::ModelHost;
use crate::calls::wire::{MESSAGE_BYTES_MAX, Request, Response};

/// Maximum number of open calls to one host. The rest of the lane's capacity is for bills and model
/// lists.
const CALLS_PER_HOST_MAX: usize = MAX_IN_FLIGHT - 16;
/// Delay before a request is sent again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A larger request uses the bulk connection, so that it delays no vote and no streamed answer.
const MAIN_BYTES_MAX: usize = 128 << 10;

/// The reason why a request has no response.
#[derive(Debug)]
pub(super) enum LinkError {
    Unreachable(String),
    Refused(Failure),
}

pub(super) struct Link {
    services: Arc<Services>,
    own: Arc<ModelHost>,
    places: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl Link {
    pub(super) fn new(services: Arc<Services>, own: Arc<ModelHost>) -> Self {
        Self {
            services,
            own,
            places: Mutex::default(),
        }
    }

    /// Returns the semaphore that limits the open calls to `host`.
    pub(super) fn places(&self, host: NodeId) -> Arc<Semaphore> {
        let mut places = self.places.lock();
        places.retain(|_, places| Arc::strong_count(places) > 1);
        Arc::clone(
            places
                .entry(host)
                .or_insert_with(|| Arc::new(Semaphore::new(CALLS_PER_HOST_MAX))),
        )
    }

    /// Limits a failure that `host` reports about a call to `agent` to what this node can believe.
    pub(super) fn believe(
        &self,
        host: NodeId,
        agent: Option<AgentId>,
        failure: Failure,
    ) -> Failure {
        if host == self.services.me() {
            return failure.reworded(one_line);
        }
        failure
            .claimed_by_peer(agent.is_some_and(|agent| self.own.is_frozen(agent)))
            .reworded(one_line)
    }

    /// Sends a request and waits up to `timeout` for the response. It waits for room if the lane is
    /// full.
    pub(super) async fn send(
        &self,
        host: NodeId,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, LinkError> {
        let agent = if let Request::Open(open, _) = &request {
            Some(open.terms.agent)
        } else {
            None
        };
        let refused = |failure| LinkError::Refused(self.believe(host, agent, failure));
        if host == self.services.me() {
            return Box::pin(self.own.answer(Some(host), request))
                .await
                .map_err(refused);
        }
        let peer = self.services.ledger.reader().roster().peer_of(host);
        let peer =
            peer.ok_or_else(|| LinkError::Unreachable("the node is not registered".to_owned()))?;
        if self.services.is_leaving(host).map_err(LinkError::Refused)? {
            return Err(LinkError::Unreachable(
                "the node was removed from the mesh".to_owned(),
            ));
        }
        let body = Bytes::from(encode(&request));
        let lane = if body.len() > MAIN_BYTES_MAX {
            lanes::MODEL.bulk()
        } else {
            lanes::MODEL
        };
        let deadline = Instant::now() + timeout;
        let bytes = loop {
            match self
                .services
                .control
                .request(peer, lane, body.clone(), timeout)
                .await
            {
                Err(RequestError::Busy | RequestError::QueueFull { .. })
                    if Instant::now() < deadline => {}
                Err(error @ RequestError::Unsupported) => {
                    return Err(LinkError::Refused(Failure::unavailable(error.to_string())));
                }
                sent => break sent.map_err(|error| LinkError::Unreachable(error.to_string()))?,
            }
            sleep(RETRY_PAUSE).await;
        };
        let response: Result<Response, Failure> =
            decode(&bytes, MESSAGE_BYTES_MAX).map_err(|_| LinkError::malformed())?;
        response.map_err(refused)
    }
}

impl LinkError {
    pub(super) fn malformed() -> Self {
        Self::Refused(Failure::unavailable(
            "the response does not fit the request",
        ))
    }
}

impl From<LinkError> for Failure {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Unreachable(reason) => Self::unavailable(format!("not reachable: {reason}")),
            LinkError::Refused(error) => error,
        }
    }
}
