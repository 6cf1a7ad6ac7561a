//! The place of a step in a run, and the names that it can see.

use std::sync::{Arc, OnceLock};

use mesh30k_types::failure::Failure;

use crate::value::Value;

/// The context in which a step runs. Clones share their names.
#[derive(Clone, Default)]
pub(super) struct Scope {
    /// The start of the ids of this scope's requests. It is empty outside all steps.
    pub(super) id: String,
    /// Number of earlier attempts of the enclosing steps.
    pub(super) retry: u32,
    /// True if an enclosing step has `retries` or an `on_failure` other than "stop".
    pub(super) has_handler: bool,
    pub(super) is_one_of_many: bool,
    /// True if this step or an enclosing block has a `check`.
    pub(super) is_checked: bool,
    /// Set to the failure that caused the innermost step to be skipped.
    pub(super) skipped_after: Arc<OnceLock<Failure>>,
    innermost: Option<Arc<Names>>,
}

struct Names {
    values: Vec<(String, Value)>,
    outer: Option<Arc<Self>>,
}

/// Returns the name that the error of a step has in a scope. No step can have this name.
pub(super) fn error_name(step: &str) -> String {
    format!("error({step})")
}

impl Scope {
    /// Returns a child scope, with `suffix` appended to the id. Its `values` shadow outer ones of
    /// the same name.
    pub(super) fn enter<'a>(
        &self,
        suffix: &str,
        values: impl IntoIterator<Item = (&'a str, Value)>,
    ) -> Self {
        let values = values
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        let innermost = Some(Arc::new(Names {
            values,
            outer: self.innermost.clone(),
        }));
        let skipped_after = Arc::clone(&self.skipped_after);
        Self {
            id: format!("{}{suffix}", self.id),
            skipped_after,
            innermost,
            ..*self
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        let levels =
            std::iter::successors(self.innermost.as_deref(), |names| names.outer.as_deref());
        levels
            .flat_map(|names| &names.values)
            .find(|(known, _)| known == name)
            .map(|(_, value)| value)
    }
}
