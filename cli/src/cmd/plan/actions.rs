//! `plan actions`: the vocabulary of plans.

use anyhow::Result;
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::catalog::Catalog;

use super::page::Page;
use crate::exit::UsageError;
use crate::output::{json, note, table};
use crate::session::Session;

pub(super) fn run(session: &Session, name: Option<&str>) -> Result<()> {
    let catalog = match session.home_client() {
        Ok(client) => client.get("/v1/plans/catalog")?,
        Err(_) => {
            note("No node is reachable, so only the built-in actions are known.");
            Catalog::offline()
        }
    };
    let Some(name) = name else { return list(session, &catalog) };
    let unknown = || UsageError(format!("there is no action `{name}`; see `mesh30k plan actions`"));
    let action = catalog.action(name).ok_or_else(unknown)?;
    if session.wants_json() {
        return json(action);
    }
    describe(action, &catalog).print();
    Ok(())
}

fn list(session: &Session, catalog: &Catalog) -> Result<()> {
    if session.wants_json() {
        return json(catalog);
    }
    let rows = catalog.actions.iter().map(|action| {
        let hazard = catalog.denial(action).map_or_else(|| action.hazard.to_string(), |_| "denied".to_owned());
        vec![action.name.clone(), hazard, format!("{:.120}", action.summary.lines().next().unwrap_or_default())]
    });
    table(&["action", "hazard", "summary"], &[], rows.collect());
    note("`mesh30k plan actions NAME` shows an action's parameters.");
    Ok(())
}

fn describe(action: &Action, catalog: &Catalog) -> Page {
    let mut page = Page::new();
    let mut field = |label: &str, text: &str| page.entry(&format!("{label:<14}"), text);
    field("action", &format!("{}, version {}", action.name, action.version));
    field("summary", &action.summary);
    field("result", &action.result.to_string());
    field("hazard", &action.hazard.to_string());
    action.capabilities.iter().for_each(|capability| field("capability", capability));
    action.preconditions.iter().for_each(|precondition| field("precondition", precondition));
    action.effects.iter().for_each(|effect| field("effect", effect));
    catalog.denial(action).iter().for_each(|entry| field("denied", &format!("by `{entry}` in the node's policy")));
    let parameters = action.parameters.iter().map(|it| {
        let required = if it.is_required { ", required" } else { "" };
        let constant = if it.is_constant { ", constant" } else { "" };
        format!("{} ({}{required}{constant}): {}", it.name, it.kind, it.summary)
    });
    page.list("Parameters", parameters, "none");
    page
}
