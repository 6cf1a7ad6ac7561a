//! Sends requests to a host: over the model lane, or directly if the host is this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents::one_line;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_p2p::{MAX_IN_FLIGHT, RequestError};
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{CallOptions, Request, call_with};
use mesh30k_tasks::Services;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::calls::ModelHost;
use crate::calls::wire::{ModelRequest, Refusable};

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
    call_slots: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl Link {
    pub(super) fn new(services: Arc<Services>, own: Arc<ModelHost>) -> Self {
        Self {
            services,
            own,
            call_slots: Mutex::default(),
        }
    }

    /// Returns the semaphore that limits the open calls to `host`.
    pub(super) fn call_slots(&self, host: NodeId) -> Arc<Semaphore> {
        let mut call_slots = self.call_slots.lock();
        call_slots.retain(|_, call_slots| Arc::strong_count(call_slots) > 1);
        Arc::clone(
            call_slots
                .entry(host)
                .or_insert_with(|| Arc::new(Semaphore::new(CALLS_PER_HOST_MAX))),
        )
    }

    /// Sanitises a failure that `host` reports about a call to `agent`. For example, a peer's claim
    /// that the agent is frozen counts only if this node also sees it as frozen.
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

    /// Sends a request and waits for the answer. It waits for room if the lane is full.
    pub(super) async fn send<T, R>(&self, host: NodeId, request: R) -> Result<T, LinkError>
    where
        R: Request<ModelRequest, Answer = Refusable<T>> + Clone,
    {
        let message: ModelRequest = request.clone().into();
        let (agent, lane) = match &message {
            ModelRequest::Start { open, .. } => (Some(open.terms.agent), None),
            ModelRequest::Piece { piece, .. } if piece.len() > MAIN_BYTES_MAX => {
                (None, Some(lanes::MODEL.bulk()))
            }
            _ => (None, None),
        };

        let refused = |failure| LinkError::Refused(self.believe(host, agent, failure));
        if host == self.services.me() {
            let answer = Box::pin(self.own.answer(Some(host), message)).await;
            let answer = R::decode_answer(&answer.map_err(refused)?);
            return answer.map_err(|_| LinkError::malformed())?.map_err(refused);
        }

        let peer = self.services.ledger.reader().roster().peer_of(host);
        let peer =
            peer.ok_or_else(|| LinkError::Unreachable("the node is not registered".to_owned()))?;
        let is_leaving = self.services.ledger.reader().is_leaving(host);
        if is_leaving.map_err(|error| LinkError::Refused(error.into()))? {
            return Err(LinkError::Unreachable(
                "the node was removed from the mesh".to_owned(),
            ));
        }

        let options = CallOptions {
            lane,
            ..CallOptions::default()
        };
        let deadline = Instant::now() + R::SERVICE_TIME;
        loop {
            match call_with(&self.services.control, peer, request.clone(), options).await {
                Ok(answer) => return answer.map_err(refused),
                Err(RequestError::Busy | RequestError::QueueFull { .. })
                    if Instant::now() < deadline => {}
                Err(RequestError::Incompatible(versions)) => {
                    let reason = format!("{} {versions}", self.services.name_of(host));
                    return Err(LinkError::Refused(Failure::incompatible(reason)));
                }
                Err(RequestError::Malformed { .. }) => return Err(LinkError::malformed()),
                Err(error) => return Err(LinkError::Unreachable(error.to_string())),
            }
            sleep(RETRY_PAUSE).await;
        }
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
