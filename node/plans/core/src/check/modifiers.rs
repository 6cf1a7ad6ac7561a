//! Checks modifiers in the order in which the interpreter applies them, which decides the names
//! that each can see.

use std::sync::Arc;

use super::checker::Checker;
use super::kind::Kind;
use crate::program::{ITEMS_MAX, OnFailure, RETRIES_MAX, ROUNDS_MAX, Step};
use crate::syntax::{Field, Form, Node, clip};
use crate::types::Type;
use crate::value::Value;

const ESCAPES_WHEN: &str = "it would run even if `when` is false";
const RUNS_ONCE: &str = "it would run only once, not for each item or round";

impl Checker<'_> {
    /// Checks the modifiers that apply before the step's body, and defines their names.
    pub(super) fn outer_modifiers(&mut self, step: &mut Step, fields: &[Field]) {
        let find = |name| Field::find(fields, name);
        if let Some(after) = find("after") {
            self.after(&after.value);
            self.nesting.inherited.push(Arc::new(after.clone()));
        }

        let item = self.locals.len();
        if let Some(each) = find("each") {
            self.nesting.effect_refusal = find("when")
                .map(|_| ESCAPES_WHEN)
                .or(self.nesting.effect_refusal);
            let list = self.typed(&each.value, &Type::List(Box::new(Type::Any)), "`each`");
            if let Some(Value::List(items)) = list.constant()
                && items.len() > ITEMS_MAX
            {
                self.report(each.value.span.error(format!(
                    "`each` has {} items, but the limit is {ITEMS_MAX}",
                    items.len()
                )));
            }

            self.define(
                "item",
                if let Kind::List(item) = list.kind {
                    *item
                } else {
                    Kind::Any
                },
            );
            self.define("index", Kind::Number);
            step.each = Some(list.expression);
            self.nesting.effect_refusal = Some(RUNS_ONCE);
        }

        if let Some(when) = find("when") {
            step.when = Some(self.condition(&when.value, "`when`"));
            let has_call = when
                .value
                .descendants()
                .any(|node| matches!(node.form, Form::Call(..)));
            if has_call || self.locals[item..].iter().any(|local| local.is_used) {
                self.nesting.refusal = Some(ESCAPES_WHEN);
            }
            self.nesting.inherited.push(Arc::new(when.clone()));
        }

        if let Some(repeat) = find("repeat") {
            step.repeat = Some(self.count(repeat, 1, ROUNDS_MAX));
            self.define("round", Kind::Number);
            self.define("previous", Kind::Any);
            self.nesting.effect_refusal = Some(RUNS_ONCE);
        }

        step.retries = match find("retries") {
            Some(retries) => self.count(retries, 0, RETRIES_MAX),
            None => 0,
        };

        if let Some(on_failure) = find("on_failure") {
            let choices = Type::Choice(["stop", "skip", "ask"].map(str::to_owned).into());
            step.on_failure = match self
                .constant(&on_failure.value, &choices, "`on_failure`")
                .text()
            {
                Some("skip") => OnFailure::Skip,
                Some("ask") => OnFailure::Ask,
                _ => OnFailure::Stop,
            };
        }
    }

    /// Checks `check` and `until`, which see the `result` of the step's body. Then drops the step's
    /// local names, keeping the first `locals`. Returns the type of the whole step.
    pub(super) fn inner_modifiers(
        &mut self,
        step: &mut Step,
        fields: &[Field],
        result: Kind,
        locals: usize,
    ) -> Kind {
        self.define("result", result.clone());
        self.nesting.effect_refusal = Some("it would run only once, before the step");
        step.check =
            Field::find(fields, "check").map(|check| self.condition(&check.value, "`check`"));

        if let Some(until) = Field::find(fields, "until") {
            if step.repeat.is_none() {
                let help = "every loop needs a bound: add `repeat=10` for at most 10 rounds";
                self.report(until.name.span.error("`until` needs `repeat`").help(help));
            } else {
                step.until = Some(self.condition(&until.value, "`until`"));
            }
        }

        self.locals.truncate(locals);

        // Each loop turns the result into a list.
        let mut kind = result;
        if step.repeat.is_some() {
            kind = kind.list();
        }
        if step.each.is_some() {
            kind = kind.list();
        }
        kind.bounded()
    }

    fn count(&mut self, field: &Field, min: u32, max: u32) -> u32 {
        let wanted = Type::Integer {
            min: min.into(),
            max: max.into(),
        };
        let subject = format!("`{}`", field.name.text);
        match self.constant(&field.value, &wanted, &subject).constant() {
            Some(Value::Number(count)) => return *count as u32,
            Some(Value::Null) => {
                _ = self.report(
                    field
                        .value
                        .span
                        .error(format!("{subject} needs an {wanted}, but this is null")),
                )
            }
            _ => {}
        }
        min
    }

    fn after(&mut self, node: &Node) {
        let nodes = if let Form::List(nodes) = &node.form {
            nodes
        } else {
            std::slice::from_ref(node)
        };
        for node in nodes {
            match &node.form {
                _ if self.has_stopped() => return,
                Form::Name(name) | Form::Text(name) if self.record_dependency(name).is_some() => {}
                Form::Name(name) | Form::Text(name) if !self.is_visible(name) => {
                    self.report(self.unresolved(&clip(name), node.span));
                }
                _ => {
                    _ = self.report(
                        node.span
                            .error("`after` needs the name of a step, or a list of such names"),
                    )
                }
            }
        }
    }
}
