//! The OpenAI-compatible gateway.
//!
//! The gateway is transparent: a request reaches the model server unchanged, apart from what is
//! [`Dropped`], and the answer reaches the client unchanged, apart from the added bill. `http`
//! turns an HTTP request into a [`Request`], and a [`Reply`] into an HTTP response.

mod body;
mod checks;
mod dropped;
mod error;
mod http;
mod idempotency;
mod keep_alive;
mod plain;
mod reply;
mod request;

use futures::future;
use mesh30k_agents_core::Endpoint;
use mesh30k_ledger::types::TimeMs;
use mesh30k_models_core::calls::{COUNCIL, virtual_model};
use mesh30k_types::failure::{Failure, FailureCode};
use serde_json::json;

use crate::calls::{Fallback, ModelCall, Models};
use crate::progress::Progress;
use crate::scores::Scores;

pub use body::RequestBody;
pub use dropped::Dropped;
pub use error::OpenAiError;
pub use reply::{Reply, Summary};
pub use request::Request;

/// Sends requests in the OpenAI format to the models of the mesh. Clones share the same state.
///
/// A request passes these layers, and its reply passes them in reverse: `Chat::answer`
/// (conversations), [`Self::send`] (the requester's checks), `route` (`auto`) and `call`. A request
/// to `council` makes several calls, and checks each.
#[derive(Clone)]
pub struct Gateway {
    models: Models,
    scores: Scores,
    replays: idempotency::Replays,
}

impl Gateway {
    /// Creates a gateway with an empty cache of idempotency keys.
    pub fn new(models: Models, scores: Scores) -> Self {
        Self {
            models,
            scores,
            replays: idempotency::Replays::default(),
        }
    }

    pub const fn models(&self) -> &Models {
        &self.models
    }

    /// Returns the scores by which `auto` and `council` rank the models.
    pub const fn scores(&self) -> &Scores {
        &self.scores
    }

    /// Describes the problems that the checks of models have found.
    pub fn alerts(&self, now: TimeMs) -> Vec<String> {
        // Skip the alerts about replaced files. If the ledger cannot be read, show them all.
        let mut replaced = Vec::new();
        if let Ok(listed) = self.models.catalog().current() {
            replaced.extend(listed.previous.iter().map(|file| file.blob.hash));
            replaced.retain(|file| !listed.has_file(*file));
        }
        self.scores.alerts(now, &replaced)
    }

    /// Sends a request, and applies the requester's checks. Returns at the first token of a stream.
    ///
    /// # Errors
    /// Fails if the request is refused, no model answers, or the model server returns an error.
    pub async fn send(&self, mut request: Request) -> Result<Reply, OpenAiError> {
        let wants_progress = request.is_stream() && request.option("progress")? == Some(true);
        if wants_progress && request.endpoint == Endpoint::Chat {
            let options = json!({ "include_usage": true });
            request.body.set("stream_options", &options);
        }

        let model = request.body.get::<String>("model")?;
        if model.as_deref().and_then(virtual_model) == Some(COUNCIL) {
            let meeting = Box::pin(self.convene(request)).await?;
            return if wants_progress {
                Ok(Progress::stream(|progress| meeting.run(Some(progress))))
            } else {
                Box::pin(meeting.run(None)).await
            };
        }

        if request.option("thorough")? == Some(true) {
            return Err(OpenAiError::invalid(
                "mesh30k.thorough",
                format!("`thorough` needs the model `{COUNCIL}`"),
            ));
        }

        let checks = self.checks_of(&request).await?;
        let mut reply = self.route(request).await?;
        if let Some(checks) = checks {
            reply = self.check(checks, reply).await?;
        }
        if wants_progress {
            reply = Progress::stream(|_| future::ready(Ok(reply)));
        }
        Ok(reply)
    }

    /// Sends a request to the model that it names, without `auto` or the requester's checks.
    pub(crate) async fn call(
        &self,
        request: &Request,
        fallback: Fallback,
    ) -> Result<Reply, OpenAiError> {
        let call = ModelCall {
            fallback,
            ..request.to_call()?
        };
        match self.models.call(call).await {
            Ok(answer) => Reply::of_answer(request, answer).await,
            Err(Failure {
                code: FailureCode::NotFound,
                ..
            }) => Err(self.unknown_model(&request.model()?).await),
            Err(error) => Err(error.into()),
        }
    }
}
