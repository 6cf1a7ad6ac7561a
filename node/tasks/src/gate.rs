//! A concurrency limit on the work of API requests, for each caller and in total.
//!
//! Work can take tens of megabytes before its result is charged to the caller. The server therefore
//! runs every request but the owner's in [`Gate::scope`], where [`spawn_blocking`] waits for a
//! permit. The request keeps the permit until the work has ended and the handler has used the
//! result: until the handler returns, or waits for something else. So long polls, model calls and
//! slow clients hold no permit, and no route has to be listed anywhere.
//!
//! The `blocking` functions of the server, tasks, plans and conversations all call
//! [`spawn_blocking`]. Outside a request it does not wait. Code between two `await`s needs no
//! permit, because the runtime's threads bound it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use mesh30k_home::tokens::TokenId;
use mesh30k_runtime::budget::{Allowance, BudgetPermit, KeyedBudget};
use mesh30k_runtime::supervise;
use tokio::task::JoinError;

/// Maximum number of requests of one caller that work at once.
pub const CALLER_PERMITS: usize = 4;
/// Maximum number of requests of all callers that work at once.
pub const TOTAL_PERMITS: usize = 16;

tokio::task_local! {
    /// The request that is being handled, or `None` in [`exempt`] work.
    static CURRENT: Option<RefCell<Request>>;
}

type Acquisition = BoxFuture<'static, Arc<BudgetPermit>>;
/// A place in the queue that becomes a permit. Dropping the last clone returns it.
type Ticket = Shared<Acquisition>;

/// The permits of all callers. Clones share the same state.
#[derive(Clone)]
pub struct Gate(Arc<KeyedBudget<Option<TokenId>>>);

struct Request {
    allowance: Allowance,
    /// All concurrent work of a request shares one ticket, so the request never waits for itself.
    latest: Option<WeakShared<Acquisition>>,
    /// Holds the permit until the handler next waits.
    held_ticket: Option<Ticket>,
}

impl Default for Gate {
    fn default() -> Self {
        Self::new(CALLER_PERMITS, TOTAL_PERMITS)
    }
}

impl Gate {
    /// Creates a gate with `caller_permits` for each caller, and `total_permits` for all together.
    pub fn new(caller_permits: usize, total_permits: usize) -> Self {
        Self(Arc::new(KeyedBudget::new(caller_permits, total_permits)))
    }

    /// Runs `handler` as a request of `caller`. `None` stands for all callers without a token.
    pub fn scope<F: Future>(
        &self,
        caller: Option<TokenId>,
        handler: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        run(Some(self.0.of(caller)), handler)
    }
}

impl Request {
    fn ticket(&mut self) -> Ticket {
        if let Some(ticket) = self.latest.as_ref().and_then(WeakShared::upgrade) {
            return ticket;
        }
        let allowance = self.allowance.clone();
        let acquisition: Acquisition =
            Box::pin(async move { Arc::new(allowance.acquire(1).await) });
        let ticket = acquisition.shared();
        self.latest = ticket.downgrade();
        ticket
    }
}

/// Like [`supervise::spawn_blocking`], but a request first waits for its permit. If the future is
/// dropped before that, `work` never runs. If it is dropped later, `work` keeps the permit until it
/// ends.
///
/// # Errors
/// Fails if `work` panics, or the runtime shuts down.
pub fn spawn_blocking<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    // The box keeps the futures of all callers small.
    let work = Box::new(work);
    async move {
        let ticket = acquire().await;
        let (result, ticket) = supervise::spawn_blocking(name, move || (work(), ticket)).await?;
        hold_until_next_wait(ticket);
        Ok(result)
    }
}

/// Takes the request's permit until the handler next waits. Use it to build a large result without
/// a blocking thread.
pub async fn enter() {
    hold_until_next_wait(acquire().await);
}

fn hold_until_next_wait(ticket: Option<Ticket>) {
    with_request(|request| request.held_ticket = ticket);
}

/// Makes `work` count against the current request's caller, even if it runs in another task.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    run(with_request(|request| request.allowance.clone()), work)
}

/// Runs `work` without permits, so something else must bound it. There are three reasons to use it:
///
/// - The work holds a lock that other callers need. They would otherwise wait behind this caller's
///   whole queue.
/// - Its blocking code waits for another request, which could deadlock.
/// - Its blocking code must start even if the client disconnects.
pub fn exempt<F: Future>(work: F) -> impl Future<Output = F::Output> {
    run(None, work)
}

fn run<F: Future>(allowance: Option<Allowance>, work: F) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(work);
    let polled = poll_fn(move |context| {
        let poll = work.as_mut().poll(context);
        if poll.is_pending() {
            with_request(|request| request.held_ticket = None);
        }
        poll
    });
    CURRENT.scope(
        allowance.map(|allowance| {
            RefCell::new(Request {
                allowance,
                latest: None,
                held_ticket: None,
            })
        }),
        polled,
    )
}

/// Waits for the request's permit. Returns `None` outside a request.
async fn acquire() -> Option<Ticket> {
    let ticket = with_request(Request::ticket)?;
    drop(ticket.clone().await);
    Some(ticket)
}

fn with_request<T>(action: impl FnOnce(&mut Request) -> T) -> Option<T> {
    CURRENT
        .try_with(|current| {
            current
                .as_ref()
                .map(|request| action(&mut request.borrow_mut()))
        })
        .ok()
        .flatten()
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    fn used(gate: &Gate) -> usize {
        gate.0.used()
    }

    #[tokio::test]
    async fn permit_covers_the_result_until_the_handler_waits() {
        let gate = Gate::default();
        let handler = async {
            spawn_blocking("test", || ()).await.unwrap();
            let with_result = used(&gate);
            tokio::task::yield_now().await;
            let after_wait = used(&gate);
            enter().await;
            [with_result, after_wait, used(&gate)]
        };
        assert_eq!(gate.scope(None, handler).await, [1, 0, 1]);
        assert_eq!(used(&gate), 0);
    }

    #[tokio::test]
    async fn concurrent_work_of_one_request_shares_a_permit() {
        let gate = Gate::default();
        let work = |_| {
            let seen = gate.clone();
            spawn_blocking("test", move || used(&seen))
        };
        let counts = gate
            .scope(None, join_all((0..2 * TOTAL_PERMITS).map(work)))
            .await;
        assert!(counts.into_iter().all(|count| count.unwrap() == 1));
    }

    #[tokio::test]
    async fn exempt_work_passes_a_full_gate() {
        let gate = Gate::default();
        let _permits = gate.0.of(Some(TokenId::ZERO)).acquire(TOTAL_PERMITS).await;
        assert!(gate.scope(None, enter()).now_or_never().is_none());
        assert_eq!(
            gate.scope(None, exempt(spawn_blocking("test", || 7)))
                .await
                .unwrap(),
            7
        );
    }
}
