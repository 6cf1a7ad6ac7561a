//! The type checker: it reports every mistake that can be found before a run, and turns a syntax
//! tree into a [`Program`].
//!
//! It makes one pass over the statements. On the way it resolves names, folds constants with the
//! interpreter's own evaluator, inserts implied steps and records what each step needs. After a
//! mistake it continues with a value that is accepted everywhere, so that one mistake gives one
//! diagnostic. A loop can carry a value backwards, so what a run's arguments can reach is checked
//! afterwards, on the finished program.

mod arguments;
mod built_in;
mod checker;
mod expressions;
mod kind;
mod modifiers;
mod names;
mod parameters;
mod paths;
mod steps;

pub use checker::DIAGNOSTICS_MAX;
use mesh30k_ledger::types::{Hash, Purpose, Uftns};

use self::checker::Checker;
use crate::action::Hazard;
use crate::api::{Diagnostic, StepRow};
use crate::catalog::Catalog;
use crate::program::{BUDGET_DEFAULT, Body, Program, Step};
use crate::syntax::{Field, Form, Node, Plan, Span, is_invisible};

/// Maximum length of a plan's name, in characters.
const NAME_CHARS_MAX: usize = 64;

/// Parses and checks a plan in the text form, or in the JSON form if it starts with `{`.
///
/// # Errors
/// Returns the first syntax error, or up to [`DIAGNOSTICS_MAX`] other mistakes in the order of the
/// source.
pub fn compile(source: &str, catalog: &Catalog) -> Result<Program, Vec<Diagnostic>> {
    let plan = Plan::parse(source).map_err(|diagnostic| vec![diagnostic])?;
    let mut checker = Checker::new(source, catalog);
    if plan.block.statements.is_empty() {
        checker.report(
            Span::default()
                .error("the plan has no steps")
                .help("`mesh30k plan examples` lists plans to start from"),
        );
    }

    let setting = |name| Field::find(&plan.settings, name).map(|field| &field.value);
    if let Some(node) = setting("parameters") {
        checker.declare_parameters(node);
    }
    checker.statements(&plan.block);

    // The settings come first in the source, so they cannot use the names of steps.
    let steps = std::mem::take(&mut checker.frame).steps;
    let inputs = setting("inputs")
        .map(|node| checker.inputs(node))
        .unwrap_or_default()
        .into_iter()
        .collect();

    let name = setting("name")
        .map(name)
        .and_then(|name| name.map_err(|error| checker.report(error)).ok());
    let budget = setting("budget")
        .map(budget)
        .and_then(|budget| budget.map_err(|error| checker.report(error)).ok());
    let purpose = setting("purpose")
        .map(purpose)
        .and_then(|purpose| purpose.map_err(|error| checker.report(error)).ok());
    let replaces = setting("replaces")
        .map(run_id)
        .and_then(|run| run.map_err(|error| checker.report(error)).ok());

    // The data flow is analysed only in a plan without other mistakes.
    if checker.diagnostics.is_empty() {
        let parameters = std::mem::take(&mut checker.parameters);
        let program = Program {
            name,
            budget: budget.unwrap_or(BUDGET_DEFAULT),
            purpose,
            parameters,
            inputs,
            replaces,
            steps,
        };
        checker.check_sinks(&program);
        if checker.diagnostics.is_empty() {
            return Ok(program);
        }
    }

    checker
        .diagnostics
        .sort_by_key(|diagnostic| diagnostic.start);
    Err(checker
        .diagnostics
        .into_iter()
        .map(|diagnostic| diagnostic.locate(source))
        .collect())
}

impl Program {
    /// Returns the plan's graph, in the order of [`Self::all_steps`]. A block has the highest
    /// hazard of its steps.
    pub fn rows(&self) -> Vec<StepRow> {
        let mut rows = Vec::new();
        add_rows(&mut rows, &self.steps, None);
        rows
    }
}

fn add_rows(rows: &mut Vec<StepRow>, steps: &[Step], parent: Option<&str>) {
    for step in steps {
        let index = rows.len();
        rows.push(StepRow {
            path: step.path.clone(),
            parent: parent.map(str::to_owned),
            line: step.line,
            action: step.action().map(|action| action.name.clone()),
            hazard: step.action().map_or(Hazard::None, |action| action.hazard),
            text: step.text.clone(),
            is_implied: step.is_implied,
            needs: step
                .needs
                .iter()
                .filter_map(|need| steps.get(*need))
                .map(|need| need.path.clone())
                .collect(),
        });

        if let Body::Block(inner) = &step.body {
            add_rows(rows, inner, Some(&step.path));
            rows[index].hazard = rows[index..]
                .iter()
                .map(|row| row.hazard)
                .fold(Hazard::None, Hazard::max);
        }
    }
}

fn name(node: &Node) -> Result<String, Diagnostic> {
    match &node.form {
        Form::Text(name)
            if (1..=NAME_CHARS_MAX).contains(&name.chars().count())
                && !name.contains(is_invisible) =>
        {
            Ok(name.clone())
        }
        _ => Err(node.span.error(format!(
            "`name` needs a string of 1 to {NAME_CHARS_MAX} visible characters"
        ))),
    }
}

fn budget(node: &Node) -> Result<Uftns, Diagnostic> {
    let amount = if let Form::Number(text) | Form::Text(text) = &node.form {
        text.parse().ok()
    } else {
        None
    };
    let help =
        "write a number that is not negative and has at most 6 decimal places, such as 5 or 0.25";
    amount.ok_or_else(|| {
        node.span
            .error("`budget` needs an amount in FTNS")
            .help(help)
    })
}

fn purpose(node: &Node) -> Result<Purpose, Diagnostic> {
    if let Form::Text(text) = &node.form
        && let Ok(purpose) = text.parse()
    {
        return Ok(purpose);
    }

    let names: Vec<_> = Purpose::ALL.iter().map(|it| format!("\"{it}\"")).collect();
    Err(node
        .span
        .error("`purpose` needs the name of a purpose")
        .help(format!("write one of {}", names.join(", "))))
}

fn run_id(node: &Node) -> Result<Hash, Diagnostic> {
    let id = if let Form::Text(text) = &node.form {
        text.parse().ok()
    } else {
        None
    };
    let help = "write all 64 digits in quotes, as `mesh30k plan list --json` prints them";
    id.ok_or_else(|| {
        node.span
            .error("`replaces` needs the id of a run")
            .help(help)
    })
}
