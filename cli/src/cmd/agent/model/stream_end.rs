//! Tells a complete stream of a model server from one that broke off.

use mesh30k_tasks_core::models::{ANSWER_BYTES_MAX, Payload};
use mesh30k_tasks_core::sse::{Event, EventParser};

/// Remembers the last event of a stream.
pub(super) struct StreamEnd {
    parser: EventParser,
    last: Option<Event>,
}

impl StreamEnd {
    pub(super) const fn new() -> Self {
        Self { parser: EventParser::new(ANSWER_BYTES_MAX), last: None }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        if let Some(event) = self.parser.feed(bytes).pop() {
            // An oversized event leaves the stream incomplete.
            self.last = event.ok();
        }
    }

    /// Returns whether the server has ended the stream on purpose, with a terminator or with an error event.
    pub(super) fn is_complete(&self) -> bool {
        let unterminated = self.parser.unterminated();
        let last = unterminated.last().or(self.last.as_ref());
        last.is_some_and(|event| Payload::of_event(event).ending().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_terminator_or_an_error_completes_a_stream() {
        for (end, is_complete) in [
            ("data: [DONE]\r\n\r\n: ping\n", true),
            ("data:[DONE]", true),
            ("event: response.completed\ndata: {\"type\":\"response.completed\"}\n\n", true),
            ("data: {\"error\":{\"code\":500}}\n\n", true),
            ("error: {\"code\":500}\n\n", true),
            ("", false),
            ("data: [DON", false),
        ] {
            let stream = format!("data: {{\"choices\":[{{\"delta\":{{\"content\":\"data: [DONE]\"}}}}]}}\n\n{end}");
            for size in 1..=stream.len() {
                let mut stream_end = StreamEnd::new();
                stream.as_bytes().chunks(size).for_each(|chunk| stream_end.feed(chunk));
                assert_eq!(stream_end.is_complete(), is_complete, "{end}");
            }
        }
    }
}
