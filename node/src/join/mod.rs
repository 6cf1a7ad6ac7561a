//! Registering this node and its agents on the ledger: placed by the ledger, paid by a validator. Later it tells what changes: where it is
//! reached, and the agents it may have once it has served.

mod batch;
mod upkeep;
mod work;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::topology::{AgentRegistration, MAX_ADDRESSES, NodeRegistration, PROVEN_DAYS};
use mesh30k_ledger::operation::{ChangeAddresses, Operation, RegisterHost};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{AccountId, AgentClass, Capabilities, Hash, NodeId, Region, TimeMs, Uftns};
use mesh30k_ledger_service::{LedgerHandle, SponsorAnswer, SponsorRequest, TxMessage, TxStatus, account_of};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::clock;
use mesh30k_runtime::lanes;
use mesh30k_runtime::pulse;
use tokio_util::sync::CancellationToken;

use self::batch::AgentBatch;
use self::upkeep::{AddressWatch, Pace};
use self::work::Work;
use crate::reachability::Findings;

/// A registration that is not final after this long is made anew.
const FINAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a validator may take to answer.
const SPONSOR_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before another try, twice as long after each failure, at most [`RETRY_PAUSE_MAX`]: a hundred nodes that join at once
/// are not to ask the validators three hundred times a second.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);
/// How often a registered node looks whether the ledger still says what is true of it.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long a registration stays valid.
const VALIDITY_MS: u64 = 30_000;
/// The most a registration may cost its sponsor.
const FEE_LIMIT: Uftns = Uftns::ftns(1);

/// What a host says about itself.
#[derive(Clone, Debug)]
pub struct HostProfile {
    /// Name of its disk.
    pub store_id: Hash,
    /// Where others reach it.
    pub findings: Findings,
    pub region: Region,
    /// Its agents, in their order.
    pub agents: Vec<(AgentClass, Capabilities)>,
}

/// How a registration stands.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Registration {
    node: Option<NodeId>,
    addresses: Vec<String>,
    /// Those of its profile.
    agents: usize,
    /// Those that were attached.
    attached: usize,
    /// Agents of its profile that it may have now.
    agents_max: usize,
    nonce: u64,
}

/// What the ledger has of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    pub node: NodeId,
    /// May be fewer than it is to host: a newcomer has to serve first.
    pub agents: usize,
}

/// Brings this node before the ledger.
pub struct Registrar {
    ledger: LedgerHandle,
    control: Control,
    identity: Arc<NodeIdentity>,
    profile: HostProfile,
    batch: AgentBatch,
    work: Work,
    attempt: usize,
    addresses: AddressWatch,
    more_agents: Pace,
}

impl Registrar {
    /// One for a node with these keys; nothing is sent yet.
    #[must_use]
    pub fn new(ledger: LedgerHandle, control: Control, identity: Arc<NodeIdentity>, profile: HostProfile) -> Self {
        let (batch, work) = (AgentBatch::default(), Work::default());
        let (addresses, more_agents) = (AddressWatch::default(), Pace::default());
        Self { ledger, control, identity, profile, batch, work, attempt: 0, addresses, more_agents }
    }

    /// Registers until the node is on the ledger with as many agents of its profile as it may have. Doing it again is harmless.
    /// `failed` hears why a try came to nothing.
    pub async fn join(&mut self, failed: impl Fn(String)) -> Joined {
        let mut pause = RETRY_PAUSE;
        loop {
            match self.registration() {
                Ok(Registration { node: Some(node), agents, agents_max, .. }) if agents >= self.wanted(agents_max) => {
                    return Joined { node, agents };
                }
                Ok(registration) => match self.register(registration).await {
                    Ok(()) => pause = RETRY_PAUSE,
                    Err(reason) => {
                        tracing::warn!(%reason, "registration did not go through yet; trying again");
                        failed(reason);
                        tokio::time::sleep(pause).await;
                        pause = pause.saturating_mul(2).min(RETRY_PAUSE_MAX);
                    }
                },
                Err(error) => {
                    tracing::error!(%error, "the ledger can't be read to see whether this node is registered");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Tells the ledger what changes while the node runs.
    pub async fn keep(&mut self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            if let Err(reason) = self.look().await {
                tracing::warn!(%reason, "the ledger could not be told what changed of this node; trying again later");
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = pulse::sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Registers one agent beside those of the profile.
    pub(crate) async fn add_agent(&mut self, class: AgentClass, capabilities: Capabilities) -> Result<(), String> {
        let known = self.registration().map_err(|error| error.to_string())?;
        let hosted = known.agents.saturating_add(known.attached);
        if known.agents >= known.agents_max {
            return Err(format!(
                "this node has {hosted} agents, the most for one that has not served for {PROVEN_DAYS} days; detach one of the same skill"
            ));
        }
        let key = self.identity.host_keys().newest().agent(u32::try_from(hosted).unwrap_or(u32::MAX)).public();
        let agents = vec![AgentRegistration { key, class, capabilities }];
        self.bring_in(known, Operation::RegisterHost(RegisterHost { node: None, agents })).await
    }

    async fn look(&mut self) -> Result<(), String> {
        let (known, now) = (self.registration().map_err(|error| error.to_string())?, clock::monotonic());
        // A validator that nobody can dial is to be mended, not forgotten.
        let present = self.present_addresses().filter(|at| !at.is_empty() || !self.ledger.chain_status().is_validator);
        if let Some(addresses) = present.and_then(|present| self.addresses.due(now, &known.addresses, &present)) {
            tracing::info!(?addresses, "this node is reached elsewhere than the ledger says, and tells it");
            self.bring_in(known, Operation::ChangeAddresses(ChangeAddresses { addresses })).await
        } else if known.agents < self.wanted(known.agents_max) && self.more_agents.allows(now) {
            self.register(known).await
        } else {
            Ok(())
        }
    }

    /// Agents to register where so many are allowed.
    fn wanted(&self, agents_max: usize) -> usize {
        self.profile.agents.len().min(agents_max)
    }

    /// Unknown until a validator has tried.
    fn present_addresses(&self) -> Option<Vec<String>> {
        self.profile.findings.borrow().as_ref().map(|finding| finding.addresses.clone())
    }

    fn account(&self) -> AccountId {
        account_of(&self.identity)
    }

    fn registration(&self) -> Result<Registration, StateError> {
        let (account, roster) = (self.account(), self.ledger.roster());
        self.ledger.read(|state| {
            let node = query::node_of_account(state, &account)?;
            let record = node.map(|node| query::node(state, node)).transpose()?.flatten();
            let nonce = query::next_nonce(state, &account)?;
            let limit = query::parameter(state, Parameter::NewHostAgents)?;
            let is_free = limit == 0 || record.as_ref().is_some_and(|record| record.service.is_proven());
            let agents_max = if is_free { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
            let (mut agents, mut attached) = (0, 0);
            for id in record.iter().flat_map(|record| &record.agents).flat_map(|range| range.iter()) {
                // The roster is quicker, and may be a block behind.
                let agent = roster.agents.get(&id).map_or_else(|| query::agent(state, id), |agent| Ok(Some(*agent)))?;
                if agent.is_some_and(|agent| agent.capabilities.contains(Capabilities::ATTACHED)) {
                    attached += 1;
                } else {
                    agents += 1;
                }
            }
            let agents_max = agents_max.saturating_sub(attached);
            let addresses = record.filter(|it| it.service.is_reachable).map(|it| it.addresses).unwrap_or_default();
            Ok(Registration { node, addresses, agents, attached, agents_max, nonce })
        })
    }

    async fn register(&mut self, registration: Registration) -> Result<(), String> {
        if registration.node.is_none() {
            let found = tokio::time::timeout(SPONSOR_TIMEOUT, self.profile.findings.wait_for(Option::is_some));
            found.await.map(drop).map_err(|_| "no validator is connected yet")?;
        }
        let transport = self.identity.transport_key();
        let node = registration.node.is_none().then(|| {
            let node = NodeRegistration {
                transport_key: transport.public().0.to_vec(),
                host_key: self.identity.host_keys().newest().host().public(),
                store_id: self.profile.store_id,
                addresses: self.present_addresses().into_iter().flatten().take(MAX_ADDRESSES).collect(),
                region: self.profile.region,
            };
            node.sign(&self.ledger.context(), &self.account(), &transport)
        });
        let kinds = self.profile.agents.get(..self.wanted(registration.agents_max)).unwrap_or_default();
        let agents = self.batch.after(registration.agents, registration.attached, &self.identity, kinds);
        self.bring_in(registration, Operation::RegisterHost(RegisterHost { node, agents })).await
    }

    /// Has an operation carried out: a validator pays for its own, others ask one validator after the other.
    async fn bring_in(&mut self, registration: Registration, op: Operation) -> Result<(), String> {
        let nonce = registration.nonce;
        let transaction = |ledger: &LedgerHandle, account| {
            let valid_until = TimeMs(clock::wall_ms().saturating_add(VALIDITY_MS));
            Transaction::new(&ledger.context(), account, nonce, valid_until, FEE_LIMIT, op)
        };
        let (account, key) = (self.account(), self.identity.account());
        let id = if self.ledger.chain_status().is_validator {
            let tx = transaction(&self.ledger, account);
            self.ledger.submit(tx.sign(&[&key])).map_err(|error| error.to_string())?
        } else {
            let (peer, sponsor) = self.next_sponsor().ok_or("no validator is connected yet")?;
            let solution = self.work.solution(&self.ledger, account, nonce).await?;
            let tx = Transaction { sponsor: Some(sponsor), ..transaction(&self.ledger, account) };
            self.ask(peer, SponsorRequest { signed: Box::new(tx.sign(&[&key])), solution }).await?
        };
        match self.settled(registration, &id).await.map_err(|error| error.to_string())? {
            None => Ok(()),
            Some(TxStatus::Final(_, outcome)) => match outcome.rejection() {
                None => Ok(()),
                Some(rejection) => Err(rejection.to_string()),
            },
            Some(other) => Err(format!("the registration is {other:?} after {} s", FINAL_TIMEOUT.as_secs())),
        }
    }

    /// What came of a registration; none when its effect is here without it, for a snapshot brings state and no transactions.
    async fn settled(&self, before: Registration, id: &Hash) -> Result<Option<TxStatus>, StateError> {
        let mut finals = self.ledger.finals();
        let wait = async {
            loop {
                finals.borrow_and_update();
                let status = self.ledger.status_of(id)?;
                let is_final = matches!(status, TxStatus::Final(..));
                if !is_final && self.registration()? != before {
                    return Ok(None);
                }
                if is_final || finals.changed().await.is_err() {
                    return Ok(Some(status));
                }
            }
        };
        match tokio::time::timeout(FINAL_TIMEOUT, wait).await {
            Ok(settled) => settled,
            Err(_) => self.ledger.status_of(id).map(Some),
        }
    }

    /// A connected validator, another one each time.
    fn next_sponsor(&mut self) -> Option<(PeerId, AccountId)> {
        let roster = self.ledger.roster();
        let validators = self.ledger.read(|state| query::validator_set(state)).ok()?;
        let seats = validators.0.iter();
        let known = seats.filter_map(|seat| Some((roster.peer_of(seat.node)?, seat.account)));
        let connected: Vec<_> = known.filter(|(peer, _)| self.control.is_connected(peer)).collect();
        let turn = self.attempt.checked_rem(connected.len())?;
        self.attempt = self.attempt.wrapping_add(1);
        connected.get(turn).copied()
    }

    async fn ask(&mut self, peer: PeerId, request: SponsorRequest) -> Result<Hash, String> {
        let body = Bytes::from(encode(&TxMessage::Sponsor(request)));
        let answer = self
            .control
            .request(peer, lanes::TX, body, SPONSOR_TIMEOUT)
            .await
            .map_err(|error| format!("the validator did not answer: {error}"))?;
        match decode::<SponsorAnswer>(&answer, 4_096).map_err(|error| error.to_string())? {
            SponsorAnswer::Sponsored(id) => Ok(id),
            SponsorAnswer::Harder { tries } => {
                self.work.is_harder(tries);
                Err(format!("so many nodes register now that a validator asks for {tries} tries of a puzzle"))
            }
            SponsorAnswer::Refused(reason) => Err(format!("the validator refused: {reason}")),
        }
    }
}
