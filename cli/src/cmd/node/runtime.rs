//! The node's Tokio runtime.

use std::io;
use std::time::Duration;

use mesh30k_runtime::priority;
use tokio::runtime::{Builder, Runtime};

/// A thread for blocking work ends after it has been idle for this long.
///
/// Tokio wakes its idle threads in turn, so after a burst as many survive as there are blocking
/// calls in this time. An idle node makes about three per second.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

pub(super) fn start() -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .enable_all()
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .on_thread_start(priority::lower_thread_priority)
        .build()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::{Arc, Barrier};
    use std::thread;

    use super::*;

    const BURST: usize = 30;

    thread_local! {
        /// Counts as a reference until the thread ends.
        static HELD: Cell<Option<Arc<Barrier>>> = const { Cell::new(None) };
    }

    #[test]
    fn periodic_work_does_not_keep_the_threads_of_a_burst() {
        let runtime = start().unwrap();
        let barrier = Arc::new(Barrier::new(BURST));
        for _ in 0..BURST {
            let barrier = Arc::clone(&barrier);
            runtime.spawn_blocking(move || {
                barrier.wait();
                HELD.set(Some(barrier));
            });
        }

        for _ in 0..150 {
            if Arc::strong_count(&barrier) < BURST / 2 {
                return;
            }
            runtime.spawn_blocking(|| ());
            thread::sleep(Duration::from_millis(200));
        }
        panic!("{} threads remain", Arc::strong_count(&barrier) - 1);
    }
}
