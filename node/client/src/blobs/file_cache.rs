//! A cache of the hashes of a project's files, so that a command reads only those that have changed.
//!
//! Like git's index, it maps a [`FileVersion`] to a hash. It also keeps *answers*: what a caller has
//! computed from some content, such as whether it has a private key. An answer is stored under the
//! hash of its question and the hash of that content, so it is never stale.
//!
//! A cache file that is missing, damaged or from another release is an empty cache.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, Metadata};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::version::FileVersion;
use mesh30k_platform::files::{Access, AtomicFile};
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;

/// The checksum covers this, so a change makes all cache files invalid.
const FORMAT: &str = "mesh30k file cache v1";
/// Maximum size of a cache file. It is enough for the largest listing that a job can have.
const BYTES_MAX: u64 = 128 << 20;
/// A cache keeps this many files that its last command has not used. It prefers large ones.
const UNUSED_FILES_MAX: usize = 1_000;
/// Reading fewer files and bytes again costs less than saving the cache.
const SAVED_FILES_MIN: usize = 16;
const SAVED_BYTES_MIN: u64 = 256 << 10;

/// What is known about local files. Clones share the same state. The default cache keeps nothing.
#[derive(Clone, Default)]
pub struct FileCache(Option<Arc<Mutex<State>>>);

#[derive(Default, BorshSerialize, BorshDeserialize)]
struct State {
    /// By device and inode.
    files: BTreeMap<(u64, u64), KnownFile>,
    /// By question and subject.
    answers: BTreeMap<Hash, BTreeMap<Hash, Answer>>,
    /// The number and the total size of the files and answers that were added since loading.
    #[borsh(skip)]
    added: (usize, u64),
}

#[derive(BorshSerialize, BorshDeserialize)]
struct KnownFile {
    content: BlobRef,
    modified_ns: i128,
    changed_ns: i128,
    #[borsh(skip)]
    is_used: bool,
}

#[derive(BorshSerialize, BorshDeserialize)]
struct Answer {
    bytes: Vec<u8>,
    #[borsh(skip)]
    is_used: bool,
}

impl fmt::Debug for FileCache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("FileCache")
    }
}

impl FileCache {
    /// Returns the cache that was saved at `path`, or an empty one.
    pub fn load(path: &Path) -> Self {
        Self(Some(Arc::new(Mutex::new(
            State::read(path).unwrap_or_default(),
        ))))
    }

    /// Returns whether so much was read that [`Self::save`] shortens the next command.
    pub fn is_worth_saving(&self) -> bool {
        self.0.as_ref().is_some_and(|state| {
            let (count, bytes) = state.lock().added;
            count >= SAVED_FILES_MIN || bytes >= SAVED_BYTES_MIN
        })
    }

    /// Writes what this command has used to a file that only the user can read.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or would be too large.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let Some(state) = &self.0 else {
            return Ok(());
        };
        let mut state = state.lock();
        state.remove_unused();
        let body = borsh::to_vec(&*state)?;
        if (body.len() + size_of::<Hash>()) as u64 > BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let file = AtomicFile::begin(path, Access::Owner)?;
        file.file().write_all(checksum(&body).as_bytes())?;
        file.file().write_all(&body)?;
        file.replace_unsynced()
    }

    /// Returns the content of the file that has this `metadata`, if it is known.
    pub(super) fn content(&self, metadata: &Metadata) -> Option<BlobRef> {
        let version = FileVersion::of(metadata);
        let mut state = self.0.as_ref()?.lock();
        let known = state.files.get_mut(&(version.device, version.inode))?;
        if (known.content.size, known.modified_ns, known.changed_ns)
            != (version.size, version.modified_ns, version.changed_ns)
        {
            return None;
        }
        known.is_used = true;
        Some(known.content)
    }

    /// Calls `hash`, which reads all of `file`. Keeps the result if the next change of the file will
    /// show in its `metadata`.
    pub(super) fn learn(
        &self,
        file: &File,
        metadata: &Metadata,
        hash: impl FnOnce(&File) -> io::Result<BlobRef>,
    ) -> io::Result<BlobRef> {
        let version = FileVersion::of(metadata);
        let state = self.0.as_ref().filter(|_| version.is_settled(file));
        let content = hash(file)?;
        if let Some(state) = state {
            let known = KnownFile {
                content,
                modified_ns: version.modified_ns,
                changed_ns: version.changed_ns,
                is_used: true,
            };
            let mut state = state.lock();
            state.files.insert((version.device, version.inode), known);
            state.count_addition(content.size);
        }
        Ok(content)
    }

    /// Returns what `answer` makes of the content of a small file. It reads the file only if that is
    /// not known. `question` must identify the function and all its other inputs.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn examine(
        &self,
        path: &Path,
        metadata: &Metadata,
        question: Hash,
        answer: impl FnOnce(&[u8]) -> Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let content = self.content(metadata);
        if let Some(known) = content.and_then(|content| self.recall(question, content.hash)) {
            return Ok(known);
        }

        let file = File::open(path)?;
        let mut bytes = Vec::new();
        let content = self.learn(&file, &file.metadata()?, |mut file| {
            file.read_to_end(&mut bytes)?;
            Ok(BlobRef::of(&bytes))
        })?;
        let answer = answer(&bytes);
        self.remember(question, content.hash, &answer);
        Ok(answer)
    }

    /// Returns what [`Self::remember`] has stored.
    pub fn recall(&self, question: Hash, subject: Hash) -> Option<Vec<u8>> {
        let mut state = self.0.as_ref()?.lock();
        let answer = state.answers.get_mut(&question)?.get_mut(&subject)?;
        answer.is_used = true;
        Some(answer.bytes.clone())
    }

    /// Stores an answer that depends only on `question` and on the content with the hash `subject`.
    pub fn remember(&self, question: Hash, subject: Hash, answer: &[u8]) {
        let Some(state) = &self.0 else { return };
        let stored = Answer {
            bytes: answer.to_vec(),
            is_used: true,
        };
        let mut state = state.lock();
        let answers = state.answers.entry(question).or_default();
        if answers.insert(subject, stored).is_none() {
            state.count_addition(answer.len() as u64);
        }
    }
}

impl State {
    fn read(path: &Path) -> Option<Self> {
        let file = File::open(path).ok()?;
        let mut bytes = Vec::with_capacity(file.metadata().ok()?.len().min(BYTES_MAX) as usize);
        file.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let (stated, body) = bytes.split_first_chunk()?;
        if checksum(body) != Hash(*stated) {
            return None;
        }
        borsh::from_slice(body).ok()
    }

    const fn count_addition(&mut self, bytes: u64) {
        self.added = (self.added.0 + 1, self.added.1.saturating_add(bytes));
    }

    fn remove_unused(&mut self) {
        let mut unused = Vec::from_iter(self.files.extract_if(.., |_, file| !file.is_used));
        unused.sort_by_key(|(_, file)| Reverse(file.content.size));
        self.files.extend(unused.into_iter().take(UNUSED_FILES_MAX));

        for answers in self.answers.values_mut() {
            answers.retain(|_, answer| answer.is_used);
        }
        self.answers.retain(|_, answers| !answers.is_empty());
    }
}

fn checksum(body: &[u8]) -> Hash {
    Hash::derive(FORMAT, &[body])
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};
    use std::path::PathBuf;
    use std::time::Duration;

    use mesh30k_platform::files::version::has_reliable_change_times;

    use super::*;

    /// A file, and a cache that every use loads and saves, as a command does.
    struct Project {
        _dir: tempfile::TempDir,
        file: PathBuf,
        cache: PathBuf,
        reads: Cell<u32>,
    }

    impl Project {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("file"), "0").unwrap();
            Self {
                file: dir.path().join("file"),
                cache: dir.path().join("cache"),
                reads: Cell::new(0),
                _dir: dir,
            }
        }

        fn read(&self) -> Vec<u8> {
            let cache = FileCache::load(&self.cache);
            let metadata = self.file.metadata().unwrap();
            let content = cache.examine(&self.file, &metadata, Hash::ZERO, |bytes| {
                self.reads.update(|reads| reads + 1);
                bytes.to_vec()
            });
            cache.save(&self.cache).unwrap();
            content.unwrap()
        }

        /// Waits until the file can be cached. Returns `false` if its file system never allows that.
        fn settle(&self) -> bool {
            let file = File::open(&self.file).unwrap();
            let is_reliable = has_reliable_change_times(&file);
            while is_reliable && !FileVersion::of(&file.metadata().unwrap()).is_settled(&file) {
                std::thread::sleep(Duration::from_millis(1));
            }
            is_reliable
        }
    }

    #[test]
    fn unchanged_file_is_read_once_unless_the_cache_is_damaged() {
        let project = Project::new();
        let is_reliable = project.settle();
        assert_eq!([project.read(), project.read()], [b"0", b"0"]);
        assert_eq!(project.reads.get(), if is_reliable { 1 } else { 2 });
        assert_eq!(project.cache.metadata().unwrap().mode() & 0o777, 0o600);

        let intact = fs::read(&project.cache).unwrap();
        for position in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[position] ^= 1;
            for damaged in [&flipped, &intact[..position]] {
                fs::write(&project.cache, damaged).unwrap();
                project.reads.set(0);
                assert_eq!((project.read(), project.reads.get()), (b"0".into(), 1));
            }
        }
    }

    #[test]
    fn edit_that_keeps_size_and_time_is_noticed() {
        let project = Project::new();
        let modified = project.file.metadata().unwrap().modified().unwrap();
        for number in 0..200_u8 {
            let file = File::options().write(true).open(&project.file).unwrap();
            file.write_all_at(&[number], 0).unwrap();
            file.set_modified(modified).unwrap();
            drop(file);
            // The other edits follow each other within one tick of the clock.
            if number % 20 == 0 {
                project.settle();
            }
            assert_eq!(project.read(), [number]);
        }
    }

    #[test]
    fn second_write_through_a_mapping_is_noticed() {
        let project = Project::new();
        let script = "import mmap, sys, time
file = open(sys.argv[1], 'r+b'); mapping = mmap.mmap(file.fileno(), 0); file.close()
while byte := sys.stdin.buffer.read(1):
    mapping[:1] = byte; time.sleep(0.03); print(flush=True)";
        let mut python = std::process::Command::new("python3")
            .args(["-Sc", script])
            .arg(&project.file)
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        for byte in [b"1", b"2"] {
            python.stdin.as_mut().unwrap().write_all(byte).unwrap();
            let stdout = python.stdout.as_mut().unwrap();
            stdout.read_exact(&mut [0]).unwrap();
            assert_eq!(project.read(), byte);
        }
        assert!(python.wait().unwrap().success());
    }

    #[test]
    fn answers_that_a_command_has_not_used_are_dropped() {
        let project = Project::new();
        let subjects = [Hash::of(b"used"), Hash::of(b"unused")];
        let cache = FileCache::load(&project.cache);
        for subject in subjects {
            cache.remember(Hash::ZERO, subject, b"yes");
        }
        cache.save(&project.cache).unwrap();

        let cache = FileCache::load(&project.cache);
        cache.recall(Hash::ZERO, subjects[0]).unwrap();
        cache.save(&project.cache).unwrap();
        let cache = FileCache::load(&project.cache);
        let answers = subjects.map(|subject| cache.recall(Hash::ZERO, subject));
        assert_eq!(answers, [Some(b"yes".to_vec()), None]);
    }
}
