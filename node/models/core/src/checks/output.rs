//! Assembles an answer into the texts that its reader gets.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use hashlink::LinkedHashMap;
use serde_json::Value;

use crate::calls::payload::{BlockUpdate, items, text};
use crate::calls::{ChoiceUpdate, Ending, Format, Head, Payload};
use crate::sse::{Event, EventParser};

/// An answer that is assembled as its bytes arrive. For an event stream, it keeps only the texts.
#[derive(Debug)]
pub struct Output {
    head: Head,
    parser: EventParser,
    /// An answer that is not an event stream.
    unparsed: Vec<u8>,
    /// The texts as a client that follows the SSE standard reads them.
    standard: View,
    /// The texts as a lenient client reads them. `None` while they equal `standard`. See
    /// [`Payload::separate_lines`].
    lenient: Option<View>,
    unreadable: Option<Unreadable>,
}

/// Why no check can tell what a client will read. Every check then fails.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("the answer is audio, which cannot be checked")]
    Audio,
    #[error("the answer has an event with a wrong name or index, which cannot be checked")]
    AmbiguousEvent,
}

/// The texts that one kind of client assembles. Text that it ignores must stay out of them, or a
/// host could use that text to split a secret.
#[derive(Clone, Debug, Default)]
struct View(BTreeMap<Source, Choice>);

/// The place of a text in the known formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// A choice of a chat completion, by its index.
    Chat(u64),
    /// Only the deltas of that choice, because many clients ignore a message in a stream.
    ChatDeltas(u64),
    /// The messages of that choice that are next to a delta.
    ChatRepeated(u64),
    /// The delta events of a response.
    Deltas,
    /// A whole response. In a stream, it repeats the deltas.
    Response,
    /// A choice of a text completion, by its index.
    Completion(u64),
    /// The blocks of an Anthropic message, in the order in which their pieces arrive.
    Message,
    /// Only the deltas of that message, which is what a client prints.
    MessageDeltas,
    /// Each block of that message by its index, which is what a client keeps.
    MessageBlocks,
    /// A choice of an infill, by its index.
    Infill(u64),
    /// The pieces of all those choices, because many clients ignore the index.
    InfillPieces,
    /// The delta events of a transcription.
    TranscriptDeltas,
    /// A whole transcription. In a stream, it repeats the deltas.
    Transcript,
    /// An answer in no known format.
    Plain,
    /// Errors, and events that repeat a part of a response.
    Aside,
}

/// One alternative of an answer.
#[derive(Clone, Debug, Default)]
pub(super) struct Choice {
    /// The text of the answer itself.
    pub(super) content: Vec<u8>,
    /// Reasoning, tool calls and any other texts, by a hash of their path in the message.
    others: LinkedHashMap<u64, Vec<u8>>,
    has_tool_calls: bool,
    /// Set for text that is not an answer, such as an error. Only patterns apply to it.
    pub(super) is_aside: bool,
}

impl Output {
    /// Starts an empty answer with this status and format.
    pub fn new(head: Head) -> Self {
        // No event may escape the checks by its size. The caller limits the whole answer.
        let parser = EventParser::new(usize::MAX);
        let unreadable = matches!(head.format, Format::Audio(_)).then_some(Unreadable::Audio);
        Self {
            head,
            parser,
            unparsed: Vec::new(),
            standard: View::default(),
            lenient: None,
            unreadable,
        }
    }

    /// Returns a program's whole output.
    pub fn of_text(text: Vec<u8>) -> Self {
        Self {
            unparsed: text,
            ..Self::new(Head::TEXT)
        }
    }

    /// Returns an error message. Only the rules that search for patterns apply to it.
    pub fn of_error(message: &str) -> Self {
        Self {
            unparsed: message.into(),
            ..Self::new(Head {
                status: 500,
                ..Head::TEXT
            })
        }
    }

    /// Returns `false` if this is an error instead of an answer.
    pub const fn is_success(&self) -> bool {
        self.head.is_success()
    }

    /// Adds the next bytes. They can end anywhere.
    pub fn feed(&mut self, bytes: &[u8]) {
        match self.head.format {
            Format::Events => {
                for event in self.parser.feed(bytes).iter().flatten() {
                    self.read_event(event);
                }
            }
            Format::Json | Format::Text => self.unparsed.extend_from_slice(bytes),
            Format::Audio(_) => {}
        }
    }

    pub(super) fn finish(mut self) -> Result<Vec<Choice>, Unreadable> {
        if self.head.format == Format::Events {
            for event in self.parser.unterminated() {
                self.read_event(&event);
            }
        } else {
            let body = std::mem::take(&mut self.unparsed);
            let payload = (self.head.format == Format::Json).then(|| Payload::parse(&body));
            let has_failed = !self.is_success()
                || payload.as_ref().and_then(Payload::ending) == Some(Ending::Failed);
            let is_recognised = payload.is_some_and(|payload| self.standard.read(&payload));
            if !is_recognised {
                self.standard.choice(Source::Plain).content = body;
            } else if has_failed {
                self.standard.add_aside(&body);
            }
        }

        if let Some(reason) = self.unreadable {
            return Err(reason);
        }

        // A stream without any content is checked as an empty answer.
        if self
            .standard
            .0
            .keys()
            .all(|source| *source == Source::Aside)
            && self.head.format == Format::Events
        {
            self.standard.choice(Source::Plain);
        }

        let is_error = !self.head.is_success();
        let choices = [self.standard]
            .into_iter()
            .chain(self.lenient)
            .flat_map(|view| view.0);
        Ok(choices
            .filter(|(source, choice)| {
                !matches!(source, Source::ChatRepeated(_)) || choice.texts().next().is_some()
            })
            .map(|(source, choice)| Choice {
                is_aside: is_error || source.is_aside(),
                ..choice
            })
            .collect())
    }

    fn read_event(&mut self, event: &Event) {
        let payload = Payload::of_event(event);
        self.unreadable = self.unreadable.or(unreadable(&payload, event));

        let mut lines = payload.separate_lines(event).peekable();
        if lines.peek().is_none() || payload.ending() == Some(Ending::Failed) {
            self.standard.read_data(&event.data, &payload);
            if let Some(lenient) = &mut self.lenient {
                lenient.read_data(&event.data, &payload);
            }
        }

        for (line, payload) in lines {
            self.unreadable = self.unreadable.or(unreadable(&payload, event));
            self.lenient
                .get_or_insert_with(|| self.standard.clone())
                .read_data(line, &payload);
        }
    }
}

impl Source {
    /// Returns whether the text is not one of the answer's choices.
    const fn is_aside(self) -> bool {
        matches!(
            self,
            Self::Aside
                | Self::ChatDeltas(_)
                | Self::MessageDeltas
                | Self::MessageBlocks
                | Self::InfillPieces
        )
    }
}

impl View {
    /// Reads the data of an event. A client may show all of an error or of an unknown format.
    fn read_data(&mut self, data: &str, payload: &Payload) {
        let is_recognised = self.read(payload);
        if !is_recognised || payload.ending() == Some(Ending::Failed) {
            self.add_aside(data.as_bytes());
        }
    }

    /// Reads one event or one whole answer. Returns `false` if it is in none of the known formats.
    fn read(&mut self, payload: &Payload) -> bool {
        let value = payload.json();
        for update in payload.choices() {
            self.read_choice(update);
        }
        for block in payload.blocks() {
            self.read_block(block);
        }

        if let Some(piece) = payload.infill() {
            self.choice(Source::Infill(index_of(value, 0)))
                .add(None, piece);
            self.choice(Source::InfillPieces).add(None, piece);
        }
        if let Some(whole) = payload.transcript() {
            self.choice(Source::Transcript).add(None, whole);
        }

        for (position, item) in (0_u64..).zip(items(payload.response(), "output")) {
            let response = self.choice(Source::Response);
            let kind = text(item, "type");
            response.has_tool_calls |= kind.ends_with("_call");
            match item.get("content").filter(|_| kind == "message") {
                Some(content) => response.add(None, content),
                None => response.add(Some(position), item),
            }
        }

        let kind = payload.kind();
        if let Some(delta) = payload.delta().filter(|_| kind == "transcript.text.delta") {
            self.choice(Source::TranscriptDeltas).add(None, delta);
        } else if let Some(delta) = payload.delta() {
            let path = ["item_id", "output_index"].map(|name| value.get(name));
            let deltas = self.choice(Source::Deltas);
            deltas.has_tool_calls |= kind.contains("_call");
            deltas.add(
                (kind != "response.output_text.delta").then(|| hash_of((kind, path))),
                delta,
            );
        }

        let asides = [
            "/error",
            "/response/error",
            "/message",
            "/text",
            "/arguments",
            "/part",
            "/item",
            "/results",
            "/segments",
            "/words",
        ];
        for aside in asides
            .into_iter()
            .filter_map(|pointer| value.pointer(pointer))
            .filter(|it| !it.is_null())
        {
            self.add_aside(aside.to_string().as_bytes());
        }

        payload.is_recognised()
    }

    fn read_choice(&mut self, update: ChoiceUpdate) {
        let is_chat = update.delta.or(update.message).is_some();
        if let Some(piece) = update
            .text
            .filter(|piece| !is_chat || piece.as_str() != Some(""))
        {
            self.choice(Source::Completion(update.index))
                .add(None, piece);
        }
        if is_chat || update.text.is_none() {
            self.choice(Source::Chat(update.index))
                .add_message(update.addition());
        }

        let Some(delta) = update.delta else { return };
        self.choice(Source::ChatDeltas(update.index))
            .add_message(delta);
        if let Some(message) = update.message {
            self.choice(Source::ChatRepeated(update.index))
                .add_message(message);
        }
    }

    fn read_block(&mut self, block: BlockUpdate) {
        self.choice(Source::Message).add_block(block);
        if block.is_delta {
            self.choice(Source::MessageDeltas).add_block(block);
        }
        self.choice(Source::MessageBlocks)
            .add(Some(hash_of((block.index, block.kind))), block.value);
    }

    fn add_aside(&mut self, text: &[u8]) {
        self.choice(Source::Aside)
            .content
            .extend(text.iter().chain(b"\n"));
    }

    fn choice(&mut self, source: Source) -> &mut Choice {
        self.0.entry(source).or_default()
    }
}

impl Choice {
    pub(super) fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.others
            .values()
            .chain([&self.content])
            .map(Vec::as_slice)
            .filter(|text| !text.is_empty())
    }

    /// Returns all texts, separated by newlines. The content is last.
    pub(super) fn joined(&self) -> Vec<u8> {
        self.texts().collect::<Vec<_>>().join(&b'\n')
    }

    pub(super) fn is_only_tool_calls(&self) -> bool {
        self.has_tool_calls && self.content.trim_ascii().is_empty()
    }

    fn add_message(&mut self, message: &Value) {
        self.has_tool_calls |= message.pointer("/tool_calls/0").is_some();
        for (name, value) in text_fields(message) {
            self.add((name != "content").then(|| hash_of(name)), value);
        }
    }

    fn add_block(&mut self, block: BlockUpdate) {
        self.has_tool_calls |= block.kind.ends_with("tool_use");
        for (name, value) in text_fields(block.value) {
            let is_content = block.kind == "text" && name == "text";
            let path = (!is_content).then(|| hash_of((block.index, block.kind, name)));
            if name == "input" {
                // The model writes all of a tool's input, including its keys and any field named
                // `id`.
                self.add(path, &Value::String(value.to_string()));
            } else {
                self.add(path, value);
            }
        }
    }

    /// Appends each string in `value` to the text with the same path, as clients do with deltas. A
    /// `path` of `None` stands for the content. The parser limits the depth of the recursion.
    fn add(&mut self, path: Option<u64>, value: &Value) {
        match (value, path) {
            (Value::String(text), None) => self.content.extend(text.bytes()),
            (Value::String(text), Some(path)) => match self.others.get_mut(&path) {
                Some(assembled) => assembled.extend(text.bytes()),
                None => drop(self.others.insert(path, text.clone().into())),
            },
            (Value::Array(items), _) => {
                for (position, item) in (0..).zip(items) {
                    self.add(
                        path.map(|path| hash_of((path, index_of(item, position)))),
                        item,
                    );
                }
            }
            _ => {
                for (name, field) in text_fields(value) {
                    self.add(
                        (path.is_some() || name != "text").then(|| hash_of((path, name))),
                        field,
                    );
                }
            }
        }
    }
}

fn unreadable(payload: &Payload, event: &Event) -> Option<Unreadable> {
    if payload.is_speech() {
        return Some(Unreadable::Audio);
    }
    payload
        .is_ambiguous(event)
        .then_some(Unreadable::AmbiguousEvent)
}

/// Iterates over the fields of an object, except for those that the model does not write.
fn text_fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let fields = value.as_object().into_iter().flatten();
    fields.filter(|(name, _)| {
        !matches!(
            name.as_str(),
            "role" | "type" | "id" | "call_id" | "status" | "logprobs"
        )
    })
}

fn index_of(item: &Value, position: u64) -> u64 {
    item.get("index")
        .and_then(Value::as_u64)
        .unwrap_or(position)
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
