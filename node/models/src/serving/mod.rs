//! Serves model files with llama.cpp, on demand.
//!
//! Each model that the owner's [`Settings`] select has an attached agent, so that tasks, freezes,
//! allowlists and output checks treat it like any other. Its server runs only while it is needed.
//!
//! - [`Serving`] compares the settings and the ledger's listings with the attached models, and adds
//!   or ends agents.
//! - `keeper` runs one model's server, and `residency` decides when it is loaded and when it gives
//!   way.
//! - `worker` answers the agent's calls, and `admission` makes each wait until its tokens fit into
//!   the server's cache.
//! - `footprint` and `room` choose the context size, and the memory to reserve.
//! - `llama`, `confinement` and `process` start the server.
//! - `split` spreads a model that fits on no single member over several.
//!
//! # Invariants
//! - A server runs only while its memory is reserved in the queue that jobs use.
//! - A request that arrives after a replacement is final on this node never reaches the old file.
//! - A server is stopped only after its running requests have finished, unless it hangs.

mod admission;
mod arguments;
mod confinement;
mod footprint;
mod keeper;
mod llama;
mod log;
mod model;
mod process;
mod residency;
mod room;
mod settings;
mod split;
mod worker;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hashlink::LruCache;
use mesh30k_agents::kill_switch::KillSwitch;
use mesh30k_agents::{AttachError, AttachService};
use mesh30k_api::agents::{Declaration, LogRow, definition_file};
use mesh30k_api::diagnosis::{Finding, FindingKind, Severity};
use mesh30k_api::models::ServedModelRow;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Skill, SpanMs, TimeMs, Uftns};
use mesh30k_membership_core::agent_state::EnergySource;
use mesh30k_models_core::calls::{ModelInfo, ModelState, agent_name_of};
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_tasks::{Machine, Services, TaskHandle, blocking, now};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

pub use self::arguments::{ArgumentError, Scope, check_arguments};
pub use self::confinement::check_confinement;
pub use self::llama::Llama;
use self::log::ModelLog;
use self::model::{ServedModel, Spec};
use self::residency::{Usage, next_to_give_way};
use self::room::{Room, can_use_gpus};
pub use self::settings::{MODELS_MAX, ModelOptions, Service, Settings};
use crate::calls::Models;
use crate::files::ModelListing;
use crate::files::store::{self, KeepPrevious, Trust};

/// Minimum and maximum interval between scans for added, replaced and removed models.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(250);
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Before a removed model detaches, it polls at this interval, for at most [`COLLECT_WAIT`], until
/// the host has collected its last answers.
const COLLECT_CHECK: Duration = Duration::from_millis(250);
const COLLECT_WAIT: Duration = Duration::from_secs(5);
/// Lease duration of a model's agent. The worker renews its leases far more often.
const LEASE_MS: u64 = 15_000;
/// `model unload` waits this long for the running requests.
const UNLOAD_WAIT: Duration = Duration::from_secs(10);
/// A crash is reported for this long.
const CRASH_REPORT_MS: u64 = 3_600_000;

/// A handle to the models that this node serves. Clones share the same state.
#[derive(Clone)]
pub struct Serving(Arc<Shared>);

struct Shared {
    services: Arc<Services>,
    machine: Machine,
    kill_switch: Arc<KillSwitch>,
    agents: AttachService,
    calls: Models,
    data_dir: PathBuf,
    /// The settings, or the reason why they cannot be read.
    settings: Mutex<Result<Arc<Settings>, FileError>>,
    /// The models that have an agent.
    models: Mutex<BTreeMap<AgentName, Arc<ServedModel>>>,
    /// A log outlasts its model's agent, because the owner needs it most after a failed trial.
    logs: Mutex<LruCache<String, ModelLog>>,
    /// Held while agents are attached.
    reconciling: tokio::sync::Mutex<()>,
    /// Held while a model is sized before its first request.
    sizing: tokio::sync::Mutex<()>,
    /// Whether llama.cpp can use a GPU. Cached until the next `model serve`.
    can_use_gpus: tokio::sync::Mutex<Option<bool>>,
}

impl Serving {
    /// Starts serving the models that the settings in `data_dir` select, and deleting the files of
    /// removed models.
    pub fn start(
        tasks: &TaskHandle,
        agents: AttachService,
        calls: Models,
        data_dir: &Path,
    ) -> Self {
        let settings = Settings::read(data_dir).map(Arc::new);
        let shared = Arc::new(Shared {
            services: Arc::clone(&tasks.context().services),
            machine: tasks.machine(),
            kill_switch: Arc::clone(&tasks.context().executor.kill_switch),
            agents,
            calls,
            data_dir: data_dir.to_owned(),
            settings: Mutex::new(settings),
            models: Mutex::default(),
            logs: Mutex::new(LruCache::new(2 * MODELS_MAX)),
            reconciling: tokio::sync::Mutex::default(),
            sizing: tokio::sync::Mutex::default(),
            can_use_gpus: tokio::sync::Mutex::default(),
        });

        if shared.has_members() {
            split::start_lending(&shared);
        }

        spawn_restarted("model-service", Arc::clone(&shared), |shared| {
            Box::pin(async {
                _ = shared
                    .services
                    .shutdown
                    .run_until_cancelled(shared.follow_ledger())
                    .await
            })
        });
        Self(shared)
    }

    /// Reads the settings again, and applies them. Returns a row for each model that they select.
    ///
    /// # Errors
    /// Fails without any change if the settings cannot be read.
    pub async fn reload(&self) -> Result<Vec<ServedModelRow>, Failure> {
        let shared = Arc::clone(&self.0);
        // Run in a separate task, so that a client that disconnects cannot interrupt an attachment.
        let reloaded = spawn("model-reload", async move {
            let data_dir = shared.data_dir.clone();
            let settings = blocking(move || Settings::read(&data_dir)).await;
            *shared.settings.lock() = Ok(Arc::new(
                settings.map_err(|error| Failure::failed(error.to_string()))?,
            ));

            // The owner may have repaired or replaced llama.cpp.
            *shared.can_use_gpus.lock().await = None;
            for model in shared.models() {
                model.change(|state| state.residency.forget_failures());
            }
            shared.reconcile().await
        });
        reloaded
            .await
            .map_err(|error| Failure::internal(error.to_string()))?
    }

    /// Fetches the files of a served model now, instead of at its first request.
    ///
    /// # Errors
    /// Fails if the model is not served here, or its files cannot be fetched.
    pub async fn fetch(&self, name: AgentName) -> Result<(), Failure> {
        let spec = self.0.find(name)?.spec().ok_or_else(|| not_served(name))?;
        let catalog = self.0.calls.catalog();
        store::fetch(&self.0.services, catalog, &spec.listing, spec.trust).await
    }

    /// Lets a model finish its running requests, and unloads it. Returns `false` if some still run
    /// after a few seconds.
    ///
    /// # Errors
    /// Fails if the model is not served here, or is just being loaded.
    pub async fn unload(&self, name: AgentName) -> Result<bool, Failure> {
        let model = self.0.find(name)?;

        if model.read(|state| {
            matches!(
                state.report.state,
                ModelState::Loading | ModelState::Waiting
            )
        }) {
            return Err(Failure::busy(format!(
                "{} is being loaded for a request; try again later",
                model.name
            )));
        }

        model.change(|state| state.residency.drain());
        let is_leaving = |usage| matches!(usage, Some(Usage::Draining | Usage::Stopping));
        let unloaded = model.until(|state| !is_leaving(state.residency.usage(monotonic())));
        Ok(timeout(UNLOAD_WAIT, unloaded).await.is_ok())
    }

    /// Returns whether the agent `name` is a model that this node serves.
    pub fn serves(&self, name: AgentName) -> bool {
        self.0.find(name).is_ok()
    }

    /// Returns the recent lines of a model's log, the oldest first.
    ///
    /// # Errors
    /// Fails if the node has not served the model since its start.
    pub fn log(&self, name: AgentName) -> Result<Vec<LogRow>, Failure> {
        self.0
            .logs
            .lock()
            .peek(name.as_str())
            .map(ModelLog::rows)
            .ok_or_else(|| not_served(name))
    }

    /// Returns warnings about settings that are not in use, and about recent crashes.
    pub fn findings(&self) -> Vec<Finding> {
        let warn = |text: String| Severity::Warn.of(FindingKind::Agents, text);
        let mut findings = Vec::new();
        if let Err(reason) = &*self.0.settings.lock() {
            let finding = warn(format!(
                "this node serves no models, because it cannot read their settings: {reason}"
            ));
            findings.push(finding.with_remedy("repair the file, and restart the node"));
        }

        let settings = self.0.settings();
        for model in self.0.models() {
            let has_options = settings
                .models
                .get(&model.name)
                .is_some_and(|options| options.file.is_some());
            if has_options && model.spec().is_some_and(|spec| spec.options.file.is_none()) {
                let name = &model.name;
                let finding = warn(format!(
                    "the model {name} was replaced, so its --kind and its arguments are not used"
                ));
                findings.push(finding.with_remedy(format!(
                    "give them again with `mesh30k model set {name}`, or run it with --reset"
                )));
            }

            if let Some(age_ms @ ..CRASH_REPORT_MS) =
                model.log.crashed_at().map(|at| now().since_ms(at))
            {
                let finding = warn(format!(
                    "the server of the model {} crashed {} ago",
                    model.name,
                    SpanMs(age_ms)
                ));
                findings.push(finding.with_remedy(format!(
                    "for its last lines, run `mesh30k model logs {}`",
                    model.name
                )));
            }
        }
        findings
    }
}

impl Shared {
    /// Follows the listings, for as long as the node runs.
    async fn follow_ledger(self: &Arc<Self>) {
        let mut finals = self.services.ledger.reader().finals();
        loop {
            let scanned = async {
                // Refresh the catalog on every block. It recognises a model as newly added, so that
                // calls wait for it, only if it has seen an earlier block without it.
                let catalog = self.calls.catalog();
                catalog.current()?;
                self.reconcile().await?;
                store::delete_unlisted(&self.services, catalog, KeepPrevious::All).await
            };
            if let Err(failure) = scanned.await {
                tracing::error!(rate_limited = true, %failure, "cannot update the models of this node");
            }

            sleep(SCAN_PAUSE_MIN).await;
            drop(timeout(SCAN_PAUSE_MAX, finals.changed()).await);
        }
    }

    /// Updates the attached models, and attaches those that have no agent.
    async fn reconcile(self: &Arc<Self>) -> Result<Vec<ServedModelRow>, Failure> {
        let _guard = self.reconciling.lock().await;
        for model in self.models() {
            self.refresh(&model);
        }

        let mut rows = Vec::new();
        for name in self.selected_names()? {
            let Some(spec) = self.spec_of(&name)? else {
                continue;
            };
            let is_candidate = spec.listing.is_candidate();
            let failure = self
                .attach(spec)
                .await
                .err()
                .map(|failure| failure.to_string());
            if let Some(failure) = &failure {
                tracing::warn!(
                    rate_limited = true,
                    model = name,
                    failure,
                    "cannot serve a model"
                );
            }

            if !is_candidate {
                rows.push(ServedModelRow { name, failure });
            }
        }

        // The node remembers its agents across a restart, also those of models that were removed
        // meanwhile.
        let attached = &self.services.attached;
        for row in attached
            .callable_rows()
            .into_iter()
            .filter(|row| !row.is_present)
        {
            let is_model_file = attached
                .model(row.agent)
                .is_some_and(|model| model.file.is_some());
            if is_model_file && !self.models.lock().contains_key(&row.name) {
                self.agents
                    .detach(row.name)
                    .await
                    .map_err(|error| Failure::failed(error.to_string()))?;
            }
        }
        Ok(rows)
    }

    /// Returns the names of the models that the settings select. Some may not be listed.
    fn selected_names(&self) -> Result<Vec<String>, StateError> {
        let settings = self.settings();
        let Some(service) = &settings.service else {
            return Ok(Vec::new());
        };

        let mut names = service.names.clone();
        names.extend(service.listings.keys().cloned());
        for model in self.calls.catalog().current()?.models.values() {
            if service.serves_all() || (model.is_candidate() && service.follows(model.final_name()))
            {
                names.push(model.name.clone());
            }
        }
        Ok(names)
    }

    /// Returns how the model `name` is to be served now, or `None` if it is not.
    fn spec_of(&self, name: &str) -> Result<Option<Spec>, StateError> {
        let settings = self.settings();
        let Some(service) = &settings.service else {
            return Ok(None);
        };

        let listing = match service.listings.get(name) {
            Some(id) => {
                let record = self
                    .services
                    .ledger
                    .reader()
                    .read(|state| query::listing(state, id))?;
                record.and_then(|record| ModelListing::of(*id, &record))
            }
            None => {
                let listed = self.calls.catalog().current()?;
                agent_name_of(name)
                    .ok()
                    .and_then(|name| listed.models.get(&name).cloned())
                    .filter(|listing| service.follows(listing.final_name()))
            }
        };
        let Some(listing) = listing.filter(|listing| listing.name == name) else {
            return Ok(None);
        };

        let is_chosen =
            service.listings.contains_key(name) || listing.seller == self.services.account();
        let options = settings
            .models
            .get(listing.final_name())
            .cloned()
            .unwrap_or_default()
            .for_file(listing.blob.hash);

        let mut llama = service.llama.clone();
        llama.arguments.extend_from_slice(&options.arguments);
        llama.directory = options.directory.clone().unwrap_or(llama.directory);

        Ok(Some(Spec {
            listing,
            trust: if is_chosen {
                Trust::Chosen
            } else {
                Trust::Member
            },
            llama,
            slots: options.slots.unwrap_or(service.slots),
            gpus: options.gpus.or(service.gpus),
            options,
        }))
    }

    /// Fails if the safety policy denies the hash of a model's file.
    fn check_not_denied(&self, spec: &Spec) -> Result<(), Failure> {
        Ok(self.kill_switch.check_module(spec.listing.blob.hash)?)
    }

    /// Brings a model up to date with the settings, the safety policy and the last final block.
    fn refresh(&self, model: &ServedModel) {
        let updated = model.update_spec(|| {
            let spec = self.spec_of(&model.name)?;
            Ok::<_, StateError>(spec.filter(|spec| self.check_not_denied(spec).is_ok()))
        });
        if let Err(error) = updated {
            tracing::error!(rate_limited = true, %error, "cannot read the listing of a model");
        }
    }

    /// Gives a model its agent, or updates the terms of the one that it has.
    async fn attach(self: &Arc<Self>, spec: Spec) -> Result<(), Failure> {
        self.check_not_denied(&spec)?;
        let name = agent_name_of(&spec.listing.name)
            .map_err(|error| Failure::failed(error.to_string()))?;
        let Some(declared) = self.declaration(name, &spec) else {
            return Ok(());
        };

        let refused = |error: AttachError| Failure::failed(error.to_string());
        if let Ok(model) = self.find(name) {
            if model.spec().is_some() {
                return self
                    .agents
                    .set_terms(model.agent, &declared)
                    .await
                    .map_err(refused);
            }
            // It was removed, and has been added again. Its old agent must finish first.
            let has_left = async {
                while self.models.lock().contains_key(&name) {
                    sleep(SCAN_PAUSE_MIN).await;
                }
            };
            let busy = |_| Failure::busy("its previous server is still finishing its requests");
            timeout(SCAN_PAUSE_MAX, has_left).await.map_err(busy)?;
        }

        // At the limit, a new listing never displaces an attached model.
        if self
            .models()
            .iter()
            .filter(|model| model.spec().is_some())
            .count()
            >= MODELS_MAX
        {
            return Err(Failure::failed(format!(
                "a node serves at most {MODELS_MAX} models; choose them by name"
            )));
        }
        // A saved agent keeps its name, even while it is restarting.
        if definition_file(&self.data_dir, name).is_file() {
            return Err(Failure::failed(format!(
                "a saved agent is named {name}; run `mesh30k agent detach {name}`"
            )));
        }

        let answer = self
            .agents
            .attach(&self.services.mesh, declared)
            .await
            .map_err(refused)?;
        let log = self.logs.lock().remove(name.as_str()).unwrap_or_default();
        self.logs.lock().insert(name.to_string(), log.clone());
        let attached = self.services.attached.clone();
        let model = Arc::new(ServedModel::new(
            spec,
            name,
            answer.agent,
            answer.token,
            log,
            attached,
        ));
        self.models.lock().insert(name, Arc::clone(&model));

        spawn_restarted(
            "model-keeper",
            (Arc::clone(self), model),
            |(shared, model)| {
                Box::pin(async {
                    _ = shared
                        .services
                        .shutdown
                        .run_until_cancelled(shared.run_model(model))
                        .await
                })
            },
        );
        Ok(())
    }

    fn declaration(&self, name: AgentName, spec: &Spec) -> Option<Declaration> {
        let settings = self.settings();
        let service = settings.service.as_ref()?;
        let report = spec.first_report();
        let model = ModelInfo {
            id: spec.listing.name.clone(),
            kind: report.kind,
            file: report.file,
            parameters: report.parameters,
            state: report.state,
            ..ModelInfo::default()
        };
        Some(Declaration {
            name,
            description: None,
            input_schema: None,
            skill: Skill::Infer,
            price_uftns: service.price_uftns,
            slots: spec.slots,
            on_event: false,
            events_per_hour: None,
            lease_ms: LEASE_MS,
            timeout_ms: Some(service.timeout_ms),
            energy: EnergySource::Grid,
            allow: service.allow.clone(),
            spend_uftns: Uftns::ZERO,
            model: Some(model),
            checks: Default::default(),
            tools: Vec::new(),
            fingerprint: None,
        })
    }

    /// Serves a model until it is no longer selected, and then detaches its agent.
    async fn run_model(self: &Arc<Self>, model: &Arc<ServedModel>) {
        let worker = async {
            worker::serve(self, model).await;
            // The agent is gone. If the settings still select the model, it gets a new one.
            model.close();
            std::future::pending().await
        };

        let keeper = async {
            Box::pin(keeper::run(self, model)).await;
            model.log.note(
                "no longer served, because its listing was closed, its file is denied, or the \
                 settings no longer select it",
            );

            // The last answers are complete, but the host has yet to collect them from the agent.
            let collected = async {
                while self.services.running.queue_depth(model.agent) > 0 {
                    sleep(COLLECT_CHECK).await;
                }
            };
            drop(timeout(COLLECT_WAIT, collected).await);
        };

        tokio::select! {
            () = keeper => {}
            () = worker => {}
        }

        if let Err(error) = self.agents.detach_token(&model.token).await {
            tracing::error!(model = model.name, %error, "cannot detach the agent of a model");
        }
        self.models.lock().remove(&model.agent_name);
    }

    /// Returns what a model may use on this machine. By default it uses a GPU if llama.cpp can.
    async fn room(&self, spec: &Arc<Spec>) -> Room {
        let limits = self.machine.model_limits();
        let gpus = match spec.gpus {
            Some(gpus) => gpus,
            None if limits.gpu_bytes.is_empty() => 0,
            None => {
                let mut cached = self.can_use_gpus.lock().await;
                if cached.is_none() {
                    let spec = Arc::clone(spec);
                    *cached = Some(blocking(move || can_use_gpus(&spec.llama)).await);
                }
                u32::from(*cached == Some(true))
            }
        };
        Room::new(&limits, gpus)
    }

    /// Returns whether `model` is the next to be evicted among those whose memory is awaited.
    fn must_give_way(&self, model: &ServedModel, now: TimeMs) -> bool {
        let awaited = self.models().into_iter().filter_map(|it| {
            let usage = it.read(|state| state.residency.usage(now).filter(|_| state.is_awaited))?;
            Some((usage, it.agent))
        });
        next_to_give_way(awaited, now) == Some(model.agent)
    }

    fn update_loaded_gauge(&self) {
        let is_loaded = |model: &&Arc<ServedModel>| {
            model.read(|state| state.residency.usage(monotonic()).is_some())
        };
        let count = self.models().iter().filter(is_loaded).count();
        self.services
            .metrics
            .models
            .loaded
            .set(count.try_into().unwrap_or(i64::MAX));
    }

    fn find(&self, name: AgentName) -> Result<Arc<ServedModel>, Failure> {
        self.models
            .lock()
            .get(&name)
            .cloned()
            .ok_or_else(|| not_served(name))
    }

    fn models(&self) -> Vec<Arc<ServedModel>> {
        self.models.lock().values().cloned().collect()
    }

    fn settings(&self) -> Arc<Settings> {
        self.settings
            .lock()
            .as_ref()
            .map_or_else(|_| Arc::default(), Arc::clone)
    }

    fn has_members(&self) -> bool {
        self.services.kind().is_membership_closed()
    }

    /// Returns the longest time that a request waits for a load, and that a server may be silent.
    fn timeout(&self) -> SpanMs {
        SpanMs(
            self.settings()
                .service
                .as_ref()
                .map_or(0, |service| service.timeout_ms),
        )
    }

    fn idle_time(&self) -> SpanMs {
        SpanMs(
            self.settings()
                .service
                .as_ref()
                .map_or(0, |service| service.idle_ms),
        )
    }
}

fn not_served(name: AgentName) -> Failure {
    Failure::not_found(format!(
        "this node does not serve a model named {name}; `mesh30k model list` shows who does"
    ))
}
