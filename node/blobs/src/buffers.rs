//! A pool of buffers for content on its way to a socket.
//!
//! The allocator may map each large buffer afresh. Faulting its pages in costs more than filling it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mesh30k_runtime::lanes;
use parking_lot::Mutex;

/// The size of a pooled buffer.
const BUFFER_BYTES: usize = lanes::BLOB.max_body_bytes();
/// Maximum number of unused buffers. One peer's reads in flight need this many.
const IDLE_MAX: usize = 16;

/// Clones share the same pool.
#[derive(Clone, Default)]
pub(crate) struct Buffers(Arc<Mutex<Vec<Vec<u8>>>>);

/// The first `length` bytes of a buffer, which returns to its pool on drop.
struct Borrowed {
    pool: Buffers,
    buffer: Vec<u8>,
    length: usize,
}

impl Buffers {
    /// Returns the `length` bytes that `fill` writes. It must overwrite all of them or fail, because
    /// they may still hold another blob.
    pub(crate) fn filled(
        &self,
        length: usize,
        fill: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<Bytes> {
        // Memory limits count only the length, so a short content must not hold a large buffer.
        if !(BUFFER_BYTES / 2..=BUFFER_BYTES).contains(&length) {
            let mut buffer = vec![0; length];
            fill(&mut buffer)?;
            return Ok(buffer.into());
        }

        let idle = self.0.lock().pop();
        let mut borrowed = Borrowed {
            pool: self.clone(),
            buffer: idle.unwrap_or_else(|| vec![0; BUFFER_BYTES]),
            length,
        };
        fill(&mut borrowed.buffer[..length])?;
        Ok(Bytes::from_owner(borrowed))
    }

    /// Frees the unused buffers.
    pub(crate) fn release(&self) {
        self.0.lock().clear();
    }
}

impl AsRef<[u8]> for Borrowed {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        let mut idle = self.pool.0.lock();
        if idle.len() < IDLE_MAX {
            idle.push(std::mem::take(&mut self.buffer));
        }
    }
}
