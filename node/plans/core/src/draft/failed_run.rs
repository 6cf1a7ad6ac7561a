//! The failed run from which a new draft starts.

use mesh30k_ledger::types::Hash;
use mesh30k_models_core::checks::find_secret;
use serde_json::Value as Json;

use super::prompt::message;

/// A run that a draft replaces.
#[derive(Clone, Debug)]
pub struct FailedRun {
    pub id: Hash,
    /// The text of its plan.
    pub source: String,
    /// The failed step and its error. It is untrusted program output, so it is never added to the
    /// request, which determines the files and agents that a draft may use.
    pub error: String,
}

impl FailedRun {
    /// Returns the comment at the top of the plan, which is where a draft keeps its request.
    pub fn request(&self) -> Option<String> {
        let lines: Vec<_> = self
            .source
            .lines()
            .map_while(|line| line.strip_prefix('#'))
            .map(str::trim)
            .collect();
        Some(lines.join("\n")).filter(|request| !request.trim().is_empty())
    }

    /// Shows the run to the model as an earlier attempt. A plan that seems to contain a secret is
    /// left out.
    pub(super) fn messages(&self, request: &str) -> [Json; 2] {
        let source = if find_secret(self.source.as_bytes()).is_some() {
            "(not shown)"
        } else {
            self.source.as_str()
        };
        let correction = format!(
            "That failed when it ran: {:.1000}\n\
             Correct it, and reply with one JSON object. Request: {request}",
            self.error
        );
        [
            message("assistant", &format!("{source:.2000}")),
            message("user", &correction),
        ]
    }
}
