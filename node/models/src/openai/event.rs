//! Server-sent events, as in the HTML standard, section 9.2.

use std::fmt;

/// One event of a streamed answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The `event` field. Only the responses endpoint uses it.
    pub name: Option<String>,
    /// A JSON object, or `[DONE]`.
    pub data: String,
}

/// Formats the event as it is sent.
impl fmt::Display for Event {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        self.name.iter().try_for_each(|name| writeln!(formatter, "event: {name}"))?;
        self.data.lines().try_for_each(|line| writeln!(formatter, "data: {line}"))?;
        writeln!(formatter)
    }
}

/// Splits bytes into events. Comments are dropped, so a model server cannot forge the gateway's own.
#[derive(Default)]
pub(super) struct EventParser {
    line: Vec<u8>,
    name: Option<String>,
    data: Vec<String>,
}

impl EventParser {
    /// Returns the events that `bytes` complete. The size limit of an answer bounds the incomplete rest.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Vec<Event> {
        let mut events = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                events.extend(self.read(&String::from_utf8_lossy(&line).replace(['\r', '\n'], "")));
            }
        }
        events
    }

    fn read(&mut self, line: &str) -> Option<Event> {
        if line.is_empty() {
            let name = self.name.take();
            let data = std::mem::take(&mut self.data).join("\n");
            return (!data.is_empty()).then_some(Event { name, data });
        }
        let (field, value) = line.split_once(':')?;
        let value = value.strip_prefix(' ').unwrap_or(value).to_owned();
        match field {
            "event" => self.name = Some(value),
            "data" => self.data.push(value),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn events_survive_any_chunk_boundaries(
            sent in prop::collection::vec((prop::option::of("[a-z.]{1,9}"), "\\PC{1,9}(\n\\PC{1,9})?"), 0..6),
            size in 1_usize..40,
            newline in "\r?\n",
        ) {
            let sent: Vec<Event> = sent.into_iter().map(|(name, data)| Event { name, data }).collect();
            let wire: String = sent.iter().map(|event| format!(": ping\n\n{event}").replace('\n', &newline)).collect();
            let mut parser = EventParser::default();
            let received: Vec<Event> = wire.as_bytes().chunks(size).flat_map(|chunk| parser.feed(chunk)).collect();
            prop_assert_eq!(received, sent);
        }
    }
}
