//! Keeps Ollama from truncating prompts, and from ignoring a token limit.
//!
//! Other servers refuse a prompt that exceeds the context. Ollama drops the oldest messages, then
//! the start of the last one, and answers with status 200. Its OpenAI and Anthropic routes can
//! neither turn that off nor report it, and it has no route that counts tokens.
//!
//! So a canary goes before the conversation, and Ollama renders the prompt with and without it. If
//! both are equal, the canary was dropped, and the prompt fills the context. The model does not
//! run for that. Embeddings go to Ollama's own route, which takes `truncate: false`.
//!
//! Source: `server/prompt.go` and `openai/openai.go` of github.com/ollama/ollama, commit fb30760996.

use std::collections::BTreeMap;

use mesh30k_agents_core::Endpoint;
use mesh30k_api::work::FailRequest;
use mesh30k_models_core::calls::{ChatPrompt, Head, Payload, Refusal, embedding_list};
use mesh30k_types::json::parse_untrusted;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::http::error_message;
use super::{Call, Model, error_body};

/// A request up to this size fits any usable context, so it is not checked.
const UNCHECKED_BYTES_MAX: usize = 512;
/// The only limit that Ollama reads in a completion. It ignores `max_completion_tokens`.
pub(super) const LIMIT_FIELD: &str = "max_tokens";

/// What Ollama has revealed about the prompt that the model would get.
#[derive(PartialEq, Eq)]
enum Rendering {
    Text(String),
    Tokens(u32),
}

impl Model {
    /// Returns the refusal of a request whose prompt the server would cut. Blocks.
    pub(super) fn refusal_of_cut(
        &self,
        endpoint: Endpoint,
        body: &[u8],
        call: &dyn Call,
    ) -> Result<Option<Refusal>, FailRequest> {
        if !self.is_ollama() || body.len() <= UNCHECKED_BYTES_MAX {
            return Ok(None);
        }
        let Some(prompt) = ChatPrompt::of(endpoint, &parse(body)?) else {
            return Ok(None);
        };

        // A template may show no earlier message at all. The canary then proves nothing.
        let is_cut = self.shows_canary(&prompt, call)? == Some(false)
            && self.shows_canary(&ChatPrompt::shortest(), call)? == Some(true);
        if !is_cut {
            return Ok(None);
        }

        let context_tokens = self.upstream.address().ollama_context_tokens(&self.id);
        tracing::debug!(context_tokens, "Ollama would cut a prompt");
        let size = context_tokens
            .map(|tokens| format!(" (its context length is {tokens} tokens)"))
            .unwrap_or_default();
        Ok(Some(Refusal {
            message: format!(
                "the prompt is too long for {}{size}; shorten it, or let the model's owner restart \
                 Ollama with a larger OLLAMA_CONTEXT_LENGTH",
                self.id
            ),
            param: None,
        }))
    }

    /// Returns `None` if the server does not reveal it, as for a request that it refuses anyway.
    fn shows_canary(
        &self,
        prompt: &ChatPrompt,
        call: &dyn Call,
    ) -> Result<Option<bool>, FailRequest> {
        let Some(with_canary) = self.render(&prompt.with_canary(), call)? else {
            return Ok(None);
        };
        // This spares most requests a second round trip.
        if matches!(&with_canary, Rendering::Text(text) if prompt.is_canary_in(text)) {
            return Ok(Some(true));
        }
        Ok(self.render(prompt, call)?.map(|plain| plain != with_canary))
    }

    fn render(
        &self,
        prompt: &ChatPrompt,
        call: &dyn Call,
    ) -> Result<Option<Rendering>, FailRequest> {
        let request = prompt.render_request(&self.id);
        let path = Endpoint::Chat.server_path();
        let (head, answer) = self.fetch(&path, Endpoint::Chat, &request, call)?;
        // The request itself might be accepted a moment later, without a check.
        if matches!(head.status, 429 | 502..=504) {
            return Err(FailRequest::retryable(format!(
                "the model server is not ready (HTTP {})",
                head.status
            )));
        }

        let payload = Payload::parse(&answer);
        if let Some(text) = payload.json()["_debug_info"]["rendered_template"].as_str() {
            return Ok(Some(Rendering::Text(text.to_owned())));
        }
        Ok(payload
            .usage()
            .map(|it| Rendering::Tokens(it.prompt_tokens)))
    }

    /// Returns the answer to a request for embeddings, for which no input was cut. Returns `None` if
    /// the server's OpenAI route must answer. Blocks.
    pub(super) fn embed_whole(
        &self,
        body: &[u8],
        call: &dyn Call,
    ) -> Result<Option<(Head, Vec<u8>)>, FailRequest> {
        let request = parse(body)?;
        let own_request = json!({
            "model": self.id,
            "input": request["input"],
            "dimensions": request["dimensions"],
            "truncate": false,
        });
        let own_request = own_request.to_string().into_bytes();
        let (head, answer) = self.fetch("/api/embed", Endpoint::Embeddings, &own_request, call)?;

        let answer = match head.status {
            404 | 405 => None,
            _ if head.is_success() => embedding_list(&request, &answer),
            _ => {
                let refusal = Refusal {
                    message: error_message(&answer),
                    param: None,
                };
                Some(error_body(&refusal, None))
            }
        };
        Ok(answer.map(|answer| (head, answer)))
    }

    /// Posts a request, and returns the whole answer.
    fn fetch(
        &self,
        path: &str,
        endpoint: Endpoint,
        body: &[u8],
        call: &dyn Call,
    ) -> Result<(Head, Vec<u8>), FailRequest> {
        let mut answer = (Head::TEXT, Vec::new());
        self.upstream
            .post_at(path, endpoint, body, call, &mut |head, bytes| {
                answer.0 = head;
                answer.1.extend_from_slice(bytes);
                Ok(())
            })?;
        Ok(answer)
    }
}

/// Returns the value for [`LIMIT_FIELD`]: the lowest limit on generated tokens in a request.
pub(super) fn token_limit(
    endpoint: Endpoint,
    fields: &BTreeMap<String, Box<RawValue>>,
) -> Option<u32> {
    let names = endpoint.info().limit_fields;
    if !names.contains(&LIMIT_FIELD) {
        return None;
    }

    names
        .iter()
        .filter_map(|name| fields.get(*name)?.get().parse::<u32>().ok())
        .filter(|limit| *limit > 0)
        .min()
}

fn parse(body: &[u8]) -> Result<Value, FailRequest> {
    parse_untrusted(body).map_err(|_| FailRequest::permanent("the request is too complex to check"))
}
