//! Expands a task with `all` into one part for each member or agent, whether or not it is online.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::state::StateError;
use mesh30k_membership_core::registry::Breadth;
use mesh30k_tasks_core::placement::{PlacementRequest, matching};
use mesh30k_tasks_core::schedule::CandidateId;
use mesh30k_tasks_core::spec::{AgentQuery, PartSpec, TaskSpec};
use mesh30k_types::agent_name::AgentName;

use super::context::Context;
use super::error::TaskError;
use super::survey::required_class;

/// The places of a task's parts, each with the name of its agent.
type Places = BTreeMap<CandidateId, Option<AgentName>>;

/// Replaces the task's only part by labelled copies, and returns where each must run.
pub(super) async fn expand(
    context: &Context,
    spec: &mut TaskSpec,
    agents: Option<AgentQuery>,
) -> Result<Vec<CandidateId>, TaskError> {
    let Some(template) = spec.parts.first().filter(|_| spec.options.all).cloned() else { return Ok(Vec::new()) };
    let mut places = match agents {
        Some(query) => agents_matching(context, query).await?,
        None => members(context),
    };
    places.retain(|place, _| spec.options.allows(place.host));
    if places.is_empty() {
        return Err(TaskError::NotFound("--all matches nobody; remove --host, --local or --remote".to_owned()));
    }
    let mut taken = BTreeSet::new();
    spec.parts.clear();
    for (place, agent_name) in &places {
        let member = context.name_of(place.host).replace(' ', "-");
        let mut name = agent_name.map_or_else(|| member.clone(), |agent| format!("{agent}@{member}"));
        if !taken.insert(name.clone()) {
            name = format!("{name}.{}", spec.parts.len());
        }
        spec.parts.push(PartSpec { name, ..template.clone() });
    }
    spec.check_group_size().map_err(|error| TaskError::Invalid(error.to_string()))?;
    spec.options.hosts = places.keys().map(|place| place.host).collect();
    spec.options.hosts.dedup();
    Ok(places.into_keys().collect())
}

fn members(context: &Context) -> Places {
    let roster = context.services.ledger.roster();
    roster.nodes.keys().map(|host| (CandidateId { host: *host, agent: None }, None)).collect()
}

async fn agents_matching(context: &Context, query: AgentQuery) -> Result<Places, StateError> {
    let services = &context.services;
    let me = services.me();
    let skill = query.skill.unwrap_or_default();
    let request = PlacementRequest {
        capabilities: skill.capabilities(),
        class: required_class(skill),
        name: query.name,
        hosts: context.hosts_of(query.owner)?,
        excluded: BTreeSet::from([me]),
        price_weight_ppm: 0,
    };
    let registry = context.search(&request.search(), &mut Breadth::Exhaustive, |_| true).await;
    let records = matching(&registry, &request, services.mesh.now());
    let others = records.iter().map(|record| (record.host, record.agent, record.name));
    let includes_own = query.owner.is_none_or(|owner| owner == services.account());
    let rows =
        services.attached.callable_rows().into_iter().filter(|row| includes_own && query.matches(row.name, row.skill));
    let own = rows.map(|row| (me, row.agent, Some(row.name)));
    Ok(own.chain(others).map(|(host, agent, name)| (CandidateId { host, agent: Some(agent) }, name)).collect())
}
