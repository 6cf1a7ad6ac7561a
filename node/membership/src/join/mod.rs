//! Node registration: registers this node and its agents on the ledger, and keeps the record up to
//! date.
//!
//! [`Registrar`] submits the transactions, based on the node's [`HostProfile`]. The ledger assigns
//! the agents to sectors and clusters.
//!
//! 1. [`Registrar::join`] registers the node, and then its agents in batches. A validator pays the
//!    fee. In return the node solves a proof-of-work puzzle, if the ledger requires one.
//! 2. [`Registrar::keep`] then reports changes of address and of `p2p.hub`. A new host may register
//!    only a few agents, so this method also registers the remaining agents once that limit is
//!    lifted.
//!
//! In a private mesh, the genesis or the admission has already created the node's record. The node
//! waits until it has synced that record, and then submits its addresses and agents itself, free of
//! charge.
//!
//! Registration is idempotent: each attempt starts from the ledger's current state. Failed attempts
//! are retried with exponential backoff and jitter, against a different validator each time.

mod batch;
mod error;
mod proof_of_work;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use mesh30k_backoff::{Backoff, JitteredBackoff};
use mesh30k_chain::{LedgerHandle, SponsorAnswer, SponsorRequest, TxStatus};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::features::topology::{
    AgentRegistration, MAX_ADDRESSES, NodeRegistration, PROVEN_DAYS,
};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::operation::{
    ChangeAddresses, Declare, MAX_AGENTS_PER_BATCH, MAX_AGENTS_PER_HOST, Operation, RegisterHost,
    UpdateAgents, Volunteer,
};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{Limit, Rejection};
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, Declaration, Hash, NetworkKind, NodeId, Region,
};
use mesh30k_p2p::{Control, PeerId};
use mesh30k_runtime::request::call;
use mesh30k_runtime::{clock, shared_tick};
use tokio_util::sync::CancellationToken;

use self::batch::AgentBatch;
pub use self::error::RegistrationError;
use self::proof_of_work::ProofOfWork;
use self::upkeep::{AddressWatch, UpdateThrottle};
use crate::reachability::ReachabilityWatch;

/// Finality timeout, after which a registration is resubmitted.
const FINAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial retry delay. It doubles after each failure, up to [`RETRY_PAUSE_MAX`].
///
/// Without backoff, a hundred nodes joining at once would send the validators 300 requests per
/// second.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);
/// Interval at which a registered node checks that its ledger record is up to date.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which a new member of a private mesh waits for its addresses before it registers its
/// agents. A dial-back that takes longer is probably blocked by NAT.
const ADDRESS_WAIT: Duration = Duration::from_millis(500);

/// Returns the pauses between a node's attempts to register. `seed` must differ between nodes.
pub fn retry_backoff(seed: u64) -> JitteredBackoff {
    Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX).with_jitter(seed)
}

/// The information that a host registers on the ledger.
#[derive(Clone, Debug)]
pub struct HostProfile {
    /// The identifier of the host's data store.
    pub store_id: Hash,
    /// The addresses at which other nodes can reach the host.
    pub findings: ReachabilityWatch,
    /// The addresses that the host's owner has configured.
    pub announced: Vec<String>,
    pub region: Region,
    /// Whether the host volunteers as a hub.
    pub is_volunteer: bool,
    /// The class and capabilities of each agent, in registration order.
    pub agents: Vec<(AgentClass, Capabilities)>,
}

/// This node's current registration on the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Registration {
    node: Option<NodeId>,
    addresses: Vec<String>,
    /// Number of agents from the [`HostProfile`] that are registered.
    agents: usize,
    /// Number of registered attached agents.
    attached: usize,
    /// Current ledger limit on the number of agents from the [`HostProfile`].
    agents_max: usize,
    nonce: u64,
}

/// The result of registering this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    pub node: NodeId,
    /// Number of registered agents. It may be lower than configured, because a new node has an
    /// agent limit for its first few days online.
    pub agents: usize,
}

/// Registers this node and its agents on the ledger.
pub struct Registrar {
    ledger: LedgerHandle,
    control: Control,
    identity: Arc<NodeIdentity>,
    profile: HostProfile,
    batch: AgentBatch,
    work: ProofOfWork,
    attempt: usize,
    addresses: AddressWatch,
    more_agents: UpdateThrottle,
    /// Set until a member of a private mesh has tried to publish its addresses ahead of its agents.
    addresses_go_first: bool,
    new_region: UpdateThrottle,
    volunteering: UpdateThrottle,
}

impl Registrar {
    /// Creates a registrar for the node with this identity. Nothing is sent yet.
    pub fn new(
        ledger: LedgerHandle,
        control: Control,
        identity: Arc<NodeIdentity>,
        profile: HostProfile,
    ) -> Self {
        let batch = AgentBatch::default();
        let work = ProofOfWork::default();
        let kind = ledger.reader().genesis().kind();
        let addresses = AddressWatch::new(kind);
        let more_agents = UpdateThrottle::default();
        let addresses_go_first = kind.is_membership_closed();
        Self {
            ledger,
            control,
            identity,
            profile,
            batch,
            work,
            // Start at a random validator, or all new nodes would ask the same one first.
            attempt: getrandom::u32().unwrap_or(0) as usize,
            addresses,
            more_agents,
            addresses_go_first,
            new_region: UpdateThrottle::default(),
            volunteering: UpdateThrottle::default(),
        }
    }

    /// Registers the node and as many of its profile's agents as the ledger allows, retrying until
    /// it succeeds.
    ///
    /// This is idempotent. `failed` is called with the reason for each failed attempt.
    pub async fn join(&mut self, failed: impl Fn(String)) -> Joined {
        let mut backoff = retry_backoff(getrandom::u64().unwrap_or(0));
        loop {
            match self.registration() {
                Ok(Registration {
                    node: Some(node),
                    agents,
                    agents_max,
                    ..
                }) if agents >= self.wanted(agents_max) => {
                    return Joined { node, agents };
                }
                Ok(registration) => match self.register(registration).await {
                    Ok(()) => backoff.reset(),
                    Err(reason) => {
                        tracing::warn!(%reason, "registration failed; retrying");
                        failed(reason.to_string());
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                },
                Err(error) => {
                    tracing::error!(%error, "cannot read this node's registration from the ledger");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Keeps the node's ledger record up to date until `stop` is cancelled.
    pub async fn keep(&mut self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            if let Err(reason) = self.reconcile().await {
                tracing::warn!(%reason, "failed to update this node's ledger record; will retry");
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = shared_tick::sleep(POLL_INTERVAL) => {}
                Ok(()) = self.profile.findings.changed() => {}
            }
        }
    }

    /// Registers agents in addition to those in the profile: as many of `count` as fit in one
    /// transaction.
    ///
    /// Registers none unless the host has room for all `count`, because agents cannot be removed
    /// from the ledger.
    pub async fn add_agents(
        &mut self,
        count: usize,
        class: AgentClass,
        capabilities: Capabilities,
    ) -> Result<(), RegistrationError> {
        let registration = self.registration()?;
        let hosted = registration.agents.saturating_add(registration.attached);
        let total = hosted.saturating_add(count);

        if registration.agents >= registration.agents_max {
            return Err(RegistrationError::AgentLimit { hosted });
        }
        if registration.agents.saturating_add(count) > registration.agents_max {
            let limit = registration
                .agents_max
                .saturating_add(registration.attached) as u64;
            return Err(Rejection::UnprovenHost {
                found: total as u64,
                limit,
                days: PROVEN_DAYS,
            }
            .into());
        }
        if total as u64 > MAX_AGENTS_PER_HOST {
            let what = Limit::HostAgents;
            return Err(Rejection::TooMany {
                what,
                found: total as u64,
                max: MAX_AGENTS_PER_HOST,
            }
            .into());
        }

        let agent_at = |index: usize| {
            let key = self
                .identity
                .host_keys()
                .newest()
                .agent(u32::try_from(index).unwrap_or(u32::MAX))
                .public();
            AgentRegistration {
                key,
                class,
                capabilities,
            }
        };
        let agents = (hosted..total)
            .take(MAX_AGENTS_PER_BATCH)
            .map(agent_at)
            .collect();

        self.submit_operation(
            registration,
            Operation::RegisterHost(RegisterHost { node: None, agents }),
        )
        .await
    }

    /// Updates attached agents. As for a registration, a validator pays the fee.
    ///
    /// Another transaction of this node may displace the update, so compare the ledger's records
    /// again afterwards.
    pub async fn update_agents(&mut self, update: UpdateAgents) -> Result<(), RegistrationError> {
        let registration = self.registration()?;
        self.submit_operation(registration, Operation::UpdateAgents(update))
            .await
    }

    async fn reconcile(&mut self) -> Result<(), RegistrationError> {
        let registration = self.registration()?;
        let now = clock::monotonic();
        if registration.node.is_none() && self.kind().is_membership_closed() {
            // This member has been removed.
            return Ok(());
        }

        // Do not withdraw an unreachable validator's addresses. That would not help, because only
        // its operator can restore connectivity. A private mesh does need to know, because it
        // prefers reachable validators.
        let may_withdraw =
            self.kind().is_membership_closed() || !self.ledger.health().chain_status().is_validator;
        let present = self
            .present_addresses()
            .filter(|at| !at.is_empty() || may_withdraw);

        // Make at most one update per call, the most important one first.
        if let Some(addresses) =
            present.and_then(|present| self.addresses.due(now, &registration.addresses, &present))
        {
            tracing::info!(?addresses, "addresses changed; updating the ledger");
            self.submit_operation(
                registration,
                Operation::ChangeAddresses(ChangeAddresses { addresses }),
            )
            .await
        } else if registration.agents < self.wanted(registration.agents_max)
            && self.more_agents.begin_attempt_if_due(now)
        {
            self.register(registration).await
        } else if self.is_volunteer_flag_stale(&registration)
            && self.volunteering.begin_attempt_if_due(now)
        {
            let volunteer = Volunteer {
                is_volunteer: self.profile.is_volunteer,
            };
            let executed = self
                .ledger
                .wallet()
                .execute(Operation::Volunteer(volunteer), |_| {})
                .await;
            executed.map(drop).map_err(RegistrationError::from)
        } else if self.has_moved(&registration) && self.new_region.begin_attempt_if_due(now) {
            let declare = Declare {
                what: Declaration::Region(self.profile.region),
                evidence: Hash::ZERO,
            };
            let executed = self
                .ledger
                .wallet()
                .execute(Operation::Declare(declare), |_| {})
                .await;
            executed.map(drop).map_err(RegistrationError::from)
        } else {
            Ok(())
        }
    }

    /// Returns whether `p2p.hub` differs from the ledger's record on a public network.
    fn is_volunteer_flag_stale(&self, registration: &Registration) -> bool {
        let roster = self.ledger.reader().roster();
        let recorded = registration
            .node
            .and_then(|node| roster.nodes.get(&node))
            .map(|node| node.record.service.is_volunteer);
        !self.kind().is_membership_closed()
            && recorded.is_some_and(|recorded| recorded != self.profile.is_volunteer)
    }

    /// Returns whether the configured region differs from the one on the ledger, and the ledger
    /// allows the change.
    fn has_moved(&self, registration: &Registration) -> bool {
        let recorded = registration.node.and_then(|node| {
            Some(
                self.ledger
                    .reader()
                    .roster()
                    .nodes
                    .get(&node)?
                    .record
                    .region,
            )
        });
        let may_change = |region| region == Region::UNKNOWN || self.kind().trusts_reports();
        recorded.is_some_and(|region| region != self.profile.region && may_change(region))
    }

    /// Returns the number of profile agents to register, capped at `agents_max`.
    fn wanted(&self, agents_max: usize) -> usize {
        self.profile.agents.len().min(agents_max)
    }

    /// Returns the node's current addresses, or `None` until a validator has tried to dial it. The
    /// only validator has nobody to ask, so it relies on its configuration.
    fn present_addresses(&self) -> Option<Vec<String>> {
        let HostProfile {
            findings,
            announced,
            ..
        } = &self.profile;
        let is_only_validator = self.ledger.health().chain_status().is_validator
            && self.ledger.reader().shared_roster().validators().len() == 1;
        match findings.borrow().as_ref() {
            Some(finding) => Some(finding.addresses.clone()),
            None if is_only_validator && !announced.is_empty() => Some(announced.clone()),
            None => None,
        }
    }

    fn kind(&self) -> NetworkKind {
        self.ledger.reader().genesis().kind()
    }

    fn account(&self) -> AccountId {
        self.ledger.wallet().account()
    }

    fn registration(&self) -> Result<Registration, StateError> {
        let account = self.account();
        let roster = self.ledger.reader().roster();
        self.ledger.reader().read(|state| {
            let node = query::node_of_account(state, &account)?;
            let record = node
                .map(|node| query::node(state, node))
                .transpose()?
                .flatten();

            let nonce = query::next_nonce(state, &account)?;
            let limit = query::parameter(state, Parameter::NewHostAgents)?;
            let is_unlimited = limit == 0
                || record
                    .as_ref()
                    .is_some_and(|record| record.service.is_proven());
            let agents_max = if is_unlimited {
                usize::MAX
            } else {
                usize::try_from(limit).unwrap_or(usize::MAX)
            };

            let mut agents = 0;
            let mut attached = 0;
            for id in record
                .iter()
                .flat_map(|record| &record.agents)
                .flat_map(|range| range.iter())
            {
                // The roster is faster to query, but may be one block behind.
                let agent = match roster.agents.get(&id) {
                    Some(agent) => Some(*agent),
                    None => query::agent(state, id)?,
                };
                if agent.is_some_and(|agent| agent.capabilities.contains(Capabilities::ATTACHED)) {
                    attached += 1;
                } else {
                    agents += 1;
                }
            }

            let agents_max = agents_max.saturating_sub(attached);
            let addresses = record
                .filter(|record| record.service.is_reachable && !record.must_resubmit_addresses())
                .map(|record| record.addresses)
                .unwrap_or_default();
            Ok(Registration {
                node,
                addresses,
                agents,
                attached,
                agents_max,
                nonce,
            })
        })
    }

    /// Waits until this member's record has arrived from the other members.
    async fn await_own_record(&self) -> Result<(), RegistrationError> {
        let mut finals = self.ledger.reader().finals();
        let synced = async {
            while self.registration()?.node.is_none() {
                if finals.changed().await.is_err() {
                    return Ok(false);
                }
            }
            Ok::<_, StateError>(true)
        };
        match tokio::time::timeout(FINAL_TIMEOUT, synced).await {
            Ok(Ok(true)) => Ok(()),
            Ok(Err(error)) => Err(error.into()),
            _ if self.control.peers().is_empty() && self.control.guests().is_empty() => {
                Err(RegistrationError::NoMember)
            }
            _ => Err(RegistrationError::NotAdmitted),
        }
    }

    async fn register(&mut self, registration: Registration) -> Result<(), RegistrationError> {
        if self.kind().is_membership_closed() && registration.node.is_none() {
            return self.await_own_record().await;
        }

        if std::mem::take(&mut self.addresses_go_first) {
            // If the reachability check times out, register the agents first. `keep` publishes the
            // addresses later.
            let _ = tokio::time::timeout(
                ADDRESS_WAIT,
                self.profile.findings.wait_for(Option::is_some),
            )
            .await;
            let unpublished = self
                .present_addresses()
                .filter(|at| !at.is_empty() && registration.addresses.is_empty());
            if let Some(addresses) = unpublished {
                let change = Operation::ChangeAddresses(ChangeAddresses { addresses });
                return self.submit_operation(registration, change).await;
            }
        }

        // A new node's record includes its addresses, so wait for the reachability check.
        if registration.node.is_none() {
            let checked = tokio::time::timeout(
                FINAL_TIMEOUT,
                self.profile.findings.wait_for(Option::is_some),
            );
            checked
                .await
                .map(drop)
                .map_err(|_| RegistrationError::NoValidator)?;
        }

        let transport = self.identity.transport_key();
        let node = if registration.node.is_none() {
            let node = NodeRegistration {
                transport_key: transport.public().0.to_vec(),
                host_key: self.identity.host_keys().newest().host().public(),
                store_id: self.profile.store_id,
                addresses: self
                    .present_addresses()
                    .into_iter()
                    .flatten()
                    .take(MAX_ADDRESSES)
                    .collect(),
                region: self.profile.region,
                is_volunteer: self.profile.is_volunteer,
            };
            Some(node.sign(&self.ledger.reader().context(), &self.account(), &transport))
        } else {
            None
        };

        let kinds = self
            .profile
            .agents
            .get(..self.wanted(registration.agents_max))
            .unwrap_or_default();
        let agents = self.batch.after(
            registration.agents,
            registration.attached,
            &self.identity,
            kinds,
        );
        self.submit_operation(
            registration,
            Operation::RegisterHost(RegisterHost { node, agents }),
        )
        .await
    }

    /// Submits an operation and waits for its result. A validator pays its own fee, and a private
    /// mesh has none. Any other node asks the validators in turn to pay the fee for it. Submits
    /// nothing if the record has changed since `registration` was read.
    async fn submit_operation(
        &mut self,
        registration: Registration,
        op: Operation,
    ) -> Result<(), RegistrationError> {
        // `op` is correct only for `registration`, so it must never be signed again with a later
        // nonce. An earlier attempt, even one from before a restart, has either used a lower nonce
        // by now or competes for this one.
        let turn = self.ledger.wallet().reserve_turn(FINAL_TIMEOUT).await?;
        let registration = Registration {
            nonce: turn.nonce(),
            ..registration
        };
        if self.registration()? != registration {
            return Ok(());
        }

        let id = if !self.kind().is_work_paid() || self.ledger.health().chain_status().is_validator
        {
            self.ledger.transactions().submit(turn.sign(op, None))?
        } else {
            let validators = self
                .ledger
                .reader()
                .read(|state| query::validator_set(state))?;
            let (peer, sponsor) = self
                .next_sponsor(&validators)
                .ok_or(RegistrationError::NoValidator)?;
            let account = self.account();
            let solution = self
                .work
                .solution(self.ledger.reader(), account, turn.nonce())
                .await?;
            self.request_sponsorship(
                peer,
                SponsorRequest {
                    signed: Box::new(turn.sign(op, Some(sponsor))),
                    solution,
                },
            )
            .await?
        };

        match self.wait_for_status(registration, &id).await? {
            None => Ok(()),
            Some(TxStatus::Final(_, outcome)) => match outcome.rejection() {
                None => Ok(()),
                Some(rejection) => Err((*rejection).into()),
            },
            Some(other) => Err(RegistrationError::NotFinal {
                status: Box::new(other),
                waited_s: FINAL_TIMEOUT.as_secs(),
            }),
        }
    }

    /// Waits for the status of a registration transaction.
    ///
    /// Returns `None` if the ledger record changed but the transaction was never seen. This happens
    /// after installing a snapshot, because snapshots contain no transactions.
    async fn wait_for_status(
        &self,
        before: Registration,
        id: &Hash,
    ) -> Result<Option<TxStatus>, StateError> {
        let mut finals = self.ledger.reader().finals();
        let wait = async {
            loop {
                finals.borrow_and_update();
                let status = self.ledger.transactions().status_of(id)?;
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
            Err(_) => self.ledger.transactions().status_of(id).map(Some),
        }
    }

    /// Picks a validator, round-robin. Connected ones are preferred; the request dials any other.
    ///
    /// An ordinary node has no preference, because it is connected only to the validator that it
    /// last asked.
    fn next_sponsor(&mut self, validators: &ValidatorSet) -> Option<(PeerId, AccountId)> {
        let roster = self.ledger.reader().roster();
        let seats = validators.0.iter();
        let mut sponsors: Vec<_> = seats
            .filter_map(|seat| Some((roster.peer_of(seat.node)?, seat.account)))
            .collect();

        if self.ledger.reader().shared_roster().hubs().is_ordinary() {
            let own = roster
                .node_of(&self.control.local_peer_id())
                .map_or(0, |node| node.0);
            let first = own.checked_rem(sponsors.len() as u64)?;
            sponsors.rotate_left(usize::try_from(first).ok()?);
        } else if sponsors
            .iter()
            .any(|(peer, _)| self.control.is_connected(peer))
        {
            sponsors.retain(|(peer, _)| self.control.is_connected(peer));
        }

        let turn = self.attempt.checked_rem(sponsors.len())?;
        self.attempt = self.attempt.wrapping_add(1);
        sponsors.get(turn).copied()
    }

    async fn request_sponsorship(
        &mut self,
        peer: PeerId,
        request: SponsorRequest,
    ) -> Result<Hash, RegistrationError> {
        let answer = call(&self.control, peer, request).await;
        match answer.map_err(RegistrationError::NoResponse)? {
            SponsorAnswer::Sponsored(id) => Ok(id),
            SponsorAnswer::MoreWorkRequired { tries } => {
                self.work.set_difficulty(tries);
                Err(RegistrationError::MoreWorkRequired { tries })
            }
            SponsorAnswer::Refused(reason) => Err(RegistrationError::SponsorRefused { reason }),
        }
    }
}
