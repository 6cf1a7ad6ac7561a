//! The triage decision, as a pure function of the request and the list of models.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mesh30k_api::models::ModelRow;
use mesh30k_ledger::types::{AccountId, Uftns};
use serde::Serialize;

/// Maximum number of models that one request tries in turn.
const ATTEMPTS_MAX: usize = 4;
const COUNCIL_MEMBERS_MAX: usize = 3;
/// A model is clearly stronger than another if it has at least this many of its parameters, in percent.
const STRONGER_PERCENT: u64 = 150;
/// Servers do not say whether a model can chat. The names of those that cannot usually contain one of these words.
const NOT_CHAT_WORDS: [&str; 5] = ["embed", "rerank", "bge-", "minilm", "whisper"];

/// Guesses from a model's name whether it answers chat requests.
pub(crate) fn can_chat(id: &str) -> bool {
    !NOT_CHAT_WORDS.iter().any(|word| id.to_lowercase().contains(word))
}

/// What a request needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Need {
    /// Why the request is hard, or `None` if it is simple.
    pub(super) why_hard: Option<&'static str>,
    /// The tokens of the prompt and the answer.
    pub(super) context_tokens: u32,
    /// Whether the answer is free text, so that several answers can be merged.
    pub(super) is_mergeable: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Route {
    Cheapest,
    Strongest,
    Council,
}

/// Where a request goes.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) route: Route,
    pub(super) reason: String,
    /// Values for the request's `model`, the best first. The list is not empty.
    pub(super) models: Vec<String>,
    /// The number of `models`, from the first, that form the council. It is 0 on other routes.
    pub(super) members: usize,
}

/// One model. Any of its servers may get the call, so each value is the worst among them.
struct Candidate {
    address: String,
    price: Uftns,
    parameters: Option<u64>,
    /// `u32::MAX` if it is unknown.
    context_tokens: u32,
}

impl Plan {
    /// Chooses among the models of `owners`, or among all if that is empty. Returns `None` if there is no chat model.
    pub(super) fn new(need: Need, rows: &[ModelRow], owners: &[AccountId]) -> Option<Self> {
        let mut models = candidates(rows, owners);
        // The number of tokens is an estimate, so a model that seems too small remains as a fallback.
        let lacks = |model: &Candidate| need.context_tokens.saturating_sub(model.context_tokens);
        if need.why_hard.is_some() {
            // Among models of unknown size, the price is the only sign of strength.
            let unknown_price = |model: &Candidate| Reverse(model.parameters.is_none().then_some(model.price));
            models.sort_by_key(|model| (lacks(model), Reverse(model.parameters), unknown_price(model), model.price));
        } else {
            models.sort_by_key(|model| (lacks(model), model.price, model.parameters.unwrap_or(u64::MAX)));
        }
        let largest = models.first()?.parameters.unwrap_or(u64::MAX);
        let is_peer = |size: u64| size.saturating_mul(STRONGER_PERCENT) > largest.saturating_mul(100);
        let peers = models.iter().take_while(|model| lacks(model) == 0 && model.parameters.is_some_and(is_peer));
        let (route, members, mut reason) = match (need.why_hard, peers.take(COUNCIL_MEMBERS_MAX).count()) {
            (None, _) => (Route::Cheapest, 0, "the request is simple".to_owned()),
            (Some(why), members @ 2..) if need.is_mergeable => {
                (Route::Council, members, format!("the request is hard ({why}), and no model is clearly the strongest"))
            }
            (Some(why), _) => (Route::Strongest, 0, format!("the request is hard ({why})")),
        };
        if models.iter().any(|model| lacks(model) > 0) {
            reason += &format!("; it needs a context of about {} tokens", need.context_tokens);
        }
        let models = models.into_iter().take(ATTEMPTS_MAX).map(|model| model.address).collect();
        Some(Self { route, reason, models, members })
    }
}

fn candidates(rows: &[ModelRow], owners: &[AccountId]) -> Vec<Candidate> {
    let mut found = BTreeMap::<String, Candidate>::new();
    for row in rows.iter().filter(|row| owners.is_empty() || owners.contains(&row.owner)) {
        let id = &row.model.id;
        if !can_chat(id) {
            continue;
        }
        // With its owner, the name cannot lead to another account's server.
        let address = if owners.is_empty() { id.clone() } else { format!("{id}@{}", row.owner) };
        let new =
            Candidate { address: address.clone(), price: Uftns::ZERO, parameters: None, context_tokens: u32::MAX };
        let model = found.entry(address).or_insert(new);
        model.price = model.price.max(row.price_uftns);
        let parameters = row.model.parameters.or_else(|| parameters_in(&id.to_lowercase()));
        model.parameters = model.parameters.into_iter().chain(parameters).min();
        model.context_tokens = model.context_tokens.min(row.model.context_tokens.unwrap_or(u32::MAX));
    }
    found.into_values().collect()
}

/// Reads the size from a name such as `qwen3:8b` or `smollm2-360m`. vLLM and LM Studio do not report it.
fn parameters_in(name: &str) -> Option<u64> {
    name.split(['-', '_', ':', '/']).find_map(|word| {
        let (number, unit) =
            word.strip_suffix('b').map(|it| (it, 1e9)).or(word.strip_suffix('m').map(|it| (it, 1e6)))?;
        number.parse::<f64>().ok().filter(|size| size.is_finite()).map(|size| (size * unit) as u64)
    })
}

#[cfg(test)]
mod tests {
    use mesh30k_api::models::{ModelInfo, agent_name_of};
    use mesh30k_ledger::types::{AgentId, NodeId};
    use proptest::prelude::*;

    use super::*;

    const SIMPLE: Need = Need { why_hard: None, context_tokens: 100, is_mergeable: true };
    const HARD: Need = Need { why_hard: Some("test"), ..SIMPLE };
    const OWN: AccountId = AccountId([1; 20]);

    fn row(id: &str, price: u64, context_tokens: u32) -> ModelRow {
        ModelRow {
            model: ModelInfo { id: id.to_owned(), context_tokens: Some(context_tokens), ..ModelInfo::default() },
            name: agent_name_of(id).unwrap(),
            agent: AgentId(0),
            host: NodeId(1),
            owner: OWN,
            price_uftns: Uftns(price),
            slots: 1,
            queued: 0,
            tokens_per_s: None,
        }
    }

    fn plan(need: Need, rows: &[ModelRow]) -> (Route, usize, String) {
        let plan = Plan::new(need, rows, &[]).unwrap();
        (plan.route, plan.members, plan.models.join(" "))
    }

    #[test]
    fn simple_request_goes_to_the_cheapest_model_that_fits() {
        let rows = [
            row("x", 0, 900),
            row("m:8b", 0, 900),
            row("m-360m", 0, 200),
            row("m:1b", 5, 900),
            row("embed-1m", 0, 900),
        ];
        assert_eq!(plan(SIMPLE, &rows), (Route::Cheapest, 0, "m-360m m:8b x m:1b".into()));
        assert_eq!(plan(Need { context_tokens: 201, ..SIMPLE }, &rows).2, "m:8b x m:1b m-360m");
    }

    #[test]
    fn hard_request_goes_to_a_council_only_without_a_clearly_stronger_model() {
        let rows = [row("a-1.5b", 0, 900), row("b-7b", 0, 200), row("c-8b", 0, 900), row("d-12b", 0, 900)];
        assert_eq!(plan(HARD, &rows), (Route::Strongest, 0, "d-12b c-8b b-7b a-1.5b".into()));
        assert_eq!(plan(HARD, &rows[..3]), (Route::Council, 2, "c-8b b-7b a-1.5b".into()));
        for need in [Need { is_mergeable: false, ..HARD }, Need { context_tokens: 201, ..HARD }] {
            assert_eq!(plan(need, &rows[..3]).0, Route::Strongest);
        }
    }

    proptest! {
        #[test]
        fn claims_of_other_accounts_change_nothing(
            claims in prop::collection::vec(("a-1b|b-8b|z-999b", any::<Option<u64>>(), 0..9_u64, any::<u32>()), 1..9),
            need in prop::sample::select(vec![SIMPLE, HARD]),
        ) {
            let mut rows = vec![row("a-1b", 3, 900), row("b-8b", 7, 900)];
            let honest = Plan::new(need, &rows, &[OWN]).unwrap();
            for (id, parameters, price, context_tokens) in claims {
                let mut claim = ModelRow { owner: AccountId([2; 20]), ..row(&id, price, context_tokens) };
                claim.model.parameters = parameters;
                rows.insert(0, claim);
            }
            let plan = Plan::new(need, &rows, &[OWN]).unwrap();
            let suffix = format!("@{OWN}");
            prop_assert!(plan.models.iter().all(|model| model.ends_with(&suffix)));
            prop_assert_eq!((plan.route, plan.models), (honest.route, honest.models));
        }
    }
}
