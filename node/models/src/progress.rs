//! The option `mesh30k.progress`: a stream for a person who waits for an answer.
//!
//! It replaces the model server's chunks with this node's own events: the calls of a council, the
//! pieces of the answer without the model's thoughts, and at last the whole reply with its bill. So
//! a model server cannot forge a vote or a bill.

use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, future, stream};
use mesh30k_api::sources::{PROGRESS_EVENT, REPLY_EVENT, Source, TEXT_EVENT, TextPiece};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{Event, OpenAiError, Reply, Summary};

/// Capacity of the event channel. It holds the start and the end of every call of the largest
/// council.
const EVENTS_MAX: usize = 32;
/// The text is searched for the end of the model's reasoning whenever it has grown by a fraction of
/// `1 / SEARCH_PARTS`. Searching after each chunk would take quadratic time.
const SEARCH_PARTS: usize = 4_096;

/// The sending end of a progress stream. Sending fails only if the client has gone, which also
/// drops the sender's future.
#[derive(Clone)]
pub(crate) struct Progress(mpsc::Sender<Result<Event, OpenAiError>>);

impl Progress {
    /// Returns the progress stream of the reply that `answer` makes. Reading the stream drives
    /// `answer`, so dropping it cancels the calls.
    pub(crate) fn stream<F>(answer: impl FnOnce(Self) -> F) -> Reply
    where
        F: Future<Output = Result<Reply, OpenAiError>> + Send + 'static,
    {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let mut progress = Self(sender);
        let reply = Box::pin(answer(progress.clone()));
        let driver = async move {
            let last = match reply.await {
                Ok(reply) => progress.relay(reply).await,
                Err(error) => Err(error),
            };
            let _ = progress.0.send(last).await;
        };
        let driver = stream::once(driver).filter_map(|()| future::ready(None));
        Reply::of_events(stream::select(events, driver).boxed())
    }

    /// Reports that a call of a council has started or ended.
    pub(crate) fn report(&mut self, call: &Source) {
        let _ = self.0.try_send(Ok(event(PROGRESS_EVENT, call)));
    }

    /// Sends the text of a reply while it arrives, and returns the event with the whole reply.
    async fn relay(&mut self, mut reply: Reply) -> Result<Event, OpenAiError> {
        let mut read_bytes = 0;
        let mut sent_bytes = 0;
        loop {
            let has_ended = reply.next_event().await?.is_none();
            if let Some(choice) = reply.summary.completion.choices.first() {
                let bytes = choice.text.len();
                if has_ended || bytes > read_bytes + read_bytes / SEARCH_PARTS {
                    read_bytes = bytes;
                    // Reasoning without an opening `<think>` is recognised only at its closing tag.
                    // By then it has been sent, so the closing tag is sent too.
                    let start = match sent_bytes {
                        0 => bytes - choice.answer().len(),
                        sent_bytes => sent_bytes,
                    };
                    if let Some(text) = choice.text.get(start..).filter(|it| !it.is_empty()) {
                        sent_bytes = bytes;
                        let piece = TextPiece { text: text.into() };
                        let _ = self.0.send(Ok(event(TEXT_EVENT, &piece))).await;
                    }
                }
            }

            if has_ended {
                return Ok(event(REPLY_EVENT, &whole_reply(&reply.summary)));
            }
        }
    }
}

fn event(name: &str, data: &impl Serialize) -> Event {
    Event {
        name: Some(name.to_owned()),
        data: serde_json::to_string(data).unwrap_or_default(),
    }
}

/// Returns a reply as a chat completion.
fn whole_reply(summary: &Summary) -> Value {
    let mut choices = Vec::new();
    for choice in &summary.completion.choices {
        let calls = choice.tool_calls.iter().map(|call| {
            json!({ "id": call.id, "function": { "name": call.name, "arguments": call.arguments } })
        });
        let message = json!({ "content": choice.answer(), "tool_calls": Vec::from_iter(calls) });
        choices.push(
            json!({ "index": choices.len(), "message": message, "finish_reason": choice.finish_reason }),
        );
    }
    json!({ "choices": choices, "mesh30k": summary.to_json() })
}
