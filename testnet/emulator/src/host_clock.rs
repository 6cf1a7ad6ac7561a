//! A model of the time service on a hosted agent's machine.
//!
//! The model is synthetic, because no measured traces exist. Each machine synchronises with a
//! server a few milliseconds away, and path asymmetry causes its error. For reference, chrony
//! achieves a few milliseconds over the internet, and tuned MNTP achieves 25 ms over wireless.

use mesh30k_arrival_core::clock::HostClock;
use mesh30k_arrival_core::hosted::noise;
use mesh30k_ledger::types::AgentClass;
use mesh30k_types::time::round_us;

use super::replay::asymmetry;
use crate::random::{normal, unit};

/// Fraction of personal devices that have no usable time service.
const MISSING_SHARE: f64 = 0.05;
/// Fraction of personal devices that synchronise their clock over a wireless link. These devices
/// have a larger error and report a larger error bound.
const WIRELESS_SHARE: f64 = 0.2;
const WIRELESS_SIGMA_US: f64 = 10_000.0;
const WIRELESS_BOUND_US: u32 = 50_000;
/// Margin added to the error bound. It covers NTP dispersion and the last clock adjustment.
const DISPERSION_US: f64 = 1_000.0;

/// The simulated time service of one machine.
#[derive(Clone, Copy, Debug)]
pub struct HostClockModel {
    says: Option<(i64, u32)>,
}

impl HostClockModel {
    /// Creates the time service of `agent`, derived from `seed`.
    pub fn seeded(seed: u64, agent: u64, class: AgentClass) -> Self {
        let personal = matches!(class, AgentClass::E | AgentClass::F);
        let (low_us, high_us) = if personal {
            (10_000.0, 60_000.0)
        } else {
            (1_000.0, 20_000.0)
        };

        let dice = unit(noise(seed, agent, 0x4057, 1));
        if personal && dice < MISSING_SHARE {
            return Self { says: None };
        }
        if personal && dice < MISSING_SHARE + WIRELESS_SHARE {
            let wrong_us = WIRELESS_SIGMA_US * normal(noise(seed, agent, 0x4057, 3));
            return Self {
                says: Some((round_us(wrong_us), WIRELESS_BOUND_US)),
            };
        }

        let rtt_us = low_us + (high_us - low_us) * unit(noise(seed, agent, 0x4057, 2));
        // The path to the time server differs from the path to the cluster lead, so it has its own
        // asymmetry.
        let wrong_us = rtt_us * asymmetry(seed ^ 0x4057, agent) / 2.0;
        Self {
            says: Some((round_us(wrong_us), (rtt_us / 2.0 + DISPERSION_US) as u32)),
        }
    }

    /// Returns the time service's report, given the clock's true offset `offset_us`.
    pub fn state(&self, offset_us: i64) -> Option<HostClock> {
        self.says.map(|(wrong_us, bound_us)| HostClock {
            offset_us: offset_us.saturating_add(wrong_us),
            bound_us,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_bound_holds_and_few_services_missing() {
        let mut silent = 0;
        for agent in 0..2_000 {
            match HostClockModel::seeded(7, agent, AgentClass::E).state(-40_000) {
                Some(says) => {
                    assert!((says.offset_us + 40_000).unsigned_abs() <= u64::from(says.bound_us))
                }
                None => silent += 1,
            }
        }
        assert!((60..140).contains(&silent), "{silent}");
    }
}
