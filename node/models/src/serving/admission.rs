//! Admission of requests by their tokens.
//!
//! The slots of a chat model share one KV cache. When it overflows, llama.cpp fails every running
//! request, and it cannot pause one. So a request starts only when the cache has room for its
//! prompt and for its longest possible answer.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_agents_core::{Endpoint, Offer};
use mesh30k_models_core::calls::{ModelKind, RequestNeeds, check_request};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks::blocking;
use mesh30k_types::json::parse_untrusted;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::footprint::Layout;
use crate::upstream::Address;

/// Covers the tokens that the server adds or drafts beyond a request's own.
const SPARE_TOKENS: u32 = 32;
/// Time limit for counting a prompt. After it, the request counts as a whole context.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before the prompt of an already admitted request is counted. Until then the request
/// reserves a whole context. A short request ends first, and is never counted.
const COUNT_DELAY: Duration = Duration::from_millis(50);
/// llama.cpp's own token limit. It applies at every endpoint, and overrides the endpoint's field.
const OWN_LIMIT_FIELD: &str = "n_predict";
/// The fields that ask for several answers, each of which takes a slot.
const CHOICES_FIELDS: [&str; 2] = ["n", "n_cmpl"];

/// The KV cache of one server. Requests get their tokens in the order in which they ask.
pub(super) struct TokenCache {
    layout: Layout,
    free: Arc<Semaphore>,
    server: Address,
    http: ureq::Agent,
}

/// A request's tokens in the cache, which are free again when it is dropped.
pub(super) type HeldTokens = Arc<Mutex<OwnedSemaphorePermit>>;

/// How much of the KV cache a request can fill, judged without asking the server.
#[derive(Debug, PartialEq, Eq)]
enum Demand {
    Nothing,
    /// Its prompt, and an answer of at most this many tokens.
    PromptAnd {
        answer_tokens: u32,
    },
    Context,
    WholeCache,
}

impl TokenCache {
    /// Returns the cache of a server that was started with `layout`, and reports a context of
    /// `context_tokens`.
    pub(super) fn new(server: Address, layout: Layout, context_tokens: Option<u32>) -> Self {
        let context_tokens = context_tokens.unwrap_or(layout.context_tokens);
        let layout = Layout {
            context_tokens,
            cache_tokens: layout.cache_tokens.max(context_tokens),
            ..layout
        };
        let free = Arc::new(Semaphore::new(layout.cache_tokens as usize));
        Self {
            layout,
            free,
            http: server.client(Some(COUNT_TIMEOUT)),
            server,
        }
    }

    /// Waits until the cache has room for `offer`.
    pub(super) async fn admit(self: &Arc<Self>, offer: &Arc<Offer>) -> Option<HeldTokens> {
        let Layout {
            kind,
            slots,
            context_tokens,
            cache_tokens,
        } = self.layout;
        // Other kinds always have a context for each slot.
        if kind != ModelKind::Chat || cache_tokens / context_tokens.max(1) >= u32::from(slots) {
            return None;
        }

        let parsed = Arc::clone(offer);
        let tokens =
            match blocking(move || demand(endpoint_of(&parsed), &request_of(&parsed))).await {
                Demand::Nothing => return None,
                Demand::PromptAnd { answer_tokens } => {
                    match self.admit_before_counting(offer, answer_tokens) {
                        Some(held) => return Some(held),
                        None => self.count(offer, answer_tokens).await,
                    }
                }
                Demand::Context => context_tokens,
                Demand::WholeCache => cache_tokens,
            };

        tracing::debug!(
            tokens,
            free = self.free.available_permits(),
            "a request asks for room in the cache"
        );
        let permit = Arc::clone(&self.free)
            .acquire_many_owned(tokens)
            .await
            .ok()?;
        Some(Arc::new(Mutex::new(permit)))
    }

    /// Waits until the cache has room for a whole context. It does not ask the server.
    pub(super) async fn reserve_context(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free)
            .acquire_many_owned(self.layout.context_tokens)
            .await
            .ok()
    }

    /// Reserves a whole context if one is free, so that counting the prompt does not delay the
    /// first token. A background task soon releases the part that the request cannot use.
    fn admit_before_counting(
        self: &Arc<Self>,
        offer: &Arc<Offer>,
        answer_tokens: u32,
    ) -> Option<HeldTokens> {
        let context_tokens = self.layout.context_tokens;
        let held = Arc::new(Mutex::new(
            Arc::clone(&self.free)
                .try_acquire_many_owned(context_tokens)
                .ok()?,
        ));

        let cache = Arc::clone(self);
        let offer = Arc::clone(offer);
        let weak = Arc::downgrade(&held);
        spawn("model-count", async move {
            sleep(COUNT_DELAY).await;
            if weak.strong_count() == 0 {
                return;
            }
            let surplus_tokens = context_tokens - cache.count(&offer, answer_tokens).await;
            if let Some(permit) = weak.upgrade() {
                drop(permit.lock().split(surplus_tokens as usize));
            }
        });
        Some(held)
    }

    /// Returns the most tokens that `offer` can have in the cache, which is at most a context.
    async fn count(self: &Arc<Self>, offer: &Arc<Offer>, answer_tokens: u32) -> u32 {
        let context_tokens = self.layout.context_tokens;
        let cache = Arc::clone(self);
        let offer = Arc::clone(offer);
        let counted = blocking(move || {
            cache.count_prompt(endpoint_of(&offer), &offer.input, &request_of(&offer))
        });
        let prompt_tokens = counted.await.unwrap_or(context_tokens);
        prompt_tokens
            .saturating_add(answer_tokens)
            .saturating_add(SPARE_TOKENS)
            .min(context_tokens)
    }

    /// Counts the prompt's tokens by asking the server, which knows the model's template and
    /// tokeniser. Returns `None` if the request cannot be counted.
    fn count_prompt(&self, endpoint: Endpoint, body: &[u8], request: &Value) -> Option<u32> {
        let query = |path: &str, body: &[u8]| self.server.query(&self.http, path, body);
        let tokenise = |prompt: &Value| {
            let request = json!({ "content": prompt.as_str()?, "add_special": true });
            query("/tokenize", request.to_string().as_bytes())?["tokens"]
                .as_array()
                .map(|tokens| tokens.len() as u64)
        };

        let tokens = match endpoint {
            // Do not send the server a request that the node would reject.
            _ if check_request(endpoint, body).is_err() => None,
            _ if RequestNeeds::of(endpoint, body, 0).has_media() => None,
            Endpoint::Chat => tokenise(&query("/apply-template", body)?["prompt"]),
            Endpoint::Messages => {
                query(&Endpoint::CountTokens.server_path(), body)?["input_tokens"].as_u64()
            }
            // Its prompt is only one of several texts.
            Endpoint::Infill => None,
            _ if endpoint.info().takes_prompt => tokenise(&request["prompt"]),
            _ => None,
        };
        tokens?.try_into().ok()
    }
}

/// Returns an offer's endpoint. A task has none, and counts as a chat request.
fn endpoint_of(offer: &Offer) -> Endpoint {
    offer.endpoint.unwrap_or(Endpoint::Chat)
}

fn request_of(offer: &Offer) -> Value {
    parse_untrusted(&offer.input).unwrap_or_default()
}

fn demand(endpoint: Endpoint, request: &Value) -> Demand {
    let info = endpoint.info();
    if !info.product.has_tokens() {
        return Demand::Nothing;
    }

    let field = |name: &str| request.get(name).filter(|value| !value.is_null());
    let has_choices = CHOICES_FIELDS
        .into_iter()
        .filter_map(field)
        .any(|count| count != 1);
    if has_choices || field("prompt").is_some_and(|prompt| !prompt.is_string()) {
        return Demand::WholeCache;
    }

    // The server may obey any of these limits, so take the largest. A negative value means no
    // limit.
    let limits = info
        .limit_fields
        .iter()
        .copied()
        .chain([OWN_LIMIT_FIELD])
        .filter_map(field);
    let limits: Option<Vec<u32>> = limits
        .map(|limit| limit.as_u64()?.try_into().ok())
        .collect();
    let has_limit = info.limit_fields.iter().any(|name| field(name).is_some());
    match limits.and_then(|limits| limits.into_iter().max()) {
        Some(answer_tokens) if has_limit && i32::try_from(answer_tokens).is_ok() => {
            Demand::PromptAnd { answer_tokens }
        }
        _ => Demand::Context,
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_agents_core::OfferKind;
    use mesh30k_ledger::types::Hash;
    use tokio::time::timeout;

    use super::*;
    use crate::upstream::tests::fake_server;

    #[tokio::test]
    async fn request_that_started_uncounted_returns_its_surplus_tokens() {
        let server = fake_server(|_| (200, json!({ "tokens": [1, 2, 3] })));
        let layout = Layout {
            kind: ModelKind::Chat,
            slots: 4,
            context_tokens: 1_000,
            cache_tokens: 1_000,
        };
        let cache = Arc::new(TokenCache::new(server, layout, None));
        let request = Offer::new(
            OfferKind::Task,
            Hash::ZERO,
            br#"{"prompt":"abc","max_tokens":9}"#.to_vec(),
        );
        let offer = Arc::new(Offer {
            endpoint: Some(Endpoint::Completions),
            ..request
        });
        let first = cache.admit(&offer).await.unwrap();
        assert_eq!(
            cache.free.available_permits(),
            0,
            "the first request waited for the count"
        );
        // The second has room only after the first has returned its surplus.
        let second = timeout(Duration::from_secs(60), cache.admit(&offer))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(
            cache.free.available_permits(),
            1_000 - 2 * (3 + 9 + SPARE_TOKENS as usize)
        );
        drop((first, second));
        assert_eq!(cache.free.available_permits(), 1_000);
    }

    #[test]
    fn request_counts_as_its_worst_case() {
        let limited = |answer_tokens| Demand::PromptAnd { answer_tokens };
        for (endpoint, request, expected) in [
            (
                Endpoint::Chat,
                json!({ "max_tokens": 9, "n": 1 }),
                limited(9),
            ),
            (
                Endpoint::Chat,
                json!({ "max_tokens": 9, "max_completion_tokens": 20 }),
                limited(20),
            ),
            (
                Endpoint::Chat,
                json!({ "max_tokens": 9, "n_predict": 500 }),
                limited(500),
            ),
            (
                Endpoint::Chat,
                json!({ "max_tokens": 9, "n_predict": -1 }),
                Demand::Context,
            ),
            (
                Endpoint::Chat,
                json!({ "max_tokens": null }),
                Demand::Context,
            ),
            (
                Endpoint::Chat,
                json!({ "max_tokens": "9" }),
                Demand::Context,
            ),
            (
                Endpoint::Chat,
                json!({ "max_output_tokens": 9 }),
                Demand::Context,
            ),
            (
                Endpoint::Chat,
                json!({ "max_tokens": 9, "n": 2 }),
                Demand::WholeCache,
            ),
            (Endpoint::Chat, Value::Null, Demand::Context),
            (
                Endpoint::Completions,
                json!({ "max_tokens": 9, "prompt": ["a", "b"] }),
                Demand::WholeCache,
            ),
            (Endpoint::CountTokens, json!({}), Demand::Nothing),
        ] {
            assert_eq!(demand(endpoint, &request), expected, "{request}");
        }
    }
}
