//! The executor: a queue of ready tasks and a list of timers. openraft calls its runtime through
//! static functions, so the state of the current run is thread-local.
#![expect(clippy::expect_used, reason = "a misused simulation fails its test")]

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::SmallRng;

/// The task id of the future that was passed to [`block_on`].
const MAIN: u64 = 0;
/// More polls than this at one instant are a busy loop, which would stop the clock forever.
const POLLS_PER_INSTANT_MAX: u64 = 10_000_000;

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

/// The ids of the woken tasks, oldest first.
type ReadyQueue = Arc<Mutex<VecDeque<u64>>>;

/// The state of one call of [`block_on`].
pub(crate) struct Run {
    /// The virtual time since the run began.
    pub(crate) elapsed: Duration,
    pub(crate) rng: SmallRng,
    /// The pending timers by deadline and id, so that equal deadlines fire in order of creation.
    pub(crate) timers: BTreeMap<(Duration, u64), Waker>,
    /// The spawned tasks, except the one that is being polled.
    tasks: BTreeMap<u64, Task>,
    ready: ReadyQueue,
    last_id: u64,
    polls_at_instant: u64,
    /// Has hashed the time and the task of every poll.
    schedule: DefaultHasher,
}

struct Task {
    future: BoxFuture<'static, ()>,
    waker: Waker,
}

struct TaskWaker {
    id: u64,
    ready: ReadyQueue,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let mut ready = self.ready.lock();
        if !ready.contains(&self.id) {
            ready.push_back(self.id);
        }
    }
}

impl Run {
    /// Returns a new id for a task or a timer.
    pub(crate) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Makes a new task ready, and returns its waker.
    fn start(&self, id: u64) -> Waker {
        let ready = Arc::clone(&self.ready);
        let waker = Waker::from(Arc::new(TaskWaker { id, ready }));
        waker.wake_by_ref();
        waker
    }

    /// Returns the next task to poll, and advances the clock until there is one.
    fn next_ready(&mut self) -> u64 {
        self.polls_at_instant += 1;
        assert!(
            self.polls_at_instant < POLLS_PER_INSTANT_MAX,
            "busy loop at {:?}",
            self.elapsed
        );

        loop {
            let next = self.ready.lock().pop_front();
            if let Some(id) = next {
                (self.elapsed, id).hash(&mut self.schedule);
                return id;
            }
            self.fire_next_timers();
        }
    }

    fn fire_next_timers(&mut self) {
        let next = self.timers.keys().next();
        let (deadline, _) = next.expect("deadlock: no task is ready and no timer is set");
        self.elapsed = *deadline;
        self.polls_at_instant = 0;

        while let Some(timer) = self.timers.first_entry()
            && timer.key().0 == self.elapsed
        {
            timer.remove().wake();
        }
    }
}

/// Ends the current run when it is dropped, also during a panic.
struct RunGuard;

impl Drop for RunGuard {
    fn drop(&mut self) {
        // A task's destructor may use the runtime, so drop the tasks while the run still exists.
        while let Some(task) = with_run(|run| run.tasks.pop_first()) {
            drop(task);
        }
        RUN.set(None);
    }
}

/// Returns the virtual time since the current run began, or zero outside a run.
pub fn elapsed() -> Duration {
    try_with_run(|run| run.elapsed).unwrap_or_default()
}

/// Returns a hash of every scheduling decision of the current run so far.
pub fn schedule_hash() -> u64 {
    with_run(|run| run.schedule.finish())
}

/// Calls `action` with the current run, if there is one. `action` must not poll or drop a task.
pub(crate) fn try_with_run<T>(action: impl FnOnce(&mut Run) -> T) -> Option<T> {
    RUN.with_borrow_mut(|run| run.as_mut().map(action))
}

pub(crate) fn with_run<T>(action: impl FnOnce(&mut Run) -> T) -> T {
    try_with_run(action).expect("the simulated runtime is used outside `block_on`")
}

pub(crate) fn spawn(future: BoxFuture<'static, ()>) {
    with_run(|run| {
        let id = run.next_id();
        let waker = run.start(id);
        run.tasks.insert(id, Task { future, waker });
    });
}

pub(crate) fn block_on<F: Future>(rng: SmallRng, future: F) -> F::Output {
    assert!(RUN.with_borrow(Option::is_none), "runs cannot be nested");
    RUN.set(Some(Run {
        elapsed: Duration::ZERO,
        rng,
        timers: BTreeMap::new(),
        tasks: BTreeMap::new(),
        ready: ReadyQueue::default(),
        last_id: MAIN,
        polls_at_instant: 0,
        schedule: DefaultHasher::new(),
    }));
    let _guard = RunGuard;

    let mut future = pin!(future);
    let waker = with_run(|run| run.start(MAIN));
    loop {
        let id = with_run(Run::next_ready);
        if id != MAIN {
            poll_task(id);
        } else if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
    }
}

fn poll_task(id: u64) {
    // A task may be woken after it has finished.
    let Some(mut task) = with_run(|run| run.tasks.remove(&id)) else {
        return;
    };

    let mut context = Context::from_waker(&task.waker);
    if task.future.as_mut().poll(&mut context).is_pending() {
        with_run(|run| run.tasks.insert(id, task));
    }
}
