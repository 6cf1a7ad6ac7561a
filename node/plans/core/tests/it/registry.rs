//! Keeps the built-in actions compatible with all of their released versions.
//!
//! `actions.released.jsonl` has one line for each released version of an action. Only append to it.
//! A plan cannot choose a version, so a breaking change needs a new action with a new id and name.

use mesh30k_plans_core::action::{Action, Hazard};
use mesh30k_plans_core::types::Type;
use serde_json::{Value, json};

/// The actions that were removed on purpose. Their lines stay in the history, so their ids and
/// names are not reused.
const RETIRED: [&str; 1] = ["event.gather"];

type Change<'a> = &'a dyn Fn(&mut Vec<Action>);

/// Returns the parts of an action that plans and policies depend on.
fn signature(action: &Action) -> Value {
    let parameters = action.parameters.iter().map(|it| {
        (
            it.name.clone(),
            json!({"type": it.kind, "is_required": it.is_required, "is_constant": it.is_constant}),
        )
    });
    json!({
        "id": action.id, "name": action.name, "version": action.version, "parameters": Value::Object(parameters.collect()),
        "result": action.result, "capabilities": action.capabilities, "hazard": action.hazard,
    })
}

fn released() -> Vec<Value> {
    include_str!("../../actions.released.jsonl")
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn is_compatible(old: &Value, new: &Value) -> bool {
    let before = old["parameters"].as_object().unwrap();
    let after = new["parameters"].as_object().unwrap();
    ["result", "capabilities", "hazard"]
        .iter()
        .all(|key| old[key] == new[key])
        && before
            .iter()
            .all(|(name, parameter)| after.get(name) == Some(parameter))
        && after
            .iter()
            .all(|(name, parameter)| before.contains_key(name) || parameter["is_required"] == false)
}

fn version(signature: &Value) -> (u32, u32) {
    let (major, minor) = signature["version"]
        .as_str()
        .unwrap()
        .split_once('.')
        .unwrap();
    (major.parse().unwrap(), minor.parse().unwrap())
}

fn violations(released: &[Value], actions: &[Action]) -> Vec<String> {
    let current: Vec<_> = actions.iter().map(signature).collect();
    let mut found = Vec::new();
    for old in released {
        let name = &old["name"];
        let is_retired = name.as_str().is_some_and(|name| RETIRED.contains(&name));
        if current.iter().filter(|new| new["name"] == *name).count() != usize::from(!is_retired) {
            found.push(format!("{name} was removed, duplicated or brought back"));
        }
        for new in current
            .iter()
            .filter(|new| (new["id"] == old["id"] || new["name"] == *name) && *new != old)
        {
            if new["name"] != *name {
                found.push(format!("{} reuses the id of {name}", new["name"]));
            } else if new["id"] != old["id"] || !is_compatible(old, new) {
                found.push(format!(
                    "{name} has a breaking change; add a new action instead"
                ));
            } else if version(new) <= version(old) {
                found.push(format!("{name} has changed and needs a higher version"));
            }
        }
    }
    let unreleased = current.iter().filter(|new| !released.contains(new));
    found
        .extend(unreleased.map(|new| format!("append this line to actions.released.jsonl: {new}")));
    found
}

#[test]
fn actions_are_compatible_with_their_released_versions() {
    let actions: Vec<Action> = serde_json::from_str(include_str!("../../actions.json")).unwrap();
    assert_eq!(actions, Action::built_in());
    assert!(
        actions.iter().all(|action| action.id < 1 << 31),
        "the highest bit is for tools"
    );
    let found = violations(&released(), &actions);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn incompatible_changes_are_refused_even_if_they_are_appended_to_the_history() {
    let after = |change: Change| {
        let mut actions = Action::built_in().to_vec();
        actions[0].version = "1.99".to_owned();
        change(&mut actions);
        let history: Vec<_> = released()
            .into_iter()
            .chain(actions.iter().map(signature))
            .collect();
        violations(&history, &actions).join("\n")
    };
    let add_parameter = |actions: &mut Vec<Action>, is_required| {
        let mut parameter = actions[0].parameters[0].clone();
        parameter.name = "new".to_owned();
        parameter.is_required = is_required;
        actions[0].parameters.push(parameter);
    };
    assert_eq!(after(&|all| add_parameter(all, false)), "");
    assert!(after(&|all| all[0].version = "0.9".to_owned()).contains("needs a higher version"));
    assert!(after(&|all| drop(all.remove(0))).contains("was removed"));
    assert!(
        after(&|all| all.push(Action {
            name: "a.b".to_owned(),
            ..all[1].clone()
        }))
        .contains("reuses the id")
    );
    assert!(after(&|all| all[0].id = 13).contains(r#"reuses the id of "event.gather""#));
    let breaking: [Change; 7] = [
        &|all| add_parameter(all, true),
        &|all| drop(all[0].parameters.pop()),
        &|all| all[0].parameters[0].kind = Type::Bool,
        &|all| all[0].parameters[1].is_required = true,
        &|all| all[0].result = Type::Bool,
        &|all| all[0].hazard = Hazard::High,
        &|all| all[0].id = 999,
    ];
    for change in breaking {
        assert!(after(change).contains("breaking change"));
    }
}
