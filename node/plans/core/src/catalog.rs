//! What a plan can use on a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::action::Action;

/// The actions, agents and models that exist on a node at one time. Response of
/// `GET /v1/plans/catalog`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Catalog {
    /// The built-in actions, and the tools of this node's MCP servers.
    pub actions: Vec<Action>,
    /// The names that `agent.ask` accepts, without `@ACCOUNT`. `None` if they are not known, so
    /// that any name passes.
    pub agents: Option<Vec<String>>,
    /// The names that `model.ask` accepts besides `auto` and `council`, in the same way.
    pub models: Option<Vec<String>>,
    /// The names of the actions and capabilities that the owner's policy denies. `browser.*` denies
    /// a prefix.
    pub denied: Vec<String>,
}

impl Catalog {
    /// Returns the catalog for checking a plan without a node.
    pub fn offline() -> Self {
        Self {
            actions: Action::built_in().to_vec(),
            agents: None,
            models: None,
            denied: Vec::new(),
        }
    }

    /// Returns the action with this name, even if it is denied.
    pub fn action(&self, name: &str) -> Option<&Action> {
        self.actions.iter().find(|action| action.name == name)
    }

    /// Returns the entry of [`Self::denied`] that forbids an action.
    pub fn denial(&self, action: &Action) -> Option<&str> {
        let mut entries = self.denied.iter().map(String::as_str);
        entries.find(|entry| denies(entry, action))
    }
}

/// Returns whether an entry of [`Catalog::denied`] matches an action or one of its capabilities.
pub fn denies(entry: &str, action: &Action) -> bool {
    let mut names = action.capabilities.iter().chain([&action.name]);
    names.any(|name| match entry.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == entry,
    })
}
