//! The HTTP side of the gateway.

use std::collections::BTreeMap;
use std::convert::Infallible;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use futures::future::{self, BoxFuture};
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use mesh30k_agents_core::Endpoint;
use mesh30k_ledger::types::Hash;
use mesh30k_models_core::calls::{
    AUTO, COUNCIL, Format, ModelAddress, ModelInfo, agent_name_of, virtual_model,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::idempotency::{Lookup, Recorded, Recorder};
use super::keep_alive::{self, KeepAlive};
use super::request::MESH_FIELD;
use super::{Gateway, OpenAiError, Reply, Request};

/// Number of models that an error message names.
const NAMED_MODELS_MAX: usize = 20;
/// The response header that names the model that answered a request to [`AUTO`] or [`COUNCIL`].
const MODEL_HEADER: &str = "mesh30k-model";
/// The response header with the hash of the model file that answered.
const FILE_HEADER: &str = "mesh30k-file";

type Pending = BoxFuture<'static, Result<Reply, OpenAiError>>;

impl Gateway {
    /// Answers a POST request with the reply of `answer`. Dropping the future or the response's
    /// body stops the generation.
    ///
    /// # Errors
    /// As for [`Self::send`]. A stream that fails after its status was sent ends with an error
    /// event instead.
    pub async fn respond(
        &self,
        request: Request,
        headers: &HeaderMap,
        answer: impl FnOnce(Request) -> BoxFuture<'static, Result<Reply, OpenAiError>>,
    ) -> Result<Response, OpenAiError> {
        let endpoint = request.endpoint;
        let is_stream = request.is_stream();

        // A request that repeats an `Idempotency-Key` gets the recorded answer, and is not paid
        // again.
        let lookup = headers.get("idempotency-key").map(|key| {
            let hash = Hash::derive(
                "mesh30k model request",
                &[endpoint.path().as_bytes(), &request.body.to_bytes()],
            );
            self.replays
                .begin(request.caller.payer(), key.as_bytes(), hash)
        });
        let mut recorder = match lookup.transpose()? {
            Some(Lookup::Repeat(Recorded {
                format,
                headers,
                body,
            })) => {
                return Ok((AppendHeaders(headers), response(format, body.into())).into_response());
            }
            Some(Lookup::New(recorder)) => Some(recorder),
            None => None,
        };

        // A stream delays its status only for a while, so that the client's timeout does not fire.
        // An error within that time keeps its own status.
        let KeepAlive {
            status_wait,
            text: filler,
        } = KeepAlive::of(endpoint, headers);
        let mut pending = answer(request);
        let early = if is_stream {
            timeout(status_wait, &mut pending).await.ok()
        } else {
            Some((&mut pending).await)
        };
        let early = early.transpose()?;

        let chosen = early.as_ref().map(model_headers).unwrap_or_default();
        if let Some(recorder) = recorder.as_mut() {
            recorder.headers.clone_from(&chosen);
        }
        let chosen = AppendHeaders(chosen);

        let mut reply = match early {
            None => {
                return Ok(stream_response(
                    filler,
                    filler,
                    events(endpoint, pending, recorder),
                ));
            }
            Some(reply) if reply.is_stream() => {
                let events = events(endpoint, future::ok(reply).boxed(), recorder);
                return Ok((chosen, stream_response("", filler, events)).into_response());
            }
            Some(reply) => reply,
        };

        // The answer is not a stream, so it is sent whole.
        reply.finish().await?;
        let format = reply.format();
        let summary = reply
            .separate_summary()
            .and_then(|summary| header_value(&summary.to_string()));
        let body = reply.into_body().unwrap_or_default();
        if let Some(mut recorder) = recorder.take() {
            recorder.record(&body);
            recorder.finish(format);
        }

        Ok((
            chosen,
            summary.map(|value| [(MESH_FIELD, value)]),
            response(format, body.into()),
        )
            .into_response())
    }

    /// Returns the body of `GET models`.
    pub async fn list_models(&self) -> Value {
        json!({ "object": "list", "data": self.model_objects().await.into_values().collect::<Value>() })
    }

    /// Returns the body of `GET models/{id}`. It accepts every name that a request can use.
    ///
    /// # Errors
    /// Fails with status 404 if no agent serves the model.
    pub async fn describe_model(&self, id: &str) -> Result<Value, OpenAiError> {
        let models = self.model_objects().await;
        let name = id.parse().ok().map(|address: ModelAddress| address.name);
        let by_agent_name = || {
            models
                .iter()
                .find(|(id, _)| agent_name_of(id).ok() == name)
                .map(|(_, model)| model)
        };
        let listed_id = virtual_model(id).unwrap_or(id);
        match models.get(listed_id).or_else(by_agent_name) {
            Some(model) => Ok(model.clone()),
            None => Err(self.unknown_model(id).await),
        }
    }

    pub(super) async fn unknown_model(&self, id: &str) -> OpenAiError {
        let names: Vec<String> = self
            .model_objects()
            .await
            .into_keys()
            .take(NAMED_MODELS_MAX)
            .collect();
        let message = if names.is_empty() {
            format!(
                "no agent serves `{id:.200}` or any other model; run `mesh30k model serve` or \
                 `mesh30k agent attach --model`"
            )
        } else {
            format!(
                "no agent serves `{id:.200}`; the available models are {}",
                names.join(", ")
            )
        };
        OpenAiError::new(StatusCode::NOT_FOUND, "model_not_found", message)
    }

    async fn model_objects(&self) -> BTreeMap<String, Value> {
        let mut rows = self.models.list().await;
        let addresses = self.models.tell_apart(&mut rows).await;
        let mut servers = BTreeMap::<&str, Vec<&ModelInfo>>::new();
        for row in &rows {
            servers.entry(&row.model.id).or_default().push(&row.model);
            // A client that offers only the listed names must be able to choose an owner.
            if let Some(address) = addresses.get(&row.agent) {
                servers.insert(address, vec![&row.model]);
            }
        }
        if rows.iter().any(|row| row.model.may_chat()) {
            servers.extend([(AUTO, Vec::new()), (COUNCIL, Vec::new())]);
        }
        servers
            .into_iter()
            .map(|(id, servers)| (id.to_owned(), model_object(id, &servers)))
            .collect()
    }
}

/// Returns a model's entry in the list of models. It has a kind and a file only if all its
/// `servers` agree on them.
fn model_object(id: &str, servers: &[&ModelInfo]) -> Value {
    let mut object = json!({ "id": id, "object": "model", "created": 0, "owned_by": MESH_FIELD });

    // A request goes to a server whose context is large enough, so the largest one counts.
    if let Some(tokens) = servers
        .iter()
        .filter_map(|server| server.context_tokens)
        .max()
    {
        // Clients know the field names of vLLM and of OpenRouter.
        object["max_model_len"] = tokens.into();
        object["context_length"] = tokens.into();
    }

    let Some(first) = servers.first() else {
        return object;
    };
    if first.kind.is_some() && servers.iter().all(|server| server.kind == first.kind) {
        object["kind"] = json!(first.kind);
    }
    if first.file.is_some() && servers.iter().all(|server| server.file == first.file) {
        object["file"] = json!(first.file);
    }
    object
}

/// Returns [`MODEL_HEADER`] if this node chose the reply's model, and [`FILE_HEADER`] if its host
/// named the file.
fn model_headers(reply: &Reply) -> Vec<(&'static str, HeaderValue)> {
    let model = [AUTO, COUNCIL]
        .into_iter()
        .find_map(|name| reply.summary.notes.get(name)?.get("model")?.as_str());
    let file = reply
        .summary
        .bill
        .and_then(|bill| bill.file)
        .map(|file| file.to_string());
    let texts = [(MODEL_HEADER, model), (FILE_HEADER, file.as_deref())];
    texts
        .into_iter()
        .filter_map(|(name, text)| Some((name, header_value(text?)?)))
        .collect()
}

fn header_value(text: &str) -> Option<HeaderValue> {
    text.replace(|letter: char| !letter.is_ascii(), "?")
        .try_into()
        .ok()
}

fn response(format: Format, body: Body) -> Response {
    if format != Format::Events {
        return ([(header::CONTENT_TYPE, format.content_type())], body).into_response();
    }
    // nginx buffers a response unless it has `x-accel-buffering`.
    let headers = [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-cache"),
        ("x-accel-buffering", "no"),
    ];
    (headers, body).into_response()
}

/// Sends `first`, then `events` with `filler` in every silence, so that no read timeout of the
/// client fires.
fn stream_response(
    first: &str,
    filler: &'static str,
    events: impl Stream<Item = String> + Send + 'static,
) -> Response {
    let rest = stream::unfold(events.boxed(), move |mut events| async move {
        let text = timeout(keep_alive::INTERVAL, events.next())
            .await
            .unwrap_or_else(|_| Some(filler.to_owned()))?;
        Some((text, events))
    });
    response(
        Format::Events,
        Body::from_stream(
            stream::iter([first.to_owned()])
                .chain(rest)
                .map(Ok::<_, Infallible>),
        ),
    )
}

/// Returns the events of a reply as text. The last is an error event if the reply fails.
fn events(
    endpoint: Endpoint,
    pending: Pending,
    recorder: Option<Recorder>,
) -> impl Stream<Item = String> + Send {
    let step = move |state: Option<(Result<Reply, OpenAiError>, Option<Recorder>)>| async move {
        let (reply, mut recorder) = state?;
        let (text, rest) = match next_text(reply).await {
            Ok(next) => next,
            Err(error) => return Some((error.event(endpoint).to_string(), None)),
        };

        if let Some(recorder) = recorder.as_mut() {
            recorder.record(text.as_bytes());
        }
        let Some(reply) = rest else {
            if let Some(recorder) = recorder {
                recorder.finish(Format::Events);
            }
            return Some((text, None));
        };
        Some((text, Some((Ok(reply), recorder))))
    };

    pending
        .map(move |reply| stream::unfold(Some((reply, recorder)), step))
        .flatten_stream()
}

/// Returns the next text of a stream, and the reply unless that text is the last.
///
/// The text includes all events that are ready, such as a whole answer that a check has held back.
/// The API server can count this text against the caller's memory limit, but cannot count events
/// that stay inside the reply.
async fn next_text(
    reply: Result<Reply, OpenAiError>,
) -> Result<(String, Option<Reply>), OpenAiError> {
    let mut reply = reply?;
    if !reply.is_stream() {
        return Err(OpenAiError::failed(
            "the model server does not stream its answers; send `\"stream\": false`",
        ));
    }

    let mut text = String::new();
    loop {
        let event = reply
            .next_event()
            .await?
            .map(|event| event.to_string())
            .unwrap_or_default();
        if reply.is_drained() {
            // Clients stop reading at the last event, so the bill precedes it. It is a comment,
            // because an extra chunk breaks clients that expect a choice in each.
            let bill = reply.finish().await?.to_json();
            return Ok((format!("{text}: {MESH_FIELD} {bill}\n\n{event}"), None));
        }

        text.push_str(&event);
        if !reply.has_ready_event() {
            return Ok((text, Some(reply)));
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_models_core::sse::Event;

    use super::*;

    #[test]
    fn model_has_a_file_only_if_all_its_servers_have_that_file() {
        let [old, new] = [b"old", b"new"].map(|it| ModelInfo {
            file: Some(Hash::of(it)),
            ..ModelInfo::default()
        });
        assert_eq!(
            model_object("m", &[&old, &old])["file"],
            Hash::of(b"old").to_string()
        );
        assert!(model_object("m", &[&old, &new]).get("file").is_none());
        assert!(
            model_object("m", &[&old, &ModelInfo::default()])
                .get("file")
                .is_none()
        );
    }

    #[test]
    fn held_answer_leaves_the_reply_as_one_text() {
        let events = ["{}", "{}", "[DONE]"].map(|data| {
            Ok(Event {
                name: None,
                data: data.to_owned(),
            })
        });
        let mut reply = Reply::of_events(stream::iter(events).boxed());
        reply.finish().now_or_never().unwrap().unwrap();
        let (text, rest) = next_text(Ok(reply)).now_or_never().unwrap().unwrap();
        assert_eq!(
            text,
            "data: {}\n\ndata: {}\n\n: mesh30k {}\n\ndata: [DONE]\n\n"
        );
        assert!(rest.is_none());
    }
}
