//! Tests of the plan language through its public interface.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod limits;
mod mistakes;
mod parameters;
mod programs;
mod reference;
mod registry;

use mesh30k_plans_core::action::{Action, Hazard, ToolName};
use mesh30k_plans_core::catalog::Catalog;

/// Returns a catalog with an agent, a model, two MCP servers and a policy that denies
/// `event.start`.
fn catalog() -> Catalog {
    let mut catalog = Catalog::offline();
    for (agent, name) in [
        ("browser", "navigate"),
        ("browser", "click"),
        ("db", "query"),
    ] {
        let parameters = serde_json::json!([{"name": "url", "type": "text", "summary": ""}]);
        catalog.actions.push(Action {
            name: format!("{agent}.{name}"),
            parameters: serde_json::from_value(parameters).unwrap(),
            hazard: Hazard::High,
            tool: Some(ToolName {
                agent: agent.to_owned(),
                name: name.to_owned(),
            }),
            ..catalog.action("agent.ask").unwrap().clone()
        });
    }
    let names = |name: &str| vec![name.to_owned()];
    Catalog {
        agents: Some(names("reviewer")),
        models: Some(names("student")),
        denied: names("event.*"),
        ..catalog
    }
}
