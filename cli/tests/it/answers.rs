//! Tests of the CLI against a stub node: response handling, and validation before sending.

use std::fs;

use mesh30k_home::config::datadir::DataDir;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::AccountId;
use mesh30k_runtime::clock::wall_ms;
use serde_json::{Value, json};

use crate::fake_node::FakeNode;
use crate::{exit_and_output, mesh30k};

#[test]
fn proposal_title_cannot_inject_escape_sequences() {
    let title = "Keep waves short  hold_margin_ms: 2000 -> 41\u{1b}[8m\n  9  \u{202e}all is well";
    let proposal = json!({"more": 0, "proposals": [{
        "proposal": 1, "status": "Active", "title": title, "changes": ["hold_margin_ms: 2000 -> 0"],
        "track": "ordinary", "topic": "technical", "is_tally_complete": true, "total_power": 0, "quorum": 1,
        "tally": {"voters": 0, "yes": 0, "no": 0, "abstain": 0, "yes_bonus": 0, "no_bonus": 0},
        "voting_ends": 0, "is_extended": false, "has_equal_votes": false,
    }]});
    let node = FakeNode::start(vec![("/v1/proposals", proposal)]);
    let home = tempfile::tempdir().unwrap();
    let (code, shown, errors) = exit_and_output(
        &mesh30k(home.path(), &["gov", "list", "--api", &node.api])
            .output()
            .unwrap(),
    );
    assert_eq!(
        (code, shown.lines().count()),
        (Some(0), 2),
        "{shown}{errors}"
    );
    assert!(
        shown.contains("41\\u001b[8m\\u000a  9  \\u202eall is well") && shown.contains("2000 -> 0"),
        "{shown}"
    );
    let (_, shown, _) = exit_and_output(
        &mesh30k(home.path(), &["gov", "list", "--json", "--api", &node.api])
            .output()
            .unwrap(),
    );
    assert!(!shown.contains(['\u{1b}', '\u{202e}']));
    assert_eq!(
        serde_json::from_str::<Value>(&shown).unwrap()["proposals"][0]["title"],
        title
    );
}

#[test]
fn local_node_bypasses_proxy() {
    let node = FakeNode::start(vec![("/v1/parameters", json!([]))]);
    let proxy = FakeNode::start(Vec::new());
    let home = tempfile::tempdir().unwrap();
    for variable in ["http_proxy", "HTTP_PROXY", "ALL_PROXY", "https_proxy"] {
        let mut command = mesh30k(
            home.path(),
            &["gov", "info", "parameters", "--api", &node.api],
        );
        let (code, _, errors) =
            exit_and_output(&command.env(variable, &proxy.api).output().unwrap());
        assert_eq!(code, Some(0), "{variable}: {errors}");
    }
    assert!(proxy.asked.try_recv().is_err());
}

/// Returns the API's row of an account without funds.
fn empty_account(account: AccountId, nonce: u64) -> Value {
    json!({
        "account": account, "balance_uftns": 0,
        "next_nonce": nonce, "pending_nonce": nonce, "height": 1
    })
}

/// Runs `freeze` with a local clock that is five minutes behind the node's clock.
#[test]
fn freeze_is_valid_despite_slow_clock() {
    let ahead_ms = wall_ms() + 300_000;
    let account = KeyPolicy::single(SecretKey::from_seed([7; 32]).public()).account();
    let account = empty_account(account, 7);
    let home = tempfile::tempdir().unwrap();
    let key = home.path().join("account.key");
    fs::write(&key, "07".repeat(32)).unwrap();
    let node = FakeNode::start(vec![
        ("/v1/status", FakeNode::status(ahead_ms)),
        ("/v1/accounts", account),
    ]);
    let freeze = [
        "freeze",
        "--reason",
        "drill",
        "--duration",
        "1m",
        "--key",
        key.to_str().unwrap(),
        "--api",
        &node.api,
    ];
    let (code, _, errors) = exit_and_output(&mesh30k(home.path(), &freeze).output().unwrap());
    assert_eq!(code, Some(4), "{errors}");
    assert!(
        errors.contains("The clock of this machine is") && errors.contains("synchronise it"),
        "{errors}"
    );
    let asked = Vec::from_iter(node.asked.try_iter());
    assert!(
        !format!("{asked:?}").contains(&"07".repeat(32)),
        "the node has received the key"
    );

    let sent = asked
        .into_iter()
        .find(|(path, _)| path == "/v1/transactions")
        .unwrap()
        .1;
    let hex = serde_json::from_str::<Value>(&sent).unwrap()["hex"]
        .as_str()
        .unwrap()
        .to_owned();
    let signed = SignedTransaction::from_bytes(&hex::decode(hex).unwrap()).unwrap();
    assert!(
        signed.tx.valid_until.0 > ahead_ms,
        "{}",
        signed.tx.valid_until
    );
}

#[test]
fn default_key_belongs_to_addressed_node() {
    let home = tempfile::tempdir().unwrap();
    let account = |seed| KeyPolicy::single(SecretKey::from_seed([seed; 32]).public()).account();
    let start = |seed| {
        let row = empty_account(account(seed), 0);
        FakeNode::start(vec![
            ("/v1/status", FakeNode::status(wall_ms())),
            ("/v1/accounts", row),
        ])
    };
    // A node counts as running while its directory is locked.
    let join = |seed: u8, node: &FakeNode| {
        let data = DataDir::open(&home.path().join(seed.to_string())).unwrap();
        let config = data.path().join("node.toml");
        fs::write(&config, "").unwrap();
        fs::write(data.keys().join("account.key"), hex::encode([seed; 32])).unwrap();
        (
            json!({"folder": {"dir": data.path(), "config": config}, "api": node.api.trim_start_matches("http://")}),
            data,
        )
    };
    let [first, last, remote] = [1, 2, 3].map(start);
    let (earlier, _first_lock) = join(1, &first);
    let (latest, last_lock) = join(2, &last);
    let records = home.path().join(".local/share/mesh30k/joined.d");
    fs::create_dir_all(&records).unwrap();
    for (sequence, mut record) in [earlier, latest].into_iter().enumerate() {
        record["sequence"] = json!(sequence);
        fs::write(records.join(format!("{sequence}.json")), record.to_string()).unwrap();
    }

    let claim = |node: &FakeNode| {
        let (code, _, errors) = exit_and_output(
            &mesh30k(home.path(), &["wallet", "faucet", "--api", &node.api])
                .output()
                .unwrap(),
        );
        let signer = node
            .asked
            .try_iter()
            .find(|(path, _)| path.starts_with("/v1/transactions"))
            .map(|(_, sent)| {
                let bytes = hex::decode(
                    serde_json::from_str::<Value>(&sent).unwrap()["hex"]
                        .as_str()
                        .unwrap(),
                )
                .unwrap();
                SignedTransaction::from_bytes(&bytes).unwrap().tx.account
            });
        assert!(
            signer.is_some() || (code == Some(2) && errors.contains("no default key")),
            "{errors}"
        );
        signer
    };
    assert_eq!(
        [&first, &last, &remote].map(claim),
        [Some(account(1)), Some(account(2)), None]
    );
    drop(last_lock);
    assert_eq!(
        claim(&last),
        None,
        "another node may have taken a stopped node's port"
    );

    fs::write(records.join("1.json"), "{").unwrap();
    let (code, _, errors) =
        exit_and_output(&mesh30k(home.path(), &["task", "list"]).output().unwrap());
    assert!(
        code == Some(1) && errors.contains("1.json is not a record"),
        "{errors}"
    );
}
