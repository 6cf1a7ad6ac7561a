//! A checked plan, with its implied steps inserted and its dependencies resolved.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::types::{Hash, Purpose, Uftns};

use crate::action::{Action, Hazard};
use crate::expression::Expression;
use crate::parameter::PlanParameter;
use crate::types::Type;
use crate::value::Value;

/// Maximum size of a plan's source, in bytes.
pub const SOURCE_BYTES_MAX: usize = 512 << 10;
/// Maximum number of steps in a plan, including implied and nested ones.
pub const STEPS_MAX: usize = 4_096;
/// Maximum number of items of one `each`.
pub const ITEMS_MAX: usize = 10_000;
/// Maximum value of `repeat`.
pub const ROUNDS_MAX: u32 = 1_000;
/// Maximum value of `retries`.
pub const RETRIES_MAX: u32 = 10;
/// The budget of a plan that sets none.
pub const BUDGET_DEFAULT: Uftns = Uftns::ftns(10);

/// A plan that has passed the checker.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    pub name: Option<String>,
    /// The most that one run may spend, excluding transaction fees.
    pub budget: Uftns,
    /// Sets the priority of all the tasks and model calls of a run.
    pub purpose: Option<Purpose>,
    /// The first entries of `steps` correspond to these, in the same order and with the same names.
    pub parameters: Vec<PlanParameter>,
    /// The paths whose content may change between the runs of a schedule.
    pub inputs: BTreeSet<String>,
    /// The failed run that this plan replaces. A simulation warns about the effects of that run.
    pub replaces: Option<Hash>,
    pub steps: Vec<Step>,
}

/// One step. Its modifiers apply from the outside in: `each`, `when`, `repeat`, `on_failure`,
/// `retries`, `check`.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Unique in this block, and among the earlier steps of the enclosing ones. The checker names a
    /// step that has no name.
    pub name: String,
    /// The names of the enclosing blocks and of this step, joined with `/`. Unique in the plan.
    pub path: String,
    /// The line in the source, from 1.
    pub line: u32,
    /// True if the checker inserted the step.
    pub is_implied: bool,
    /// The step as text, with implied arguments filled in, and without the steps of a block.
    pub text: String,
    /// The indices of the earlier steps in the same block that this step, or a step inside it, uses
    /// or comes `after`.
    pub needs: Vec<usize>,
    pub body: Body,
    /// Runs the step for each `item` of a list, with its `index` from 0. The result is a list in
    /// the same order.
    pub each: Option<Expression>,
    /// Runs the items one at a time, because the order of tool calls matters.
    pub is_serial: bool,
    /// Skips the step, or an item, unless this is true.
    pub when: Option<Expression>,
    /// Runs the step this many times, with its `round` from 1 and the `previous` result. The result
    /// is a list.
    pub repeat: Option<u32>,
    /// Ends `repeat` early once this is true for a round's `result`.
    pub until: Option<Expression>,
    pub on_failure: OnFailure,
    /// Number of further attempts after a failure.
    pub retries: u32,
    /// Fails an attempt unless this is true for its `result`.
    pub check: Option<Expression>,
}

/// What a step does.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Call {
        action: Arc<Action>,
        arguments: BTreeMap<String, Expression>,
    },
    /// Nested steps. The result is a record of their results, without those of implied and unnamed
    /// steps.
    Block(Vec<Step>),
    Value(Expression),
    /// The run's value for the plan's parameter of the same name.
    Argument,
}

/// What happens when a step's last attempt has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnFailure {
    /// An enclosing block fails if it has `retries` or `on_failure`. Otherwise the run fails, and
    /// can be resumed.
    #[default]
    Stop,
    /// The result is null.
    Skip,
    /// A person chooses between another attempt and skipping.
    Ask,
}

impl Program {
    /// Returns all steps in the order of the source, each block before its steps.
    pub fn all_steps(&self) -> Vec<&Step> {
        let mut all = Vec::new();
        let mut open: Vec<&Step> = self.steps.iter().rev().collect();
        while let Some(step) = open.pop() {
            all.push(step);
            if let Body::Block(steps) = &step.body {
                open.extend(steps.iter().rev());
            }
        }
        all
    }

    /// Returns the actions that the plan uses, by name.
    pub fn actions(&self) -> BTreeMap<&str, &Action> {
        self.all_steps()
            .into_iter()
            .filter_map(Step::action)
            .map(|action| (action.name.as_str(), action))
            .collect()
    }

    /// Returns the values that a step's `parameter` can have, if it is a parameter of the plan that
    /// has `choices`.
    pub fn choices(&self, step: &Step, parameter: &str) -> Option<&[String]> {
        let Body::Call { arguments, .. } = &step.body else {
            return None;
        };
        let Expression::Name(name) = arguments.get(parameter)? else {
            return None;
        };
        let declared = self
            .parameters
            .iter()
            .find(|declared| declared.name == *name)?;
        if let Type::Choice(choices) = &declared.kind {
            Some(choices)
        } else {
            None
        }
    }

    /// Returns the highest hazard level of the plan's actions.
    pub fn hazard(&self) -> Hazard {
        self.actions()
            .values()
            .map(|action| action.hazard)
            .max()
            .unwrap_or(Hazard::None)
    }
}

impl Step {
    /// Returns the action that the step calls.
    pub fn action(&self) -> Option<&Action> {
        if let Body::Call { action, .. } = &self.body {
            Some(action)
        } else {
            None
        }
    }

    /// Returns an argument if it is a constant. The checker folds lists and records of constants
    /// into constants.
    pub fn constant(&self, parameter: &str) -> Option<&Value> {
        let Body::Call { arguments, .. } = &self.body else {
            return None;
        };
        if let Expression::Constant(value) = arguments.get(parameter)? {
            Some(value)
        } else {
            None
        }
    }

    /// Returns whether the plan's author named the step. The names that the checker gives contain
    /// `.` or `(`.
    pub fn is_named(&self) -> bool {
        !self.name.contains(['.', '('])
    }
}
