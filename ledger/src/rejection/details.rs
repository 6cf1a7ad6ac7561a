//! Detail types for the generic rejections, which many operations share. As in the parent module,
//! never change or reuse a released tag.

use super::macros::tagged_enum;
use crate::keys::PublicKey;
use crate::types::Declaration;
use crate::types::{
    AccountId, Epoch, Hash, NodeId, PolicyTarget, ProposalId, Region, SectorId, SpanMs, TimeMs,
    Uftns, percent,
};

tagged_enum! {
    /// The value that is out of range in an `out_of_bounds` rejection.
    pub enum Field {
        0 Weight => "the transaction weight";
        1 RenewableShare => "the renewable share";
        2 Keys => "the number of keys";
        3 Threshold => "the signature threshold";
        5 Price => "the price";
        7 Credits => "the amount of credits in micrograms of CO2e";
        8 Intensity => "the carbon intensity in mg/kWh";
        10 Parents => "the number of parents (only for new content)";
        17 Stars => "the number of stars";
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
        110 BlockAge => "the age of the node's last block in ms";
        44 InvitationUses => "the number of uses of the invitation";
        45 Finding => "the length of the finding in bytes";
        46 TableEntries => "the number of table entries";
        47 Stock => "the quantity for sale";
        48 Quantity => "the quantity";
        49 Royalty => "the royalty (only for a program or a model, and never higher than before)";
        50 ParentShare => "a parent's share";
        51 ParentShares => "the sum of the parents' shares";
        52 Ancestors => "the number of listings from which the item is derived";
        53 AgentName => "the length of the agent's name in bytes";
        54 Batch => "the number of the batch";
        55 CpuTime => "the CPU time in microseconds";
        70 MetricValue => "the value of the metric";
        71 CanaryDuration => "the duration of the canary in ms";
        72 CanarySectors => "the number of sectors in the canary";
        73 Canaries => "the number of running canaries";
        74 FreezeDuration => "the duration of the freeze in ms";
        80 LostVoters => "the number of lost voters";
        81 Voters => "the number of nodes that can vote in the sector";
        90 Runs => "the number of runs (1 in a receipt that names an input or an output)";
        120 NodeName => "the length of the node's name in bytes";
        121 Contact => "the length of the contact in bytes";
    }
}

impl Field {
    /// Formats a value of this field, with its unit if the field's name states none.
    pub(super) fn format_value(self, value: u64) -> String {
        match self {
            Self::Price => Uftns(value).to_string(),
            Self::Royalty | Self::ParentShare | Self::ParentShares | Self::RenewableShare => {
                percent(value)
            }
            _ => value.to_string(),
        }
    }
}

tagged_enum! {
    /// The missing record in an `unknown` rejection.
    pub enum Missing {
        0 Declaration { account: AccountId, what: Declaration }
            => "account {account} has no pending declaration of {what}; it must declare this first";
        5 Purchase(account: AccountId) => "account {account} has not paid for this listing; buy or \
            use it before rating it";
        8 Listing(id: Hash) => "listing {id} does not exist; check the id";
        16 ValidatorAccount(account: AccountId)
            => "account {account} does not belong to a validator; sign with a validator's account";
        17 Validator(node: NodeId) => "node {node} is not a validator; check the node id";
        18 Delegate(account: AccountId) => "account {account} has never been used, so it cannot \
            vote; check the address";
        19 Delegation => "this account has no such delegation; `mesh30k gov info delegations` \
            lists them";
        20 Stream(proposal: ProposalId) => "proposal {proposal} has no running treasury stream";
        22 Award(id: Hash) => "award {id} does not exist; check the id";
        23 DeliveryNode => "content is transferred between two nodes; name your node";
        30 Canary { proposal: ProposalId, sector: SectorId }
            => "proposal {proposal} has no running canary in sector {sector}; it may already be \
                decided";
        70 Denial(target: PolicyTarget) => "{target} is not denied; `mesh30k gov info policy` lists the denials";
        71 MemberKey(key: PublicKey) => "key {key} belongs to no member; an operator must be a member of the mesh";
    }
}

tagged_enum! {
    /// The kind of record in a `not_owner` rejection.
    pub enum Owned {
        0 Agent => "the agent";
        4 Listing => "the listing";
        7 Proposal => "the proposal";
    }
}

tagged_enum! {
    /// The action in a `self_reference` rejection, which needs two different accounts.
    pub enum SelfAction {
        0 Endorse => "endorse its own declaration or award";
        1 Buy => "buy from its own listing";
        3 Send => "be both sender and recipient";
    }
}

tagged_enum! {
    /// The earlier action that caused an `already_done` rejection.
    pub enum Done {
        0 RegionAttested(region: Region) => "region {region} is already attested for this account";
        1 RenewableShareSet(ppm: u32) => "the renewable share is already {}", percent(ppm.into());
        3 KeysInUse => "these keys are already in use; rotate to different keys";
        22 ListingClosed => "this listing is closed or sold out";
        29 OffencePunished => "this offence was already punished";
        30 AddressesSet => "the node already has these addresses";
        31 PeriodAttested => "this node has already attested the period";
        32 ValidatorKeyInUse(key: PublicKey) => "a validator already uses key {key}; choose another key";
        33 InvitationExists => "an invitation with this key already exists; create it with a new key";
        34 KeyRetired(key: PublicKey) => "key {key} belonged to a former member; join with a new key";
        35 MemberLeaving(node: NodeId) => "node {node} is already leaving the mesh";
        36 ValidatorsChanging => "a change of validators is already pending; retry in the next epoch";
        37 ValidatorsSeated => "these members are already the validators";
        110 ValidatorLeaving(node: NodeId)
            => "node {node} is already leaving the validator set; `mesh30k gov info validators` \
                shows what it waits for";
        111 ReadinessSignalled => "no readiness check waits for this node";
        112 ValidatorKeyReplaced(node: NodeId)
            => "node {node} has already replaced its validator key in the last 24 hours; it \
                retries by itself";
        113 ValidatorSeated(node: NodeId) => "node {node} is already a validator";
        38 ProposalSettled(proposal: ProposalId) => "proposal {proposal} is already settled";
        39 GuardianSignalled => "this guardian has already signalled; the other guardians must do \
            the same";
        40 Endorsed => "this reviewer has already endorsed it; the other reviewers must do the \
            same";
        41 AwardDecided => "this award was already approved, paid or cancelled; \
            `mesh30k gov award list` shows its status";
        60 CanaryReported => "this node has already reported on the canary for this sector";
        70 Denied(proposal: ProposalId) => "proposal {proposal} has already denied this";
        71 Enacted(proposal: ProposalId) => "the guardians have already enacted this with proposal {proposal}";
        72 OperatorListed => "duplicate operator key; list each key once";
        80 VolunteerSet => "the ledger already records this choice about serving as a hub";
        81 SectorReseated => "the sector's Raft group is in another generation; report on its \
            current voters";
        120 ProfileSet => "the node already has this name and contact";
    }
}

tagged_enum! {
    /// The collection that is full in a `too_many` rejection.
    pub enum Limit {
        6 Unbondings => "the account has too many pending unbondings; wait until one completes";
        7 AgentRanges => "the node has too many separate ranges of agent ids; register further \
            agents on another node";
        8 HostAgents => "the host would have too many agents; register further agents on another \
            node";
        9 Validators => "there would be too many validators; remove one first";
        10 HostKeyRotations => "the host key was rotated too often; retry after the unbonding period";
        11 Members => "the mesh is full; remove a member first";
        12 Invitations => "too many invitations are open; revoke one, or wait until one expires";
        13 Operators => "the mesh has too many operators; remove one, or use an invitation without \
            `--admin`";
        70 Denials => "the safety policy is full; lift a denial first";
        71 Proposals => "too many proposals are open; wait until a vote ends, or ask an operator \
            to propose it";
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
    /// The flaw in a mandate, in a `bad_mandate` rejection.
    pub enum MandateFlaw {
        0 Spender(spender: AccountId) => "only account {spender} may use it";
        1 Task(task: Hash) => "it is for task {task}";
        2 Expired(expires: TimeMs) => "it expired at {expires}";
        3 TooLong { expires: TimeMs, latest: TimeMs } => "it expires at {expires}, but must expire by {latest}";
        4 UnknownPolicy(payer: AccountId)
            => "it is not signed by the key of account {payer} (a multisig account must first send \
                a transaction)";
        5 Signature(key: PublicKey) => "the signature of key {key} is invalid, unauthorised or out of order";
        6 BelowThreshold { found: u64, threshold: u64 } => "it has {found} signatures, but needs {threshold}";
    }
}
