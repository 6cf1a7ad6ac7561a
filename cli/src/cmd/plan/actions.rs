//! `plan actions`: the vocabulary of plans.

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::catalog::Catalog;

use super::page::Page;
use crate::exit::UsageError;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

pub(super) fn run(session: &Session, name: Option<&str>) -> Result<Output> {
    let catalog = match session.home_client() {
        Ok(client) => client.call(routes::PLAN_CATALOG)?,
        Err(_) => {
            note("No node is reachable, so only the built-in actions are known.");
            Catalog::offline()
        }
    };

    let Some(name) = name else {
        return Ok(list(&catalog));
    };

    let action = catalog.action(name).ok_or_else(|| {
        UsageError(format!(
            "there is no action `{name}`; see `mesh30k plan actions`"
        ))
    })?;
    let mut out = Output::new(action);
    out.lines(describe(action, &catalog).lines());
    Ok(out)
}

fn list(catalog: &Catalog) -> Output {
    let mut out = Output::new(catalog);
    let rows = catalog.actions.iter().map(|action| {
        let hazard = if catalog.denial(action).is_some() {
            "denied".to_owned()
        } else {
            action.hazard.to_string()
        };
        vec![
            action.name.clone(),
            hazard,
            format!("{:.120}", action.summary.lines().next().unwrap_or_default()),
        ]
    });
    out.table(&["action", "hazard", "summary"], &[], rows.collect());
    out.hint("`mesh30k plan actions NAME` shows an action's parameters.");
    out
}

fn describe(action: &Action, catalog: &Catalog) -> Page {
    let mut page = Page::new();
    let mut field = |label: &str, text: &str| page.entry(&format!("{label:<14}"), text);
    field(
        "action",
        &format!("{}, version {}", action.name, action.version),
    );
    field("summary", &action.summary);
    field("result", &action.result.to_string());
    field("hazard", &action.hazard.to_string());
    for capability in &action.capabilities {
        field("capability", capability);
    }
    for precondition in &action.preconditions {
        field("precondition", precondition);
    }
    for effect in &action.effects {
        field("effect", effect);
    }

    if let Some(entry) = catalog.denial(action) {
        field("denied", &format!("by `{entry}` in the node's policy"));
    }

    let parameters = action.parameters.iter().map(|parameter| {
        let required = if parameter.is_required {
            ", required"
        } else {
            ""
        };
        let constant = if parameter.is_constant {
            ", constant"
        } else {
            ""
        };
        format!(
            "{} ({}{required}{constant}): {}",
            parameter.name, parameter.kind, parameter.summary
        )
    });
    page.list("Parameters", parameters, "none");
    page
}
