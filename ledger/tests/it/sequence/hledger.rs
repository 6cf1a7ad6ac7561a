//! Checks the exported journal with hledger, an independent tool. It must accept every entry and
//! compute the ledger's balances.

use mesh30k_ledger::records::Totals;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::{Command, Stdio};

use super::driver::Driver;

/// Runs hledger on a journal and returns its output.
fn hledger(journal: &str, arguments: &[&str]) -> String {
    let mut command = Command::new("hledger");
    command
        .args(["-f", "-"])
        .args(arguments)
        .env("LC_ALL", "C.UTF-8");
    let spawned = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = spawned.expect("this test needs hledger");
    child
        .stdin
        .take()
        .unwrap()
        .write_all(journal.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(
        output.status.success(),
        "hledger {arguments:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Parses a row such as `"assets:free:ftns1..","-12.500000 FTNS"` into the account name and the
/// amount in uFTNS.
fn row(line: &str) -> (&str, i128) {
    let (name, amount) = line.trim_matches('"').split_once("\",\"").unwrap();
    let number = amount.strip_suffix(" FTNS").unwrap_or(amount);
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    assert!(decimals.len() <= 6, "{line}");
    (name, format!("{whole}{decimals:0<6}").parse().unwrap())
}

fn sums(totals: &Totals) -> [(&'static str, i128); 7] {
    [
        ("assets:locked:escrows", totals.escrows),
        ("assets:locked:deposits", totals.deposits),
        ("assets:locked:dividends", totals.dividends),
        ("assets:pools:carbon", totals.carbon_pool),
        ("assets:pools:treasury", totals.treasury),
        ("expenses:burned", totals.burned),
        ("equity:minted", totals.minted),
    ]
    .map(|(name, sum)| {
        (
            name,
            if name == "equity:minted" {
                -i128::from(sum.0)
            } else {
                i128::from(sum.0)
            },
        )
    })
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs hledger: make test-all"]
    fn hledger_balances_match_ledger() {
        let mut driver = Driver::new(6);
        driver.keep_journal();
        driver.run(2_000, 2_000, |_| {});
        hledger(driver.journal(), &["check"]);
        let printed = hledger(
            driver.journal(),
            &["balance", "--flat", "--no-total", "--empty", "-O", "csv"],
        );
        let mut found: BTreeMap<&str, i128> = printed.lines().skip(1).map(row).collect();
        assert!(
            found.len() > crate::sequence::driver::PEOPLE,
            "{} accounts",
            found.len()
        );
        assert_eq!(found.values().sum::<i128>(), 0, "what there is was minted");

        let totals = driver.totals();
        for (name, sum) in sums(&totals) {
            assert_eq!(found.remove(name).unwrap_or(0), sum, "{name}");
        }
        let mut kinds: BTreeMap<&str, i128> = BTreeMap::new();
        for (name, sum) in found {
            let (kind, id) = name.rsplit_once(':').unwrap();
            let (free, staked) = driver.account(&id.parse().unwrap());
            let expected = if kind == "assets:free" { free } else { staked };
            assert_eq!(sum, i128::from(expected), "{name}");
            *kinds.entry(kind).or_default() += sum;
        }
        let owned = [
            ("assets:free", totals.balances.0),
            ("assets:staked", totals.stakes.0),
        ];
        assert_eq!(
            kinds,
            owned.map(|(kind, sum)| (kind, i128::from(sum))).into(),
            "the totals cover every account"
        );
    }

    /// Checks that hledger validates its input: a journal that is off by 1 uFTNS is rejected.
    #[test]
    #[ignore = "needs hledger: make test-all"]
    fn hledger_rejects_unbalanced_journal() {
        let entry = |minted: &str| {
            format!(
                "2027-01-15 opening  ; 1 ms\n    \
                 assets:free:a  1.000000 FTNS\n    \
                 equity:minted  -{minted} FTNS\n\n"
            )
        };
        hledger(&entry("1.000000"), &["check"]);
        let refused = std::panic::catch_unwind(|| hledger(&entry("1.000001"), &["check"]));
        assert!(refused.is_err(), "an entry that does not balance was taken");
    }
}
