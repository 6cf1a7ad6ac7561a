//! The virtual model `council`: several models answer one request, and the client gets one reply
//! with its [`Sources`].
//!
//! [`Council`] decides whom to call and who wins. This module makes the calls: `seats` chooses the
//! models, `prompt` writes the request of each call, and `report` describes the result.
//!
//! Each call is an ordinary one, so it is routed, checked, billed and logged like any other. The
//! client gets the winner's reply unchanged, apart from its bill. Dropping the future cancels all
//! calls.

mod prompt;
mod report;
mod seats;

use std::time::Duration;

use futures::channel::mpsc;
use futures::future::{self, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _, stream};
use mesh30k_api::models::ModelBill;
use mesh30k_api::sources::{PROGRESS_EVENT, REPLY_EVENT, Source, SourceState, Sources};
use mesh30k_models_core::council::{Action, Council, Duty, Ending, Outcome, SAMPLES, Verdict};
use mesh30k_tasks_core::models::{COUNCIL, virtual_model};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::prompt::Prompt;
use self::seats::Seats;
use crate::calls::Fallback;
use crate::{Event, Gateway, OpenAiError, Reply, Request};

/// More than the starts and the ends of the calls of the largest council.
const PROGRESS_EVENTS_MAX: usize = 32;

/// One request, from its first call to its reply.
struct Meeting {
    gateway: Gateway,
    prompt: Prompt,
    seats: Seats,
    council: Council,
    started: Instant,
    calls: Vec<Call>,
    progress: Option<mpsc::Sender<Result<Event, OpenAiError>>>,
}

struct Call {
    source: Source,
    started: Instant,
    /// Closes when the bill is final.
    bill: watch::Receiver<Option<ModelBill>>,
    /// `None` while the call runs, and after it was cancelled.
    result: Option<Result<Reply, OpenAiError>>,
}

/// A call that ends with its number and its complete reply.
type Running = BoxFuture<'static, (usize, Result<Reply, OpenAiError>)>;

/// The most work that one request can cause.
#[derive(Clone, Copy, Debug)]
pub struct CallLoad {
    /// Number of replies that a merge reads. It is 0 for one model.
    drafts: u64,
}

impl CallLoad {
    /// The load of a request to one model.
    pub const SINGLE: Self = Self { drafts: 0 };

    /// Returns the most tokens of all calls together, given those of the prompt and of one answer.
    pub fn tokens_max(self, prompt_tokens: u64, answer_tokens: u64) -> u64 {
        // After the drafts comes a merge, and if that fails, an escalation.
        let calls = if self.drafts == 0 { 1 } else { self.drafts + 2 };
        let merged_tokens = self.drafts.saturating_mul(answer_tokens);
        calls
            .saturating_mul(prompt_tokens.saturating_add(answer_tokens))
            .saturating_add(merged_tokens)
    }
}

impl Gateway {
    /// Returns the most work that a request to `model` can cause.
    pub fn load_of(&self, model: &str) -> CallLoad {
        if virtual_model(model) != Some(COUNCIL) {
            return CallLoad::SINGLE;
        }
        // An invalid name causes no call at all.
        let named = self
            .selection(model)
            .map_or(0, |selection| selection.names().len());
        CallLoad {
            drafts: named.max(SAMPLES) as u64,
        }
    }

    /// Answers a request to `council`. It returns when the reply is complete, unless the request
    /// asks for progress.
    pub(crate) async fn convene(&self, mut request: Request) -> Result<Reply, OpenAiError> {
        let wants_progress = request.is_stream() && request.option("progress")? == Some(true);
        if wants_progress {
            request.body.remove("stream");
            request.body.remove("stream_options");
        }
        let prompt = Prompt::new(request)?;
        let selection = self.selection(&prompt.request().model()?)?;
        let seats = Seats::choose(
            &selection,
            &self.candidates(&selection, prompt.request()).await?,
            prompt.needs(),
        )?;
        let meeting = Meeting {
            gateway: self.clone(),
            council: Council::new(seats.panel.clone(), prompt.mode()),
            prompt,
            seats,
            started: Instant::now(),
            calls: Vec::new(),
            progress: None,
        };
        if wants_progress {
            Ok(meeting.into_progress())
        } else {
            Box::pin(meeting.run()).await
        }
    }
}

impl Meeting {
    /// Returns a stream of the calls' starts and ends, whose last event has the whole reply.
    fn into_progress(mut self) -> Reply {
        let (mut sender, events) = mpsc::channel(PROGRESS_EVENTS_MAX);
        self.progress = Some(sender.clone());
        let meeting = async move {
            let last = Box::pin(self.run()).await.map(|reply| {
                let body = reply.into_body().unwrap_or_default();
                Event {
                    name: Some(REPLY_EVENT.to_owned()),
                    data: String::from_utf8_lossy(&body).into_owned(),
                }
            });
            // Each sender has a place of its own, so this fails only if the client has gone.
            let _ = sender.try_send(last);
        };
        // Reading the stream drives the meeting, so dropping it cancels the calls.
        let driver = stream::once(meeting).filter_map(|()| future::ready(None));
        Reply::of_events(stream::select(events, driver).boxed())
    }

    async fn run(mut self) -> Result<Reply, OpenAiError> {
        let mut running = FuturesUnordered::new();
        let verdict = loop {
            let ended = match self.council.poll(elapsed_ms(self.started)) {
                Action::Finish(verdict) => break verdict,
                Action::Call { model, duty } => {
                    running.push(self.start(model, duty));
                    None
                }
                Action::Wait { until_ms: None } => running.next().await,
                Action::Wait { until_ms: Some(ms) } => {
                    timeout_at(self.started + Duration::from_millis(ms), running.next())
                        .await
                        .ok()
                        .flatten()
                }
            };
            if let Some((number, result)) = ended {
                self.end(number, result);
            }
        };
        tracing::debug!(?verdict, calls = self.calls.len(), "a council has decided");

        // A cancelled call costs the tokens that its host has generated, so its bill is known only
        // after it has closed.
        drop(running);
        for call in &mut self.calls {
            if call.result.is_none() {
                call.source.state = SourceState::Cancelled;
                call.source.wall_ms = elapsed_ms(call.started);
            }
            while call.bill.changed().await.is_ok() {}
            call.read_bill(&self.gateway);
        }
        self.into_reply(verdict)
    }

    fn start(&mut self, model: usize, duty: Duty) -> Running {
        let number = self.calls.len();
        let model = self.seats.models[model].clone();
        let drafts = self
            .council
            .drafts()
            .into_iter()
            .filter_map(|draft| self.calls[draft].text());
        let (observer, bill) = watch::channel(None);
        let request = Request {
            bill: Some(observer),
            ..self
                .prompt
                .for_call(&model, duty, number, &Vec::from_iter(drafts))
        };
        // Others can stand in for a voter, so its call does not wait for a host to return.
        let fallback = if matches!(duty, Duty::Escalation | Duty::Merge) {
            Fallback::Exhausted
        } else {
            Fallback::Remaining
        };
        let source = Source {
            model,
            duty,
            state: SourceState::Running,
            member: None,
            bill: None,
            wall_ms: 0,
        };
        self.calls.push(Call {
            source,
            started: Instant::now(),
            bill,
            result: None,
        });
        self.report_progress(number);
        let gateway = self.gateway.clone();
        let call = async move {
            let checks = gateway.checks_of(&request).await?;
            let mut reply = gateway.call(&request, fallback).await?;
            // The sources show every reply, so each must pass the requester's checks.
            if let Some(checks) = checks {
                reply = gateway.check(checks, reply).await?;
            }
            reply.finish().await?;
            Ok(reply)
        };
        call.map(move |result| (number, result)).boxed()
    }

    fn end(&mut self, number: usize, result: Result<Reply, OpenAiError>) {
        let call = &mut self.calls[number];
        let result =
            result.and_then(|reply| Ok((self.prompt.read(&reply.summary.completion)?, reply)));
        let ending = match result {
            Ok(((ending, state), reply)) => {
                call.source.state = state;
                call.result = Some(Ok(reply));
                ending
            }
            Err(error) => {
                call.source.state = SourceState::Failed {
                    reason: report::one_line(&error),
                };
                call.result = Some(Err(error));
                Ending::Failed
            }
        };
        call.source.wall_ms = elapsed_ms(call.started);
        call.read_bill(&self.gateway);
        self.council
            .on_ended(number, ending, elapsed_ms(self.started));
        self.report_progress(number);
    }

    fn report_progress(&mut self, number: usize) {
        if let Some(sender) = &mut self.progress
            && let Ok(data) = serde_json::to_string(&self.calls[number].source)
        {
            // It fails only if the client has gone.
            let _ = sender.try_send(Ok(Event {
                name: Some(PROGRESS_EVENT.to_owned()),
                data,
            }));
        }
    }

    fn into_reply(self, Verdict { outcome, winner }: Verdict) -> Result<Reply, OpenAiError> {
        let (calls, mut results): (Vec<_>, Vec<_>) = self
            .calls
            .into_iter()
            .map(|call| (call.source, call.result))
            .unzip();
        let sources = Sources {
            outcome,
            model: winner.map(|winner| calls[winner].model.clone()),
            winner,
            votes: report::votes(self.council.votes()),
            calls,
            warnings: self.seats.warnings,
            wall_ms: elapsed_ms(self.started),
        };
        let bill = report::total_bill(&sources);
        let errors: Vec<OpenAiError> = results
            .iter()
            .flatten()
            .filter_map(|it| it.as_ref().err().cloned())
            .collect();
        // A weak answer must not hide that the user's own limit has kept the other models from
        // answering.
        let is_weak = matches!(outcome, Outcome::Unconfirmed | Outcome::Tied);
        if outcome == Outcome::Failed || (is_weak && errors.iter().any(report::is_own_limit)) {
            return Err(report::failure(&sources, errors));
        }
        let mut reply = match winner.and_then(|winner| results[winner].take()) {
            Some(result) => result?,
            None => Reply::of_text(
                self.prompt.request(),
                &report::tie(&sources),
                bill.map(|it| it.usage).unwrap_or_default(),
            )?,
        };
        reply.summary.bill = bill;
        reply.note(COUNCIL, sources);
        Ok(reply)
    }
}

impl Call {
    fn text(&self) -> Option<&str> {
        Some(
            self.result
                .as_ref()?
                .as_ref()
                .ok()?
                .summary
                .completion
                .text(),
        )
    }

    fn read_bill(&mut self, gateway: &Gateway) {
        self.source.bill = *self.bill.borrow();
        self.source.member = self
            .source
            .bill
            .and_then(|bill| gateway.models().member_name(bill.host));
    }
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
