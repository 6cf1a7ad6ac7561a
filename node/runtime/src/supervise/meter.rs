//! Measures the CPU time of a future, including that of the blocking work that it starts.
//!
//! Unlike elapsed time, CPU time does not grow while the future waits or the machine is busy. A
//! rate limit can therefore charge it to the client that caused the work.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_platform::process::cpu_time_of_this_thread;

tokio::task_local! {
    /// The meter of the future that is being polled.
    static CURRENT: Arc<dyn CpuMeter>;
}

/// Receives the CPU time of a [`metered`] future.
pub trait CpuMeter: Send + Sync {
    /// Adds the time of one poll, or of one piece of blocking work.
    fn add(&self, cpu_time: Duration);
}

/// Reports the CPU time of `future` to `meter`, and that of each
/// [`spawn_blocking`](super::spawn_blocking) in it. Blocking work keeps the meter until it ends,
/// even if the future is dropped.
pub fn metered<F: Future>(meter: Arc<dyn CpuMeter>, future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(CURRENT.scope(Arc::clone(&meter), future));
    poll_fn(move |context| measure(Some(meter.as_ref()), || future.as_mut().poll(context)))
}

/// Returns the meter of the calling future, if it has one.
pub(super) fn current() -> Option<Arc<dyn CpuMeter>> {
    CURRENT.try_with(Arc::clone).ok()
}

pub(super) fn measure<T>(meter: Option<&dyn CpuMeter>, work: impl FnOnce() -> T) -> T {
    let Some(meter) = meter else {
        return work();
    };
    let before = cpu_time_of_this_thread();
    let output = work();
    meter.add(cpu_time_of_this_thread().saturating_sub(before));
    output
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::supervise::spawn_blocking;

    const STEP: Duration = Duration::from_millis(5);

    impl CpuMeter for Mutex<Duration> {
        fn add(&self, cpu_time: Duration) {
            *self.lock() += cpu_time;
        }
    }

    fn compute() {
        let until = cpu_time_of_this_thread() + STEP;
        while cpu_time_of_this_thread() < until {}
    }

    #[tokio::test]
    async fn counts_polls_and_blocking_work() {
        let meter = Arc::new(Mutex::new(Duration::ZERO));
        let work = async {
            compute();
            spawn_blocking("test", compute).await.unwrap();
        };
        metered(Arc::<Mutex<Duration>>::clone(&meter), work).await;

        let counted = *meter.lock();
        assert!(counted >= 2 * STEP, "{counted:?}");
        spawn_blocking("test", compute).await.unwrap();
        assert_eq!(*meter.lock(), counted);
    }
}
