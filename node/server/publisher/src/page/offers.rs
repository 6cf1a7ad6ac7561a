//! The panels with what the network offers: its models and programs.

use mesh30k_api::routes;
use mesh30k_client::operators::{operator_accounts, operators_names};
use mesh30k_client::{ApiClient, ClientError};

use super::html::{Html, command, hint, html, panel};

/// Maximum number of model servers in the table. Anyone can add one.
const SERVERS_SHOWN: usize = 20;

/// Asks the node, and renders the panels that have something to show.
pub(super) fn render(client: &ApiClient) -> Html {
    let panels = [("Models", models(client)), ("Programs", programs(client))];
    panels
        .into_iter()
        .filter_map(|(title, body)| match body {
            Ok(body) => body.map(|body| panel(title, &body)),
            // Render the page even if the network has a fault. Do not show the error, because it
            // may contain an address.
            Err(_) => Some(panel(
                title,
                &hint("This node cannot read this at the moment."),
            )),
        })
        .collect()
}

fn models(client: &ApiClient) -> Result<Option<Html>, ClientError> {
    let mut servers = client.call(routes::MODEL_SERVERS)?;
    if servers.is_empty() {
        return Ok(None);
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
    Ok(Some(html!(
        r#"<div class="rows" tabindex="0" role="group" aria-label="Models"><table><thead><tr><th>model<th>node<tbody>{}</table></div>{}{}{}"#,
        rows.collect::<Html>(),
        more,
        command(r#"mesh30k ask "Why is the sky blue?""#),
        hint("A model's node reads your question. Its owner chooses the model's name.")
    )))
}

fn programs(client: &ApiClient) -> Result<Option<Html>, ClientError> {
    let names = operators_names(client)?;
    let commands = names
        .iter()
        .map(|name| command(&format!("mesh30k run {name}")));
    Ok((!names.is_empty()).then(|| commands.collect()))
}
