//! Conflict reporting: cluster leads probe their agents, and every node reports suspected misbehaviour to the
//! coordinators.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, SectorId};
use mesh30k_membership::sectors::registrations;
use mesh30k_membership_core::conflict::{Observation, ReportKind, Suspicion};

use super::handle::{CONCURRENT_REQUESTS_MAX, ConflictHandle, fresh_input};
use super::wire::{Answer, Request, SectorRequest};

impl ConflictHandle {
    /// Sends a known-answer probe to the agents in this node's clusters, in one message per host. Quarantined agents
    /// are skipped.
    ///
    /// A missing answer is not a conflict.
    pub(super) async fn probe(&self) {
        let led = self.mesh.led();
        let roster = self.mesh.roster();
        let held = self.mesh.sectors().quarantined();
        let sectors: BTreeSet<SectorId> = led.keys().map(|cluster| cluster.sector).collect();
        let mut hosts: BTreeMap<NodeId, BTreeMap<AgentId, ClusterId>> = BTreeMap::new();
        for it in sectors.into_iter().flat_map(|sector| registrations(&roster, sector)) {
            if led.contains_key(&it.cluster) && !held.contains(&it.agent) {
                hosts.entry(it.host).or_default().insert(it.agent, it.cluster);
            }
        }
        hosts.retain(|host, _| self.mesh.post().reaches(*host));
        stream::iter(hosts)
            .for_each_concurrent(CONCURRENT_REQUESTS_MAX, |(host, agents)| self.probe_host(host, agents))
            .await;
    }

    async fn probe_host(&self, host: NodeId, agents: BTreeMap<AgentId, ClusterId>) {
        let input = fresh_input();
        let cause = self.mesh.post().stamp();
        let probe = Request::Probe { input, clusters: agents.values().copied().collect() };
        let Ok(Answer::Probed { effect, digests }) = self.ask(host, probe).await else { return };
        let expected = Hash::of(input.as_bytes());
        for (found, said_by) in digests.into_iter().filter(|(found, _)| *found != expected) {
            for agent in said_by.into_iter().filter(|agent| agents.contains_key(agent)) {
                self.arrival.suspect(Suspicion::new(agent, Observation::Probe { expected, found }));
            }
        }
        // All agents share the host's clock, so report only one of them.
        if let Some(agent) = agents.keys().next().filter(|_| effect <= cause && self.mesh.clock().is_synced()) {
            self.arrival.suspect(Suspicion::new(*agent, Observation::Paradox { cause, effect }));
        }
    }

    /// Sends the queued suspicions. Unacknowledged suspicions are queued again.
    pub(super) async fn report(&self, kind: ReportKind) {
        let host_of = |agent| self.mesh.roster().agents.get(&agent).map(|record| record.node);
        let mut sectors: BTreeMap<SectorId, Vec<Suspicion>> = BTreeMap::new();
        for suspicion in self.arrival.take_suspicions(kind, host_of) {
            match self.sector_of(suspicion.agent) {
                Ok(sector) => sectors.entry(sector).or_default().push(suspicion),
                Err(_) => self.count_drop("conflict-unfounded"),
            }
        }
        stream::iter(sectors)
            .for_each_concurrent(CONCURRENT_REQUESTS_MAX, |(sector, all)| self.report_to(sector, kind, all))
            .await;
    }

    async fn report_to(&self, sector: SectorId, kind: ReportKind, suspicions: Vec<Suspicion>) {
        let mut is_heard = true;
        for batch in suspicions.chunks(kind.max_suspicions()) {
            is_heard = is_heard && self.ask_sector(sector, SectorRequest::Report(batch.to_vec())).await.is_ok();
            if !is_heard {
                batch.iter().for_each(|suspicion| self.arrival.suspect(suspicion.clone()));
            }
        }
    }
}
