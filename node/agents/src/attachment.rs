//! The state of one attached agent: its declaration, work queue and log.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use mesh30k_agents_core::{LeaseId, Offer, OfferKind, WorkError, Worker};
use mesh30k_api::agents::{AttachedRow, Declaration, LogRow};
use mesh30k_api::reviews::{QUESTION_BYTES_MAX, ReviewRow};
use mesh30k_api::work::ModelReport;
use mesh30k_home::tokens::TokenId;
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, SpanMs, TimeMs, plain_line};
use mesh30k_models_core::checks::Breaker;
use mesh30k_platform::launch::Progress;
use mesh30k_runtime::clock;
use mesh30k_types::agent_name::AgentName;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::chunks::Chunks;
use super::contexts::{Contexts, Unpacked};
use super::parent_call::ParentCall;
use super::supervision::Supervision;

/// Maximum number of log lines per agent. The oldest lines are dropped first.
const LOG_LINES_MAX: usize = 200;
/// Maximum number of characters per log line.
const LINE_CHARS_MAX: usize = 300;

/// The persisted registration of an attached agent. It lets the program continue after a node
/// restart.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AttachedRegistration {
    pub(super) agent: AgentId,
    pub(super) token: TokenId,
    pub(super) declared: Declaration,
}

/// Who offers a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The agent's owner, as a trial. The node discards the state that the job saves.
    Trial,
    /// The agent's owner.
    Owner,
    /// The account that requested the task.
    Account(AccountId),
    /// This node, which asks the agent to check another agent's answer.
    Check,
}

/// What the node knows about an unfinished job, beyond its offer.
struct OpenJob {
    key: Hash,
    origin: Origin,
    asked: TimeMs,
    /// Time of the offer, on the monotonic clock.
    offered_us: u64,
    chunks: Chunks,
    other_stream: Arc<OnceLock<String>>,
    /// Each call that the agent makes for this job holds a receiver, and ends when this is dropped.
    calls: watch::Sender<()>,
    /// Keeps the context that the job started with on disk.
    context: Option<Arc<Unpacked>>,
    /// Set if the job waits for a start time.
    hold: Option<watch::Sender<Progress>>,
}

pub(super) struct Attachment {
    pub(super) registration: AttachedRegistration,
    pub(super) worker: Worker,
    pub(super) supervision: Supervision,
    /// Only the long poll that holds this lock watches for work, so a job does not wake every idle
    /// slot.
    pub(super) poll_turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) breaker: Breaker,
    pub(super) log: VecDeque<LogRow>,
    /// Why the resident program exited, until it polls again.
    pub(super) failure: Option<String>,
    pub(super) model_report: Option<ModelReport>,
    /// The listing of the model file that was asked last, if the node runs its server.
    pub(super) model_listing: Option<Hash>,
    jobs: BTreeMap<LeaseId, OpenJob>,
}

impl Origin {
    /// Returns the origin of a job from `caller`, or from the owner if there is no caller.
    pub fn of(caller: Option<AccountId>) -> Self {
        caller.map_or(Self::Owner, Self::Account)
    }
}

/// Truncates untrusted text to one log line and replaces control characters with spaces.
pub fn one_line(text: &str) -> String {
    plain_line(&format!("{text:.LINE_CHARS_MAX$}"))
}

/// Returns the message for a caller of a subscriber without slots.
pub fn takes_no_jobs(name: AgentName) -> String {
    format!(
        "{name} only acts on events, and takes no tasks; use `mesh30k event broadcast --to {name}`"
    )
}

impl Attachment {
    pub(super) fn new(registration: AttachedRegistration, log: VecDeque<LogRow>) -> Self {
        let worker = Worker::new(
            usize::from(registration.declared.slots),
            registration.declared.lease_ms.saturating_mul(1_000),
        );
        let (supervision, breaker, jobs) = Default::default();
        Self {
            registration,
            worker,
            poll_turn: Arc::default(),
            supervision,
            breaker,
            log,
            failure: None,
            model_report: None,
            model_listing: None,
            jobs,
        }
    }

    /// Fails for a subscriber without slots.
    pub(super) fn check_takes_jobs(&self) -> Result<(), WorkError> {
        let declared = &self.registration.declared;
        if declared.takes_calls() {
            return Ok(());
        }
        Err(WorkError::Failed {
            reason: takes_no_jobs(declared.name),
            retry: false,
            exit_code: None,
        })
    }

    /// Queues a job.
    pub(super) fn offer(
        &mut self,
        now_us: u64,
        id: LeaseId,
        offer: Offer,
        origin: Origin,
    ) -> Result<(), WorkError> {
        // A spending token can cause output checks and model calls, and must not reach a tool
        // through them.
        let is_plain_task =
            offer.kind == OfferKind::Task && offer.endpoint.is_none() && origin != Origin::Check;
        if !self.registration.declared.tools.is_empty() && !is_plain_task {
            let reason = "this agent is an MCP server, and takes only tasks and the calls of plans"
                .to_owned();
            return Err(WorkError::Failed {
                reason,
                retry: false,
                exit_code: None,
            });
        }

        if origin != Origin::Check && !self.breaker.admits(now_us, self.worker.queue_depth()) {
            return Err(WorkError::BreakerOpen);
        }

        let key = offer.key;
        self.worker.offer(now_us, id, offer)?;
        self.jobs.insert(
            id,
            OpenJob {
                key,
                origin,
                asked: TimeMs(clock::wall_ms()),
                offered_us: now_us,
                calls: watch::Sender::new(()),
                context: None,
                hold: None,
                chunks: Chunks::Collected(Vec::new()),
                other_stream: Arc::default(),
            },
        );
        Ok(())
    }

    /// Returns the cell that an unfinished job shares with its caller. See
    /// [`super::Attached::set_other_stream`].
    pub(super) fn other_stream(&self, id: LeaseId) -> Option<Arc<OnceLock<String>>> {
        self.jobs.get(&id).map(|job| Arc::clone(&job.other_stream))
    }

    /// Returns an unfinished job as the parent of a call.
    pub(super) fn parent_call(&self, id: LeaseId) -> Option<ParentCall> {
        let job = self.jobs.get(&id)?;
        let (_, offer) = self.worker.unfinished().find(|(open, _)| *open == id)?;
        Some(ParentCall {
            key: (offer.kind != OfferKind::Trial).then_some(offer.key),
            deadline: offer.deadline,
            callers: [offer.callers.as_slice(), &[self.registration.agent]].concat(),
            open: job.calls.subscribe(),
        })
    }

    /// Returns whether each of the agent's slots holds a job that waits for a call of its own.
    pub(super) fn is_blocked(&self) -> bool {
        self.jobs
            .values()
            .filter(|job| job.calls.receiver_count() > 0)
            .count()
            >= usize::from(self.registration.declared.slots)
    }

    pub(super) fn chunks(&mut self, id: LeaseId) -> Option<&mut Chunks> {
        self.jobs.get_mut(&id).map(|job| &mut job.chunks)
    }

    pub(super) fn set_hold(&mut self, id: LeaseId, hold: Option<watch::Sender<Progress>>) {
        self.jobs.entry(id).and_modify(|job| job.hold = hold);
    }

    pub(super) fn hold(&self, id: LeaseId) -> Option<&watch::Sender<Progress>> {
        self.jobs.get(&id)?.hold.as_ref()
    }

    /// Gives a job the agent's current context, and returns its path.
    pub(super) fn bind_context(&mut self, id: LeaseId, contexts: &Contexts) -> Option<PathBuf> {
        let job = self.jobs.get_mut(&id)?;
        job.context = contexts.current(self.registration.declared.name);
        job.context.as_ref().map(|context| context.path.clone())
    }

    pub(super) fn is_trial(&self, id: LeaseId) -> bool {
        self.jobs
            .get(&id)
            .is_some_and(|job| job.origin == Origin::Trial)
    }

    /// Logs the end of a job with its duration. Later calls for the same job do nothing.
    pub(super) fn note_end(
        &mut self,
        now_us: u64,
        id: LeaseId,
        outcome: Result<usize, &WorkError>,
    ) {
        let Some(job) = self.jobs.remove(&id) else {
            return;
        };
        let key = job.key.short();
        let took = SpanMs(now_us.saturating_sub(job.offered_us) / 1_000);
        self.note(&match outcome {
            Ok(bytes) => format!("{key} done, {bytes} bytes in {took}"),
            Err(WorkError::NoLease) => format!("{key} cancelled after {took}"),
            Err(error) => format!("{key} failed after {took}: {error}"),
        });
    }

    /// Returns whether a person answers this agent's jobs.
    pub(super) fn is_person(&self) -> bool {
        self.registration.declared.skill == Skill::Review
    }

    /// Returns the unfinished jobs as questions for a person. `owner` is the node's account.
    pub(super) fn reviews(&self, owner: AccountId) -> Vec<ReviewRow> {
        let agent = self.registration.agent;
        let declared = &self.registration.declared;
        let row = |(id, offer): (LeaseId, &Offer)| {
            let OpenJob { origin, asked, .. } = *self.jobs.get(&id)?;
            let shown = offer
                .input
                .get(..QUESTION_BYTES_MAX)
                .unwrap_or(&offer.input);
            Some(ReviewRow {
                id,
                agent,
                name: declared.name,
                kind: offer.kind,
                requester: Some(if let Origin::Account(account) = origin {
                    account
                } else {
                    owner
                }),
                text: String::from_utf8_lossy(shown).into_owned(),
                is_truncated: shown.len() < offer.input.len(),
                asked,
                deadline: declared.timeout_ms.map(|ms| asked.plus_ms(ms)),
            })
        };
        self.worker.unfinished().filter_map(row).collect()
    }

    pub(super) fn note(&mut self, text: &str) {
        let at = TimeMs(clock::wall_ms());
        let skipped = text.lines().count().saturating_sub(LOG_LINES_MAX);
        self.log
            .extend(text.lines().skip(skipped).map(|line| LogRow {
                at,
                text: one_line(line),
            }));
        self.log
            .drain(..self.log.len().saturating_sub(LOG_LINES_MAX));
    }

    /// Returns the expected processing time in microseconds, as (median, 95th percentile).
    pub(super) fn work_us(&self) -> (u64, u64) {
        let prior_us = self.registration.declared.skill.prior_work_us();
        self.worker
            .record()
            .work_us()
            .unwrap_or((prior_us, prior_us))
    }

    pub(super) fn row(&self, now_us: u64, owner: AccountId, contexts: &Contexts) -> AttachedRow {
        let Declaration {
            name,
            skill,
            price_uftns,
            slots,
            energy,
            ..
        } = self.registration.declared;
        let record = self.worker.record();
        AttachedRow {
            name,
            description: self.registration.declared.description.clone(),
            input_schema: self.registration.declared.input_schema.clone(),
            owner,
            allow: self.registration.declared.allow.clone(),
            agent: self.registration.agent,
            skill,
            price_uftns,
            energy,
            slots,
            on_event: self.registration.declared.on_event,
            events_per_hour: self.registration.declared.event_rate_limit(),
            prepare_us: record.prepare_us(),
            is_present: self.worker.is_present(now_us),
            queue_depth: u32::try_from(self.worker.queue_depth()).unwrap_or(u32::MAX),
            done: record.done,
            failed: record.failed,
            reliability_ppm: record.reliability_ppm(now_us),
            work_us: record.work_us(),
            failure: self.failure.clone(),
            model_failure: self
                .model_report
                .as_ref()
                .and_then(|report| report.failure.clone()),
            checks: self.registration.declared.checks.clone().into(),
            breaker: self.breaker.describe(now_us),
            tools: self.registration.declared.tools.len(),
            fingerprint: self.registration.declared.fingerprint,
            context: contexts.status(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Uftns;
    use mesh30k_membership_core::agent_state::EnergySource;

    use super::*;

    fn person() -> Attachment {
        let declared = Declaration {
            description: None,
            input_schema: None,
            fingerprint: None,
            model: None,
            tools: Vec::new(),
            checks: Default::default(),
            name: "anna".parse().unwrap(),
            skill: Skill::Review,
            price_uftns: Uftns(0),
            slots: 1,
            on_event: false,
            events_per_hour: None,
            lease_ms: 15_000,
            timeout_ms: Some(600_000),
            energy: EnergySource::Grid,
            allow: Default::default(),
            spend_uftns: Uftns(0),
        };
        let registration = AttachedRegistration {
            agent: AgentId(1),
            token: Hash::ZERO,
            declared,
        };
        let mut it = Attachment::new(registration, VecDeque::new());
        it.worker.on_heard(0);
        it
    }

    #[test]
    fn subscriber_with_slots_reports_job_time_and_prepare_time() {
        let mut it = person();
        it.registration.declared.on_event = true;
        it.worker.record_mut().on_prepared(7);
        let mut report =
            mesh30k_membership_core::heartbeat::AgentReport::unmeasured(it.registration.agent);
        it.describe(0, &mut report);
        assert_eq!(report.impedance.prepare_p95_us, 7);
        assert!(report.impedance.processing_p50_us > 7);
    }

    #[test]
    fn origin_decides_whether_a_job_is_a_trial() {
        let mut it = person();
        for (id, origin, is_trial) in [
            (LeaseId(1), Origin::Trial, true),
            (LeaseId(2), Origin::Owner, false),
        ] {
            it.offer(
                0,
                id,
                Offer::new(OfferKind::Trial, Hash::ZERO, "hello".into()),
                origin,
            )
            .unwrap();
            assert_eq!(it.is_trial(id), is_trial, "job {id}");
        }
    }

    #[test]
    fn first_answer_completes_a_review() {
        let mut it = person();
        let ids = [LeaseId(1), LeaseId(2)];
        for id in ids {
            it.offer(
                0,
                id,
                Offer::new(OfferKind::Trial, Hash::ZERO, "?".into()),
                Origin::Owner,
            )
            .unwrap();
            it.worker.lease(0).unwrap();
        }
        let terminal = |it: &mut Attachment, id| {
            it.worker
                .finish(1, id, Ok(("terminal".into(), None)))
                .is_ok()
        };
        let dashboard =
            |it: &mut Attachment, id| it.worker.settle(1, id, Ok("dashboard".into())).is_ok();
        assert!(terminal(&mut it, ids[0]) && !dashboard(&mut it, ids[0]));
        assert!(dashboard(&mut it, ids[1]) && !terminal(&mut it, ids[1]));
        let outputs = ids.map(|id| it.worker.outcome(2, id).unwrap().unwrap().output);
        assert_eq!(outputs, [b"terminal".to_vec(), b"dashboard".to_vec()]);
    }
}
