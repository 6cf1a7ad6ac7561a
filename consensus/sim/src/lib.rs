//! A deterministic async runtime with a virtual clock, for tests of code that runs on openraft.
//!
//! [`SimRuntime`] runs all tasks on the calling thread, in the order in which they were woken. When
//! no task is ready, the clock jumps to the next timer. The seed determines all random numbers, so
//! the same seed always produces the same run.
//!
//! ```
//! use std::time::Duration;
//!
//! use mesh30k_raft_sim::{SimRuntime, elapsed};
//! use openraft::AsyncRuntime;
//!
//! SimRuntime::with_seed(1).block_on(async {
//!     SimRuntime::sleep(Duration::from_secs(3_600)).await;
//!     assert_eq!(elapsed(), Duration::from_secs(3_600));
//! });
//! ```

mod executor;
mod time;
mod watch;

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use openraft::{AsyncRuntime, Instant as _, OptionalSend, TokioRuntime};
use rand::SeedableRng;
use rand::rngs::SmallRng;

pub use executor::{elapsed, schedule_hash};
pub use time::{SimInstant, Sleep, TimedOut, Timeout};
pub use watch::{Receiver, Sender, SimWatch};

/// The simulated runtime. Each call of `block_on` is a new run: its clock starts at zero, and its
/// tasks are dropped when it returns.
#[derive(Debug)]
pub struct SimRuntime {
    seed: u64,
}

/// The reason why a task has no result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("the task panicked")]
    Panicked,
    #[error("the task's run has ended")]
    Dropped,
}

/// The result of a spawned task. The task keeps running if this is dropped.
pub struct JoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let received = self.0.poll_unpin(context);
        received.map(|received| received.unwrap_or(Err(JoinError::Dropped)))
    }
}

impl SimRuntime {
    /// Returns a runtime whose random numbers derive from `seed`.
    pub const fn with_seed(seed: u64) -> Self {
        Self { seed }
    }
}

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = TimedOut;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Watch = SimWatch;
    // These three work without Tokio's executor, and wake their waiters in order.
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let task = AssertUnwindSafe(future).catch_unwind().map(|result| {
            sender.send(result.map_err(|_| JoinError::Panicked)).ok();
        });
        executor::spawn(task.boxed());
        JoinHandle(receiver)
    }

    fn sleep(duration: Duration) -> Sleep {
        Sleep::until(SimInstant::now() + duration)
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Timeout<F> {
        Timeout::new(Self::sleep(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: SimInstant,
        future: F,
    ) -> Timeout<F> {
        Timeout::new(Sleep::until(deadline), future)
    }

    fn is_panic(error: &JoinError) -> bool {
        *error == JoinError::Panicked
    }

    fn thread_rng() -> SmallRng {
        executor::with_run(|run| SmallRng::from_rng(&mut run.rng))
    }

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        executor::block_on(SmallRng::seed_from_u64(self.seed), future)
    }

    /// Runs `work` as a task, because a thread would finish at a different moment in each run.
    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Self::spawn(async { work() }).map(|joined| joined.map_err(io::Error::other))
    }
}

#[cfg(test)]
mod tests {
    use openraft::rt::testing::Suite;

    use super::*;

    #[test]
    fn passes_the_runtime_suite_of_openraft() {
        Suite::<SimRuntime>::test_all();
    }

    #[test]
    #[should_panic(expected = "deadlock")]
    fn run_without_timers_or_ready_tasks_panics() {
        SimRuntime::with_seed(0).block_on(std::future::pending::<()>());
    }
}
