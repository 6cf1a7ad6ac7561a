//! Turns statements into steps.

use std::collections::BTreeSet;
use std::mem;

use super::built_in::result_kind;
use super::checker::{Checker, Frame, Nesting, Resource, Typed};
use super::kind::Kind;
use crate::action::Hazard;
use crate::expression::Expression;
use crate::interpreter::VISITS_MAX;
use crate::program::{Body, OnFailure, STEPS_MAX, Step};
use crate::syntax::{self, Block, Field, Form, Node, Span, Statement, Word, flat, flat_block};
use crate::value::Value;

/// The size charged for copying a syntax tree, per byte of its source.
const SYNTAX_BYTES_PER_SOURCE_BYTE: usize = 16;

impl<'a> Checker<'a> {
    /// Checks the statements of a block, and adds their steps to the current frame.
    pub(super) fn statements(&mut self, block: &'a Block) {
        let mut total: u64 = 0;
        for (index, statement) in block.statements.iter().enumerate() {
            if self.has_stopped() {
                return;
            }

            let first = self.frame.steps.len();
            self.frame.remaining = &block.statements[index..];
            self.statement(statement);

            total = self.frame.steps[first..]
                .iter()
                .map(visits)
                .fold(total, u64::saturating_add);
            if self.outer.is_empty() && total > u64::from(VISITS_MAX) {
                let message = format!(
                    "a run would reach its steps at least {total} times, but the limit is \
                     {VISITS_MAX}"
                );
                self.stop(
                    statement
                        .span
                        .error(message)
                        .help("use fewer items or rounds, or split the plan"),
                );
            }
        }
        self.frame.remaining = &[];
    }

    /// Turns a call inside an expression into an implied step, if that keeps its meaning.
    pub(super) fn nested_call(&mut self, action: &Word, fields: &[Field]) -> Typed {
        let Some(resolved) = self.action(&action.text, action.span) else {
            return Typed::invalid();
        };

        let is_pure = resolved.hazard == Hazard::None && resolved.name.starts_with("file.");
        let has = |name: &str| Field::find(fields, name).is_some();
        let inherited = &self.nesting.inherited;
        let has_conflict = inherited
            .iter()
            .any(|it| has(&it.name.text) || (it.name.text == "when" && has("each")));
        let conflict = has_conflict
            .then_some("its modifiers conflict with the `when` or `after` of the step around it");
        let effect_refusal = if is_pure {
            None
        } else {
            self.nesting.effect_refusal
        };

        if let Some(reason) = self.nesting.refusal.or(effect_refusal).or(conflict) {
            let message = format!("{} cannot be nested here, because {reason}", action.text);
            let help = "give the call a name in a step of its own, or put both steps in a block \
                `do(..) { .. }`";
            return self.report(action.span.error(message).help(help));
        }

        // The call inherits the `when` and `after` of the step around it.
        let fields: Vec<_> = fields
            .iter()
            .chain(inherited.iter().map(|field| &**field))
            .cloned()
            .collect();

        // Each level of nested calls copies the syntax tree of all levels inside it.
        let source_bytes = fields
            .iter()
            .map(|field| field.value.span.end.saturating_sub(field.value.span.start));
        self.charge(
            source_bytes.sum::<usize>() * SYNTAX_BYTES_PER_SOURCE_BYTE,
            action.span,
        );
        if self.has_stopped() {
            return Typed::invalid();
        }

        // Check the call as a step of its own, and then return to the step around it, which needs
        // it.
        let effect_refusal = self.nesting.effect_refusal;
        let inner = Nesting {
            outside_locals: self.locals.len(),
            effect_refusal,
            ..Nesting::default()
        };
        let nesting = mem::replace(&mut self.nesting, inner);
        let needs = mem::take(&mut self.frame.needs);
        let name = self.fresh_name(&action.text);
        let step = Step {
            is_implied: true,
            ..self.new_step(name, action.span)
        };
        let typed = self.call(step, action, fields);

        self.nesting = nesting;
        self.frame.needs = needs;
        self.frame.needs.insert(self.frame.steps.len() - 1);
        typed
    }

    /// Returns a step of the current block without modifiers and without a body.
    pub(super) fn new_step(&mut self, name: String, span: Span) -> Step {
        self.step_count += 1;
        if self.step_count > STEPS_MAX {
            let message =
                format!("the plan has more than {STEPS_MAX} steps, including implied ones");
            self.stop(
                span.error(message)
                    .help("use `each` for steps that differ only in their data"),
            );
        }

        Step {
            path: format!("{}{name}", self.frame.prefix),
            name,
            line: self.line(span),
            is_implied: false,
            text: String::new(),
            needs: Vec::new(),
            body: Body::Value(Expression::Constant(Value::Null)),
            each: None,
            is_serial: false,
            when: None,
            repeat: None,
            until: None,
            on_failure: OnFailure::Stop,
            retries: 0,
            check: None,
        }
    }

    fn statement(&mut self, statement: &'a Statement) {
        if let Some(name) = &statement.name {
            self.check_new_name(name);
        }

        let name = match (&statement.name, &statement.body) {
            (Some(name), _) => name.text.clone(),
            (
                None,
                syntax::Body::Node(Node {
                    form: Form::Call(action, _),
                    ..
                }),
            ) => self.fresh_name(&action.text),
            (None, _) => self.fresh_name("do"),
        };
        let step = self.new_step(name, statement.span);
        self.nesting = Nesting::default();

        let typed = match &statement.body {
            syntax::Body::Node(Node {
                form: Form::Call(action, fields),
                ..
            }) => self.call(step, action, fields.clone()),
            syntax::Body::Node(node) => self.value(step, node),
            syntax::Body::Block(modifiers, block) => {
                self.block(step, modifiers, block, statement.span)
            }
        };

        if let Some(name) = &statement.name {
            self.frame
                .names
                .insert(&name.text, (self.frame.steps.len() - 1, typed));
        }
    }

    fn value(&mut self, mut step: Step, node: &Node) -> Typed {
        let typed = self.expression(node);
        step.body = Body::Value(typed.expression.clone());
        let name = self.push(step, flat(node), BTreeSet::new(), node.span);
        let expression = if typed.constant().is_some() {
            typed.expression
        } else {
            name
        };
        Typed {
            expression,
            kind: typed.kind.bounded(),
            file: typed.file,
        }
    }

    fn call(&mut self, mut step: Step, name: &Word, mut fields: Vec<Field>) -> Typed {
        let locals = self.locals.len();
        let mut kind = Kind::Any;
        let mut resources = BTreeSet::new();
        let action = self.action(&name.text, name.span);
        self.outer_modifiers(&mut step, &fields);

        if let Some(action) = action {
            let arguments = self.arguments(&action, name.span, &mut fields);
            self.add_sinks(&step, &action, &arguments, &fields);
            kind = result_kind(&action, &arguments);
            resources.extend(
                action
                    .tool
                    .as_ref()
                    .map(|tool| Resource::Agent(tool.agent.clone())),
            );

            if action.name == "file.write"
                && let Some(path) = arguments.get("path").and_then(Typed::text)
            {
                resources.insert(Resource::File(path.to_owned()));
                if step.each.is_some() && step.when.is_none() && !arguments.contains_key("append") {
                    let help = "use a path such as \"out/${index}.txt\", add append=true, or join \
                        the items with file.join";
                    self.report(
                        name.span
                            .error("each item would overwrite the same file")
                            .help(help),
                    );
                }
            }

            step.is_serial = !resources.is_empty();
            let arguments = arguments
                .into_iter()
                .map(|(name, typed)| (name, typed.expression))
                .collect();
            step.body = Body::Call { action, arguments };
        }

        let kind = self.inner_modifiers(&mut step, &fields, kind, locals);
        let text = flat(&Node::new(Form::Call(name.clone(), fields), name.span));
        Typed::new(self.push(step, text, resources, name.span), kind)
    }

    fn block(
        &mut self,
        mut step: Step,
        modifiers: &[Field],
        block: &'a Block,
        span: Span,
    ) -> Typed {
        if block.statements.is_empty() {
            self.report(span.error("the block has no steps"));
        }
        let locals = self.locals.len();
        self.outer_modifiers(&mut step, modifiers);
        let nesting = mem::take(&mut self.nesting);
        let inner = Frame {
            prefix: format!("{}/", step.path),
            ..Frame::default()
        };
        self.outer.push(mem::replace(&mut self.frame, inner));
        self.statements(block);
        let inner = mem::replace(&mut self.frame, self.outer.pop().unwrap_or_default());
        self.nesting = nesting;

        let kind = Kind::record(
            inner
                .names
                .into_iter()
                .map(|(name, (_, it))| (name.to_owned(), it.kind)),
        );
        let resources: BTreeSet<_> = inner.last_users.into_keys().collect();
        step.is_serial = resources
            .iter()
            .any(|resource| matches!(resource, Resource::Agent(_)));
        step.body = Body::Block(inner.steps);
        let kind = self.inner_modifiers(&mut step, modifiers, kind, locals);
        Typed::new(
            self.push(step, flat_block(modifiers), resources, span),
            kind,
        )
    }

    /// Adds a step to the current block, after the earlier users of its resources. Returns its
    /// name.
    pub(super) fn push(
        &mut self,
        mut step: Step,
        text: String,
        resources: BTreeSet<Resource>,
        span: Span,
    ) -> Expression {
        let mut needs = mem::take(&mut self.frame.needs);
        let index = self.frame.steps.len();
        needs.extend(
            resources
                .into_iter()
                .filter_map(|resource| self.frame.last_users.insert(resource, index)),
        );
        step.needs = needs.into_iter().collect();

        step.text = if step.is_named() {
            format!("{} = {text}", step.name)
        } else {
            text
        };

        // `Program::rows` repeats a path for each need.
        let needs_bytes: usize = step
            .needs
            .iter()
            .map(|need| self.frame.steps[*need].path.len())
            .sum();
        self.charge(4 * step.text.len() + needs_bytes, span);

        let name = Expression::Name(step.name.clone());
        self.frame.steps.push(step);
        name
    }
}

/// Returns how often the interpreter reaches a step if nothing fails. A list of unknown length
/// counts as one item, and a step with an unknown `when` as skipped.
fn visits(step: &Step) -> u64 {
    let inner = if let Body::Block(steps) = &step.body {
        steps.iter().map(visits).fold(1, u64::saturating_add)
    } else {
        1
    };
    let rounds = if step.until.is_some() {
        1
    } else {
        step.repeat.unwrap_or(1)
    };
    let is_certain = step
        .when
        .as_ref()
        .is_none_or(|when| *when == Expression::Constant(Value::Bool(true)));

    let per_item = if is_certain {
        inner.saturating_mul(rounds.into())
    } else {
        1
    };

    match &step.each {
        Some(Expression::Constant(Value::List(items))) => per_item
            .saturating_add(1)
            .saturating_mul(items.len() as u64),
        _ => per_item,
    }
}
