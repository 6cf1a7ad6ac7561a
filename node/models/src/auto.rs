//! Model fallback: a request to `auto` goes to the first model of an ordered list that accepts it.
//!
//! `selection` orders the models, and this file calls them. Neither judges the prompt, so `auto`
//! works for every endpoint. A request that names no model gets the list of `auto`, which must then
//! have exactly one model.

use std::collections::BTreeSet;

use mesh30k_agents_core::Endpoint;
use mesh30k_api::models::ModelRow;
use mesh30k_ledger::types::Hash;
use mesh30k_models_core::calls::{
    AUTO, RequestNeeds, agent_name_of, check_request_size, is_virtual,
};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::{Failure, FailureCode};
use serde_json::json;

use crate::calls::Fallback;
use crate::scores::Candidate;
use crate::selection::Selection;
use crate::{Gateway, OpenAiError, Reply, Request};

/// Maximum length of each skipped model's error message in a reply.
const ERROR_CHARS_MAX: usize = 200;

impl Gateway {
    /// Parses the name of a virtual model.
    pub(crate) fn selection(&self, model: &str) -> Result<Selection, OpenAiError> {
        Selection::parse(
            &self.models().with_accounts(model),
            self.models().own_account_if_public(),
            self.scores().rows(),
        )
    }

    /// Returns the servers that a chat request to `model` may use. The name can also be that of a
    /// virtual model.
    ///
    /// # Errors
    /// Fails if a fault of this node prevents the lookup. A name that is unknown or malformed has
    /// no servers.
    pub async fn servers_of(&self, model: &str) -> Result<Vec<ModelRow>, Failure> {
        if !is_virtual(model) {
            return self.models().servers_of(model).await;
        }
        let Ok(selection) = self.selection(model) else {
            return Ok(Vec::new());
        };
        let mut rows = self.models().list().await;
        rows.retain(|row| selection.allows(row) && row.model.may_chat());
        Ok(rows)
    }

    /// Returns the models that may answer a chat request to `model`, each with the hash of its
    /// file. A server that its owner runs names no file.
    ///
    /// # Errors
    /// Fails like [`Self::servers_of`].
    pub async fn files_of(
        &self,
        model: &str,
    ) -> Result<BTreeSet<(AgentName, Option<Hash>)>, Failure> {
        let servers = self.servers_of(model).await?;
        let listed = self.models().catalog().current()?;
        let listed_file = |name: AgentName| listed.models.get(&name).map(|it| it.blob.hash);
        let own_if_public = self.models().own_account_if_public();

        let mut files = BTreeSet::new();
        for server in servers {
            // The list of servers may be older than a replacement, but the ledger is not.
            let follows_listing = own_if_public.is_none_or(|own| own == server.owner);
            let file = if follows_listing && server.model.file.is_some() {
                listed_file(server.name)
            } else {
                None
            };
            files.insert((server.name, file.or(server.model.file)));
        }

        // A name still stands for its file while its hosts are offline.
        if files.is_empty()
            && let Ok(name) = agent_name_of(model)
        {
            files.insert((name, listed_file(name)));
        }
        Ok(files)
    }

    /// Returns the servers among which a virtual model chooses, without those that are quarantined
    /// or avoided for a bad score. A server that would refuse the caller is included only if the
    /// request names its models, because the caller should then see that error.
    pub(crate) async fn candidates(
        &self,
        selection: &mut Selection,
        request: &Request,
    ) -> Result<Vec<ModelRow>, Failure> {
        let mut rows = self.models().list_unless_frozen().await?;
        if !request.caller.has_owner_rights() && selection.names().is_empty() {
            let owner_only = self.models().attached().closed_to_delegates();
            rows.retain(|row| !owner_only.contains(&row.agent));
        }

        if selection.trusts_everybody() && selection.names().is_empty() {
            selection.set_addresses(self.models().tell_apart(&mut rows).await);
        }

        let quarantined = self.models().quarantined_agents();
        rows.retain(|row| !quarantined.contains(&row.agent));
        self.scores().steer(&mut rows, |row| Candidate {
            name: row.name,
            host: row.host,
            file: Some(row.model.file),
            is_available: selection.allows(row),
        });
        Ok(rows)
    }

    /// Sends a request to the model that it names, or to each model of its fallback list until one
    /// answers. If all fail, returns the first model's error.
    pub(crate) async fn route(&self, mut request: Request) -> Result<Reply, OpenAiError> {
        // llama.vim sends an empty name if none is set.
        let named = request
            .body
            .get::<String>("model")?
            .filter(|name| !name.is_empty());
        let name = named.as_deref().unwrap_or(AUTO);
        if !is_virtual(name) {
            return self.call(&request, Fallback::Off).await;
        }

        let mut selection = self.selection(name)?;
        let needs = needs_of(&request)?;
        let rows = Box::pin(self.candidates(&mut selection, &request)).await?;
        let models = selection.fallback_list(&rows, needs);

        if named.is_none() && models.len() != 1 {
            return Err(ambiguous(
                "`model` may be left out",
                request.endpoint,
                &models,
            ));
        }
        if request.endpoint.is_model_specific() && selection.names().is_empty() && models.len() > 1
        {
            let problem = "`auto` would mix the vectors or tokens of different models, so it works";
            return Err(ambiguous(problem, request.endpoint, &models));
        }

        let mut failed = Vec::new();
        let mut first_error = None;
        for model in &models {
            let fallback = if models.last() == Some(model) {
                Fallback::Exhausted
            } else {
                Fallback::Remaining
            };

            request.body.set("model", model);
            match self.call(&request, fallback).await {
                Ok(mut reply) => {
                    tracing::debug!(%model, skipped = failed.len(), "`auto` has chosen a model");
                    reply.note(AUTO, json!({ "model": model, "failed": failed }));
                    return Ok(reply);
                }
                Err(error) if can_fall_back(&error) => {
                    tracing::debug!(%model, reason = error.code, "`auto` skips a model");
                    failed.push(json!({ "model": model, "error": format!("{:.ERROR_CHARS_MAX$}", error.message) }));
                    first_error.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }

        Err(first_error.unwrap_or_else(|| selection.no_model(&request.endpoint.server_path())))
    }
}

/// Returns the error for a request that leaves the choice among `models` to this node.
fn ambiguous(rule: &str, endpoint: Endpoint, models: &[String]) -> OpenAiError {
    let advice = match models {
        [] => "name one that GET /openai/v1/models lists".to_owned(),
        _ => format!("set `model` to one of {}", models.join(", ")),
    };
    let path = endpoint.server_path();
    OpenAiError::invalid(
        "model",
        format!("{rule} only if exactly one trusted model can answer {path}; {advice}"),
    )
}

/// Returns the abilities that a request needs. Its size is checked first, because that limits the
/// parser's memory.
fn needs_of(request: &Request) -> Result<RequestNeeds, Failure> {
    let body = request.body.to_bytes();
    check_request_size(&body)?;
    // The prompt's length is only an estimate, so each server decides whether it fits.
    Ok(RequestNeeds::of(request.endpoint, &body, 0))
}

/// Returns whether a model was unavailable or refused the request, so that the next one may answer.
fn can_fall_back(error: &OpenAiError) -> bool {
    // A server answers 400 for tools or images that its model lacks. Its errors in mid-stream have
    // status 502.
    let server_refused = error.code == "model_server_error" && error.status.is_client_error();
    let mesh_refused = matches!(error.code, "model_not_found" | "permission_denied");
    // The gateway names the field if the request is invalid for every model.
    let is_unsuitable = error.failure_code == FailureCode::Invalid && error.param.is_none();

    error.is_retryable || server_refused || mesh_refused || is_unsuitable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_fall_back_but_paid_failures_do_not() {
        for status in [400, 404, 422, 429, 500, 501] {
            assert!(
                can_fall_back(&OpenAiError::of_server(status, b"no")),
                "{status}"
            );
        }
        for code in [
            FailureCode::NotFound,
            FailureCode::Busy,
            FailureCode::Forbidden,
            FailureCode::Invalid,
        ] {
            assert!(can_fall_back(&Failure::new(code, "no").into()), "{code:?}");
        }
        for code in [
            FailureCode::Incomplete,
            FailureCode::TimedOut,
            FailureCode::Blocked,
            FailureCode::Budget,
        ] {
            assert!(!can_fall_back(&Failure::new(code, "no").into()), "{code:?}");
        }
        assert!(!can_fall_back(&OpenAiError::invalid("messages", "no")));
    }
}
