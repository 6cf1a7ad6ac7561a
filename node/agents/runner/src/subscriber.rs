//! Event loop of `--on-event`: polls the node for notices, and takes part in each event on its own
//! thread.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use mesh30k_agents_core::payload;
use mesh30k_api::routes;
use mesh30k_api::start_barrier::StartWindow;
use mesh30k_api::subscribers::{
    Notice, NoticeKind, NoticesAnswer, NoticesRequest, Report, ReportState, ReportsRequest,
};
use mesh30k_api::wait::Wait;
use mesh30k_api::work::SuperviseRequest;
use mesh30k_arrival_core::event::EventId;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::{AgentId, SpanMs};
use mesh30k_runtime::clock::{monotonic, wall_us};
use mesh30k_terminal::note;
use parking_lot::Mutex;

use super::action::{Actor, Step};
use super::attempt::Attempt;
use super::gate::{self, Gate, GateControl, NoStart};
use super::program::EventTarget;
use super::serve::{REQUEST_TIMEOUT, RETRY_PAUSE, is_transient};

/// The long poll for notices. It is shorter than the client's request timeout.
const POLL: Wait = Wait { wait_ms: 25_000 };
/// Maximum number of events that are prepared or running. Each has two processes.
const OPEN_EVENTS_MAX: usize = 16;
/// An event is remembered until this long after T, so that a repeated notice is ignored.
const REMEMBER_US: i64 = 5_000_000;
const REPORT_PATIENCE_MS: u64 = 60_000;
const LOG_INTERVAL: Duration = Duration::from_millis(500);

/// The event loop of one agent.
pub struct Subscriber {
    /// A client that authenticates with the agent's token.
    client: ApiClient,
    agent: AgentId,
    session: String,
    actor: Actor,
    limit: SpanMs,
    events: Mutex<BTreeMap<EventId, TrackedEvent>>,
    is_stopping: AtomicBool,
}

/// An event that the agent was told to prepare for.
struct TrackedEvent {
    at_us: i64,
    /// `None` once the agent's part has ended.
    controls: Option<Controls>,
    is_ready: bool,
}

/// What the polling thread needs to steer an event's thread.
#[derive(Clone)]
struct Controls {
    attempt: Attempt,
    control: Arc<GateControl>,
    /// Sends the start window to the event's thread, or `None` to cancel. Only the first value
    /// counts.
    cue: SyncSender<Option<StartWindow>>,
}

/// The agent's part in one event.
struct Part {
    event: EventTarget,
    payload: Vec<u8>,
    controls: Controls,
    gate: Gate,
    cues: Receiver<Option<StartWindow>>,
}

impl Controls {
    fn cancel(&self) {
        self.control.cancel();
        let _ = self.cue.try_send(None);
    }
}

impl Subscriber {
    /// Prepares the loop. It does not poll before [`Self::serve`].
    pub fn new(client: &ApiClient, agent: AgentId, actor: Actor, limit: SpanMs) -> Result<Self> {
        let session =
            getrandom::u64().map_err(|error| anyhow!("cannot generate a session name: {error}"))?;
        Ok(Self {
            client: client.with_new_timeout(REQUEST_TIMEOUT),
            agent,
            session: format!("{session:016x}"),
            actor,
            limit,
            events: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Serves events until the agent is detached. Survives restarts of the node.
    pub fn serve(&self) {
        let mut request = NoticesRequest {
            session: self.session.clone(),
            after: 0,
        };

        thread::scope(|scope| {
            while let Some(mut notices) = self.poll(&request) {
                if let Some(notice) = notices.last() {
                    request.after = notice.seq;
                }

                // The node removes an agent that was detached during the poll.
                notices.retain(|notice| notice.agents.contains(&self.agent));
                // Handle cancellations before `Go` notices, because a `Go` that is read after T
                // starts the action at once.
                notices.sort_by_key(|notice| matches!(notice.kind, NoticeKind::Go { .. }));

                for notice in notices {
                    let id = notice.event;
                    match self.handle(notice) {
                        Ok(Some(part)) => {
                            drop(scope.spawn(move || self.finish(id, self.take_part(part))))
                        }
                        Ok(None) => {}
                        Err(refusal) => self.finish(id, refusal),
                    }
                }
            }

            self.stop();
        });
    }

    /// Cancels the actions that wait, and stops those that run.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        for controls in self
            .events
            .lock()
            .values()
            .filter_map(|tracked| tracked.controls.as_ref())
        {
            controls.cancel();
            controls.attempt.end();
        }
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns the next notices, or `None` once the agent is detached.
    fn poll(&self, request: &NoticesRequest) -> Option<Vec<Notice>> {
        let mut has_warned = false;
        while !self.is_stopping() {
            match self
                .client
                .call(routes::NEXT_NOTICES.query(&POLL).with(request))
            {
                Ok(NoticesAnswer { notices }) => return Some(notices),
                Err(ClientError::Refused(problem)) if problem.status == 401 => break,
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        note(format_args!("Cannot poll for events; retrying: {error}"));
                    }
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
        None
    }

    /// Handles one notice. Returns a new part to run, if any. The error is the report that declines
    /// the event.
    fn handle(&self, notice: Notice) -> Result<Option<Part>, Step> {
        let controls = self
            .events
            .lock()
            .get(&notice.event)
            .and_then(|tracked| tracked.controls.clone());
        let is_ready = self
            .events
            .lock()
            .get(&notice.event)
            .is_some_and(|tracked| tracked.is_ready);

        match (notice.kind, controls) {
            // A restarted node sends `Prepare` again, so repeat the report.
            (NoticeKind::Prepare { .. }, Some(_)) if is_ready => {
                self.report(notice.event, Step::new(ReportState::Ready))
            }
            (
                NoticeKind::Prepare {
                    at_us,
                    input,
                    input_base64,
                    context,
                },
                _,
            ) => {
                let payload = payload::from_fields("input", input, input_base64);
                let payload = payload.map_err(|error| Step::failed(&error.to_string()))?;
                return self.admit(
                    EventTarget {
                        id: notice.event,
                        at_us,
                    },
                    payload,
                    context,
                );
            }
            (
                NoticeKind::Go {
                    at_us,
                    not_after_us,
                },
                Some(controls),
            ) => {
                let _ = controls.cue.try_send(Some(StartWindow {
                    at_us,
                    not_after_us,
                }));
            }
            (NoticeKind::Cancel, Some(controls)) => controls.cancel(),
            (_, None) => {}
        }
        Ok(None)
    }

    fn admit(
        &self,
        event: EventTarget,
        payload: Vec<u8>,
        context: Option<PathBuf>,
    ) -> Result<Option<Part>, Step> {
        let mut events = self.events.lock();
        let forgotten_before_us = wall_us().saturating_sub(REMEMBER_US);
        events.retain(|_, tracked| {
            tracked.controls.is_some() || tracked.at_us >= forgotten_before_us
        });

        if events.contains_key(&event.id) || self.is_stopping() {
            return Ok(None);
        }
        if events
            .values()
            .filter(|tracked| tracked.controls.is_some())
            .count()
            >= OPEN_EVENTS_MAX
        {
            let reason = format!("{OPEN_EVENTS_MAX} earlier events have not ended");
            return Err(Step::with_reason(ReportState::Refused, &reason));
        }

        let (control, gate) = gate::pair()
            .map_err(|error| Step::failed(&format!("cannot create a socket: {error}")))?;
        let (cue, cues) = sync_channel(1);
        let attempt = Attempt::paused(self.limit).with_context(context);
        let control = attempt.set_control(control);
        let controls = Controls {
            attempt,
            control,
            cue,
        };

        events.insert(
            event.id,
            TrackedEvent {
                at_us: event.at_us,
                controls: Some(controls.clone()),
                is_ready: false,
            },
        );
        Ok(Some(Part {
            event,
            payload,
            controls,
            gate,
            cues,
        }))
    }

    /// Runs the actor on a second thread, and reports its progress. Returns the last step.
    fn take_part(
        &self,
        Part {
            event,
            payload,
            controls,
            gate,
            cues,
        }: Part,
    ) -> Step {
        let attempt = &controls.attempt;
        let (finished, result) = sync_channel(1);

        thread::scope(|scope| {
            let controls = &controls;
            scope.spawn(move || {
                drop(finished.send(self.actor.act(event, &payload, attempt, gate)));
                // An actor that has died before T is reported at once.
                controls.cancel();
            });

            let start = self.await_start(event, controls, &cues);
            let started_us = match &start {
                Ok(at_us) if self.actor.starts_at_gate() => Some(*at_us),
                _ => None,
            };
            if started_us.is_some() {
                self.report(
                    event.id,
                    Step {
                        started_us,
                        ..Step::new(ReportState::Started)
                    },
                );
            }

            // Forward the actor's log until it ends.
            let last = loop {
                let received = result.recv_timeout(LOG_INTERVAL);
                self.log(attempt.take_log());
                match received {
                    Ok(last) => break last,
                    Err(RecvTimeoutError::Disconnected) => {
                        break Step::failed("the agent stopped without answering");
                    }
                    Err(RecvTimeoutError::Timeout) => {}
                }
            };

            match start {
                Ok(_) => Step {
                    started_us: started_us.or(last.started_us),
                    ..last
                },
                Err(why) => last.without_start(&why),
            }
        })
    }

    fn await_start(
        &self,
        event: EventTarget,
        controls: &Controls,
        cues: &Receiver<Option<StartWindow>>,
    ) -> Result<i64, NoStart> {
        let mut has_expired = false;
        let start = controls.attempt.release(&controls.control, || {
            self.events
                .lock()
                .entry(event.id)
                .and_modify(|tracked| tracked.is_ready = true);
            self.report(event.id, Step::new(ReportState::Ready));

            let wait_us = event
                .at_us
                .saturating_add(REMEMBER_US)
                .saturating_sub(wall_us());
            let cue = cues.recv_timeout(Duration::from_micros(wait_us.max(0).cast_unsigned()));
            has_expired = cue.is_err();
            cue.ok().flatten()
        });

        if has_expired {
            Err(NoStart::Late {
                late_us: wall_us().saturating_sub(event.at_us),
            })
        } else {
            start
        }
    }

    fn finish(&self, id: EventId, last: Step) {
        let outcome = match (last.state, &last.text) {
            (ReportState::Done, _) => "done".to_owned(),
            (ReportState::Conflict, reason) => format!(
                "conflict: {}",
                reason.as_deref().unwrap_or("no reason given")
            ),
            (_, Some(reason)) => reason.clone(),
            (_, None) => "cancelled".to_owned(),
        };
        self.report(id, last);
        if let Some(tracked) = self.events.lock().get_mut(&id) {
            tracked.controls = None;
        }
        note(format_args!("  event {id}  {outcome}"));
    }

    /// Sends one report, with retries. The node ignores duplicates.
    fn report(
        &self,
        event: EventId,
        Step {
            state,
            started_us,
            text,
        }: Step,
    ) {
        let report = Report {
            event,
            agent: self.agent,
            state,
            started_us,
            text,
        };
        let request = ReportsRequest {
            session: self.session.clone(),
            reports: vec![report],
        };

        let begun = monotonic();
        while let Err(error) = self.client.call(routes::REPORT_EVENTS.with(&request)) {
            if self.is_stopping() {
                return;
            }
            if !is_transient(&error) || monotonic().since_ms(begun) >= REPORT_PATIENCE_MS {
                note(format_args!(
                    "  event {event}  the node did not accept a report: {error}"
                ));
                return;
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Prints a program's output, and appends it to the agent's log if the node is reachable.
    fn log(&self, log: String) {
        if !log.is_empty() {
            for line in log.lines() {
                note(format_args!("  | {line}"));
            }
            let request = SuperviseRequest { ended: None, log };
            drop(self.client.call(routes::SUPERVISE.with(&request)));
        }
    }
}
