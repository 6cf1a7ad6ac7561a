//! Coverage of a run: every operation kind, each of its relevant outcomes, and every due event.

use mesh30k_ledger::features::governance::ProposalStatus;
use mesh30k_ledger::operation::{AwardEndorsed, Declared, Effect, EmergencySignalled};
use mesh30k_ledger::outcome::DueEvent;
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
        assert!(
            ALL.contains(&label),
            "`{label}` is missing in the list of what is to be reached"
        );
        *self.0.entry(label).or_default() += 1;
    }

    /// Returns the required labels that were never reached.
    pub fn missing(&self) -> Vec<&'static str> {
        ALL.iter()
            .copied()
            .filter(|label| !RARE_LABELS.contains(label) && !self.0.contains_key(label))
            .collect()
    }

    pub fn figures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ALL.iter()
            .map(|label| (*label, self.0.get(label).copied().unwrap_or_default()))
    }
}

/// All coverage labels. The matches below are exhaustive, so a new effect or event does not compile
/// until it has a label.
const ALL: &[&str] = &[
    "payment",
    "escrow opened",
    "escrow cancelled",
    "mandate used again",
    "released by manager",
    "carbon charge capped",
    "false receipt proven",
    "part released",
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
    "bonded",
    "unbonding began",
    "slashed",
    "intensity reported",
    "median limited",
    "live intensity",
    "intensity from the table",
    "location not attested",
    "saving on own node",
    "credits for the whole saving",
    "credits capped",
    "carbon offset",
    "credits transferred",
    "credits retired",
    "emergency signalled",
    "emergency in force",
    "account keys rotated",
    "host key rotated",
    "agent key rotated",
    "anchored",
    "published",
    "listing changed",
    "unlisted",
    "bought",
    "content bought",
    "content bought again",
    "credits bought",
    "ancestor paid",
    "rated",
    "listed agent called",
    "listed program run",
    "royalty paid",
    "award endorsed",
    "award queued",
    "award cancelled",
    "queued award cancelled",
    "deadline paused",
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
    "due: quarter ended",
    "due: dividend paid",
    "due: dividend lapsed",
    "due: unbonded",
    "due: award paid",
];

/// Labels that the generator does not reach reliably yet. There are two causes:
///
/// - Only unauthorised accounts try to rotate host and agent keys.
/// - The treasury rarely runs short between a vote and its execution.
const RARE_LABELS: &[&str] = &[
    "host key rotated",
    "agent key rotated",
    "due: proposal failed",
];

const fn private_only() -> ! {
    panic!("the driver's network is public and has no faucet; see `members::model`")
}

const fn of_effect(effect: &Effect) -> &'static str {
    match effect {
        Effect::Transferred(_) => "payment",
        Effect::EscrowOpened(_) => "escrow opened",
        Effect::PartReleased(_) => "part released",
        Effect::EscrowCancelled(_) => "escrow cancelled",
        Effect::HostRegistered(_) => "host registered",
        Effect::InvitationCreated(_) | Effect::InvitationRevoked(_) | Effect::MemberAdmitted(_) => {
            private_only()
        }
        Effect::MemberRemoved(_) | Effect::ValidatorsSeated(_) | Effect::ValidatorKeyRotated(_) => {
            private_only()
        }
        Effect::FreeWorkRecorded(_) | Effect::FaucetClaimed(_) => private_only(),
        Effect::CanaryReported(_) => panic!("the driver runs no canary; see `governance::canary`"),
        Effect::ReadinessSignalled(_) | Effect::SeatGivenUp(_) => {
            panic!("the driver changes no seats; see `readiness`")
        }
        Effect::ProfileSet(_) => panic!("the driver runs protocol version 1; see `profiles`"),
        Effect::AgentsUpdated(_) => panic!("the driver attaches no agents; see `update_agents`"),
        Effect::Volunteered(_) | Effect::LostSectorReported(_) => {
            panic!("the driver changes no hubs; see `hubs`")
        }
        Effect::Proposed(_) => "proposed",
        Effect::Voted(_) => "voted",
        Effect::ProposalWithdrawn(_) => "proposal withdrawn",
        Effect::VotesDelegated(_) => "votes delegated",
        Effect::FindingAttached(_) => "finding attached",
        Effect::GuardianSignalled(_) => "guardian signalled",
        Effect::VersionSignalled(_) => "version signalled",
        Effect::Frozen(_) => "frozen",
        Effect::Thawed(_) => "thawed",
        Effect::Bonded(_) => "bonded",
        Effect::UnbondingBegan(_) => "unbonding began",
        Effect::Slashed(_) => "slashed",
        Effect::IntensityReported(_) => "intensity reported",
        Effect::CreditsTransferred(_) => "credits transferred",
        Effect::CreditsRetired(_) => "credits retired",
        Effect::EmergencySignalled(EmergencySignalled { until: None, .. }) => "emergency signalled",
        Effect::EmergencySignalled(_) => "emergency in force",
        Effect::AccountKeysRotated(_) => "account keys rotated",
        Effect::HostKeyRotated(_) => "host key rotated",
        Effect::AgentKeyRotated(_) => "agent key rotated",
        Effect::SectorAttested(_) => "anchored",
        Effect::Published(_) => "published",
        Effect::Unlisted(_) => "unlisted",
        Effect::Bought(_) => "bought",
        Effect::Rated(_) => "rated",
        Effect::AwardEndorsed(AwardEndorsed { pays_at: None, .. }) => "award endorsed",
        Effect::AwardEndorsed(_) => "award queued",
        Effect::AwardCanceled(_) => "award cancelled",
        Effect::AddressesChanged(_) => "addresses changed",
        Effect::Declared(Declared {
            in_force: false, ..
        }) => "declared",
        Effect::Declared(Declared { in_force: true, .. }) => "declared, at once in force",
        Effect::Attested(done) => {
            ["attested", "attested, now in force"][done.endorsements.is_majority() as usize]
        }
    }
}

const fn of_event(event: &DueEvent) -> &'static str {
    match event {
        DueEvent::Proposal { status, .. } => match status {
            ProposalStatus::Queued => "due: proposal queued",
            ProposalStatus::Executed => "due: proposal executed",
            ProposalStatus::Failed => "due: proposal failed",
            ProposalStatus::Defeated => "due: proposal defeated",
            _ => panic!(
                "the driver runs no canary and ends before the first election; see `governance`"
            ),
        },
        DueEvent::EscrowRefunded { .. } => "due: escrow refunded",
        DueEvent::FreezeEnded { .. } => "due: freeze ended",
        DueEvent::InstalmentPaid { .. } => {
            panic!("the driver starts no stream; see `governance::kinds`")
        }
        DueEvent::QuarterEnded { .. } => "due: quarter ended",
        DueEvent::DividendPaid { .. } => "due: dividend paid",
        DueEvent::DividendLapsed { .. } => "due: dividend lapsed",
        DueEvent::Unbonded { .. } => "due: unbonded",
        DueEvent::AwardPaid { .. } => "due: award paid",
        // This must never happen, so the label is deliberately missing from `ALL`.
        DueEvent::Failed { .. } => "due: failed",
    }
}
