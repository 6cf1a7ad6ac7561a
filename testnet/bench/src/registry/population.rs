//! Generates 30,000 agents and their reports from a seed.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{
    AgentClass, AgentId, ChainId, ClusterId, Hash, NodeId, Region, SectorId,
};
use mesh30k_membership_core::agent_state::{AgentState, EnergySource};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::heartbeat::{
    AgentReport, BatchKind, CommittedBatch, FULL_EVERY, HostBatch,
};
use mesh30k_membership_core::impedance::{Impedance, QueueLoad};
use mesh30k_membership_core::lead::SectorDelta;
use mesh30k_membership_core::registry::{AgentRegistration, Capabilities};
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::Hlc;

use crate::tools::SplitMix64;

/// Number of sectors.
pub const SECTORS: u64 = 100;
/// Hosts per sector.
pub const HOSTS_PER_SECTOR: u64 = 4;
/// Agents per host.
pub const AGENTS_PER_HOST: u64 = 75;
/// Agents per sector.
pub const AGENTS_PER_SECTOR: u64 = HOSTS_PER_SECTOR * AGENTS_PER_HOST;
/// Total number of agents.
pub const AGENTS: u64 = SECTORS * AGENTS_PER_SECTOR;
/// Agents updated per sector log entry. At 400 entries per second, this gives 6,000 updates per
/// second.
pub const CHANGES_PER_ENTRY: usize = 15;
/// Number of special capabilities. Each agent has exactly one of them, plus one capability that is
/// common to all agents.
pub const SPECIAL_CAPABILITIES: u64 = 16;
/// The fixed time at which all reads are evaluated.
pub const NOW: TimeUs = TimeUs(1_000_000_000);

/// The generated agents and their latest reports.
pub struct Population {
    numbers: SplitMix64,
    context: ChainContext,
    key: SecretKey,
    sequences: BTreeMap<NodeId, u64>,
    reports: BTreeMap<AgentId, AgentReport>,
    index: u64,
}

impl Population {
    /// Creates the population for a seed.
    ///
    /// # Errors
    /// Does not fail in practice, because the chain name is a valid constant.
    pub fn new(seed: u64) -> anyhow::Result<Self> {
        let context = ChainContext {
            chain: ChainId::new("bench")?,
            genesis: Hash([7; 32]),
        };
        Ok(Self {
            numbers: SplitMix64::new(seed),
            context,
            key: SecretKey::from_seed([9; 32]),
            sequences: BTreeMap::new(),
            reports: BTreeMap::new(),
            index: 0,
        })
    }

    /// Returns the chain context and the signing key. All hosts share this key.
    pub const fn signer(&self) -> (&ChainContext, &SecretKey) {
        (&self.context, &self.key)
    }

    /// Returns the agent registrations of a sector.
    ///
    /// # Errors
    /// Does not fail in practice, because the regions are valid constants.
    pub fn registrations(sector: u64) -> anyhow::Result<Vec<AgentRegistration>> {
        let mut numbers = SplitMix64::new(sector);
        let mut registration = |place: u64| {
            let special = 1 << (1 + numbers.below(SPECIAL_CAPABILITIES));
            let class = AgentClass::ALL
                .get(numbers.below(5) as usize)
                .copied()
                .unwrap_or(AgentClass::C);
            let region = if numbers.below(3) == 0 {
                *b"KE"
            } else {
                *b"NO"
            };
            Ok(AgentRegistration {
                agent: agent_id(sector, place),
                class,
                host: host_id(sector, place / AGENTS_PER_HOST),
                cluster: ClusterId {
                    sector: SectorId(sector as u32),
                    index: (place / 30) as u32,
                },
                capabilities: Capabilities(1 | special),
                region: Region::new(region).map_err(anyhow::Error::new)?,
            })
        };
        (0..AGENTS_PER_SECTOR).map(&mut registration).collect()
    }

    /// Returns a sector's initial update. It contains a full batch of reports from each host.
    pub fn first_update(&mut self, sector: u64) -> SectorDelta {
        let from = FencingToken::NONE;
        let batches: Vec<CommittedBatch> = (0..HOSTS_PER_SECTOR)
            .map(|host| {
                let places = host * AGENTS_PER_HOST..(host + 1) * AGENTS_PER_HOST;
                self.batch(sector, host, &places.collect())
            })
            .collect();
        update(sector, from, batches)
    }

    /// Returns a sector's next update. Each update covers one host.
    pub fn next_update(&mut self, sector: u64, from: FencingToken) -> SectorDelta {
        let host = self.numbers.below(HOSTS_PER_SECTOR);
        let mut places = BTreeSet::new();
        while places.len() < CHANGES_PER_ENTRY {
            places.insert(host * AGENTS_PER_HOST + self.numbers.below(AGENTS_PER_HOST));
        }
        let batch = self.batch(sector, host, &places);
        update(sector, from, vec![batch])
    }

    fn batch(&mut self, sector: u64, host: u64, changed: &BTreeSet<u64>) -> CommittedBatch {
        for place in changed {
            let report = self.report(agent_id(sector, *place));
            self.reports.insert(report.agent, report);
        }

        let sequence = self.sequences.entry(host_id(sector, host)).or_insert(0);
        let base = *sequence;
        *sequence += 1;

        // Like a real host, start with a full batch and repeat it periodically. Send deltas in
        // between.
        let is_full = base == 0 || sequence.is_multiple_of(u64::from(FULL_EVERY));
        let (kind, told) = if is_full {
            (
                BatchKind::Full,
                (host * AGENTS_PER_HOST..(host + 1) * AGENTS_PER_HOST).collect(),
            )
        } else {
            (BatchKind::Delta { base }, changed.clone())
        };
        let reports = told
            .iter()
            .filter_map(|place| self.reports.get(&agent_id(sector, *place)).copied())
            .collect();

        let sent = Hlc {
            wall: NOW,
            logical: 0,
        };
        let batch = HostBatch {
            host: host_id(sector, host),
            sequence: base + 1,
            sent,
            kind,
            reports,
        };

        self.index += 1;
        let signed = batch.sign(&self.context, &self.key);
        CommittedBatch {
            position: FencingToken::new(1, self.index),
            signed,
        }
    }

    fn report(&mut self, agent: AgentId) -> AgentReport {
        let numbers = &mut self.numbers;
        let one_way_p50_us = 100 + numbers.below(300_000);
        let processing_p50_us = 1_000 + numbers.below(900_000);
        AgentReport {
            agent,
            impedance: Impedance {
                one_way_p50_us,
                one_way_p95_us: one_way_p50_us + numbers.below(50_000),
                processing_p50_us,
                processing_p95_us: processing_p50_us + numbers.below(100_000),
                load: QueueLoad {
                    running: numbers.below(8) as u32,
                    ..QueueLoad::default()
                },
                prepare_p95_us: 0,
            },
            reliability_ppm: Some(800_000 + numbers.below(200_000) as u32),
            drift_ppm: numbers.below(500_000) as u32,
            state: AgentState::Active,
            context: Hash([0; 32]),
            energy: if numbers.below(4) == 0 {
                EnergySource::Wind
            } else {
                EnergySource::Grid
            },
            price_uftns: numbers.below(1_000),
            name: None,
            callers: None,
            work: None,
        }
    }
}

fn update(sector: u64, from: FencingToken, batches: Vec<CommittedBatch>) -> SectorDelta {
    let to = batches.last().map_or(from, |batch| batch.position);
    SectorDelta {
        sector: SectorId(sector as u32),
        from,
        to,
        batches,
        leases: Vec::new(),
        quarantine: None,
    }
}

/// Returns the id of the agent with index `place` in `sector`. Ids start at 1.
pub const fn agent_id(sector: u64, place: u64) -> AgentId {
    AgentId(sector * AGENTS_PER_SECTOR + place + 1)
}

/// Returns the id of a host within a sector. Ids start at 1.
pub const fn host_id(sector: u64, host: u64) -> NodeId {
    NodeId(sector * HOSTS_PER_SECTOR + host + 1)
}
