//! Cascades: sequences of events that reach agents all at once, level by level, or class by class.

use mesh30k_ledger::types::AgentClass;
use serde::{Deserialize, Serialize};

use super::spec::{ClassSet, Reach};

/// The order in which a cascade reaches agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CascadeForm {
    /// Goes down the tree, confirming each level before the next.
    Wave,
    /// Goes to all cluster leads at once, for urgent broadcasts.
    Parallel,
    /// Goes to one agent class after another.
    PriorityFirst,
}

/// Minimum fraction of ready agents for a step of a wave cascade, in parts per million. The next
/// constant applies to parallel cascades.
const WAVE_PPM: u32 = 980_000;
const PARALLEL_PPM: u32 = 900_000;
/// The levels of [`CascadeForm::Wave`], from the top.
const LEVELS: [Reach; 3] = [Reach::Sectors, Reach::Clusters, Reach::Agents];
/// The class order and thresholds of [`CascadeForm::PriorityFirst`].
const PRIORITY: [(AgentClass, u32); 5] = [
    (AgentClass::D, 990_000),
    (AgentClass::C, 980_000),
    (AgentClass::B, 950_000),
    (AgentClass::A, 900_000),
    (AgentClass::E, 850_000),
];

/// One event of a cascade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CascadeStep {
    pub classes: ClassSet,
    /// The lowest tree level that receives the event. If that is a coordinator or cluster lead, it
    /// only reports how many agents are available.
    pub reach: Reach,
    /// Fraction of the enrolled agents that must be ready, in parts per million.
    pub threshold_ppm: u32,
}

/// The result of a completed step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepResult {
    pub step: CascadeStep,
    /// Number of agents enrolled when the step was dispatched.
    pub enrolled: u64,
    /// Number of agents that released their result. If the step stopped above the agent level, this
    /// counts the available agents instead.
    pub ready: u64,
    /// Fraction of agents that were ready, in parts per million. It is 100 % if none were enrolled.
    pub ready_ppm: u32,
    /// Whether the threshold was reached.
    pub reached: bool,
}

/// The next action in a cascade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CascadeNext {
    Next(CascadeStep),
    /// A [`CascadeForm::Wave`] cascade stopped because one level missed its threshold.
    Stopped,
    /// All steps are complete.
    Done,
}

/// Sans-IO state machine for a cascade. The caller starts one event per step and reports its
/// result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cascade {
    form: CascadeForm,
    steps: Vec<CascadeStep>,
    results: Vec<StepResult>,
}

impl Cascade {
    /// Creates a cascade for `classes`.
    ///
    /// [`CascadeForm::PriorityFirst`] visits the non-human classes in a fixed order. It has no
    /// steps if `classes` contains none of them. Human agents are asked in advance, and the cascade
    /// never waits for them.
    pub fn new(form: CascadeForm, classes: ClassSet) -> Self {
        let steps = match form {
            CascadeForm::Wave => LEVELS
                .map(|reach| CascadeStep {
                    classes,
                    reach,
                    threshold_ppm: WAVE_PPM,
                })
                .to_vec(),
            CascadeForm::Parallel => {
                vec![CascadeStep {
                    classes,
                    reach: Reach::Agents,
                    threshold_ppm: PARALLEL_PPM,
                }]
            }
            CascadeForm::PriorityFirst => PRIORITY
                .into_iter()
                .filter(|(class, _)| classes.contains(*class))
                .map(|(class, threshold_ppm)| {
                    let classes = ClassSet::of(&[class]);
                    CascadeStep {
                        classes,
                        reach: Reach::Agents,
                        threshold_ppm,
                    }
                })
                .collect(),
        };
        Self {
            form,
            steps,
            results: Vec::new(),
        }
    }

    /// Returns the step to start next.
    pub fn current(&self) -> CascadeNext {
        let stopped =
            self.form == CascadeForm::Wave && self.results.last().is_some_and(|r| !r.reached);
        match self.steps.get(self.results.len()) {
            _ if stopped => CascadeNext::Stopped,
            Some(step) => CascadeNext::Next(*step),
            None => CascadeNext::Done,
        }
    }

    /// Records the current step's result: `ready` of `enrolled` agents were ready.
    ///
    /// If the threshold was missed, a [`CascadeForm::Wave`] cascade stops. The other forms record
    /// the miss and continue.
    pub fn on_result(&mut self, enrolled: u64, ready: u64) -> CascadeNext {
        if let CascadeNext::Next(step) = self.current() {
            let share = ready
                .min(enrolled)
                .saturating_mul(1_000_000)
                .checked_div(enrolled)
                .unwrap_or(1_000_000);
            let ready_ppm = u32::try_from(share).unwrap_or(u32::MAX);
            let reached = ready_ppm >= step.threshold_ppm;
            self.results.push(StepResult {
                step,
                enrolled,
                ready,
                ready_ppm,
                reached,
            });
        }
        self.current()
    }

    /// Returns the results of the completed steps, in order.
    pub fn results(&self) -> &[StepResult] {
        &self.results
    }
}
