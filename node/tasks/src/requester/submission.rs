//! Checks a new task, and decides who pays, which agents it means and which listing it names.
//!
//! The submodules resolve names, expand `all` into parts, and apply the rights and quotas of
//! tokens.

pub(super) mod commitments;
mod expansion;
pub(super) mod names;
pub(super) mod new_task;
pub(super) mod outlook;
pub(super) mod token_rights;
pub(super) mod turns;
pub(super) mod uploads;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents::takes_no_jobs;
use mesh30k_agents_core::names::Ambiguous;
use mesh30k_blobs::{BlobError, BlobLease, Blobs, DistinctLeases};
use mesh30k_ledger::features::market::Item;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{
    AccountId, AgentId, Capabilities, Hash, NetworkKind, NodeId, Skill, Uftns,
};
use mesh30k_membership_core::agent_state::AgentState;
use mesh30k_membership_core::registry::{Breadth, Query, Record, RegistryView, Search};
use mesh30k_runtime::clock::monotonic;
use mesh30k_sandbox::check_module_header;
use mesh30k_tasks_core::placement::PlacementError;
use mesh30k_tasks_core::placement::sybil::median_price;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::spec::{
    AgentQuery, MAX_COST_DEFAULT, Pool, Prefer, Program, TaskSpec, Verify,
};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::Caller;
use mesh30k_types::native::Environment;

use self::expansion::expand;
use self::names::{Narrowed, Wanted};
use super::context::Context;
use super::error::TaskError;
use crate::services::{blocking, now};

/// A host may ask at most this many times the reference price for a job.
pub(super) const JOB_RATE_FACTOR: u64 = 8;
/// An agent may ask at most this many times the median price of the agents that matched when the
/// task was submitted.
pub const AGENT_RATE_FACTOR: u64 = 2;
/// How long to wait for a newly attached agent to appear in the registry.
const AGENT_WAIT_MS: u64 = 6_000;
const AGENT_POLL: Duration = Duration::from_millis(200);

/// How [`find_agents`] searches.
#[derive(Clone, Copy, Default)]
pub(super) struct AgentSearch<'a> {
    /// The nodes that the task may use. If empty, it may use any.
    hosts: &'a [NodeId],
    /// Whether the task must run on another node.
    is_remote: bool,
    /// How long to wait for an agent to appear.
    wait_ms: u64,
    /// Whether all members with the agent share the task, including those that are offline now.
    is_pooled: bool,
    /// Whether the task is a batch. A batch is shared even with members who charge for what this
    /// node's own agent does for free.
    is_batch: bool,
    /// Whether agents that are known but absent count if none is available.
    accepts_absent: bool,
    /// Whether the task runs once on every agent that matches.
    is_for_all: bool,
}

/// The result of [`search_agents`].
struct FoundAgents {
    /// The query, with its skill, and with its owner if it has only one.
    query: AgentQuery,
    /// The nodes that share the query's short name.
    hosts: Option<BTreeSet<NodeId>>,
    median_price: Uftns,
}

/// An attached agent that matches a query.
#[derive(Clone, Copy)]
struct Seller {
    owner: AccountId,
    skill: Skill,
    price: Uftns,
}

/// Returns the submission of a task, without the name and the advance of its token.
pub(super) async fn prepare(
    context: &Arc<Context>,
    mut spec: TaskSpec,
    skipped_agents: &BTreeSet<AgentId>,
    submitter: Caller,
) -> Result<Submission, TaskError> {
    complete_options(&mut spec, context.services.me(), context.services.kind())?;

    let services = &context.services;
    let options = &spec.options;
    if let Some(host) = options
        .hosts
        .iter()
        .find(|host| services.node(**host).is_none())
    {
        return Err(TaskError::NotFound(format!(
            "node {host} is not registered; see `mesh30k mesh nodes`"
        )));
    }
    if options
        .mandate
        .as_ref()
        .is_some_and(|mandate| mandate.terms.spender != services.account())
    {
        return Err(TaskError::Invalid(format!(
            "the mandate must name this node's account {}",
            services.account()
        )));
    }

    let payer = options
        .mandate
        .as_ref()
        .map_or_else(|| services.account(), |mandate| mandate.terms.payer);

    // Decide which agents may take the task, and the highest rate that it accepts.
    let mut sharing_hosts = None;
    let (agents, rate_max) = match &spec.program {
        Program::Wasm(_) => (
            None,
            services.reference_rate()?.0.saturating_mul(JOB_RATE_FACTOR),
        ),
        Program::Native(_) => (None, 0),
        Program::Agent(query) => {
            let is_pooled = services.kind().is_membership_closed()
                && spec.is_patient()
                && !options.at_most_once;
            let is_batch = spec.is_batch();
            let is_remote = !options.allows(services.me());
            let hosts = &options.hosts;
            let accepts_absent = spec.awaits_agent();
            let search = AgentSearch {
                hosts,
                is_remote,
                wait_ms: AGENT_WAIT_MS,
                is_pooled,
                is_batch,
                accepts_absent,
                is_for_all: options.all,
            };

            // A caller who names the hosts has chosen the pool.
            let query = AgentQuery {
                pool: query.pool.or((!hosts.is_empty()).then_some(Pool::Any)),
                ..*query
            };
            let found = Box::pin(search_agents(context, query, search)).await?;
            let mut agents = found.query;
            let median = found.median_price;
            sharing_hosts = found.hosts;
            if options.all && services.kind().is_membership_closed() {
                // This node's own agent must not hide those of the other members.
                let narrowed = Box::pin(context.narrow(query, Wanted::All)).await?;
                agents.owner = narrowed.query.owner;
            }

            // A token or a login must not choose what a short name means for the node's owner.
            let may_pin = !services.kind().is_membership_closed()
                && (submitter.has_owner_rights() || query.owner.is_none());
            if may_pin {
                context.pin(agents).await;
            }
            (Some(agents), median.0.saturating_mul(AGENT_RATE_FACTOR))
        }
    };

    let listing = services
        .ledger
        .reader()
        .read(|state| find_listing(state, &payer, &spec.program, agents))?;
    let max_cost = options.max_cost_uftns.unwrap_or(MAX_COST_DEFAULT);
    // A member that takes the name later gets no part of this task.
    spec.options.hosts.extend(sharing_hosts.unwrap_or_default());
    let pins = expand(context, &mut spec, agents, skipped_agents, submitter).await?;
    let submission = Submission {
        spec,
        pins,
        at: now(),
        requester: services.me(),
        payer,
        agents,
        listing,
        rate_max: Uftns(rate_max),
        max_cost,
        sequence: 0,
        submitter,
        advance: Uftns::ZERO,
        token_name: None,
    };

    context
        .executor
        .kill_switch
        .check_module(submission.program().0)
        .map_err(|denied| TaskError::Conflict(denied.to_string()))?;
    Ok(submission)
}

/// Fills in the options that depend on the kind of mesh. Refuses secrets that a stranger could
/// receive.
fn complete_options(spec: &mut TaskSpec, me: NodeId, kind: NetworkKind) -> Result<(), TaskError> {
    if !kind.is_membership_closed()
        && let Some(option) = spec.program.connectivity().option()
    {
        return Err(TaskError::Invalid(format!(
            "{option} works only in a private mesh"
        )));
    }

    if spec.options.streams_stdin && !kind.is_membership_closed() {
        return Err(TaskError::Invalid(
            "`streams_stdin` works only in a private mesh".to_owned(),
        ));
    }

    if matches!(spec.program, Program::Native(_)) {
        spec.options.verify = Some(Verify::Never);
        // Any stranger could accept a native job, read its inputs and forge its results.
        if spec.options.hosts.is_empty() && !kind.is_membership_closed() {
            if spec.options.all {
                return Err(TaskError::Invalid(
                    "on a public network, --all would send a native job to strangers; name hosts \
                     with --host"
                        .to_owned(),
                ));
            }
            spec.options.hosts = vec![me];
        }
    }

    if !spec.options.secrets.is_empty()
        && spec.options.hosts.is_empty()
        && !kind.is_membership_closed()
    {
        return Err(TaskError::Invalid(
            "on a public network, any stranger could read this task's secrets; name hosts with \
             --host, or use --local"
                .to_owned(),
        ));
    }

    spec.options
        .verify
        .get_or_insert(if kind.trusts_reports() || spec.options.is_group() {
            Verify::Never
        } else {
            Verify::Sampled
        });

    if spec.options.within_ms.is_some() {
        spec.options.prefer = Prefer::Green;
    }
    Ok(())
}

/// Returns the listing from which `payer` bought the program, or the listing of an agent whose
/// owner is known.
fn find_listing(
    state: &dyn StateRead,
    payer: &AccountId,
    program: &Program,
    agents: Option<AgentQuery>,
) -> Result<Option<Hash>, StateError> {
    if let Program::Wasm(program) = program {
        return query::bought_program(state, payer, &program.module.hash);
    }
    let Some((name, owner)) = agents.and_then(|agents| agents.name.zip(agents.owner)) else {
        return Ok(None);
    };
    let id = Item::Agent(name.to_string()).listing_id(&owner);
    Ok(query::listing(state, &id)?.map(|_| id))
}

/// Puts inputs into the blob store. The leases prevent their eviction.
pub(super) async fn store_inputs(
    context: &Context,
    inputs: Arc<[Vec<u8>]>,
) -> Result<Vec<BlobLease>, TaskError> {
    let blobs = context.services.blobs.clone();
    let me = context.services.me();
    let stored = blocking(move || {
        inputs
            .iter()
            .map(|bytes| blobs.put(me, bytes))
            .collect::<Result<Vec<_>, _>>()
    });
    stored
        .await
        .map_err(|error| TaskError::Unavailable(format!("cannot store the input: {error}")))
}

/// Runs blocking `work` that reads all listings of a task. Only the owner's tasks do not wait for a
/// memory budget.
pub(super) async fn read_listings<T: Send + 'static>(
    context: &Context,
    spec: &TaskSpec,
    submitter: Caller,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if submitter.has_owner_rights() {
        return blocking(work).await;
    }
    let bytes = trees_of(spec)
        .iter()
        .fold(0, |sum: u64, tree| sum.saturating_add(tree.size));
    context.executor.read_task_listings(bytes, work).await
}

/// Leases all inputs of a task, and checks that its module is WebAssembly.
pub(super) async fn lease_inputs(
    context: &Context,
    spec: &TaskSpec,
    submitter: Caller,
) -> Result<Vec<BlobLease>, TaskError> {
    let blobs = context.services.blobs.clone();
    let me = context.services.me();
    let (module, files, trees) = inputs_of(spec);
    read_listings(context, spec, submitter, move || {
        lease_inputs_now(&blobs, me, module, files, trees)
    })
    .await
}

/// Returns the inputs of a task once they are on disk, so that a power loss cannot destroy an
/// accepted task.
pub(super) async fn sync_inputs(
    context: &Context,
    inputs: Vec<BlobLease>,
) -> Result<Vec<BlobLease>, TaskError> {
    let blobs = context.services.blobs.clone();
    let synced = blocking(move || blobs.sync_all(&inputs).map(|()| inputs)).await;
    synced.map_err(|error| {
        TaskError::Unavailable(format!(
            "cannot store the task's inputs: {error}; check the node's disk with `mesh30k doctor`, \
             and try again"
        ))
    })
}

/// Leases the inputs that are still stored after a restart. A lost one does not leave the others
/// unprotected.
pub(super) async fn lease_remaining_inputs(
    context: &Context,
    submission: &Submission,
) -> Vec<BlobLease> {
    let spec = &submission.spec;
    let blobs = context.services.blobs.clone();
    let me = context.services.me();

    let (module, files, trees) = inputs_of(spec);
    read_listings(context, spec, submission.submitter, move || {
        let mut leases: DistinctLeases =
            files.into_iter().chain(module).filter_map(|blob| blobs.get(me, &blob)).collect();
        for tree in trees {
            match blobs.tree(me, &tree) {
                Ok((_, tree_leases)) => leases.extend(tree_leases),
                Err(error) => tracing::warn!(rate_limited = true, %error, "cannot lease a resumed task's mount"),
            }
        }
        leases.into_vec()
    })
    .await
}

/// Returns a task's module, files and trees.
pub(super) fn inputs_of(
    spec: &TaskSpec,
) -> (Option<BlobRef>, BTreeSet<BlobRef>, BTreeSet<BlobRef>) {
    let mut files: BTreeSet<_> = spec.parts.iter().map(|part| part.stdin).collect();
    // The orders of a streamed stdin name the empty blob.
    files.extend(spec.options.streams_stdin.then(|| BlobRef::of(b"")));
    files.extend(spec.options.origin.as_ref().and_then(|origin| origin.files));
    if let Program::Native(program) = &spec.program {
        files.extend(
            program
                .environment
                .as_ref()
                .and_then(Environment::lock_file),
        );
    }
    let module = if let Program::Wasm(program) = &spec.program {
        Some(program.module)
    } else {
        None
    };
    (module, files, trees_of(spec))
}

fn trees_of(spec: &TaskSpec) -> BTreeSet<BlobRef> {
    let mounts = spec.parts.iter().flat_map(|part| &part.mounts);
    mounts
        .map(|mount| mount.tree)
        .chain(spec.program.trees())
        .collect()
}

fn lease_inputs_now(
    blobs: &Blobs,
    me: NodeId,
    module: Option<BlobRef>,
    files: BTreeSet<BlobRef>,
    trees: BTreeSet<BlobRef>,
) -> Result<Vec<BlobLease>, TaskError> {
    let missing = |error: BlobError| {
        TaskError::NotFound(format!("an input of the task is not on this node: {error}"))
    };
    let get = |blob| {
        blobs
            .get(me, &blob)
            .ok_or(BlobError::Missing(blob.hash))
            .map_err(missing)
    };

    let mut leases = files
        .into_iter()
        .map(get)
        .collect::<Result<DistinctLeases, _>>()?;

    if let Some(module) = module {
        let module = get(module)?;
        let mut header = Vec::new();
        let read = std::fs::File::open(module.path())
            .and_then(|file| file.take(64).read_to_end(&mut header));
        read.map_err(|error| TaskError::Unavailable(format!("cannot read the module: {error}")))?;
        check_module_header(&header).map_err(|error| TaskError::Invalid(error.to_string()))?;
        leases.extend([module]);
    }

    for tree in trees {
        // The task's first run then need not check every file again.
        let tree = blobs.check_and_share_tree(me, &tree).map_err(missing)?;
        leases.extend(tree.leases().cloned());
    }
    Ok(leases.into_vec())
}

/// Fills in the skill and the owner of a query, and returns it with the median price of the
/// matching agents.
pub(super) async fn find_agents(
    context: &Arc<Context>,
    query: AgentQuery,
    search: AgentSearch<'_>,
) -> Result<(AgentQuery, Uftns), TaskError> {
    let found = Box::pin(search_agents(context, query, search)).await?;
    Ok((found.query, found.median_price))
}

/// Finds the agents that may take a task.
///
/// [`Context::narrow`] decides whose agents a short name means. On a public network, another
/// account's name is pinned to its owner on its first use (trust on first use), so that a third
/// account cannot take over its tasks. If several owners remain, an agent on this node wins, unless
/// the task is pooled, `hosts` leaves this node out, or `--all` asks a list of owners.
async fn search_agents(
    context: &Arc<Context>,
    mut query: AgentQuery,
    search: AgentSearch<'_>,
) -> Result<FoundAgents, TaskError> {
    let AgentSearch {
        hosts,
        is_remote,
        wait_ms,
        is_pooled,
        is_batch,
        is_for_all,
        ..
    } = search;

    let is_private = context.services.kind().is_membership_closed();
    let is_listed = query.listed_hosts().is_some();
    let shares_names = is_private || is_listed;
    let own = context.services.account();
    let wanted = if is_for_all && is_private {
        Wanted::All
    } else if is_remote {
        Wanted::Remote
    } else {
        Wanted::One
    };

    // A tool acts on its own machine, so another member's agent of the same name is no substitute.
    let has_tools = context
        .services
        .attached
        .callable_rows()
        .iter()
        .any(|row| row.tools > 0 && Some(row.name) == query.name);
    if is_private && !is_listed && has_tools && !is_remote {
        query.owner.get_or_insert(own);
    }

    // An agent that has just been attached may not be in the registry yet, so search for a while.
    let started = monotonic();
    let (narrowed, mut sellers) = loop {
        let mut narrowed = Box::pin(context.narrow(query, wanted)).await?;
        if !shares_names && narrowed.query.owner.is_none() {
            narrowed.query.owner = query.name.and_then(|name| context.memory.pinned(name));
        }
        let sellers = find_sellers(context, &narrowed, search).await?;
        if !sellers.is_empty() || monotonic().since_ms(started) >= wait_ms {
            break (narrowed, sellers);
        }
        tokio::time::sleep(AGENT_POLL).await;
    };
    let Narrowed {
        mut query,
        hosts: sharing_hosts,
        advice,
    } = narrowed;

    if sellers.is_empty() && is_pooled && (is_remote || !hosts.is_empty()) {
        return Err(TaskError::NotFound(format!(
            "no agent {query} is attached to a node that the task may use; see `mesh30k mesh find \
             --capability attached`{advice}"
        )));
    }

    // Decide whose agents the name means.
    let mut owners: BTreeSet<_> = sellers.iter().map(|seller| seller.owner).collect();
    let is_free = sellers
        .iter()
        .all(|seller| seller.owner == own || seller.price.is_zero());
    let is_shared = is_pooled && !has_tools && (is_batch || is_free);
    let wants_others = shares_names && is_remote || is_listed && is_for_all;
    if is_shared || wants_others && owners.len() > 1 {
        owners.remove(&own);
    }

    if (!shares_names || owners.contains(&own))
        && let Some(name) = query.name
    {
        if owners.len() > 1 && !owners.contains(&own) {
            return Err(context.refusal(name, &Ambiguous(owners)));
        }
        query.owner = owners.get(&own).or(owners.first()).copied().or(query.owner);
        sellers.retain(|seller| Some(seller.owner) == query.owner);
    }

    sellers.sort_by_key(|seller| seller.price);
    let Some(cheapest) = sellers.first() else {
        return Err(why_absent(context, &query, &advice).await?);
    };

    let median = context
        .services
        .ledger
        .reader()
        .read(|state| median_of(state, &sellers))?
        .unwrap_or(cheapest.price);
    Ok(FoundAgents {
        query: AgentQuery {
            skill: Some(cheapest.skill),
            ..query
        },
        hosts: sharing_hosts.filter(|_| query.owner.is_none()),
        median_price: median,
    })
}

/// Returns the stake-weighted median of `sellers`, which are sorted by price. An owner counts once,
/// at its lowest price.
fn median_of(state: &dyn StateRead, sellers: &[Seller]) -> Result<Option<Uftns>, StateError> {
    let registration = Uftns(query::parameter(state, Parameter::RegistrationPrice)?);
    let prices: BTreeMap<_, _> = sellers
        .iter()
        .rev()
        .map(|seller| (seller.owner, seller.price))
        .collect();
    let mut weighted = Vec::new();
    for (owner, price) in prices {
        weighted.push((
            price,
            query::host_bond(state, &owner)?.saturating_add(registration),
        ));
    }
    Ok(median_price(weighted))
}

async fn find_sellers(
    context: &Context,
    narrowed: &Narrowed,
    AgentSearch {
        hosts,
        is_remote,
        is_pooled,
        accepts_absent,
        ..
    }: AgentSearch<'_>,
) -> Result<Vec<Seller>, StateError> {
    let services = &context.services;
    let query = &narrowed.query;
    let pool = narrowed.hosts.clone().or_else(|| query.listed_hosts());
    let is_in_pool = |host: NodeId| pool.as_ref().is_none_or(|pool| pool.contains(&host));

    let (registry, mut records) = find_records(context, query).await?;
    records.retain(|record| is_in_pool(record.host));
    let is_offline = |record: &&Arc<Record>| {
        record.host != services.me()
            && registry.state(record.agent, services.mesh.now()) == Some(AgentState::Offline)
    };

    let mut available: Vec<_> = records
        .iter()
        .filter(|record| is_seller(context, &registry, record))
        .collect();
    let offline: Vec<_> = records.iter().filter(is_offline).collect();

    let mut own = services.attached.callable_rows();
    own.retain(|row| {
        query.matches(row.name, row.skill)
            && query.owner.is_none_or(|owner| owner == row.owner)
            && is_in_pool(services.me())
    });
    let counts_absent =
        accepts_absent && available.is_empty() && !own.iter().any(|row| row.is_present);
    let own = own
        .into_iter()
        .filter(|row| row.is_present || counts_absent);
    let mut sellers: Vec<_> = own
        .map(|row| Seller {
            owner: services.account(),
            skill: row.skill,
            price: row.price_uftns,
        })
        .collect();

    if is_pooled || counts_absent {
        available.extend(offline);
    }
    sellers.extend(available.into_iter().filter_map(|record| {
        let skill = Skill::of(record.capabilities)?;
        let owner = services.node(record.host)?.account;
        Some(Seller {
            owner,
            skill,
            price: Uftns(record.price_uftns),
        })
    }));
    sellers.retain(|seller| query.owner.is_none_or(|owner| owner == seller.owner));

    // Otherwise, a task that names the wrong host would wait for ever.
    if is_pooled && is_remote {
        sellers.retain(|seller| seller.owner != services.account());
    }
    if is_pooled && !hosts.is_empty() {
        let allowed: BTreeSet<_> = hosts
            .iter()
            .filter_map(|host| services.node(*host))
            .map(|it| it.account)
            .collect();
        sellers.retain(|seller| allowed.contains(&seller.owner));
    }
    Ok(sellers)
}

/// Returns whether an agent of another node accepts tasks. A task for a frozen or denied agent is
/// accepted, and then waits for the thaw or fails with the reason.
fn is_seller(context: &Context, registry: &RegistryView, record: &Record) -> bool {
    let state = registry.state(record.agent, context.services.mesh.now());
    record.host != context.services.me()
        && matches!(state, Some(AgentState::Active | AgentState::Frozen))
}

/// Returns the agents that match a query, whatever their state, and the registry that holds them.
pub(super) async fn find_records(
    context: &Context,
    query: &AgentQuery,
) -> Result<(Arc<RegistryView>, Vec<Arc<Record>>), StateError> {
    let mesh = &context.services.mesh;
    let capabilities = query
        .skill
        .map_or(Capabilities(0), |skill| skill.capabilities())
        .union(Capabilities::ATTACHED);
    let any_state = Query {
        capabilities,
        state: None,
        ..Query::default()
    };
    let search = Search {
        query: any_state,
        name: query.name,
        hosts: context.hosts_of(*query)?,
    };

    let matching = |registry: &RegistryView| {
        let mut records = search.matches(registry, mesh.now());
        records.retain(|record| {
            record
                .name
                .zip(Skill::of(record.capabilities))
                .is_some_and(|(name, skill)| query.matches(name, skill))
        });
        records
    };

    // A search by name starts wider, so that it notices a second owner of the name.
    let mut breadth = if query.name.is_some() {
        Breadth::Medium
    } else {
        Breadth::Narrow
    };
    let suffices = |registry: &RegistryView| {
        matching(registry)
            .iter()
            .any(|it| is_seller(context, registry, it))
    };
    let registry = mesh.find_hosts(&search, &mut breadth, suffices).await;
    let records = matching(&registry);
    Ok((registry, records))
}

/// Explains why no agent that matches a query is available.
async fn why_absent(
    context: &Context,
    query: &AgentQuery,
    advice: &str,
) -> Result<TaskError, StateError> {
    let mesh = &context.services.mesh;
    let (registry, records) = find_records(context, query).await?;

    // An agent of this name may have another skill.
    if let (Some(_), Some(needed), true) = (query.name, query.skill, records.is_empty()) {
        let (_, namesakes) = find_records(
            context,
            &AgentQuery {
                skill: None,
                ..*query
            },
        )
        .await?;
        if let Some(skill) = namesakes
            .iter()
            .find_map(|record| Skill::of(record.capabilities))
        {
            return Ok(TaskError::NotFound(format!(
                "agent {query} has the skill `{skill}`, but this request needs an agent with the \
                 skill `{needed}`; see `mesh30k mesh find --capability attached`"
            )));
        }
    }

    // It may also be a subscriber, which takes no jobs.
    if records.is_empty()
        && let Some(name) = query.name
    {
        let subscribers = Query {
            capabilities: Capabilities::ACTUATE,
            state: None,
            ..Query::default()
        };
        let search = Search {
            query: subscribers,
            name: Some(name),
            hosts: context.hosts_of(*query)?,
        };
        if search
            .matches(&registry, mesh.now())
            .iter()
            .any(|record| Skill::of(record.capabilities).is_none())
        {
            return Ok(TaskError::Invalid(takes_no_jobs(name)));
        }
    }

    let what = if query.name.is_none() && query.skill.is_some() {
        "agent with the skill"
    } else {
        "agent"
    };
    Ok(TaskError::NotFound(
        match PlacementError::inactive(&registry, &records, mesh.now()) {
            Some(reason) => format!("{query} is not available: {reason}{advice}"),
            None => format!(
                "no {what} {query} is attached now; see `mesh30k mesh find --capability \
                 attached`{advice}"
            ),
        },
    ))
}
