//! The cluster lead's heartbeat loop. It relays heartbeat batches from its assigned hosts to the
//! coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_membership_core::heartbeat::{AggregatorAction, HeartbeatAggregator, VerifiedBatch};
use mesh30k_membership_core::lead::Tenure;
use mesh30k_runtime::roster::Roster;
use mesh30k_runtime::shared_tick;
use mesh30k_types::time::TimeUs;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::control::{ControlNotice, MeshTransport};
use crate::sectors::{Coordinators, SectorHandle, assigned_hosts, pace, sector_span};

/// Interval for checking leases. After losing a lease, this node keeps relaying for at most this
/// long.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum interval between keepalives to a coordinator.
const ALIVE_GAP_US: i64 = 900_000;

struct Relay {
    aggregator: HeartbeatAggregator,
    tenure: Tenure,
    /// The roster snapshot used to compute the relay's host list.
    roster: Arc<Roster>,
}

/// Deduplicates keepalives by tracking the last send time for each sector's coordinator.
///
/// The coordinator tracks liveness per node, so one keepalive per second covers all clusters that
/// this node leads in the sector.
#[derive(Default)]
struct KeepaliveFilter(BTreeMap<SectorId, TimeUs>);

impl KeepaliveFilter {
    /// Returns whether a relay's action should be sent, and if so records the send.
    fn record_send_if_needed(
        &mut self,
        sector: SectorId,
        action: &AggregatorAction,
        now: TimeUs,
    ) -> bool {
        let is_keepalive =
            matches!(action, AggregatorAction::Forward(batches) if batches.is_empty());
        let was_sent_recently = self
            .0
            .get(&sector)
            .is_some_and(|at| now.since_us(*at) < ALIVE_GAP_US);
        if is_keepalive && was_sent_recently {
            return false;
        }
        if matches!(action, AggregatorAction::Forward(_)) {
            self.0.insert(sector, now);
        }
        true
    }

    fn retain(&mut self, led: &BTreeMap<ClusterId, Tenure>) {
        self.0
            .retain(|sector, _| led.keys().any(|cluster| cluster.sector == *sector));
    }
}

/// The relays of the clusters that this node leads, shared between the loop and the dispatcher.
#[derive(Clone, Default)]
pub(in crate::mesh) struct HeartbeatRelays {
    relays: Arc<Mutex<BTreeMap<ClusterId, Relay>>>,
    batch_queued: Arc<Notify>,
}

impl HeartbeatRelays {
    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<ClusterId, Relay>) -> T) -> T {
        work(&mut self.relays.lock())
    }

    /// Queues a host's batch if this node leads the host's assigned cluster, `home`. Otherwise
    /// returns the batch.
    pub(in crate::mesh) fn try_queue(
        &self,
        home: ClusterId,
        batch: VerifiedBatch,
        now: TimeUs,
    ) -> Option<VerifiedBatch> {
        let returned = self.with(|relays| match relays.get_mut(&home) {
            Some(relay) => {
                relay.aggregator.push(batch, now);
                None
            }
            None => Some(batch),
        });
        if returned.is_none() {
            self.batch_queued.notify_one();
        }
        returned
    }

    /// Returns the time until the first non-empty relay is due, or `None` if all relays are empty.
    fn until_due(&self, now: TimeUs) -> Option<Duration> {
        let due = self.with(|relays| {
            relays
                .values()
                .filter_map(|relay| relay.aggregator.next_update())
                .min()
        })?;
        Some(Duration::from_micros(
            due.since_us(now).max(0).unsigned_abs(),
        ))
    }

    /// Adds and removes relays to match the leases that this node holds.
    fn set_led(&self, led: &BTreeMap<ClusterId, Tenure>, transport: &MeshTransport, now: TimeUs) {
        let roster = transport.roster().load();
        self.with(|relays| {
            for cluster in relays.keys().filter(|cluster| !led.contains_key(*cluster)) {
                let _span = sector_span(cluster.sector).entered();
                tracing::debug!(%cluster, "stopped leading the cluster");
            }
            relays.retain(|cluster, _| led.contains_key(cluster));

            for (cluster, tenure) in led {
                if !relays.contains_key(cluster) {
                    let _span = sector_span(cluster.sector).entered();
                    tracing::debug!(%cluster, rank = ?tenure.rank, "started leading the cluster");
                }
                let relay = relays.entry(*cluster).or_insert_with(|| Relay {
                    aggregator: HeartbeatAggregator::new(),
                    tenure: *tenure,
                    roster: Arc::default(),
                });
                relay.tenure = *tenure;

                if !Arc::ptr_eq(&relay.roster, &roster) {
                    relay
                        .aggregator
                        .set_hosts(&assigned_hosts(&roster, *cluster), now);
                    relay.aggregator.set_pace(pace(transport));
                    relay.roster = Arc::clone(&roster);
                }
            }
        });
    }

    fn poll(&self, now: TimeUs) -> Vec<(ClusterId, Tenure, AggregatorAction)> {
        self.with(|relays| {
            let mut actions = Vec::new();
            for (cluster, relay) in relays {
                let tenure = relay.tenure;
                actions.extend(
                    relay
                        .aggregator
                        .poll(now)
                        .into_iter()
                        .map(|action| (*cluster, tenure, action)),
                );
            }
            actions
        })
    }
}

/// Relays heartbeats until cancelled.
pub(in crate::mesh) async fn run(
    lead_relays: &HeartbeatRelays,
    transport: &MeshTransport,
    sectors: &SectorHandle,
    stop: &CancellationToken,
) {
    let me: NodeId = transport.me();
    // This loop is restarted after a panic, which may have left the relays inconsistent.
    lead_relays.with(BTreeMap::clear);
    let mut keepalives = KeepaliveFilter::default();
    loop {
        let now = transport.now();
        // A node with outdated software stops sending keepalives, so that its leases move to other
        // nodes.
        let led = if sectors.is_retired() {
            BTreeMap::new()
        } else {
            sectors.leases().led_by(me, now)
        };
        transport
            .metrics()
            .set_leads("lead", i64::try_from(led.len()).unwrap_or(i64::MAX));
        lead_relays.set_led(&led, transport, now);
        keepalives.retain(&led);
        for (cluster, tenure, action) in lead_relays.poll(now) {
            if keepalives.record_send_if_needed(cluster.sector, &action, now) {
                send_to_coordinator(transport, sectors.coordinators(), cluster, tenure, action);
            }
        }
        let until_due = lead_relays.until_due(transport.now());
        tokio::select! {
            () = stop.cancelled() => return,
            () = lead_relays.batch_queued.notified() => {}
            () = tokio::time::sleep(until_due.unwrap_or_default()), if until_due.is_some() => {}
            () = shared_tick::sleep(POLL_INTERVAL) => {}
        }
    }
}

fn send_to_coordinator(
    transport: &MeshTransport,
    coordinators: &Coordinators,
    cluster: ClusterId,
    tenure: Tenure,
    action: AggregatorAction,
) {
    // Without a coordinator the batches are dropped. Hosts resend anything that was not committed.
    let Some(coordinator) = coordinators.get(cluster.sector) else {
        return;
    };

    let notice = match action {
        AggregatorAction::Forward(batches) => ControlNotice::Forward {
            cluster,
            tenure,
            batches,
        },
        AggregatorAction::Suspect { host, silent_us } => {
            tracing::warn!(%host, silent_us, %cluster, "host stopped sending heartbeats");
            ControlNotice::Suspect { cluster, host }
        }
        AggregatorAction::Cleared { host } => ControlNotice::Cleared { cluster, host },
    };

    transport.metrics().beats.inc();
    transport.notify(coordinator.node, notice);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepalives_are_deduplicated_but_updates_are_not() {
        let mut keepalives = KeepaliveFilter::default();
        let second_us = 1_000_000;
        let here = SectorId(1);
        let there = SectorId(2);
        let alive = AggregatorAction::Forward(Vec::new());
        let mut sent = BTreeMap::<SectorId, u32>::new();
        for look in 0..40 {
            let now = TimeUs(look * second_us / 4);
            // Each relay emits one keepalive per second, in different iterations.
            for cluster in (0..10).filter(|cluster| cluster % 4 == look % 4) {
                let sector = if cluster < 8 { here } else { there };
                *sent.entry(sector).or_default() +=
                    u32::from(keepalives.record_send_if_needed(sector, &alive, now));
            }
        }
        assert_eq!(sent, BTreeMap::from([(here, 10), (there, 10)]));
        let suspect = AggregatorAction::Suspect {
            host: NodeId(3),
            silent_us: 1,
        };
        let now = TimeUs(10 * second_us);
        assert!(
            keepalives.record_send_if_needed(here, &alive, now)
                && !keepalives.record_send_if_needed(here, &alive, now)
        );
        assert!(
            keepalives.record_send_if_needed(here, &suspect, now),
            "a suspicion goes out at once"
        );
        keepalives.retain(&BTreeMap::new());
        assert!(keepalives.record_send_if_needed(here, &alive, now));
    }
}
