//! Service discovery: finds the agents that serve a model, and lists all models.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::models::ModelRow;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, Skill, TimeMs, Uftns};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, RegistryView, Search, draw};
use mesh30k_models_core::calls::{
    Fit, ModelAddress, ModelInfo, Outages, Owners, Rating, RequestNeeds, agent_name_of,
};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks::TaskError;
use mesh30k_tasks::engine::{AGENT_RATE_FACTOR, Context, Namesake, Narrowed, Wanted};
use mesh30k_tasks_core::placement::sybil::median_price;
use mesh30k_tasks_core::placement::{PlacementError, PlacementRequest};
use mesh30k_tasks_core::schedule::net_mg_per_kwh;
use mesh30k_tasks_core::spec::{AgentQuery, Pool, Prefer};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::{Failure, FailureCode};
use parking_lot::Mutex;

use super::link::Link;
use crate::calls::wire::{DescribeModels, Terms};

/// Age at which a cached list of servers is refreshed in the background.
const REFRESH_MS: u64 = 1_000;
/// Age at which a cached list of servers is dropped.
const EXPIRY_MS: u64 = 10_000;
/// The list of all models is reused for this long.
const LIST_MS: u64 = 2_000;
/// Maximum number of hosts that are asked for their models, and of models per host.
pub(super) const LISTED_MAX: usize = 128;
/// Time beyond one round trip that a call waits for the hosts to describe their models. A slower
/// host's model counts as not loaded.
const ROUTING_TIME: Duration = Duration::from_millis(100);
/// Time that a lookup waits for a host that has never said which file it serves.
const FIRST_DESCRIPTION_TIME: Duration = Duration::from_secs(2);

/// An agent that serves a model, and the price that this node pays it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Server {
    pub(super) host: NodeId,
    pub(super) name: AgentName,
    pub(super) terms: Terms,
}

/// What a host has said about one of its servers.
struct Description {
    row: ModelRow,
    live_mg_per_kwh: Option<u64>,
}

struct Cached {
    at: TimeMs,
    is_refreshing: bool,
    /// This node's own server at the time of the lookup. The name's meaning depends on it.
    own: Option<AgentId>,
    servers: Vec<Server>,
    /// What the hosts of `servers` have said about their models.
    models: BTreeMap<AgentId, Description>,
}

pub(super) struct Directory {
    context: Arc<Context>,
    link: Arc<Link>,
    /// Only names that have servers are cached, so the registry bounds the size.
    remote: Mutex<BTreeMap<ModelAddress, Cached>>,
    listed: tokio::sync::Mutex<Option<(TimeMs, Vec<ModelRow>)>>,
    /// Serialises the lookups that bypass the cache, so that they cannot fill the hosts' lanes.
    fresh_list_lock: tokio::sync::Mutex<()>,
    outages: Mutex<Outages>,
}

impl Directory {
    pub(super) fn new(context: Arc<Context>, link: Arc<Link>) -> Self {
        let services = &context.services;
        // After a restart, the node's previous agents will soon attach again, so calls should wait
        // for them. Their checkpoints are the only remaining record of their names.
        let mut outages = Outages::default();
        for name in services
            .attached
            .checkpoints()
            .rows()
            .into_iter()
            .filter_map(|row| row.name)
        {
            for owners in [
                Owners::Default,
                Owners::Any,
                Owners::Only(services.account()),
            ] {
                outages.on_served(ModelAddress { name, owners }, monotonic());
            }
        }

        let outages = Mutex::new(outages);
        Self {
            context,
            link,
            remote: Mutex::default(),
            listed: tokio::sync::Mutex::default(),
            fresh_list_lock: tokio::sync::Mutex::default(),
            outages,
        }
    }

    pub(super) fn on_served(&self, address: ModelAddress) {
        self.outages.lock().on_served(address, monotonic());
    }

    /// Returns whether a model that has failed with `code` may be restarting.
    pub(super) fn is_expected(&self, address: ModelAddress, code: FailureCode) -> bool {
        self.outages.lock().is_expected(address, code, monotonic())
    }

    /// Checks that a host of the model responds, and has its agent attached. The registry learns of
    /// both with a delay.
    pub(super) async fn probe(self: &Arc<Self>, address: ModelAddress) -> Result<(), Failure> {
        let servers = self.servers(address, false).await?;
        let hosts: BTreeSet<NodeId> = servers
            .iter()
            .take(LISTED_MAX)
            .map(|server| server.host)
            .collect();

        let described = join_all(hosts.into_iter().map(|host| self.describe(host))).await;

        // A call uses the registry's id and price, which a restart may have changed.
        let is_listed = |row: &ModelRow| {
            let terms = Terms {
                agent: row.agent,
                rate: row.price_uftns,
            };
            row.name == address.name && servers.iter().any(|server| server.terms == terms)
        };

        let is_attached = described.iter().flatten().any(|it| is_listed(&it.row));
        if is_attached {
            Ok(())
        } else {
            Err(Failure::absent(format!(
                "no host has {} attached",
                address.name
            )))
        }
    }

    /// Returns the servers of a model, this node's own first. The list is never empty.
    pub(super) async fn servers(
        self: &Arc<Self>,
        address: ModelAddress,
        is_cached: bool,
    ) -> Result<Vec<Server>, Failure> {
        let services = &self.context.services;
        let own = self.own(address);
        self.context
            .executor
            .kill_switch
            .check_module(Skill::Infer.module())?;

        // On a public network, a name without an owner never goes to another owner if this node
        // serves the model itself.
        let is_short = address.owners == Owners::Default;
        let is_own_name = is_short && self.context.is_own_name(address.name);

        if own.is_some() && (is_own_name || is_short && !services.kind().is_membership_closed()) {
            return Ok(own.into_iter().collect());
        }

        // The cache may be older than this node's allowlist.
        let cached = self.cached(address);
        let remote = match cached {
            Some(servers) if is_cached && !is_own_name => Ok(servers),
            _ => self.refresh(address).await,
        };
        match (own, remote) {
            (None, Err(error)) => Err(error),
            (own, remote) => Ok(own.into_iter().chain(remote.unwrap_or_default()).collect()),
        }
    }

    /// Returns how well each of the servers from [`Self::servers`] suits a request.
    pub(super) fn fits(
        &self,
        address: ModelAddress,
        servers: &[Server],
        needs: RequestNeeds,
    ) -> Vec<(AgentId, Fit)> {
        let services = &self.context.services;
        let mut fits = Vec::new();
        for server in servers {
            let agent = server.terms.agent;
            let fit = if server.host == services.me() {
                services.attached.model(agent).map(|model| model.fit(needs))
            } else {
                self.remote
                    .lock()
                    .get(&address)
                    .and_then(|cached| cached.models.get(&agent))
                    .map(|it| it.row.model.fit(needs))
            };
            fits.push((agent, fit.unwrap_or(Fit::Cold)));
        }
        fits
    }

    /// Rates the servers from [`Self::servers`] by a preference. [`Prefer::Fast`] rates none,
    /// because the router knows their speeds.
    pub(super) fn ratings(
        &self,
        address: ModelAddress,
        servers: &[Server],
        prefer: Prefer,
    ) -> Result<BTreeMap<AgentId, Rating>, Failure> {
        let services = &self.context.services;
        let mut ratings = BTreeMap::new();
        for server in servers {
            let (measure, is_attested) = match prefer {
                Prefer::Fast => break,
                Prefer::Cheap => (server.terms.rate.0, true),
                Prefer::Green => {
                    let Some(host) = services.node(server.host) else {
                        continue;
                    };
                    let (location, intensity, renewable_ppm) =
                        services.power(&host, self.reading(address, server))?;
                    let is_trusted =
                        services.kind().trusts_reports() || server.host == services.me();
                    (
                        net_mg_per_kwh(intensity.mg_per_kwh, renewable_ppm),
                        is_trusted || location.is_attested,
                    )
                }
            };

            ratings.insert(
                server.terms.agent,
                Rating {
                    measure,
                    is_attested,
                    slots: self.slots(address, server),
                },
            );
        }
        Ok(ratings)
    }

    /// Returns the live carbon intensity of a server's host in mg/kWh, if the host has a feed.
    fn reading(&self, address: ModelAddress, server: &Server) -> Option<u64> {
        let services = &self.context.services;
        if server.host == services.me() {
            return services.live_mg_per_kwh();
        }
        self.remote
            .lock()
            .get(&address)?
            .models
            .get(&server.terms.agent)?
            .live_mg_per_kwh
    }

    /// Returns a server's number of slots, or 1 if its host has not said.
    fn slots(&self, address: ModelAddress, server: &Server) -> u32 {
        let services = &self.context.services;
        let agent = server.terms.agent;
        if server.host == services.me() {
            return services
                .attached
                .row(agent)
                .map_or(1, |row| row.slots.into());
        }
        self.remote
            .lock()
            .get(&address)
            .and_then(|cached| cached.models.get(&agent))
            .map_or(1, |it| it.row.slots)
    }

    /// Returns the `file` of a server's model, or `None` if its host has not described it.
    pub(super) fn file(&self, address: ModelAddress, server: &Server) -> Option<Option<Hash>> {
        let services = &self.context.services;
        let agent = server.terms.agent;
        if server.host == services.me() {
            return services.attached.model(agent).map(|model| model.file);
        }
        let remote = self.remote.lock();
        Some(remote.get(&address)?.models.get(&agent)?.row.model.file)
    }

    /// Returns the model of a server, or `None` if its host does not describe it in time.
    pub(super) async fn model_of(
        &self,
        name: AgentName,
        server: &Namesake,
        is_known: bool,
    ) -> Option<ModelInfo> {
        let services = &self.context.services;
        if server.host == services.me() {
            return services.attached.model(server.agent);
        }
        if server.is_offline {
            return None;
        }

        let described = if is_known {
            self.describe_quickly(server.host).await
        } else {
            let first = tokio::time::timeout(FIRST_DESCRIPTION_TIME, self.describe(server.host));
            first.await.unwrap_or_default()
        };
        let mut rows = described.into_iter().map(|it| it.row);
        rows.find(|row| row.name == name).map(|row| row.model)
    }

    /// Returns the hosts that a short name stands for, or `None` if it may stand for any.
    pub(super) async fn hosts_of(
        &self,
        name: AgentName,
    ) -> Result<Option<BTreeSet<NodeId>>, TaskError> {
        let narrowed = self.context.narrow(query_of(name), Wanted::One).await?;
        match narrowed.hosts {
            Some(hosts) => Ok(Some(hosts)),
            None => Ok(self.context.hosts_of(narrowed.query)?),
        }
    }

    /// Returns the permanent members of a private mesh, or none if the ledger cannot be read.
    pub(super) fn permanent_hosts(&self) -> BTreeSet<NodeId> {
        let query = AgentQuery {
            pool: Some(Pool::Permanent),
            ..AgentQuery::default()
        };
        let hosts = self.context.hosts_of(query);
        hosts.ok().flatten().unwrap_or_default()
    }

    /// Returns the quarantined servers on one host or on all. No search of the registry finds them.
    pub(super) async fn quarantined(&self, only_host: Option<NodeId>) -> Vec<ModelRow> {
        let services = &self.context.services;
        let agents = services.quarantined();
        let roster = services.mesh.roster();
        let hosts: BTreeSet<NodeId> = agents
            .iter()
            .filter_map(|agent| Some(roster.agents.get(agent)?.node))
            .filter(|host| only_host.is_none_or(|only| only == *host))
            .take(LISTED_MAX)
            .collect();

        let described = join_all(hosts.into_iter().map(|host| self.describe(host))).await;
        let rows = described.into_iter().flatten().map(|it| it.row);
        rows.filter(|row| agents.contains(&row.agent)).collect()
    }

    pub(super) async fn list(&self) -> Vec<ModelRow> {
        let mut listed = self.listed.lock().await;
        if let Some((_, rows)) = listed
            .as_ref()
            .filter(|(at, _)| monotonic().since_ms(*at) < LIST_MS)
        {
            return rows.clone();
        }
        let rows = self.ask_hosts().await;
        *listed = Some((monotonic(), rows.clone()));
        rows
    }

    /// Like [`Self::list`], but always asks the hosts. Calls keep using the cache meanwhile.
    pub(super) async fn fresh_list(&self) -> Vec<ModelRow> {
        let _guard = self.fresh_list_lock.lock().await;
        let rows = self.ask_hosts().await;
        *self.listed.lock().await = Some((monotonic(), rows.clone()));
        rows
    }

    async fn ask_hosts(&self) -> Vec<ModelRow> {
        let services = &self.context.services;
        let query = Query {
            capabilities: Skill::Infer.capabilities(),
            ..Query::default()
        };
        let search = Search {
            query,
            ..Search::default()
        };
        let suffices = |registry: &RegistryView| {
            search.matches(registry, services.mesh.now()).len() >= LISTED_MAX
        };
        let registry = services
            .mesh
            .find_hosts(&search, &mut Breadth::Medium, suffices)
            .await;
        let records = search.matches(&registry, services.mesh.now());

        let named = records.iter().filter(|record| record.name.is_some());
        let hosts = hosts_to_ask(services.me(), named.map(|record| record.host).collect());
        let described = join_all(hosts.into_iter().map(|host| self.describe(host))).await;
        let mut rows: Vec<ModelRow> = described.into_iter().flatten().map(|it| it.row).collect();

        // A host describes a new agent before the registry has it, but a call needs the registry.
        let registered: BTreeSet<_> = records
            .iter()
            .map(|record| (record.agent, record.name))
            .collect();
        rows.retain(|row| {
            row.host == services.me() || registered.contains(&(row.agent, Some(row.name)))
        });

        rows.sort_by(|a, b| (&a.model.id, a.agent).cmp(&(&b.model.id, b.agent)));
        rows
    }

    async fn describe_quickly(&self, host: NodeId) -> Vec<Description> {
        let limit = ROUTING_TIME
            + self
                .context
                .services
                .mesh
                .transport()
                .round_trip_timeout(host);
        tokio::time::timeout(limit, self.describe(host))
            .await
            .unwrap_or_default()
    }

    async fn describe(&self, host: NodeId) -> Vec<Description> {
        let served = match self.link.send(host, DescribeModels).await {
            Ok(served) => served,
            Err(error) => {
                tracing::debug!(%host, ?error, "a host did not describe its models");
                return Vec::new();
            }
        };
        let services = &self.context.services;
        let roster = self.context.services.ledger.reader().roster();

        let mut descriptions = Vec::new();
        for served in served.into_iter().take(LISTED_MAX) {
            // A host may describe only the agents that the roster places on it.
            let agent = served.terms.agent;
            if roster.agents.get(&agent).is_none_or(|it| it.node != host) {
                continue;
            }
            let (Ok(name), Some(node)) = (agent_name_of(&served.model.id), roster.nodes.get(&host))
            else {
                continue;
            };

            let price_uftns = if host == services.me() {
                Uftns::ZERO
            } else {
                served.terms.rate
            };
            let row = ModelRow {
                model: served.model,
                name,
                agent,
                host,
                owner: node.record.account,
                price_uftns,
                slots: served.slots,
                queued: served.queued,
                tokens_per_s: served.tokens_per_s,
            };
            descriptions.push(Description {
                row,
                live_mg_per_kwh: served.live_mg_per_kwh,
            });
        }
        descriptions
    }

    fn own(&self, ModelAddress { name, owners }: ModelAddress) -> Option<Server> {
        let services = &self.context.services;
        let mut rows = services.attached.callable_rows().into_iter();
        let row =
            rows.find(|row| row.is_present && (row.name, row.skill) == (name, Skill::Infer))?;
        let is_allowed = owners.admits(services.me(), row.owner);
        is_allowed.then_some(Server {
            host: services.me(),
            name,
            terms: Terms {
                agent: row.agent,
                rate: Uftns::ZERO,
            },
        })
    }

    fn cached(self: &Arc<Self>, address: ModelAddress) -> Option<Vec<Server>> {
        let own = self.own(address).map(|server| server.terms.agent);
        let mut remote = self.remote.lock();
        let now = monotonic();
        remote.retain(|_, cached| now.since_ms(cached.at) < EXPIRY_MS);
        let cached = remote.get_mut(&address).filter(|it| it.own == own)?;
        if now.since_ms(cached.at) >= REFRESH_MS
            && !std::mem::replace(&mut cached.is_refreshing, true)
        {
            let directory = Arc::clone(self);
            spawn("model-directory", async move {
                if let Err(error) = directory.refresh(address).await {
                    tracing::debug!(model = %address.name, %error, "cannot refresh a model's servers");
                }
            });
        }
        Some(cached.servers.clone())
    }

    async fn refresh(&self, address: ModelAddress) -> Result<Vec<Server>, Failure> {
        let own = self.own(address).map(|server| server.terms.agent);
        let lookup = Box::pin(self.find(address)).await;
        match &lookup {
            Ok(servers) => {
                let models = Box::pin(self.models_of(address, servers)).await;
                let cached = Cached {
                    at: monotonic(),
                    is_refreshing: false,
                    own,
                    servers: servers.clone(),
                    models,
                };
                self.remote.lock().insert(address, cached)
            }
            Err(_) => self.remote.lock().remove(&address),
        };
        lookup
    }

    /// Asks the hosts of `servers` about their models, unless there is nothing to choose from.
    async fn models_of(
        &self,
        address: ModelAddress,
        servers: &[Server],
    ) -> BTreeMap<AgentId, Description> {
        if servers.len() < 2 && self.own(address).is_none() {
            return BTreeMap::new();
        }
        let hosts: BTreeSet<NodeId> = servers
            .iter()
            .take(LISTED_MAX)
            .map(|server| server.host)
            .collect();
        let described = join_all(hosts.into_iter().map(|host| self.describe_quickly(host))).await;
        let mut models = BTreeMap::new();
        for description in described.into_iter().flatten() {
            if description.row.name == address.name {
                models.insert(description.row.agent, description);
            }
        }
        models
    }

    /// Looks in the registry for the servers on other nodes whose price is near the median.
    async fn find(
        &self,
        ModelAddress { name, owners }: ModelAddress,
    ) -> Result<Vec<Server>, Failure> {
        let context = &self.context;
        let services = &self.context.services;
        let mut query = query_of(name);
        match owners {
            Owners::Only(owner) => query.owner = Some(owner),
            Owners::Listed(hosts) => query.pool = Some(Pool::Listed(hosts)),
            Owners::Any => query.pool = Some(Pool::Any),
            Owners::Default => {}
        }

        // If no host describes its model, the registry may know why, such as a freeze.
        let mut silence = None;
        let narrowed = match Box::pin(context.narrow(query, Wanted::One)).await {
            Err(TaskError::Unavailable(reason)) => {
                silence = Some(Failure::absent(reason));
                Narrowed {
                    query,
                    hosts: None,
                    advice: String::new(),
                }
            }
            narrowed => narrowed?,
        };
        let Narrowed {
            mut query,
            hosts,
            advice,
        } = narrowed;
        if owners == Owners::Default
            && query.owner.is_none()
            && !services.kind().is_membership_closed()
        {
            query.owner = context.pinned_owner(query).await?;
        }

        let request = PlacementRequest {
            capabilities: Skill::Infer.capabilities(),
            name: Some(name),
            hosts: hosts.or(context.hosts_of(query)?),
            excluded: [services.me()].into(),
            ..PlacementRequest::default()
        };
        let agents = context
            .shortlist(&request, Prefer::Fast, &mut Breadth::Narrow)
            .await?;
        let agents = agents.map_err(|error| match error {
            PlacementError::NoAgent => Failure::not_found(format!(
                "no agent serves {name}; see `mesh30k model list`{advice}"
            )),
            PlacementError::Inactive {
                state: AgentState::Offline,
                ..
            } => Failure::absent(format!("{name} is not available: {error}{advice}")),
            error => {
                Failure::from(error).reworded(|reason| format!("{name} is not available: {reason}"))
            }
        })?;

        if let Some(failure) = silence {
            return Err(failure);
        }

        // A server that costs far more than the median is never chosen.
        let median = median_price(
            agents
                .iter()
                .map(|(record, it)| (Uftns(record.price_uftns), it.bond))
                .collect(),
        );
        let rate_max = median
            .unwrap_or_default()
            .0
            .saturating_mul(AGENT_RATE_FACTOR);
        let affordable = agents
            .into_iter()
            .map(|(record, _)| record)
            .filter(|record| record.price_uftns <= rate_max);
        Ok(affordable
            .map(|record| Server {
                host: record.host,
                name,
                terms: Terms {
                    agent: record.agent,
                    rate: Uftns(record.price_uftns),
                },
            })
            .collect())
    }
}

fn query_of(name: AgentName) -> AgentQuery {
    AgentQuery {
        skill: Some(Skill::Infer),
        name: Some(name),
        ..AgentQuery::default()
    }
}

/// Returns this node and as many of `hosts` as fit in [`LISTED_MAX`]. The sample is pseudo-random
/// per node, so that hosts cannot fill the list by claiming to be the fastest.
fn hosts_to_ask(me: NodeId, mut hosts: Vec<NodeId>) -> BTreeSet<NodeId> {
    hosts.retain(|host| *host != me);
    hosts.sort_by_key(|host| draw(me, host.0));
    hosts.dedup();
    hosts.into_iter().take(LISTED_MAX - 1).chain([me]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The registry lists hosts by the speed that they report.
    #[test]
    fn reported_speed_wins_no_place_in_the_list_of_models() {
        let me = NodeId(0);
        let asked = hosts_to_ask(me, (0..1_000).map(NodeId).collect());
        assert!(asked.len() == LISTED_MAX && asked.contains(&me));
        assert_eq!(
            hosts_to_ask(me, (0..1_000).rev().map(NodeId).collect()),
            asked
        );
    }
}
