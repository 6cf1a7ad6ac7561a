//! The models that a virtual model may use, and their order: `auto` or `council`, then
//! `[:NAME,NAME | #SET][@ACCOUNT,ACCOUNT]`.
//!
//! A model's name and size are its owner's claims. On a public network, an attacker could claim the
//! largest size or a popular name to receive every prompt. There, a selection has only the models
//! of the requester or of named accounts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use mesh30k_api::models::{ModelKind, ModelRow};
use mesh30k_api::scores::{Score, ScoreRow};
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_models_core::calls::{AUTO, Fit, RequestNeeds, agent_name_of, virtual_model};
use mesh30k_models_core::score::{Measurement, rank};
use mesh30k_types::agent_name::AgentName;

use crate::OpenAiError;

/// Maximum number of models that one request tries.
const MODELS_MAX: usize = 8;
const OWNERS_MAX: usize = 16;

/// Which models a request may use, and in which order.
#[derive(Debug)]
pub(crate) struct Selection {
    /// The request's `model`.
    model: String,
    order: Order,
    /// The trusted accounts, or `None` if all are trusted.
    owners: Option<Vec<AccountId>>,
    scores: Arc<[ScoreRow]>,
    /// The full names of the servers whose short name has several owners.
    addresses: BTreeMap<AgentId, String>,
}

#[derive(Debug)]
enum Order {
    /// Only these models, in the user's order.
    Named(Vec<AgentName>),
    /// By the scores on this set. The other models follow, the largest first.
    Set(AgentName),
    /// The largest model first, except that models with scores are reordered among themselves by
    /// score.
    Best,
}

impl Selection {
    /// Parses the name of a virtual model. `own_if_public` is `None` in a private mesh.
    pub(crate) fn parse(
        model: &str,
        own_if_public: Option<AccountId>,
        scores: Arc<[ScoreRow]>,
    ) -> Result<Self, OpenAiError> {
        let kind = virtual_model(model).unwrap_or(AUTO);
        let invalid = |message: String| OpenAiError::invalid("model", message);
        let (models, owners) = model
            .split_once('@')
            .map_or((model, None), |(models, owners)| (models, Some(owners)));

        let order = match models.trim_start_matches(kind).split_at_checked(1) {
            Some((":", names)) => {
                let Some(names) = items(names, MODELS_MAX, |name| agent_name_of(name).ok()) else {
                    return Err(invalid(format!(
                        "after `{kind}:`, name 1 to {MODELS_MAX} different models, separated by \
                         commas"
                    )));
                };
                Order::Named(names)
            }
            Some((_, set)) => {
                let Some(row) = scores.iter().find(|row| row.score.set.as_str() == set) else {
                    return Err(invalid(format!(
                        "this node has no scores for the set `{set:.80}`; run `mesh30k model check`"
                    )));
                };
                Order::Set(row.score.set)
            }
            None => Order::Best,
        };

        let owners = match owners {
            None => own_if_public.map(|own| vec![own]),
            Some("*") if own_if_public.is_none() => None,
            Some(owners) => {
                let Some(owners) = items(owners, OWNERS_MAX, |owner| owner.parse().ok()) else {
                    return Err(invalid(format!(
                        "after `@`, name 1 to {OWNERS_MAX} different members or accounts that you trust, \
                         separated by commas"
                    )));
                };
                Some(owners)
            }
        };

        Ok(Self {
            model: model.to_owned(),
            order,
            owners,
            scores,
            addresses: BTreeMap::new(),
        })
    }

    /// Returns the selection of a plain `auto` that trusts `owners`, or all accounts.
    pub(crate) fn best(owners: Option<Vec<AccountId>>, scores: Arc<[ScoreRow]>) -> Self {
        Self {
            model: AUTO.to_owned(),
            order: Order::Best,
            owners,
            scores,
            addresses: BTreeMap::new(),
        }
    }

    /// Makes each of these servers a model of its own, with this name.
    pub(crate) fn set_addresses(&mut self, addresses: BTreeMap<AgentId, String>) {
        self.addresses = addresses;
    }

    /// Returns the models that the user has named, if any.
    pub(crate) fn names(&self) -> &[AgentName] {
        match &self.order {
            Order::Named(names) => names,
            Order::Set(_) | Order::Best => &[],
        }
    }

    pub(crate) const fn trusts_everybody(&self) -> bool {
        self.owners.is_none()
    }

    /// Returns whether the request may use this server.
    pub(crate) fn allows(&self, row: &ModelRow) -> bool {
        let is_named = self.names().is_empty() || self.names().contains(&row.name);
        is_named
            && self
                .owners
                .as_ref()
                .is_none_or(|owners| owners.contains(&row.owner))
    }

    /// Returns the value for a request's `model` that leads to a server.
    pub(crate) fn address(&self, row: &ModelRow) -> String {
        // With its owner, the name cannot lead to another account's server.
        if self.trusts_everybody() {
            let address = self.addresses.get(&row.agent);
            address.unwrap_or(&row.model.id).clone()
        } else {
            format!("{}@{}", row.model.id, row.owner)
        }
    }

    /// Returns the allowed servers of the right kind, in this selection's order.
    pub(crate) fn ranked<'a>(
        &self,
        rows: &'a [ModelRow],
        needs: RequestNeeds,
    ) -> Vec<&'a ModelRow> {
        let mut rows: Vec<&ModelRow> = rows.iter().filter(|row| self.allows(row)).collect();
        rows.retain(|row| row.model.fit(needs) != Fit::WrongKind);

        // A model of unknown kind is most likely a chat model.
        let needs_known_kind = needs.kind().is_some_and(|kind| kind != ModelKind::Chat);
        let allowed = rows.clone();
        rows.sort_by_cached_key(|row| {
            let position = self.names().iter().position(|name| *name == row.name);
            let is_doubtful = needs_known_kind && row.model.kind.is_none();
            let on_set = match self.order {
                Order::Set(_) => self.scores_of(row, &allowed).pop(),
                Order::Named(_) | Order::Best => None,
            };
            let right = on_set.map(|score| score.marks.right());
            (
                position,
                is_doubtful,
                Reverse(right),
                Reverse(row.model.parameters),
                row.name,
                row.owner,
            )
        });
        if !matches!(self.order, Order::Best) {
            return rows;
        }

        // The servers of one model move together.
        let mut models: Vec<&[&ModelRow]> = rows
            .chunk_by(|left, right| self.address(left) == self.address(right))
            .collect();
        let mut measurements = Vec::new();
        for (model, servers) in models.iter().enumerate() {
            for score in servers
                .iter()
                .take(1)
                .flat_map(|row| self.scores_of(row, servers))
            {
                measurements.push(Measurement {
                    model,
                    set: score.set.as_str(),
                    accuracy: score.marks.accuracy(),
                });
            }
        }
        rank(&mut models, &measurements);
        models.concat()
    }

    /// Returns the values for a request's `model`, in the order in which `auto` tries them.
    ///
    /// A model that reports that it lacks a needed ability, such as vision, comes last. Trying it
    /// first could load it needlessly, or give an answer that ignores an image.
    pub(crate) fn fallback_list(&self, rows: &[ModelRow], needs: RequestNeeds) -> Vec<String> {
        let mut ranked = self.ranked(rows, needs);
        ranked.sort_by_key(|row| row.model.fit(needs) == Fit::LacksAbility);
        let mut models = Vec::new();
        for address in ranked.into_iter().map(|row| self.address(row)) {
            if models.len() < MODELS_MAX && !models.contains(&address) {
                models.push(address);
            }
        }
        models
    }

    /// Returns the error for a request that has no server. `purpose` says what it needs one for.
    pub(crate) fn no_model(&self, purpose: &str) -> OpenAiError {
        let model = &self.model;
        let advice = if self.trusts_everybody() {
            "see `mesh30k model list`, or start one with `mesh30k model serve`".to_owned()
        } else {
            let kind = virtual_model(model).unwrap_or(AUTO);
            format!(
                "it uses only the models of your own account, or of those that you name as \
                 `{kind}@ACCOUNT,ACCOUNT`"
            )
        };
        OpenAiError::new(
            StatusCode::NOT_FOUND,
            "model_not_found",
            format!("`{model:.200}` found no model for {purpose}; {advice}"),
        )
    }

    /// Returns the scores of the model that `row` serves: for each set that this selection uses,
    /// that of its best server among `servers`.
    pub(crate) fn scores_of(&self, row: &ModelRow, servers: &[&ModelRow]) -> Vec<&Score> {
        let address = self.address(row);
        let twins: Vec<&&ModelRow> = servers
            .iter()
            .filter(|server| server.name == row.name && self.address(server) == address)
            .collect();

        let mut scores: Vec<&Score> = self.scores.iter().map(|row| &row.score).collect();
        scores.retain(|score| twins.iter().any(|server| score.is_of(server)));
        if let Order::Set(set) = self.order {
            scores.retain(|score| score.set == set);
        }
        scores.sort_by_cached_key(|score| (score.set, Reverse(score.marks.right())));
        scores.dedup_by_key(|score| score.set);
        scores
    }
}

/// Parses a list with commas. Returns `None` if an item is invalid or repeated, or there are too
/// many.
fn items<T: PartialEq>(
    text: &str,
    count_max: usize,
    parse: impl Fn(&str) -> Option<T>,
) -> Option<Vec<T>> {
    if text.split(',').count() > count_max {
        return None;
    }
    let items: Vec<T> = text
        .split(',')
        .map(|item| parse(item.trim()))
        .collect::<Option<_>>()?;
    let is_repeated = |item: &T| items.iter().filter(|other| *other == item).count() > 1;
    (!items.iter().any(is_repeated)).then_some(items)
}

#[cfg(test)]
pub(crate) mod tests {
    use mesh30k_api::models::{Endpoint, ModelInfo};
    use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs, Uftns};
    use proptest::prelude::*;

    use super::*;
    use crate::scores::tests::score;

    pub(crate) const OWN: AccountId = AccountId([1; 20]);
    pub(crate) const OTHER: AccountId = AccountId([2; 20]);

    pub(crate) fn row(id: &str, parameters: Option<u64>, owner: AccountId) -> ModelRow {
        ModelRow {
            model: ModelInfo {
                id: id.to_owned(),
                parameters,
                ..ModelInfo::default()
            },
            name: agent_name_of(id).unwrap(),
            agent: AgentId(0),
            host: NodeId(1),
            owner,
            price_uftns: Uftns::ZERO,
            slots: 1,
            queued: 0,
            tokens_per_s: None,
        }
    }

    pub(crate) fn selection(model: &str, own_if_public: Option<AccountId>) -> Selection {
        Selection::parse(model, own_if_public, Arc::default()).unwrap()
    }

    fn order(model: &str, own_if_public: Option<AccountId>, rows: &[ModelRow]) -> Vec<String> {
        selection(model, own_if_public).fallback_list(rows, RequestNeeds::default())
    }

    #[test]
    fn default_order_is_largest_first() {
        let rows = [
            row("a", None, OWN),
            row("c", Some(1), OWN),
            row("b", Some(1), OTHER),
            row("d", Some(8), OWN),
        ];
        assert_eq!(order("auto", None, &rows), ["d", "b", "c", "a"]);
        let many: Vec<_> = (0..20)
            .map(|number| row(&format!("m{number}"), None, OWN))
            .collect();
        assert_eq!(order("auto", None, &many).len(), MODELS_MAX);
    }

    #[test]
    fn scores_overrule_sizes_and_a_set_finds_its_specialist() {
        let mut rows = [
            row("l", Some(3), OWN),
            row("m", Some(2), OWN),
            row("m", Some(2), OTHER),
            row("s", Some(1), OWN),
        ];
        let scores = [
            score("all", "l", 50),
            score("all", "m", 90),
            score("sums", "s", 10),
        ];
        let scores: Arc<[_]> = scores
            .map(|score| ScoreRow {
                baseline: score.marks.clone(),
                score,
                checked: TimeMs(0),
            })
            .into();
        let order = |model: &str, own_if_public, rows: &[ModelRow]| {
            let selection = Selection::parse(model, own_if_public, Arc::clone(&scores)).unwrap();
            selection
                .fallback_list(rows, RequestNeeds::default())
                .join(" ")
                .replace(&format!("@{OWN}"), "")
        };
        assert_eq!(order("auto", None, &rows), "m l s");
        assert_eq!(order("auto#sums", None, &rows), "s l m");
        assert_eq!(order("auto:l,m", None, &rows), "l m");
        assert_eq!(order("auto", Some(OWN), &rows), "m l s");
        // A score is that of a file, and not of a name.
        rows[3].model.file = Some(Hash::of(b"replaced"));
        assert_eq!(order("auto#sums", None, &rows), "l m s");
    }

    #[test]
    fn named_models_keep_their_order() {
        let rows = [
            row("big", Some(8), OWN),
            row("big", Some(8), OTHER),
            row("x/y:1b", None, OWN),
            row("z", None, OWN),
        ];
        assert_eq!(
            order("auto:gone,x/y:1b, big", None, &rows),
            ["x/y:1b", "big"]
        );
        assert_eq!(
            order(&format!("auto:z,big@{OTHER}"), Some(OWN), &rows),
            [format!("big@{OTHER}")]
        );
    }

    #[test]
    fn model_that_cannot_see_comes_last_for_an_image() {
        let mut blind = row("blind", Some(8), OWN);
        blind.model.abilities.images = Some(false);
        let rows = [blind, row("unknown", Some(1), OWN)];
        let image = RequestNeeds::of(
            Endpoint::Chat,
            br#"{"messages":[{"content":[{"type":"image_url"}]}]}"#,
            0,
        );
        for model in ["auto", "auto:blind,unknown"] {
            assert_eq!(
                selection(model, None).fallback_list(&rows, image),
                ["unknown", "blind"]
            );
            assert_eq!(order(model, None, &rows), ["blind", "unknown"]);
        }
    }

    #[test]
    fn only_models_of_a_suitable_kind_are_tried() {
        let known = [
            ("chat", ModelKind::Chat),
            ("embed", ModelKind::Embedding),
            ("rank", ModelKind::Reranker),
        ];
        let mut rows = vec![row("unknown", Some(8), OWN)];
        for (id, kind) in known {
            let mut row = row(id, Some(1), OWN);
            row.model.kind = Some(kind);
            rows.push(row);
        }
        for (model, endpoint, wanted) in [
            ("auto", Endpoint::Chat, "unknown chat"),
            ("auto", Endpoint::Rerank, "rank unknown"),
            ("auto", Endpoint::Tokenize, "unknown chat embed rank"),
            (
                "auto:chat,unknown,embed",
                Endpoint::Embeddings,
                "unknown embed",
            ),
            ("auto:embed,rank", Endpoint::Infill, ""),
        ] {
            let order =
                selection(model, None).fallback_list(&rows, RequestNeeds::of(endpoint, b"{}", 0));
            assert_eq!(order.join(" "), wanted, "{model} {endpoint:?}");
        }
    }

    #[test]
    fn malformed_list_and_any_public_owner_are_refused() {
        for model in [
            "auto@*",
            "auto:a@*",
            "auto@",
            "auto@,",
            "auto:",
            "auto:a,,b",
            "council:a,a",
            "auto#none",
            "auto:1,2,3,4,5,6,7,8,9",
        ] {
            assert!(
                Selection::parse(model, Some(OWN), Arc::default()).is_err(),
                "{model}"
            );
        }
    }

    proptest! {
        #[test]
        fn claims_of_other_accounts_change_nothing(
            claims in prop::collection::vec(("a|b|z", any::<Option<u64>>()), 1..9),
            model in prop::sample::select(vec!["auto", "auto:z,b,a"]),
        ) {
            let mut rows: Vec<_> = claims.iter().map(|(id, parameters)| row(id, *parameters, OTHER)).collect();
            rows.extend([row("a", Some(1), OWN), row("b", Some(8), OWN)]);
            let expected = vec![format!("b@{OWN}"), format!("a@{OWN}")];
            prop_assert_eq!(order(model, Some(OWN), &rows), expected);
        }
    }
}
