//! The part of the driver that answers the interpreter: from the journal, the cache, a person or a
//! worker.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;

use mesh30k_ledger::query;
use mesh30k_ledger::types::{Hash, NodeId, TimeMs};
use mesh30k_plans_core::api::ModelSource;
use mesh30k_plans_core::interpreter::{Call, Request};
use mesh30k_plans_core::record::{Batch, Event, GIVEN_UP, Inquiry, Intent, Topic};
use mesh30k_plans_core::value::Value;
use mesh30k_runtime::supervise::spawn;
use mesh30k_types::failure::Failure;
use tracing::Instrument as _;

use super::debug_log::run_span;
use super::driver::Driver;
use super::message::{Bill, Lane, Message, Report, Verdict};
use super::task::TrackedTask;
use super::worker::Worker;
use crate::actions::{Kind, Output, delivery_key, describe, reuse_key, runs_in_trial, task};

/// Maximum number of calls in one task. One journal record lists them all.
const CALLS_MAX: usize = 10_000;
/// Maximum number of irreversible calls in one task. The task's timeline needs room to show which
/// of them were refused.
const EFFECTS_MAX: usize = 200;
/// Maximum size of a question's text, and of what it shows, in bytes.
const QUESTION_BYTES_MAX: usize = 2 << 10;
const SHOW_BYTES_MAX: usize = 16 << 10;

impl Driver {
    /// Replays the journal.
    pub(super) fn restore(&mut self) {
        for result in self.record.results() {
            self.worker.context.lease(result, &mut self.leases);
        }
        for (path, net) in Arc::clone(&self.record.changes).files() {
            self.hold(path, net.after);
        }
        self.log("the node has restarted", Event::Restored);
        self.open.is_replaying = true;
        self.replay();
    }

    /// Continues the replay. Once the interpreter has reached all journalled calls, this recovers
    /// the outcome of each batch that was still open.
    fn replay(&mut self) {
        while self.step() {}
        // An unreadable file blocks the replay. Wait, because closing a batch before its calls have
        // been reached would repeat them later.
        if self.interpreter.unreadable().is_some() && !self.cancel.is_cancelled() {
            return;
        }

        self.open.is_replaying = false;
        let running = self
            .open
            .ready
            .extract_if(.., |call| self.record.batch_of(&call.id).is_some());
        let mut running: BTreeMap<_, _> = running.map(|call| (call.id.clone(), call)).collect();
        for (
            id,
            Batch {
                calls,
                limit,
                intent,
            },
        ) in self.record.batches().clone()
        {
            let parts = (0..)
                .zip(calls)
                .filter(|(_, call)| self.record.batch_of(call) == Some(id));
            let calls: BTreeMap<_, _> = parts
                .filter_map(|(part, call)| Some((part, running.remove(&call)?)))
                .collect();

            let verdict = match intent {
                Intent::Task => {
                    let tracked = TrackedTask {
                        id,
                        limit,
                        calls,
                        is_restored: true,
                    };
                    self.spawn(Lane::Task, |worker| async move {
                        worker.rejoin_task(tracked).await
                    });
                    continue;
                }
                Intent::Write { path, files, .. } => self.worker.inspect_write(&path, &files),
                Intent::Request if calls.values().any(|call| call.action.is_irreversible()) => {
                    Verdict::Unknown("the node restarted".to_owned())
                }
                Intent::Request => Verdict::Again,
            };

            // The bill of an interrupted model call is lost, so the call counts at its highest
            // price.
            self.on_report(Report::of(
                calls.into_values(),
                &verdict,
                Some(Bill {
                    cost: limit,
                    ..Bill::free(id)
                }),
            ));
        }
    }

    /// Runs the interpreter until all its requests wait for a worker or a person.
    pub(super) fn advance(&mut self) {
        if self.open.is_replaying {
            self.replay();
        }
        loop {
            while self.step() {}
            if !self.may_start_calls() || self.open.ready.is_empty() {
                return;
            }
            self.route();
        }
    }

    pub(super) fn on_request(&mut self, request: Request) {
        match request {
            Request::Call(call) => match self.record.take_outcome(&call.id) {
                Some(outcome) => self.interpreter.finish(&call.id, outcome),
                None if self.record.is_asked(&call.id) => {
                    _ = self.open.asked.insert(call.id.clone(), Request::Call(call))
                }
                None => self.open.ready.push(call),
            },
            Request::Failure(failed) => match self.record.decision(&failed.id) {
                Some(decision) => self.interpreter.decide(&failed.id, decision),
                None if failed.is_question => {
                    let text = format!(
                        "{} has failed: {:.2000}",
                        failed.id,
                        self.redact(&failed.failure.to_string())
                    );
                    self.ask(Request::Failure(failed), Topic::Failure, text, None);
                }
                None => _ = self.open.failures.insert(failed.id, failed.failure),
            },
        }
    }

    pub(super) fn on_report(
        &mut self,
        Report {
            verdicts,
            bill,
            freeze,
        }: Report,
    ) {
        if let Some(((call, _), bill)) = verdicts.first().zip(bill.as_ref()) {
            self.on_served(call, &bill.sources);
        }
        for (call, verdict) in verdicts {
            self.on_verdict(call, verdict);
        }

        if let Some(failure) = freeze {
            self.freeze
                .get_or_insert_with(|| (failure, self.worker.context.freezes()));
        }

        match bill {
            Some(Bill {
                batch: id,
                cost,
                carbon_ug,
                unconfirmed: None,
                ..
            }) => {
                self.open.bills.remove(&id);
                let what = match self.record.batches().get(&id) {
                    Some(Batch {
                        intent: Intent::Task,
                        ..
                    }) => format!("task {}", id.short()),
                    batch => batch
                        .and_then(|batch| batch.calls.first().cloned())
                        .unwrap_or_default(),
                };

                let text = if cost.is_zero() {
                    format!("{what} ended")
                } else {
                    format!("{what} cost {cost}")
                };
                self.log(
                    &text,
                    Event::Closed {
                        id,
                        cost,
                        carbon_ug,
                    },
                );
            }
            Some(bill) => _ = self.open.bills.insert(bill.batch, bill),
            None => {}
        }
    }

    /// Gives waiting calls to new workers, as far as the lanes have room.
    pub(super) fn start_workers(&mut self) {
        while self.may_start_calls() {
            let mut free = self
                .open
                .lanes
                .iter_mut()
                .filter(|(lane, (_, workers))| *workers < lane.workers_max());
            let Some((lane, mut calls)) =
                free.find_map(|(lane, (queue, _))| Some((*lane, queue.pop_front()?)))
            else {
                return;
            };

            let deadline = calls.first().and_then(|call| self.deadline(call));
            let changes = (lane == Lane::Write).then(|| Arc::clone(&self.record.changes));
            self.spawn(lane, move |worker| async move {
                worker
                    .back_off(calls.iter().map(|call| call.retry).max().unwrap_or(0))
                    .await;
                if lane == Lane::Task {
                    return worker.run_task(calls, deadline).await;
                }
                let Some(call) = calls.pop() else { return };
                match lane {
                    Lane::Write => worker.write(call, changes.unwrap_or_default()).await,
                    Lane::Request => worker.report(worker.request(call).await).await,
                    _ => worker.report(worker.compute(call).await).await,
                }
            });
        }
    }

    /// Returns the deadline that an `agent.ask` had before a restart cancelled its task.
    fn deadline(&self, call: &Call) -> Option<TimeMs> {
        Some(
            self.record
                .first_made(&call.id)?
                .plus_ms(task::agent_timeout_ms(call)?),
        )
    }

    /// Lets the interpreter continue. Returns whether it had new requests.
    fn step(&mut self) -> bool {
        let requests = self.interpreter.advance();
        let has_requests = !requests.is_empty();
        for request in requests {
            self.on_request(request);
        }
        has_requests
    }

    /// Answers the ready calls that need no worker, and queues the others.
    fn route(&mut self) {
        let mut groups = Vec::<(Lane, Vec<Call>)>::new();
        let mut last_group_of = BTreeMap::<(Hash, Option<TimeMs>), usize>::new();
        for call in std::mem::take(&mut self.open.ready) {
            let kind = Kind::of(&call.action);
            let lane = Lane::of(&call.action);
            if self.record.is_trial && !runs_in_trial(&call.action) {
                tracing::debug!(parent: &run_span(self.id), call = call.id, "a trial stopped before a call");
                let step = format!("{} ({})", call.step, call.action.name);
                self.open.withheld.insert(step);
            } else if self.record.is_given_up(&call.id) {
                self.on_verdict(call, Verdict::Finished(Err(Failure::incomplete(GIVEN_UP))));
            } else if let Some(outcome) =
                delivery_key(&call).and_then(|key| self.record.delivered_outcome(&call.id, key))
            {
                let verdict = match outcome {
                    Ok(value) => Verdict::Reused(Output {
                        value,
                        ..Output::default()
                    }),
                    Err(failure) => Verdict::Finished(Err(failure)),
                };
                self.on_verdict(call, verdict);
            } else if let Some(Kind::Confirm | Kind::Ask) = kind {
                let excerpt = |name, bytes_max| {
                    call.arguments
                        .get(name)
                        .map(|value| self.excerpt(value, bytes_max))
                };
                let text = excerpt("question", QUESTION_BYTES_MAX);
                let show = excerpt("show", SHOW_BYTES_MAX);
                let topic = if kind == Some(Kind::Confirm) {
                    Topic::Confirm
                } else {
                    Topic::Text
                };
                self.ask(Request::Call(call), topic, text.unwrap_or_default(), show);
            } else if let Some(output) =
                reuse_key(&call).and_then(|key| self.worker.context.reuse(key))
            {
                self.on_verdict(call, Verdict::Reused(output));
            } else {
                let key =
                    (lane == Lane::Task).then(|| (task::batch_key(&call), self.deadline(&call)));
                let parts_max = if call.action.is_irreversible() {
                    EFFECTS_MAX
                } else {
                    CALLS_MAX
                };

                // Calls with the same key share a task, up to the limit on its parts.
                match key.and_then(|key| groups.get_mut(*last_group_of.get(&key)?)) {
                    Some((_, calls)) if calls.len() < parts_max => calls.push(call),
                    _ => {
                        if let Some(key) = key {
                            last_group_of.insert(key, groups.len());
                        }
                        groups.push((lane, vec![call]));
                    }
                }
            }
        }

        for (lane, calls) in groups {
            self.open.lanes.entry(lane).or_default().0.push_back(calls);
        }
    }

    /// Journals which models have answered a call, even if their answer is unusable.
    fn on_served(&mut self, call: &Call, sources: &[ModelSource]) {
        if sources.is_empty() {
            return;
        }
        let named: Vec<_> = sources
            .iter()
            .map(|source| format!("model {} on {}", source.model, self.host_name(source.host)))
            .collect();
        let text = format!("{} was answered by {}", call.id, named.join(", "));
        self.log(
            &text,
            Event::Served {
                step: call.step.clone(),
                sources: sources.to_vec(),
            },
        );
    }

    /// Returns a node's id, after its member's name if it has one.
    fn host_name(&self, host: NodeId) -> String {
        match self
            .worker
            .context
            .services
            .ledger
            .reader()
            .read(|state| query::member(state, host))
        {
            Ok(Some(member)) => format!("{} (node {host})", member.name),
            Ok(None) | Err(_) => format!("node {host}"),
        }
    }

    fn on_verdict(&mut self, call: Call, verdict: Verdict) {
        if matches!(
            verdict,
            Verdict::Finished(Ok(_)) | Verdict::Partial(_) | Verdict::Unknown(_)
        ) && let Some(arguments) = delivery_key(&call)
        {
            let text = format!("{} will not be repeated automatically", call.id);
            self.log(
                &text,
                Event::Delivered {
                    call: call.id.clone(),
                    arguments,
                },
            );
        }

        let (outcome, is_reused) = match verdict {
            Verdict::Finished(outcome) => (outcome, false),
            Verdict::Reused(output) => (Ok(output), true),
            Verdict::Partial(failure) => (Err(failure), false),
            Verdict::Again => {
                tracing::debug!(parent: &run_span(self.id), call = call.id, "queued a call again that had no effect");
                return self.open.ready.push(call);
            }
            Verdict::Unknown(cause) => {
                let id = &call.id;
                let cause = self.redact(&cause);
                let show = Some(describe(&call, &[]));
                let text = format!(
                    "{id} may or may not have had its effect ({cause:.1000}). Check, and then \
                     answer `retry` to call it again, `skip` to continue with the result null, or \
                     `fail`."
                );
                return self.ask(Request::Call(call), Topic::Effect, text, show);
            }
        };

        let text = match &outcome {
            Ok(_) if is_reused => format!("{} reused an earlier result", call.id),
            Ok(_) => format!("{} is done", call.id),
            Err(failure) => format!(
                "{} failed: {:.2000}",
                call.id,
                self.redact(&failure.to_string())
            ),
        };

        let outcome = match outcome {
            Ok(output) => {
                self.leases.extend(output.leases);
                Ok(output.value)
            }
            // Redact before journalling, because later steps can read the failure. A replay knows
            // more secret answers, so redacting then would give a different text.
            Err(failure) => Err(Failure {
                detail: self.redact(&failure.detail),
                ..failure
            }),
        };

        self.log(
            &text,
            Event::Finished {
                call: call.id.clone(),
                outcome,
                is_reused,
            },
        );
        self.on_request(Request::Call(call));
    }

    fn ask(&mut self, request: Request, topic: Topic, text: String, show: Option<String>) {
        let (subject, step) = match &request {
            Request::Call(call) => (call.id.clone(), call.step.clone()),
            Request::Failure(failed) => (failed.id.clone(), failed.step.clone()),
        };
        if !self.record.is_asked(&subject) && !self.record.is_final() {
            let line = format!(
                "question {} from {subject}: {text}",
                self.record.questions_asked + 1
            );
            self.log(
                &line,
                Event::Asked(Inquiry {
                    subject: subject.clone(),
                    topic,
                    step,
                    text,
                    show,
                }),
            );
        }
        self.open.asked.insert(subject, request);
    }

    /// Returns the start of a text or a file.
    fn excerpt(&self, value: &Value, bytes_max: usize) -> String {
        let read = || {
            let lease = self.worker.context.content(value)?;
            let mut bytes = Vec::new();
            let start = File::open(lease.path())
                .and_then(|file| file.take(bytes_max as u64).read_to_end(&mut bytes));
            let rest = lease.blob().size.saturating_sub(start? as u64);
            let end = if rest == 0 {
                String::new()
            } else {
                format!("\n[{rest} more bytes]")
            };
            Ok(format!("{}{end}", String::from_utf8_lossy(&bytes)))
        };
        match value {
            Value::Text(text) if text.len() <= bytes_max => text.to_string(),
            _ => read().unwrap_or_else(|failure: Failure| format!("[{failure}]")),
        }
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        lane: Lane,
        work: impl FnOnce(Worker) -> F,
    ) {
        self.open.lanes.entry(lane).or_default().1 += 1;
        let driver = self.worker.driver.clone();
        let services = Arc::clone(&self.worker.context.services);
        let work = Box::pin(work(self.worker.clone())).instrument(run_span(self.id));
        let worker = async move {
            work.await;
            drop(driver.send(Message::Left(lane)).await);
        };
        spawn(
            "plan-call",
            services.shutdown.clone().run_until_cancelled_owned(worker),
        );
    }
}
