//! Chooses the models of a council.

use std::collections::BTreeSet;

use mesh30k_api::models::ModelRow;
use mesh30k_models_core::council::Panel;
use mesh30k_tasks_core::models::{Fit, RequestNeeds};

use crate::OpenAiError;
use crate::selection::Selection;

/// Number of models in a council whose models are not named: two voters and the strongest.
const DEFAULT_SIZE: usize = 3;

/// The models of one council.
#[derive(Debug)]
pub(super) struct Seats {
    /// The values for a request's `model`.
    pub(super) models: Vec<String>,
    /// Its indexes point into `models`.
    pub(super) panel: Panel,
    pub(super) warnings: Vec<String>,
}

impl Seats {
    /// Seats the models that the user has named, or else the best ones that suit the request.
    pub(super) fn choose(
        selection: &Selection,
        rows: &[ModelRow],
        needs: RequestNeeds,
    ) -> Result<Self, OpenAiError> {
        let ranked = selection.ranked(rows, needs);
        if ranked.is_empty() {
            return Err(selection.no_model("chat"));
        }
        let largest_context = ranked
            .iter()
            .filter_map(|row| row.model.context_tokens)
            .max();
        let has_room = ranked
            .iter()
            .any(|row| row.model.fit(needs) <= Fit::Crowded);
        let objection = |row: &ModelRow| match row.model.fit(needs) {
            // Some servers would silently ignore an image, or drop the start of the prompt.
            Fit::LacksAbility => Some("does not accept the request's tools, images or audio"),
            // The prompt's length is only an estimate, so the largest context may still be enough.
            Fit::TooSmall(_) if has_room || row.model.context_tokens < largest_context => {
                Some("has too small a context for the prompt")
            }
            _ => None,
        };

        // Each name gets one seat, even if several owners serve it. The weakest model comes first.
        let mut names = selection.names().to_vec();
        if names.is_empty() {
            let mut suitable = BTreeSet::new();
            for row in &ranked {
                if suitable.len() < DEFAULT_SIZE && !names.contains(&row.name) {
                    names.insert(0, row.name);
                    suitable.extend(objection(row).is_none().then_some(row.name));
                }
            }
        }
        let mut seats = Self {
            models: Vec::new(),
            panel: Panel {
                voters: Vec::new(),
                strongest: None,
            },
            warnings: Vec::new(),
        };
        let mut is_last_seated = false;
        for name in &names {
            let best = ranked
                .iter()
                .filter(|row| row.name == *name)
                .min_by_key(|row| objection(row));
            let model = match best.map(|row| (row, objection(row))) {
                Some((row, None)) => Some(selection.address(row)),
                Some((row, Some(objection))) => {
                    seats.warnings.push(format!(
                        "{} was left out, because it {objection}",
                        row.model.id
                    ));
                    None
                }
                None => {
                    seats.warnings.push(format!(
                        "{name} is not among the chat models that are served now"
                    ));
                    // The list of models lacks a host that was slow to respond. A call can still
                    // reach it.
                    selection.trusts_everybody().then(|| name.to_string())
                }
            };
            is_last_seated = model.is_some();
            seats.models.extend(model);
        }

        if seats.models.is_empty() {
            return Err(OpenAiError::invalid(
                "model",
                format!("no model suits the request: {}", seats.warnings.join("; ")),
            ));
        }
        // A named voter is not promoted if the strongest model is missing, because nobody has said
        // that it is stronger.
        seats.panel.voters = (0..seats.models.len()).collect();
        if is_last_seated || selection.names().is_empty() {
            seats.panel.strongest = seats.panel.voters.pop();
        }
        Ok(seats)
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
        } = Seats::choose(selection, rows, needs).unwrap();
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
        assert!(Seats::choose(&selection("council:m", None), &rows, needs).is_err());
    }
}
