//! What is known about a served model, and how well it suits a request.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::Endpoint;
use mesh30k_ledger::types::Hash;
use mesh30k_types::json::parse_untrusted;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ModelKind;

/// What an agent says about the model that it serves.
#[derive(
    Clone,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct ModelInfo {
    /// The name that clients use. [`super::agent_name_of`] must map it to the agent's name.
    pub id: String,
    /// Absent if the server does not say. Such a model is asked for anything.
    pub kind: Option<ModelKind>,
    /// The hash of the model's file. Absent for a server that its owner runs.
    pub file: Option<Hash>,
    /// The size of one request's context window, if known.
    pub context_tokens: Option<u32>,
    /// The number of the model's parameters, if known.
    pub parameters: Option<u64>,
    #[serde(default)]
    pub state: ModelState,
    #[serde(default)]
    pub abilities: Abilities,
}

/// Whether a server can answer at once.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum ModelState {
    /// The server does not say whether the model is loaded.
    #[default]
    Unknown,
    Loaded,
    Loading,
    /// The next request loads the model.
    Unloaded,
    /// The model waits for memory that jobs, other models or other programs hold.
    Waiting,
    /// The server does not respond, or cannot load the model.
    Failing,
    /// The host holds part of the model for another member, which answers the requests.
    Lending,
}

/// What a model accepts besides text. A value is absent if the server does not say.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ModelAbilities")]
pub struct Abilities {
    pub images: Option<bool>,
    pub audio: Option<bool>,
    pub tools: Option<bool>,
}

/// What a request asks of a model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestNeeds {
    /// `None` if any kind will do.
    kind: Option<ModelKind>,
    prompt_tokens: u32,
    images: bool,
    audio: bool,
    tools: bool,
}

/// How well a server suits a request. A smaller value is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    /// The server can answer at once, as far as this node knows.
    Warm,
    /// The server must first load the model.
    Cold,
    /// The server must also wait for memory.
    Crowded,
    /// The estimated prompt exceeds the context by this many tokens.
    TooSmall(u32),
    LacksAbility,
    Failing,
    /// The server refuses the request, because its model is of another [`ModelKind`].
    WrongKind,
}

impl ModelInfo {
    /// Returns `false` for a model that is known to be an embedding model or a reranker.
    pub fn may_chat(&self) -> bool {
        self.kind.is_none_or(|kind| kind == ModelKind::Chat)
    }

    /// Returns how well this server suits a request. What the server has not reported does not
    /// count against it.
    pub fn fit(&self, needs: RequestNeeds) -> Fit {
        let Abilities {
            images,
            audio,
            tools,
        } = self.abilities;
        let asked = [
            (needs.images, images),
            (needs.audio, audio),
            (needs.tools, tools),
        ];
        let excess_tokens = self
            .context_tokens
            .map_or(0, |context| needs.prompt_tokens.saturating_sub(context));

        match self.state {
            _ if self
                .kind
                .zip(needs.kind)
                .is_some_and(|(kind, needed)| kind != needed) =>
            {
                Fit::WrongKind
            }
            ModelState::Failing | ModelState::Lending => Fit::Failing,
            _ if asked.contains(&(true, Some(false))) => Fit::LacksAbility,
            _ if excess_tokens > 0 => Fit::TooSmall(excess_tokens),
            ModelState::Unloaded => Fit::Cold,
            ModelState::Waiting => Fit::Crowded,
            ModelState::Unknown | ModelState::Loaded | ModelState::Loading => Fit::Warm,
        }
    }
}

impl RequestNeeds {
    /// Returns whether the request has an image or audio, whose tokens only the model can count.
    pub const fn has_media(self) -> bool {
        self.images || self.audio
    }

    /// Returns the kind of model that the request needs, or `None` if any kind will do.
    pub const fn kind(self) -> Option<ModelKind> {
        self.kind
    }

    /// Reads a request to any endpoint. `prompt_tokens` is the estimate for the whole request.
    pub fn of(endpoint: Endpoint, request: &[u8], prompt_tokens: u32) -> Self {
        let plain = Self {
            kind: ModelKind::needed_by(endpoint),
            prompt_tokens,
            ..Self::default()
        };
        if endpoint.info().is_form {
            return Self {
                audio: true,
                ..plain
            };
        }

        let Ok(request) = parse_untrusted::<Value>(request) else {
            return plain;
        };
        let has = |types: &[&str]| {
            ["messages", "input"]
                .into_iter()
                .filter_map(|name| request.get(name))
                .any(|it| has_part(it, types))
        };

        Self {
            prompt_tokens: prompt_tokens
                .checked_div(batch_size(endpoint, &request))
                .unwrap_or(prompt_tokens),
            images: has(&["image_url", "input_image", "image"]),
            audio: has(&["input_audio", "audio_url"]),
            tools: request
                .get("tools")
                .and_then(Value::as_array)
                .is_some_and(|tools| !tools.is_empty()),
            ..plain
        }
    }
}

/// Returns the number of a request's inputs, each of which has the whole context window.
fn batch_size(endpoint: Endpoint, request: &Value) -> u32 {
    let inputs = match endpoint {
        Endpoint::Embeddings => request.get("input"),
        Endpoint::Completions | Endpoint::LlamaCompletion => request.get("prompt"),
        Endpoint::Rerank => request.get("documents").or_else(|| request.get("texts")),
        _ => None,
    };
    inputs
        .and_then(Value::as_array)
        .map_or(1, |inputs| u32::try_from(inputs.len()).unwrap_or(u32::MAX))
}

/// Returns whether messages contain a part of one of these types. The parser limits the depth of
/// the recursion.
fn has_part(value: &Value, types: &[&str]) -> bool {
    if let Value::Array(items) = value {
        return items.iter().any(|item| has_part(item, types));
    }
    value
        .get("type")
        .and_then(Value::as_str)
        .is_some_and(|kind| types.contains(&kind))
        || ["content", "output"]
            .into_iter()
            .filter_map(|name| value.get(name))
            .any(|inner| has_part(inner, types))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_reported_lack_counts_against_a_server() {
        let needs = |request: Value, tokens| {
            RequestNeeds::of(Endpoint::Messages, request.to_string().as_bytes(), tokens)
        };
        let result = json!({ "type": "tool_result", "content": [{ "type": "image" }] });
        let image = needs(json!({ "messages": [{ "content": [result] }] }), 10);
        let mention = needs(
            json!({ "messages": [{ "content": "image_url" }], "tools": [] }),
            10,
        );
        let blind = ModelInfo {
            context_tokens: Some(100),
            state: ModelState::Unloaded,
            abilities: Abilities {
                images: Some(false),
                audio: None,
                tools: Some(false),
            },
            ..ModelInfo::default()
        };
        assert_eq!(blind.fit(image), Fit::LacksAbility);
        assert_eq!(blind.fit(mention), Fit::Cold);
        assert_eq!(blind.fit(needs(json!({}), 130)), Fit::TooSmall(30));
        assert_eq!(ModelInfo::default().fit(image), Fit::Warm);
        assert_eq!(
            ModelInfo {
                state: ModelState::Failing,
                ..blind
            }
            .fit(mention),
            Fit::Failing
        );
    }

    #[test]
    fn needs_are_read_from_every_endpoint() {
        let abilities = Abilities {
            images: Some(false),
            audio: Some(false),
            tools: Some(true),
        };
        let model = ModelInfo {
            context_tokens: Some(100),
            abilities,
            ..ModelInfo::default()
        };
        let output =
            json!({ "type": "function_call_output", "output": [{ "type": "input_image" }] });
        for (endpoint, request, fit) in [
            (
                Endpoint::Responses,
                json!({ "input": [output] }),
                Fit::LacksAbility,
            ),
            (
                Endpoint::Responses,
                json!({ "input": ["a", "b"] }),
                Fit::TooSmall(50),
            ),
            (
                Endpoint::Transcriptions,
                json!({ "file": {} }),
                Fit::LacksAbility,
            ),
            (
                Endpoint::Embeddings,
                json!({ "input": ["a", "b"] }),
                Fit::Warm,
            ),
            (
                Endpoint::Rerank,
                json!({ "documents": [] }),
                Fit::TooSmall(50),
            ),
        ] {
            let needs = RequestNeeds::of(endpoint, request.to_string().as_bytes(), 150);
            assert_eq!(model.fit(needs), fit, "{endpoint:?} {request}");
        }
    }
}
