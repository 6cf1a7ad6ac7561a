//! Lends memory to a member that splits a model: reserves it for the model's agent, and runs a
//! confined `rpc-server`.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::TimeMs;
use mesh30k_models_core::calls::ModelState;
use mesh30k_platform::process::PrivateUsage;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_tasks::{GpuNeed, ModelNeeds, Pressure, blocking};
use mesh30k_types::failure::Failure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::loan::{LoanRequest, MESSAGE_TIMEOUT, Offer, RECALL, Reply, receive, send};
use crate::calls::tunnel::{Route, Sockets};
use crate::serving::Shared;
use crate::serving::model::{ServedModel, Spec};
use crate::serving::process::Process;

/// Interval between two checks of a loan.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a borrower without priority, and one with it, waits for this node's own use of the
/// model to end.
const LOCK_WAIT: Duration = Duration::from_secs(2);
const PRIORITY_LOCK_WAIT: Duration = Duration::from_secs(10);
/// The wait for memory that jobs or models hold.
const ROOM_WAIT: Duration = Duration::from_secs(60);
/// An `rpc-server` may use 125 % of its reservation plus this much, because layers differ in size.
const EXTRA_BYTES: u64 = 1 << 30;
/// Maximum number of threads of an `rpc-server`, which needs one for every two CPUs.
const THREADS_MAX: u64 = 1_024;

/// The result of one check of a loan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MemoryDemand {
    /// Nothing waits for the memory.
    Spare,
    /// A job or a model waits, or the node is draining. The borrower has only a grace period.
    Wanted,
    /// The part is gone, or its server exceeds its limits.
    Ended,
}

/// A running `rpc-server`. It is killed when this value is dropped.
struct RpcServer {
    process: Process,
    socket: PathBuf,
    limit_bytes: u64,
}

/// Starts answering borrowers. The tunnels have checked that they may call the model, and limit
/// their number.
pub(in crate::serving) fn start_lending(shared: &Arc<Shared>) {
    let sockets = Sockets::of(&shared.data_dir);
    match sockets.listen_async(&sockets.service()) {
        Ok(listener) => drop(spawn_restarted(
            "model-lender",
            (Arc::clone(shared), listener),
            |(shared, listener)| Box::pin(accept(shared, listener)),
        )),
        // Not a warning, because most nodes never lend memory.
        Err(error) => tracing::info!(%error, "this node cannot hold a part of a split model"),
    }
}

async fn accept(shared: &Arc<Shared>, listener: &UnixListener) {
    let shutdown = &shared.services.shutdown;
    while let Some(accepted) = shutdown.run_until_cancelled(listener.accept()).await {
        let mut tunnel = match accepted {
            Ok((tunnel, _)) => tunnel,
            Err(error) => {
                // The process may have run out of descriptors.
                tracing::warn!(rate_limited = true, %error, "cannot accept a borrower's connection");
                sleep(CHECK_INTERVAL).await;
                continue;
            }
        };

        let shared = Arc::clone(shared);
        let loan = async move {
            if let Err(failure) = Box::pin(answer(&shared, &mut tunnel)).await {
                tracing::debug!(%failure, "refused a request to lend memory");
                // The borrower may be gone.
                drop(send(&mut tunnel, &Reply::Refused(failure.to_string())).await);
            }
        };
        spawn(
            "model-loan",
            shutdown.clone().run_until_cancelled_owned(loan),
        );
    }
}

async fn answer(shared: &Arc<Shared>, tunnel: &mut UnixStream) -> Result<(), Failure> {
    let route = Route::read(tunnel).await?;
    let request: LoanRequest = receive(tunnel, MESSAGE_TIMEOUT).await?;

    let model = shared
        .models()
        .into_iter()
        .find(|model| model.agent == route.agent);
    let served = model.and_then(|model| Some((model.spec()?, model)));
    let (spec, model) =
        served.ok_or_else(|| Failure::absent("`model serve` does not run the model there"))?;

    let LoanRequest::Lend {
        memory_bytes,
        has_priority,
    } = request
    else {
        let room = shared.room(&spec).await;
        let obstacle = spec
            .llama
            .rpc_server()
            .err()
            .map(|failure| failure.to_string());
        let offer = Offer {
            whole_bytes: room.total_bytes(),
            host_bytes: room.host_bytes,
            obstacle,
        };
        return send(tunnel, &Reply::Offer(offer)).await;
    };

    let lock_wait = if has_priority {
        PRIORITY_LOCK_WAIT
    } else {
        LOCK_WAIT
    };
    let guard = timeout(lock_wait, model.exclusive_use.lock()).await;
    let _guard = guard.map_err(|_| Failure::busy("it already holds the model, or a part of it"))?;

    model.set_state(&spec, ModelState::Lending);
    let outcome = lend(shared, &model, &spec, route, tunnel, memory_bytes).await;
    model.set_state(&spec, ModelState::Unloaded);
    outcome
}

/// Holds a part until the borrower leaves. A recalled part is taken back after the service's
/// `--timeout`.
async fn lend(
    shared: &Arc<Shared>,
    model: &Arc<ServedModel>,
    spec: &Arc<Spec>,
    route: Route,
    tunnel: &mut UnixStream,
    memory_bytes: u64,
) -> Result<(), Failure> {
    let needs = ModelNeeds {
        memory_bytes,
        gpu: GpuNeed::None,
    };
    let reserved = timeout(
        ROOM_WAIT,
        shared.machine.reserve_model(model.agent_name, needs),
    )
    .await;
    let reservation =
        reserved.map_err(|_| Failure::busy("jobs or other models hold its memory"))??;
    model.log.note(&format!(
        "lending {} MiB to node {}",
        memory_bytes.div_ceil(1 << 20),
        route.node
    ));

    let parts = (Arc::clone(shared), Arc::clone(model), Arc::clone(spec));
    let mut server =
        blocking(move || RpcServer::start(&parts.0, &parts.1, &parts.2, route, memory_bytes))
            .await?;
    send(tunnel, &Reply::Lent).await?;

    let check = || {
        if !server.runs_within_limits() || model.spec().is_none() {
            MemoryDemand::Ended
        } else if reservation.pressure() != Pressure::None
            || !model.read(|state| state.is_current(spec))
        {
            MemoryDemand::Wanted
        } else {
            MemoryDemand::Spare
        }
    };
    hold(tunnel, CHECK_INTERVAL, shared.timeout().0, monotonic, check).await;

    blocking(move || drop(server)).await;
    Ok(())
}

/// Waits until the loan ends: the borrower leaves, `check` ends it, or the memory has been wanted
/// for longer than `grace_ms`. `check` runs once per `interval`.
async fn hold(
    tunnel: &mut UnixStream,
    interval: Duration,
    grace_ms: u64,
    now: impl Fn() -> TimeMs,
    mut check: impl FnMut() -> MemoryDemand,
) {
    let mut spare_at = now();
    while timeout(interval, tunnel.read_u8()).await.is_err() && now().since_ms(spare_at) <= grace_ms
    {
        match check() {
            MemoryDemand::Spare => spare_at = now(),
            // If this fails, the next read or the grace period ends the loan.
            MemoryDemand::Wanted => drop(timeout(CHECK_INTERVAL, tunnel.write_u8(RECALL)).await),
            MemoryDemand::Ended => return,
        }
    }
}

impl RpcServer {
    /// Starts a confined `rpc-server` for the borrower in `route`. Blocks.
    fn start(
        shared: &Shared,
        model: &ServedModel,
        spec: &Spec,
        route: Route,
        memory_bytes: u64,
    ) -> Result<Self, Failure> {
        let sockets = Sockets::of(&shared.data_dir);
        let socket = sockets.rpc_server(route);
        let listener = sockets.listen(&socket)?;
        let limit_bytes = memory_bytes
            .saturating_add(memory_bytes / 4)
            .saturating_add(EXTRA_BYTES);
        let command = spec
            .llama
            .rpc_command(&shared.data_dir, limit_bytes, listener)?;
        let process = Process::spawn(command, model.log.clone())
            .map_err(|error| Failure::failed(format!("cannot start rpc-server: {error}")))?;
        Ok(Self {
            process,
            socket,
            limit_bytes,
        })
    }

    /// Returns whether the server is running and within its limits. A compromised server can evade
    /// the kernel's limit, so its process is measured too.
    fn runs_within_limits(&mut self) -> bool {
        let fits = |usage: PrivateUsage| {
            usage.memory_kib <= self.limit_bytes >> 10 && usage.threads <= THREADS_MAX
        };
        // A process can hide its usage by ending its main thread, so unreadable usage counts as too
        // large.
        let is_small = PrivateUsage::of(self.process.id()).is_ok_and(fits);
        is_small && self.process.exit_status().is_none()
    }
}

impl Drop for RpcServer {
    fn drop(&mut self) {
        drop(fs::remove_file(&self.socket));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Read as _;
    use std::net::Shutdown;

    use super::*;

    const GRACE_MS: u64 = 5_000;

    /// Lends for up to a minute, with one check a second. Returns the loan's seconds, and whether
    /// it was recalled.
    async fn lend_while(
        need: impl Fn(u64) -> MemoryDemand,
        leaves_at_s: Option<u64>,
    ) -> (u64, bool) {
        let (mut lender, borrower) = UnixStream::pair().unwrap();
        let mut borrower = borrower.into_std().unwrap();
        let elapsed_s = Cell::new(0_u64);
        let check = || {
            let second = elapsed_s.get() + 1;
            elapsed_s.set(second);
            if leaves_at_s == Some(second) {
                borrower.shutdown(Shutdown::Write).unwrap();
            }
            if second == 60 {
                MemoryDemand::Ended
            } else {
                need(second)
            }
        };
        hold(
            &mut lender,
            Duration::from_millis(1),
            GRACE_MS,
            || TimeMs(elapsed_s.get() * 1_000),
            check,
        )
        .await;
        (elapsed_s.get(), borrower.read(&mut [0]).is_ok())
    }

    #[tokio::test]
    async fn recalled_loan_ends_when_the_borrower_leaves_or_its_grace_period_is_over() {
        let wanted_after_10_s = |second: u64| {
            if second > 10 {
                MemoryDemand::Wanted
            } else {
                MemoryDemand::Spare
            }
        };
        assert_eq!(
            lend_while(wanted_after_10_s, None).await,
            (16, true),
            "the borrower ignores the recall"
        );
        assert_eq!(lend_while(wanted_after_10_s, Some(12)).await, (12, true));
        assert_eq!(lend_while(|_| MemoryDemand::Spare, None).await, (60, false));
    }
}
