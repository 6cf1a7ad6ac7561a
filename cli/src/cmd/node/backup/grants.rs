//! Lists the tokens and approvals of a restored node. A backup cannot know which of them were revoked later.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_api::tokens::TokenRow;
use mesh30k_files::if_present;
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::Approval;
use mesh30k_runtime::private_file;
use serde::{Deserialize, Serialize};

pub(super) const PLANS_DIR: &str = "plans/stored";
const TOKENS_FILE: &str = "attached/tokens.json";

/// A valid token or approval.
#[derive(Serialize)]
pub(super) struct Grant {
    pub(super) description: String,
    /// The command that revokes it.
    pub(super) revoke: String,
}

/// The fields of a stored plan that the list needs.
#[derive(Deserialize)]
struct StoredPlan {
    definition: PlanName,
    approval: Option<Approval>,
}

#[derive(Deserialize)]
struct PlanName {
    name: String,
}

/// Returns the tokens and the unexpired approvals in the data directory `dir`.
pub(super) fn list(dir: &Path, now: TimeMs) -> Result<Vec<Grant>> {
    let mut grants = Vec::new();
    let tokens: BTreeMap<Hash, TokenRow> = private_file::load(&dir.join(TOKENS_FILE))?;
    for TokenRow { name, jobs, .. } in tokens.into_values() {
        let rights = if jobs.is_some() { "run jobs" } else { "make calls" };
        let description = format!("token {name} can {rights}");
        grants.push(Grant { description, revoke: format!("mesh30k node token revoke {name}") });
    }
    for entry in if_present(fs::read_dir(dir.join(PLANS_DIR))).context("listing the plans")?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "plan")
            && let Some(plan) = private_file::load::<Option<StoredPlan>>(&path)?
            && let Some(approval) = plan.approval.as_ref().filter(|approval| approval.expires > now)
        {
            let id = approval.plan.short();
            let description = format!("plan {} is approved until {}", plan.definition.name, approval.expires);
            grants.push(Grant { description, revoke: format!("mesh30k plan revoke {id}") });
        }
    }
    grants.sort_by(|left, right| left.description.cmp(&right.description));
    Ok(grants)
}
