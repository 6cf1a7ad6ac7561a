//! Operations: what a transaction may ask for, and what comes of it. A new one is a file in its feature's folder and a line at the end of
//! the table.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::accounts::rotate_key::KeysRotated;
use crate::features::purpose::operations::PurposeJudged;
use crate::features::*;
use crate::types::AccountId;
use crate::working::{Call, Stop, Working};

macro_rules! operations {
    ($(
        $feature:ident::$file:ident::$operation:ident($op:pat), $name:literal, $weight:expr
        $(=> $($effect:ident $({ $made:ident })?),+)?;
    )*) => {
        $(#[allow(unused_imports, unreachable_pub, reason = "a file may have several")]
        pub use $feature::$file::*;)*

        /// What a transaction asks for; each kind is documented where it is defined.
        #[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "each type says what it is")]
        pub enum Operation {
            $($operation($operation),)*
        }

        /// What a transaction did, as a sentence too; each kind is documented where it is defined.
        #[derive(
            Debug, Clone, PartialEq, Eq, thiserror::Error, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
            JsonSchema,
        )]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs, reason = "each type says what it is")]
        pub enum Effect {
            $($($(
                #[error(transparent)]
                $effect(#[from] $effect),
            )+)?)*
        }

        impl Operation {
            /// Its name as operators read it.
            #[must_use]
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$operation(_) => $name,)* }
            }

            /// Work it causes beyond the envelope's, in units the base fee is multiplied by.
            #[must_use]
            pub fn weight(&self) -> u64 {
                match self { $(Self::$operation($op) => $weight,)* }
            }

            /// Carries it out; the caller forgets what it did when it stops.
            pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Effect, Stop> {
                match self { $(Self::$operation(op) => Ok(op.apply(working, call)?.into()),)* }
            }
        }

        impl Effect {
            /// Names of what it made, for whoever refers to it next.
            #[must_use]
            pub fn created(&self) -> Vec<String> {
                match self { $($($(Self::$effect(_effect) => vec![$(_effect.$made.to_string())?],)+)?)* }
            }
        }
    };
}

// Where it is defined, name, weight => what it was the first to have as its effect, with the field that names what was made. The place of both
// is their encoding: they are only ever appended.
operations! {
    payments::transfer::Transfer(_), "transfer", 5 => Transferred;
    payments::transfer::BatchTransfer(batch), "batch transfer", (batch.transfers.len() as u64).saturating_mul(3);
    escrow::open::EscrowOpen(_), "escrow open", 10 => EscrowOpened { escrow };
    escrow::release::EscrowRelease(_), "escrow release", 30 => PartReleased;
    topology::register_host::RegisterHost(batch), "register host", (batch.agents.len() as u64).saturating_mul(15).saturating_add(30) => HostRegistered { node };
    governance::propose::Propose(_), "propose", 50 => Proposed { proposal };
    governance::vote::Vote(_), "vote", 5 => Voted;
    freeze::operations::Freeze(_), "freeze", 5 => Frozen;
    freeze::operations::Thaw(_), "thaw", 5 => Thawed;
    payments::schedule::Schedule(_), "schedule", 20 => Scheduled { schedule };
    payments::schedule::Unschedule(_), "unschedule", 5 => Unscheduled;
    staking::bond::Bond(_), "bond", 5 => Bonded;
    staking::bond::Unbond(_), "unbond", 10 => UnbondingBegan;
    staking::slash::ProveEquivocation(_), "prove equivocation", 100 => Slashed;
    carbon::report_intensity::ReportIntensity(_), "report intensity", 10 => IntensityReported;
    carbon::credits::ClaimSaving(_), "claim saving", 10 => SavingClaimed;
    carbon::credits::AttestSaving(_), "attest saving", 10 => SavingAttested;
    carbon::credits::TransferCredits(_), "transfer credits", 5 => CreditsTransferred;
    carbon::credits::RetireCredits(_), "retire credits", 5 => CreditsRetired;
    escrow::claim::ClaimPart(_), "claim part", 40 => PartClaimed;
    escrow::claim::DisputeClaim(_), "dispute claim", 20 => ClaimDisputed;
    escrow::claim::RuleClaim(_), "rule claim", 40 => ClaimRuled;
    auction::operations::OpenAuction(_), "open auction", 20 => AuctionOpened { auction };
    auction::operations::SealBid(_), "seal bid", 20 => BidSealed;
    auction::operations::OpenBid(_), "open bid", 20 => BidOpened;
    purpose::operations::DeclarePurpose(_), "declare purpose", 10 => PurposeSet;
    purpose::operations::ReclassifyPurpose(_), "reclassify purpose", 10;
    emergency::operations::SignalEmergency(_), "signal emergency", 10 => EmergencySignalled;
    emission::contribution::ClaimContribution(_), "claim contribution", 10 => ContributionClaimed;
    emission::contribution::AttestContribution(_), "attest contribution", 15 => ContributionAttested;
    content::operations::RegisterContent(_), "register content", 30 => ContentRegistered;
    content::operations::BuyUse(_), "buy use", 150 => UseBought;
    content::operations::RateContent(_), "rate content", 10 => ContentRated;
    accounts::rotate_key::RotateKey(_), "rotate key", 20 => AccountKeysRotated, HostKeyRotated;
    // The last effect is one of `RotateKey`, which had it later.
    topology::anchor::Anchor(anchor), "anchor", (anchor.away.len() as u64).saturating_mul(3).saturating_add(20) => Anchored, AgentKeyRotated;
    quota::trade::OfferQuota(_), "offer quota", 10 => QuotaOffered { offer };
    quota::trade::TakeQuota(_), "take quota", 20 => QuotaTaken;
    quota::trade::WithdrawQuota(_), "withdraw quota", 10 => QuotaWithdrawn;
    quota::reserve::ReserveQuota(_), "reserve quota", 10 => QuotaReserved;
    // The last effect is one of `ReclassifyPurpose`, which had it later.
    quota::draw::DrawQuota(_), "draw quota", 150 => QuotaDrawn, PurposeFalse;
    market::listing::CreateListing(_), "create listing", 20 => Listed { listing };
    market::listing::ChangeListing(_), "change listing", 20;
    market::listing::WithdrawListing(_), "withdraw listing", 10 => ListingWithdrawn;
    market::listing::ReviewListing(_), "review listing", 10 => ListingReviewed;
    market::order::PlaceOrder(_), "place order", 20 => Ordered { order };
    market::order::ClaimDelivery(_), "claim delivery", 40;
    market::order::AcceptDelivery(_), "accept delivery", 150 => DeliveryAccepted;
    market::order::RateOrder(_), "rate order", 10 => OrderRated;
    content::royalty::CollectRoyalties(_), "collect royalties", 150 => RoyaltiesCollected;
    topology::hardware::DeclareHardware(_), "declare hardware", 10 => HardwareDeclared;
    accounts::declare::Declare(_), "declare", 10 => Declared;
    accounts::declare::Attest(_), "attest", 10 => Attested;
    topology::addresses::ChangeAddresses(_), "change addresses", 10 => AddressesChanged;
    escrow::cancel::EscrowCancel(_), "escrow cancel", 10 => EscrowCancelled;
    upgrades::signal::SignalVersion(_), "signal version", 10 => VersionSignalled;
}

impl Operation {
    /// The accounts that a payment pays, in order.
    pub fn receivers(&self) -> impl Iterator<Item = AccountId> {
        let (one, many) = match self {
            Self::Transfer(transfer) => (Some(transfer.to), [].as_slice()),
            Self::BatchTransfer(batch) => (None, batch.transfers.as_slice()),
            _ => (None, [].as_slice()),
        };
        one.into_iter().chain(many.iter().map(|item| item.to))
    }

    /// Whether it passes while everything is frozen: governance and operators only.
    #[must_use]
    pub const fn passes_global_freeze(&self) -> bool {
        matches!(self, Self::Propose(_) | Self::Vote(_) | Self::SignalVersion(_) | Self::Freeze(_) | Self::Thaw(_))
    }

    /// Whether somebody else may pay for it: a newcomer owns nothing.
    #[must_use]
    pub const fn is_sponsorable(&self) -> bool {
        matches!(self, Self::RegisterHost(_) | Self::ChangeAddresses(_))
    }

    /// Whether operators sign it too.
    #[must_use]
    pub const fn needs_operators(&self) -> bool {
        matches!(self, Self::Freeze(_) | Self::Thaw(_))
    }
}

impl From<KeysRotated> for Effect {
    fn from(rotated: KeysRotated) -> Self {
        match rotated {
            KeysRotated::Account(effect) => effect.into(),
            KeysRotated::Host(effect) => effect.into(),
            KeysRotated::Agent(effect) => effect.into(),
        }
    }
}

impl From<PurposeJudged> for Effect {
    fn from(judged: PurposeJudged) -> Self {
        match judged {
            PurposeJudged::Set(effect) => effect.into(),
            PurposeJudged::False(effect) => effect.into(),
        }
    }
}
