//! Content addressing: files are identified by their hash.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use mesh30k_ledger::types::Hash;

/// Maximum size of a file that is hashed. The limit ends an endless stream.
const FILE_GIB_MAX: u64 = 1;

/// Hashes a file by streaming it. The result is the same as calling [`Hash::of`] on the file's
/// contents.
pub(crate) fn hash_file(path: &Path) -> io::Result<Hash> {
    let bytes_max = FILE_GIB_MAX << 30;
    let file = File::open(path)?;
    let mut hasher = blake3::Hasher::new();
    if file.metadata()?.len() > bytes_max
        || hasher.update_reader(file.take(bytes_max + 1))?.count() > bytes_max
    {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!(
                "the file is larger than the limit of {FILE_GIB_MAX} GiB; give its BLAKE3 hash \
                 instead, which `b3sum` prints"
            ),
        ));
    }
    Ok(Hash(*hasher.finalize().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_hash_equals_hash_of_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for length in [0, 1, 1_024, 1_000_003] {
            let bytes: Vec<u8> = (0..length).map(|at: u32| at.to_le_bytes()[0]).collect();
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(hash_file(&path).unwrap(), Hash::of(&bytes), "{length}");
        }
        assert!(hash_file(dir.path()).is_err());
    }

    #[test]
    fn file_beyond_the_limit_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len((1 << 30) + 1).unwrap();
        let error = hash_file(file.path()).unwrap_err();
        assert!(error.to_string().contains("limit of 1 GiB"), "{error}");
    }
}
