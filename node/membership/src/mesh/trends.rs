//! Impedance history and its sampling loop. A node records history only for sectors in which it
//! votes.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_api::mesh::{HistoryAnswer, PeriodRow};
use mesh30k_ledger::types::{AgentId, SectorId};
use mesh30k_membership_core::registry::{History, Resolution, Trends, minute_of};
use mesh30k_runtime::shared_tick;
use mesh30k_types::time::TimeUs;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

use crate::sectors::SectorHandle;

/// Interval for sampling the registry. The finest history resolution is one minute.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The recorded history. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct SharedTrends(Arc<Mutex<Trends>>);

impl SharedTrends {
    fn lock(&self) -> MutexGuard<'_, Trends> {
        self.0.lock()
    }

    pub(super) fn agent(
        &self,
        agent: AgentId,
        resolution: Resolution,
        now: TimeUs,
    ) -> Option<HistoryAnswer> {
        self.lock()
            .agent(agent)
            .map(|history| answer(history, resolution, now))
    }

    pub(super) fn sector(
        &self,
        sector: SectorId,
        resolution: Resolution,
        now: TimeUs,
    ) -> Option<HistoryAnswer> {
        self.lock()
            .sector(sector)
            .map(|history| answer(history, resolution, now))
    }

    fn sample(&self, sectors: &SectorHandle, now: TimeUs) {
        let voted: Vec<SectorId> = sectors
            .transport()
            .roster()
            .load()
            .sectors_voted_in_by(sectors.transport().me())
            .collect();
        let mut trends = self.lock();
        trends.retain(|sector| voted.contains(&sector));
        for sector in voted {
            trends.record(now, &sectors.registry().view(sector));
        }
    }
}

fn answer(history: &History, resolution: Resolution, now: TimeUs) -> HistoryAnswer {
    let minute = minute_of(now);
    let trend = history.trend(minute);
    let row = |period: mesh30k_membership_core::registry::Period| PeriodRow {
        at_ms: u64::from(period.minute).saturating_mul(60_000),
        mean_us: period.mean_us,
        worst_us: period.worst_us,
    };
    HistoryAnswer {
        now_us: trend.now_us,
        hour_us: trend.hour_us,
        day_us: trend.day_us,
        week_us: trend.week_us,
        change_ppm: trend.change_ppm(),
        periods: history
            .periods(resolution, minute)
            .into_iter()
            .map(row)
            .collect(),
    }
}

/// Samples the registry for history and SLIs until stopped.
pub(super) async fn run(trends: &SharedTrends, sectors: &SectorHandle, stop: &CancellationToken) {
    let mut record_slis = Box::pin(sectors.slis().record());
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = &mut record_slis => return,
            () = shared_tick::sleep(POLL_INTERVAL) => {}
        }
        trends.sample(sectors, sectors.transport().now());
    }
}
