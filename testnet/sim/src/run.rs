//! Runs each strategy in a separate simulated mesh.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::config::{SimConfig, SimError};
use crate::report::{SimReport, StrategyReport};
use crate::strategy::StrategyKind;
use crate::{first_draft, world};

/// Simulates every configured strategy on the same events.
pub fn run(config: &SimConfig) -> Result<SimReport, SimError> {
    run_with(config, &|_, _| {})
}

/// Like [`run`], but calls `progress` with the number of events that a strategy has completed.
///
/// # Errors
/// Same as [`run`].
pub fn run_with(
    config: &SimConfig,
    progress: &(dyn Fn(StrategyKind, u32) + Sync),
) -> Result<SimReport, SimError> {
    config.check()?;

    // Schedule the slowest strategy first, so that the threads finish at about the same time.
    let mut waiting = config.strategies.clone();
    waiting.sort_unstable();
    waiting.dedup();
    let waiting = Mutex::new(waiting);
    let done = Mutex::new(BTreeMap::new());

    std::thread::scope(|scope| {
        for _ in 0..config.threads.clamp(1, StrategyKind::ALL.len()) {
            scope.spawn(|| {
                loop {
                    let next = waiting.lock().pop();
                    let Some(kind) = next else { break };
                    let result = one(config, kind, progress);
                    done.lock().insert(kind, result);
                }
            });
        }
    });

    let results = done.into_inner();
    let mut strategies = BTreeMap::new();
    let mut trace = blake3::Hasher::new();
    for (kind, result) in results {
        let report = result?;
        trace.update(report.trace_hash.as_bytes());
        strategies.insert(kind, report);
    }

    let missing = config
        .strategies
        .iter()
        .find(|kind| !strategies.contains_key(kind));
    if let Some(kind) = missing {
        return Err(SimError::Lost(*kind));
    }

    Ok(SimReport {
        scenario: config.scenario.to_string(),
        seed: config.seed,
        agents: config.agents,
        waves: config.waves,
        trace_hash: trace.finalize().to_hex().to_string(),
        strategies,
    })
}

fn one(
    config: &SimConfig,
    kind: StrategyKind,
    progress: &(dyn Fn(StrategyKind, u32) + Sync),
) -> Result<StrategyReport, SimError> {
    match kind {
        StrategyKind::FirstDraft => {
            let report = first_draft::run(config)?;
            progress(kind, config.waves);
            Ok(report)
        }
        StrategyKind::LearnedThrow | StrategyKind::Hold | StrategyKind::HoldHedge => {
            world::run(config, kind, progress)
        }
    }
}
