//! Passphrases, read from a file or an environment variable.

use std::borrow::Cow;
use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use zeroize::Zeroizing;

use super::KeystoreError;

/// Environment variable that contains the passphrase. If neither it nor a passphrase file is given,
/// the CLI prompts on the terminal.
pub const PASSPHRASE_VARIABLE: &str = "MESH30K_PASSPHRASE";
/// Maximum length of a passphrase, in bytes.
const MAX_BYTES: usize = 1_024;
/// How much of a passphrase file is read. The longest first line fits, also in UTF-16.
const FILE_START_BYTES: usize = 4 * MAX_BYTES;

/// A passphrase. It is zeroised on drop and never printed.
pub struct Passphrase(Zeroizing<String>);

impl Passphrase {
    /// Creates a passphrase from a string.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Passphrase`] if it is empty or longer than 1,024 bytes.
    pub fn new(text: impl Into<String>) -> Result<Self, KeystoreError> {
        let text = Zeroizing::new(text.into());
        match text.len() {
            0 => refused("must not be empty"),
            1..=MAX_BYTES => Ok(Self(text)),
            _ => refused(format!("must not be longer than {MAX_BYTES} bytes")),
        }
    }

    /// Reads the passphrase from the first line of a file.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Io`] or [`KeystoreError::Passphrase`].
    pub fn from_file(path: &Path) -> Result<Self, KeystoreError> {
        let failed = |source| KeystoreError::Io {
            action: "reading passphrase file",
            path: path.to_owned(),
            source,
        };

        // The buffer never grows, so no copy of the secret is freed without being zeroised.
        let mut bytes = Zeroizing::new(Vec::with_capacity(2 * FILE_START_BYTES));
        File::open(path)
            .and_then(|file| file.take(FILE_START_BYTES as u64).read_to_end(&mut bytes))
            .map_err(failed)?;

        let text = mesh30k_text::decode(&bytes)
            .map(Cow::into_owned)
            .map(Zeroizing::new)
            .map_err(|error| failed(io::Error::new(ErrorKind::InvalidData, error)))?;
        Self::new(text.lines().next().unwrap_or_default())
    }

    /// Returns the passphrase from `file` if given, otherwise from `variable`, otherwise `None`.
    /// The caller reads the environment variable.
    ///
    /// # Errors
    /// Same as [`Self::from_file`].
    pub fn find(
        file: Option<&Path>,
        variable: Option<String>,
    ) -> Result<Option<Self>, KeystoreError> {
        match (file, variable) {
            (Some(path), _) => Self::from_file(path).map(Some),
            (None, Some(text)) => Self::new(text).map(Some),
            (None, None) => Ok(None),
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passphrase(..)")
    }
}

fn refused<T>(reason: impl Into<String>) -> Result<T, KeystoreError> {
    Err(KeystoreError::Passphrase {
        reason: reason.into(),
    })
}
