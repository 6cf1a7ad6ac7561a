//! Collects what a simulation learns about each step, and turns it into the report. Nothing here
//! performs I/O.

use std::collections::BTreeMap;

use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::Uftns;
use mesh30k_plans_core::action::Hazard;
use mesh30k_plans_core::api::{Estimate, SimulatedStep, Simulation};
use mesh30k_plans_core::flow::Flow;
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::program::{Body, Program, Step};
use mesh30k_plans_core::redact::redact;
use mesh30k_plans_core::value::{Contents, Value};

use super::arguments::permissions;
use super::effects::{disclosures, effects};
use super::market::add;
use super::samples::bytes_of;

/// Maximum number of steps with a warning, and maximum length of a warning and of a sample, in
/// characters.
const WARNINGS_MAX: usize = 20;
const WARNING_CHARS_MAX: usize = 1_500;
const SAMPLE_CHARS_MAX: usize = 200;
/// A larger file is not read for its first characters.
const SAMPLE_FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of different values that are shown for one argument.
const VALUES_MAX: usize = 10;

/// The findings of one simulation.
pub(super) struct Report<'a> {
    pub(super) program: &'a Program,
    pub(super) flow: Flow<'a>,
    /// One for each of the flow's steps.
    pub(super) tallies: Vec<Tally>,
    /// The warnings that are not about one step.
    warnings: Vec<String>,
}

/// The findings about one step.
#[derive(Clone, Default)]
pub(super) struct Tally {
    pub(super) calls: u32,
    pub(super) sampled: u32,
    /// True if a call stands for an unknown number of calls.
    pub(super) is_one_of_many: bool,
    /// True if the step's fuel is not based on a sample of its own.
    pub(super) is_guess: bool,
    /// The size of the data in all calls.
    pub(super) bytes: u64,
    /// The first different values of each argument, and the number of calls with another value.
    pub(super) values: BTreeMap<String, (Vec<Value>, u32)>,
    estimate: Estimate,
    sample: Option<String>,
    warning: Option<String>,
    failure: Option<String>,
}

impl<'a> Report<'a> {
    pub(super) fn new(program: &'a Program, is_scheduled: bool) -> Self {
        let flow = Flow::new(program, is_scheduled);
        Self {
            program,
            tallies: vec![Tally::default(); flow.steps.len()],
            flow,
            warnings: Vec::new(),
        }
    }

    pub(super) fn on_calls(&mut self, index: usize, calls: &[Call]) {
        let tally = &mut self.tallies[index];
        for call in calls {
            tally.calls += 1;
            tally.is_one_of_many = tally.is_one_of_many || call.is_one_of_many;
            for (name, value) in &call.arguments {
                let is_setting = name != "program"
                    && call.action.parameter(name).is_some_and(|it| it.is_constant);
                tally.bytes =
                    tally
                        .bytes
                        .saturating_add(if is_setting { 0 } else { bytes_of(value) });

                let (values, omitted) = tally.values.entry(name.clone()).or_default();
                match values.contains(value) {
                    true => {}
                    false if values.len() < VALUES_MAX => values.push(value.clone()),
                    false => *omitted += 1,
                }
            }
        }
    }

    pub(super) fn on_sample(&mut self, index: usize, output: &Value, contents: &dyn Contents) {
        let tally = &mut self.tallies[index];
        tally.sampled += 1;
        if tally.sample.is_none() && bytes_of(output) <= SAMPLE_FILE_BYTES_MAX {
            let start = |text: &str| {
                format!(
                    "{:.SAMPLE_CHARS_MAX$}",
                    redact(&format!("{text:.WARNING_CHARS_MAX$}"), &[])
                )
            };
            tally.sample = output.to_text(contents).ok().map(|text| start(&text));
        }
    }

    /// Records that a step has failed. The run may continue differently, so later steps are no
    /// longer exact.
    pub(super) fn on_failure(&mut self, index: usize, reason: &str) {
        let place = &self.flow.steps[index];
        let is_call = place.step.action().is_some() && place.step.check.is_none();
        let is_certain = self
            .flow
            .is_exact(if is_call { place.control } else { place.result })
            && self.flow.has_exact_arguments(index, None);
        if is_certain {
            self.tallies[index]
                .failure
                .get_or_insert_with(|| sentence(place.step, &format!("fails: {reason}")));
        } else {
            self.warn(
                index,
                &format!("may fail, but its input can differ in the run: {reason}"),
            );
        }
        self.flow.mark_inexact(index);
    }

    /// Records that the simulation has ended early. Any step may have more calls in the run.
    pub(super) fn on_stopped(&mut self, reason: String) {
        self.warn_of_plan(format!("the estimate is incomplete, because {reason}"));
        self.flow.mark_all_inexact();
    }

    /// Warns about a step, unless it already has a warning. `text` continues a sentence that starts
    /// with the step.
    pub(super) fn warn(&mut self, index: usize, text: &str) {
        self.tallies[index]
            .warning
            .get_or_insert_with(|| sentence(self.flow.steps[index].step, text));
    }

    pub(super) fn warn_of_plan(&mut self, text: String) {
        self.warnings.push(text);
    }

    pub(super) fn add(&mut self, index: usize, estimate: Estimate) {
        self.tallies[index].estimate = add(self.tallies[index].estimate, estimate);
    }

    /// Returns the report without its writes. The run takes at least `busy_ms`, because parallel
    /// steps share slots.
    pub(super) fn finish(mut self, busy_ms: u64, balance: Option<Uftns>) -> Simulation {
        let sum = self
            .tallies
            .iter()
            .map(|tally| tally.estimate)
            .fold(Estimate::default(), add);
        let total = Estimate {
            time_ms: self.critical_path_ms(&self.program.steps).max(busy_ms),
            ..sum
        };

        let cost = total.cost_uftns;
        let budget = self.program.budget;
        if cost > budget {
            let advice = "the run would pause, so raise `budget` or approve a larger one";
            self.warn_of_plan(format!(
                "the estimated cost of {cost} exceeds the budget of {budget}; {advice}"
            ));
        }
        if let Some(balance) = balance.filter(|balance| cost > *balance) {
            self.warn_of_plan(format!(
                "the estimated cost is {cost}, but the node's account holds only {balance}; \
                 {HOW_TO_GET_FUNDS}"
            ));
        }

        let steps: Vec<_> = (0..self.tallies.len())
            .filter_map(|index| self.row(index))
            .collect();
        let open = self.names(|index| self.row(index).is_some_and(|row| row.calls.is_none()));
        let is_guess =
            |tally: &Tally| tally.is_guess && tally.warning.is_none() && tally.failure.is_none();
        let guessed = self.names(|index| is_guess(&self.tallies[index]));
        let variable = self.names(|index| self.cost_depends_on_arguments(index));

        let mut warnings = permissions(self.program);
        warnings.append(&mut self.warnings);
        warnings.extend(variable.map(|names| {
            format!("the arguments of a run decide the cost of {names}; only the budget limits it")
        }));
        warnings.extend(first(
            "warnings",
            self.tallies
                .iter()
                .filter_map(|tally| tally.warning.clone()),
        ));
        warnings.extend(open.map(|it| {
            format!("only the run will know the number of calls of {it}; it may cost more")
        }));
        warnings.extend(guessed.map(|names| {
            format!(
                "the estimate is a guess for {names}, whose input was unknown or came too late for \
                 a sample"
            )
        }));

        Simulation {
            total,
            steps,
            effects: effects(&self),
            writes: Vec::new(),
            disclosures: disclosures(&self),
            failures: first(
                "failures",
                self.tallies
                    .iter()
                    .filter_map(|tally| tally.failure.clone()),
            ),
            warnings,
        }
    }

    /// Returns whether the run makes exactly the calls of a step that the simulation has seen, or
    /// some of them.
    pub(super) fn has_seen_all_calls(&self, index: usize) -> bool {
        let place = &self.flow.steps[index];
        let is_decided =
            self.flow.is_exact(place.control) && self.flow.has_exact_arguments(index, None);
        is_decided || !place.is_looped && self.tallies[index].calls > 0
    }

    fn cost_depends_on_arguments(&self, index: usize) -> bool {
        let place = &self.flow.steps[index];
        let may_cost = place
            .step
            .action()
            .is_some_and(|action| matches!(action.hazard, Hazard::Low | Hazard::High));
        may_cost && !self.flow.parameters_of(place.result).is_empty()
    }

    fn row(&self, index: usize) -> Option<SimulatedStep> {
        let step = self.flow.steps[index].step;
        let tally = &self.tallies[index];
        let is_counted =
            !tally.is_one_of_many && (tally.calls > 0 || self.has_seen_all_calls(index));
        step.action().map(|_| SimulatedStep {
            step: step.path.clone(),
            calls: is_counted.then_some(tally.calls),
            sampled: tally.sampled,
            estimate: tally.estimate,
            sample: tally.sample.clone(),
        })
    }

    /// Names the first steps that match, or returns `None` if there is none.
    fn names(&self, matches: impl Fn(usize) -> bool) -> Option<String> {
        let mut matching = (0..self.tallies.len()).filter(|index| matches(*index));
        let first: Vec<_> = matching
            .by_ref()
            .take(5)
            .map(|index| self.flow.steps[index].step.path.as_str())
            .collect();
        if first.is_empty() {
            return None;
        }
        let names = first.join(", ");
        match matching.count() {
            0 => Some(names),
            more => Some(format!("{names} and {more} more steps")),
        }
    }

    /// Returns the time of the longest chain of steps in a block. A step's time is the sum of all
    /// its rounds.
    fn critical_path_ms(&self, steps: &[Step]) -> u64 {
        let mut ends_ms: Vec<u64> = Vec::new();
        for step in steps {
            let own_ms = match &step.body {
                Body::Block(inner) => self.critical_path_ms(inner),
                _ => self
                    .flow
                    .index(&step.path)
                    .map_or(0, |index| self.tallies[index].estimate.time_ms),
            };
            let start_ms = step
                .needs
                .iter()
                .filter_map(|need| ends_ms.get(*need))
                .max();
            ends_ms.push(own_ms.saturating_add(start_ms.copied().unwrap_or(0)));
        }
        ends_ms.into_iter().max().unwrap_or(0)
    }
}

/// Returns a sentence that starts with a step. It is redacted, because `plan draft` sends failures
/// to a model.
fn sentence(Step { path, line, .. }: &Step, text: &str) -> String {
    format!(
        "{:.WARNING_CHARS_MAX$}",
        redact(&format!("step {path} (line {line}) {text}"), &[])
    )
}

/// Returns the first [`WARNINGS_MAX`] texts, and says how many more there are.
fn first(what: &str, mut texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown: Vec<_> = texts.by_ref().take(WARNINGS_MAX).collect();
    let more = texts.count();
    if more > 0 {
        shown.push(format!("the {what} of {more} more steps are not shown"));
    }
    shown
}
