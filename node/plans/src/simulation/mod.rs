//! Simulation (a dry run): what a run of a plan would do, and what it would take.
//!
//! The simulator drives the same interpreter as a run, but answers its calls differently.
//!
//! | action | answer |
//! |---|---|
//! | reading, splitting, joining and listing | the real result |
//! | `wasm.run` | a few calls run on this node, and their outputs stand in for those of the others |
//! | `file.write` | a diff; nothing is written |
//! | `native.run`, agents, tools, models, events and people | an unknown value; they are never called |
//!
//! # Invariants
//! - A simulation pays nothing, changes nothing in the plan's folder, and sends no data to another
//!   machine.
//! - Effects and disclosures come from the program, so they are complete even if the simulation
//!   stops early.
//! - A diff or an argument is shown only if it depends on nothing that can differ in the run.

mod arguments;
mod callees;
mod effects;
mod market;
mod report;
mod samples;
mod sandbox;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_plans_core::api::{Estimate, Simulation};
use mesh30k_plans_core::interpreter::{
    Call, Decision, FailedStep, Interpreter, PROCESSED_BYTES_MAX, Request,
};
use mesh30k_plans_core::value::{Contents, Value};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::failure::Failure;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::market::Market;
use self::report::Report;
use self::sandbox::Sampler;
use self::writes::Writes;
pub(crate) use self::writes::{diff, text_of};
use crate::actions::{Kind, StorageBudget, files};
use crate::prepared::Prepared;
use crate::services::{Services, blocking};

/// No new sample starts after this time.
const SAMPLING_MS: u64 = 30_000;
/// Time limit of a whole simulation.
const TOTAL_MS: u64 = 40_000;
/// The file actions of a simulation may make this many bytes, plus a multiple of the size of the
/// inputs. A spending token can send only small inputs, so it cannot fill the memory or the disk.
const RESULT_BYTES_BASE: u64 = 64 << 20;
const RESULT_BYTES_PER_INPUT_BYTE: u64 = 8;
/// The limit on processed data for a plan that a token has proposed. Its simulation needs no
/// approval.
const PROPOSAL_BYTES_MAX: u64 = 128 << 20;

/// The state of one simulation. It lives on a blocking thread, because most of its work is
/// computation and file I/O.
struct Simulator<'a> {
    services: &'a Arc<Services>,
    plan: &'a Prepared,
    runtime: Handle,
    /// Cancelled when the node stops, or when the caller no longer waits.
    stop: CancellationToken,
    started: TimeMs,
    report: Report<'a>,
    market: Market,
    sampler: Sampler,
    /// Whether a token has proposed the plan. Its samples are then delegated tasks.
    is_proposal: bool,
    /// The memory for samples that run at once. `None` for the owner, who has no limit.
    sample_memory_mib: Option<u64>,
    storage: StorageBudget,
    writes: Writes,
    /// Keeps the results in the blob store.
    leases: Vec<BlobLease>,
    /// How many more bytes the file actions may make.
    result_bytes_left: u64,
}

/// Simulates a run. It takes at most about 40 s, and reports all problems as warnings.
pub(crate) async fn simulate(
    services: &Arc<Services>,
    plan: &Prepared,
    is_proposal: bool,
) -> Simulation {
    let started = monotonic();
    let outlook = services.tasks.outlook().await;
    let plan = plan.clone();
    let stop = services.shutdown.child_token();
    let services = Arc::clone(services);
    let runtime = Handle::current();
    let _guard = stop.clone().drop_guard();

    blocking(move || {
        let mut report = Report::new(&plan.program, plan.definition.schedule.is_some());
        let mut writes = Writes::new(&services, &plan.definition);
        let mut busy_ms = 0;

        match outlook {
            Ok(outlook) => {
                let services = &services;
                let plan = &plan;
                let market = Market::new(outlook);
                let sampler = Sampler::default();
                let leases = Vec::new();
                let input_bytes: u64 = plan.leases.iter().map(|lease| lease.blob().size).sum();
                let result_bytes_left =
                    RESULT_BYTES_BASE + RESULT_BYTES_PER_INPUT_BYTE * input_bytes;
                let mut simulator = Simulator {
                    services,
                    plan,
                    runtime,
                    stop,
                    started,
                    report,
                    market,
                    sampler,
                    is_proposal,
                    sample_memory_mib: is_proposal
                        .then(|| services.tasks.resources().limits.memory_mib),
                    storage: StorageBudget::new(is_proposal),
                    writes,
                    leases,
                    result_bytes_left,
                };

                simulator.run(if is_proposal {
                    PROPOSAL_BYTES_MAX
                } else {
                    PROCESSED_BYTES_MAX
                });
                report = simulator.report;
                writes = simulator.writes;
                busy_ms = simulator.market.busy_ms as u64;
            }
            Err(error) => report.warn_of_plan(format!("there is no estimate: {error}")),
        }

        let writes = writes.finish(&services, &plan.definition, &mut report);
        let account = services
            .ledger
            .reader()
            .read(|state| query::account(state, &services.tasks.account()));
        if let Err(error) = &account {
            report.warn_of_plan(format!("cannot read the balance from the ledger: {error}"));
        }
        let balance = account
            .ok()
            .map(|account| account.unwrap_or_default().balance);

        Simulation {
            writes,
            ..report.finish(busy_ms, balance)
        }
    })
    .await
}

impl Simulator<'_> {
    /// Answers the interpreter's requests until the program ends. The calls that a step makes at
    /// one time are one batch.
    fn run(&mut self, processed_bytes_max: u64) {
        let contents: Arc<dyn Contents> = Arc::clone(self.services) as _;
        let mut interpreter = Interpreter::with_limit(
            Arc::clone(&self.plan.program),
            contents,
            processed_bytes_max,
        );

        loop {
            let requests = interpreter.advance();
            let mut batches = BTreeMap::<_, Vec<_>>::new();
            if requests.is_empty() {
                break;
            }

            for request in requests {
                match request {
                    Request::Call(call) => batches
                        .entry(self.report.flow.index(&call.step))
                        .or_default()
                        .push(call),
                    Request::Failure(FailedStep {
                        id, step, failure, ..
                    }) => {
                        if let Some(index) = self.report.flow.index(&step) {
                            self.report.on_failure(index, &failure.to_string());
                        }
                        interpreter.decide(&id, Decision::Skip);
                    }
                }
            }

            for (index, calls) in batches
                .into_iter()
                .filter_map(|(index, calls)| Some((index?, calls)))
            {
                let outcomes = self.answer(index, &calls);
                if self.is_over() {
                    let limit = SpanMs(TOTAL_MS);
                    return self
                        .report
                        .on_stopped(format!("the simulation has reached its limit of {limit}"));
                }

                if !outcomes.iter().flatten().all(Value::is_known) {
                    self.report.flow.mark_inexact(index);
                }
                for (call, outcome) in calls.iter().zip(outcomes) {
                    interpreter.finish(&call.id, outcome);
                }
            }
        }

        if let Some(failure) = interpreter
            .end()
            .and_then(Result::err)
            .or_else(|| interpreter.unreadable())
        {
            self.report.on_stopped(failure.to_string());
        }
    }

    /// Returns the outcome of each call of the step at `index`.
    fn answer(&mut self, index: usize, calls: &[Call]) -> Vec<Result<Value, Failure>> {
        let Some(first) = calls.first() else {
            return Vec::new();
        };
        self.report.on_calls(index, calls);
        match Kind::of(&first.action) {
            Some(Kind::Wasm) => self.sandbox(index, calls).into_iter().map(Ok).collect(),
            Some(Kind::Read | Kind::Split | Kind::Join | Kind::List) => {
                let started = monotonic();
                let outcomes = calls.iter().map(|call| self.compute(index, call)).collect();
                self.report.add(
                    index,
                    Estimate {
                        time_ms: monotonic().since_ms(started),
                        ..Estimate::default()
                    },
                );
                outcomes
            }
            Some(Kind::Write) => {
                let services = &**self.services;
                let definition = &*self.plan.definition;
                let stop = &self.stop;
                let started = self.started;
                for call in calls {
                    self.writes
                        .add(services, definition, &mut self.report, index, call, &|| {
                            is_over(stop, started)
                        });
                }

                calls
                    .iter()
                    .map(|call| {
                        Ok(call
                            .arguments
                            .get("path")
                            .cloned()
                            .unwrap_or(Value::Unknown))
                    })
                    .collect()
            }
            kind => {
                self.estimate_callees(index, kind, calls);
                vec![Ok(Value::Unknown); calls.len()]
            }
        }
    }

    /// Adds the estimate of calls that a simulation never makes. It is the highest that the run's
    /// arguments allow.
    fn estimate_callees(&mut self, index: usize, kind: Option<Kind>, calls: &[Call]) {
        let flow = &self.report.flow;
        let cases = arguments::cases(&self.plan.program, flow, &flow.steps[index]);

        let mut highest = Estimate::default();
        for case in &cases {
            let calls: Vec<_> = calls
                .iter()
                .map(|call| arguments::assume(call, case))
                .collect();
            match self.wait(callees::estimate(self.services, &self.market, kind, &calls)) {
                Some(Ok(estimate)) => {
                    highest.time_ms = highest.time_ms.max(estimate.time_ms);
                    highest.cost_uftns = highest.cost_uftns.max(estimate.cost_uftns);
                    highest.carbon_ug = highest.carbon_ug.max(estimate.carbon_ug);
                }
                Some(Err(failure)) => self
                    .report
                    .warn(index, &format!("has no estimate: {failure}")),
                None => break,
            }
        }
        self.report.add(index, highest);
    }

    fn compute(&mut self, index: usize, call: &Call) -> Result<Value, Failure> {
        if self.is_over() || !call.arguments.values().all(Value::is_known) {
            return Ok(Value::Unknown);
        }
        if call.arguments.get("from").map_or(0, weight_bytes) > self.result_bytes_left {
            self.report.warn(
                index,
                "was not simulated, because the results are too large",
            );
            return Ok(Value::Unknown);
        }

        let output = files::compute(
            self.services,
            &self.plan.definition,
            call,
            self.result_bytes_left,
        )?;

        if Kind::of(&call.action) != Some(Kind::Read) {
            self.result_bytes_left = self
                .result_bytes_left
                .saturating_sub(weight_bytes(&output.value));
        }
        self.leases.extend(output.leases);
        self.report.tallies[index].sampled += 1;
        Ok(output.value)
    }

    /// Waits for a future. Returns `None` if the simulation is over first.
    fn wait<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let left = std::time::Duration::from_millis(TOTAL_MS.saturating_sub(self.elapsed_ms()));
        let bounded = async { tokio::time::timeout(left, Box::pin(future)).await.ok() };
        self.runtime
            .block_on(self.stop.run_until_cancelled(bounded))
            .flatten()
    }

    fn elapsed_ms(&self) -> u64 {
        monotonic().since_ms(self.started)
    }

    fn is_over(&self) -> bool {
        is_over(&self.stop, self.started)
    }
}

fn is_over(stop: &CancellationToken, started: TimeMs) -> bool {
    stop.is_cancelled() || monotonic().since_ms(started) >= TOTAL_MS
}

/// Returns roughly how much memory and disk a value takes.
fn weight_bytes(value: &Value) -> u64 {
    let mut bytes = value.file_bytes();
    value.for_each_leaf(&mut |leaf| {
        bytes = bytes.saturating_add(
            64 + if let Value::Text(text) = leaf {
                text.len() as u64
            } else {
                0
            },
        );
    });
    bytes
}
