//! Client for the server-sent event stream at `GET /v1/live`.

use std::io::{self, BufRead, BufReader, Read as _};
use std::iter;
use std::time::Duration;

use mesh30k_api::live::LiveMessage;

use super::{ApiClient, BODY_BYTES_MAX, ClientError};

const PATH: &str = "/v1/live";
/// Maximum lifetime of a stream. Without it, a silently dropped connection (for example through a tunnel) would block
/// forever.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);

impl ApiClient {
    /// Subscribes to the live stream. The iterator ends when the connection closes, after one minute at most; call this
    /// again to reconnect.
    ///
    /// # Errors
    /// Same as [`Self::get`].
    pub fn live(&self) -> Result<impl Iterator<Item = Result<LiveMessage, ClientError>>, ClientError> {
        // Without a token the stream would work, but lack the `events` message.
        self.token_if_available()?;
        let answer =
            self.send_get(PATH, |request| request.config().timeout_global(Some(STREAM_TIMEOUT)).build().call());
        let mut stream = match answer? {
            Ok(answer) if answer.status().is_success() => BufReader::new(answer.into_body().into_reader()),
            failure => {
                return Err(self
                    .bytes(PATH, failure)
                    .err()
                    .unwrap_or_else(|| self.unexpected(PATH, "the response is not an event stream")));
            }
        };
        let messages = iter::from_fn(move || next_message(&mut stream).ok());
        Ok(messages.map(|message| message.map_err(|error| self.unexpected(PATH, &error.to_string()))))
    }
}

/// Reads one server-sent event. Relies on the node writing each event's data on a single line.
fn next_message(stream: &mut impl BufRead) -> io::Result<serde_json::Result<LiveMessage>> {
    let mut name = String::new();
    loop {
        let mut line = String::new();
        stream.by_ref().take(BODY_BYTES_MAX).read_line(&mut line)?;
        match line.strip_suffix('\n').ok_or(io::ErrorKind::UnexpectedEof)?.split_once(": ") {
            Some(("event", event)) => event.clone_into(&mut name),
            Some(("data", data)) => return Ok(serde_json::from_str(&format!(r#"{{"event":"{name}","data":{data}}}"#))),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_message_ends_stream() {
        let mut stream =
            ": hello\n\nevent: events\ndata: []\n\nevent: mesh\ndata: 7\n\nevent: events\ndata: [".as_bytes();
        assert!(matches!(next_message(&mut stream), Ok(Ok(LiveMessage::Events(_)))));
        assert!(matches!(next_message(&mut stream), Ok(Err(_))));
        assert!(next_message(&mut stream).is_err());
    }
}
