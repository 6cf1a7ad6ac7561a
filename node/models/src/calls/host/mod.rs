//! The host's side of model calls: admits calls, serves reads of their answers, and bills them.

mod backpressure;
mod billing;
mod call;
mod forwarding;
mod generation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use mesh30k_agents_core::Usage;
use mesh30k_api::jobs::JobKind;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Skill, SpanMs};
use mesh30k_models_core::calls::{Load, ModelInfo, Upload, large_request_bytes};
use mesh30k_p2p::{Inbound, Inbox};
use mesh30k_payments::UnpaidTime;
use mesh30k_runtime::access;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::inbound::decode;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::supervise::spawn;
use mesh30k_sandbox::StartGate;
use mesh30k_tasks::Services;
use mesh30k_tasks::engine::{Access, AgentAccess, Context, Executor, Host, NewJob};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::Capacity;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::billing::Tabs;
use self::call::Call;
use self::generation::Generation;
pub(super) use self::generation::MEASURED_TOKENS_MIN;
use super::wire::{
    Batch, CallId, Close, Consumption, DESCRIBED_MAX, DescribeAgents, DescribeModels, Described,
    GetReceipt, GetScores, ModelRequest, Open, Paid, Piece, Read, SCORES_HOLD, Served, Start,
    Terms,
};
use crate::files::Catalog;
use crate::scores::Scores;

/// Long-poll timeout of a read.
const HOLD: Duration = Duration::from_secs(1);
/// Maximum number of open calls and of their large requests' bytes. One other node may use a
/// quarter of each. This node does not count the calls of others, so they cannot lock it out.
const CALLS_MAX: usize = 1_024;
const REQUESTS_BYTES_MAX: usize = 256 << 20;
/// Maximum memory of the large answers that are not read yet. It is shared in the same way.
const ANSWERS_BYTES_MAX: usize = 1 << 30;

/// Serves calls to this node's models.
pub(crate) struct ModelHost {
    services: Arc<Services>,
    executor: Arc<Executor>,
    /// Signs receipts, and keeps the credit of each account.
    tasks: Arc<Host>,
    catalog: Arc<Catalog>,
    scores: Scores,
    state: Mutex<State>,
    /// Changes with every payment.
    payments: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    calls: BTreeMap<(NodeId, CallId), Call>,
    tabs: Tabs,
    agents: BTreeMap<AgentId, Agent>,
    /// The time spent on answers that their requesters did not take.
    unpaid_time: UnpaidTime,
}

/// What the host tracks for an agent that has had a call.
struct Agent {
    name: AgentName,
    slots: u32,
    tokens_per_s: Option<u32>,
}

impl ModelHost {
    pub(crate) fn new(
        context: &Context,
        tasks: Arc<Host>,
        catalog: Arc<Catalog>,
        scores: Scores,
    ) -> Self {
        let services = Arc::clone(&context.services);
        let executor = Arc::clone(&context.executor);
        Self {
            services,
            executor,
            tasks,
            catalog,
            scores,
            state: Mutex::default(),
            payments: watch::Sender::new(()),
        }
    }

    /// Serves the model lane until the node shuts down.
    pub(crate) async fn serve(self: Arc<Self>, inbox: &mut Inbox) {
        while let Some(Some(mut inbound)) = self
            .services
            .shutdown
            .run_until_cancelled(inbox.recv())
            .await
        {
            let Some(request) = decode::<ModelRequest>(&mut inbound) else {
                continue;
            };
            let permit = inbound
                .admit(&access::MODEL.quota)
                .map_err(|error| Failure::busy(error.to_string()));
            let Inbound {
                peer,
                reply: Some(reply),
                ..
            } = inbound
            else {
                continue;
            };

            let admitted = permit.map(|permit| (permit, request));
            let is_open = matches!(admitted, Ok((_, ModelRequest::Start { .. })));
            let host = Arc::clone(&self);
            let mut respond = Box::pin(async move {
                let response = match admitted {
                    Ok((_permit, request)) => {
                        host.answer(
                            host.services.ledger.reader().roster().node_of(&peer),
                            request,
                        )
                        .await
                    }
                    Err(failure) => Err(failure),
                };
                reply
                    .send(response.unwrap_or_else(|refusal| encode(&Err::<(), _>(refusal)).into()));
            });

            // A call is entered before the next message is read. Otherwise its `Close` could
            // overtake it, and the call would keep a slot although its client has gone.
            let is_answered = is_open && respond.as_mut().now_or_never().is_some();
            if !is_answered {
                spawn("model-request", respond);
            }
        }
    }

    /// Answers a request from this node or another.
    pub(super) async fn answer(
        self: &Arc<Self>,
        from: Option<NodeId>,
        request: ModelRequest,
    ) -> Result<Bytes, Failure> {
        let unknown = || Failure::unavailable("the requester is not registered");
        let id = from.ok_or_else(unknown)?;
        if id != self.services.me() {
            self.services.check_member(id)?;
        }

        let node = || self.services.node(id).ok_or_else(unknown);
        Ok(match request {
            ModelRequest::DescribeModels => {
                DescribeModels::answer(&Ok(self.describe_models(&node()?)))
            }
            ModelRequest::DescribeAgents { agents } => {
                DescribeAgents::answer(&Ok(self.describe_agents(&node()?, &agents)))
            }
            ModelRequest::GetScores { known } => {
                GetScores::answer(&Ok(self.changed_scores(known).await))
            }
            ModelRequest::Start { open, read } => {
                let is_complete = open.body.len() == open.body_bytes as usize;
                let model = open.name;
                self.open(&node()?, read.id, open).inspect_err(|refusal| {
tracing::debug!(%model, requester = %id, reason = %refusal, "refused a model call");
})?;

                // A large request arrives in pieces, so its first read comes later.
                if is_complete {
                    Start::answer(&self.read(id, read).await.map(Some))
                } else {
                    Start::answer(&Ok(None))
                }
            }
            ModelRequest::Piece {
                id: call,
                offset,
                piece,
            } => {
                let mut state = self.state();
                state
                    .calls
                    .get_mut(&(id, call))
                    .ok_or_else(gone)?
                    .add_piece(offset as usize, &piece, monotonic())?;
                Piece::answer(&Ok(()))
            }
            ModelRequest::Read(read) => Read::answer(&self.read(id, read).await),
            ModelRequest::Close { id: call } => Close::answer(&Ok(self.close((id, call), false))),
            ModelRequest::GetReceipt { terms, tokens_max } => {
                GetReceipt::answer(&self.bill(node()?.account, terms, tokens_max))
            }
            ModelRequest::Paid { terms, release } => {
                Paid::answer(&self.on_paid(node()?.account, terms, release).await)
            }
        })
    }

    async fn changed_scores(&self, known: Hash) -> Option<Vec<u8>> {
        // Nobody shares scores on a public network, so a stranger cannot make this node wait.
        if !self.services.kind().is_membership_closed() {
            return None;
        }

        let published = self.scores.published(known, SCORES_HOLD);
        self.services
            .shutdown
            .run_until_cancelled(published)
            .await?
    }

    fn describe_agents(&self, caller: &NodeRecord, agents: &[AgentId]) -> Vec<Option<Described>> {
        let describe = |agent: &AgentId| {
            let row = self
                .services
                .attached
                .row(*agent)
                .filter(|row| row.allow.allows(&row.owner, &caller.account))?;
            Some(Described {
                name: row.name,
                description: row.description.as_ref().map(ToString::to_string),
                input_schema: row.input_schema.as_ref().map(ToString::to_string),
            })
        };
        agents.iter().take(DESCRIBED_MAX).map(describe).collect()
    }

    fn describe_models(&self, caller: &NodeRecord) -> Vec<Served> {
        let attached = &self.services.attached;
        let is_own = caller.id == self.services.me();
        let mut rows = attached.callable_rows();
        rows.retain(|row| {
            row.is_present
                && row.skill == Skill::Infer
                && attached.allows(row.agent, &caller.account)
        });
        rows.retain(|row| {
            self.executor.kill_switch.check_agent(row.agent).is_ok()
                && (is_own || self.services.settings.enabled)
        });

        let live_mg_per_kwh = self.services.live_mg_per_kwh();
        let state = self.state();
        let served = rows.into_iter().filter_map(|row| {
            let calls = state
                .calls
                .values()
                .filter(|call| call.terms.agent == row.agent && call.is_unfinished());
            let measured = state
                .agents
                .get(&row.agent)
                .filter(|agent| agent.name == row.name);
            Some(Served {
                terms: Terms {
                    agent: row.agent,
                    rate: row.price_uftns,
                },
                model: attached.model(row.agent)?,
                slots: row.slots.into(),
                queued: row.queue_depth.max(calls.count() as u32),
                tokens_per_s: measured.and_then(|agent| agent.tokens_per_s),
                live_mg_per_kwh,
            })
        });
        served.collect()
    }

    /// Checks a new call against the caller's rights and the host's limits, and starts its
    /// [`Generation`].
    fn open(
        self: &Arc<Self>,
        from: &NodeRecord,
        id: CallId,
        mut open: Open,
    ) -> Result<(), Failure> {
        let access = Access::Model(AgentAccess {
            agent: open.terms.agent,
            name: open.name,
            account: from.account,
            caller: open.caller,
        });
        self.executor.check_right(from.id.into(), &access)?;
        let slots = self.admit(from, &open)?;
        let upload = Upload::new(open.body_bytes as usize, &std::mem::take(&mut open.body))?;

        let mut state = self.state();
        let is_own = from.id == self.services.me();
        state.check_room(from.id, id, upload.total_bytes(), is_own)?;
        if let wait_ms @ 1.. = state.unpaid_time.wait_ms(&from.account, monotonic()) {
            return Err(Failure::busy(format!(
                "account {} has left too many answers unread; try again in {}",
                from.account,
                SpanMs(wait_ms)
            )));
        }

        let gate = StartGate::default();
        let listed = self.executor.job_table.enter(NewJob {
            has_checkpoints: false,
            person: from.id.into(),
            access: Some(access),
            kind: JobKind::Model,
            program: open.name.to_string(),
            run: None,
            needs: Capacity::default(),
            gate: gate.clone(),
            may_be_nested: is_own,
        })?;

        // The measured speed is dropped if the agent now has another name or number of slots.
        let new = || Agent {
            name: open.name,
            slots,
            tokens_per_s: None,
        };
        let agent = state.agents.entry(open.terms.agent).or_insert_with(new);
        if (agent.name, agent.slots) != (open.name, slots) {
            *agent = new();
        }

        let call = Call::new(from.account, open.terms, upload);
        let generation = Generation {
            host: Arc::clone(self),
            key: (from.id, id),
            changes: call.watch(),
            gate,
        };
        state.calls.insert((from.id, id), call);
        spawn(
            "model-call",
            Box::pin(generation.run(listed, open, from.account)),
        );
        Ok(())
    }

    /// Returns whether this node knows of a freeze that covers an agent, which may be on any host.
    pub(super) fn is_frozen(&self, agent: AgentId) -> bool {
        self.executor.kill_switch.is_frozen(agent)
    }

    /// Checks that the agent takes this call, and returns its number of slots.
    fn admit(&self, from: &NodeRecord, open: &Open) -> Result<u32, Failure> {
        let services = &self.services;
        let Terms { agent, rate } = open.terms;
        let name = open.name;
        let is_own = from.id == services.me();
        if !is_own {
            self.tasks.check_accepting()?;
        }

        let row = services.attached.row(agent);
        let row = row.filter(|row| {
            (row.name, row.skill) == (name, Skill::Infer) && (is_own || row.price_uftns == rate)
        });
        let row = row.ok_or_else(|| {
            Failure::absent(format!(
                "{name} is no longer attached there, or has another price"
            ))
        })?;

        if let Some(ModelInfo {
            id,
            kind: Some(kind),
            ..
        }) = services.attached.model(agent)
        {
            kind.check(&id, open.endpoint)
                .map_err(|wrong| Failure::invalid(wrong.to_string()))?;
        }

        if services.quarantined().contains(&agent) && !self.may_be_check(from, open)? {
            return Err(Failure::unavailable(format!(
                "agent {agent} is quarantined"
            )));
        }
        self.executor.kill_switch.check_agent(agent)?;
        Ok(row.slots.into())
    }

    /// Returns whether a call may belong to an operator's check, which can end a quarantine. An
    /// operator's node sends no other call to a quarantined server.
    fn may_be_check(&self, from: &NodeRecord, open: &Open) -> Result<bool, Failure> {
        let operators = self.services.ledger.reader().operator_nodes()?;
        Ok(open.caller.has_owner_rights() && operators.contains(&from.id))
    }

    async fn read(&self, from: NodeId, read: Read) -> Result<Batch, Failure> {
        let mut changes = self
            .state()
            .calls
            .get(&(from, read.id))
            .ok_or_else(gone)?
            .watch();
        let mut payments = self.payments.subscribe();
        let deadline = Instant::now() + HOLD;
        loop {
            if let Some(batch) = self.try_read(from, read, Instant::now() >= deadline)? {
                return Ok(batch);
            }
            let changed = async {
                tokio::select! {
                    _ = changes.changed() => {}
                    _ = payments.changed() => {}
                }
            };
            let _ = timeout_at(deadline, changed).await;
        }
    }

    /// Returns the next batch and charges it, or `None` if the read should wait.
    fn try_read(
        &self,
        from: NodeId,
        mut read: Read,
        is_timed_out: bool,
    ) -> Result<Option<Batch>, Failure> {
        let state = &mut *self.state();
        let now = monotonic();
        let call = state.calls.get_mut(&(from, read.id)).ok_or_else(gone)?;
        let Call { account, terms, .. } = *call;
        let tab = state.tabs.of(account, terms, now);

        // The account's credit limits the answer like the requester's own limit does.
        let affordable = self.affordable_tokens(account, terms, tab);
        let delivered = call.outbox.delivered().completion_tokens;
        let requested = read.tokens_max.saturating_sub(delivered);
        read.tokens_max = read.tokens_max.min(delivered.saturating_add(affordable));
        let batch = self.charge((account, terms), tab, call.consumption.parameters, |tab| {
            call.read(read, tab, is_timed_out, now)
        });

        let is_held = call.outbox.delivered().completion_tokens == delivered;
        let wanted = call.outbox.waiting_tokens().min(requested);
        tab.advance_tokens = if is_held && wanted > affordable {
            wanted
        } else {
            0
        };
        Ok(batch.map(|batch| Batch {
            load: state.load(terms.agent, from),
            ..batch
        }))
    }

    /// Forgets a call, which stops its generation. Returns its final charge.
    fn close(&self, key: (NodeId, CallId), is_abandoned: bool) -> (Usage, Consumption) {
        let state = &mut *self.state();
        let now = monotonic();
        let Some(mut call) = state.calls.remove(&key) else {
            return Default::default();
        };

        let tab = state.tabs.of(call.account, call.terms, now);
        let (usage, unpaid_ms) = self.charge(
            (call.account, call.terms),
            tab,
            call.consumption.parameters,
            |tab| call.close(tab, is_abandoned, now),
        );

        if unpaid_ms > 0 && !call.terms.rate.is_zero() && self.services.kind().is_work_paid() {
            state.unpaid_time.on_unpaid(call.account, unpaid_ms, now);
        }
        (usage, call.consumption)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn gone() -> Failure {
    Failure::unavailable("the host has stopped the call, or was restarted")
}

impl State {
    fn check_room(
        &self,
        from: NodeId,
        id: CallId,
        bytes: usize,
        is_own: bool,
    ) -> Result<(), Failure> {
        // Another node may use a quarter of the room. Other nodes' calls never crowd out this
        // node's own.
        let has_room = if is_own {
            self.has_room(Some(from), 1, bytes)
        } else {
            self.has_room(None, 1, bytes) && self.has_room(Some(from), 4, bytes)
        };
        if self.calls.contains_key(&(from, id)) || !has_room {
            return Err(Failure::busy(format!(
                "the host has too many calls in progress to take a request of {bytes} bytes; try \
                 again later"
            )));
        }
        Ok(())
    }

    /// Returns whether the calls of `requester`, or of all nodes, stay within `1 / share` of the
    /// limits if a request of `bytes` is added.
    fn has_room(&self, requester: Option<NodeId>, share: usize, bytes: usize) -> bool {
        let sizes = self
            .calls_of(requester)
            .map(|call| call.upload.total_bytes());
        let large_bytes: usize = sizes.chain([bytes]).map(large_request_bytes).sum();
        self.calls_of(requester).count() < CALLS_MAX / share
            && large_bytes <= REQUESTS_BYTES_MAX / share
    }

    /// Returns the calls of `requester`, or of all nodes.
    fn calls_of(&self, requester: Option<NodeId>) -> impl Iterator<Item = &Call> {
        self.calls
            .iter()
            .filter(move |((node, _), _)| requester.is_none_or(|requester| *node == requester))
            .map(|(_, call)| call)
    }

    /// Fails if the answer of a call is large, and its requester or all requesters exceed their
    /// limit.
    fn check_answer_room(&self, key: (NodeId, CallId), is_own: bool) -> Result<(), Failure> {
        if self
            .calls
            .get(&key)
            .is_none_or(|call| call.large_answer_bytes() == 0)
        {
            return Ok(());
        }

        if is_own {
            return self.check_unread_bytes(Some(key.0), ANSWERS_BYTES_MAX);
        }
        self.check_unread_bytes(Some(key.0), ANSWERS_BYTES_MAX / 4)?;
        self.check_unread_bytes(None, ANSWERS_BYTES_MAX)
    }

    /// Fails if the large answers for `requester`, or for all nodes, exceed `limit` bytes.
    fn check_unread_bytes(&self, requester: Option<NodeId>, limit: usize) -> Result<(), Failure> {
        let bytes: usize = self.calls_of(requester).map(Call::large_answer_bytes).sum();
        if bytes > limit {
            let whose = if requester.is_some() {
                "this node"
            } else {
                "all nodes"
            };
            return Err(Failure::busy(format!(
                "the host holds {bytes} bytes of unread answers for {whose}, but the limit is \
                 {limit}; try again later, with fewer calls at a time"
            )));
        }
        Ok(())
    }

    fn load(&self, agent: AgentId, requester: NodeId) -> Load {
        let others = self
            .calls
            .range(..(requester, 0))
            .chain(self.calls.range((NodeId(requester.0 + 1), 0)..));
        let foreign = others
            .filter(|(_, call)| call.terms.agent == agent && call.is_unfinished())
            .count();
        Load {
            slots: self.agents.get(&agent).map_or(1, |agent| agent.slots),
            foreign: foreign as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AccountId, Uftns};
    use mesh30k_models_core::calls::{INLINE_BYTES_MAX, REQUEST_BYTES_MAX};

    use super::*;

    #[test]
    fn large_requests_do_not_lock_out_small_ones() {
        let mut state = State::default();
        let node = NodeId(1);
        let terms = Terms {
            agent: AgentId(1),
            rate: Uftns::ZERO,
        };
        for id in 0..2 {
            state
                .check_room(node, id, REQUEST_BYTES_MAX, false)
                .unwrap();
            let upload = Upload::new(REQUEST_BYTES_MAX, &[]).unwrap();
            state
                .calls
                .insert((node, id), Call::new(AccountId([1; 20]), terms, upload));
        }
        state
            .check_room(node, 2, INLINE_BYTES_MAX + 1, false)
            .unwrap_err();
        state.check_room(node, 2, INLINE_BYTES_MAX, false).unwrap();
    }

    #[test]
    fn unread_answers_are_limited_per_node_and_in_total() {
        let mut state = State::default();
        let mut hold = |node: u64, id: CallId, draft_bytes: usize, unread: &[u8]| {
            let terms = Terms {
                agent: AgentId(1),
                rate: Uftns::ZERO,
            };
            let mut call = Call::new(AccountId([1; 20]), terms, Upload::new(0, &[]).unwrap());
            call.draft_bytes = draft_bytes;
            call.outbox.push(unread, Usage::default());
            state.calls.insert((NodeId(node), id), call);
            state
                .check_answer_room((NodeId(node), id), node == 9)
                .is_ok()
        };
        let large = vec![0; 1 << 20];
        assert!(hold(1, 0, ANSWERS_BYTES_MAX / 4, b""));
        assert!(!hold(1, 1, 0, &large));
        assert!(hold(1, 1, 0, b"small"));
        assert!((2..=4).all(|node| hold(node, 0, ANSWERS_BYTES_MAX / 4, b"")));
        assert!(!hold(5, 0, 0, &large));
        assert!(
            hold(9, 0, 0, &large),
            "other nodes lock out the host's own calls"
        );
    }
}
