//! Carbon reports by oracles and reviewers, and their effects. The node operators hold both roles.

use std::time::Duration;

use mesh30k_ledger::types::Hash;
use mesh30k_tests::cli::{CommandOutput, Shell};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

/// Timeout for a scheduled ledger action to take effect.
const DUE_MAX: Duration = Duration::from_secs(30);

struct Cast<'a> {
    shell: &'a Shell,
    operators: Vec<String>,
}

impl Cast<'_> {
    fn run(&self, words: &str) -> CommandOutput {
        self.shell.run(&words.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    fn done(&self, words: &str) -> String {
        let answer = self.run(words);
        assert_eq!(answer.code, Some(0), "{words}: {answer:?}");
        answer.stdout
    }

    #[track_caller]
    fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.done(&format!("{words} --json"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, code: i32, words: &str, part: &str) {
        let answer = self.run(words);
        assert!(answer.code == Some(code) && answer.stderr.contains(part), "`{part}` is not in {words}: {answer:?}");
    }

    /// Runs the same command as each of the first `count` operators.
    fn by_operators(&self, count: usize, words: &str) -> Vec<String> {
        self.operators.iter().take(count).map(|key| self.done(&format!("{words} --key {key}"))).collect()
    }

    /// Returns one field of an account's quota. The account has quota for only one capability.
    fn quota(&self, account: &str, field: &str) -> u64 {
        self.json(&format!("quota show {account}"))[0]["record"][field].as_u64().unwrap()
    }

    fn opened(&self, words: &str) -> String {
        self.json(words)["escrow"].as_str().unwrap().to_owned()
    }
}

pub(crate) fn role_holders_take_effect(shell: &Shell, mesh: &TestMesh) {
    let key = |number: &u32| mesh.node(*number).data_dir.join("keys/account.key").to_str().unwrap().to_owned();
    let cast = Cast { shell, operators: mesh.numbers().iter().map(key).collect() };
    oracles_set_intensity(&cast);
    saving_is_credited(&cast);
    emergency_lends_quota_until_lifted(&cast);
}

fn oracles_set_intensity(cast: &Cast<'_>) {
    cast.fails(4, "carbon report-intensity US 395.2 --key alice", "does not hold the oracle role");
    cast.fails(2, "carbon report-intensity US 2000.001 --key alice", "0 to 2000");
    let said = cast.by_operators(3, "carbon report-intensity US 395.2");
    assert!(said[0].contains("1 fresh reports for US, current intensity 410390 mg/kWh"), "two more needed: {said:?}");
    assert!(said[2].contains("3 fresh reports for US, current intensity 395200 mg/kWh"), "{said:?}");
    let shown = cast.done("carbon intensity US");
    assert!(shown.contains("live: median of 3 oracles") && shown.contains("395.2"), "{shown}");
}

fn saving_is_credited(cast: &Cast<'_>) {
    let evidence = Hash::of(b"a receipt against its baseline");
    cast.fails(
        2,
        &format!("carbon saving claim {evidence} --baseline 2kg --actual 2kg --key alice"),
        "nothing was saved",
    );
    cast.done(&format!("carbon saving claim {evidence} --baseline 5kg --actual 2kg --key alice"));
    cast.fails(4, &format!("carbon saving attest {evidence} --key bob"), "does not hold the reviewer role");
    assert!(cast.done("carbon saving list").contains("0 of 2 attestations"));
    let said = cast.by_operators(2, &format!("carbon saving attest {evidence}"));
    assert!(said[1].contains("3kg of credits issued"), "{said:?}");
    assert!(cast.done("carbon saving list").contains("credited"));
    cast.done("carbon retire 1kg --key alice");
    let credits = cast.json("carbon credits");
    assert_eq!(
        (&credits["totals"]["issued_ug"], &credits["totals"]["retired_ug"]),
        (&3_000_000_000_u64.into(), &1_000_000_000.into())
    );
}

/// Checks that an emergency lends quota to disaster response. Bob, in the flooded region, borrows the quota of Alice's
/// luxury task.
fn emergency_lends_quota_until_lifted(cast: &Cast<'_>) {
    let offered = cast.json(&format!("quota offer 100 --price 0.5 --key {}", cast.operators[0]));
    cast.done(&format!("quota take {} --key alice", offered["created"][0].as_str().unwrap()));
    let luxury = cast.opened("escrow open toolbox.wasm --purpose luxury --key alice");
    cast.done(&format!("quota reserve {luxury} 80 --key alice"));
    let rescue = cast.opened("escrow open toolbox.wasm --key bob");
    let draw = format!("quota draw {rescue} 50 --key bob");
    cast.fails(4, &draw, "is not disaster response");
    assert!(cast.done(&format!("carbon purpose show {rescue}")).contains("general-research"));
    cast.done(&format!("carbon purpose declare {rescue} disaster-response --key bob"));
    cast.fails(4, &format!("carbon purpose declare {rescue} luxury --key bob"), "already declared");
    cast.fails(4, &draw, "no emergency is active in BD");

    cast.fails(4, "carbon signal BD flood --key operator", "does not hold the oracle role");
    cast.fails(2, "carbon signal BD flood --duration 200h --key alice", "200");
    let said = cast.by_operators(2, "carbon signal BD flood --duration 48h");
    assert!(said[0].contains("1 of 2 matching signals") && said[1].contains("in force until"), "{said:?}");
    let said = cast.done(&draw);
    assert!(said.contains("50 units of quota of 1 less urgent tasks"), "{said}");
    assert_eq!((cast.quota("bob", "drawn"), cast.quota("alice", "yielded")), (50, 50));
    let shown = cast.done("carbon emergency");
    assert!(
        shown.contains("BD: flood in force") && shown.contains(&format!("50 from task {luxury} of alice")),
        "{shown}"
    );

    // The reviewers reclassify the task as luxury. The quota is returned and Bob pays a penalty.
    let said = cast.by_operators(2, &format!("carbon purpose reclassify {rescue} luxury"));
    assert!(said[1].contains("reclassified as luxury") && said[1].contains("pays"), "{said:?}");
    let shown = cast.done(&format!("carbon purpose show {rescue}"));
    assert!(shown.contains("bob declared disaster-response") && shown.contains("overstating the purpose"), "{shown}");
    wait_until("the quota is given back", DUE_MAX, || {
        match (cast.quota("bob", "drawn"), cast.quota("alice", "yielded")) {
            (0, 0) => Ok(()),
            held => Err(format!("{held:?}")),
        }
    });

    // A genuine disaster-response task keeps the borrowed quota until the emergency ends. It can still run afterwards.
    let rescue = cast.opened("escrow open toolbox.wasm --purpose disaster-response --key bob");
    cast.done(&format!("quota draw {rescue} 30 --key bob"));
    let said = cast.by_operators(2, "carbon signal BD --lift");
    assert!(said[1].contains("no emergency is in force"), "{said:?}");
    assert!(cast.done("carbon emergency").contains("No climate emergency is in force"));
    wait_until("the rest is given back", DUE_MAX, || match cast.quota("alice", "yielded") {
        0 => Ok(()),
        held => Err(held.to_string()),
    });
    cast.done(&format!("task run toolbox.wasm --remote --escrow {rescue} --key bob -- true"));
    assert_eq!(cast.json(&format!("escrow show {rescue}"))["escrow"]["status"], "settled");
}
