//! The transcript of a conversation: an append-only file with one JSON entry per line.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use mesh30k_api::conversations::TranscriptEntry;
use mesh30k_files::Access;

/// The valid part of a transcript file. Anything after it is the rest of a failed write, which was never acknowledged.
/// The methods block.
#[derive(Clone, Debug)]
pub(super) struct Transcript {
    path: PathBuf,
    pub(super) bytes: u64,
}

impl Transcript {
    /// Creates the file, which must not exist, with its first entry.
    pub(super) fn create(path: PathBuf, first: &TranscriptEntry) -> io::Result<Self> {
        let line = lines(std::slice::from_ref(first))?;
        mesh30k_files::create(&path, &line, Access::Owner)?;
        Ok(Self { path, bytes: line.len() as u64 })
    }

    /// Opens a file and returns its entries. An incomplete last line is ignored.
    pub(super) fn open(path: PathBuf) -> io::Result<(Self, Vec<TranscriptEntry>)> {
        let content = fs::read(&path)?;
        let bytes = content.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let transcript = Self { path, bytes: bytes as u64 };
        let entries = transcript.parse(&content);
        Ok((transcript, entries))
    }

    pub(super) fn read(&self) -> io::Result<Vec<TranscriptEntry>> {
        let mut content = Vec::new();
        File::open(&self.path)?.take(self.bytes).read_to_end(&mut content)?;
        Ok(self.parse(&content))
    }

    /// Appends entries, and returns when they are on disk.
    pub(super) fn append(&mut self, entries: &[TranscriptEntry]) -> io::Result<()> {
        let file = File::options().write(true).open(&self.path)?;
        let lines = lines(entries)?;
        file.set_len(self.bytes)?;
        file.write_all_at(&lines, self.bytes)?;
        file.sync_data()?;
        self.bytes += lines.len() as u64;
        Ok(())
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        fs::remove_file(&self.path)?;
        self.path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    }

    fn parse(&self, content: &[u8]) -> Vec<TranscriptEntry> {
        let lines = content.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        let parse = |(line, number): (&[u8], u64)| {
            let warn = |error: &_| tracing::warn!(path = %self.path.display(), number, %error, "damaged line skipped");
            serde_json::from_slice(line).inspect_err(warn).ok()
        };
        lines.zip(1..).filter_map(parse).collect()
    }
}

fn lines(entries: &[TranscriptEntry]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for entry in entries {
        serde_json::to_writer(&mut bytes, entry)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use mesh30k_api::conversations::Change;
    use mesh30k_ledger::types::TimeMs;

    use super::*;

    #[test]
    fn crash_at_any_byte_keeps_every_complete_entry() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.jsonl");
        let pin = |fact: &str| TranscriptEntry { at: TimeMs(1), change: Change::Pinned { fact: fact.into() } };
        let mut transcript = Transcript::create(path.clone(), &pin("first")).unwrap();
        let acknowledged = transcript.bytes as usize;
        transcript.append(&[pin("the second,\nwhich is longer: \u{e9}")]).unwrap();
        let whole = fs::read(&path).unwrap();
        for end in acknowledged..whole.len() {
            fs::write(&path, &whole[..end]).unwrap();
            let (mut transcript, entries) = Transcript::open(path.clone()).unwrap();
            assert_eq!(entries, [pin("first")]);
            transcript.append(&[pin("third")]).unwrap();
            assert_eq!(fs::read(&path).unwrap(), lines(&[pin("first"), pin("third")]).unwrap());
        }
    }
}
