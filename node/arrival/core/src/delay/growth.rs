//! Growth limit for lead times.
//!
//! An agent's lead time grows by at most 50 % from one event to the next, unless two consecutive
//! events call for a larger increase. This stops one outlier or forged sample from delaying all
//! agents.

/// Maximum factor by which a lead time grows after a single event.
const MAX_GROWTH: f64 = 1.5;

/// Limits the growth of one agent's lead time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LeadTimeLimiter {
    granted_us: f64,
    held_back: bool,
}

impl LeadTimeLimiter {
    /// Applies the growth limit to `wanted_us` and returns the resulting lead time. Both values
    /// assume a work weight of zero.
    pub fn grant(&mut self, wanted_us: f64) -> f64 {
        if !wanted_us.is_finite() || wanted_us < 0.0 {
            return self.granted_us;
        }
        let limit_us = self.granted_us * MAX_GROWTH;
        let has_previous = self.granted_us > 0.0;
        self.held_back = has_previous && wanted_us > limit_us && !self.held_back;
        self.granted_us = if self.held_back { limit_us } else { wanted_us };
        self.granted_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sudden_increase_is_capped_until_confirmed() {
        let mut growth = LeadTimeLimiter::default();
        let granted =
            [100.0, 140.0, 900.0, 900.0, 100.0, 900.0, 120.0].map(|wanted| growth.grant(wanted));
        assert_eq!(granted, [100.0, 140.0, 210.0, 900.0, 100.0, 150.0, 120.0]);
    }

    #[test]
    fn invalid_lead_times_are_ignored() {
        let mut growth = LeadTimeLimiter::default();
        growth.grant(100.0);
        for wanted in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -5.0] {
            assert_eq!(growth.grant(wanted), 100.0);
        }
    }
}
