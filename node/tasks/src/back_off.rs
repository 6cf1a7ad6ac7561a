//! Samples the machine's resources, and applies the resulting offer to the sandbox.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::resources::Resources;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::shared_tick;

use crate::services::{Services, blocking};

/// The sampling interval while other nodes' jobs run.
const INTERVAL: Duration = Duration::from_secs(2);
/// An idle node skips this many samples in a row.
const IDLE_SKIPS: u32 = 4;

/// Keeps the offer up to date until the node stops.
pub(crate) async fn run(services: &Arc<Services>) {
    let mut timer = shared_tick::interval(INTERVAL);
    let mut skipped = 0;
    while services
        .shutdown
        .run_until_cancelled(timer.tick())
        .await
        .is_some()
    {
        // An idle host samples less often.
        let load = services.sandbox.foreign_load();
        if (load.running, load.waiting) == (0, 0) && skipped < IDLE_SKIPS {
            skipped += 1;
            continue;
        }
        skipped = 0;

        let sampled = Arc::clone(services);
        let before = services.resources.latest().offer;
        let resources = blocking(move || sampled.resources.sample(monotonic())).await;

        match (before.slots, resources.offer.slots) {
            (1.., 0) => {
                tracing::info!(reason = %resources.offer.reason, "not accepting other nodes' jobs")
            }
            (0, 1..) => tracing::info!("accepting other nodes' jobs again"),
            _ => {}
        }
        apply(services, &resources);
    }
}

/// Passes an offer to the sandbox and the metrics.
pub(crate) fn apply(
    services: &Services,
    Resources {
        readings, offer, ..
    }: &Resources,
) {
    // Without slots the host refuses new jobs, but those that it has accepted finish.
    if offer.slots > 0 {
        services.sandbox.offer(offer.slots, offer.state.is_busy());
    }

    let metrics = &services.metrics.resources;
    metrics.offered_slots.set(offer.slots.into());
    metrics
        .other_load_millicores
        .set(readings.load_millicores.unwrap_or(0).into());
    metrics
        .temperature_c
        .set(readings.temperature_c.unwrap_or(0).into());
    metrics.on_battery.set(
        readings
            .battery
            .is_some_and(|battery| battery.is_discharging)
            .into(),
    );
}
