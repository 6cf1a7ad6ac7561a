//! The owner's policy: which actions are denied, and which plans run without an approval.

use std::io::ErrorKind;
use std::path::Path;

use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::action::{Action, Hazard};
use mesh30k_plans_core::api::PlanRow;
use mesh30k_plans_core::catalog::Catalog;
use serde::Deserialize;

use crate::error::PlanError;

/// The policy's file, in the data directory.
pub(super) const POLICY_FILE: &str = "plans/policy.toml";
const POLICY_BYTES_MAX: u64 = 1 << 20;

/// The content of [`POLICY_FILE`]. The default denies nothing and approves nothing.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Policy {
    /// See [`Catalog::denied`].
    pub(super) deny: Vec<String>,
    auto_approve: Option<AutoApprove>,
}

/// The inclusive limits of the plans that need no approval.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AutoApprove {
    hazard: Hazard,
    /// In FTNS per run.
    budget: f64,
}

impl Policy {
    /// Reads the policy. Blocks. It fails closed: an unreadable file is an error, because it may
    /// deny something.
    pub(super) fn load(data_dir: &Path) -> Result<Self, PlanError> {
        let path = data_dir.join(POLICY_FILE);
        let policy = match mesh30k_text::read(&path, POLICY_BYTES_MAX) {
            Ok(text) => toml::from_str(&text).map_err(|error| error.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {
                Ok(Self::default())
            }
            Err(error) => Err(error.to_string()),
        };
        policy.map_err(|error| {
            let path = path.display();
            let error = error.trim_end();
            PlanError::Conflict(format!(
                "no plan can start until you correct or delete the policy {path}: {error}"
            ))
        })
    }

    /// Fails if the policy denies one of `actions`.
    pub(super) fn check(&self, actions: &[Action]) -> Result<(), PlanError> {
        let catalog = Catalog {
            actions: Vec::new(),
            agents: None,
            models: None,
            denied: self.deny.clone(),
        };
        let Some((action, entry)) = actions
            .iter()
            .find_map(|it| Some((&it.name, catalog.denial(it)?)))
        else {
            return Ok(());
        };
        Err(PlanError::Forbidden(format!(
            "the policy denies {action}; change the plan, or remove {entry:?} from `deny` in \
             {POLICY_FILE} in the node's data directory"
        )))
    }

    /// Returns whether a plan needs no approval. A token's proposal always needs one. So does a
    /// schedule, because only an approval expires.
    pub(super) fn covers(&self, plan: &PlanRow) -> bool {
        let is_within = |limit: &AutoApprove| {
            plan.hazard <= limit.hazard
                && plan.budget_uftns.0 as f64 <= (limit.budget * Uftns::PER_FTNS as f64).round()
        };
        plan.proposed_by.is_none()
            && plan.schedule.is_none()
            && self.auto_approve.as_ref().is_some_and(is_within)
    }
}
