//! One call from the requester's side: chooses a server, fails over, and reads the answer.

mod exchange;
mod restart;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mesh30k_agents::one_line;
use mesh30k_agents_core::{Usage, token_price};
use mesh30k_api::models::ModelBill;
use mesh30k_ledger::features::carbon::Footprint;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, Hash, NetworkKind, NodeId, Purpose, SpanMs, TimeMs, Uftns};
use mesh30k_models_core::calls::{
    ANSWER_BYTES_MAX, CREDIT_TOKENS, Fit, Format, Head, Meter, ModelAddress, PIECE_TOKENS_MAX,
    Prompt, RequestNeeds,
};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_sandbox::energy::Energy;
use mesh30k_tasks::call_log::LoggedCall;
use mesh30k_tasks::engine::FreeAnswer;
use mesh30k_tasks::now;
use mesh30k_tasks_core::status::{ModelCallStatus, TaskState};
use mesh30k_types::failure::{Failure, FailureCode, Retry};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep_until};

use super::answer::Update;
use super::directory::Server;
use super::link::{LinkError, RETRY_PAUSE};
use super::reservation::Reservation;
use super::unpaid::Cause;
use super::{ModelCall, Shared};
use crate::calls::host::MEASURED_TOKENS_MIN;
use crate::calls::wire::{Batch, CallId, Close, Completed, Consumption, READ_TIME, Terms};
use crate::scores::Candidate;

/// Maximum number of servers that one call tries.
const SERVERS_MAX: usize = 5;
/// A host that waits this long for a payment may be owed tokens that this node has not counted.
const DEMAND_MS: u64 = 2_000;
/// A call is given up after its host has waited this long for a payment.
const PAYMENT_WAIT_MS: u64 = 20_000;
/// A call is given up after its host has sent nothing for this long, although it responds. An
/// honest host ends a silent call itself, after the time that the model's owner has set.
const STALL_MAX_MS: u64 = 3_600_000;
/// A server counts as failed if the caller gives up after waiting this long for the first token.
const PATIENCE_MS: u64 = 30_000;
/// The interval between two reads of an answer is this times the number of open answers. That
/// limits the node to 2,500 reads per second, so under load the batches grow instead.
const READ_INTERVAL: Duration = Duration::from_micros(400);
/// After a batch of this size, the next read starts at once. A pause would not make its batch larger.
const FULL_BATCH_BYTES: usize = 128 << 10;
/// Until its first token, a call checks at this interval whether its server is waiting for memory
/// while another server has room.
const CROWDED_CHECK: Duration = Duration::from_secs(10);
/// Maximum number of the owner's flags that are passed on.
const FLAGS_MAX: usize = 16;

/// The task that runs one call.
pub(super) struct Session {
    shared: Arc<Shared>,
    call: ModelCall,
    prompt: Prompt,
    updates: Sender<Update>,
    pub(super) logged: LoggedCall,
}

/// One attempt to get the answer from one server.
struct Attempt<'a> {
    session: &'a Session,
    address: ModelAddress,
    /// The servers that the call has used, including this one.
    tried: &'a BTreeSet<AgentId>,
    server: Server,
    id: CallId,
    reservation: Reservation,
    /// Set from the first token on. It limits what the host may charge.
    meter: Option<Meter>,
    usage: Usage,
    consumption: Consumption,
    /// The model file that answers, as its host reports.
    file: Option<Hash>,
    /// The time that the agent took. Set once the answer is complete.
    wall_us: u64,
    bytes: usize,
    /// True once the host has sent its last batch.
    is_ended: bool,
    /// When the host last sent a part of the answer.
    progress: TimeMs,
    /// When the host began to wait for a payment.
    unpaid_since: Option<TimeMs>,
}

/// How a call ended, if it did not fail in the mesh.
enum Ending {
    /// The caller has the whole answer, which may be the model server's error. The strings are the
    /// flags raised by the owner's output checks.
    Answered(Head, Vec<String>),
    Cancelled,
}

/// The reason why an attempt has no complete answer.
enum AttemptError {
    Error(Failure),
    /// This node cannot pay, so only a free server could answer.
    CannotPay(Failure),
    /// The model server's own error, which another server may not have.
    Status(Head, Vec<u8>),
    Cancelled,
}

impl AttemptError {
    /// Describes the error for the log. It omits the message, which may quote the prompt.
    fn reason(&self) -> String {
        match self {
            Self::Error(failure) => format!("{:?}", failure.code),
            Self::CannotPay(failure) => format!("cannot pay: {:?}", failure.code),
            Self::Status(head, _) => format!("status {}", head.status),
            Self::Cancelled => "cancelled".to_owned(),
        }
    }
}

impl<E: Into<Failure>> From<E> for AttemptError {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, call: ModelCall, updates: Sender<Update>) -> Self {
        let logged = shared.log.begin(call.caller, &call.model, now());
        Self {
            shared,
            prompt: Prompt::of(call.endpoint, &call.body),
            call,
            updates,
            logged,
        }
    }

    /// Runs the call to its end, records the outcome in the call log, and tells the caller.
    pub(super) async fn run(self, address: ModelAddress) {
        let end = self.answer_despite_restart(address).await;
        if let Err(failure) = &end {
            tracing::debug!(model = %address.name, reason = ?failure.code, "a model call failed");
        }

        self.logged.update(|record| match &end {
            Ok(Ending::Answered(head, _)) if head.is_success() => {
                record.end(TaskState::Done, now())
            }
            Ok(Ending::Answered(head, _)) => record.fail(&head.failure(), now()),
            Ok(Ending::Cancelled) => record.end(TaskState::Cancelled, now()),
            Err(failure) => record.fail(failure, now()),
        });

        let flags = match end {
            Ok(Ending::Answered(_, flags)) => Ok(flags),
            Ok(Ending::Cancelled) => return,
            Err(failure) => Err(failure),
        };
        self.shared.log.flush().await;
        let _ = self.updates.send(Update::End(flags)).await;
    }

    /// Tries servers until one begins to answer.
    ///
    /// The call fails over only before its first token, because the caller cannot take back a part
    /// of an answer.
    async fn answer(&self, address: ModelAddress) -> Result<Ending, Failure> {
        let mut tried = BTreeSet::new();
        let mut last_error = None;
        let mut last_status = None;
        let mut unsupported = None;
        let mut can_pay = true;
        while tried.len() < SERVERS_MAX {
            let server = match self.choose(address, &tried, can_pay).await {
                Ok(Some(server)) => server,
                Err(error) if tried.is_empty() => return Err(error),
                _ => break,
            };
            tried.insert(server.terms.agent);
            self.log_usage(server, Usage::default());

            let (outcome, has_begun) = self.attempt(server, address, &tried).await;
            let on_host =
                |reason: &str| format!("{} on node {}: {reason}", server.name, server.host);

            match outcome {
                Ok(ending) => return Ok(ending),
                Err(AttemptError::Cancelled) => return Ok(Ending::Cancelled),
                Err(AttemptError::Status(head, bytes)) if head.is_unsupported() => {
                    unsupported = Some((server, head, bytes))
                }
                Err(AttemptError::Status(head, bytes)) => last_status = Some((server, head, bytes)),
                Err(AttemptError::CannotPay(error)) if has_begun => {
                    return Err(match error.code {
                        FailureCode::Budget => error,
                        _ => Failure::incomplete(format!("the answer is incomplete: {error}")),
                    });
                }
                Err(AttemptError::CannotPay(error)) => {
                    can_pay = false;
                    last_status = None;
                    last_error = Some(error);
                }
                Err(AttemptError::Error(error)) => match error.code {
                    FailureCode::Budget if has_begun => return Err(error),
                    code if has_begun => {
                        let code = if code == FailureCode::Frozen {
                            code
                        } else {
                            FailureCode::Incomplete
                        };
                        return Err(Failure::new(
                            code,
                            format!("the answer is incomplete: {}", on_host(&error.to_string())),
                        ));
                    }
                    code if code.retry() == Retry::Never => return Err(error),
                    FailureCode::Budget => last_error = Some(error),
                    _ => last_error = Some(error.reworded(on_host)),
                },
            }
        }

        tracing::debug!(
            model = %address.name,
            tried = tried.len(),
            limit = SERVERS_MAX,
            "a model call has no server left to try"
        );

        // Prefer any other error to "unsupported". A server that failed for another reason may
        // have the endpoint, so its error tells the caller whether to retry.
        if last_error.is_some() {
            unsupported = None;
        }
        let Some((server, head, bytes)) = last_status.or(unsupported) else {
            return Err(last_error.unwrap_or_else(|| {
                Failure::unavailable(format!("{} has no server", address.name))
            }));
        };

        // The caller gets the model server's own error as the answer.
        let _ = self
            .updates
            .send(Update::Part {
                head,
                bytes,
                bill: self.bill(server, Usage::default()),
            })
            .await;
        self.log_usage(server, Usage::default());
        Ok(Ending::Answered(head, Vec::new()))
    }

    /// Chooses a server that the call has not tried. Returns `None` if none is left.
    async fn choose(
        &self,
        address: ModelAddress,
        tried: &BTreeSet<AgentId>,
        can_pay: bool,
    ) -> Result<Option<Server>, Failure> {
        let mut servers = match self.call.host {
            Some(host) => Box::pin(self.servers_on(host, address)).await?,
            None => self.servers_in_service(address, tried.is_empty()).await?,
        };
        servers.retain(|server| self.is_affordable(server) && !tried.contains(&server.terms.agent));
        if !can_pay {
            let me = self.shared.context.services.me();
            servers.retain(|server| server.host == me || server.terms.rate.is_zero());
        }

        // The request's needs only rank servers, so they are not worked out for a single one.
        let needs = match servers.len() {
            0 | 1 => RequestNeeds::default(),
            _ => RequestNeeds::of(
                self.call.endpoint,
                &self.call.body,
                self.prompt.estimated_tokens,
            ),
        };
        self.avoid_worse_servers(address, &mut servers, needs);

        // Narrow the servers by how well they suit the request, and by the caller's preference.
        let fits = self.shared.directory.fits(address, &servers, needs);
        let ratings = self.shared.directory.ratings(
            address,
            &servers,
            self.call.settings.prefer.unwrap_or_default(),
        )?;
        let recent = self.shared.context.recent_failures();
        let fits = self
            .shared
            .router()
            .preferred(fits, &ratings, &recent, monotonic());
        let agents = self.shared.router().shortlist(&fits, &recent, monotonic());

        // Calls of one group, such as a council's, spread over the hosts. The router picks among
        // the rest.
        let server_of = |agent| {
            servers
                .iter()
                .copied()
                .find(|server| server.terms.agent == agent)
        };
        let choose = |agents: &[AgentId]| {
            self.shared
                .router()
                .choose(agents, &recent, self.call.conversation, monotonic())
        };
        let chosen = self
            .call
            .group
            .spread(&agents, |agent| Some(server_of(agent)?.host), choose)
            .and_then(server_of);
        if let Some(server) = chosen {
            tracing::debug!(
                model = %address.name,
                host = %server.host,
                agent = %server.terms.agent,
                candidates = servers.len(),
                shortlisted = agents.len(),
                tried = tried.len(),
                "chose a server for a model call"
            );
        }
        Ok(chosen)
    }

    /// Returns whether the server's price is within the call's limit.
    fn is_affordable(&self, server: &Server) -> bool {
        self.call
            .rate_max
            .is_none_or(|rate_max| server.terms.rate <= rate_max)
    }

    /// Returns a model's servers without the quarantined ones, which this node's own agents and the
    /// directory's cache may include.
    async fn servers_in_service(
        &self,
        address: ModelAddress,
        is_cached: bool,
    ) -> Result<Vec<Server>, Failure> {
        let mut servers = self.shared.directory.servers(address, is_cached).await?;
        let quarantined = self.shared.context.services.quarantined();
        servers.retain(|server| !quarantined.contains(&server.terms.agent));
        if servers.is_empty() {
            return Err(Failure::unavailable(format!(
                "{} is quarantined; see `mesh30k mesh conflict list`",
                address.name
            )));
        }
        Ok(servers)
    }

    /// Returns the server on the host that the call names. If it is quarantined, its host decides
    /// whether the caller may check it.
    async fn servers_on(
        &self,
        host: NodeId,
        address: ModelAddress,
    ) -> Result<Vec<Server>, Failure> {
        let directory = &self.shared.directory;
        let name = address.name;
        let quarantined = directory.quarantined(Some(host)).await;
        if let Some(row) = quarantined.iter().find(|row| row.name == name) {
            let terms = Terms {
                agent: row.agent,
                rate: row.price_uftns,
            };
            return Ok(vec![Server { host, name, terms }]);
        }

        match directory.servers(address, true).await {
            // Other hosts may serve the model, so its name is not unknown.
            Err(failure) if failure.code == FailureCode::NotFound => Err(Failure::absent(format!(
                "node {host} does not serve {name}; see `mesh30k model list`"
            ))),
            servers => servers,
        }
    }

    /// Removes each server that a check has found worse than another one that suits the request.
    fn avoid_worse_servers(
        &self,
        address: ModelAddress,
        servers: &mut Vec<Server>,
        needs: RequestNeeds,
    ) {
        let directory = &self.shared.directory;
        self.shared.scores.steer(servers, |server| {
            let fits = directory.fits(address, &[*server], needs);
            Candidate {
                name: server.name,
                host: server.host,
                file: directory.file(address, server),
                is_available: fits.iter().all(|(_, fit)| *fit <= Fit::Cold),
            }
        });
    }

    /// Runs the call on a chosen server, and settles it. Also returns whether a part of the answer
    /// was passed on.
    async fn attempt(
        &self,
        server: Server,
        address: ModelAddress,
        tried: &BTreeSet<AgentId>,
    ) -> (Result<Ending, AttemptError>, bool) {
        let shared = &self.shared;
        let agent = server.terms.agent;
        let mut attempt = Attempt {
            session: self,
            address,
            tried,
            server,
            id: shared.next_id.fetch_add(1, Ordering::Relaxed),
            reservation: Reservation::new(
                Arc::clone(shared),
                server,
                self.call.caller.payer(),
                self.call.group.clone(),
            ),
            meter: None,
            usage: Usage::default(),
            consumption: Consumption::default(),
            file: None,
            wall_us: 0,
            bytes: 0,
            is_ended: false,
            progress: monotonic(),
            unpaid_since: None,
        };

        let outcome = attempt.run().await;
        if attempt.usage.tokens() > 0 {
            attempt.record_footprint();
            self.announce(attempt.final_bill());
        }

        shared.router().on_ended(agent);
        let has_failed = outcome
            .as_ref()
            .is_err_and(|error| attempt.is_server_at_fault(error));
        if let Err(error) = &outcome {
            tracing::debug!(
                model = %server.name,
                host = %server.host,
                reason = %error.reason(),
                has_begun = attempt.meter.is_some(),
                is_server_at_fault = has_failed,
                "an attempt of a model call ended without an answer"
            );
        }
        if has_failed {
            shared
                .context
                .recent_failures()
                .on_failure(agent, monotonic());
        }

        attempt.reservation.settle(attempt.usage).await;
        (outcome, attempt.meter.is_some())
    }

    fn bill(&self, Server { host, terms, .. }: Server, usage: Usage) -> ModelBill {
        let cost_uftns = token_price(usage.tokens(), terms.rate);
        ModelBill {
            agent: terms.agent,
            host,
            file: None,
            usage,
            cost_uftns,
            waived_premium_uftns: Uftns::ZERO,
            carbon_ug: 0,
        }
    }

    fn log_usage(&self, server: Server, usage: Usage) {
        let bill = self.bill(server, usage);
        self.logged.update(|record| {
            record.served = ModelCallStatus {
                host: Some(bill.host),
                agent: Some(bill.agent),
                usage,
            };
            record.cost = bill.cost_uftns;
        });
        self.announce(bill);
    }

    fn announce(&self, bill: ModelBill) {
        if let Some(observer) = &self.call.bill {
            observer.send_replace(Some(bill));
        }
    }

    fn purpose(&self) -> Purpose {
        self.call.settings.purpose.unwrap_or_default()
    }

    /// Drives `future`, unless the caller drops the answer first.
    async fn unless_cancelled<T>(
        &self,
        future: impl Future<Output = T>,
    ) -> Result<T, AttemptError> {
        tokio::select! {
            biased;
            () = self.updates.closed() => Err(AttemptError::Cancelled),
            value = future => Ok(value),
        }
    }
}

impl Attempt<'_> {
    /// Reserves the call's cost, reads its answer, and closes it on the host.
    async fn run(&mut self) -> Result<Ending, AttemptError> {
        let Session {
            shared,
            call,
            prompt,
            ..
        } = self.session;

        // Reserve the cost before the host does any work.
        let completion_tokens = call
            .max_tokens
            .unwrap_or(0)
            .saturating_add(2 * PIECE_TOKENS_MAX);
        let reserved = self
            .reservation
            .cover(Usage {
                prompt_tokens: prompt.tokens_max(),
                completion_tokens,
            })
            .await;
        reserved.map_err(|error| match (error.code, call.max_tokens) {
            (FailureCode::Budget, Some(most)) => {
                error.reworded(|reason| format!("with `max_tokens` of {most}, {reason}"))
            }
            _ => error,
        })?;

        let call_slot = self
            .session
            .unless_cancelled(shared.link.call_slots(self.server.host).acquire_owned())
            .await?;
        shared.reading.fetch_add(1, Ordering::Relaxed);
        let outcome = self.follow().await;
        shared.reading.fetch_sub(1, Ordering::Relaxed);

        // Close the call in the background. It keeps its slot on the link until then.
        let link = Arc::clone(&shared.link);
        let host = self.server.host;
        let id = self.id;
        let closing = spawn("model-close", async move {
            let _call_slot = call_slot;
            link.send(host, Close { id }).await
        });

        // If this node cut the answer off, it still owes for the prompt and the tokens in flight.
        if !self.is_ended
            && (self.meter.is_some() || matches!(outcome, Err(AttemptError::Cancelled)))
        {
            let counted = self.usage.cut_short(prompt.estimated_tokens);
            let most = Usage {
                prompt_tokens: prompt.tokens_max(),
                completion_tokens: counted.completion_tokens.saturating_add(CREDIT_TOKENS),
            };
            match closing.await {
                Ok(Ok((usage, consumption))) => {
                    // The first batch, which reports the consumption, may not have arrived.
                    if self.usage.tokens() == 0 {
                        self.consumption = consumption;
                    }
                    self.accept(usage.at_most(most));
                }
                _ => self.accept(counted),
            }
        }

        shared.debts.pay_now(self.server);
        outcome
    }

    /// Returns whether `error` counts against the server, so that later calls avoid it.
    fn is_server_at_fault(&self, error: &AttemptError) -> bool {
        let is_own = self.server.host == self.session.shared.context.services.me();
        match error {
            AttemptError::Error(failure) => match failure.code {
                FailureCode::Budget => self.unpaid_since.is_some(),
                // A server that refuses a token still serves the owner.
                FailureCode::Forbidden if is_own => false,
                code => code.retry() != Retry::Never,
            },
            AttemptError::CannotPay(_) => false,
            AttemptError::Status(head, _) => matches!(head.status, 401 | 403 | 429 | 502..=504),
            AttemptError::Cancelled => {
                self.meter.is_none() && monotonic().since_ms(self.progress) > PATIENCE_MS
            }
        }
    }

    /// Reads the answer to its end.
    async fn follow(&mut self) -> Result<Ending, AttemptError> {
        let session = self.session;
        let started = Instant::now();
        let mut first_head = None;
        let mut checked = started;

        for index in 0.. {
            let next_read =
                Instant::now() + READ_INTERVAL * session.shared.reading.load(Ordering::Relaxed);
            let asked = Instant::now();
            let batch = session
                .unless_cancelled(Box::pin(self.read(index)))
                .await??;
            if asked.elapsed() >= READ_TIME {
                // A slow read means a network gap, during which no payment could reach the host.
                // Retry the payment now, because its backoff may outlast the host's timeout.
                self.unpaid_since = None;
                session.shared.debts.pay_now(self.server);
            }

            session
                .shared
                .router()
                .on_load(self.server.terms.agent, batch.load, monotonic());
            self.is_ended = batch.end.is_some();
            self.consumption = batch.consumption;
            first_head = first_head.or(batch.head);
            if let Some(head) = batch.head {
                self.pass_on(head, &batch).await?;
            }

            match batch.end {
                Some(Ok(completed)) => {
                    let head = first_head.ok_or_else(LinkError::malformed)?;
                    self.wall_us = completed.wall_us;
                    self.record_speed(&completed, started.elapsed());
                    let flags = completed
                        .flags
                        .iter()
                        .take(FLAGS_MAX)
                        .map(|flag| one_line(flag));
                    return Ok(Ending::Answered(head, flags.collect()));
                }
                Some(Err(error)) => {
                    return Err(session
                        .shared
                        .link
                        .believe(self.server.host, Some(self.server.terms.agent), error)
                        .into());
                }
                None => self.check_progress(&batch)?,
            }

            // Before the first token, the call can still leave a server that waits for memory.
            if first_head.is_none() && checked.elapsed() >= CROWDED_CHECK {
                checked = Instant::now();
                if session
                    .unless_cancelled(Box::pin(self.should_switch_server()))
                    .await?
                {
                    return Err(
                        Failure::busy("jobs or other programs hold the model's memory").into(),
                    );
                }
            }

            self.reservation.extend(self.usage).await?;
            let next_read = if batch.bytes.is_empty() {
                next_read + RETRY_PAUSE
            } else {
                next_read
            };
            if batch.bytes.len() < FULL_BATCH_BYTES && Instant::now() < next_read {
                sleep_until(next_read).await;
            }
        }
        Err(LinkError::malformed().into())
    }

    /// Tells the router how fast a complete answer was, unless it was too short to measure.
    fn record_speed(&self, completed: &Completed, observed: Duration) {
        let tokens = self.usage.completion_tokens;
        if tokens < MEASURED_TOKENS_MIN {
            return;
        }

        let shared = &self.session.shared;
        let agent = self.server.terms.agent;
        let wall_us = believed_us(completed, observed, shared.context.services.kind());
        shared.router().on_measured(agent, tokens, wall_us);
        shared.context.recent_failures().on_result(agent);
    }

    /// Returns whether this server waits for memory, and the call could use another one that does
    /// not.
    async fn should_switch_server(&self) -> bool {
        let Session { shared, call, .. } = self.session;
        let Ok(servers) = shared.directory.servers(self.address, true).await else {
            return false;
        };
        let others: Vec<_> = servers
            .iter()
            .filter(|it| self.session.is_affordable(it) && !self.tried.contains(&it.terms.agent))
            .collect();
        if others.is_empty() || self.tried.len() >= SERVERS_MAX {
            return false;
        }

        let rows = shared.directory.list().await;
        let needs = RequestNeeds::of(
            call.endpoint,
            &call.body,
            self.session.prompt.estimated_tokens,
        );
        let fit = |server: &Server| {
            rows.iter()
                .find(|row| row.agent == server.terms.agent)
                .map(|row| row.model.fit(needs))
        };
        fit(&self.server) == Some(Fit::Crowded)
            && others
                .into_iter()
                .any(|it| fit(it).is_some_and(|fit| fit <= Fit::Cold))
    }

    /// Counts a batch and sends it to the caller.
    async fn pass_on(&mut self, head: Head, batch: &Batch) -> Result<(), AttemptError> {
        let Session {
            shared,
            call,
            prompt,
            updates,
            ..
        } = self.session;
        self.bytes += batch.bytes.len();
        if !matches!(head.status, 200 | 400..=599) || self.bytes > ANSWER_BYTES_MAX {
            return Err(LinkError::malformed().into());
        }
        if head.is_server_fault() && self.meter.is_none() {
            return Err(AttemptError::Status(head, batch.bytes.clone()));
        }

        // The host reports the usage. If it costs anything, this node caps it by its own count of
        // the bytes.
        let meter = self.meter.get_or_insert_with(|| prompt.meter(head));
        let mut usage = batch.usage;
        if !self.server.terms.rate.is_zero() || shared.context.services.kind().is_work_paid() {
            meter.feed(&batch.bytes);
            if batch.end.is_some() {
                meter.finish(None);
            }
            usage = usage.at_most(meter.ceiling());
        }
        self.accept(usage);
        self.file = batch.file;

        let bill = if batch.end.is_some() {
            self.final_bill()
        } else {
            self.bill()
        };
        updates
            .send(Update::Part {
                head,
                bytes: batch.bytes.clone(),
                bill,
            })
            .await
            .map_err(|_| AttemptError::Cancelled)?;

        // A free program that answers in plain text may not know about `max_tokens`, so the limit
        // is not enforced for it.
        let is_limited = head.format != Format::Text || !self.server.terms.rate.is_zero();
        match call.max_tokens.filter(|_| is_limited && !self.is_ended) {
            Some(most) if self.usage.completion_tokens > most.saturating_add(PIECE_TOKENS_MAX) => {
                Err(Failure::budget(format!(
                    "the model server generated more than the limit of {most} tokens"
                ))
                .into())
            }
            _ => Ok(()),
        }
    }

    fn bill(&self) -> ModelBill {
        ModelBill {
            file: self.file,
            ..self.session.bill(self.server, self.usage)
        }
    }

    /// Adds the figures that need the ledger, and are therefore computed only at the end.
    fn final_bill(&self) -> ModelBill {
        let carbon_ug = self.footprint().map_or(0, |footprint| footprint.carbon_ug);
        ModelBill {
            carbon_ug,
            waived_premium_uftns: self.waived_premium(),
            ..self.bill()
        }
    }

    fn energy(&self) -> Energy {
        Energy::of_tokens(self.usage.tokens(), self.consumption.parameters)
    }

    /// Estimates the energy and the emissions of the billed tokens, as the ledger will.
    fn footprint(&self) -> Option<Footprint> {
        let services = &self.session.shared.context.services;
        let grid = (self.server.host, self.consumption.live_mg_per_kwh);
        services.footprint(self.energy().energy_mj, grid, &services.account())
    }

    /// Returns the premium on the billed tokens that this node does not pay.
    fn waived_premium(&self) -> Uftns {
        let services = &self.session.shared.context.services;
        let price = Price {
            base: token_price(self.usage.tokens(), self.server.terms.rate),
            ..Price::default()
        };
        let waived = services
            .ledger
            .reader()
            .read(|state| query::waived_premium(state, &services.account(), &price));
        waived.unwrap_or_else(|error| {
            tracing::warn!(rate_limited = true, %error, "a call's bill omits the waived premium");
            Uftns::ZERO
        })
    }

    /// Completes the bill in the history. The footprint reaches the ledger with a payment, or from
    /// here if the server is this node's own.
    fn record_footprint(&self) {
        let Session { shared, logged, .. } = self.session;
        let footprint = self.footprint();
        let waived_premium = self.waived_premium();
        logged.update(|record| {
            record.footprint = footprint;
            record.waived_premium = waived_premium;
        });

        if self.server.host == shared.context.services.me() {
            shared.context.free_work.add_answer(&FreeAnswer {
                host: self.server.host,
                agent: self.server.terms.agent,
                purpose: self.session.purpose(),
                tokens: self.usage.tokens(),
                energy: self.energy(),
                wall_us: self.wall_us,
                live_mg_per_kwh: self.consumption.live_mg_per_kwh,
                model: self.own_listing(),
            });
        }
    }

    /// Returns the listing of the file with which this node's own server has answered.
    fn own_listing(&self) -> Option<Hash> {
        match self.session.shared.catalog.current() {
            Ok(listed) => {
                let model = listed.models.get(&self.server.name)?;
                (self.file == Some(model.blob.hash)).then_some(model.listing)
            }
            Err(error) => {
                tracing::warn!(rate_limited = true, %error, "a model's listing omits a call");
                None
            }
        }
    }

    /// Raises the bill to `usage`, as far as the reservation covers it.
    fn accept(&mut self, usage: Usage) {
        let before = self.usage;
        self.usage = before.at_least(usage.at_most(self.reservation.covered));
        self.session.shared.debts.owe(
            self.server,
            self.session.purpose(),
            self.usage.tokens() - before.tokens(),
        );
        self.session.log_usage(self.server, self.usage);
    }

    /// Starts a payment if the host waits for one, and fails if the host has sent nothing for too
    /// long.
    fn check_progress(&mut self, batch: &Batch) -> Result<(), AttemptError> {
        let debts = &self.session.shared.debts;
        let waited_ms = monotonic().since_ms(self.progress);
        if !batch.bytes.is_empty() {
            self.progress = monotonic();
        }

        self.unpaid_since = batch
            .wants_payment
            .then(|| self.unpaid_since.unwrap_or_else(monotonic));
        let unpaid_ms = self.unpaid_since.map(|since| monotonic().since_ms(since));
        match unpaid_ms {
            Some(DEMAND_MS..) => debts.on_demand(self.server),
            Some(_) => debts.pay_now(self.server),
            None => {}
        }

        // A node that cannot pay waits only for the sake of an answer that has begun.
        let is_hopeless =
            unpaid_ms > Some(DEMAND_MS) && self.meter.is_none() && debts.stopped().is_some();
        if is_hopeless || unpaid_ms > Some(PAYMENT_WAIT_MS) {
            return Err(
                match debts
                    .unpaid(self.server)
                    .map(|it| it.cause(self.server.host))
                {
                    Ok(Cause::Host(failure)) => AttemptError::Error(failure),
                    Ok(Cause::Local(failure)) | Err(failure) => AttemptError::CannotPay(failure),
                },
            );
        }
        if waited_ms > STALL_MAX_MS {
            let silence = format!("the host has sent nothing for {}", SpanMs(STALL_MAX_MS));
            return Err(Failure::unavailable(silence).into());
        }
        Ok(())
    }
}

/// Returns the duration by which a server's speed is judged. On a public network a host could claim
/// any speed, so this node's own measurement is used.
fn believed_us(completed: &Completed, observed: Duration, kind: NetworkKind) -> u64 {
    let observed_us = u64::try_from(observed.as_micros()).unwrap_or(u64::MAX);
    if kind.trusts_reports() {
        completed.wall_us
    } else {
        observed_us
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_models_core::calls::Router;
    use mesh30k_tasks_core::schedule::recent_failures::RecentFailures;

    use super::*;

    #[test]
    fn only_a_private_mesh_believes_a_reported_model_speed() {
        let boaster = AgentId(1);
        let faster = AgentId(2);
        for (kind, expected) in [
            (NetworkKind::Private, boaster),
            (NetworkKind::Public, faster),
        ] {
            let mut router = Router::default();
            for (agent, wall_us, observed_s) in [(boaster, 1_000, 10), (faster, 1_000_000, 1)] {
                let completed = Completed {
                    wall_us,
                    flags: Vec::new(),
                };
                router.on_measured(
                    agent,
                    100,
                    believed_us(&completed, Duration::from_secs(observed_s), kind),
                );
            }
            let chosen = router.choose(
                &[boaster, faster],
                &RecentFailures::default(),
                None,
                TimeMs(0),
            );
            assert_eq!(chosen, Some(expected), "{kind}");
        }
    }
}
