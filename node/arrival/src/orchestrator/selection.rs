//! Chooses the agents of a planned event.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::events::{PlanRequest, Purpose};
use mesh30k_arrival_core::event::{ClassSet, InvalidEvent, MAX_NAMED_AGENTS, MAX_NAMES, sample};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentId, Capabilities, NodeId, SectorId};
use mesh30k_types::agent_name::AgentName;

use super::super::context::Context;
use super::super::directory::check_listed;
use super::super::refusal::EventError;
use super::super::topology::Selection;
use super::PlanParams;

/// Maximum number of emulated agents that an action lists only because it also selects programs.
/// Each cluster lead sends the list to each of its hosts.
const EMULATED_LISTED_MAX: usize = 256;

/// Returns the filters to put in the event. They list ids if the other filters may select too many
/// agents.
pub(super) fn select(context: &Context, params: &PlanParams) -> Result<Selection, EventError> {
    let PlanParams {
        request, directory, ..
    } = params;
    let topology = &context.topology;
    let is_named = !request.to.is_empty();

    let needed = match (request.purpose, request.context_bytes) {
        (Purpose::Action, None) => Capabilities::ACTUATE,
        (Purpose::Action, Some(_)) if is_named => Capabilities::ATTACHED,
        (Purpose::Action, Some(_)) => return Err(InvalidEvent::ContextWithoutNames.into()),
        (Purpose::Question | Purpose::QuestionAtOnce, _) => Capabilities(0),
    };
    let classes = match request.classes.as_slice() {
        [] if is_named => ClassSet::ALL,
        [] => ClassSet::MACHINES,
        classes => ClassSet::of(classes),
    };
    let mut selection = Selection {
        sector: request.sector,
        classes,
        capabilities: capabilities(request)?.union(needed).0,
        agents: directory.resolve(topology.roster(), &request.to, needed)?,
    };

    let now = context.clock.now().mesh;
    // A live host removes the subscription of a detached id from the ledger. If the id still
    // subscribes there, it may belong to a new agent that the last heartbeat does not show yet.
    let may_be_reused = |agent: &AgentRecord| {
        needed == Capabilities::ACTUATE
            && !context.view.is_gone(agent.cluster.sector, agent.node, now)
    };
    let is_wanted =
        |agent: &&AgentRecord| is_named || !directory.is_detached(agent.id) || may_be_reused(agent);
    let wanted = topology.matching(&selection).filter(is_wanted);
    let chosen: Vec<AgentId> = match request.sample {
        Some(count) => {
            let online = wanted.filter(|agent| !directory.is_offline(agent.id));
            sample(reachable(context, online), count as usize, params.seed)
        }
        None => wanted.map(|agent| agent.id).collect(),
    };

    if chosen.is_empty() {
        let mut attached = topology.roster().agents.values().filter(is_wanted);
        let lacks_subscriber = needed == Capabilities::ACTUATE
            && !attached.any(|agent| agent.capabilities.contains(needed));
        return Err(if lacks_subscriber {
            EventError::NoSubscriber
        } else {
            EventError::EmptySet
        });
    }

    // Decide whether the event lists the chosen ids, or leaves the selection to its filters.
    selection.agents.clear();
    let is_everyone = topology.matching(&selection).count() == chosen.len();
    let is_explicit = is_named || request.sample.is_some();
    // List the programs explicitly. Otherwise a new cluster lead would add those that attached
    // later, and the report would have no rows for them.
    let programs = topology
        .matching(&selection)
        .filter(|agent| agent.capabilities.contains(Capabilities::ATTACHED))
        .count();
    let emulated = chosen.len().saturating_sub(programs);
    let pins_programs =
        request.purpose == Purpose::Action && programs > 0 && emulated <= EMULATED_LISTED_MAX;

    // If there are too many agents to list, the ids of detached agents stay selected and are
    // reported as misses.
    let needs_list = if chosen.len() <= MAX_NAMED_AGENTS {
        is_explicit || pins_programs || !is_everyone
    } else {
        is_explicit && !is_everyone
    };
    // Only the hosts of listed agents may read a context.
    if needs_list || request.context_bytes.is_some() {
        check_listed(chosen.len())?;
        selection.agents = chosen;
    }
    Ok(selection)
}

/// Returns the names that hosts must check, because an id may pass to another agent before T.
pub(super) fn names(params: &PlanParams, agents: &[&AgentRecord]) -> Vec<AgentName> {
    if params.request.purpose != Purpose::Action {
        return Vec::new();
    }
    // The check applies to all agents or none, and an emulated agent has no name.
    let names: Option<BTreeSet<_>> = agents
        .iter()
        .map(|agent| params.directory.name_of(agent.id))
        .collect();
    names
        .filter(|names| names.len() <= MAX_NAMES)
        .into_iter()
        .flatten()
        .collect()
}

fn capabilities(request: &PlanRequest) -> Result<Capabilities, EventError> {
    let parse = |name: &String| {
        Capabilities::named(name).ok_or_else(|| EventError::UnknownValue {
            field: "capability",
            found: name.chars().take(40).collect(),
            expected: "sense, actuate, compute, infer, store, relay, review, run or attached",
        })
    };
    request
        .capabilities
        .iter()
        .try_fold(Capabilities(0), |all, name| Ok(all.union(parse(name)?)))
}

/// Leaves out an agent if its host is known to be offline, or a circuit breaker isolates its
/// cluster.
fn reachable<'a>(context: &Context, agents: impl Iterator<Item = &'a AgentRecord>) -> Vec<AgentId> {
    let now = context.clock.now().mesh;
    let health = context.view.health();
    let mut gone: BTreeMap<(SectorId, NodeId), bool> = BTreeMap::new();

    let is_reachable = |agent: &&AgentRecord| {
        let sector = agent.cluster.sector;
        let is_gone = gone
            .entry((sector, agent.node))
            .or_insert_with(|| context.view.is_gone(sector, agent.node, now));
        !*is_gone && health.isolation(agent.cluster).is_none()
    };
    agents.filter(is_reachable).map(|agent| agent.id).collect()
}
