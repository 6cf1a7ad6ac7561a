//! Detects an error in a cluster lead's clock by comparing it with the time services of its agents.
//! The cluster lead is the parent, and the agents are its children.
//!
//! If many agents disagree with the cluster lead in the same direction, the error is in the cluster
//! lead's clock or in its time source.
//!
//! Without time services, the cluster lead takes the median of its hosts' mesh time. Each host
//! measures mesh time over its own paths, so the median removes most of the error that path
//! asymmetry causes.

/// The alarm is raised if more than this fraction of the agents disagree with the cluster lead in
/// the same direction.
const SUSPECT_SHARE: f64 = 0.2;
/// Minimum number of samples needed for an alarm.
const MIN_CHILDREN: usize = 3;
/// An agent disagrees with the cluster lead if their times differ by more than this many standard
/// deviations, plus the error bound of the agent's time service.
const SIGMAS: f64 = 3.0;
/// Largest difference in mesh time between a host and its cluster lead that counts as path
/// asymmetry.
const MESH_TIME_GAP_MAX_US: f64 = 25_000.0;

/// One agent's measurement of its cluster lead's clock error.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ParentClockSample {
    /// Cluster lead's time minus true time, in microseconds. The agent's time service supplies the
    /// true time.
    pub error_us: f64,
    /// Standard deviation of the agent's clock offset, as estimated by the cluster lead.
    pub sigma_us: f64,
    /// Error bound of the agent's time service.
    pub bound_us: f64,
}

/// The cluster lead's clock error, estimated from the samples of all its agents.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ParentClockCheck {
    /// Set if more than a fifth of the agents disagree with the cluster lead in the same direction.
    pub alarm: bool,
    /// Amount to subtract from the cluster lead's time. During an alarm, it is the median of all
    /// samples. An attacker would need half of the agents to control the median.
    pub error_us: f64,
}

/// Estimates the cluster lead's clock error from its agents' samples. Without an alarm, the error
/// is zero.
pub fn check_parent_clock(samples: &[ParentClockSample]) -> ParentClockCheck {
    let usable: Vec<&ParentClockSample> = samples
        .iter()
        .filter(|s| s.error_us.is_finite() && s.sigma_us.is_finite() && s.bound_us.is_finite())
        .collect();

    let against = |sign: f64| {
        usable
            .iter()
            .filter(|s| s.error_us * sign > SIGMAS * s.sigma_us.max(0.0) + s.bound_us.max(0.0))
            .count()
    };
    let most = against(1.0).max(against(-1.0));
    if usable.len() < MIN_CHILDREN || most as f64 <= SUSPECT_SHARE * usable.len() as f64 {
        return ParentClockCheck::default();
    }

    let mut errors: Vec<f64> = usable.iter().map(|s| s.error_us).collect();
    errors.sort_by(f64::total_cmp);
    let middle = errors
        .len()
        .checked_div(2)
        .and_then(|at| errors.get(at))
        .copied()
        .unwrap_or(0.0);
    ParentClockCheck {
        alarm: true,
        error_us: middle,
    }
}

/// Returns the cluster lead's clock minus the median of its own and its hosts' mesh time, in
/// microseconds.
///
/// `errors_us` has one entry per host: the cluster lead's clock minus that host's mesh time. A
/// missing or implausible entry counts as zero. The result is therefore zero unless most of the
/// clocks differ in the same direction.
pub fn median_parent_error_us(errors_us: impl Iterator<Item = Option<f64>>) -> f64 {
    let mut errors_us: Vec<f64> = errors_us
        .map(|error_us| {
            error_us
                .filter(|us| us.abs() <= MESH_TIME_GAP_MAX_US)
                .unwrap_or(0.0)
        })
        .chain([0.0])
        .collect();
    errors_us.sort_by(f64::total_cmp);

    let middle = |count: usize| errors_us.get(count / 2).copied().unwrap_or(0.0);
    // Of two middle values, take the one that is closer to zero.
    middle(errors_us.len().saturating_sub(1))
        .max(0.0)
        .min(middle(errors_us.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(errors: &[f64]) -> Vec<ParentClockSample> {
        errors
            .iter()
            .map(|e| ParentClockSample {
                error_us: *e,
                sigma_us: 2_000.0,
                bound_us: 8_000.0,
            })
            .collect()
    }

    #[test]
    fn detects_and_measures_shifted_parent_clock() {
        let mut errors: Vec<f64> = (0..30)
            .map(|k| 200_000.0 + f64::from(k % 7) * 1_000.0 - 3_000.0)
            .collect();
        // A fifth of the agents report an extreme false value.
        for e in errors.iter_mut().step_by(5) {
            *e = -1e12;
        }
        let verdict = check_parent_clock(&samples(&errors));
        assert!(
            verdict.alarm && (verdict.error_us - 200_000.0).abs() < 3_000.0,
            "{verdict:?}"
        );
    }

    #[test]
    fn median_needs_majority_that_includes_parent_and_silent_hosts() {
        let median = |errors_us: &[Option<f64>]| median_parent_error_us(errors_us.iter().copied());
        assert_eq!(median(&[]), 0.0);
        assert_eq!(median(&[Some(-9e3)]), 0.0);
        assert_eq!(median(&[Some(9e3), Some(7e3), None]), 0.0);
        assert_eq!(
            median(&[Some(f64::NAN), Some(f64::INFINITY), Some(30e3)]),
            0.0
        );
        assert_eq!(median(&[Some(9e3), Some(7e3), Some(8e3)]), 7e3);
        assert_eq!(median(&[Some(-9e3), Some(-7e3), Some(-8e3)]), -7e3);
    }

    #[test]
    fn noise_and_few_dishonest_children_raise_no_alarm() {
        let mut errors: Vec<f64> = (0..30)
            .map(|k| f64::from(k % 11) * 2_000.0 - 10_000.0)
            .collect();
        for e in errors.iter_mut().step_by(6) {
            *e = 500_000.0;
        }
        assert_eq!(
            check_parent_clock(&samples(&errors)),
            ParentClockCheck::default()
        );
        assert_eq!(
            check_parent_clock(&samples(&[9e9, 9e9])),
            ParentClockCheck::default()
        );
        assert_eq!(
            check_parent_clock(&samples(&[f64::NAN; 9])),
            ParentClockCheck::default()
        );
        assert_eq!(check_parent_clock(&[]), ParentClockCheck::default());
    }
}
