//! Client for the streamed routes of conversations.

use std::io::BufReader;

use mesh30k_api::conversations::{TranscriptEntry, TurnEvent, TurnRequest};

use super::event_stream::read_events;
use super::{ApiClient, ClientError};

impl ApiClient {
    /// Runs a turn of the conversation `name`, and passes its events to `on_event` until
    /// [`TurnEvent::Done`]. There is no timeout, because an agent may be a person.
    ///
    /// # Errors
    /// Same as [`Self::get`]. If the connection is lost, sending the same request again resumes the
    /// turn.
    pub fn turn(
        &self,
        name: &str,
        request: &TurnRequest,
        mut on_event: impl FnMut(TurnEvent),
    ) -> Result<(), ClientError> {
        let path = format!("/v1/conversations/{name}/turns");
        let stream = match self.send_post(&path, |post| {
            post.config()
                .timeout_global(None)
                .build()
                .send_json(request)
        })? {
            Ok(answer) if answer.status().is_success() => answer.into_body().into_reader(),
            failure => return self.bytes(&path, failure).map(drop),
        };
        for event in read_events(stream) {
            let event = event.map_err(|error| self.unexpected(&path, &error.to_string()))?;
            match serde_json::from_str(&event.data)
                .map_err(|error| self.unexpected(&path, &error.to_string()))?
            {
                TurnEvent::Done => return Ok(()),
                event => on_event(event),
            }
        }
        let reason =
            "the connection closed during the turn; send the same message again to resume it"
                .to_owned();
        Err(ClientError::Unreachable {
            url: self.base.clone(),
            reason,
        })
    }

    /// Returns the transcript of the conversation `name`, which can exceed the usual limit on a
    /// response.
    pub fn transcript(&self, name: &str) -> Result<Vec<TranscriptEntry>, ClientError> {
        let path = format!("/v1/conversations/{name}/transcript");
        let Some(stream) = self.get_stream(&path)? else {
            return Ok(Vec::new());
        };
        serde_json::from_reader(BufReader::new(stream))
            .map_err(|error| self.unexpected(&path, &error.to_string()))
    }
}
