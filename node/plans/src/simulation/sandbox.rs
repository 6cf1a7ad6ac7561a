//! Simulates `wasm.run`: takes what the task cache has, runs a sample on this node, and
//! extrapolates the rest.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_blobs::BlobLease;
use mesh30k_ledger::types::{Hash, SpanMs};
use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::Value;
use mesh30k_tasks::NewTask;
use mesh30k_tasks_core::spec::{Prefer, Program, TaskOptions, TaskSpec};
use mesh30k_tasks_core::status::{PartResult, TaskState};
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::Failure;

use super::market::Part;
use super::samples::{SAMPLES_MAX, Sample, Samples, bytes_of, choose, parallel_max};
use super::{SAMPLING_MS, Simulator};
use crate::actions::task;

/// Maximum number of tasks for samples. More would push other tasks out of the node's history.
const TASKS_MAX: u32 = 200;
/// With less time, a timeout would say more about the machine's load than about the program.
const TIMEOUT_MS_MIN: u64 = 2_000;

/// What the samples so far have shown.
#[derive(Default)]
pub(super) struct Sampler {
    tasks: u32,
    /// By the index of the step.
    steps: BTreeMap<usize, Samples>,
    /// The fuel of each program's latest call, for steps without a sample of their own.
    fuel_by_program: BTreeMap<Option<Hash>, u64>,
    /// The hashes of the outputs that the run will get too.
    real_outputs: BTreeSet<Hash>,
}

/// What is known about one call.
#[derive(Default)]
struct Entry {
    input_bytes: u64,
    /// The job's hash, or `None` if an argument is unknown or invalid. The jobs themselves could
    /// take gigabytes.
    job: Option<Hash>,
    /// The output and the fuel, if the job has run. The output of a failed job is unknown.
    result: Option<(Value, u64)>,
}

impl Simulator<'_> {
    /// Estimates the calls of the step at `index`, and returns their results or stand-ins.
    pub(super) fn sandbox(&mut self, index: usize, calls: &[Call]) -> Vec<Value> {
        let mut entries = self.entries(index, calls);
        self.fill_from_cache(index, calls, &mut entries);

        let mut seen = BTreeSet::new();
        let mut runnable = Vec::new();
        for (position, entry) in entries.iter().enumerate() {
            if let Some(hash) = entry.job
                && seen.insert(hash)
            {
                runnable.push(position);
            }
        }

        // Cached calls may be chosen too, so a second simulation runs nothing and gives the same
        // estimate.
        let sizes: Vec<_> = runnable
            .iter()
            .map(|position| entries[*position].input_bytes)
            .collect();
        let chosen: Vec<_> = choose(&sizes, SAMPLES_MAX)
            .into_iter()
            .map(|number| runnable[number])
            .collect();

        let missing = chosen
            .iter()
            .filter(|position| entries[**position].result.is_none());
        let fuel_min = self.run_samples(
            index,
            &missing
                .map(|position| calls[*position].clone())
                .collect::<Vec<_>>(),
        );
        self.fill_from_cache(index, calls, &mut entries);

        let results = chosen
            .iter()
            .filter_map(|position| entries[*position].result.as_ref());
        for (output, _) in results {
            self.report.on_sample(index, output, &**self.services);
        }
        if let Err(Failure { detail, .. }) = self.storage.check() {
            self.report
                .warn(index, &format!("was not fully simulated, because {detail}"));
        }

        self.extrapolate(index, calls, entries, fuel_min)
    }

    /// Keeps the inputs or outputs of calls in the blob store, and counts them.
    fn retain(&mut self, leases: Vec<BlobLease>) {
        self.storage.count(leases.iter().map(BlobLease::blob));
        self.leases.extend(leases);
    }

    fn entries(&mut self, index: usize, calls: &[Call]) -> Vec<Entry> {
        let input = |call: &Call| {
            let inputs = ["stdin", "args", "mount", "env"]
                .into_iter()
                .filter_map(|name| call.arguments.get(name));
            Entry {
                input_bytes: inputs.map(bytes_of).fold(0, u64::saturating_add),
                ..Entry::default()
            }
        };
        let mut entries: Vec<_> = calls.iter().map(input).collect();

        for (positions, batch) in batches(calls) {
            if self.storage.is_spent() {
                break;
            }
            match task::spec(self.services, Hash::ZERO, &batch, &self.storage) {
                Ok((
                    TaskSpec {
                        program: Program::Wasm(program),
                        parts,
                        ..
                    },
                    leases,
                )) => {
                    self.retain(leases);
                    for (position, job) in positions
                        .into_iter()
                        .zip(parts.iter().map(|part| program.job(part)))
                    {
                        entries[position].job = Some(job.hash());
                    }
                }
                Ok(_) => {}
                Err(_) if self.storage.is_spent() => break,
                Err(failure) => self.report.on_failure(index, &failure.to_string()),
            }
            if self.is_over() {
                break;
            }
        }
        entries
    }

    /// Fills in the results that the task cache has.
    fn fill_from_cache(&mut self, index: usize, calls: &[Call], entries: &mut [Entry]) {
        for (call, entry) in calls
            .iter()
            .zip(entries)
            .filter(|(_, entry)| entry.result.is_none())
        {
            let Some(job) = &entry.job else { continue };
            if self.is_over() {
                continue;
            }

            let cached = self.services.tasks.cached(job);
            let Some(PartResult {
                output,
                run: Some(run),
                ..
            }) = cached
            else {
                continue;
            };
            let Ok(archive) = self.services.lease(output) else {
                continue;
            };

            self.market.measure(run.fuel, run.wall_us);
            let output = self.read(index, call, &archive);
            if output.is_known() {
                let sample = Sample {
                    input_bytes: entry.input_bytes,
                    fuel: run.fuel,
                    output: output.clone(),
                };
                self.sampler.steps.entry(index).or_default().add(sample);
            }
            entry.result = Some((output, run.fuel));
        }
    }

    fn read(&mut self, index: usize, call: &Call, archive: &BlobLease) -> Value {
        // Unpacking an archive stores its content a second time.
        self.storage.count([archive.blob()]);
        if self.storage.is_spent() {
            return Value::Unknown;
        }
        match task::output(self.services, call, archive, &self.storage) {
            Ok(output) => {
                self.retain(output.leases);
                output.value
            }
            Err(_) if self.storage.is_spent() => Value::Unknown,
            Err(failure) => {
                self.report
                    .on_failure(index, &format!("in the sample {}, {failure}", call.id));
                Value::Unknown
            }
        }
    }

    /// Runs calls on this node, which puts their results into the task cache. If none finishes in
    /// time, it returns a lower bound of their fuel.
    ///
    /// A sample keeps the run's fuel limit, because that limit is part of the cache key. A timeout
    /// bounds the sample instead.
    fn run_samples(&mut self, index: usize, calls: &[Call]) -> Option<u64> {
        // All calls of a step have the same `memory`.
        let parallel = match parallel_max(calls.first()?, self.sample_memory_mib) {
            Ok(parallel) => parallel,
            Err(failure) => {
                self.report
                    .warn(index, &format!("could not be sampled: {failure}"));
                return None;
            }
        };

        let mut fuel_min = None;
        for (_, batch) in calls.chunks(parallel).flat_map(batches) {
            // Later steps need time too.
            let timeout_ms = SAMPLING_MS.saturating_sub(self.elapsed_ms()) * 2 / 3;
            if self.sampler.tasks >= TASKS_MAX
                || timeout_ms < TIMEOUT_MS_MIN
                || self.storage.is_spent()
            {
                break;
            }

            self.sampler.tasks += 1;
            match self.wait(self.run_task(&batch, timeout_ms)) {
                Some(Ok(Some(archives))) => self.retain(archives),
                Some(Ok(None)) => {
                    fuel_min = Some(timeout_ms.saturating_mul(self.market.fuel_per_ms()));
                    let limit = SpanMs(timeout_ms);
                    self.report.warn(
                        index,
                        &format!(
                            "has a sample that took over {limit}; its estimate may be too low"
                        ),
                    );
                }
                Some(Err(failure)) => self
                    .report
                    .warn(index, &format!("could not be sampled: {failure}")),
                None => break,
            }
        }
        fuel_min
    }

    /// Returns the output archives, or `None` after a timeout.
    async fn run_task(
        &self,
        calls: &[Call],
        timeout_ms: u64,
    ) -> Result<Option<Vec<BlobLease>>, Failure> {
        let mut id = Hash::ZERO;
        getrandom::fill(&mut id.0)
            .map_err(|error| Failure::internal(format!("no random id: {error}")))?;
        let (spec, _inputs) = task::spec(self.services, id, calls, &self.storage)?;
        let hosts = vec![self.services.mesh.me()];
        let label = format!("sample of {}", spec.label);
        let options = TaskOptions {
            hosts,
            timeout_ms: Some(timeout_ms),
            fail_if_frozen: true,
            ..TaskOptions::default()
        };
        let spec = TaskSpec {
            label,
            options,
            ..spec
        };

        // A proposal's samples must not get the owner's rights, and the token must not be able to
        // read their tasks. They are local and free, so they run as a login.
        let submitter = if self.is_proposal {
            Caller::Login
        } else {
            Caller::Owner
        };
        let new = NewTask {
            has_inputs_of_node: true,
            ..NewTask::new(spec, submitter)
        };
        let task = self.services.tasks.submit(new).await?;

        let mut archives = Vec::new();
        let status = task.settled().await;
        // The node keeps an output for a week unless it is read.
        for part in 0..status.parts {
            archives.extend(task.output(part).await);
        }
        match (status.state, status.ended) {
            (TaskState::Done, _) => Ok(Some(archives)),
            (_, Some(ended)) if ended.since_ms(status.created) >= timeout_ms => Ok(None),
            (state, _) => Err(status
                .failure
                .unwrap_or_else(|| Failure::incomplete(format!("its task was {state}")))),
        }
    }

    /// Adds the calls that the run must still make to the estimate, and returns a value for every
    /// call.
    fn extrapolate(
        &mut self,
        index: usize,
        calls: &[Call],
        entries: Vec<Entry>,
        fuel_min: Option<u64>,
    ) -> Vec<Value> {
        let flow = &mut self.report.flow;
        let Sampler {
            steps,
            fuel_by_program,
            real_outputs,
            ..
        } = &mut self.sampler;
        let step = flow.steps[index].step;
        let samples = steps.entry(index).or_default();
        let is_exact = flow.has_exact_arguments(index, None);
        let has_exact_rest = flow.has_exact_arguments(index, Some("stdin"));

        let mut parts = Vec::new();
        let mut values = Vec::new();
        let mut credited = BTreeSet::new();
        let mut is_guess = false;
        for (
            call,
            Entry {
                input_bytes,
                job,
                result,
            },
        ) in calls.iter().zip(entries)
        {
            let hash_of = |name| Some(call.arguments.get(name)?.content()?.hash);
            // Several calls may get the same sampled output as their input. Only one of them will
            // get it in the real run too.
            let has_real_input =
                has_exact_rest && hash_of("stdin").is_some_and(|hash| real_outputs.contains(&hash));
            let is_real =
                is_exact || has_real_input && job.is_some_and(|hash| credited.insert(hash));
            let is_free =
                is_real && result.is_some() && step.constant("cache") != Some(&Value::Bool(false));

            let (value, fuel) = match result {
                Some((output, fuel)) => {
                    if is_real && let Some(content) = output.content() {
                        real_outputs.insert(content.hash);
                    }
                    (output, Some(fuel))
                }
                None => {
                    flow.mark_inexact(index);
                    let is_runnable = call.arguments.values().all(Value::is_known);
                    let value = if is_runnable {
                        samples.stand_in(input_bytes)
                    } else {
                        Value::Unknown
                    };
                    (value, samples.fuel(input_bytes))
                }
            };

            is_guess |= fuel.is_none();
            let latest = fuel_by_program.entry(hash_of("program")).or_default();
            *latest = fuel.unwrap_or(*latest);
            if !is_free {
                parts.push(Part {
                    input_bytes,
                    fuel: fuel.or(fuel_min).unwrap_or(*latest),
                });
            }
            values.push(value);
        }

        self.report.tallies[index].is_guess |= is_guess;
        let word = |name| {
            if let Some(Value::Text(text)) = step.constant(name) {
                &**text
            } else {
                ""
            }
        };

        let hosts = self.market.hosts(word("on"));
        if hosts.is_empty() && !parts.is_empty() {
            self.report.warn(
                index,
                "has no estimate, because no host that it may use has answered",
            );
        }

        let prefer = match word("prefer") {
            "cheap" => Prefer::Cheap,
            "green" => Prefer::Green,
            _ => Prefer::Fast,
        };
        self.report
            .add(index, self.market.task(&parts, &hosts, prefer));
        values
    }
}

/// Groups the calls whose arguments are known into tasks. Each group comes with the positions of
/// its calls.
fn batches(calls: &[Call]) -> impl Iterator<Item = (Vec<usize>, Vec<Call>)> {
    let mut batches = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for (position, call) in calls
        .iter()
        .enumerate()
        .filter(|(_, call)| call.arguments.values().all(Value::is_known))
    {
        batches
            .entry(task::batch_key(call))
            .or_default()
            .extend([(position, call.clone())]);
    }
    batches.into_values()
}
