//! Work queues for attached agents: callers offer work, and programs long-poll for it.
//!
//! There is no background task. Each waiting caller checks for lease expiry itself.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mesh30k_agents_core::{INPUT_BYTES_MAX, LeaseId, Offer, Tool, Usage, WorkError};
use mesh30k_api::agents::{AttachedRow, LogRow};
use mesh30k_api::reviews::ReviewRow;
use mesh30k_api::work::{LeasedCall, SuperviseAnswer};
use mesh30k_home::tokens::{TokenId, id_of};
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_models_core::calls::REQUEST_BYTES_MAX;
use mesh30k_platform::launch::Progress;
use mesh30k_runtime::clock::{self, monotonic_us};
use mesh30k_runtime::private_file::FileError;
use mesh30k_types::agent_name::AgentName;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::attachment::{AttachedRegistration, Attachment, Origin, one_line};
use super::checks::JobChecks;
use super::chunks::Chunks;
use super::contexts::Contexts;
use super::pending::Pending;
use super::supervision::Absence;
use crate::checkpoints::Checkpoints;
use crate::kill_switch::KillSwitch;

/// Interval between checks for an expired lease.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A handle to the agents attached to this node. Clones share the same state.
#[derive(Clone)]
pub struct Attached(Arc<Shared>);

struct Shared {
    /// The node's account.
    owner: AccountId,
    agents: Mutex<BTreeMap<AgentId, Attachment>>,
    /// Index of the first agent of each token.
    by_token: Mutex<BTreeMap<TokenId, AgentId>>,
    checkpoints: Checkpoints,
    contexts: Contexts,
    /// The next lease id. It is initialised from the wall clock, so that ids are not reused after a
    /// restart.
    next_lease: AtomicU64,
    changes: watch::Sender<()>,
    /// Announces each change of the registrations.
    registered: watch::Sender<()>,
    /// Knows the freezes, which also stop checking agents. The reference is weak because this value
    /// must not keep the mesh alive.
    kill_switch: OnceLock<Weak<KillSwitch>>,
}

/// A guard for a long poll in progress. If the connection breaks, the guard is dropped with
/// `is_answered` still false.
struct Poll<'a> {
    attached: &'a Attached,
    token: TokenId,
    is_answered: bool,
}

impl Attached {
    pub(super) fn new(
        owner: AccountId,
        registrations: Vec<AttachedRegistration>,
        checkpoints: Checkpoints,
        contexts: Contexts,
    ) -> Self {
        contexts.set_agents(registrations.iter().map(|it| (it.agent, &it.declared)));
        let by_token = Mutex::new(index_by_token(&registrations));
        let agents = Mutex::new(
            registrations
                .into_iter()
                .filter_map(|registration| {
                    Some((registration.agent, resume(&registration, &checkpoints)?))
                })
                .collect(),
        );

        // Counting from the clock keeps lease ids from repeating after a restart.
        let next_lease = AtomicU64::new(clock::wall_us().unsigned_abs());
        Self(Arc::new(Shared {
            owner,
            agents,
            by_token,
            checkpoints,
            next_lease,
            changes: contexts.changes(),
            registered: watch::Sender::new(()),
            contexts,
            kill_switch: OnceLock::new(),
        }))
    }

    /// Lets freezes end the calls to checking agents. Only the first call has an effect.
    pub fn set_kill_switch(&self, kill_switch: &Arc<KillSwitch>) {
        self.0
            .kill_switch
            .get_or_init(|| Arc::downgrade(kill_switch));
    }

    pub(super) fn kill_switch(&self) -> Option<Arc<KillSwitch>> {
        self.0.kill_switch.get()?.upgrade()
    }

    pub fn registered(&self) -> &watch::Sender<()> {
        &self.0.registered
    }

    pub fn changes(&self) -> &watch::Sender<()> {
        &self.0.changes
    }

    /// Returns whether the agent's allowlist accepts `caller`. Returns `false` if the agent is not
    /// attached.
    pub fn allows(&self, agent: AgentId, caller: &AccountId) -> bool {
        self.with(agent, |it| {
            it.registration.declared.allow.allows(&self.0.owner, caller)
        })
        .unwrap_or(false)
    }

    /// Offers work to an agent without blocking. Check [`Self::allows`] first.
    ///
    /// # Errors
    /// Returns [`WorkError::Absent`] if the agent is unavailable, [`WorkError::Busy`] if it is at
    /// capacity, [`WorkError::BreakerOpen`], or [`WorkError::Failed`] if the input is too large.
    pub fn offer(
        &self,
        agent: AgentId,
        offer: Offer,
        origin: Origin,
    ) -> Result<Pending, WorkError> {
        self.offer_with_hold(agent, offer, origin, None)
    }

    /// Like [`Self::offer`]. With `hold`, the program prepares the job and then calls
    /// [`Self::hold`].
    pub fn offer_with_hold(
        &self,
        agent: AgentId,
        offer: Offer,
        origin: Origin,
        hold: Option<watch::Sender<Progress>>,
    ) -> Result<Pending, WorkError> {
        let bytes_max = if offer.endpoint.is_some() {
            REQUEST_BYTES_MAX
        } else {
            INPUT_BYTES_MAX
        };
        if offer.input.len() > bytes_max {
            let reason = format!(
                "the input has {} bytes; the limit is {bytes_max}",
                offer.input.len()
            );
            return Err(WorkError::Failed {
                reason,
                retry: false,
                exit_code: None,
            });
        }

        self.with(agent, |it| it.check_takes_jobs()).transpose()?;
        // Refuse work until a lost agent checkpoint has been restored. Otherwise the program would
        // run without its state and then save incorrect state.
        self.0.checkpoints.content(agent).ok_or(WorkError::Absent)?;
        if origin != Origin::Trial && self.0.contexts.is_catching_up(agent) {
            return Err(WorkError::Absent);
        }

        let lease = LeaseId(self.0.next_lease.fetch_add(1, Ordering::Relaxed));
        let (sender, chunks) = mpsc::channel(1);
        let is_streamed = offer.endpoint.is_some();
        let key = offer.key;
        let callers = [offer.callers.as_slice(), &[agent]].concat();
        let offered = self.with(agent, |it| {
            it.offer(monotonic_us(), lease, offer, origin)?;
            it.set_hold(lease, hold);
            if let Some(chunks) = it.chunks(lease).filter(|_| is_streamed) {
                *chunks = Chunks::Streamed(sender);
            }
            Ok((
                it.registration.declared.checks.clone(),
                it.other_stream(lease).ok_or(WorkError::NoLease)?,
            ))
        });
        let (checks, other_stream) = offered.unwrap_or(Err(WorkError::Absent))?;

        let is_checked = !checks.is_empty() && origin != Origin::Check;
        let checks = is_checked.then(|| JobChecks {
            attached: self.clone(),
            agent,
            key,
            callers,
            checks,
        });

        self.0.changes.send_replace(());
        Ok(Pending {
            attached: self.clone(),
            agent,
            lease,
            chunks,
            other_stream,
            checks,
        })
    }

    /// Like [`Self::offer`], but waits while all of the agent's slots are in use.
    ///
    /// # Errors
    /// As for [`Self::offer`].
    pub async fn offer_when_free(
        &self,
        agent: AgentId,
        offer: Offer,
        origin: Origin,
    ) -> Result<Pending, WorkError> {
        let mut changes = self.0.changes.subscribe();
        let is_full = |it: &mut Attachment| {
            it.worker.queue_depth() >= usize::from(it.registration.declared.slots)
        };

        loop {
            // A request to a model can be large, so it is copied only when a slot is free.
            let must_wait = offer.endpoint.is_some() && self.with(agent, is_full) == Some(true);
            let offered = if must_wait {
                Err(WorkError::Busy)
            } else {
                self.offer(agent, offer.clone(), origin)
            };
            match offered {
                Err(WorkError::Busy) => drop(timeout(POLL_INTERVAL, changes.changed()).await),
                offered => return offered,
            }
        }
    }

    /// Returns the tools of an agent. The list is empty unless the agent is an MCP server.
    pub fn tools(&self, agent: AgentId) -> Vec<Tool> {
        self.with(agent, |it| it.registration.declared.tools.clone())
            .unwrap_or_default()
    }

    /// Long-polls for the next job of the agent that owns `token`.
    ///
    /// Returns `None` if no job arrives within `wait`, or if the agent is detached in the meantime.
    ///
    /// # Errors
    /// Returns [`WorkError::Busy`] if the agent has too many concurrent polls.
    pub async fn next(&self, token: &str, wait: Duration) -> Result<Option<LeasedCall>, WorkError> {
        let token = id_of(token);
        let mut changes = self.0.changes.subscribe();

        let begin = |it: &mut Attachment| {
            it.check_takes_jobs()?;
            it.failure = None;
            it.worker.begin_poll()?;
            it.supervision.on_poll();
            Ok::<_, WorkError>(Arc::clone(&it.poll_turn))
        };
        let turn = self.with_token(token, begin).transpose()?;
        let poll = Poll {
            attached: self,
            token,
            is_answered: false,
        };

        let lease = |it: &mut Attachment| {
            if self.0.contexts.delays_jobs(it.registration.declared.name) {
                return None;
            }
            let (lease, offer) = it.worker.lease(monotonic_us())?;
            let context = it.bind_context(lease, &self.0.contexts);

            it.note(&format!(
                "{} started, {} bytes",
                offer.key.short(),
                offer.input.len()
            ));
            let state = self
                .0
                .checkpoints
                .content(it.registration.agent)?
                .state
                .clone();
            Some(LeasedCall {
                lease,
                lease_ms: it.registration.declared.lease_ms,
                state,
                context,
                has_barrier: it.hold(lease).is_some(),
                offer,
            })
        };

        let job = timeout(wait, async {
            let _turn = turn.as_ref()?.lock().await;
            loop {
                if let Some(job) = self.with_token(token, lease)? {
                    return Some(job);
                }
                changes.changed().await.ok()?;
            }
        });

        let job = job.await.ok().flatten();
        poll.answer();
        Ok(job)
    }

    /// Renews a lease and appends `log` to the agent's log.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the agent does not hold the lease.
    pub fn beat(&self, agent: AgentId, lease: LeaseId, log: &str) -> Result<(), WorkError> {
        let renewed = self.with(agent, |it| {
            it.note(log);
            it.worker.renew(monotonic_us(), lease).map(drop)
        });
        renewed.ok_or(WorkError::NoLease)?
    }

    /// Completes a lease with the program's answer and returns the original offer.
    ///
    /// # Errors
    /// Returns [`WorkError::NoLease`] if the agent does not hold the lease.
    pub fn finish(
        &self,
        agent: AgentId,
        lease: LeaseId,
        answer: Result<(Vec<u8>, Option<Usage>), WorkError>,
    ) -> Result<Offer, WorkError> {
        let outcome = answer
            .as_ref()
            .map(|(output, _)| output.len())
            .map_err(WorkError::clone);
        let finished = self.with(agent, |it| {
            let offer = it.worker.finish(monotonic_us(), lease, answer)?;
            it.note_end(monotonic_us(), lease, outcome.as_ref().copied());
            Ok(offer)
        });
        self.0.changes.send_replace(());
        finished.ok_or(WorkError::NoLease)?
    }

    /// Returns the questions that wait for this node's human agents, oldest first.
    pub fn reviews(&self) -> Vec<ReviewRow> {
        let mut rows: Vec<ReviewRow> = self
            .agents()
            .values()
            .filter(|it| it.is_person())
            .flat_map(|it| it.reviews(self.0.owner))
            .collect();
        rows.sort_by_key(|row| row.id);
        rows
    }

    /// Completes a human agent's job on the owner's behalf. Returns `false` if the job has already
    /// ended.
    pub fn answer_review(&self, id: LeaseId, answer: Result<Vec<u8>, WorkError>) -> bool {
        let now_us = monotonic_us();
        let mut agents = self.agents();
        let has_job =
            |it: &Attachment| it.is_person() && it.worker.unfinished().any(|(open, _)| open == id);
        let Some(it) = agents.values_mut().find(|it| has_job(it)) else {
            return false;
        };
        let outcome = answer.as_ref().map(Vec::len).map_err(WorkError::clone);
        let is_accepted = it.worker.settle(now_us, id, answer).is_ok();
        if is_accepted {
            it.note_end(now_us, id, outcome.as_ref().copied());
            self.0.changes.send_replace(());
        }
        is_accepted
    }

    /// Saves an agent's state, blocking until it is on disk. The state of a trial is accepted and
    /// discarded.
    ///
    /// Returns `false` without saving if the lease has ended, because another instance of the
    /// program may be running by then.
    pub fn save_state(
        &self,
        agent: AgentId,
        lease: LeaseId,
        state: String,
    ) -> Result<bool, FileError> {
        if self.with(agent, |it| it.is_trial(lease)) == Some(true) {
            return Ok(self.beat(agent, lease, "").is_ok());
        }
        self.0
            .checkpoints
            .set_state(agent, state, || self.beat(agent, lease, "").is_ok())
    }

    /// Returns the shared contexts of the agents.
    pub fn contexts(&self) -> &Contexts {
        &self.0.contexts
    }

    pub fn checkpoints(&self) -> &Checkpoints {
        &self.0.checkpoints
    }

    /// Reloads an agent's log after its checkpoint was restored. Detaches the agent if the
    /// checkpoint belongs to an agent with a different name.
    pub(crate) fn on_restored(&self, agent: AgentId) {
        self.agents().retain(|id, it| {
            *id != agent
                || resume(&it.registration, &self.0.checkpoints)
                    .map(|resumed| it.log = resumed.log)
                    .is_some()
        });
    }

    /// Handles a poll from the supervisor of a long-running program. `ended` is the exit reason if
    /// the program has exited. `log` is its recent output.
    pub fn supervise(
        &self,
        agent: AgentId,
        ended: Option<&str>,
        log: &str,
    ) -> Option<SuperviseAnswer> {
        self.with(agent, |it| {
            let now_us = monotonic_us();
            it.note(log);
            if let Some(reason) = ended {
                let failure = one_line(&format!("program exited: {reason}"));
                it.note(&failure);
                it.failure = Some(failure);
                it.worker.on_crash(now_us);
                it.supervision.on_ended();
                self.0.changes.send_replace(());
            }
            let restart = it
                .supervision
                .on_supervisor_poll(now_us, it.worker.is_present(now_us));
            SuperviseAnswer {
                has_started: it.supervision.has_started(),
                restart,
            }
        })
    }

    /// Returns the reason why a disconnected program needs manual intervention, or `None` if it may
    /// still recover automatically.
    pub fn absence(&self, agent: AgentId) -> Option<Absence> {
        self.with(agent, |it| it.supervision.absence(monotonic_us()))?
    }

    /// Asks the supervisor of an attached agent to restart the agent's program.
    pub fn request_restart(&self, agent: AgentId) {
        self.with(agent, |it| it.supervision.request_restart());
    }

    /// Returns the agent that `token` authenticates, or the first agent of its group.
    pub fn agent_of(&self, token: &str) -> Option<AgentId> {
        self.with_token(id_of(token), |it| it.registration.agent)
    }

    /// Like [`Self::agent_of`], with the agent's name.
    pub fn named_agent_of(&self, token: &str) -> Option<(AgentId, AgentName)> {
        self.with_token(id_of(token), |it| {
            (it.registration.agent, it.registration.declared.name)
        })
    }

    /// Returns the status of an attached agent.
    pub fn row(&self, agent: AgentId) -> Option<AttachedRow> {
        self.with(agent, |it| {
            it.row(monotonic_us(), self.0.owner, self.contexts())
        })
    }

    pub fn rows(&self) -> Vec<AttachedRow> {
        self.agents()
            .values()
            .map(|it| it.row(monotonic_us(), self.0.owner, self.contexts()))
            .collect()
    }

    /// Returns the status of the agents that take tasks and questions.
    pub fn callable_rows(&self) -> Vec<AttachedRow> {
        let is_callable = |it: &&Attachment| it.registration.declared.takes_calls();
        self.agents()
            .values()
            .filter(is_callable)
            .map(|it| it.row(monotonic_us(), self.0.owner, self.contexts()))
            .collect()
    }

    /// Returns the most recent lines of an agent's log.
    pub fn log(&self, agent: AgentId) -> Vec<LogRow> {
        self.with(agent, |it| it.log.iter().cloned().collect())
            .unwrap_or_default()
    }

    /// Returns the log that was saved when an agent was detached.
    pub fn saved_log(&self, agent: AgentId) -> Vec<LogRow> {
        self.0
            .checkpoints
            .content(agent)
            .map(|content| content.log.clone())
            .unwrap_or_default()
    }

    pub(super) fn registrations(&self) -> Vec<AttachedRegistration> {
        self.agents()
            .values()
            .map(|it| it.registration.clone())
            .collect()
    }

    /// Saves the logs of the agents that are missing from `remaining`, which are about to be detached.
    fn save_final_logs(&self, remaining: &BTreeMap<AgentId, TokenId>) {
        let mut logs: Vec<(AgentId, Vec<LogRow>)> = Vec::new();
        for (agent, it) in self.agents().iter_mut() {
            if remaining.get(agent) != Some(&it.registration.token) {
                it.note("detached");
                logs.push((*agent, it.log.iter().cloned().collect()));
            }
        }
        for (agent, log) in logs {
            if let Err(error) = self.0.checkpoints.save(agent, log) {
                tracing::warn!(%agent, %error, "failed to save the log of a detached agent");
            }
        }
    }

    /// Replaces the set of attached agents. New agents count as connected, because their programs
    /// are about to poll.
    pub(super) fn set_registrations(&self, registrations: &[AttachedRegistration]) {
        let remaining = registrations
            .iter()
            .map(|registration| (registration.agent, registration.token))
            .collect();
        self.save_final_logs(&remaining);
        self.0
            .contexts
            .set_agents(registrations.iter().map(|it| (it.agent, &it.declared)));

        let mut agents = self.agents();
        agents.retain(|agent, it| remaining.get(agent) == Some(&it.registration.token));
        for registration in registrations {
            if let Entry::Vacant(free) = agents.entry(registration.agent)
                && let Some(attachment) = resume(registration, &self.0.checkpoints)
            {
                let it = free.insert(attachment);
                it.worker.on_heard(monotonic_us());
                it.note("attached");
            }
        }

        *self.0.by_token.lock() = index_by_token(registrations);
        self.0.changes.send_replace(());
    }

    pub(super) fn with<T>(
        &self,
        agent: AgentId,
        act: impl FnOnce(&mut Attachment) -> T,
    ) -> Option<T> {
        self.agents().get_mut(&agent).map(act)
    }

    fn with_token<T>(&self, token: TokenId, act: impl FnOnce(&mut Attachment) -> T) -> Option<T> {
        let agent = *self.0.by_token.lock().get(&token)?;
        self.agents()
            .get_mut(&agent)
            .filter(|it| it.registration.token == token)
            .map(act)
    }

    pub(super) fn agents(&self) -> MutexGuard<'_, BTreeMap<AgentId, Attachment>> {
        self.0.agents.lock()
    }
}

fn index_by_token(registrations: &[AttachedRegistration]) -> BTreeMap<TokenId, AgentId> {
    registrations
        .iter()
        .rev()
        .map(|registration| (registration.token, registration.agent))
        .collect()
}

/// Rebuilds an agent's in-memory state, taking the log from its checkpoint.
///
/// Returns `None` if the checkpoint has a different agent name. This happens if the registration
/// was restored from a backup after the agent id was reassigned.
fn resume(registration: &AttachedRegistration, checkpoints: &Checkpoints) -> Option<Attachment> {
    let checkpoint = checkpoints.content(registration.agent).unwrap_or_default();
    checkpoint
        .name
        .is_none_or(|name| name == registration.declared.name)
        .then(|| Attachment::new(registration.clone(), checkpoint.log.clone().into()))
}

impl Poll<'_> {
    fn answer(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Poll<'_> {
    fn drop(&mut self) {
        self.attached.with_token(self.token, |it| {
            it.worker.end_poll(monotonic_us(), self.is_answered)
        });
    }
}
