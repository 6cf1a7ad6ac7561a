//! Random operations for bonds and carbon.

use super::Draft;
use super::client::{Client, latest, one};
use super::draw::amount;
use crate::common::{id_of, key, operator, prove, region, two_headers, two_votes};
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{
    Attest, Bond, ChangeAddresses, Declare, Operation, ReportIntensity, RetireCredits,
    SignalEmergency, SignalVersion, TransferCredits, Unbond,
};
use mesh30k_ledger::types::{AccountId, Disaster, Hardware, Hash, Purpose};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

const DUTIES: [StakeRole; 3] = [StakeRole::Validator, StakeRole::Host, StakeRole::Reviewer];
/// A country of the table, a country that is not in it, and a zone of the latter.
const ZONES: [&str; 3] = ["DE", "US", "US-CAL-CISO"];

impl Client {
    pub fn bond(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = Bond {
            role: DUTIES[rng.random_range(0..3)],
            amount: amount(rng),
        };
        let from = if rng.random_ratio(1, 4) {
            key(rng.random_range(1..=4))
        } else {
            self.random_sender(rng)
        };
        Draft {
            from,
            op: Operation::Bond(op),
        }
    }

    pub fn unbond(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (owner, role) = one(&self.bonded, rng)?;
        let op = Unbond {
            role,
            amount: amount(rng),
        };
        Some(Draft {
            from: self.signer(&owner)?,
            op: Operation::Unbond(op),
        })
    }

    /// Returns the key of a user or validator account.
    pub fn signer(&self, id: &AccountId) -> Option<SecretKey> {
        let validator = (1..=4).map(key).find(|key| id_of(key) == *id);
        validator.or_else(|| self.owner(id))
    }

    pub fn report(&self, rng: &mut ChaCha8Rng) -> Draft {
        let zone = ZONES[rng.random_range(0..3)].parse().unwrap();
        let mg_per_kwh = rng.random_range(0..1_200_000);
        let op = ReportIntensity { zone, mg_per_kwh };
        let from = if rng.random_ratio(1, 10) {
            self.random_sender(rng)
        } else {
            key(rng.random_range(1..=3))
        };
        Draft {
            from,
            op: Operation::ReportIntensity(op),
        }
    }

    pub fn signal(&self, rng: &mut ChaCha8Rng) -> Draft {
        let until = rng
            .random_ratio(3, 4)
            .then(|| self.now.plus_ms(rng.random_range(0..300_000)));
        let op = SignalEmergency {
            region: region("BD"),
            kind: Disaster::Flood,
            until,
        };
        Draft {
            from: key(rng.random_range(1..=4)),
            op: Operation::SignalEmergency(op),
        }
    }

    pub fn move_node(&self, rng: &mut ChaCha8Rng) -> Draft {
        let addresses = vec![format!("/ip4/192.0.2.1/tcp/{}", rng.random_range(1..5_u16))];
        Draft {
            from: key(rng.random_range(1..=4)),
            op: Operation::ChangeAddresses(ChangeAddresses { addresses }),
        }
    }

    pub fn signal_version(&self, rng: &mut ChaCha8Rng) -> Draft {
        let from = if rng.random_ratio(1, 10) {
            self.random_sender(rng)
        } else {
            key(rng.random_range(1..=4))
        };
        Draft {
            from,
            op: Operation::SignalVersion(SignalVersion {
                version: rng.random_range(0..4),
            }),
        }
    }

    /// Makes a declaration. Only nodes 1 and 2 declare a zone, so that the others can lose their
    /// attested location.
    pub fn declare(&self, rng: &mut ChaCha8Rng) -> Draft {
        let place = Declaration::Region(region(["KE", "DE", "DE", "BD"][rng.random_range(0..4)]));
        let hardware = Hardware {
            embodied_g: rng.random_range(0..2_000_000),
            lifespan_h: 35_000,
            slots: 4,
        };
        let node = key(rng.random_range(1..=4));
        let (from, what) = match rng.random_range(0..8) {
            0..2 => (
                node,
                Declaration::RenewablePpm(rng.random_range(300_000..700_000)),
            ),
            2 => (
                key(rng.random_range(1..=2)),
                Declaration::Zone(ZONES[rng.random_range(0..3)].parse().unwrap()),
            ),
            3 => (node, Declaration::Hardware(hardware)),
            4 => (node, place),
            5 => (
                self.random_sender(rng),
                Declaration::Purpose(Purpose::ALL[rng.random_range(0..9)]),
            ),
            _ => (self.random_sender(rng), place),
        };
        Draft {
            from,
            op: Operation::Declare(Declare {
                what,
                evidence: Hash(rng.random()),
            }),
        }
    }

    pub fn attest(&self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        let (account, what) = latest(&self.declarations, rng)?;
        Some(Draft {
            from: self.reviewer(rng),
            op: Operation::Attest(Attest { account, what }),
        })
    }

    /// Returns one of the five reviewers, or sometimes another account.
    pub fn reviewer(&self, rng: &mut ChaCha8Rng) -> SecretKey {
        match rng.random_range(0..=10) {
            0 => self.random_sender(rng),
            1..=2 => operator(),
            _ => key(rng.random_range(1..=4)),
        }
    }

    /// Returns a sender that usually holds credits. Otherwise most credit operations would fail.
    fn creditor(&self, rng: &mut ChaCha8Rng) -> SecretKey {
        let known = one(&self.creditors, rng).filter(|_| rng.random_ratio(9, 10));
        known
            .and_then(|id| self.signer(&id))
            .unwrap_or_else(|| self.random_sender(rng))
    }

    pub fn move_credits(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = TransferCredits {
            to: id_of(&self.random_sender(rng)),
            amount_ug: rng.random_range(0..5_000),
        };
        Draft {
            from: self.creditor(rng),
            op: Operation::TransferCredits(op),
        }
    }

    pub fn retire(&self, rng: &mut ChaCha8Rng) -> Draft {
        let op = RetireCredits {
            amount_ug: rng.random_range(0..10_000),
        };
        Draft {
            from: self.creditor(rng),
            op: Operation::RetireCredits(op),
        }
    }

    /// Occasionally submits evidence of a double vote or double proposal, sometimes for a known
    /// offence.
    pub fn offend(&mut self, rng: &mut ChaCha8Rng) -> Option<Draft> {
        if !rng.random_ratio(1, 8) {
            return None;
        }
        self.offences += u64::from(rng.random_ratio(3, 4));
        // Validator 4 never offends, so at least one validator is paid every day.
        let validator = rng.random_range(1..=3_u8);
        let height = self.offences;
        // The height determines the kind of evidence, so a repeated offence produces identical
        // evidence.
        let shown = if height.is_multiple_of(2) {
            two_votes
        } else {
            two_headers
        };
        Some(Draft {
            from: self.random_sender(rng),
            op: prove(shown(self.context, validator, height)),
        })
    }
}
