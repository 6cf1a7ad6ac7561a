//! Turns the tools of an MCP server into actions.
//!
//! The server is not trusted, so the number of parameters, the nesting of types and the length of
//! every text are bounded. The types only catch mistakes early: the server still validates each
//! call against its full schema.

use std::collections::BTreeSet;

use mesh30k_agents_core::Tool;
use mesh30k_ledger::types::{Hash, is_unprintable};
use serde_json::{Map, Value as Json};

use crate::action::{Action, Hazard, Parameter, ToolName};
use crate::types::Type;

/// Maximum number of parameters of a tool. A plan cannot set the others.
const PARAMETERS_MAX: usize = 64;
/// Maximum number of nested arrays, references and unions that are followed. Anything deeper is
/// [`Type::Any`].
const DEPTH_MAX: usize = 6;
/// Maximum number of choices. A longer `enum` is [`Type::Text`].
const CHOICES_MAX: usize = 64;
const NAME_CHARS_MAX: usize = 64;
const SUMMARY_CHARS_MAX: usize = 300;
/// The modifiers and keywords of the language.
const RESERVED: [&str; 15] = [
    "each",
    "when",
    "repeat",
    "until",
    "retries",
    "check",
    "on_failure",
    "after",
    "and",
    "or",
    "not",
    "true",
    "false",
    "null",
    "do",
];

impl Action {
    /// Returns what comes before the dot in the names of an agent's tools.
    pub fn group_of(agent: &str) -> String {
        let mut group = identifier(agent);
        let is_built_in = Self::built_in()
            .iter()
            .any(|it| it.name.split('.').next() == Some(&group));
        if is_built_in || RESERVED.contains(&group.as_str()) {
            group.push('_');
        }
        group
    }

    /// Returns the action that calls `tool` on the attached agent `agent`.
    ///
    /// - The name is `AGENT.TOOL`, with `_` for each character that a plan cannot use, and without
    ///   a redundant `AGENT_` before `TOOL`. An agent that is named like a group of built-in
    ///   actions gets a suffix, as in `file_.write`. Two tools can still get the same name; see
    ///   [`Self::of_tools`].
    /// - A parameter that is named like a modifier or a keyword gets a suffix, as in `when_`. Calls
    ///   must use its [`Parameter::tool_name`], if it has one.
    /// - The result is a text: the job's output. That is the tool's text content, or else its
    ///   structured content as JSON.
    pub fn of_tool(agent: &str, tool: &Tool) -> Self {
        let own = identifier(&tool.name);
        let short = own
            .strip_prefix(&format!("{}_", identifier(agent)))
            .filter(|rest| *rest == identifier(rest))
            .unwrap_or(&own);
        let name = format!("{}.{short}", Self::group_of(agent));

        // The version changes with the tool's schema and its read-only flag.
        let mut schema = Json::Object(tool.input_schema.clone());
        schema.sort_all_objects();
        let flag = [u8::from(tool.is_read_only)];
        let version = Hash::derive(
            "mesh30k tool version v1",
            &[
                &Hash::of(agent.as_bytes()).0,
                &Hash::of(tool.name.as_bytes()).0,
                &flag,
                schema.to_string().as_bytes(),
            ],
        );

        let [first, second, third, fourth, ..] = Hash::of(name.as_bytes()).0;
        let effect = if tool.is_read_only {
            "Shows its arguments to"
        } else {
            "May change anything that is in reach of"
        };
        Self {
            id: u32::from_le_bytes([first, second, third, fourth]) | 1 << 31,
            name,
            version: version.to_string().chars().take(32).collect(),
            summary: summary(&tool.description),
            parameters: parameters(&schema),
            result: Type::Text,
            capabilities: vec![format!("tool:{agent}")],
            preconditions: vec![format!(
                "The MCP server {agent} is attached, and the tool's schema has not changed."
            )],
            effects: vec![format!("{effect} the MCP server {agent}.")],
            hazard: if tool.is_read_only {
                Hazard::Low
            } else {
                Hazard::High
            },
            tool: Some(ToolName {
                agent: agent.to_owned(),
                name: tool.name.clone(),
            }),
        }
    }

    /// Returns the actions of `(agent, tool)` pairs, sorted by name.
    ///
    /// Tools that would have the same name are all left out, so that a new tool cannot take the
    /// calls of another.
    pub fn of_tools<'a>(tools: impl IntoIterator<Item = (&'a str, &'a Tool)>) -> Vec<Self> {
        let mut all: Vec<Self> = tools
            .into_iter()
            .map(|(agent, tool)| Self::of_tool(agent, tool))
            .collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all.chunk_by(|one, other| one.name == other.name)
            .filter(|same| same.len() == 1)
            .flatten()
            .cloned()
            .collect()
    }
}

/// Returns `name` in the form `[A-Za-z_][A-Za-z0-9_]*`.
fn identifier(name: &str) -> String {
    let lead = (!name.starts_with(|it: char| !it.is_ascii_digit())).then_some('_');
    let rest = name
        .chars()
        .map(|it| if it.is_ascii_alphanumeric() { it } else { '_' });
    lead.into_iter().chain(rest).take(NAME_CHARS_MAX).collect()
}

/// Returns the start of a description as one line that is safe to print.
fn summary(description: &str) -> String {
    let is_gap = |it: char| it.is_whitespace() || is_unprintable(it);
    let words = description.split(is_gap).filter(|word| !word.is_empty());
    words
        .flat_map(|word| std::iter::once(' ').chain(word.chars()))
        .skip(1)
        .take(SUMMARY_CHARS_MAX)
        .collect()
}

/// Returns the parameters of an object schema, the required ones first.
fn parameters(schema: &Json) -> Vec<Parameter> {
    let required: BTreeSet<&str> = items(&schema["required"])
        .iter()
        .filter_map(Json::as_str)
        .collect();
    let mut properties: Vec<_> = schema["properties"]
        .as_object()
        .into_iter()
        .flat_map(Map::iter)
        .collect();
    properties.sort_by_key(|(name, _)| !required.contains(name.as_str()));
    properties.truncate(PARAMETERS_MAX);

    // A parameter that can keep its name has priority over one that is renamed.
    let mut taken: BTreeSet<String> = properties.iter().map(|(name, _)| (*name).clone()).collect();
    taken.extend(RESERVED.map(str::to_owned));

    let parameter = |(original, property): (&String, &Json)| {
        let mut name = identifier(original);
        if name != *original || RESERVED.contains(&name.as_str()) {
            while !taken.insert(name.clone()) {
                name.push('_');
            }
        }

        Parameter {
            tool_name: (name != *original).then(|| original.clone()),
            name,
            kind: type_of(property, schema, DEPTH_MAX),
            summary: summary(property["description"].as_str().unwrap_or_default()),
            // Zod lists a property with a default as required, although callers may omit it.
            is_required: required.contains(original.as_str()) && property.get("default").is_none(),
            is_constant: false,
        }
    };
    properties.into_iter().map(parameter).collect()
}

fn items(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the only non-null alternative of a union such as `["string", "null"]`. Every type of a
/// plan already includes null.
fn only(list: &Json, is_null: impl Fn(&Json) -> bool) -> Option<&Json> {
    let mut others = items(list).iter().take(3).filter(|it| !is_null(it));
    match (others.next(), others.next()) {
        (Some(only), None) if items(list).len() <= 2 => Some(only),
        _ => None,
    }
}

/// Returns a type that accepts at least what `schema` accepts. `root` resolves `$ref`.
fn type_of(schema: &Json, root: &Json, depth_left: usize) -> Type {
    let Some(depth_left) = depth_left.checked_sub(1) else {
        return Type::Any;
    };

    let target = schema["$ref"]
        .as_str()
        .and_then(|path| root.pointer(path.strip_prefix('#')?));
    if let Some(inner) = target.or_else(|| only(&schema["anyOf"], |it| it["type"] == "null")) {
        return type_of(inner, root, depth_left);
    }

    let choices = items(&schema["enum"]).iter().take(CHOICES_MAX + 1);
    let choices: Option<Vec<String>> = choices
        .map(|it| {
            it.as_str()
                .filter(|text| text.len() <= SUMMARY_CHARS_MAX)
                .map(str::to_owned)
        })
        .collect();
    if let Some(choices) = choices.filter(|it| (1..=CHOICES_MAX).contains(&it.len())) {
        return Type::Choice(choices);
    }

    match only(&schema["type"], |it| it == "null")
        .unwrap_or(&schema["type"])
        .as_str()
    {
        Some("string") => Type::Text,
        Some("boolean") => Type::Bool,
        Some("number") => Type::Number,
        Some("integer") => {
            let beyond = |key: &str, step: i64| schema[key].as_i64()?.checked_add(step);
            // Zod gives every integer JavaScript's safe range as its bounds. Ignore those.
            let bound = |key: &str| {
                schema[key]
                    .as_i64()
                    .filter(|it| it.unsigned_abs() < (1 << 53) - 1)
            };
            Type::Integer {
                min: beyond("exclusiveMinimum", 1)
                    .or(bound("minimum"))
                    .unwrap_or(i64::MIN),
                max: beyond("exclusiveMaximum", -1)
                    .or(bound("maximum"))
                    .unwrap_or(i64::MAX),
            }
        }
        Some("array") if schema.get("prefixItems").is_some() => Type::List(Box::new(Type::Any)),
        Some("array") => Type::List(Box::new(type_of(&schema["items"], root, depth_left))),
        // `Type::Record` has no optional fields.
        Some("object") => Type::Map(Box::new(Type::Any)),
        _ => Type::Any,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn tool(name: &str, schema: &Json) -> Tool {
        let input_schema = schema.as_object().cloned().unwrap_or_default();
        Tool {
            name: name.to_owned(),
            description: String::new(),
            input_schema,
            is_read_only: false,
        }
    }

    #[test]
    fn names_are_identifiers_and_never_shadow_built_in_actions() {
        for (agent, name, expected) in [
            ("browser", "browser_click", "browser.click"),
            ("my-db", "my-db-run.query", "my_db.run_query"),
            ("browser", "browser_", "browser.browser_"),
            ("3d", "2up", "_3d._2up"),
            ("file", "file_write", "file_.write"),
            ("not", "", "not_._"),
        ] {
            assert_eq!(
                Action::of_tool(agent, &tool(name, &json!({}))).name,
                expected
            );
        }
    }

    #[test]
    fn tools_with_the_same_name_are_all_left_out() {
        let tools = ["db_run", "list", "run"].map(|name| tool(name, &json!({})));
        let actions = Action::of_tools(tools.iter().map(|tool| ("db", tool)));
        assert_eq!(
            Vec::from_iter(actions.iter().map(|it| it.name.as_str())),
            ["db.list"]
        );
    }

    #[test]
    fn schemas_become_types() {
        let choice = Type::Choice(vec!["a".to_owned(), "b".to_owned()]);
        for (property, expected) in [
            (json!({"type": "string"}), Type::Text),
            (json!({"type": ["boolean", "null"]}), Type::Bool),
            (
                json!({"anyOf": [{"type": "number"}, {"type": "null"}]}),
                Type::Number,
            ),
            (
                json!({"anyOf": [{"type": "number"}, {"type": "string"}]}),
                Type::Any,
            ),
            (
                json!({"type": "integer", "exclusiveMinimum": 0, "maximum": 9}),
                Type::Integer { min: 1, max: 9 },
            ),
            (
                json!({"type": "array", "items": {"$ref": "#/$defs/letter"}}),
                Type::List(Box::new(choice)),
            ),
            (
                json!({"type": "object", "required": ["a"]}),
                Type::Map(Box::new(Type::Any)),
            ),
            (json!({"$ref": "#/properties/it"}), Type::Any),
            (json!(true), Type::Any),
        ] {
            let schema =
                json!({"properties": {"it": property}, "$defs": {"letter": {"enum": ["a", "b"]}}});
            assert_eq!(
                Action::of_tool("a", &tool("b", &schema)).parameters[0].kind,
                expected,
                "{property}"
            );
        }
    }

    #[test]
    fn version_covers_name_schema_and_read_only_flag() {
        let first = tool("a_run", &json!({"required": ["x"]}));
        let others = [
            tool("run", &json!({"required": ["x"]})),
            tool("a_run", &json!({})),
            Tool {
                is_read_only: true,
                ..first.clone()
            },
        ];
        assert!(others.iter().all(
            |other| Action::of_tool("a", other).version != Action::of_tool("a", &first).version
        ));
    }

    proptest! {
        #[test]
        fn parameters_get_distinct_usable_names(names in prop::collection::btree_set("(when|a|1|-|_|é|\x1b){0,3}", 0..80)) {
            let properties: Map<_, _> = names.iter().map(|name| (name.clone(), json!({"description": name}))).collect();
            let found = Action::of_tool("a", &tool("b", &json!({"properties": properties}))).parameters;
            let distinct: BTreeSet<_> = found.iter().map(|it| &it.name).collect();
            prop_assert_eq!(distinct.len(), names.len().min(PARAMETERS_MAX));
            let valid = regex::Regex::new("^[A-Za-z_][A-Za-z0-9_]*$").unwrap();
            for it in &found {
                prop_assert!(valid.is_match(&it.name) && it.name != "when" && !it.summary.contains('\x1b'));
                prop_assert!(names.contains(it.tool_name.as_ref().unwrap_or(&it.name)));
            }
        }
    }
}
