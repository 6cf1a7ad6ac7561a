//! Chooses the models of a council. It uses the models that the user named. Failing that, it uses
//! those with the best accuracy for their cost in a check, or else the three largest.

use std::cmp::Reverse;

use mesh30k_api::models::ModelRow;
use mesh30k_api::scores::{Score, results};
use mesh30k_api::sources::{CheckedOutcome, Source, SourceState};
use mesh30k_models_core::calls::{Fit, RequestNeeds};
use mesh30k_models_core::council::{Mode, Outcome, Panel, choose, track_record};
use mesh30k_types::agent_name::AgentName;

use crate::OpenAiError;
use crate::selection::Selection;

/// Number of models in a cascade whose models are not named: two voters and the strongest.
const CASCADE_SEATS: usize = 3;
/// Maximum number of models in any council whose models are not named.
pub(super) const SEATS_MAX: usize = 5;

/// The models of one council.
#[derive(Debug)]
pub(super) struct Seats {
    /// The values for a request's `model`, the weakest first.
    pub(super) models: Vec<String>,
    /// Its indexes point into `models`.
    pub(super) panel: Panel,
    pub(super) mode: Mode,
    pub(super) warnings: Vec<String>,
    /// The score of each of `models` in one check. Empty if no check has them all.
    scores: Vec<Score>,
}

/// The servers that a request may use, the best first.
struct Candidates<'a> {
    selection: &'a Selection,
    ranked: Vec<&'a ModelRow>,
    needs: RequestNeeds,
}

/// A server that does not suit a request.
#[derive(Debug, thiserror::Error)]
#[error("{} was left out, because it {objection}", row.model.id)]
struct LeftOut<'a> {
    row: &'a ModelRow,
    objection: &'static str,
}

impl Seats {
    /// Chooses the models for a request that asks for `mode`. The results of a check may replace a
    /// cascade with a single model.
    pub(super) fn choose(
        selection: &Selection,
        rows: &[ModelRow],
        needs: RequestNeeds,
        mode: Mode,
    ) -> Result<Self, OpenAiError> {
        let candidates = Candidates {
            selection,
            ranked: selection.ranked(rows, needs),
            needs,
        };
        if candidates.ranked.is_empty() {
            return Err(selection.no_model("chat"));
        }

        let seats = if selection.names().is_empty() {
            candidates.seat_best(mode)
        } else {
            candidates.seat_named(mode)
        };
        if seats.models.is_empty() {
            return Err(OpenAiError::invalid(
                "model",
                format!("no model suits the request: {}", seats.warnings.join("; ")),
            ));
        }
        Ok(seats)
    }

    /// Returns how often this council was right in its check, when it had this outcome.
    pub(super) fn in_check(&self, outcome: Outcome, calls: &[Source]) -> Option<CheckedOutcome> {
        // The check's results do not apply if a call failed, or was answered with different
        // weights.
        for call in calls {
            let score = self.score_of(&call.model)?;
            let is_as_checked = match call.state {
                SourceState::Failed { .. } => false,
                SourceState::Answered { .. } => call.bill.is_some_and(|it| it.file == score.file),
                SourceState::Running | SourceState::Cancelled => true,
            };
            if !is_as_checked {
                return None;
            }
        }

        let set = self.scores.first()?.set;
        let results = results(&Vec::from_iter(&self.scores));
        let record = track_record(&results, &self.panel, self.mode, outcome)?;
        Some(CheckedOutcome { set, record })
    }

    /// Says that `model` has answered in place of the one that the check has chosen.
    pub(super) fn stand_in_warning(&self, model: &str) -> String {
        let warning = format!("{model} has answered only because the chosen model has failed");
        match self.score_of(model) {
            Some(Score { set, marks, .. }) => format!(
                "{warning}; it got {} of {} right in the check of {set}",
                marks.right(),
                marks.questions()
            ),
            None => warning,
        }
    }

    fn score_of(&self, model: &str) -> Option<&Score> {
        let seat = self.models.iter().position(|seated| seated == model)?;
        self.scores.get(seat)
    }

    /// Creates the seats. The last of `models` counts as the strongest.
    fn new(models: Vec<String>, mode: Mode, warnings: Vec<String>) -> Self {
        let mut voters: Vec<usize> = (0..models.len()).collect();
        let strongest = voters.pop();
        Self {
            models,
            panel: Panel { voters, strongest },
            mode,
            warnings,
            scores: Vec::new(),
        }
    }

    /// Lets the last model vote like the others, because nothing says that it is stronger.
    fn demote_strongest(&mut self) {
        self.panel.voters.extend(self.panel.strongest.take());
    }
}

impl<'a> Candidates<'a> {
    fn seat_named(&self, mode: Mode) -> Seats {
        let mut models = Vec::new();
        let mut warnings = Vec::new();
        let mut rows = Vec::new();
        let mut is_last_seated = false;
        for name in self.selection.names() {
            let model = match self.server(*name) {
                Some(Ok(row)) => {
                    rows.push(row);
                    Some(self.selection.address(row))
                }
                Some(Err(left_out)) => {
                    warnings.push(left_out.to_string());
                    None
                }
                None => {
                    warnings.push(format!(
                        "{name} is not among the chat models that are served now"
                    ));
                    // The list of models omits a host that was slow to respond. A call may still
                    // reach it.
                    self.selection.trusts_everybody().then(|| name.to_string())
                }
            };
            is_last_seated = model.is_some();
            models.extend(model);
        }

        let mut seats = Seats::new(models, mode, warnings);
        if !is_last_seated {
            seats.demote_strongest();
        }
        let check = self.widest_check(&rows);
        if check.len() == seats.models.len() {
            seats.scores = check.into_iter().map(|(_, score)| score.clone()).collect();
        }
        seats
    }

    fn seat_best(&self, mode: Mode) -> Seats {
        // Each name gets one seat, even if several owners serve it.
        let mut names = Vec::new();
        let mut suitable = Vec::new();
        let mut warnings = Vec::new();
        for row in &self.ranked {
            if names.contains(&row.name) {
                continue;
            }
            names.push(row.name);
            match self.server(row.name) {
                Some(Ok(row)) => suitable.push(row),
                Some(Err(left_out)) if suitable.len() < CASCADE_SEATS => {
                    warnings.push(left_out.to_string())
                }
                Some(Err(_)) | None => {}
            }
        }

        match self.seat_by_check(&suitable, mode) {
            Some(seats) => Seats { warnings, ..seats },
            None => self.seat_by_rank(&suitable, mode, warnings),
        }
    }

    /// Returns `None` unless a check of enough questions has compared the best model with others.
    fn seat_by_check(&self, suitable: &[&'a ModelRow], mode: Mode) -> Option<Seats> {
        let mut check = self.widest_check(suitable);
        if check.len() < suitable.len().min(2) {
            return None;
        }
        check.sort_by_cached_key(|(_, score)| Reverse(score.marks.right()));
        let scores: Vec<&Score> = check.iter().map(|(_, score)| *score).collect();
        let choice = choose(&results(&scores))?;

        let (mode, best_first): (Mode, Vec<usize>) = match (mode, choice.voters) {
            (Mode::Thorough, _) => (mode, (0..check.len()).collect()),
            (_, Some([weaker, stronger])) => {
                (Mode::Cascade, vec![choice.strongest, stronger, weaker])
            }
            (_, None) => {
                let stand_ins = (0..check.len()).filter(|model| *model != choice.strongest);
                (
                    Mode::Single,
                    [choice.strongest].into_iter().chain(stand_ins).collect(),
                )
            }
        };

        let mut models = Vec::new();
        let mut scores = Vec::new();
        for model in best_first.into_iter().take(SEATS_MAX).rev() {
            let (row, score) = check[model];
            models.push(self.selection.address(row));
            scores.push(score.clone());
        }
        Some(Seats {
            scores,
            ..Seats::new(models, mode, Vec::new())
        })
    }

    fn seat_by_rank(
        &self,
        suitable: &[&'a ModelRow],
        mode: Mode,
        mut warnings: Vec<String>,
    ) -> Seats {
        let is_rated = |row: &&ModelRow| row.model.parameters.is_some() || self.has_score(row);
        let has_order = suitable.len() < 2 || suitable.iter().take(CASCADE_SEATS).all(is_rated);
        let count = if has_order && mode != Mode::Thorough {
            CASCADE_SEATS
        } else {
            SEATS_MAX
        };

        let unrated = suitable.iter().find(|row| !is_rated(row));
        match (suitable, unrated) {
            ([_, _, ..], Some(row)) => warnings.push(format!(
                "{} has neither a size nor a score, so it cannot be ranked; `mesh30k model check` \
                 finds the best model",
                row.model.id
            )),
            ([first, second, ..], None)
                if first.model.parameters == second.model.parameters && !self.has_score(first) =>
            {
                warnings.push(format!(
                    "{} and {} have the same size, so their order is arbitrary; `mesh30k model \
                     check` finds the better one",
                    first.model.id, second.model.id
                ));
            }
            _ => {}
        }

        let seated = suitable.iter().take(count).rev();
        let models = seated.map(|row| self.selection.address(row)).collect();
        let mut seats = Seats::new(models, mode, warnings);
        if !has_order {
            seats.demote_strongest();
        }
        seats
    }

    /// Returns a server of this name that suits the request, or else why the best one is left out.
    /// Returns `None` if there is no such server at all.
    fn server(&self, name: AgentName) -> Option<Result<&'a ModelRow, LeftOut<'a>>> {
        let servers = self.ranked.iter().copied().filter(|row| row.name == name);
        let row = servers.min_by_key(|row| self.objection(row))?;
        Some(match self.objection(row) {
            None => Ok(row),
            Some(objection) => Err(LeftOut { row, objection }),
        })
    }

    fn objection(&self, row: &ModelRow) -> Option<&'static str> {
        match row.model.fit(self.needs) {
            // Some servers would silently ignore an image, or drop the start of the prompt.
            Fit::LacksAbility => Some("does not accept the request's tools, images or audio"),
            // The prompt's length is only an estimate, so the largest context may still be enough.
            Fit::TooSmall(_) => {
                let has_better = self.ranked.iter().any(|other| {
                    other.model.fit(self.needs) <= Fit::Crowded
                        || other.model.context_tokens > row.model.context_tokens
                });
                has_better.then_some("has too small a context for the prompt")
            }
            _ => None,
        }
    }

    fn has_score(&self, row: &ModelRow) -> bool {
        !self.selection.scores_of(row, &self.ranked).is_empty()
    }

    /// Returns the models that one check has measured, with their scores, in the order of `models`.
    /// Among the checks that include the first model, it picks the one that covers the most of
    /// `models`, and then the one with the most questions.
    fn widest_check(&self, models: &[&'a ModelRow]) -> Vec<(&'a ModelRow, &'a Score)> {
        let scores: Vec<Vec<&'a Score>> = models
            .iter()
            .map(|row| self.selection.scores_of(row, &self.ranked))
            .collect();

        let mut checks = Vec::new();
        for first in scores.first().into_iter().flatten() {
            let mut check = Vec::new();
            for (row, scores) in models.iter().zip(&scores) {
                let score = scores.iter().find(|it| it.questions == first.questions);
                check.extend(score.map(|score| (*row, *score)));
            }
            checks.push((check, first.marks.questions()));
        }
        let widest = checks
            .into_iter()
            .max_by_key(|(check, questions)| (check.len(), *questions));
        widest.map(|(check, _)| check).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::models::Endpoint;

    use super::*;
    use crate::selection::tests::{OTHER, OWN, row, selection};

    fn seated(selection: &Selection, rows: &[ModelRow], needs: RequestNeeds) -> String {
        let Seats {
            models,
            panel,
            warnings,
            ..
        } = Seats::choose(selection, rows, needs, Mode::Cascade).unwrap();
        let voters: Vec<&str> = panel
            .voters
            .iter()
            .map(|voter| models[*voter].as_str())
            .collect();
        let strongest = panel
            .strongest
            .map_or("nobody", |strongest| &models[strongest]);
        format!(
            "{} then {strongest}, {} warnings",
            voters.join(" "),
            warnings.len()
        )
    }

    fn rows() -> Vec<ModelRow> {
        let sizes = [
            ("xs", 1, OWN),
            ("s", 2, OWN),
            ("m", 3, OTHER),
            ("l", 4, OWN),
            ("l", 4, OTHER),
        ];
        sizes
            .map(|(id, size, owner)| row(id, Some(size), owner))
            .into()
    }

    #[test]
    fn default_council_is_the_three_best_and_names_keep_their_order() {
        for (model, expected) in [
            ("council", "s m then l, 0 warnings"),
            ("council:l,xs,s", "l xs then s, 0 warnings"),
            ("council:m", " then m, 0 warnings"),
            ("council:s,m,gone", "s m then gone, 1 warnings"),
        ] {
            assert_eq!(
                seated(&selection(model, None), &rows(), RequestNeeds::default()),
                expected
            );
        }
    }

    #[test]
    fn without_a_size_no_model_is_the_strongest() {
        let rows = [
            row("a", None, OWN),
            row("b", None, OWN),
            row("c", Some(1), OWN),
        ];
        assert_eq!(
            seated(&selection("council", None), &rows, RequestNeeds::default()),
            "b a c then nobody, 1 warnings"
        );
    }

    #[test]
    fn public_council_has_only_the_named_accounts() {
        let public = |model: &str| {
            seated(
                &selection(model, Some(OWN)),
                &rows(),
                RequestNeeds::default(),
            )
        };
        assert_eq!(
            public("council"),
            format!("xs@{OWN} s@{OWN} then l@{OWN}, 0 warnings")
        );
        assert_eq!(
            public("council:xs,s,m"),
            format!("xs@{OWN} s@{OWN} then nobody, 1 warnings")
        );
        assert_eq!(
            public(&format!("council@{OTHER}")),
            format!("m@{OTHER} then l@{OTHER}, 0 warnings")
        );
    }

    #[test]
    fn unsuitable_models_are_left_out() {
        let mut rows = rows();
        rows[1].model.context_tokens = Some(100);
        rows[2].model.abilities.images = Some(false);
        let needs = RequestNeeds::of(
            Endpoint::Chat,
            br#"{"messages":[{"content":[{"type":"image_url"}]}]}"#,
            200,
        );
        assert_eq!(
            seated(&selection("council", None), &rows, needs),
            "xs then l, 2 warnings"
        );
        assert_eq!(
            seated(&selection("council:xs,l,m", None), &rows, needs),
            "xs l then nobody, 1 warnings"
        );
        assert_eq!(
            seated(&selection("council:s", None), &rows, needs),
            " then s, 0 warnings"
        );
        assert!(Seats::choose(&selection("council:m", None), &rows, needs, Mode::Cascade).is_err());
    }
}
