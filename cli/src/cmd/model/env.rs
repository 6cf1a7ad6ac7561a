//! `mesh30k model env`: creates a token for a client program, and prints the client's settings.

use std::cmp::Reverse;

use anyhow::{Result, bail, ensure};
use clap::Args;
use mesh30k_api::routes;
use mesh30k_api::tokens::{TokenRequest, TokenRow};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::Uftns;
use mesh30k_models_core::calls::{ModelKind, is_virtual, virtual_model};
use mesh30k_types::agent_name::AgentName;
use serde::Deserialize;

use super::client_settings::{Client, Connection, is_plain_name};
use crate::exit::UsageError;
use crate::render::Output;
use crate::session::Session;

/// Arguments of `model env`.
#[derive(Args)]
pub(crate) struct EnvArgs {
    /// The program to set up.
    #[arg(value_enum)]
    client: Client,
    /// The model that it uses
    /// [default in a private mesh: the chat model with the largest context window]
    model: Option<String>,
    /// Total spending limit of the token [default: what the client's previous token has left, or 0]
    #[arg(long, value_name = "FTNS", help_heading = "Payment")]
    spend: Option<Uftns>,
}

/// The gateway's list of models.
#[derive(Deserialize)]
struct ModelList {
    data: Vec<ListedModel>,
}

#[derive(Debug, Deserialize)]
struct ListedModel {
    id: String,
    /// The context size in tokens, if it is known.
    max_model_len: Option<u64>,
    kind: Option<ModelKind>,
}

impl EnvArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let node = session.home_node()?;

        // A stranger could claim the largest context, and then read the user's code and send tool
        // calls to the agent.
        let advice = "on a public network, give the model's name after the client's; see \
            `mesh30k model list`";
        ensure!(
            self.model.is_some() || node.status()?.kind.trusts_reports(),
            UsageError(advice.to_owned())
        );

        let listed: ModelList = serde_json::from_value(node.call(routes::OPENAI_MODELS)?)?;
        let ListedModel {
            id: model,
            max_model_len: context_tokens,
            kind,
        } = choose(listed.data, self.model.as_deref())?;
        // Only a program of the user's own can call another kind of model.
        if let Some(kind @ (ModelKind::Embedding | ModelKind::Reranker)) = kind
            && !matches!(self.client, Client::Openai)
        {
            let client = self.client.name();
            let kind = kind.with_article();
            bail!(UsageError(format!(
                "{model} is {kind}, but {client} needs a chat model; see `mesh30k model list`"
            )));
        }

        let name: AgentName = format!("env-{}", self.client.name()).parse()?;
        let previous = node
            .call(routes::TOKENS)?
            .into_iter()
            .find(|row| row.name == name);

        // The new token inherits what is left of the previous token's limit.
        let left = previous.map(|row| Uftns(row.limit_uftns.0.saturating_sub(row.spent_uftns.0)));
        let limit_uftns = self.spend.or(left).unwrap_or(Uftns::ZERO);
        let model_calls = previous.map(|row| row.model_calls).unwrap_or_default();
        let token = replace_token(
            &node,
            previous,
            TokenRequest {
                name,
                limit_uftns,
                jobs: None,
                model_calls,
            },
        )?;

        let connection = Connection {
            gateway: format!("{}/openai", node.base()),
            token,
            model,
            context_tokens,
        };
        let mut out = Output::new(&connection);
        out.lines(self.client.script(&connection));

        match context_tokens {
            Some(tokens) => out.hint(format_args!(
                "The model is {}, with {tokens} tokens of context.",
                connection.model
            )),
            None => out.hint(format_args!(
                "The model is {}. Its context size is unknown. If it has not been loaded yet, send \
                 one request and repeat this command.",
                connection.model
            )),
        }

        if !limit_uftns.is_zero() {
            out.hint(format_args!(
                "The token {name} can spend up to {limit_uftns} from this node's account."
            ));
        } else if session.members().is_empty() {
            out.hint(format_args!(
                "The token {name} can use only free models. To pay for others, add --spend FTNS."
            ));
        }
        if previous.is_some() {
            out.hint(format_args!(
                "The previous token {name} is revoked, so restart any client that still uses it."
            ));
        }
        out.hint(format_args!(
            "In a shell that has evaluated these settings, {}.",
            self.client.next_step()
        ));
        Ok(out)
    }
}

/// Returns the model that the user has named, or else the chat model with the largest context
/// window.
fn choose(mut models: Vec<ListedModel>, wanted: Option<&str>) -> Result<ListedModel> {
    let Some(wanted) = wanted else {
        models.retain(|model| !is_virtual(&model.id) && is_plain_name(&model.id));
        models.retain(|model| model.kind.is_none_or(|kind| kind == ModelKind::Chat));
        let largest = models
            .into_iter()
            .min_by_key(|model| Reverse(model.max_model_len));
        let advice = "no chat model is served; start one with `mesh30k model serve` or \
            `mesh30k agent attach --model`";
        return largest.ok_or_else(|| UsageError(advice.to_owned()).into());
    };

    let advice = format!(
        "clients could misread the name `{wanted}`; serve the model under a name of letters and \
         digits"
    );
    ensure!(is_plain_name(wanted), UsageError(advice));

    let listed_id = virtual_model(wanted).or_else(|| wanted.rsplit_once('@').map(|(name, _)| name));
    let Some(model) = models
        .iter()
        .find(|model| model.id == wanted || Some(model.id.as_str()) == listed_id)
    else {
        bail!(UsageError(format!(
            "no member serves a model named {wanted}; see `mesh30k model list`"
        )));
    };

    Ok(ListedModel {
        id: wanted.to_owned(),
        max_model_len: model.max_model_len,
        kind: model.kind,
    })
}

/// Revokes the previous token and creates a new one. The node stores only a token's hash, so the
/// previous token cannot be printed again.
fn replace_token(
    node: &ApiClient,
    previous: Option<TokenRow>,
    request: TokenRequest,
) -> Result<String> {
    if let Some(TokenRow { name, jobs, .. }) = previous {
        let advice = format!(
            "the token {name} has job rights; remove it with `mesh30k node token revoke {name}`"
        );
        ensure!(jobs.is_none(), UsageError(advice));
        node.call(routes::REVOKE_TOKEN.at(&name))?;
    }
    Ok(node.call(routes::CREATE_TOKEN.with(&request))?.token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_the_chat_model_with_the_largest_context_and_a_plain_name() {
        let chosen = |wanted: Option<&str>| {
            let all = [
                ("a", None),
                ("auto", Some(9)),
                ("b", Some(2)),
                ("c", Some(1)),
                ("{file:key}", Some(9)),
            ];
            let mut models = Vec::from(all.map(|(id, max_model_len)| ListedModel {
                id: id.to_owned(),
                max_model_len,
                kind: None,
            }));
            models.push(ListedModel {
                id: "e".to_owned(),
                max_model_len: Some(9),
                kind: Some(ModelKind::Embedding),
            });
            choose(models, wanted).map(|model| (model.id, model.max_model_len))
        };
        assert_eq!(chosen(None).unwrap(), ("b".to_owned(), Some(2)));
        assert_eq!(
            chosen(Some("c@ana")).unwrap(),
            ("c@ana".to_owned(), Some(1))
        );
        assert_eq!(chosen(Some("auto:b,c")).unwrap().0, "auto:b,c");
        assert!(chosen(Some("d")).is_err() && chosen(Some("{file:key}")).is_err());
        assert!(choose(Vec::new(), None).unwrap_err().is::<UsageError>());
    }
}
