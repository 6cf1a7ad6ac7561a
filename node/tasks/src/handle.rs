//! Starts the task service and serves the task lane.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_agents::{ContextService, Peers};
use mesh30k_api::agents::ContextRow;
use mesh30k_api::data_sets::MemberData;
use mesh30k_api::diagnosis::Finding;
use mesh30k_api::pool::PoolUsage;
use mesh30k_api::resources::Resources;
use mesh30k_api::tasks::{QuotesAnswer, RetryRequest};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, Hash, NodeId, Skill, Uftns};
use mesh30k_membership_core::conflict::Work;
use mesh30k_p2p::{AcceptError, Inbound, Inbox, PeerId};
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::{access, lanes};
use mesh30k_tasks_core::run::{Commands, StartTimes, Watch};
use mesh30k_tasks_core::spec::AgentQuery;
use mesh30k_tasks_core::status::{PartResult, TaskStatus};
use mesh30k_tasks_wire::{
    AttestRequest, CheckpointRequest, ContextListRequest, ContextTicketRequest, ContextsRequest,
    DataRequest, FilesRequest, HoldingsRequest, LogOffsetsRequest, LogRequest, LogTailsRequest,
    MESSAGE_BYTES_MAX, OfferRequest, PaidRequest, ProgramAgeRequest, RanksRequest, Refusable,
    Reservation, RunOrder, RunUsageRequest, SumRequest, TaskCall, USAGE_RUNS_MAX, UnreserveRequest,
    UsageRequest,
};
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{Environment, EnvironmentKind};
use tokio::sync::{Semaphore, mpsc};

use crate::back_off;
use crate::data_sets::DataSets;
use crate::diagnosis::native_findings;
use crate::executor::{Executor, JobTable};
use crate::gpu_readings;
use crate::history::call_log::{CallLog, Writer};
use crate::history::{History, Listings};
use crate::host::{Host, HostedWork};
use crate::machine::Machine;
use crate::requester::{Context, NewTask, Outlook, PoolView, Task, TaskError, Tasks, Uploads};
use crate::services::{Services, now};
use crate::tunnels::JobTunnels;
use crate::verifier::Verifier;

/// Maximum number of concurrent requests from other nodes. Further requests are refused as busy.
pub(crate) const REQUESTS_MAX: usize = 512;
/// Replaces [`REQUESTS_MAX`] in a private mesh, where every member may have a long poll open for
/// each of its reservations.
pub(crate) const PRIVATE_REQUESTS_MAX: usize = 4_096;
/// Maximum number of starting jobs that wait until their tunnels are served.
const DIALING_BACKLOG: usize = 16;

/// An error from starting the task service.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Lane(#[from] AcceptError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tasks(#[from] crate::requester::OpenError),
}

/// A handle to the task service. Clones share the same state.
#[derive(Clone)]
pub struct TaskHandle {
    services: Arc<Services>,
    executor: Arc<Executor>,
    host: Arc<Host>,
    verifier: Arc<Verifier>,
    tasks: Arc<Tasks>,
    pool: Arc<PoolView>,
    calls: CallLog,
    listings: Listings,
    contexts: Arc<ContextService>,
    tunnels: Arc<JobTunnels>,
}

/// Starts the task service, and resumes the tasks whose journals are in `dir`, a child of the data
/// directory.
///
/// # Errors
/// Fails if the task lane already has a handler, or `dir` cannot be read.
pub fn start(services: Services, dir: &Path) -> Result<TaskHandle, StartError> {
    let inbox = services.control.accept(lanes::TASK)?;
    let services = Arc::new(services);

    // Keep the host's offer up to date with the machine's load.
    back_off::apply(&services, &services.resources.latest());
    spawn_restarted("resources", Arc::clone(&services), |services| {
        Box::pin(back_off::run(services))
    });
    if !services.native.gpus().cards().is_empty() {
        spawn_restarted("gpu-readings", Arc::clone(&services), |services| {
            Box::pin(gpu_readings::run(services))
        });
    }
    spawn_restarted("job-caches", Arc::clone(&services), |services| {
        Box::pin(services.trim_caches())
    });

    let named = Arc::clone(&services);
    spawn("named-members", async move { named.follow_names().await });

    // The executor runs work, the host takes orders for it, and the verifier checks receipts.
    let (dialing, dialing_jobs) = mpsc::channel(DIALING_BACKLOG);
    let executor = Arc::new(Executor::new(
        Arc::clone(&services),
        JobTable::open(dir)?,
        DataSets::open(dir)?,
        dialing,
    ));
    services.attached.set_kill_switch(&executor.kill_switch);
    let host = Host::open(Arc::clone(&services), Arc::clone(&executor));
    spawn_restarted("host-runs", Arc::clone(&host), |host| {
        Box::pin(host.sweep())
    });
    let verifier = Arc::new(Verifier::new(Arc::clone(&services), Arc::clone(&executor)));

    // The requester's side resumes its stored tasks.
    let tasks = Arc::new(Tasks::open(
        Arc::clone(&services),
        Arc::clone(&host),
        Arc::clone(&verifier),
        dir,
    )?);
    spawn_restarted("revocations", Arc::clone(&tasks), |tasks| {
        Box::pin(tasks.sweep_tokens())
    });

    let tunnels = Arc::new(JobTunnels::new(Arc::clone(&tasks)));
    if services.kind().is_membership_closed() {
        let listener = services.tunnels().listen()?;
        spawn_restarted(
            "job-tunnels",
            (Arc::clone(&tunnels), listener),
            |(tunnels, listener)| Box::pin(tunnels.serve(listener)),
        );
        spawn_restarted(
            "dialing-jobs",
            (Arc::clone(&tunnels), dialing_jobs),
            |(tunnels, jobs)| Box::pin(tunnels.serve_dialing_jobs(jobs)),
        );
        spawn_restarted("holdings", Arc::clone(tasks.context()), |context| {
            Box::pin(context.follow_holdings())
        });
    }

    let (writer, calls) = Writer::open(&services.store, now());
    spawn("model-call-log", writer.run(services.shutdown.clone()));
    let pool = Arc::new(PoolView::new(Arc::clone(&tasks)));
    let contexts = start_contexts(&services, &executor);
    let handle = TaskHandle {
        services,
        executor,
        host,
        verifier,
        tasks,
        pool,
        calls,
        listings: Listings::default(),
        contexts,
        tunnels,
    };

    spawn_restarted("tasks", (inbox, handle.clone()), |(inbox, handle)| {
        Box::pin(handle.serve(inbox))
    });
    Ok(handle)
}

fn start_contexts(services: &Services, executor: &Executor) -> Arc<ContextService> {
    let peers = Peers {
        ledger: services.ledger.clone(),
        control: services.control.clone(),
        mesh: services.mesh.clone(),
        blobs: services.blobs.clone(),
    };
    let contexts = services.attached.contexts().clone();
    let kill_switch = Arc::clone(&executor.kill_switch);
    ContextService::start(
        contexts,
        peers,
        kill_switch,
        services.arrival.clone(),
        services.shutdown.clone(),
    )
}

impl TaskHandle {
    /// Stores a task and starts it. If a task with the same id exists, returns that task instead.
    ///
    /// Every task starts here. Dropping the future does not stop the submission, so a token is
    /// never charged for a task that does not start.
    ///
    /// # Errors
    /// Returns a [`TaskError`] if the task is invalid, names no attached agent, or cannot be paid
    /// for or stored.
    pub async fn submit(&self, new: NewTask) -> Result<Task, TaskError> {
        let tasks = Arc::clone(&self.tasks);
        let submitted = spawn("task-submit", async move { tasks.submit(new).await });
        submitted.await.map_err(|error| {
            TaskError::Unavailable(format!("the submission was interrupted: {error}"))
        })?
    }

    /// Cancels the unfinished tasks of revoked tokens without a grace period, and returns their ids.
    ///
    /// # Errors
    /// Fails if a journal cannot be written.
    pub async fn cancel_of_revoked_tokens(&self) -> Result<Vec<Hash>, TaskError> {
        self.tasks.cancel_of_revoked_tokens().await
    }

    /// Cancels the unfinished tasks of all dashboard logins without a grace period, and returns
    /// their ids.
    ///
    /// # Errors
    /// Fails if a journal cannot be written.
    pub async fn cancel_of_logins(&self) -> Result<Vec<Hash>, TaskError> {
        self.tasks.cancel_of_logins().await
    }

    /// Runs the unfinished or failed parts of a task again.
    ///
    /// # Errors
    /// Fails if there is nothing to run again, an input is no longer stored, or the queue is full.
    pub async fn retry(
        &self,
        task: &Task,
        request: RetryRequest,
        caller: Caller,
    ) -> Result<TaskStatus, TaskError> {
        self.tasks.retry(task, request, caller).await
    }

    /// Resolves the `text` of an environment file for a native task. `python` is a version such as
    /// `3.12`. The lock file counts as an upload of `caller`.
    ///
    /// # Errors
    /// Fails as [`mesh30k_native::Environments::resolve`] does, or if the lock file cannot be
    /// stored.
    pub async fn resolve_environment(
        &self,
        caller: Caller,
        kind: EnvironmentKind,
        text: &str,
        python: Option<&str>,
    ) -> Result<Environment, Failure> {
        if !caller.has_owner_rights() {
            self.executor.check_confinement().await?;
            self.services.environments.check_servers(kind, text)?;
        }

        let resolved = self
            .services
            .environments
            .resolve(kind, text, python)
            .await?;

        // An upload is protected from eviction while the client prepares its task.
        let content = futures::stream::iter([Ok::<_, Infallible>(resolved.lock.into())]);
        let lock = self.uploads().upload(caller, content).await?;
        Ok(Environment {
            kind,
            platform: resolved.platform,
            lock,
            wheels: None,
            glibc_minor: None,
        })
    }

    /// Returns the handle through which clients store the inputs of their tasks.
    pub fn uploads(&self) -> &Uploads {
        &self.tasks.context().uploads
    }

    /// Returns what all work that this node requests has in common.
    pub fn context(&self) -> &Arc<Context> {
        self.tasks.context()
    }

    /// Returns the side that serves other nodes.
    pub const fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// Returns the tunnels into and out of native jobs.
    pub const fn tunnels(&self) -> &Arc<JobTunnels> {
        &self.tunnels
    }

    /// Returns the part of the history that has the model calls.
    pub const fn call_log(&self) -> &CallLog {
        &self.calls
    }

    /// Returns the tasks and model calls that `viewer` may see.
    pub fn history(&self, viewer: Caller) -> History {
        History {
            tasks: Arc::clone(&self.tasks),
            calls: self.calls.clone(),
            listings: self.listings.clone(),
            viewer,
        }
    }

    /// Returns the tasks that this node remembers, ordered by id.
    pub fn list(&self) -> Vec<Task> {
        self.tasks.list()
    }

    /// Returns the task whose id starts with `prefix`, in hexadecimal.
    ///
    /// # Errors
    /// Fails unless exactly one task matches.
    pub fn find(&self, prefix: &str) -> Result<Task, TaskError> {
        self.history(Caller::Owner).task(prefix)
    }

    /// Returns what this node has done for others since it started, and what they owe it.
    pub fn hosted(&self) -> HostedWork {
        self.host.hosted()
    }

    /// Returns what `payer` still has to pay for the results that this node's tasks have received.
    pub fn owed_by(&self, payer: AccountId) -> Uftns {
        self.list()
            .iter()
            .filter(|task| task.submission().payer == payer)
            .map(Task::owed)
            .fold(Uftns::ZERO, Uftns::saturating_add)
    }

    /// Returns the machine's latest readings, the owner's limits, and what this node offers to
    /// other nodes.
    pub fn resources(&self) -> Resources {
        let resources = self.services.resources.latest();
        Resources {
            offer: self.machine().restrict(resources.offer),
            ..resources
        }
    }

    /// Returns the handle with which the owner controls the jobs on this machine.
    pub fn machine(&self) -> Machine {
        Machine {
            executor: Arc::clone(&self.executor),
            host: Arc::clone(&self.host),
        }
    }

    /// Returns the resources and the jobs of each member, or only of this node on a public network.
    /// It takes up to 1 s.
    pub async fn pool(&self) -> Result<PoolUsage, StateError> {
        self.pool.usage().await
    }

    /// Asks the members for their data sets, and which of `paths` their jobs find. It takes up to
    /// 2 s.
    pub async fn search_data(&self, paths: &[String]) -> Result<Vec<MemberData>, StateError> {
        self.pool.search_data(paths).await
    }

    /// Returns the shared contexts of the agents on `host`, or on this node. It takes up to 2 s.
    pub async fn contexts(&self, host: Option<NodeId>) -> Result<Vec<ContextRow>, Failure> {
        self.contexts
            .rows_of(host.unwrap_or_else(|| self.services.me()))
            .await
    }

    /// Updates the metrics of this node's resources and jobs. It causes no traffic.
    pub async fn update_pool_metrics(&self) {
        self.pool.update_metrics().await;
    }

    /// Checks who may run native jobs on this machine, and what it can offer them.
    pub async fn native_findings(&self) -> Result<Vec<Finding>, StateError> {
        native_findings(&self.services).await
    }

    /// Returns what a spending token is charged in advance for a task that may cost `max_cost`.
    pub fn token_charge(&self, max_cost: Uftns) -> Uftns {
        self.services.token_charge(max_cost)
    }

    /// Returns the skill and the median price of the agents that a task with this query would use.
    ///
    /// # Errors
    /// Explains why no such agent is available, or that the name is ambiguous.
    pub async fn agent_price(&self, query: AgentQuery) -> Result<(Skill, Uftns), TaskError> {
        self.tasks.agent_price(query).await
    }

    /// Asks the hosts that a task would survey for their current rates and load. It takes up to
    /// 2 s.
    pub async fn quotes(&self) -> Result<QuotesAnswer, TaskError> {
        let own = self
            .host
            .offer(self.services.me(), OfferRequest::for_quote())
            .await;
        self.tasks.quotes(&own).await
    }

    /// Returns what an estimate of a task needs to know about the hosts. It takes up to 2 s.
    pub async fn outlook(&self) -> Result<Outlook, TaskError> {
        Ok(self.tasks.context().outlook(&self.quotes().await?.quotes)?)
    }

    /// Returns the cached result for a job's hash, with the run that produced it. Its output may
    /// have been evicted.
    pub fn cached(&self, job: &Hash) -> Option<PartResult> {
        self.tasks.context().cached(job)
    }

    /// Returns the account that pays for tasks by default.
    pub fn account(&self) -> AccountId {
        self.services.account()
    }

    /// Runs the job of a reported conflict without payment, and returns the hash of its output.
    /// Returns `None` if the job cannot be fetched with a ticket of `reporter`, fails, or is too
    /// large to check.
    pub async fn re_execute(&self, reporter: NodeId, work: Work) -> Option<Hash> {
        let ticket = decode(&work.ticket, MESSAGE_BYTES_MAX)
            .inspect_err(
                |error| tracing::debug!(%reporter, %error, "a conflict has an invalid ticket"),
            )
            .ok()?;
        let finished = self
            .verifier
            .run(reporter, work.job, &ticket, u64::MAX)
            .await
            .inspect_err(
                |error| tracing::debug!(%reporter, %error, "cannot run the job of a conflict"),
            )
            .ok()??;
        Some(finished.output.blob().hash)
    }

    async fn serve(&self, inbox: &mut Inbox) {
        let requests_max = if self.services.kind().is_membership_closed() {
            PRIVATE_REQUESTS_MAX
        } else {
            REQUESTS_MAX
        };
        let request_slots = Arc::new(Semaphore::new(requests_max));

        while let Some(Some(mut inbound)) = self
            .services
            .shutdown
            .run_until_cancelled(inbox.recv())
            .await
        {
            let Some(call) = mesh30k_runtime::inbound::decode::<TaskCall>(&mut inbound) else {
                continue;
            };

            let permit = inbound
                .admit(&access::TASK.quota)
                .map_err(|error| error.to_string())
                .and_then(|permit| {
                    let slot = Arc::clone(&request_slots).try_acquire_owned();
                    Ok((
                        permit,
                        slot.map_err(|_| {
                            format!("{requests_max} requests are already in progress")
                        })?,
                    ))
                });
            let Inbound {
                peer,
                reply: Some(reply),
                ..
            } = inbound
            else {
                continue;
            };

            match permit {
                Err(reason) => {
                    tracing::debug!(%peer, %reason, "task request rate limited");
                    reply.send(refuse(Failure::busy(reason)));
                }
                Ok(permit) => {
                    let handle = self.clone();
                    spawn("task-request", async move {
                        let answer =
                            Box::pin(handle.answer(peer, call))
                                .await
                                .unwrap_or_else(|refusal| {
                                    tracing::debug!(%peer, %refusal, "task request refused");
                                    refuse(refusal)
                                });
                        reply.send(answer);
                        drop(permit);
                    });
                }
            }
        }
    }

    /// Returns the encoded answer to a request.
    async fn answer(&self, peer: PeerId, call: TaskCall) -> Refusable<Bytes> {
        let from = self
            .services
            .ledger
            .reader()
            .roster()
            .node_of(&peer)
            .and_then(|node| self.services.node(node));
        let from = from.ok_or_else(|| Failure::unavailable("the requester is not registered"))?;
        self.services.check_member(from.id)?;

        Ok(match call {
            TaskCall::Offer(request) => {
                let offer = self.host.offer(from.id, request);
                OfferRequest::answer(&Ok(offer.await?))
            }
            TaskCall::Commands(batch) => {
                Commands::<RunOrder>::answer(&Ok(self.host.apply(peer, &from, batch).await?))
            }
            TaskCall::Watch(watch) => Watch::answer(&Ok(self.host.watch(from.id, watch).await)),
            TaskCall::StartTimes(times) => {
                self.host.set_start_times(from.id, times);
                StartTimes::answer(&Ok(()))
            }
            TaskCall::Sum(request) => {
                SumRequest::answer(&Ok(self.host.sum(peer, request.0).await?))
            }
            TaskCall::Paid(request) => {
                self.host.on_paid(&from, request.release).await?;
                PaidRequest::answer(&Ok(()))
            }
            TaskCall::Attest(request) => {
                let AttestRequest {
                    receipt,
                    job,
                    ticket,
                } = request;
                let permit = self
                    .services
                    .control
                    .admit(peer, &access::TASK_ATTEST.quota);
                let _permit = permit.map_err(|error| Failure::busy(error.to_string()))?;
                AttestRequest::answer(&Ok(self
                    .verifier
                    .attest(from.id, &receipt, *job, &ticket)
                    .await?))
            }
            TaskCall::Log(request) => {
                let LogRequest {
                    run,
                    stream,
                    offset,
                } = request;
                LogRequest::answer(&Ok(self
                    .executor
                    .log((from.id, run), stream, offset)
                    .await?))
            }
            TaskCall::LogOffsets(request) => {
                LogOffsetsRequest::answer(&Ok(self.host.log_offsets(from.id, request.0).await?))
            }
            TaskCall::LogTails(request) => {
                LogTailsRequest::answer(&Ok(self.executor.log_tails((from.id, request.0)).await?))
            }
            TaskCall::RunUsage(request) => {
                let runs = request.0.into_iter().take(USAGE_RUNS_MAX);
                RunUsageRequest::answer(&Ok(runs
                    .map(|run| self.executor.usage_of((from.id, run)))
                    .collect()))
            }
            TaskCall::Checkpoint(request) => {
                CheckpointRequest::answer(&Ok(self.host.offer_checkpoint(from.id, request.0)?))
            }
            TaskCall::Files(request) => FilesRequest::answer(&Ok(self
                .executor
                .query_files((from.id, request.run), request.query)
                .await?)),
            TaskCall::Ranks(request) => {
                RanksRequest::answer(&Ok(self.tasks.ranks(from.id, request.0)?))
            }
            TaskCall::Reserve(reservation) => {
                Reservation::answer(&Ok(self.host.reserve(&from, &reservation).await?))
            }
            TaskCall::Unreserve(request) => {
                self.executor.release(from.id, request.0);
                UnreserveRequest::answer(&Ok(()))
            }
            TaskCall::Holdings(_) => {
                self.pool.check_member(from.id)?;
                HoldingsRequest::answer(&Ok(self.services.sandbox.pool().holdings()))
            }
            TaskCall::Data(request) => {
                self.executor.check_consent(from.id)?;
                DataRequest::answer(&Ok(Box::pin(self.pool.own_data(request.paths)).await?))
            }
            TaskCall::ProgramAge(request) => {
                self.executor.check_consent(from.id)?;
                ProgramAgeRequest::answer(&Ok(self
                    .executor
                    .program_age_ms(request.command)
                    .await?))
            }
            TaskCall::Usage(_) => UsageRequest::answer(&Ok(self.pool.answer(from.id).await?)),
            TaskCall::Contexts(request) => {
                ContextsRequest::answer(&Ok(self.contexts.news(from.id, from.account, &request.0)))
            }
            TaskCall::ContextTicket(request) => {
                ContextTicketRequest::answer(&Ok(self.contexts.grant(from.id, &request.0).await?))
            }
            TaskCall::ContextList(_) => {
                ContextListRequest::answer(&Ok(self.contexts.list(from.account)))
            }
        })
    }
}

/// Encodes a refusal. It has the same encoding for every type of answer.
fn refuse(refusal: Failure) -> Bytes {
    encode(&Err::<(), _>(refusal)).into()
}
