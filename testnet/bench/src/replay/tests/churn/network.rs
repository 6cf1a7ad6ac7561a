//! A ledger whose hosts follow a trace, and send the transactions that real nodes would send.
//!
//! The validators have no agents and are always online.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::Execution;
use mesh30k_ledger::features::topology::{
    AgentRegistration, NodeRegistration, SectorDigests, SectorRecord, TopologyChanges,
};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::operation::{
    AttestSector, ChangeAddresses, Effect, Operation, RegisterHost, ReportLostSector,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, Hash, NodeId, SectorId, TimeMs, Uftns, period_of,
};

use super::{START, Sessions};
use crate::replay::chain::{Chain, Signer};
use crate::replay::data::HOUR_MS;

const JOINS_PER_BLOCK: usize = 1_000;

pub(super) struct Host {
    sessions: Sessions,
    pub(super) signer: Signer,
    /// The key of the host and of its agents.
    pub(super) host_key: SecretKey,
    pub(super) agents: usize,
    /// Only these hosts are reachable.
    pub(super) is_hub_volunteer: bool,
    /// The host's node, while it is registered.
    pub(super) node: Option<NodeId>,
    pub(super) last_online_hour: Option<u64>,
    pub(super) attestation_fees_uftns: u64,
}

impl Host {
    /// Every fourth host with agents volunteers as a hub.
    pub(super) fn new(index: usize, sessions: Sessions, agents: usize) -> Self {
        let signer = Signer::new(&format!("churn host {index}"));
        Self {
            sessions,
            host_key: signer.key.clone(),
            signer,
            agents,
            is_hub_volunteer: agents > 0 && index.is_multiple_of(4),
            node: None,
            last_online_hour: None,
            attestation_fees_uftns: 0,
        }
    }

    fn registration(&self) -> NodeRegistration {
        registration(
            &self.signer,
            self.host_key.public(),
            self.is_hub_volunteer,
            self.is_hub_volunteer,
        )
    }
}

pub(super) fn registration(
    signer: &Signer,
    host_key: PublicKey,
    is_reachable: bool,
    is_volunteer: bool,
) -> NodeRegistration {
    NodeRegistration {
        transport_key: signer.key.public().0.to_vec(),
        host_key,
        store_id: Hash::of(&signer.id.0),
        addresses: if is_reachable {
            vec!["/ip4/192.0.2.1/tcp/7430".to_owned()]
        } else {
            Vec::new()
        },
        region: "DE".parse().unwrap(),
        is_volunteer,
    }
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) registrations: u64,
    /// The registrations of hosts that had been deregistered.
    pub(super) reregistrations: u64,
    pub(super) deregistrations: u64,
    /// The deregistrations of hosts that had been online within `deregister_after_ms`.
    pub(super) early_deregistrations: u64,
    pub(super) sector_losses: u64,
    /// The longest wait for a sponsor that is below its rate limit.
    pub(super) max_join_wait_minutes: u64,
}

pub(super) struct Network {
    pub(super) chain: Chain,
    /// Validator `n` is node `n + 1`.
    pub(super) validators: Vec<Signer>,
    pub(super) hosts: Vec<Host>,
    pub(super) hour: u64,
    pub(super) counts: Counts,
    /// The executed blocks, until the caller takes them.
    pub(super) blocks: Vec<(Block, Execution)>,
    /// Maps each registered node, other than the validators, to its index in `hosts`.
    pub(super) index_of: BTreeMap<NodeId, usize>,
}

impl Network {
    pub(super) fn new(genesis: &Genesis, validators: Vec<Signer>, hosts: Vec<Host>) -> Self {
        Self {
            chain: Chain::start(genesis, validators[0].key.clone()).unwrap(),
            validators,
            hosts,
            hour: 0,
            counts: Counts::default(),
            blocks: Vec::new(),
            index_of: BTreeMap::new(),
        }
    }

    pub(super) fn now(&self) -> TimeMs {
        query::tip(&self.chain.state).unwrap().time
    }

    pub(super) fn parameter(&self, parameter: Parameter) -> u64 {
        query::parameter(&self.chain.state, parameter).unwrap()
    }

    pub(super) fn balance(&self, id: &AccountId) -> Uftns {
        query::account(&self.chain.state, id)
            .unwrap()
            .map_or(Uftns::ZERO, |account| account.balance)
    }

    pub(super) fn sectors(&self) -> Vec<SectorRecord> {
        query::sectors(&self.chain.state).unwrap()
    }

    pub(super) fn is_online(&self, node: NodeId) -> bool {
        self.offline_hours(node) == 0
    }

    /// Returns the number of hours since the node was last online, including the current one.
    pub(super) fn offline_hours(&self, node: NodeId) -> u64 {
        if node.0 <= self.validators.len() as u64 {
            return 0;
        }
        self.hour - self.hosts[self.index_of[&node]].last_online_hour.unwrap()
    }

    /// Advances to `hour`. Hosts that come online register, or have a validator dial them again.
    pub(super) fn begin_hour(&mut self, hour: u64) {
        self.hour = hour;
        self.run(START.plus_ms(hour * HOUR_MS + 1).since_ms(self.now()));
        let mut waiting = Vec::new();
        for (index, host) in self.hosts.iter_mut().enumerate() {
            if host.sessions.iter().any(|session| session.contains(&hour)) {
                let before = host.last_online_hour.replace(hour);
                self.counts.reregistrations += u64::from(before.is_some() && host.node.is_none());
                if host.node.is_none() || before.is_none_or(|before| before + 1 < hour) {
                    waiting.push(index);
                }
            }
        }
        let mut minutes = 0;
        waiting.retain(|index| self.join_operation(*index).is_some());
        while !waiting.is_empty() {
            self.counts.max_join_wait_minutes = self.counts.max_join_wait_minutes.max(minutes);
            let batch: Vec<_> = waiting
                .drain(..waiting.len().min(JOINS_PER_BLOCK))
                .collect();
            waiting.extend(self.join(if minutes == 0 { 10 } else { 60_000 }, &batch));
            minutes += 1;
            assert!(
                minutes < 50,
                "hour {hour}: {} hosts cannot join",
                waiting.len()
            );
        }
    }

    /// Returns the operation that a host sends when it comes online.
    fn join_operation(&self, index: usize) -> Option<Operation> {
        let host = &self.hosts[index];
        if let Some(node) = host.node {
            let is_reachable = query::node(&self.chain.state, node)
                .unwrap()
                .unwrap()
                .service
                .is_reachable;
            let change = || {
                Operation::ChangeAddresses(ChangeAddresses {
                    addresses: host.registration().addresses,
                })
            };
            return (host.is_hub_volunteer && !is_reachable).then(change);
        }
        let node = Some(host.registration().sign(
            &self.chain.context,
            &host.signer.id,
            &host.signer.key,
        ));
        let key = host.host_key.public();
        let agent = AgentRegistration {
            key,
            class: AgentClass::C,
            capabilities: Capabilities::COMPUTE,
        };
        Some(Operation::RegisterHost(RegisterHost {
            node,
            agents: vec![agent; host.agents],
        }))
    }

    /// Executes the hosts' operations in one block, sponsored by the validators in turn. Returns
    /// the hosts that must retry because of a rate limit.
    fn join(&mut self, after_ms: u64, batch: &[usize]) -> Vec<usize> {
        for (&index, sponsor) in batch.iter().zip(self.validators.iter().cycle()) {
            let Signer { key, id } = &self.hosts[index].signer;
            let nonce = query::next_nonce(&self.chain.state, id).unwrap();
            let op = self.join_operation(index).unwrap();
            let tx = Transaction::new(
                &self.chain.context,
                *id,
                nonce,
                TimeMs(u64::MAX),
                Uftns::ftns(1),
                op,
            );
            let mut signed = Transaction {
                sponsor: Some(sponsor.id),
                ..tx
            }
            .sign(&[key]);
            signed.add_sponsor_signature(&sponsor.key);
            self.chain.pending.push(signed);
        }
        let mut limited = Vec::new();
        for (&index, outcome) in batch.iter().zip(self.run(after_ms)) {
            match outcome {
                Outcome::Executed {
                    effect: Effect::HostRegistered(registered),
                    ..
                } => {
                    self.hosts[index].node = Some(registered.node);
                    self.index_of.insert(registered.node, index);
                    self.counts.registrations += 1;
                }
                Outcome::Rejected {
                    rejection: Rejection::SponsorLimit { .. },
                    ..
                } => limited.push(index),
                other => assert!(other.is_executed(), "hour {}: {other:?}", self.hour),
            }
        }
        limited
    }

    /// Has every validator report the sectors that have no quorum, after the delay that a real
    /// validator waits.
    pub(super) fn report_lost_sectors(&mut self) {
        let mut delay_ms = self.parameter(Parameter::SectorLostAfterMs);
        for sector in self.sectors() {
            let lost: BTreeSet<_> = sector
                .voters
                .iter()
                .copied()
                .filter(|voter| !self.is_online(*voter))
                .collect();
            if lost.len() < sector.fatal_losses() {
                continue;
            }
            let report = ReportLostSector {
                sector: sector.id,
                generation: sector.generation,
                lost,
            };
            for validator in &self.validators {
                self.chain
                    .submit(validator, Operation::ReportLostSector(report.clone()))
                    .unwrap();
            }
            self.run(delay_ms);
            self.counts.sector_losses += 1;
            delay_ms = 10;
        }
    }

    /// Has each online voter attest yesterday, unless it has already done so. That includes voters
    /// that have just got their seat. `away` returns the absent nodes of a sector.
    pub(super) fn attest(&mut self, away: impl Fn(&Self, &SectorRecord) -> BTreeSet<NodeId>) {
        let period = period_of(self.now()) - 1;
        let heads = SectorDigests {
            registry_root: Hash::ZERO,
            conflicts_head: Hash::ZERO,
        };
        for id in self.sectors().into_iter().map(|sector| sector.id) {
            while let Some((voter, sector)) = self.next_attester(id, period) {
                let op = Operation::AttestSector(AttestSector {
                    sector: id,
                    period,
                    heads,
                    away: away(self, &sector),
                });
                let index = self.index_of.get(&voter).copied();
                let signer = match index {
                    Some(index) => &self.hosts[index].signer,
                    None => &self.validators[voter.0 as usize - 1],
                };
                self.chain.submit(signer, op).unwrap();
                let outcome = self.run(10).remove(0);
                let Outcome::Executed {
                    fee,
                    effect: Effect::SectorAttested(_),
                } = outcome
                else {
                    panic!("hour {}: {outcome:?}", self.hour)
                };
                if let Some(index) = index {
                    self.hosts[index].attestation_fees_uftns += fee.0;
                }
            }
        }
    }

    fn next_attester(&self, id: SectorId, period: u64) -> Option<(NodeId, SectorRecord)> {
        let sector = query::sector(&self.chain.state, id).unwrap().unwrap();
        let reports = query::anchor(&self.chain.state, period, id)
            .unwrap()
            .unwrap_or_default()
            .reports;
        let voter = *sector
            .voters
            .iter()
            .find(|voter| self.is_online(**voter) && !reports.contains_key(*voter))?;
        Some((voter, sector))
    }

    /// Executes the submitted transactions in one block.
    pub(super) fn run(&mut self, after_ms: u64) -> Vec<Outcome> {
        let transactions = std::mem::take(&mut self.chain.pending);
        let (block, execution) = self
            .chain
            .execute(self.now().plus_ms(after_ms), transactions)
            .unwrap();
        for node in TopologyChanges::of(&execution.changes)
            .unwrap()
            .removed_nodes
        {
            let is_early =
                self.offline_hours(node) * HOUR_MS < self.parameter(Parameter::DeregisterAfterMs);
            let index = self.index_of.remove(&node).unwrap();
            self.hosts[index].node = None;
            self.counts.deregistrations += 1;
            self.counts.early_deregistrations += u64::from(is_early);
        }
        self.chain.state.apply(execution.changes.clone());
        let outcomes = execution.outcomes.clone();
        self.blocks.push((block, execution));
        outcomes
    }
}
