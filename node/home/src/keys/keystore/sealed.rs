//! A stream of records with authenticated encryption, for backups.
//!
//! This is the STREAM construction over ChaCha20-Poly1305. Each stream has its own key, each
//! record's nonce is its number, and an empty record ends the stream. A reader therefore detects
//! changed, reordered and missing records. Without a passphrase, the key is the salt in the header,
//! so the stream detects damage but is not secret.

use std::io::{self, ErrorKind, Read, Write};

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

use super::kdf::Kdf;
use super::passphrase::Passphrase;

const MAGIC: &[u8] = b"mesh30k backup 2\n";
/// The version in [`MAGIC`].
const VERSION: u32 = 2;
/// These parameters are part of the backup format and must not change, unlike [`Kdf::standard`].
const KDF: Kdf = Kdf {
    memory_kib: 19_456,
    passes: 2,
    lanes: 1,
};
/// This includes the authentication tag.
const RECORD_BYTES_MAX: u32 = 64 << 20;

/// Why a sealed stream cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SealedError {
    #[error("the file is damaged or is not a node backup")]
    Damaged,
    #[error(
        "the backup has format {found}, but this program supports formats up to {VERSION}; install \
         a newer mesh30k"
    )]
    Newer { found: u32 },
    /// The first record of a stream with a passphrase fails its check.
    #[error("the passphrase is wrong, or the file is damaged")]
    Passphrase,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes a sealed stream. It is valid only after [`Self::finish`].
pub struct SealedWriter<W> {
    out: W,
    cipher: LessSafeKey,
    records: u64,
    /// Each record is encrypted in place here.
    buffer: Vec<u8>,
}

impl<W: Write> SealedWriter<W> {
    /// Writes the header.
    pub fn new(mut out: W, passphrase: Option<&Passphrase>) -> io::Result<Self> {
        let mut salt = [0_u8; 32];
        getrandom::fill(&mut salt).map_err(|error| io::Error::other(error.to_string()))?;
        out.write_all(MAGIC)?;
        out.write_all(&[u8::from(passphrase.is_some())])?;
        out.write_all(&salt)?;
        Ok(Self {
            out,
            cipher: cipher(passphrase, &salt)?,
            records: 0,
            buffer: Vec::new(),
        })
    }

    /// Appends a record. An empty one is skipped.
    ///
    /// # Errors
    /// The write fails, or the record exceeds 64 MiB.
    pub fn push(&mut self, record: &[u8]) -> io::Result<()> {
        self.push_joined(&[record])
    }

    /// Like [`Self::push`], for the record that consists of `pieces`.
    pub fn push_joined(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        if pieces.iter().all(|piece| piece.is_empty()) {
            Ok(())
        } else {
            self.seal(pieces)
        }
    }

    /// Ends the stream.
    pub fn finish(mut self) -> io::Result<()> {
        self.seal(&[])?;
        self.out.flush()
    }

    fn seal(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        let plain_bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
        let too_large = || {
            io::Error::other(format!(
                "a record has {plain_bytes} bytes, but the limit is {RECORD_BYTES_MAX}"
            ))
        };
        let bytes = u32::try_from(plain_bytes + CHACHA20_POLY1305.tag_len())
            .ok()
            .filter(|bytes| *bytes <= RECORD_BYTES_MAX)
            .ok_or_else(too_large)?;

        self.buffer.clear();
        for piece in pieces {
            self.buffer.extend_from_slice(piece);
        }
        self.cipher
            .seal_in_place_append_tag(nonce(self.records), Aad::empty(), &mut self.buffer)
            .map_err(io::Error::other)?;

        self.records += 1;
        self.out.write_all(&bytes.to_le_bytes())?;
        self.out.write_all(&self.buffer)
    }
}

/// Reads a sealed stream.
pub struct SealedReader<R> {
    input: R,
    cipher: LessSafeKey,
    has_passphrase: bool,
    records: u64,
}

impl<R: Read> SealedReader<R> {
    /// Reads the header, and calls `ask` if the stream needs a passphrase.
    pub fn open<E: From<SealedError>>(
        mut input: R,
        ask: impl FnOnce() -> Result<Passphrase, E>,
    ) -> Result<Self, E> {
        let mut magic = [0_u8; MAGIC.len()];
        let mut flag = [0_u8];
        let mut salt = [0_u8; 32];
        fill(&mut input, &mut magic)?;
        if let Some(found) = version_of(&magic).filter(|found| *found > VERSION) {
            return Err(SealedError::Newer { found }.into());
        }

        fill(&mut input, &mut flag)?;
        fill(&mut input, &mut salt)?;
        let passphrase = match (magic.as_slice() == MAGIC, flag) {
            (true, [0]) => None,
            (true, [1]) => Some(ask()?),
            _ => return Err(SealedError::Damaged.into()),
        };

        let cipher = cipher(passphrase.as_ref(), &salt).map_err(SealedError::Io)?;
        Ok(Self {
            input,
            cipher,
            has_passphrase: passphrase.is_some(),
            records: 0,
        })
    }

    /// Returns whether the stream was sealed with a passphrase.
    pub const fn has_passphrase(&self) -> bool {
        self.has_passphrase
    }

    /// Returns the next record, or `None` at the verified end of the stream.
    pub fn next_record(&mut self) -> Result<Option<Vec<u8>>, SealedError> {
        let mut length = [0_u8; 4];
        fill(&mut self.input, &mut length)?;
        let bytes = u32::from_le_bytes(length);
        if bytes > RECORD_BYTES_MAX {
            return Err(SealedError::Damaged);
        }

        let mut record = vec![0_u8; bytes as usize];
        fill(&mut self.input, &mut record)?;

        let failure = if self.has_passphrase && self.records == 0 {
            SealedError::Passphrase
        } else {
            SealedError::Damaged
        };
        let plain_bytes = self
            .cipher
            .open_in_place(nonce(self.records), Aad::empty(), &mut record)
            .map_err(|_| failure)?
            .len();
        record.truncate(plain_bytes);
        self.records += 1;
        Ok((!record.is_empty()).then_some(record))
    }
}

fn version_of(magic: &[u8]) -> Option<u32> {
    str::from_utf8(magic.strip_prefix(b"mesh30k backup ")?)
        .ok()?
        .trim_end()
        .parse()
        .ok()
}

fn fill(input: &mut impl Read, buffer: &mut [u8]) -> Result<(), SealedError> {
    input
        .read_exact(buffer)
        .map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => SealedError::Damaged,
            _ => SealedError::Io(error),
        })
}

fn cipher(passphrase: Option<&Passphrase>, salt: &[u8; 32]) -> io::Result<LessSafeKey> {
    let key = match passphrase {
        Some(passphrase) => KDF
            .derive(passphrase.as_bytes(), salt)
            .map_err(io::Error::other)?,
        None => Zeroizing::new(*salt),
    };
    let key = UnboundKey::new(&CHACHA20_POLY1305, &*key).map_err(io::Error::other)?;
    Ok(LessSafeKey::new(key))
}

fn nonce(record: u64) -> Nonce {
    let mut bytes = [0_u8; 12];
    bytes[..8].copy_from_slice(&record.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(passphrase: Option<&Passphrase>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = SealedWriter::new(&mut bytes, passphrase).unwrap();
        writer.push(b"a").unwrap();
        writer.push(b"b").unwrap();
        writer.finish().unwrap();
        bytes
    }

    fn opened(bytes: &[u8], passphrase: &str) -> Result<Vec<u8>, SealedError> {
        let mut reader =
            SealedReader::open::<SealedError>(bytes, || Ok(Passphrase::new(passphrase).unwrap()))?;
        let mut content = Vec::new();
        while let Some(record) = reader.next_record()? {
            content.extend(record);
        }
        Ok(content)
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let whole = sealed(None);
        assert_eq!(opened(&whole, "unused").unwrap(), b"ab");
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                opened(&flipped, "unused").is_err() && opened(&whole[..bit / 8], "unused").is_err(),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn another_implementation_of_the_cipher_gives_the_same_bytes() {
        use chacha20poly1305::ChaCha20Poly1305;
        use chacha20poly1305::aead::{Aead as _, KeyInit as _};

        let long = vec![7; 100_001];
        let mut written = Vec::new();
        let mut writer = SealedWriter::new(&mut written, None).unwrap();
        writer.push(&long).unwrap();
        writer.push_joined(&[b"", b""]).unwrap();
        writer.push_joined(&[b"a", b"bc"]).unwrap();
        writer.finish().unwrap();

        let mut expected = written[..MAGIC.len() + 33].to_vec();
        let cipher = ChaCha20Poly1305::new_from_slice(&expected[MAGIC.len() + 1..]).unwrap();
        for (number, record) in (0..).zip([&long[..], b"abc", b""]) {
            let nonce = [number, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0_u8];
            let sealed = cipher.encrypt(&nonce.into(), record).unwrap();
            expected.extend((sealed.len() as u32).to_le_bytes());
            expected.extend(sealed);
        }
        assert!(written == expected);
    }

    #[test]
    fn newer_format_is_not_reported_as_damage() {
        assert_eq!(version_of(MAGIC), Some(VERSION));
        let mut newer = MAGIC.to_vec();
        newer[MAGIC.len() - 2] = b'9';
        assert!(matches!(
            opened(&newer, "unused"),
            Err(SealedError::Newer { found: 9 })
        ));
    }

    #[test]
    fn passphrase_is_required() {
        let mut whole = sealed(Some(&Passphrase::new("right").unwrap()));
        assert_eq!(opened(&whole, "right").unwrap(), b"ab");
        assert!(matches!(
            opened(&whole, "wrong"),
            Err(SealedError::Passphrase)
        ));
        whole[MAGIC.len()] = 0;
        assert!(matches!(opened(&whole, "right"), Err(SealedError::Damaged)));
    }
}
