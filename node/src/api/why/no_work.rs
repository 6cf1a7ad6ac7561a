//! Why this node's agents get no work: they can't be chosen, nobody asks, or others are chosen first.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use mesh30k_api::conflicts::ConflictRow;
use mesh30k_api::troubles::{Severity, Trouble, TroubleKind};
use mesh30k_api::why::Explanation;
use mesh30k_core::registry::{AgentState, Query, Record};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AgentId, Capabilities, SpanMs, Uftns, period_of};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{begin, count, keeps_from_serving};
use crate::api::extract::Params;
use crate::api::problem::ApiError;
use crate::api::state::{ApiState, Member};
use crate::api::status::look;
use crate::conflicts::CaseFilter;

/// The cases of an agent among which the one that holds it is looked for; open ones come first.
const CASES_MAX: u16 = 64;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichAgent {
    /// Name or number of one of this node's agents; all of them when not given.
    agent: Option<String>,
}

#[derive(Default)]
struct Facts {
    is_disabled: bool,
    /// Those that take tasks or are in quarantine, as the registry has them.
    agents: Vec<(AgentId, Option<AgentState>)>,
    /// What keeps the first of them in quarantine.
    conviction: Option<ConflictRow>,
    best: Option<Rank>,
    /// Parts done on this node that it remembers.
    done: usize,
    /// In all open escrows.
    offered: Uftns,
    was_work_paid_today: bool,
}

/// An agent among the active ones that can do the same.
struct Rank {
    agent: Arc<Record>,
    rivals: usize,
    quicker: usize,
    cheaper: usize,
}

pub(super) async fn answer(
    State(state): State<ApiState>,
    Params(which): Params<WhichAgent>,
) -> Result<Json<Explanation>, ApiError> {
    let status = look(&state);
    let Ok(member) = state.member() else { return Ok(Json(begin(&status, keeps_from_serving))) };
    let own = own_agents(member, which.agent.as_deref())?;
    let covers =
        |trouble: &Trouble| trouble.scope.is_some_and(|scope| own.iter().any(|one| scope.covers(one.id, one.cluster)));
    let mut why = begin(&status, |trouble| {
        keeps_from_serving(trouble)
            || covers(trouble)
            || (trouble.kind, trouble.severity) == (TroubleKind::Mode, Severity::Fail)
    });
    let demand = state.ledger().read(|state| {
        let today = query::period(state, period_of(query::tip(state)?.time))?.unwrap_or_default();
        Ok::<_, StateError>((query::totals(state)?.escrows, !today.weight.is_zero()))
    });
    let (offered, was_work_paid_today) = demand.map_err(|error| ApiError::internal(&error))?;
    let (registry, now) = (member.mesh.registry(), member.mesh.now());
    let agents: Vec<_> = own.iter().map(|one| (one.id, registry.state(one.id, now))).collect();
    let active = agents.iter().filter(|(_, state)| *state == Some(AgentState::Active));
    let quickest = active.filter_map(|(id, _)| registry.get(*id)).min_by_key(|record| record.z_us).cloned();
    let best = match quickest {
        Some(agent) => Some(rank(member, agent).await),
        None => None,
    };
    let conviction = match agents.iter().find(|(_, state)| *state == Some(AgentState::Quarantined)) {
        Some((agent, _)) => conviction(member, *agent).await,
        None => None,
    };
    let (is_disabled, done) = (!member.tasks.is_enabled(), member.tasks.done_here().len());
    explain(&mut why, &Facts { is_disabled, agents, conviction, best, done, offered, was_work_paid_today });
    Ok(Json(why))
}

/// Those that are meant, and take tasks or are kept from everything.
fn own_agents(member: &Member, named: Option<&str>) -> Result<Vec<AgentRecord>, ApiError> {
    let (roster, attached) = (member.mesh.roster(), member.attached.rows());
    let name_of =
        |agent: &AgentRecord| attached.iter().find(|row| row.agent == agent.id).map(|row| row.name.to_string());
    let is_meant = |agent: &&AgentRecord| {
        named.is_none_or(|named| agent.id.to_string() == named || name_of(agent).as_deref() == Some(named))
    };
    let mut own: Vec<AgentRecord> = roster.hosted_by(member.mesh.me()).filter(is_meant).copied().collect();
    if named.is_some() && own.is_empty() {
        return Err(ApiError::not_found(
            "this node hosts no such agent; see `mesh30k agent list`, or ask its host with --api",
        ));
    }
    let (registry, now) = (member.mesh.registry(), member.mesh.now());
    let is_quarantined = |agent: &AgentRecord| registry.state(agent.id, now) == Some(AgentState::Quarantined);
    own.retain(|it| it.capabilities.contains(Capabilities::COMPUTE) || name_of(it).is_some() || is_quarantined(it));
    Ok(own)
}

async fn conviction(member: &Member, agent: AgentId) -> Option<ConflictRow> {
    let filter = CaseFilter { all: false, agent: Some(agent), limit: CASES_MAX };
    member.conflicts.list(None, filter).await.ok()?.conflicts.into_iter().find(|row| row.case.quarantines())
}

async fn rank(member: &Member, agent: Arc<Record>) -> Rank {
    let capabilities = if agent.name.is_some() { agent.capabilities } else { Capabilities::COMPUTE };
    let query = Query { capabilities, n: usize::MAX, state: Some(AgentState::Active), ..Query::default() };
    let mut rivals = member.mesh.find(&query).await;
    rivals.retain(|rival| rival.agent != agent.agent);
    let quicker = rivals.iter().filter(|rival| rival.z_us < agent.z_us).count();
    let cheaper = rivals.iter().filter(|rival| rival.price_uftns < agent.price_uftns).count();
    Rank { agent, rivals: rivals.len(), quicker, cheaper }
}

fn explain(why: &mut Explanation, facts: &Facts) {
    if facts.is_disabled {
        why.cause("This node refuses all tasks: set `tasks.enabled = true`, and start it again.", None);
    }
    if facts.agents.is_empty() {
        return why.cause(
            "No agent that takes tasks is among those meant. Attach a program or a model.",
            Some("mesh30k agent attach --help"),
        );
    }
    unfit(why, &facts.agents);
    if let Some(row) = &facts.conviction {
        let (conflict, id) = (&row.case.conflict, row.id());
        let text = format!(
            "Agent {} is there since {} for: {}. Until that is mended, or an operator releases it, it gets no tasks and no events.",
            conflict.agent, conflict.at, conflict.observation
        );
        why.cause(text, Some(&format!("mesh30k conflict show {id}")));
    }
    if facts.done > 0 {
        why.fact(format!("This node has done {} lately.", count(facts.done as u64, "task")), None);
    }
    let has_demand = facts.was_work_paid_today || !facts.offered.is_zero() || facts.done > 0;
    if has_demand {
        let paid = if facts.was_work_paid_today { "Work was paid in the mesh today. " } else { "" };
        why.fact(format!("{paid}Open tasks and orders hold {} now.", facts.offered), None);
    } else {
        let text = "Nobody is asking right now: no task is open in the whole mesh. Try one of your own.";
        why.cause(text, Some("mesh30k task run hello --key KEY"));
    }
    let Some(Rank { agent, rivals, quicker, cheaper }) = &facts.best else { return };
    let text = format!(
        "The mesh lists agent {} as active: it needs {} and is {} % reliable. Others that can do the same: {rivals}, of them {quicker} quicker \
         and {cheaper} cheaper.",
        agent.agent,
        SpanMs(agent.z_us.div_ceil(1_000)),
        agent.reliability_ppm / 10_000
    );
    if has_demand && quicker + cheaper > 0 && (facts.done == 0 || facts.agents.len() == 1) {
        why.cause(format!("Others are likely to be chosen first. {text}"), Some("mesh30k mesh find --order impedance"));
    } else {
        why.fact(text, None);
    }
    if facts.agents.len() > 1 {
        let text =
            format!("That is the quickest of the {} here; others may be passed over. Name one:", facts.agents.len());
        why.fact(text, Some("mesh30k why no-work AGENT"));
    }
}

/// Those that the registry does not offer to anybody.
fn unfit(why: &mut Explanation, agents: &[(AgentId, Option<AgentState>)]) {
    let states = [
        (Some(AgentState::Quarantined), "in quarantine", Some("mesh30k conflict list")),
        (
            Some(AgentState::Offline),
            "as offline: no program asks for work, or heartbeats don't arrive",
            Some("mesh30k agent list"),
        ),
        (Some(AgentState::Degraded), "as too slow for tasks", Some("mesh30k mesh agents --state degraded")),
        (None, "without a report so far, which takes some seconds", None),
    ];
    for (state, words, command) in states {
        let mut alike = agents.iter().filter(|agent| agent.1 == state);
        let Some((first, _)) = alike.next() else { continue };
        let more = match alike.count() {
            0 => String::new(),
            more => format!(" and {more} more of the {} here", agents.len()),
        };
        why.cause(format!("The mesh lists agent {first}{more} {words}."), command);
    }
}

#[cfg(test)]
mod tests {
    use super::super::causes;
    use super::*;

    #[test]
    fn what_is_wrong_here_comes_before_a_lack_of_demand() {
        let said = |state, offered| {
            let facts = Facts { agents: vec![(AgentId(4), Some(state))], offered: Uftns(offered), ..Facts::default() };
            causes(|why| explain(why, &facts))
        };
        assert_eq!(said(AgentState::Active, 1), "");
        assert!(said(AgentState::Active, 0).starts_with("Nobody is asking"));
        assert!(said(AgentState::Quarantined, 0).starts_with("The mesh lists agent 4 in quarantine.\nNobody"));
        assert!(causes(|why| explain(why, &Facts::default())).starts_with("No agent"));
    }
}
