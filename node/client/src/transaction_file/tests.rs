use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{RotateKey, Thaw, Transfer};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Scope, Uftns};

use super::*;
use crate::clock::wall_ms;

fn key(seed: u8) -> SigningKey {
    SecretKey::from_seed([seed; 32]).into()
}

fn publics(seeds: &[u8]) -> Vec<PublicKey> {
    seeds.iter().map(|seed| key(*seed).public()).collect()
}

/// Returns a file that is valid for an hour.
fn file(account: KeyPolicy, op: Operation) -> TransactionFile {
    let context = ChainContext {
        chain: ChainId::new("files").unwrap(),
        genesis: Hash::ZERO,
    };
    let tx = Transaction::new(
        &context,
        op.sender(account.account()),
        0,
        now().plus_ms(HOUR_MS),
        FEE_LIMIT_DEFAULT,
        op,
    );
    TransactionFile {
        signed: tx.sign(&[]),
        signers: account,
    }
}

fn now() -> TimeMs {
    TimeMs(wall_ms())
}

fn thaw(reason: &str) -> TransactionFile {
    let op = Operation::Thaw(Thaw {
        scope: Scope::Global,
        reason: reason.to_owned(),
    });
    file(KeyPolicy::new(2, publics(&[1, 2, 3])), op)
}

fn payment(memo: &str) -> TransactionFile {
    let op = Operation::Transfer(Transfer {
        to: AccountId([9; 20]),
        amount: Uftns::ftns(5),
        memo: memo.to_owned(),
    });
    file(KeyPolicy::new(2, publics(&[1, 2, 3])), op)
}

#[test]
fn each_key_counts_once() {
    for (mut file, steps) in [
        (payment(""), [(3, 1), (3, 1), (1, 0)]),
        (thaw("over"), [(2, 1), (2, 1), (3, 0)]),
    ] {
        for (seed, missing) in steps {
            assert_eq!(file.missing_with(Some(key(seed).public())), missing);
            file.sign(&key(seed)).unwrap();
            file = TransactionFile::parse(&file.text()).unwrap();
            assert_eq!(file.missing(), missing);
        }
    }
}

#[test]
fn no_changed_byte_of_a_signed_transaction_is_accepted() {
    let mut file = payment("rent");
    file.sign(&key(1)).unwrap();
    let text = file.text();
    let bytes = file.signed.to_bytes();
    for index in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[index] ^= 1;
        assert!(
            TransactionFile::parse(&text.replace(&hex::encode(&bytes), &hex::encode(changed)))
                .is_err(),
            "{index}"
        );
    }
}

#[test]
fn refuses_unneeded_keys_and_unsafe_terms() {
    let refusal = |mut file: TransactionFile, seed: u8, change: fn(&mut Transaction)| {
        change(&mut file.signed.tx);
        file.check_signer(&key(seed).public(), now())
            .unwrap_err()
            .to_string()
    };
    assert!(refusal(thaw("over"), 4, |_| {}).contains("not an operator key"));
    assert!(refusal(payment(""), 4, |_| {}).contains("does not control account"));
    assert!(refusal(thaw(""), 2, |_| {}).contains("the reason is 0 bytes"));
    assert!(
        refusal(thaw("over"), 2, |tx| tx.valid_until.0 += 73 * HOUR_MS)
            .contains("but the limit is")
    );
    assert!(refusal(payment(""), 2, |tx| tx.valid_until.0 -= 2 * HOUR_MS).contains("expired at"));
    assert!(refusal(payment(""), 2, |tx| tx.fee_limit.0 += 1).contains("fee limit"));
}

#[test]
fn description_escapes_text_and_shows_every_field() {
    assert_eq!(
        payment("a\nPay 1\u{1b}[2K").describe()[1..],
        ["  memo: a\\u000aPay 1\\u001b[2K"]
    );
    let new = KeyPolicy::single(key(7).public());
    let shown = file(new.clone(), Operation::RotateKey(RotateKey::Account(new)))
        .describe()
        .join("\n");
    assert!(
        shown.contains("account.threshold: 1") && shown.contains(&key(7).public().to_string()),
        "{shown}"
    );
}

#[test]
fn g4_second_file_with_the_same_nonce_gets_a_warning() {
    let home = tempfile::tempdir().unwrap();
    let files = OpenFiles::beside(home.path());
    let first = thaw("first").signed.tx;
    let mut second = thaw("second").signed.tx;
    assert!(
        files.remember(&first, "a.json").is_empty() && files.remember(&first, "a.json").is_empty()
    );
    assert!(
        files
            .remember(&payment("other account").signed.tx, "c.json")
            .is_empty()
    );
    let warnings = files.conflicts(&second);
    assert!(
        matches!(&warnings[..], [one] if one.contains("the thaw in a.json") && one.contains("--nonce 1"))
    );
    second.nonce = 1;
    assert!(files.conflicts(&second).is_empty());

    let expired = Transaction {
        nonce: 1,
        valid_until: TimeMs(1),
        ..first
    };
    assert!(
        files.remember(&expired, "old.json").is_empty()
            && files.remember(&second, "b.json").is_empty()
    );
    let is_kept = |tx: &Transaction| {
        home.path()
            .join(format!("open-files/{}.json", tx.id()))
            .exists()
    };
    assert!(!is_kept(&expired) && is_kept(&second));
}
