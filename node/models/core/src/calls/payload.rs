//! Reader for the JSON of a model server's answer.
//!
//! An answer is in the format of OpenAI, Anthropic or llama.cpp, whole or streamed. [`Payload`]
//! finds the text, the token counts and the end in all of them. It detects the format from the JSON
//! and not from the endpoint, because a server can send any format.
//! [`Completion`](super::Completion) assembles that text, the [`Meter`](super::Meter) counts it,
//! and the output checks search it.

use mesh30k_agents_core::Usage;
use mesh30k_types::json::parse_untrusted;
use serde_json::Value;

use crate::sse::Event;

/// The JSON of a whole answer or of one event. It is untrusted: a field of the wrong type counts as
/// absent.
#[derive(Clone, Debug)]
pub struct Payload {
    json: Value,
    ending: Option<Ending>,
}

/// How a model server has ended an answer on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// With the terminator of a stream.
    Done,
    /// With an error.
    Failed,
}

/// What one payload says about one choice of a chat or text completion.
#[derive(Clone, Copy, Debug)]
pub struct ChoiceUpdate<'a> {
    pub index: u64,
    /// The next piece of a streamed message.
    pub delta: Option<&'a Value>,
    /// The whole message.
    pub message: Option<&'a Value>,
    /// The text of a text completion, or its next piece.
    pub text: Option<&'a Value>,
    pub finish_reason: Option<&'a str>,
}

/// A content block of an Anthropic message, or its next piece.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockUpdate<'a> {
    pub(crate) index: u64,
    /// The type, such as `text` or `tool_use`. A delta's type is without its suffix `_delta`.
    pub(crate) kind: &'a str,
    pub(crate) value: &'a Value,
    pub(crate) is_delta: bool,
}

impl<'a> ChoiceUpdate<'a> {
    /// Returns the newly generated content. A delta takes precedence, because a message next to it
    /// only repeats earlier deltas.
    pub(crate) fn addition(&self) -> &'a Value {
        self.delta
            .or(self.message)
            .or(self.text)
            .unwrap_or(&Value::Null)
    }
}

impl From<Value> for Payload {
    fn from(json: Value) -> Self {
        let ending = match text(&json, "type") {
            _ if !field(&json, "error").is_null() => Some(Ending::Failed),
            "error" | "response.failed" => Some(Ending::Failed),
            "response.completed" | "response.incomplete" | "message_stop" => Some(Ending::Done),
            "transcript.text.done" | "speech.audio.done" => Some(Ending::Done),
            _ => None,
        };
        Self { json, ending }
    }
}

impl Payload {
    /// Parses a whole answer. Bytes that are not JSON give a payload without text, usage or ending.
    pub fn parse(bytes: &[u8]) -> Self {
        parse_untrusted(bytes).unwrap_or(Value::Null).into()
    }

    /// Parses one event, like [`Self::parse`].
    pub fn of_event(event: &Event) -> Self {
        let mut payload = Self::parse(event.data.as_bytes());
        if event.name.as_deref() == Some("error") {
            payload.ending = Some(Ending::Failed);
        } else if event.data.trim_ascii() == "[DONE]" {
            payload.ending = Some(Ending::Done);
        }
        payload
    }

    /// Returns each data line of this payload's `event` with its own payload, if there are several
    /// and they are not one JSON value. A standard client ignores such an event, but a lenient
    /// client takes each line as an event.
    ///
    /// The lines are parsed one at a time, because the memory limit of [`parse_untrusted`] applies
    /// to each of them.
    pub(crate) fn separate_lines<'a>(
        &self,
        event: &'a Event,
    ) -> impl Iterator<Item = (&'a str, Self)> + use<'a> {
        let data = if self.json.is_null() && event.data.contains('\n') {
            event.data.as_str()
        } else {
            ""
        };
        data.lines()
            .map(|line| (line, Self::parse(line.as_bytes())))
    }

    pub const fn json(&self) -> &Value {
        &self.json
    }

    /// Returns `None` unless this is an error or the last event of a stream.
    pub const fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// Iterates over the choices of a chat or text completion.
    pub fn choices(&self) -> impl Iterator<Item = ChoiceUpdate<'_>> {
        (0..)
            .zip(items(&self.json, "choices"))
            .map(|(position, choice)| ChoiceUpdate {
                index: field(choice, "index").as_u64().unwrap_or(position),
                delta: choice.get("delta"),
                message: choice.get("message"),
                text: choice.get("text").filter(|text| !text.is_null()),
                finish_reason: field(choice, "finish_reason").as_str(),
            })
    }

    /// Iterates over the content blocks of an Anthropic message, or of one of its events.
    pub(crate) fn blocks<'a>(&'a self) -> impl Iterator<Item = BlockUpdate<'a>> + use<'a> {
        let block = |index: u64, value: &'a Value| BlockUpdate {
            index,
            kind: text(value, "type"),
            value,
            is_delta: false,
        };

        let index = field(&self.json, "index").as_u64().unwrap_or(0);
        let streamed = match self.kind() {
            "content_block_start" => Some(block(index, field(&self.json, "content_block"))),
            "content_block_delta" => {
                let value = field(&self.json, "delta");
                let kind = text(value, "type")
                    .strip_suffix("_delta")
                    .unwrap_or_default();
                Some(BlockUpdate {
                    index,
                    kind,
                    value,
                    is_delta: true,
                })
            }
            _ => None,
        };

        let message = if self.kind() == "message_start" {
            field(&self.json, "message")
        } else {
            &self.json
        };
        (0_u64..)
            .zip(items(message, "content"))
            .map(move |(index, value)| block(index, value))
            .chain(streamed)
    }

    /// Returns whether Anthropic's clients disagree on the content in this payload's `event`. Some
    /// go by the name of an event and others by its type, and only some accept an index that is not
    /// a natural number.
    pub(crate) fn is_ambiguous(&self, event: &Event) -> bool {
        let name = event.name.as_deref().unwrap_or_default();
        let is_misnamed = name != self.kind();
        [name, self.kind()].into_iter().any(|kind| match kind {
            "content_block_start" | "content_block_delta" => {
                is_misnamed || !field(&self.json, "index").is_u64()
            }
            "message_start" => is_misnamed,
            _ => false,
        })
    }

    /// Returns the text of an answer of llama.cpp's infill or completion endpoint, or its next
    /// piece.
    pub(crate) fn infill(&self) -> Option<&Value> {
        self.json
            .get("content")
            .filter(|content| content.is_string())
    }

    /// Returns whether this is the second or a later choice of an infill or a llama.cpp completion.
    pub(crate) fn is_later_infill(&self) -> bool {
        self.infill().is_some()
            && field(&self.json, "index")
                .as_u64()
                .is_some_and(|index| index > 0)
    }

    /// Returns the whole text of a transcription. In a stream, it repeats the deltas.
    pub(crate) fn transcript(&self) -> Option<&Value> {
        self.json
            .get("text")
            .filter(|_| matches!(self.kind(), "" | "transcript.text.done"))
    }

    /// Returns whether this is an event of a stream of speech.
    pub(crate) fn is_speech(&self) -> bool {
        self.kind().starts_with("speech.audio.")
    }

    /// Returns the index of the choice and the reason, if this ends an Anthropic message or an
    /// infill.
    pub(crate) fn stop(&self) -> Option<(u64, &str)> {
        if self.infill().is_some() && field(&self.json, "stop") == true {
            return Some((
                field(&self.json, "index").as_u64().unwrap_or(0),
                text(&self.json, "stop_type"),
            ));
        }
        Some((0, self.json.pointer("/delta/stop_reason")?.as_str()?))
    }

    /// Returns the server's own token count.
    pub fn usage(&self) -> Option<Usage> {
        usage_in(&self.json).or_else(|| usage_in(self.json.get("response")?))
    }

    /// Returns the prompt's tokens, if this starts an Anthropic stream.
    pub(crate) fn announced_prompt_tokens(&self) -> Option<u32> {
        Some(usage_in(self.json.get("message")?)?.prompt_tokens).filter(|tokens| *tokens > 0)
    }

    /// Returns the generated tokens, if this ends an Anthropic stream. That event need not repeat
    /// the prompt's tokens.
    pub(crate) fn final_completion_tokens(&self) -> Option<u32> {
        let count = self
            .json
            .pointer("/usage/output_tokens")
            .filter(|_| self.kind() == "message_delta")?;
        count.as_u64()?.try_into().ok()
    }

    /// Returns the first vector of an answer of the embeddings endpoint.
    pub fn embedding(&self) -> Option<&Value> {
        self.json.pointer("/data/0/embedding")
    }

    /// Returns the type of an event or of a whole answer, or an empty string.
    pub(crate) fn kind(&self) -> &str {
        text(&self.json, "type")
    }

    /// Returns the next piece of a streamed response or transcription. [`Self::kind`] says what it
    /// belongs to.
    pub(crate) fn delta(&self) -> Option<&Value> {
        self.json
            .get("delta")
            .filter(|_| !matches!(self.kind(), "content_block_delta" | "message_delta"))
    }

    /// Returns the items of a response that is not streamed.
    pub(crate) fn whole_output(&self) -> Option<&Value> {
        self.json.get("output").filter(|output| output.is_array())
    }

    /// Returns the response that an event repeats, or else the payload itself.
    pub(crate) fn response(&self) -> &Value {
        self.json.get("response").unwrap_or(&self.json)
    }

    /// Returns whether the payload is in one of the known formats. An error is not.
    pub(crate) fn is_recognised(&self) -> bool {
        field(&self.json, "choices").is_array()
            || field(self.response(), "output").is_array()
            || self.kind().starts_with("response.")
            || matches!(
                self.kind(),
                "content_block_start" | "content_block_delta" | "transcript.text.delta"
            )
            || field(&self.json, "content").is_array()
            || self.infill().is_some()
            || self.transcript().is_some()
            || self.embedding().is_some()
            || field(&self.json, "results").is_array()
            || field(&self.json, "input_tokens").is_u64()
            || self.ending == Some(Ending::Done)
    }
}

/// Returns the count in `usage`, under its chat or its responses names, or else in llama.cpp's
/// `timings`.
fn usage_in(answer: &Value) -> Option<Usage> {
    let count = |pointer| u32::try_from(answer.pointer(pointer)?.as_u64()?).ok();
    let timed =
        || Some(count("/timings/prompt_n")?.saturating_add(count("/timings/cache_n").unwrap_or(0)));

    // Only Anthropic's format leaves the cached tokens out of the prompt's.
    let cached = [
        "/usage/cache_read_input_tokens",
        "/usage/cache_creation_input_tokens",
    ];
    let input = || {
        Some(
            cached
                .into_iter()
                .filter_map(count)
                .fold(count("/usage/input_tokens")?, u32::saturating_add),
        )
    };
    let prompt_tokens = count("/usage/prompt_tokens")
        .or_else(input)
        .or_else(timed)?;

    let completion = [
        "/usage/completion_tokens",
        "/usage/output_tokens",
        "/timings/predicted_n",
    ];
    Some(Usage {
        prompt_tokens,
        completion_tokens: completion.into_iter().find_map(count).unwrap_or(0),
    })
}

/// Returns a field of an object, or null.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    object.get(name).unwrap_or(&Value::Null)
}

/// Returns a field that is a string, or an empty string.
pub(crate) fn text<'a>(object: &'a Value, name: &str) -> &'a str {
    field(object, name).as_str().unwrap_or_default()
}

/// Iterates over a field that is an array.
pub(crate) fn items<'a>(
    object: &'a Value,
    name: &str,
) -> impl Iterator<Item = &'a Value> + use<'a> {
    field(object, name).as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_an_event_are_not_parsed_in_advance() {
        let event = Event {
            name: None,
            data: "[1]\n".repeat(1_000),
        };
        let mut lines = Payload::of_event(&event).separate_lines(&event);
        assert_eq!(
            lines.size_hint().0,
            0,
            "a collected list would know its length"
        );
        assert!(
            lines
                .next()
                .is_some_and(|(line, payload)| line == "[1]" && payload.json().is_array())
        );
        assert_eq!(lines.count(), 999);
    }
}
