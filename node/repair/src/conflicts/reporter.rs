//! Conflict reporting: every node reports suspected misbehaviour to the coordinators.

use std::collections::BTreeMap;

use futures::{StreamExt as _, stream};
use mesh30k_ledger::types::SectorId;
use mesh30k_membership_core::conflict::{ReportKind, Suspicion};
use tracing::Instrument as _;

use super::handle::{CONCURRENT_REQUESTS_MAX, ConflictHandle};
use super::wire::Report;

impl ConflictHandle {
    /// Sends the queued suspicions. Unacknowledged suspicions are queued again.
    pub(super) async fn report(&self, kind: ReportKind) {
        let host_of = |agent| {
            self.mesh
                .roster()
                .agents
                .get(&agent)
                .map(|record| record.node)
        };

        let mut sectors: BTreeMap<SectorId, Vec<Suspicion>> = BTreeMap::new();
        for mut suspicion in self.arrival.take_suspicions(kind, host_of) {
            if !self.ledger.genesis().kind().is_membership_closed() {
                suspicion.observation.redact();
            }
            match self.sector_of(suspicion.agent) {
                Ok(sector) => sectors.entry(sector).or_default().push(suspicion),
                Err(_) => self.count_drop("conflict-unfounded"),
            }
        }

        stream::iter(sectors)
            .for_each_concurrent(CONCURRENT_REQUESTS_MAX, |(sector, all)| {
                self.report_to(sector, kind, all)
                    .instrument(tracing::debug_span!("sector", id = %sector))
            })
            .await;
    }

    async fn report_to(&self, sector: SectorId, kind: ReportKind, suspicions: Vec<Suspicion>) {
        let mut is_delivered = true;
        for batch in suspicions.chunks(kind.max_suspicions()) {
            if is_delivered
                && let Err(error) = self
                    .ask_sector(
                        sector,
                        Report {
                            sector,
                            suspicions: batch.to_vec(),
                        },
                    )
                    .await
            {
                tracing::debug!(
                    reason = error.excerpt(),
                    "cannot report suspicions; will retry"
                );
                is_delivered = false;
            }
            if !is_delivered {
                for suspicion in batch {
                    self.arrival.suspect(suspicion.clone());
                }
            }
        }
    }
}
