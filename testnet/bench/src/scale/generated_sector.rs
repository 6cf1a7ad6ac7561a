//! The state of a sector whose hubs are all generated. It has no Raft group, and its hosts do not
//! run.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use mesh30k_consensus::raft::Stage;
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership::control::{Coordinator, CoordinatorClaim, SectorGossip};
use mesh30k_membership::sectors::{group_of, registrations, voters};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::heartbeat::{
    BatchKind, CommittedBatch, HostBatch, SignedHostBatch, VerifiedBatch,
};
use mesh30k_membership_core::lead::SectorDelta;
use mesh30k_membership_core::registry::{Registry, RegistryView, Search, SectorSummary};
use mesh30k_runtime::roster::Roster;
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::Hlc;

use super::generated_node::{World, report_of};
use super::population::key_of;

/// The term and the log position of every generated sector.
const VERSION: FencingToken = FencingToken::new(1, 1);

/// A healthy sector in which every agent is active.
pub(super) struct GeneratedSector {
    /// The first voter is the coordinator, with the votes of a majority.
    pub(super) claim: CoordinatorClaim,
    id: SectorId,
    world: Arc<World>,
    registry: RegistryView,
    /// The time of the heartbeats in `registry`. Queries use it as the current time, so that no
    /// agent goes offline.
    heard: TimeUs,
    summary: SectorSummary,
}

impl GeneratedSector {
    pub(super) fn new(world: &Arc<World>, id: SectorId, stamp: Hlc) -> Result<Self> {
        let roster = world.roster.load();
        let voters = voters(&roster, id);
        let coordinator = Coordinator {
            term: VERSION.term,
            node: *voters.first().context("a sector has no voters")?,
        };
        let vote = Stage::Vote.signing_hash(
            &world.context,
            group_of(&roster, id),
            VERSION.term,
            coordinator.node.0,
        );
        let votes = voters
            .iter()
            .take(2)
            .map(|voter| (*voter, key_of(*voter).sign(&vote.0)))
            .collect();

        let mut registry = Registry::new(id);
        let agents = registrations(&roster, id);
        // These batches never leave the process, so they need no signatures.
        let unsigned = |host| SignedHostBatch {
            batch: batch_of(&roster, host, stamp),
            signature: Signature([0; 64]),
        };
        let batches: Result<Vec<_>, _> = agents
            .iter()
            .map(|agent| VerifiedBatch::trusted(unsigned(agent.host)))
            .collect();
        registry.set_registrations(agents);
        registry.apply(VERSION, batches?);

        let clusters = registry.view().cluster_summaries(stamp.wall);
        Ok(Self {
            claim: CoordinatorClaim { coordinator, votes },
            id,
            world: Arc::clone(world),
            registry: RegistryView::new().with_sector(Arc::clone(registry.view())),
            heard: stamp.wall,
            summary: SectorSummary {
                sector: id,
                version: VERSION,
                clusters,
                ..SectorSummary::default()
            },
        })
    }

    pub(super) const fn id(&self) -> SectorId {
        self.id
    }

    pub(super) fn summary(&self, at: Hlc) -> SectorGossip {
        let summary = SectorSummary {
            at,
            ..self.summary.clone()
        };
        SectorGossip::Summary {
            claim: self.claim.clone(),
            summary,
            health: Some(Box::default()),
        }
    }

    pub(super) fn keepalive(&self) -> SectorGossip {
        SectorGossip::Leads {
            sector: self.id,
            claim: self.claim.clone(),
        }
    }

    /// Chooses hosts as a real voter does, and signs a fresh heartbeat for each.
    pub(super) fn hosts(
        &self,
        search: &Search,
        requester: NodeId,
        limit: u32,
        stamp: Hlc,
    ) -> SectorDelta {
        let roster = self.world.roster.load();
        let signed = |host| batch_of(&roster, host, stamp).sign(&self.world.context, &key_of(host));
        let hosts = search.choose_hosts(&self.registry, requester, limit as usize, self.heard);
        let batches = hosts
            .into_iter()
            .map(|host| CommittedBatch {
                position: VERSION,
                signed: signed(host),
            })
            .collect();

        let from = FencingToken::NONE;
        let to = VERSION;
        SectorDelta {
            sector: self.id,
            from,
            to,
            batches,
            leases: Vec::new(),
            quarantine: None,
        }
    }
}

fn batch_of(roster: &Roster, host: NodeId, sent: Hlc) -> HostBatch {
    let reports = roster
        .hosted_by(host)
        .map(|agent| report_of(agent.id))
        .collect();
    HostBatch {
        host,
        sequence: sent.wall.to_ms().0,
        sent,
        kind: BatchKind::Full,
        reports,
    }
}
