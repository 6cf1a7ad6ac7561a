//! The requester's side of model calls.
//!
//! [`Models::call`] starts one `session` for each call:
//!
//! 1. `directory` finds the model's servers, and the session chooses one.
//! 2. `reservation` reserves the cost before the host does any work.
//! 3. The session sends the request over a `link`, and reads the answer in batches. Before the
//!    first token, it fails over to another server.
//! 4. The caller reads the batches from its [`Answer`].
//! 5. `debts` pays the host in the background. If that fails, `unpaid` decides who is at fault.

mod allowances;
mod answer;
mod debts;
mod descriptions;
mod directory;
mod escrows;
mod files;
mod group;
mod link;
mod reservation;
mod session;
mod settings;
mod shared_scores;
mod unpaid;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64};

use bytes::Bytes;
use futures::FutureExt as _;
use mesh30k_agents::Attached;
use mesh30k_agents_core::Endpoint;
use mesh30k_agents_core::names::{Owner, OwnerList};
use mesh30k_api::models::{ModelBill, ModelRow, ModelState};
use mesh30k_api::search::DescribedRow;
use mesh30k_api::tokens::CallSettings;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, MemberName, NodeId, Uftns};
use mesh30k_models_core::calls::{
    MODEL_ID_BYTES_MAX, ModelAddress, Owners, Router, agent_name_of, check_request_size,
    is_candidate, large_request_bytes,
};
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks::TaskError;
use mesh30k_tasks::call_log::CallLog;
use mesh30k_tasks::engine::{Context, ModelFiles};
use mesh30k_tasks_core::spec::{AgentQuery, Pool};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::caller::{Caller, Payer};
use mesh30k_types::failure::{Failure, FailureCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

pub use self::answer::Answer;
use self::debts::Debts;
use self::descriptions::Descriptions;
use self::directory::Directory;
use self::files::ServerFiles;
pub use self::group::CallGroup;
use self::link::Link;
use self::session::Session;
use super::ModelHost;
use crate::files::Catalog;
use crate::scores::Scores;

/// Maximum size of the large requests of all calls in progress, in bytes. The API also limits each
/// token, but a call outlives its client until the host has closed it.
const LARGE_REQUESTS_BYTES_MAX: usize = 512 << 20;

/// A request to a language model.
#[derive(Clone, Debug)]
pub struct ModelCall {
    /// The model's exact name, optionally followed by `@*`, or by `@` and accounts or members.
    pub model: String,
    /// The only host that may answer, whatever its scores.
    pub host: Option<NodeId>,
    pub endpoint: Endpoint,
    /// The request's JSON, at most 32 MiB.
    pub body: Bytes,
    pub caller: Caller,
    /// The request's limit on generated tokens, over all its choices. Their price is reserved
    /// before the call starts.
    pub max_tokens: Option<u32>,
    /// The highest price per 1,000 tokens that the caller accepts. `None` accepts any.
    pub rate_max: Option<Uftns>,
    /// Calls with the same value stay on one server while they can.
    pub conversation: Option<Hash>,
    /// What the request has set. The token's settings fill in the rest.
    pub settings: CallSettings,
    pub fallback: Fallback,
    pub group: CallGroup,
    /// Receives the bill and its updates once a server is chosen. The sender is dropped when the
    /// bill is final. For a cancelled call, that is after its [`Answer`] has been dropped.
    pub bill: Option<watch::Sender<Option<ModelBill>>>,
}

/// A call's place in a fallback list of models, which decides how long it waits for a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallback {
    /// The caller has named one model. The call waits out a restart and a network gap.
    Off,
    /// Other models remain, so before its first token the call waits for neither a restart nor a
    /// network gap.
    Remaining,
    /// This is the last model. The call waits out a network gap, but not a restart.
    Exhausted,
}

/// Calls the language models on the mesh. Clones share the same state.
#[derive(Clone)]
pub struct Models(Arc<Shared>);

struct Shared {
    context: Arc<Context>,
    link: Arc<Link>,
    directory: Arc<Directory>,
    catalog: Arc<Catalog>,
    scores: Scores,
    descriptions: Descriptions,
    /// The task service holds only a weak reference to this.
    _files: Arc<dyn ModelFiles>,
    debts: Arc<Debts>,
    router: Mutex<Router>,
    log: CallLog,
    /// The next call id. It starts from the wall clock, so that ids are not reused after a restart.
    next_id: AtomicU64,
    /// Number of answers that are being read.
    reading: AtomicU32,
    /// The part of the account's balance that calls in progress have reserved, in uFTNS.
    reserved_uftns: AtomicU64,
    /// One permit for each free byte of [`LARGE_REQUESTS_BYTES_MAX`].
    memory: Arc<Semaphore>,
}

impl Models {
    pub(crate) fn open(
        context: Arc<Context>,
        host: Arc<ModelHost>,
        catalog: Arc<Catalog>,
        scores: Scores,
        log: CallLog,
        dir: &Path,
    ) -> Result<Self, FileError> {
        let link = Arc::new(Link::new(Arc::clone(&context.services), host));
        let debts = Debts::open(
            Arc::clone(&context.services),
            Arc::clone(&link),
            &dir.join("model-escrows"),
        )?;

        if context.services.kind().is_membership_closed() {
            let services = Arc::clone(&context.services);
            shared_scores::follow(services, Arc::clone(&link), scores.clone());
        }

        let directory = Arc::new(Directory::new(Arc::clone(&context), Arc::clone(&link)));
        let files = ServerFiles::new(Arc::clone(&directory), Arc::clone(&catalog));
        let files: Arc<dyn ModelFiles> = Arc::new(files);
        let services = &context.services;
        services.model_files.get_or_init(|| Arc::downgrade(&files));

        Ok(Self(Arc::new(Shared {
            directory,
            _files: files,
            descriptions: Descriptions::new(Arc::clone(&link)),
            debts,
            catalog,
            scores,
            context,
            link,
            router: Mutex::default(),
            log,
            next_id: AtomicU64::new(wall_us().unsigned_abs()),
            reading: AtomicU32::new(0),
            reserved_uftns: AtomicU64::new(0),
            memory: Arc::new(Semaphore::new(LARGE_REQUESTS_BYTES_MAX)),
        })))
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.0.catalog
    }

    /// Returns this node's agents, which run a requester's output checks.
    pub fn attached(&self) -> &Attached {
        &self.0.context.services.attached
    }

    /// Returns this node's account on a public network, and `None` in a private mesh, where every
    /// owner is trusted.
    pub fn own_account_if_public(&self) -> Option<AccountId> {
        let services = &self.0.context.services;
        (!services.kind().is_membership_closed()).then(|| services.account())
    }

    /// Returns the price of the tokens that this node has read and not paid yet.
    pub fn owed(&self) -> Uftns {
        self.0.debts.total()
    }

    /// Returns the name of a host in a private mesh.
    pub fn member_name(&self, host: NodeId) -> Option<MemberName> {
        let members = self
            .0
            .context
            .services
            .ledger
            .reader()
            .read(|state| query::members(state));
        let members = members
            .inspect_err(|error| tracing::warn!(rate_limited = true, %error, "cannot name a host"))
            .ok()?;
        members
            .into_iter()
            .find(|member| member.node == host)
            .map(|member| member.name)
    }

    /// Returns the reachable agents that serve a model to this node, sorted by model. The list
    /// omits candidate files that are still being checked, and may be 2 s old.
    pub async fn list(&self) -> Vec<ModelRow> {
        let mut rows = self.0.directory.list().await;
        rows.retain(|row| row.model.state != ModelState::Failing && !is_candidate(&row.model.id));
        rows
    }

    /// Like [`Self::list`], but returns the kill switch's error if the list is empty and all of
    /// this node's agents are frozen.
    pub(crate) async fn list_unless_frozen(&self) -> Result<Vec<ModelRow>, Failure> {
        let rows = self.list().await;
        let context = &self.0.context;
        let kill_switch = &context.executor.kill_switch;
        let roster = context.services.mesh.roster();
        let own: Vec<AgentId> = roster
            .hosted_by(context.services.me())
            .map(|agent| agent.id)
            .collect();
        if rows.is_empty() && own.iter().all(|agent| kill_switch.is_frozen(*agent)) {
            own.first()
                .map_or(Ok(()), |agent| kill_switch.check_agent(*agent))?;
        }
        Ok(rows)
    }

    /// Like [`Self::list`], with the agents whose model is failing. It asks their hosts now,
    /// instead of using a cache.
    pub async fn list_with_failing(&self) -> Vec<ModelRow> {
        let mut rows = self.list_with_candidates().await;
        rows.retain(|row| !is_candidate(&row.model.id));
        rows
    }

    /// Like [`Self::list_with_failing`], with the files that are being checked.
    pub(crate) async fn list_with_candidates(&self) -> Vec<ModelRow> {
        self.0.directory.fresh_list().await
    }

    /// Returns the quarantined agents that serve a model. It asks their hosts now.
    pub async fn list_quarantined(&self) -> Vec<ModelRow> {
        self.0.directory.quarantined(None).await
    }

    pub(crate) fn quarantined_agents(&self) -> BTreeSet<AgentId> {
        self.0.context.services.quarantined()
    }

    /// Returns the agents of embedding models, rerankers and candidates. They take no tasks, but
    /// the registry lists them like chat models. The list may be 2 s old.
    pub async fn agents_that_cannot_chat(&self) -> BTreeSet<AgentId> {
        let rows = self.0.directory.list().await;
        rows.iter()
            .filter(|row| !row.model.may_chat() || is_candidate(&row.model.id))
            .map(|row| row.agent)
            .collect()
    }

    /// Asks the hosts of `rows` for their descriptions, whatever their skill. Returns how many rows
    /// got no answer.
    pub async fn describe_agents(&self, rows: &mut [DescribedRow]) -> usize {
        self.0.descriptions.fill(rows).await
    }

    /// Returns the agents that a call to `model` can reach, even if their model is failing. The
    /// list may be 2 s old.
    ///
    /// # Errors
    /// Fails if a fault of this node prevents the lookup, or if the name has several owners. A model
    /// that is unknown, offline or denied has no rows.
    pub async fn servers_of(&self, model: &str) -> Result<Vec<ModelRow>, Failure> {
        let address = match self.address(model) {
            Ok(address) => address,
            Err(failure) if failure.code == FailureCode::Internal => return Err(failure),
            Err(_) => return Ok(Vec::new()),
        };
        let servers = match Box::pin(self.0.directory.servers(address, true)).await {
            Ok(servers) => servers,
            Err(failure)
                if matches!(failure.code, FailureCode::Internal | FailureCode::Invalid) =>
            {
                return Err(failure);
            }
            Err(failure) => {
                tracing::debug!(%failure, "a model has no reachable server");
                return Ok(Vec::new());
            }
        };
        let mut rows = self.0.directory.list().await;
        rows.retain(|row| servers.iter().any(|server| server.terms.agent == row.agent));
        Ok(rows)
    }

    /// Sends a request to the server with the earliest predicted finish, and returns when its first
    /// token arrives. If that server fails before then, another one is tried. If the model may be
    /// starting, the call waits for it, unless it is part of a [`Fallback`] list. Dropping the
    /// future cancels the call.
    ///
    /// # Errors
    /// Fails if no server gave an answer. An error status from the last server is an answer.
    pub async fn call(&self, mut call: ModelCall) -> Result<Answer, Failure> {
        if let Payer::Token(id) = call.caller.payer()
            && let Some(token) = self.0.context.services.tokens.row(id)
        {
            call.settings = settings::with_defaults(call.settings, &token)?;
        }

        let mut address = self.address(&call.model)?;
        if let Some(host) = call.host {
            address = self.on_host(address, host)?;
        }

        check_request_size(&call.body)?;
        let memory = self.reserve_memory(call.body.len())?;

        // A separate task closes the call and settles its bill even if the caller loses interest.
        let (updates, receiver) = mpsc::channel(1);
        let session = Session::new(Arc::clone(&self.0), call, updates);
        let entry = session.logged.entry();
        spawn(
            "model-client",
            Box::pin(session.run(address)).map(move |()| drop(memory)),
        );
        Answer::first(receiver, entry).await
    }

    /// Limits an address to one host. An account has at most one node.
    fn on_host(&self, address: ModelAddress, host: NodeId) -> Result<ModelAddress, Failure> {
        let Some(node) = self.0.context.services.node(host) else {
            return Err(Failure::invalid(format!(
                "there is no node {host}; `mesh30k model list --json` has the hosts"
            )));
        };
        if !address.owners.admits(host, node.account) {
            return Err(Failure::invalid(format!(
                "node {host} has another owner than the model's name says; leave out one of them"
            )));
        }
        Ok(ModelAddress {
            owners: Owners::Only(node.account),
            ..address
        })
    }

    /// Reserves the memory of a request.
    fn reserve_memory(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let permits = large_request_bytes(bytes) as u32;
        Arc::clone(&self.0.memory)
            .try_acquire_many_owned(permits)
            .map_err(|_| {
                Failure::busy(format!(
                    "a request of {bytes} bytes would exceed this node's limit of \
                     {LARGE_REQUESTS_BYTES_MAX} bytes for the requests in progress; try again later"
                ))
            })
    }

    /// Parses a model's address. In a private mesh, a member's name can stand for its account.
    fn address(&self, model: &str) -> Result<ModelAddress, Failure> {
        let (id, owners) = match self.split_owners(model)? {
            Some((id, query)) => match (query.owner, query.pool) {
                (Some(owner), _) => (id, Owners::Only(owner)),
                (None, Some(Pool::Listed(hosts))) => (id, Owners::Listed(hosts)),
                (None, _) => (id, Owners::Any),
            },
            None => (model, Owners::Default),
        };
        let name = agent_name_of(id).map_err(|_| {
            Failure::invalid(format!(
                "a model's name has 1 to {MODEL_ID_BYTES_MAX} bytes and no control characters"
            ))
        })?;
        Ok(ModelAddress { name, owners })
    }

    /// Returns the model's own name and a query with its owners, if `model` ends in any.
    fn split_owners<'a>(&self, model: &'a str) -> Result<Option<(&'a str, AgentQuery)>, Failure> {
        let Some((id, owners)) = model.rsplit_once('@') else {
            return Ok(None);
        };

        // A model's own name may contain `@`, as in `@cf/meta/llama`, but no list.
        let is_list = owners.contains(',');
        let list = match owners.parse::<OwnerList>() {
            Ok(list) => list,
            Err(error) if is_list => return Err(Failure::invalid(error.to_string())),
            Err(_) => return Ok(None),
        };
        match self
            .0
            .context
            .with_owners(AgentQuery::default(), Some(&list))
        {
            Ok(query) => Ok(Some((id, query))),
            Err(TaskError::NotFound(_)) if !is_list => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the members after the `@` of a model with their accounts.
    pub(crate) fn with_accounts(&self, model: &str) -> String {
        let Some((models, owners)) = model.split_once('@') else {
            return model.to_owned();
        };
        let mut accounts = Vec::new();
        for word in owners.split(',') {
            let member = word.parse().ok().map(Owner::Member);
            match member.map(|member| self.0.context.account_of(&member)) {
                Some(Ok(account)) => accounts.push(account.to_string()),
                Some(Err(_)) | None => accounts.push(word.to_owned()),
            }
        }
        format!("{models}@{}", accounts.join(","))
    }

    /// Applies the rule for short names to the servers of a private mesh. Removes each server that
    /// its name does not stand for. If a name has several owners, its servers stay, and the result
    /// has an address for each of them.
    pub(crate) async fn tell_apart(&self, rows: &mut Vec<ModelRow>) -> BTreeMap<AgentId, String> {
        let services = &self.0.context.services;
        let mut addresses = BTreeMap::new();
        if !services.kind().is_membership_closed() {
            return addresses;
        }

        let names: BTreeSet<AgentName> = rows.iter().map(|row| row.name).collect();
        for name in names {
            match Box::pin(self.0.directory.hosts_of(name)).await {
                Ok(Some(hosts)) => rows.retain(|row| row.name != name || hosts.contains(&row.host)),
                Err(TaskError::Conflict(_)) => {
                    let permanent = self.0.directory.permanent_hosts();
                    rows.retain(|row| row.name != name || permanent.contains(&row.host));
                    for row in rows.iter().filter(|row| row.name == name) {
                        let owner = services.name_of(row.host);
                        addresses.insert(row.agent, format!("{}@{owner}", row.model.id));
                    }
                }
                // A call to the name reports the error.
                Ok(None) | Err(_) => {}
            }
        }
        addresses
    }
}

impl Shared {
    fn router(&self) -> MutexGuard<'_, Router> {
        self.router.lock()
    }
}
