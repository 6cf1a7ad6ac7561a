//! Stake commands.

use std::fs;
use std::path::Path;

use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::finality::{Equivocation, Header, Phase, SignedHeader, Vote};
use mesh30k_ledger::types::{Epoch, Hash, Height, Round, TimeMs};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::wait_until;

use super::{DUE_MAX, json, refused, shown};

pub(crate) fn starts_empty(shell: &Shell) {
    assert!(shown(shell, &["wallet", "stake", "list"]).contains("No account has stake"));
    let alice = shown(shell, &["wallet", "stake", "show", "alice"]);
    assert!(
        alice.contains("no stake") && alice.contains("unbonding period is 7 d"),
        "{alice}"
    );
}

/// Checks that unbonding stake is shown with its release time and is released automatically. Also
/// checks that `wallet stake show` accepts a node id.
pub(crate) fn unbonding_is_delayed(shell: &Shell, mesh: &TestMesh) {
    let stake = |verb, amount, key| {
        [
            "wallet", "stake", verb, amount, "--role", "host", "--key", key,
        ]
    };
    shown(shell, &stake("add", "19", "alice"));
    let added = shown(shell, &stake("add", "1", "alice"));
    assert!(added.contains("20.000000 FTNS as host in total"), "{added}");
    refused(
        &shell.run(&stake("withdraw", "21", "alice")),
        4,
        "20.000000 FTNS bonded",
    );
    let back = shown(shell, &stake("withdraw", "5", "alice"));
    assert!(
        back.contains("slashable as host until 20") && back.contains(", in "),
        "{back}"
    );
    let alice = shown(shell, &["wallet", "stake", "show", "alice"]);
    assert!(
        alice.contains("15.000000 FTNS") && alice.contains("unbonding until"),
        "{alice}"
    );
    wait_until("it is free", DUE_MAX, || {
        let record = json(shell, &["wallet", "stake", "show", "alice"])["record"].clone();
        if record["unbonding"].as_array().unwrap().is_empty() {
            Ok(())
        } else {
            Err(record.to_string())
        }
    });
    assert_eq!(
        json(shell, &["wallet", "stake", "show", "alice"])["record"]["bonded"]["host"],
        15_000_000
    );

    let key = mesh.node(1).data_dir.join("keys/account.key");
    shown(shell, &stake("add", "7", key.to_str().unwrap()));
    let number = format!("node:{}", mesh.status(1).unwrap().node.unwrap());
    let node = shown(shell, &["wallet", "stake", "show", &number]);
    assert!(
        node.contains("7.000000 FTNS") && node.contains("node 1"),
        "{node}"
    );
    let list = shown(shell, &["wallet", "stake", "list"]);
    assert!(
        list.contains("7.000000 FTNS") && list.contains("15.000000 FTNS"),
        "{list}"
    );
    refused(
        &shell.run(&["wallet", "stake", "show", "node:99"]),
        4,
        "node 99 is not on the ledger",
    );
    assert_eq!(
        shell
            .run(&[
                "wallet", "stake", "add", "1", "--role", "cook", "--key", "alice"
            ])
            .code,
        Some(2)
    );
}

/// Makes node 3 equivocate, first with votes and then with block headers. Checks that its stake is
/// slashed and that the reporter is rewarded.
pub(crate) fn equivocation_is_slashed(shell: &Shell, mesh: &TestMesh, home: &Path) {
    let keys = mesh.node(3).data_dir.join("keys");
    let account = keys.join("account.key");
    shown(
        shell,
        &[
            "wallet",
            "stake",
            "add",
            "50",
            "--role",
            "validator",
            "--key",
            account.to_str().unwrap(),
        ],
    );
    let identity = NodeIdentity::load_or_create(&keys).unwrap();
    let validator = mesh.status(3).unwrap().node.unwrap();
    let context = *mesh.wallet("operator", 1).context();
    let signed = |block: &[u8]| {
        let vote = Vote {
            phase: Phase::First,
            context,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(1_000_000),
            block: Hash::of(block),
            parent: Hash::of(b"parent"),
            commitment: Hash::of(b"commitment"),
            lock: None,
            validator,
        };
        vote.sign(&identity.validator())
    };
    let file = home.join("votes.json");
    let prove = [
        "wallet",
        "stake",
        "prove",
        file.to_str().unwrap(),
        "--key",
        "operator",
    ];
    let show = |shown: Equivocation| fs::write(&file, serde_json::to_vec(&shown).unwrap()).unwrap();
    let write = |first, second| show(Equivocation::Votes { first, second });
    write(signed(b"one"), signed(b"one"));
    refused(&shell.run(&prove), 4, "the votes are identical");
    write(signed(b"one"), signed(b"other"));
    let punished = shown(shell, &prove);
    // The penalty is 10 % of the bond, and the reward is 5 % of the penalty.
    assert!(
        punished.contains("5.000000 FTNS slashed") && punished.contains("0.250000 FTNS of it"),
        "{punished}"
    );
    let node = shown(
        shell,
        &["wallet", "stake", "show", &format!("node:{validator}")],
    );
    assert!(
        node.contains("45.000000 FTNS") && node.contains("5.000000 FTNS slashed so far"),
        "{node}"
    );
    write(signed(b"one"), signed(b"a third"));
    refused(&shell.run(&prove), 4, "was already punished");

    let proposed = |parent: &[u8]| {
        let header = Header {
            chain: context.chain,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(1_000_000),
            parent: Hash::of(parent),
            tx_root: Hash::of(b"transactions"),
            parent_state_root: Hash::of(b"state"),
            next_validators_hash: Hash::of(b"validators"),
            time: TimeMs(1),
            term: 1,
            proposer: validator,
            reset: None,
        };
        SignedHeader {
            header,
            signature: identity
                .validator()
                .sign(header.signing_hash(&context).as_bytes()),
        }
    };
    show(Equivocation::Headers {
        first: proposed(b"one"),
        second: proposed(b"other"),
    });
    let punished = shown(shell, &prove);
    assert!(
        punished.contains("two headers at height 1000000")
            && punished.contains("4.500000 FTNS slashed"),
        "{punished}"
    );
    refused(&shell.run(&prove), 4, "was already punished");
    fs::write(&file, "{}").unwrap();
    refused(&shell.run(&prove), 2, "expected two votes");
}
