//! Applies the [rule for short names](mesh30k_agents_core::names) to the registry, and remembers
//! its results. Tasks and model calls share it.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use mesh30k_agents_core::names::{Ambiguous, Claim, Reach, resolve};
use mesh30k_api::agents::AttachedRow;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, NodeId};
use mesh30k_tasks_core::spec::{AgentQuery, Pool};
use mesh30k_types::agent_name::AgentName;
use tokio::sync::watch;

use super::find_records;
use crate::requester::context::Context;
use crate::requester::error::TaskError;

/// Maximum number of full names in an error.
const CHOICES_MAX: usize = 8;

/// A query that says which members may serve it.
pub struct Narrowed {
    pub query: AgentQuery,
    /// A suffix for the error "no agent is available". It is empty unless the rule has excluded an
    /// agent.
    pub advice: String,
}

impl Context {
    /// Fills in the owner or the pool of a query that has neither.
    ///
    /// # Errors
    /// Fails if several members use a restricted name.
    pub async fn narrow(self: &Arc<Self>, query: AgentQuery) -> Result<Narrowed, TaskError> {
        let mut narrowed = Narrowed {
            query,
            advice: String::new(),
        };
        if query.owner.is_some() || query.pool.is_some() {
            return Ok(narrowed);
        }

        let mut others = self.claims_of_others(query).await?;
        let reach = match query.name {
            Some(name) => self.resolve_name(name, &others).await?,
            // The agents with this skill have different names, so one agent's allowlist cannot
            // restrict the others.
            None if others.iter().any(|claim| !claim.is_temporary) => Reach::Permanent,
            None => Reach::Everyone,
        };

        let reason = match reach {
            Reach::Everyone => return Ok(narrowed),
            Reach::Permanent => {
                narrowed.query.pool = Some(Pool::Permanent);
                others.retain(|claim| claim.is_temporary);
                "temporary members do not stand in for permanent ones"
            }
            Reach::Only(owner) | Reach::Provisional(owner) => {
                narrowed.query.owner = Some(owner);
                others.retain(|claim| claim.owner != owner);
                "a name that had an allowlist stands only for its owner"
            }
        };
        if !others.is_empty() {
            narrowed.advice = format!("; {reason}, so write `{query}@*` to accept any member");
        }
        Ok(narrowed)
    }

    /// Returns whether a short name stands for this node alone. It needs no registry.
    pub fn is_own_name(&self, name: AgentName) -> bool {
        match self.own_claim(name) {
            Some(own) => own.is_restricted,
            None => self.memory.reach(name) == Reach::Only(self.services.account()),
        }
    }

    /// Returns the nodes that may serve a query, or `None` if all may. An account has at most one
    /// node.
    pub fn hosts_of(&self, query: AgentQuery) -> Result<Option<BTreeSet<NodeId>>, StateError> {
        let reader = self.services.ledger.reader();
        if let Some(owner) = query.owner {
            let node = reader.read(|state| query::node_of_account(state, &owner))?;
            return Ok(Some(node.into_iter().collect()));
        }
        if query.pool != Some(Pool::Permanent) {
            return Ok(None);
        }

        let members = reader.read(|state| query::members(state))?;
        let permanent = members.iter().filter(|member| !member.is_temporary);
        let nodes = permanent.map(|member| member.node);
        Ok(Some(nodes.chain([self.services.me()]).collect()))
    }

    async fn resolve_name(
        self: &Arc<Self>,
        name: AgentName,
        others: &[Claim],
    ) -> Result<Reach, TaskError> {
        let remembered = match self.memory.reach(name) {
            Reach::Only(owner) | Reach::Provisional(owner) if self.has_left(owner)? => {
                Reach::Everyone
            }
            remembered => remembered,
        };
        let mut reach =
            resolve(self.own_claim(name), others, remembered).map_err(|Ambiguous(owners)| {
                TaskError::Conflict(format!(
                    "{} members have an agent named {name}, and a name with an allowlist is never \
                     pooled; choose one of {}, or write `{name}@*` to accept any",
                    owners.len(),
                    full_names(name, &owners)
                ))
            })?;
        if reach == Reach::Permanent && !self.services.kind().is_membership_closed() {
            reach = Reach::Everyone;
        }

        if self.memory.set_reach(name, reach) {
            tracing::debug!(%name, ?reach, "a short name has a new meaning");
            self.save_memory().await;
        }
        Ok(reach)
    }

    fn has_left(&self, owner: AccountId) -> Result<bool, StateError> {
        let reader = self.services.ledger.reader();
        let node = reader.read(|state| query::node_of_account(state, &owner))?;
        Ok(node.is_none() && owner != self.services.account())
    }

    fn own_claim(&self, name: AgentName) -> Option<Claim> {
        let rows = self.services.attached.callable_rows();
        let row = rows.iter().find(|row| row.name == name)?;
        Some(Claim {
            owner: row.owner,
            is_restricted: is_restricted(row),
            // A node never treats itself as a temporary member.
            is_temporary: false,
        })
    }

    /// Returns the other members' agents that match a query and allow this node. A public network
    /// has no members, and pins its names instead.
    async fn claims_of_others(&self, query: AgentQuery) -> Result<Vec<Claim>, StateError> {
        let services = &self.services;
        if !services.kind().is_membership_closed() {
            return Ok(Vec::new());
        }

        let any_skill = AgentQuery {
            skill: query.skill.filter(|_| query.name.is_none()),
            ..query
        };
        let (_, records) = find_records(self, &any_skill).await?;

        let me = services.me();
        let mut claims = Vec::new();
        for record in records {
            if record.host == me || record.callers.is_some_and(|it| !it.may_contain(me)) {
                continue;
            }
            let reader = services.ledger.reader();
            let member = reader.read(|state| query::member(state, record.host))?;
            claims.extend(member.map(|member| Claim {
                owner: member.account,
                is_restricted: record.callers.is_some(),
                is_temporary: member.is_temporary,
            }));
        }
        Ok(claims)
    }
}

fn is_restricted(row: &AttachedRow) -> bool {
    !row.allow.allows_anyone()
}

/// Lists some of the owners of a name, as the user would write them.
pub(super) fn full_names(name: AgentName, owners: &BTreeSet<AccountId>) -> String {
    let names: Vec<_> = owners
        .iter()
        .take(CHOICES_MAX)
        .map(|owner| format!("{name}@{owner}"))
        .collect();
    names.join(", ")
}

/// Resolves this node's own restricted names as soon as they are attached, so that they stay its
/// own even if they are detached before their first call.
pub(crate) async fn remember_own(context: Weak<Context>, mut registered: watch::Receiver<()>) {
    while let Some(context) = context.upgrade() {
        for row in context.services.attached.callable_rows() {
            let was_restricted = context.memory.reach(row.name) == Reach::Only(row.owner);
            if is_restricted(&row) != was_restricted
                && let Err(error) = context.resolve_name(row.name, &[]).await
            {
                tracing::warn!(name = %row.name, %error, "cannot remember who serves a name");
            }
        }

        drop(context);
        if registered.changed().await.is_err() {
            return;
        }
    }
}
