//! Tests of host calls without WebAssembly: a fuzzer, and a comparison with the host's own file
//! system.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::job::{ENGINE_VERSION, Job, Limits, Mount};
use mesh30k_types::output::{Exit, OutputIndex};
use proptest::prelude::*;

use super::abi::{self, Errno};
use super::functions::FUNCTIONS;
use super::*;

const QUOTA_BYTES: u64 = 20_000;
const FUEL: u64 = 1_000_000_000;
/// The addresses of a call's result, its `iovec`, its two strings and its buffer.
const RESULT: u64 = 0;
const IOVEC: u64 = 64;
const FIRST: u64 = 128;
const SECOND: u64 = 512;
const BUFFER: u64 = 1_024;

struct Program {
    wasi: Wasi,
    memory: Vec<u8>,
    fuel_left: u64,
}

fn job(blob: BlobRef) -> Job {
    Job {
        engine: ENGINE_VERSION,
        module: blob,
        args: vec!["program".into()],
        env: BTreeMap::from([("A".into(), "b".into())]),
        stdin: blob,
        mounts: vec![Mount {
            path: "/in".into(),
            tree: blob,
        }],
        limits: Limits {
            fuel: FUEL,
            memory_bytes: 0,
            output_bytes: QUOTA_BYTES,
        },
    }
}

impl Program {
    fn new() -> Self {
        let mut file = tempfile::tempfile().unwrap();
        let blob = BlobRef::of(b"input");
        file.write_all(b"input").unwrap();
        let tree = Tree::new(BTreeMap::from([("a".into(), TreeEntry::File(blob))])).unwrap();
        let wasi = Wasi::new(&job(blob), &[tree], BTreeMap::from([(blob.hash, file)])).unwrap();
        Self {
            wasi,
            memory: vec![0; 4_096],
            fuel_left: FUEL,
        }
    }

    fn try_call(&mut self, name: &str, given: &[u64]) -> Result<u16, Halt> {
        let mut args = Args::default();
        args[..given.len()].copy_from_slice(given);
        self.wasi.call(
            Function::find(NAMESPACE, name).unwrap(),
            &mut self.memory,
            args,
            &mut self.fuel_left,
        )
    }

    fn call(&mut self, name: &str, args: &[u64]) -> bool {
        self.try_call(name, args).unwrap() == 0
    }

    /// Stores bytes and returns their length.
    fn put(&mut self, address: u64, bytes: impl AsRef<[u8]>) -> u64 {
        self.memory[address as usize..][..bytes.as_ref().len()].copy_from_slice(bytes.as_ref());
        bytes.as_ref().len() as u64
    }

    fn get(&mut self, address: u64, length: u64) -> u64 {
        memory::Memory(&mut self.memory)
            .read_int(address, length)
            .unwrap()
    }

    fn on_path(&mut self, name: &str, path: &str) -> bool {
        let length = self.put(FIRST, path);
        self.call(name, &[3, FIRST, length])
    }

    fn open(&mut self, path: &str, oflags: u64, rights: u64) -> Option<u64> {
        let length = self.put(FIRST, path);
        self.call(
            "path_open",
            &[3, 0, FIRST, length, oflags, rights, 0, 0, RESULT],
        )
        .then(|| self.get(RESULT, 4))
    }

    fn create(&mut self, path: &str) -> Option<u64> {
        self.open(path, abi::OFLAGS_CREAT, abi::RIGHTS_FD_WRITE)
    }

    fn rename(&mut self, from: &str, to: &str) -> bool {
        let lengths = (self.put(FIRST, from), self.put(SECOND, to));
        self.call("path_rename", &[3, FIRST, lengths.0, 3, SECOND, lengths.1])
    }

    fn output(&self) -> (Exit, BTreeMap<String, Vec<u8>>) {
        let mut bytes = Vec::new();
        self.wasi.archive(Exit::Code(0)).write(&mut bytes).unwrap();
        let mut rest = bytes.as_slice();
        let index = OutputIndex::read(&mut rest).unwrap();
        let mut take = |size: u64| rest.split_off(..size as usize).unwrap().to_vec();
        take(index.stdout_bytes + index.stderr_bytes);
        let files = index
            .files
            .into_iter()
            .map(|(path, size)| (path, take(size)))
            .collect();
        assert!(rest.is_empty());
        (index.exit, files)
    }
}

/// Mostly plausible descriptors, lengths and addresses, so that calls get past their first check.
fn argument() -> impl Strategy<Value = u64> {
    let edges = [
        4_095,
        4_096,
        u32::MAX.into(),
        1 << 31,
        i64::MAX as u64,
        1 << 63,
        u64::MAX,
    ];
    prop_oneof![
        8 => 0..8_u64,
        4 => prop::sample::select(vec![IOVEC, FIRST, SECOND, BUFFER, abi::RIGHTS_FD_WRITE | abi::RIGHTS_FD_READ]),
        1 => 0..5_000_u64,
        1 => prop::sample::select(edges.to_vec()),
        1 => any::<u64>(),
    ]
}

fn files_on_host(dir: &Path, prefix: &str) -> BTreeMap<String, Vec<u8>> {
    let files = fs::read_dir(dir)
        .unwrap()
        .map(Result::unwrap)
        .flat_map(|entry| {
            let name = format!("{prefix}{}", entry.file_name().display());
            match fs::read(entry.path()) {
                Ok(bytes) => BTreeMap::from([(name, bytes)]),
                Err(_) => files_on_host(&entry.path(), &format!("{name}/")),
            }
        });
    files.collect()
}

proptest! {
    /// No call panics or blames the host, every call costs fuel, and the quota stays exact.
    #[test]
    fn random_calls_keep_invariants(
        calls in prop::collection::vec(
            (0..FUNCTIONS.len(), prop::array::uniform9(argument()), "(out/|tmp/|in/)?[ab./]{1,6}", any::<bool>()),
            0..300,
        ),
    ) {
        let mut program = Program::new();
        let initial_nodes = program.wasi.fs.node_count();
        program.on_path("path_create_directory", "out/b");
        program.create("out/a").and(program.open("out", 0, 0)).and(program.open("in/a", 0, 0)).unwrap();
        for (index, mut args, path, is_path_valid) in calls {
            let function = &FUNCTIONS[index];
            for (arg, kind) in args.iter_mut().zip(function.params.chars()) {
                *arg &= if kind == 'i' { u32::MAX.into() } else { u64::MAX };
            }
            program.memory.copy_within(FIRST as usize..SECOND as usize, SECOND as usize);
            program.put(IOVEC, (BUFFER | args[8] << 32).to_le_bytes());
            let length = program.put(FIRST, path);
            if is_path_valid && function.name.starts_with("path_") {
                let at = if function.name.contains("open") || function.name.contains("filestat") { 2 } else { 1 };
                args[0] = 3;
                args[at] = FIRST;
                args[at + 1] = length;
                if function.name == "path_rename" {
                    args[3] = 3;
                    args[4] = SECOND;
                }
            }
            let before = program.fuel_left;
            let result = program.try_call(function.name, &args);
            prop_assert!(!matches!(result, Err(Halt::Failed(_))), "{result:?}");
            prop_assert!(program.fuel_left < before || before == 0);
            let (used, free) = program.wasi.fs.audit(initial_nodes);
            prop_assert_eq!(used + free, QUOTA_BYTES);
        }
        program.output();
    }

    #[test]
    fn file_operations_match_the_host(
        steps in prop::collection::vec((0..6_u8, "[ab](/[ab]){0,2}", "[ab](/[ab]){0,2}", 0..40_u64), 0..60),
    ) {
        let mut program = Program::new();
        let host = tempfile::tempdir().unwrap();
        for (kind, name, other, number) in steps {
            let path = format!("out/{name}");
            let host_path = host.path().join(&name);
            let (ours, theirs) = match kind {
                0 => (program.on_path("path_create_directory", &path), fs::create_dir(host_path)),
                1 => (program.on_path("path_remove_directory", &path), fs::remove_dir(host_path)),
                2 => (program.on_path("path_unlink_file", &path), fs::remove_file(host_path)),
                3 => (program.rename(&path, &format!("out/{other}")), fs::rename(host_path, host.path().join(other))),
                _ => {
                    let length = program.put(BUFFER, &other);
                    program.put(IOVEC, (BUFFER | length << 32).to_le_bytes());
                    let ours = program.create(&path).is_some_and(|fd| match kind {
                        4 => program.call("fd_pwrite", &[fd, IOVEC, 1, number, RESULT]),
                        _ => program.call("fd_filestat_set_size", &[fd, number]),
                    } && program.call("fd_close", &[fd]));
                    let file = fs::File::options().write(true).create(true).truncate(false).open(host_path);
                    (ours, file.and_then(|file| match kind {
                        4 => file.write_all_at(other.as_bytes(), number),
                        _ => file.set_len(number),
                    }))
                }
            };
            prop_assert_eq!(ours, theirs.is_ok(), "{} {} {:?}", kind, name, theirs);
        }
        prop_assert_eq!(program.output().1, files_on_host(host.path(), ""));
    }
}

#[test]
fn listing_survives_removal_of_listed_entries() {
    let mut program = Program::new();
    for name in ["d", "a", "c", "b"] {
        program.create(&format!("tmp/{name}")).unwrap();
    }
    let dir = program.open("tmp", 0, 0).unwrap();
    let mut cookie = 2;
    let mut listed = String::new();
    // The buffer holds one entry and part of the next.
    while program.call("fd_readdir", &[dir, BUFFER, 30, cookie, RESULT])
        && program.get(RESULT, 4) > 0
    {
        let name = char::from(program.memory[BUFFER as usize + 24]);
        assert!(program.on_path("path_unlink_file", &format!("tmp/{name}")));
        listed.push(name);
        cookie = program.get(BUFFER, 8);
    }
    assert_eq!(listed, "abcd");
}

#[test]
fn mount_with_a_link_is_refused() {
    let blob = BlobRef::of(b"");
    let files = BTreeMap::from([(blob.hash, tempfile::tempfile().unwrap())]);
    let tree = Tree::new(BTreeMap::from([("a".into(), TreeEntry::Link("b".into()))])).unwrap();

    let refusal = format!("{:?}", Wasi::new(&job(blob), &[tree], files).err());
    assert!(refusal.contains("symbolic link"), "{refusal}");
}

#[test]
fn mounts_accept_new_entries_and_keep_their_own() {
    let mut program = Program::new();
    assert!(program.on_path("path_create_directory", "in/a.lock"));
    assert!(program.on_path("path_remove_directory", "in/a.lock"));
    program.create("new").unwrap();
    assert!(!program.rename("new", "in/a") && !program.rename("in/a", "in/b"));
    assert!(program.rename("new", "in/b"));
    assert_eq!(program.output(), (Exit::Code(0), BTreeMap::new()));
}

#[test]
fn removed_file_counts_until_closed() {
    let mut program = Program::new();
    let [first, second] = ["tmp/a", "tmp/b"].map(|path| program.create(path).unwrap());
    let fill =
        |program: &mut Program, fd| program.try_call("fd_allocate", &[fd, 0, QUOTA_BYTES * 2 / 3]);
    assert_eq!(fill(&mut program, first), Ok(0));
    assert!(program.on_path("path_unlink_file", "tmp/a"));
    assert_eq!(
        fill(&mut program, second),
        Err(Halt::Exit(Exit::OutputLimit))
    );
    assert!(program.call("fd_close", &[first]));
    assert_eq!(fill(&mut program, second), Ok(0));
}

#[test]
fn path_too_long_for_archive_is_output_limit() {
    let mut program = Program::new();
    let mut path = "out".to_owned();
    for _ in 0..5 {
        path = format!("{path}/{}", "x".repeat(250));
        assert!(program.on_path("path_create_directory", &path));
    }
    program.create(&format!("{path}/file")).unwrap();
    assert_eq!(program.output(), (Exit::OutputLimit, BTreeMap::new()));
}

#[test]
fn sleep_advances_only_the_virtual_clock() {
    const YEAR_NS: u64 = 365 * 86_400 * 1_000_000_000;
    let mut program = Program::new();
    program.put(FIRST + 24, YEAR_NS.to_le_bytes());
    assert!(program.call("poll_oneoff", &[FIRST, BUFFER, 1, RESULT]));
    assert!(program.call("clock_time_get", &[abi::CLOCK_MONOTONIC, 0, RESULT]));
    assert_eq!(
        program.get(RESULT, 8),
        YEAR_NS + (FUEL - program.fuel_left) / 4
    );
}

#[test]
fn descriptors_are_limited() {
    let mut program = Program::new();
    assert_eq!(
        std::iter::from_fn(|| program.open("in/a", 0, 0)).last(),
        Some(1_023)
    );
    assert_eq!(
        program.try_call("path_open", &[3, 0, FIRST, 4]),
        Ok(Errno::Mfile as u16)
    );
}
