//! What a public network offers a newcomer, as far as the new node can see it.

use std::collections::BTreeSet;
use std::fmt::Display;

use mesh30k_api::diagnosis::{Finding, FindingKind as Kind, Severity};
use mesh30k_api::routes;
use mesh30k_client::operators::{operator_accounts, operators_names};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::NodeId;
use mesh30k_terminal::count;

/// Maximum number of names in one list.
const NAMES_MAX: usize = 5;

/// Describes the hosts, the programs, and the models and agents if there are any. `me` is the new
/// node.
pub(super) fn findings(client: &ApiClient, me: Option<NodeId>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (kind, observed) in [
        (Kind::Hosts, hosts(client, me).map(Some)),
        (Kind::Programs, programs(client).map(Some)),
        (Kind::Market, on_sale(client)),
    ] {
        match observed {
            Ok(text) => findings.extend(text.map(|text| Severity::Ok.of(kind, text))),
            Err(error) => findings.push(Severity::Warn.of_error(kind, error)),
        }
    }
    findings
}

/// Returns whether an operator serves a chat model.
pub(super) fn has_operators_model(client: &ApiClient) -> Result<bool, ClientError> {
    let operators = operator_accounts(client)?;
    let servers = client.call(routes::MODEL_SERVERS)?;
    Ok(servers
        .iter()
        .any(|server| server.model.may_chat() && operators.contains(&server.owner)))
}

fn hosts(client: &ApiClient, me: Option<NodeId>) -> Result<String, ClientError> {
    let mut quotes = client.call(routes::QUOTES)?.quotes;
    quotes.retain(|quote| Some(quote.host) != me);
    if quotes.is_empty() {
        return Ok("no other host has answered yet; `mesh30k task quote` asks again".to_owned());
    }
    let free: usize = quotes
        .iter()
        .map(|quote| quote.slots.saturating_sub(quote.queued) as usize)
        .sum();
    Ok(format!(
        "{} answered, with {}",
        count(quotes.len(), "other host"),
        count(free, "free slot")
    ))
}

fn programs(client: &ApiClient) -> Result<String, ClientError> {
    let names = operators_names(client)?;
    Ok(if names.is_empty() {
        "the operators have published none".to_owned()
    } else {
        listed(names.iter())
    })
}

fn on_sale(client: &ApiClient) -> Result<Option<String>, ClientError> {
    let servers = client.call(routes::MODEL_SERVERS)?;
    let all: BTreeSet<_> = servers.iter().map(|server| server.name).collect();
    let models: BTreeSet<_> = servers
        .iter()
        .filter(|server| server.model.may_chat())
        .map(|server| server.name)
        .collect();
    let others = &all - &models;

    let sellers = client.sellers(None)?.into_iter();
    let agents: BTreeSet<_> = sellers
        .filter_map(|row| row.name)
        .filter(|name| !all.contains(name))
        .collect();

    let mut lists = Vec::new();
    for (kind, names) in [
        ("models", models),
        ("embedding models and rerankers", others),
        ("agents", agents),
    ] {
        if !names.is_empty() {
            lists.push(format!("{kind}: {}", listed(names.iter())));
        }
    }
    Ok((!lists.is_empty()).then(|| lists.join("; ")))
}

fn listed(names: impl ExactSizeIterator<Item: Display>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let shown = names
        .take(NAMES_MAX)
        .map(|name| name.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    if more == 0 {
        shown
    } else {
        format!("{shown} and {more} more")
    }
}
