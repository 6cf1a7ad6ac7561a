//! The statistics of a model's answers to questions with known answers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The 97.5th percentile of the normal distribution, for an interval of 95 %.
const Z: f64 = 1.96;
/// A difference is significant if chance gives one as large with at most this probability.
pub const SIGNIFICANCE: f64 = 0.05;
/// With fewer questions, a weak model too often equals a strong one by chance. Such a check does
/// not choose a council.
pub const DECISIVE_QUESTIONS_MIN: usize = 30;

/// Which questions of a set were answered correctly, in the set's order. Its JSON is a string of
/// `0` and `1`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline, extend("pattern" = "^[01]*$"))]
pub struct Marks(Vec<bool>);

/// How the marks for the same questions differ between two checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ScoreChange")]
pub struct Change {
    /// Number of questions that were wrong and are now right.
    pub gained: usize,
    /// Number of questions that were right and are now wrong.
    pub lost: usize,
}

impl Marks {
    /// Returns the number of questions.
    pub const fn questions(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the answer to the question with this index was right.
    pub fn is_right(&self, question: usize) -> bool {
        self.0.get(question) == Some(&true)
    }

    /// Returns the number of right answers.
    pub fn right(&self) -> usize {
        self.0.iter().filter(|is_right| **is_right).count()
    }

    /// Returns the share of right answers, from 0 to 1.
    pub fn accuracy(&self) -> f64 {
        self.right() as f64 / self.questions().max(1) as f64
    }

    /// Returns the ends of the 95 % confidence interval of the accuracy. It is Wilson's score
    /// interval, which also holds for few questions and near 0 or 1.
    pub fn interval(&self) -> [f64; 2] {
        let count = self.questions().max(1) as f64;
        let accuracy = self.accuracy();
        let weight = Z * Z / count;
        let centre = (accuracy + weight / 2.0) / (1.0 + weight);
        let radius = Z * (accuracy * (1.0 - accuracy) / count + weight / (4.0 * count)).sqrt()
            / (1.0 + weight);
        [(centre - radius).max(0.0), (centre + radius).min(1.0)]
    }

    /// Compares these marks with `earlier` ones for the same questions.
    pub fn change_from(&self, earlier: &Self) -> Change {
        let count = |wanted| {
            earlier
                .0
                .iter()
                .zip(&self.0)
                .filter(|pair| *pair == wanted)
                .count()
        };
        Change {
            gained: count((&false, &true)),
            lost: count((&true, &false)),
        }
    }
}

impl Change {
    /// Returns the probability that chance alone gives a difference as large, by McNemar's exact
    /// two-sided test.
    pub fn p_value(self) -> f64 {
        let changed = self.gained.saturating_add(self.lost) as f64;
        // Logarithms keep the binomial terms in range for thousands of questions.
        let mut log_term = -changed * 2_f64.ln();
        let mut tail = 0.0;
        for count in 0..=self.gained.min(self.lost) {
            tail += log_term.exp();
            log_term += ((changed - count as f64) / (count as f64 + 1.0)).ln();
        }
        (2.0 * tail).min(1.0)
    }

    pub fn is_significant(self) -> bool {
        self.p_value() <= SIGNIFICANCE
    }

    /// Returns whether the later check is significantly worse.
    pub fn is_regression(self) -> bool {
        self.lost > self.gained && self.is_significant()
    }
}

impl FromIterator<bool> for Marks {
    fn from_iter<I: IntoIterator<Item = bool>>(marks: I) -> Self {
        Self(marks.into_iter().collect())
    }
}

impl From<Marks> for String {
    fn from(marks: Marks) -> Self {
        marks
            .0
            .into_iter()
            .map(|is_right| if is_right { '1' } else { '0' })
            .collect()
    }
}

impl TryFrom<String> for Marks {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_valid = text.bytes().all(|digit| matches!(digit, b'0' | b'1'));
        is_valid
            .then(|| text.bytes().map(|digit| digit == b'1').collect())
            .ok_or("marks are a string of 0 and 1")
    }
}

/// The accuracy of one model on one set of questions.
#[derive(Clone, Copy, Debug)]
pub struct Measurement<'a> {
    /// An index into the list of models.
    pub model: usize,
    pub set: &'a str,
    pub accuracy: f64,
}

/// Sorts `models` by measured accuracy, best first. They must already be ordered by a heuristic
/// such as size.
///
/// Question sets differ in difficulty, so a model's score is its mean distance from the average on
/// each set that it shares with another model. A model without such a set keeps its position.
pub fn rank<Model: Clone>(models: &mut [Model], measurements: &[Measurement]) {
    let mut leads = BTreeMap::<usize, Vec<f64>>::new();
    for own in measurements
        .iter()
        .filter(|measurement| measurement.model < models.len())
    {
        let on_set: Vec<f64> = measurements
            .iter()
            .filter(|it| it.set == own.set)
            .map(|it| it.accuracy)
            .collect();
        if on_set.len() > 1 {
            leads
                .entry(own.model)
                .or_default()
                .push(own.accuracy - mean(&on_set));
        }
    }

    // The measured models trade places only among themselves.
    let mut ranked: Vec<(f64, Model)> = leads
        .iter()
        .map(|(at, leads)| (mean(leads), models[*at].clone()))
        .collect();
    ranked.sort_by(|(left, _), (right, _)| right.total_cmp(left));
    for (place, (_, model)) in leads.into_keys().zip(ranked) {
        models[place] = model;
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The intervals are from Newcombe (1998), "Two-sided confidence intervals for the single
    /// proportion", table I.
    #[test]
    fn statistics_match_reference_values() {
        for (right, questions, expected) in [(81, 263, [0.2553, 0.3662]), (0, 20, [0.0, 0.1611])] {
            let marks: Marks = (0..questions).map(|number| number < right).collect();
            assert_eq!(
                marks.interval().map(|end| (end * 1e4).round() / 1e4),
                expected
            );
        }
        for (gained, lost, expected) in [
            (0, 0, 1.0),
            (0, 5, 0.0625),
            (2, 10, 0.0386),
            (5_000, 5_000, 1.0),
        ] {
            assert!(
                (Change { gained, lost }.p_value() - expected).abs() < 1e-4,
                "{gained} {lost}"
            );
        }
    }

    #[test]
    fn only_a_significant_loss_is_a_regression() {
        let marks = |text: &str| Marks::try_from(text.to_owned()).unwrap();
        let before = marks("11111111");
        assert!(marks("11000000").change_from(&before).is_regression());
        assert!(!marks("11100000").change_from(&before).is_regression());
        assert!(!before.change_from(&marks("00000000")).is_regression());
    }

    #[test]
    fn easy_set_does_not_lift_a_model_and_unmeasured_ones_keep_their_place() {
        let measured = [
            (0, "hard", 0.3),
            (2, "hard", 0.5),
            (3, "hard", 0.1),
            (3, "easy", 0.9),
            (1, "own", 1.0),
        ];
        let mut models = ["a", "b", "c", "d"];
        rank(
            &mut models,
            &measured.map(|(model, set, accuracy)| Measurement {
                model,
                set,
                accuracy,
            }),
        );
        assert_eq!(models, ["c", "b", "a", "d"]);
    }
}
