//! Checks the parameters of a plan, and what their values can reach.

use std::collections::BTreeSet;
use std::mem;

use super::arguments::Arguments;
use super::checker::{Checker, Sink, Typed};
use super::kind::Kind;
use crate::action::Action;
use crate::flow::Flow;
use crate::parameter::{
    ARGUMENT_BYTES_DEFAULT, ARGUMENT_BYTES_MAX, PARAMETERS_MAX, PlanParameter, Target,
};
use crate::program::{Body, Program, Step};
use crate::syntax::{Field, Form, Node, Word, clip, flat, is_name, suggest};
use crate::types::Type;
use crate::value::Value;

const TYPES: [&str; 4] = ["text", "integer", "number", "boolean"];
/// Maximum number of choices of one parameter.
const CHOICES_MAX: usize = 64;
const EXAMPLE: &str =
    "write it like parameters={question: {type: \"text\"}, count: {type: \"integer\", default: 3}}";

impl<'a> Checker<'a> {
    /// Checks the setting `parameters`, and adds a step for each. Call it before any other step
    /// exists.
    pub(super) fn declare_parameters(&mut self, node: &'a Node) {
        let Form::Record(fields) = &node.form else {
            return self.stop(node.span.error("`parameters` needs a record").help(EXAMPLE));
        };
        if fields.len() > PARAMETERS_MAX {
            let message = format!(
                "the plan has {} parameters, but the limit is {PARAMETERS_MAX}",
                fields.len()
            );
            return self.stop(node.span.error(message));
        }

        for Field { name, value } in fields {
            if !is_name(&name.text) {
                return self.stop(
                    name.span
                        .error(format!("`{}` is not a valid name", clip(&name.text))),
                );
            }
            self.check_new_name(name);

            let parameter = self.parameter(name, value);
            let step = Step {
                is_implied: true,
                body: Body::Argument,
                ..self.new_step(name.text.clone(), name.span)
            };
            let expression = self.push(
                step,
                format!("parameter {}", flat(value)),
                BTreeSet::new(),
                name.span,
            );

            let typed = match &parameter {
                Some(parameter) => Typed::new(expression, Kind::of_type(&parameter.kind)),
                None => Typed::invalid(),
            };
            self.frame
                .names
                .insert(&name.text, (self.frame.steps.len() - 1, typed));
            self.parameters.extend(parameter);
        }
    }

    /// Records the arguments of a call that choose a command, a path, a tool's target or a
    /// recipient.
    pub(super) fn add_sinks(
        &mut self,
        step: &Step,
        action: &Action,
        arguments: &Arguments,
        fields: &[Field],
    ) {
        if self.parameters.is_empty() {
            return;
        }
        for field in fields.iter().filter(|field| !field.is_modifier()) {
            let name = field.name.text.clone();
            if let Some(target) = target(action, &name, arguments) {
                self.sinks.push(Sink {
                    step: step.path.clone(),
                    name,
                    span: field.value.span,
                    target,
                });
            }
        }
    }

    /// Reports each sink that a parameter can reach without declaring it in `may_choose`.
    pub(super) fn check_sinks(&mut self, program: &Program) {
        if self.sinks.is_empty() {
            return;
        }

        let flow = Flow::new(program, false);
        for Sink {
            step,
            name,
            span,
            target,
        } in mem::take(&mut self.sinks)
        {
            let Some(index) = flow.index(&step) else {
                continue;
            };
            let Some(node) = flow.steps[index].arguments.get(name.as_str()) else {
                continue;
            };

            for position in flow.parameters_of(*node) {
                let PlanParameter {
                    name: parameter,
                    may_choose,
                    ..
                } = &program.parameters[*position];
                if !may_choose.contains(&target) {
                    let message = format!(
                        "`{name}` depends on the parameter `{parameter}`, which cannot choose {}",
                        target.meaning()
                    );
                    let help = format!(
                        "a new value needs no new approval; to allow this, add `may_choose: \
                         [\"{}\"]` to the parameter",
                        target.name()
                    );
                    self.report(span.error(message).help(help));
                }
            }
        }
    }

    /// Returns a parameter, or `None` after a mistake in it.
    fn parameter(&mut self, name: &Word, node: &Node) -> Option<PlanParameter> {
        let Form::Record(options) = &node.form else {
            self.report(
                node.span
                    .error(format!("the parameter `{}` needs a record", name.text))
                    .help(EXAMPLE),
            );
            return None;
        };

        let mistakes_before = self.diagnostics.len();
        let kind = self.parameter_type(options);
        if self.diagnostics.len() > mistakes_before {
            return None;
        }

        let own: &[&str] = match kind {
            Type::Text => &["max_size"],
            Type::Choice(_) => &["choices"],
            Type::Integer { .. } => &["min", "max"],
            _ => &[],
        };
        let valid_options = [&["type", "default", "may_choose"][..], own].concat();
        for Word { text, span } in options.iter().map(|option| &option.name) {
            if !valid_options.contains(&text.as_str()) {
                let message = format!(
                    "a parameter of the type {kind} has no option `{}`",
                    clip(text)
                );
                self.report(
                    span.error(message)
                        .help(suggest(text, valid_options.iter().copied())),
                );
            }
        }

        let bytes_max = self.max_size(options);
        let may_choose = self.may_choose(options);
        let mut parameter = PlanParameter {
            name: name.text.clone(),
            kind,
            default: None,
            bytes_max,
            may_choose,
        };

        if let Some(field) = Field::find(options, "default")
            && let Some(default) = self.option(options, "default", &parameter.kind)
        {
            let text = match default {
                Value::Bool(truth) => truth.to_string(),
                Value::Number(number) => number.to_string(),
                Value::Text(text) => text.to_string(),
                _ => String::new(),
            };
            if let Err(error) = parameter.parse(&text) {
                self.report(field.value.span.error(format!("invalid default: {error}")));
            }
            parameter.default = Some(text);
        }

        (self.diagnostics.len() == mistakes_before).then_some(parameter)
    }

    fn parameter_type(&mut self, options: &[Field]) -> Type {
        let name = self.option(
            options,
            "type",
            &Type::Choice(TYPES.map(str::to_owned).into()),
        );
        let name = if let Some(Value::Text(name)) = &name {
            &**name
        } else {
            "text"
        };

        match (name, Field::find(options, "choices")) {
            ("integer", _) => {
                let min = self.bound(options, "min").unwrap_or(i64::MIN);
                let max = self.bound(options, "max").unwrap_or(i64::MAX);
                if let Some(field) = Field::find(options, "max").filter(|_| min > max) {
                    self.report(
                        field
                            .value
                            .span
                            .error(format!("`max` is {max}, which is below the `min` of {min}")),
                    );
                }
                Type::Integer { min, max }
            }
            ("number", _) => Type::Number,
            ("boolean", _) => Type::Bool,
            (_, None) => Type::Text,
            (_, Some(field)) => {
                let Some(choices) = self.texts(options, "choices", Type::Text) else {
                    return Type::Text;
                };
                if !(1..=CHOICES_MAX).contains(&choices.len()) {
                    self.report(
                        field
                            .value
                            .span
                            .error(format!("`choices` needs 1 to {CHOICES_MAX} texts")),
                    );
                }
                Type::Choice(choices)
            }
        }
    }

    fn bound(&mut self, options: &[Field], name: &str) -> Option<i64> {
        let any = Type::Integer {
            min: i64::MIN,
            max: i64::MAX,
        };
        if let Value::Number(number) = self.option(options, name, &any)? {
            Some(number as i64)
        } else {
            None
        }
    }

    fn max_size(&mut self, options: &[Field]) -> usize {
        let size = self.option(options, "max_size", &Type::Size);
        let (Some(Value::Number(bytes)), Some(field)) = (size, Field::find(options, "max_size"))
        else {
            return ARGUMENT_BYTES_DEFAULT;
        };
        if bytes > ARGUMENT_BYTES_MAX as f64 {
            let message =
                format!("`max_size` is {bytes} bytes, but the limit is {ARGUMENT_BYTES_MAX}");
            self.report(
                field
                    .value
                    .span
                    .error(message)
                    .help("read larger data with file(\"NAME\")"),
            );
        }
        bytes as usize
    }

    fn may_choose(&mut self, options: &[Field]) -> BTreeSet<Target> {
        let targets = Type::Choice(Target::ALL.map(|target| target.name().to_owned()).into());
        let names = self
            .texts(options, "may_choose", targets)
            .unwrap_or_default();
        Target::ALL
            .into_iter()
            .filter(|target| names.iter().any(|name| name == target.name()))
            .collect()
    }

    /// Returns an option that is a list of texts of the type `item`.
    fn texts(&mut self, options: &[Field], name: &str, item: Type) -> Option<Vec<String>> {
        let Value::List(items) = self.option(options, name, &Type::List(Box::new(item)))? else {
            return None;
        };
        Some(
            items
                .iter()
                .filter_map(|it| {
                    if let Value::Text(text) = it {
                        Some(text.to_string())
                    } else {
                        None
                    }
                })
                .collect(),
        )
    }

    /// Returns the value of an option, unless it is missing or has a mistake.
    fn option(&mut self, options: &[Field], name: &str, wanted: &Type) -> Option<Value> {
        let node = &Field::find(options, name)?.value;
        let typed = self.constant(node, wanted, &format!("`{name}`"));
        if typed.constant() == Some(&Value::Null) {
            self.report(
                node.span
                    .error(format!("`{name}` cannot be null"))
                    .help("give it a value, or leave it out"),
            );
            return None;
        }
        typed.constant().filter(|value| value.is_known()).cloned()
    }
}

/// Returns what the argument `name` of a call selects, if it is a taint sink. Arguments that must
/// be constants need no entry.
fn target(action: &Action, name: &str, arguments: &Arguments) -> Option<Target> {
    // Only a built-in program is still a constant text here. A program's path has become a
    // reference to the step that reads it.
    let is_built_in = arguments
        .get("program")
        .is_some_and(|program| program.text().is_some());

    match (action.name.as_str(), name) {
        _ if action.tool.is_some() => Some(Target::Tool),
        // Any other program may be an interpreter, which runs its input.
        ("wasm.run", "stdin" | "mount") if is_built_in => None,
        ("wasm.run" | "native.run", _) => Some(Target::Command),
        ("file.write", "path") => Some(Target::Path),
        ("agent.ask", "agent") | ("model.ask" | "council.ask", "model") => Some(Target::Recipient),
        _ => None,
    }
}
