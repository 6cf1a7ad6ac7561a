//! Transaction rejections: typed values with stable error codes.
//!
//! A rejection is consensus data. It is hashed into the block's outcomes root, and a failed
//! proposal stores one in the state. Only its tag and its fields are encoded, so messages and
//! descriptions can be reworded without forking the chain.
//!
//! To add a rejection, add a row with an unused tag to the table below, and trigger it in
//! `ledger/tests/it/bad_input/history.rs`. To remove one, delete its row. The other rows keep their
//! encoding. Never change or reuse a released tag or code.

mod details;
pub(crate) mod macros;

pub use details::{Done, EvidenceFlaw, Field, Limit, MandateFlaw, Missing, Owned, SelfAction};

use self::macros::{rejections, tagged_enum};
use crate::keys::PublicKey;
use crate::parameters::Parameter;
use crate::types::ElectedRole;
use crate::types::StakeRole;
use crate::types::{
    AccountId, AgentId, Capabilities, CarbonMass, ChainId, EscrowId, Hash, NodeId, PolicyTarget,
    ProposalId, Scope, SectorId, TimeMs, Topic, Uftns,
};

/// The advice that ends every error about missing funds, in the ledger and elsewhere.
pub const HOW_TO_GET_FUNDS: &str =
    "to get FTNS, run `mesh30k wallet faucet` or ask someone to run `mesh30k wallet send`";

rejections! {
    Void {
        /// The transaction was signed for another chain or another genesis.
        0 "wrong_chain" WrongChain { found: ChainId, expected: ChainId }
            => "transaction was signed for chain {found} or another genesis, but this is chain \
                {expected}; sign it for this network";
        /// The encoded transaction exceeds the size limit.
        1 "too_large" TooLarge { bytes: u64, max: u64 }
            => "transaction is {bytes} bytes and the limit is {max}; split it into smaller \
                transactions";
        /// The transaction has more signatures than allowed.
        2 "too_many_signatures" TooManySignatures { found: u64, max: u64 }
            => "transaction has {found} signatures and the limit is {max}; remove the extra \
                signatures";
        /// The signatures are not sorted by key, or a key signed twice.
        3 "signature_order" SignatureOrder(key: PublicKey)
            => "signature of key {key} is out of order or duplicated; sort the signatures by key";
        /// An account's first transaction must be signed by its only key or include its key policy.
        4 "unknown_policy" UnknownPolicy(account: AccountId)
            => "the key policy of account {account} is missing or does not match; \
                include it in the account's first transaction";
        /// A signing key is not in the account's key policy.
        5 "unauthorised_key" UnauthorisedKey { key: PublicKey, account: AccountId }
            => "key {key} is not authorised for account {account}; sign with the account's current \
                keys";
        /// Fewer keys signed than the account's key policy requires.
        6 "below_threshold" BelowThreshold { account: AccountId, found: u64, threshold: u64 }
            => "account {account} requires {threshold} signatures but has {found}; add the missing \
                signatures";
        /// The operation cannot be sponsored, or there are sponsor signatures without a sponsor.
        7 "sponsor_not_allowed" SponsorNotAllowed
            => "only a host registration or an update of it can have a sponsor, and it must name \
                the sponsor; remove the sponsor and its signatures";
        /// A signature does not match the transaction.
        8 "bad_signature" BadSignature(key: PublicKey)
            => "signature of key {key} is invalid; sign the transaction again";
        /// The operation belongs to a protocol version that is not active yet.
        191 "protocol_inactive" ProtocolInactive { needed: u64, active: u64 }
            => "this needs protocol version {needed}, but version {active} is active; \
                vote for `protocol_version={needed}` first";
    }

    Uncharged {
        /// The transaction expired before it was included in a block.
        9 "expired" Expired { valid_until: TimeMs, time: TimeMs }
            => "transaction expired at {valid_until} and the block time is {time}; sign it again \
                with a later expiry";
        /// The sender's account has never received funds.
        10 "unknown_account" UnknownAccount(account: AccountId)
            => "account {account} has never received funds; {}", HOW_TO_GET_FUNDS;
        /// The sponsor's account has never received funds.
        11 "unknown_sponsor" UnknownSponsor(sponsor: AccountId)
            => "sponsor account {sponsor} does not exist; choose a funded sponsor";
        /// An earlier transaction from the account consumed this nonce.
        12 "replayed" Replayed { found: u64, expected: u64 }
            => "nonce {found} was already used; the account's next nonce is {expected}";
        /// The nonce is higher than the account's next nonce.
        13 "nonce_ahead" NonceAhead { found: u64, expected: u64 }
            => "nonce {found} is too high; submit the transaction with nonce {expected} first";
        /// Too few operators signed a freeze or thaw.
        55 "not_enough_operators" NotEnoughOperators { found: u64, threshold: u64 }
            => "this command requires {threshold} operator signatures but has {found}; add the \
                missing signatures";
        /// In a private mesh, only the account of a member's node may send transactions.
        85 "not_member" NotMember(account: AccountId)
            => "account {account} is not a member of this private mesh; \
                use the key `node` on a member, or ask an operator for an invitation";
    }

    Charged {
        /// The fee is higher than the transaction's fee limit.
        14 "fee_limit" FeeLimit { fee: Uftns, limit: Uftns }
            => "fee of {fee} exceeds the fee limit of {limit}; split the transaction, or retry \
                when fees are lower";
        /// The payer cannot afford the fee.
        15 "fee_unaffordable" FeeUnaffordable { fee: Uftns, balance: Uftns }
            => "fee of {fee} exceeds the balance of {balance}; {}", HOW_TO_GET_FUNDS;
        /// The payer cannot afford the state fee for what the operation stores.
        180 "state_fee_unaffordable" StateFeeUnaffordable { fee: Uftns, left: Uftns }
            => "storing the new accounts or records costs a state fee of {fee}, but only {left} \
                would be left to pay it; spend less, or add funds; {}", HOW_TO_GET_FUNDS;
        /// The transactions that validators sponsor have used up their allowance of state.
        181 "sponsored_state_full" SponsoredStateFull { bytes_per_day: u64 }
            => "sponsored registrations have reached their limit of {bytes_per_day} bytes of state \
                per day; retry in a few minutes";
        /// The network is frozen, or the sector, cluster or agent involved is.
        16 "frozen" Frozen { scope: Scope, until: TimeMs }
            => "{scope} is frozen until {until}; retry after the freeze ends";
        /// A number, length or count is outside its allowed range.
        17 "out_of_bounds" OutOfBounds { field: Field, found: u64, min: u64, max: u64 }
            => "{field} is {}, but must be {}", field.format_value(found), range(min, max, |value| field.format_value(value));
        /// An amount or price is zero.
        18 "zero_amount" ZeroAmount
            => "amount is zero; use at least 0.000001 FTNS";
        /// A sum or product of amounts does not fit in 64 bits.
        19 "amount_overflow" AmountOverflow
            => "the total amount is too large to represent; use smaller amounts";
        /// The account's available balance is too low.
        20 "overdrawn" Overdrawn { needed: Uftns, balance: Uftns }
            => "insufficient funds: {needed} required, {balance} available; {}", HOW_TO_GET_FUNDS;
        /// A deadline is in the past, or the operation arrived after it.
        21 "deadline_passed" DeadlinePassed { deadline: TimeMs, time: TimeMs }
            => "deadline {deadline} has passed; the block time is {time}";
        /// A deadline is too far in the future.
        22 "deadline_too_far" DeadlineTooFar { deadline: TimeMs, latest: TimeMs }
            => "deadline {deadline} is too far in the future; choose {latest} or earlier";
        /// The operation must name exactly one known capability.
        23 "bad_capability" BadCapability { found: u64, known: u64 }
            => "capability mask {found:#x} is invalid; set exactly one of the bits in {known:#x}";
        /// The agent is not registered with the required capability.
        24 "not_capable" NotCapable { agent: AgentId }
            => "agent {agent} lacks the required capability; choose another agent";
        /// No escrow has this id. The ledger deletes a closed escrow after 30 days.
        25 "unknown_escrow" UnknownEscrow(escrow: EscrowId)
            => "escrow {escrow} does not exist, or was closed more than 30 days ago; check the id";
        /// The escrow has been paid out, refunded or cancelled.
        26 "escrow_closed" EscrowClosed(escrow: EscrowId)
            => "escrow {escrow} is closed; open a new escrow for further work";
        /// Only the escrow's opener or manager may do this.
        27 "not_opener" NotOpener { opener: AccountId }
            => "the escrow belongs to account {opener}; send this from that account";
        /// The receipt and the escrow name different tasks.
        28 "wrong_task" WrongTask { found: Hash, expected: Hash }
            => "the receipt is for task {found}, but the escrow is for task {expected}; submit the \
                matching receipt";
        /// The receipt and the escrow name different modules.
        29 "wrong_module" WrongModule { found: Hash, expected: Hash }
            => "the receipt is for module {found}, but the escrow is for module {expected}; \
                submit the matching receipt";
        /// The receipt names a part that the task does not have.
        30 "unknown_part" UnknownPart { part: u32, parts: u32 }
            => "part {part} does not exist; the task has {parts} parts, numbered from 0";
        /// This part of the task has already been paid.
        31 "part_released" PartReleased(part: u32)
            => "part {part} was already paid; each part is paid once";
        /// The agent is registered on another node.
        33 "wrong_host" WrongHost { agent: AgentId, host: NodeId, found: NodeId }
            => "agent {agent} is hosted by node {host}, not by node {found}; check the agent id";
        /// The receipt is not signed by the host's current key.
        34 "bad_host_signature" BadHostSignature
            => "the host's signature on the receipt is invalid; ask the host for a new receipt";
        /// The receipt is not signed by the agent's current key.
        35 "bad_agent_signature" BadAgentSignature
            => "the agent's signature on the receipt is invalid; ask the host for a new receipt";
        /// No node has this id, or the node was not a validator in the given epoch.
        39 "unknown_node" UnknownNode(node: NodeId)
            => "node {node} was not found; check the node id";
        /// Only a voter of a sector may submit its attestation or report on its canary.
        40 "not_voter" NotVoter { node: NodeId, sector: SectorId }
            => "node {node} is not a voter in sector {sector}; submit this from one of the \
                sector's voters";
        /// No agent has this id.
        41 "unknown_agent" UnknownAgent(agent: AgentId)
            => "agent {agent} does not exist; check the agent id";
        /// An account can register only one node.
        42 "node_exists" NodeExists { account: AccountId, node: NodeId }
            => "account {account} already owns node {node}; use another account for a new node";
        /// The operation requires an account that owns a node.
        43 "node_missing" NodeMissing(account: AccountId)
            => "account {account} has no node; register a node first";
        /// Another node is registered with this transport key.
        44 "transport_key_taken" TransportKeyTaken(node: NodeId)
            => "the transport key is already registered to node {node}; generate a new key";
        /// The registration does not prove possession of its transport key.
        45 "transport_key_unproven" TransportKeyUnproven
            => "the registration is not signed by its transport key; sign it with that key, for \
                this account";
        /// A new host may register only a few agents.
        46 "unproven_host" UnprovenHost { found: u64, limit: u64, days: u32 }
            => "the host would have {found} agents, but a new host is limited to {limit}; \
                add more after most voters of its sector have seen it online on {days} days";
        /// The sponsor has reached its rate limit for registrations.
        47 "sponsor_limit" SponsorLimit { sponsor: AccountId, limit: u64 }
            => "sponsor {sponsor} has reached its rate limit of {limit} registrations per minute; \
                retry in a minute";
        /// The proposed value is not allowed for the parameter.
        48 "parameter_bounds" ParameterBounds { parameter: Parameter, found: u64, min: u64, max: u64 }
            => "parameter {parameter} cannot be {found}; it must be {}", range(min, max, |value| value.to_string());
        /// The proposal sets a parameter more than once.
        49 "parameter_twice" ParameterTwice(parameter: Parameter)
            => "duplicate parameter {parameter}; set each parameter once";
        /// A canary may change only tunable parameters, never a safety or money parameter.
        140 "not_tunable" NotTunable(parameter: Parameter)
            => "{parameter} cannot differ between sectors; propose the change without a canary";
        /// A canary must leave at least one sector unchanged.
        141 "canary_covers_mesh" CanaryCoversMesh { sectors: u64 }
            => "the canary names every sector of the mesh ({sectors}); name fewer, or propose the \
                change without a canary";
        /// A sector runs one canary at a time.
        142 "canary_overlaps" CanaryOverlaps { sector: SectorId, proposal: ProposalId }
            => "sector {sector} runs the canary of proposal {proposal}; name other sectors, or \
                wait until it ends";
        /// Voters report on a canary only after its measurement ends.
        143 "canary_measuring" CanaryMeasuring { proposal: ProposalId, until: TimeMs }
            => "the canary of proposal {proposal} is measured until {until}; report after that";
        /// No proposal has this id.
        51 "unknown_proposal" UnknownProposal(proposal: ProposalId)
            => "proposal {proposal} does not exist; check the id";
        /// Voting starts in the block after the one that opened the proposal.
        52 "voting_not_started" VotingNotStarted(proposal: ProposalId)
            => "voting on proposal {proposal} starts in the next block; vote again";
        /// The proposal's voting period is over.
        53 "voting_ended" VotingEnded { proposal: ProposalId, at: TimeMs }
            => "voting ended on proposal {proposal} at {at}; it accepts no more votes";
        /// The account has held no funds since the proposal opened, or was not a member of the
        /// private mesh then.
        54 "no_voting_power" NoVotingPower(account: AccountId)
            => "account {account} has no voting power; only funds held (in a private mesh, \
                members) since the opening of the proposal count";
        /// The sector, cluster or agent does not exist.
        56 "unknown_scope" UnknownScope(scope: Scope)
            => "{scope} does not exist; check the id";
        /// The scope to thaw is not frozen.
        57 "not_frozen" NotFrozen(scope: Scope)
            => "{scope} is not frozen; there is nothing to thaw";
        /// The operation refers to a record that does not exist.
        58 "unknown" Unknown(record: Missing)
            => "{record}";
        /// The record belongs to another account.
        59 "not_owner" NotOwner { what: Owned, owner: AccountId }
            => "{what} belongs to account {owner}; only that account can do this";
        /// The operation needs two different accounts.
        60 "self_reference" SelfReference(action: SelfAction)
            => "an account cannot {action}; use a different account";
        /// The operation is a duplicate, or the record is no longer in the required state.
        61 "already_done" AlreadyDone(what: Done)
            => "{what}";
        /// A collection has reached its size limit.
        62 "too_many" TooMany { what: Limit, found: u64, max: u64 }
            => "{what} (count {found}, limit {max})";
        /// The account does not hold the required role.
        63 "missing_role" MissingRole { role: ElectedRole, account: AccountId }
            => "account {account} does not hold the {role} role; a governance proposal can grant \
                it";
        /// The evidence does not prove an equivocation.
        64 "bad_evidence" BadEvidence(flaw: EvidenceFlaw)
            => "invalid evidence of equivocation: {flaw}";
        /// The account has bonded too little stake for the role.
        65 "bond_too_small" BondTooSmall { role: StakeRole, needed: Uftns, bonded: Uftns }
            => "insufficient {role} stake: {needed} required, {bonded} bonded";
        /// The account holds too few carbon credits.
        66 "credits_short" CreditsShort { needed_ug: u64, held_ug: u64 }
            => "insufficient carbon credits: {} required, {} available; lower the amount",
               CarbonMass(needed_ug), CarbonMass(held_ug);
        /// The keys of a key policy are not sorted, or a key appears twice.
        68 "key_order" KeyOrder(key: PublicKey)
            => "key {key} is out of order or duplicated; list each key once, in ascending order";
        /// The bytes are not a valid Ed25519 public key.
        69 "bad_key" BadKey(key: PublicKey)
            => "{key} is not a valid Ed25519 public key; check it for typing errors";
        /// An escrow can name only the listing of its program or of an agent.
        152 "wrong_listing" WrongListing { listing: Hash, module: Hash }
            => "listing {listing} offers neither module {module} nor an agent; name another \
                listing or none";
        /// An agent is paid per task, so its listing cannot be bought.
        153 "agent_not_for_sale" AgentNotForSale(listing: Hash)
            => "listing {listing} offers an agent, which is paid per call; use it with \
                `mesh30k run NAME`";
        /// The listed price is higher than the buyer accepts.
        154 "price_raised" PriceRaised { price: Uftns, limit: Uftns }
            => "the listed price is {price}, but the limit is {limit}; check the listing and raise \
                the limit";
        /// The award exceeds what reviewers may still approve today.
        155 "award_limit" AwardLimit { needed: Uftns, left: Uftns, limit: Uftns }
            => "the award is {needed}, but {}", if needed > limit {
                format!("the daily limit is {limit}; propose a larger payment with \
                    `mesh30k gov propose pay`")
            } else {
                format!("only {left} of the daily limit of {limit} is left; endorse it tomorrow")
            };
        /// The treasury or the carbon pool holds less than the award.
        156 "award_unfunded" AwardUnfunded { needed: Uftns, held: Uftns }
            => "the award is {needed}, but the fund that pays it holds only {held}; propose a \
                smaller award";
        /// The escrow's reserve does not cover the charges for one part.
        75 "reserve_short" ReserveShort { needed: Uftns, reserved: Uftns }
            => "the reserve of {reserved} per part does not cover its charges; reserve at least \
                {needed}";
        /// The account is jailed for a proven offence.
        76 "jailed" Jailed { account: AccountId, until: TimeMs }
            => "account {account} is jailed for a proven offence until {until}; retry after that \
                time";
        /// A validator must accept incoming connections.
        78 "node_unreachable" NodeUnreachable(node: NodeId)
            => "no validator could connect to node {node}; \
                open its port, and the node will update the ledger automatically";
        /// A title, or a node's name or contact, contains a control character.
        79 "control_in_title" ControlInTitle(character: u32)
            => "the text contains the control character U+{character:04X}; use one line of plain \
                text";
        /// The receipt asks more than the escrow pays for one part.
        81 "price_above_limit" PriceAboveLimit { price: Uftns, limit: Uftns }
            => "the receipt's price of {price} exceeds the escrow's limit of {limit} per part; \
                pay it from an escrow with a higher limit";
        /// The mandate does not authorise this escrow.
        82 "bad_mandate" BadMandate(flaw: MandateFlaw)
            => "invalid mandate: {flaw}; ask the payer for a new mandate";
        /// The escrow would exceed the mandate's limit.
        83 "mandate_exceeded" MandateExceeded { needed: Uftns, left: Uftns, limit: Uftns }
            => "the escrow needs {needed}, but only {left} of the mandate's limit of {limit} is \
                left; cancel unused escrows or ask the payer for a higher limit";
        /// Too few of the current validators attested that the receipt is false.
        84 "too_few_attestations" TooFewAttestations { found: u64, quorum: u64 }
            => "the proof has valid attestations from {found} current validators, but needs \
                {quorum}; collect the missing attestations";
        /// The operation exists only in a private mesh.
        86 "private_only" PrivateOnly
            => "this is a public network, which has no members or invitations; `mesh30k init` \
                creates a private mesh";
        /// A private mesh chooses its validators itself, so a proposal cannot change them.
        87 "validators_automatic" ValidatorsAutomatic
            => "a private mesh chooses its validators automatically; to unseat one, run \
                `mesh30k mesh member remove`";
        /// In a private mesh, an account's key identifies its member and cannot be rotated.
        170 "member_key_fixed" MemberKeyFixed
            => "a member's account key cannot be rotated; remove the member and let it join again";
        /// An application or a rotation does not prove possession of a member's key.
        171 "key_unproven" KeyUnproven(key: PublicKey)
            => "the proof that you hold key {key} is invalid; sign the request with that key, for \
                this mesh";
        /// Only an operator may manage invitations or remove another member.
        88 "not_operator" NotOperator(node: NodeId)
            => "node {node} is not an operator; run this on an operator, which \
                `mesh30k mesh member list` shows";
        /// The invitation never existed in this mesh, or it was revoked.
        89 "unknown_invitation" UnknownInvitation
            => "the invitation does not exist or was revoked; ask an operator to run \
                `mesh30k invite`";
        /// The invitation has expired.
        90 "invitation_expired" InvitationExpired(at: TimeMs)
            => "the invitation expired at {at}; ask an operator to run `mesh30k invite`";
        /// The invitation has admitted as many machines as it may.
        91 "invitation_used_up" InvitationUsedUp
            => "the invitation was already used; ask an operator to run `mesh30k invite`";
        /// The application is not signed by the invitation's key for this mesh.
        92 "bad_application" BadApplication
            => "the application is not signed by the invitation's key; copy the whole token and \
                join again";
        /// The applicant's account already belongs to a member.
        93 "already_member" AlreadyMember(node: NodeId)
            => "this machine is already a member, as node {node}; start its node instead of \
                joining again";
        /// A private mesh must keep at least one member.
        94 "last_member" LastMember(node: NodeId)
            => "node {node} is the last member; to end the mesh, stop the node and delete its data \
                folder";
        /// A private mesh must keep at least one operator.
        95 "last_operator" LastOperator(node: NodeId)
            => "node {node} is the last operator; first add another with `mesh30k invite --admin`";
        /// A temporary member cannot become a validator or an operator.
        157 "temporary_member" TemporaryMember(node: NodeId)
            => "node {node} is a temporary member, so it cannot be a validator or an operator; \
                choose another member";
        /// A private mesh needs one or three validators, listed in ascending order.
        96 "bad_seating" BadSeating { found: u64 }
            => "the list of {found} validators is invalid; name 1 or 3 distinct members in \
                ascending order";
        /// The network's parameters disable the faucet.
        97 "no_faucet" NoFaucet
            => "this network has no faucet; earn FTNS by hosting agents, or ask someone for a \
                transfer";
        /// An account may claim from the faucet once a day.
        98 "faucet_already_claimed" FaucetAlreadyClaimed { next: TimeMs }
            => "this account has already claimed from the faucet today; claim again at {next}";
        /// The faucet has paid its daily maximum, or all but the part for vulnerable countries.
        99 "faucet_cap_reached" FaucetCapReached { cap: Uftns, next: TimeMs }
            => "the faucet has reached today's cap of {cap}; claim again at {next}";
        /// The treasury holds less than one claim.
        100 "faucet_empty" FaucetEmpty { amount: Uftns, treasury: Uftns }
            => "the faucet pays {amount}, but the treasury holds only {treasury}; ask someone for \
                a transfer";
        /// The proposed parameter values contradict each other, or the values that stay.
        101 "parameter_conflict" ParameterConflict { parameter: Parameter, found: u64, min: u64, other: Parameter }
            => "{parameter} would be {}, but {other} needs it to be at least {}; change both in \
                one proposal",
               parameter.format_value(found), parameter.format_value(min);
        /// The treasury holds less than the proposal pays.
        102 "treasury_short" TreasuryShort { needed: Uftns, treasury: Uftns }
            => "the payment is {needed}, but the treasury holds only {treasury}; propose a smaller \
                amount";
        /// Other ordinary proposals have used the treasury's quarterly limit since this one opened.
        103 "treasury_limit" TreasuryLimit { needed: Uftns, left: Uftns }
            => "the payment is {needed}, but only {left} of the quarterly limit is left; \
                propose it again, and it will open on the constitutional track";
        /// An election or an emergency act cannot be withdrawn.
        105 "not_withdrawable" NotWithdrawable(proposal: ProposalId)
            => "proposal {proposal} is an election or an emergency act, so it cannot be withdrawn; \
                vote on it instead";
        /// Guardians can cancel a proposal only between its passing and its execution.
        106 "not_queued" NotQueued(proposal: ProposalId)
            => "proposal {proposal} is not queued; guardians can cancel it only after it passes \
                and before it executes";
        /// Guardians cannot cancel a proposal that changes the guardians, or ends a freeze or a
        /// denial.
        107 "not_cancelable" NotCancelable(proposal: ProposalId)
            => "proposal {proposal} changes the guardians or ends a freeze or a denial, so \
                guardians cannot cancel it";
        /// The delegate already delegates to the sender, directly or through others.
        108 "delegation_cycle" DelegationCycle { to: AccountId, topic: Topic }
            => "delegating the topic {topic} to {to} would form a cycle; choose a delegate that \
                does not lead back to you";
        /// The chain of delegates would be too long.
        109 "delegation_too_deep" DelegationTooDeep { to: AccountId, max: u64 }
            => "delegating to {to} would form a chain of more than {max} delegations; delegate \
                closer to its end";
        /// Each member of a private mesh votes in person.
        110 "no_delegation" NoDelegation
            => "a private mesh has no delegation; vote with `mesh30k gov vote`";
        /// Only a public network has hubs, so a private mesh accepts neither volunteers nor reports
        /// of lost sectors.
        114 "no_hubs" NoHubs
            => "a private mesh has no hubs; its validators serve every sector, and it chooses them \
                automatically";
        /// The holder has served the maximum number of consecutive terms.
        111 "term_limit" TermLimit { max: u64, eligible_at: TimeMs }
            => "the candidate has served {max} consecutive terms and is not eligible before \
                {eligible_at}; propose another candidate";
        /// The holder's term is not yet open for re-election.
        112 "in_office" InOffice { until: TimeMs, election_at: TimeMs }
            => "the candidate is in office until {until}; the election opens automatically at \
                {election_at}";
        /// A validator cannot unbond its validator stake while it is seated or a candidate.
        113 "still_seated" StillSeated(node: NodeId)
            => "node {node} is a validator or a candidate, so its stake stays bonded; first run \
                `mesh30k node leave` on it";
        /// The chain needs at least one validator.
        190 "last_validator" LastValidator(node: NodeId)
            => "node {node} is the last validator, and the chain would stop without it; first \
                approve a successor with `mesh30k gov propose validator`, or with a token that \
                `mesh30k network launch` prints";
        /// A voted thaw bars operators and guardians from freezing the scope for a time.
        130 "freeze_barred" FreezeBarred { scope: Scope, proposal: ProposalId, until: TimeMs }
            => "after the thaw by proposal {proposal}, only a vote can freeze {scope} until \
                {until}; propose one with `mesh30k gov propose freeze`";
        /// Operators cannot thaw a freeze that the voters or the guardians ordered.
        131 "frozen_by_proposal" FrozenByProposal { scope: Scope, proposal: ProposalId }
            => "proposal {proposal} froze {scope}, so operators cannot thaw it; propose a thaw \
                with `mesh30k gov propose thaw`";
        /// The safety policy denies the module, agent or skill.
        132 "denied" Denied { target: PolicyTarget, proposal: ProposalId }
            => "the safety policy denies {target}; see `mesh30k gov show {proposal}` for proposal \
                {proposal}";
        /// Guardians can enact only a freeze or a denial.
        133 "not_enactable" NotEnactable(proposal: ProposalId)
            => "proposal {proposal} is neither a freeze nor a denial, so guardians cannot enact \
                it; vote on it instead";
        /// The guardian signed an emergency act that the voters did not ratify.
        134 "guardian_suspended" GuardianSuspended { proposal: ProposalId, until: TimeMs }
            => "this guardian enacted proposal {proposal}, which was not ratified; it can enact \
                again at {until}";
    }
}

/// The consequence of a rejection for the block and for the sender's account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// The transaction is not validly signed for this chain. A block that contains it is invalid.
    Void,
    /// The ledger neither consumes the nonce nor charges the fee. Otherwise anyone could replay a
    /// transaction to drain the sender's account.
    Uncharged,
    /// The ledger consumes the nonce and charges the fee, and changes nothing else.
    Charged,
}

/// One entry of the error reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErrorCode {
    /// The stable name that [`Rejection::code`] returns.
    pub code: &'static str,
    /// The first byte of the rejection's encoding.
    pub tag: u8,
    /// The consequence for the block and for the sender's account.
    pub severity: Severity,
    /// A one-sentence description of the condition that causes this error.
    pub description: &'static str,
}

/// Lists every rejection's error code with its description, grouped by severity.
pub const fn codes() -> &'static [ErrorCode] {
    CODES
}

impl std::error::Error for Rejection {}

impl Rejection {
    /// Returns whether the same transaction may be accepted later. This is the case if its nonce is
    /// too high, its sender or sponsor does not exist yet, or a freeze blocks it.
    pub const fn is_premature(&self) -> bool {
        matches!(
            self,
            Self::NonceAhead { .. }
                | Self::UnknownAccount(_)
                | Self::UnknownSponsor(_)
                | Self::Frozen { .. }
        )
    }
}

/// Formats an inclusive range for error messages, such as "at most 5".
fn range(min: u64, max: u64, show: impl Fn(u64) -> String) -> String {
    match (min, max) {
        _ if min == max => format!("exactly {}", show(min)),
        (0, _) => format!("at most {}", show(max)),
        (_, u64::MAX) => format!("at least {}", show(min)),
        _ => format!("between {} and {}", show(min), show(max)),
    }
}

/// Rejects a number, length or count outside `min..=max`.
pub(crate) const fn within(field: Field, found: u64, min: u64, max: u64) -> Result<(), Rejection> {
    if found < min || found > max {
        return Err(Rejection::OutOfBounds {
            field,
            found,
            min,
            max,
        });
    }
    Ok(())
}

impl Capabilities {
    /// Rejects the set unless it contains exactly one known capability.
    pub(crate) fn must_be_one(self) -> Result<(), Rejection> {
        if self.each().count() == 1 && self.is_known() {
            return Ok(());
        }
        Err(Rejection::BadCapability {
            found: self.0,
            known: Self::ALL.0,
        })
    }
}
