//! Replays the fuzz corpus as an ordinary test, without instrumentation or libFuzzer.

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use mesh30k_fuzz::targets::ALL;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");

fn entries(folder: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn corpus_has_one_folder_per_target() {
    let expected: BTreeSet<PathBuf> = ALL.iter().map(|(name, _)| Path::new(CORPUS).join(name)).collect();
    assert_eq!(entries(Path::new(CORPUS)), expected);
}

#[test]
fn every_corpus_input_passes_its_target() {
    let mut failed = Vec::new();
    for (name, target) in ALL {
        target(&[]);
        for path in entries(&Path::new(CORPUS).join(name)) {
            let input = fs::read(&path).unwrap();
            if catch_unwind(|| target(&input)).is_err() {
                failed.push(path);
            }
        }
    }
    assert!(failed.is_empty(), "these inputs panic: {failed:#?}");
}
