//! The limits that no vote can change.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::parameters::{Parameter, Parameters};
use crate::rejection::Rejection;
use crate::types::Uftns;

/// Limits on governance that the genesis fixes. No vote can change them.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Constitution {
    /// Maximum that ordinary proposals may pay from the treasury in 90 days. More needs a
    /// constitutional proposal.
    pub treasury_limit: Uftns,
    /// Floor of `quorum_ppm`.
    pub min_quorum_ppm: u64,
    /// Floor of `voting_ms`.
    pub min_voting_ms: u64,
    /// Floor of `timelock_ms`.
    pub min_timelock_ms: u64,
}

impl Default for Constitution {
    /// Returns the lowest floors, which suit only a test network.
    fn default() -> Self {
        Self {
            treasury_limit: Uftns::ftns(1_000),
            min_quorum_ppm: 10_000,
            min_voting_ms: 1_000,
            min_timelock_ms: 0,
        }
    }
}

impl Constitution {
    pub(crate) const KEY: &'static [u8] = b"gC";

    /// Returns the minimum and maximum value of a parameter on this network, inclusive.
    pub fn bounds(&self, parameter: Parameter) -> (u64, u64) {
        let (min, max) = parameter.bounds();
        let floor = match parameter {
            Parameter::QuorumPpm => self.min_quorum_ppm,
            Parameter::VotingMs => self.min_voting_ms,
            Parameter::TimelockMs => self.min_timelock_ms,
            _ => min,
        };
        (min.max(floor), max)
    }
}

impl Parameters {
    /// Checks each value against its bounds, and the values against each other.
    pub fn check(&self, constitution: &Constitution) -> Result<(), Rejection> {
        for (parameter, found) in self.all() {
            let (min, max) = constitution.bounds(parameter);
            if !(min..=max).contains(&found) {
                return Err(Rejection::ParameterBounds {
                    parameter,
                    found,
                    min,
                    max,
                });
            }
        }

        // Each row is a parameter, its minimum, and the parameter that sets this minimum.
        let minimums = [
            (
                Parameter::BaseFeeMax,
                self.get(Parameter::BaseFee),
                Parameter::BaseFee,
            ),
            // An election must fit in a term.
            (
                Parameter::TermMs,
                super::Rules::of(self).longest_ms(),
                Parameter::VotingMs,
            ),
        ];
        for (parameter, min, other) in minimums {
            let found = self.get(parameter);
            if found < min {
                return Err(Rejection::ParameterConflict {
                    parameter,
                    found,
                    min,
                    other,
                });
            }
        }
        Ok(())
    }
}
