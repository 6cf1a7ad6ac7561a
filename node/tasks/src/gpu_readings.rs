//! Polls the GPUs' drivers for their used memory, on which the queue's accounting rests.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::shared_tick;

use crate::services::Services;

/// Interval at which the loop asks whether the queue wants a reading.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Keeps the readings up to date until the node stops. The first one was taken before the task
/// service started.
pub(crate) async fn run(services: &Arc<Services>) {
    let pool = services.sandbox.pool();
    let used_by_others = || {
        pool.gpus()
            .iter()
            .filter(|gpu| gpu.is_used_by_others())
            .count()
    };

    let mut timer = shared_tick::interval(CHECK_EVERY);
    let mut read_at = monotonic();
    while services
        .shutdown
        .run_until_cancelled(timer.tick())
        .await
        .is_some()
    {
        if monotonic().since_ms(read_at) < pool.gpu_memory_interval_ms() {
            continue;
        }

        let before = used_by_others();
        pool.set_gpu_memory(&services.native.gpus().read_memory().await);
        read_at = monotonic();

        let count = used_by_others();
        if count != before {
            tracing::info!(
                count,
                "the number of GPUs that other programs use has changed"
            );
        }
    }
}
