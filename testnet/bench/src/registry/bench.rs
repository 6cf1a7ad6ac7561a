//! The registry under an open-loop workload. Sector updates, reads and queries arrive on schedule,
//! whether or not the node keeps up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use mesh30k_ledger::types::SectorId;
use mesh30k_membership::sectors::{PublishedRegistry, Replica, Trust};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::lead::SectorDelta;
use mesh30k_membership_core::registry::{Capabilities, Query, SortKey};
use mesh30k_platform::process::cpu_time_of_this_thread;
use mesh30k_types::time::TimeUs;

use super::load::{Load, ReadRequest};
use super::population::{NOW, Population, SECTORS};
use super::result::RegistryRun;
use crate::tools::{LatencyStats, now, rss_of, spin_until};

/// Capacity of the channel that notifies the reader thread of pending updates.
const PENDING_MAX: usize = 65_536;
/// Delay before the first operation, to let the threads start.
const LEAD_IN: Duration = Duration::from_millis(20);

/// A registry loaded with all agents.
pub struct RegistryBench {
    replicas: Vec<Replica>,
    published: Arc<PublishedRegistry>,
    rss_bytes: u64,
}

/// An encoded sector update, as received from the network.
struct Entry {
    sector: SectorId,
    position: FencingToken,
    bytes: Vec<u8>,
}

/// An update that is not yet visible to the reader thread.
struct PendingUpdate {
    sector: SectorId,
    position: FencingToken,
    due: Instant,
}

impl RegistryBench {
    /// Loads all agents and measures the memory they use.
    pub fn fill(population: &mut Population) -> Result<Self> {
        let update: Vec<SectorDelta> = (0..SECTORS)
            .map(|sector| population.first_update(sector))
            .collect();
        let bytes: Vec<Vec<u8>> = update.iter().map(SectorDelta::encode).collect();
        drop(update);

        let before = rss_of(std::process::id())?;
        let mut ours = Self {
            replicas: Vec::new(),
            published: Arc::default(),
            rss_bytes: 0,
        };
        for (sector, bytes) in (0..SECTORS).zip(&bytes) {
            let mut replica = Replica::new(SectorId(sector as u32));
            replica.set_registrations(Population::registrations(sector)?);
            ours.replicas.push(replica);
            ours.follow(population, bytes)?;
        }

        ours.rss_bytes = rss_of(std::process::id())?.saturating_sub(before);
        Ok(ours)
    }

    /// Handles a peer's update as a node does: decodes it, verifies the host signatures, applies it
    /// and publishes the result.
    fn follow(&mut self, population: &Population, bytes: &[u8]) -> Result<()> {
        let (context, key) = population.signer();
        let host_key = |_| Some(key.public());
        let update = SectorDelta::decode(bytes)?;
        let sector = update.sector;
        let replica = self
            .replicas
            .get_mut(sector.0 as usize)
            .context("update for an unknown sector")?;

        let taken = replica.follow(
            update,
            Trust::Checked {
                context,
                host_key: &host_key,
            },
            TimeUs(1),
        )?;
        if taken.unsigned > 0 || !taken.is_new {
            bail!("update for sector {sector} was not applied: {taken:?}");
        }
        self.published.publish(replica.registry().view());
        Ok(())
    }

    /// Runs the workload.
    pub fn run(mut self, population: &mut Population, load: &Load) -> Result<RegistryRun> {
        let entries = self.entries(population, load)?;
        let (pending, awaited) = sync_channel(PENDING_MAX);
        let is_over = AtomicBool::new(false);
        let start = now() + LEAD_IN;
        let published = Arc::clone(&self.published);

        let (writes, reads) = thread::scope(|scope| {
            let over = &is_over;
            let reads = scope.spawn(move || read(&published, load, start, &awaited, over));
            let writes = self.write(population, load, start, entries, &pending);
            is_over.store(true, Ordering::Release);
            (writes, reads.join())
        });

        let cpu = writes?;
        let Ok(taken) = reads else {
            bail!("the reader thread panicked")
        };
        Ok(RegistryRun {
            rss_bytes: self.rss_bytes,
            read: LatencyStats::of(taken.reads),
            query: LatencyStats::of(taken.queries),
            lag: LatencyStats::of(taken.lags),
            changes_cpu_ppm: ppm(cpu, load.duration),
        })
    }

    /// Generates all updates of the run in their wire format.
    fn entries(&self, population: &mut Population, load: &Load) -> Result<Vec<Entry>> {
        let mut known: Vec<FencingToken> = self.replicas.iter().map(Replica::version).collect();
        let sectors = (0..SECTORS).cycle().take(load.entries());
        let next = sectors.map(|sector| {
            let version = known
                .get_mut(sector as usize)
                .context("sector index out of range")?;
            let update = population.next_update(sector, *version);
            *version = update.to;
            Ok(Entry {
                sector: update.sector,
                position: update.to,
                bytes: update.encode(),
            })
        });
        next.collect()
    }

    /// Applies each entry at its scheduled time and returns the thread's CPU time.
    fn write(
        &mut self,
        population: &Population,
        load: &Load,
        start: Instant,
        entries: Vec<Entry>,
        pending: &SyncSender<PendingUpdate>,
    ) -> Result<Duration> {
        let before = cpu_time_of_this_thread();
        for (at, entry) in (0_u32..).zip(entries) {
            let due = start + load.entry_gap() * at;
            thread::sleep(due.saturating_duration_since(now()));
            let awaited = PendingUpdate {
                sector: entry.sector,
                position: entry.position,
                due,
            };
            if pending.try_send(awaited).is_err() {
                bail!("the reader is {PENDING_MAX} updates behind");
            }
            self.follow(population, &entry.bytes)?;
        }
        Ok(cpu_time_of_this_thread().saturating_sub(before))
    }
}

/// Returns CPU use in parts per million of one core.
fn ppm(cpu: Duration, of: Duration) -> u64 {
    (cpu.as_secs_f64() / of.as_secs_f64() * 1e6) as u64
}

/// Latency samples.
#[derive(Default)]
struct LatencySamples {
    reads: Vec<Duration>,
    queries: Vec<Duration>,
    lags: Vec<Duration>,
}

/// Runs each read and query at its scheduled time. In between, checks whether the next pending
/// update is visible.
fn read(
    shown: &PublishedRegistry,
    load: &Load,
    start: Instant,
    awaited: &Receiver<PendingUpdate>,
    is_over: &AtomicBool,
) -> LatencySamples {
    let mut taken = LatencySamples::default();
    let mut waiting: Option<PendingUpdate> = None;
    let mut read_requests = load.read_requests();
    let mut next = read_requests.next();

    while !is_over.load(Ordering::Acquire) {
        waiting = waiting.or_else(|| awaited.try_recv().ok());
        if let Some(change) = &waiting
            && shown.read(|view| {
                view.sector(change.sector)
                    .is_some_and(|view| view.version() >= change.position)
            })
        {
            taken.lags.push(now().saturating_duration_since(change.due));
            waiting = None;
        }

        let Some((at, question)) = &next else {
            continue;
        };
        let due = start + *at;
        if now() < due {
            std::hint::spin_loop();
            continue;
        }

        spin_until(due);
        match question {
            ReadRequest::Read(agent) => {
                let is_there = shown.read(|view| {
                    view.get(*agent)
                        .is_some_and(|record| record.agent == *agent)
                });
                if is_there {
                    taken.reads.push(now().saturating_duration_since(due));
                }
            }
            ReadRequest::Best(capability) => {
                let found = shown.load().find(&best(*capability), NOW);
                if !found.is_empty() {
                    taken.queries.push(now().saturating_duration_since(due));
                }
            }
        }
        next = read_requests.next();
    }
    taken
}

/// Returns the benchmark query. It selects the 50 fastest agents that have `capability` and a score
/// of at most 500.
fn best(capability: u32) -> Query {
    Query {
        capabilities: Capabilities(1_u64.checked_shl(capability).unwrap_or(0)),
        n: super::load::BEST,
        max_score: Some(super::load::MAX_SCORE),
        order: SortKey::Score,
        ..Query::default()
    }
}
