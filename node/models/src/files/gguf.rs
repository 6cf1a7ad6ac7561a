//! Reads the header of a GGUF file, the model format of llama.cpp.
//!
//! Specification: <https://github.com/ggml-org/ggml/blob/master/docs/gguf.md>. The file is
//! untrusted, so the parser uses constant memory and reads at most [`HEADER_BYTES_MAX`].

use std::io::{self, BufReader, ErrorKind, Read, Take};

use mesh30k_models_core::calls::ModelKind;

/// Maximum size of a header. One with a vocabulary of 260,000 tokens has about 15 MiB.
const HEADER_BYTES_MAX: u64 = 128 << 20;
/// Only the start of a longer string is kept.
const TEXT_BYTES_MAX: u64 = 128;
const DIMENSIONS_MAX: u64 = 4;
/// Tensor data begins at a multiple of this many bytes, unless the header says otherwise.
const DEFAULT_ALIGNMENT: u64 = 32;
const UINT32: u64 = 4;
const STRING: u64 = 8;
const ARRAY: u64 = 9;
const BOOL: u64 = 7;
/// The value of `pooling_type` for a reranker. The values 1 to 3 mean an embedding model, and 0
/// means no pooling.
const POOLING_RANK: u64 = 4;

/// The reason why a file is not a usable GGUF file. Each message continues "cannot add FILE: ".
#[derive(Debug, thiserror::Error)]
pub enum GgufError {
    #[error("it is not a GGUF file; convert the model with llama.cpp's convert_hf_to_gguf.py")]
    NotGguf,
    #[error("it has GGUF version {0}; only versions 2 and 3 are supported")]
    Version(u64),
    #[error("its GGUF header is damaged or incomplete; download the file again")]
    Damaged,
    #[error(
        "it is truncated: it has {found_bytes} bytes, but its header describes {needed_bytes}; \
         download it again"
    )]
    Truncated { found_bytes: u64, needed_bytes: u64 },
    #[error("cannot read it: {0}")]
    Unreadable(io::Error),
}

impl From<io::Error> for GgufError {
    fn from(error: io::Error) -> Self {
        if error.kind() == ErrorKind::UnexpectedEof {
            Self::Damaged
        } else {
            Self::Unreadable(error)
        }
    }
}

type Result<T> = std::result::Result<T, GgufError>;

/// What the header of a model file says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub name: Option<String>,
    pub licence: Option<String>,
    /// The number of values in all tensors.
    pub parameters: u64,
    pub tensors: u64,
    /// The context size with which the model was trained.
    pub context_tokens: Option<u32>,
    /// The number of layers. Of several files, only the first states it.
    pub layers: u32,
    /// The size of this file's tensors that belong to a layer.
    pub layer_tensor_bytes: u64,
    /// llama.cpp's name for the design of the model, such as `llama` or `bert`.
    pub architecture: String,
    /// How llama.cpp combines the vectors of a text's tokens. It is 0 if the file does not say.
    pub pooling: u64,
    /// Whether each token also attends to later ones, so that a text must be processed in one
    /// batch.
    pub is_bidirectional: bool,
    /// Whether the file has a tensor that turns a vector into a score.
    pub has_classifier: bool,
    /// The number of files of a split model. It is 0 or 1 for other files.
    pub parts: u64,
    /// The position of this file among the parts, from 0.
    pub part_index: u64,
    /// Only a split model states this.
    pub tensors_in_all_parts: u64,
}

impl Header {
    /// Reads the header of a file of `file_bytes`.
    ///
    /// # Errors
    /// Fails if the file is not GGUF, or ends before its last tensor does.
    pub fn read(file: impl Read, file_bytes: u64) -> Result<Self> {
        let mut parser = Parser(BufReader::new(file).take(HEADER_BYTES_MAX));
        if parser.integer(4).ok() != Some(u32::from_le_bytes(*b"GGUF").into()) {
            return Err(GgufError::NotGguf);
        }
        let (header, needed_bytes) = parser.header()?;
        if needed_bytes > file_bytes {
            return Err(GgufError::Truncated {
                found_bytes: file_bytes,
                needed_bytes,
            });
        }
        Ok(header)
    }

    /// Adds the tensors of a later part of the same model.
    pub const fn add_part(&mut self, part: &Self) {
        self.tensors = self.tensors.saturating_add(part.tensors);
        self.parameters = self.parameters.saturating_add(part.parameters);
        self.layer_tensor_bytes = self
            .layer_tensor_bytes
            .saturating_add(part.layer_tensor_bytes);
        self.has_classifier |= part.has_classifier;
    }

    /// Returns whether the file is the vision projector of a model.
    pub fn is_projector(&self) -> bool {
        self.architecture == "clip"
    }

    /// Returns what the model is for, from the fields that llama.cpp's `convert_hf_to_gguf.py`
    /// writes.
    pub const fn kind(&self) -> ModelKind {
        match self.pooling {
            POOLING_RANK => ModelKind::Reranker,
            1..POOLING_RANK => ModelKind::Embedding,
            _ if self.has_classifier => ModelKind::Reranker,
            _ if self.is_bidirectional => ModelKind::Embedding,
            _ => ModelKind::Chat,
        }
    }
}

struct Parser<R>(Take<BufReader<R>>);

impl<R: Read> Parser<R> {
    /// Returns the header and the minimum size of the file. Every loop iteration consumes input, so
    /// hostile counts cannot cause an endless loop.
    fn header(&mut self) -> Result<(Header, u64)> {
        let version = self.integer(4)?;
        if !matches!(version, 2 | 3) {
            return Err(GgufError::Version(version));
        }

        let tensors = self.integer(8)?;
        let fields = self.integer(8)?;
        let mut header = Header {
            tensors,
            ..Header::default()
        };
        let mut alignment = DEFAULT_ALIGNMENT;
        for _ in 0..fields {
            match (self.text()?.as_str(), self.integer(4)?) {
                ("general.name", STRING) => header.name = Some(self.text()?),
                ("general.license", STRING) => header.licence = Some(self.text()?),
                ("general.alignment", kind) => alignment = self.integer(width(kind)?)?,
                ("general.architecture", STRING) => header.architecture = self.text()?,
                ("split.count", kind) => header.parts = self.integer(width(kind)?)?,
                ("split.no", kind) => header.part_index = self.integer(width(kind)?)?,
                ("split.tensors.count", kind) => {
                    header.tensors_in_all_parts = self.integer(width(kind)?)?
                }
                (key, UINT32) if key.ends_with(".context_length") => {
                    header.context_tokens = u32::try_from(self.integer(4)?)
                        .ok()
                        .filter(|tokens| *tokens > 0);
                }
                (key, UINT32) if key.ends_with(".block_count") => {
                    header.layers =
                        u32::try_from(self.integer(4)?).map_err(|_| GgufError::Damaged)?;
                }
                (key, UINT32) if key.ends_with(".pooling_type") => {
                    header.pooling = self.integer(4)?
                }
                (key, BOOL) if key.ends_with(".attention.causal") => {
                    header.is_bidirectional = self.integer(1)? == 0
                }
                (_, kind) => self.skip_value(kind)?,
            }
        }

        if !alignment.is_power_of_two() {
            return Err(GgufError::Damaged);
        }

        // The tensor that ends last determines how large the file must be.
        let mut data_bytes = 0;
        for _ in 0..tensors {
            let name = self.text()?;
            let dimensions = self.integer(4)?;
            let mut values = 1_u64;
            if dimensions > DIMENSIONS_MAX {
                return Err(GgufError::Damaged);
            }
            for _ in 0..dimensions {
                values = values.saturating_mul(self.integer(8)?);
            }
            header.parameters = header.parameters.saturating_add(values);

            let kind = self.integer(4)?;
            let offset = self.integer(8)?;
            let bytes = tensor_bytes(kind, values);
            data_bytes = offset.saturating_add(bytes).max(data_bytes);
            header.has_classifier |= matches!(name.as_str(), "cls.weight" | "cls.output.weight");
            if name.starts_with("blk.") {
                header.layer_tensor_bytes = header.layer_tensor_bytes.saturating_add(bytes);
            }
        }

        let header_bytes = HEADER_BYTES_MAX - self.0.limit();
        let data_start = if tensors == 0 {
            header_bytes
        } else {
            header_bytes.next_multiple_of(alignment)
        };
        Ok((header, data_start.saturating_add(data_bytes)))
    }

    /// Skips a metadata value. Like llama.cpp, it rejects nested arrays.
    fn skip_value(&mut self, kind: u64) -> Result<()> {
        let (kind, count) = if kind == ARRAY {
            (self.integer(4)?, self.integer(8)?)
        } else {
            (kind, 1)
        };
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
        let is_complete =
            bytes == 0 || io::copy(&mut self.0.by_ref().take(bytes), &mut io::sink())? == bytes;
        if is_complete {
            Ok(())
        } else {
            Err(GgufError::Damaged)
        }
    }
}

/// Returns the size in bytes of a number of this GGUF type.
fn width(kind: u64) -> Result<u64> {
    Ok(match kind {
        0 | 1 | 7 => 1,
        2 | 3 => 2,
        4..=6 => 4,
        10..=12 => 8,
        _ => return Err(GgufError::Damaged),
    })
}

/// Returns the size of a tensor with this many values. The block sizes are `GGML_QUANT_SIZES` of
/// gguf-py 0.19.
fn tensor_bytes(kind: u64, values: u64) -> u64 {
    let (block_values, block_bytes) = match kind {
        24 => (1, 1),
        1 | 25 | 30 => (1, 2),
        0 | 26 => (1, 4),
        27 | 28 => (1, 8),
        39 => (32, 17),
        2 | 20 => (32, 18),
        3 => (32, 20),
        6 => (32, 22),
        7 => (32, 24),
        8 => (32, 34),
        40 => (64, 36),
        41 => (128, 18),
        19 => (256, 50),
        34 => (256, 54),
        29 => (256, 56),
        16 | 35 => (256, 66),
        17 => (256, 74),
        22 => (256, 82),
        10 => (256, 84),
        18 => (256, 98),
        11 | 21 => (256, 110),
        23 => (256, 136),
        12 => (256, 144),
        13 => (256, 176),
        14 => (256, 210),
        // A newer llama.cpp may know this type.
        _ => return 1,
    };
    (values / block_values).saturating_mul(block_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a file with a vocabulary and two tensors.
    fn file(parts: u16) -> Vec<u8> {
        let word = |n: u32| n.to_le_bytes().to_vec();
        let long = |n: u64| n.to_le_bytes().to_vec();
        let text = |text: &str| [long(text.len() as u64), text.into()].concat();
        let mut bytes = [
            vec![b"GGUF".to_vec(), word(3), long(2), long(6)],
            vec![
                text("tokens"),
                word(9),
                word(8),
                long(2),
                text("a"),
                text(&"b".repeat(300)),
            ],
            vec![
                text("general.name"),
                word(8),
                text("Tiny"),
                text("general.license"),
                word(8),
                text("mit"),
            ],
            vec![
                text("llama.context_length"),
                word(4),
                word(2_048),
                text("llama.block_count"),
                word(4),
                word(1),
            ],
            vec![text("split.count"), word(2), parts.to_le_bytes().to_vec()],
            vec![text("blk.0.t"), word(2), long(2), long(3), word(0), long(0)],
            vec![text("u"), word(1), long(1), word(0), long(32)],
        ]
        .concat()
        .concat();
        bytes.resize(bytes.len().next_multiple_of(32) + 36, 0);
        bytes
    }

    fn read(bytes: &[u8]) -> Result<Header> {
        Header::read(bytes, bytes.len() as u64)
    }

    #[test]
    fn reads_a_whole_file_and_refuses_a_truncated_one() {
        let name = Some("Tiny".into());
        let licence = Some("mit".into());
        let whole = file(3);
        assert_eq!(
            read(&whole).unwrap(),
            Header {
                name,
                licence,
                parameters: 7,
                tensors: 2,
                context_tokens: Some(2_048),
                layers: 1,
                layer_tensor_bytes: 24,
                parts: 3,
                ..Header::default()
            }
        );
        assert!((0..whole.len()).all(|length| read(&whole[..length]).is_err()));
    }

    #[test]
    fn kind_follows_the_pooling_the_classifier_and_the_attention() {
        for (model, pooling, has_classifier, is_bidirectional, kind) in [
            ("Qwen3", 0, false, false, ModelKind::Chat),
            ("all-MiniLM", 1, false, true, ModelKind::Embedding),
            ("a plain BERT", 0, false, true, ModelKind::Embedding),
            ("Qwen3-Embedding", 3, false, false, ModelKind::Embedding),
            ("bge-reranker", 0, true, true, ModelKind::Reranker),
            ("Qwen3-Reranker", 4, true, false, ModelKind::Reranker),
        ] {
            assert_eq!(
                Header {
                    pooling,
                    has_classifier,
                    is_bidirectional,
                    ..Header::default()
                }
                .kind(),
                kind,
                "{model}"
            );
        }
    }

    proptest! {
        #[test]
        fn damaged_file_never_panics(changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..9)) {
            let mut bytes = file(1);
            for (index, byte) in changes.iter() {
                *index.get_mut(&mut bytes) = *byte;
            }
            drop(read(&bytes));
        }
    }
}
