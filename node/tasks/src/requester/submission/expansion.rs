//! Expands a task with `all` into one part for each member or agent, whether or not it is online.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::AgentId;
use mesh30k_membership_core::registry::Breadth;
use mesh30k_tasks_core::backlog::Weight;
use mesh30k_tasks_core::placement::{PlacementRequest, matching};
use mesh30k_tasks_core::schedule::CandidateId;
use mesh30k_tasks_core::spec::group::GROUP_PARTS_MAX;
use mesh30k_tasks_core::spec::{AgentQuery, PartSpec, SpecError, TaskSpec};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::Caller;

use crate::requester::context::Context;
use crate::requester::error::TaskError;
use crate::requester::survey::required_class;

/// Maximum memory for the copies of a token's or a login's part, in MiB. They exist before the
/// queue's limits apply.
const COPIES_MIB_MAX: usize = 16;

/// The candidates that get a part, each with the name of its agent.
type Targets = BTreeMap<CandidateId, Option<AgentName>>;

/// Replaces the task's only part by labelled copies, and returns where each must run.
pub(super) async fn expand(
    context: &Context,
    spec: &mut TaskSpec,
    agents: Option<AgentQuery>,
    skipped_agents: &BTreeSet<AgentId>,
    caller: Caller,
) -> Result<Vec<CandidateId>, TaskError> {
    if !spec.options.all {
        return Ok(Vec::new());
    }
    let Some(template) = spec.parts.first().cloned() else {
        return Ok(Vec::new());
    };

    let mut targets = match agents {
        Some(query) => agents_matching(context, query).await?,
        None => members(context),
    };
    targets.retain(|target, _| {
        target
            .agent
            .is_none_or(|agent| !skipped_agents.contains(&agent))
    });
    if targets.is_empty() && !skipped_agents.is_empty() {
        return Err(TaskError::NotFound(
            "--all matches no chat model; see `mesh30k model list`".to_owned(),
        ));
    }

    targets.retain(|target, _| spec.options.allows(target.host));
    if targets.is_empty() {
        return Err(TaskError::NotFound(
            "--all matches nobody; remove --host, --local or --remote".to_owned(),
        ));
    }
    if spec.options.compare && targets.len() == 1 {
        return Err(TaskError::Invalid(
            "--compare needs at least two outputs, but --all matches only one host or agent; name \
             more with --host, or an agent's owners as in NAME@ben,cyd"
                .to_owned(),
        ));
    }
    check_copies(&template, targets.len(), caller)?;

    let mut taken = BTreeSet::new();
    spec.parts.clear();
    for (target, agent_name) in &targets {
        let member = context.name_of(target.host).replace(' ', "-");
        let mut name =
            agent_name.map_or_else(|| member.clone(), |agent| format!("{agent}@{member}"));
        if !taken.insert(name.clone()) {
            name = format!("{name}.{}", spec.parts.len());
        }
        spec.parts.push(PartSpec {
            name,
            ..template.clone()
        });
    }

    spec.check_group_size()
        .map_err(|error| TaskError::Invalid(error.to_string()))?;
    spec.options.hosts = targets.keys().map(|target| target.host).collect();
    spec.options.hosts.dedup();
    Ok(targets.into_keys().collect())
}

/// Checks that a task may have `count` copies of `template`.
fn check_copies(template: &PartSpec, count: usize, caller: Caller) -> Result<(), TaskError> {
    if count > GROUP_PARTS_MAX {
        return Err(TaskError::Invalid(SpecError::GroupParts(count).to_string()));
    }
    let mib = Weight::part_bytes(template)
        .saturating_mul(count)
        .div_ceil(1 << 20);
    if !caller.has_owner_rights() && mib > COPIES_MIB_MAX {
        return Err(TaskError::Invalid(format!(
            "--all would copy the part's arguments and mounts {count} times, which takes {mib} \
             MiB, but the limit is {COPIES_MIB_MAX} MiB; pass the data as input, or choose fewer \
             hosts with --host"
        )));
    }
    Ok(())
}

fn members(context: &Context) -> Targets {
    let roster = context.services.ledger.reader().roster();
    roster
        .nodes
        .keys()
        .map(|host| {
            (
                CandidateId {
                    host: *host,
                    agent: None,
                },
                None,
            )
        })
        .collect()
}

async fn agents_matching(context: &Context, query: AgentQuery) -> Result<Targets, StateError> {
    let services = &context.services;
    let me = services.me();
    let skill = query.skill.unwrap_or_default();
    let request = PlacementRequest {
        capabilities: skill.capabilities(),
        class: required_class(skill),
        name: query.name,
        hosts: context.hosts_of(query)?,
        excluded: BTreeSet::from([me]),
        price_weight_ppm: 0,
    };

    let registry = services
        .mesh
        .find_hosts(&request.search(), &mut Breadth::Exhaustive, |_| true)
        .await;
    let records = matching(&registry, &request, services.mesh.now());
    let others = records
        .iter()
        .map(|record| (record.host, record.agent, record.name));

    // The search leaves this node out, because its own agents are known without the registry.
    let includes_own = request
        .hosts
        .as_ref()
        .is_none_or(|hosts| hosts.contains(&me));
    let rows = services
        .attached
        .callable_rows()
        .into_iter()
        .filter(|row| includes_own && query.matches(row.name, row.skill));
    let own = rows.map(|row| (me, row.agent, Some(row.name)));

    Ok(own
        .chain(others)
        .map(|(host, agent, name)| {
            (
                CandidateId {
                    host,
                    agent: Some(agent),
                },
                name,
            )
        })
        .collect())
}

#[cfg(test)]
mod tests {
    use mesh30k_types::blob::BlobRef;

    use super::*;

    #[test]
    fn copies_are_limited_by_count_and_memory() {
        let fits = |arg_bytes: usize, count: usize, caller: Caller| {
            let args = vec!["a".repeat(arg_bytes)];
            let part = PartSpec {
                name: String::new(),
                stdin: BlobRef::of(b""),
                args,
                mounts: Vec::new(),
                values: Vec::new(),
            };
            check_copies(&part, count, caller).is_ok()
        };
        assert!(fits(8_000, GROUP_PARTS_MAX, Caller::Login));
        assert!(!fits(1, GROUP_PARTS_MAX + 1, Caller::Owner));
        assert!(!fits(800_000, 100, Caller::Login));
        assert!(fits(800_000, 100, Caller::Owner));
    }
}
