//! `mesh30k model remove`: closes a model's listing. Each node then stops serving it, and deletes
//! its files.

use anyhow::{Result, bail};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::operation::{Operation, Unlist};
use mesh30k_models::files::{ModelListing, valid_name};

use super::stored;
use crate::exit::{RefusedError, UsageError};
use crate::render::Output;
use crate::session::{NODE_KEY, Session};

pub(super) fn run(session: &Session, name: &str) -> Result<Output> {
    let node = session.home_node()?;
    let model = find(session, &node, name)?.ok_or_else(|| stored::unknown(name))?;
    check_may_close(session, &node, &model, "remove it")?;
    if session
        .submit(
            NODE_KEY,
            Operation::Unlist(Unlist {
                listing: model.listing,
            }),
        )?
        .is_none()
    {
        return Ok(Output::empty());
    }
    let mut out = Output::new(&model);
    out.line(format!("Removed {}.", model.name));
    out.hint(
        "Running requests finish. Each node deletes the files, unless its owner has pinned them.",
    );
    Ok(out)
}

fn find(session: &Session, node: &ApiClient, name: &str) -> Result<Option<ModelListing>> {
    valid_name(name).map_err(|rule| UsageError(rule.to_string()))?;
    match stored::named(session, node, name)?.or_else(|| stored::by_id(node, name)) {
        Some(model) => Ok(Some(model)),
        None => Ok(stored::orphans(node, name)?
            .into_iter()
            .find(|model| model.name == name)),
    }
}

/// Fails unless this node may close the model's listing. The ledger enforces the same rule, but
/// this error names the publisher and the model.
pub(super) fn check_may_close(
    session: &Session,
    node: &ApiClient,
    model: &ModelListing,
    action: &str,
) -> Result<()> {
    let account = session.sender(NODE_KEY)?.0;
    if model.seller == account {
        return Ok(());
    }
    let publisher = session.names().of(&model.seller);
    let authorized = if node.status()?.kind.is_membership_closed() {
        if node
            .call(routes::MEMBERS)?
            .members
            .iter()
            .any(|member| member.account == account && member.is_operator)
        {
            return Ok(());
        }
        "that member or an operator"
    } else {
        "that account"
    };
    bail!(RefusedError(format!(
        "{publisher} has added the model {}, and only {authorized} can {action}",
        model.name
    )))
}
