//! Client for the server-sent event stream at `GET /v1/live`.

use std::time::Duration;

use mesh30k_api::live::LiveMessage;
use mesh30k_api::routes;
use mesh30k_models_core::sse::Event;

use super::event_stream::read_events;
use super::{ApiClient, ClientError};

/// Maximum lifetime of a stream. Without it, a silently dropped connection (for example through a
/// tunnel) would block forever.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);

impl ApiClient {
    /// Subscribes to the live stream. The iterator ends when the connection closes, after one
    /// minute at most; call this again to reconnect.
    pub fn live(
        &self,
    ) -> Result<impl Iterator<Item = Result<LiveMessage, ClientError>>, ClientError> {
        // Without a token the stream would work, but lack the `events` message.
        self.token_if_available()?;
        let stream = self.open_body(&routes::LIVE.into_request()?, Some(STREAM_TIMEOUT))?;

        let path = routes::LIVE.path();
        Ok(read_events(stream).map(move |event| {
            let event = event.map_err(|error| self.unexpected(path, &error.to_string()))?;
            message_of(event).map_err(|error| self.unexpected(path, &error.to_string()))
        }))
    }
}

fn message_of(Event { name, data }: Event) -> serde_json::Result<LiveMessage> {
    let name = serde_json::to_string(&name)?;
    serde_json::from_str(&format!(r#"{{"event":{name},"data":{data}}}"#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_message_ends_stream() {
        let stream =
            ": hello\n\nevent: events\ndata: []\n\nevent: mesh\ndata: 7\n\nevent: events\ndata: ["
                .as_bytes();
        let messages: Vec<_> = read_events(stream)
            .map(|event| message_of(event.unwrap()))
            .collect();
        assert!(matches!(messages[..], [Ok(LiveMessage::Events(_)), Err(_)]));
    }
}
