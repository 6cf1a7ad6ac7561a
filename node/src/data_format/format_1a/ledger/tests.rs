use std::collections::BTreeMap;
use std::io::BufReader;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use borsh::BorshDeserialize as _;
use mesh30k_chain::database::LedgerImage;
use mesh30k_consensus::storage::{KvStore, RocksStore, Table, WriteBatch, abort_on_fatal};
use mesh30k_home::config::{Layers, datadir};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Tip;
use mesh30k_ledger::rejection::{Missing, Rejection};
use mesh30k_ledger::types::{Hash, Uftns};
use tempfile::TempDir;

use super::operation::OldRejection;
use super::*;
use crate::data_format::{self, FormatError, State};

/// The founder's home in the launched network of a release. That of layout 1a has a schedule, a
/// stream and locked payments.
struct Founder(TempDir);

impl Founder {
    fn of(release: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let archive = format!("../tests/fixtures/{release}/network.tar.gz");
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "--strip-components=1", "-xzf", &archive]);
        tar.arg("-C").arg(home.path()).arg("fay");
        assert!(tar.status().unwrap().success());
        Self(home)
    }

    fn dir(&self) -> PathBuf {
        self.0.path().join("data/mesh30k/harbour-testnet")
    }

    fn migrate(&self) -> Result<(), FormatError> {
        let lock = datadir::lock(&self.dir()).unwrap();
        data_format::recognise(&self.dir())?;
        data_format::migrate(&self.dir(), &lock, &|_| {})
    }

    fn database_tip(&self) -> Tip {
        let scratch = tempfile::tempdir().unwrap();
        query::tip(
            LedgerImage::take(&self.dir(), scratch.path())
                .unwrap()
                .state(),
        )
        .unwrap()
    }

    fn copy_tip(&self) -> Tip {
        let scratch = tempfile::tempdir().unwrap();
        let image = LedgerImage::of_backup(&self.dir(), scratch.path()).unwrap();
        query::tip(image.state()).unwrap()
    }

    /// Damages each table file of the database.
    fn damage_database(&self) {
        for (path, mut bytes) in files(&self.dir().join("db")) {
            if path.extension().is_some_and(|it| it == "sst") {
                bytes[10] ^= 1;
                fs::write(path, bytes).unwrap();
            }
        }
    }

    fn assert_refused_untouched(&self, cause: &str) {
        let before = files(&self.dir());
        let error = self.migrate().unwrap_err();
        assert!(error.is_permanent(), "{error:?}");
        assert!(format!("{error:?}").contains(cause), "{error:?}");
        assert!(files(&self.dir()) == before);
    }
}

/// Returns the content of all files except the lock.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with("lock") {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn database_copy_and_export_of_one_block_convert_to_one_state() {
    let fay = Founder::of("0.1a");
    fay.migrate().unwrap();
    let tip = fay.database_tip();
    assert_eq!(fay.copy_tip(), tip);

    let damaged = Founder::of("0.1a");
    damaged.damage_database();
    let database = files(&damaged.dir().join("db"));
    damaged.migrate().unwrap();
    assert_eq!(damaged.copy_tip(), tip);
    assert!(files(&damaged.dir().join("db")) == database);

    let new = Founder::of("0.1a");
    fs::remove_dir_all(new.dir().join("db")).unwrap();
    fs::remove_file(new.dir().join("db_made")).unwrap();
    let config = Layers::new().file(&new.dir().join("node.toml")).unwrap();
    let export = fs::File::open(new.0.path().join("ledger.jsonl")).unwrap();
    export::import(&config.finish().unwrap(), BufReader::new(export)).unwrap();
    assert_eq!(new.database_tip(), tip);
}

#[test]
fn conversion_keeps_the_supply_and_tells_the_owner() {
    let fay = Founder::of("0.1a");
    let export = fs::read_to_string(fay.0.path().join("ledger.jsonl")).unwrap();
    let globals = export.lines().find(|it| it.contains(r#""kind":"globals""#));
    let globals: serde_json::Value = serde_json::from_str(globals.unwrap()).unwrap();
    let old = |name: &str| Uftns(globals["record"]["totals"][name].as_u64().unwrap());

    fay.migrate().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let image = LedgerImage::take(&fay.dir(), scratch.path()).unwrap();
    let new = query::totals(image.state()).unwrap();
    assert_eq!((new.minted, new.burned), (old("minted"), old("burned")));
    assert!(new.is_conserved());
    // Alice's schedule held 15 FTNS, and Max's locked payments 250,101 uFTNS.
    assert_eq!(new.balances.0 - old("balances").0, 15_250_101);

    let told = fs::read_to_string(fay.dir().join("migration-2.txt")).unwrap();
    assert!(told.contains("got 15.000000 FTNS back"), "{told}");
    assert!(told.contains("received 0.250101 FTNS"), "{told}");
}

#[test]
fn second_layout_changes_only_its_number() {
    let fay = Founder::of("0.1");
    let data = |mut files: BTreeMap<PathBuf, Vec<u8>>| {
        files.retain(|path, _| !path.to_string_lossy().contains(data_format::MARKER_PREFIX));
        files
    };
    let before = data(files(&fay.dir()));
    fay.migrate().unwrap();
    assert_eq!(data_format::inspect(&fay.dir()).unwrap(), State::Current);
    assert!(data(files(&fay.dir())) == before);
}

#[test]
fn unknown_layout_is_refused_untouched() {
    let fay = Founder::of("0.1");
    let database = RocksStore::open(&fay.dir().join("db"), abort_on_fatal()).unwrap();
    let kv: Arc<dyn KvStore> = Arc::new(database);
    let mut globals = kv.get(Table::State, keys::GLOBALS).unwrap().unwrap();
    globals.push(0);
    let mut batch = WriteBatch::new();
    batch.put(Table::State, keys::GLOBALS, globals);
    kv.write(&batch).unwrap();
    drop(kv);

    fay.assert_refused_untouched("no release has written");
}

#[test]
fn damaged_ledger_without_an_intact_copy_is_refused_untouched() {
    let fay = Founder::of("0.1a");
    fay.damage_database();
    let copy = fay.dir().join(LEDGER_COPY_FILE);
    let intact = fs::read(&copy).unwrap();
    fs::write(&copy, &intact[..intact.len() / 2]).unwrap();
    fay.assert_refused_untouched("Damage");

    fs::write(&copy, intact).unwrap();
    fay.migrate().unwrap();
}

#[test]
fn removed_rejections_are_read_to_their_end() {
    let kept = Rejection::Unknown(Missing::Listing(Hash([7; 32])));
    let unknown_schedule = [[58, 13].as_slice(), &[7; 32]].concat();
    let bytes = [&unknown_schedule, [104].as_slice(), &encode(&kept), &[9]].concat();

    let mut rest = bytes.as_slice();
    let mut next_code = || match OldRejection::deserialize(&mut rest).unwrap() {
        OldRejection::Kept(rejection) => format!("kept {}", rejection == kept),
        OldRejection::Removed { code } => code,
    };
    assert_eq!(
        [next_code(), next_code(), next_code()],
        ["unknown", "treasury_stream", "kept true"]
    );
    assert_eq!(rest, [9]);
}
