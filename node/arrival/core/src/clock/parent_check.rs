//! Detects an error in a cluster lead's clock by comparing it with the time services of its agents. The cluster lead is
//! the parent, and the agents are its children.
//!
//! If many agents disagree with the cluster lead in the same direction, the error is in the cluster lead's clock or in
//! its time source.

/// The alarm is raised if more than this fraction of the agents disagree with the cluster lead in the same direction.
const SUSPECT_SHARE: f64 = 0.2;
/// Minimum number of samples needed for an alarm.
const MIN_CHILDREN: usize = 3;
/// An agent disagrees with the cluster lead if their times differ by more than this many standard deviations, plus the
/// error bound of the agent's time service.
const SIGMAS: f64 = 3.0;

/// One agent's measurement of its cluster lead's clock error.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ParentClockSample {
    /// Cluster lead's time minus true time, in microseconds. The agent's time service supplies the true time.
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
    /// Amount to subtract from the cluster lead's time: the median of all samples during an alarm, otherwise zero. An
    /// attacker would need half of the agents to control the median.
    pub error_us: f64,
}

/// Estimates the cluster lead's clock error from its agents' samples.
#[must_use]
pub fn check_parent_clock(samples: &[ParentClockSample]) -> ParentClockCheck {
    let usable: Vec<&ParentClockSample> =
        samples.iter().filter(|s| s.error_us.is_finite() && s.sigma_us.is_finite() && s.bound_us.is_finite()).collect();
    let against = |sign: f64| {
        usable.iter().filter(|s| s.error_us * sign > SIGMAS * s.sigma_us.max(0.0) + s.bound_us.max(0.0)).count()
    };
    let most = against(1.0).max(against(-1.0));
    if usable.len() < MIN_CHILDREN || most as f64 <= SUSPECT_SHARE * usable.len() as f64 {
        return ParentClockCheck::default();
    }
    let mut errors: Vec<f64> = usable.iter().map(|s| s.error_us).collect();
    errors.sort_by(f64::total_cmp);
    let middle = errors.len().checked_div(2).and_then(|at| errors.get(at)).copied().unwrap_or(0.0);
    ParentClockCheck { alarm: true, error_us: middle }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(errors: &[f64]) -> Vec<ParentClockSample> {
        errors.iter().map(|e| ParentClockSample { error_us: *e, sigma_us: 2_000.0, bound_us: 8_000.0 }).collect()
    }

    #[test]
    fn detects_and_measures_shifted_parent_clock() {
        let mut errors: Vec<f64> = (0..30).map(|k| 200_000.0 + f64::from(k % 7) * 1_000.0 - 3_000.0).collect();
        // A fifth of the agents report an extreme false value.
        errors.iter_mut().step_by(5).for_each(|e| *e = -1e12);
        let verdict = check_parent_clock(&samples(&errors));
        assert!(verdict.alarm && (verdict.error_us - 200_000.0).abs() < 3_000.0, "{verdict:?}");
    }

    #[test]
    fn noise_and_few_dishonest_children_raise_no_alarm() {
        let mut errors: Vec<f64> = (0..30).map(|k| f64::from(k % 11) * 2_000.0 - 10_000.0).collect();
        errors.iter_mut().step_by(6).for_each(|e| *e = 500_000.0);
        assert_eq!(check_parent_clock(&samples(&errors)), ParentClockCheck::default());
        assert_eq!(check_parent_clock(&samples(&[9e9, 9e9])), ParentClockCheck::default());
        assert_eq!(check_parent_clock(&samples(&[f64::NAN; 9])), ParentClockCheck::default());
        assert_eq!(check_parent_clock(&[]), ParentClockCheck::default());
    }
}
