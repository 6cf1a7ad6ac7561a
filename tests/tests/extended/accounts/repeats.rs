//! Commands that are killed or lose their node, and are then repeated.

use std::collections::BTreeSet;
use std::thread;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::dice::Dice;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use super::{balance, json, refused, shown};

/// Runs a command that must fail, and returns its JSON error.
#[track_caller]
fn error(shell: &Shell, words: &[&str]) -> Value {
    let answer = shell.run(&[words, &["--json"]].concat());
    let error = serde_json::from_str::<Value>(&answer.stdout).unwrap()["error"].take();
    assert_eq!(error["exit_code"], answer.code.unwrap(), "{answer:?}");
    error
}

#[test]
fn interrupted_payment_is_repeated_only_on_request() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(3, 3, 3);
    let shell = Shell::of(home.path(), &mesh);
    let before = balance(&shell, "bob");
    let pay = [
        "wallet", "send", "1", "bob", "--memo", "rent", "--key", "alice",
    ];
    let with = |options: &[&'static str]| [&pay, options].concat();

    // Without a quorum, the payment stays in the mempool.
    mesh.kill(2);
    mesh.kill(3);
    let interrupted = shell.start(&pay);
    let id = wait_until("the payment is pending", OUTCOME_TIMEOUT, || {
        let wallet = json(&shell, &["wallet", "balance", "alice"]);
        let id = wallet["pending"][0].as_str().map(str::to_owned);
        id.ok_or_else(|| wallet.to_string())
    });
    drop(interrupted);
    let pending = error(&shell, &pay);
    assert_eq!(
        (
            &pending["code"],
            &pending["exit_code"],
            &pending["transaction"]
        ),
        (&"pending".into(), &7.into(), &id.as_str().into())
    );

    mesh.restart(2);
    let proof = shell.wait_for_output(&format!("wallet show {id}"), "memo: rent");
    for party in ["alice", "bob"] {
        assert!(proof.contains(&mesh.account(party).to_string()), "{proof}");
    }
    assert_eq!(error(&shell, &pay)["code"], "already_executed");
    refused(&shell.run(&pay), 4, &id);
    assert_eq!(balance(&shell, "bob"), before + 1_000_000);

    shown(&shell, &with(&["--again"]));
    shown(&shell, &pay);
    assert_eq!(balance(&shell, "bob"), before + 3_000_000);

    let keyed = with(&["--idempotency-key", "march"]);
    assert_eq!(json(&shell, &keyed), json(&shell, &keyed));
    let other = [
        "wallet",
        "send",
        "2",
        "bob",
        "--key",
        "alice",
        "--idempotency-key",
        "march",
    ];
    assert_eq!(error(&shell, &other)["code"], "usage");
    assert_eq!(balance(&shell, "bob"), before + 4_000_000);

    // A rejection is reported, so it does not block an equal command.
    let too_much = ["wallet", "send", "900000000", "bob", "--key", "alice"];
    for _ in 0..2 {
        assert_eq!(error(&shell, &too_much)["code"], "overdrawn");
    }
    assert_eq!(
        error(&shell, &["wallet", "send", "--frob"])["code"],
        "usage"
    );
}

#[test]
fn payment_outlasts_a_restart_of_its_node() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(2, 1, 2);
    let shell = Shell::of(home.path(), &mesh).with("MESH30K_API", &mesh.node(2).api_url());
    let before = balance(&shell, "bob");

    // Only node 2 has the payment when it is killed.
    mesh.kill(1);
    let paying = shell.start(&["wallet", "send", "1", "bob", "--key", "alice"]);
    wait_until("the node has the payment", OUTCOME_TIMEOUT, || {
        let row = mesh.api(2).account(&mesh.account("alice")).unwrap();
        (row.pending_nonce > row.next_nonce)
            .then_some(())
            .ok_or_else(|| format!("{row:?}"))
    });
    mesh.kill(2);
    mesh.restart(1);
    mesh.restart(2);

    let answer = paying.ended();
    assert_eq!(answer.code, Some(0), "{answer:?}");
    assert_eq!(balance(&shell, "bob"), before + 1_000_000);
}

/// Repeats the payment of `number` uFTNS through random nodes until it succeeds, and kills half of
/// the commands. Returns the transaction's id, and the number of commands.
fn pay_until_done(shell: &Shell, apis: &[String], number: u64) -> (String, u32) {
    let mut dice = Dice::new(number, "command");
    for commands in 1..=500 {
        let api = &apis[dice.below(apis.len())];
        let command = format!(
            "exec mesh30k wallet send 0.{number:06} bob --key alice --idempotency-key n{number} \
             --json --api {api}"
        );
        let mut running = shell.paste(&format!("pay-{number}"), &command);
        thread::sleep(dice.millis(0..400));
        if dice.below(2) == 0 && !running.has_ended() {
            running.signal(Signal::KILL);
        }

        let answer = running.ended();
        if answer.code == Some(0) {
            let row: Value = serde_json::from_str(&answer.stdout).unwrap();
            return (row["id"].as_str().unwrap().to_owned(), commands);
        }
    }
    panic!("payment {number} never succeeded");
}

fn each_payment_is_made_once(payments: u64) {
    const SCRIPTS: u64 = 4;
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(4, 3, 4);
    let shell = Shell::of(home.path(), &mesh);
    let before = balance(&shell, "bob");
    let apis = Vec::from_iter((1..=4).map(|number| mesh.node(number).api_url()));

    let mut kills = 0;
    let paid: Vec<(String, u32)> = thread::scope(|scope| {
        let scripts = Vec::from_iter((0..SCRIPTS).map(|script| {
            let numbers = (1..=payments).filter(move |number| number % SCRIPTS == script);
            scope.spawn(|| Vec::from_iter(numbers.map(|n| pay_until_done(&shell, &apis, n))))
        }));

        let mut dice = Dice::new(payments, "nodes");
        while scripts.iter().any(|script| !script.is_finished()) {
            let victim = dice.below(4) as u32 + 1;
            mesh.kill(victim);
            kills += 1;
            thread::sleep(dice.millis(0..1_000));
            mesh.restart(victim);
            thread::sleep(dice.millis(2_000..6_000));
        }
        let results = scripts.into_iter().map(|script| script.join().unwrap());
        results.flatten().collect()
    });

    let commands: u32 = paid.iter().map(|(_, commands)| commands).sum();
    println!("{payments} payments took {commands} commands, with {kills} kills of nodes");
    let ids = BTreeSet::from_iter(paid.iter().map(|(id, _)| id));
    assert_eq!(ids.len() as u64, payments);

    mesh.wait_same_chain();
    assert_eq!(balance(&shell, "bob") - before, (1..=payments).sum::<u64>());
}

#[test]
fn keyed_payments_survive_kills() {
    each_payment_is_made_once(20);
}

#[test]
#[ignore = "takes minutes: make soak"]
fn thousand_keyed_payments_survive_kills() {
    each_payment_is_made_once(1_000);
}
