//! Runs the code blocks of docs/guides/governance.md, as a new operator would paste them.

use mesh30k_tests::cli::{CommandOutput, Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use serde_json::Value;

const PAGE: &str = include_str!("../../../docs/guides/governance.md");

/// Runs the first code block that contains `words`, and checks that its standard output has all
/// `expected` phrases.
#[track_caller]
fn paste(shell: &Shell, words: &str, expected: &[&str]) -> CommandOutput {
    let block = mesh30k_tests::guide::block(PAGE, words);
    // There is no terminal on which to confirm a signature.
    let answer = shell
        .paste(
            "pasted",
            &block.replace("wallet tx sign", "wallet tx sign --yes"),
        )
        .ended();
    println!("{block}\n{}{}", answer.stdout, answer.stderr);
    assert_eq!(answer.code, Some(0), "{words}");
    for phrase in expected {
        assert!(
            unwrapped(&answer.stdout).contains(phrase),
            "`{phrase}` is missing"
        );
    }
    answer
}

fn json(shell: &Shell, command: &str) -> Value {
    serde_json::from_str(&shell.run_ok(&format!("{command} --json"))).unwrap()
}

fn treasury_payment(shell: &Shell) {
    let facts = [
        "proposer alice",
        "> Bob audits the sandbox in March.",
        "track ordinary",
        "turnout 32.",
        "quorum 20 % (",
        "FTNS): reached deadline 20",
        "at the earliest, if it passes",
        "would pass if voting ended now",
        "alice voted yes",
    ];
    let preview = paste(shell, "gov propose pay 500", &facts).stderr;
    assert!(
        ["the treasury pays 500", "Track: ordinary", "Deposit: 1."]
            .iter()
            .all(|it| preview.contains(it))
    );
    let needed = paste(
        shell,
        "--needs-vote",
        &["operator has not voted", "has never been audited"],
    );
    assert!(unwrapped(&needed.stdout).contains("2 “Security audit”"));
}

fn history_shows_the_grant(shell: &Shell) {
    let text = unwrapped(&shell.run_ok("wallet history bob"));
    let mut rows = text.split("+500.000000 FTNS ").skip(1);
    assert!(
        rows.any(|row| row.split(' ').nth(2) == Some("grant")),
        "{text}"
    );

    let history = json(shell, "wallet history bob --limit 1000");
    let rows = history["rows"].as_array().unwrap();
    let moved: i64 = rows
        .iter()
        .map(|row| row["amount_uftns"].as_i64().unwrap())
        .sum();
    assert_eq!(
        json(shell, "wallet balance bob")["balance_uftns"],
        history["opening_balance_uftns"].as_i64().unwrap() + moved
    );
}

fn failing_proposals_cost_nothing(shell: &Shell) {
    let nonce = || {
        json(shell, "wallet balance carol")["next_nonce"]
            .as_u64()
            .unwrap()
    };
    let before = nonce();
    for (command, code) in [
        ("gov propose pay 99999 bob", 4),
        ("gov propose remove-validator 1", 4),
        ("gov propose parameters short voting_ms=3", 2),
    ] {
        let words: Vec<&str> = command.split(' ').chain(["--key", "carol"]).collect();
        assert_eq!(shell.run(&words).code, Some(code), "{command}");
    }
    assert_eq!(nonce(), before);
    assert!(
        shell
            .run_ok("gov simulate voting_ms=259200")
            .contains("-> 4 min")
    );
}

#[test]
fn guide_works_for_a_new_operator() {
    let mesh = TestMesh::start_for_voting(1, 1, 5);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    // On a testnet, the demo opens proposal 1.
    shell.run_ok("gov propose text demo --key alice");
    treasury_payment(&shell);
    paste(
        &shell,
        "gov delegate bob",
        &[
            "economy bob",
            "votes yes 64.",
            "carol counts as yes, by delegate bob",
        ],
    );
    paste(
        &shell,
        "gov vote 3 no",
        &["votes yes 32.", "carol voted no"],
    );
    paste(&shell, "gov undelegate", &["revoked"]);
    paste(&shell, "--offline", &["Dry run"]);
    assert_eq!(
        json(&shell, "gov show 4")["title"],
        "Publish the audit report"
    );
    // Open both remaining votes before waiting for either.
    assert!(
        paste(&shell, "gov propose pay 9000", &[])
            .stderr
            .contains("Track: constitutional")
    );
    paste(&shell, "--remove operator", &[]);
    failing_proposals_cost_nothing(&shell);
    paste(
        &shell,
        "gov simulate",
        &[
            "voting_ms: 10 s -> 3 d",
            "-> 33.4 %",
            "-> 100 FTNS",
            "range 1 s to 30 d",
        ],
    );
    paste(&shell, "gov signal cancel", &["status cancelled"]);
    let operators = paste(
        &shell,
        "grep 'status *in effect'",
        &["1 of 1 operators must sign"],
    )
    .stdout;
    assert!(operators.contains("carol"));
    assert_eq!(json(&shell, "gov show 2")["status"], "Executed");
    history_shows_the_grant(&shell);
    assert_eq!(
        json(&shell, "gov info constitution")["treasury_allowance_uftns"],
        500_000_000
    );
    assert_eq!(
        shell
            .run(&["freeze", "--reason", "drill", "--key", "operator"])
            .code,
        Some(4)
    );
    shell.run_ok("freeze --reason drill --key carol");
}
