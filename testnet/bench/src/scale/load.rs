//! All generators of one network, on their own runtime.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_membership_core::lead::{LEASE_US, summary_period_us};
use mesh30k_runtime::hubs::HUBS_KEPT;
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_types::wire::EnvelopeCodec;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use super::generated_host::{self, HEARTBEAT_EVERY};
use super::generated_hub::GeneratedHub;
use super::generated_node::{CLOCK_EVERY, GeneratedNode, TIME_SOURCES, World, mesh_now};
use super::generated_sector::GeneratedSector;
use super::population::{Population, REAL_HUBS, VALIDATORS, is_real};
use super::tally::{Served, Tally, Work};

/// Pause between the starts of two generators, which keeps their handshakes within the real nodes'
/// limits.
const START_GAP: Duration = Duration::from_millis(15);

/// The running generators. Dropping it stops them.
pub(super) struct Load {
    hubs: Vec<GeneratedHub>,
    /// Number of hubs that relay gossip.
    relays: usize,
    /// The hosts of the real sector.
    pub(super) hosts: Vec<Arc<GeneratedNode>>,
    pub(super) world: Arc<World>,
    pub(super) runtime: Runtime,
}

impl Load {
    /// Starts the hubs of all sectors but the first.
    pub(super) fn start_hubs(context: ChainContext, roster: Roster) -> Result<Self> {
        let world = Arc::new(World {
            context,
            roster: SharedRoster::default(),
            tally: Tally::default(),
        });
        world.roster.store(roster);
        world
            .roster
            .set_validators(VALIDATORS.map(NodeId).collect());

        let runtime = Builder::new_multi_thread().enable_all().build()?;
        let roster = world.roster.load();
        let mut hubs = vec![];
        let stamp = EnvelopeCodec::new(&context, NodeId(0), 0).stamp(mesh_now());
        let relays = gossip_relays(&roster);
        for record in roster.sectors.values().skip(1) {
            let sector = Arc::new(GeneratedSector::new(&world, record.id, stamp)?);
            for voter in &record.voters {
                hubs.push(runtime.block_on(paced(GeneratedHub::start(
                    &world,
                    *voter,
                    Arc::clone(&sector),
                    &relays,
                )))?);
            }
        }

        Ok(Self {
            hubs,
            relays: relays.len(),
            hosts: Vec::new(),
            world,
            runtime,
        })
    }

    /// Starts every ordinary node that has a real node among its regular hubs. They poll for the
    /// blocks after `tip`.
    pub(super) fn start_hosts(&mut self, population: Population, tip: Height) -> Result<()> {
        for id in population.generated().map(NodeId) {
            let hubs = self.hubs_of(id);
            if !population.generated_hubs().contains(&id.0) && hubs.iter().copied().any(is_real) {
                let host = self.runtime.block_on(paced(generated_host::start(
                    &self.world,
                    id,
                    hubs,
                    Some(tip),
                )))?;
                if population.real_sector_ordinary().contains(&id.0) {
                    self.hosts.push(host);
                }
            }
        }
        Ok(())
    }

    /// Returns a node's regular hubs, best first.
    pub(super) fn hubs_of(&self, node: NodeId) -> Vec<NodeId> {
        let roster = self.world.roster.load();
        let validators = self.world.roster.validators();
        roster.hubs_of(node, &validators).take(HUBS_KEPT).collect()
    }

    /// Publishes all summaries now, so that nodes that have just started need not wait for a whole
    /// summary interval.
    pub(super) fn publish_summaries(&self) {
        for hub in self.hubs.iter().filter(|hub| hub.is_coordinator()) {
            self.runtime
                .block_on(paced(async { hub.publish_summary() }));
        }
    }

    /// Fails unless `served` is the load that the generators cause in `elapsed`, during which the
    /// chain made `blocks`.
    pub(super) fn check(&self, served: &Served, elapsed: Duration, blocks: u64) -> Result<()> {
        // One round of each kind of work may fall outside the measurement.
        let rounds = |every: Duration| (elapsed.div_duration_f64(every) - 1.0).max(0.0);
        let micros = |us: i64| Duration::from_micros(us.unsigned_abs());
        let hubs = self.hubs.len() as f64;
        let hosts = self.hosts.len() as f64;
        let blocks = blocks.saturating_sub(1) as f64;
        let sectors = self.world.roster.load().sectors.len();
        let summaries = sectors.saturating_sub(1) as f64
            * elapsed.div_duration_f64(micros(summary_period_us(sectors)));

        let expected = [
            (Work::PolledBlock, hosts * blocks.max(1.0)),
            (Work::GossipedBlock, self.relays as f64 * blocks),
            (Work::FeedPoll, hosts * rounds(micros(LEASE_US))),
            (Work::Heartbeat, hosts * rounds(HEARTBEAT_EVERY)),
            (
                Work::ClockExchange,
                (hubs + hosts) * TIME_SOURCES as f64 * rounds(CLOCK_EVERY),
            ),
            (Work::Summary, summaries / 2.0),
            (Work::Probe, hosts),
            (Work::HealthPoll, 1.0),
            (Work::DialBack, hubs.min(1.0)),
        ];
        for (work, expected) in expected {
            served.check(work, expected)?;
        }
        Ok(())
    }
}

/// Returns the generated hubs that relay gossip: the neighbours of the real hubs.
///
/// A real node gossips with at most six peers, so more relays would add nothing to its load. They
/// would need more than two cores to pass the messages to each other.
fn gossip_relays(roster: &Roster) -> Vec<NodeId> {
    let dialled: Vec<NodeId> = REAL_HUBS
        .flat_map(|hub| roster.backbone_of(NodeId(hub)))
        .collect();
    let generated = roster
        .sectors
        .values()
        .skip(1)
        .flat_map(|sector| &sector.voters)
        .copied();
    generated
        .filter(|hub| dialled.contains(hub) || roster.backbone_of(*hub).into_iter().any(is_real))
        .collect()
}

async fn paced<T>(start: impl Future<Output = T>) -> T {
    sleep(START_GAP).await;
    start.await
}
