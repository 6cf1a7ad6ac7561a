//! Awards and dividends, with the commands of their guide.

use mesh30k_ledger::parameters::Parameter;
use mesh30k_tests::guide;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::Value;

#[test]
fn guide_pays_an_award_and_dividends() {
    let mesh = TestMesh::start_with(4, 4, 4, |layout| {
        let short_quarters = [
            (Parameter::DividendQuarterMs, 10_000),
            (Parameter::DividendTreasuryPpm, 1_000),
        ];
        layout.genesis.parameters.extend(short_quarters);
        layout.write().unwrap();
    });
    let home = tempfile::tempdir().unwrap();
    let shell = guide::shell(home.path(), &mesh);
    let json = |command: &str| {
        serde_json::from_str::<Value>(&shell.run_ok(&format!("{command} --json"))).unwrap()
    };
    let balance = |name: &str| {
        mesh.api(1)
            .account(&mesh.account(name))
            .unwrap()
            .balance_uftns
            .0
    };
    let alice = balance("alice");
    let bob = balance("bob");
    let due = wait_until("a quarter has ended", OUTCOME_TIMEOUT, || {
        let rewards = json("wallet rewards alice");
        rewards["dividends"]["due"]
            .as_u64()
            .filter(|due| *due > 0)
            .ok_or_else(|| rewards.to_string())
    });

    let transcript = guide::run_in(&shell, "docs/guides/accounts.md#Earn awards and dividends");
    assert!(
        transcript.contains("endorsed by 1 of the 3 reviewers needed"),
        "{transcript}"
    );
    wait_until(
        "one award is paid and one cancelled",
        OUTCOME_TIMEOUT,
        || {
            let awards = json("gov award list");
            let statuses = [&awards[0]["status"], &awards[1]["status"]];
            if statuses == ["paid", "canceled"] {
                Ok(())
            } else {
                Err(awards.to_string())
            }
        },
    );
    assert!(
        balance("bob") >= bob + 26_000_000,
        "the award and Alice's payment"
    );
    assert!(
        balance("alice") >= alice + due - 1_001_000,
        "her dividend, less her payment and fees"
    );

    let refused = |command: &str, words: &str| {
        let answer = shell.run(&command.split(' ').collect::<Vec<_>>());
        assert!(
            answer.code != Some(0) && answer.stderr.contains(words),
            "{answer:?}"
        );
    };
    refused(
        "gov award propose bob 1 --kind data --evidence paper.txt --key alice",
        "reviewer",
    );
    refused(
        "gov award propose bob 101 --kind data --evidence paper.txt",
        "limit",
    );
    refused("gov award endorse nothing", "nothing");
}
