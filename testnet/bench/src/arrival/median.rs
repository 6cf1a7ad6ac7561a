//! The median of several runs.

/// Returns the median, or `None` for empty input. For an even count it is the mean of the two
/// middle values.
///
/// An infinite value represents a missing measurement. If the median is infinite, the result is
/// `None`.
pub fn median(samples: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut samples: Vec<f64> = samples.into_iter().collect();
    samples.sort_unstable_by(f64::total_cmp);
    let upper = samples.get(samples.len() / 2)?;
    let lower = samples.get((samples.len() - 1) / 2)?;
    let middle = if upper == lower {
        *upper
    } else {
        f64::midpoint(*lower, *upper)
    };
    middle.is_finite().then_some(middle)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn missing_value_counts_as_worst() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0, f64::INFINITY, 1.0]), Some(3.0));
        assert_eq!(median([3.0, f64::INFINITY, f64::INFINITY]), None);
        assert_eq!(median([4.0, 1.0]), Some(2.5));
    }

    proptest! {
        #[test]
        fn median_splits_values_in_half(mut samples in prop::collection::vec(-1e9_f64..1e9, 1..40), turn in 0_usize..40) {
            let middle = median(samples.iter().copied()).unwrap();
            let below = samples.iter().filter(|value| **value <= middle).count();
            let above = samples.iter().filter(|value| **value >= middle).count();
            prop_assert!(below * 2 >= samples.len() && above * 2 >= samples.len());
            let len = samples.len();
            samples.rotate_left(turn % len);
            prop_assert_eq!(median(samples.iter().copied()), Some(middle));
            if len % 2 == 1 {
                prop_assert!(samples.contains(&middle));
            }
        }
    }
}
