//! Lists what a plan can change and disclose. Both lists come from the program, and have one entry
//! for each such step.

use std::collections::BTreeSet;
use std::fmt::{self, Write};

use mesh30k_plans_core::action::{Action, Hazard};
use mesh30k_plans_core::api::{Disclosure, Effect};
use mesh30k_plans_core::expression::Expression;
use mesh30k_plans_core::flow::word;
use mesh30k_plans_core::program::{Body, Program, SOURCE_BYTES_MAX, Step};
use mesh30k_plans_core::value::Value;

use super::report::Report;
use crate::actions::model::default_model;
use crate::actions::{Kind, shortened};

/// Maximum length of a computed argument, in characters. Constants are shown in full.
const COMPUTED_CHARS_MAX: usize = 200;
/// Maximum size of all constants together, in bytes. Only a plan that uses a long value many times
/// reaches it.
const CONSTANT_BYTES_MAX: usize = 4 * SOURCE_BYTES_MAX;
/// Maximum number of sources of one disclosure, and maximum length of each in characters.
const SOURCES_MAX: usize = 16;
const SOURCE_CHARS_MAX: usize = 200;

/// Returns an effect for every step with a medium or high hazard, whether or not the simulation has
/// reached it.
pub(super) fn effects(report: &Report<'_>) -> Vec<Effect> {
    let mut effects = Vec::new();
    let mut bytes_left = CONSTANT_BYTES_MAX;
    for (index, place) in report.flow.steps.iter().enumerate() {
        let Body::Call { action, arguments } = &place.step.body else {
            continue;
        };
        if action.hazard < Hazard::Medium {
            continue;
        }

        let given = action
            .parameters
            .iter()
            .filter_map(|it| arguments.get_key_value(&it.name));
        let shown = given.map(|(name, expression)| {
            let shown = if matches!(expression, Expression::Constant(_)) {
                None
            } else {
                seen(report, index, name)
            };
            let shown =
                shown.unwrap_or_else(|| outline(expression, bytes_left.max(COMPUTED_CHARS_MAX)));
            bytes_left = bytes_left.saturating_sub(shown.len());
            format!("{name}={shown}")
        });

        let description = format!("{}({})", action.name, shown.collect::<Vec<_>>().join(", "));
        let step = place.step.path.clone();
        let is_conditional = place.is_conditional;
        effects.push(Effect {
            step,
            hazard: action.hazard,
            description,
            is_conditional,
        });
    }
    effects
}

/// Returns a disclosure for every step that can send its arguments away from this node.
pub(super) fn disclosures(report: &Report<'_>) -> Vec<Disclosure> {
    let steps = report.flow.steps.iter().enumerate();
    let mut sources: Vec<_> = steps
        .clone()
        .filter_map(|(index, place)| Some((index, source(place.step)?)))
        .collect();
    // Sort files first, so that they survive if a list is truncated.
    sources.sort_by_key(|(index, _)| {
        report.flow.steps[*index].step.action().and_then(Kind::of) != Some(Kind::Read)
    });

    let reached = report
        .flow
        .reach(sources.iter().map(|(index, _)| *index), SOURCES_MAX + 1);
    let disclosures = steps.filter_map(|(index, place)| {
        let to = recipient(report.program, place.step, place.step.action()?)?;
        let tally = &report.tallies[index];
        let nodes = place
            .arguments
            .values()
            .chain([&place.control, &place.start]);
        let reaching: BTreeSet<_> = nodes.flat_map(|node| &reached[*node]).collect();

        let mut names = Vec::new();
        for name in reaching
            .iter()
            .take(SOURCES_MAX)
            .map(|position| shortened(&sources[**position].1, SOURCE_CHARS_MAX))
        {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        if reaching.len() > SOURCES_MAX {
            names.push("and more".to_owned());
        }

        // A directory's size is only that of its listing.
        let mut has_directory = false;
        let mut look = |leaf: &Value| has_directory |= matches!(leaf, Value::Directory(_));
        for value in tally.values.values().flat_map(|(values, _)| values) {
            value.for_each_leaf(&mut look);
        }
        let is_known = !has_directory
            && report.has_seen_all_calls(index)
            && report.flow.has_exact_arguments(index, None);

        Some(Disclosure {
            step: place.step.path.clone(),
            to,
            sources: names,
            bytes: is_known.then_some(tally.bytes),
        })
    });
    disclosures.collect()
}

/// Returns a text expression with `*` for each computed part.
pub(super) fn pattern(expression: &Expression) -> String {
    match expression {
        Expression::Constant(Value::Text(text)) => text.to_string(),
        Expression::Template(parts) => parts.iter().map(pattern).collect(),
        _ => "*".to_owned(),
    }
}

/// Shows the values that an argument had in the simulation, if the run will have them too.
fn seen(report: &Report<'_>, index: usize, name: &str) -> Option<String> {
    if !report
        .flow
        .is_exact(*report.flow.steps[index].arguments.get(name)?)
    {
        return None;
    }
    let (values, omitted) = report.tallies[index].values.get(name)?;
    let mut shown: Vec<_> = values
        .iter()
        .map(|value| excerpt(value, COMPUTED_CHARS_MAX))
        .collect();
    if *omitted > 0 {
        shown.push(format!("[{omitted} more not shown]"));
    }
    if !report.has_seen_all_calls(index) {
        shown.push("?".to_owned());
    }
    Some(shown.join(" | "))
}

/// Shows the constant parts of an expression, with `?` for the others.
fn outline(expression: &Expression, chars_max: usize) -> String {
    start_of(chars_max, |out| write_outline(out, expression))
}

/// Shows a value with control characters escaped. It is not redacted, because a plan could then
/// hide text from the approver inside a fake secret.
fn excerpt(value: &Value, chars_max: usize) -> String {
    start_of(chars_max, |out| write_literal(out, value))
}

/// Shows the start of a text, and says how much is missing. The whole text could take gigabytes, so
/// it is never built.
fn start_of(chars_max: usize, write: impl FnOnce(&mut TextStart) -> fmt::Result) -> String {
    let mut start = TextStart {
        text: String::new(),
        chars_left: chars_max,
        omitted_bytes: 0,
    };
    match write(&mut start) {
        Ok(()) if start.omitted_bytes == 0 => start.text,
        _ => format!(
            "{}[{} more bytes not shown]",
            start.text, start.omitted_bytes
        ),
    }
}

/// Keeps the first characters of a text, and counts the rest.
struct TextStart {
    text: String,
    chars_left: usize,
    omitted_bytes: usize,
}

impl Write for TextStart {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text.chars();
        for letter in rest.by_ref().take(self.chars_left) {
            self.text.push(letter);
            self.chars_left -= 1;
        }
        self.omitted_bytes += rest.as_str().len();
        Ok(())
    }
}

fn write_outline(out: &mut TextStart, expression: &Expression) -> fmt::Result {
    match expression {
        Expression::Constant(value) => write_literal(out, value),
        Expression::Template(parts) => {
            let part = |part: &_| {
                if matches!(part, Expression::Constant(_)) {
                    pattern(part)
                } else {
                    "${?}".into()
                }
            };
            write!(out, "{:?}", parts.iter().map(part).collect::<String>())
        }
        Expression::List(items) => {
            out.write_str("[")?;
            for (position, item) in items.iter().enumerate() {
                out.write_str(separator(position))?;
                write_outline(out, item)?;
            }
            out.write_str("]")
        }
        Expression::Record(fields) => {
            out.write_str("{")?;
            for (position, (name, field)) in fields.iter().enumerate() {
                write!(out, "{}{name:?}: ", separator(position))?;
                write_outline(out, field)?;
            }
            out.write_str("}")
        }
        _ => out.write_str("?"),
    }
}

fn write_literal(out: &mut TextStart, value: &Value) -> fmt::Result {
    match value {
        Value::Null => out.write_str("null"),
        Value::Unknown => out.write_str("?"),
        Value::Bool(truth) => write!(out, "{truth}"),
        Value::Number(number) => write!(out, "{number}"),
        Value::Text(text) => write!(out, "{text:?}"),
        Value::File(blob) => write!(out, "<file of {} bytes>", blob.size),
        Value::Directory(_) => out.write_str("<directory>"),
        Value::List(items) => {
            out.write_str("[")?;
            for (position, item) in items.iter().enumerate() {
                out.write_str(separator(position))?;
                write_literal(out, item)?;
            }
            out.write_str("]")
        }
        Value::Record(fields) => {
            out.write_str("{")?;
            for (position, (name, field)) in fields.iter().enumerate() {
                write!(out, "{}{name:?}: ", separator(position))?;
                write_literal(out, field)?;
            }
            out.write_str("}")
        }
    }
}

const fn separator(position: usize) -> &'static str {
    if position == 0 { "" } else { ", " }
}

/// Names the data that enters the run at a step.
fn source(step: &Step) -> Option<String> {
    if matches!(step.body, Body::Argument) {
        return Some(format!("the argument {}", step.name));
    }
    match Kind::of(step.action()?)? {
        Kind::Read => Some(word(step, "path")?.to_owned()),
        Kind::Tool | Kind::Native => Some(format!("the result of {}", step.path)),
        Kind::Confirm | Kind::Ask => Some(format!("your answer to {}", step.path)),
        Kind::Agent | Kind::Model => Some(format!("the answer of {}", step.path)),
        Kind::Split | Kind::Join | Kind::List | Kind::Write | Kind::Wasm | Kind::Event => None,
    }
}

fn recipient(program: &Program, step: &Step, action: &Action) -> Option<String> {
    let named = |parameter: &str, default: &str| match program.choices(step, parameter) {
        Some(choices) => choices.join(" or "),
        None => word(step, parameter).unwrap_or(default).to_owned(),
    };

    Some(match Kind::of(action)? {
        Kind::Wasm if word(step, "on") != Some("local") => "any host".to_owned(),
        Kind::Native => native_recipients(step)?.to_owned(),
        Kind::Agent => format!("agent {}", named("agent", "")),
        Kind::Model => format!(
            "the hosts of model {}",
            named("model", default_model(action))
        ),
        Kind::Tool => format!("tool {}", action.name),
        Kind::Event => "the agents of an event".to_owned(),
        _ => return None,
    })
}

fn native_recipients(step: &Step) -> Option<&'static str> {
    let Body::Call { arguments, .. } = &step.body else {
        return None;
    };
    let has_packages = arguments.contains_key("conda") || arguments.contains_key("requirements");
    match word(step, "on") {
        Some("local") => has_packages.then_some("package servers"),
        _ if has_packages => Some("any host, and package servers"),
        _ => Some("any host"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpt_keeps_only_the_start_of_a_literal() {
        let value = Value::record([(
            "a",
            Value::List(vec![Value::text("é\u{1}"), Value::Null].into()),
        )]);
        let whole = r#"{"a": ["é\u{1}", null]}"#;
        assert_eq!(excerpt(&value, usize::MAX), whole);
        for chars_max in 0..30 {
            assert_eq!(excerpt(&value, chars_max), shortened(whole, chars_max));
        }
        assert!(excerpt(&Value::text(&"\u{1}".repeat(10_000)), 200).capacity() < 1_000);
    }

    #[test]
    fn outline_keeps_only_the_start_of_an_expression() {
        let name = || Expression::Name("x".to_owned());
        let template =
            Expression::Template(vec![Expression::Constant(Value::text("\u{1}")), name()]);
        let expression = Expression::Record(vec![(
            "a".to_owned(),
            Expression::List(vec![template, name()]),
        )]);
        for chars_max in 0..30 {
            assert_eq!(
                outline(&expression, chars_max),
                shortened(r#"{"a": ["\u{1}${?}", ?]}"#, chars_max)
            );
        }
        assert!(
            outline(
                &Expression::Constant(Value::text(&"\u{1}".repeat(10_000))),
                200
            )
            .capacity()
                < 1_000
        );
    }
}
