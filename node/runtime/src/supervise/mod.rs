//! Task supervision. Every task and thread has a panic policy and a name, which is logged if it
//! panics.
//!
//! | spawned by | used for | on panic |
//! |---|---|---|
//! | [`spawn`], [`spawn_blocking`] | one request or step | the waiter sees a join error or a dropped channel |
//! | [`spawn_restarted`] | a restartable loop | the loop restarts with exponential backoff |
//! | [`spawn_critical`], [`critical_thread`] | a loop that holds ledger, Raft or signing state, or keeps the node connected | the process exits |
//!
//! When a critical task panics, the process exits in the panic hook, before unwinding. Locks stay
//! held, so no other thread can sign partially updated state.
//!
//! These functions box their work before Tokio sees it. Tokio compiles hundreds of functions for
//! each type of task, and the node has hundreds of call sites.
#![expect(
    clippy::disallowed_methods,
    reason = "the only place that spawns tasks and threads"
)]

mod blocking;
mod child;
mod meter;
mod restart_delay;
mod task;

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, PanicHookInfo};
use std::sync::LazyLock;
use std::{io, thread};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use prometheus::{IntCounterVec, Opts};
use tokio::task::JoinHandle;

use self::task::{Label, Named, OnPanic};
use crate::{clock, output};

pub use self::blocking::{BlockingTask, spawn_blocking};
pub use self::child::die_with_parent;
pub use self::meter::{CpuMeter, metered};
pub use self::restart_delay::RestartDelay;
pub use self::task::{Running, inject_panic, names};

/// Exit code after a critical task has failed. The process can be restarted immediately.
pub const EXIT_CRITICAL_FAILURE: i32 = 5;

/// Number of panics in this process, by task.
#[expect(
    clippy::expect_used,
    reason = "the metric and label names are valid constants"
)]
pub static PANICS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = Opts::new("mesh30k_panics_total", "Panics, by task or thread.");
    IntCounterVec::new(options, &["task"]).expect("the metric and label names are valid")
});

/// Spawns a named task for one request or step.
pub fn spawn<F>(name: &'static str, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(named(name, future.boxed()))
}

/// Attaches a task name to a future that is not started with [`spawn`].
pub fn named<F: Future>(name: &'static str, future: F) -> impl Future<Output = F::Output> {
    Named::step(name, future)
}

/// Spawns a critical task. The process exits if it panics.
pub fn spawn_critical<F>(name: &'static str, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(Named::running(
        Running::new(name, OnPanic::EndProcess),
        future.boxed(),
    ))
}

/// Spawns a task that restarts with backoff after a panic. `begin` creates the future for each run.
/// The task ends when a run returns normally.
///
/// `begin` borrows `state`, which survives restarts. Use it for a channel receiver, for example.
pub fn spawn_restarted<S: Send + 'static>(
    name: &'static str,
    mut state: S,
    mut begin: impl for<'a> FnMut(&'a mut S) -> BoxFuture<'a, ()> + Send + 'static,
) -> JoinHandle<()> {
    let task = Running::new(name, OnPanic::Restart);
    let restarts = async move {
        let mut backoff = RestartDelay::default();
        loop {
            let run = Named::running(task.clone(), async { begin(&mut state).await }.boxed());
            if AssertUnwindSafe(run).catch_unwind().await.is_ok() {
                return;
            }
            let pause = backoff.after_crash(clock::monotonic());
            tracing::warn!(task = name, ?pause, "restarting task");
            tokio::time::sleep(pause).await;
        }
    };
    tokio::spawn(restarts.boxed())
}

/// Spawns a critical thread. The process exits if it panics.
pub fn critical_thread(
    name: &'static str,
    work: impl FnOnce(&Running) + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    start_critical_thread(name, Box::new(work))
}

fn start_critical_thread(
    name: &'static str,
    work: Box<dyn FnOnce(&Running) + Send>,
) -> io::Result<thread::JoinHandle<()>> {
    let task = Running::new(name, OnPanic::EndProcess);
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _entered = task.label().enter();
        work(&task);
    })
}

/// Installs a panic hook that logs and counts panics, and exits the process if the task is
/// critical.
///
/// Intended for node processes. Without the hook, a panic is printed and ends only its own task.
pub fn install_panic_hook() {
    std::panic::set_hook(Box::new(on_panic));
}

fn on_panic(info: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let label = Label::current();
    let task = match label {
        Some(label) => label.name,
        None => thread.name().unwrap_or("unnamed"),
    };

    let message = info.payload_as_str().unwrap_or("no message");
    let place = info.location().map(tracing::field::display);
    PANICS.with_label_values(&[task]).inc();
    // Skip the backtrace: symbolising it takes seconds, during which the other threads keep
    // running.
    tracing::error!(task, place, "panicked: {message}");

    // A panic on the main thread would end the process eventually anyway.
    let is_critical = match label {
        Some(label) => label.then == OnPanic::EndProcess,
        None => thread.name() == Some("main"),
    };
    if is_critical {
        end_process("a critical task failed; restart the node");
    }
}

/// Logs `why` and exits immediately. Use this when the in-memory state can no longer be trusted.
pub fn end_process(why: impl Display) -> ! {
    tracing::error!("node is exiting: {why}");
    output::flush_log();
    // Skip the C and C++ exit handlers, which would clean up state that other threads are still
    // using.
    signal_hook::low_level::exit(EXIT_CRITICAL_FAILURE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn panicking_loop_restarts_with_kept_state() {
        let (sender, receiver) = mpsc::channel(10);
        let (told, mut heard) = mpsc::channel(10);
        let ended = spawn_restarted("adder", receiver, move |receiver| {
            let told = told.clone();
            Box::pin(async move {
                let mut sum = 0;
                while let Some(number) = receiver.recv().await {
                    assert!(number != 0, "a number that it can't take");
                    sum += number;
                    told.send(sum).await.unwrap();
                }
            })
        });
        for number in [1, 2, 0, 3, 4] {
            sender.send(number).await.unwrap();
        }
        let mut sums = Vec::new();
        while sums.len() < 4 {
            sums.extend(heard.recv().await);
        }
        assert_eq!(
            sums,
            [1, 3, 3, 7],
            "its own state is a new one, what was sent to it is still there"
        );
        assert!(names().contains(&"adder"));
        assert!(inject_panic("adder"), "it waits, and is woken");
        sender.send(5).await.unwrap();
        assert_eq!(heard.recv().await, Some(5));
        drop(sender);
        ended.await.unwrap();
        assert!(!inject_panic("adder") && !names().contains(&"adder"));
    }

    #[tokio::test]
    async fn step_panic_is_reported_to_waiter() {
        assert!(
            spawn("step", async { panic!("a defect") })
                .await
                .unwrap_err()
                .is_panic()
        );
        assert!(
            spawn_blocking("step", || panic!("a defect"))
                .await
                .unwrap_err()
                .is_panic()
        );
        assert_eq!(
            spawn("step", async { Label::current().map(|label| label.name) })
                .await
                .unwrap(),
            Some("step")
        );
        assert!(Label::current().is_none());
    }
}
