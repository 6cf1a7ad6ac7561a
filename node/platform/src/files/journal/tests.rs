use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

const FORMAT: Format = Format {
    name: "test",
    version: 1,
};

/// A journal file that tests tamper with.
struct Sample {
    _home: TempDir,
    path: PathBuf,
    records: Vec<String>,
    bytes: Vec<u8>,
}

impl Sample {
    fn of(records: Vec<String>) -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("journal");
        Journal::create(path.clone(), FORMAT, &records).unwrap();
        let bytes = fs::read(&path).unwrap();
        Self {
            _home: home,
            path,
            records,
            bytes,
        }
    }

    fn new() -> Self {
        Self::of(["first", "", "a\nb \u{e9}\0*J"].map(String::from).into())
    }

    fn open(&self, bytes: &[u8]) -> Result<(Journal<String>, Vec<String>), JournalError> {
        let file = File::options().write(true).open(&self.path).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        file.set_len(bytes.len() as u64).unwrap();
        let opened = Journal::open(self.path.clone(), FORMAT);
        assert_eq!(
            fs::read(&self.path).unwrap(),
            bytes,
            "opening must not change the file"
        );
        opened
    }

    /// Asserts that `bytes` yield exactly their complete records, and that an append continues
    /// after those.
    fn assert_recovers(&self, bytes: &[u8]) {
        let lines = bytes.iter().filter(|byte| **byte == b'\n').count();
        let mut expected = self.records[..lines.saturating_sub(1)].to_vec();
        let (mut journal, records) = self.open(bytes).unwrap();
        assert_eq!(records, expected);
        expected.push("new".to_owned());
        journal.append(&["new".to_owned()]).unwrap();
        assert_eq!(journal.bytes(), fs::metadata(&self.path).unwrap().len());
        assert_eq!(
            Journal::<String>::open(self.path.clone(), FORMAT)
                .unwrap()
                .1,
            expected
        );
    }
}

#[test]
fn cut_at_any_byte_yields_the_complete_records() {
    let sample = Sample::new();
    for length in 0..=sample.bytes.len() {
        sample.assert_recovers(&sample.bytes[..length]);
    }
}

#[test]
fn any_other_value_of_any_byte_is_refused() {
    let sample = Sample::new();
    for (index, original) in sample.bytes.iter().enumerate() {
        let line_start = sample.bytes[..index]
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |last| last + 1);
        for value in (0..=u8::MAX).filter(|value| value != original) {
            let mut changed = sample.bytes.clone();
            changed[index] = value;
            match sample.open(&changed) {
                Err(JournalError::OtherFormat { .. }) => assert_eq!(line_start, 0),
                Err(JournalError::Damaged { offset, .. }) => assert_eq!(offset, line_start as u64),
                other => panic!("byte {index} set to {value}: {other:?}"),
            }
        }
    }
}

#[test]
fn zeros_are_a_torn_tail_only_from_the_start_of_a_line_or_sector() {
    let sample = Sample::of(vec!["a".repeat(600)]);
    let zeroed_from = |start: usize| [&sample.bytes[..start], &[0; 4_096]].concat();
    sample.assert_recovers(&zeroed_from(sample.bytes.len()));
    sample.assert_recovers(&zeroed_from(512));
    assert!(sample.open(&zeroed_from(513)).is_err());
    assert!(
        sample
            .open(&[zeroed_from(512), b"a".to_vec()].concat())
            .is_err()
    );
}

#[test]
fn zeroed_newline_at_a_sector_start_is_refused() {
    let empty_bytes = Sample::of(vec![String::new()]).bytes.len();
    let sample = Sample::of(vec!["a".repeat(513 - empty_bytes)]);
    assert_eq!(sample.bytes[512], b'\n');
    assert!(sample.open(&[&sample.bytes[..512], &[0]].concat()).is_err());
}

#[test]
fn missing_repeated_or_moved_lines_are_refused() {
    let sample = Sample::new();
    let lines: Vec<_> = sample
        .bytes
        .split_inclusive(|byte| *byte == b'\n')
        .collect();
    for order in [&[0, 1, 3][..], &[0, 2, 3], &[0, 1, 2, 3, 3], &[0, 2, 1, 3]] {
        let bytes: Vec<u8> = order
            .iter()
            .flat_map(|index| lines[*index])
            .copied()
            .collect();
        assert!(matches!(
            sample.open(&bytes),
            Err(JournalError::Damaged {
                damage: Damage::Checksum,
                ..
            })
        ));
    }
}

#[test]
fn failed_append_adds_nothing_and_later_appends_succeed() {
    let batch = ["lost".to_owned(), "also lost".to_owned()];
    let sample = Sample::new();
    for room in 0..80 {
        let (mut journal, mut expected) = sample.open(&sample.bytes).unwrap();
        let full_disk = |file: &File, bytes: &[u8], offset| {
            file.write_all_at(&bytes[..room.min(bytes.len())], offset)?;
            Err(io::ErrorKind::StorageFull.into())
        };
        journal.append_with(&batch, full_disk).unwrap_err();
        assert_eq!(fs::read(&sample.path).unwrap(), sample.bytes);
        journal.append(&["kept".to_owned()]).unwrap();
        expected.push("kept".to_owned());
        assert_eq!(
            Journal::<String>::open(sample.path.clone(), FORMAT)
                .unwrap()
                .1,
            expected
        );
    }
}

#[test]
fn other_versions_types_and_existing_files_are_refused() {
    let sample = Sample::new();
    let path = || sample.path.clone();
    let newer = Format {
        version: 2,
        ..FORMAT
    };
    assert!(matches!(
        Journal::<String>::open(path(), newer),
        Err(JournalError::OtherFormat { .. })
    ));
    let other_type = Journal::<u8>::open(path(), FORMAT);
    assert!(matches!(
        other_type,
        Err(JournalError::Damaged {
            record: 1,
            damage: Damage::Undecodable(_),
            ..
        })
    ));
    Journal::<String>::create(path(), FORMAT, &[]).unwrap_err();
    assert_eq!(fs::read(path()).unwrap(), sample.bytes);
}

#[test]
fn oversized_record_is_refused() {
    let sample = Sample::new();
    let (mut journal, _) = sample.open(&sample.bytes).unwrap();
    assert!(matches!(
        journal.append(&["a".repeat(RECORD_BYTES_MAX)]),
        Err(JournalError::TooLarge { .. })
    ));
    assert_eq!(fs::read(&sample.path).unwrap(), sample.bytes);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_journal_survives_a_cut_and_refuses_a_change(
        records in prop::collection::vec("(?s).{0,200}", 0..6),
        place: prop::sample::Index,
        flipped_bits in 1..=u8::MAX,
    ) {
        let sample = Sample::of(records);
        let index = place.index(sample.bytes.len());
        sample.assert_recovers(&sample.bytes[..index]);
        let mut changed = sample.bytes.clone();
        changed[index] ^= flipped_bits;
        prop_assert!(sample.open(&changed).is_err());
    }
}
