//! Per-task context: the task's name and its panic policy.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use mesh30k_consensus::storage::blocking::{in_place, is_disk_stalled};
use parking_lot::{Mutex, MutexGuard};
use pin_project_lite::pin_project;

/// The action to take when a task panics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnPanic {
    /// Report the panic to the code that awaits the task.
    Propagate,
    /// Restart the loop.
    Restart,
    /// Exit the process.
    EndProcess,
}

/// A task's name and panic policy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Label {
    pub(super) name: &'static str,
    pub(super) then: OnPanic,
}

thread_local! {
    static CURRENT: Cell<Option<Label>> = const { Cell::new(None) };
}

impl Label {
    /// Returns the label of the task that is running on this thread.
    pub(super) fn current() -> Option<Self> {
        CURRENT.try_with(Cell::get).ok().flatten()
    }

    pub(super) fn enter(self) -> Entered {
        Entered(CURRENT.replace(Some(self)))
    }
}

/// Guard that restores the thread's previous label when dropped.
pub(super) struct Entered(Option<Label>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

/// A loop or thread that runs for the lifetime of the node.
pub struct Running {
    label: Label,
    is_to_panic: AtomicBool,
    waker: AtomicWaker,
}

static RUNNING: Mutex<Vec<Weak<Running>>> = Mutex::new(Vec::new());

fn running() -> MutexGuard<'static, Vec<Weak<Running>>> {
    RUNNING.lock()
}

impl Running {
    pub(super) fn new(name: &'static str, then: OnPanic) -> Arc<Self> {
        let label = Label { name, then };
        let task = Arc::new(Self {
            label,
            is_to_panic: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        let mut all = running();
        all.retain(|known| known.strong_count() > 0);
        all.push(Arc::downgrade(&task));
        task
    }

    pub(super) const fn label(&self) -> Label {
        self.label
    }

    /// Panics if [`inject_panic`] was called for this task. Tasks check this on every poll; threads
    /// must call it explicitly.
    #[expect(clippy::panic, reason = "fault injection for tests")]
    pub fn panic_if_injected(&self) {
        if self.is_to_panic.load(Ordering::Acquire) {
            self.is_to_panic.store(false, Ordering::Release);
            panic!("injected panic in {}", self.label.name);
        }
    }
}

/// Returns the sorted, distinct names of all long-running loops and threads.
pub fn names() -> Vec<&'static str> {
    let mut names: Vec<_> = running()
        .iter()
        .filter_map(Weak::upgrade)
        .map(|task| task.label.name)
        .collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Injects a panic into the oldest loop or thread with this name, waking it if necessary. Returns
/// false if there is none.
pub fn inject_panic(name: &str) -> bool {
    let target = running()
        .iter()
        .filter_map(Weak::upgrade)
        .find(|task| task.label.name == name);
    if let Some(task) = &target {
        task.is_to_panic.store(true, Ordering::Release);
        task.waker.wake();
    }
    target.is_some()
}

pin_project! {
    /// A future that sets the current task label whenever it is polled. While the disk is stalled,
    /// it also keeps the poll from blocking other tasks.
    pub(super) struct Named<F> {
        label: Label,
        running: Option<Arc<Running>>,
        #[pin]
        future: F,
    }
}

impl<F> Named<F> {
    pub(super) const fn step(name: &'static str, future: F) -> Self {
        Self {
            label: Label {
                name,
                then: OnPanic::Propagate,
            },
            running: None,
            future,
        }
    }

    pub(super) fn running(task: Arc<Running>, future: F) -> Self {
        Self {
            label: task.label,
            running: Some(task),
            future,
        }
    }
}

impl<F: Future> Future for Named<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let mut this = self.project();
        let _entered = this.label.enter();
        if let Some(running) = this.running {
            running.waker.register(context.waker());
            running.panic_if_injected();
        }
        let mut polled = Poll::Pending;
        run_poll(&mut || polled = this.future.as_mut().poll(context));
        polled
    }
}

/// Takes a trait object, so that Tokio's code is compiled once and not for each future.
fn run_poll(poll: &mut dyn FnMut()) {
    if is_disk_stalled() {
        in_place(poll);
    } else {
        poll();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mesh30k_consensus::storage::blocking::wait_for_disk;

    use super::*;
    use crate::supervise::spawn;

    #[test]
    fn hanging_write_and_tasks_that_wait_for_it_block_no_other_task() {
        static DISK: Mutex<()> = Mutex::new(());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let _hanging = DISK.lock();
        let (began, has_begun) = std::sync::mpsc::sync_channel(4);
        let touch_disk = move || {
            began.send(()).unwrap();
            drop(DISK.lock());
        };

        let write = touch_disk.clone();
        spawn("writer", async move { wait_for_disk(write) });
        has_begun.recv().unwrap();
        std::thread::sleep(Duration::from_millis(100));

        for _ in 0..3 {
            let read = touch_disk.clone();
            spawn("reader", async move { read() });
            has_begun.recv_timeout(Duration::from_secs(60)).unwrap();
        }
    }
}
