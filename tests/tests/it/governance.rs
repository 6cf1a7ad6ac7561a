//! Runs the code blocks of docs/guides/governance.md, as a new operator would paste them.

use mesh30k_tests::cli::{Background, CommandOutput, Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use rustix::process::Signal;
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

fn past_vote_shows_its_weights(shell: &Shell) {
    let shown = json(shell, "gov show 2");
    assert_eq!(shown["state"], "in effect");

    // Alice was the only voter, and has paid fees and deposits since.
    let counted = shown["tally"]["yes"].as_u64().unwrap();
    let weight = json(shell, "gov votes 2")[0]["power_at_vote"]
        .as_u64()
        .unwrap();
    assert!(
        (counted..counted + counted / 100).contains(&weight),
        "{weight} and {counted}"
    );
    assert!(unwrapped(&shell.run_ok("gov show 2")).contains("voters alice voted yes with"));
}

#[track_caller]
fn assert_metrics(mesh: &TestMesh, lines: &[&str]) {
    let metrics = mesh.api(1).text("/metrics").unwrap();
    for line in lines {
        assert!(metrics.contains(line), "{line} is not in:\n{metrics}");
    }
}

fn watch_saw_each_change_once(watch: Background) {
    watch.wait_for(r#""state":"frozen""#);
    // The test runner may ignore SIGINT.
    watch.signal(Signal::TERM);
    let stdout = watch.ended().stdout;
    let entries: Vec<Value> = stdout
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let states = |subject: &str| {
        let about = entries.iter().filter(|it| it["subject"] == subject);
        about.map(|it| it["state"].clone()).collect::<Vec<_>>()
    };

    assert_eq!(
        states("proposal:2"),
        ["open", "voted", "passed", "in effect"]
    );
    assert_eq!(
        states("proposal:5"),
        ["open", "voted", "passed", "signalled", "cancelled"]
    );
    assert_eq!(states("operators"), ["added", "removed"]);
}

#[test]
fn guide_works_for_a_new_operator() {
    let mesh = TestMesh::start_for_voting(1, 1, 5);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let watch = shell.paste("watch", "exec mesh30k gov watch --json");
    watch.wait_for_stderr("Watching");
    // On a testnet, the demo opens proposal 1.
    shell.run_ok("gov propose text demo --key alice");
    assert_metrics(
        &mesh,
        &[
            "mesh30k_gov_proposals_open 1\n",
            "mesh30k_gov_proposals_awaiting_vote 1\n",
            "mesh30k_gov_vote_deadline_timestamp_seconds 1",
            "mesh30k_validator_seated 1\n",
            "mesh30k_freeze_global 0\n",
            "mesh30k_build_info{version=",
        ],
    );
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
        "gov watch 6 --until in-effect",
        &["proposal:6 in effect", "1 of 1 operators must sign"],
    )
    .stdout;
    assert!(operators.contains("carol"));
    assert_eq!(json(&shell, "gov show 2")["status"], "Executed");
    past_vote_shows_its_weights(&shell);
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
    watch_saw_each_change_once(watch);

    // Nobody votes on the last proposal.
    assert_eq!(shell.run(&["gov", "watch", "7"]).code, Some(8));
    assert_metrics(
        &mesh,
        &[
            "mesh30k_freeze_global 1\n",
            "mesh30k_gov_proposals_awaiting_vote 0\n",
        ],
    );

    assert_eq!(shell.run(&["gov", "watch", "5"]).code, Some(9));
    assert_eq!(shell.run(&["gov", "watch", "99"]).code, Some(4));
}
