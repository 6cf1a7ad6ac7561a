//! The supervisor of one model's server: loads the model on demand, and stops the server when it is
//! idle, evicted or broken.

use std::fmt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_models_core::calls::{ModelKind, ModelState};
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks::{GpuNeed, ModelNeeds, ModelReservation, Pressure, blocking};
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::admission::TokenCache;
use super::footprint::{Footprint, Layout, Sizer};
use super::llama::{Launch, LlamaServer, cause_in};
use super::model::{ServedModel, Server, Spec};
use super::process::Process;
use super::residency::Usage;
use super::room::Room;
use super::split::{Lenders, LoanStatus, Split};
use crate::files::{LocalFiles, store};
use crate::upstream::{self, Address, Found};

/// Interval between checks of a loaded model's process and memory reservation.
const TICK: Duration = Duration::from_millis(100);
/// Interval between two health checks of a loading server, and of a loaded one.
const LOADING_CHECK: Duration = Duration::from_millis(25);
const LOADED_CHECK: Duration = Duration::from_secs(2);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// A server that fails this many health checks in a row is stopped.
const FAILED_CHECKS_MAX: u32 = 3;
/// The time that llama.cpp may need to free the slot of a request that has timed out.
const SLOT_RELEASE_MS: u64 = 2_000;
/// After a failed load, requests prefer other members for this long. Only a request starts the next
/// load.
const FAILING: Duration = Duration::from_secs(300);
/// The load timeout is this time, plus the time to read the files at the rate below. A shorter
/// `--timeout` replaces this time.
const LOAD_START_MS: u64 = 120_000;
const LOAD_BYTES_PER_MS_MIN: u64 = 20_000;
/// The rate for a split model, which crosses the network.
const SPLIT_BYTES_PER_MS_MIN: u64 = 1_000;

/// Runs the servers of one spec of a model, one after the other.
struct Keeper {
    shared: Arc<Shared>,
    model: Arc<ServedModel>,
    spec: Arc<Spec>,
    room: Room,
    /// Set once the files have been read. It is valid only for the current `room`.
    footprint: Option<Footprint>,
}

/// A server that has loaded its model. The fields are dropped in this order, so the server stops
/// first.
struct Loaded {
    process: Process,
    found: Found,
    layout: Layout,
    load_ms: u64,
    split: Option<Split>,
    reservation: ModelReservation,
    _files: Arc<LocalFiles>,
}

/// Why a server is unloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Idle(SpanMs),
    GaveWay,
    Recalled,
    /// The owner has asked for it, or the spec has changed.
    Ordered,
}

/// How a loaded server fails.
#[derive(Debug, thiserror::Error)]
enum Crash {
    #[error("llama-server ended ({0})")]
    Exited(ExitStatus),
    #[error("llama-server failed {FAILED_CHECKS_MAX} health checks, and was stopped")]
    Hung,
    #[error("llama-server passed its health checks but answered nothing for {0}, and was stopped")]
    Silent(SpanMs),
    #[error("a part of the model on {lenders} is gone")]
    LostPart { lenders: String },
}

/// Supervises a model until it is no longer served, and its last server has stopped.
pub(super) async fn run(shared: &Arc<Shared>, model: &Arc<ServedModel>) {
    // After a panic, the state may still have the previous server.
    model.change(|state| state.residency.on_stopped());
    while let Some(spec) = model.spec() {
        let room = shared.room(&spec).await;
        let listing = spec.listing.clone();

        Keeper {
            shared: Arc::clone(shared),
            model: Arc::clone(model),
            spec,
            room,
            footprint: None,
        }
        .run()
        .await;
        if let Err(failure) =
            store::discard_download(&shared.services, shared.calls.catalog(), &listing).await
        {
            tracing::warn!(model = model.name, %failure, "cannot delete the partial download of a removed model");
        }
    }
}

impl Keeper {
    /// Returns when the spec has been replaced.
    async fn run(mut self) {
        let model = Arc::clone(&self.model);
        let spec = Arc::clone(&self.spec);
        let outdated = || model.until(|state| !state.is_current(&spec));
        let wanted = || {
            model.until(|state| !state.is_current(&spec) || state.residency.wants_load(monotonic()))
        };

        tokio::select! {
            () = self.report_before_load() => {}
            () = wanted() => {}
        }

        loop {
            wanted().await;
            if !model.read(|state| state.is_current(&spec)) {
                return;
            }

            let Ok(exclusive_use) = model.exclusive_use.try_lock() else {
                let reason =
                    Failure::busy("the host holds a part of this model for another member");
                model.change(|state| state.residency.on_no_room(reason, monotonic()));
                continue;
            };

            let loaded = tokio::select! {
                biased;
                () = outdated() => return,
                loaded = Box::pin(self.load()) => loaded,
            };
            match loaded {
                Ok(Some(loaded)) => self.supervise(loaded).await,
                Ok(None) => {}
                Err(failure) => {
                    self.on_failed(&failure);
                    drop(exclusive_use);
                    if timeout(FAILING, wanted()).await.is_ok() {
                        continue;
                    }
                }
            }

            model.report(&spec, |report| {
                if report.state != ModelState::Lending {
                    report.state = ModelState::Unloaded;
                }
            });
        }
    }

    /// Tells the mesh what is known before the first load.
    async fn report_before_load(&mut self) {
        let Spec {
            listing,
            trust,
            llama,
            ..
        } = &*self.spec;
        if let Err(too_large) = self.room.check(listing.size_bytes) {
            // Requests go to other members at once, unless this node could split the model.
            if !self.shared.has_members() || llama.rpc_server().is_err() {
                self.report_failing(&too_large);
            }
            return;
        }

        // Size one model at a time, because no memory is reserved for the estimator.
        let shared = Arc::clone(&self.shared);
        let _guard = shared.sizing.lock().await;
        // The context size depends on the memory that the files need. An error is only logged here,
        // because a load reports it.
        if store::is_stored(&shared.services, listing, *trust).await
            && let Err(failure) = self.read_files().await
        {
            tracing::debug!(model = self.model.name, %failure, "cannot size a model before its first load");
        }
    }

    /// Finds the stored files, and sizes the model unless that has been done.
    async fn read_files(&mut self) -> Result<(Arc<LocalFiles>, Footprint), Failure> {
        let services = Arc::clone(&self.shared.services);
        let spec = Arc::clone(&self.spec);
        let files = Arc::new(blocking(move || LocalFiles::of(&services, &spec.listing)).await?);

        // Only the file can make a model a reranker. Otherwise llama.cpp answers with zeros or with
        // meaningless scores.
        let stated = files.header.kind();
        if let Some(kind) = self
            .spec
            .options
            .kind
            .filter(|kind| *kind != stated && [*kind, stated].contains(&ModelKind::Reranker))
        {
            return Err(Failure::failed(format!(
                "its file is {}, and cannot be used as {}",
                stated.with_article(),
                kind.with_article()
            )));
        }

        let limits_bytes = self.room.limits_bytes();
        let footprint = match self.footprint {
            Some(footprint) => footprint,
            None => {
                self.size(&files, move |sizer| sizer.footprint(&limits_bytes))
                    .await
            }
        };
        self.footprint = Some(footprint);

        self.model.report(&self.spec, |report| {
            report.kind = Some(footprint.layout.kind);
            report.context_tokens = report
                .context_tokens
                .or(Some(footprint.layout.context_tokens));
        });
        Ok((files, footprint))
    }

    async fn size<T: Send + 'static>(
        &self,
        files: &Arc<LocalFiles>,
        size: impl FnOnce(Sizer<'_>) -> T + Send + 'static,
    ) -> T {
        let shared = Arc::clone(&self.shared);
        let spec = Arc::clone(&self.spec);
        let files = Arc::clone(files);
        blocking(move || {
            let Spec {
                llama,
                options,
                slots,
                ..
            } = &*spec;
            size(Sizer {
                llama,
                data_dir: &shared.data_dir,
                files: &files,
                options,
                slots: *slots,
            })
        })
        .await
    }

    /// Fetches the files, waits for memory and starts the server. Returns `None` if all requests
    /// leave during the wait.
    async fn load(&mut self) -> Result<Option<Loaded>, Failure> {
        tracing::debug!(model = self.model.name, "loading a model for a request");
        self.set_state(ModelState::Loading);
        // The memory of the GPUs may have been unknown.
        let room = self.shared.room(&self.spec).await;
        if std::mem::replace(&mut self.room, room) != room {
            self.footprint = None;
        }

        // Find out before a long download whether the model can fit.
        self.lenders_for(self.spec.listing.size_bytes).await?;
        let catalog = self.shared.calls.catalog();
        store::fetch(
            &self.shared.services,
            catalog,
            &self.spec.listing,
            self.spec.trust,
        )
        .await?;
        let (
            files,
            Footprint {
                mut layout,
                memory_bytes,
            },
        ) = self.read_files().await?;

        let mut needs = self.room.needs(memory_bytes);
        let mut split = None;

        // A model that does not fit here borrows the rest of its memory from other members.
        if let Some(lenders) = self.lenders_for(memory_bytes).await? {
            let shapes = self.size(&files, |sizer| sizer.shapes()).await;
            let borrowed = async { lenders.borrow(&shapes?).await }.await;
            let borrowed = borrowed.map_err(|failure| self.with_shortage(failure, memory_bytes))?;
            layout = borrowed.layout;
            needs = ModelNeeds {
                memory_bytes: borrowed.own_bytes,
                gpu: GpuNeed::None,
            };
            split = Some(borrowed);
        }

        let Some(reservation) = self.reserve(needs, split.as_ref()).await? else {
            return Ok(None);
        };

        let begun = monotonic();
        let server = self
            .start(&files, layout, needs, &reservation, split.as_ref())
            .await?;
        let loaded = self.await_loaded(server, &files, split.is_some()).await;

        // The loss of a part explains a failed load, so it is reported first.
        if let Some(split) = split
            .as_ref()
            .filter(|split| split.loan_status() == LoanStatus::Lost)
        {
            let lenders = &split.lenders;
            return Err(Failure::busy(format!(
                "parts of it were on {lenders}, and a member has stopped holding its part"
            )));
        }

        let (process, mut found) = loaded?;
        found.facts.kind = Some(layout.kind);
        let load_ms = monotonic().since_ms(begun);
        Ok(Some(Loaded {
            process,
            found,
            layout,
            load_ms,
            split,
            reservation,
            _files: files,
        }))
    }

    /// Returns the members that could hold parts of a model which needs `needed_bytes`, or `None`
    /// if it fits here.
    async fn lenders_for(&self, needed_bytes: u64) -> Result<Option<Lenders>, Failure> {
        match self.room.check(needed_bytes) {
            Ok(()) => Ok(None),
            Err(too_large) if !self.shared.has_members() => Err(too_large),
            Err(_) => {
                let lenders =
                    Lenders::find(&self.shared, &self.spec, self.room.host_bytes, needed_bytes)
                        .await;
                lenders
                    .map(Some)
                    .map_err(|failure| self.with_shortage(failure, needed_bytes))
            }
        }
    }

    /// Extends a failure to split the model with the reason why it does not fit on this node alone.
    fn with_shortage(&self, failure: Failure, needed_bytes: u64) -> Failure {
        match self.room.check(needed_bytes) {
            Ok(()) => failure,
            Err(shortage) => failure.context(shortage),
        }
    }

    /// Waits for the model's memory. Returns `None` if no request wants it any more.
    async fn reserve(
        &self,
        needs: ModelNeeds,
        split: Option<&Split>,
    ) -> Result<Option<ModelReservation>, Failure> {
        let mut reserved = Box::pin(
            self.shared
                .machine
                .reserve_model(self.model.agent_name, needs),
        );

        let reserved = match reserved.as_mut().now_or_never() {
            Some(reserved) => reserved,
            None => {
                tracing::debug!(
                    model = self.model.name,
                    memory_bytes = needs.memory_bytes,
                    "a model waits for memory"
                );
                self.set_state(ModelState::Waiting);
                self.model
                    .log
                    .note(&format!("waiting for {}", describe_needs(needs)));

                // Two members that have borrowed from each other must not both wait for the memory
                // that they have lent.
                let recalled = async {
                    let Some(split) = split else {
                        return std::future::pending().await;
                    };
                    while split.loan_status() == LoanStatus::Held {
                        sleep(TICK).await;
                    }
                };
                tokio::select! {
                    reserved = reserved => reserved,
                    () = self.model.until(|state| !state.residency.wants_load(monotonic())) => return Ok(None),
                    () = recalled => Err(Failure::busy("a member has taken back the memory for its part")),
                }
            }
        };

        self.set_state(ModelState::Loading);
        // Only `Declined` means that the model can never fit. Other refusals, such as a drain, are
        // temporary.
        reserved.map(Some).map_err(|failure| match failure.code {
            FailureCode::Declined => failure,
            _ => Failure::busy(failure.to_string()),
        })
    }

    async fn start(
        &self,
        files: &Arc<LocalFiles>,
        layout: Layout,
        needs: ModelNeeds,
        reservation: &ModelReservation,
        split: Option<&Split>,
    ) -> Result<LlamaServer, Failure> {
        self.model.log.note(&format!(
            "starting llama-server for {} (file {}) with {} slots, a context of {} tokens, a cache \
             of {} tokens and {}",
            layout.kind.with_article(),
            self.spec.listing.blob.hash.short(),
            layout.slots,
            layout.context_tokens,
            layout.cache_tokens,
            describe_needs(needs)
        ));

        let mut variables = reservation.variables();
        if split.is_none()
            && self
                .footprint
                .is_some_and(|it| self.room.fits_on_one_card(it.memory_bytes))
        {
            // The reserved share has room for all layers. By default, llama.cpp would move some to
            // host memory to keep 1 GiB of the card free.
            variables.insert("LLAMA_ARG_N_GPU_LAYERS".to_owned(), "999".to_owned());
        }

        let remote = split.map(|split| split.remote.clone());
        let shared = Arc::clone(&self.shared);
        let spec = Arc::clone(&self.spec);
        let files = Arc::clone(files);
        let log = self.model.log.clone();
        blocking(move || {
            let launch = Launch {
                name: &spec.listing.name,
                files: &files,
                layout,
                variables,
                remote,
            };
            spec.llama.start(&shared.data_dir, launch, log)
        })
        .await
    }

    /// Waits until the server has loaded its model. Fails if it exits or hangs.
    async fn await_loaded(
        &self,
        server: LlamaServer,
        files: &LocalFiles,
        is_split: bool,
    ) -> Result<(Process, Found), Failure> {
        let LlamaServer {
            url,
            key,
            mut process,
        } = server;
        let bytes_per_ms = if is_split {
            SPLIT_BYTES_PER_MS_MIN
        } else {
            LOAD_BYTES_PER_MS_MIN
        };
        let limit =
            SpanMs(LOAD_START_MS.min(self.shared.timeout().0) + files.size_bytes / bytes_per_ms);

        let address = Address::new(&url, None);
        // A confined server's port takes connections before the server answers them.
        let is_healthy = || {
            let address = address.clone();
            blocking(move || address.is_healthy(HEALTH_TIMEOUT))
        };
        let healthy = async {
            while !is_healthy().await {
                sleep(LOADING_CHECK).await;
            }
        };

        let exited = tokio::select! {
            () = healthy => {
                let name = self.model.name.clone();
                let found = blocking(move || Found::look_up(&name, Some(&url), Some(&key))).await;
                return Ok((process, found.map_err(|error| Failure::failed(error.to_string()))?));
            }
            status = exit_of(&mut process) => Some(status),
            () = sleep(Duration::from_millis(limit.0)) => None,
        };

        blocking(move || process.stop()).await;
        let cause = cause_in(&self.model.log.keep_last_output(), &files.model);
        Err(Failure::failed(match exited {
            Some(status) => format!("llama-server ended while loading ({status}): {cause}"),
            None => format!("llama-server did not load the model within {limit}, and was stopped"),
        }))
    }

    /// Lets requests use the server until it has drained, crashes, hangs or loses a lender. Then
    /// stops it.
    async fn supervise(&self, loaded: Loaded) {
        let Loaded {
            mut process,
            found,
            layout,
            load_ms,
            split,
            reservation,
            _files,
        } = loaded;
        let model = &self.model;
        let metrics = &self.shared.services.metrics.models;
        let server = self.publish(&found, layout, load_ms, split.as_ref());
        metrics.starts.inc();
        self.shared.update_loaded_gauge();

        let end = tokio::select! {
            biased;
            status = exit_of(&mut process) => Err(Crash::Exited(status)),
            end = self.watch_demand(&reservation, split.as_ref()) => end,
            () = watch_health(found) => Err(Crash::Hung),
            silence = self.watch_answers(&server) => Err(Crash::Silent(silence)),
        };

        model.change(|state| state.residency.drain());
        blocking(move || process.stop()).await;
        drop((split, reservation));

        match end {
            Ok(reason) => {
                metrics
                    .evictions
                    .inc_by(u64::from(reason == Reason::GaveWay));
                tracing::info!(model = model.name, %reason, "unloaded a model");
                model.log.note(&format!("unloaded, because {reason}"));
            }
            Err(how) => {
                metrics.crashes.inc();
                tracing::warn!(model = model.name, %how, "a model server crashed; see `mesh30k model logs`");
                model.log.on_crashed(&how.to_string());
            }
        }

        model.change(|state| {
            state.is_awaited = false;
            state.residency.on_stopped();
        });
        self.shared.update_loaded_gauge();
    }

    /// Gives the server to the waiting requests, and returns it.
    fn publish(
        &self,
        found: &Found,
        layout: Layout,
        load_ms: u64,
        split: Option<&Split>,
    ) -> Arc<Server> {
        let facts = found.facts;
        let server = Arc::new(Server {
            spec: Arc::clone(&self.spec),
            client: upstream::Model::new(found.clone()),
            cache: Arc::new(TokenCache::new(
                found.address.clone(),
                layout,
                facts.context_tokens,
            )),
            lenders: split.map(|split| split.lenders.clone()),
            timeouts: Notify::new(),
        });

        tracing::info!(model = self.model.name, load_ms, "loaded a model");
        self.model
            .log
            .note(&format!("loaded in {}", SpanMs(load_ms)));
        self.model.report(&self.spec, |report| {
            report.state = ModelState::Loaded;
            report.context_tokens = facts.context_tokens.or(report.context_tokens);
            report.parameters = facts.parameters.or(report.parameters);
            report.abilities = facts.abilities;
        });

        self.model.change(|state| {
            state
                .residency
                .on_loaded(Arc::clone(&server), load_ms, monotonic());
            if !state.is_current(&self.spec) {
                state.residency.drain();
            }
        });
        server
    }

    /// Returns once the server has stopped answering, with the length of its silence.
    ///
    /// A timeout alone proves nothing, because a long answer that is not streamed is silent too.
    /// So each timeout starts a liveness probe of one token.
    async fn watch_answers(&self, server: &Arc<Server>) -> SpanMs {
        loop {
            server.timeouts.notified().await;
            tracing::debug!(model = self.model.name, "probing a server after a timeout");

            // The probe must not overflow the cache, which would fail the running requests.
            let _tokens = server.cache.reserve_context().await;
            // Silent requests may hold every slot for one timeout. The probe then gets its own.
            let timeout_ms = self.shared.timeout().0;
            let limit = SpanMs(timeout_ms.saturating_mul(2).saturating_add(SLOT_RELEASE_MS));
            let probed = Arc::clone(server);
            if blocking(move || probed.client.is_silent_for(limit)).await {
                return limit;
            }
        }
    }

    /// Starts draining the server once there is a reason to unload it, and returns when it has
    /// drained. Fails if a lender has left.
    async fn watch_demand(
        &self,
        reservation: &ModelReservation,
        split: Option<&Split>,
    ) -> Result<Reason, Crash> {
        let mut reason = None;
        while timeout(TICK, self.model.until(|state| state.residency.is_drained()))
            .await
            .is_err()
        {
            let loan_status = split.map_or(LoanStatus::Held, Split::loan_status);
            if let Some(split) = split
                && loan_status == LoanStatus::Lost
            {
                return Err(Crash::LostPart {
                    lenders: split.lenders.clone(),
                });
            }

            let pressure = if loan_status == LoanStatus::Recalled {
                Pressure::Recalled
            } else {
                reservation.pressure()
            };
            self.model
                .change(|state| state.is_awaited = pressure == Pressure::Awaited);

            if reason.is_none() {
                reason = self.reason_to_unload(pressure, monotonic());
                if let Some(reason) = &reason {
                    tracing::debug!(
                        model = self.model.name,
                        %reason,
                        "draining a model to unload it"
                    );
                    self.model.change(|state| state.residency.drain());
                }
            }
        }
        Ok(reason.unwrap_or(Reason::Ordered))
    }

    fn reason_to_unload(&self, pressure: Pressure, now: TimeMs) -> Option<Reason> {
        let idle = self.shared.idle_time();
        match (
            self.model.read(|state| state.residency.usage(now))?,
            pressure,
        ) {
            (Usage::Draining | Usage::Stopping, _) => Some(Reason::Ordered),
            (_, Pressure::Recalled) => Some(Reason::Recalled),
            (_, Pressure::Awaited) if self.shared.must_give_way(&self.model, now) => {
                Some(Reason::GaveWay)
            }
            (Usage::Idle { since }, _) if now.since_ms(since) >= idle.0 => Some(Reason::Idle(idle)),
            _ => None,
        }
    }

    /// Fails the waiting requests after a failed load. `Busy` means only a lack of memory, so it
    /// does not mark the model as failing.
    fn on_failed(&self, failure: &Failure) {
        let reason = failure.clone().context("cannot load the model");
        self.model.log.note(&reason.to_string());

        let is_no_room = failure.code == FailureCode::Busy;
        if is_no_room {
            tracing::debug!(
                model = self.model.name,
                reason = %failure,
                "there is no room to load a model"
            );
            self.set_state(ModelState::Unloaded);
        } else {
            tracing::warn!(model = self.model.name, %failure, "cannot load a model");
            self.shared.services.metrics.models.failed_loads.inc();
            self.report_failing(failure);
        }

        self.model.change(|state| match is_no_room {
            _ if !state.is_current(&self.spec) => {}
            true => state.residency.on_no_room(reason, monotonic()),
            false => state.residency.on_failed(reason, monotonic()),
        });
    }

    fn report_failing(&self, failure: &Failure) {
        self.model.report(&self.spec, |report| {
            report.state = ModelState::Failing;
            report.failure = Some(failure.to_string());
        });
    }

    fn set_state(&self, state: ModelState) {
        self.model.set_state(&self.spec, state);
    }
}

async fn exit_of(process: &mut Process) -> ExitStatus {
    loop {
        if let Some(status) = process.exit_status() {
            return status;
        }
        sleep(TICK).await;
    }
}

/// Returns once the server has stopped answering its health checks.
async fn watch_health(found: Found) {
    let mut failed_checks = 0;
    while failed_checks < FAILED_CHECKS_MAX {
        sleep(LOADED_CHECK).await;
        let mut found = found.clone();
        let is_healthy = blocking(move || found.refresh().is_ok()).await;
        failed_checks = if is_healthy { 0 } else { failed_checks + 1 };
    }
}

fn describe_needs(ModelNeeds { memory_bytes, gpu }: ModelNeeds) -> String {
    let memory = format!("{} MiB of memory", memory_bytes.div_ceil(1 << 20));
    match gpu {
        GpuNeed::None => memory,
        GpuNeed::Share { bytes } => {
            format!("{memory} and {} MiB on a GPU", bytes.div_ceil(1 << 20))
        }
        GpuNeed::Whole { count: 1 } => format!("{memory} and a whole GPU"),
        GpuNeed::Whole { count } => format!("{memory} and {count} GPUs"),
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle(span) => write!(formatter, "it had no request for {span}"),
            Self::GaveWay => formatter.write_str("a job or another model waited for its memory"),
            Self::Recalled => formatter
                .write_str("the node is draining, or its owner or a lender took the memory back"),
            Self::Ordered => {
                formatter.write_str("the owner asked for it, or its file or its options changed")
            }
        }
    }
}
