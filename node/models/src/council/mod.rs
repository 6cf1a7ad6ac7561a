//! The virtual model `council`: several models answer one request, and the client gets one reply
//! with its [`Sources`].
//!
//! [`Council`] decides whom to call and who wins. This module makes the calls: `seats` chooses the
//! models, `prompt` writes the request of each call, and `report` describes the result.
//!
//! Each call is an ordinary one, so it is routed, checked, billed and logged like any other. The
//! client gets the winner's reply unchanged, apart from its bill. After an agreement, it gets only
//! the text that was compared. A reply that is certain to win is streamed as it is generated.
//! Dropping the future or the stream cancels all calls.

mod prompt;
mod report;
mod seats;

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use mesh30k_api::models::ModelBill;
use mesh30k_api::sources::{Source, SourceState, Sources};
use mesh30k_models_core::calls::{COUNCIL, virtual_model};
use mesh30k_models_core::council::{Action, Council, DRAFTS, Duty, Ending, Outcome, Verdict};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use self::prompt::Prompt;
pub use self::prompt::ask_for_marked_answer;
use self::seats::Seats;
use crate::calls::Fallback;
use crate::progress::Progress;
use crate::{Gateway, OpenAiError, Reply, Request, Summary};

/// One request to a council, from its first call to its reply.
pub(crate) struct Meeting {
    gateway: Gateway,
    prompt: Prompt,
    seats: Seats,
    council: Council,
    started: Instant,
    calls: Vec<Call>,
}

struct Call {
    source: Source,
    started: Instant,
    /// Closes when the bill is final.
    bill: watch::Receiver<Option<ModelBill>>,
    /// `None` while the call runs, and after it was cancelled.
    result: Option<Result<Reply, OpenAiError>>,
}

/// A call in progress. It resolves to the call's number and its reply.
type Running = BoxFuture<'static, (usize, Result<Arrived, OpenAiError>)>;

enum Arrived {
    Whole(Reply),
    /// The start of a stream that will be the council's answer.
    Begun(Reply),
}

/// The most work that one request can cause.
#[derive(Clone, Copy, Debug)]
pub struct CallLoad {
    /// Number of calls that a model answers.
    calls: u64,
    /// Number of replies that a merge reads.
    drafts: u64,
}

impl CallLoad {
    /// The load of a request to one model.
    pub const SINGLE: Self = Self {
        calls: 1,
        drafts: 0,
    };

    /// Returns the most tokens of all calls together, given those of the prompt and of one answer.
    pub fn tokens_max(self, prompt_tokens: u64, answer_tokens: u64) -> u64 {
        let merged_tokens = self.drafts.saturating_mul(answer_tokens);
        self.calls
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
            calls: named.max(seats::SEATS_MAX).max(DRAFTS + 1) as u64,
            drafts: DRAFTS as u64,
        }
    }

    /// Chooses the models for a request to `council`.
    pub(crate) async fn convene(&self, request: Request) -> Result<Meeting, OpenAiError> {
        let prompt = Prompt::new(request)?;
        let mut selection = self.selection(&prompt.request().model()?)?;
        let rows = Box::pin(self.candidates(&mut selection, prompt.request())).await?;
        let seats = Seats::choose(&selection, &rows, prompt.needs(), prompt.mode())?;
        tracing::debug!(
            models = ?seats.models,
            panel = ?seats.panel,
            mode = ?seats.mode,
            warnings = ?seats.warnings,
            "a council is seated"
        );

        Ok(Meeting {
            gateway: self.clone(),
            council: Council::new(seats.panel.clone(), seats.mode),
            prompt,
            seats,
            started: Instant::now(),
            calls: Vec::new(),
        })
    }
}

impl Meeting {
    /// Makes the calls. Returns when the reply is complete, or when a stream that is certain to win
    /// has begun.
    pub(crate) async fn run(
        mut self,
        mut progress: Option<Progress>,
    ) -> Result<Reply, OpenAiError> {
        let mut running = FuturesUnordered::new();
        let verdict = loop {
            let arrived = match self.council.poll(elapsed_ms(self.started)) {
                Action::Finish(verdict) => break verdict,
                Action::Call { model, duty } => {
                    running.push(self.start(model, duty));
                    if let Some((progress, call)) = progress.as_mut().zip(self.calls.last()) {
                        progress.report(&call.source);
                    }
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
            let Some((number, arrived)) = arrived else {
                continue;
            };

            match arrived {
                Ok(Arrived::Begun(mut reply)) => {
                    drop(running);
                    reply.on_end(move |summary| self.end_stream(number, summary));
                    return Ok(reply);
                }
                Ok(Arrived::Whole(reply)) => self.end(number, Ok(reply)),
                Err(error) => self.end(number, Err(error)),
            }
            if let Some(progress) = &mut progress {
                progress.report(&self.calls[number].source);
            }
        };

        drop(running);
        self.close_calls().await;
        self.into_reply(verdict)
    }

    /// Adds the sources to the summary of a reply that was streamed.
    async fn end_stream(
        mut self,
        number: usize,
        mut summary: Summary,
    ) -> Result<Summary, OpenAiError> {
        let (ending, state) = self.prompt.read(&summary.completion)?;
        self.record(number, ending, state);
        let Action::Finish(verdict) = self.council.poll(elapsed_ms(self.started)) else {
            return Err(OpenAiError::failed(
                "the council has not accepted its final call",
            ));
        };

        self.close_calls().await;
        let sources = self.sources(verdict);
        self.gateway.scores().count_votes(&sources);
        summary.bill = report::total_bill(&sources);
        summary.note(COUNCIL, sources);
        Ok(summary)
    }

    /// Waits for the bills of the cancelled calls, which cost the tokens that their hosts have
    /// generated.
    async fn close_calls(&mut self) {
        for call in &mut self.calls {
            if call.source.state == SourceState::Running {
                call.source.state = SourceState::Cancelled;
                call.source.wall_ms = elapsed_ms(call.started);
            }
            while call.bill.changed().await.is_ok() {}
            call.read_bill(&self.gateway);
        }
    }

    /// Starts the call of one seat. The returned future makes it.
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

        // If a fallback model exists, do not wait for an unreachable host to return.
        let fallback = if self.council.has_stand_in(number) {
            Fallback::Remaining
        } else {
            Fallback::Exhausted
        };
        tracing::debug!(%model, ?duty, number, "a council calls a model");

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

        let is_final = self.council.is_final(number);
        let gateway = self.gateway.clone();
        let call = async move {
            let checks = gateway.checks_of(&request).await?;
            let mut reply = gateway.call(&request, fallback).await?;
            // The sources show every reply, so each must pass the requester's checks.
            if let Some(checks) = checks {
                reply = gateway.check(checks, reply).await?;
            }

            if is_final && reply.wait_for_first_token().await? {
                return Ok(Arrived::Begun(reply));
            }
            reply.finish().await?;
            Ok(Arrived::Whole(reply))
        };
        call.map(move |result| (number, result)).boxed()
    }

    /// Reads the reply of a call that has ended, and reports it to the council.
    fn end(&mut self, number: usize, result: Result<Reply, OpenAiError>) {
        let read =
            result.and_then(|reply| Ok((self.prompt.read(&reply.summary.completion)?, reply)));
        let result = match read {
            Ok(((ending, state), reply)) => {
                self.record(number, ending, state);
                Ok(reply)
            }
            Err(error) => {
                tracing::debug!(
                    model = %self.calls[number].source.model,
                    number,
                    reason = error.code,
                    "a council's call has failed"
                );
                let reason = report::one_line(&error);
                self.record(number, Ending::Failed, SourceState::Failed { reason });
                Err(error)
            }
        };
        self.calls[number].result = Some(result);
    }

    fn record(&mut self, number: usize, ending: Ending, state: SourceState) {
        let call = &mut self.calls[number];
        call.source.state = state;
        call.source.wall_ms = elapsed_ms(call.started);
        call.read_bill(&self.gateway);
        self.council
            .on_ended(number, ending, elapsed_ms(self.started));
    }

    fn sources(&self, Verdict { outcome, winner }: Verdict) -> Sources {
        tracing::debug!(
            ?outcome,
            winner,
            calls = self.calls.len(),
            "a council has decided"
        );
        let calls: Vec<Source> = self.calls.iter().map(|call| call.source.clone()).collect();

        let mut warnings = self.seats.warnings.clone();
        if let Some(stand_in @ 1..) = winner
            && calls[stand_in].duty == Duty::Single
        {
            warnings.push(self.seats.stand_in_warning(&calls[stand_in].model));
        }
        Sources {
            outcome,
            model: winner.map(|winner| calls[winner].model.clone()),
            winner,
            votes: report::votes(self.council.votes()),
            in_check: self.seats.in_check(outcome, &calls),
            calls,
            warnings,
            wall_ms: elapsed_ms(self.started),
        }
    }

    fn into_reply(self, verdict: Verdict) -> Result<Reply, OpenAiError> {
        let Verdict { outcome, winner } = verdict;
        let sources = self.sources(verdict);
        self.gateway.scores().count_votes(&sources);
        let mut results: Vec<_> = self.calls.into_iter().map(|call| call.result).collect();
        let bill = report::total_bill(&sources);
        let errors: Vec<OpenAiError> = results
            .iter()
            .flatten()
            .filter_map(|it| it.as_ref().err().cloned())
            .collect();

        // If a freeze or the user's budget kept other models from answering, report that error
        // instead of returning an unconfirmed answer.
        let is_weak = matches!(outcome, Outcome::Unconfirmed | Outcome::Tied);
        if outcome == Outcome::Failed || (is_weak && errors.iter().any(report::is_own_limit)) {
            return Err(report::failure(&sources, errors));
        }

        let mut reply = match winner.and_then(|winner| results[winner].take()) {
            Some(result) if outcome == Outcome::Agreed => {
                agreed_part(&self.prompt, result?, sources.model.as_deref())?
            }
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

/// Returns the reply of the voter `model` without the text that no other voter has confirmed.
fn agreed_part(prompt: &Prompt, reply: Reply, model: Option<&str>) -> Result<Reply, OpenAiError> {
    let Some(text) = prompt.compared_part(&reply.summary.completion) else {
        return Ok(reply);
    };
    let mut request = prompt.request().clone();
    request.body.set("model", &model);
    let usage = reply.summary.bill.map(|bill| bill.usage);

    let mut part = Reply::of_text(&request, &text, usage.unwrap_or_default())?;
    part.summary.notes = reply.summary.notes;
    Ok(part)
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
