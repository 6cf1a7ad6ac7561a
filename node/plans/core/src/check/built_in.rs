//! The rules of the built-in actions that their parameters' types cannot express.

use std::ops::RangeInclusive;

use mesh30k_models_core::calls::{COUNCIL, is_virtual, virtual_model};
use mesh30k_models_core::checks::{Check, Checks, ChecksError, Rule};
use mesh30k_types::blob::check_path;
use mesh30k_types::job::{JobError, MOUNTS_MAX, OUTPUT_DIR, TEMP_DIR};

use super::arguments::Arguments;
use super::checker::{Checker, Typed};
use super::kind::Kind;
use crate::action::Action;
use crate::api::Diagnostic;
use crate::expression::Expression;
use crate::interpreter::NoFiles;
use crate::syntax::{Field, Form, Node, Span, clip, suggest};
use crate::value::Value;

const BUILT_IN_PROGRAMS: [&str; 2] = ["builtin:colstats", "builtin:toolbox"];
/// Maximum number of different schemas in a plan. Compiling one can be slow.
const SCHEMAS_MAX: usize = 128;
/// A `stdin` text with one of these endings is assumed to be a file name that lacks `file()`.
const DATA_ENDINGS: [&str; 6] = [".csv", ".tsv", ".txt", ".json", ".jsonl", ".md"];

impl Checker<'_> {
    pub(super) fn built_in_argument(
        &mut self,
        action: &Action,
        field: &Field,
        typed: Typed,
    ) -> Typed {
        let node = &field.value;
        let span = field.value.span;
        if typed
            .constant()
            .is_some_and(|value| *value == Value::Null || !value.is_known())
            || action.tool.is_some()
        {
            return typed;
        }

        let checked = match (action.name.as_str(), field.name.text.as_str(), &node.form) {
            (_, "from" | "stdin" | "show", Form::Text(name)) if self.is_visible(name) => Err(span
                .error(format!(
                    "this is the text \"{name}\", not the value of `{name}`"
                ))
                .help(format!("write \"${{{name}}}\""))),
            ("file.read", "path", _) => return self.read_path(&typed, span),
            ("file.write", "path", _) => return self.write_path(typed, span),
            ("wasm.run", "program", _) => return self.program(typed, span),
            ("file.split", "from", _) => refuse_file_name(node),
            ("wasm.run" | "native.run", "stdin", Form::Text(text))
                if DATA_ENDINGS.iter().any(|it| text.ends_with(it)) =>
            {
                refuse_file_name(node)
            }
            ("native.run", "conda" | "requirements", Form::Text(text)) if text.contains('.') => {
                refuse_file_name(node)
            }
            ("wasm.run" | "native.run", "mount", _) => check_mounts(node, &typed.kind),
            ("agent.ask", "agent", _) => {
                let name = typed
                    .text()
                    .and_then(|name| name.split('@').next())
                    .unwrap_or_default();
                check_listed(name, "agent", self.catalog.agents.as_deref(), span)
            }
            ("model.ask", "model", _) if !typed.text().is_some_and(is_virtual) => check_listed(
                typed.text().unwrap_or_default(),
                "model",
                self.catalog.models.as_deref(),
                span,
            ),
            ("council.ask", "model", _)
                if typed.text().and_then(virtual_model) != Some(COUNCIL) =>
            {
                Err(span.error("`model` must name a council").help(
                    "write \"council\" or \"council:SMALL,MEDIUM,LARGE\", or use model.ask for one \
                     model",
                ))
            }
            ("model.ask", "schema", _) => match typed.constant() {
                Some(schema) => self.check_schema(schema, span),
                None => Ok(()),
            },
            ("event.start", "timeout", _) => {
                check_range(field, &typed, 1_000.0..=1_200_000.0, "1s to 20m")
            }
            ("event.start", "to", _) if is_empty_list(&typed) => Err(span
                .error("`to` names no agent")
                .help("leave it out to select all agents")),
            _ => Ok(()),
        };

        match checked {
            Ok(()) => typed,
            Err(diagnostic) => self.report(diagnostic),
        }
    }

    fn program(&mut self, typed: Typed, span: Span) -> Typed {
        let Some(name) = typed.file.as_deref().or(typed.text()) else {
            let help = "write the path of a .wasm file or \"builtin:NAME\"; a step's result cannot \
                choose the program";
            return self.report(span.error("`program` must be a constant").help(help));
        };

        if typed.file.is_none() && BUILT_IN_PROGRAMS.contains(&name) {
            return typed;
        }
        if typed.file.is_none() && (name.starts_with("builtin:") || !name.ends_with(".wasm")) {
            let help = match suggest(name, BUILT_IN_PROGRAMS) {
                help if help.ends_with('?') => help,
                _ => format!(
                    "a program is a .wasm file in the plan's folder, {}",
                    BUILT_IN_PROGRAMS.join(" or ")
                ),
            };
            return self.report(
                span.error(format!("unknown program `{}`", clip(name)))
                    .help(help),
            );
        }

        let read = self.implied_read(name, span);
        self.program_paths
            .extend(read.file.as_deref().map(str::to_owned));
        read
    }

    fn check_schema(&mut self, schema: &Value, span: Span) -> Result<(), Diagnostic> {
        let json = schema
            .to_json(&NoFiles)
            .map_err(|error| span.error(error.to_string()))?;

        if self.schemas.insert(json.to_string()) {
            if self.schemas.len() > SCHEMAS_MAX {
                return Err(span
                    .error(format!(
                        "the plan has more than {SCHEMAS_MAX} different schemas"
                    ))
                    .help("split the plan"));
            }
            Checks::try_from(vec![Check::Block(Rule::Schema(json))]).map_err(|error| {
                let reason = match error {
                    ChecksError::Rule { error, .. } => error.to_string(),
                    ChecksError::TooMany(_) => error.to_string(),
                };
                let example = "{type: \"object\", properties: {score: {type: \"number\"}}, \
                    required: [\"score\"]}";
                span.error(format!("invalid JSON Schema: {reason}"))
                    .help(format!("a schema looks like {example}"))
            })?;
        }
        Ok(())
    }
}

/// Returns the type of one call's result.
pub(super) fn result_kind(action: &Action, arguments: &Arguments) -> Kind {
    let constant = |name: &str| match arguments.get(name).map(|typed| &typed.expression) {
        Some(Expression::Constant(value)) if *value != Value::Null => Some(value),
        _ => None,
    };
    match (action.name.as_str(), constant("schema"), constant("output")) {
        ("file.read", ..) => Kind::Content,
        ("model.ask", Some(schema), _) => Kind::of_schema(schema),
        ("wasm.run" | "native.run", _, Some(Value::Unknown)) => Kind::Any,
        ("wasm.run" | "native.run", _, Some(Value::Text(output))) if &**output == "files" => {
            Kind::Directory
        }
        _ => Kind::of_type(&action.result),
    }
}

fn check_listed(
    name: &str,
    what: &str,
    available: Option<&[String]>,
    span: Span,
) -> Result<(), Diagnostic> {
    let error = span.error(format!("unknown {what} `{}`", clip(name)));
    match available {
        Some([]) => Err(error.help(format!(
            "no {what} is available now; attach one with `mesh30k agent attach`"
        ))),
        Some(available) if available.iter().all(|it| it != name) => {
            Err(error.help(suggest(name, available.iter().map(String::as_str))))
        }
        _ => Ok(()),
    }
}

/// Refuses a constant outside `range`. `written` is the range as a plan would write it.
fn check_range(
    field: &Field,
    typed: &Typed,
    range: RangeInclusive<f64>,
    written: &str,
) -> Result<(), Diagnostic> {
    match typed.constant() {
        Some(Value::Number(number)) if !range.contains(number) => Err(field
            .value
            .span
            .error(format!("`{}` must be from {written}", field.name.text))),
        _ => Ok(()),
    }
}

fn is_empty_list(typed: &Typed) -> bool {
    matches!(typed.constant(), Some(Value::List(items)) if items.is_empty())
}

/// Refuses a string that looks like a path where the content of a file is expected.
fn refuse_file_name(node: &Node) -> Result<(), Diagnostic> {
    let Form::Text(text) = &node.form else {
        return Ok(());
    };
    if !text.contains(char::is_alphabetic)
        || !text
            .chars()
            .all(|it| it.is_alphanumeric() || "._-/".contains(it))
    {
        return Ok(());
    }
    let help = format!(
        "write file(\"{}\") to read the file, or end the text with \\n",
        clip(text)
    );
    Err(node
        .span
        .error(format!(
            "this is the text \"{}\", not the content of a file",
            clip(text)
        ))
        .help(help))
}

fn check_mounts(node: &Node, kind: &Kind) -> Result<(), Diagnostic> {
    let Kind::Record(mounts) = kind else {
        return Ok(());
    };
    let fields = if let Form::Record(fields) = &node.form {
        fields.as_slice()
    } else {
        &[]
    };

    if mounts.len() > MOUNTS_MAX {
        return Err(node.span.error(JobError::Mounts(mounts.len()).to_string()));
    }

    for path in mounts.keys() {
        let is_below = |directory| format!("{path}/").starts_with(&format!("{directory}/"));
        let is_absolute = path
            .strip_prefix('/')
            .is_some_and(|rest| rest.is_empty() || check_path(rest).is_ok());
        if !is_absolute || is_below(OUTPUT_DIR) || is_below(TEMP_DIR) {
            let span = Field::find(fields, path).map_or(node.span, |field| field.name.span);
            return Err(span.error(JobError::MountPath(clip(path)).to_string()));
        }
    }

    for field in fields {
        refuse_file_name(&field.value)?;
    }
    Ok(())
}
