//! Runs the randomised ledger test of `ledger/tests/it/sequence` for any number of steps.
//!
//! `cargo run --profile benchmark -p mesh30k-ledger --example sequence [STEPS [SEED [FULL_CHECK_EVERY]]] [--journal FILE]`.
//! The default is a million steps. `--journal` writes an hledger journal. The journal is buffered
//! in memory, so use it only with few steps.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::disallowed_methods,
    clippy::print_stdout,
    missing_docs,
    unreachable_pub,
    reason = "test harness: reads the clock, prints, and stops at the first invariant violation"
)]

#[path = "../tests/it/common/mod.rs"]
mod common;
#[path = "../tests/it/sequence/driver/mod.rs"]
mod driver;

use std::time::Instant;

fn main() {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    let journal = words.iter().position(|word| word == "--journal").map(|at| {
        words
            .drain(at..at + 2)
            .nth(1)
            .expect("--journal needs a file name")
    });
    let mut arguments = words
        .iter()
        .map(|text| text.parse::<u64>().expect("arguments must be integers"));
    let steps = arguments.next().unwrap_or(1_000_000);
    let seed = arguments.next().unwrap_or(1);
    let full_every = arguments.next().unwrap_or(50_000).max(1);
    println!(
        "{steps} steps, seed {seed}; checking conservation after every step and all records every \
         {full_every} steps"
    );
    let start = Instant::now();
    let mut driver = driver::Driver::new(seed);
    if journal.is_some() {
        driver.keep_journal();
    }
    driver.run(steps, full_every, |done| {
        println!("{done:>9} steps   {:>7.1} s", start.elapsed().as_secs_f64());
    });
    if let Some(file) = journal {
        std::fs::write(&file, driver.journal()).expect("cannot write the journal");
        println!("journal written to {file}; check it with `hledger -f {file} check`");
    }
    println!("{:<24} {:>9} {:>9}", "kind", "executed", "rejected");
    for (kind, executed, rejected) in driver.figures() {
        println!("{kind:<24} {executed:>9} {rejected:>9}");
    }
    println!("{:<40} {:>9}", "result", "times");
    for (label, times) in driver.reached() {
        println!("{label:<40} {times:>9}");
    }
    println!(
        "state root {} after {:.1} s: supply conserved, all balances as predicted",
        driver.state_root(),
        start.elapsed().as_secs_f64()
    );
}
