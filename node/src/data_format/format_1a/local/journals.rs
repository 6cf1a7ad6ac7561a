//! Moves the two journal files of layout 1a into tables of the store.
//!
//! A journal is a text file. After its header, each line has the length of a JSON record, a
//! checksum and the record. A last line without a newline is a torn tail, and does not count.
//!
//! ```text
//! mesh30k-journal/1 uploads/1
//! 00000011 5f0c8a21d47be903 {"fee":200}
//! ```

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};

use mesh30k_home::store::{Batch, Store, Table};
use mesh30k_ledger::types::Hash;
use mesh30k_platform::files::if_present;
use mesh30k_types::blob::BlobRef;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{invalid, store};
use crate::data_format::Draft;

/// The proofs that a token has uploaded a blob.
const UPLOADS: &str = "attached/uploads.journal";
/// The results that later runs of plans may reuse. The older generation comes first.
const PLAN_CACHES: [&str; 2] = ["plans/cache/cache.old", "plans/cache/cache"];

const LENGTH_DIGITS: usize = 8;
const CHECKSUM_BYTES: usize = 8;
/// The length and the hexadecimal checksum, each with a space.
const PREFIX_BYTES: usize = LENGTH_DIGITS + 2 * CHECKSUM_BYTES + 2;

/// Reads and verifies the records of one journal.
struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    /// The checksum of the previous record, which the next one covers.
    checksum: [u8; CHECKSUM_BYTES],
}

pub(super) fn import(draft: &mut Draft, store: &Store) -> io::Result<()> {
    let dir = draft.old_dir().to_owned();
    let put = |table, key: &[u8], json: &[u8]| {
        let mut batch = Batch::default();
        batch.put(table, key, json);
        store
            .write(batch)
            .map_err(|error| store::failure(&dir, error))
    };

    if let Some(mut reader) = Reader::open(dir.join(UPLOADS), "uploads")? {
        while let Some((token, blob)) = reader.next_record::<(Hash, BlobRef)>()? {
            let key = [token.0, blob.hash.0].concat();
            put(Table::Uploads, &key, &serde_json::to_vec(&(token, blob))?)?;
        }
        draft.remove(Path::new(UPLOADS))?;
    }

    for (generation, name) in (0_u64..).zip(PLAN_CACHES) {
        let Some(mut reader) = Reader::open(dir.join(name), "plan-cache")? else {
            continue;
        };
        while let Some((hash, result)) = reader.next_record::<(Hash, Box<RawValue>)>()? {
            let key = [generation.to_be_bytes().as_slice(), &hash.0].concat();
            put(Table::PlanCache, &key, result.get().as_bytes())?;
        }
        draft.remove(Path::new(name))?;
    }
    Ok(())
}

impl Reader {
    /// Returns `None` if the file does not exist.
    fn open(path: PathBuf, format: &str) -> io::Result<Option<Self>> {
        let Some(file) = if_present(File::open(&path))? else {
            return Ok(None);
        };
        let mut reader = Self {
            path,
            file: BufReader::new(file),
            checksum: [0; CHECKSUM_BYTES],
        };

        let header = format!("mesh30k-journal/1 {format}/1");
        match reader.next_line()? {
            Some(line) if line != header.as_bytes() => Err(reader.damaged()),
            _ => Ok(Some(reader)),
        }
    }

    fn next_record<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let Some(line) = self.next_line()? else {
            return Ok(None);
        };
        let Some((prefix, json)) = line.split_at_checked(PREFIX_BYTES) else {
            return Err(self.damaged());
        };

        let hash = Hash::of(&[&self.checksum, json].concat());
        self.checksum.copy_from_slice(&hash.0[..CHECKSUM_BYTES]);
        let checksum = u64::from_be_bytes(self.checksum);
        if prefix != format!("{:08} {checksum:016x} ", json.len()).as_bytes() {
            return Err(self.damaged());
        }
        serde_json::from_slice(json)
            .map_err(|error| invalid(&self.path, error))
            .map(Some)
    }

    /// Returns the next complete line, without its newline.
    fn next_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.file.read_until(b'\n', &mut line)?;
        Ok((line.pop() == Some(b'\n')).then_some(line))
    }

    fn damaged(&self) -> io::Error {
        invalid(
            &self.path,
            "it is damaged; it is only a cache, so you may delete it",
        )
    }
}
