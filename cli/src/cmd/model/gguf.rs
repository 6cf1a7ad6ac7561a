//! Reads the header of a GGUF file, the model format of llama.cpp.
//!
//! Specification: <https://github.com/ggml-org/ggml/blob/master/docs/gguf.md>. The file is untrusted, so the parser
//! uses constant memory and reads at most [`HEADER_BYTES_MAX`].

use std::io::{self, BufReader, ErrorKind, Read, Take};

use anyhow::{Result, anyhow, bail, ensure};

/// A header with a vocabulary of 260,000 tokens has about 15 MiB.
const HEADER_BYTES_MAX: u64 = 128 << 20;
/// Only the start of a longer string is kept.
const TEXT_BYTES_MAX: u64 = 128;
const DIMENSIONS_MAX: u64 = 4;
const STRING: u64 = 8;
const ARRAY: u64 = 9;

/// What the header of a model file says.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) name: Option<String>,
    pub(super) licence: Option<String>,
    /// The number of values in all tensors.
    pub(super) parameters: u64,
}

impl Header {
    /// Reads the header of a file of `file_bytes`.
    ///
    /// # Errors
    /// Fails if the file is not GGUF, ends before its last tensor begins, or is one part of a split model.
    pub(super) fn read(file: impl Read, file_bytes: u64) -> Result<Self> {
        let mut parser = Parser(BufReader::new(file).take(HEADER_BYTES_MAX));
        ensure!(
            parser.integer(4).ok() == Some(u32::from_le_bytes(*b"GGUF").into()),
            "it is not a GGUF file; convert the model with llama.cpp's convert_hf_to_gguf.py"
        );
        let (header, last_offset) = parser.header().map_err(|error| match error.downcast_ref::<io::Error>() {
            Some(io) if io.kind() == ErrorKind::UnexpectedEof => {
                anyhow!("its GGUF header is damaged or incomplete; download the file again")
            }
            _ => error,
        })?;
        let needed_bytes = (HEADER_BYTES_MAX - parser.0.limit()).saturating_add(last_offset);
        ensure!(
            needed_bytes < file_bytes,
            "it has {file_bytes} bytes, but its header describes more than {needed_bytes}; download the file again"
        );
        Ok(header)
    }
}

struct Parser<R>(Take<BufReader<R>>);

impl<R: Read> Parser<R> {
    /// Returns the header and the offset of the last tensor. Each turn of a loop consumes input, which bounds it.
    fn header(&mut self) -> Result<(Header, u64)> {
        let version = self.integer(4)?;
        ensure!(matches!(version, 2 | 3), "it has GGUF version {version}; only versions 2 and 3 are supported");
        let tensors = self.integer(8)?;
        let fields = self.integer(8)?;
        let mut header = Header::default();
        let mut last_offset = 0;
        for _ in 0..fields {
            match (self.text()?.as_str(), self.integer(4)?) {
                ("general.name", STRING) => header.name = Some(self.text()?),
                ("general.license", STRING) => header.licence = Some(self.text()?),
                ("split.count", kind) => {
                    let parts = self.integer(width(kind)?)?;
                    ensure!(parts <= 1, "it is one of {parts} parts; join them with `llama-gguf-split --merge`");
                }
                (_, kind) => self.skip_value(kind)?,
            }
        }
        ensure!(tensors > 0, "it has no tensors, so it is not a model");
        for _ in 0..tensors {
            self.text()?;
            let dimensions = self.integer(4)?;
            let mut values = 1_u64;
            ensure!(dimensions <= DIMENSIONS_MAX, "a tensor has {dimensions} dimensions; the file is damaged");
            for _ in 0..dimensions {
                values = values.saturating_mul(self.integer(8)?);
            }
            header.parameters = header.parameters.saturating_add(values);
            let _kind = self.integer(4)?;
            let offset = self.integer(8)?;
            last_offset = last_offset.max(offset);
        }
        Ok((header, last_offset))
    }

    /// Like llama.cpp, this refuses nested arrays.
    fn skip_value(&mut self, kind: u64) -> Result<()> {
        let (kind, count) = if kind == ARRAY { (self.integer(4)?, self.integer(8)?) } else { (kind, 1) };
        if kind == STRING {
            return (0..count).try_for_each(|_| self.text().map(drop));
        }
        self.skip(count.saturating_mul(width(kind)?))
    }

    /// Reads a little-endian integer of at most 8 bytes.
    fn integer(&mut self, bytes: u64) -> Result<u64> {
        let mut value = [0; 8];
        self.0.read_exact(&mut value[..bytes.min(8) as usize])?;
        Ok(u64::from_le_bytes(value))
    }

    fn text(&mut self) -> Result<String> {
        let length = self.integer(8)?;
        let mut start = vec![0; length.min(TEXT_BYTES_MAX) as usize];
        self.0.read_exact(&mut start)?;
        self.skip(length.saturating_sub(TEXT_BYTES_MAX))?;
        Ok(String::from_utf8_lossy(&start).into_owned())
    }

    fn skip(&mut self, bytes: u64) -> Result<()> {
        let is_complete = bytes == 0 || io::copy(&mut self.0.by_ref().take(bytes), &mut io::sink())? == bytes;
        ensure!(is_complete, io::Error::from(ErrorKind::UnexpectedEof));
        Ok(())
    }
}

/// Returns the size in bytes of a number of this GGUF type.
fn width(kind: u64) -> Result<u64> {
    Ok(match kind {
        0 | 1 | 7 => 1,
        2 | 3 => 2,
        4..=6 => 4,
        10..=12 => 8,
        _ => bail!("its header has a value of type {kind} where a number belongs; the file is damaged"),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a file with a vocabulary and two tensors. The second tensor begins 4 bytes before the end.
    fn file(parts: u16) -> Vec<u8> {
        let word = |n: u32| n.to_le_bytes().to_vec();
        let long = |n: u64| n.to_le_bytes().to_vec();
        let text = |text: &str| [long(text.len() as u64), text.into()].concat();
        [
            vec![b"GGUF".to_vec(), word(3), long(2), long(4)],
            vec![text("tokens"), word(9), word(8), long(2), text("a"), text(&"b".repeat(300))],
            vec![text("general.name"), word(8), text("Tiny"), text("general.license"), word(8), text("mit")],
            vec![text("split.count"), word(2), parts.to_le_bytes().to_vec()],
            vec![text("t"), word(2), long(2), long(3), word(0), long(0)],
            vec![text("u"), word(1), long(1), word(0), long(24), vec![0; 28]],
        ]
        .concat()
        .concat()
    }

    fn read(bytes: &[u8]) -> Result<Header> {
        Header::read(bytes, bytes.len() as u64)
    }

    #[test]
    fn reads_a_whole_model_and_refuses_a_part_of_one() {
        let name = Some("Tiny".into());
        let licence = Some("mit".into());
        let whole = file(1);
        assert_eq!(read(&whole).unwrap(), Header { name, licence, parameters: 7 });
        assert!((0..whole.len() - 3).all(|length| read(&whole[..length]).is_err()));
        assert!(read(&file(3)).unwrap_err().to_string().contains("one of 3 parts"));
    }

    proptest! {
        #[test]
        fn damaged_file_never_panics(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..9)) {
            let mut bytes = file(1);
            changes.iter().for_each(|(index, byte)| *index.get_mut(&mut bytes) = *byte);
            drop(read(&bytes));
        }
    }
}
