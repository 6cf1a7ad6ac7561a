//! The usage of the whole pool. Members are asked directly, and only when a client requests it.
//! That needs no transaction and no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::data_sets::{DATA_SETS_MAX, MemberData, check_search};
use mesh30k_api::jobs::{JobRow, JobState};
use mesh30k_api::pool::{MachineRow, PersonRow, PoolUsage};
use mesh30k_api::resources::OfferState;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;
use mesh30k_tasks_core::host::pool::{
    HostCondition, JobLoad, MachineUsage, MeasuredUse, UsageReport, by_person,
};
use mesh30k_tasks_core::host::queue::GpuState;
use mesh30k_tasks_core::run::CallError;
use mesh30k_tasks_core::users::person::Person;
use mesh30k_tasks_wire::{DataRequest, UsageRequest};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::host_dir::DirName;
use mesh30k_types::native::Capacity;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::gate;
use crate::requester::tasks::Tasks;
use crate::services::blocking;

/// How long clients share one round of answers.
const POOL_TTL: Duration = Duration::from_secs(1);
/// How long members share one count of this node's jobs. It bounds the work that their requests
/// cause.
const JOBS_TTL: Duration = Duration::from_millis(100);

/// Reports this node's usage, and collects that of the other members.
pub(crate) struct PoolView {
    tasks: Arc<Tasks>,
    pool: Cached<PoolUsage>,
    jobs: Cached<Vec<(Person, JobLoad)>>,
}

/// A value that expires. Concurrent readers share one refresh (single flight).
struct Cached<T> {
    ttl: Duration,
    latest: Mutex<Option<(Instant, T)>>,
}

/// Why a member's usage is unknown.
#[derive(Debug, thiserror::Error)]
enum NoUsage {
    #[error("offline")]
    Offline,
    #[error(transparent)]
    Incompatible(Failure),
    #[error("no answer")]
    Silent,
    #[error("refused to answer")]
    Refused,
    #[error("invalid answer")]
    Invalid,
}

impl<T: Clone> Cached<T> {
    fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            latest: Mutex::new(None),
        }
    }

    async fn get(&self, refresh: impl Future<Output = T>) -> T {
        let mut latest = self.latest.lock().await;
        if let Some((_, value)) = latest.as_ref().filter(|(at, _)| at.elapsed() < self.ttl) {
            return value.clone();
        }
        let value = refresh.await;
        *latest = Some((Instant::now(), value.clone()));
        value
    }
}

impl PoolView {
    pub(crate) fn new(tasks: Arc<Tasks>) -> Self {
        Self {
            tasks,
            pool: Cached::new(POOL_TTL),
            jobs: Cached::new(JOBS_TTL),
        }
    }

    /// Returns the usage of all members, or only of this node on a public network.
    pub(crate) async fn usage(&self) -> Result<PoolUsage, StateError> {
        let names = self.names()?;
        Ok(self.pool.get(self.collect(names)).await)
    }

    /// Asks the members for their data sets, and which of `paths` exist. Leaves out the members
    /// that never run this node's native jobs.
    pub(crate) async fn search_data(
        &self,
        paths: &[String],
    ) -> Result<Vec<MemberData>, StateError> {
        let context = self.tasks.context();
        let ask = |(node, name): (NodeId, String)| async move {
            let answer = if node == context.services.me() {
                self.own_data(paths.to_vec())
                    .await
                    .map_err(CallError::Refused)
            } else if self.is_connected(node) {
                context
                    .call(
                        node,
                        DataRequest {
                            paths: paths.to_vec(),
                        },
                    )
                    .await
            } else {
                Err(CallError::Unreachable(NoUsage::Offline.to_string()))
            };

            let has_answered = answer.is_ok();
            let (mut data_sets, exists) = match answer {
                Ok(answer) => answer,
                Err(CallError::Refused(Failure {
                    code: FailureCode::Declined,
                    ..
                })) => return None,
                Err(_) => (Vec::new(), Vec::new()),
            };

            data_sets.truncate(DATA_SETS_MAX);
            let paths = paths
                .iter()
                .zip(exists)
                .filter(|(_, is_found)| *is_found)
                .map(|(path, _)| path.clone());
            Some(MemberData {
                node,
                name,
                has_answered,
                data_sets,
                paths: paths.collect(),
            })
        };

        let names = self.names()?;
        Ok(join_all(names.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .collect())
    }

    /// Answers a [`DataRequest`].
    pub(crate) async fn own_data(
        &self,
        paths: Vec<String>,
    ) -> Result<(Vec<DirName>, Vec<bool>), Failure> {
        check_search(&paths)?;
        let context = self.tasks.context();
        let view = context.services.native.view().await?;
        let data_sets = &context.executor.data_sets;
        let exists = data_sets.find(view, paths).await?;
        Ok((data_sets.present().await, exists))
    }

    /// Returns whether a member is connected. Members stay connected to each other, so dialling one
    /// that is not would only delay the answer.
    fn is_connected(&self, node: NodeId) -> bool {
        let services = &self.tasks.context().services;
        services
            .ledger
            .reader()
            .roster()
            .peer_of(node)
            .is_some_and(|peer| services.control.is_connected(&peer))
    }

    fn names(&self) -> Result<BTreeMap<NodeId, String>, StateError> {
        let services = &self.tasks.context().services;
        let mut names = BTreeMap::from([(services.me(), format!("node {}", services.me()))]);
        if services.kind().is_membership_closed() {
            let members = services.ledger.reader().read(query::members)?;
            names.extend(
                members
                    .iter()
                    .map(|member| (member.node, member.name.to_string())),
            );
        }
        Ok(names)
    }

    /// Answers another node's request.
    pub(crate) async fn answer(&self, asker: NodeId) -> Result<UsageReport, Failure> {
        self.check_member(asker)?;
        Ok(self.report(asker).await)
    }

    /// Fails unless `asker` may see this node's usage.
    pub(crate) fn check_member(&self, asker: NodeId) -> Result<(), Failure> {
        let services = &self.tasks.context().services;
        let member = services
            .ledger
            .reader()
            .read(|state| query::member(state, asker))?;
        if !services.kind().is_membership_closed() || member.is_none_or(|member| member.is_leaving)
        {
            return Err(Failure::declined(
                "only the members of a private mesh see each other's usage",
            ));
        }
        Ok(())
    }

    /// Sets the gauges to this node's own usage.
    pub(crate) async fn update_metrics(&self) {
        let services = &self.tasks.context().services;
        let metrics = &services.metrics.resources;
        let MachineUsage {
            total,
            free,
            load: JobLoad { jobs, reserved },
            conditions,
            ..
        } = self.report(services.me()).await.machine;

        let withheld = total.saturating_sub(reserved).saturating_sub(free);
        for (state, amount) in [
            ("reserved", reserved),
            ("free", free),
            ("withheld", withheld),
        ] {
            let memory_bytes = i64::try_from(amount.memory_bytes).unwrap_or(i64::MAX);
            metrics
                .pool_cores
                .with_label_values(&[state])
                .set(amount.cpus.into());
            metrics
                .pool_memory_bytes
                .with_label_values(&[state])
                .set(memory_bytes);
            metrics
                .pool_gpus
                .with_label_values(&[state])
                .set(amount.gpus.into());
        }

        for (state, count) in [
            ("running", jobs.running),
            ("paused", jobs.paused),
            ("queued", jobs.queued),
        ] {
            metrics
                .pool_jobs
                .with_label_values(&[state])
                .set(count.into());
        }

        for condition in HostCondition::ALL {
            metrics
                .pool_condition
                .with_label_values(&[condition.as_str()])
                .set(conditions.contains(&condition).into());
        }
    }

    async fn collect(&self, names: BTreeMap<NodeId, String>) -> PoolUsage {
        let answers = join_all(names.keys().map(|node| self.usage_of(*node))).await;

        let loads = answers.iter().flatten().flat_map(|report| &report.people);
        let loads = loads.map(|(person, load)| (person.accountable(), *load));
        let person_row = |(person, load): (Person, JobLoad)| {
            let name = person.label(self.tasks.context().name_of(person.node));
            PersonRow { person, name, load }
        };
        let people = by_person(loads).into_iter().map(person_row).collect();

        let machines = names
            .into_iter()
            .zip(answers)
            .map(|((node, name), answer)| match answer {
                Ok(report) => MachineRow {
                    node,
                    name,
                    usage: Some(report.machine),
                    error: None,
                },
                Err(error) => MachineRow {
                    node,
                    name,
                    usage: None,
                    error: Some(error.to_string()),
                },
            });
        PoolUsage::new(machines.collect(), people)
    }

    async fn usage_of(&self, node: NodeId) -> Result<UsageReport, NoUsage> {
        let context = self.tasks.context();
        let services = &context.services;
        if node == services.me() {
            return Ok(self.report(node).await);
        }
        if !self.is_connected(node) {
            return Err(NoUsage::Offline);
        }
        context.check_release(node).map_err(NoUsage::Incompatible)?;

        match context.call(node, UsageRequest).await {
            Ok(report) if report.is_plausible() => Ok(report),
            Ok(_) => Err(NoUsage::Invalid),
            Err(CallError::Unreachable(_)) => Err(NoUsage::Silent),
            Err(CallError::Refused(_)) => Err(NoUsage::Refused),
        }
    }

    async fn report(&self, asker: NodeId) -> UsageReport {
        let services = &self.tasks.context().services;
        let tasks = Arc::clone(&self.tasks);
        // The count runs under a lock that all callers need.
        let jobs = self
            .jobs
            .get(gate::exempt(blocking(move || count_jobs(&tasks))))
            .await;

        let foreign: JobLoad = jobs
            .iter()
            .filter(|(person, _)| person.node != services.me())
            .map(|job| job.1)
            .sum();

        let pool = services.sandbox.pool();
        // The queue keeps its last offer while the host takes nothing, so that accepted jobs
        // finish.
        let is_offering = services.resources.latest().offer.slots > 0;
        let offered = if is_offering {
            pool.capacity(true)
        } else {
            Capacity::default()
        };
        let offer_left = offered.saturating_sub(foreign.reserved);
        let mut report = UsageReport::new(
            pool.capacity(false),
            offer_left,
            self.conditions(asker),
            &jobs,
        );

        // The jobs' needs do not show the cards that models share, or those that other programs
        // use.
        let gpus = pool.gpus();
        let count = |is_counted: fn(&GpuState) -> bool| {
            gpus.iter()
                .map(|gpu| u32::from(is_counted(gpu)))
                .sum::<u32>()
        };
        let MachineUsage { free, load, .. } = &mut report.machine;
        free.gpus = free.gpus.min(count(GpuState::is_free));
        load.reserved.gpus = load.reserved.gpus.max(count(GpuState::is_held));

        let readings = services.resources.latest().readings;
        report.machine.used = MeasuredUse {
            millicores: readings.used_millicores,
            memory_bytes: readings.used_memory_mib << 20,
        };
        report
    }

    fn conditions(&self, asker: NodeId) -> BTreeSet<HostCondition> {
        let services = &self.tasks.context().services;
        let executor = &self.tasks.context().executor;
        let offer = services.resources.latest().offer.state;
        let holds = |condition: &HostCondition| match condition {
            HostCondition::Frozen => executor.is_frozen(),
            HostCondition::Draining => executor.is_draining(),
            HostCondition::Disabled => offer == OfferState::Disabled,
            HostCondition::DiskFull => services.ledger.disk().refusal().is_some(),
            HostCondition::BackingOff => {
                !matches!(offer, OfferState::Available | OfferState::Disabled)
            }
            HostCondition::NoNativeJobs if asker == services.me() => {
                services.native_settings.allow.is_empty()
            }
            HostCondition::NoNativeJobs => executor.check_consent(asker).is_err(),
        };
        HostCondition::ALL.into_iter().filter(holds).collect()
    }
}

/// Lists the jobs on this machine. In a private mesh, it adds the parts of its tasks that no host
/// has yet. On a public network, those would vanish from the count when they start, because other
/// hosts report nothing.
fn count_jobs(tasks: &Tasks) -> Vec<(Person, JobLoad)> {
    // The executor is read first, so that a part that starts in between is not counted twice.
    let hosted = tasks.context().executor.jobs();
    let mut backlog: BTreeMap<Person, JobLoad> = BTreeMap::new();
    let own_tasks = if tasks.context().services.kind().is_membership_closed() {
        tasks.list()
    } else {
        Vec::new()
    };

    for task in own_tasks {
        let stored = &task.0.task;
        let load = backlog.entry(stored.submission().person()).or_default();
        *load = load.saturating_add(JobLoad::queued(stored.record().unplaced_parts()));
    }

    hosted
        .iter()
        .map(|job| (job.person, load_of(job)))
        .chain(backlog)
        .collect()
}

fn load_of(job: &JobRow) -> JobLoad {
    match job.state {
        JobState::Queued => JobLoad::queued(1),
        JobState::Running => JobLoad::running(job.needs),
        JobState::Paused => JobLoad::paused(job.needs),
    }
}
