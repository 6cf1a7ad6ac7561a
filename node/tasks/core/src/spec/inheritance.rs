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

/// The directories for the files of one part. Both are prefixes for a relative path.
pub struct PartDirs {
    /// For a path that only this part has written.
    pub shared: String,
    /// For a path that several parts have written.
    pub own: String,
}

/// Collects what the parts of one task have written.
pub struct WrittenFiles<'a> {
    spec: &'a TaskSpec,
    out_dir: String,
    /// The versions of each path, each with the path that it gets if there are several.
    versions: BTreeMap<String, Vec<(String, TreeEntry)>>,
    bytes: usize,
}

impl From<InheritanceError> for Failure {
    fn from(error: InheritanceError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl PartDirs {
    /// Returns the directories of a part. For example, the part `data/a.csv` has `data/` and
    /// `data/part-a.csv/`. A part whose name is not a relative path is identified by its index.
    pub fn new(part: u32, name: &str) -> Self {
        let name = if check_path(name).is_ok() { name } else { "" };
        let (shared, file) = name
            .rsplit_once('/')
            .map_or((String::new(), name), |(dir, file)| {
                (format!("{dir}/"), file)
            });
        // With its prefix, the label must fit the 255 bytes of a file name.
        let label = if (1..=250).contains(&file.len()) {
            file.to_owned()
        } else {
            part.to_string()
        };
        Self {
            own: format!("{shared}part-{label}/"),
            shared,
        }
    }

    /// A part of a task with `all` always has its own directory, which is named after its member.
    pub fn of_member(part: u32, name: &str) -> Self {
        let own = if check_path(name).is_ok() {
            format!("{name}/")
        } else {
            format!("part-{part}/")
        };
        Self {
            shared: own.clone(),
            own,
        }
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
        let name = self
            .spec
            .parts
            .get(part as usize)
            .map_or("", |part| &part.name);
        let dirs = if self.spec.options.all && !self.spec.options.compare {
            PartDirs::of_member(part, name)
        } else {
            PartDirs::new(part, name)
        };

        let below_out = match self.spec.program.outputs() {
            Outputs::OutDir => Some(path),
            Outputs::Changes => path
                .strip_prefix(OUT_DIR)
                .and_then(|rest| rest.strip_prefix('/')),
            Outputs::Project => None,
        };
        let (shared, own) = match (below_out, path.strip_prefix(&self.out_dir)) {
            (Some(path), _) => (
                [&self.out_dir, &dirs.shared, path].concat(),
                [&self.out_dir, &dirs.own, path].concat(),
            ),
            (None, Some(inner)) => (path.to_owned(), [&self.out_dir, &dirs.own, inner].concat()),
            (None, None) => (path.to_owned(), [&dirs.own, path].concat()),
        };

        add_listing_bytes(&mut self.bytes, &own, &entry)?;
        self.versions.entry(shared).or_default().push((own, entry));
        Ok(())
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

        // A path that one part has written keeps its name. If several have, each gets its own path.
        let mut separated = PathSample::default();
        for (shared, mut versions) in self.versions {
            if versions
                .iter()
                .all(|(_, entry)| *entry == TreeEntry::Directory)
            {
                versions.truncate(1);
            }
            match versions.as_mut_slice() {
                [(path, _)] => *path = shared,
                _ => separated.add(&shared),
            }

            for (path, entry) in versions {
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
