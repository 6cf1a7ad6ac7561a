//! A turn: every member answers the new messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use futures::future::join_all;
use mesh30k_api::conversations::{Change, MemberFailure, Partner, TurnEvent, TurnRequest};
use mesh30k_runtime::budget::BudgetPermit;
use mesh30k_runtime::supervise;
use mesh30k_tasks::gate;
use mesh30k_types::agent_name::AgentName;
use serde_json::Value;
use tokio::sync::mpsc;

use super::answer::MemberTurn;
use super::budget::Budget;
use super::chat::{Chat, check_partners};
use super::error::ConversationError;
use super::member::Member;
use super::message::estimate_json;
use super::stagger::plan_handovers;
use super::store::Locked;
use crate::{OpenAiError, RequestBody};

/// Number of events buffered for a slow client before backpressure stops the members.
const EVENTS_MAX: usize = 256;
/// Maximum number of JSON values in the messages of one turn. A parsed value can take a hundred
/// times its size.
const VALUES_MAX: usize = 4_096;
const REASON_CHARS_MAX: usize = 2_000;

/// How an OpenAI client wants a turn to run.
#[derive(Default)]
pub(super) struct TurnOptions {
    /// The model of a new conversation. It also replaces the partner of a conversation with exactly
    /// one model.
    pub(super) model: Option<String>,
    /// The other fields of the request, which the models receive.
    pub(super) body: RequestBody,
    /// Whether the answers are finished after a disconnect. A client that waits for a whole answer
    /// retries after a timeout, and then gets the stored answer.
    pub(super) outlives_client: bool,
}

/// A running turn. Dropping it stops the models, and what they have said so far is recorded.
pub struct Turn {
    /// `None` after the last event.
    locked: Option<Locked>,
    events: mpsc::Receiver<Result<TurnEvent, (MemberFailure, OpenAiError)>>,
    /// The first error, as the gateway reported it.
    pub(super) error: Option<OpenAiError>,
    /// Shared with the task that runs the members, because either can outlive the other.
    _permit: Option<Arc<BudgetPermit>>,
}

impl Chat {
    /// Starts a turn, after the current one has ended.
    ///
    /// # Errors
    /// Fails if the conversation does not exist or is full, the messages are invalid or cannot fit,
    /// or the token has too many turns running.
    pub async fn turn(
        &self,
        name: AgentName,
        request: TurnRequest,
    ) -> Result<Turn, ConversationError> {
        self.turn_with(name, request, TurnOptions::default()).await
    }

    pub(super) async fn turn_with(
        &self,
        name: AgentName,
        TurnRequest {
            messages,
            max_tokens,
        }: TurnRequest,
        options: TurnOptions,
    ) -> Result<Turn, ConversationError> {
        let values: usize = messages.iter().map(count_values).sum();
        if values > VALUES_MAX {
            let limit = format!(
                "the new messages have {values} JSON values, but the limit is {VALUES_MAX}; send \
                 fewer"
            );
            return Err(ConversationError::Invalid(limit));
        }

        let partners = options
            .model
            .as_deref()
            .map(|model| self.lasting_name(model))
            .map(|name| vec![Partner::Model { name }]);
        if let Some(partners) = &partners {
            check_partners(partners)?;
        }

        let locked = self.store.lock(self.caller, name, partners.clone()).await?;
        let state = locked.state();
        let tools_tokens = estimate_json(&options.body.value("tools"));
        let has_one_model = state.members.len() == 1 && state.members.iter().all(Member::is_model);
        if tools_tokens > 0 && !has_one_model {
            return Err(ConversationError::Invalid(
                "`tools` needs a conversation with exactly one model".into(),
            ));
        }
        if !options.body.value("mesh30k")["checks"].is_null()
            && !state.members.iter().all(Member::is_model)
        {
            return Err(ConversationError::Invalid(
                "`mesh30k.checks` needs a conversation with only models".into(),
            ));
        }

        // Plan the turn on a copy of the state, so that a refusal leaves the transcript unchanged.
        let mut changes = Vec::new();
        if has_one_model && let Some(partners) = partners {
            changes.extend(state.move_change(partners));
        }
        changes.extend(state.after(&changes).begin_turn(messages)?);
        let next = state.after(&changes);
        let budgets = self
            .budgets(&next, max_tokens.filter(|tokens| *tokens > 0))
            .await?;

        let members = next.members.iter().zip(&budgets).enumerate();
        let models = members
            .filter(|(index, (member, _))| member.is_model() && next.answer(*index).is_none());
        let (indices, prompts): (Vec<_>, Vec<_>) = models
            .map(|(index, (member, budget))| (index, next.prompt(member, *budget, tools_tokens)))
            .unzip();
        prompts.iter().try_for_each(|prompt| prompt.check())?;
        let cuts: BTreeMap<_, _> = indices.into_iter().zip(plan_handovers(&prompts)).collect();

        let permit = self
            .store
            .open_answers
            .admit(self.caller.payer(), next.members.len())?;
        locked.accept(changes).await?;

        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let _ = sender.try_send(Ok(TurnEvent::Started {
            turn: next.turns,
            partners: next.partners(),
        }));
        let chat = self.clone();
        let lock = locked.clone();
        let members_permit = permit.clone();

        // The members answer in their own task, because a turn may outlive its client.
        let answers = gate::inherit(async move {
            let body = &options.body;
            let outlives_client = options.outlives_client;
            let run = |(index, budget)| {
                let events = &sender;
                let turn = MemberTurn {
                    chat: &chat,
                    locked: &lock,
                    events,
                    index,
                    body,
                    tools_tokens,
                    outlives_client,
                };
                run_member(turn, budget, cuts.get(&index).copied().unwrap_or(0))
            };
            join_all(budgets.into_iter().enumerate().map(run)).await;
            drop(members_permit);
        });
        supervise::spawn("conversation-turn", answers);

        Ok(Turn {
            locked: Some(locked),
            events,
            error: None,
            _permit: permit,
        })
    }
}

fn count_values(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(count_values).sum(),
        Value::Object(fields) => fields.values().map(count_values).sum(),
        _ => 0,
    }
}

async fn run_member(turn: MemberTurn<'_>, budget: Budget, cut: usize) {
    let Err(error) = turn.run(budget, cut).await else {
        return;
    };
    let reason = format!("{:.REASON_CHARS_MAX$}", error.message);
    let failure = MemberFailure {
        member: turn.index,
        status: error.status.as_u16(),
        failure_code: error.failure_code,
        reason,
    };
    if let Err(error) = turn.locked.record(Change::Failed(failure.clone())).await {
        tracing::warn!(%error, "cannot record a failed turn");
    }
    let _ = turn.events.send(Err((failure, error))).await;
}

impl Turn {
    /// Returns the next event, or `None` after [`TurnEvent::Done`].
    pub async fn next(&mut self) -> Option<TurnEvent> {
        match self.events.recv().await {
            Some(Ok(event)) => Some(event),
            Some(Err((failure, error))) => {
                self.error.get_or_insert(error);
                Some(TurnEvent::Failed(failure))
            }
            None => {
                let locked = self.locked.take()?;
                let state = locked.state();
                if (0..state.members.len()).any(|member| state.answer(member).is_some())
                    && let Err(error) = locked.record(Change::Delivered).await
                {
                    tracing::warn!(%error, "cannot record the end of a turn");
                }
                Some(TurnEvent::Done)
            }
        }
    }
}

impl From<ConversationError> for OpenAiError {
    fn from(error: ConversationError) -> Self {
        let code = match error {
            ConversationError::TooLong(_) => "context_length_exceeded",
            _ => "conversation_error",
        };
        let status =
            StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, code, error.to_string())
            .retryable(matches!(error, ConversationError::Busy(_)))
    }
}
