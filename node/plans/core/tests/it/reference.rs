//! Keeps `docs/reference/plans.md` in step with the code.

use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::expression::Function;
use mesh30k_plans_core::interpreter::VISITS_MAX;
use mesh30k_plans_core::parameter::{PARAMETERS_MAX, Target};
use mesh30k_plans_core::program::{
    ITEMS_MAX, RETRIES_MAX, ROUNDS_MAX, SOURCE_BYTES_MAX, STEPS_MAX,
};
use mesh30k_plans_core::syntax::{BLOCK_DEPTH_MAX, DEPTH_MAX, MODIFIERS, Plan};
use mesh30k_plans_core::{DIAGNOSTICS_MAX, compile};

use crate::catalog;

const PAGE: &str = include_str!("../../../../../docs/reference/plans.md");

/// Returns the page's plans, in both forms.
pub(crate) fn examples() -> impl Iterator<Item = &'static str> {
    PAGE.split("```").filter_map(|block| {
        block
            .strip_prefix("plan\n")
            .or_else(|| block.strip_prefix("json\n"))
    })
}

fn section(action: &Action) -> String {
    let Action {
        name,
        id,
        version,
        summary,
        result,
        hazard,
        ..
    } = action;
    let mut text =
        format!("### {name}\n\n{summary}\n\n| Parameter | Type | Meaning |\n|---|---|---|\n");
    for it in &action.parameters {
        let required = if it.is_required { ", required" } else { "" };
        let constant = if it.is_constant { ", constant" } else { "" };
        text += &format!(
            "| `{}` | {}{required}{constant} | {} |\n",
            it.name, it.kind, it.summary
        );
    }
    text += &format!("\n- Result: {result}.\n- Id {id}, version {version}, hazard {hazard}.\n");
    for (label, items) in [
        ("Capabilities", &action.capabilities),
        ("Preconditions", &action.preconditions),
        ("Effects", &action.effects),
    ] {
        if !items.is_empty() {
            text += &format!("- {label}: {}\n", items.join(" "));
        }
    }
    text
}

#[test]
fn examples_compile_and_the_json_example_equals_the_one_before_it() {
    let examples: Vec<_> = examples().collect();
    for source in &examples {
        compile(source, &catalog())
            .unwrap_or_else(|found| panic!("{}", found[0].render("plans.md", source)));
    }
    let json = examples
        .iter()
        .position(|source| source.starts_with('{'))
        .unwrap();
    assert_eq!(
        Plan::parse(examples[json - 1]).unwrap().to_json(),
        examples[json]
    );
}

#[test]
fn page_ends_with_the_built_in_actions() {
    let expected = Action::built_in()
        .iter()
        .map(section)
        .collect::<Vec<_>>()
        .join("\n");
    assert!(
        PAGE.ends_with(&expected),
        "docs/reference/plans.md must end with:\n{expected}"
    );
}

#[test]
fn page_lists_all_modifiers_functions_and_limits() {
    let mut rows: Vec<_> = MODIFIERS.iter().map(|name| format!("| `{name}=")).collect();
    rows.extend(
        Function::ALL
            .iter()
            .map(|(_, name, _)| format!("| `{name}(")),
    );
    rows.extend(Target::ALL.map(|target| format!("| `\"{}\"` |", target.name())));
    rows.push(format!("| Parameters | {PARAMETERS_MAX} |"));
    rows.push(format!("| {} KiB |", SOURCE_BYTES_MAX >> 10));
    rows.extend(
        [
            STEPS_MAX,
            ITEMS_MAX,
            DEPTH_MAX,
            BLOCK_DEPTH_MAX,
            DIAGNOSTICS_MAX,
        ]
        .map(|limit| format!("| {limit} |")),
    );
    rows.extend([ROUNDS_MAX, RETRIES_MAX, VISITS_MAX].map(|limit| format!("| {limit} |")));
    let page = PAGE.replace(',', "");
    rows.retain(|row| !page.contains(row));
    assert!(rows.is_empty(), "missing: {rows:?}");
}
