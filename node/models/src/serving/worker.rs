//! Answers the calls of a served model's agent, inside the node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mesh30k_agents::{Attached, Chunk, one_line};
use mesh30k_agents_core::{LeaseId, Offer, WorkError};
use mesh30k_api::work::{DoneRequest, FailRequest, LeasedCall};
use mesh30k_ledger::types::{AgentId, Hash, SpanMs};
use mesh30k_models_core::calls::{Head, ModelState};
use mesh30k_runtime::clock::{monotonic, system_ms};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks::blocking;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::model::{ServedModel, Server, State};
use crate::upstream::Call;

/// Timeout of a long poll for the next call, or for a call's start time.
const POLL_WAIT: Duration = Duration::from_secs(25);
/// Interval between two renewals of a lease. A refused renewal says that the requester has gone.
const RENEW_INTERVAL: Duration = Duration::from_millis(200);
/// A request that fails before its first byte waits this long to learn whether the server has
/// crashed.
const CRASH_NOTICE: Duration = Duration::from_secs(3);
/// llama.cpp looks for a closed connection once a second. Until then, the request's tokens stay in
/// its cache.
const ABORT_NOTICE: Duration = Duration::from_millis(1_500);
/// A request that its client gives up after this much silence counts like one that has timed out.
const CLIENT_TIMEOUT_MS: u64 = 30_000;

/// One call of the agent.
struct Request {
    model: Arc<ServedModel>,
    attached: Attached,
    lease: LeaseId,
    offer: Arc<Offer>,
    /// The longest wait for a load, and for the next bytes of the server.
    limit: SpanMs,
    /// Cancelled when the requester has gone.
    abandoned: CancellationToken,
}

/// A request's exchange with one server, on a blocking thread.
struct Exchange {
    attached: Attached,
    agent: AgentId,
    lease: LeaseId,
    file: Hash,
    listing: Hash,
    limit: SpanMs,
    abandoned: CancellationToken,
    has_sent: AtomicBool,
    runtime: Handle,
}

/// Changes a model's state when it is dropped.
struct Undo<'a>(&'a ServedModel, fn(&mut State));

/// Takes the agent's calls, and answers each in its own task. Returns when the agent is detached.
pub(super) async fn serve(shared: &Arc<Shared>, model: &Arc<ServedModel>) {
    let attached = &shared.services.attached;
    while attached.agent_of(&model.token).is_some() {
        match attached.next(&model.token, POLL_WAIT).await {
            Ok(Some(call)) => drop(spawn(
                "model-answer",
                run(Arc::clone(shared), Arc::clone(model), call),
            )),
            Ok(None) => {}
            Err(_) => sleep(RENEW_INTERVAL).await,
        }
    }
}

async fn run(shared: Arc<Shared>, model: Arc<ServedModel>, call: LeasedCall) {
    // A request that arrives after a replacement is final must not reach the old file.
    shared.refresh(&model);
    let request = Request {
        model,
        attached: shared.services.attached.clone(),
        lease: call.lease,
        offer: Arc::new(call.offer),
        limit: shared.timeout(),
        abandoned: shared.services.shutdown.child_token(),
    };
    let answer = async {
        if call.has_barrier {
            request.await_start_time().await?;
        }
        request.answer().await
    };
    let outcome = tokio::select! {
        outcome = answer => outcome,
        never = request.renew_lease() => never,
    };
    let outcome = outcome.map(|done| (done.output, done.usage));
    // This fails only if the requester has gone.
    drop(
        request
            .attached
            .finish(request.model.agent, request.lease, outcome),
    );
}

impl Request {
    /// Keeps the lease, and marks the request as abandoned once that fails. Never returns.
    async fn renew_lease<T>(&self) -> T {
        while self.attached.beat(self.model.agent, self.lease, "").is_ok() {
            sleep(RENEW_INTERVAL).await;
        }
        self.abandoned.cancel();
        std::future::pending().await
    }

    /// Waits for the instant at which this call starts together with others.
    async fn await_start_time(&self) -> Result<(), WorkError> {
        let now_us = || (system_ms() * 1_000).cast_signed();
        loop {
            if let Some(window) = self
                .attached
                .hold(self.model.agent, self.lease, POLL_WAIT)
                .await?
            {
                sleep(Duration::from_micros(
                    (window.at_us - now_us()).max(0).cast_unsigned(),
                ))
                .await;
                return self.attached.note_started(
                    self.model.agent,
                    self.lease,
                    now_us().max(window.at_us),
                );
            }
        }
    }

    /// Answers the request. If the server turns out to have crashed before its first byte, waits
    /// once for a new one.
    async fn answer(&self) -> Result<DoneRequest, WorkError> {
        self.model.change(|state| state.residency.enter());
        let _entered = Undo(&self.model, |state| state.residency.leave(monotonic()));
        let mut may_repeat = true;

        loop {
            let server = self.await_server().await?;
            let running = Undo(&self.model, |state| state.residency.finish());
            let (answer, has_sent) = self.ask(&server).await;
            drop(running);
            let failure = match answer {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };

            let can_repeat =
                may_repeat && failure.retry && !has_sent && !self.abandoned.is_cancelled();
            let is_gone = |state: &State| {
                state
                    .residency
                    .server()
                    .is_none_or(|now| !Arc::ptr_eq(now, &server))
            };
            if !can_repeat
                || timeout(CRASH_NOTICE, self.model.until(is_gone))
                    .await
                    .is_err()
            {
                return Err(work_error(failure, &server));
            }
            may_repeat = false;
        }
    }

    async fn await_server(&self) -> Result<Arc<Server>, WorkError> {
        let failed = |reason: String| WorkError::Failed {
            reason,
            retry: true,
            exit_code: None,
        };
        let started = timeout(
            Duration::from_millis(self.limit.0),
            self.model.start_request(),
        );
        match self.abandoned.run_until_cancelled(started).await {
            None => Err(WorkError::NoLease),
            Some(Ok(None)) => Err(WorkError::Absent),
            Some(Ok(Some(outcome))) => outcome.map_err(|failure| failed(failure.to_string())),
            Some(Err(_)) => Err(failed(match self.model.read(|state| state.report.state) {
                ModelState::Waiting => {
                    format!(
                        "jobs or other programs still hold the model's memory after {}; try again \
                         later",
                        self.limit
                    )
                }
                _ => format!(
                    "the model is still loading after {}; try again later",
                    self.limit
                ),
            })),
        }
    }

    /// Waits for room in the server's cache, and asks it. Also returns whether a part of the answer
    /// was sent.
    async fn ask(&self, server: &Arc<Server>) -> (Result<DoneRequest, FailRequest>, bool) {
        let Some(tokens) = self
            .abandoned
            .run_until_cancelled(server.cache.admit(&self.offer))
            .await
        else {
            return (Err(FailRequest::cancelled()), false);
        };
        let exchange = Exchange {
            attached: self.attached.clone(),
            agent: self.model.agent,
            lease: self.lease,
            file: server.spec.listing.blob.hash,
            listing: server.spec.listing.listing,
            limit: self.limit,
            abandoned: self.abandoned.clone(),
            has_sent: AtomicBool::new(false),
            runtime: Handle::current(),
        };
        self.attached
            .set_model_listing(exchange.agent, exchange.listing);
        let asked_at = monotonic();
        let asked = Arc::clone(server);
        let offer = Arc::clone(&self.offer);
        let outcome = blocking(move || {
            (
                asked.client.answer(&offer, &exchange),
                exchange.has_sent.into_inner(),
            )
        })
        .await;

        if outcome.0.is_err() {
            let silent_ms = monotonic().since_ms(asked_at.max(server.client.last_output()));
            if silent_ms >= self.limit.0.min(CLIENT_TIMEOUT_MS) {
                server.timeouts.notify_one();
            }
            spawn("model-abort", async move {
                sleep(ABORT_NOTICE).await;
                drop(tokens);
            });
        }
        outcome
    }
}

/// llama.cpp exits when a lender leaves, so the failure of a split model names the lenders.
fn work_error(FailRequest { reason, retry, .. }: FailRequest, server: &Server) -> WorkError {
    let reason = match &server.lenders {
        Some(lenders) if retry => format!(
            "{reason}; parts of the model were on {lenders}; if a member has left, the next \
             request places the model again"
        ),
        _ => reason,
    };
    WorkError::Failed {
        reason: one_line(&reason),
        retry,
        exit_code: None,
    }
}

impl Call for Exchange {
    fn limit(&self) -> SpanMs {
        self.limit
    }

    fn is_over(&self) -> bool {
        self.abandoned.is_cancelled()
    }

    fn send(&self, head: Option<Head>, bytes: &[u8]) -> Result<(), FailRequest> {
        self.has_sent.store(true, Ordering::Relaxed);
        let chunk = Chunk {
            head,
            file: Some(self.file),
            listing: Some(self.listing),
            bytes: bytes.to_vec(),
        };
        // The failure is permanent, because a requester can cause it by not reading.
        let added = self
            .runtime
            .block_on(self.attached.add_chunk(self.agent, self.lease, chunk));
        added.map_err(|error| FailRequest::permanent(error.to_string()))
    }
}

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        self.0.change(self.1);
    }
}
