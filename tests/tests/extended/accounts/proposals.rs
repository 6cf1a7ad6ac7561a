//! Governance proposals of each kind, from submission to automatic execution.

use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

use super::{DUE_MAX, json, made, refused, shown};

/// Opens one proposal of each kind, and casts enough yes votes to pass them.
pub(crate) fn open(shell: &Shell) -> Vec<String> {
    let short = ["hold_margin_ms=1", "unbonding_ms=6s"];
    let propose = [
        &["gov", "propose", "parameters", "short times"],
        &short[..],
        &["--key", "alice"],
    ]
    .concat();
    let appoint = [
        "gov", "propose", "role", "reviewer", "bob", "--key", "alice",
    ];
    let import = [
        "gov",
        "propose",
        "import-credits",
        "2.5kg",
        "bob",
        "--source",
        "Registry X, serial 1-25",
        "--key",
        "bob",
    ];
    let opened: Vec<Value> = [&propose[..], &appoint, &import]
        .into_iter()
        .map(|words| json(shell, words))
        .collect();
    let numbers: Vec<String> = opened.iter().map(|row| made(row).to_owned()).collect();
    for number in &numbers {
        json(shell, &["gov", "vote", number, "yes", "--key", "alice"]);
    }
    let import = unwrapped(&shown(shell, &["gov", "show", &numbers[2]]));
    assert!(
        import.contains("2.5kg of carbon credits to") && import.contains("Registry X"),
        "{import}"
    );
    for (wrong, code) in [
        (
            ["gov", "propose", "role", "king", "bob", "--key", "alice"].as_slice(),
            2,
        ),
        (
            &[
                "gov",
                "propose",
                "import-credits",
                "2.5",
                "bob",
                "--source",
                "X",
                "--key",
                "alice",
            ],
            2,
        ),
        (
            &[
                "gov",
                "propose",
                "import-credits",
                "1g",
                "bob",
                "--source",
                "",
                "--key",
                "alice",
            ],
            4,
        ),
    ] {
        assert_eq!(shell.run(wrong).code, Some(code), "{wrong:?}");
    }
    numbers
}

#[track_caller]
fn executed(shell: &Shell, number: &str) {
    wait_until(&format!("proposal {number} is executed"), DUE_MAX, || {
        let status = json(shell, &["gov", "show", number])["status"].clone();
        if status == "Executed" {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
}

/// Returns the number of reviewers and whether Bob is one of them.
fn reviewers(shell: &Shell) -> (usize, bool) {
    let bob = json(shell, &["wallet", "key", "show", "bob"])["account"].clone();
    let rows = json(shell, &["gov", "info", "roles"]);
    let reviewers: Vec<&Value> = rows
        .as_array()
        .unwrap()
        .iter()
        .filter(|row| row["role"] == "reviewer")
        .collect();
    (
        reviewers.len(),
        reviewers.iter().any(|row| row["account"] == bob),
    )
}

pub(crate) fn wait_executed(shell: &Shell, numbers: &[String]) {
    for number in numbers {
        executed(shell, number);
    }
    assert_eq!(reviewers(shell), (4, true), "the three founders and bob");
    let roles = shown(shell, &["gov", "info", "roles"]);
    assert!(
        roles.contains("guardian") && roles.contains(" UTC"),
        "{roles}"
    );
    let credits = json(shell, &["market", "carbon", "credits"]);
    assert_eq!(
        credits["accounts"][0]["held_ug"], 2_500_000_000_u64,
        "{credits}"
    );
    refused(
        &shell.run(&["gov", "vote", &numbers[1], "yes", "--key", "bob"]),
        4,
        "voting ended",
    );
}

pub(crate) fn dismissed(shell: &Shell) {
    let words = [
        "gov",
        "propose",
        "remove-role",
        "reviewer",
        "bob",
        "--title",
        "bob retires",
        "--key",
        "alice",
    ];
    let number = made(&json(shell, &words)).to_owned();
    json(shell, &["gov", "vote", &number, "yes", "--key", "bob"]);
    executed(shell, &number);
    assert_eq!(reviewers(shell), (3, false));
}
