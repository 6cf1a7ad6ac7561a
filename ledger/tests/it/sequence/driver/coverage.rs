//! Coverage of a run: every operation kind, each of its relevant outcomes, and every due event.

use mesh30k_ledger::features::emission::Contribution;
use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::features::market::Safety;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::{
    Attested, Declared, Effect, EmergencySignalled, ListingReviewed, PartReleased, QuotaReserved, QuotaTaken,
    SavingAttested,
};
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::types::Uftns;
use std::collections::BTreeMap;

/// A run of this many steps must reach full coverage with any seed.
pub const COMPLETE_AFTER: u64 = 25_000;

/// Maps each coverage label to its hit count.
#[derive(Default)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub fn on_executed(&mut self, effect: &Effect) {
        self.count(of_effect(effect));
    }

    pub fn fell_due(&mut self, event: &DueEvent) {
        self.count(of_event(event));
    }

    /// Records a case that only the auditor can recognise.
    pub fn learned(&mut self, label: &'static str) {
        self.count(label);
    }

    fn count(&mut self, label: &'static str) {
        assert!(ALL.contains(&label), "`{label}` is missing in the list of what is to be reached");
        *self.0.entry(label).or_default() += 1;
    }

    /// Returns the required labels that were never reached.
    pub fn missing(&self) -> Vec<&'static str> {
        ALL.iter().copied().filter(|label| !RARE_LABELS.contains(label) && !self.0.contains_key(label)).collect()
    }

    pub fn figures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ALL.iter().map(|label| (*label, self.0.get(label).copied().unwrap_or_default()))
    }
}

/// All coverage labels. The matches below are exhaustive, so a new effect or event does not compile until it has a
/// label.
const ALL: &[&str] = &[
    "payment",
    "escrow opened",
    "escrow cancelled",
    "escrow delegated",
    "mandate used again",
    "released by manager",
    "price capped by quota",
    "carbon charge capped",
    "false receipt proven",
    "part released",
    "credits withheld",
    "host registered",
    "proposed",
    "voted",
    "proposal withdrawn",
    "votes delegated",
    "finding attached",
    "guardian signalled",
    "version signalled",
    "frozen",
    "thawed",
    "scheduled",
    "unscheduled",
    "bonded",
    "unbonding began",
    "slashed",
    "intensity reported",
    "saving claimed",
    "saving attested",
    "credits issued",
    "credits transferred",
    "credits retired",
    "auction opened",
    "bid sealed",
    "bid opened",
    "purpose set",
    "emergency signalled",
    "emergency in force",
    "contribution claimed",
    "contribution attested",
    "content registered",
    "use bought",
    "content rated",
    "account keys rotated",
    "host key rotated",
    "agent key rotated",
    "anchored",
    "purpose found false",
    "quota offered",
    "quota bought",
    "quota borrowed",
    "quota withdrawn",
    "quota reserved",
    "quota set free",
    "quota drawn",
    "listed",
    "listing withdrawn",
    "listing reviewed",
    "listing found unsafe",
    "ordered",
    "delivery accepted",
    "order rated",
    "royalty set aside",
    "royalties collected",
    "hardware declared",
    "addresses changed",
    "declared",
    "declared, at once in force",
    "attested",
    "attested, now in force",
    "due: proposal queued",
    "due: proposal executed",
    "due: proposal defeated",
    "due: proposal failed",
    "due: escrow refunded",
    "due: freeze ended",
    "due: schedule paid",
    "due: auction won",
    "due: auction without winner",
    "due: quarter ended",
    "due: dividend paid",
    "due: dividend lapsed",
    "due: unbonded",
    "due: quota returned",
    "due: quota draw ended",
    "due: listing ended",
    "due: seat paid",
    "due: host paid",
    "order served as expected",
    "order served unexpectedly",
];

/// Labels that the generator does not reach reliably yet. There are two causes:
///
/// - Only unauthorised accounts try to rotate host and agent keys.
/// - The treasury rarely runs short between a vote and its execution.
const RARE_LABELS: &[&str] = &["host key rotated", "agent key rotated", "due: proposal failed"];

const fn private_only() -> ! {
    panic!("the driver's network is public and has no faucet; see `members::model`")
}

const fn of_price(price: &Price) -> &'static str {
    match price {
        Price { withheld: Uftns(1..), .. } => "credits withheld",
        Price { royalty: Uftns(1..), .. } => "royalty set aside",
        _ => "part released",
    }
}

const fn of_effect(effect: &Effect) -> &'static str {
    match effect {
        Effect::Transferred(_) => "payment",
        Effect::EscrowOpened(_) => "escrow opened",
        Effect::PartReleased(PartReleased { price, .. }) => of_price(price),
        Effect::EscrowCancelled(_) => "escrow cancelled",
        Effect::EscrowDelegated(_) => "escrow delegated",
        Effect::HostRegistered(_) => "host registered",
        Effect::InvitationCreated(_) | Effect::InvitationRevoked(_) | Effect::MemberAdmitted(_) => private_only(),
        Effect::MemberRemoved(_) | Effect::ValidatorsSeated(_) | Effect::ValidatorKeyRotated(_) => private_only(),
        Effect::OwnWorkRecorded(_) | Effect::FaucetClaimed(_) => private_only(),
        Effect::CanaryReported(_) => panic!("the driver runs no canary; see `governance::canary`"),
        Effect::Proposed(_) => "proposed",
        Effect::Voted(_) => "voted",
        Effect::ProposalWithdrawn(_) => "proposal withdrawn",
        Effect::VotesDelegated(_) => "votes delegated",
        Effect::FindingAttached(_) => "finding attached",
        Effect::GuardianSignalled(_) => "guardian signalled",
        Effect::VersionSignalled(_) => "version signalled",
        Effect::Frozen(_) => "frozen",
        Effect::Thawed(_) => "thawed",
        Effect::Scheduled(_) => "scheduled",
        Effect::Unscheduled(_) => "unscheduled",
        Effect::Bonded(_) => "bonded",
        Effect::UnbondingBegan(_) => "unbonding began",
        Effect::Slashed(_) => "slashed",
        Effect::IntensityReported(_) => "intensity reported",
        Effect::SavingClaimed(_) => "saving claimed",
        Effect::SavingAttested(SavingAttested { issued_ug: 0, .. }) => "saving attested",
        Effect::SavingAttested(_) => "credits issued",
        Effect::CreditsTransferred(_) => "credits transferred",
        Effect::CreditsRetired(_) => "credits retired",
        Effect::AuctionOpened(_) => "auction opened",
        Effect::BidSealed(_) => "bid sealed",
        Effect::BidOpened(_) => "bid opened",
        Effect::PurposeSet(_) => "purpose set",
        Effect::EmergencySignalled(EmergencySignalled { until: None, .. }) => "emergency signalled",
        Effect::EmergencySignalled(_) => "emergency in force",
        Effect::ContributionClaimed(_) => "contribution claimed",
        Effect::ContributionAttested(_) => "contribution attested",
        Effect::ContentRegistered(_) => "content registered",
        Effect::UseBought(_) => "use bought",
        Effect::ContentRated(_) => "content rated",
        Effect::AccountKeysRotated(_) => "account keys rotated",
        Effect::HostKeyRotated(_) => "host key rotated",
        Effect::AgentKeyRotated(_) => "agent key rotated",
        Effect::SectorAttested(_) => "anchored",
        Effect::PurposeFalse(_) => "purpose found false",
        Effect::QuotaOffered(_) => "quota offered",
        Effect::QuotaTaken(QuotaTaken { until: None, .. }) => "quota bought",
        Effect::QuotaTaken(_) => "quota borrowed",
        Effect::QuotaWithdrawn(_) => "quota withdrawn",
        Effect::QuotaReserved(QuotaReserved { units: 0, .. }) => "quota set free",
        Effect::QuotaReserved(_) => "quota reserved",
        Effect::QuotaDrawn(_) => "quota drawn",
        Effect::Listed(_) => "listed",
        Effect::ListingWithdrawn(_) => "listing withdrawn",
        Effect::ListingReviewed(ListingReviewed { safety: Safety::Unsafe, .. }) => "listing found unsafe",
        Effect::ListingReviewed(_) => "listing reviewed",
        Effect::Ordered(_) => "ordered",
        Effect::DeliveryAccepted(_) => "delivery accepted",
        Effect::OrderRated(_) => "order rated",
        Effect::RoyaltiesCollected(_) => "royalties collected",
        Effect::HardwareDeclared(_) => "hardware declared",
        Effect::AddressesChanged(_) => "addresses changed",
        Effect::Declared(Declared { in_force: false, .. }) => "declared",
        Effect::Declared(Declared { in_force: true, .. }) => "declared, at once in force",
        Effect::Attested(Attested { in_force, .. }) => ["attested", "attested, now in force"][*in_force as usize],
    }
}

const fn of_event(event: &DueEvent) -> &'static str {
    match event {
        DueEvent::Proposal { status, .. } => match status {
            ProposalStatus::Queued => "due: proposal queued",
            ProposalStatus::Executed => "due: proposal executed",
            ProposalStatus::Failed => "due: proposal failed",
            ProposalStatus::Defeated => "due: proposal defeated",
            _ => panic!("the driver runs no canary and ends before the first election; see `governance`"),
        },
        DueEvent::EscrowRefunded { .. } => "due: escrow refunded",
        DueEvent::FreezeEnded { .. } => "due: freeze ended",
        DueEvent::SchedulePaid { .. } => "due: schedule paid",
        DueEvent::AuctionClosed { winner: Some(_), .. } => "due: auction won",
        DueEvent::AuctionClosed { winner: None, .. } => "due: auction without winner",
        DueEvent::QuarterEnded { .. } => "due: quarter ended",
        DueEvent::DividendPaid { .. } => "due: dividend paid",
        DueEvent::DividendLapsed { .. } => "due: dividend lapsed",
        DueEvent::Unbonded { .. } => "due: unbonded",
        DueEvent::QuotaReturned { .. } => "due: quota returned",
        DueEvent::QuotaDrawEnded { .. } => "due: quota draw ended",
        DueEvent::ListingEnded { .. } => "due: listing ended",
        DueEvent::EmissionPaid { kind: Contribution::Hosting, .. } => "due: host paid",
        DueEvent::EmissionPaid { .. } => "due: seat paid",
        // This must never happen, so the label is deliberately missing from `ALL`.
        DueEvent::Failed { .. } => "due: failed",
    }
}
