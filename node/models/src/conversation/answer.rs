//! One member's part of a turn: the handover, if one is due, and the answer.

use std::future::pending;

use mesh30k_agents_core::{Endpoint, Usage};
use mesh30k_api::calls::AgentAddress;
use mesh30k_api::conversations::{
    Change, Handover, INTERRUPTED, MemberAnswer, MemberFailure, Partner, PromptSize, TurnEvent,
};
use mesh30k_ledger::types::{Hash, NodeId, Uftns};
use mesh30k_models_core::calls::Payload;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::budget::Budget;
use super::chat::{AgentCall, Chat};
use super::member::Member;
use super::message::{Message, text_of};
use super::prompt::{Prompt, to_json};
use super::state::Conversation;
use super::store::Locked;
use crate::{Choice, OpenAiError, Reply, Request, RequestBody};

/// Number of times that a prompt is shrunk and sent again after a context error.
const SHRINKS_MAX: u32 = 3;
/// Number of summaries that a model writes in one handover. More are needed only after a move to a
/// much smaller model.
const SUMMARIES_MAX: u32 = 8;
/// An answer is cut off at this size, in case a server ignores `max_tokens`.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// What one member needs to answer.
pub(super) struct MemberTurn<'a> {
    pub(super) chat: &'a Chat,
    pub(super) locked: &'a Locked,
    pub(super) events: &'a mpsc::Sender<Result<TurnEvent, (MemberFailure, OpenAiError)>>,
    pub(super) index: usize,
    pub(super) body: &'a RequestBody,
    pub(super) tools_tokens: u32,
    pub(super) outlives_client: bool,
}

impl MemberTurn<'_> {
    /// Answers the open turn. `cut` is the number of messages that a summary must replace first.
    pub(super) async fn run(&self, budget: Budget, cut: usize) -> Result<(), OpenAiError> {
        let state = self.locked.state();
        if let Some(answer) = state.answer(self.index) {
            self.send_whole(&answer.message).await;
            self.send(TurnEvent::Answered(answer.clone())).await;
            return Ok(());
        }
        match self.member(&state)?.partner.clone() {
            Partner::Model { .. } => self.ask_model(budget, cut).await,
            Partner::Agent { name, host } => self.ask_agent(&state, name, host).await,
        }
    }

    /// Gets the answer from an agent, as a task. The task's id depends only on the transcript, so a
    /// resumed turn finds the task of its first attempt.
    async fn ask_agent(
        &self,
        state: &Conversation,
        name: AgentAddress,
        host: Option<NodeId>,
    ) -> Result<(), OpenAiError> {
        let attempt = format!("{} {}", state.turns, state.failures(self.index));
        let id = Hash::derive(
            "mesh30k conversation task v1",
            &[self.key(state).as_bytes(), attempt.as_bytes()],
        );
        let texts = state
            .asked
            .iter()
            .map(|message| message.value().map(|value| text_of(&value)));
        let input = texts.collect::<Result<Vec<_>, _>>()?.join("\n");

        let reply = (self.chat.agents)(AgentCall {
            id,
            name,
            host,
            input,
            caller: self.chat.caller,
        })
        .await?;

        let kept_bytes = reply.output.floor_char_boundary(ANSWER_BYTES_MAX);
        let message = json!({ "role": "assistant", "content": reply.output.get(..kept_bytes) });
        self.send_whole(&message).await;
        let finish_reason = if kept_bytes < reply.output.len() {
            "length"
        } else {
            "stop"
        }
        .to_owned();

        let member = self.index;
        let host = Some(reply.host);
        let cost_uftns = reply.cost_uftns;
        let (usage, prompt, notes) = Default::default();
        self.record(MemberAnswer {
            member,
            message,
            finish_reason,
            host,
            usage,
            cost_uftns,
            prompt,
            notes,
        })
        .await
    }

    /// Asks the model. If the prompt overflows its context window, tries again with a smaller one.
    async fn ask_model(&self, mut budget: Budget, mut cut: usize) -> Result<(), OpenAiError> {
        let mut context_tokens = budget.context_tokens;
        let mut shrinks = 0;
        let planned_tokens = context_tokens;
        loop {
            self.hand_over(budget, cut).await?;

            let state = self.locked.state();
            let prompt = state.prompt(self.member(&state)?, budget, self.tools_tokens);
            let body = self
                .body
                .clone()
                .with("stream", &true)
                .with("stream_options", &json!({ "include_usage": true }));
            let request = self.request(&state, body, &prompt.messages()?, budget)?;

            let sent = tokio::select! {
                biased;
                () = self.client_gone() => return Ok(()),
                sent = self.chat.gateway.send(request) => sent,
            };
            let error = match sent {
                Ok(reply) => {
                    let estimated_tokens = prompt.estimated_tokens();
                    let is_learned = context_tokens < planned_tokens;
                    return self
                        .relay(
                            reply,
                            PromptSize {
                                estimated_tokens,
                                context_tokens,
                                is_learned,
                            },
                        )
                        .await;
                }
                // Status 502 means that tokens were paid for, so the request is not repeated.
                Err(error)
                    if error.is_context_overflow()
                        && error.status != 502
                        && shrinks < SHRINKS_MAX =>
                {
                    error
                }
                Err(error) => return Err(error),
            };

            let stated_tokens = stated_context_tokens(&error);
            budget = budget.shrunk(prompt.predicted_tokens(), stated_tokens);
            // If the server confirms the size, only the estimate was wrong, and the next usage
            // report corrects that.
            context_tokens = context_tokens.min(stated_tokens.unwrap_or(budget.context_tokens));

            let smaller = Prompt { budget, ..prompt };
            smaller.check().map_err(|_| error)?;
            cut = if smaller.is_full() {
                smaller.cut(smaller.room_tokens())
            } else {
                0
            };
            shrinks += 1;
        }
    }

    /// Replaces the oldest `count` messages by a summary, in several steps if they do not fit into
    /// one request.
    async fn hand_over(&self, budget: Budget, mut count: usize) -> Result<(), OpenAiError> {
        let mut summaries = 0;
        while count > 0 {
            let state = self.locked.state();
            let prompt = state.prompt(self.member(&state)?, budget, 0);
            let mut messages = count;
            let mut written = String::new();
            let mut cost_uftns = Uftns::ZERO;

            // Without a summary from the model, excerpts of the messages take its place.
            if let Some((covered, request)) = prompt
                .summary_request(count)?
                .filter(|_| summaries < SUMMARIES_MAX)
            {
                // A summary is routed and accounted for like its turn.
                let options = self.body.value("mesh30k");
                let options = json!({ "purpose": options["purpose"], "prefer": options["prefer"] });
                let body = RequestBody::default().with("mesh30k", &options);
                let request = self.request(&state, body, &request, prompt.summary_budget())?;
                (written, cost_uftns) = self.summarize(request).await?;
                messages = covered;
            }

            let is_fallback = written.trim().is_empty();
            let summary = if is_fallback {
                prompt.excerpts(messages)?
            } else {
                prompt.clip_summary(&written).to_owned()
            };
            let handover = Handover {
                member: self.index,
                messages,
                summary,
                is_fallback,
                cost_uftns,
            };

            self.locked
                .record(Change::Handover(handover.clone()))
                .await?;
            self.send(TurnEvent::Handover(handover)).await;
            count = count.saturating_sub(messages);
            summaries += 1;
        }
        Ok(())
    }

    /// Returns the model's summary, which is empty if it failed, and its price. If the model cannot
    /// be used at all, the turn fails instead, so that an outage does not cost the conversation its
    /// context.
    async fn summarize(&self, request: Request) -> Result<(String, Uftns), OpenAiError> {
        match self.chat.gateway.send(request).await {
            Ok(mut reply) => {
                let text = reply
                    .finish()
                    .await
                    .map(|summary| summary.completion.text().to_owned());
                if let Err(error) = &text {
                    tracing::debug!(reason = error.code, "a conversation's summary broke off");
                }
                Ok((
                    text.unwrap_or_default(),
                    reply
                        .summary
                        .bill
                        .map_or(Uftns::ZERO, |bill| bill.cost_uftns),
                ))
            }
            Err(error) if matches!(error.status.as_u16(), 401..=404 | 408 | 429 | 502..=504) => {
                Err(error)
            }
            Err(error) => {
                tracing::debug!(reason = error.code, "a model did not write a summary");
                Ok(Default::default())
            }
        }
    }

    /// Passes an answer to the client, and records as much of it as has arrived.
    async fn relay(&self, mut reply: Reply, prompt: PromptSize) -> Result<(), OpenAiError> {
        let mut usage = None;
        let outcome = tokio::select! {
            outcome = self.forward(&mut reply, &mut usage) => Some(outcome),
            () = self.client_gone() => None,
        };
        let summary = std::mem::take(&mut reply.summary);
        drop(reply);

        let choice = summary.completion.choices.first();
        let is_complete = matches!(outcome, Some(Ok(())));
        let choice = choice.cloned().unwrap_or_default();
        if is_complete || !choice.text.is_empty() {
            let finish_reason = if is_complete {
                choice.finish_reason.as_deref().unwrap_or("stop")
            } else {
                INTERRUPTED
            };
            self.record(MemberAnswer {
                member: self.index,
                message: message_of(&choice, is_complete),
                finish_reason: finish_reason.to_owned(),
                host: summary.bill.map(|bill| bill.host),
                usage,
                cost_uftns: summary.bill.map_or(Uftns::ZERO, |bill| bill.cost_uftns),
                prompt: Some(prompt),
                notes: summary.to_json(),
            })
            .await?;
        }

        outcome.unwrap_or(Ok(()))
    }

    async fn forward(
        &self,
        reply: &mut Reply,
        usage: &mut Option<Usage>,
    ) -> Result<(), OpenAiError> {
        if !reply.is_stream() {
            let choice = reply
                .finish()
                .await?
                .completion
                .choices
                .first()
                .cloned()
                .unwrap_or_default();
            check_size(&choice)?;
            self.send_whole(&message_of(&choice, true)).await;
            return Ok(());
        }

        while let Some(event) = reply.next_event().await? {
            reply
                .summary
                .completion
                .choices
                .first()
                .map_or(Ok(()), check_size)?;

            let payload = Payload::of_event(&event);
            *usage = payload.usage().or(*usage);
            let Some(delta) = payload.choices().next().and_then(|choice| choice.delta) else {
                continue;
            };
            if delta.as_object().is_some_and(|fields| !fields.is_empty()) {
                self.send(TurnEvent::Delta {
                    member: self.index,
                    delta: delta.clone(),
                })
                .await;
            }
        }
        Ok(())
    }

    fn request(
        &self,
        state: &Conversation,
        mut body: RequestBody,
        messages: &[Message],
        budget: Budget,
    ) -> Result<Request, OpenAiError> {
        let limit = if body.raw("max_completion_tokens").is_some() {
            "max_completion_tokens"
        } else {
            "max_tokens"
        };
        body.remove("max_tokens");
        let body = body
            .with(limit, &budget.answer_tokens())
            .with("messages", &to_json(messages)?);
        let body = body.with("model", &self.member(state)?.partner.to_string());
        Ok(Request {
            conversation: Some(self.key(state)),
            ..Request::new(Endpoint::Chat, body, self.chat.caller)
        })
    }

    /// Returns a hash that identifies this member. It changes if the conversation is deleted and
    /// created again.
    fn key(&self, state: &Conversation) -> Hash {
        let text = format!(
            "{:?} {} {} {}",
            state.creator, state.name, state.created.0, self.index
        );
        Hash::of(text.as_bytes())
    }

    fn member<'s>(&self, state: &'s Conversation) -> Result<&'s Member, OpenAiError> {
        state
            .members
            .get(self.index)
            .ok_or_else(|| OpenAiError::failed("the member has left the conversation"))
    }

    async fn record(&self, answer: MemberAnswer) -> Result<(), OpenAiError> {
        self.locked.record(Change::Answered(answer.clone())).await?;
        self.send(TurnEvent::Answered(answer)).await;
        Ok(())
    }

    /// Sends a whole message as one delta, in which each tool call needs its index.
    async fn send_whole(&self, message: &Value) {
        let mut delta = message.clone();
        let calls = delta
            .get_mut("tool_calls")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten();
        for (index, call) in calls.filter_map(Value::as_object_mut).enumerate() {
            call.insert("index".to_owned(), index.into());
        }
        self.send(TurnEvent::Delta {
            member: self.index,
            delta,
        })
        .await;
    }

    async fn send(&self, event: TurnEvent) {
        let _ = self.events.send(Ok(event)).await;
    }

    async fn client_gone(&self) {
        if self.outlives_client {
            pending().await
        } else {
            self.events.closed().await
        }
    }
}

/// Converts a choice to an assistant message. The tool calls of an incomplete answer are dropped,
/// because their arguments may be truncated.
fn message_of(choice: &Choice, is_complete: bool) -> Value {
    let clipped = |text: &str| {
        text.get(..text.floor_char_boundary(ANSWER_BYTES_MAX))
            .map(str::to_owned)
    };
    let mut message = json!({ "role": "assistant", "content": clipped(&choice.text) });
    if !choice.reasoning.is_empty() {
        message["reasoning_content"] = json!(clipped(&choice.reasoning));
    }
    if is_complete && !choice.tool_calls.is_empty() {
        let calls = choice.tool_calls.iter().map(|call| {
            json!({ "id": call.id, "type": "function", "function": { "name": call.name, "arguments": call.arguments } })
        });
        message["tool_calls"] = calls.collect();
    }
    message
}

fn check_size(choice: &Choice) -> Result<(), OpenAiError> {
    let calls: usize = choice
        .tool_calls
        .iter()
        .map(|call| call.id.len() + call.name.len() + call.arguments.len())
        .sum();
    if choice.text.len() + choice.reasoning.len() + calls > ANSWER_BYTES_MAX {
        return Err(OpenAiError::failed(format!(
            "the answer exceeds the limit of {ANSWER_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// Returns the context size that an error names, in the formats of llama.cpp, vLLM and OpenAI.
fn stated_context_tokens(error: &OpenAiError) -> Option<u32> {
    let body = error.body();
    ["\"n_ctx\":", "context length is ", "context size ("]
        .into_iter()
        .find_map(|prefix| {
            body.split_once(prefix)?
                .1
                .trim_start()
                .split(|letter: char| !letter.is_ascii_digit())
                .next()?
                .parse()
                .ok()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_size_is_read_from_known_errors() {
        let stated =
            |body: &str| stated_context_tokens(&OpenAiError::of_server(400, body.as_bytes()));
        assert_eq!(
            stated(r#"{"error":{"message":"too long","n_prompt_tokens":900,"n_ctx": 512}}"#),
            Some(512)
        );
        assert_eq!(
            stated(r#"{"message":"This model's maximum context length is 4096 tokens."}"#),
            Some(4_096)
        );
        assert_eq!(stated("the context length is exceeded"), None);
    }
}
