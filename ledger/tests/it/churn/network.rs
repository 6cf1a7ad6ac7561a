//! A ledger whose hosts follow a trace, and send the transactions that real nodes would send.
//!
//! The four validators have no agents and are always online. Each host has one agent. Every fourth host volunteers as a
//! hub and has an attested region, however unstable it is.

use super::{DEREGISTER_AFTER_DAYS, Sessions};
use crate::common::{World, genesis, id_of, key, region};
use mesh30k_ledger::features::topology::{
    AgentRegistration, NodeRegistration, SectorDigests, SectorRecord, TopologyChanges,
};
use mesh30k_ledger::genesis::GenesisAccount;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{AttestSector, ChangeAddresses, Effect, Operation, RegisterHost, ReportLostSector};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::{AccountId, AgentClass, Capabilities, Hash, NodeId, PERIOD_MS, SectorId, TimeMs, Uftns};
use std::collections::{BTreeMap, BTreeSet};

pub const VALIDATORS: u8 = 4;
const HOUR_MS: u64 = 3_600_000;
/// Time without a heartbeat after which a voter lists a host as away.
const AWAY_AFTER_HOURS: u64 = 6;
const JOINS_PER_BLOCK: usize = 1_000;
const FUNDS: Uftns = Uftns(10_000_000);

pub struct Host {
    sessions: Sessions,
    key: SecretKey,
    is_volunteer: bool,
    pub account: AccountId,
    /// The host's node, while it is registered.
    pub node: Option<NodeId>,
    pub last_online_hour: Option<u64>,
    /// The genesis balance, less the host's fees.
    pub expected_uftns: u64,
}

impl Host {
    fn new(index: usize, sessions: Sessions) -> Self {
        let key = SecretKey::from_seed(Hash::derive("churn host", &[&(index as u64).to_le_bytes()]).0);
        let account = id_of(&key);
        let is_volunteer = index.is_multiple_of(4);
        Self { sessions, key, is_volunteer, account, node: None, last_online_hour: None, expected_uftns: FUNDS.0 }
    }

    /// Returns the host's addresses. Only volunteers are reachable.
    fn addresses(&self) -> Vec<String> {
        if self.is_volunteer { vec!["/ip4/192.0.2.1/tcp/7430".to_owned()] } else { Vec::new() }
    }
}

#[derive(Debug, Default)]
pub struct Counts {
    pub registrations: u64,
    /// The registrations of hosts that had been deregistered.
    pub reregistrations: u64,
    pub deregistrations: u64,
    pub sector_losses: u64,
    /// The longest wait for a sponsor that is below its rate limit.
    pub max_join_wait_minutes: u64,
}

pub struct Network {
    pub world: World,
    pub hosts: Vec<Host>,
    pub hour: u64,
    pub counts: Counts,
    /// Maps each registered node, other than the validators, to its index in `hosts`.
    index_of: BTreeMap<NodeId, usize>,
}

impl Network {
    pub fn new(trace: Vec<Sessions>, sector_capacity: u64) -> Self {
        let hosts: Vec<_> = trace.into_iter().enumerate().map(|(index, sessions)| Host::new(index, sessions)).collect();
        let mut genesis = genesis();
        genesis.time = TimeMs(genesis.time.0.next_multiple_of(PERIOD_MS));
        genesis.pools.treasury = Uftns::ftns(10_000);
        genesis.parameters.set(Parameter::SectorCapacity, sector_capacity);
        genesis.parameters.set(Parameter::DeregisterAfterMs, DEREGISTER_AFTER_DAYS * PERIOD_MS);
        for validator in &mut genesis.nodes {
            validator.registration.is_volunteer = false;
        }
        genesis.accounts.extend(hosts.iter().map(|host| GenesisAccount {
            policy: KeyPolicy::single(host.key.public()),
            balance: FUNDS,
            region: host.is_volunteer.then(|| region("DE")),
        }));
        Self { world: World::of(genesis), hosts, hour: 0, counts: Counts::default(), index_of: BTreeMap::new() }
    }

    pub fn sectors(&self) -> Vec<SectorRecord> {
        query::sectors(&self.world.state).unwrap()
    }

    pub fn is_online(&self, node: NodeId) -> bool {
        self.offline_hours(node) == 0
    }

    /// Returns the number of hours since the node was last online, including the current one.
    fn offline_hours(&self, node: NodeId) -> u64 {
        if node.0 <= u64::from(VALIDATORS) {
            return 0;
        }
        self.hour - self.hosts[self.index_of[&node]].last_online_hour.unwrap()
    }

    /// Advances to `hour`. Hosts that come online register, or have a validator dial them again.
    pub fn begin_hour(&mut self, hour: u64) {
        self.hour = hour;
        self.run(self.world.genesis.time.plus_ms(hour * HOUR_MS + 1).since_ms(self.world.now()), Vec::new());
        let mut waiting = Vec::new();
        for (index, host) in self.hosts.iter_mut().enumerate() {
            if host.sessions.iter().any(|session| session.contains(&hour)) {
                let before = host.last_online_hour.replace(hour);
                self.counts.reregistrations += u64::from(before.is_some() && host.node.is_none());
                if before.is_none_or(|before| before + 1 < hour) {
                    waiting.push(index);
                }
            }
        }
        let mut minutes = 0;
        waiting.retain(|index| self.join_operation(*index).is_some());
        while !waiting.is_empty() {
            self.counts.max_join_wait_minutes = self.counts.max_join_wait_minutes.max(minutes);
            let batch: Vec<_> = waiting.drain(..waiting.len().min(JOINS_PER_BLOCK)).collect();
            waiting.extend(self.join(if minutes == 0 { 10 } else { 60_000 }, &batch));
            minutes += 1;
            assert!(minutes < 50, "hour {hour}: {} hosts cannot join", waiting.len());
        }
    }

    /// Returns the operation that a host sends when it comes online.
    fn join_operation(&self, index: usize) -> Option<Operation> {
        let host = &self.hosts[index];
        if let Some(node) = host.node {
            let is_reachable = query::node(&self.world.state, node).unwrap().unwrap().service.is_reachable;
            let change = ChangeAddresses { addresses: host.addresses() };
            return (host.is_volunteer && !is_reachable).then_some(Operation::ChangeAddresses(change));
        }
        let public = host.key.public();
        let registration = NodeRegistration {
            transport_key: public.0.to_vec(),
            host_key: public,
            store_id: Hash::of(&public.0),
            addresses: host.addresses(),
            region: region("DE"),
            is_volunteer: host.is_volunteer,
        };
        let node = Some(registration.sign(&self.world.context, &host.account, &host.key));
        let agents = vec![AgentRegistration { key: public, class: AgentClass::A, capabilities: Capabilities::COMPUTE }];
        Some(Operation::RegisterHost(RegisterHost { node, agents }))
    }

    /// Executes the hosts' operations in one block, sponsored by the validators in turn. Returns the hosts that must
    /// retry because of a rate limit.
    fn join(&mut self, after_ms: u64, batch: &[usize]) -> Vec<usize> {
        let sponsors: Vec<_> = (1..=VALIDATORS).map(key).collect();
        let sign = |(index, sponsor): (&usize, &SecretKey)| {
            let host = &self.hosts[*index];
            let tx = self.world.tx(&host.key, self.join_operation(*index).unwrap());
            let mut signed = Transaction { sponsor: Some(id_of(sponsor)), ..tx }.sign(&[&host.key]);
            signed.add_sponsor_signature(sponsor);
            signed
        };
        let transactions = batch.iter().zip(sponsors.iter().cycle()).map(sign).collect();
        let mut limited = Vec::new();
        for (&index, outcome) in batch.iter().zip(self.run(after_ms, transactions)) {
            match outcome {
                Outcome::Executed { effect: Effect::HostRegistered(registered), .. } => {
                    self.hosts[index].node = Some(registered.node);
                    self.index_of.insert(registered.node, index);
                    self.counts.registrations += 1;
                }
                Outcome::Rejected { rejection: Rejection::SponsorLimit { .. }, .. } => limited.push(index),
                other => assert!(other.is_executed(), "hour {}: {other:?}", self.hour),
            }
        }
        limited
    }

    /// Has every validator report the sectors that have no quorum, after the delay that a real validator waits.
    pub fn report_lost_sectors(&mut self) {
        let mut delay_ms = Parameter::SectorLostAfterMs.default_value();
        for sector in self.sectors() {
            let lost: BTreeSet<_> = sector.voters.iter().copied().filter(|voter| !self.is_online(*voter)).collect();
            if lost.len() < sector.fatal_losses() {
                continue;
            }
            let op = Operation::ReportLostSector(ReportLostSector {
                sector: sector.id,
                generation: sector.generation,
                lost,
            });
            let reports = (1..=VALIDATORS).map(|n| self.world.signed(&key(n), op.clone())).collect();
            self.run(delay_ms, reports);
            self.counts.sector_losses += 1;
            delay_ms = 10;
        }
    }

    /// Has each online voter attest yesterday, unless it has already done so. That includes voters that have just got
    /// their seat.
    pub fn attest(&mut self) {
        let period = self.world.now().0 / PERIOD_MS - 1;
        for sector in self.sectors() {
            while let Some((voter, op)) = self.next_attestation(sector.id, period) {
                let index = self.index_of.get(&voter).copied();
                let signer = index.map_or_else(|| key(voter.0 as u8), |index| self.hosts[index].key.clone());
                let signed = self.world.signed(&signer, op);
                let outcome = self.run(10, vec![signed]).remove(0);
                let Outcome::Executed { fee, effect: Effect::SectorAttested(_) } = outcome else {
                    panic!("hour {}: {outcome:?}", self.hour)
                };
                if let Some(index) = index {
                    self.hosts[index].expected_uftns -= fee.0;
                }
            }
        }
    }

    fn next_attestation(&self, id: SectorId, period: u64) -> Option<(NodeId, Operation)> {
        let sector = query::sector(&self.world.state, id).unwrap().unwrap();
        let reports = query::anchor(&self.world.state, period, id).unwrap().unwrap_or_default().reports;
        let voter = sector.voters.into_iter().find(|voter| self.is_online(*voter) && !reports.contains_key(voter))?;
        let away = sector.nodes.into_iter().filter(|node| self.offline_hours(*node) > AWAY_AFTER_HOURS).collect();
        let heads = SectorDigests { registry_root: Hash::ZERO, conflicts_head: Hash::ZERO };
        Some((voter, Operation::AttestSector(AttestSector { sector: id, period, heads, away })))
    }

    /// Executes a block. Unlike [`World::run`], it does not audit the whole state.
    fn run(&mut self, after_ms: u64, transactions: Vec<SignedTransaction>) -> Vec<Outcome> {
        let (_, execution) = self.world.try_run(after_ms, transactions).unwrap();
        for node in TopologyChanges::of(&execution.changes).unwrap().removed_nodes {
            assert!(self.offline_hours(node) > AWAY_AFTER_HOURS, "hour {}: node {node} is not away", self.hour);
            let index = self.index_of.remove(&node).unwrap();
            self.hosts[index].node = None;
            self.counts.deregistrations += 1;
        }
        self.world.state.apply(execution.changes);
        execution.outcomes
    }
}
