//! Disaster recovery: two of four validators are permanently lost, and the documented restart
//! commands resume the chain.

use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, Height};
use mesh30k_tests::chain::{block, block_id};
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::{Stopwatch, wait_until};

/// An observer that is offline during the recovery and is not given the restart command.
const AWAY: u32 = 6;
/// The two surviving validators and one observer.
const LEFT: [u32; 3] = [1, 2, 5];
/// The time without a block that shows a halt. An idle chain has a block every 5 s.
const HALTED_AFTER: Duration = Duration::from_millis(7_500);

#[test]
fn documented_commands_recover_lost_quorum() {
    let mut mesh = TestMesh::start(6, 4, 8);
    mesh.kill(AWAY);
    mesh.pay(1);
    // Node 2 must not be left with a vote for a block that never becomes final.
    mesh.wait_caught_up(2, 1);
    mesh.kill(3);
    mesh.kill(4);
    let stuck = wait_for_halt(&mesh);
    let before = ids(&mesh, 1, stuck);
    for number in LEFT {
        mesh.kill(number);
    }

    let home = tempfile::tempdir().unwrap();
    let shell = Shell::new(home.path());
    lose_database_and_catch_up(&mut mesh, &shell, stuck);
    let config = |number: u32| mesh.node(number).config.display().to_string();
    for number in [1, 2] {
        let out = format!("node-{number}.json");
        let said = ok(
            &shell,
            &[
                "node",
                "recover",
                "state",
                "--config",
                &config(number),
                "--out",
                &out,
            ],
        );
        assert!(
            said.contains(&format!("node {number} is at final block")),
            "{said}"
        );
    }
    let none = shell.run(&[
        "node",
        "recover",
        "state",
        "--config",
        &config(5),
        "--out",
        "node-5.json",
    ]);
    assert!(
        none.code != Some(0) && none.stderr.contains("is not a validator"),
        "{none:?}"
    );

    let alone = format!(
        "node recover order --config {} --statement node-1.json --out order.json",
        config(1)
    );
    refuses(&shell, &alone, "but 2 are required");

    let statements = [
        "--statement",
        "node-1.json",
        "--statement",
        "node-2.json",
        "--out",
        "order.json",
    ];
    ok(
        &shell,
        &[
            &["node", "recover", "order", "--config", &config(1)][..],
            &statements,
        ]
        .concat(),
    );
    let unsigned = shell.run(&[
        "node",
        "recover",
        "apply",
        "order.json",
        "--config",
        &config(1),
    ]);
    assert!(
        unsigned.code != Some(0)
            && unsigned
                .stderr
                .contains("0 valid operator signatures, but 1 are required"),
        "{unsigned:?}"
    );
    let keys = text(&mesh.layout().keys_dir());
    let passphrase = text(&mesh.layout().passphrase_file());
    ok(
        &shell,
        &[
            "node",
            "recover",
            "sign",
            "order.json",
            "--keys",
            &keys,
            "--passphrase-file",
            &passphrase,
        ],
    );
    for number in LEFT {
        let said = ok(
            &shell,
            &[
                "node",
                "recover",
                "apply",
                "order.json",
                "--config",
                &config(number),
            ],
        );
        assert!(said.contains("in epoch 1, round 1"), "{said}");
    }

    for number in LEFT {
        mesh.restart(number);
    }
    wait_until("node 1 answers", RETURN_MAX, || {
        mesh.status(1)
            .map(|_| ())
            .map_err(|error| error.to_string())
    });
    mesh.pay(1);
    assert!(mesh.height(1) > stuck);
    assert_eq!(ids(&mesh, 1, stuck), before, "the same history");
    proofs_hold(&mesh, &shell, stuck);
    mesh.restart(AWAY);
    for number in [2, 5, AWAY] {
        wait_until("it answers", RETURN_MAX, || {
            mesh.status(number)
                .map(|_| ())
                .map_err(|error| error.to_string())
        });
        mesh.wait_caught_up(number, 1);
    }

    // Restart the two lost validators. They still use the old validator set, in which they cannot
    // reach a quorum.
    mesh.restart(3);
    mesh.restart(4);
    mesh.pay(2);
    for number in [3, 4] {
        wait_until("it answers", RETURN_MAX, || {
            mesh.status(number)
                .map(|_| ())
                .map_err(|error| error.to_string())
        });
        // Their final blocks must be a prefix of the recovered chain.
        let height = mesh.height(number);
        assert_eq!(
            block_id(&mesh.api(number), height).unwrap(),
            block_id(&mesh.api(1), height).unwrap()
        );
    }
}

/// Damages the database of validator 2. With its sign-log, it may make a statement once it has the
/// blocks again. All nodes are stopped before and afterwards.
fn lose_database_and_catch_up(mesh: &mut TestMesh, shell: &Shell, stuck: Height) {
    let check = format!(
        "node recover state --dry-run --config {}",
        mesh.node(2).config.display()
    );
    std::fs::write(mesh.node(2).data_dir.join("db/CURRENT"), "damaged").unwrap();
    mesh.restart(1);
    mesh.restart(2);
    wait_until("node 2 has the blocks again", RETURN_MAX, || {
        match mesh.status(2) {
            Ok(status) if status.final_height >= stuck => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    mesh.kill(1);
    mesh.kill(2);
    assert!(shell.run_ok(&check).contains("a recovery needs 2"));
}

#[track_caller]
fn refuses(shell: &Shell, command: &str, words: &str) {
    let answer = shell.run(&Vec::from_iter(command.split(' ')));
    assert!(
        answer.code != Some(0) && unwrapped(&answer.stderr).contains(words),
        "{answer:?}"
    );
}

/// Waits until the survivors have the same final block and the chain has halted. Returns the height
/// of that block.
fn wait_for_halt(mesh: &TestMesh) -> Height {
    let mut last = LEFT.map(|number| mesh.height(number));
    let mut unchanged = Stopwatch::start();
    wait_until("the chain halts", RETURN_MAX, || {
        let now = LEFT.map(|number| mesh.height(number));
        if now != last {
            last = now;
            unchanged = Stopwatch::start();
        }
        if unchanged.elapsed() >= HALTED_AFTER && now.iter().all(|height| *height == now[0]) {
            Ok(now[0])
        } else {
            Err(format!("{now:?}"))
        }
    })
}

/// Checks that proofs verify with only the genesis as the trust anchor. It uses receipts from
/// before and after the recovery, and a current account proof.
fn proofs_hold(mesh: &TestMesh, shell: &Shell, stuck: Height) {
    let genesis = text(&mesh.layout().genesis_file());
    let api = mesh.node(1).api_url();
    let verify = |file: &str| ok(shell, &["wallet", "verify", file, "--genesis", &genesis]);
    let before = first_transaction(mesh, 1, stuck).expect("a payment before");
    let after = first_transaction(mesh, stuck.0 + 1, mesh.height(1)).expect("a payment after");
    let receipt = |id: Hash, file: &str| {
        let answer = ok(
            shell,
            &["wallet", "receipt", &id.to_string(), "--api", &api],
        );
        std::fs::write(shell.home().join(file), answer).unwrap();
        verify(file)
    };
    let old = receipt(before, "before.json");
    assert!(
        old.contains("(epoch 0)") && !old.contains("validators changed"),
        "{old}"
    );
    let new = receipt(after, "after.json");
    let handed = "validators changed once since the genesis";
    assert!(
        new.contains("certified by nodes 1, 2 of validators 1, 2 (epoch 1)")
            && new.contains(handed),
        "{new}"
    );
    let bob = mesh.account("bob").to_string();
    ok(
        shell,
        &["wallet", "prove", &bob, "--out", "bob.json", "--api", &api],
    );
    let held = verify("bob.json");
    assert!(
        held.contains(&format!("account {bob} holds")) && held.contains(handed),
        "{held}"
    );

    // A proof must be rejected if the restart command or its operator signatures are removed.
    let proof: serde_json::Value =
        serde_json::from_slice(&std::fs::read(shell.home().join("bob.json")).unwrap()).unwrap();
    for (path, empty) in [
        ("/validator_set_changes", "bare.json"),
        (
            "/validator_set_changes/0/restart/signatures",
            "unsigned.json",
        ),
    ] {
        let mut changed = proof.clone();
        *changed.pointer_mut(path).unwrap() = serde_json::json!([]);
        std::fs::write(shell.home().join(empty), changed.to_string()).unwrap();
        let refused = shell.run(&["wallet", "verify", empty, "--genesis", &genesis]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("the state proof is invalid"),
            "{refused:?}"
        );
    }
}

/// Returns the first transaction in this range of node 1's blocks.
fn first_transaction(mesh: &TestMesh, from: u64, to: Height) -> Option<Hash> {
    let mut blocks = (from..=to.0).map(|height| block(&mesh.api(1), Height(height)).unwrap());
    blocks.find_map(|block| block.transactions.first().copied())
}

fn ids(mesh: &TestMesh, number: u32, to: Height) -> Vec<Hash> {
    (1..=to.0)
        .map(|height| block_id(&mesh.api(number), Height(height)).unwrap())
        .collect()
}

#[track_caller]
fn ok(shell: &Shell, arguments: &[&str]) -> String {
    let answer = shell.run(arguments);
    assert_eq!(answer.code, Some(0), "{arguments:?}: {answer:?}");
    answer.stdout
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
