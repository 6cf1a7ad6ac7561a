//! Chooses the calls to sample, and extrapolates from them to the others by input size.

use std::collections::BTreeMap;

use mesh30k_plans_core::interpreter::Call;
use mesh30k_plans_core::value::Value;
use mesh30k_types::failure::Failure;
use mesh30k_types::job::Limits;

/// Maximum number of calls that are sampled from one batch of a step.
pub(super) const SAMPLES_MAX: usize = 5;

/// One measured call.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub(super) input_bytes: u64,
    pub(super) fuel: u64,
    pub(super) output: Value,
}

/// The measured calls of one step.
#[derive(Clone, Debug, Default)]
pub(super) struct Samples {
    /// The sums of the fuel and the output sizes, and the number of samples, by input size.
    sums: BTreeMap<u64, ([u128; 2], u128)>,
    /// One output for each output size.
    outputs: BTreeMap<u64, Value>,
    /// The accumulated error in bytes: the predicted size of all outputs so far, minus the size of
    /// their stand-ins.
    carry_bytes: i128,
}

/// Returns the size of the texts, files and directory listings in a value, in bytes.
pub(super) fn bytes_of(value: &Value) -> u64 {
    let mut bytes = 0_u64;
    value.for_each_leaf(&mut |leaf| {
        bytes = bytes.saturating_add(match leaf {
            Value::Text(text) => text.len() as u64,
            Value::File(blob) | Value::Directory(blob) => blob.size,
            _ => 0,
        });
    });
    bytes
}

/// Returns the positions of at most `count` inputs at evenly spaced quantiles of their sizes. The
/// median is first, so that it is the one that finishes if time is short.
pub(super) fn choose(sizes: &[u64], count: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..sizes.len()).collect();
    order.sort_by_key(|position| sizes[*position]);

    let count = count.min(sizes.len());
    let last = sizes.len().saturating_sub(1);
    let rank = |number: usize| (number * last).checked_div(count - 1).unwrap_or(last / 2);
    let mut chosen: Vec<usize> = (0..count).map(|number| order[rank(number)]).collect();
    chosen.rotate_left(count / 2);
    chosen
}

/// Returns how many samples like `call` fit into `limit_mib` at once, which is at least 1.
///
/// Samples wait in the owner's queue, so the sandbox does not limit the total memory of those of a
/// token's plan.
pub(super) fn parallel_max(call: &Call, limit_mib: Option<u64>) -> Result<usize, Failure> {
    let Some(limit_mib) = limit_mib else {
        return Ok(SAMPLES_MAX);
    };

    let defaults = Limits::default();
    let memory_bytes = match call.arguments.get("memory") {
        Some(Value::Number(bytes)) => *bytes as u64,
        _ => defaults.memory_bytes,
    };
    let memory_mib = memory_bytes.div_ceil(1 << 20);
    if memory_mib > limit_mib {
        return Err(Failure::declined(format!(
            "`memory` is {memory_mib} MiB, but the node allows a token at most {limit_mib} MiB; \
             lower `memory`, or ask the node's owner to simulate the plan"
        )));
    }

    let needed_mib = memory_mib + defaults.output_bytes.div_ceil(1 << 20);
    Ok((limit_mib / needed_mib).clamp(1, SAMPLES_MAX as u64) as usize)
}

impl Samples {
    pub(super) fn add(
        &mut self,
        Sample {
            input_bytes,
            fuel,
            output,
        }: Sample,
    ) {
        let ([fuel_sum, bytes_sum], count) = self.sums.entry(input_bytes).or_default();
        let bytes = bytes_of(&output);
        *fuel_sum += u128::from(fuel);
        *bytes_sum += u128::from(bytes);
        *count += 1;
        if output.is_known() {
            self.outputs.entry(bytes).or_insert(output);
        }
    }

    /// Predicts the fuel of a call. Returns `None` if there is no sample.
    pub(super) fn fuel(&self, input_bytes: u64) -> Option<u64> {
        self.predict(0, input_bytes)
    }

    /// Returns a sample's output to use in place of a call's own. It uses error diffusion, so that
    /// the total size of the stand-ins stays near the predicted total. The estimates of later steps
    /// depend on that size.
    pub(super) fn stand_in(&mut self, input_bytes: u64) -> Value {
        let wanted = self.predict(1, input_bytes).map_or(0, i128::from) + self.carry_bytes;
        let key = u64::try_from(wanted).unwrap_or(0);
        let around = self
            .outputs
            .range(..key)
            .next_back()
            .into_iter()
            .chain(self.outputs.range(key..).next());
        let Some((bytes, output)) = around.min_by_key(|(bytes, _)| bytes.abs_diff(key)) else {
            return Value::Unknown;
        };
        self.carry_bytes = wanted - i128::from(*bytes);
        output.clone()
    }

    /// Interpolates linearly between the nearest samples. Above the largest one, it assumes
    /// proportional growth.
    fn predict(&self, column: usize, input_bytes: u64) -> Option<u64> {
        let mean = |(size, (sums, count)): (&u64, &([u128; 2], u128))| {
            (*size as f64, (sums[column] / count) as f64)
        };
        let below = self.sums.range(..input_bytes).next_back().map(mean);

        let predicted = match (
            below,
            self.sums.range(input_bytes..).next().map(mean),
            input_bytes as f64,
        ) {
            (Some((x0, y0)), Some((x1, y1)), x) => y0 + (y1 - y0) * (x - x0) / (x1 - x0),
            // The offset models a fixed start-up cost, which dominates the fuel for a tiny input.
            (Some((x0, y0)), None, x) => y0 * (x + 1_000.0) / (x0 + 1_000.0),
            (None, above, _) => above?.1,
        };
        Some(predicted.round() as u64)
    }
}
