//! Server-sent events (SSE), as in the HTML standard, section 9.2.
//!
//! The meter, the output checks, the gateway and the clients all use [`EventParser`]. If they split
//! a stream in different ways, a client could receive text that was neither counted nor checked.

use std::{fmt, mem};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// One event of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The `event` field.
    pub name: Option<String>,
    /// The `data` fields, joined by newlines.
    pub data: String,
}

/// Formats the event as it is sent.
impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        if let Some(name) = &self.name {
            writeln!(formatter, "event: {name}")?;
        }
        for line in self.data.lines() {
            writeln!(formatter, "data: {line}")?;
        }
        writeln!(formatter)
    }
}

/// An event exceeds the limit of its [`EventParser`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a server-sent event exceeds the limit of {bytes_max} bytes")]
pub struct EventTooLarge {
    pub bytes_max: usize,
}

/// An incremental parser. Its results do not depend on how the stream is cut into chunks.
///
/// It drops comments, so a model server cannot forge those of the gateway. It also drops events
/// without data, and the fields `id` and `retry`. Invalid UTF-8 becomes U+FFFD. The non-standard
/// field `error`, which llama.cpp has used, becomes an event of that name.
#[derive(Clone, Debug)]
pub struct EventParser {
    bytes_max: usize,
    /// The incomplete line.
    line: Vec<u8>,
    name: Vec<u8>,
    /// The data fields of the incomplete event, each followed by a newline.
    data: Vec<u8>,
    is_after_cr: bool,
    has_failed: bool,
}

impl EventParser {
    /// Creates a parser that holds at most `bytes_max` bytes of an incomplete event.
    pub const fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            line: Vec::new(),
            name: Vec::new(),
            data: Vec::new(),
            is_after_cr: false,
            has_failed: false,
        }
    }

    /// Returns the events that `bytes` complete. After an error, the parser ignores the rest of the
    /// stream.
    pub fn feed(&mut self, bytes: &[u8]) -> Vec<Result<Event, EventTooLarge>> {
        let mut events = Vec::new();
        for piece in bytes.split_inclusive(|byte| matches!(byte, b'\r' | b'\n')) {
            let completes_crlf = self.is_after_cr && piece == b"\n";
            self.is_after_cr = piece.ends_with(b"\r");
            if !completes_crlf && !self.has_failed {
                events.extend(self.add(piece).transpose());
            }
        }
        events
    }

    /// Returns the events that would be complete if a blank line came next. The standard discards
    /// them at the end of a stream, but some servers omit the last blank line.
    pub fn unterminated(&self) -> Vec<Event> {
        let mut rest = self.clone();
        [rest.end_line(), rest.end_event()]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the size of the incomplete event, in bytes.
    pub const fn pending_bytes(&self) -> usize {
        self.line
            .len()
            .saturating_add(self.name.len())
            .saturating_add(self.data.len())
    }

    /// Adds a piece of one line.
    fn add(&mut self, piece: &[u8]) -> Result<Option<Event>, EventTooLarge> {
        let (text, ends_line) = match piece {
            [text @ .., b'\r' | b'\n'] => (text, true),
            text => (text, false),
        };
        if self.pending_bytes().saturating_add(text.len()) > self.bytes_max {
            *self = Self {
                has_failed: true,
                ..Self::new(self.bytes_max)
            };
            return Err(EventTooLarge {
                bytes_max: self.bytes_max,
            });
        }
        self.line.extend_from_slice(text);
        Ok(if ends_line { self.end_line() } else { None })
    }

    fn end_line(&mut self) -> Option<Event> {
        let line = mem::take(&mut self.line);
        if line.is_empty() {
            return self.end_event();
        }
        let mut halves = line
            .strip_prefix(BYTE_ORDER_MARK)
            .unwrap_or(&line)
            .splitn(2, |byte| *byte == b':');
        let field = halves.next()?;
        let value = halves.next().unwrap_or_default();
        let value = value.strip_prefix(b" ").unwrap_or(value);
        match field {
            b"event" => self.name = value.to_vec(),
            b"data" => self.data.extend(value.iter().chain(b"\n")),
            b"error" => return event(field, value),
            _ => {}
        }
        None
    }

    fn end_event(&mut self) -> Option<Event> {
        let name = mem::take(&mut self.name);
        let data = mem::take(&mut self.data);
        event(&name, data.strip_suffix(b"\n")?)
    }
}

fn event(name: &[u8], data: &[u8]) -> Option<Event> {
    let text =
        |bytes: &[u8]| (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into_owned());
    Some(Event {
        name: text(name),
        data: text(data)?,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn unnamed(data: &str) -> Event {
        Event {
            name: None,
            data: data.to_owned(),
        }
    }

    #[test]
    fn follows_the_examples_of_the_standard() {
        for (stream, expected) in [
            (
                "\u{feff}data: YHOO\ndata: +2\ndata: 10\n\n",
                &["YHOO\n+2\n10"][..],
            ),
            (
                ": test\n\ndata: first\nid: 1\n\ndata:second\nid\n\ndata:  third\n\n",
                &["first", "second", " third"],
            ),
            ("data\ndata\n\ndata: cut off\n", &["\n"]),
        ] {
            let expected: Vec<_> = expected.iter().map(|data| Ok(unnamed(data))).collect();
            assert_eq!(EventParser::new(99).feed(stream.as_bytes()), expected);
        }
    }

    #[test]
    fn oversized_event_ends_the_stream() {
        for oversized in ["x".repeat(21), "data\n".repeat(21)] {
            let events = EventParser::new(20)
                .feed(format!("data: a\n\n{oversized}\n\ndata: b\n\n").as_bytes());
            assert_eq!(
                events,
                [Ok(unnamed("a")), Err(EventTooLarge { bytes_max: 20 })]
            );
        }
    }

    proptest! {
            #[test]
            fn parser_returns_the_events_that_were_sent(
                sent in prop::collection::vec((prop::option::of("[a-z.]{1,9}"), "\\PC{1,9}(\n\\PC{1,9})?"), 0..6),
                size in 1_usize..40,
                newline in "\r\n|\r|\n",
            ) {
                let sent: Vec<Event> = sent.into_iter().map(|(name, data)| Event { name, data }).collect();
                let wire: String = sent.iter().map(|event| format!(": ping\n\n{event}").replace('\n', &newline)).collect();
                let mut parser = EventParser::new(99);
                let received = wire.as_bytes().chunks(size).flat_map(|chunk| parser.feed(chunk));
                prop_assert_eq!(received.collect::<Result<Vec<_>, _>>(), Ok(sent));
            }

            #[test]
            fn chunk_boundaries_do_not_matter_for_any_bytes(
                stream in prop::string::bytes_regex("((data|data|event|error|):? ?(é|(?-u:.)){0,4}[\r\n]{0,3}){0,20}").unwrap(),
                sizes in prop::collection::vec(0_usize..9, 0..60),
                bytes_max in 0_usize..80,
            ) {
                let mut chunked = EventParser::new(bytes_max);
                let mut events = Vec::new();
                let mut rest = stream.as_slice();
                for size in sizes.into_iter().chain([usize::MAX]) {
                    let (chunk, after) = rest.split_at(size.min(rest.len()));
    rest = after;
    events.extend(chunked.feed(chunk));
                    prop_assert!(chunked.pending_bytes() <= bytes_max);
                }
                let mut whole = EventParser::new(bytes_max);
                prop_assert_eq!(events, whole.feed(&stream));
                prop_assert_eq!(chunked.unterminated(), whole.unterminated());
            }
        }
}
