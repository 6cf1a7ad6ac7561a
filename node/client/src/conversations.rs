//! Client for the streamed routes of conversations.

use std::io::BufReader;

use mesh30k_api::conversations::{TranscriptEntry, TurnEvent, TurnRequest};
use mesh30k_api::routes;
use mesh30k_types::agent_name::AgentName;

use super::event_stream::read_events;
use super::{ApiClient, ClientError};

impl ApiClient {
    /// Runs a turn of the conversation `name`, and passes its events to `on_event` until
    /// [`TurnEvent::Done`]. There is no timeout, because an agent may be a person.
    ///
    /// # Errors
    /// Same as [`Self::call`]. If the connection is lost, sending the same request again resumes the
    /// turn.
    pub fn turn(
        &self,
        name: &AgentName,
        request: &TurnRequest,
        mut on_event: impl FnMut(TurnEvent),
    ) -> Result<(), ClientError> {
        let request = routes::TAKE_TURN.at(name).with(request).into_request()?;
        let path = &request.target;

        for event in read_events(self.open_body(&request, None)?) {
            let event = event.map_err(|error| self.unexpected(path, &error.to_string()))?;
            match serde_json::from_str(&event.data)
                .map_err(|error| self.unexpected(path, &error.to_string()))?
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
    pub fn transcript(&self, name: &AgentName) -> Result<Vec<TranscriptEntry>, ClientError> {
        let request = routes::TRANSCRIPT.at(name).into_request()?;
        let path = &request.target;
        serde_json::from_reader(BufReader::new(self.open_body(&request, None)?))
            .map_err(|error| self.unexpected(path, &error.to_string()))
    }
}
