//! Tagged envelope extensions, the only forward-compatible part of a mesh message.

use borsh::{BorshDeserialize, BorshSerialize};
use std::io;

/// Maximum number of extensions per message.
pub const MAX_EXTENSIONS: usize = 16;
/// Maximum size of one extension, in bytes.
pub const MAX_EXTENSION_BYTES: usize = 4_096;

/// The extensions of a message, sorted by tag. Unknown extensions are preserved and relayed.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize)]
pub struct Extensions(Vec<(u16, Vec<u8>)>);

/// The reason why an extension was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExtensionsError {
    /// The tags are not strictly increasing, which the canonical encoding requires.
    #[error("extension tag {tag} follows tag {previous}; tags must be strictly increasing")]
    Unsorted { tag: u16, previous: u16 },
    #[error("message has {count} extensions, limit is {limit}")]
    TooMany {
        count: usize,
        /// The limit, [`MAX_EXTENSIONS`].
        limit: usize,
    },
    #[error("extension {tag} has {bytes} bytes, limit is {limit}")]
    TooLarge {
        tag: u16,
        bytes: usize,
        /// The limit, [`MAX_EXTENSION_BYTES`].
        limit: usize,
    },
}

impl Extensions {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Sets an extension, replacing any with the same tag.
    ///
    /// # Errors
    /// Returns [`ExtensionsError::TooLarge`] or [`ExtensionsError::TooMany`] if a limit would be
    /// exceeded.
    pub fn set(&mut self, tag: u16, bytes: Vec<u8>) -> Result<(), ExtensionsError> {
        check_size(tag, &bytes)?;
        match self.0.binary_search_by_key(&tag, |(t, _)| *t) {
            Ok(at) => {
                if let Some(slot) = self.0.get_mut(at) {
                    slot.1 = bytes;
                }
            }
            Err(_) if self.0.len() >= MAX_EXTENSIONS => {
                return Err(ExtensionsError::TooMany {
                    count: self.0.len().saturating_add(1),
                    limit: MAX_EXTENSIONS,
                });
            }
            Err(at) => self.0.insert(at, (tag, bytes)),
        }
        Ok(())
    }

    /// Returns the value of the extension with this tag.
    pub fn get(&self, tag: u16) -> Option<&[u8]> {
        let at = self.0.binary_search_by_key(&tag, |(t, _)| *t).ok()?;
        self.0.get(at).map(|(_, bytes)| bytes.as_slice())
    }

    /// Iterates over all extensions, sorted by tag.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &[u8])> {
        self.0.iter().map(|(tag, bytes)| (*tag, bytes.as_slice()))
    }

    fn check(&self) -> Result<(), ExtensionsError> {
        if self.0.len() > MAX_EXTENSIONS {
            return Err(ExtensionsError::TooMany {
                count: self.0.len(),
                limit: MAX_EXTENSIONS,
            });
        }
        let mut previous = None;
        for (tag, bytes) in &self.0 {
            if let Some(previous) = previous.filter(|p| p >= tag) {
                return Err(ExtensionsError::Unsorted {
                    tag: *tag,
                    previous,
                });
            }
            check_size(*tag, bytes)?;
            previous = Some(*tag);
        }
        Ok(())
    }
}

const fn check_size(tag: u16, bytes: &[u8]) -> Result<(), ExtensionsError> {
    if bytes.len() > MAX_EXTENSION_BYTES {
        return Err(ExtensionsError::TooLarge {
            tag,
            bytes: bytes.len(),
            limit: MAX_EXTENSION_BYTES,
        });
    }
    Ok(())
}

impl BorshDeserialize for Extensions {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let extensions = Self(Vec::deserialize_reader(reader)?);
        extensions
            .check()
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        Ok(extensions)
    }
}
