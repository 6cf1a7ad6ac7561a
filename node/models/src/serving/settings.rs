//! Which models a node serves, and how.
//!
//! The settings name programs that the node runs, so no API route sets them. `mesh30k model serve`
//! and `model set` write them to the data directory, and then ask the node to read them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use mesh30k_agents_core::AllowList;
use mesh30k_ledger::types::{Hash, Uftns};
use mesh30k_models_core::calls::ModelKind;
use mesh30k_runtime::private_file::{self, FileError};
use serde::{Deserialize, Serialize};

use super::llama::Llama;

/// Maximum number of models that a node serves. With four slots each, they take half of the node's
/// slots.
pub const MODELS_MAX: usize = 32;
const FILE: &str = "models.json";

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// `None` if the node serves no models.
    pub service: Option<Service>,
    /// The options of single models, by name. They outlast the service.
    pub models: BTreeMap<String, ModelOptions>,
}

/// What `model serve` saves. Without `names` and `listings`, the node serves every model that it
/// trusts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// Each stands for the trusted listing that has this name now.
    pub names: Vec<String>,
    /// The listings that the owner has chosen by id, and so trusts. One is served only while it has
    /// this name, so that its seller cannot rename it to take the requests for another model.
    pub listings: BTreeMap<String, Hash>,
    pub allow: AllowList,
    /// The price of 1,000 tokens.
    pub price_uftns: Uftns,
    /// A model is unloaded after this time without a request.
    pub idle_ms: u64,
    /// The longest time that a request waits for a load, and that a loaded model may send nothing.
    pub timeout_ms: u64,
    /// The defaults for [`ModelOptions::slots`] and [`ModelOptions::gpus`].
    pub slots: u16,
    pub gpus: Option<u32>,
    pub llama: Llama,
}

/// What `model set` saves for one model. The node chooses a value that is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ModelOptions {
    /// Overrides the kind that the node reads from the file.
    pub kind: Option<ModelKind>,
    /// The most tokens of one request, with its answer.
    pub context_tokens: Option<u32>,
    /// The most tokens of all running requests to a chat model together.
    pub cache_tokens: Option<u32>,
    /// The most requests that run at once.
    pub slots: Option<u16>,
    pub gpus: Option<u32>,
    /// More arguments for `llama-server`.
    pub arguments: Vec<String>,
    /// The directory to which paths in `arguments` are relative.
    pub directory: Option<PathBuf>,
    /// The hash of the file for which `kind` and `arguments` were given.
    pub file: Option<Hash>,
}

impl ModelOptions {
    /// Returns the options that apply to `file`. The kind and the arguments, such as a LoRA
    /// adapter, are dropped if they were given for other weights, because they would corrupt the
    /// answers.
    #[must_use]
    pub fn for_file(self, file: Hash) -> Self {
        if self.file == Some(file) {
            return self;
        }
        Self {
            kind: None,
            arguments: Vec::new(),
            directory: None,
            file: None,
            ..self
        }
    }
}

impl Settings {
    /// Reads the settings of the node in `data_dir`. Without a file, it serves nothing.
    pub fn read(data_dir: &Path) -> Result<Self, FileError> {
        private_file::load(&data_dir.join(FILE))
    }

    /// Replaces the settings of the node in `data_dir`. A running node reads them when it is asked
    /// to.
    pub fn write(&self, data_dir: &Path) -> Result<(), FileError> {
        private_file::save(&data_dir.join(FILE), self)
    }
}

impl Service {
    /// Returns whether the owner has named no models.
    pub fn serves_all(&self) -> bool {
        self.names.is_empty() && self.listings.is_empty()
    }

    /// Returns whether the node serves whichever file has this name, and the candidates for it.
    pub(super) fn follows(&self, name: &str) -> bool {
        self.serves_all() || self.names.iter().any(|it| it == name)
    }
}
