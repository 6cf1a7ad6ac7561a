//! The table of all operations and their effects. To add an operation, create a file in its
//! feature's folder and append a line to the table.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::accounts::rotate_key::KeysRotated;
use crate::features::governance::canary;
use crate::features::*;
use crate::types::AccountId;
use crate::working::{Call, ExecError, WorkingState};

macro_rules! operations {
    ($(
        $feature:ident::$file:ident::$operation:ident($op:pat), $name:literal, $weight:expr
        $(=> $($effect:ident $({ $made:ident })?),+)?;
    )*) => {
        $(#[allow(unused_imports, unreachable_pub, reason = "a file may define several operations, \
            so it may be imported more than once")]
        pub use $feature::$file::*;)*

        /// The action that a transaction requests. See each variant's type for details.
        #[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "each variant's type is documented")]
        pub enum Operation {
            $($operation($operation),)*
        }

        /// The result of a successful operation. `Display` gives a one-line summary. See each
        /// variant's type for details.
        #[derive(
            Debug, Clone, PartialEq, Eq, thiserror::Error, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
            JsonSchema,
        )]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "each variant's type is documented")]
        pub enum Effect {
            $($($(
                #[error(transparent)]
                $effect(#[from] $effect),
            )+)?)*
        }

        impl Operation {
            /// Returns the operation's human-readable name.
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$operation(_) => $name,)* }
            }

            /// Returns the operation's weight, a measure of its execution cost. Excludes the fixed
            /// weight that every transaction has. A fee is the weight times the base fee.
            pub fn weight(&self) -> u64 {
                match self { $(Self::$operation($op) => $weight,)* }
            }

            /// Executes the operation. On error, the caller rolls back its writes.
            pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call) -> Result<Effect, ExecError> {
                match self { $(Self::$operation(op) => Ok(op.apply(working, call)?.into()),)* }
            }
        }

        impl Effect {
            /// Returns the ids of any objects created by the operation, for use in later
            /// transactions.
            pub fn created(&self) -> Vec<String> {
                match self { $($($(Self::$effect(_effect) => vec![$(_effect.$made.to_string())?],)+)?)* }
            }
        }
    };
}

// Each line has the form `path, name, weight => effects`. It lists the effect types that were added
// with the operation. A field in braces holds the id of the object that the operation creates.
//
// The order determines the encoding of operations and effects, so append to the table after a
// release.
operations! {
    payments::transfer::Transfer(_), "transfer", 5 => Transferred;
    payments::transfer::BatchTransfer(batch), "batch transfer", (batch.transfers.len() as u64).saturating_mul(3);
    faucet::claim::ClaimFaucet(_), "claim faucet", 10 => FaucetClaimed;

    escrow::open::EscrowOpen(open), "escrow open", open.mandate.as_ref().map_or(0, escrow::Mandate::weight).saturating_add(10) => EscrowOpened { escrow };
    escrow::release::EscrowRelease(_), "escrow release", 30 => PartReleased;
    escrow::cancel::EscrowCancel(_), "escrow cancel", 10 => EscrowCancelled;
    escrow::false_receipt::ProveFalseReceipt(proof), "prove false receipt", (proof.attestations.len() as u64).saturating_mul(10).saturating_add(100);

    market::publish::Publish(publish), "publish", publish.weight() => Published { listing };
    market::publish::Unlist(_), "unlist", 10 => Unlisted;
    market::buy::Buy(_), "buy", 60 => Bought;
    market::rate::Rate(_), "rate", 10 => Rated;
    awards::operations::EndorseAward(_), "endorse award", 20 => AwardEndorsed { award };
    awards::operations::CancelAward(_), "cancel award", 10 => AwardCanceled;

    carbon::report_intensity::ReportIntensity(_), "report intensity", 10 => IntensityReported;
    carbon::credits::TransferCredits(_), "transfer credits", 5 => CreditsTransferred;
    carbon::credits::RetireCredits(_), "retire credits", 5 => CreditsRetired;
    emergency::operations::SignalEmergency(_), "signal emergency", 10 => EmergencySignalled;

    accounts::declare::Declare(_), "declare", 10 => Declared;
    accounts::declare::Attest(_), "attest", 10 => Attested;
    accounts::rotate_key::RotateKey(_), "rotate key", 20 => AccountKeysRotated, HostKeyRotated, AgentKeyRotated, ValidatorKeyRotated;
    topology::register_host::RegisterHost(batch), "register host", (batch.agents.len() as u64).saturating_mul(15).saturating_add(30) => HostRegistered { node };
    topology::addresses::ChangeAddresses(_), "change addresses", 10 => AddressesChanged;
    topology::anchor::AttestSector(anchor), "attest sector", (anchor.away.len() as u64).saturating_mul(3).saturating_add(20) => SectorAttested;
    upgrades::signal::SignalVersion(_), "signal version", 10 => VersionSignalled;
    staking::bond::Bond(_), "bond", 5 => Bonded;
    staking::bond::Unbond(_), "unbond", 10 => UnbondingBegan;
    staking::slash::ProveEquivocation(_), "prove equivocation", 100 => Slashed;

    freeze::operations::Freeze(_), "freeze", 5 => Frozen;
    freeze::operations::Thaw(_), "thaw", 5 => Thawed;
    governance::propose::Propose(propose), "propose", propose.weight() => Proposed { proposal };
    governance::vote::Vote(vote), "vote", vote.weight() => Voted;
    governance::propose::WithdrawProposal(_), "withdraw proposal", 20 => ProposalWithdrawn;
    governance::delegation::DelegateVotes(delegation), "delegate votes", delegation.weight() => VotesDelegated;
    governance::findings::AttachFinding(finding), "attach finding", finding.weight() => FindingAttached;
    governance::guardians::CancelProposal(_), "cancel proposal", 20 => GuardianSignalled;
    governance::emergency::EnactProposal(_), "enact proposal", 20;
    canary::report::ReportCanary(_), "report canary", 10 => CanaryReported;

    members::invite::CreateInvitation(_), "create invitation", 20 => InvitationCreated;
    members::invite::RevokeInvitation(_), "revoke invitation", 10 => InvitationRevoked;
    members::admit::AdmitMember(_), "admit member", 100 => MemberAdmitted { node };
    members::remove::RemoveMember(_), "remove member", 150 => MemberRemoved;
    members::seat::SeatValidators(_), "seat validators", 20 => ValidatorsSeated;
    members::free_work::RecordFreeWork(_), "record free work", 10 => FreeWorkRecorded;

    topology::volunteers::Volunteer(_), "volunteer", 10 => Volunteered;
    topology::lost_sector::ReportLostSector(_), "report lost sector", 30 => LostSectorReported;
    topology::update_agents::UpdateAgents(batch), "update agents", (batch.agents.len() as u64).saturating_mul(3).saturating_add(10) => AgentsUpdated;

    validators::readiness::SignalReady(_), "signal ready", 20 => ReadinessSignalled;
    validators::leave::GiveUpSeat(_), "give up seat", 20 => SeatGivenUp;

    topology::profile::SetProfile(_), "set profile", 10 => ProfileSet;
}

impl Operation {
    /// Returns the recipients of a transfer or batch transfer, in order.
    pub fn receivers(&self) -> impl Iterator<Item = AccountId> {
        let (one, many) = match self {
            Self::Transfer(transfer) => (Some(transfer.to), [].as_slice()),
            Self::BatchTransfer(batch) => (None, batch.transfers.as_slice()),
            _ => (None, [].as_slice()),
        };
        one.into_iter().chain(many.iter().map(|item| item.to))
    }

    /// Returns whether the operation is allowed during a global freeze. Only governance operations,
    /// version signals, evidence of equivocation, reports of lost sectors, address changes,
    /// validator changes, freezes, thaws and the membership operations of a private mesh are
    /// allowed.
    pub const fn passes_global_freeze(&self) -> bool {
        matches!(
            self,
            Self::Propose(_)
                | Self::Vote(_)
                | Self::WithdrawProposal(_)
                | Self::DelegateVotes(_)
                | Self::AttachFinding(_)
                | Self::CancelProposal(_)
                | Self::EnactProposal(_)
                | Self::ReportCanary(_)
                | Self::SignalVersion(_)
                | Self::ProveEquivocation(_)
                | Self::ReportLostSector(_)
                | Self::ChangeAddresses(_)
                | Self::SignalReady(_)
                | Self::GiveUpSeat(_)
                | Self::RotateKey(RotateKey::Validator(_))
                | Self::Freeze(_)
                | Self::Thaw(_)
                | Self::CreateInvitation(_)
                | Self::RevokeInvitation(_)
                | Self::AdmitMember(_)
                | Self::RemoveMember(_)
                | Self::SeatValidators(_)
        )
    }

    /// Returns whether a sponsor may pay this operation's fee. Sponsorship is for new nodes without
    /// funds.
    pub const fn is_sponsorable(&self) -> bool {
        matches!(
            self,
            Self::RegisterHost(_) | Self::ChangeAddresses(_) | Self::UpdateAgents(_)
        )
    }

    /// Returns whether this is a command that needs the operators' signatures, and nothing else.
    pub const fn needs_operators(&self) -> bool {
        matches!(self, Self::Freeze(_) | Self::Thaw(_))
    }

    /// Returns the account that sends this operation when the keys of `own` sign it.
    pub fn sender(&self, own: AccountId) -> AccountId {
        match self {
            Self::Freeze(freeze) => AccountId::of_scope(freeze.scope),
            Self::Thaw(thaw) => AccountId::of_scope(thaw.scope),
            _ => own,
        }
    }
}

impl From<KeysRotated> for Effect {
    fn from(rotated: KeysRotated) -> Self {
        match rotated {
            KeysRotated::Account(effect) => effect.into(),
            KeysRotated::Host(effect) => effect.into(),
            KeysRotated::Agent(effect) => effect.into(),
            KeysRotated::Validator(effect) => effect.into(),
        }
    }
}
