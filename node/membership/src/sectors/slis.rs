//! SLI sampling and collection. SLIs are collected from all of a sector's voters, because any of
//! them may have been the coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use mesh30k_api::events::ReleaseErrorRow;
use mesh30k_api::report::{LastEventRow, SliPeriod, SliReport, SliRow, SliSet};
use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::{NodeId, ProposalId, SectorId};
use mesh30k_membership_core::heartbeat::Pace;
use mesh30k_membership_core::sli::{
    AvailabilitySample, Counts, Granularity, LastEvent, Sli, SliExcerpt, UptimeMeter, Window,
    WorkMeter,
};
use mesh30k_membership_core::tuning::DailyCounts;
use mesh30k_runtime::{shared_tick, supervise};
use mesh30k_types::time::MeshTimeUs;

use super::members;
use super::registry::LocalRegistry;
use super::store::SliStore;
use super::voter_groups::VoterGroups;
use crate::control::{GetSlis, MeshTransport};
use crate::health::HealthHandle;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Number of samples between saves, which bounds the data lost in a crash.
///
/// The SLIs for `status` are collected at the same interval, or after every sample while a client
/// is reading them.
const SAMPLES_PER_SAVE: u8 = 6;
/// Interval at which the daily counts for suggestions are collected.
const DAILY_INTERVAL: Duration = Duration::from_secs(600);
/// A node that [is one of many](SliCollector::is_one_of_many) collects this many times less often
/// while no client reads the SLIs, to save the voters' traffic.
const SLOWDOWN: u8 = 20;
const CONCURRENT_REQUESTS_MAX: usize = 16;
const GATHER_TIMEOUT: Duration = Duration::from_secs(20);

/// Samples the SLIs of the sectors that this node coordinates, and collects those that other voters
/// recorded.
pub struct SliCollector {
    transport: MeshTransport,
    health: HealthHandle,
    registry: Arc<LocalRegistry>,
    voter_groups: Arc<VoterGroups>,
    store: Arc<SliStore>,
}

impl SliCollector {
    pub(super) fn new(
        transport: MeshTransport,
        health: HealthHandle,
        registry: Arc<LocalRegistry>,
        voter_groups: Arc<VoterGroups>,
        store: Arc<SliStore>,
    ) -> Self {
        Self {
            transport,
            health,
            registry,
            voter_groups,
            store,
        }
    }

    /// Returns the SLIs that this node has recorded or collected.
    pub fn store(&self) -> &SliStore {
        &self.store
    }

    /// Samples, saves and collects SLIs. Never returns.
    pub(crate) async fn record(&self) {
        let count = async {
            let mut meters = BTreeMap::new();
            let mut sampled = self.transport.now();
            for turn in (0..SAMPLES_PER_SAVE).cycle() {
                sampled = self.sample_registry(&mut meters, sampled);
                shared_tick::sleep(SAMPLE_INTERVAL).await;
                if turn == 0 {
                    self.store.retain(|sector| {
                        members::voters(&self.transport.roster().load(), sector)
                            .contains(&self.transport.me())
                    });
                    self.save().await;
                }
            }
        };

        // Collect in a separate loop, so that a slow voter does not delay sampling or saving.
        let publish = async {
            for turn in (0..SAMPLES_PER_SAVE * SLOWDOWN).cycle() {
                shared_tick::sleep(SAMPLE_INTERVAL).await;
                if turn == 0
                    || turn.is_multiple_of(SAMPLES_PER_SAVE) && !self.is_one_of_many()
                    || self.store.is_watched()
                {
                    let report = self
                        .report(self.registry.own().into_iter().collect(), Window::Total)
                        .await;
                    for row in &report.total.rows {
                        self.transport.metrics().set_target_met(&row.label, row.met);
                    }
                    self.store.show(report.total);
                }
            }
        };

        futures::future::join3(count, publish, self.collect_daily()).await;
    }

    /// Returns whether this node is ordinary, or a member of a large private mesh that is no voter.
    fn is_one_of_many(&self) -> bool {
        self.transport.is_ordinary()
            || members::pace(&self.transport) == Pace::Sparing
                && self.voter_groups.states().is_empty()
    }

    /// Keeps the daily counts of this node's own sectors up to date. Never returns.
    async fn collect_daily(&self) {
        let backoff = Backoff::new(SAMPLE_INTERVAL, DAILY_INTERVAL);
        let mut retries = 0_u32;
        let mut pause = backoff.delay(retries);
        loop {
            shared_tick::sleep(pause).await;
            let sectors = self.registry.own();
            let (sum, unresponsive) = self
                .gather(self.voters_of(&sectors), Window::Each(Granularity::Day))
                .await;

            // Just after a start, the node may not know its sectors or reach their voters yet.
            let is_complete = !sectors.is_empty() && unresponsive.is_empty();
            let interval = DAILY_INTERVAL.saturating_mul(if self.transport.is_ordinary() {
                SLOWDOWN.into()
            } else {
                1
            });
            // Only the first collection is retried sooner than the regular interval.
            retries = if is_complete {
                u32::MAX
            } else {
                retries.saturating_add(1)
            };
            pause = if is_complete {
                interval
            } else {
                backoff.delay(retries)
            };

            self.store.set_daily(DailyCounts {
                sectors,
                days: sum.periods,
            });
        }
    }

    pub(crate) async fn save(&self) {
        if self.store.is_changed() {
            let store = Arc::clone(&self.store);
            // The supervisor has already logged any panic.
            let _ = supervise::spawn_blocking("figures", move || store.save()).await;
        }
    }

    /// Records one sample for each sector that this node coordinates, and returns its time.
    /// `previous` is the time of the last sample, which serves as the start time of a new
    /// coordinator term.
    fn sample_registry(
        &self,
        meters: &mut BTreeMap<SectorId, (UptimeMeter, WorkMeter)>,
        previous: MeshTimeUs,
    ) -> MeshTimeUs {
        let now = self.transport.now();
        let coordinated = self.voter_groups.coordinated();
        meters.retain(|sector, _| coordinated.contains(sector));

        for sector in coordinated {
            let (uptime, work) = meters
                .entry(sector)
                .or_insert_with(|| (UptimeMeter::new(now), WorkMeter::new(previous)));
            let may_be_absent = |host| self.transport.roster().may_be_absent(host);
            let view = self.registry.view(sector);
            let mut counts = uptime.count(
                now,
                &AvailabilitySample::of(&view, &self.health.view().down, may_be_absent, now),
            );
            counts.merge(&work.count(now, view.iter().map(AsRef::as_ref)));

            self.store
                .write(sector, |history| history.add(now, &counts));
        }
        now
    }

    /// Collects and sums the SLIs recorded by the voters of `sectors`.
    pub async fn report(&self, sectors: Vec<SectorId>, window: Window) -> SliReport {
        let (sum, unresponsive) = self.gather(self.voters_of(&sectors), window).await;
        let periods = sum.periods.iter().map(|(start, counts)| SliPeriod {
            start: start.to_ms(),
            rows: rows(counts),
        });
        SliReport {
            total: SliSet {
                sectors,
                unresponsive: unresponsive.into_iter().collect(),
                rows: rows(&sum.total),
                emulated: sum.total.emulated.part,
                jobs: sum.total.jobs,
                model_calls: sum.total.model_calls,
            },
            periods: periods.collect(),
            last_event: sum.last_event.as_ref().map(event_row),
            own_actions: None,
        }
    }

    /// Sums what `nodes` counted for a proposal's canary in a sector. Also returns whether all of
    /// them answered.
    pub async fn canary_counts(
        &self,
        proposal: ProposalId,
        sector: SectorId,
        nodes: &BTreeSet<NodeId>,
    ) -> (Counts, bool) {
        let sources = nodes.iter().map(|node| (sector, *node)).collect();
        let (sum, unresponsive) = self.gather(sources, Window::Canary(proposal)).await;
        (sum.total, unresponsive.is_empty())
    }

    fn voters_of<'a>(
        &self,
        sectors: impl IntoIterator<Item = &'a SectorId>,
    ) -> BTreeSet<(SectorId, NodeId)> {
        let roster = self.transport.roster().load();
        let mut voters = BTreeSet::new();
        for sector in sectors {
            voters.extend(
                members::voters(&roster, *sector)
                    .iter()
                    .map(|voter| (*sector, *voter)),
            );
        }
        voters
    }

    /// Asks each node for its history of a sector. Returns the sum, and the nodes that did not
    /// answer.
    async fn gather(
        &self,
        mut unanswered: BTreeSet<(SectorId, NodeId)>,
        window: Window,
    ) -> (SliExcerpt, BTreeSet<NodeId>) {
        let ask = |(sector, voter)| async move {
            (
                (sector, voter),
                self.excerpt_of(voter, sector, window).await,
            )
        };
        let answers = stream::iter(unanswered.clone())
            .map(ask)
            .buffer_unordered(CONCURRENT_REQUESTS_MAX);
        let mut answers = pin!(answers.take_until(tokio::time::sleep(GATHER_TIMEOUT)));

        let mut sum = SliExcerpt::default();
        while let Some((source, answer)) = answers.next().await {
            if let Some(excerpt) = answer {
                unanswered.remove(&source);
                sum.merge(self.transport.now(), window, excerpt);
            }
        }
        (
            sum,
            unanswered.into_iter().map(|(_, voter)| voter).collect(),
        )
    }

    async fn excerpt_of(
        &self,
        voter: NodeId,
        sector: SectorId,
        window: Window,
    ) -> Option<SliExcerpt> {
        if voter == self.transport.me() {
            return Some(self.store.excerpt(sector, self.transport.now(), window));
        }
        let answer = self.transport.ask(voter, GetSlis { sector, window }).await;
        answer
            .inspect_err(|error| tracing::debug!(%sector, %error, "cannot fetch a voter's SLIs"))
            .ok()
    }
}

fn rows(counts: &Counts) -> Vec<SliRow> {
    Sli::ALL.map(|figure| SliRow::new(figure, counts)).into()
}

fn event_row(event: &LastEvent) -> LastEventRow {
    let errors = event
        .errors
        .ranges()
        .map(|(from_us, to_us, count)| ReleaseErrorRow {
            from_us,
            to_us,
            count: count.into(),
        });
    LastEventRow {
        event: event.id,
        at: event.target.to_ms(),
        enrolled: event.enrolled,
        emulated: event.emulated,
        errors: errors.collect(),
    }
}
