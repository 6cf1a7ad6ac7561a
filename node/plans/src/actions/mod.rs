//! What each action does. A run journals the calls, and a simulation makes only those that have no
//! effects.
//!
//! A [`Failure`] here fails only the step. That of a task, a model or an event keeps its code.

mod describe;
pub(crate) mod event;
pub(crate) mod files;
pub(crate) mod model;
pub(crate) mod native;
mod output;
mod storage;
pub(crate) mod task;

use std::collections::BTreeSet;

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::{Fields, Value};
use mesh30k_sandbox::programs;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::ENGINE_VERSION;
use serde_json::{Value as Json, json};

pub(crate) use self::describe::{describe, describe_argument, shortened};
pub(crate) use self::output::Output;
pub(crate) use self::storage::StorageBudget;

/// The implementation that an action has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Split,
    Join,
    List,
    Write,
    Wasm,
    Native,
    Agent,
    Tool,
    Model,
    Event,
    Confirm,
    Ask,
}

impl Kind {
    /// Returns `None` for an action of a newer version of mesh30k.
    pub(crate) fn of(action: &Action) -> Option<Self> {
        Some(match action.name.as_str() {
            _ if action.tool.is_some() => Self::Tool,
            "file.read" => Self::Read,
            "file.split" => Self::Split,
            "file.join" => Self::Join,
            "file.list" => Self::List,
            "file.write" => Self::Write,
            "wasm.run" => Self::Wasm,
            "native.run" => Self::Native,
            "agent.ask" => Self::Agent,
            "model.ask" | "council.ask" => Self::Model,
            "event.start" => Self::Event,
            "human.confirm" => Self::Confirm,
            "human.ask" => Self::Ask,
            _ => return None,
        })
    }
}

/// Returns whether a trial executes an action. It never calls tools, because even a read-only one
/// may reach the network.
pub(crate) fn runs_in_trial(action: &Action) -> bool {
    !matches!(
        Kind::of(action),
        None | Some(Kind::Agent | Kind::Tool | Kind::Event)
    )
}

/// Changes when the cached answers of an earlier release must not be reused.
const ANSWER_KEY_VERSION: u32 = 2;

/// Returns the key under which a later run may reuse a program's result. Other calls have none.
pub(crate) fn reuse_key(call: &Call) -> Option<Hash> {
    if Kind::of(&call.action) != Some(Kind::Wasm) {
        return None;
    }

    // The name of a built-in program stays the same when a release changes its module.
    let variant = match call.arguments.word("program").and_then(programs::built_in) {
        Some((_, module)) => json!([ENGINE_VERSION, Hash::of(module)]),
        None => json!(ENGINE_VERSION),
    };
    cache_key(call, &variant)
}

/// Like [`reuse_key`], for a call to a model. `files` has the models that may answer it now.
pub(crate) fn answer_reuse_key(
    call: &Call,
    files: &BTreeSet<(AgentName, Option<Hash>)>,
) -> Option<Hash> {
    // Do not cache a checked answer. One that fails its `check` would come back in every later run.
    if call.is_checked {
        return None;
    }
    // A server that names no file can get new weights under its old name.
    if files.is_empty() || files.iter().any(|(_, file)| file.is_none()) {
        return None;
    }
    // The key includes the call's id, because a plan that repeats a prompt wants a new sample.
    cache_key(call, &json!([ANSWER_KEY_VERSION, call.id, files]))
}

fn cache_key(call: &Call, variant: &Json) -> Option<Hash> {
    if call.arguments.get("cache") == Some(&Value::Bool(false)) {
        return None;
    }
    Some(digest(
        &json!([call.action.name, call.action.version, variant]),
        &call.arguments,
    ))
}

/// Returns the hash of the arguments of an event, which `retries` must not deliver twice. Other
/// calls have none.
pub(crate) fn delivery_key(call: &Call) -> Option<Hash> {
    (Kind::of(&call.action) == Some(Kind::Event)).then(|| digest(&Json::Null, &call.arguments))
}

/// Hashes arguments by their content, so a text has the same hash as a file with its bytes.
fn digest<'a>(
    context: &Json,
    arguments: impl IntoIterator<Item = (&'a String, &'a Value)>,
) -> Hash {
    fn fields<'a>(fields: impl IntoIterator<Item = (&'a String, &'a Value)>) -> Json {
        fields
            .into_iter()
            .map(|(name, value)| (name.clone(), form(value)))
            .collect()
    }

    fn form(value: &Value) -> Json {
        match value {
            Value::List(items) => items.iter().map(form).collect(),
            Value::Record(record) => json!({ "record": fields(record.iter()) }),
            leaf => match leaf.content() {
                Some(blob) => json!(Value::File(blob)),
                None => json!(leaf),
            },
        }
    }

    Hash::derive(
        "mesh30k plan call v1",
        &[json!([context, fields(arguments)]).to_string().as_bytes()],
    )
}

/// Reads arguments whose types the interpreter has checked.
trait Arguments {
    /// Returns an argument that is written in the plan.
    fn word(&self, name: &str) -> Option<&str>;
    fn number(&self, name: &str) -> Option<f64>;
    fn items(&self, name: &str) -> &[Value];
    fn fields(&self, name: &str) -> impl Iterator<Item = (&String, &Value)>;
    fn required(&self, name: &str) -> Result<&Value, Failure>;
}

impl Arguments for Fields {
    fn word(&self, name: &str) -> Option<&str> {
        if let Value::Text(text) = self.get(name)? {
            Some(text)
        } else {
            None
        }
    }

    fn number(&self, name: &str) -> Option<f64> {
        if let Value::Number(number) = self.get(name)? {
            Some(*number)
        } else {
            None
        }
    }

    fn items(&self, name: &str) -> &[Value] {
        if let Some(Value::List(items)) = self.get(name) {
            items
        } else {
            &[]
        }
    }

    fn fields(&self, name: &str) -> impl Iterator<Item = (&String, &Value)> {
        let record = if let Some(Value::Record(record)) = self.get(name) {
            Some(record.iter())
        } else {
            None
        };
        record.into_iter().flatten()
    }

    fn required(&self, name: &str) -> Result<&Value, Failure> {
        self.get(name)
            .ok_or_else(|| Failure::invalid(format!("the argument `{name}` is missing")))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mesh30k_types::blob::BlobRef;

    use super::*;

    pub(super) fn call(action: &str, id: &str, arguments: &[(&str, Value)]) -> Call {
        let action = Arc::new(
            Action::built_in()
                .iter()
                .find(|it| it.name == action)
                .unwrap()
                .clone(),
        );
        let arguments = arguments
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        Call {
            id: id.to_owned(),
            step: id.to_owned(),
            action,
            arguments,
            retry: 0,
            is_one_of_many: false,
            is_checked: false,
        }
    }

    #[test]
    fn every_built_in_action_is_implemented() {
        assert!(
            Action::built_in()
                .iter()
                .all(|action| Kind::of(action).is_some())
        );
    }

    #[test]
    fn built_in_program_is_reused_only_with_the_same_module() {
        let program = [("program", Value::text("builtin:colstats"))];
        let call = call("wasm.run", "x", &program);
        let key = |module| cache_key(&call, &json!([ENGINE_VERSION, Hash::of(module)]));
        assert_eq!(reuse_key(&call), key(programs::COLSTATS));
        assert_ne!(reuse_key(&call), key(programs::TOOLBOX));
    }

    #[test]
    fn programs_are_reused_by_content_and_models_by_position_and_file() {
        let key = |action, id, input: Value| reuse_key(&call(action, id, &[("stdin", input)]));
        let text = Value::text("a");
        let file = Value::File(BlobRef::of(b"a"));
        assert_eq!(
            key("wasm.run", "x", text.clone()),
            key("wasm.run", "y", file)
        );
        assert_ne!(
            key("wasm.run", "x", text.clone()),
            key("wasm.run", "x", Value::text("b"))
        );
        assert_eq!(key("agent.ask", "x", text), None);
        assert_eq!(
            reuse_key(&call("wasm.run", "x", &[("cache", Value::Bool(false))])),
            None
        );

        let answer_key = |call: &Call, file: &[u8]| {
            let model = ("tuned".parse().unwrap(), Some(Hash::of(file)));
            answer_reuse_key(call, &BTreeSet::from([model]))
        };
        let first = call("model.ask", "x#1", &[]);
        let second = call("model.ask", "x#2", &[]);
        assert_ne!(answer_key(&first, b"old"), answer_key(&second, b"old"));
        assert_ne!(answer_key(&first, b"old"), answer_key(&first, b"new"));
        let attached = ("tuned".parse().unwrap(), None);
        assert_eq!(answer_reuse_key(&first, &BTreeSet::from([attached])), None);
        let checked = Call {
            is_checked: true,
            ..first
        };
        assert_eq!(answer_key(&checked, b"old"), None);
    }
}
