//! The panels with which the public page begins: the models, the programs and each node's work.

use std::cmp::Reverse;

use mesh30k_api::carbon::{Period, SummaryQuery};
use mesh30k_api::routes;
use mesh30k_client::operators::{operator_accounts, operators_names};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_ledger::types::Uftns;
use mesh30k_terminal::grouped;

use super::html::{Html, hint, html, panel};

/// Maximum number of model servers in the table. Anyone can add one.
const SERVERS_SHOWN: usize = 20;

/// Asks the node, and renders the panels.
pub(super) fn render(client: &ApiClient) -> Html {
    let panels = [
        ("Models", models(client)),
        ("Programs", programs(client)),
        ("Work in the last 7 days", work(client)),
    ];
    panels
        .into_iter()
        .map(|(title, body)| match body {
            Ok(body) => panel(title, &body),
            // Render the page even if the network has a fault. Do not show the error, because it
            // may contain an address.
            Err(_) => panel(title, &hint("This node cannot read this at the moment.")),
        })
        .collect()
}

fn models(client: &ApiClient) -> Result<Html, ClientError> {
    let mut servers = client.call(routes::MODEL_SERVERS)?;
    if servers.is_empty() {
        return Ok(hint("No node serves a model now."));
    }

    // The operators come first, so that other nodes cannot push them off the page.
    let operators = operator_accounts(client)?;
    servers.sort_by_key(|server| !operators.contains(&server.owner));
    let rows = servers.iter().take(SERVERS_SHOWN).map(|server| {
        let role = if operators.contains(&server.owner) {
            "operator"
        } else {
            "volunteer"
        };
        html!(
            r#"<tr><th scope="row">{} <small>{}</small><td>{}"#,
            server.name,
            role,
            server.host
        )
    });

    let more = match servers.len().saturating_sub(SERVERS_SHOWN) {
        0 => Html::default(),
        more => hint(&format!("And {more} more: mesh30k model list")),
    };
    Ok(html!(
        r#"<div class="rows" tabindex="0" role="group" aria-label="Models"><table><thead><tr><th>model<th>node<tbody>{}</table></div>{}
<p><code>mesh30k ask "Why is the sky blue?"</code></p>{}"#,
        rows.collect::<Html>(),
        more,
        hint("A model's node reads your question. Its owner chooses the model's name.")
    ))
}

fn programs(client: &ApiClient) -> Result<Html, ClientError> {
    let names = operators_names(client)?;
    if names.is_empty() {
        return Ok(hint("The operators have published none."));
    }
    Ok(names
        .iter()
        .map(|name| html!("<p><code>mesh30k run {}</code></p>", name))
        .collect())
}

fn work(client: &ApiClient) -> Result<Html, ClientError> {
    let mut summary = client.call(routes::CARBON_SUMMARY.query(&SummaryQuery {
        period: Period::Week,
        accounts: None,
    }))?;
    summary
        .accounts
        .sort_by_key(|row| Reverse(row.hosted.parts));
    let rows = summary.accounts.iter().filter_map(|row| {
        Some(html!(
            r#"<tr><th scope="row">{}<td>{}<td>{}"#,
            row.node?,
            grouped(row.hosted.parts),
            Uftns(row.hosted.base_uftns)
        ))
    });

    let mut gaps = Vec::new();
    if !summary.is_complete || summary.is_truncated || summary.missing_blocks > 0 {
        gaps.push(hint("These totals may lack some of the work."));
    }
    if summary.more_accounts > 0 {
        gaps.push(hint("Only the most active nodes are listed."));
    }
    Ok(html!(
        r#"<div class="rows" tabindex="0" role="group" aria-label="Work of each node"><table><thead><tr><th>node<th>jobs and answers<th>earned<tbody>{}</table></div>{}"#,
        rows.collect::<Html>(),
        Html::from_iter(gaps)
    ))
}
