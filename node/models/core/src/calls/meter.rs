//! Token counting for model requests and answers.

use std::fmt;

use mesh30k_agents_core::{Endpoint, Usage};
use mesh30k_types::json::parse_untrusted;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde_json::{Map, Value};

use super::payload::text;
use super::request::PROMPT_FIELDS;
use super::{ANSWER_BYTES_MAX, Format, Head, Payload};
use crate::sse::{Event, EventParser};

/// Assumed number of bytes per token.
const BYTES_PER_TOKEN: usize = 4;
/// The fields that hold inline media, whose length says little about their tokens.
const MEDIA_FIELDS: [&str; 8] = [
    "image_url",
    "images",
    "input_audio",
    "audio_url",
    "video_url",
    "input_video",
    "file_data",
    "multimodal_data",
];
/// A shorter string is never taken for encoded media.
const ENCODED_BYTES_MIN: usize = 1 << 10;
/// Allowance for the punctuation of one JSON value, and for its digits if it is a number.
const VALUE_BYTES: usize = 8;
/// Allowance for the tokens of a request's images and audio.
const MEDIA_TOKENS_MAX: usize = 16_384;

/// The size of a request. The requester and the host compute it from the same bytes.
#[derive(Clone, Copy, Debug)]
pub struct Prompt {
    pub estimated_tokens: u32,
    /// The length that limits the billed tokens. It leaves out most of the bytes of inline media.
    bytes: usize,
    is_free: bool,
}

impl Prompt {
    /// Measures the JSON of a request. A body that is not JSON counts in full.
    pub fn of(endpoint: Endpoint, body: &[u8]) -> Self {
        if !endpoint.info().bills_prompt {
            return Self {
                estimated_tokens: 0,
                bytes: 0,
                is_free: true,
            };
        }
        let Ok(request) = parse_untrusted::<Value>(body) else {
            return Self {
                estimated_tokens: tokens_of(body.len()),
                bytes: body.len(),
                is_free: false,
            };
        };

        let estimated_tokens = estimate_tokens_of(&request);
        // Take the larger of two measures. The estimate misses text in unknown fields, and
        // `bytes_without_media` misses text that looks like Base64.
        let estimated_bytes = (estimated_tokens as usize).saturating_mul(BYTES_PER_TOKEN);
        let bytes = bytes_without_media(&request)
            .max(estimated_bytes)
            .saturating_add(MEDIA_TOKENS_MAX);
        Self {
            estimated_tokens,
            bytes: bytes.min(body.len()),
            is_free: false,
        }
    }

    /// Returns a meter for an answer to the request.
    pub fn meter(self, head: Head) -> Meter {
        let meter = Meter::new(head, self.bytes, self.estimated_tokens);
        Meter {
            is_free: meter.is_free || self.is_free,
            ..meter
        }
    }

    /// Returns the most tokens that a host can bill for the request.
    pub fn tokens_max(self) -> u32 {
        self.meter(Head::TEXT).ceiling().prompt_tokens
    }
}

/// Counts the billable tokens of one answer as its bytes arrive.
///
/// The server's own count is used if it reports one, capped as in [`Usage::plausible`]. Until then,
/// each event that has text counts as one token. The prompt is counted when the server reports it
/// or the answer ends. An error is free, and audio costs only its prompt.
#[derive(Debug)]
pub struct Meter {
    head: Head,
    is_free: bool,
    request_bytes: usize,
    prompt_estimate: u32,
    parser: EventParser,
    /// A JSON answer, until it is complete.
    unparsed: Vec<u8>,
    /// Bytes of generated text, without the JSON around it.
    text_bytes: usize,
    events: u32,
    reported: Option<Usage>,
    /// True once the answer has several choices in llama.cpp's own format. Each reports only its
    /// own count.
    has_separate_counts: bool,
    usage: Usage,
}

impl Meter {
    /// Starts counting. `request_bytes` limits the prompt's tokens, and `prompt_estimate` is billed
    /// if none are reported.
    pub fn new(head: Head, request_bytes: usize, prompt_estimate: u32) -> Self {
        Self {
            head,
            is_free: !head.is_success(),
            request_bytes,
            prompt_estimate,
            parser: EventParser::new(ANSWER_BYTES_MAX),
            unparsed: Vec::new(),
            text_bytes: 0,
            events: 0,
            reported: None,
            has_separate_counts: false,
            usage: Usage::default(),
        }
    }

    /// Counts the next bytes, and returns the usage so far. The usage never decreases.
    pub fn feed(&mut self, bytes: &[u8]) -> Usage {
        match self.head.format {
            _ if self.is_free => {}
            Format::Audio(_) => {}
            Format::Json => self.unparsed.extend_from_slice(bytes),
            Format::Text => self.text_bytes = self.text_bytes.saturating_add(bytes.len()),
            Format::Events => {
                // The host and the requester both end an answer before it reaches the parser's
                // limit.
                for event in self.parser.feed(bytes).iter().flatten() {
                    self.read_event(event);
                }
                self.raise(self.reported.unwrap_or(Usage {
                    prompt_tokens: 0,
                    completion_tokens: self.events,
                }));
            }
        }

        if self.head.format == Format::Text {
            // A program reports its token count only at the end, and usage never decreases. So
            // underestimate until then.
            self.raise(Usage {
                prompt_tokens: 0,
                completion_tokens: tokens_of(self.text_bytes / 2),
            });
        }
        self.usage
    }

    /// Ends the answer and returns its usage. `claimed` is the count that the agent sent with its
    /// result.
    pub fn finish(&mut self, claimed: Option<Usage>) -> Usage {
        if self.head.format == Format::Json {
            let body = std::mem::take(&mut self.unparsed);
            self.read_whole(&body);
        }

        // The parser is emptied, so that the ceiling does not count the last event twice.
        let parser = std::mem::replace(&mut self.parser, EventParser::new(ANSWER_BYTES_MAX));
        for event in parser.unterminated() {
            self.read_event(&event);
        }

        // Prefer the count in the answer, then the agent's claim, and only then the estimate.
        let estimate = match self.head.format {
            Format::Events => Usage {
                prompt_tokens: 0,
                completion_tokens: self.events,
            }
            .cut_short(self.prompt_estimate),
            _ => Usage {
                prompt_tokens: self.prompt_estimate,
                completion_tokens: tokens_of(self.text_bytes),
            },
        };
        self.raise(self.reported.or(claimed).unwrap_or(estimate));
        self.usage
    }

    /// Returns the most that an honest host can charge for the bytes so far. An incomplete event or
    /// JSON answer counts in full, because it cannot be parsed yet.
    pub fn ceiling(&self) -> Usage {
        let most = Usage {
            prompt_tokens: u32::MAX,
            completion_tokens: u32::MAX,
        };
        let pending_bytes = self
            .unparsed
            .len()
            .saturating_add(self.parser.pending_bytes());
        let ceiling = Usage::plausible(
            Some(most),
            self.request_bytes,
            self.text_bytes.saturating_add(pending_bytes),
        );
        if self.is_free {
            Usage::default()
        } else {
            ceiling
        }
    }

    /// Increases the usage to `usage`, capped at [`Self::ceiling`]. It never decreases.
    fn raise(&mut self, usage: Usage) {
        self.usage = self.usage.at_least(usage.at_most(self.ceiling()));
    }

    fn read_event(&mut self, event: &Event) {
        let payload = Payload::of_event(event);
        self.read(&payload);
        for (_, line) in payload.separate_lines(event) {
            self.read(&line);
        }
    }

    fn read_whole(&mut self, body: &[u8]) {
        let parsed = if body.trim_ascii_start().starts_with(b"{") {
            parse_untrusted(body).map(|WithoutVectors(fields)| Value::Object(fields))
        } else {
            parse_untrusted(body)
        };

        match parsed {
            // llama.cpp answers a request for several choices with a list.
            Ok(Value::Array(answers)) => {
                self.has_separate_counts = true;
                for answer in answers {
                    self.read(&answer.into());
                }
            }
            Ok(answer) => self.read(&answer.into()),
            Err(_) => {}
        }
    }

    /// Reads one event or one whole answer.
    fn read(&mut self, payload: &Payload) {
        let messages = payload.choices().map(|choice| choice.addition());
        let blocks = payload.blocks().map(|block| block.value);
        let transcript = payload.transcript().filter(|_| self.text_bytes == 0);
        let others = [
            payload.delta(),
            payload.whole_output(),
            payload.infill(),
            transcript,
        ]
        .into_iter()
        .flatten();
        let bytes = messages
            .chain(blocks)
            .chain(others)
            .map(text_bytes)
            .fold(0, usize::saturating_add);
        self.text_bytes = self.text_bytes.saturating_add(bytes);
        self.events = self.events.saturating_add((bytes > 0).into());

        self.prompt_estimate = payload
            .announced_prompt_tokens()
            .unwrap_or(self.prompt_estimate);
        let prompt_tokens = self.prompt_estimate;
        let generated = payload
            .final_completion_tokens()
            .or(payload.is_speech().then_some(0));
        let partly_reported = generated.map(|completion_tokens| Usage {
            prompt_tokens,
            completion_tokens,
        });
        self.has_separate_counts |= payload.is_later_infill();
        self.reported = if self.has_separate_counts {
            None
        } else {
            payload.usage().or(partly_reported).or(self.reported)
        };
    }
}

/// A whole answer without its `data`. That holds the embeddings, whose numbers cost no tokens and
/// are slow to parse.
#[derive(Default)]
struct WithoutVectors(Map<String, Value>);

impl<'de> Deserialize<'de> for WithoutVectors {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for WithoutVectors {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(name) = fields.next_key::<String>()? {
            if name == "data" {
                fields.next_value::<IgnoredAny>()?;
            } else {
                self.0.insert(name, fields.next_value()?);
            }
        }
        Ok(self)
    }
}

/// Estimates the tokens in a request from the length of its text. Inline images and audio are not
/// counted.
pub fn estimate_prompt_tokens(request: &[u8]) -> u32 {
    let Ok(request) = parse_untrusted::<Value>(request) else {
        return tokens_of(request.len());
    };
    estimate_tokens_of(&request)
}

fn estimate_tokens_of(request: &Value) -> u32 {
    let fields = PROMPT_FIELDS
        .into_iter()
        .chain(["tools"])
        .filter_map(|name| request.get(name));
    tokens_of(fields.map(prompt_bytes).fold(0, usize::saturating_add))
}

/// Like [`text_bytes`], for a prompt, which can also be a list of token ids.
fn prompt_bytes(value: &Value) -> usize {
    match value {
        Value::Number(_) => BYTES_PER_TOKEN,
        Value::Array(items) => items
            .iter()
            .map(prompt_bytes)
            .fold(0, usize::saturating_add),
        _ => text_bytes(value),
    }
}

/// Returns the length of all that a chat template could put into a prompt, including keys and
/// numbers. Long ASCII strings without a space are taken for Base64. The parser limits the depth of
/// the recursion.
fn bytes_without_media(value: &Value) -> usize {
    match value {
        Value::String(text)
            if text.len() >= ENCODED_BYTES_MIN && text.is_ascii() && !text.contains(' ') =>
        {
            0
        }
        Value::String(text) => text.len().saturating_add(VALUE_BYTES),
        Value::Array(items) => items
            .iter()
            .map(bytes_without_media)
            .fold(VALUE_BYTES, usize::saturating_add),
        Value::Object(fields) => {
            let bytes = fields
                .iter()
                .map(|(name, field)| name.len().saturating_add(bytes_without_media(field)));
            bytes.fold(VALUE_BYTES, usize::saturating_add)
        }
        _ => VALUE_BYTES,
    }
}

fn tokens_of(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(BYTES_PER_TOKEN)).unwrap_or(u32::MAX)
}

/// Returns the length of the text in a message. The parser limits the depth of the recursion.
fn text_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(text_bytes).fold(0, usize::saturating_add),
        Value::Object(fields) => {
            let kind = text(value, "type");
            let bytes = fields
                .iter()
                .map(|(name, field)| match (kind, name.as_str()) {
                    (_, "role" | "type" | "id" | "status") | ("base64", "data") => 0,
                    (_, name) if MEDIA_FIELDS.contains(&name) => 0,
                    // The model also writes the keys and the numbers of a tool's input.
                    ("tool_use", "input") => field.to_string().len(),
                    _ => text_bytes(field),
                });
            bytes.fold(0, usize::saturating_add)
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::calls::AudioType;

    const EVENTS: Head = Head {
        status: 200,
        format: Format::Events,
    };

    fn stream(field: &str, tokens: usize, end: &Value) -> Vec<u8> {
        let role = json!({ "choices": [{ "delta": { "role": "assistant", "content": null } }] });
        let token = json!({ "id": "chatcmpl-1", "choices": [{ "delta": { field: "word" } }] });
        let events = std::iter::once(&role)
            .chain(std::iter::repeat_n(&token, tokens))
            .chain([end]);
        events
            .map(|event| format!("data: {event}\r\n\r\n"))
            .chain(["data: [DONE]\n\n".into()])
            .collect::<String>()
            .into()
    }

    fn billed(head: Head, answer: &[u8]) -> (u32, u32) {
        let mut meter = Meter::new(head, 100, 20);
        meter.feed(answer);
        let usage = meter.finish(None);
        (usage.prompt_tokens, usage.completion_tokens)
    }

    #[test]
    fn reasoning_tokens_are_billed_as_reported() {
        let usage =
            json!({ "choices": [], "usage": { "prompt_tokens": 31, "completion_tokens": 203 } });
        assert_eq!(billed(EVENTS, &stream("reasoning", 200, &usage)), (31, 203));
        let timings = json!({ "timings": { "cache_n": 30, "prompt_n": 1, "predicted_n": 11 } });
        assert_eq!(billed(EVENTS, &stream("content", 10, &timings)), (31, 11));
        assert_eq!(billed(EVENTS, &stream("content", 10, &json!({}))), (20, 10));
    }

    #[test]
    fn inflated_counts_are_capped_by_the_text_and_errors_are_free() {
        let inflated = json!({ "usage": { "input_tokens": 9_999, "output_tokens": 9_999 }, "padding": "x".repeat(9_999) });
        assert_eq!(billed(EVENTS, &stream("content", 10, &inflated)), (356, 48));
        let body = inflated.to_string();
        assert_eq!(
            billed(
                Head {
                    status: 200,
                    format: Format::Json
                },
                body.as_bytes()
            ),
            (356, 8)
        );
        assert_eq!(
            billed(
                Head {
                    status: 400,
                    format: Format::Json
                },
                body.as_bytes()
            ),
            (0, 0)
        );
    }

    #[test]
    fn inline_files_and_videos_are_not_estimated_as_text() {
        let data = "A".repeat(9_999);
        let content = json!([{ "file": { "file_data": data } }, { "video_url": { "url": data } }, { "text": "1234" }]);
        let request = json!({ "messages": [{ "content": content, "images": [data] }] });
        assert_eq!(estimate_prompt_tokens(request.to_string().as_bytes()), 1);
    }

    #[test]
    fn only_media_is_left_out_of_the_most_that_a_prompt_costs() {
        let prompt =
            |request: &Value| Prompt::of(Endpoint::Completions, request.to_string().as_bytes());
        let token_ids = json!({ "prompt": [vec![7; 50_000]] });
        assert_eq!(prompt(&token_ids).estimated_tokens, 50_000);
        let words = "a ".repeat(50_000);
        for request in [
            token_ids,
            json!({ "Messages": [{ "content": words }] }),
            json!({ "tools": [{ "id": words }] }),
            json!({ "prompt": "a+".repeat(50_000) }),
        ] {
            assert!(
                prompt(&request).tokens_max() >= 100_000,
                "{:.40}",
                request.to_string()
            );
        }
        let upload = json!({ "file": { "data": "A".repeat(100_000) } });
        assert!(prompt(&upload).tokens_max() < 17_000);
    }

    #[test]
    fn json_that_spans_data_lines_is_counted() {
        let token = "data: {\"choices\":\ndata: [{\"delta\":{\"content\":\"word\"}}]}\n\n";
        let usage = "data: {\"usage\":{\"prompt_tokens\":31,\ndata: \"completion_tokens\":25}}\n\n";
        assert_eq!(billed(EVENTS, token.repeat(10).as_bytes()), (20, 10));
        assert_eq!(
            billed(EVENTS, (token.repeat(10) + usage).as_bytes()),
            (31, 25)
        );
    }

    #[test]
    fn events_without_blank_lines_are_counted() {
        let tokens = "data: {\"choices\":[{\"delta\":{\"content\":\"word\"}}]}\n".repeat(10);
        let usage = "\ndata: {\"usage\":{\"prompt_tokens\":31,\"completion_tokens\":25}}";
        for (end, expected) in [("\n", (20, 10)), ("", (20, 10)), (usage, (31, 25))] {
            assert_eq!(
                billed(EVENTS, format!("{tokens}{end}").as_bytes()),
                expected,
                "{end:?}"
            );
        }
    }

    fn sse(events: &[Value]) -> Vec<u8> {
        events
            .iter()
            .flat_map(|event| format!("data: {event}\n\n").into_bytes())
            .collect()
    }

    #[test]
    fn anthropic_stream_is_counted_from_its_first_token() {
        let usage = json!({ "input_tokens": 1, "cache_read_input_tokens": 30, "output_tokens": 0 });
        let start =
            json!({ "type": "message_start", "message": { "content": [], "usage": usage } });
        let block = json!({ "type": "content_block_start", "content_block": { "type": "text", "text": "" } });
        let token = json!({ "type": "content_block_delta", "delta": { "type": "text_delta", "text": "word" } });
        let end = json!({ "type": "message_delta", "delta": { "stop_reason": "end_turn" }, "usage": { "output_tokens": 3 } });
        let mut meter = Meter::new(EVENTS, 100, 20);
        assert_eq!(meter.feed(&sse(&[start, block])), Usage::default());
        assert_eq!(meter.feed(&sse(&[token])).completion_tokens, 1);
        assert_eq!(
            meter.feed(&sse(&[end])),
            Usage {
                prompt_tokens: 31,
                completion_tokens: 3
            }
        );
    }

    #[test]
    fn every_choice_of_a_llama_completion_is_billed() {
        let token = |index: u32| json!({ "index": index, "content": "word", "stop": false });
        let timings = json!({ "prompt_n": 5, "predicted_n": 1 });
        let end =
            |index: u32| json!({ "index": index, "content": "", "stop": true, "timings": timings });
        assert_eq!(billed(EVENTS, &sse(&[token(0), end(0)])), (5, 1));
        assert_eq!(
            billed(EVENTS, &sse(&[token(0), end(0), token(1), end(1)])),
            (20, 2)
        );
    }

    #[test]
    fn request_that_does_not_run_the_model_is_free() {
        let answer = json!({ "content": "12345678", "usage": { "prompt_tokens": 9 } }).to_string();
        for endpoint in [
            Endpoint::CountTokens,
            Endpoint::Tokenize,
            Endpoint::Detokenize,
            Endpoint::ApplyTemplate,
        ] {
            let mut meter = Prompt::of(endpoint, br#"{"content":"a"}"#).meter(Head {
                status: 200,
                format: Format::Json,
            });
            meter.feed(answer.as_bytes());
            assert_eq!(meter.finish(None), Usage::default(), "{endpoint:?}");
        }
    }

    #[test]
    fn every_format_is_billed_without_a_reported_count() {
        let whole = Head {
            status: 200,
            format: Format::Json,
        };
        for (answer, tokens) in [
            (json!({ "choices": [{ "text": "12345678" }] }), 2),
            (
                json!({ "content": [{ "type": "text", "text": "12345678" }] }),
                2,
            ),
            (
                json!({ "content": [{ "type": "tool_use", "name": "f", "input": { "id": 1234 } }] }),
                3,
            ),
            (json!({ "content": "12345678", "prompt": "an echo" }), 2),
            (
                json!([{ "content": "1234", "timings": { "prompt_n": 1 } }, { "content": "5678" }]),
                2,
            ),
            (json!({ "text": "12345678" }), 2),
            (json!({ "results": [{ "relevance_score": 1 }] }), 0),
        ] {
            assert_eq!(
                billed(whole, answer.to_string().as_bytes()),
                (20, tokens),
                "{answer}"
            );
        }
        let piece = json!({ "type": "transcript.text.delta", "delta": "word" });
        let done = json!({ "type": "transcript.text.done", "text": "word" });
        assert_eq!(billed(EVENTS, &sse(&[piece, done])), (20, 1));
        assert_eq!(
            billed(
                EVENTS,
                &sse(&[json!({ "type": "speech.audio.delta", "audio": "AAAA" })])
            ),
            (20, 0)
        );
        assert_eq!(
            billed(
                Head {
                    status: 200,
                    format: Format::Audio(AudioType::Wav)
                },
                &[0; 9_999]
            ),
            (20, 0)
        );
    }

    #[test]
    fn embeddings_are_billed_as_if_their_vectors_were_parsed() {
        let head = Head {
            status: 200,
            format: Format::Json,
        };
        let data =
            r#""data":[{"embedding":[0.25,-1e-3],"text":"12345678","usage":{"prompt_tokens":7}}]"#;
        let usage = r#""usage":{"prompt_tokens":31}"#;
        for (answer, expected) in [
            (format!(" {{{data},{usage}}}"), (31, 0)),
            (format!("{{{usage},{data},{data}}}"), (31, 0)),
            (format!(r#"{{{data},"content":"1234"}}"#), (20, 1)),
        ] {
            assert_eq!(billed(head, answer.as_bytes()), expected, "{answer}");

            let mut parsed = Meter::new(head, 100, 20);
            parsed.read(&Payload::parse(answer.as_bytes()));
            let usage = parsed.finish(None);
            assert_eq!((usage.prompt_tokens, usage.completion_tokens), expected);
        }

        let malformed = format!(r#"{{{usage},"data":[1,]}}"#);
        assert_eq!(billed(head, malformed.as_bytes()), (20, 0));
    }

    #[test]
    fn inline_images_are_not_estimated_as_text() {
        let image = json!({ "type": "image_url", "image_url": { "url": "A".repeat(9_999) } });
        let block =
            json!({ "type": "image", "source": { "type": "base64", "data": "A".repeat(9_999) } });
        let request = json!({ "messages": [{ "role": "user", "content": [image, block, { "text": "12345678" }] }] });
        assert_eq!(estimate_prompt_tokens(request.to_string().as_bytes()), 2);
    }

    proptest! {
        #[test]
        fn count_does_not_depend_on_chunk_boundaries(tokens in 0_usize..40, size in 1_usize..300) {
            let mut meter = Meter::new(EVENTS, 100, 20);
            let mut last = 0;
            for chunk in stream("content", tokens, &json!({})).chunks(size) {
                let count = meter.feed(chunk).completion_tokens;
                prop_assert!(last <= count && count <= meter.ceiling().completion_tokens);
                last = count;
            }
            prop_assert_eq!(last as usize, tokens);
        }
    }
}
