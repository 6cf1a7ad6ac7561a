//! One reservation in the queue of a host, which may be this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::record::Submission;
use mesh30k_tasks_core::run::CallError;
use mesh30k_tasks_core::schedule::CandidateId;
use mesh30k_tasks_core::spec::Program;
use mesh30k_tasks_wire::{
    OfferFor, Reservation, ReservationId, ReservationState, UnreserveRequest,
};
use mesh30k_types::failure::Failure;
use tokio::time::sleep;

use crate::requester::context::Context;
use crate::requester::shared_task::SharedTask;

/// The shortest interval between two polls, for a host that does not hold them.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Releases a reservation when dropped, unless it is gone already.
pub(in crate::requester) struct HeldReservation {
    pub(in crate::requester) id: ReservationId,
    pub(in crate::requester) on: CandidateId,
    context: Arc<Context>,
    is_gone: AtomicBool,
}

impl HeldReservation {
    pub(super) const fn new(context: Arc<Context>, on: CandidateId, id: ReservationId) -> Self {
        Self {
            id,
            on,
            context,
            is_gone: AtomicBool::new(false),
        }
    }

    /// Records that the host has refused the reservation, or that a run has used it.
    pub(in crate::requester) fn mark_gone(&self) {
        self.is_gone.store(true, Ordering::Relaxed);
    }
}

impl Drop for HeldReservation {
    fn drop(&mut self) {
        let host = self.on.host;
        let services = &self.context.services;
        if *self.is_gone.get_mut() || services.shutdown.is_cancelled() {
            return;
        }
        if host == services.me() {
            return self.context.executor.release(host, self.id);
        }
        // One try is enough, because a reservation that is not polled expires.
        let context = Arc::clone(&self.context);
        let request = UnreserveRequest(self.id);
        spawn("task-release", async move {
            if let Err(error) = context.call(host, request).await {
                tracing::debug!(%host, %error, "cannot release a reservation");
            }
        });
    }
}

/// Queues on a host for one part like those of the task, and returns when it is granted.
pub(super) async fn wait_for_grant(
    SharedTask { context, task }: SharedTask,
    on: CandidateId,
    id: ReservationId,
) -> Result<(), CallError> {
    let reservation = reservation_for(&task.submission(), on, id)?;
    drop(task);
    loop {
        let pause = sleep(POLL_PAUSE);
        if poll(&context, on.host, &reservation).await? {
            return Ok(());
        }
        pause.await;
    }
}

/// Sends a reservation whose order follows at once. A second poll could arrive after the run, and
/// would then create the reservation again.
pub(super) async fn reserve_once(
    SharedTask { context, task }: SharedTask,
    on: CandidateId,
    id: ReservationId,
) -> Result<(), CallError> {
    let reservation = reservation_for(&task.submission(), on, id)?;
    drop(task);
    poll(&context, on.host, &reservation).await.map(drop)
}

fn reservation_for(
    submission: &Submission,
    on: CandidateId,
    id: ReservationId,
) -> Result<Reservation, Failure> {
    let spec = &submission.spec;
    let (program, memory_bytes) = match (&spec.program, on.agent) {
        (Program::Wasm(wasm), _) => (
            OfferFor::Wasm(wasm.module),
            wasm.limits
                .memory_bytes
                .saturating_add(wasm.limits.output_bytes),
        ),
        (Program::Native(native), _) => (OfferFor::Native(native.requirements()), 0),
        (Program::Agent(_), Some(agent)) => (OfferFor::Agent(agent), 0),
        (Program::Agent(_), None) => {
            return Err(Failure::internal("the candidate for a call names no agent"));
        }
    };

    Ok(Reservation {
        id,
        token: submission.token_name,
        program,
        memory_bytes,
        purpose: spec.options.purpose.unwrap_or_default(),
    })
}

async fn poll(
    context: &Context,
    host: NodeId,
    reservation: &Reservation,
) -> Result<bool, CallError> {
    if host == context.services.me() {
        return Ok(context.executor.reserve(host, reservation).await?);
    }
    Ok(context.call(host, reservation.clone()).await? == ReservationState::Granted)
}
