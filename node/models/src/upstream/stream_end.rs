//! Tells a complete stream of a model server from one that broke off.

use mesh30k_models_core::calls::{ANSWER_BYTES_MAX, Completion, Payload};
use mesh30k_models_core::sse::{Event, EventParser};

/// Follows a stream to see whether it has ended.
pub(super) struct StreamEnd {
    parser: EventParser,
    completion: Completion,
    is_last_event_an_ending: bool,
}

impl StreamEnd {
    pub(super) fn new() -> Self {
        Self {
            parser: EventParser::new(ANSWER_BYTES_MAX),
            completion: Completion::default(),
            is_last_event_an_ending: false,
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        // The caller ends an answer before it reaches the parser's limit.
        for event in self.parser.feed(bytes).iter().flatten() {
            let payload = Payload::of_event(event);
            self.completion.read(&payload);
            self.is_last_event_an_ending = payload.ending().is_some();
        }
    }

    /// Returns whether the server has ended the stream on purpose, with a terminator or with an
    /// error event.
    pub(super) fn is_terminated(&self) -> bool {
        let is_ending = |event: &Event| Payload::of_event(event).ending().is_some();
        self.parser
            .unterminated()
            .last()
            .map_or(self.is_last_event_an_ending, is_ending)
    }

    /// Returns whether a stream that the server has closed is complete. Some servers send no
    /// terminator after the finish reason.
    pub(super) fn is_complete(&self) -> bool {
        self.is_terminated() || self.completion.is_finished()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminator_error_or_finish_reason_completes_a_stream() {
        for (end, is_complete) in [
            ("data: [DONE]\r\n\r\n: ping\n", true),
            ("data:[DONE]", true),
            (
                "event: response.completed\ndata: {\"type\":\"response.completed\"}\n\n",
                true,
            ),
            ("data: {\"error\":{\"code\":500}}\n\n", true),
            ("error: {\"code\":500}\n\n", true),
            (
                "data: {\"choices\":[{\"finish_reason\":\"stop\"}]}\n\ndata: {\"choices\":[]}\n\n",
                true,
            ),
            (
                "data: {\"choices\":[{\"index\":1,\"finish_reason\":\"stop\"}]}\n\n",
                false,
            ),
            ("", false),
            ("data: [DON", false),
        ] {
            let stream = format!(
                "data: {{\"choices\":[{{\"delta\":{{\"content\":\"data: [DONE]\"}}}}]}}\n\n{end}"
            );
            for size in 1..=stream.len() {
                let mut stream_end = StreamEnd::new();
                for chunk in stream.as_bytes().chunks(size) {
                    stream_end.feed(chunk);
                }
                assert_eq!(stream_end.is_complete(), is_complete, "{end}");
            }
        }
    }
}
