//! The result of a call, and the storage of its bytes.

use std::collections::BTreeMap;
use std::io::{self, Read};

use mesh30k_blobs::{BlobLease, TempFile};
use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::api::ModelSource;
use mesh30k_plans_core::value::{INLINE_BYTES_MAX, Value};
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::failure::Failure;

use super::StorageBudget;
use crate::services::Services;

/// The result of a call. All methods block.
#[derive(Clone)]
pub(crate) struct Output {
    pub(crate) value: Value,
    /// Protect the blobs that the call has created or passed on from eviction.
    pub(crate) leases: Vec<BlobLease>,
    pub(crate) cost: Uftns,
    pub(crate) carbon_ug: u64,
    /// One entry for each answer of a model that the call has used.
    pub(crate) sources: Vec<ModelSource>,
    /// Counts every blob in `leases`. Once it is spent, nothing more is stored.
    pub(crate) budget: StorageBudget,
}

impl Default for Output {
    fn default() -> Self {
        Self {
            value: Value::Null,
            leases: Vec::new(),
            cost: Uftns::ZERO,
            carbon_ug: 0,
            sources: Vec::new(),
            budget: StorageBudget::default(),
        }
    }
}

impl Output {
    /// Returns an empty result whose blobs count against `budget`.
    pub(super) fn within(budget: &StorageBudget) -> Self {
        Self {
            budget: budget.clone(),
            ..Self::default()
        }
    }

    /// Returns `size` bytes as a text if they are short, and otherwise stores them as a file.
    pub(super) fn text_or_file(
        &mut self,
        services: &Services,
        bytes: impl Read,
        size: u64,
    ) -> Result<Value, Failure> {
        if size > INLINE_BYTES_MAX as u64 {
            return self.file(services, bytes, size).map(Value::File);
        }
        let mut content = Vec::new();
        bytes
            .take(size)
            .read_to_end(&mut content)
            .map_err(unstored)?;
        match str::from_utf8(&content) {
            Ok(text) => Ok(Value::text(text)),
            Err(_) => self.bytes(services, &content).map(Value::File),
        }
    }

    /// Stores the next `size` bytes of a reader.
    pub(crate) fn file(
        &mut self,
        services: &Services,
        bytes: impl Read,
        size: u64,
    ) -> Result<BlobRef, Failure> {
        let (temp, mut file) = services.temp_file(size).map_err(unstored)?;
        io::copy(&mut bytes.take(size), &mut file).map_err(unstored)?;
        self.import(services, &temp)
    }

    pub(super) fn import(
        &mut self,
        services: &Services,
        temp: &TempFile,
    ) -> Result<BlobRef, Failure> {
        self.budget.check()?;
        Ok(self.retain(
            services
                .blobs
                .import(services.mesh.me(), temp.path())
                .map_err(unstored)?,
        ))
    }

    pub(super) fn bytes(&mut self, services: &Services, bytes: &[u8]) -> Result<BlobRef, Failure> {
        self.budget.check()?;
        Ok(self.retain(
            services
                .blobs
                .put(services.mesh.me(), bytes)
                .map_err(unstored)?,
        ))
    }

    /// Returns the blob with a value's text, and stores it if necessary.
    pub(crate) fn blob(&mut self, services: &Services, value: &Value) -> Result<BlobRef, Failure> {
        match value {
            Value::File(blob) => Ok(self.retain(services.lease(*blob)?)),
            Value::Text(text) => self.bytes(services, text.as_bytes()),
            other => self.bytes(services, other.to_text(services)?.as_bytes()),
        }
    }

    /// Stores the listing of a directory with these files.
    pub(super) fn tree(
        &mut self,
        services: &Services,
        entries: BTreeMap<String, TreeEntry>,
    ) -> Result<BlobRef, Failure> {
        self.bytes(
            services,
            &Tree::new(entries)
                .map_err(|error| Failure::invalid(error.to_string()))?
                .to_bytes(),
        )
    }

    fn retain(&mut self, lease: BlobLease) -> BlobRef {
        let blob = lease.blob();
        self.budget.count([blob]);
        self.leases.push(lease);
        blob
    }
}

fn unstored(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("cannot store the result: {error}"))
}
