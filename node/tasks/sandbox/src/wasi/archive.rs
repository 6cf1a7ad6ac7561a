//! Collects a program's output into the archive format of [`mesh30k_types::output`].

use std::collections::BTreeMap;
use std::io::{self, Write};

use mesh30k_types::blob::PATH_BYTES_MAX;
use mesh30k_types::output::{Exit, INDEX_BYTES_MAX, INDEX_ENTRY_BYTES, OutputIndex};

use super::node::{Content, Ino};
use super::state::Wasi;

/// The part of the index that is reserved for everything except files, in bytes.
const INDEX_HEADER_BYTES: usize = 1_024;

/// An output archive that borrows the contents of its files.
pub(crate) struct Archive<'a> {
    index: OutputIndex,
    contents: Vec<&'a [u8]>,
}

impl Archive<'_> {
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.index.to_bytes())?;
        self.contents
            .iter()
            .try_for_each(|bytes| out.write_all(bytes))
    }
}

impl Wasi {
    /// Returns the program's output. If the paths in `/out` do not fit into an archive, the result
    /// is [`Exit::OutputLimit`] without files.
    pub(crate) fn archive(&self, exit: Exit) -> Archive<'_> {
        let [stdout, stderr, output_dir] = self.outputs;
        let [stdout, stderr] =
            [stdout, stderr].map(|ino| match self.fs.node(ino).map(|node| &node.content) {
                Ok(Content::Bytes(bytes)) => bytes.as_slice(),
                _ => &[],
            });
        let (exit, files) = match self.files_below(output_dir) {
            Some(files) => (exit, files),
            None => (Exit::OutputLimit, BTreeMap::new()),
        };

        let contents = [stdout, stderr]
            .into_iter()
            .chain(files.values().copied())
            .collect();
        let files = files
            .into_iter()
            .map(|(path, bytes)| (path, bytes.len() as u64))
            .collect();
        let index = OutputIndex {
            files,
            ..OutputIndex::new(exit, stdout.len() as u64, stderr.len() as u64)
        };
        Archive { index, contents }
    }

    /// Returns the files by relative path, or `None` if a path or the sum of all paths is too long.
    fn files_below(&self, top: Ino) -> Option<BTreeMap<String, &[u8]>> {
        let mut files = BTreeMap::new();
        let mut dirs = vec![(String::new(), top)];
        let mut index_bytes = INDEX_HEADER_BYTES;
        while let Some((prefix, dir)) = dirs.pop() {
            for (name, ino) in self.fs.entries(dir).ok()? {
                let path = format!("{prefix}{name}");
                index_bytes += INDEX_ENTRY_BYTES + path.len();
                if path.len() > PATH_BYTES_MAX || index_bytes > INDEX_BYTES_MAX {
                    return None;
                }

                match &self.fs.node(*ino).ok()?.content {
                    Content::Bytes(bytes) => drop(files.insert(path, bytes.as_slice())),
                    _ => dirs.push((path + "/", *ino)),
                }
            }
        }
        Some(files)
    }
}
