//! Conversations in the OpenAI API: a chat completion with `"mesh30k": {"conversation": NAME}` is
//! one turn.
//!
//! Each member's answer is one choice, whose index is the member's.

use futures::{StreamExt as _, stream};
use mesh30k_agents_core::Endpoint;
use mesh30k_api::conversations::{INTERRUPTED, MemberAnswer, TurnEvent, TurnRequest};
use mesh30k_runtime::clock;
use mesh30k_types::agent_name::AgentName;
use serde_json::{Map, Value, json};
use tokio::sync::oneshot;

use super::chat::Chat;
use super::turn::{Turn, TurnOptions};
use crate::{Event, OpenAiError, Reply, Request, Summary};

/// Maximum size of a turn's request, in bytes. A turn can outlive its client, so its token's memory
/// limit does not cover it.
const TURN_BYTES_MAX: usize = 2 << 20;

/// Turns the events of a turn into an OpenAI answer.
struct TurnReader {
    turn: Turn,
    /// The fields that all chunks share.
    head: Value,
    wants_usage: bool,
    answers: Vec<MemberAnswer>,
    /// The `conversation` object of the reply's `mesh30k` field.
    note: Value,
}

impl Chat {
    /// Answers a request in the OpenAI format. One that names no conversation goes straight to the
    /// gateway.
    ///
    /// # Errors
    /// As for [`Self::turn`], or no member gave a complete answer.
    pub async fn answer(self, request: Request) -> Result<Reply, OpenAiError> {
        let Some(name) = request.option::<AgentName>("conversation")? else {
            return self.gateway.send(request).await;
        };
        check(&request)?;

        let model = request.model()?;
        let is_stream = request.is_stream();
        let messages = request.body.get("messages")?.unwrap_or_default();
        let turn = TurnRequest {
            messages,
            max_tokens: request.max_tokens(),
        };
        let wants_usage = request.body.value("stream_options")["include_usage"] == true;
        let options = TurnOptions {
            model: Some(model.clone()),
            body: request.body,
            outlives_client: !is_stream,
        };
        let turn = self.turn_with(name, turn, options).await?;

        let now_ms = clock::wall_ms();
        let object = if is_stream {
            "chat.completion.chunk"
        } else {
            "chat.completion"
        };
        let id = format!("chatcmpl-{name}-{now_ms}");
        let head = json!({ "id": id, "object": object, "created": now_ms / 1_000, "model": model });
        let note = json!({ "name": name, "handovers": 0, "failures": [] });
        let reader = TurnReader {
            turn,
            head,
            wants_usage,
            answers: Vec::new(),
            note,
        };

        if is_stream {
            reader.into_stream().await
        } else {
            reader.into_whole().await
        }
    }
}

impl TurnReader {
    async fn into_whole(mut self) -> Result<Reply, OpenAiError> {
        while self.next_chunk().await?.is_some() {}
        self.answers.sort_by_key(|answer| answer.member);
        let choices = self.answers.iter().map(|answer| {
            json!({ "index": answer.member, "message": answer.message, "finish_reason": answer.finish_reason })
        });
        let mut reply = Reply::of_json(&self.object(choices.collect(), self.usage()))?;
        reply.summary.notes = self.notes();
        Ok(reply)
    }

    /// Returns the reply as a stream. It first waits for one chunk, so that an early error keeps
    /// its HTTP status.
    async fn into_stream(mut self) -> Result<Reply, OpenAiError> {
        let first = self.next_chunk().await?;
        let (sender, notes) = oneshot::channel();

        // After the last chunk, the reader passes its notes to the summary, and the stream ends
        // with `[DONE]`.
        let rest = stream::try_unfold(Some((self, sender)), |state| async move {
            let Some((mut reader, sender)) = state else {
                return Ok(None);
            };
            if let Some(chunk) = reader.next_chunk().await? {
                return Ok(Some((chunk, Some((reader, sender)))));
            }
            let _ = sender.send(reader.notes());
            Ok(Some(("[DONE]".to_owned(), None)))
        });
        let events = stream::iter(first.map(Ok))
            .chain(rest)
            .map(|data| data.map(|data| Event { name: None, data }));

        let mut reply = Reply::of_events(events.boxed());
        reply.on_end(|summary| async move {
            Ok(Summary {
                notes: notes.await.unwrap_or_default(),
                ..summary
            })
        });
        Ok(reply)
    }

    async fn next_chunk(&mut self) -> Result<Option<String>, OpenAiError> {
        while let Some(event) = self.turn.next().await {
            let (member, delta, finish_reason) = match event {
                TurnEvent::Delta { member, delta } => (member, delta, None),
                TurnEvent::Answered(answer) if answer.finish_reason != INTERRUPTED => {
                    self.answers.push(answer.clone());
                    (answer.member, json!({}), Some(answer.finish_reason))
                }
                TurnEvent::Done if self.answers.is_empty() => {
                    return Err(self
                        .turn
                        .error
                        .take()
                        .unwrap_or_else(|| OpenAiError::failed("no member answered")));
                }
                TurnEvent::Done if self.wants_usage => {
                    return Ok(Some(self.object(json!([]), self.usage()).to_string()));
                }
                other => {
                    self.update_note(other);
                    continue;
                }
            };

            let choice = json!({ "index": member, "delta": delta, "finish_reason": finish_reason });
            return Ok(Some(self.object(json!([choice]), Value::Null).to_string()));
        }
        Ok(None)
    }

    fn update_note(&mut self, event: TurnEvent) {
        match event {
            TurnEvent::Started { turn, .. } => self.note["turn"] = turn.into(),
            TurnEvent::Handover(_) => {
                self.note["handovers"] = (self.note["handovers"].as_u64().unwrap_or(0) + 1).into()
            }
            TurnEvent::Failed(failure) => {
                if let Some(failures) = self.note["failures"].as_array_mut() {
                    failures.push(json!(failure));
                }
            }
            _ => {}
        }
    }

    fn object(&self, choices: Value, usage: Value) -> Value {
        let mut object = self.head.clone();
        object["choices"] = choices;
        object["usage"] = usage;
        object
    }

    fn usage(&self) -> Value {
        let reported = || self.answers.iter().filter_map(|answer| answer.usage);
        let prompt: u64 = reported().map(|usage| u64::from(usage.prompt_tokens)).sum();
        let completion: u64 = reported()
            .map(|usage| u64::from(usage.completion_tokens))
            .sum();
        json!({ "prompt_tokens": prompt, "completion_tokens": completion, "total_tokens": prompt + completion })
    }

    /// Returns the reply's `mesh30k` object: that of a single answer, or those of a council's
    /// answers as `members`.
    fn notes(&self) -> Map<String, Value> {
        let mut notes = match self.answers.as_slice() {
            [only] => only.notes.as_object().cloned().unwrap_or_default(),
            all => Map::from_iter([(
                "members".to_owned(),
                all.iter().map(|answer| answer.notes.clone()).collect(),
            )]),
        };
        notes.insert("conversation".to_owned(), self.note.clone());
        notes
    }
}

/// Rejects a request that cannot be recorded in a transcript.
fn check(request: &Request) -> Result<(), OpenAiError> {
    if request.endpoint != Endpoint::Chat {
        return Err(OpenAiError::invalid(
            "mesh30k.conversation",
            "a conversation needs the chat/completions endpoint",
        ));
    }

    let bytes = request.body.to_bytes().len();
    if bytes > TURN_BYTES_MAX {
        let message = format!(
            "the request has {bytes} bytes, but the limit in a conversation is {TURN_BYTES_MAX}; \
             shorten it"
        );
        return Err(OpenAiError::invalid("messages", message));
    }

    if request
        .body
        .value("n")
        .as_u64()
        .is_some_and(|choices| choices > 1)
    {
        return Err(unsupported("n"));
    }
    if request.body.value("logprobs") == true {
        return Err(unsupported("logprobs"));
    }
    Ok(())
}

fn unsupported(field: &str) -> OpenAiError {
    OpenAiError::invalid(
        field,
        format!("`{field}` is not supported in a conversation; remove it"),
    )
}
