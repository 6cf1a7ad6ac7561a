//! The state of the checker, and its limits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::kind::{Kind, PART_BYTES};
use crate::action::Action;
use crate::api::Diagnostic;
use crate::catalog::Catalog;
use crate::expression::Expression;
use crate::interpreter::evaluate_constant;
use crate::parameter::{PlanParameter, Target};
use crate::program::Step;
use crate::syntax::{Field, Span, Statement};
use crate::types::Type;
use crate::value::{DEPTH_MAX, Value};

/// Maximum number of diagnostics for one plan.
pub const DIAGNOSTICS_MAX: usize = 20;
/// Maximum size of the constants and types in a plan, counting each use. This stops expansion
/// attacks, in which a short plan describes huge values.
const EXPANDED_BYTES_MAX: usize = 32 << 20;

/// Checks one plan from top to bottom, and builds its steps.
pub(super) struct Checker<'a> {
    pub(super) catalog: &'a Catalog,
    /// The offset of each line break in the source.
    pub(super) line_breaks: Vec<usize>,
    pub(super) diagnostics: Vec<Diagnostic>,
    /// The block that is being checked, and those around it, outermost first.
    pub(super) frame: Frame<'a>,
    pub(super) outer: Vec<Frame<'a>>,
    /// The variables in scope that modifiers define (`item`, `index`, `round`, `previous` and
    /// `result`), innermost last.
    pub(super) locals: Vec<Local>,
    pub(super) nesting: Nesting,
    pub(super) parameters: Vec<PlanParameter>,
    pub(super) sinks: Vec<Sink>,
    pub(super) actions: BTreeMap<String, Arc<Action>>,
    /// The index of the implied `file.read` step of each path, in the outermost block.
    pub(super) implied_reads: BTreeMap<String, usize>,
    pub(super) read_paths: BTreeSet<String>,
    pub(super) program_paths: BTreeSet<String>,
    pub(super) schemas: BTreeSet<String>,
    /// Number of steps without a name so far, by action.
    pub(super) unnamed: BTreeMap<String, u32>,
    pub(super) step_count: usize,
    pub(super) expanded_bytes: usize,
}

/// A block that is being checked.
#[derive(Default)]
pub(super) struct Frame<'a> {
    /// The block's path and a `/`, or nothing for the plan itself.
    pub(super) prefix: String,
    /// The statement that is being checked, and those after it.
    pub(super) remaining: &'a [Statement],
    pub(super) steps: Vec<Step>,
    /// The index and the result of each named step.
    pub(super) names: BTreeMap<&'a str, (usize, Typed)>,
    /// The steps of this block that the current statement uses.
    pub(super) needs: BTreeSet<usize>,
    /// The last step that uses each resource.
    pub(super) last_users: BTreeMap<Resource, usize>,
}

/// An agent or a file. The steps that use the same one run in source order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Agent(String),
    File(String),
}

/// A taint sink: an argument of a call that a run's arguments may influence only if the plan
/// declares it with `may_choose`.
pub(super) struct Sink {
    /// The path of the step.
    pub(super) step: String,
    pub(super) name: String,
    pub(super) span: Span,
    pub(super) target: Target,
}

/// A name that a modifier defines.
pub(super) struct Local {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Number of blocks around the step that has the modifier.
    pub(super) depth: usize,
    pub(super) is_used: bool,
}

/// The restrictions on hoisting a call in the current expression into a step of its own.
#[derive(Clone, Default)]
pub(super) struct Nesting {
    /// If set, no call can be nested here, for this reason.
    pub(super) refusal: Option<&'static str>,
    /// If set, only pure `file.*` calls can be nested here, for this reason.
    pub(super) effect_refusal: Option<&'static str>,
    /// The `when` and `after` of the enclosing step, which the nested call inherits.
    pub(super) inherited: Vec<Arc<Field>>,
    /// Inside a nested call: the number of locals that were defined outside it.
    pub(super) outside_locals: usize,
}

/// A checked expression.
#[derive(Clone)]
pub(super) struct Typed {
    pub(super) expression: Expression,
    pub(super) kind: Kind,
    /// The path, if the expression is `file(PATH)` or a name for it.
    pub(super) file: Option<Arc<str>>,
}

impl Typed {
    pub(super) const fn new(expression: Expression, kind: Kind) -> Self {
        Self {
            expression,
            kind,
            file: None,
        }
    }

    /// Stands for an expression with a mistake. It is accepted everywhere, so that each mistake is
    /// reported once.
    pub(super) const fn invalid() -> Self {
        Self::new(Expression::Constant(Value::Unknown), Kind::Any)
    }

    pub(super) const fn constant(&self) -> Option<&Value> {
        if let Expression::Constant(value) = &self.expression {
            Some(value)
        } else {
            None
        }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Some(Value::Text(text)) = self.constant() {
            Some(text)
        } else {
            None
        }
    }
}

impl<'a> Checker<'a> {
    pub(super) fn new(source: &str, catalog: &'a Catalog) -> Self {
        Self {
            catalog,
            line_breaks: source.match_indices('\n').map(|(at, _)| at).collect(),
            diagnostics: Vec::new(),
            frame: Frame::default(),
            outer: Vec::new(),
            locals: Vec::new(),
            nesting: Nesting::default(),
            parameters: Vec::new(),
            sinks: Vec::new(),
            actions: BTreeMap::new(),
            implied_reads: BTreeMap::new(),
            read_paths: BTreeSet::new(),
            program_paths: BTreeSet::new(),
            schemas: BTreeSet::new(),
            unnamed: BTreeMap::new(),
            step_count: 0,
            expanded_bytes: 0,
        }
    }

    pub(super) fn report(&mut self, diagnostic: Diagnostic) -> Typed {
        if self.diagnostics.contains(&diagnostic) {
            // Nested calls inherit a `when` and so repeat its mistakes. Charge each duplicate,
            // because its search for a similar name takes time.
            self.expanded_bytes = self
                .expanded_bytes
                .saturating_add(EXPANDED_BYTES_MAX / DIAGNOSTICS_MAX);
        } else if !self.has_stopped() {
            self.diagnostics.push(diagnostic);
        }
        Typed::invalid()
    }

    /// Reports a mistake after which nothing more is checked.
    pub(super) fn stop(&mut self, diagnostic: Diagnostic) {
        self.report(diagnostic);
        self.expanded_bytes = usize::MAX;
    }

    pub(super) const fn has_stopped(&self) -> bool {
        self.diagnostics.len() >= DIAGNOSTICS_MAX || self.expanded_bytes > EXPANDED_BYTES_MAX
    }

    /// Counts bytes towards [`EXPANDED_BYTES_MAX`].
    pub(super) fn charge(&mut self, bytes: usize, span: Span) {
        let total = self.expanded_bytes.saturating_add(bytes);
        if total > EXPANDED_BYTES_MAX {
            let message = format!(
                "the plan's values exceed {EXPANDED_BYTES_MAX} bytes when each use is counted"
            );
            self.stop(span.error(message).help("move large constants to files"));
        }
        self.expanded_bytes = self.expanded_bytes.max(total);
    }

    /// Counts a constant and checks its depth. Call it before any other walk over the value.
    pub(super) fn charge_value(&mut self, value: &Value, depth: usize, span: Span) {
        self.charge(
            PART_BYTES
                + if let Value::Text(text) = value {
                    text.len()
                } else {
                    0
                },
            span,
        );
        match value {
            _ if self.has_stopped() => {}
            _ if depth > DEPTH_MAX => self.stop(span.error(format!(
                "the value is nested more than {DEPTH_MAX} levels deep"
            ))),
            Value::List(items) => {
                for item in items.iter() {
                    self.charge_value(item, depth + 1, span);
                }
            }
            Value::Record(fields) => {
                for (name, field) in fields.iter() {
                    self.charge(name.len(), span);
                    self.charge_value(field, depth + 1, span);
                }
            }
            _ => {}
        }
    }

    /// Replaces an operation on constants with its result.
    pub(super) fn fold(&mut self, expression: Expression, kind: Kind, span: Span) -> Typed {
        if self.has_stopped() {
            return Typed::invalid();
        }
        if !can_fold(&expression) {
            return Typed::new(expression, kind);
        }

        match evaluate_constant(&expression, &Type::Any) {
            Err(error) => self.report(span.error(error.to_string())),
            Ok(value) => {
                self.charge_value(&value, 0, span);
                Typed::new(Expression::Constant(value), kind)
            }
        }
    }

    pub(super) fn line(&self, span: Span) -> u32 {
        self.line_breaks.partition_point(|at| *at < span.start) as u32 + 1
    }
}

/// Returns whether `expression` is an operation whose operands are all constants.
fn can_fold(expression: &Expression) -> bool {
    let is_constant = |operand: &Expression| matches!(operand, Expression::Constant(_));
    match expression {
        Expression::Constant(_) | Expression::Name(_) | Expression::Error(_) => false,
        Expression::Template(all) | Expression::List(all) | Expression::Function(_, all) => {
            all.iter().all(is_constant)
        }
        Expression::Record(fields) => fields.iter().all(|(_, field)| is_constant(field)),
        Expression::Index(left, right) | Expression::Binary(_, left, right) => {
            is_constant(left) && is_constant(right)
        }
        Expression::Not(operand) => is_constant(operand),
    }
}
