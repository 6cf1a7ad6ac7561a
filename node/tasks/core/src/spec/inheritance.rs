//! The files that a task inherits from its dependencies, which are the tasks that its option
//! `after` names.
//!
//! A task passes on what it has written, on top of what it has inherited itself. So the last task
//! of a chain sees the same files as the last command of a script. Each file has the time at which
//! its task started.

use std::collections::BTreeMap;
use std::path::Path;

use mesh30k_ledger::codec::encode;
use mesh30k_types::blob::{TREE_BYTES_MAX, TimedEntry, Tree, TreeEntry, TreeError, check_path};
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{OUT_DIR, Outputs};
use mesh30k_types::output::PathSample;

use crate::spec::TaskSpec;
use crate::spec::layout::PartDirs;

/// Where a dependency's `out/` appears if it has no output directory.
const DEFAULT_DIR: &str = "in/";

/// Why files cannot be inherited.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InheritanceError {
    #[error(
        "their listing has more than {TREE_BYTES_MAX} bytes; write fewer files, or pack them with \
         tar"
    )]
    TooMany,
    #[error("several parts wrote {0:?}; give each part's files their own names")]
    Collision(String),
    #[error(transparent)]
    Tree(#[from] TreeError),
}

/// One part's version of a path.
struct Version {
    /// The path in the part's own directory.
    own: String,
    may_share: bool,
    entry: TreeEntry,
}

/// Collects what the parts of one task have written.
pub struct WrittenFiles<'a> {
    spec: &'a TaskSpec,
    out_dir: String,
    /// The versions of each shared path.
    versions: BTreeMap<String, Vec<Version>>,
    bytes: usize,
}

impl From<InheritanceError> for Failure {
    fn from(error: InheritanceError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// Returns where later tasks find the `out/` of a task with these directories. As with `--mount`, a
/// directory below the working directory keeps its path, and any other its last name. The result is
/// a prefix for a relative path.
pub fn inherited_out_dir(output_dir: Option<&str>, work_dir: Option<&str>) -> String {
    let output_dir = Path::new(output_dir.unwrap_or_default());
    let below = work_dir.and_then(|work_dir| output_dir.strip_prefix(work_dir).ok());
    if below == Some(Path::new("")) {
        return String::new();
    }

    let mut paths = below
        .into_iter()
        .chain(output_dir.file_name().map(Path::new))
        .filter_map(Path::to_str);
    let is_usable = |path: &&str| check_path(path).is_ok() && !Path::new(path).starts_with(OUT_DIR);
    paths
        .find(is_usable)
        .map_or_else(|| DEFAULT_DIR.to_owned(), |path| format!("{path}/"))
}

impl<'a> WrittenFiles<'a> {
    /// Starts without files.
    pub fn new(spec: &'a TaskSpec) -> Self {
        let out_dir = inherited_out_dir(
            spec.options.output_dir.as_deref(),
            spec.options.work_dir.as_deref(),
        );
        Self {
            spec,
            out_dir,
            versions: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Adds an entry of a part's archive.
    ///
    /// # Errors
    /// Fails as soon as the entries exceed one listing.
    pub fn add(&mut self, part: u32, path: &str, entry: TreeEntry) -> Result<(), InheritanceError> {
        let dirs = self.dirs_of(part);
        let below_out = match self.spec.program.outputs() {
            Outputs::OutDir => Some(path),
            Outputs::Changes => path
                .strip_prefix(OUT_DIR)
                .and_then(|rest| rest.strip_prefix('/')),
            Outputs::Project => None,
        };
        let shared = match below_out {
            Some(path) => [&self.out_dir, &dirs.shared, path].concat(),
            None => path.to_owned(),
        };
        let (parent, inner) = match below_out {
            Some(path) => (self.out_dir.clone(), path),
            None => self.split_at_output(path, &dirs),
        };
        let own = [&parent, &dirs.own, inner].concat();

        add_listing_bytes(&mut self.bytes, &own, &entry)?;
        self.versions.entry(shared).or_default().push(Version {
            own,
            may_share: dirs.may_share(inner),
            entry,
        });
        Ok(())
    }

    fn dirs_of(&self, part: u32) -> PartDirs {
        let options = &self.spec.options;
        match self.spec.parts.get(part as usize) {
            Some(it) if options.all && !options.compare => PartDirs::of_member(part, &it.name),
            Some(it) => PartDirs::of_row(part, &it.name, &it.values, &options.key_columns),
            None => PartDirs::new(part, ""),
        }
    }

    /// Returns the parent of the part's own directory for a file outside `out/`, and the file's
    /// path in that directory.
    fn split_at_output<'p>(&self, path: &'p str, dirs: &PartDirs) -> (String, &'p str) {
        let program = &self.spec.program;
        let start = program.start_dir().map(|dir| format!("{dir}/"));
        let start = start.unwrap_or_default();
        let Some(below_start) = path.strip_prefix(&start) else {
            return (String::new(), path);
        };

        // With `--project`, `--out` receives all files of a row.
        let is_saved = dirs.is_row()
            && program.outputs() == Outputs::Project
            && self.spec.options.output_dir.is_some();
        match below_start.strip_prefix(&self.out_dir) {
            Some(inner) => (start + &self.out_dir, inner),
            None if is_saved => (start + &self.out_dir, below_start),
            None => (String::new(), path),
        }
    }

    /// Returns what the task passes on, and the paths that several parts have written.
    ///
    /// # Errors
    /// Fails if two files need the same path, or if there are too many.
    pub fn on_top_of(
        self,
        inherited: &Tree,
        started_ns: i64,
    ) -> Result<(Tree, PathSample), InheritanceError> {
        let unchanged = inherited
            .timed_entries()
            .filter(|(path, _)| !self.versions.contains_key(*path));
        let mut entries: BTreeMap<_, _> = unchanged
            .map(|(path, entry)| (path.to_owned(), entry))
            .collect();

        // The clock may have been set back since the dependencies started.
        let earlier = inherited.timed_entries().filter_map(|(_, (_, time))| time);
        let time = earlier
            .map(|time| time.saturating_add(1))
            .fold(started_ns, i64::max);

        // A path that one part has written keeps its name, if the layout allows it. Otherwise each
        // version gets its own path.
        let mut separated = PathSample::default();
        for (shared, mut versions) in self.versions {
            if versions
                .iter()
                .all(|it| it.may_share && it.entry == TreeEntry::Directory)
            {
                versions.truncate(1);
            }
            if versions.iter().any(|it| it.may_share) {
                match versions.as_mut_slice() {
                    [only] => only.own = shared,
                    _ => separated.add(&shared),
                }
            }

            for Version {
                own: path, entry, ..
            } in versions
            {
                if entries
                    .insert(path.clone(), (entry, Some(time)))
                    .is_some_and(|(_, other)| other == Some(time))
                {
                    return Err(InheritanceError::Collision(path));
                }
            }
        }

        Ok((tree_of(&entries)?, separated))
    }
}

/// Merges what two tasks pass on. If they differ in a file, the newer one wins, and its path is
/// added to `conflicts`.
///
/// # Errors
/// Fails if a path is a file in one tree and a directory in the other, or if there are too many
/// files.
pub fn merge(
    first: &Tree,
    second: &Tree,
    conflicts: &mut PathSample,
) -> Result<Tree, InheritanceError> {
    let mut entries = BTreeMap::<String, TimedEntry>::new();
    for (path, (entry, time)) in first.timed_entries().chain(second.timed_entries()) {
        if let Some((other, other_time)) = entries.get(path) {
            if *other != entry {
                conflicts.add(path);
            }
            if *other_time > time {
                continue;
            }
        }
        entries.insert(path.to_owned(), (entry, time));
    }
    tree_of(&entries)
}

fn tree_of(entries: &BTreeMap<String, TimedEntry>) -> Result<Tree, InheritanceError> {
    let mut bytes = size_of::<u32>();
    for (path, (entry, _)) in entries {
        add_listing_bytes(&mut bytes, path, entry)?;
    }
    Ok(Tree::with_times(entries)?)
}

/// Adds an entry and its time to the size of a listing.
fn add_listing_bytes(
    bytes: &mut usize,
    path: &str,
    entry: &TreeEntry,
) -> Result<(), InheritanceError> {
    *bytes = bytes.saturating_add(encode(&(path, entry, Some(0_i64))).len());
    if *bytes > TREE_BYTES_MAX {
        Err(InheritanceError::TooMany)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_types::blob::BlobRef;

    use super::*;
    use crate::record::tests::submission;
    use crate::spec::{NativeProgram, Program};

    fn spec() -> TaskSpec {
        let program = Program::Native(NativeProgram {
            outputs: Outputs::Changes,
            ..NativeProgram::default()
        });
        TaskSpec {
            program,
            parts: Vec::new(),
            ..submission().spec
        }
    }

    /// Returns what a task passes on whose parts write `content` to one path each.
    fn passed_on(
        inherited: &Tree,
        paths: &[&str],
        content: &[u8],
    ) -> Result<(Tree, PathSample), InheritanceError> {
        let spec = spec();
        let mut written = WrittenFiles::new(&spec);
        for (part, path) in (0..).zip(paths) {
            written.add(part, path, TreeEntry::File(BlobRef::of(content)))?;
        }
        written.on_top_of(inherited, 0)
    }

    #[test]
    fn out_appears_where_the_user_has_saved_it() {
        let dirs = [
            Some("/w/a/b/"),
            Some("/x/y"),
            Some("/w/../z"),
            Some("/w/out"),
            None,
            Some("/w"),
        ];
        assert_eq!(
            dirs.map(|dir| inherited_out_dir(dir, Some("/w"))),
            ["a/b/", "y/", "z/", "in/", "in/", ""]
        );
    }

    #[test]
    fn parts_never_replace_each_others_files() {
        let (tree, separated) =
            passed_on(&Tree::default(), &["out/x", "out/x", "out/y", "z"], b"").unwrap();
        assert!(
            tree.files()
                .map(|(path, _)| path)
                .eq(["in/part-0/x", "in/part-1/x", "in/y", "z"])
        );
        assert_eq!(separated.to_string(), "in/x");
        let forged = passed_on(&tree, &["x", "x", "part-0/x"], b"");
        assert_eq!(
            forged,
            Err(InheritanceError::Collision("part-0/x".to_owned()))
        );
    }

    #[test]
    fn lone_row_passes_on_its_files_as_out_saves_them() {
        for (outputs, start_dir, path, expected) in [
            (Outputs::Changes, None, "out/x", "results/part-7/x"),
            (Outputs::Changes, None, "out/7.txt", "results/7.txt"),
            (Outputs::Project, None, "x", "results/part-7/x"),
            (Outputs::Project, None, "results/x", "results/part-7/x"),
            (Outputs::Project, Some("a"), "a/x", "a/results/part-7/x"),
        ] {
            let mut spec = submission().spec;
            spec.program = Program::Native(NativeProgram {
                outputs,
                start_dir: start_dir.map(str::to_owned),
                ..NativeProgram::default()
            });
            spec.options.output_dir = Some("/w/results".to_owned());
            spec.options.key_columns = vec![0];
            spec.parts[0].name = "7".to_owned();
            spec.parts[0].values = vec!["7".to_owned()];

            let mut written = WrittenFiles::new(&spec);
            written
                .add(0, path, TreeEntry::File(BlobRef::of(b"")))
                .unwrap();
            let (tree, separated) = written.on_top_of(&Tree::default(), 0).unwrap();
            assert_eq!(Vec::from_iter(tree.files().map(|it| it.0)), [expected]);
            assert_eq!(separated.count(), 0);
        }
    }

    #[test]
    fn later_version_wins_in_a_diamond_whatever_the_clock_says() {
        let top = passed_on(&Tree::default(), &["kept", "x"], b"old")
            .unwrap()
            .0;
        let left = passed_on(&top, &["x"], b"new").unwrap().0;
        let right = passed_on(&top, &["y"], b"new").unwrap().0;
        for (first, second) in [(&left, &right), (&right, &left)] {
            let mut conflicts = PathSample::default();
            let expected = [("kept", b"old"), ("x", b"new"), ("y", b"new")]
                .map(|(path, it)| (path, BlobRef::of(it)));
            assert!(
                merge(first, second, &mut conflicts)
                    .unwrap()
                    .files()
                    .eq(expected)
            );
            assert_eq!(conflicts.to_string(), "x");
        }
    }

    #[test]
    fn listing_is_bounded() {
        let long = "a".repeat(1_000);
        assert_eq!(
            passed_on(&Tree::default(), &vec![long.as_str(); 17_000], b""),
            Err(InheritanceError::TooMany)
        );
    }
}
