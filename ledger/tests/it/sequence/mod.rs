//! Model-based tests: long random runs over 1,000 accounts and every kind of operation.
//!
//! Conservation is checked after each step, and an auditor predicts every balance from the
//! submitted transactions. For the full-length run, use
//! `cargo run --profile benchmark -p mesh30k-ledger --example sequence`.

mod driver;
mod hledger;

pub use self::driver::{Driver, Trusting};
use std::collections::BTreeMap;

#[test]
fn run_is_deterministic_for_seed() {
    let root = |seed| {
        let mut driver = Driver::new(seed);
        driver.run(300, 300, |_| {});
        driver.state_root()
    };
    assert_eq!(root(2), root(2));
    assert_ne!(root(2), root(3));
}

/// Parses the journal independently of the code that wrote it. Every entry must balance, and the
/// sums must match the ledger.
#[test]
fn journal_balances_and_matches_ledger() {
    let mut driver = Driver::new(5);
    driver.keep_journal();
    driver.run(2_000, 2_000, |_| {});
    let mut sums: BTreeMap<&str, i128> = BTreeMap::new();
    let mut entries = 0;
    for entry in driver
        .journal()
        .split("\n\n")
        .filter(|entry| !entry.is_empty())
    {
        let mut sum = 0;
        for line in entry.lines().skip(1) {
            let (name, amount) = line.trim_start().split_once("  ").unwrap();
            let amount: i128 = amount
                .strip_suffix(" FTNS")
                .unwrap()
                .replace('.', "")
                .parse()
                .unwrap();
            sum += amount;
            *sums.entry(name).or_default() += amount;
        }
        assert_eq!(sum, 0, "{entry}");
        entries += 1;
    }
    assert!(entries > 1_000);
    for (name, sum) in &sums {
        let (kind, id) = name.rsplit_once(':').unwrap();
        let Ok(id) = id.parse() else { continue };
        let (free, staked) = driver.account(&id);
        let expected = if kind == "assets:free" { free } else { staked };
        assert_eq!(*sum, i128::from(expected), "{name}");
    }
}

#[test]
#[should_panic(expected = "audit")]
fn auditor_detects_balance_mismatch() {
    let mut driver = Driver::new(4);
    driver.run(50, 50, |_| {});
    driver.corrupt();
    driver.run(50, 50, |_| {});
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn seeded_run_conserves_money_and_matches_auditor() {
        let mut driver = Driver::new(3);
        driver.run(25_000, 5_000, |_| {});
        let idle: Vec<_> = driver
            .figures()
            .into_iter()
            .filter(|(_, executed, _)| *executed == 0)
            .collect();
        assert!(idle.is_empty(), "kinds that were never executed: {idle:?}");
    }
}
