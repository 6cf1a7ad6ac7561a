//! Replays the fuzz corpus as an ordinary test, without instrumentation or libFuzzer, and the wire
//! fixtures of every release.

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_fuzz::samples::{Explorer, Message, Sample};
use mesh30k_fuzz::targets::ALL;
use mesh30k_fuzz::wire::messages;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus");
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures");
/// The wire fixtures, within the folder of a release.
const WIRE: &str = "wire/messages.txt";
const RELEASE: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR")
);
const WIRE_HEADER: &str = "# Written by `make wire-fixtures`: the inputs of tests/fuzz/corpus that \
    are messages, and samples from\n\
    # tests/fuzz/src/samples.rs. Each line has a message, its bytes, and names of variants in it. \
    Never change a released line.\n";
/// The fixtures of 0.1 also have the messages of the lanes that carry one version, which bind no
/// later release. An answer's name starts with that of its table.
const UNSTABLE_IN_FIRST_RELEASE: [&str; 14] = [
    "BlobRequest",
    "ConflictRequest",
    "HealRequest",
    "ModelRequest",
    "ReplicaRequest",
    "TaskCall",
    "blob-request",
    "checkpoint-request",
    "conflict-error",
    "conflict-request",
    "heal-request",
    "job-frame",
    "model-request",
    "task-request",
];

fn entries(folder: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

#[test]
fn corpus_has_one_folder_per_target() {
    let expected: BTreeSet<PathBuf> = ALL
        .iter()
        .map(|(name, _)| Path::new(CORPUS).join(name))
        .collect();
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

/// Returns a line of the wire fixtures.
fn line(message: &Message, sample: &Sample) -> String {
    format!(
        "{} {} {}",
        message.name,
        hex::encode(&sample.bytes),
        sample.variants.join(" ")
    )
    .trim_end()
    .to_owned()
}

/// Returns the lines for every variant of every message.
fn lines_of_variants(messages: &[Message]) -> Vec<String> {
    let mut explorer = Explorer::default();
    let mut lines = Vec::new();
    for message in messages {
        lines.extend(
            explorer
                .samples(message)
                .iter()
                .map(|sample| line(message, sample)),
        );
    }
    lines
}

/// Returns whether a line still decodes, to the same variants, and is encoded as the same bytes
/// again.
fn is_understood(messages: &[Message], line: &str) -> bool {
    let mut words = line.split(' ');
    let name = words.next().unwrap();
    let bytes = hex::decode(words.next().unwrap_or_default()).unwrap();
    let read = messages
        .iter()
        .find(|message| message.name == name)
        .and_then(|message| (message.read)(&bytes));
    read.is_some_and(|(again, text)| again == bytes && words.all(|variant| text.contains(variant)))
}

/// Returns whether a line binds this release.
fn is_binding(line: &str) -> bool {
    let name = line.split([' ', ':']).next().unwrap();
    !line.starts_with('#') && !UNSTABLE_IN_FIRST_RELEASE.contains(&name)
}

/// Returns the binding lines of all releases. Each release has only the lines that it has added.
fn committed_lines() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for release in entries(Path::new(FIXTURES)) {
        let file = release.join(WIRE);
        if file.exists() {
            let text = fs::read_to_string(file).unwrap();
            lines.extend(text.lines().filter(|it| is_binding(it)).map(str::to_owned));
        }
    }
    lines
}

#[test]
fn wire_fixtures_of_every_release_are_understood() {
    assert!(
        Path::new(FIXTURES).join("0.1").join(WIRE).exists(),
        "the fixtures of 0.1 are missing"
    );
    let messages = messages();
    let mut broken = committed_lines();
    broken.retain(|line| !is_understood(&messages, line));
    assert!(
        broken.is_empty(),
        "these messages have changed; append a variant instead: {broken:#?}"
    );
}

#[test]
fn every_variant_has_a_wire_fixture() {
    if std::env::var_os("WRITE_WIRE_FIXTURES").is_some() {
        append_wire_fixtures(&missing_lines());
    }
    let missing = missing_lines();
    assert!(
        missing.is_empty(),
        "run `make wire-fixtures` to add these: {missing:#?}"
    );
}

/// Returns the required lines that no release has, each once.
fn missing_lines() -> Vec<String> {
    let mut known = committed_lines();
    let mut lines = required_lines();
    lines.retain(|line| known.insert(line.clone()));
    lines
}

/// Returns the lines for every variant, and for every corpus input that is a message.
fn required_lines() -> Vec<String> {
    let messages = messages();
    let mut lines = lines_of_variants(&messages);
    for path in entries(Path::new(CORPUS))
        .iter()
        .flat_map(|target| entries(target))
    {
        let input = fs::read(path).unwrap();
        // The first byte of many inputs selects their type.
        for bytes in [&input[..], input.get(1..).unwrap_or_default()] {
            let sample = Sample {
                bytes: bytes.to_vec(),
                variants: Vec::new(),
            };
            lines.extend(
                messages
                    .iter()
                    .map(|message| line(message, &sample))
                    .filter(|it| !bytes.is_empty() && is_understood(&messages, it)),
            );
        }
    }
    lines
}

/// Adds lines to this release's fixtures. It removes none, so it cannot hide a changed message.
fn append_wire_fixtures(lines: &[String]) {
    let file = Path::new(FIXTURES).join(RELEASE).join(WIRE);
    let mut text = if file.exists() {
        fs::read_to_string(&file).unwrap()
    } else {
        WIRE_HEADER.to_owned()
    };
    for line in lines {
        text.push_str(line);
        text.push('\n');
    }
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
enum Colour {
    Red,
    Blue(mesh30k_ledger::types::Region),
}

#[derive(Debug, BorshSerialize, BorshDeserialize)]
enum Released {
    Ping,
    Pong,
    Paint {
        name: mesh30k_ledger::types::MemberName,
        colours: Option<Vec<Colour>>,
    },
}

#[test]
fn wire_fixtures_find_nested_variants_and_detect_changes() {
    #[derive(Debug, BorshSerialize, BorshDeserialize)]
    enum Reordered {
        Pong,
        Ping,
    }
    #[derive(Debug, BorshSerialize, BorshDeserialize)]
    enum Widened {
        Ping(bool),
    }
    let released = [Message::borsh::<Released>("test")];
    let lines = lines_of_variants(&released);
    let expected = [
        "test 00 Ping",
        "test 01 Pong",
        "test 020100000061010100000000 Paint Red",
        "test 0201000000610101000000014445 Paint Blue",
    ];
    assert_eq!(lines, expected);
    assert!(lines.iter().all(|line| is_understood(&released, line)));
    assert!(!is_understood(
        &[Message::borsh::<Reordered>("test")],
        &lines[0]
    ));
    assert!(!is_understood(
        &[Message::borsh::<Widened>("test")],
        &lines[0]
    ));
}

#[test]
fn wire_fixtures_cover_tag_gaps_and_both_sides_of_a_result() {
    #[derive(Debug, BorshSerialize, BorshDeserialize)]
    #[borsh(use_discriminant = true)]
    enum Sparse {
        Low = 0,
        High = 200,
    }
    let lines = lines_of_variants(&[Message::borsh::<Result<bool, Sparse>>("test")]);
    assert_eq!(
        lines,
        ["test 0000 Err Low", "test 00c8 Err High", "test 0100 Ok"]
    );
}
