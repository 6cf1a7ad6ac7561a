//! Runs one call on an attached agent, and fills the call's outbox.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents::{Chunk, Origin, Pending};
use mesh30k_agents_core::{Offer, OfferKind, Usage};
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId};
use mesh30k_models_core::calls::{
    ANSWER_BYTES_MAX, Head, Meter, ModelState, Prompt, check_request_size, transfer_time_max,
};
use mesh30k_models_core::checks::Output;
use mesh30k_runtime::clock::{monotonic, monotonic_us};
use mesh30k_runtime::telemetry::TaskOutcome;
use mesh30k_sandbox::energy::Energy;
use mesh30k_sandbox::{Grant, StartGate};
use mesh30k_tasks::engine::ListedJob;
use mesh30k_types::failure::Failure;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::backpressure::WaitBudget;
use super::call::Call;
use super::{ModelHost, gone};
use crate::calls::wire::{CallId, Completed, Consumption, Open, Terms};
use crate::calls::{GAP_MAX, listed_file};

/// A call is closed if its requester neither reads nor pays for this long. After a gap, a payment
/// may be due first.
const SILENCE_MAX_MS: u64 = (GAP_MAX.as_secs() + 10) * 1_000;
const SILENCE_CHECK: Duration = Duration::from_secs(1);
/// Maximum wait for the block in which the requester has seen a model change.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// The agent must wait while this many bytes of its answer are unread (backpressure).
const UNREAD_BYTES_MAX: usize = 64 << 10;
/// A shorter answer says too little about the model's speed.
pub(in crate::calls) const MEASURED_TOKENS_MIN: u32 = 8;

/// The task that runs one call.
pub(super) struct Generation {
    pub(super) host: Arc<ModelHost>,
    pub(super) key: (NodeId, CallId),
    pub(super) changes: watch::Receiver<()>,
    pub(super) gate: StartGate,
}

/// The answer as far as the agent has sent it.
struct Draft {
    head: Head,
    meter: Meter,
    /// The bytes that are not in the outbox yet.
    held: Vec<u8>,
    total_bytes: usize,
    /// The texts for the owner's checks, if there are any.
    output: Option<Output>,
}

impl Generation {
    /// Generates the answer, and then keeps it until the call is closed or abandoned.
    pub(super) async fn run(self, mut listed: ListedJob, open: Open, account: AccountId) {
        let host = &self.host;
        let Terms { agent, .. } = open.terms;
        let work = async {
            let end = tokio::select! {
                biased;
                refusal = host.executor.kill_switch.stopped(agent) => Err(refusal),
                end = listed.unless_interrupted(self.generate(open, account)) => end,
            };
            self.change(|call| {
                call.end = Some(end);
                call.draft_bytes = 0;
            });
            std::future::pending().await
        };
        tokio::select! {
            () = work => {}
            () = self.abandoned() => {}
            () = host.services.shutdown.cancelled() => {}
        }
    }

    /// Receives the request, waits for a slot, and passes the agent's answer to the outbox.
    async fn generate(&self, mut open: Open, account: AccountId) -> Result<Completed, Failure> {
        open.body = self.receive(open.body_bytes as usize).await?;
        check_request_size(&open.body)?;
        let prompt = Prompt::of(open.endpoint, &open.body);
        self.change(|call| call.prompt_estimate = prompt.estimated_tokens);

        let services = &self.host.services;
        let terms = open.terms;
        let _running = services.running.enter(terms.agent);
        self.await_listed_file(&open).await?;
        let queued_at = monotonic();
        let (_slot, mut pending) = self.queue(open, account).await?;
        self.gate.start()?;
        let executor = &self.host.executor;
        executor.count_start(Some(terms.agent), monotonic().since_ms(queued_at));

        let parameters = services.attached.parameters(terms.agent);
        let consumption = Consumption {
            parameters,
            live_mg_per_kwh: services.live_mg_per_kwh(),
        };
        self.change(|call| {
            call.started = Some(monotonic());
            call.consumption = consumption;
        });
        let started_us = monotonic_us();
        let state = services
            .attached
            .model(terms.agent)
            .map(|model| model.state);

        // If the owner's checks can block an answer, nothing is published until they have passed.
        let checks = pending.checks.take();
        let can_block = checks.as_ref().is_some_and(|it| it.checks.can_block());
        let new_draft = |head| Draft::new(head, prompt, checks.is_some());
        let mut draft = None;
        let mut budget = WaitBudget::FULL;
        let outcome = loop {
            match pending.next().await {
                Ok(Chunk {
                    head,
                    file,
                    listing,
                    bytes,
                }) => {
                    if draft.is_none() {
                        self.with_call(|call| call.file = file);
                        if head.is_none_or(Head::is_success) {
                            self.host.count_call(account, terms, listing);
                        }
                    }

                    let draft = draft.get_or_insert_with(|| new_draft(head.unwrap_or(Head::TEXT)));
                    let usage = self.add(draft, &bytes)?;
                    // Until the first token, the requester can still move the call to another
                    // server.
                    if usage.completion_tokens > 0 && !can_block {
                        self.publish(draft, usage);
                        budget.on_produced(bytes.len());
                        self.wait_for_room(&mut budget).await?;
                    }
                }
                Err(outcome) => break outcome,
            }
        };

        let wall_us = monotonic_us().saturating_sub(started_us);
        if outcome.is_err() {
            executor.count_failure(Some(terms.agent));
            services
                .metrics
                .count_task(TaskOutcome::Stopped, wall_us, 0);
        }
        let outcome = match (outcome, &checks) {
            (Err(error), Some(checks)) => Err(checks.check_error(error).await),
            (outcome, _) => outcome,
        };
        let done = outcome.map_err(|error| error.into_failure(terms.agent))?;

        let mut draft = draft.unwrap_or_else(|| new_draft(Head::TEXT));
        self.add(&mut draft, &done.output)?;
        let usage = draft.meter.finish(done.usage);
        let energy = Energy::of_tokens(usage.tokens(), parameters);
        services
            .metrics
            .count_task(TaskOutcome::Completed, wall_us, energy.energy_mj);

        let flags = match checks.zip(draft.output.take()) {
            Some((checks, output)) => checks
                .check(output)
                .await
                .map_err(|error| Failure::blocked(error.to_string()))?,
            None => Vec::new(),
        };

        self.publish(&mut draft, usage);
        // The time to load a model says nothing about its speed.
        if matches!(state, Some(ModelState::Loaded | ModelState::Unknown)) {
            self.record_speed(terms.agent, usage, wall_us);
        }
        self.host.record_time(account, terms, wall_us);
        Ok(Completed { wall_us, flags })
    }

    /// Waits for the whole request, which has `bytes`.
    async fn receive(&self, bytes: usize) -> Result<Vec<u8>, Failure> {
        let mut changes = self.changes.clone();
        let received = async {
            loop {
                let mut body = None;
                self.with_call(|call| body = call.upload.take());
                if body.is_some() || changes.changed().await.is_err() {
                    return body;
                }
            }
        };

        let limit = GAP_MAX + transfer_time_max(bytes);
        match timeout(limit, received).await {
            Ok(body) => body.ok_or_else(gone),
            Err(_) => Err(Failure::unavailable(format!(
                "the request's {bytes} bytes did not arrive in {} s",
                limit.as_secs()
            ))),
        }
    }

    /// Waits while the requester knows of a replacement or a removal of the model, and this node
    /// does not.
    async fn await_listed_file(&self, open: &Open) -> Result<(), Failure> {
        let services = &self.host.services;
        let serves_file = services
            .attached
            .model(open.terms.agent)
            .is_some_and(|model| model.file.is_some());
        let Some(theirs) = open.listed.filter(|_| serves_file) else {
            return Ok(());
        };

        let mut finals = services.ledger.reader().finals();
        let caught_up = async {
            loop {
                let own = listed_file(&self.host.catalog, open.name)?;
                if own.file == theirs.file || own.height >= theirs.height {
                    return Ok(());
                }
                finals.changed().await.map_err(|_| gone())?;
            }
        };
        timeout(CATCH_UP_WAIT, caught_up).await.map_err(|_| {
            Failure::unavailable(
                "the model was replaced or removed, and the host is still catching up",
            )
        })?
    }

    /// Waits for the caller's turn. A call whose tab is overdue gives up its turn until that is
    /// paid.
    async fn take_slot(&self, open: &Open, account: AccountId) -> Result<Grant, Failure> {
        let terms = open.terms;
        let mut payments = self.host.payments.subscribe();
        let executor = &self.host.executor;
        let priority = executor.priority(&account, open.purpose)?;

        loop {
            let slot = executor
                .acquire_slot(terms.agent, self.key.0, open.token, priority, None)
                .await?;
            if terms.rate.is_zero() || !self.is_overdue(account, terms) {
                return Ok(slot);
            }

            drop(slot);
            let _ = timeout(SILENCE_CHECK, payments.changed()).await;
        }
    }

    /// Returns whether `account` is late with a payment on its tab.
    fn is_overdue(&self, account: AccountId, terms: Terms) -> bool {
        self.host
            .state()
            .tabs
            .of(account, terms, monotonic())
            .tab
            .is_overdue(monotonic())
    }

    /// Waits for a free slot, and offers the job. The wait lasts as long as the requester keeps
    /// asking.
    async fn queue(&self, open: Open, account: AccountId) -> Result<(Grant, Pending), Failure> {
        let slot = self.take_slot(&open, account).await?;
        let agent = open.terms.agent;
        let (NodeId(node), id) = self.key;
        let key = Hash::derive(
            "mesh30k model call v1",
            &[&node.to_le_bytes(), &id.to_le_bytes()],
        );
        let offer = Offer {
            endpoint: Some(open.endpoint),
            ..Offer::new(OfferKind::Task, key, open.body)
        };
        let offered = self
            .host
            .services
            .attached
            .offer_when_free(agent, offer, Origin::Account(account))
            .await;
        Ok((slot, offered.map_err(|error| error.into_failure(agent))?))
    }

    /// Appends bytes to the draft, and returns the usage so far. Fails if the host has no room for
    /// them.
    ///
    /// Backpressure does not bound an answer that is published as a whole, because that frees its
    /// slot first.
    fn add(&self, draft: &mut Draft, bytes: &[u8]) -> Result<Usage, Failure> {
        let usage = draft.add(bytes)?;
        self.with_call(|call| call.draft_bytes = draft.memory_bytes());
        let is_own = self.key.0 == self.host.services.me();
        self.host.state().check_answer_room(self.key, is_own)?;
        Ok(usage)
    }

    fn publish(&self, draft: &mut Draft, usage: Usage) {
        self.change(|call| {
            call.head = Some(draft.head);
            call.outbox.push(&std::mem::take(&mut draft.held), usage);
            call.draft_bytes = draft.memory_bytes();
        });
    }

    /// Waits until the requester has read enough.
    async fn wait_for_room(&self, budget: &mut WaitBudget) -> Result<(), Failure> {
        let mut changes = self.changes.clone();
        let begun_us = monotonic_us();
        let waited = timeout(budget.left(), async {
            while self.is_outbox_full() && changes.changed().await.is_ok() {}
        })
        .await;

        budget.on_waited(Duration::from_micros(
            monotonic_us().saturating_sub(begun_us),
        ));
        waited.map_err(|_| Failure::failed("the requester reads the answer too slowly"))
    }

    fn is_outbox_full(&self) -> bool {
        self.host
            .state()
            .calls
            .get(&self.key)
            .is_some_and(|call| call.outbox.bytes() > UNREAD_BYTES_MAX)
    }

    fn record_speed(&self, agent: AgentId, usage: Usage, wall_us: u64) {
        if let Some(agent) = self.host.state().agents.get_mut(&agent)
            && usage.completion_tokens >= MEASURED_TOKENS_MIN
        {
            let sample = u64::from(usage.completion_tokens) * 1_000_000 / wall_us.max(1);
            agent.tokens_per_s =
                u32::try_from((agent.tokens_per_s.map_or(sample, u64::from) * 3 + sample) / 4).ok();
        }
    }

    /// Returns when the call is closed. Closes it if the requester has been silent for too long.
    async fn abandoned(&self) {
        let mut changes = self.changes.clone();
        let closed = async { while changes.changed().await.is_ok() {} };
        let silent = async {
            while self.is_requester_active() {
                sleep(SILENCE_CHECK).await;
            }
            self.host.close(self.key, true);
        };

        tokio::select! {
            biased;
            () = closed => {}
            () = silent => {}
        }
    }

    /// Returns whether the call is open, and its requester has read or paid recently.
    fn is_requester_active(&self) -> bool {
        let heard = self
            .host
            .state()
            .calls
            .get(&self.key)
            .map(|call| call.heard);
        heard.is_some_and(|heard| monotonic().since_ms(heard) < SILENCE_MAX_MS)
    }

    fn change(&self, change: impl FnOnce(&mut Call)) {
        self.with_call(|call| {
            change(call);
            call.notify();
        });
    }

    fn with_call(&self, act: impl FnOnce(&mut Call)) {
        // The requester may have reused the id of a closed call.
        if let Some(call) = self
            .host
            .state()
            .calls
            .get_mut(&self.key)
            .filter(|_| self.changes.has_changed().is_ok())
        {
            act(call);
        }
    }
}

impl Draft {
    fn new(head: Head, prompt: Prompt, is_checked: bool) -> Self {
        let output = is_checked.then(|| Output::new(head));
        Self {
            head,
            meter: prompt.meter(head),
            held: Vec::new(),
            total_bytes: 0,
            output,
        }
    }

    /// Estimates the draft's memory. The checks have their own copy of the answer.
    const fn memory_bytes(&self) -> usize {
        self.held.len()
            + if self.output.is_some() {
                self.total_bytes
            } else {
                0
            }
    }

    /// Appends bytes, and returns the usage so far.
    fn add(&mut self, bytes: &[u8]) -> Result<Usage, Failure> {
        self.total_bytes += bytes.len();
        if self.total_bytes > ANSWER_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the answer exceeds the limit of {ANSWER_BYTES_MAX} bytes"
            )));
        }
        self.held.extend_from_slice(bytes);
        self.output.iter_mut().for_each(|output| output.feed(bytes));
        Ok(self.meter.feed(bytes))
    }
}
