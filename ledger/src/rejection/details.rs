//! Detail types for the generic rejections, which many operations share. As in the parent module, never change or reuse
//! a released tag.

use super::macros::tagged_enum;
use crate::keys::PublicKey;
use crate::types::Declaration;
use crate::types::EnergySource;
use crate::types::{
    AccountId, AgentId, Epoch, EscrowId, Hash, NodeId, PolicyTarget, ProposalId, Region, SectorId, SpanMs, TimeMs,
};

tagged_enum! {
    /// The value that is out of range in an `out_of_bounds` rejection.
    pub enum Field {
        0 Weight => "the transaction weight";
        1 RenewableShare => "the renewable share in ppm";
        2 Keys => "the number of keys";
        3 Threshold => "the signature threshold";
        4 Bids => "the number of bids";
        5 Price => "the price in uFTNS";
        6 Saving => "the saving in micrograms of CO2e";
        7 Credits => "the amount of credits in micrograms of CO2e";
        8 Intensity => "the carbon intensity in mg/kWh";
        9 Owners => "the number of owners";
        10 Parents => "the number of parents";
        11 TaskRoyalty => "the task royalty in ppm";
        12 Share => "an owner's share in ppm";
        13 ShareSum => "the sum of the shares in ppm";
        14 Royalty => "a parent's royalty in ppm";
        15 RoyaltySum => "the sum of the royalties in ppm";
        16 ProvenanceDepth => "the provenance depth";
        17 Stars => "the number of stars";
        18 EmergencyKind => "the length of the emergency kind in bytes";
        19 Parts => "the number of parts";
        20 Reason => "the length of the reason in bytes";
        21 RoleHolders => "the number of accounts with this role";
        22 Changes => "the number of parameter changes";
        23 Source => "the length of the source in bytes";
        24 Title => "the length of the title in bytes";
        25 About => "the length of the description in bytes";
        26 Memo => "the length of the memo in bytes";
        27 Payments => "the number of payments";
        28 Interval => "the payment interval in ms";
        29 Transfers => "the number of transfers";
        30 Units => "the number of quota units";
        31 LoanPeriods => "the number of loan periods";
        32 Period => "the period";
        33 AbsentNodes => "the number of absent nodes";
        34 EmbodiedCarbon => "the embodied carbon in grams";
        35 Lifespan => "the lifespan in hours";
        36 Slots => "the number of slots";
        37 Agents => "the number of agents";
        38 TransportKey => "the length of the transport key in bytes";
        39 Addresses => "the number of addresses";
        40 AddressLength => "the length of an address in bytes";
        41 AddressByte => "the ASCII code of a character in an address";
        42 ProtocolVersion => "the protocol version";
        43 Validators => "the number of validators";
        44 InvitationUses => "the number of uses of the invitation";
        45 Finding => "the length of the finding in bytes";
        46 TableEntries => "the number of table entries";
        70 MetricValue => "the value of the metric";
        71 CanaryDuration => "the duration of the canary in ms";
        72 CanarySectors => "the number of sectors in the canary";
        73 Canaries => "the number of running canaries";
        74 FreezeDuration => "the duration of the freeze in ms";
    }
}

tagged_enum! {
    /// The missing record in an `unknown` rejection.
    pub enum Missing {
        0 Declaration { account: AccountId, what: Declaration }
            => "account {account} has no pending declaration of {what}; it must declare this first";
        1 Auction(id: Hash) => "auction {id} does not exist; check the id";
        2 Bid(account: AccountId) => "account {account} has no sealed bid in this auction";
        3 Saving(evidence: Hash) => "no saving was claimed with evidence {evidence}; check the hash";
        4 Content(id: Hash) => "content {id} is not registered; check the hash or publish the content first";
        5 Purchase(account: AccountId) => "account {account} has not bought this content; buy it before rating it";
        6 Contribution(evidence: Hash) => "no contribution was claimed with evidence {evidence}; check the hash";
        8 Listing(id: Hash) => "listing {id} does not exist; check the id";
        9 Order(id: EscrowId) => "order {id} does not exist; check the id";
        10 OrderContent(id: EscrowId) => "order {id} is for a task, not for content; settle it with a task receipt";
        11 OrderTask(id: EscrowId) => "order {id} is for content, not for a task; settle it as a delivery";
        12 OrderPayment(id: EscrowId) => "order {id} has not been paid; rate it after payment";
        13 Schedule(id: Hash) => "schedule {id} does not exist; check the id";
        14 Purpose(escrow: EscrowId) => "escrow {escrow} has no declared purpose to reclassify";
        15 QuotaOffer(id: Hash) => "quota offer {id} does not exist; check the id";
        16 ValidatorAccount(account: AccountId)
            => "account {account} does not belong to a validator; sign with a validator's account";
        17 Validator(node: NodeId) => "node {node} is not a validator; check the node id";
        18 Delegate(account: AccountId) => "account {account} has never been used, so it cannot vote; check the address";
        19 Delegation => "this account has no such delegation; `mesh30k gov delegations` lists them";
        20 Stream(proposal: ProposalId) => "proposal {proposal} has no running treasury stream";
        30 Canary { proposal: ProposalId, sector: SectorId }
            => "proposal {proposal} has no running canary in sector {sector}; it may already be decided";
        70 Denial(target: PolicyTarget) => "{target} is not denied; `mesh30k gov policy` lists the denials";
        71 MemberKey(key: PublicKey) => "key {key} belongs to no member; an operator must be a member of the mesh";
    }
}

tagged_enum! {
    /// The kind of record in a `not_owner` rejection.
    pub enum Owned {
        0 Agent => "the agent";
        1 Order => "the order";
        2 Content => "the content";
        4 Listing => "the listing";
        5 Schedule => "the schedule";
        6 QuotaOffer => "the quota offer";
        7 Proposal => "the proposal";
    }
}

tagged_enum! {
    /// The action in a `self_reference` rejection, which needs two different accounts.
    pub enum SelfAction {
        0 AttestDeclaration => "attest its own declaration";
        1 AttestClaim => "attest its own claim";
        2 Bid => "bid in its own auction";
        3 Send => "be both sender and recipient";
        4 Review => "review its own listing";
        5 Order => "order from its own listing";
        6 TakeQuota => "accept its own quota offer";
    }
}

tagged_enum! {
    /// The earlier action that caused an `already_done` rejection.
    pub enum Done {
        0 RegionAttested(region: Region) => "region {region} is already attested for this account";
        1 RenewableShareSet(ppm: u32) => "the renewable share is already {ppm} ppm";
        2 DeclarationAttested => "this account has already attested the declaration";
        3 KeysInUse => "these keys are already in use; rotate to different keys";
        4 BidPlaced => "this account has already bid in the auction";
        5 BidRevealed => "this bid was already revealed";
        6 EvidenceClaimed => "this evidence was already claimed; each claim needs its own evidence";
        7 SavingCredited => "this saving was already credited";
        8 SavingAttested => "this reviewer has already attested the saving";
        9 OwnerListed => "duplicate owner; list each owner once";
        10 ParentListed => "duplicate parent; list each parent once";
        11 ContentRegistered => "this content is already registered";
        12 ContentRated => "this account has already rated the content";
        13 RoyaltiesCollected => "all task royalties of this content were already collected";
        14 ContributionPaid => "this contribution was already paid";
        15 ContributionAttested => "this reviewer has already attested the contribution";
        16 TaskAssigned => "this task is already assigned to a seller; unused funds are refunded at the deadline";
        22 ListingClosed => "this listing is already closed";
        23 ListingReviewed => "this review is already recorded for the listing";
        24 OrderRated => "this order was already rated";
        25 PurposeDeclared => "the task's purpose was already declared";
        26 PurposeReviewed => "this classification is already recorded for the task";
        27 QuotaDrawn => "emergency quota was already drawn for this task";
        28 QuotaLent => "this quota is already lent; wait until the loan ends";
        29 OffencePunished => "this offence was already punished";
        30 AddressesSet => "the node already has these addresses";
        31 PeriodAttested => "this node has already attested the period";
        32 ValidatorKeyInUse(key: PublicKey) => "a validator already uses key {key}; choose another key";
        33 InvitationExists => "an invitation with this key already exists; create it with a new key";
        34 KeyRetired(key: PublicKey) => "key {key} was rotated out of its account; join with a new key";
        35 MemberLeaving(node: NodeId) => "node {node} is already leaving the mesh";
        36 ValidatorsChanging => "a change of validators is already pending; retry in the next epoch";
        37 ValidatorsSeated => "these members are already the validators";
        38 ProposalSettled(proposal: ProposalId) => "proposal {proposal} is already settled";
        39 GuardianSignalled => "this guardian has already signalled; the other guardians must do the same";
        60 CanaryReported => "this node has already reported on the canary for this sector";
        70 Denied(proposal: ProposalId) => "proposal {proposal} has already denied this";
        71 Enacted(proposal: ProposalId) => "the guardians have already enacted this with proposal {proposal}";
        72 OperatorListed => "duplicate operator key; list each key once";
    }
}

tagged_enum! {
    /// The collection that is full in a `too_many` rejection.
    pub enum Limit {
        0 EmergencyKinds(region: Region)
            => "too many kinds of emergency are signalled in {region}; use an existing kind";
        1 Listings => "the account has too many listings; withdraw one first";
        2 OpenOrders => "the listing has too many open orders; retry after one closes";
        3 QuotaDraws => "too many tasks hold emergency quota; retry after one ends";
        4 QuotaReservations => "too many of the account's tasks hold quota; release a reservation first";
        5 QuotaOffers => "the account has too many quota offers and loans; withdraw an offer first";
        6 Unbondings => "the account has too many pending unbondings; wait until one completes";
        7 AgentRanges => "the node has too many separate ranges of agent ids; register further agents on another node";
        8 HostAgents => "the host would have too many agents; register further agents on another node";
        9 Validators => "there would be too many validators; remove one first";
        10 HostKeyRotations => "the host key was rotated too often; retry after the unbonding period";
        11 Members => "the mesh is full; remove a member first";
        12 Invitations => "too many invitations are open; revoke one, or wait until one expires";
        13 Operators => "the mesh has too many operators; remove one, or use an invitation without `--admin`";
        70 Denials => "the safety policy is full; lift a denial first";
    }
}

tagged_enum! {
    /// The flaw in the equivocation evidence, in a `bad_evidence` rejection.
    pub enum EvidenceFlaw {
        0 VoteChain => "a vote is for another chain";
        1 VotesUnrelated => "the votes must have the same validator, phase, epoch, round and height";
        2 VotesIdentical => "the votes are identical";
        3 VoteSignature => "a vote is not signed by the validator's key";
        4 HeaderChain => "a header is for another chain";
        5 HeadersUnrelated => "the headers must have the same proposer, epoch, round, term and height";
        6 HeadersIdentical => "the headers are identical";
        7 HeaderSignature => "a header is not signed by the validator's key";
        8 UnknownEpoch(epoch: Epoch) => "epoch {epoch} has not started or has been pruned";
        9 TooOld { epoch: Epoch, window_ms: u64 } => "epoch {epoch} ended more than {} ago", SpanMs(window_ms);
    }
}

tagged_enum! {
    /// The reason a task may not draw emergency quota, in a `no_emergency` rejection.
    pub enum Ineligible {
        0 Purpose => "its purpose is not disaster response";
        1 RegionNotAttested => "the account's region is not attested";
        2 NoneActive(region: Region) => "no emergency is active in {region}";
    }
}

tagged_enum! {
    /// The contradiction in a `listing_mismatch` rejection.
    pub enum Mismatch {
        0 Energy(source: EnergySource)
            => "energy source {source} requires an attested renewable share; have the seller's share attested first";
        1 Region { found: Region, expected: Region }
            => "the listing names region {found}, but the seller's node is in {expected}; correct the region";
        2 TaskRequired => "the listing sells work; include a task in the order";
        3 TaskNotAllowed => "the listing sells content; remove the task from the order";
        4 Agent { found: AgentId, expected: AgentId }
            => "the receipt is from agent {found}, but the order is for agent {expected}; run the task on that agent";
    }
}

tagged_enum! {
    /// The flaw in a mandate, in a `bad_mandate` rejection.
    pub enum MandateFlaw {
        0 Spender(spender: AccountId) => "only account {spender} may use it";
        1 Task(task: Hash) => "it is for task {task}";
        2 Expired(expires: TimeMs) => "it expired at {expires}";
        3 TooLong { expires: TimeMs, latest: TimeMs } => "it expires at {expires}, but must expire by {latest}";
        4 UnknownPolicy(payer: AccountId)
            => "it is not signed by the key of account {payer} (a multisig account must first send a transaction)";
        5 Signature(key: PublicKey) => "the signature of key {key} is invalid, unauthorised or out of order";
        6 BelowThreshold { found: u64, threshold: u64 } => "it has {found} signatures, but needs {threshold}";
    }
}
