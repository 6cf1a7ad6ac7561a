//! Nobody dies unseen: every task and thread of a node has a name, a panic is logged with it, and it is settled what follows.
//!
//! | begun by | what | a panic |
//! |---|---|---|
//! | [`spawn`], [`spawn_blocking`] | one request or step | is told to whoever waits, by the handle or by what the task held |
//! | [`spawn_restarted`] | a loop that can begin anew | begins it anew, ever more rarely if it goes on like that |
//! | [`spawn_vital`], [`vital_thread`] | a loop that holds state of ledger, Raft or signing, or without which the node is cut off | ends the process |
//!
//! The process ends where the panic happens, before anything is unwound: locks stay locked, and nobody signs what was changed by halves.
#![expect(clippy::disallowed_methods, reason = "the one place that begins tasks and threads")]

mod backoff;
mod child;
mod task;

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, PanicHookInfo};
use std::sync::LazyLock;
use std::{io, thread};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use prometheus::{IntCounterVec, Opts};
use tokio::task::JoinHandle;

use self::task::{Label, Named, Then};
use crate::{clock, output};

pub use self::backoff::Backoff;
pub use self::child::die_with_parent;
pub use self::task::{Running, names, plant_panic};

/// Exit code of a process that ended because a part of it broke. It can be started again at once.
pub const EXIT_BROKEN: i32 = 5;

/// Panics of this process, by task.
#[expect(clippy::expect_used, reason = "the names are valid ones, and they are written here")]
pub static PANICS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = Opts::new("mesh30k_panics_total", "Panics, by the task or thread they happened in.");
    IntCounterVec::new(options, &["task"]).expect("names of letters")
});

/// Runs one request or step.
pub fn spawn<F>(name: &'static str, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(named(name, future))
}

/// Gives a future its name, for those that are not run by [`spawn`].
pub fn named<F: Future>(name: &'static str, future: F) -> impl Future<Output = F::Output> {
    Named::step(name, future)
}

/// As [`spawn`], for what does not await, on a thread that may block.
pub fn spawn_blocking<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(move || {
        let _entered = Label { name, then: Then::GoOn }.enter();
        work()
    })
}

/// Runs a loop that ends the process if it panics.
pub fn spawn_vital<F>(name: &'static str, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(Named::running(Running::new(name, Then::EndProcess), future))
}

/// Runs what `begin` makes until it returns; after a panic `begin` makes it anew. It is lent `kept`, which outlasts panics: what others
/// send to, for example.
pub fn spawn_restarted<S: Send + 'static>(
    name: &'static str,
    mut kept: S,
    mut begin: impl for<'a> FnMut(&'a mut S) -> BoxFuture<'a, ()> + Send + 'static,
) -> JoinHandle<()> {
    let task = Running::new(name, Then::Restart);
    tokio::spawn(async move {
        let mut backoff = Backoff::default();
        loop {
            let run = Named::running(task.clone(), async { begin(&mut kept).await });
            if AssertUnwindSafe(run).catch_unwind().await.is_ok() {
                return;
            }
            let pause = backoff.after_crash(clock::monotonic());
            tracing::warn!(task = name, ?pause, "it begins anew");
            tokio::time::sleep(pause).await;
        }
    })
}

/// Runs a thread that ends the process if it panics.
///
/// # Errors
/// When the system has no thread left.
pub fn vital_thread(
    name: &'static str,
    work: impl FnOnce(&Running) + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    let task = Running::new(name, Then::EndProcess);
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _entered = task.label().enter();
        work(&task);
    })
}

/// From now on a panic is logged, counted and, if need be, the end of the process. For programs that are a node; elsewhere panics end the
/// task they happen in and are printed.
pub fn watch_panics() {
    std::panic::set_hook(Box::new(on_panic));
}

fn on_panic(info: &PanicHookInfo<'_>) {
    let (thread, label) = (thread::current(), Label::current());
    let task = label.map_or_else(|| thread.name().unwrap_or("unnamed"), |label| label.name);
    let message = info.payload_as_str().unwrap_or("without a word");
    let place = info.location().map(tracing::field::display);
    PANICS.with_label_values(&[task]).inc();
    // No backtrace: it takes seconds to find the names for it, and meanwhile the others go on.
    tracing::error!(task, place, "panicked: {message}");
    // Without its main thread a process ends in any case, once nobody works for it any more.
    if label.map_or(thread.name() == Some("main"), |label| label.then == Then::EndProcess) {
        end_process("a part of it broke that it can't be without; start it again");
    }
}

/// Ends the process at once, for a reason that is logged: nothing must be built upon what it holds.
pub fn end_process(why: impl Display) -> ! {
    tracing::error!("the node ends: {why}");
    output::flush_log();
    // Without the functions that C and C++ run at the end: the threads they clean up after still work.
    signal_hook::low_level::exit(EXIT_BROKEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn a_loop_that_panics_begins_anew_with_what_it_keeps() {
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
        assert_eq!(sums, [1, 3, 3, 7], "its own state is a new one, what was sent to it is still there");
        assert!(names().contains(&"adder"));
        assert!(plant_panic("adder"), "it waits, and is woken");
        sender.send(5).await.unwrap();
        assert_eq!(heard.recv().await, Some(5));
        drop(sender);
        ended.await.unwrap();
        assert!(!plant_panic("adder") && !names().contains(&"adder"));
    }

    #[tokio::test]
    async fn who_waits_for_a_step_that_panics_is_told() {
        assert!(spawn("step", async { panic!("a defect") }).await.unwrap_err().is_panic());
        assert!(spawn_blocking("step", || panic!("a defect")).await.unwrap_err().is_panic());
        assert_eq!(spawn("step", async { Label::current().map(|label| label.name) }).await.unwrap(), Some("step"));
        assert!(Label::current().is_none());
    }
}
