//! Bounded reading and decoding of text files.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

const FIRST_STEP_BYTES: u64 = 8 << 10;

/// Bytes that are neither UTF-8 nor marked UTF-16, such as Windows-1252.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8; save the file as UTF-8")]
pub struct NotText {
    /// The first line with an invalid byte, counted from 1.
    pub line: usize,
}

/// Why a text cannot be read. `name` is the path, or a word such as `stdin`.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot read {name}: {cause}")]
    Io { name: String, cause: io::Error },
    #[error("{name} is larger than the limit of {}", size(*bytes_max))]
    TooLarge { name: String, bytes_max: u64 },
    #[error("{name}: {cause}")]
    NotText { name: String, cause: NotText },
}

impl ReadError {
    /// Returns the kind of the I/O error, or the kind that matches the fault of the content.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Io { cause, .. } => cause.kind(),
            Self::TooLarge { .. } => ErrorKind::FileTooLarge,
            Self::NotText { .. } => ErrorKind::InvalidData,
        }
    }
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        Self::new(error.kind(), error)
    }
}

/// Decodes UTF-8, or UTF-16 after a byte order mark. The result does not have the mark.
///
/// # Errors
/// The bytes have another encoding. No encoding is guessed.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next();
        let line = valid.unwrap_or_default().split('\n').count();
        return Err(NotText { line });
    }
    Ok(text)
}

/// Like [`decode`], for a look at the start of a file of any kind. Invalid bytes become U+FFFD.
pub fn preview(start: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(start).0
}

/// Reads and [decodes](decode) a file of at most `bytes_max` bytes.
///
/// # Errors
/// The file cannot be read, is larger, or is not text.
pub fn read(path: &Path, bytes_max: u64) -> Result<String, ReadError> {
    let name = path.display().to_string();
    match File::open(path) {
        Ok(file) if file.metadata().is_ok_and(|it| it.len() > bytes_max) => {
            Err(ReadError::TooLarge { name, bytes_max })
        }
        Ok(file) => read_from(file, &name, bytes_max),
        Err(cause) => Err(ReadError::Io { name, cause }),
    }
}

/// Like [`read`], for a stream that errors call `name`. It reads at most one byte beyond the limit.
///
/// # Errors
/// As for [`read`].
pub fn read_from(source: impl Read, name: &str, bytes_max: u64) -> Result<String, ReadError> {
    let name = name.to_owned();
    let bytes = match read_at_most(source, bytes_max.saturating_add(1)) {
        Ok(bytes) => bytes,
        Err(cause) => return Err(ReadError::Io { name, cause }),
    };
    if bytes.len() as u64 > bytes_max {
        return Err(ReadError::TooLarge { name, bytes_max });
    }

    match decode(&bytes) {
        Ok(text) => Ok(text.into_owned()),
        Err(cause) => Err(ReadError::NotText { name, cause }),
    }
}

/// Unlike `read_to_end`, never reserves more than `bytes_max`, so that an endless stream reaches
/// its limit under a cap on memory.
fn read_at_most(mut source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let length = bytes.len() as u64;
        let step = length.max(FIRST_STEP_BYTES).min(bytes_max - length);
        bytes.try_reserve_exact(usize::try_from(step).unwrap_or(usize::MAX))?;
        let read = source.by_ref().take(step).read_to_end(&mut bytes)?;
        if step == 0 || (read as u64) < step {
            return Ok(bytes);
        }
    }
}

/// Prints a limit exactly, in the largest unit that divides it.
fn size(bytes: u64) -> String {
    for (unit, name) in [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")] {
        if bytes >= unit && bytes.is_multiple_of(unit) {
            return format!("{} {name}", bytes / unit);
        }
    }
    format!("{bytes} bytes")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn marked_encodings_give_the_same_text(text in "[a-zé€😀\r\n]{0,20}") {
            let marked = format!("\u{feff}{text}");
            let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), marked.as_bytes(), &little, &big] {
                prop_assert_eq!(&read_from(bytes, "x", 100).unwrap(), &text);
            }
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        let error = read_from(b"a\r\nb\r\ncaf\xe9\r\n".as_slice(), "x.csv", 100).unwrap_err();
        assert_eq!(
            error.to_string(),
            "x.csv: line 3 is not valid UTF-8; save the file as UTF-8"
        );
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        let error = read_from(io::repeat(b'a'), "stdin", 2048).unwrap_err();
        assert_eq!(error.to_string(), "stdin is larger than the limit of 2 KiB");
        assert_eq!(read_from(b"abc".as_slice(), "x", 3).unwrap(), "abc");
    }

    #[test]
    fn memory_stays_within_the_limit() {
        let bytes = read_at_most(io::repeat(b'a'), (1 << 16) + 1).unwrap();
        assert_eq!(bytes.len(), (1 << 16) + 1);
        assert_eq!(bytes.capacity(), bytes.len());
    }

    #[test]
    fn missing_file_keeps_its_kind() {
        let directory = tempfile::tempdir().unwrap();
        let error = read(&directory.path().join("none"), 1).unwrap_err();
        assert_eq!(io::Error::from(error).kind(), ErrorKind::NotFound);
    }
}
