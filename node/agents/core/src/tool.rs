//! The tools of an attached MCP server.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Maximum number of tools of one agent.
pub const TOOLS_MAX: usize = 256;

/// A tool that an attached agent offers. A plan calls it as the action `AGENT.NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tool {
    pub name: String,
    #[serde(default)]
    pub description: String,
    /// The JSON Schema of the tool's arguments.
    pub input_schema: Map<String, Value>,
    /// True if the agent's owner has declared that the tool has no effects. The server's own hint
    /// is not trusted.
    #[serde(default)]
    pub is_read_only: bool,
}

/// The input of a call for an agent that has tools, as JSON. The call's output is the tool's
/// result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ToolCall {
    pub tool: String,
    #[serde(default)]
    pub arguments: Map<String, Value>,
    /// The version of the tool's action that the owner has approved. The agent refuses the call if
    /// the tool has changed.
    #[serde(default)]
    pub version: Option<String>,
}
