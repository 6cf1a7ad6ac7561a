//! Compares the planned lead time with the shortest sufficient one. It finds the latter by
//! bisection, replaying the same events and recorded delays.
//!
//! Usage: `cargo run --profile benchmark -p mesh30k-sim --example lead -- [agents] [events]`

use mesh30k_sim::StrategyKind;
use mesh30k_sim::{Scenario, SimConfig, SimError};

const WANTED: f64 = 0.99;
const BISECTIONS: u32 = 5;

/// Runs the simulation with a fixed lead time. Returns the fraction of agents that released within
/// 10 ms of the target time, and the planner's own choice of lead time.
fn live(config: &SimConfig, lead_us: i64) -> Result<(f64, i64), SimError> {
    let report = mesh30k_sim::run(&SimConfig {
        lead_us: Some(lead_us),
        ..config.clone()
    })?;
    let Some(run) = report.strategies.values().next() else {
        return Ok((0.0, 0));
    };
    let enrolled = run.counts.enrolled as f64;
    let share = run.counts.within_10ms as f64 / enrolled;
    let predicted = run.predicted_within_10ms / enrolled;
    println!(
        "{:>6} ms  on time {:6.2} %  predicted {:6.2} %",
        lead_us / 1_000,
        share * 100.0,
        predicted * 100.0
    );
    Ok((share, run.planned_lead_us))
}

fn main() -> Result<(), SimError> {
    let number = |index: usize| {
        std::env::args()
            .nth(index)
            .and_then(|text| text.parse().ok())
    };
    let config = SimConfig {
        waves: number(2).unwrap_or(5),
        scenario: Scenario::Replayed,
        strategies: vec![StrategyKind::HoldHedge],
        ..SimConfig::of_size(number(1).unwrap_or(30_000))
    };
    let (_, planned_us) = live(&config, 10_000_000)?;
    let mut short_us = 0;
    let mut enough_us = 2 * planned_us;
    for _ in 0..BISECTIONS {
        let lead_us = i64::midpoint(short_us, enough_us);
        if live(&config, lead_us)?.0 >= WANTED {
            enough_us = lead_us;
        } else {
            short_us = lead_us;
        }
    }
    if enough_us == 2 * planned_us {
        println!(
            "planned lead time {} ms; even twice that does not reach 99 % on time",
            planned_us / 1_000
        );
    } else {
        println!(
            "planned lead time {} ms; {} ms is enough to reach 99 % on time",
            planned_us / 1_000,
            enough_us / 1_000
        );
    }
    Ok(())
}
