//! Applies the [rule for short names](mesh30k_agents_core::names) to the registry, and remembers
//! its results. Tasks and model calls share it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use mesh30k_agents_core::names::{
    Ambiguous, Claim, HostList, ModelFile, OperatorPool, Owner, OwnerList, Reach, choose, resolve,
};
use mesh30k_api::agents::AttachedRow;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, AgentId, NodeId, Skill};
use mesh30k_membership_core::agent_state::AgentState;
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
    /// The nodes that share the name, if it stands for several owners.
    pub hosts: Option<BTreeSet<NodeId>>,
    /// A suffix for the error "no agent is available". It is empty unless the rule has excluded an
    /// agent.
    pub advice: String,
}

/// Which of the agents with a name a caller wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    /// The one that the name stands for.
    #[default]
    One,
    /// Like `One`, but not this node's own.
    Remote,
    /// Each of them, as with `--all`.
    All,
}

/// An agent that has a name, and its claim to it.
#[derive(Clone, Copy, Debug)]
pub struct Namesake {
    pub agent: AgentId,
    pub host: NodeId,
    pub is_offline: bool,
    skill: Option<Skill>,
    claim: Claim,
}

/// Tells which files the servers of a model have. The registry does not know that.
pub trait ModelFiles: Send + Sync {
    /// Returns the files of those `servers` of `name` that have been described.
    fn files<'a>(
        &'a self,
        name: AgentName,
        servers: &'a [Namesake],
    ) -> BoxFuture<'a, Result<BTreeMap<AgentId, ModelFile>, StateError>>;
}

impl Context {
    /// Returns `query` with the owners that its caller has written after the `@`.
    ///
    /// # Errors
    /// Fails if an owner is no member, or if one of several has no node.
    pub fn with_owners(
        &self,
        mut query: AgentQuery,
        owners: Option<&OwnerList>,
    ) -> Result<AgentQuery, TaskError> {
        match owners {
            None => {}
            Some(OwnerList::Any) => query.pool = Some(Pool::Any),
            Some(OwnerList::Named(owners)) => match owners.as_slice() {
                [owner] => query.owner = Some(self.account_of(owner)?),
                several => query.pool = Some(Pool::Listed(self.nodes_of(several)?)),
            },
        }
        Ok(query)
    }

    /// Returns the account that `owner` stands for now.
    ///
    /// # Errors
    /// Fails if no member has the name.
    pub fn account_of(&self, owner: &Owner) -> Result<AccountId, TaskError> {
        let name = match owner {
            Owner::Account(account) => return Ok(*account),
            Owner::Member(name) => name,
        };
        let reader = self.services.ledger.reader();
        let members = reader.read(|state| query::members(state))?;
        match members.iter().find(|member| member.name == *name) {
            Some(member) => Ok(member.account),
            None => Err(TaskError::NotFound(format!(
                "no member is named {name}; write an account, or see `mesh30k mesh member list`"
            ))),
        }
    }

    fn nodes_of(&self, owners: &[Owner]) -> Result<HostList, TaskError> {
        let mut nodes = BTreeSet::new();
        for owner in owners {
            let Some(node) = self.node_of(self.account_of(owner)?)? else {
                return Err(TaskError::NotFound(format!(
                    "{owner} has no node; remove it from the list of owners"
                )));
            };
            nodes.insert(node);
        }
        HostList::try_from(nodes).map_err(|error| TaskError::Invalid(error.to_string()))
    }

    /// Fills in the owner or the pool of a query that has neither.
    ///
    /// # Errors
    /// Fails with `Conflict` if the name has several owners, and with `Unavailable` if it is a
    /// model whose hosts do not say whether they serve the same file.
    pub async fn narrow(
        self: &Arc<Self>,
        query: AgentQuery,
        wanted: Wanted,
    ) -> Result<Narrowed, TaskError> {
        let mut narrowed = Narrowed {
            query,
            hosts: None,
            advice: String::new(),
        };
        if query.owner.is_some() || query.pool.is_some() {
            return Ok(narrowed);
        }

        let others = self.others(query).await?;
        let has_guests = others.iter().any(|it| it.claim.is_temporary);
        let guest_advice = format!(
            "; temporary members do not stand in for permanent ones, so write `{query}@*` to \
             accept any member"
        );
        let Some(name) = query.name else {
            // The agents with this skill have different names, so one agent's allowlist cannot
            // restrict the others.
            if others.iter().any(|it| !it.claim.is_temporary) {
                narrowed.query.pool = Some(Pool::Permanent);
                if has_guests {
                    narrowed.advice = guest_advice;
                }
            }
            return Ok(narrowed);
        };

        let can_serve = |it: &Namesake| query.skill.is_none() || it.skill == query.skill;
        let own = self.own(name).filter(can_serve);
        let own = own.filter(|_| wanted != Wanted::Remote);
        if wanted != Wanted::All && !self.is_own_name(name) {
            let pool = self.operators_pool(name)?;
            if !pool.is_empty() && own.is_none_or(|own| pool.contains(&own.host)) {
                narrowed.hosts = Some(pool);
                return Ok(narrowed);
            }
        }

        let reach = self.resolve_name(name, &claims(&others)).await?;
        match reach {
            Reach::Only(owner) | Reach::Provisional(owner) => {
                narrowed.query.owner = Some(owner);
                if others.iter().any(|it| it.claim.owner != owner) {
                    narrowed.advice = format!(
                        "; a name that had an allowlist stands only for its owner, so write \
                         `{name}@*` to accept any member"
                    );
                }
                return Ok(narrowed);
            }
            Reach::Permanent => {
                narrowed.query.pool = Some(Pool::Permanent);
                if has_guests {
                    narrowed.advice = guest_advice;
                }
            }
            Reach::Everyone | Reach::Guest(_) => {}
        }
        if wanted == Wanted::All {
            return Ok(narrowed);
        }

        let rivals: Vec<Namesake> = others.into_iter().filter(can_serve).collect();
        let chosen = self.choose_owners(name, own, &rivals, reach).await?;
        match chosen.as_slice() {
            [] => {}
            [only] => {
                narrowed.query.owner = Some(only.claim.owner);
                if narrowed.advice.is_empty() && rivals.iter().any(|it| it.host != only.host) {
                    narrowed.advice = format!(
                        "; another member's agent is no substitute, unless you write \
                         `{name}@MEMBER`"
                    );
                }
            }
            several => narrowed.hosts = Some(several.iter().map(|it| it.host).collect()),
        }
        Ok(narrowed)
    }

    /// Returns those of `own` and `rivals` that the name stands for.
    async fn choose_owners(
        &self,
        name: AgentName,
        own: Option<Namesake>,
        rivals: &[Namesake],
        reach: Reach,
    ) -> Result<Vec<Namesake>, TaskError> {
        let mut all: Vec<Namesake> = rivals.iter().copied().chain(own).collect();
        let mut models = all.clone();
        models.retain(|it| it.claim.file != ModelFile::None);

        let may_share = own.is_none_or(|own| own.claim.file != ModelFile::None);
        if may_share
            && models.len() > 1
            && let Some(source) = self.services.model_files.get().and_then(Weak::upgrade)
        {
            let files = source.files(name, &models).await?;
            for it in &mut all {
                it.claim.file = files.get(&it.agent).copied().unwrap_or(it.claim.file);
            }
        }

        let mut others = claims(&all);
        let own = own.and_then(|_| others.pop());
        let owners = match choose(own, &others, reach) {
            Ok(owners) => owners,
            Err(Ambiguous(owners)) if others.iter().all(|it| it.file == ModelFile::Unknown) => {
                return Err(TaskError::Unavailable(format!(
                    "no host of {name} says which file it serves; try again later, or choose one \
                     of {}",
                    self.full_names(name, &owners)
                )));
            }
            Err(ambiguous) => return Err(self.refusal(name, &ambiguous)),
        };
        all.retain(|it| owners.contains(&it.claim.owner));
        Ok(all)
    }

    /// Returns the members that the operators have listed for a name.
    fn operators_pool(&self, name: AgentName) -> Result<BTreeSet<NodeId>, StateError> {
        let item = OperatorPool::item(name);
        self.services.ledger.reader().read(|state| {
            let operators = query::operators(state)?;
            let members = query::members(state)?;
            let mut pool = BTreeSet::new();
            for member in &members {
                if operators.keys.contains(&member.account_key)
                    && let Some(listing) = query::listing(state, &item.listing_id(&member.account))?
                    && let Some(OperatorPool(nodes)) = OperatorPool::of(&listing)
                {
                    pool.extend(nodes);
                }
            }
            pool.retain(|node| members.iter().any(|member| member.node == *node));
            Ok(pool)
        })
    }

    /// Returns the error for a name with several owners.
    pub(super) fn refusal(&self, name: AgentName, Ambiguous(owners): &Ambiguous) -> TaskError {
        let mut pair = self.labels(owners);
        pair.truncate(2);
        let who = if self.services.kind().is_membership_closed() {
            "members"
        } else {
            "accounts"
        };
        TaskError::Conflict(format!(
            "{} {who} have an agent named {name}; choose one of {}, or list those that may answer, \
             as in {name}@{}",
            owners.len(),
            self.full_names(name, owners),
            pair.join(",")
        ))
    }

    /// Lists some of the owners of a name, as the user would write them.
    fn full_names(&self, name: AgentName, owners: &BTreeSet<AccountId>) -> String {
        let labels = self.labels(owners).into_iter();
        let names: Vec<_> = labels.map(|owner| format!("{name}@{owner}")).collect();
        names.join(", ")
    }

    fn labels(&self, owners: &BTreeSet<AccountId>) -> Vec<String> {
        let shown = owners.iter().take(CHOICES_MAX);
        let mut labels: Vec<String> = shown.map(|owner| self.label(*owner)).collect();
        labels.sort();
        labels
    }

    /// Returns a member's name, or else the account.
    fn label(&self, owner: AccountId) -> String {
        match self.node_of(owner) {
            Ok(Some(node)) if self.services.kind().is_membership_closed() => self.name_of(node),
            _ => owner.to_string(),
        }
    }

    /// Returns whether a short name stands for this node alone. It needs no registry.
    pub fn is_own_name(&self, name: AgentName) -> bool {
        match self.own(name) {
            Some(own) => own.claim.is_restricted,
            None => self.memory.reach(name) == Reach::Only(self.services.account()),
        }
    }

    /// Returns the nodes that may serve a query, or `None` if all may. An account has at most one
    /// node.
    pub fn hosts_of(&self, query: AgentQuery) -> Result<Option<BTreeSet<NodeId>>, StateError> {
        if let Some(owner) = query.owner {
            return Ok(Some(self.node_of(owner)?.into_iter().collect()));
        }
        if query.pool != Some(Pool::Permanent) {
            return Ok(query.listed_hosts());
        }

        let reader = self.services.ledger.reader();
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
        let own = self.own(name).map(|own| own.claim);
        let mut reach =
            resolve(own, others, remembered).map_err(|ambiguous| self.refusal(name, &ambiguous))?;
        if reach == Reach::Permanent && !self.services.kind().is_membership_closed() {
            reach = Reach::Everyone;
        }

        if self.memory.set_reach(name, reach) {
            tracing::debug!(%name, ?reach, "a short name has a new meaning");
            self.save_memory().await;
        }
        Ok(reach)
    }

    fn node_of(&self, owner: AccountId) -> Result<Option<NodeId>, StateError> {
        let reader = self.services.ledger.reader();
        reader.read(|state| query::node_of_account(state, &owner))
    }

    fn has_left(&self, owner: AccountId) -> Result<bool, StateError> {
        Ok(self.node_of(owner)?.is_none() && owner != self.services.account())
    }

    fn own(&self, name: AgentName) -> Option<Namesake> {
        let attached = &self.services.attached;
        let rows = attached.callable_rows();
        let row = rows.iter().find(|row| row.name == name)?;
        let file = attached.model(row.agent).and_then(|model| model.file);
        Some(Namesake {
            agent: row.agent,
            host: self.services.me(),
            is_offline: !row.is_present,
            skill: Some(row.skill),
            claim: Claim {
                owner: row.owner,
                is_restricted: is_restricted(row),
                // A node never treats itself as a temporary member.
                is_temporary: false,
                file: file.map_or(ModelFile::None, ModelFile::Hashed),
            },
        })
    }

    /// Returns the other members' agents that match a query and allow this node, those that are
    /// online first, and then in the order of joining. A public network has no members, and pins
    /// its names instead.
    async fn others(&self, query: AgentQuery) -> Result<Vec<Namesake>, StateError> {
        let services = &self.services;
        if !services.kind().is_membership_closed() {
            return Ok(Vec::new());
        }

        let any_skill = AgentQuery {
            skill: query.skill.filter(|_| query.name.is_none()),
            ..query
        };
        let (registry, records) = find_records(self, &any_skill).await?;

        let me = services.me();
        let mut others = Vec::new();
        for record in records {
            if record.host == me || record.callers.is_some_and(|it| !it.may_contain(me)) {
                continue;
            }
            let reader = services.ledger.reader();
            let Some(member) = reader.read(|state| query::member(state, record.host))? else {
                continue;
            };

            let skill = Skill::of(record.capabilities);
            let state = registry.state(record.agent, services.mesh.now());
            others.push(Namesake {
                agent: record.agent,
                host: record.host,
                is_offline: state == Some(AgentState::Offline),
                skill,
                claim: Claim {
                    owner: member.account,
                    is_restricted: record.callers.is_some(),
                    is_temporary: member.is_temporary,
                    file: if skill == Some(Skill::Infer) {
                        ModelFile::Unknown
                    } else {
                        ModelFile::None
                    },
                },
            });
        }

        // After an agent has got a new id, the registry may still have its old one.
        others.sort_by_key(|it| (it.is_offline, it.host));
        let mut hosts = BTreeSet::new();
        others.retain(|it| hosts.insert(it.host));
        Ok(others)
    }
}

fn claims(namesakes: &[Namesake]) -> Vec<Claim> {
    namesakes.iter().map(|it| it.claim).collect()
}

fn is_restricted(row: &AttachedRow) -> bool {
    !row.allow.allows_anyone()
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
