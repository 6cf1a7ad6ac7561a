//! Batch payments.

use std::fs;
use std::path::Path;

use mesh30k_tests::cli::Shell;

use super::{balance, json, refused, shown};

/// Checks that a batch file is atomic: any error prevents all its payments.
pub(crate) fn batch_is_atomic(shell: &Shell, home: &Path) {
    let file = home.join("wages.csv");
    let path = file.to_str().unwrap();
    let bob = balance(shell, "bob");
    let operator = balance(shell, "operator");
    fs::write(&file, "to,amount\nbob,12.5\nbobb,1\noperator,1.2345678\n").unwrap();
    let pay = ["wallet", "send", "--batch", path, "--key", "alice"];
    let wrong = shell.run(&pay);
    refused(
        &wrong,
        2,
        "line 4: amount `1.2345678` has more than six decimals",
    );
    fs::write(&file, "to,amount\nbob,12.5\nbobb,1\n").unwrap();
    refused(&shell.run(&pay), 2, "line 3: there is no key named bobb");
    fs::write(&file, "to,amount\nbob,12.5\noperator,900000000\n").unwrap();
    refused(&shell.run(&pay), 4, "");
    assert_eq!(
        (balance(shell, "bob"), balance(shell, "operator")),
        (bob, operator)
    );

    fs::write(&file, "to,amount\nbob,12.5\n\noperator,0.25\nbob,1\n").unwrap();
    let plan = shown(shell, &[&pay[..], &["--dry-run"]].concat());
    assert!(
        plan.contains("13.750000 FTNS in 3 payments; nothing was paid"),
        "{plan}"
    );
    assert_eq!(balance(shell, "bob"), bob);
    let paid = shown(shell, &pay);
    assert!(
        paid.contains("paid 13.750000 FTNS in a batch of 3 payments"),
        "{paid}"
    );
    assert_eq!(
        (balance(shell, "bob"), balance(shell, "operator")),
        (bob + 13_500_000, operator + 250_000)
    );
    fs::write(&file, r#"{"to":"bob","amount":"0.5"}"#).unwrap();
    json(shell, &pay);
    assert_eq!(balance(shell, "bob"), bob + 14_000_000);
    refused(
        &shell.run(&["wallet", "send", "--batch", "nowhere.csv", "--key", "alice"]),
        1,
        "nowhere.csv",
    );
}
