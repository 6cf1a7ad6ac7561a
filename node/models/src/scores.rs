//! The stored results of `mesh30k model check`.
//!
//! Only this node's owner adds scores. A host's claim about its own model never counts as a
//! measurement.

use std::path::PathBuf;
use std::sync::Arc;

use mesh30k_api::scores::{QUESTIONS_MAX, ScoreRequest, ScoreRow};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::private_file;
use mesh30k_tasks_core::models::ModelAddress;
use mesh30k_types::failure::Failure;
use parking_lot::Mutex;

/// A new score beyond this number replaces the oldest.
const ROWS_MAX: usize = 512;
/// An alert ends this long after its check, because a model that was removed cannot be checked
/// again.
const ALERT_MS: u64 = 7 * 24 * 3_600_000;

/// The latest score of each model on each set. Clones share the same state.
#[derive(Clone)]
pub struct Scores(Arc<Shared>);

struct Shared {
    /// Its lock makes writers take turns, while requests keep reading `rows`.
    path: Mutex<PathBuf>,
    rows: Mutex<Arc<[ScoreRow]>>,
}

impl Scores {
    /// Reads the scores in the file at `path`. A damaged file is moved aside, because a check can
    /// be repeated.
    pub fn open(path: PathBuf) -> Self {
        let rows: Vec<ScoreRow> = private_file::load_or_move_aside(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "the scores of the models are lost; run `mesh30k model check` again");
            Vec::new()
        });
        Self(Arc::new(Shared {
            path: Mutex::new(path),
            rows: Mutex::new(rows.into()),
        }))
    }

    /// Returns all scores, the oldest first.
    pub fn rows(&self) -> Arc<[ScoreRow]> {
        Arc::clone(&self.0.rows.lock())
    }

    /// Describes each recent score that is significantly worse than its baseline.
    pub fn alerts(&self, now: TimeMs) -> Vec<String> {
        self.rows()
            .iter()
            .filter(|row| now.since_ms(row.checked) < ALERT_MS)
            .filter_map(ScoreRow::regression)
            .collect()
    }

    /// Stores a score durably, and returns its row. The set's scores for other questions are
    /// deleted. This blocks.
    ///
    /// # Errors
    /// Fails if the score is invalid, or the file cannot be written.
    pub fn record(&self, request: ScoreRequest, now: TimeMs) -> Result<ScoreRow, Failure> {
        let count = request.score.marks.questions();
        if !(1..=QUESTIONS_MAX).contains(&count) {
            return Err(Failure::invalid(format!(
                "a set has 1 to {QUESTIONS_MAX} questions, not {count}"
            )));
        }
        if request.score.model.parse::<ModelAddress>().is_err() {
            return Err(Failure::invalid(format!(
                "`{:.80}` is not a valid model name",
                request.score.model
            )));
        }
        let path = self.0.path.lock();
        let mut rows = self.rows().to_vec();
        let row = insert(&mut rows, request, now);
        private_file::save(&path, &rows).map_err(|error| Failure::internal(error.to_string()))?;
        *self.0.rows.lock() = rows.into();
        Ok(row)
    }
}

fn insert(
    rows: &mut Vec<ScoreRow>,
    ScoreRequest { score, is_baseline }: ScoreRequest,
    now: TimeMs,
) -> ScoreRow {
    rows.retain(|row| row.score.set != score.set || row.score.questions == score.questions);
    let earlier = rows
        .extract_if(.., |row| {
            row.score.set == score.set && row.score.model == score.model
        })
        .last();
    // The baseline does not follow a score downwards, so many small losses add up to an alert.
    let is_kept = |row: &ScoreRow| {
        let change = score.marks.change_from(&row.baseline);
        !is_baseline && (change.is_regression() || !change.is_significant())
    };
    let baseline = earlier
        .filter(is_kept)
        .map_or_else(|| score.marks.clone(), |row| row.baseline);
    let row = ScoreRow {
        score,
        checked: now,
        baseline,
    };
    rows.drain(..rows.len().saturating_sub(ROWS_MAX - 1));
    rows.push(row.clone());
    row
}

#[cfg(test)]
pub(crate) mod tests {
    use mesh30k_api::scores::Score;
    use mesh30k_ledger::types::{Hash, Uftns};

    use super::*;

    /// Returns the score of a model that answers the first `right` of 100 questions.
    pub(crate) fn score(set: &str, model: &str, right: usize) -> Score {
        Score {
            set: set.parse().unwrap(),
            questions: Hash::of(b"questions"),
            model: model.to_owned(),
            file: None,
            marks: (0..100).map(|number| number < right).collect(),
            wall_ms: 0,
            tokens: 0,
            cost_uftns: Uftns::ZERO,
            carbon_ug: 0,
        }
    }

    #[test]
    fn alert_follows_small_losses_and_stays_until_it_is_accepted() {
        let mut rows = Vec::new();
        let checks = [
            (50, false),
            (90, false),
            (87, false),
            (84, false),
            (84, false),
            (84, true),
            (83, false),
        ];
        let alerts = checks.map(|(right, is_baseline)| {
            let request = ScoreRequest {
                score: score("sums", "m", right),
                is_baseline,
            };
            insert(&mut rows, request, TimeMs(0)).regression().is_some()
        });
        assert_eq!(alerts, [false, false, false, true, true, false, false]);
    }

    #[test]
    fn other_questions_replace_the_set_and_scores_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let scores = Scores::open(dir.path().join("scores"));
        let edited = Score {
            questions: Hash::of(b"harder"),
            ..score("sums", "a", 10)
        };
        for score in [
            score("sums", "a", 90),
            score("sums", "b", 90),
            score("names", "b", 90),
            edited,
        ] {
            assert_eq!(
                scores
                    .record(
                        ScoreRequest {
                            score,
                            is_baseline: false
                        },
                        TimeMs(0)
                    )
                    .unwrap()
                    .regression(),
                None
            );
        }
        let rows = Scores::open(dir.path().join("scores")).rows();
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| row.score.set.as_str())),
            ["names", "sums"]
        );
    }
}
