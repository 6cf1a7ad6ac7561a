//! Registration of a node and of the agents it hosts.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    AgentRange, AgentRecord, AgentRegistration, NodeRecord, PROVEN_DAYS, Service,
    SignedRegistration, placement, service, sponsorship,
};
use crate::features::topology::index;
use crate::features::{grants, upgrades};
use crate::movement::Reason;
use crate::parameters::Parameter;
use crate::rejection::{Field, Limit, Rejection, within};
use crate::types::{AccountId, AgentId, ClusterId, NodeId, SectorId, Uftns, period_of};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of agents registered or updated in one transaction.
pub const MAX_AGENTS_PER_BATCH: usize = 512;

/// Maximum number of agent id ranges per node.
const MAX_RANGES: usize = 1_024;
/// Maximum number of agents per host. A heartbeat that reports all of them must fit in one message.
pub const MAX_AGENTS_PER_HOST: u64 = 3_200;

/// Registers the account's node, or adds agents to it. An account can have one node.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct RegisterHost {
    /// The node's registration. Set only in the first transaction.
    pub node: Option<SignedRegistration>,
    /// Agents to add, at most [`MAX_AGENTS_PER_BATCH`]. Ids are assigned in this order.
    pub agents: Vec<AgentRegistration>,
}

/// A host or its agents were registered.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error(
    "node {node} registered{}",
    sector.map(|sector| format!(" with {agents} agents in sector {sector}")).unwrap_or_default()
)]
pub struct HostRegistered {
    pub node: NodeId,
    /// Id of the first new agent. The others have consecutive ids.
    pub first_agent: Option<AgentId>,
    pub agents: u32,
    /// The node's sector.
    pub sector: Option<SectorId>,
}

impl RegisterHost {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<HostRegistered, ExecError> {
        let min = u64::from(self.node.is_none());
        within(
            Field::Agents,
            self.agents.len() as u64,
            min,
            MAX_AGENTS_PER_BATCH as u64,
        )?;
        if let Some(sponsor) = call.sponsor {
            sponsorship::count(working, &sponsor)?;
        }

        let owned: Option<NodeId> = working.read(&index::node_of_account(&call.account))?;
        let mut node = match (&self.node, owned) {
            (Some(_), Some(node)) => {
                return Err(Rejection::NodeExists {
                    account: call.account,
                    node,
                }
                .into());
            }
            (Some(signed), None) => {
                pay_price(working, call)?;
                create_node(
                    working,
                    call.account,
                    signed,
                    sponsorship::is_paid_by_validator(working, call),
                )?
            }
            (None, Some(node)) => working.must_read(&NodeRecord::key(node))?,
            (None, None) => return Err(Rejection::NodeMissing(call.account).into()),
        };

        let first_agent = self.add_agents(working, &mut node)?;
        working.write_node(&node)?;
        let agents = u32::try_from(self.agents.len()).unwrap_or(u32::MAX);
        Ok(HostRegistered {
            node: node.id,
            first_agent,
            agents,
            sector: node.sector,
        })
    }

    fn add_agents(
        &self,
        working: &mut WorkingState<'_>,
        node: &mut NodeRecord,
    ) -> Result<Option<AgentId>, ExecError> {
        let Ok(count @ 1..) = u32::try_from(self.agents.len()) else {
            return Ok(None);
        };
        check_agent_limits(working, node, count)?;
        service::mark_online(working, node, period_of(working.now))?;
        let sector = match node.sector {
            Some(sector) => sector,
            None => placement::place_node(working, node, count)?,
        };
        self.write_agents(working, node, sector, count).map(Some)
    }

    fn write_agents(
        &self,
        working: &mut WorkingState<'_>,
        node: &mut NodeRecord,
        sector: SectorId,
        count: u32,
    ) -> Result<AgentId, ExecError> {
        let first = working.globals().counters.next_agent;
        let places: Vec<ClusterId> = placement::assign_clusters(working, sector, first, count)?;
        let mut id = first;
        for (agent, cluster) in self.agents.iter().zip(places) {
            let record = AgentRecord {
                id,
                key: agent.key,
                class: agent.class,
                capabilities: agent.capabilities,
                node: node.id,
                cluster,
            };
            working.write(AgentRecord::key(id), &record);
            id = id.next();
        }
        working.globals_mut().counters.next_agent = id;

        // Extend the node's last range of agent ids if the new ids follow it.
        let ranges = node.agents.len();
        match node
            .agents
            .last_mut()
            .filter(|range| range.first.0.checked_add(u64::from(range.count)) == Some(first.0))
        {
            Some(range) => range.count = range.count.saturating_add(count),
            // An unbounded record would eventually be too large for a snapshot.
            None if ranges >= MAX_RANGES => {
                let what = Limit::AgentRanges;
                return Err(Rejection::TooMany {
                    what,
                    found: ranges as u64,
                    max: MAX_RANGES as u64,
                }
                .into());
            }
            None => node.agents.push(AgentRange { first, count }),
        }
        Ok(first)
    }
}

/// Enforces the limits on agents per host. A new host has a low limit until it has been online for
/// `PROVEN_DAYS` days, because each agent uses cluster capacity.
fn check_agent_limits(
    working: &WorkingState<'_>,
    node: &NodeRecord,
    more: u32,
) -> Result<(), Rejection> {
    let owned = node.agent_count().saturating_add(u64::from(more));
    let limit = working.parameter(Parameter::NewHostAgents);
    if limit > 0 && !node.service.is_proven() && owned > limit {
        return Err(Rejection::UnprovenHost {
            found: owned,
            limit,
            days: PROVEN_DAYS,
        });
    }
    if owned > MAX_AGENTS_PER_HOST {
        return Err(Rejection::TooMany {
            what: Limit::HostAgents,
            found: owned,
            max: MAX_AGENTS_PER_HOST,
        });
    }
    Ok(())
}

/// Charges the registration price, as a defence against Sybil attacks. A validator-sponsored node
/// pays nothing and gets a grant instead.
fn pay_price(working: &mut WorkingState<'_>, call: &Call) -> Result<(), ExecError> {
    if sponsorship::is_paid_by_validator(working, call) {
        return grants::open(working, &call.account);
    }
    let price = Uftns(working.parameter(Parameter::RegistrationPrice));
    working.pay_treasury(
        &call.sponsor.unwrap_or(call.account),
        price,
        Reason::Registration,
    )
}

/// Assigns a node id and writes the index entries. The caller writes the record. The node counts as
/// reachable if it has addresses and they are trusted.
pub(crate) fn create_node(
    working: &mut WorkingState<'_>,
    account: AccountId,
    signed: &SignedRegistration,
    trusts_addresses: bool,
) -> Result<NodeRecord, ExecError> {
    signed.check(&working.chain.context, &account)?;
    let registration = &signed.registration;
    let id = working.globals().counters.next_node;
    let transport = index::node_of_transport(&registration.transport_key);
    if let Some(node) = working.read(&transport)? {
        return Err(Rejection::TransportKeyTaken(node).into());
    }

    for key in [transport, index::node_of_account(&account)] {
        working.write(key, &id);
    }
    working.globals_mut().counters.next_node = id.next();

    // A private mesh has the time in the member's record.
    if !working.kind().is_membership_closed()
        && upgrades::protocol(working)?.version >= upgrades::PROFILES
    {
        let now = working.now;
        working.write(index::join_time(id), &now);
    }

    let is_reachable = !registration.addresses.is_empty() && trusts_addresses;
    let is_volunteer = registration.is_volunteer;
    Ok(NodeRecord {
        id,
        transport_key: registration.transport_key.clone(),
        account,
        host_key: registration.host_key,
        store_id: registration.store_id,
        addresses: registration.addresses.clone(),
        region: registration.region,
        renewable_ppm: 0,
        sector: None,
        voter_seats: 0,
        agents: Vec::new(),
        service: Service {
            seen: period_of(working.now),
            is_reachable,
            is_volunteer,
            ..Service::default()
        },
    })
}
