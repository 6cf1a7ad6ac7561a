//! A node's registry of one sector. It joins registrations with heartbeat batches and publishes
//! views.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;

use super::membership::Membership;
use super::rankings::Rankings;
use super::row::Row;
use super::view::{HostHeartbeat, SectorView};
use super::{AgentRegistration, LiveHosts, Record};
use crate::agent_state::AgentState;
use crate::conflict::Quarantine;
use crate::fencing::FencingToken;
use crate::heartbeat::{
    BatchKind, BatchStore, CommittedBatch, HostBatch, StoreError, VerifiedBatch,
};

/// The reason why a registry update was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The batch store rejected a batch.
    #[error("heartbeat batch was rejected")]
    Store(#[from] StoreError),
    /// The delta belongs to another sector.
    #[error("delta belongs to sector {found}, but this registry is for sector {expected}")]
    WrongSector { found: SectorId, expected: SectorId },
    /// The delta starts after the registry's current position. Request a delta from `have`.
    #[error("delta starts at {from}, but this registry is only at {have}")]
    Gap {
        from: FencingToken,
        have: FencingToken,
    },
}

/// The registry of one sector. Nodes that read the same committed batches and the same ledger state
/// build identical registries.
#[derive(Clone, Debug)]
pub struct Registry {
    registrations: BTreeMap<AgentId, AgentRegistration>,
    registrations_of: BTreeMap<NodeId, BTreeSet<AgentId>>,
    batches: BatchStore,
    /// The position up to which no batch was left out.
    complete: FencingToken,
    /// Lower bounds on the times of the hosts' newest heartbeats, from [`LiveHosts`].
    heard: BTreeMap<NodeId, MeshTimeUs>,
    quarantine: Quarantine,
    view: Arc<SectorView>,
}

impl Registry {
    /// Creates an empty registry.
    pub fn new(sector: SectorId) -> Self {
        Self {
            registrations: BTreeMap::new(),
            registrations_of: BTreeMap::new(),
            batches: BatchStore::new(),
            complete: FencingToken::NONE,
            heard: BTreeMap::new(),
            quarantine: Quarantine::default(),
            view: Arc::new(SectorView::empty(sector)),
        }
    }

    /// Returns the current view. Clone the `Arc` to keep an immutable snapshot.
    pub const fn view(&self) -> &Arc<SectorView> {
        &self.view
    }

    /// Returns the log position that the registry has reached.
    pub fn version(&self) -> FencingToken {
        self.view.version
    }

    /// Returns the log position up to which the registry has all batches. It is behind
    /// [`Self::version`] only after [`Self::follow_changes`].
    pub const fn complete(&self) -> FencingToken {
        self.complete
    }

    /// Returns the underlying batch store.
    pub const fn batches(&self) -> &BatchStore {
        &self.batches
    }

    /// Replaces the agent registrations. Registrations for other sectors are ignored.
    pub fn set_registrations(
        &mut self,
        registrations: impl IntoIterator<Item = AgentRegistration>,
    ) {
        let sector = self.view.sector;
        let here = registrations
            .into_iter()
            .filter(|registration| registration.cluster.sector == sector);
        self.registrations = here
            .map(|registration| (registration.agent, registration))
            .collect();
        self.registrations_of.clear();
        for registration in self.registrations.values() {
            self.registrations_of
                .entry(registration.host)
                .or_default()
                .insert(registration.agent);
        }
        self.heard
            .retain(|host, _| self.registrations_of.contains_key(host));
        self.view = Arc::new(self.rebuilt(self.view.version));
    }

    pub const fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }

    /// Returns the quarantined agents. Agents not registered in this sector are omitted, because a
    /// coordinator has authority only over its own sector.
    pub fn quarantined(&self) -> impl Iterator<Item = AgentId> {
        self.quarantine
            .agents
            .iter()
            .copied()
            .filter(|agent| self.registrations.contains_key(agent))
    }

    /// Sets the quarantined agents, overriding their hosts' reports. Ignores a set that is not
    /// newer than the current one.
    pub fn set_quarantine(&mut self, quarantine: Quarantine) {
        if quarantine.since > self.quarantine.since {
            self.quarantine = quarantine;
            self.view = Arc::new(self.rebuilt(self.view.version));
        }
    }

    /// Applies the batches of one committed entry and publishes one new view. Returns an error for
    /// each rejected batch.
    pub fn apply(
        &mut self,
        position: FencingToken,
        batches: impl IntoIterator<Item = VerifiedBatch>,
    ) -> Vec<StoreError> {
        let mut touched = Touched::new();
        let mut refused = Vec::new();
        for batch in batches {
            match self.batches.put(position, batch) {
                Ok(committed) => touch(&mut touched, &committed.signed.batch),
                Err(error) => refused.push(error),
            }
        }
        self.complete = self.complete.max(position);
        self.refresh(position, &touched);
        refused
    }

    /// Applies a voter's delta for the log range `(from, to]` (see `SectorDelta`). Known batches
    /// are skipped, so deltas may repeat or overlap.
    ///
    /// # Errors
    /// Returns [`RegistryError::WrongSector`] or [`RegistryError::Gap`] if the delta does not
    /// apply. Returns [`RegistryError::Store`] if a batch exceeds the store's capacity. The other
    /// batches are then kept, but the version does not advance.
    pub fn follow(
        &mut self,
        sector: SectorId,
        (from, to): (FencingToken, FencingToken),
        batches: impl IntoIterator<Item = (FencingToken, VerifiedBatch)>,
    ) -> Result<(), RegistryError> {
        self.check_start(sector, from, self.complete)?;

        let mut touched = Touched::new();
        let result = self.store(to, batches, &mut touched);
        if result.is_ok() {
            self.complete = self.complete.max(to);
        }
        self.refresh(self.complete, &touched);
        result
    }

    /// Applies a `MemberUpdate` for the log range `(from, to]`, in which `live` replaces the batches
    /// that were left out. An update that ends before the current position is ignored.
    ///
    /// # Errors
    /// Fails like [`Self::follow`]. After a gap, request a delta from [`Self::complete`].
    pub fn follow_changes(
        &mut self,
        sector: SectorId,
        (from, to): (FencingToken, FencingToken),
        batches: impl IntoIterator<Item = (FencingToken, VerifiedBatch)>,
        live: Option<&LiveHosts>,
    ) -> Result<(), RegistryError> {
        let version = self.view.version;
        self.check_start(sector, from, version)?;
        if to < version {
            return Ok(());
        }

        let mut touched = Touched::new();
        let result = self.store(to, batches, &mut touched);
        if let Some(live) = live {
            self.hear(live, &mut touched);
        }
        self.refresh(if result.is_ok() { to } else { version }, &touched);
        result
    }

    fn check_start(
        &self,
        sector: SectorId,
        from: FencingToken,
        have: FencingToken,
    ) -> Result<(), RegistryError> {
        if sector != self.view.sector {
            return Err(RegistryError::WrongSector {
                found: sector,
                expected: self.view.sector,
            });
        }
        if from > have {
            return Err(RegistryError::Gap { from, have });
        }
        Ok(())
    }

    /// Stores the batches of a delta that ends at `to`.
    fn store(
        &mut self,
        to: FencingToken,
        batches: impl IntoIterator<Item = (FencingToken, VerifiedBatch)>,
        touched: &mut Touched,
    ) -> Result<(), RegistryError> {
        let mut result = Ok(());
        for (position, batch) in batches {
            match self.batches.put_replicated(position, batch) {
                Ok(committed) => touch(touched, &committed.signed.batch),
                Err(StoreError::Stale { .. }) => {}
                Err(error) => result = Err(error.into()),
            }
        }

        // The delta has these hosts' newest heartbeats, unless it comes from a voter that lags.
        if to >= self.view.version {
            self.heard.retain(|host, _| !touched.contains_key(host));
        }
        result
    }

    fn hear(&mut self, live: &LiveHosts, touched: &mut Touched) {
        for host in self.registrations_of.keys().copied() {
            if let Some(known) = self.heartbeat_of(host)
                && let Some(heard) = live.heard(host, known.last_heartbeat.wall)
                && heard != known.last_heartbeat.wall
            {
                self.heard.insert(host, heard);
                touched
                    .entry(host)
                    .or_insert_with(|| Touch::Agents(BTreeSet::new()));
            }
        }
    }

    /// Returns the stored batches committed after `from`, for sending to other nodes.
    pub fn since(&self, from: FencingToken) -> Vec<Arc<CommittedBatch>> {
        self.batches.since(from)
    }

    fn refresh(&mut self, position: FencingToken, touched: &Touched) {
        let version = self.view.version.max(position);
        if touched.is_empty() && version == self.view.version {
            return;
        }
        // Membership changes are rare and trigger a full rebuild. Otherwise only the reported
        // records are updated.
        let view = self
            .updated(version, touched)
            .unwrap_or_else(|| self.rebuilt(version));
        self.view = Arc::new(view);
    }

    /// Returns a copy of the view with the records in `touched` updated. Returns `None` if an agent
    /// or host was added or removed.
    fn updated(&self, version: FencingToken, touched: &Touched) -> Option<SectorView> {
        let mut view = SectorView {
            version,
            ..SectorView::clone(&self.view)
        };

        let mut changed: Vec<usize> = Vec::new();
        for (host, touch) in touched {
            let Some(registrations) = self.registrations_of.get(host) else {
                continue;
            };
            let place = view.host_index(*host)?;
            if let Some((heartbeat, (_, stored))) =
                self.heartbeat_of(*host).zip(view.hosts.get_mut(place))
            {
                *stored = heartbeat;
            }

            let agents: Box<dyn Iterator<Item = &AgentId>> = match touch {
                Touch::All => Box::new(registrations.iter()),
                Touch::Agents(agents) => {
                    Box::new(agents.iter().filter(|agent| registrations.contains(agent)))
                }
            };
            for agent in agents {
                let slot = view.membership.slot(*agent);
                let (slot, record) = match (slot, self.record_of(*agent)) {
                    (Some(slot), Some(record)) => (slot, record),
                    (None, None) => continue,
                    _ => return None,
                };
                if view
                    .records
                    .get(slot)
                    .is_some_and(|old| old.version != record.version)
                {
                    view.set(slot, record, place);
                    changed.push(slot);
                }
            }
        }

        view.rankings.update(&view.records, &changed);
        Some(view)
    }

    fn rebuilt(&self, version: FencingToken) -> SectorView {
        let mut view = SectorView {
            version,
            ..SectorView::empty(self.view.sector)
        };
        let heartbeats = self
            .registrations_of
            .keys()
            .filter_map(|host| Some((*host, self.heartbeat_of(*host)?)));
        view.hosts = heartbeats.collect();

        let mut unreported: BTreeMap<u32, u32> = BTreeMap::new();
        for registration in self.registrations.values() {
            if let Some(record) = self.record_of(registration.agent) {
                // Share unchanged records with the previous view.
                let old = self
                    .view
                    .get(registration.agent)
                    .filter(|old| ***old == record);
                view.records.push(match old {
                    Some(old) => Arc::clone(old),
                    None => Arc::new(record),
                });
            } else {
                let count = unreported.entry(registration.cluster.index).or_insert(0);
                *count = count.saturating_add(1);
            }
        }

        view.unreported = Arc::new(unreported);
        view.rebuild_indexes();
        view
    }

    fn heartbeat_of(&self, host: NodeId) -> Option<HostHeartbeat> {
        let newest = &self.batches.newest(host)?.batch;
        let left = newest.kind == BatchKind::Leave;
        let last_heartbeat = match self.heard.get(&host) {
            Some(&wall) => Hlc { wall, logical: 0 },
            None => newest.sent,
        };
        Some(HostHeartbeat {
            sequence: newest.sequence,
            last_heartbeat,
            left,
        })
    }

    fn record_of(&self, agent: AgentId) -> Option<Record> {
        let registration = self.registrations.get(&agent)?;
        let (report, sent, sequence) = self.batches.report(registration.host, agent)?;
        let record = Record::new(registration, report, sent, sequence);
        let state = if self.quarantine.agents.contains(&agent) {
            AgentState::Quarantined
        } else {
            record.state
        };
        Some(Record { state, ..record })
    }
}

/// Maps each host with new batches to the agents reported in those batches.
type Touched = BTreeMap<NodeId, Touch>;

enum Touch {
    All,
    Agents(BTreeSet<AgentId>),
}

fn touch(touched: &mut Touched, batch: &HostBatch) {
    if batch.kind == BatchKind::Full {
        touched.insert(batch.host, Touch::All);
        return;
    }
    let reported = batch.reports.iter().map(|report| report.agent);
    if let Touch::Agents(agents) = touched
        .entry(batch.host)
        .or_insert_with(|| Touch::Agents(BTreeSet::new()))
    {
        agents.extend(reported);
    }
}

impl SectorView {
    /// Replaces a record with a newer one for the same agent.
    fn set(&mut self, slot: usize, record: Record, host_index: usize) {
        if let Some((old, row)) = self.records.get_mut(slot).zip(self.rows.get_mut(slot)) {
            *row = Row::new(&record, u32::try_from(host_index).unwrap_or(u32::MAX));
            *old = Arc::new(record);
        }
    }

    /// Rebuilds all indexes from the records and hosts.
    pub(super) fn rebuild_indexes(&mut self) {
        self.membership = Arc::new(Membership::of(&self.records));
        let place =
            |host| u32::try_from(self.host_index(host).unwrap_or(usize::MAX)).unwrap_or(u32::MAX);
        self.rows = self
            .records
            .iter()
            .map(|record| Row::new(record, place(record.host)))
            .collect();
        self.rankings = Rankings::of(&self.records);
    }
}
