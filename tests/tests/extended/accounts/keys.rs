//! Account key rotation, including recovery from interruptions.

use std::fs;

use mesh30k_home::keys::keystore::{KeyName, Keystore, Passphrase};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::operation::{Operation, RotateKey};
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use serde_json::Value;

use super::{DUE_MAX, balance, json, refused, shown};

/// Checks that rotation replaces Alice's key file but keeps her account, balance and key name.
pub(crate) fn rotation_keeps_account(shell: &Shell) {
    let before = json(shell, &["wallet", "key", "show", "alice"]);
    shown(shell, &["wallet", "key", "rotate", "alice"]);
    let after = json(shell, &["wallet", "key", "show", "alice"]);
    assert_eq!(before["account"], after["account"]);
    assert_ne!(before["public_key"], after["public_key"]);
    let old = format!("alice-was-{}", &before["public_key"].as_str().unwrap()[..8]);
    let list = shown(shell, &["wallet", "key", "list"]);
    assert!(list.contains(&old), "{list}");
    assert_eq!(
        json(shell, &["wallet", "key", "show", &old])["public_key"],
        before["public_key"]
    );
    // The new key can spend and the old one cannot. Both key names resolve to the same account.
    let bob = balance(shell, "bob");
    json(shell, &["wallet", "send", "1", "bob", "--key", "alice"]);
    assert_eq!(balance(shell, "bob"), bob + 1_000_000);
    refused(
        &shell.run(&["wallet", "send", "1", "bob", "--key", &old]),
        4,
        "key",
    );
    refused(
        &shell.run(&["wallet", "key", "rotate", &old]),
        4,
        "controlled by keys other than",
    );
    // Rotate again, so that the account id derives from neither the current nor the previous key.
    json(shell, &["wallet", "key", "rotate", "alice"]);
    json(shell, &["wallet", "send", "1", "alice", "--key", "bob"]);
    json(shell, &["wallet", "send", "1", "bob", "--key", "alice"]);
    refused(
        &shell.run(&["wallet", "key", "rotate", "operator"]),
        4,
        "it is an operator key",
    );
    refused(
        &shell.run(&["wallet", "key", "rotate", "bobb"]),
        1,
        "did you mean bob?",
    );
}

/// Checks that an interrupted rotation resumes. It is interrupted once after creating the new key,
/// and once after updating the ledger.
pub(crate) fn interrupted_rotation_resumes(shell: &Shell, mesh: &TestMesh) {
    let layout = mesh.layout();
    let text = fs::read_to_string(layout.passphrase_file()).unwrap();
    let store = Keystore::new(layout.keys_dir());
    let name = "bob".parse::<KeyName>().unwrap();
    let next = || {
        let lock = store.lock_rotation().unwrap();
        store
            .next(&lock, &name, &Passphrase::new(text.trim()).unwrap())
            .unwrap()
            .public()
    };
    let public = |row: &Value| row["public_key"].as_str().unwrap().to_owned();
    let waiting = next();
    // The old key still signs, with a warning about the unfinished rotation.
    let sent = shell.run(&["wallet", "send", "1", "alice", "--key", "bob"]);
    assert!(
        sent.code == Some(0) && sent.stderr.contains("wallet key rotate bob"),
        "{sent:?}"
    );
    let lock = store.lock_rotation().unwrap();
    refused(
        &shell.run(&["wallet", "key", "rotate", "bob"]),
        1,
        "another process",
    );
    drop(lock);
    let done = json(shell, &["wallet", "key", "rotate", "bob"]);
    assert_eq!(
        public(&done),
        hex::encode(waiting),
        "the key that was made is the one that is used"
    );
    assert!(done["height"].is_u64(), "{done}");

    let told = next();
    let rotate = RotateKey::Account(KeyPolicy::single(PublicKey(told)));
    let opened = store
        .unlock(&name, &Passphrase::new(text.trim()).unwrap())
        .unwrap();
    let key = mesh30k_ledger::keys::SecretKey::from_seed(*opened.seed());
    let wallet =
        mesh30k_client::wallet::Wallet::of_account(mesh.api(2), key, opened.account()).unwrap();
    let row = wallet
        .execute(Operation::RotateKey(rotate), DUE_MAX)
        .unwrap();
    mesh30k_tests::wait::wait_until("node 1 knows", DUE_MAX, || {
        let height = mesh.height(1);
        if Some(height) >= row.height {
            Ok(())
        } else {
            Err(height.to_string())
        }
    });
    refused(
        &shell.run(&["wallet", "send", "1", "alice", "--key", "bob"]),
        4,
        "wallet key rotate bob",
    );
    let done = json(shell, &["wallet", "key", "rotate", "bob"]);
    assert_eq!(
        (public(&done), &done["height"]),
        (hex::encode(told), &Value::Null),
        "the rotation is submitted once"
    );
    json(shell, &["wallet", "send", "1", "alice", "--key", "bob"]);
    assert_eq!(
        store
            .list()
            .unwrap()
            .iter()
            .filter(|entry| entry.name.as_str().starts_with("bob"))
            .count(),
        3
    );
}
