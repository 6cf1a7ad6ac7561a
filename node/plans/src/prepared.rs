//! A checked plan together with a snapshot of its inputs.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_plans_core::compile;
use mesh30k_plans_core::program::Program;
use mesh30k_plans_core::value::{Fields, Value};
use mesh30k_types::blob::{BlobRef, Tree};
use mesh30k_types::failure::Failure;
use serde::{Deserialize, Serialize};

use crate::services::Services;

/// Everything that decides what a run does. A run stores it, so later changes do not affect the
/// run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Definition {
    /// The plan's hash.
    pub(crate) hash: Hash,
    pub(crate) name: String,
    pub(crate) source: String,
    /// The actions that the plan uses, as they were when it was checked.
    pub(crate) actions: Vec<Action>,
    /// The absolute path of the plan's folder, or only its name if the node has created it. The
    /// hash covers this field, and must not change when the data directory moves.
    pub(crate) folder: PathBuf,
    /// What each `file.read` finds, by path: a file, a directory, or null if the path does not
    /// exist.
    pub(crate) inputs: BTreeMap<String, Value>,
    pub(crate) schedule: Option<String>,
    /// The values of the plan's parameters. Only a run has them, and the hash does not cover them.
    #[serde(default)]
    pub(crate) arguments: Fields,
    /// True for a run that holds its writes back. The hash does not cover it either.
    #[serde(default)]
    pub(crate) is_trial: bool,
}

/// A plan that is ready to be simulated or run.
#[derive(Clone)]
pub(crate) struct Prepared {
    pub(crate) definition: Arc<Definition>,
    pub(crate) program: Arc<Program>,
    /// Keeps the inputs in the blob store.
    pub(crate) leases: Vec<BlobLease>,
}

impl Definition {
    /// Compiles the plan with the actions that it was checked with.
    pub(crate) fn compile(&self) -> Result<Program, Failure> {
        compile(
            &self.source,
            &Catalog {
                actions: self.actions.clone(),
                ..Catalog::offline()
            },
        )
        .map_err(|errors| {
            let first = errors
                .first()
                .map(|it| format!("line {}: {}", it.line, it.message))
                .unwrap_or_default();
            Failure::invalid(format!(
                "this version of mesh30k cannot run the stored plan ({first}); submit the plan \
                 again"
            ))
        })
    }

    /// Returns the files that the snapshot has at or below the path `input`. Blocks.
    pub(crate) fn files_read(
        &self,
        services: &Services,
        input: &str,
    ) -> Result<BTreeMap<String, BlobRef>, Failure> {
        match self.inputs.get(input) {
            Some(Value::File(blob)) => Ok(BTreeMap::from([(input.to_owned(), *blob)])),
            Some(Value::Directory(root)) => {
                let listing = fs::read(services.lease(*root)?.path())?;
                let tree = Tree::from_bytes(&listing)
                    .map_err(|error| Failure::internal(error.to_string()))?;
                let files = tree.files();
                Ok(files
                    .map(|(name, blob)| (format!("{input}/{name}"), blob))
                    .collect())
            }
            _ => Ok(BTreeMap::new()),
        }
    }
}

impl Prepared {
    /// Compiles a stored plan, and leases the inputs that are still stored. Blocks.
    pub(crate) fn restore(services: &Services, definition: Definition) -> Result<Self, Failure> {
        let program = definition.compile()?;
        let leases = definition.inputs.values().flat_map(|input| match input {
            Value::File(blob) => services.lease(*blob).into_iter().collect(),
            Value::Directory(blob) => services
                .blobs
                .tree(services.mesh.me(), blob)
                .map(|it| it.1)
                .unwrap_or_default(),
            _ => Vec::new(),
        });
        Ok(Self {
            leases: leases.collect(),
            definition: Arc::new(definition),
            program: Arc::new(program),
        })
    }
}
