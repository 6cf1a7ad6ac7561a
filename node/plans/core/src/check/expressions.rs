//! Infers the types of expressions.

use std::collections::BTreeMap;

use super::checker::{Checker, Typed};
use super::kind::Kind;
use crate::expression::{Expression, Function, Operator};
use crate::syntax::{Form, Node, Part, Span, Unit, Word, clip, quantity, suggest, symbol};
use crate::types::Type;
use crate::value::Value;

/// The functions whose argument is not a value, but a path or the name of a step.
const SPECIAL_FUNCTIONS: [&str; 2] = ["error", "file"];

impl Checker<'_> {
    pub(super) fn expression(&mut self, node: &Node) -> Typed {
        let constant = |value, kind| (Expression::Constant(value), kind);
        let (expression, kind) = match &node.form {
            _ if self.has_stopped() => return Typed::invalid(),
            Form::Null => constant(Value::Null, Kind::Any),
            Form::Bool(truth) => constant(Value::Bool(*truth), Kind::Bool),
            Form::Number(text) => return number(text).unwrap_or_else(Typed::invalid),
            Form::Text(text) => constant(Value::text(text), Kind::Text),
            Form::Template(parts) => (Expression::Template(self.template(parts)), Kind::Text),
            Form::Name(name) => return self.name(name, node.span),
            Form::List(items) => {
                let (items, kinds): (_, Vec<_>) = items
                    .iter()
                    .map(|item| self.expression(item))
                    .map(|it| (it.expression, it.kind))
                    .unzip();
                (
                    Expression::List(items),
                    kinds
                        .into_iter()
                        .reduce(Kind::or)
                        .unwrap_or(Kind::Any)
                        .list(),
                )
            }
            Form::Record(fields) => {
                let typed = fields
                    .iter()
                    .map(|field| (&field.name.text, self.expression(&field.value)));
                let (fields, kinds): (_, BTreeMap<_, _>) = typed
                    .map(|(name, it)| ((name.clone(), it.expression), (name.clone(), it.kind)))
                    .unzip();
                (Expression::Record(fields), Kind::record(kinds))
            }
            Form::Member(base, name) => {
                return self.index(base, &Node::new(Form::Text(name.text.clone()), name.span));
            }
            Form::Index(base, key) => return self.index(base, key),
            Form::Not(operand) => (
                Expression::Not(Box::new(self.condition(operand, "`not`"))),
                Kind::Bool,
            ),
            Form::Binary(operator, left, right) => {
                return self.binary(*operator, left, right, node.span);
            }
            Form::Function(name, arguments) => return self.function(name, arguments),
            Form::Call(action, arguments) => return self.nested_call(action, arguments),
        };

        self.fold(expression, kind, node.span)
    }

    /// Checks an expression that must be a boolean. `subject` names it in errors, such as "`when`".
    pub(super) fn condition(&mut self, node: &Node, subject: &str) -> Expression {
        let typed = self.expression(node);
        self.require(typed, &Type::Bool, node, subject).expression
    }

    /// Checks the parts of a string template. Adjacent constant texts are joined, so that a
    /// constant directory at the start of a path is one part.
    fn template(&mut self, parts: &[Part]) -> Vec<Expression> {
        let mut checked = Vec::new();
        let mut pending = String::new();
        let flush = |text: &mut String| {
            if text.is_empty() {
                return None;
            }
            Some(Expression::Constant(Value::text(&std::mem::take(text))))
        };

        for part in parts {
            match part {
                Part::Text(text) => pending.push_str(text),
                Part::Node(node) => {
                    let typed = self.expression(node);
                    let typed = self.require(typed, &Type::Text, node, "`${..}`");
                    match typed.text() {
                        Some(text) => pending.push_str(text),
                        None => checked
                            .extend(flush(&mut pending).into_iter().chain([typed.expression])),
                    }
                }
            }
        }
        checked.extend(flush(&mut pending));
        checked
    }

    fn index(&mut self, base: &Node, key_node: &Node) -> Typed {
        let base = self.expression(base);
        let key = self.expression(key_node);
        match index_result_kind(&base.kind, &key) {
            Ok(kind) => self.fold(
                Expression::Index(base.expression.into(), key.expression.into()),
                kind,
                key_node.span,
            ),
            Err((message, help)) => self.report(key_node.span.error(message).help(help)),
        }
    }

    fn binary(&mut self, operator: Operator, left: &Node, right: &Node, span: Span) -> Typed {
        let subject = format!("`{}`", symbol(operator).0);

        // These operators may skip their right side, so no call may be nested in it.
        let refusal = self.nesting.refusal;
        let mut first = self.expression(left);
        if let Operator::And | Operator::Or | Operator::Default = operator {
            self.nesting.refusal = Some("it would run even if the left side decides the result");
        }
        let mut second = self.expression(right);
        self.nesting.refusal = refusal;

        let kind = match operator {
            Operator::Default => first.kind.clone().or(second.kind.clone()),
            Operator::And | Operator::Or => {
                first = self.require(first, &Type::Bool, left, &subject);
                second = self.require(second, &Type::Bool, right, &subject);
                Kind::Bool
            }
            Operator::Equal | Operator::NotEqual if can_be_equal(&first.kind, &second.kind) => {
                Kind::Bool
            }
            Operator::Equal | Operator::NotEqual => {
                let message = format!(
                    "{subject} compares {} with {}, which are never equal",
                    first.kind, second.kind
                );
                return self.report(
                    span.error(message)
                        .help("json(text) reads a number or a boolean from a text"),
                );
            }
            _ => {
                if let Some((node, typed)) = [(left, &first), (right, &second)]
                    .iter()
                    .find(|it| !it.1.kind.is_numeric())
                {
                    let help = match typed.kind {
                        Kind::List(_) => "len(list) counts items, and flatten([a, b]) joins lists",
                        Kind::Text | Kind::Content => {
                            "\"${a}${b}\" joins texts, and json(text) reads a number"
                        }
                        _ => "",
                    };
                    return self.report(
                        node.span
                            .error(format!(
                                "{subject} needs numbers, but this is {}",
                                typed.kind
                            ))
                            .help(help),
                    );
                }

                if !can_be_equal(&first.kind, &second.kind) && operator != Operator::Divide {
                    return self.report(
                        span.error(format!("{subject} cannot combine a size and a duration")),
                    );
                }
                arithmetic_result_kind(operator, &first.kind, &second.kind)
            }
        };

        self.fold(
            Expression::Binary(operator, first.expression.into(), second.expression.into()),
            kind,
            span,
        )
    }

    fn function(&mut self, name: &Word, nodes: &[Node]) -> Typed {
        let definition = Function::ALL.iter().find(|entry| entry.1 == name.text);
        if definition.is_none() && !SPECIAL_FUNCTIONS.contains(&name.text.as_str()) {
            let help = suggest(
                &name.text,
                Function::ALL
                    .iter()
                    .map(|entry| entry.1)
                    .chain(SPECIAL_FUNCTIONS),
            );
            return self.report(
                name.span
                    .error(format!("unknown function `{}`", clip(&name.text)))
                    .help(help),
            );
        }

        let count = definition.map_or(1, |entry| entry.2);
        let node = match nodes.first() {
            Some(node) if nodes.len() == count => node,
            _ => {
                let plural = if count == 1 { "" } else { "s" };
                let message = format!(
                    "{}() takes {count} argument{plural}, but got {}",
                    name.text,
                    nodes.len()
                );
                return self.report(name.span.error(message));
            }
        };

        let Some(&(function, ..)) = definition else {
            return if name.text == "file" {
                self.file(node)
            } else {
                self.error_of(node)
            };
        };

        let arguments: Vec<_> = nodes.iter().map(|node| self.expression(node)).collect();
        match function_result_kind(function, &arguments[0].kind) {
            Ok(kind) => {
                let arguments = arguments
                    .into_iter()
                    .map(|argument| argument.expression)
                    .collect();
                self.fold(Expression::Function(function, arguments), kind, node.span)
            }
            Err(wanted) => self.report(node.span.error(format!(
                "{}() needs {wanted}, but this is {}",
                name.text, arguments[0].kind
            ))),
        }
    }
}

/// Returns the constant for a number with an optional unit.
pub(super) fn number(text: &str) -> Option<Typed> {
    let (number, unit) = quantity(text)?;
    let kind = match unit {
        Unit::None => Kind::Number,
        Unit::Bytes(_) => Kind::Size,
        Unit::Milliseconds(_) => Kind::Duration,
    };
    Some(Typed::new(
        Expression::Constant(Value::Number(number)),
        kind,
    ))
}

/// Returns the type of `base[key]`, or a message and a help text.
fn index_result_kind(base: &Kind, key: &Typed) -> Result<Kind, (String, String)> {
    match (base, &key.kind, key.text()) {
        (Kind::Any, Kind::Any | Kind::Number | Kind::Text, _)
        | (Kind::List(_) | Kind::Record(_), Kind::Any, _) => Ok(Kind::Any),
        (Kind::Record(_), Kind::Text, None) => Ok(Kind::Any),
        (Kind::List(item), Kind::Number, _) => Ok((**item).clone()),
        (Kind::List(_), _, Some("length" | "len" | "count" | "size")) if !has_fields(base) => {
            Err((
                "a list has no fields".to_owned(),
                "len(list) counts its items".to_owned(),
            ))
        }
        (Kind::List(item), Kind::Text, _) => index_result_kind(item, key).map(Kind::list),
        (Kind::Record(fields), _, Some(name)) => fields.get(name).cloned().ok_or_else(|| {
            (
                format!("unknown field `{}`", clip(name)),
                suggest(name, fields.keys().map(String::as_str)),
            )
        }),
        _ => {
            let help = match base {
                Kind::Text | Kind::Content => {
                    "json(text) parses JSON, lines(text) returns a list, and model.ask returns \
                     data if it has a `schema`"
                }
                Kind::Directory => "file.list(from=DIRECTORY) returns its files",
                _ => "",
            };
            let message = match key.text() {
                Some(name) => format!("{base} has no field `{}`", clip(name)),
                None => format!("cannot look up {} in {base}", key.kind),
            };
            Err((message, help.to_owned()))
        }
    }
}

fn has_fields(kind: &Kind) -> bool {
    if let Kind::List(item) = kind {
        has_fields(item)
    } else {
        matches!(kind, Kind::Any | Kind::Record(_))
    }
}

fn can_be_equal(left: &Kind, right: &Kind) -> bool {
    match (left, right) {
        (Kind::Any, _) | (_, Kind::Any) => true,
        (Kind::Number, other) | (other, Kind::Number) => other.is_numeric(),
        (Kind::Content, Kind::Text | Kind::Directory)
        | (Kind::Text | Kind::Directory, Kind::Content) => true,
        _ => std::mem::discriminant(left) == std::mem::discriminant(right),
    }
}

/// Returns the type of an operation on two numeric values.
fn arithmetic_result_kind(operator: Operator, left: &Kind, right: &Kind) -> Kind {
    match (operator, left, right) {
        (
            Operator::Less | Operator::LessOrEqual | Operator::Greater | Operator::GreaterOrEqual,
            ..,
        ) => Kind::Bool,
        (Operator::Divide, _, Kind::Size | Kind::Duration) => Kind::Number,
        (_, unit @ (Kind::Size | Kind::Duration), _)
        | (_, _, unit @ (Kind::Size | Kind::Duration)) => unit.clone(),
        _ => Kind::Number,
    }
}

/// Returns the type of a function's result, or what its first argument must be.
fn function_result_kind(function: Function, first: &Kind) -> Result<Kind, &'static str> {
    let is_text = matches!(first, Kind::Any | Kind::Text | Kind::Content);
    let item = match first {
        Kind::List(item) => Some(&**item),
        Kind::Any => Some(first),
        _ => None,
    };

    match (function, item) {
        (Function::Contains, _) if is_text || item.is_some() => Ok(Kind::Bool),
        (Function::Len, _) if is_text || item.is_some() => Ok(Kind::Number),
        (Function::Contains | Function::Len, _) => Err("a text or a list"),
        (Function::Flatten, Some(Kind::List(inner))) => Ok((**inner).clone().list()),
        (Function::Flatten, Some(item)) => Ok(item.clone().list()),
        (Function::Flatten, None) => Err("a list"),
        (Function::Json, _) if is_text => Ok(Kind::Any),
        (Function::Lines, _) if is_text => Ok(Kind::Text.list()),
        (Function::Trim, _) if is_text => Ok(Kind::Text),
        (Function::Json | Function::Lines | Function::Trim, _) => Err("a text"),
        (Function::Range, _) if first.is_numeric() => Ok(Kind::Number.list()),
        (Function::Range, _) => Err("a number"),
        (Function::Sum, Some(item)) if item.is_numeric() || *item == Kind::Bool => Ok(Kind::Number),
        (Function::Sum, _) => Err("a list of numbers or booleans"),
    }
}
