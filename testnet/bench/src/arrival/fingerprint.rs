//! Build fingerprint: a hash of the simulator's behaviour. A saved run is reused only if its fingerprint matches.

use mesh30k_sim::{SCENARIOS, SimConfig, run};

use super::BenchError;

/// Number of agents. It is small enough that all scenarios run in about a second.
const AGENTS: u32 = 60;
const WAVES: u32 = 2;
const SPAN_US: i64 = 6_000_000;

/// Hashes the traces and reports of small runs of every scenario and strategy.
pub(super) fn fingerprint() -> Result<String, BenchError> {
    let mut hasher = blake3::Hasher::new();
    for (scenario, _) in SCENARIOS {
        let config = SimConfig {
            scenario,
            agents: AGENTS,
            waves: WAVES,
            warm_up_us: SPAN_US,
            interval_us: SPAN_US,
            ..SimConfig::default()
        };
        // The report includes the trace hashes.
        hasher.update(&serde_json::to_vec(&run(&config)?)?);
    }
    Ok(hasher.finalize().to_hex().chars().take(16).collect())
}
