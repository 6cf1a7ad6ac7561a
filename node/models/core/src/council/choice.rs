//! Chooses a council from the results of a check, and says how often its outcomes were right.
//!
//! A check has each model's mark and final answer for the same questions. So it shows what any
//! cascade of these models would have answered, without another call.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Action, Council, Duty, Ending, Mode, Outcome, Panel};
use crate::answer::{FinalAnswer, Fingerprint};
use crate::score::{Change, DECISIVE_QUESTIONS_MIN, Marks};

/// Only this many of the best models are considered. The work grows with the cube of their number.
const MODELS_MAX: usize = 8;
/// Exchange rate between cost and accuracy: saving the best model's whole cost is worth this much
/// accuracy.
const ACCURACY_PER_COST: f64 = 0.03;
/// The most accuracy that a council may lose against the best model.
const LOSS_MAX: f64 = 0.03;
/// The 95th percentile of the normal distribution.
const Z_ONE_SIDED: f64 = 1.645;

/// One model's results in a check.
#[derive(Clone, Copy, Debug)]
pub struct Results<'a> {
    pub marks: &'a Marks,
    /// The final answer to each question, if it had one.
    pub answers: &'a [Option<Fingerprint>],
    /// The cost of all its answers, in a unit that is the same for all models.
    pub cost: f64,
}

/// A cascade or one model. Models are indexes into the list of [`Results`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Choice {
    /// The weaker one first. `None` if the strongest model answers alone.
    pub voters: Option<[usize; 2]>,
    pub strongest: usize,
    /// Number of the check's questions that it answers correctly.
    pub right: usize,
    /// Its cost, as a multiple of that of the model with the most right answers.
    pub relative_cost: f64,
}

/// How often an outcome of a council was right in a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TrackRecord {
    /// Number of the check's questions on which the council has this outcome.
    pub questions: usize,
    /// Number of those that it answers correctly.
    pub right: usize,
}

impl Results<'_> {
    fn answer(&self, question: usize) -> Option<Fingerprint> {
        self.answers.get(question).copied().flatten()
    }
}

/// Returns the council with the best trade-off between accuracy and cost, among all single models
/// and all cascades of two voters. All `models` must have had the same questions. Returns `None` if
/// there were too few questions to decide.
pub fn choose(models: &[Results]) -> Option<Choice> {
    let mut ranked: Vec<usize> = (0..models.len()).collect();
    ranked.sort_by(|left, right| models[*left].cost.total_cmp(&models[*right].cost));
    ranked.sort_by_cached_key(|model| Reverse(models[*model].marks.right()));
    ranked.truncate(MODELS_MAX);
    let best = &models[*ranked.first()?];
    let questions = best.marks.questions();
    if questions < DECISIVE_QUESTIONS_MIN {
        return None;
    }

    let mut councils: Vec<_> = ranked.iter().map(|model| (None, *model)).collect();
    for (at, stronger) in ranked.iter().enumerate() {
        for weaker in &ranked[at + 1..] {
            let others = ranked.iter().filter(|it| ![weaker, stronger].contains(it));
            councils.extend(others.map(|last| (Some([*weaker, *stronger]), *last)));
        }
    }

    let mut chosen: Option<(f64, Choice)> = None;
    for (voters, strongest) in councils {
        let (marks, cost) = simulate_council(models, voters, strongest);
        if !is_non_inferior(&marks, best.marks) {
            continue;
        }

        let choice = Choice {
            voters,
            strongest,
            right: marks.right(),
            relative_cost: cost / best.cost.max(f64::MIN_POSITIVE),
        };
        let value = marks.accuracy() - ACCURACY_PER_COST * choice.relative_cost;
        if chosen.is_none_or(|(highest, _)| value > highest) {
            chosen = Some((value, choice));
        }
    }
    chosen.map(|(_, choice)| choice)
}

/// Returns whether the check rules out that a council loses more than [`LOSS_MAX`]. Among so many
/// councils, some look good by chance. This is Wald's one-sided test for paired proportions.
fn is_non_inferior(marks: &Marks, best: &Marks) -> bool {
    let Change { gained, lost } = marks.change_from(best);
    let questions = best.questions() as f64;
    let standard_error = ((gained + lost) as f64).sqrt() / questions;
    marks.accuracy() - best.accuracy() - Z_ONE_SIDED * standard_error >= -LOSS_MAX
}

/// Returns the marks and the cost that a council would have had.
fn simulate_council(
    models: &[Results],
    voters: Option<[usize; 2]>,
    strongest: usize,
) -> (Marks, f64) {
    let strongest = &models[strongest];
    let Some([weaker, stronger]) = voters.map(|voters| voters.map(|voter| &models[voter])) else {
        return (strongest.marks.clone(), strongest.cost);
    };

    let questions = strongest.marks.questions();
    let mut escalated = 0_u32;
    let mut marks = Vec::with_capacity(questions);
    for question in 0..questions {
        let answer = stronger.answer(question);
        if answer.is_some() && answer == weaker.answer(question) {
            marks.push(stronger.marks.is_right(question));
        } else {
            marks.push(strongest.marks.is_right(question));
            escalated += 1;
        }
    }

    let escalated_share = f64::from(escalated) / questions.max(1) as f64;
    let cost = weaker.cost + stronger.cost + escalated_share * strongest.cost;
    (marks.into_iter().collect(), cost)
}

/// Replays a check through a council, and counts the questions that end with `outcome`. The panel's
/// indexes point into `models`. Returns `None` if there are no such questions.
pub fn track_record(
    models: &[Results],
    panel: &Panel,
    mode: Mode,
    outcome: Outcome,
) -> Option<TrackRecord> {
    let mut record = TrackRecord {
        questions: 0,
        right: 0,
    };
    for question in 0..models.first()?.marks.questions() {
        if let Some((replayed, winner)) = replay(models, panel, mode, question)
            && replayed == outcome
        {
            record.questions += 1;
            record.right += usize::from(winner.marks.is_right(question));
        }
    }
    (record.questions > 0).then_some(record)
}

/// Returns the outcome of one question, and the winner. Returns `None` if there is no winner, or
/// the council needs a reply that a check does not have, such as a second sample.
fn replay<'a>(
    models: &[Results<'a>],
    panel: &Panel,
    mode: Mode,
    question: usize,
) -> Option<(Outcome, Results<'a>)> {
    let mut council = Council::new(panel.clone(), mode);
    let mut called = Vec::new();

    loop {
        match council.poll(0) {
            Action::Call {
                model,
                duty: Duty::Single | Duty::Vote | Duty::Escalation,
            } => {
                let results = *models.get(model)?;
                let ending = match results.answer(question) {
                    Some(answer) => Ending::Answered(FinalAnswer::of_json(answer.0.into())),
                    None => Ending::Inconclusive,
                };
                council.on_ended(called.len(), ending, 0);
                called.push(results);
            }
            Action::Finish(verdict) => return Some((verdict.outcome, called[verdict.winner?])),
            Action::Call { .. } | Action::Wait { .. } => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The marks and the answers of a model. Answer 0 is the right one.
    struct Model(Marks, Vec<Option<Fingerprint>>);

    impl Model {
        fn new(answers: impl IntoIterator<Item = Option<u16>>) -> Self {
            let answers: Vec<_> = answers.into_iter().map(|it| it.map(Fingerprint)).collect();
            let marks = answers.iter().map(|it| *it == Some(Fingerprint(0)));
            Self(marks.collect(), answers)
        }

        /// Gives the answer `wrong` to each question whose number leaves this remainder.
        fn erring(divisor: u16, remainder: u16, wrong: u16) -> Self {
            Self::new((0..100).map(|it| Some(if it % divisor == remainder { wrong } else { 0 })))
        }

        fn costing(&self, cost: f64) -> Results<'_> {
            Results {
                marks: &self.0,
                answers: &self.1,
                cost,
            }
        }
    }

    #[test]
    fn voters_are_used_only_if_they_err_differently() {
        let large = Model::new([Some(0); 100]);
        let chosen = |first: Model, second: Model| {
            let choice = choose(&[first.costing(1.0), second.costing(2.0), large.costing(30.0)]);
            choice.map(|it| (it.voters.is_some(), it.strongest, it.right))
        };
        let independent = chosen(Model::erring(5, 0, 1), Model::erring(5, 0, 2));
        assert_eq!(independent, Some((true, 2, 100)));
        let alike = chosen(Model::erring(5, 0, 1), Model::erring(5, 0, 1));
        assert_eq!(alike, Some((false, 2, 100)));
    }

    #[test]
    fn cheap_model_is_not_chosen_for_a_lucky_score() {
        let cheap = Model::erring(9, 1, 1);
        let dear = Model::erring(10, 0, 1);
        let choice = choose(&[cheap.costing(1.0), dear.costing(100.0)]).unwrap();
        assert_eq!(choice.strongest, 1);
        assert_eq!(choose(&[Model::new([Some(0); 29]).costing(1.0)]), None);
    }

    proptest! {
        #[test]
        fn worked_out_cascade_equals_the_state_machine(
            answers in prop::collection::vec(prop::collection::vec(prop::option::of(0..3_u16), 20), 3),
        ) {
            let models: Vec<Model> = answers.into_iter().map(Model::new).collect();
            let results: Vec<Results> = models.iter().map(|model| model.costing(1.0)).collect();
            let panel = Panel { voters: vec![0, 1], strongest: Some(2) };
            let replayed = [Outcome::Agreed, Outcome::Escalated]
                .map(|outcome| track_record(&results, &panel, Mode::Cascade, outcome));
            let right: usize = replayed.iter().flatten().map(|record| record.right).sum();
            prop_assert_eq!(simulate_council(&results, Some([0, 1]), 2).0.right(), right);
        }
    }
}
