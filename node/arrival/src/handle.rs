//! The handle through which the rest of the node calls the arrival thread.

mod conflicts;
mod saving;
mod subscribers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_api::events::{EventAgentsPage, EventReport, PlanAnswer, PlanRequest, Until};
use mesh30k_api::harness::{Fault, PauseRow, ReleaseRow};
use mesh30k_arrival_core::event::{EventId, SignedEvent};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::freeze::FreezeView;
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_p2p::{Inbox, Undecodable};
use mesh30k_runtime::access;
use mesh30k_runtime::budget::KeyedBudget;
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_types::time::TimeUs;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

pub use self::saving::save_reports;
use super::directory::Directory;
use super::mailbox::Sender;
use super::orchestrator::{Admission, OrchestratorRequest, PlanParams};
use super::participation::ParticipationRecord;
use super::refusal::EventError;
use super::shared::Shared;
use super::thread::Input;
use super::view::RulesSource;
use super::warm_up::WarmUp;

/// Maximum size of one peer's frames that wait for the arrival thread. The mailbox limits only
/// their number.
const PEER_FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum size of all peers' frames that wait for the arrival thread.
const TOTAL_FRAME_BYTES_MAX: usize = 512 << 20;

struct Inner {
    inputs: Sender<Input>,
    frames: KeyedBudget<NodeId>,
    shared: Arc<Shared>,
    rules: RulesSource,
}

impl Drop for Inner {
    fn drop(&mut self) {
        let _ = self.inputs.try_send(Input::Stop);
    }
}

/// A handle for planning, starting and monitoring events.
///
/// Clones refer to the same thread. The thread exits when the last handle is dropped or
/// [`Self::stop`] is called.
#[derive(Clone)]
pub struct ArrivalHandle(Arc<Inner>);

impl ArrivalHandle {
    pub(super) fn new(inputs: Sender<Input>, shared: Arc<Shared>, rules: RulesSource) -> Self {
        let frames = KeyedBudget::new(PEER_FRAME_BYTES_MAX, TOTAL_FRAME_BYTES_MAX);
        Self(Arc::new(Inner {
            inputs,
            frames,
            shared,
            rules,
        }))
    }

    /// Plans an event from an API request. If the requested target time is too soon, the answer has
    /// `feasible: false`.
    ///
    /// # Errors
    /// Fails if the request is invalid or selects no agent, or if the mesh is not ready.
    pub async fn plan(
        &self,
        request: &PlanRequest,
        directory: Directory,
    ) -> Result<PlanAnswer, EventError> {
        self.refresh_rules()?;
        let params = Box::new(PlanParams {
            request: request.clone(),
            directory,
            seed: random_seed(),
        });
        self.ask(|answer| Input::OrchestratorRequest(OrchestratorRequest::Plan(params, answer)))
            .await?
    }

    /// Starts a signed event with this node as its orchestrator.
    ///
    /// # Errors
    /// Returns an [`EventError`] if the event is refused. In that case no message was sent.
    pub async fn start(
        &self,
        event: SignedEvent,
        admission: Admission,
    ) -> Result<EventId, EventError> {
        self.refresh_rules()?;
        self.ask(|answer| {
            Input::OrchestratorRequest(OrchestratorRequest::Start(
                Box::new(event),
                admission,
                answer,
            ))
        })
        .await?
    }

    /// Cancels an event started on this node. Returns `false` if the event is unknown or its target
    /// time has passed.
    ///
    /// # Errors
    /// [`EventError::Busy`].
    pub async fn cancel(&self, event: EventId) -> Result<bool, EventError> {
        self.ask(|answer| Input::Cancel { event, answer }).await
    }

    /// Returns the current report of an event, or `None` if it was not started on this node.
    pub fn report(&self, event: EventId) -> Option<EventReport> {
        self.0.shared.report(event)
    }

    /// Returns the participation records of this node's agents for recent events, newest first.
    pub fn participation(&self) -> Vec<ParticipationRecord> {
        self.0.shared.participation().list()
    }

    /// Returns the reports of up to `limit` events started on this node, newest first.
    pub fn newest_reports(&self, limit: usize) -> Vec<EventReport> {
        self.0.shared.newest_reports(limit, |_| true)
    }

    /// Like [`Self::newest_reports`], but without questions.
    pub fn newest_actions(&self, limit: usize) -> Vec<EventReport> {
        self.0
            .shared
            .newest_reports(limit, |report| report.is_action)
    }

    /// Returns the report of the newest action that has ended, other than at the user's request.
    pub fn last_ended_action(&self) -> Option<EventReport> {
        self.0
            .shared
            .newest_reports(1, EventReport::is_ended_action)
            .pop()
    }

    /// Returns the target times of all known events, earliest first. Only times after `since` are
    /// included.
    pub fn targets_after(&self, since: TimeUs) -> Vec<TimeUs> {
        self.0.shared.targets_after(since)
    }

    /// Adds the names of agents and members to the report of an event that has just started.
    pub fn name_agents(&self, event: EventId, directory: &Directory) {
        self.0
            .shared
            .update_report(event, |entry| entry.name_agents(directory));
    }

    /// Returns up to `limit` agents of an action, with ids above `after`, or `None` if the node no
    /// longer has them.
    pub fn agents(
        &self,
        event: EventId,
        after: Option<AgentId>,
        limit: usize,
    ) -> Option<EventAgentsPage> {
        self.0.shared.agents(event, after, limit)
    }

    /// Waits for the event's summary, then returns [`Self::report`]. After `timeout`, returns the
    /// partial report.
    pub async fn wait_report(&self, event: EventId, timeout: Duration) -> Option<EventReport> {
        self.wait_until(event, Until::Complete, timeout).await
    }

    /// Waits until the event reaches the state `until` and returns its report. After `timeout`,
    /// returns the partial report.
    pub async fn wait_until(
        &self,
        event: EventId,
        until: Until,
        timeout: Duration,
    ) -> Option<EventReport> {
        let mut changed = self.0.shared.changed.subscribe();
        let summary = async {
            loop {
                changed.borrow_and_update();
                match self.report(event) {
                    Some(report) if !until.is_reached(&report) => {}
                    settled => return settled,
                }
                if changed.changed().await.is_err() {
                    return self.report(event);
                }
            }
        };
        tokio::time::timeout(timeout, summary)
            .await
            .unwrap_or_else(|_| self.report(event))
    }

    /// Returns the progress of latency measurement, for the readiness check.
    pub fn warm_up(&self) -> WarmUp {
        self.0.shared.warm()
    }

    /// Returns the true release times of this node's agents, or `None` if the harness is disabled.
    pub fn releases(&self, event: EventId) -> Option<Vec<ReleaseRow>> {
        self.0.shared.harness.releases(event)
    }

    /// Returns the freezes and thaws applied to this node's agents, newest first. Returns `None` if
    /// the harness is disabled.
    pub fn pauses(&self) -> Option<Vec<PauseRow>> {
        self.0.shared.harness.pauses()
    }

    /// Updates the active freezes. Does not block.
    pub fn set_freezes(&self, view: &FreezeView) {
        self.0.shared.set_freezes(view.clone());
        self.nudge();
    }

    /// Returns the state and metrics of this node's agents, for the heartbeat.
    pub fn reports(&self) -> Vec<AgentReport> {
        let (context, agents) = self.0.shared.measured();

        let report = |(agent, (impedance, drift_ppm, frozen))| {
            let state = if frozen {
                AgentState::Frozen
            } else {
                AgentState::Active
            };
            let reliability_ppm = self.0.shared.reliability_ppm(agent);
            let context = self.harness().distort(agent, Fault::WrongContext, context);
            AgentReport {
                impedance,
                reliability_ppm,
                drift_ppm,
                state,
                context,
                ..AgentReport::unmeasured(agent)
            }
        };

        agents.into_iter().map(report).collect()
    }

    /// Records whether work outside an event succeeded. The outcome counts towards the agent's
    /// reliability.
    pub fn note_outcome(&self, agent: AgentId, is_success: bool) {
        self.0.shared.note_outcome(agent, is_success);
    }

    /// Returns the number of dropped or refused messages and events, by reason.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.0.shared.counts()
    }

    /// Notifies the thread that leases, coordinators or the roster changed. The thread also polls
    /// for such changes every 500 ms.
    pub fn nudge(&self) {
        // If the queue is full, the thread is awake and will refresh soon anyway.
        let _ = self.0.inputs.try_send(Input::Nudge);
    }

    /// Asks the thread to stop. Does not wait for it to exit.
    pub fn stop(&self) {
        self.0.shared.stop();
        let _ = self.0.inputs.try_send(Input::Stop);
    }

    /// Queues a frame from the "event" lane. `arrived_us` is its receive time on the wall clock.
    /// Does not block.
    pub fn deliver(&self, from: NodeId, arrived_us: i64, frame: Bytes) {
        let permit = self.0.frames.of(from).try_acquire(frame.len()).ok();
        let input = permit.map(|permit| Input::Frame {
            from,
            arrived_us,
            frame,
            permit,
        });
        if input.is_none_or(|input| self.0.inputs.try_send(input).is_err()) {
            self.0.shared.count("inputs_full");
            self.0.shared.metrics.count_drops("arrival", 1);
        }
    }

    fn refresh_rules(&self) -> Result<(), EventError> {
        if self.0.shared.set_rules((self.0.rules)()?) {
            self.nudge();
        }
        Ok(())
    }

    /// Sends a request to the arrival thread and waits for its answer.
    async fn ask<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> Input,
    ) -> Result<T, EventError> {
        let (answer, answered) = oneshot::channel();
        self.0
            .inputs
            .try_send(input(answer))
            .map_err(|_| EventError::Busy)?;
        answered.await.map_err(|_| EventError::Busy)
    }
}

/// Returns a random seed, or zero if the OS has no randomness. A fixed seed still gives a valid
/// sample.
fn random_seed() -> u64 {
    let mut seed = [0_u8; 8];
    let _ = getrandom::fill(&mut seed);
    u64::from_le_bytes(seed)
}

/// Forwards frames of the "event" lane to the arrival thread until `stop` is cancelled.
///
/// Frames are timestamped here, on receipt, because clock estimation depends on their arrival
/// times.
pub async fn serve(
    handle: &ArrivalHandle,
    inbox: &mut Inbox,
    roster: &SharedRoster,
    stop: &CancellationToken,
) {
    loop {
        let inbound = tokio::select! {
            () = stop.cancelled() => return,
            inbound = inbox.recv() => inbound,
        };
        let Some(mut inbound) = inbound else { return };
        let arrived_us = wall_us();

        if inbound.admit(&access::EVENT.quota).is_err() {
            handle.0.shared.count("over_quota");
            continue;
        }

        // This version sends only notices on this lane. The arrival thread drops the notices that
        // it does not know.
        let is_notice = inbound.reply.is_none();
        // The body may share a much larger read buffer, which the frame budget would not count.
        let frame = inbound.decode(|body| {
            if is_notice {
                Ok(Bytes::copy_from_slice(body))
            } else {
                Err(Undecodable::Unknown)
            }
        });
        let Some(frame) = frame else { continue };

        match roster.load().node_of(&inbound.peer) {
            Some(from) => handle.deliver(from, arrived_us, frame),
            None => handle.0.shared.count("stranger"),
        }
    }
}

/// Reloads the event rules from the ledger after every final block, until `stop` is cancelled.
///
/// The caller must notify `finals` on every final block, so that governance decisions take effect
/// immediately.
pub async fn follow_rules<T>(
    handle: &ArrivalHandle,
    finals: &mut watch::Receiver<T>,
    stop: &CancellationToken,
) {
    loop {
        if let Err(error) = handle.refresh_rules() {
            tracing::warn!(%error, "failed to read event rules from the ledger");
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = finals.changed() => if changed.is_err() { return },
        }
    }
}
