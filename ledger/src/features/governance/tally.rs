//! The sums of the votes on a proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Choice;

/// Voting power per choice: uFTNS on a public network, and votes in a private mesh.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Tally {
    /// Number of accounts that cast a vote themselves.
    pub voters: u64,
    /// Power in favour, at face value and including delegated power.
    pub yes: u64,
    /// Power against.
    pub no: u64,
    /// Power that abstained.
    pub abstain: u64,
    /// Role and service bonuses of the yes voters. Zero on the constitutional track.
    pub yes_bonus: u64,
    /// Role and service bonuses of the no voters.
    pub no_bonus: u64,
}

impl Tally {
    /// Returns the power that counts towards the quorum. It excludes bonuses.
    pub const fn turnout(&self) -> u64 {
        self.yes
            .saturating_add(self.no)
            .saturating_add(self.abstain)
    }

    pub(super) const fn add(&mut self, choice: Choice, power: u64, bonus: u64) {
        match choice {
            Choice::Yes => {
                self.yes = self.yes.saturating_add(power);
                self.yes_bonus = self.yes_bonus.saturating_add(bonus);
            }
            Choice::No => {
                self.no = self.no.saturating_add(power);
                self.no_bonus = self.no_bonus.saturating_add(bonus);
            }
            Choice::Abstain => self.abstain = self.abstain.saturating_add(power),
        }
    }
}
