//! Finds the effects of an earlier run, so that an undo and the simulation of a plan that replaces
//! it can warn about them.

use std::collections::BTreeMap;

use super::Event;
use crate::action::{Action, Hazard};
use crate::program::{Program, Step};
use crate::value::Value;

/// Maximum number of steps that one warning names.
const STEPS_NAMED_MAX: usize = 5;

/// The calls that a run has started, collected from its journal.
#[derive(Clone, Debug, Default)]
pub struct PastEffects {
    /// For the path of each step, whether each of its calls has succeeded.
    steps: BTreeMap<String, BTreeMap<String, bool>>,
}

impl PastEffects {
    /// Takes the journal's next event.
    pub fn apply(&mut self, event: &Event) {
        match event {
            Event::Opened { batch, .. } => {
                for call in &batch.calls {
                    self.steps
                        .entry(step_of(call))
                        .or_default()
                        .insert(call.clone(), false);
                }
            }
            Event::Finished {
                call,
                outcome: Ok(_),
                ..
            } => {
                if let Some(has_succeeded) = self
                    .steps
                    .get_mut(&step_of(call))
                    .and_then(|calls| calls.get_mut(call))
                {
                    *has_succeeded = true;
                }
            }
            _ => {}
        }
    }

    /// Describes each step of the run's `program` that has called an agent, a tool or an event.
    pub fn irreversible(&self, program: &Program) -> Vec<String> {
        let steps = program.all_steps().into_iter();
        steps
            .filter_map(|step| {
                let action = step.action().filter(|action| action.is_irreversible())?;
                let calls = self.steps.get(&step.path)?;
                Some(format!("the run {}", describe(step, action, calls)))
            })
            .collect()
    }

    /// Returns a warning for each step of `old` that may have had an effect, with the steps of
    /// `new` that may repeat it. A call that has failed counts too, because it may have failed
    /// halfway.
    pub fn warnings(&self, old: &Program, new: &Program) -> Vec<String> {
        let new_steps = new.all_steps();
        let mut warnings = Vec::new();
        for step in old.all_steps() {
            let Some(action) = step
                .action()
                .filter(|action| action.hazard >= Hazard::Medium)
            else {
                continue;
            };
            let Some(calls) = self.steps.get(&step.path) else {
                continue;
            };

            let effect = format!("the replaced run {}", describe(step, action, calls));
            let mut repeats = new_steps.iter().filter(|other| may_repeat(other, step));
            let named: Vec<_> = repeats
                .by_ref()
                .take(STEPS_NAMED_MAX)
                .map(|other| other.path.as_str())
                .collect();
            let more = if repeats.next().is_some() {
                " and others"
            } else {
                ""
            };

            warnings.push(match named.as_slice() {
                [] => effect,
                [only] => format!("step {only} may REPEAT an effect: {effect}"),
                several => format!(
                    "steps {}{more} may REPEAT an effect: {effect}",
                    several.join(", ")
                ),
            });
        }
        warnings
    }
}

fn describe(step: &Step, action: &Action, calls: &BTreeMap<String, bool>) -> String {
    let succeeded = calls
        .values()
        .filter(|has_succeeded| **has_succeeded)
        .count();
    let verb = if succeeded > 0 {
        "already performed"
    } else {
        "may have performed"
    };
    let what = match target(step) {
        Some(target) => format!("{} {target}", action.name),
        None => action.name.clone(),
    };
    format!(
        "{verb} its step {} ({what}; {succeeded} of {} calls succeeded)",
        step.path,
        calls.len()
    )
}

/// Returns whether `new` has the same action and target as `old`. Other arguments are not compared,
/// because a payment with a reworded text is still a second payment.
fn may_repeat(new: &Step, old: &Step) -> bool {
    let is_same_action = new
        .action()
        .zip(old.action())
        .is_some_and(|(new, old)| new.name == old.name);
    is_same_action
        && target(new)
            .zip(target(old))
            .is_none_or(|(new, old)| new == old)
}

/// Returns the agent or the file that a step affects, if the plan names it.
fn target(step: &Step) -> Option<&str> {
    match (
        step.action()?.name.as_str(),
        step.constant("agent"),
        step.constant("path"),
    ) {
        ("agent.ask", Some(Value::Text(address)), _) => address.split('@').next(),
        ("file.write", _, Some(Value::Text(path))) => Some(path),
        _ => None,
    }
}

/// Turns the call `a#2/b[0]~1` into the path `a/b`.
pub(super) fn step_of(call: &str) -> String {
    let names: Vec<_> = call
        .split('/')
        .filter_map(|segment| segment.split(['#', '[', '~']).next())
        .collect();
    names.join("/")
}
