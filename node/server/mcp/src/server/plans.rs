//! MCP tools that check and propose plans.
//!
//! No tool approves or runs a plan, and the node refuses both to a spending token. A request never
//! names a folder, so a proposed plan reads only the files that the call carries.

use mesh30k_api::routes;
use mesh30k_ledger::features::carbon::ESTIMATE_METHOD;
use mesh30k_plans_core::action::{Action, Parameter};
use mesh30k_plans_core::api::{CheckAnswer, PlanDetail, PlanRequest};
use mesh30k_plans_core::catalog::Catalog;
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::{Value, json};

use super::context::Context;
use super::run::InlineFile;
use super::tool::Tool;
use crate::error::ToolError;

/// Maximum number of actions, and of agents and models, in one result. It must fit in a model's
/// context.
const SHOWN_MAX: usize = 100;
const LANGUAGE: &str = include_str!("language.txt");

/// Describe the plan language, and list the actions, agents and models that a plan can use on this
/// node. A plan is a workflow of several steps that runs after your user has approved it. Call this
/// before you write a plan. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Actions {
    /// List only the actions whose name starts with this, such as `browser.`, and explain each of
    /// their parameters.
    prefix: Option<String>,
}

impl Tool for Actions {
    const IS_READ_ONLY: bool = true;

    async fn call(self, Context { node, .. }: Context) -> Result<Value, ToolError> {
        let catalog: Catalog = node.call(routes::PLAN_CATALOG).await?;
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let found = catalog
            .actions
            .iter()
            .filter(|it| it.name.starts_with(prefix) && catalog.denial(it).is_none());
        let actions: Value = found
            .clone()
            .take(SHOWN_MAX)
            .map(|it| describe(it, self.prefix.is_some()))
            .collect();

        if self.prefix.is_some() {
            return Ok(json!({ "actions": actions, "found": found.count() }));
        }

        let [agents, models] = [&catalog.agents, &catalog.models].map(|names| {
            names
                .as_ref()
                .map(|names| Vec::from_iter(names.iter().take(SHOWN_MAX)))
        });
        Ok(
            json!({ "language": LANGUAGE, "actions": actions, "found": found.count(), "agents": agents, "models": models }),
        )
    }
}

fn describe(action: &Action, is_detailed: bool) -> Value {
    let parameter = |it: &Parameter| {
        format!(
            "{}{}: {}",
            it.name,
            if it.is_required { "" } else { "?" },
            it.kind
        )
    };
    let parameters = Vec::from_iter(action.parameters.iter().map(parameter)).join(", ");

    let call = format!("{}({parameters}) -> {}", action.name, action.result);
    let mut shown = json!({ "call": call, "summary": action.summary, "hazard": action.hazard });
    if is_detailed {
        shown["parameters"] = action
            .parameters
            .iter()
            .map(|it| format!("{}: {}", it.name, it.summary))
            .collect();
    }
    shown
}

/// Check a plan, and return each mistake with its line and column. Nothing is stored or run. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Check {
    /// The plan, in the language that `plan_actions` describes.
    plan: String,
    /// The text files that the plan reads. It cannot read any other file.
    #[serde(default)]
    files: Vec<InlineFile>,
}

impl Tool for Check {
    const IS_READ_ONLY: bool = true;

    async fn call(self, Context { node, .. }: Context) -> Result<Value, ToolError> {
        let answer: CheckAnswer = node
            .call(routes::CHECK_PLAN.with(&request(self.plan, self.files)))
            .await?;
        let steps: Value = answer
            .steps
            .iter()
            .take(SHOWN_MAX)
            .map(|step| step.text.as_str())
            .collect();
        Ok(json!({ "is_valid": answer.errors.is_empty(), "errors": answer.errors, "steps": steps }))
    }
}

/// Propose a plan to your user, and return its simulation: time, cost, carbon, effects, written
/// files and the data that would leave the machine. The simulation has no effects. Only your user
/// can approve and run the plan. Free.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Simulate {
    /// The plan, in the language that `plan_actions` describes.
    plan: String,
    /// The text files that the plan reads. It cannot read any other file.
    #[serde(default)]
    files: Vec<InlineFile>,
}

impl Tool for Simulate {
    const IS_READ_ONLY: bool = false;

    async fn call(self, Context { node, .. }: Context) -> Result<Value, ToolError> {
        let PlanDetail {
            plan, simulation, ..
        } = node
            .call(routes::STORE_PLAN.with(&request(self.plan, self.files)))
            .await?;
        let next = format!(
            "Nothing has run, and you cannot approve or run a plan. Ask your user to review it \
             with `mesh30k plan approve {0}`, and to start it with `mesh30k plan run {0}`.",
            plan.hash
        );
        Ok(json!({
            "hash": plan.hash,
            "hazard": plan.hazard,
            "budget_uftns": plan.budget_uftns,
            "folder": plan.folder,
            "simulation": simulation,
            "carbon_method": ESTIMATE_METHOD,
            "next": next,
        }))
    }
}

fn request(source: String, files: Vec<InlineFile>) -> PlanRequest {
    let files = files
        .into_iter()
        .map(|file| (file.name, file.text))
        .collect();
    PlanRequest {
        source,
        name: "proposal".to_owned(),
        files,
        ..PlanRequest::default()
    }
}
