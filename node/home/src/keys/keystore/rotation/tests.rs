//! Crash-safety tests for key rotation. After a crash at any step, the old and new keys can still
//! be unlocked and the rotation can resume.

use std::fs;

use mesh30k_ledger::key_policy::KeyPolicy;

use crate::keys::keystore::*;

fn name(text: &str) -> KeyName {
    text.parse().unwrap()
}

fn phrase() -> Passphrase {
    Passphrase::new("correct horse").unwrap()
}

fn keystore() -> (tempfile::TempDir, Keystore) {
    let dir = tempfile::tempdir().unwrap();
    let store = Keystore::new(dir.path().join("keys"));
    store
        .create(&name("alice"), &phrase(), Kdf::local_testnet())
        .unwrap();
    (dir, store)
}

/// Returns the name and content of every file in a keystore.
fn files(store: &Keystore) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<(String, Vec<u8>)> = fs::read_dir(store.dir())
        .unwrap()
        .map(|entry| {
            let path = entry.unwrap().path();
            (
                path.file_name().unwrap().to_str().unwrap().to_owned(),
                fs::read(path).unwrap(),
            )
        })
        .collect();
    files.sort();
    files
}

/// Returns the public keys of all keys that can be unlocked, including alice's pending key.
fn opened(store: &Keystore) -> Vec<[u8; 32]> {
    let lock = store.lock_rotation().unwrap();
    let mut found: Vec<[u8; 32]> = store
        .list()
        .unwrap()
        .iter()
        .map(|entry| store.unlock(&entry.name, &phrase()).unwrap().public())
        .collect();
    if store.waiting(&name("alice")).unwrap().is_some() {
        found.push(
            store
                .next(&lock, &name("alice"), &phrase())
                .unwrap()
                .public(),
        );
    }
    found
}

#[test]
fn rotation_keeps_name_account_and_old_key() {
    let (_dir, store) = keystore();
    let first = store.show(&name("alice")).unwrap();
    assert_eq!(
        first.account,
        KeyPolicy::single(first.public().unwrap()).account()
    );
    let lock = store.lock_rotation().unwrap();
    assert!(store.waiting(&name("alice")).unwrap().is_none());
    assert!(
        matches!(
            store.promote_next(&lock, &name("alice")),
            Err(KeystoreError::NotFound { .. })
        ),
        "nothing waits"
    );
    let next = store.next(&lock, &name("alice"), &phrase()).unwrap();
    assert_eq!(
        store.list().unwrap(),
        std::slice::from_ref(&first),
        "a key that waits is none yet"
    );
    assert_eq!(
        store
            .next(&lock, &name("alice"), &phrase())
            .unwrap()
            .public(),
        next.public(),
        "made once"
    );
    let old = store.promote_next(&lock, &name("alice")).unwrap();
    assert_eq!(
        old.to_string(),
        format!("alice-was-{}", hex::encode(&first.public().unwrap().0[..4]))
    );
    let now = store.unlock(&name("alice"), &phrase()).unwrap();
    assert_eq!(
        (now.public(), now.account()),
        (next.public(), first.account)
    );
    assert_eq!(
        store.unlock(&old, &phrase()).unwrap().public(),
        first.public().unwrap().0
    );
    // A second rotation also keeps the original account.
    let third = store.next(&lock, &name("alice"), &phrase()).unwrap();
    store.promote_next(&lock, &name("alice")).unwrap();
    let now = store.show(&name("alice")).unwrap();
    assert_eq!(
        (now.public().unwrap().0, now.account),
        (third.public(), first.account)
    );
    assert_eq!(store.list().unwrap().len(), 3);
}

#[test]
fn interrupted_rotation_loses_nothing_and_resumes() {
    let (_dir, store) = keystore();
    let first = store.show(&name("alice")).unwrap().public().unwrap().0;
    // Interrupted while writing the new key: the partial temporary file is ignored.
    fs::write(
        store.dir().join("alice.next-key.json.0011223344556677"),
        "{\"version\":",
    )
    .unwrap();
    assert_eq!(opened(&store), [first]);
    // Interrupted after creating the new key. The ledger may or may not have registered it.
    let lock = store.lock_rotation().unwrap();
    let next = store
        .next(&lock, &name("alice"), &phrase())
        .unwrap()
        .public();
    drop(lock);
    assert_eq!(opened(&store), [first, next]);
    // Interrupted after linking the old key under its archive name.
    let old = format!("alice-was-{}.key.json", hex::encode(&first[..4]));
    fs::hard_link(store.dir().join("alice.key.json"), store.dir().join(&old)).unwrap();
    assert_eq!(opened(&store), [first, first, next]);
    let lock = store.lock_rotation().unwrap();
    store.promote_next(&lock, &name("alice")).unwrap();
    drop(lock);
    // Interrupted after the last step. The name `alice` refers to the new key, and no key is
    // pending.
    assert_eq!(opened(&store), [next, first]);
    assert_eq!(
        store.show(&name("alice")).unwrap().public().unwrap().0,
        next
    );
    let names: Vec<String> = files(&store).into_iter().map(|(name, _)| name).collect();
    assert_eq!(
        names,
        [
            old.as_str(),
            "alice.key.json",
            "alice.next-key.json.0011223344556677"
        ]
    );
}

#[test]
fn failed_rotation_attempts_change_no_files() {
    let (_dir, store) = keystore();
    let before = files(&store);
    let lock = store.lock_rotation().unwrap();
    let wrong = store.next(&lock, &name("alice"), &Passphrase::new("wrong").unwrap());
    assert!(matches!(wrong, Err(KeystoreError::WrongPassphrase { .. })));
    assert!(matches!(
        store.next(&lock, &name("bob"), &phrase()),
        Err(KeystoreError::NotFound { .. })
    ));
    assert!(matches!(
        store.lock_rotation(),
        Err(KeystoreError::Busy { .. })
    ));
    assert_eq!(files(&store), before);
    drop(lock);
    assert!(store.lock_rotation().is_ok());
}

#[test]
fn tampering_with_account_field_is_detected() {
    let (_dir, store) = keystore();
    let lock = store.lock_rotation().unwrap();
    store.next(&lock, &name("alice"), &phrase()).unwrap();
    store.promote_next(&lock, &name("alice")).unwrap();
    let entry = store.show(&name("alice")).unwrap();
    let other = mesh30k_ledger::types::AccountId([9; 20]);
    let text = fs::read_to_string(&entry.path).unwrap();
    for changed in [
        text.replace(&entry.account.to_string(), &other.to_string()),
        text.replace(&format!(",\n  \"account\": \"{}\"", entry.account), ""),
    ] {
        assert_ne!(changed, text);
        fs::write(&entry.path, changed).unwrap();
        assert!(matches!(
            store.unlock(&name("alice"), &phrase()),
            Err(KeystoreError::WrongPassphrase { .. })
        ));
    }
}

#[test]
fn rotated_key_keeps_its_account_in_a_phrase_and_under_a_new_passphrase() {
    let (_dir, store) = keystore();
    let alice = name("alice");
    let lock = store.lock_rotation().unwrap();
    let first = store.unlock(&alice, &phrase()).unwrap();
    assert_eq!(RecoveryPhrase::of(&first).unwrap().account(), None);

    let new = Passphrase::new("battery staple").unwrap();
    store.next(&lock, &alice, &phrase()).unwrap();
    let refused = store.change_passphrase(&lock, &first, &new, Kdf::local_testnet());
    assert!(matches!(refused, Err(KeystoreError::Rotating { .. })));

    store.promote_next(&lock, &alice).unwrap();
    let second = store.unlock(&alice, &phrase()).unwrap();
    store
        .change_passphrase(&lock, &second, &new, Kdf::local_testnet())
        .unwrap();
    assert!(store.unlock(&alice, &phrase()).is_err());

    let text = RecoveryPhrase::of(&store.unlock(&alice, &new).unwrap())
        .unwrap()
        .to_text();
    let read = RecoveryPhrase::parse(&text).unwrap();
    assert_eq!(*read.seed(), *second.seed());
    assert_eq!(read.account(), Some(first.account()));
}

#[test]
fn removal_leaves_no_pending_key() {
    let (_dir, store) = keystore();
    let lock = store.lock_rotation().unwrap();
    store.next(&lock, &name("alice"), &phrase()).unwrap();
    store.remove(&lock, &name("alice")).unwrap();
    assert!(files(&store).is_empty());
}
