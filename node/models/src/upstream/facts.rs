//! Reads what llama.cpp, Ollama and vLLM say about a model.

use mesh30k_api::models::{Abilities, ModelKind, ModelState};
use serde_json::Value;

/// llama.cpp's numbers for the `WordPiece` and `Unigram` tokenisers. Only encoders have them, and
/// those cannot chat.
const ENCODER_VOCABULARIES: [u64; 2] = [3, 4];

/// What a server has said about one model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub state: ModelState,
    pub kind: Option<ModelKind>,
    /// The context window of one request.
    pub context_tokens: Option<u32>,
    pub parameters: Option<u64>,
    pub abilities: Abilities,
    /// The number of requests that the server runs at once.
    pub slots: Option<u16>,
    /// Where Ollama runs the model. `None` for any other server.
    pub ollama: Option<OllamaPlace>,
}

/// Where Ollama runs a model of its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OllamaPlace {
    Local,
    /// Ollama forwards each prompt to another host, on its user's account.
    Cloud,
}

impl OllamaPlace {
    /// Reads an entry of `/api/tags`, or the answer of `/api/show`.
    pub(super) fn of(model: &Value) -> Self {
        match model["remote_host"].as_str() {
            None | Some("") => Self::Local,
            Some(_) => Self::Cloud,
        }
    }
}

impl Facts {
    /// Reads an entry of `/v1/models`.
    pub(super) fn of_entry(entry: &Value) -> Self {
        let inputs = &entry["architecture"]["input_modalities"];
        // Only llama.cpp's router has a status. It shows the command line with which it starts the
        // model.
        let arguments = &entry["status"]["args"];
        let value_of = |option: &str| {
            let words = arguments
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str);
            words.skip_while(|word| *word != option).nth(1)
        };

        let state = match entry["status"]["value"].as_str() {
            Some("loading") => ModelState::Loading,
            Some("unloaded") => ModelState::Unloaded,
            _ if entry["owned_by"] == "vllm" => ModelState::Loaded,
            _ => ModelState::Unknown,
        };
        let kind = if has(arguments, "--reranking") == Some(true)
            || value_of("--pooling") == Some("rank")
        {
            Some(ModelKind::Reranker)
        } else if entry["meta"]["vocab_type"]
            .as_u64()
            .is_some_and(|it| ENCODER_VOCABULARIES.contains(&it))
        {
            Some(ModelKind::Embedding)
        } else {
            None
        };

        Self {
            state,
            kind,
            context_tokens: positive(entry["max_model_len"].as_u64()),
            parameters: entry["meta"]["n_params"].as_u64(),
            abilities: Abilities {
                images: has(inputs, "image"),
                audio: has(inputs, "audio"),
                tools: None,
            },
            slots: positive(value_of("--parallel").and_then(|count| count.parse().ok())),
            ollama: None,
        }
    }

    /// Adds llama.cpp's `/props`.
    pub(super) fn with_properties(self, properties: &Value) -> Self {
        Self {
            state: if properties["is_sleeping"] == true {
                ModelState::Unloaded
            } else {
                ModelState::Loaded
            },
            kind: self.kind,
            context_tokens: positive(properties["default_generation_settings"]["n_ctx"].as_u64()),
            parameters: self.parameters,
            abilities: Abilities {
                images: properties["modalities"]["vision"].as_bool(),
                audio: properties["modalities"]["audio"].as_bool(),
                tools: properties["chat_template_caps"]["supports_tools"].as_bool(),
            },
            slots: positive(properties["total_slots"].as_u64()),
            ollama: None,
        }
    }

    /// Reads Ollama's `/api/show`. Its `context_length` is ignored, because that is the training
    /// size, and not the size that Ollama runs with.
    pub(super) fn of_shown(shown: &Value) -> Self {
        let mut settings = shown["parameters"].as_str().unwrap_or_default().lines();
        let list = &shown["capabilities"];
        Self {
            state: ModelState::Unloaded,
            kind: (has(list, "embedding") == Some(true) && has(list, "completion") == Some(false))
                .then_some(ModelKind::Embedding),
            context_tokens: positive(
                settings.find_map(|line| line.strip_prefix("num_ctx")?.trim().parse().ok()),
            ),
            parameters: shown["model_info"]["general.parameter_count"].as_u64(),
            abilities: Abilities {
                images: has(list, "vision"),
                audio: has(list, "audio"),
                tools: has(list, "tools"),
            },
            slots: None,
            ollama: Some(OllamaPlace::of(shown)),
        }
    }

    /// Adds Ollama's `/api/ps`, which has the context size that a loaded model really got.
    pub(super) fn with_running(self, running: &Value, id: &str) -> Self {
        match running["models"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|model| model["name"] == id)
        {
            Some(model) => {
                let context_tokens =
                    positive(model["context_length"].as_u64()).or(self.context_tokens);
                Self {
                    state: ModelState::Loaded,
                    context_tokens,
                    ..self
                }
            }
            None => Self {
                state: ModelState::Unloaded,
                ..self
            },
        }
    }
}

fn positive<T: TryFrom<u64>>(number: Option<u64>) -> Option<T> {
    T::try_from(number.filter(|number| *number > 0)?).ok()
}

/// Returns whether `list` contains `word`, or `None` if there is no list.
fn has(list: &Value, word: &str) -> Option<bool> {
    list.as_array()
        .map(|words| words.iter().any(|it| it.as_str() == Some(word)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ollama_context_comes_from_the_loaded_model_and_outlives_it() {
        let shown = Facts::of_shown(&json!({ "capabilities": ["completion", "vision"] }));
        assert_eq!(
            shown.abilities,
            Abilities {
                images: Some(true),
                audio: Some(false),
                tools: Some(false)
            }
        );
        let running = json!({ "models": [{ "name": "m:latest", "context_length": 512 }] });
        assert_eq!(shown.with_running(&running, "other:latest"), shown);
        let loaded = shown.with_running(&running, "m:latest");
        assert_eq!(
            (loaded.state, loaded.context_tokens),
            (ModelState::Loaded, Some(512))
        );
        let unloaded = loaded.with_running(&json!({ "models": [] }), "m:latest");
        assert_eq!(
            (unloaded.state, unloaded.context_tokens),
            (ModelState::Unloaded, Some(512))
        );
    }

    #[test]
    fn llama_router_describes_unloaded_and_sleeping_models() {
        let status = json!({ "value": "unloaded", "args": ["llama-server", "--parallel", "1"] });
        let listed = Facts::of_entry(
            &json!({ "status": status, "architecture": { "input_modalities": ["text"] } }),
        );
        assert_eq!(
            (listed.state, listed.slots, listed.abilities.images),
            (ModelState::Unloaded, Some(1), Some(false))
        );
        let properties =
            json!({ "is_sleeping": true, "default_generation_settings": { "n_ctx": 2048 } });
        let asleep = listed.with_properties(&properties);
        assert_eq!(
            (asleep.state, asleep.context_tokens),
            (ModelState::Unloaded, Some(2_048))
        );
    }

    #[test]
    fn llama_router_shows_a_reranker_in_its_arguments() {
        let kind =
            |arguments: &[&str]| Facts::of_entry(&json!({ "status": { "args": arguments } })).kind;
        assert_eq!(kind(&["--reranking"]), Some(ModelKind::Reranker));
        assert_eq!(
            kind(&["--embeddings", "--pooling", "rank"]),
            Some(ModelKind::Reranker)
        );
        assert_eq!(kind(&["--embeddings", "--alias", "rank"]), None);
    }
}
