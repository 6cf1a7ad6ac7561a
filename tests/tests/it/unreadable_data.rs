//! A node keeps the data that it cannot read, and a restore refuses a ledger that does not open.

use std::fs::{self, File};
use std::path::Path;

use mesh30k_home::keys::keystore::{SealedError, SealedReader, SealedWriter};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Height;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::member::Member;

const LEDGER_COPY: &str = "spare.d/ledger";

/// Returns a copy of a ledger that has intact checksums, but lacks the state that it announces.
fn hollow_copy() -> Vec<u8> {
    let mut copy = Vec::new();
    let mut writer = SealedWriter::new(&mut copy, None).unwrap();
    writer.push(&encode(&Height(7))).unwrap();
    writer.finish().unwrap();
    copy
}

/// Rewrites a backup with a [`hollow_copy`] in place of its ledger, which is its last file.
fn hollow_out(backup: &Path) {
    let bytes = fs::read(backup).unwrap();
    let mut reader = SealedReader::open(bytes.as_slice(), || Err(SealedError::Damaged)).unwrap();
    let mut writer = SealedWriter::new(File::create(backup).unwrap(), None).unwrap();
    loop {
        let record = reader.next_record().unwrap().unwrap();
        writer.push(&record).unwrap();
        if record == format!("f{LEDGER_COPY}").as_bytes() {
            break;
        }
    }
    writer
        .push(&[b"c".to_vec(), hollow_copy()].concat())
        .unwrap();
    writer.finish().unwrap();
}

fn damage_database(dir: &Path, mark: &str) {
    fs::write(dir.join("db/CURRENT"), mark).unwrap();
}

#[test]
fn unreadable_data_stays_and_doctor_names_it() {
    let mut ana = Member::init("ana");
    let dir = ana.dir();
    ana.shell.run_ok("node backup --out ana.backup");
    ana.node.take().unwrap().interrupt();

    // A backup that might lack an agent's state is an error.
    let checkpoint = dir.join("checkpoints/held/7");
    fs::create_dir_all(&checkpoint).unwrap();
    let refused = ana.shell.run(&["node", "backup", "--out", "partial"]);
    assert!(
        refused.code == Some(1) && unwrapped(&refused.stderr).contains("the state of the agents"),
        "{refused:?}"
    );
    fs::remove_dir(&checkpoint).unwrap();

    for mark in ["first", "second"] {
        damage_database(&dir, mark);
        fs::write(dir.join("signlog"), mark).unwrap();
        ana.resume();
        ana.prints("doctor", "runs version");
        ana.node.take().unwrap().interrupt();
    }
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    let kept = [
        "db.damaged/CURRENT",
        "signlog.damaged",
        "db.2.damaged/CURRENT",
        "signlog.2.damaged",
    ];
    assert_eq!(kept.map(read), ["first", "first", "second", "second"]);

    // Without a usable copy, the node moves nothing, and exits with the code that ends a restart
    // loop.
    damage_database(&dir, "third");
    fs::write(dir.join(LEDGER_COPY), hollow_copy()).unwrap();
    let refused = ana.shell.run(&["join"]);
    assert!(
        refused.code == Some(4) && unwrapped(&refused.stderr).contains("mesh30k node restore"),
        "{refused:?}"
    );
    assert_eq!(read("db/CURRENT"), "third");
    assert!(!dir.join("db.new").exists());

    let doctor = ana.shell.run(&["doctor", "--json"]).stdout;
    assert_eq!(doctor.matches("was set aside").count(), 4, "{doctor}");
    for words in [
        "/db.damaged (",
        "/db.2.damaged (",
        "/signlog.2.damaged (6 B)",
    ] {
        assert!(doctor.contains(words), "{doctor}");
    }

    let home = ana.shell.home();
    hollow_out(&home.join("ana.backup"));
    let restore = "node restore ana.backup --keep all --dir new/node";
    let refused = ana.shell.run(&Vec::from_iter(restore.split(' ')));
    assert!(
        refused.code == Some(1) && unwrapped(&refused.stderr).contains("its ledger does not open"),
        "{refused:?}"
    );
    assert!(!home.join("new").exists());
}
