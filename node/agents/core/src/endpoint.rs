//! The endpoints at which an agent can serve a model, and the table of what the mesh must know
//! about each.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The fields with which llama.cpp limits a text completion.
const COMPLETION_LIMITS: &[&str] = &["max_tokens", "max_completion_tokens", "n_predict"];

/// An endpoint of a model server.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
pub enum Endpoint {
    #[serde(rename = "chat/completions")]
    Chat,
    #[serde(rename = "embeddings")]
    Embeddings,
    #[serde(rename = "responses")]
    Responses,
    #[serde(rename = "completions")]
    Completions,
    #[serde(rename = "messages")]
    Messages,
    #[serde(rename = "messages/count_tokens")]
    CountTokens,
    #[serde(rename = "infill")]
    Infill,
    #[serde(rename = "rerank")]
    Rerank,
    #[serde(rename = "audio/transcriptions")]
    Transcriptions,
    #[serde(rename = "audio/translations")]
    Translations,
    #[serde(rename = "audio/speech")]
    Speech,
    /// llama.cpp's own format of a text completion.
    #[serde(rename = "completion")]
    LlamaCompletion,
    #[serde(rename = "tokenize")]
    Tokenize,
    #[serde(rename = "detokenize")]
    Detokenize,
    #[serde(rename = "apply-template")]
    ApplyTemplate,
}

/// The company whose SDKs call an endpoint. They understand only their own form of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vendor {
    OpenAi,
    Anthropic,
}

/// What an endpoint produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    /// An answer in an OpenAI format, into which the gateway can also wrap the plain text of a
    /// program.
    Answer,
    /// Generated text in a format that only a model server writes.
    Text,
    /// Generated text, which the client can also ask for without JSON.
    Transcript,
    /// Vectors, scores, a count, or the request's own text in another form. No tokens are
    /// generated.
    Numbers,
    /// Audio. No tokens are generated.
    Speech,
}

/// What routing, checks and billing need to know about an endpoint.
#[derive(Clone, Copy, Debug)]
pub struct EndpointInfo {
    prefix: &'static str,
    path: &'static str,
    pub vendor: Vendor,
    pub product: Product,
    /// True if clients and servers use a multipart form. Within the mesh, such a request is JSON
    /// too.
    pub is_form: bool,
    /// The fields that limit the generated tokens.
    pub limit_fields: &'static [&'static str],
    /// True if `prompt` is the text of the prompt. Elsewhere it names a template on the server.
    pub takes_prompt: bool,
    /// The field with the messages of a conversation, which should stay on the server that has them
    /// cached.
    pub history_field: Option<&'static str>,
    /// False if the model does not run, so that the request is free.
    pub bills_prompt: bool,
}

impl Product {
    /// Returns whether the server generates tokens, which a client can ask to stream.
    pub const fn has_tokens(self) -> bool {
        matches!(self, Self::Answer | Self::Text | Self::Transcript)
    }
}

impl EndpointInfo {
    const fn new(path: &'static str, product: Product) -> Self {
        Self {
            prefix: "/v1/",
            path,
            vendor: Vendor::OpenAi,
            product,
            is_form: false,
            limit_fields: &[],
            takes_prompt: false,
            history_field: None,
            bills_prompt: true,
        }
    }

    /// Returns the row of one of llama.cpp's own endpoints that generate text.
    const fn llama_completion(path: &'static str) -> Self {
        Self {
            prefix: "/",
            limit_fields: COMPLETION_LIMITS,
            takes_prompt: true,
            ..Self::new(path, Product::Text)
        }
    }

    /// Returns the row of one of llama.cpp's own endpoints that do not run the model.
    const fn llama_conversion(path: &'static str) -> Self {
        Self {
            prefix: "/",
            bills_prompt: false,
            ..Self::new(path, Product::Numbers)
        }
    }
}

impl Endpoint {
    /// Every endpoint that the gateway forwards.
    pub const ALL: [Self; 15] = [
        Self::Chat,
        Self::Embeddings,
        Self::Responses,
        Self::Completions,
        Self::Messages,
        Self::CountTokens,
        Self::Infill,
        Self::Rerank,
        Self::Transcriptions,
        Self::Translations,
        Self::Speech,
        Self::LlamaCompletion,
        Self::Tokenize,
        Self::Detokenize,
        Self::ApplyTemplate,
    ];

    /// Returns the endpoint's row of the table.
    pub const fn info(self) -> EndpointInfo {
        match self {
            Self::Chat => EndpointInfo {
                limit_fields: &["max_tokens", "max_completion_tokens"],
                history_field: Some("messages"),
                ..EndpointInfo::new("chat/completions", Product::Answer)
            },
            Self::Embeddings => EndpointInfo::new("embeddings", Product::Numbers),
            Self::Responses => EndpointInfo {
                limit_fields: &["max_output_tokens"],
                history_field: Some("input"),
                ..EndpointInfo::new("responses", Product::Answer)
            },
            Self::Completions => EndpointInfo {
                limit_fields: COMPLETION_LIMITS,
                takes_prompt: true,
                ..EndpointInfo::new("completions", Product::Text)
            },
            Self::Messages => EndpointInfo {
                vendor: Vendor::Anthropic,
                limit_fields: &["max_tokens"],
                history_field: Some("messages"),
                ..EndpointInfo::new("messages", Product::Text)
            },
            Self::CountTokens => EndpointInfo {
                vendor: Vendor::Anthropic,
                bills_prompt: false,
                ..EndpointInfo::new("messages/count_tokens", Product::Numbers)
            },
            Self::Infill => EndpointInfo::llama_completion("infill"),
            Self::Rerank => EndpointInfo::new("rerank", Product::Numbers),
            Self::Transcriptions => EndpointInfo {
                is_form: true,
                takes_prompt: true,
                ..EndpointInfo::new("audio/transcriptions", Product::Transcript)
            },
            Self::Translations => EndpointInfo {
                is_form: true,
                takes_prompt: true,
                ..EndpointInfo::new("audio/translations", Product::Transcript)
            },
            Self::Speech => EndpointInfo::new("audio/speech", Product::Speech),
            Self::LlamaCompletion => EndpointInfo::llama_completion("completion"),
            // vLLM has this endpoint too, and calls the text `prompt`.
            Self::Tokenize => EndpointInfo {
                takes_prompt: true,
                ..EndpointInfo::llama_conversion("tokenize")
            },
            Self::Detokenize => EndpointInfo::llama_conversion("detokenize"),
            Self::ApplyTemplate => EndpointInfo::llama_conversion("apply-template"),
        }
    }

    /// Returns whether the client gets or sends vectors or token ids, which mean nothing to another
    /// model.
    pub const fn is_model_specific(self) -> bool {
        matches!(self, Self::Embeddings | Self::Tokenize | Self::Detokenize)
    }

    /// Returns the path without its prefix, such as `chat/completions`.
    pub const fn path(self) -> &'static str {
        self.info().path
    }

    /// Returns the path on a model server, such as `/v1/chat/completions` or `/infill`.
    pub fn server_path(self) -> String {
        [self.info().prefix, self.path()].concat()
    }
}
