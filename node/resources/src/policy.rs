//! The back-off policy: turns readings and the owner's limits into an offer.
//!
//! The policy backs off at once and returns slowly (hysteresis), so the offer does not flap.

use mesh30k_api::resources::{OfferState, OwnerLimits, Readings, ResourceOffer};
use mesh30k_ledger::types::TimeMs;

/// Cores are offered again after they have been idle for this long.
const RECOVERY_MS: u64 = 10_000;
/// A hot machine accepts jobs again once it is this many degrees below the limit.
const COOLING_C: u32 = 10;

/// The state of the back-off policy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Policy {
    is_hot: bool,
    /// The number of cores that count as used by other programs, and the last time that the load
    /// was that high.
    taken: (u32, TimeMs),
}

impl Policy {
    /// Takes new readings into account, and returns the offer.
    pub(crate) fn offer(
        &mut self,
        readings: &Readings,
        limits: &OwnerLimits,
        now: TimeMs,
    ) -> ResourceOffer {
        // A hot CPU must cool below the limit by a margin, so that the offer does not flap.
        let degrees = readings.temperature_c.unwrap_or(0);
        let resume_c = limits.temperature_c.saturating_sub(COOLING_C);
        self.is_hot = if self.is_hot {
            degrees > resume_c
        } else {
            degrees >= limits.temperature_c
        };

        // A higher load counts at once, and a lower load only after `RECOVERY_MS`.
        let taken = readings.load_millicores.unwrap_or(0).saturating_add(500) / 1_000;
        if taken >= self.taken.0 || now.since_ms(self.taken.1) >= RECOVERY_MS {
            self.taken = (taken, now);
        }
        let taken = self.taken.0;
        let all = readings.machine_cores;
        let idle = all.saturating_sub(taken);

        let (state, slots, reason) = if !limits.is_enabled {
            (
                OfferState::Disabled,
                0,
                "`tasks.enabled` is false".to_owned(),
            )
        } else if limits.back_off_on_battery
            && readings
                .battery
                .is_some_and(|battery| battery.is_discharging)
        {
            let reason = "the machine is on battery; plug it in, or turn off \
                `resources.back_off_on_battery`";
            (OfferState::OnBattery, 0, reason.to_owned())
        } else if limits.back_off_when_hot && self.is_hot {
            let reason = format!(
                "the CPU is at {degrees} °C and has reached the limit of {} °C \
                 (`resources.temperature_c`); jobs are accepted again at {resume_c} °C",
                limits.temperature_c
            );
            (OfferState::Hot, 0, reason)
        } else if limits.back_off_when_busy && taken > 0 && idle < limits.cores {
            let state = if idle == 0 {
                OfferState::Saturated
            } else {
                OfferState::Busy
            };
            (
                state,
                idle.max(1),
                format!("other programs use {} of {all} cores", taken.min(all)),
            )
        } else {
            (
                OfferState::Available,
                limits.cores,
                "all that the owner allows is offered".to_owned(),
            )
        };

        ResourceOffer {
            state,
            slots,
            memory_mib: if slots == 0 { 0 } else { limits.memory_mib },
            reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::resources::Battery;
    use proptest::prelude::*;

    use super::*;

    const LIMITS: OwnerLimits = OwnerLimits {
        is_enabled: true,
        cores: 8,
        memory_mib: 4_096,
        back_off_when_busy: true,
        back_off_when_hot: true,
        back_off_on_battery: true,
        temperature_c: 90,
    };

    fn machine(load_millicores: u32, temperature_c: u32) -> Readings {
        let load_millicores = Some(load_millicores);
        let temperature_c = Some(temperature_c);
        Readings {
            cores: 8,
            machine_cores: 8,
            load_millicores,
            temperature_c,
            ..Readings::default()
        }
    }

    #[test]
    fn cores_are_withdrawn_at_once_and_return_after_a_delay() {
        let mut policy = Policy::default();
        let slots =
            [(0, 400), (2, 3_000), (4, 8_000), (6, 0), (12, 0), (14, 0)].map(|(second, load)| {
                policy
                    .offer(&machine(load, 40), &LIMITS, TimeMs(second * 1_000))
                    .slots
            });
        assert_eq!(slots, [8, 5, 1, 1, 1, 8]);
    }

    #[test]
    fn hot_machine_must_cool_below_the_limit() {
        let mut policy = Policy::default();
        let slots = [89, 90, 81, 80, 89]
            .map(|degrees| policy.offer(&machine(0, degrees), &LIMITS, TimeMs(0)).slots);
        assert_eq!(slots, [8, 0, 0, 8, 8]);
    }

    proptest! {
        #[test]
        fn only_enabled_switches_restrict_the_offer(
            (busy, hot, battery, is_discharging) in any::<(bool, bool, bool, bool)>(),
            cores in 1..=8_u32,
            load in 0..10_000_u32,
            degrees in 0..120_u32,
        ) {
            let limits =
                OwnerLimits { cores, back_off_when_busy: busy, back_off_when_hot: hot, back_off_on_battery: battery, ..LIMITS };
            let readings =
                Readings { battery: Some(Battery { is_discharging, charge_percent: None }), ..machine(load, degrees) };
            let slots = Policy::default().offer(&readings, &limits, TimeMs(0)).slots;
            prop_assert_eq!(slots == 0, (hot && degrees >= 90) || (battery && is_discharging));
            prop_assert!(slots <= cores && (busy || slots == 0 || slots == cores));
        }
    }
}
