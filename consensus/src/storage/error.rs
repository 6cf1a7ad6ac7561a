//! Storage errors.

/// An error from the key-value store. It is cheap to clone, because one failed flush is reported to
/// many writers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Another process holds the database's lock.
    #[error("database {path} is in use by another process")]
    Locked { path: String },
    /// The stored data fails its checksums or is inconsistent.
    #[error("database is corrupt: {reason}")]
    Corrupt {
        /// The underlying error message.
        reason: String,
    },
    /// An I/O operation failed.
    #[error("database cannot {action}: {reason}")]
    Io {
        action: &'static str,
        reason: String,
    },
    /// The store has been closed. This also happens after a failed flush or a simulated crash.
    #[error("database is closed")]
    Closed,
}

impl From<StoreError> for std::io::Error {
    fn from(error: StoreError) -> Self {
        let kind = match error {
            StoreError::Corrupt { .. } => std::io::ErrorKind::InvalidData,
            StoreError::Locked { .. } => std::io::ErrorKind::WouldBlock,
            StoreError::Io { .. } | StoreError::Closed => std::io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
