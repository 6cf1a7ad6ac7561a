//! What clients see of a run, and the values that keep it after the run has ended.

use std::collections::BTreeMap;

use mesh30k_home::store::{Batch, StoreError};
use mesh30k_ledger::types::{Hash, TimeMs};
use mesh30k_plans_core::api::{RunDetail, RunRow};
use mesh30k_plans_core::interpreter::Observer;
use mesh30k_plans_core::record::{RunRecord, SHOWN_MAX};
use mesh30k_plans_core::value::Fields;
use serde::{Deserialize, Serialize};

use super::stored_run::{Item, StoredRun};

/// The state of a run after its driver's last commit.
#[derive(Clone)]
pub(super) struct View {
    /// Its steps are empty while `live` is set.
    pub(super) detail: RunDetail,
    /// `None` once the run has no driver.
    pub(super) live: Option<Live>,
    sequence: u64,
}

/// The content of [`Item::Summary`].
#[derive(Serialize, Deserialize)]
struct Summary {
    #[serde(flatten)]
    detail: RunDetail,
    sequence: u64,
}

#[derive(Clone)]
pub(super) struct Live {
    pub(super) observer: Observer,
    pub(super) last_step: String,
    /// The number of results that the interpreter does not have yet, by step.
    pub(super) unconfirmed: BTreeMap<String, u32>,
}

/// The results of the steps that are not inside a block.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) last_step: String,
    pub(super) steps: Fields,
}

impl Results {
    /// A run that could not be restored has no results.
    fn load(run: &StoredRun) -> Result<Self, StoreError> {
        Ok(run.load(Item::Results)?.unwrap_or_default())
    }

    /// Adds the results that were stored when the run ended. They take precedence, because a run
    /// that has lost its summary is replayed, and the replay may lack blobs.
    fn with_stored(mut self, run: &StoredRun) -> Self {
        match Self::load(run) {
            Ok(stored) => self.steps.extend(stored.steps),
            Err(error) => {
                tracing::warn!(%error, "cannot read the stored results of a run; using those of \
                    its replay")
            }
        }
        self
    }
}

impl View {
    /// Returns the view of a run without a driver.
    pub(super) fn new(
        id: Hash,
        (plan, name): (Hash, &str),
        record: &RunRecord,
        at: TimeMs,
    ) -> Self {
        let run = RunRow {
            id,
            plan,
            name: name.to_owned(),
            state: record.status.state,
            is_trial: record.is_trial,
            files: record.files,
            reason: record.status.reason.clone(),
            failure: record.status.failure.clone(),
            started: record.started,
            ended: record.ended,
            budget_uftns: record.budget.total,
            cost_uftns: record.budget.spent,
            carbon_ug: record.carbon_ug,
            calls_done: record.calls_done,
            calls_reused: record.calls_reused,
            open_questions: record.questions().len() as u32,
            // Starting from the time makes the version increase across restarts, too.
            version: at.0.saturating_mul(1_000),
        };

        let questions = record
            .questions()
            .iter()
            .take(SHOWN_MAX)
            .map(|(number, it)| it.question(*number))
            .collect();
        let written = record.written.iter().cloned().collect();
        Self {
            detail: RunDetail {
                run,
                steps: BTreeMap::new(),
                questions,
                written,
                models: record.models(),
            },
            live: None,
            sequence: record.sequence,
        }
    }

    /// Reads the view of a run, if it has ended.
    pub(super) fn load(run: &StoredRun) -> Result<Option<Self>, StoreError> {
        Ok(run
            .load(Item::Summary)?
            .map(|Summary { detail, sequence }| Self {
                detail,
                live: None,
                sequence,
            }))
    }

    /// Returns a key that sorts runs in the order of their starts. The time only breaks a tie.
    pub(super) const fn order(&self) -> (u64, TimeMs) {
        (self.sequence, self.detail.run.started)
    }

    /// Stores the view of a run that has ended, and drops its interpreter's state. Blocks.
    pub(super) fn save(self, run: &StoredRun) -> Result<Self, StoreError> {
        let mut batch = Batch::default();
        if self.live.is_some() {
            run.stage(&mut batch, Item::Results, &self.results(run)?)?;
        }
        let sequence = self.sequence;
        let summary = Summary {
            detail: self.into_detail(),
            sequence,
        };
        run.stage(&mut batch, Item::Summary, &summary)?;
        run.store.write(batch)?;
        run.store.sync()?;
        Ok(Self {
            detail: summary.detail,
            live: None,
            sequence,
        })
    }

    pub(super) fn into_detail(self) -> RunDetail {
        let Some(Live {
            observer,
            unconfirmed,
            ..
        }) = self.live
        else {
            return self.detail;
        };
        let mut steps = observer.progress();
        for (step, count) in unconfirmed {
            steps
                .entry(step)
                .and_modify(|progress| progress.done = progress.total.min(progress.done + count));
        }
        RunDetail {
            steps,
            ..self.detail
        }
    }

    /// Returns the results of the top-level steps. Blocks.
    pub(super) fn results(&self, run: &StoredRun) -> Result<Results, StoreError> {
        match &self.live {
            Some(live) => {
                let results = Results {
                    last_step: live.last_step.clone(),
                    steps: live.observer.results(),
                };
                Ok(results.with_stored(run))
            }
            None => Results::load(run),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use mesh30k_ledger::types::Uftns;
    use mesh30k_plans_core::interpreter::Interpreter;
    use mesh30k_plans_core::program::Program;
    use mesh30k_plans_core::record::Event;
    use mesh30k_plans_core::value::{Contents, Value, ValueError};
    use mesh30k_types::blob::BlobRef;

    use super::*;
    use crate::run::stored_run::tests::empty_run;

    #[test]
    fn order_of_runs_ignores_the_clock_and_survives_a_restart() {
        let (_dir, run) = empty_run();
        let order = |sequence: u64, at: TimeMs| {
            let mut record = RunRecord::default();
            record.apply(
                at,
                Event::Started {
                    definition: Hash::ZERO,
                    budget: Uftns::ZERO,
                    sequence,
                    is_trial: false,
                },
            );
            View::new(Hash::ZERO, (Hash::ZERO, "report"), &record, at)
                .save(&run)
                .unwrap();
            View::load(&run).unwrap().unwrap().order()
        };
        assert!(order(1, TimeMs(9_000)) < order(2, TimeMs(5)));
    }

    struct EmptyFiles;

    impl Contents for EmptyFiles {
        fn read(&self, _: BlobRef) -> Result<Vec<u8>, ValueError> {
            Ok(Vec::new())
        }
    }

    #[test]
    fn incomplete_replay_keeps_the_stored_results() {
        let (_dir, run) = empty_run();
        let steps = Fields::from([("report".to_owned(), Value::Bool(true))]);
        let mut batch = Batch::default();
        run.stage(
            &mut batch,
            Item::Results,
            &Results {
                last_step: "report".to_owned(),
                steps: steps.clone(),
            },
        )
        .unwrap();
        run.store.write(batch).unwrap();

        let program = Program {
            name: None,
            budget: Uftns::ZERO,
            purpose: None,
            parameters: Vec::new(),
            inputs: BTreeSet::new(),
            replaces: None,
            steps: Vec::new(),
        };
        let observer =
            Interpreter::new(Arc::new(program), Arc::new(EmptyFiles), Fields::new()).observer();
        let mut view = View::new(
            Hash::ZERO,
            (Hash::ZERO, "plan"),
            &RunRecord::default(),
            TimeMs(0),
        );
        view.live = Some(Live {
            observer,
            last_step: "report".to_owned(),
            unconfirmed: BTreeMap::new(),
        });
        view.save(&run).unwrap();
        assert_eq!(Results::load(&run).unwrap().steps, steps);
    }
}
