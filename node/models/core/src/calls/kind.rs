//! What a model is for, and which endpoints it serves.

use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_agents_core::Endpoint;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a model is for. One server process serves one kind: asked for another, llama.cpp may answer
/// with zeros.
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
pub enum ModelKind {
    /// Generates text.
    #[default]
    Chat,
    /// Turns a text into a vector.
    Embedding,
    /// Scores how well a document answers a query.
    Reranker,
}

/// A word that names no [`ModelKind`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("expected chat, embedding or reranker")]
pub struct UnknownKind;

/// A request for something that the model does not do.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{name} is {}, but {} needs {}; `mesh30k model list` shows the kind of each model",
    kind.with_article(),
    endpoint.server_path(),
    needed.with_article()
)]
pub struct WrongKind {
    name: String,
    kind: ModelKind,
    endpoint: Endpoint,
    needed: ModelKind,
}

impl ModelKind {
    /// Returns the kind of model that an endpoint needs, or `None` if any kind will do.
    pub const fn needed_by(endpoint: Endpoint) -> Option<Self> {
        match endpoint {
            Endpoint::Embeddings => Some(Self::Embedding),
            Endpoint::Rerank => Some(Self::Reranker),
            Endpoint::Tokenize | Endpoint::Detokenize => None,
            _ => Some(Self::Chat),
        }
    }

    /// Checks that the model `name`, which is of this kind, can answer a request to `endpoint`.
    pub fn check(self, name: &str, endpoint: Endpoint) -> Result<(), WrongKind> {
        match Self::needed_by(endpoint) {
            Some(needed) if needed != self => Err(WrongKind {
                name: name.to_owned(),
                kind: self,
                endpoint,
                needed,
            }),
            _ => Ok(()),
        }
    }

    /// Returns the kind as a noun, such as `an embedding model`.
    #[must_use]
    pub const fn with_article(self) -> &'static str {
        match self {
            Self::Chat => "a chat model",
            Self::Embedding => "an embedding model",
            Self::Reranker => "a reranker",
        }
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Chat => "chat",
            Self::Embedding => "embedding",
            Self::Reranker => "reranker",
        }
    }
}

impl fmt::Display for ModelKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.word())
    }
}

impl FromStr for ModelKind {
    type Err = UnknownKind;

    fn from_str(word: &str) -> Result<Self, UnknownKind> {
        [Self::Chat, Self::Embedding, Self::Reranker]
            .into_iter()
            .find(|kind| kind.word() == word)
            .ok_or(UnknownKind)
    }
}
