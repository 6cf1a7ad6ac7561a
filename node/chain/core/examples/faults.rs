//! Seeded fault-injection runner.
//!
//! `cargo run -p mesh30k-chain-core --example faults -- FIRST COUNT` runs COUNT seeds starting at
//! FIRST and prints a line for each seed that violates an invariant. With a single number, it runs
//! that seed and prints its trace.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::disallowed_methods,
    clippy::print_stdout,
    dead_code,
    unreachable_pub,
    reason = "test harness that reads the clock and prints"
)]

#[path = "../tests/it/faults/sim/mod.rs"]
mod sim;

use std::time::Instant;

use sim::plant::InjectedBug;
use sim::{Outcome, Plan, run};

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let plant = InjectedBug::ALL.into_iter().find(|plant| {
        words
            .iter()
            .any(|word| *word == format!("--plant={plant:?}"))
    });
    let numbers: Vec<u64> = words.iter().filter_map(|word| word.parse().ok()).collect();
    let plan = |seed| Plan {
        plant,
        ..Plan::of(seed)
    };
    match numbers[..] {
        [seed] => tell(&run(seed, plan(seed))),
        [first, count] => many(first, count, plan),
        _ => many(1, 500, plan),
    }
}

fn tell(outcome: &Outcome) {
    for (at, line) in &outcome.trace {
        println!("{at:>7} ms  {line}");
    }
    println!(
        "{:#?}",
        Outcome {
            trace: Vec::new(),
            ..outcome.clone()
        }
    );
    std::process::exit(i32::from(!outcome.violations.is_empty()));
}

fn many(first: u64, count: u64, plan: impl Fn(u64) -> Plan) {
    let began = Instant::now();
    let mut failed = 0;
    let mut virtual_ms = 0;
    let mut paid = 0;
    let mut crashes = 0;
    for seed in first..first + count {
        let outcome = run(seed, plan(seed));
        virtual_ms += outcome.virtual_ms;
        paid += outcome.paid;
        crashes += outcome.faults.get("crash").copied().unwrap_or(0);
        if let Some(breach) = outcome.violations.first() {
            failed += 1;
            println!(
                "seed {seed}: {breach}  ({} in total; reproduce with: --example faults -- {seed})",
                outcome.violations.len()
            );
        }
    }
    println!(
        "{count} seeds from {first}: {failed} violated an invariant; {} s of virtual time, {paid} \
         payments final, {crashes} crashes, {:.1} s",
        virtual_ms / 1_000,
        began.elapsed().as_secs_f64()
    );
    std::process::exit(i32::from(failed > 0));
}
