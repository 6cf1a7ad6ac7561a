//! The files of one model: its parts and its vision projector.
//!
//! A model with one file is stored as that blob. Any other is a directory, so that one hash names
//! all its files. The names in the directory are fixed, so the hash depends only on the content.

use std::collections::BTreeMap;

use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};

const STEM: &str = "model";
const PROJECTOR: &str = "mmproj.gguf";
/// Maximum size of a model's directory listing, in bytes. It is enough for about 1,900 parts.
pub const LISTING_BYTES_MAX: u64 = 128 << 10;

/// One value, such as a path or a blob, for each file of a model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSet<T> {
    /// In order. There is at least one.
    pub parts: Vec<T>,
    pub projector: Option<T>,
}

impl<T> FileSet<T> {
    /// Returns the parts, and then the projector.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.parts.iter().chain(&self.projector)
    }

    /// Returns whether the files are stored as a directory.
    pub fn is_directory(&self) -> bool {
        self.iter().count() > 1
    }

    /// Returns each file with its name in the directory. llama.cpp finds the other parts by the
    /// name of the first.
    pub fn named(&self) -> FileSet<(String, &T)> {
        FileSet {
            parts: part_names(STEM, self.parts.len())
                .into_iter()
                .zip(&self.parts)
                .collect(),
            projector: self
                .projector
                .as_ref()
                .map(|file| (PROJECTOR.to_owned(), file)),
        }
    }

    /// Converts each value.
    pub fn try_map<U, E>(
        &self,
        mut convert: impl FnMut(&T) -> Result<U, E>,
    ) -> Result<FileSet<U>, E> {
        let parts = self
            .parts
            .iter()
            .map(&mut convert)
            .collect::<Result<Vec<U>, E>>()?;
        let projector = self.projector.as_ref().map(convert).transpose()?;
        Ok(FileSet { parts, projector })
    }
}

impl FileSet<BlobRef> {
    /// Reads a directory's listing. Returns `None` unless `mesh30k model add` could have made it.
    pub fn of_directory(listing: &[u8]) -> Option<Self> {
        Self::from_tree(&Tree::from_bytes(listing).ok()?)
    }

    /// Returns the size of all files.
    pub fn size_bytes(&self) -> u64 {
        self.iter()
            .fold(0, |sum: u64, blob| sum.saturating_add(blob.size))
    }

    /// Returns the entries of the directory.
    pub fn entries(&self) -> BTreeMap<String, TreeEntry> {
        self.named()
            .iter()
            .map(|(name, blob)| (name.clone(), TreeEntry::File(**blob)))
            .collect()
    }

    /// Another account may have made the tree, so it must have exactly the expected names.
    fn from_tree(tree: &Tree) -> Option<Self> {
        let parts = tree
            .files()
            .filter(|(name, _)| *name != PROJECTOR)
            .map(|(_, blob)| blob)
            .collect();
        let projector = tree
            .files()
            .find(|(name, _)| *name == PROJECTOR)
            .map(|(_, blob)| blob);
        let files = Self { parts, projector };
        let is_expected = files.is_directory()
            && Tree::new(files.entries()).is_ok_and(|expected| expected == *tree);
        is_expected.then_some(files)
    }
}

/// Returns `NAME` and the number of parts for `NAME-00001-of-00003.gguf`.
fn split_name(path: &str) -> Option<(&str, usize)> {
    let (rest, count) = path.strip_suffix(".gguf")?.rsplit_once("-of-")?;
    let (stem, part) = rest.rsplit_once('-')?;
    let is_number =
        |text: &str| text.len() == 5 && text.bytes().all(|digit| digit.is_ascii_digit());
    let parts: usize = count.parse().ok()?;
    (is_number(part) && is_number(count) && parts > 0).then_some((stem, parts))
}

/// Returns a file's path without the number of its part and without `.gguf`.
pub fn stem(path: &str) -> &str {
    split_name(path).map_or_else(|| path.trim_end_matches(".gguf"), |(stem, _)| stem)
}

/// Returns the paths of all parts of the model to which `path` belongs.
pub fn parts_of(path: &str) -> Vec<String> {
    match split_name(path) {
        Some((stem, count @ 2..)) => part_names(stem, count),
        _ => vec![path.to_owned()],
    }
}

fn part_names(stem: &str, count: usize) -> Vec<String> {
    if count == 1 {
        return vec![format!("{stem}.gguf")];
    }
    (1..=count)
        .map(|part| format!("{stem}-{part:05}-of-{count:05}.gguf"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_names_all_parts() {
        assert_eq!(
            parts_of("Q8/m-00002-of-00002.gguf"),
            ["Q8/m-00001-of-00002.gguf", "Q8/m-00002-of-00002.gguf"]
        );
        assert_eq!(stem("Q8/m-00002-of-00002.gguf"), "Q8/m");
        for whole in [
            "m.gguf",
            "best-1-of-3.gguf",
            "m-00001-of-00001.gguf",
            "m-00001-of-00000.gguf",
        ] {
            assert_eq!(parts_of(whole), [whole]);
        }
    }

    #[test]
    fn directory_must_have_exactly_the_expected_names() {
        let read = |names: &str| {
            let entry = |name: &str| {
                (
                    name.to_owned(),
                    TreeEntry::File(BlobRef::of(name.as_bytes())),
                )
            };
            FileSet::from_tree(&Tree::new(names.split(' ').map(entry).collect()).unwrap())
        };
        let files =
            read("mmproj.gguf model-00002-of-00002.gguf model-00001-of-00002.gguf").unwrap();
        assert!(
            files
                .named()
                .iter()
                .all(|(name, blob)| **blob == BlobRef::of(name.as_bytes()))
        );
        assert!(files.parts.len() == 2 && read("model.gguf mmproj.gguf").is_some());
        for names in [
            "mmproj.gguf",
            "model.gguf a/b",
            "model-00001-of-00003.gguf model-00003-of-00003.gguf",
        ] {
            assert_eq!(read(names), None, "{names}");
        }
    }
}
