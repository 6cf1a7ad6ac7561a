//! Matches the arguments of a call with the parameters of its action.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::checker::{Checker, Typed};
use super::expressions::number;
use super::kind::{Kind, PART_BYTES};
use crate::action::{Action, Parameter};
use crate::expression::Expression;
use crate::interpreter::evaluate_constant;
use crate::syntax::{Field, Form, MODIFIERS, Node, Span, Word, clip, suggest};
use crate::types::Type;
use crate::value::Value;

/// The parameters whose default is `item` in a step with `each`.
const ITEM_PARAMETERS: [(&str, &str); 4] = [
    ("wasm.run", "stdin"),
    ("native.run", "stdin"),
    ("agent.ask", "input"),
    ("model.ask", "prompt"),
];

/// The checked arguments of a call, by name.
pub(super) type Arguments = BTreeMap<String, Typed>;

impl Checker<'_> {
    /// Looks up an action, and refuses it if the owner's policy denies it.
    pub(super) fn action(&mut self, name: &str, span: Span) -> Option<Arc<Action>> {
        let Some(action) = self.catalog.action(name) else {
            let names = || {
                self.catalog
                    .actions
                    .iter()
                    .map(|action| action.name.as_str())
            };
            let group = format!("{}.", name.split('.').next().unwrap_or_default());
            let help = match suggest(name, names()) {
                help if help.ends_with('?') => help,
                _ if names().any(|it| it.starts_with(&group)) => {
                    suggest(name, names().filter(|it| it.starts_with(&group)))
                }
                _ => "`mesh30k plan actions` lists the actions; a tool needs a running node with \
                    its MCP server attached"
                    .to_owned(),
            };

            self.report(
                span.error(format!("unknown action `{}`", clip(name)))
                    .help(help),
            );
            return None;
        };

        if let Some(entry) = self.catalog.denial(action) {
            let help = format!(
                "the policy has the entry `{entry}`; use another action, or ask the node's owner"
            );
            self.report(
                span.error(format!("the owner's policy denies `{name}`"))
                    .help(help),
            );
        }

        Some(Arc::clone(
            self.actions
                .entry(name.to_owned())
                .or_insert_with(|| Arc::new(action.clone())),
        ))
    }

    /// Checks the arguments in `fields`. It also rewrites `fields` for display to an approver: it
    /// adds the implied argument, and replaces names with their values in the constants that select
    /// what is called.
    pub(super) fn arguments(
        &mut self,
        action: &Action,
        span: Span,
        fields: &mut Vec<Field>,
    ) -> Arguments {
        // Reset `item`'s usage flag, to detect whether one of these arguments uses it.
        let each = Field::find(fields, "each").map(|each| each.value.span);
        let item = if each.is_some() {
            self.locals.iter().rposition(|local| local.name == "item")
        } else {
            None
        };
        if let Some(item) = item {
            self.locals[item].is_used = false;
        }

        let mut arguments = Arguments::new();
        let mut has_unknown = false;
        for field in fields.iter_mut().filter(|field| !field.is_modifier()) {
            if self.has_stopped() {
                break;
            }

            let Word { text: name, span } = &field.name;
            let Some(parameter) = action.parameter(name) else {
                let valid_names = action
                    .parameters
                    .iter()
                    .map(|parameter| parameter.name.as_str())
                    .chain(MODIFIERS);
                self.report(
                    span.error(format!("{} has no parameter `{name}`", action.name))
                        .help(suggest(name, valid_names)),
                );
                has_unknown = true;
                continue;
            };

            if parameter.is_constant
                && let Some(typed) = self.chosen_argument(action, field)
            {
                arguments.insert(name.clone(), typed);
                continue;
            }

            let typed = self.argument(parameter, &field.value);
            if parameter.is_constant || name == "path" {
                self.show_constants(&typed, &mut field.value);
            }
            arguments.insert(name.clone(), self.built_in_argument(action, field, typed));
        }

        // A missing argument defaults to `item` if the action allows that. It is not reported if
        // there was an unknown argument, which may be a misspelling of it.
        for parameter in &action.parameters {
            let name = parameter.name.as_str();
            let is_implied = ITEM_PARAMETERS.contains(&(&action.name, name))
                && item.is_some_and(|item| parameter.is_required || !self.locals[item].is_used);
            if arguments.contains_key(name) || has_unknown {
                continue;
            } else if is_implied && let Some(span) = each {
                let value = Node::new(Form::Name("item".to_owned()), span);
                arguments.insert(name.to_owned(), self.argument(parameter, &value));
                let position = fields
                    .iter()
                    .rposition(|field| !field.is_modifier())
                    .map_or(0, |last| last + 1);
                fields.insert(
                    position,
                    Field {
                        name: Word {
                            text: name.to_owned(),
                            span,
                        },
                        value,
                    },
                );
            } else if parameter.is_required {
                let help = format!("`{name}` ({}): {}", parameter.kind, parameter.summary);
                self.report(
                    span.error(format!("{} needs the argument `{name}`", action.name))
                        .help(help),
                );
            }
        }
        arguments
    }

    /// Checks a `command`, `agent` or `model` argument that is a plan parameter, by checking each
    /// of its choices. Returns `None` for any other argument.
    fn chosen_argument(&mut self, action: &Action, field: &Field) -> Option<Typed> {
        let argument_name = field.name.text.as_str();
        let ("command" | "agent" | "model", Form::Name(name)) = (argument_name, &field.value.form)
        else {
            return None;
        };
        let declared = self
            .parameters
            .iter()
            .find(|declared| declared.name == *name)?;
        let Type::Choice(choices) = declared.kind.clone() else {
            let error = field.value.span.error(format!(
                "`{argument_name}` must be a constant, or a parameter with `choices`"
            ));
            return Some(self.report(error.help(format!(
                "list the `choices` of `{name}`, so that an approver sees them"
            ))));
        };

        for choice in &choices {
            // A simulation repeats the choices for each step.
            self.charge(PART_BYTES + 4 * choice.len(), field.value.span);
            self.built_in_argument(
                action,
                field,
                Typed::new(Expression::Constant(Value::text(choice)), Kind::Text),
            );
        }
        Some(self.expression(&field.value))
    }

    /// Checks an expression whose value must be known before the run. `subject` names it in errors,
    /// such as "`retries`".
    pub(super) fn constant(&mut self, node: &Node, wanted: &Type, subject: &str) -> Typed {
        let typed = self.typed(node, wanted, subject);
        if typed.constant().is_some() {
            return typed;
        }
        let help = "write the value in the plan; it cannot depend on a parameter, a file, an item \
            or the result of a call";
        self.report(
            node.span
                .error(format!("{subject} must be a constant"))
                .help(help),
        )
    }

    /// Refuses a value that cannot have the wanted type, and converts a constant to it.
    pub(super) fn require(
        &mut self,
        typed: Typed,
        wanted: &Type,
        node: &Node,
        subject: &str,
    ) -> Typed {
        let mismatch = |found: &str| {
            node.span.error(format!(
                "{subject} needs {}, but this is {found}",
                describe(wanted)
            ))
        };

        if !typed.kind.fits(wanted) {
            let help = self.conversion_help(&typed, wanted);
            return self.report(mismatch(&typed.kind.to_string()).help(help));
        }

        match (typed.constant(), wanted) {
            (None, _) | (_, Type::Any) => typed,
            (Some(Value::Number(_)), Type::Size | Type::Duration) if typed.kind == Kind::Number => {
                self.report(
                    mismatch("a number without a unit").help(self.conversion_help(&typed, wanted)),
                )
            }
            (Some(Value::Text(text)), Type::Choice(choices))
                if choices.iter().all(|choice| **choice != **text) =>
            {
                let help = Some(suggest(text, choices.iter().map(String::as_str)))
                    .filter(|help| help.ends_with('?'));
                self.report(mismatch(&format!("\"{}\"", clip(text))).help(help.unwrap_or_default()))
            }
            (Some(value), _) => match (evaluate_constant(&typed.expression, wanted), value) {
                (Ok(value), _) => Typed {
                    expression: Expression::Constant(value),
                    ..typed
                },
                (Err(_), Value::Number(number)) => {
                    self.report(mismatch(&clip(&number.to_string())))
                }
                (Err(reason), _) => self.report(node.span.error(format!("{subject}: {reason}"))),
            },
        }
    }

    /// Checks an expression against a type. A size or a duration may be written as a string, as is
    /// natural in JSON.
    pub(super) fn typed(&mut self, node: &Node, wanted: &Type, subject: &str) -> Typed {
        let typed = match (&node.form, wanted) {
            (Form::Text(text), Type::Size | Type::Duration) => {
                number(text).unwrap_or_else(|| self.expression(node))
            }
            _ => self.expression(node),
        };
        self.require(typed, wanted, node, subject)
    }

    fn argument(&mut self, parameter: &Parameter, node: &Node) -> Typed {
        let subject = format!("`{}`", parameter.name);
        // `program` may also be `file(..)`, which is checked later.
        let typed = if parameter.is_constant && parameter.name != "program" {
            self.constant(node, &parameter.kind, &subject)
        } else {
            self.typed(node, &parameter.kind, &subject)
        };
        if parameter.is_required && typed.constant() == Some(&Value::Null) {
            return self.report(
                node.span
                    .error(format!("{subject} is required, so it cannot be null")),
            );
        }
        typed
    }

    fn conversion_help(&self, typed: &Typed, wanted: &Type) -> String {
        if let Some(name) = typed.text().filter(|text| self.is_visible(text)) {
            return format!("to use the value of `{name}`, write \"${{{name}}}\"");
        }
        let help = match (&typed.kind, wanted) {
            (_, Type::Size) => "write a size such as 512B, 8KiB, 8MiB or 1GiB",
            (_, Type::Duration) => "write a duration such as 500ms, 30s, 5m, 2h or 3d",
            (Kind::Directory, _) => {
                "file.list(from=DIRECTORY) returns its files, and `mount` passes it to a program"
            }
            (Kind::Text, Type::Directory) => "file(\"NAME\") reads a directory",
            (Kind::Text, Type::Bool | Type::Number | Type::Integer { .. })
                if typed.constant().is_some() =>
            {
                "remove the quotes"
            }
            (Kind::Text | Kind::Content, Type::List(_)) if typed.constant().is_none() => {
                "lines(text), json(text) and file.split(from=text) return lists, and [text] is a \
                 list of one item"
            }
            (Kind::Number, Type::List(_)) => "range(n) is a list of n numbers",
            (_, Type::List(_)) => "a list is written [a, b]",
            (Kind::List(_), Type::Bool) => {
                "a step with `each` or `repeat` returns a list; use list[index], list[-1] or \
                 contains(list, true)"
            }
            (_, Type::Bool) => "compare it, as in trim(answer) == \"yes\" or count > 0",
            (Kind::Text | Kind::Content, Type::Number | Type::Integer { .. }) => {
                "json(text) reads a number"
            }
            (_, Type::Map(_) | Type::Record(_)) => "a record is written {name: value}",
            _ => "",
        };
        help.to_owned()
    }

    /// Replaces the names in an argument with their constant values.
    fn show_constants(&mut self, typed: &Typed, node: &mut Node) {
        let is_literal = !node
            .descendants()
            .any(|node| matches!(node.form, Form::Name(_)));
        let value = typed
            .file
            .clone()
            .map(Value::Text)
            .or_else(|| typed.constant().cloned());
        if !is_literal && let Some(value) = value {
            // Charge the value four times, because the step's text is also stored and sent to
            // clients.
            for _ in 0..4 {
                self.charge_value(&value, 0, node.span);
            }
            *node = literal(&value, &typed.kind, node.span);
        }
    }
}

fn literal(value: &Value, kind: &Kind, span: Span) -> Node {
    let inner = |value| literal(value, &Kind::Any, span);
    let form = match value {
        Value::Bool(truth) => Form::Bool(*truth),
        Value::Number(number) if *kind == Kind::Size => Form::Number(format!("{number}B")),
        Value::Number(number) if *kind == Kind::Duration => Form::Number(format!("{number}ms")),
        Value::Number(number) => Form::Number(number.to_string()),
        Value::Text(text) => Form::Text(text.to_string()),
        Value::List(items) => Form::List(items.iter().map(inner).collect()),
        Value::Record(fields) => Form::Record(
            fields
                .iter()
                .map(|(name, it)| Field {
                    name: Word {
                        text: name.clone(),
                        span,
                    },
                    value: inner(it),
                })
                .collect(),
        ),
        Value::Null | Value::Unknown | Value::File(_) | Value::Directory(_) => Form::Null,
    };
    Node::new(form, span)
}

/// Returns a type with its article.
fn describe(wanted: &Type) -> String {
    match wanted {
        Type::Any | Type::Choice(_) => wanted.to_string(),
        Type::Integer { .. } => format!("an {wanted}"),
        Type::List(item) if **item == Type::Any => "a list".to_owned(),
        Type::Map(_) | Type::Record(_) => "a record".to_owned(),
        _ => format!("a {wanted}"),
    }
}
