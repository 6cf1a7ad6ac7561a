//! The actions, agents and models that exist on this node now.

use std::collections::BTreeSet;

use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::catalog::Catalog;

use crate::services::Services;

/// Maximum number of names in one list of the catalog. With more, the checker accepts any name.
const NAMES_MAX: usize = 1_000;

/// Returns the catalog, without the denials of the owner's policy.
pub(crate) async fn catalog(services: &Services) -> Catalog {
    // In a large mesh no node knows all names, so the checker must accept any.
    if !services.mesh.is_small() {
        return Catalog {
            actions: actions(services),
            agents: None,
            models: None,
            denied: Vec::new(),
        };
    }

    let mut models = services.gateway.models().list().await;
    models.retain(|row| row.model.may_chat());
    let models = models
        .into_iter()
        .flat_map(|row| [row.model.id, row.name.to_string()])
        .collect();

    services.mesh.refresh(|_| true).await;
    let registry = services.mesh.registry();
    let own = services.attached.callable_rows();
    let records = registry.sectors().flat_map(|sector| sector.iter());
    // The registry learns of this node's own agents only with the next heartbeat.
    let others = records
        .filter(|record| own.iter().all(|row| row.agent != record.agent))
        .filter_map(|record| record.name);
    let agents = others.chain(own.iter().filter(|row| row.tools == 0).map(|row| row.name));

    let bounded =
        |names: BTreeSet<String>| (names.len() <= NAMES_MAX).then(|| names.into_iter().collect());
    let agents = bounded(agents.map(|name| name.to_string()).collect());
    Catalog {
        actions: actions(services),
        agents,
        models: bounded(models),
        denied: Vec::new(),
    }
}

/// Returns the built-in actions and the tools of this node's agents.
pub(crate) fn actions(services: &Services) -> Vec<Action> {
    let agents = Vec::from_iter(
        services
            .attached
            .callable_rows()
            .iter()
            .map(|row| (row.name, services.attached.tools(row.agent))),
    );
    let tools = agents
        .iter()
        .flat_map(|(name, tools)| tools.iter().map(|tool| (name.as_str(), tool)));
    Action::built_in()
        .iter()
        .cloned()
        .chain(Action::of_tools(tools))
        .collect()
}
