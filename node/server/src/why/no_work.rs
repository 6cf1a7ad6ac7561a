//! Diagnosis for `doctor no-work`. The possible causes are that the agents are ineligible, there is
//! no demand, or other agents rank higher.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use mesh30k_api::conflicts::ConflictRow;
use mesh30k_api::diagnosis::{Diagnosis, Finding, FindingKind, NoWorkParams};
use mesh30k_api::ppm::percent;
use mesh30k_api::resources::{OfferState, ResourceOffer};
use mesh30k_api::status::Reachability;
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AgentId, Capabilities, NetworkKind, SpanMs, Uftns};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, Record, Search};
use mesh30k_repair::conflicts::CaseFilter;

use super::{DiagnosisBuilder, blocks_readiness, count};
use crate::http::extract::Params;
use crate::http::problem::ApiError;
use crate::state::{ApiState, Member};
use crate::status::current_status;

/// Maximum number of an agent's conflicts to search when looking for the cause of its quarantine.
/// Open conflicts are searched first.
const CASES_MAX: u16 = 64;
/// Maximum number of escrows to read when estimating the demand.
const ESCROWS_MAX: usize = 1_000;

#[derive(Default)]
struct Facts {
    offer: Option<ResourceOffer>,
    /// Whether the node is behind NAT and has no relay.
    lacks_relay: bool,
    /// Escrows show the demand only where work is paid.
    kind: NetworkKind,
    /// This node's agents and their registry states. Includes only agents that accept tasks or are
    /// quarantined.
    agents: Vec<(AgentId, Option<AgentState>)>,
    /// The conflict that caused the quarantine of the first quarantined agent in `agents`.
    conviction: Option<ConflictRow>,
    best: Option<Rank>,
    /// Number of task parts recently completed on this node.
    done: usize,
    /// Total amount in open escrows.
    offered: Uftns,
}

/// An agent's rank among the active agents with the same capabilities.
struct Rank {
    agent: Arc<Record>,
    competitors: usize,
    quicker: usize,
    cheaper: usize,
}

pub(super) async fn answer(
    State(state): State<ApiState>,
    Params(params): Params<NoWorkParams>,
) -> Result<Json<Diagnosis>, ApiError> {
    let status = current_status(&state);
    let Ok(member) = state.member() else {
        return Ok(Json(
            DiagnosisBuilder::from_alerts(FindingKind::Work, &status, blocks_readiness).build(),
        ));
    };

    let sectors = member.mesh.sectors().registry().own();
    member
        .mesh
        .refresh(|sector| sectors.contains(&sector))
        .await;
    let own = own_agents(member, params.agent.as_deref())?;

    let covers = |alert: &Finding| {
        alert.scope.is_some_and(|scope| {
            own.iter()
                .any(|agent| scope.covers(agent.id, agent.cluster))
        })
    };
    let mut why = DiagnosisBuilder::from_alerts(FindingKind::Work, &status, |alert| {
        blocks_readiness(alert) || covers(alert)
    });

    let offered = state
        .ledger()
        .reader()
        .read(|state| query::locked_for_work(state, ESCROWS_MAX));
    let offered = offered.map_err(|error| ApiError::internal(&error))?;

    let registry = member.mesh.registry();
    let now = member.mesh.now();
    let agents: Vec<_> = own
        .iter()
        .map(|agent| (agent.id, registry.state(agent.id, now)))
        .collect();
    let active = agents
        .iter()
        .filter(|(_, state)| *state == Some(AgentState::Active));
    let quickest = active
        .filter_map(|(id, _)| registry.get(*id))
        .min_by_key(|record| record.z_us)
        .cloned();
    let best = match quickest {
        Some(agent) => Some(rank(member, agent).await),
        None => None,
    };

    let conviction = match agents
        .iter()
        .find(|(_, state)| *state == Some(AgentState::Quarantined))
    {
        Some((agent, _)) => conviction(member, *agent).await,
        None => None,
    };

    let offer = Some(member.tasks.resources().offer);
    let done = usize::try_from(member.tasks.hosted().runs).unwrap_or(usize::MAX);
    let lacks_relay = status.reachability == Reachability::Outbound;
    let facts = Facts {
        offer,
        lacks_relay,
        kind: status.kind,
        agents,
        conviction,
        best,
        done,
        offered,
    };
    explain(&mut why, &facts);
    Ok(Json(why.build()))
}

/// Returns this node's agents that accept tasks or are quarantined. If `named` is set, returns only
/// that agent.
fn own_agents(member: &Member, named: Option<&str>) -> Result<Vec<AgentRecord>, ApiError> {
    let roster = member.mesh.roster();
    let attached = member.attached.rows();
    let name_of = |agent: &AgentRecord| {
        attached
            .iter()
            .find(|row| row.agent == agent.id)
            .map(|row| row.name.to_string())
    };
    let is_selected = |agent: &&AgentRecord| {
        named.is_none_or(|named| {
            agent.id.to_string() == named || name_of(agent).as_deref() == Some(named)
        })
    };

    let mut own: Vec<AgentRecord> = roster
        .hosted_by(member.mesh.me())
        .filter(is_selected)
        .copied()
        .collect();
    if named.is_some() && own.is_empty() {
        return Err(ApiError::not_found(
            "this node hosts no such agent; see `mesh30k agent list`, or query the agent's host",
        ));
    }

    let registry = member.mesh.registry();
    let now = member.mesh.now();
    let is_quarantined =
        |agent: &AgentRecord| registry.state(agent.id, now) == Some(AgentState::Quarantined);
    own.retain(|agent| {
        agent.capabilities.contains(Capabilities::COMPUTE)
            || name_of(agent).is_some()
            || is_quarantined(agent)
    });
    Ok(own)
}

async fn conviction(member: &Member, agent: AgentId) -> Option<ConflictRow> {
    let filter = CaseFilter {
        all: false,
        agent: Some(agent),
        limit: CASES_MAX,
    };
    member
        .conflicts
        .list(None, filter)
        .await
        .inspect_err(|error| tracing::debug!(%error, %agent, "failed to list an agent's conflicts"))
        .ok()?
        .conflicts
        .into_iter()
        .find(|row| row.case.quarantines())
}

async fn rank(member: &Member, agent: Arc<Record>) -> Rank {
    let capabilities = if agent.name.is_some() {
        agent.capabilities
    } else {
        Capabilities::COMPUTE
    };
    let query = Query {
        capabilities,
        n: usize::MAX,
        state: Some(AgentState::Active),
        ..Query::default()
    };
    // In a large mesh, the competitors are the agents that a requester in this sector sees first.
    let search = Search {
        query,
        ..Search::default()
    };

    let registry = member
        .mesh
        .search(&search, &mut Breadth::Narrow, |_| true)
        .await;
    let mut competitors = search.matches(&registry, member.mesh.now());
    competitors.retain(|competitor| competitor.agent != agent.agent);

    let quicker = competitors
        .iter()
        .filter(|competitor| competitor.z_us < agent.z_us)
        .count();
    let cheaper = competitors
        .iter()
        .filter(|competitor| competitor.price_uftns < agent.price_uftns)
        .count();
    Rank {
        agent,
        competitors: competitors.len(),
        quicker,
        cheaper,
    }
}

fn explain(why: &mut DiagnosisBuilder, facts: &Facts) {
    if let Some(offer) = &facts.offer {
        explain_offer(why, offer);
    }
    if facts.agents.is_empty() {
        return why.cause_with_remedy(
            "No agent in this selection accepts tasks.",
            "Attach a program or a model.",
            Some("mesh30k agent attach --help"),
        );
    }

    if facts.lacks_relay {
        why.cause_with_remedy(
            "This node is behind NAT and has no relay, so other nodes behind NAT cannot send it \
             tasks.",
            "Forward its port on the router, or ask the operators to add a reachable node as a \
             relay.",
            Some("mesh30k doctor"),
        );
    }

    explain_ineligible(why, &facts.agents);
    if let Some(row) = &facts.conviction {
        let conflict = &row.case.conflict;
        let id = row.id();
        let text = format!(
            "Agent {} has been in quarantine since {}. Reason: {}. It gets no tasks or events \
             until the fault is fixed or an operator releases it.",
            conflict.agent, conflict.at, conflict.observation
        );
        why.cause(text, Some(&format!("mesh30k mesh conflict show {id}")));
    }

    if facts.done > 0 {
        why.note(
            format!(
                "This node has completed {} recently.",
                count(facts.done as u64, "task")
            ),
            None,
        );
    }

    let has_demand = explain_demand(why, facts);
    let Some(Rank {
        agent,
        competitors,
        quicker,
        cheaper,
    }) = &facts.best
    else {
        return;
    };

    let undercutting = if *cheaper == 0 {
        String::new()
    } else {
        format!(", {cheaper} cheaper")
    };
    let reliability = match agent.reliability_ppm {
        Some(ppm) => format!("a reliability score of {}", percent(ppm)),
        None => "no reliability data".to_owned(),
    };
    let text = format!(
        "The mesh lists agent {} as active, with a latency of {} and {reliability}. Other agents \
         with the same capabilities: {competitors} ({quicker} faster{undercutting}).",
        agent.agent,
        SpanMs(agent.z_us.div_ceil(1_000)),
    );

    if has_demand && quicker + cheaper > 0 && (facts.done == 0 || facts.agents.len() == 1) {
        why.cause(
            format!("Other agents are likely to be chosen first. {text}"),
            Some("mesh30k mesh find --sort impedance"),
        );
    } else {
        why.note(text, None);
    }

    if facts.agents.len() > 1 {
        let text = format!(
            "That agent is the fastest of the {} agents on this node, so the others may rank \
             lower. To check a specific agent:",
            facts.agents.len()
        );
        why.note(text, Some("mesh30k doctor no-work AGENT"));
    }
}

/// Describes the demand for work in the mesh. Returns `false` if there is none.
fn explain_demand(why: &mut DiagnosisBuilder, facts: &Facts) -> bool {
    if !facts.kind.is_work_paid() {
        why.note(
            "Members choose a host for each task. This shows how much each one has run:",
            Some("mesh30k mesh member list"),
        );
        return true;
    }
    if !facts.offered.is_zero() {
        why.note(
            format!("Open tasks currently hold at least {}.", facts.offered),
            None,
        );
    }
    let has_demand = !facts.offered.is_zero() || facts.done > 0;
    if !has_demand {
        why.cause_with_remedy(
            "There is no demand: the mesh has no open tasks.",
            "Try running one from another node.",
            Some("mesh30k run --help"),
        );
    }
    has_demand
}

/// Describes the node's resource offer. The offer counts as a cause if it makes requesters skip or
/// avoid the node.
fn explain_offer(
    why: &mut DiagnosisBuilder,
    ResourceOffer {
        state,
        slots,
        reason,
        ..
    }: &ResourceOffer,
) {
    let slots = count((*slots).into(), "slot");
    let command = Some("mesh30k node resources");

    match state {
        OfferState::Available => why.note(
            format!("This node offers {slots} for other nodes' jobs."),
            None,
        ),
        OfferState::Busy => why.note(
            format!("This node offers only {slots}, because {reason}."),
            command,
        ),
        OfferState::Saturated => why.cause(
            format!("Requesters prefer other hosts, because {reason} here."),
            command,
        ),
        OfferState::Hot | OfferState::OnBattery => {
            why.cause(format!("This node accepts no jobs: {reason}."), command)
        }
        OfferState::Draining => why.cause(format!("This node is draining: {reason}."), command),
        OfferState::Disabled => why.cause_with_remedy(
            "This node refuses all tasks.",
            "Set `tasks.enabled = true` and restart it.",
            None,
        ),
    }
}

/// Adds causes for the agents that are ineligible for tasks, one cause per registry state.
fn explain_ineligible(why: &mut DiagnosisBuilder, agents: &[(AgentId, Option<AgentState>)]) {
    let states = [
        (
            Some(AgentState::Quarantined),
            "as quarantined",
            Some("mesh30k mesh conflict list"),
        ),
        (
            Some(AgentState::Offline),
            "as offline: no program is polling for work, or heartbeats are not arriving",
            Some("mesh30k agent list"),
        ),
        (
            Some(AgentState::Degraded),
            "as too slow for tasks",
            Some("mesh30k mesh agents --state degraded"),
        ),
        (
            None,
            "as not yet reported; the first report takes a few seconds",
            None,
        ),
    ];

    for (state, words, command) in states {
        let mut matching = agents.iter().filter(|agent| agent.1 == state);
        let Some((first, _)) = matching.next() else {
            continue;
        };
        let more = match matching.count() {
            0 => String::new(),
            more => format!(" (and {more} more of this node's {} agents)", agents.len()),
        };
        why.cause(
            format!("The mesh lists agent {first}{more} {words}."),
            command,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn local_causes_precede_lack_of_demand() {
        let output = |state, offered| {
            let facts = Facts {
                agents: vec![(AgentId(4), Some(state))],
                offered: Uftns(offered),
                ..Facts::default()
            };
            causes(|why| explain(why, &facts))
        };
        assert_eq!(output(AgentState::Active, 1), "");
        assert!(output(AgentState::Active, 0).starts_with("There is no demand"));
        assert!(
            output(AgentState::Quarantined, 0)
                .starts_with("The mesh lists agent 4 as quarantined.\nThere is no demand")
        );
        assert!(causes(|why| explain(why, &Facts::default())).starts_with("No agent"));
        let agents = vec![(AgentId(4), Some(AgentState::Active))];
        let behind_nat = Facts {
            agents,
            lacks_relay: true,
            ..Facts::default()
        };
        assert!(
            causes(|why| explain(why, &behind_nat))
                .starts_with("This node is behind NAT and has no relay")
        );
    }
}
