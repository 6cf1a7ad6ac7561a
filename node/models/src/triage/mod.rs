//! Triage: the model `auto` chooses a model for each request.
//!
//! `difficulty` classifies the request, `plan` orders the models, and this file calls them in that order until one
//! answers. `council` merges the answers of several models.
//!
//! A model's size, context and price are its owner's claims. On a public network, an attacker who claimed the largest
//! size would receive every hard prompt at a price of its choice, and one who asked no price would read every simple
//! prompt. There, `auto` therefore uses only the requester's own models, and `auto@ACCOUNT,..` those of named accounts.

mod council;
mod difficulty;
mod plan;

use axum::http::StatusCode;
use mesh30k_ledger::types::AccountId;
use mesh30k_tasks_core::models::{Endpoint, estimate_prompt_tokens};
use serde_json::{Value, json};

pub(crate) use self::plan::can_chat;
use self::plan::{Need, Plan};
use crate::openai::{AUTO, TRIAGE_NOTE};
use crate::{Gateway, OpenAiError, Reply, Request};

/// The room that an answer needs in the context, if the request sets no lower limit.
const ANSWER_TOKENS: u32 = 512;
const OWNERS_MAX: usize = 16;
const ERROR_CHARS_MAX: usize = 200;

/// The calls of one request.
#[derive(Default)]
struct Attempts {
    /// The models whose work is in the answer. The first wrote it.
    models: Vec<String>,
    /// The models that were tried without success, and why.
    failed: Vec<Value>,
    first_error: Option<OpenAiError>,
}

impl Attempts {
    /// Records a failure. Returns the error unless it was free and another model may not have it.
    fn failed(&mut self, model: &str, error: OpenAiError) -> Result<(), OpenAiError> {
        self.failed.push(json!({ "model": model, "error": format!("{:.ERROR_CHARS_MAX$}", error.message) }));
        // A server answers 400 for tools or images that its model lacks. Its errors in mid-stream have status 502.
        let can_fall_back = error.is_retryable
            || matches!(error.code, "model_not_found" | "permission_denied")
            || (error.code == "model_server_error" && error.status.is_client_error());
        if !can_fall_back {
            return Err(error);
        }
        self.first_error.get_or_insert(error);
        Ok(())
    }
}

impl Gateway {
    /// Sends a request to the model that it names, or lets triage choose one.
    pub(crate) async fn route(&self, request: Request) -> Result<Reply, OpenAiError> {
        let Some(owners) = owners(&request.model()?, self.models().own_account_if_public())? else {
            return self.call(&request).await;
        };
        if request.endpoint == Endpoint::Embeddings {
            let message = "`auto` does not serve embeddings, because the vectors of models differ; name a model";
            return Err(OpenAiError::invalid("model", message));
        }
        let plan = Plan::new(need_of(&request), &self.models().list().await, &owners);
        let Plan { route, reason, models, members } = plan.ok_or_else(|| no_model(&owners))?;
        let (members, others) = models.split_at(members.min(models.len()));
        let mut attempts = Attempts::default();
        let mut reply = self.ask_council(&request, members, &mut attempts).await?;
        for model in others {
            if reply.is_some() {
                break;
            }
            match self.call(&with_model(&request, model)).await {
                Ok(answered) => {
                    reply = Some(answered);
                    attempts.models = vec![model.clone()];
                }
                Err(error) => attempts.failed(model, error)?,
            }
        }
        let mut reply = reply.ok_or_else(|| attempts.first_error.take().unwrap_or_else(|| no_model(&owners)))?;
        let Attempts { models, failed, .. } = attempts;
        reply.note(TRIAGE_NOTE, json!({ "route": route, "reason": reason, "models": models, "failed": failed }));
        Ok(reply)
    }
}

/// Returns the accounts whose models `model` may use, where an empty list means all. Returns `None` unless it is `auto`.
fn owners(model: &str, own_if_public: Option<AccountId>) -> Result<Option<Vec<AccountId>>, OpenAiError> {
    let named = match model.split_once('@') {
        None if model == AUTO => return Ok(Some(own_if_public.into_iter().collect())),
        Some((AUTO, "*")) if own_if_public.is_none() => return Ok(Some(Vec::new())),
        Some((AUTO, named)) => named.split(',').map(|owner| owner.parse().ok()).collect::<Option<Vec<_>>>(),
        _ => return Ok(None),
    };
    named.filter(|named| named.len() <= OWNERS_MAX).map(Some).ok_or_else(|| {
        let message = format!("after `auto@`, name 1 to {OWNERS_MAX} accounts that you trust, separated by commas");
        OpenAiError::invalid("model", message)
    })
}

fn need_of(request: &Request) -> Need {
    let prompt_tokens = estimate_prompt_tokens(&request.body.to_bytes());
    Need {
        why_hard: difficulty::why_hard(&request.body, prompt_tokens),
        // Many clients send a limit that is far above the length of a usual answer.
        context_tokens: prompt_tokens.saturating_add(request.max_tokens().unwrap_or(u32::MAX).min(ANSWER_TOKENS)),
        is_mergeable: council::is_mergeable(request),
    }
}

fn with_model(request: &Request, model: &str) -> Request {
    let mut request = request.clone();
    request.body.set("model", model);
    request
}

fn no_model(owners: &[AccountId]) -> OpenAiError {
    let message = if owners.is_empty() {
        "`auto` found no chat model; start one with `mesh30k model serve`"
    } else {
        "`auto` found no chat model of the accounts that it may use; on a public network these are your own, or those \
         that you name as `auto@ACCOUNT,ACCOUNT`"
    };
    OpenAiError::new(StatusCode::NOT_FOUND, "model_not_found", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_network_never_allows_every_owner() {
        let own = AccountId([1; 20]);
        let other = AccountId([2; 20]);
        assert_eq!(owners("auto", None).unwrap(), Some(vec![]));
        assert_eq!(owners("auto", Some(own)).unwrap(), Some(vec![own]));
        assert_eq!(owners(&format!("auto@{other},{own}"), Some(own)).unwrap(), Some(vec![other, own]));
        assert!(["auto@*", "auto@", "auto@,"].iter().all(|model| owners(model, Some(own)).is_err()));
        assert_eq!(owners("automatic@*", Some(own)).unwrap(), None);
    }
}
