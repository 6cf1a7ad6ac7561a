//! Random operations for schedules, bonds and carbon.

use super::Draft;
use super::client::{Client, one};
use super::draw::{amount, small};
use crate::common::{key, prove, region, two_headers, two_votes};
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::emission::Contribution;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Attest, AttestContribution, AttestSaving, Bond, ChangeAddresses, ClaimContribution, ClaimSaving, Declare,
    DeclareHardware, Operation, ReportIntensity, RetireCredits, Schedule, SignalVersion, TransferCredits, Unbond,
    Unschedule,
};
use mesh30k_ledger::types::{AccountId, Hash};
use rand::Rng;
use rand_chacha::ChaCha8Rng;

const DUTIES: [StakeRole; 3] = [StakeRole::Validator, StakeRole::Host, StakeRole::Reviewer];

impl Client {
    pub fn plan(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = Schedule {
            to: crate::common::id_of(&self.random_sender(rng)),
            amount: small(rng),
            times: rng.random_range(0..8),
            first_at: self.now.plus_ms(rng.random_range(0..100_000)),
            every_ms: rng.random_range(59_000..200_000),
            memo: String::new(),
        };
        Draft { from: self.random_sender(rng), op: Operation::Schedule(op) }
    }

    pub fn unplan(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (schedule, owner) = one(&self.schedules, rng)?;
        let from = if rng.random_ratio(1, 10) { self.random_sender(rng) } else { self.owner(&owner)? };
        Some(Draft { from, op: Operation::Unschedule(Unschedule { schedule }) })
    }

    pub fn bond(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = Bond { role: DUTIES[rng.random_range(0..3)], amount: amount(rng) };
        let from = if rng.random_ratio(1, 4) { key(rng.random_range(1..=4)) } else { self.random_sender(rng) };
        Draft { from, op: Operation::Bond(op) }
    }

    pub fn unbond(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (owner, role) = one(&self.bonded, rng)?;
        let op = Unbond { role, amount: amount(rng) };
        Some(Draft { from: self.signer(&owner)?, op: Operation::Unbond(op) })
    }

    /// Returns the key of a user or validator account.
    pub fn signer(&self, id: &AccountId) -> Option<SecretKey> {
        let validator = (1..=4).map(key).find(|key| crate::common::id_of(key) == *id);
        validator.or_else(|| self.owner(id))
    }

    pub fn report(&self, rng: &mut ChaCha8Rng) -> Draft {
        // Stay near the table value. Receipts use that value and must remain above the minimum accepted intensity.
        let op = ReportIntensity { region: region("DE"), mg_per_kwh: rng.random_range(300_000..900_000) };
        let from = if rng.random_ratio(1, 10) { self.random_sender(rng) } else { key(rng.random_range(1..=3)) };
        Draft { from, op: Operation::ReportIntensity(op) }
    }

    pub fn claim_saving(&self, rng: &mut ChaCha8Rng) -> Draft {
        let known = one(&self.savings, rng).filter(|_| rng.random_ratio(1, 10));
        let actual_ug = rng.random_range(0..1_000_000);
        let op = ClaimSaving {
            evidence: known.unwrap_or_else(|| Hash(rng.random())),
            baseline_ug: rng.random_range(0..2_000_000),
            actual_ug,
        };
        Draft { from: self.random_sender(rng), op: Operation::ClaimSaving(op) }
    }

    pub fn attest(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let evidence = one(&self.savings, rng)?;
        let from = if rng.random_ratio(1, 10) { self.random_sender(rng) } else { key(rng.random_range(2..=4)) };
        Some(Draft { from, op: Operation::AttestSaving(AttestSaving { evidence }) })
    }

    pub fn contribute(&self, rng: &mut ChaCha8Rng) -> Draft {
        let known = one(&self.contributions, rng).filter(|_| rng.random_ratio(1, 10));
        // A contribution claim for content usually comes from the content's owner, who then also earns the impact
        // bonus.
        let owned = one(&self.owned, rng).filter(|_| rng.random_ratio(1, 2));
        let (content, owner) = (owned.map(|(content, _)| content), owned.and_then(|(_, owner)| self.signer(&owner)));
        let op = ClaimContribution {
            kind: Contribution::ALL[rng.random_range(0..9)],
            evidence: known.or(content).unwrap_or_else(|| Hash(rng.random())),
            amount: small(rng),
        };
        let from = owner.filter(|_| rng.random_ratio(9, 10)).unwrap_or_else(|| self.random_sender(rng));
        Draft { from, op: Operation::ClaimContribution(op) }
    }

    pub fn move_node(&self, rng: &mut ChaCha8Rng) -> Draft {
        let addresses = vec![format!("/ip4/192.0.2.1/tcp/{}", rng.random_range(1..5_u16))];
        Draft { from: key(rng.random_range(1..=4)), op: Operation::ChangeAddresses(ChangeAddresses { addresses }) }
    }

    pub fn declare_hardware(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = DeclareHardware { embodied_g: rng.random_range(0..2_000_000), lifespan_h: 35_000, slots: 4 };
        Draft { from: key(rng.random_range(1..=4)), op: Operation::DeclareHardware(op) }
    }

    pub fn signal_version(&self, rng: &mut ChaCha8Rng) -> Draft {
        let from = if rng.random_ratio(1, 10) { self.random_sender(rng) } else { key(rng.random_range(1..=4)) };
        Draft { from, op: Operation::SignalVersion(SignalVersion { version: rng.random_range(0..4) }) }
    }

    pub fn declare_or_attest(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        if rng.random_ratio(1, 3) { Some(self.declare_self(rng)) } else { self.attest_other(rng) }
    }

    /// Declares a region or a node's renewable share. The share usually increases, because a decrease needs no
    /// attestation.
    fn declare_self(&self, rng: &mut ChaCha8Rng) -> Draft {
        let is_node = rng.random_ratio(1, 2);
        let from = if is_node { key(rng.random_range(1..=4)) } else { self.random_sender(rng) };
        let what = if is_node {
            Declaration::RenewablePpm(rng.random_range(450_000..700_000))
        } else {
            Declaration::Region(["KE", "DE", "BD"][rng.random_range(0..3)].parse().unwrap())
        };
        Draft { from, op: Operation::Declare(Declare { what, evidence: Hash(rng.random()) }) }
    }

    fn attest_other(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (account, what) = one(&self.declarations, rng)?;
        let from = if rng.random_ratio(1, 10) { self.random_sender(rng) } else { key(rng.random_range(1..=4)) };
        Some(Draft { from, op: Operation::Attest(Attest { account, what }) })
    }

    pub fn acknowledge(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let evidence = one(&self.contributions, rng)?;
        let from = if rng.random_ratio(1, 10) { self.random_sender(rng) } else { key(rng.random_range(2..=4)) };
        Some(Draft { from, op: Operation::AttestContribution(AttestContribution { evidence }) })
    }

    /// Returns a sender that usually holds credits. Otherwise most credit operations would fail.
    fn creditor(&self, rng: &mut ChaCha8Rng) -> SecretKey {
        let known = one(&self.creditors, rng).filter(|_| rng.random_ratio(9, 10));
        known.and_then(|id| self.signer(&id)).unwrap_or_else(|| self.random_sender(rng))
    }

    pub fn move_credits(&self, rng: &mut ChaCha8Rng) -> Draft {
        // Favour workers, because they have to retire credits.
        let to = if rng.random_ratio(1, 4) { key(rng.random_range(1..=4)) } else { self.random_sender(rng) };
        let to = crate::common::id_of(&to);
        let op = TransferCredits { to, amount_ug: rng.random_range(0..300_000) };
        Draft { from: self.creditor(rng), op: Operation::TransferCredits(op) }
    }

    pub fn retire(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = RetireCredits { amount_ug: rng.random_range(0..100_000) };
        Draft { from: self.creditor(rng), op: Operation::RetireCredits(op) }
    }

    /// Occasionally submits evidence of a double vote or double proposal, sometimes for a known offence.
    pub fn offend(&mut self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        if !rng.random_ratio(1, 8) {
            return None;
        }
        self.offences += u64::from(rng.random_ratio(3, 4));
        // Validator 4 never offends, so at least one validator is paid every day.
        let validator = rng.random_range(1..=3_u8);
        let height = self.offences;
        // The height determines the kind of evidence, so a repeated offence produces identical evidence.
        let shown = if height.is_multiple_of(2) { two_votes } else { two_headers };
        Some(Draft { from: self.random_sender(rng), op: prove(shown(self.context, validator, height)) })
    }
}
