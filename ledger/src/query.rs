//! Read-only queries of the ledger state, used by nodes, the API and the CLI.

mod canaries;
mod carbon_report;
mod creators;
mod earnings;
mod funds;
mod governance;
mod intensity;
mod market;
mod members;
mod safety;
mod simulation;
mod tasks;
mod upgrades;
mod validators;

pub use canaries::{SectorCanary, canary, running_canaries, sector_canaries};
pub use carbon_report::{CarbonReport, ClimateAwards, FundCheck, Use, UseKey, UseRow};
pub use creators::{CreatedRecord, temporary_accounts, visit_created_records};
pub use earnings::{Dividends, dividends, grant};
pub use funds::{Funds, funds};
pub use governance::{
    constitution, delegations, delegators, effective_vote, findings, holders, pending_declarations,
    proposal_deposit, proposals, reviewers_of, tally, terms, treasury_allowance,
    unsettled_proposals, validator_term, votes, votes_end_early, voting_power,
};
pub use intensity::{
    baseline_region, credit_accounts, emergencies, emergency, intensity, location, reported_zones,
    signals_needed,
};
pub use market::{awards, bought_program, listings, models, purchases};
pub use members::{
    invitations, member, members, membership_digest, network_kind, one_party_runs_validators,
    removed_members, usage,
};
pub use safety::{freeze, freeze_bars, freezes, policy};
pub use simulation::{Simulation, simulate_proposal};
pub use tasks::{
    charge_terms, check_mandate, expected_price, host_bond, is_jailed, is_slashable_receipt,
    locked_for_work, needed_reserve, purpose_counts, scheduling_priority, waived_premium,
};
pub use upgrades::{pending_upgrade, protocol};
pub use validators::{awaits_readiness, pending_seats, standbys};

use borsh::{BorshDeserialize, BorshSerialize};

use crate::features::accounts::{Declaration, DeclarationRecord, purpose_key};
use crate::features::awards::Award;
use crate::features::carbon::{CreditRecord, CreditTotals, IntensityRecord};
use crate::features::dividends::DividendRecord;
use crate::features::escrow::{Escrow, MandateRecord};
use crate::features::governance::{ElectedRole, Office, Proposal, TermRecord, VoteRecord};
use crate::features::market::{Listing, Purchase};
use crate::features::staking::slash::offence_key;
use crate::features::staking::{BondRecord, JailRecord};
use crate::features::topology::{
    AgentRecord, ClusterRecord, NodeRecord, SectorAttestationRecord, SectorRecord, index,
};
use crate::features::validators::EpochRecord;
use crate::fees::BaseFee;
use crate::finality::{SigningSlot, ValidatorSet};
use crate::operation::NodeProfile;
use crate::operators::Operators;
use crate::parameters::{Parameter, Parameters};
use crate::records::{Account, Globals, Lane, LeapTotal, Regions, Tip, Totals};
use crate::rejection::Rejection;
use crate::signing::ChainContext;
use crate::state::{StateError, StateRead, decode_record, keyspace, read, read_or_corrupt};
use crate::types::{
    AccountId, AgentId, ClusterId, Epoch, EscrowId, Hardware, Hash, NodeId, ProposalId, Purpose,
    SectorId, TimeMs, TxId, Zone,
};
use crate::working::ExecError;

type Answer<T> = Result<T, StateError>;
type State<'a> = &'a dyn StateRead;

/// Default limit for list queries without a `limit` argument.
const LIST_MAX: usize = 100_000;

/// Separates a rejection by the ledger's rules, which is an answer, from a failure to read the
/// state.
fn split_rejection<T>(result: Result<T, ExecError>) -> Answer<Result<T, Rejection>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(ExecError::Rejected(rejection)) => Ok(Err(rejection)),
        Err(ExecError::State(error)) => Err(error),
    }
}

fn list<T: BorshDeserialize + BorshSerialize>(
    state: State<'_>,
    prefix: &[u8],
    from: &[u8],
    limit: usize,
) -> Answer<Vec<T>> {
    state
        .scan(prefix, from, limit)?
        .iter()
        .map(|(key, value)| decode_record(key, value))
        .collect()
}

/// Lists records keyed by a hash, as `(hash, record)` pairs.
fn named<T: BorshDeserialize + BorshSerialize>(
    state: State<'_>,
    prefix: &[u8],
    from: &[u8],
    limit: usize,
) -> Answer<Vec<(Hash, T)>> {
    Ok(keyed(state, prefix, from, limit)?
        .into_iter()
        .map(|(name, record)| (Hash(name), record))
        .collect())
}

/// Lists records keyed by account, as `(account id, record)` pairs.
fn owned<T: BorshDeserialize + BorshSerialize>(
    state: State<'_>,
    prefix: &[u8],
    from: &[u8],
    limit: usize,
) -> Answer<Vec<(AccountId, T)>> {
    Ok(keyed(state, prefix, from, limit)?
        .into_iter()
        .map(|(id, record)| (AccountId(id), record))
        .collect())
}

/// Lists the records under a prefix, as `(key suffix, record)` pairs.
fn keyed<const LENGTH: usize, T: BorshDeserialize + BorshSerialize>(
    state: State<'_>,
    prefix: &[u8],
    from: &[u8],
    limit: usize,
) -> Answer<Vec<([u8; LENGTH], T)>> {
    let corrupt = |key: &[u8]| StateError::Corrupt {
        key: hex::encode(key),
        reason: "the key does not end with a valid id".into(),
    };
    let entry = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let name = key
            .strip_prefix(prefix)
            .and_then(|name| name.try_into().ok())
            .ok_or_else(|| corrupt(key))?;
        Ok((name, decode_record(key, value)?))
    };
    state.scan(prefix, from, limit)?.iter().map(entry).collect()
}

/// Returns the last block applied to this state.
pub fn tip(state: State<'_>) -> Answer<Tip> {
    read_or_corrupt(state, keyspace::TIP)
}

/// Returns whether the genesis state ([`crate::genesis::Genesis::initial_changes`]) has been
/// written.
#[allow(missing_docs)]
pub fn is_initialized(state: State<'_>) -> Answer<bool> {
    Ok(state.get(keyspace::TIP)?.is_some())
}

macro_rules! singles {
    ($($(#[$doc:meta])* $name:ident: $kind:ty = $key:expr;)*) => {$(
        $(#[$doc])*
        /// Fails if the state cannot be read.
        pub fn $name(state: State<'_>) -> Answer<$kind> {
            read_or_corrupt(state, $key)
        }
    )*};
}

singles! {
    /// Returns the chain id and genesis hash.
    context: ChainContext = keyspace::CONTEXT;
    /// Returns the current epoch.
    epoch: Epoch = keyspace::EPOCH;
    /// Returns the current validator set.
    validator_set: ValidatorSet = keyspace::VALIDATORS;
    /// Returns the current operator keys. They may differ from those in the genesis.
    operators: Operators = keyspace::OPERATORS;
    /// Returns the current parameters.
    parameters: Parameters = keyspace::PARAMETERS;
    /// Returns the regional tables: carbon intensities, access list and vulnerable list.
    regions: Regions = keyspace::REGIONS;
    /// Returns the chain-wide totals and counters.
    globals: Globals = keyspace::GLOBALS;
}

/// Returns the validator set for the next header's `next_validators_hash`. This set certifies the
/// block at the tip's height + 2.
pub fn next_validator_set(state: State<'_>) -> Answer<ValidatorSet> {
    match read(state, keyspace::NEXT_VALIDATORS)? {
        Some(next) => Ok(next),
        None => validator_set(state),
    }
}

/// Returns an epoch's validator set, or `None` if the epoch is in the future or has been pruned.
pub fn validators_of(state: State<'_>, asked: Epoch) -> Answer<Option<ValidatorSet>> {
    if asked == epoch(state)? {
        return validator_set(state).map(Some);
    }
    Ok(epoch_validators(state, asked)?.map(|record| record.validators))
}

macro_rules! lookups {
    ($($(#[$doc:meta])* $name:ident($($arg:ident: $arg_kind:ty),*) -> $kind:ty = $key:expr;)*) => {$(
        $(#[$doc])*
        /// Fails if the state cannot be read.
        pub fn $name(state: State<'_>, $($arg: $arg_kind),*) -> Answer<Option<$kind>> {
            read(state, &$key)
        }
    )*};
}

lookups! {
    /// Looks up an account.
    account(id: &AccountId) -> Account = keyspace::account(id);
    /// Looks up an escrow.
    escrow(id: &EscrowId) -> Escrow = Escrow::key(id);
    /// Looks up a mandate's usage. `None` if it is unused, or has expired on a public network.
    mandate(id: &Hash) -> MandateRecord = MandateRecord::key(id);
    /// Looks up a market listing.
    listing(id: &Hash) -> Listing = Listing::key(id);
    /// Looks up what an account has paid for a listing.
    purchase(buyer: &AccountId, listing: &Hash) -> Purchase = Purchase::key(buyer, listing);
    /// Looks up an award.
    award(id: &Hash) -> Award = Award::key(id);
    /// Looks up when the attestation of an account's purpose expires or expired.
    attested_purpose(account: &AccountId, purpose: Purpose) -> TimeMs = purpose_key(account, purpose);
    /// Looks up a sector's attestations for a period.
    anchor(period: u64, sector: SectorId) -> SectorAttestationRecord = SectorAttestationRecord::key(period, sector);
    /// Looks up the dividend of a past quarter.
    dividend(quarter: u32) -> DividendRecord = DividendRecord::key(quarter);
    /// Looks up an account's stake.
    bond(id: &AccountId) -> BondRecord = BondRecord::key(id);
    /// Looks up an account's current or past jail term.
    jail(id: &AccountId) -> JailRecord = JailRecord::key(id);
    /// Looks up an epoch's validators. They are kept until the deadline for evidence from that
    /// epoch.
    epoch_validators(epoch: Epoch) -> EpochRecord = EpochRecord::key(epoch);
    /// Looks up the id of the transaction that proved an equivocation in this signing slot.
    punished(place: &SigningSlot) -> TxId = offence_key(place);
    /// Looks up an account's pending declaration of the same kind as `like`.
    declaration(id: &AccountId, like: &Declaration) -> DeclarationRecord = DeclarationRecord::key(id, like);
    /// Looks up an account's carbon credits.
    credits(id: &AccountId) -> CreditRecord = CreditRecord::key(id);
    /// Looks up the oracle reports on a zone's grid intensity.
    reported_intensity(zone: Zone) -> IntensityRecord = IntensityRecord::key(zone);
    /// Looks up an account's term in a role.
    role(role: ElectedRole, account: &AccountId) -> TermRecord = TermRecord::key(Office::Role(role, *account));
    /// Looks up a proposal.
    proposal(id: ProposalId) -> Proposal = Proposal::key(id);
    /// Looks up an account's vote on a proposal.
    vote(id: ProposalId, voter: &AccountId) -> VoteRecord = VoteRecord::key(id, voter);
    /// Looks up a node.
    node(id: NodeId) -> NodeRecord = NodeRecord::key(id);
    /// Looks up the name and the contact that a node has published.
    node_profile(node: NodeId) -> NodeProfile = index::profile(node);
    /// Looks up when a node registered. Only a public network records it, from protocol version 3,
    /// and not for its genesis nodes.
    join_time(node: NodeId) -> TimeMs = index::join_time(node);
    /// Looks up a node's declared hardware.
    hardware(node: NodeId) -> Hardware = index::hardware(node);
    /// Looks up a node's attested grid zone.
    zone(node: NodeId) -> Zone = index::zone(node);
    /// Looks up the id of an account's node.
    node_of_account(id: &AccountId) -> NodeId = index::node_of_account(id);
    /// Looks up a node id by peer id (as bytes).
    node_of_transport(transport_key: &[u8]) -> NodeId = index::node_of_transport(transport_key);
    /// Returns the node that had this transport key until it was removed from a private mesh.
    removed_node(transport_key: &[u8]) -> NodeId = index::removed_transport(transport_key);
    /// Looks up an agent.
    agent(id: AgentId) -> AgentRecord = AgentRecord::key(id);
    /// Looks up a sector.
    sector(id: SectorId) -> SectorRecord = SectorRecord::key(id);
    /// Looks up a cluster.
    cluster(id: ClusterId) -> ClusterRecord = ClusterRecord::key(id);
}

/// Returns the current value of a parameter.
pub fn parameter(state: State<'_>, parameter: Parameter) -> Answer<u64> {
    Ok(parameters(state)?.get(parameter))
}

/// Returns the carbon credit totals.
pub fn credit_totals(state: State<'_>) -> Answer<CreditTotals> {
    Ok(read(state, CreditTotals::KEY)?.unwrap_or_default())
}

/// Returns the next block's price per unit of weight.
pub fn base_fee(state: State<'_>) -> Answer<BaseFee> {
    Ok(read(state, keyspace::BASE_FEE)?
        .unwrap_or(BaseFee(0))
        .within(&parameters(state)?))
}

/// Returns the token totals by category.
pub fn totals(state: State<'_>) -> Answer<Totals> {
    Ok(globals(state)?.totals)
}

/// Returns the nonce of an account's next transaction, or 0 if the account does not exist.
pub fn next_nonce(state: State<'_>, id: &AccountId) -> Answer<u64> {
    Ok(account(state, id)?.map_or(0, |account| account.nonce))
}

/// Returns up to `limit` stake records ordered by account id, starting at `from`.
pub fn bonds(
    state: State<'_>,
    from: &AccountId,
    limit: usize,
) -> Answer<Vec<(AccountId, BondRecord)>> {
    owned(state, BondRecord::PREFIX, &BondRecord::key(from), limit)
}

/// Returns all nodes, ordered by id.
pub fn nodes(state: State<'_>) -> Answer<Vec<NodeRecord>> {
    list(state, NodeRecord::PREFIX, &[], LIST_MAX)
}

/// Returns up to `limit` nodes ordered by id, starting at `from`.
pub fn nodes_from(state: State<'_>, from: NodeId, limit: usize) -> Answer<Vec<NodeRecord>> {
    list(state, NodeRecord::PREFIX, &NodeRecord::key(from), limit)
}

/// Returns up to `limit` nodes whose published names begin with `start`, ordered by name. The case
/// of ASCII letters is ignored.
pub fn nodes_named(state: State<'_>, start: &str, limit: usize) -> Answer<Vec<NodeId>> {
    list(state, &index::names_from(start), &[], limit)
}

/// Returns up to `limit` agents ordered by id, starting at `from`.
pub fn agents(state: State<'_>, from: AgentId, limit: usize) -> Answer<Vec<AgentRecord>> {
    list(state, AgentRecord::PREFIX, &AgentRecord::key(from), limit)
}

/// Returns a node's agents, ordered by id.
pub fn agents_of_node(state: State<'_>, id: NodeId) -> Answer<Vec<AgentRecord>> {
    let ranges = node(state, id)?.map(|node| node.agents).unwrap_or_default();
    let mut records = Vec::new();
    for range in ranges {
        let count = usize::try_from(range.count).unwrap_or(usize::MAX);
        records.extend(agents(state, range.first, count)?);
    }
    Ok(records)
}

/// Returns a cluster's agents, in order of placement.
pub fn agents_of_cluster(state: State<'_>, id: ClusterId) -> Answer<Vec<AgentRecord>> {
    let members = cluster(state, id)?
        .map(|cluster| cluster.agents)
        .unwrap_or_default();
    members
        .into_iter()
        .map(|agent| read_or_corrupt(state, &AgentRecord::key(agent)))
        .collect()
}

/// Returns a sector's agents, grouped by cluster.
pub fn agents_of_sector(state: State<'_>, id: SectorId) -> Answer<Vec<AgentRecord>> {
    let mut records = Vec::new();
    for cluster in clusters(state, id)? {
        records.extend(agents_of_cluster(state, cluster.id)?);
    }
    Ok(records)
}

/// Returns all sectors, ordered by id.
pub fn sectors(state: State<'_>) -> Answer<Vec<SectorRecord>> {
    list(state, SectorRecord::PREFIX, &[], LIST_MAX)
}

/// Returns a sector's clusters, ordered by index.
pub fn clusters(state: State<'_>, sector: SectorId) -> Answer<Vec<ClusterRecord>> {
    list(state, &ClusterRecord::keys_of(sector), &[], LIST_MAX)
}

/// Returns a sector's voters, or an empty list if the sector does not exist.
pub fn sector_voters(state: State<'_>, id: SectorId) -> Answer<Vec<NodeId>> {
    Ok(sector(state, id)?
        .map(|sector| sector.voters)
        .unwrap_or_default())
}

/// Returns the time of the next scheduled action. The proposer creates a block then, even without
/// transactions.
pub fn next_due(state: State<'_>) -> Answer<Option<TimeMs>> {
    let leaps: LeapTotal = read(state, keyspace::LEAP_TOTAL)?.unwrap_or_default();
    let mut lane_heads = Vec::new();
    for lane in Lane::running(globals(state)?.frozen_since.is_some()) {
        for (key, _) in state.scan(&keyspace::due_lane(*lane), &[], 1)? {
            let (at, _) = keyspace::parse_due(&key)?;
            lane_heads.push(if *lane == Lane::Cleanup {
                leaps.block_time(at)
            } else {
                at
            });
        }
    }
    Ok(lane_heads.into_iter().min())
}

/// Returns an account's storage key, for use in state proofs.
pub fn account_key(id: &AccountId) -> Vec<u8> {
    keyspace::account(id).to_vec()
}
