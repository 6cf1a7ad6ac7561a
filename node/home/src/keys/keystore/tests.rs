//! Tests for creating, listing and unlocking keys.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;

use super::*;

fn name(text: &str) -> KeyName {
    text.parse().unwrap()
}

fn phrase(text: &str) -> Passphrase {
    Passphrase::new(text).unwrap()
}

fn keystore() -> (tempfile::TempDir, Keystore) {
    let dir = tempfile::tempdir().unwrap();
    let store = Keystore::new(dir.path().join("keys"));
    (dir, store)
}

#[test]
fn unlock_needs_passphrase_but_list_does_not() {
    let (_dir, store) = keystore();
    assert_eq!(store.list().unwrap(), []);
    let made = store
        .create(
            &name("alice"),
            &phrase("correct horse"),
            Kdf::local_testnet(),
        )
        .unwrap();
    store
        .create(
            &name("bob"),
            &phrase("battery staple"),
            Kdf::local_testnet(),
        )
        .unwrap();
    let opened = store
        .unlock(&name("alice"), &phrase("correct horse"))
        .unwrap();
    assert_eq!(
        (opened.seed(), opened.public()),
        (made.seed(), made.public())
    );
    let public = ed25519_dalek::SigningKey::from_bytes(opened.seed())
        .verifying_key()
        .to_bytes();
    assert_eq!(public, opened.public());
    let listed: Vec<_> = store
        .list()
        .unwrap()
        .into_iter()
        .map(|entry| entry.name.to_string())
        .collect();
    assert_eq!(listed, ["alice", "bob"]);
    assert_eq!(
        store.show(&name("alice")).unwrap().public().unwrap().0,
        made.public()
    );
}

#[test]
fn key_file_is_private_and_encrypted() {
    let (_dir, store) = keystore();
    let made = store
        .create(
            &name("alice"),
            &phrase("correct horse"),
            Kdf::local_testnet(),
        )
        .unwrap();
    let path = store.show(&name("alice")).unwrap().path;
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let text = fs::read_to_string(&path).unwrap();
    assert!(!text.contains(&hex::encode(made.seed())));
    assert!(text.contains(&hex::encode(made.public())));
    assert!(!format!("{made:?} {:?}", phrase("secret words")).contains("secret words"));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(matches!(
        store.show(&name("alice")),
        Err(KeystoreError::Exposed { mode: 0o644, .. })
    ));
}

#[test]
fn wrong_passphrase_error_names_key_and_file() {
    let (_dir, store) = keystore();
    store
        .create(
            &name("alice"),
            &phrase("correct horse"),
            Kdf::local_testnet(),
        )
        .unwrap();
    let error = store
        .unlock(&name("alice"), &phrase("wrong horse"))
        .unwrap_err();
    let path = store.show(&name("alice")).unwrap().path;
    assert_eq!(
        error.to_string(),
        format!("wrong passphrase for key alice ({})", path.display())
    );
}

#[test]
fn existing_key_is_never_overwritten() {
    let (_dir, store) = keystore();
    let first = store
        .create(&name("alice"), &phrase("one"), Kdf::local_testnet())
        .unwrap();
    let again = store.create(&name("alice"), &phrase("two"), Kdf::local_testnet());
    assert!(matches!(again, Err(KeystoreError::Exists { .. })));
    assert_eq!(
        store.unlock(&name("alice"), &phrase("one")).unwrap().seed(),
        first.seed()
    );
}

#[test]
fn missing_key_error_suggests_nearest_name() {
    let (_dir, store) = keystore();
    store
        .create(&name("operator"), &phrase("one"), Kdf::local_testnet())
        .unwrap();
    let error = store
        .unlock(&name("operater"), &phrase("one"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("no key named operater") && error.ends_with("did you mean operator?"),
        "{error}"
    );
    assert!(
        !store
            .show(&name("zoe"))
            .unwrap_err()
            .to_string()
            .contains("did you mean")
    );
}

#[test]
fn unsafe_key_names_are_rejected() {
    let long = "a".repeat(65);
    for bad in [
        "", "..", "../x", "a/b", "Alice", "-a", "_a", "a b", "a.key", "ä", "a\0", &long,
    ] {
        assert!(
            matches!(bad.parse::<KeyName>(), Err(KeystoreError::BadName { .. })),
            "{bad:?}"
        );
    }
    assert_eq!(name("a-1_b").as_str(), "a-1_b");
}

/// Changing any single hex digit in the file causes a format error or an authentication failure.
#[test]
fn modified_key_file_is_rejected() {
    let (_dir, store) = keystore();
    store
        .create(&name("alice"), &phrase("one"), Kdf::local_testnet())
        .unwrap();
    let path = store.show(&name("alice")).unwrap().path;
    let text = fs::read_to_string(&path).unwrap();
    let mut changed = 0;
    for (at, old) in text.char_indices().filter(|(_, c)| c.is_ascii_hexdigit()) {
        let new = if old == '1' { '2' } else { '1' };
        let damaged = format!("{}{new}{}", &text[..at], &text[at + 1..]);
        // Skip changes to the memory cost. A higher cost can be valid and would make the test slow.
        // A higher version has its own test.
        if damaged.contains("\"memory_kib\": 64") && !damaged.contains("\"version\": 2") {
            fs::write(&path, &damaged).unwrap();
            let refused = store.unlock(&name("alice"), &phrase("one")).unwrap_err();
            let expected = matches!(
                refused,
                KeystoreError::Damaged { .. } | KeystoreError::WrongPassphrase { .. }
            );
            assert!(expected, "{refused}");
            changed += 1;
        }
    }
    assert!(changed > 200);
    for cut in [0, 1, text.len() / 2] {
        fs::write(&path, &text[..cut]).unwrap();
        assert!(matches!(store.list(), Err(KeystoreError::Damaged { .. })));
    }
}

#[test]
fn newer_entry_is_not_reported_as_damage() {
    let (_dir, store) = keystore();
    let policy = KeyPolicy::single(PublicKey([1; 32]));
    let account = policy.account();
    let path = store
        .add_reference(&name("cold"), KeyKind::WatchOnly, policy, account)
        .unwrap()
        .path;
    assert!(
        fs::read_to_string(&path)
            .unwrap()
            .contains("\"version\": 1")
    );
    fs::write(&path, r#"{"version": 2, "hardware": "token"}"#).unwrap();
    assert!(matches!(
        store.show(&name("cold")),
        Err(KeystoreError::Newer {
            found: 2,
            supported: 1,
            ..
        })
    ));
}

#[test]
fn excessive_kdf_memory_is_rejected() {
    let (_dir, store) = keystore();
    store
        .create(&name("alice"), &phrase("one"), Kdf::local_testnet())
        .unwrap();
    let path = store.show(&name("alice")).unwrap().path;
    let text = fs::read_to_string(&path)
        .unwrap()
        .replace("\"memory_kib\": 64", "\"memory_kib\": 4294967295");
    fs::write(&path, text).unwrap();
    assert!(matches!(
        store.unlock(&name("alice"), &phrase("one")),
        Err(KeystoreError::Damaged { .. })
    ));
}

#[test]
fn standard_kdf_parameters_are_recorded() {
    let (_dir, store) = keystore();
    store
        .import(
            &name("alice"),
            &[7; 32],
            None,
            &phrase("one"),
            Kdf::standard(),
        )
        .unwrap();
    let text = fs::read_to_string(store.show(&name("alice")).unwrap().path).unwrap();
    let json: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        json["kdf"],
        serde_json::json!({"memory_kib": 19_456, "passes": 2, "lanes": 1})
    );
    assert_eq!(
        store.unlock(&name("alice"), &phrase("one")).unwrap().seed(),
        &[7; 32]
    );
}

#[test]
fn passphrase_file_takes_precedence_over_variable() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("phrase");
    fs::write(&file, "from file\nsecond line\n").unwrap();
    let found = Passphrase::find(Some(&file), Some("from variable".to_owned()))
        .unwrap()
        .unwrap();
    assert_eq!(found.as_bytes(), b"from file");
    fs::write(&file, "\u{feff}from Windows\r\n").unwrap();
    assert_eq!(
        Passphrase::from_file(&file).unwrap().as_bytes(),
        b"from Windows"
    );
    fs::write(&file, b"\xff\xfe\xe9\0 \0\r\0\n\0").unwrap();
    assert_eq!(
        Passphrase::from_file(&file).unwrap().as_bytes(),
        "é ".as_bytes()
    );
    let found = Passphrase::find(None, Some("from variable".to_owned()))
        .unwrap()
        .unwrap();
    assert_eq!(found.as_bytes(), b"from variable");
    assert!(Passphrase::find(None, None).unwrap().is_none());
    assert!(Passphrase::new("").is_err());
    assert!(Passphrase::new("x".repeat(1_025)).is_err());
    fs::write(&file, "\n").unwrap();
    assert!(Passphrase::from_file(&file).is_err());
}

#[test]
fn reference_is_listed_but_cannot_be_unlocked_or_overwrite_a_key() {
    let (_dir, store) = keystore();
    let one = KeyPolicy::single(PublicKey([1; 32]));
    let two = KeyPolicy::new(2, [[1; 32], [2; 32]].map(PublicKey).into());
    let add = |text, kind, policy: &KeyPolicy| {
        store.add_reference(&name(text), kind, policy.clone(), policy.account())
    };
    let added = [
        add("cold", KeyKind::WatchOnly, &one).unwrap(),
        add("team", KeyKind::Multisig, &two).unwrap(),
    ];
    assert_eq!(store.list().unwrap(), added);
    assert!(added[0].public().is_ok() && added[1].public().is_err());
    let unlocked = store.unlock(&name("cold"), &phrase("any passphrase"));
    assert!(matches!(
        unlocked,
        Err(KeystoreError::NoSecret {
            kind: KeyKind::WatchOnly,
            ..
        })
    ));
    assert!(matches!(
        add("cold", KeyKind::SshAgent, &one),
        Err(KeystoreError::Exists { .. })
    ));
    assert!(matches!(
        add("other", KeyKind::SshAgent, &two),
        Err(KeystoreError::Damaged { .. })
    ));
}
