//! Actions: the typed vocabulary of plans.

use std::fmt;
use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Type;

/// The description of an action. `actions.json` has the built-in ones, and each tool of an MCP
/// server adds one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Action {
    /// The id of a built-in action is never reused. A tool's id is a hash of its name, with the
    /// highest bit set.
    pub id: u32,
    /// The name in plans, such as `file.read` or `browser.click`.
    pub name: String,
    /// `MAJOR.MINOR` for a built-in action, where a minor version only adds optional parameters.
    /// For a tool, a hash of its schema and of whether it is read-only.
    pub version: String,
    pub summary: String,
    pub parameters: Vec<Parameter>,
    pub result: Type,
    /// What the action needs, such as `fs.write` or `tool:browser`. The owner's policy can deny
    /// each.
    pub capabilities: Vec<String>,
    /// What must hold before the action is called, as sentences for people.
    pub preconditions: Vec<String>,
    /// What the action changes or discloses, as sentences for people.
    pub effects: Vec<String>,
    pub hazard: Hazard,
    /// Set if the action is a tool of an attached MCP server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool: Option<ToolName>,
}

/// A parameter of an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ActionParameter")]
pub struct Parameter {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: Type,
    pub summary: String,
    /// A step is skipped if a required argument is null.
    #[serde(default)]
    pub is_required: bool,
    /// True if the argument must be written in the plan, so that no step's output can choose it.
    #[serde(default)]
    pub is_constant: bool,
    /// The name in a tool's schema, if a plan cannot use that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool_name: Option<String>,
}

/// Where a tool's calls go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ToolName {
    /// The attached agent on this node.
    pub agent: String,
    /// The tool's name as the server spells it.
    pub name: String,
}

/// How much harm an action can do.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Hazard {
    /// It only computes on this machine, or asks its owner.
    None,
    /// It may spend money and show data to other machines, but changes nothing.
    Low,
    /// It changes files in the plan's folder.
    Medium,
    /// It may change anything that an agent or a tool can reach.
    High,
}

impl Action {
    /// Returns the built-in actions.
    pub fn built_in() -> &'static [Self] {
        // A test checks that the file parses.
        static ALL: LazyLock<Vec<Action>> = LazyLock::new(|| {
            serde_json::from_str(include_str!("../actions.json")).unwrap_or_default()
        });
        &ALL
    }

    /// Returns whether a call can change something that no undo restores. Such a call must not be
    /// repeated after an interruption. A native job starts in a fresh directory and has no network.
    pub fn is_irreversible(&self) -> bool {
        self.hazard == Hazard::High && (self.tool.is_some() || self.name != "native.run")
    }

    /// Returns the parameter that plans write as `name`.
    pub fn parameter(&self, name: &str) -> Option<&Parameter> {
        self.parameters
            .iter()
            .find(|parameter| parameter.name == name)
    }
}

impl fmt::Display for Hazard {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}
