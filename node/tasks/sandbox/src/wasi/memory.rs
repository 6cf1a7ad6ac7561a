//! Bounds-checked access to the program's linear memory.

use std::ops::Range;

use super::abi::Errno;
use super::fault::Result;

/// The program's memory. Every access outside it fails with `EFAULT`.
pub(super) struct Memory<'a>(pub(super) &'a mut [u8]);

impl Memory<'_> {
    pub(super) fn slice(&self, address: u64, length: u64) -> Result<&[u8]> {
        Ok(range(address, length)
            .and_then(|range| self.0.get(range))
            .ok_or(Errno::Fault)?)
    }

    pub(super) fn slice_mut(&mut self, address: u64, length: u64) -> Result<&mut [u8]> {
        Ok(range(address, length)
            .and_then(|range| self.0.get_mut(range))
            .ok_or(Errno::Fault)?)
    }

    /// Reads a little-endian integer of `length` bytes.
    pub(super) fn read_int(&self, address: u64, length: u64) -> Result<u64> {
        Ok(self
            .slice(address, length)?
            .iter()
            .rev()
            .fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    pub(super) fn write(&mut self, address: u64, bytes: &[u8]) -> Result {
        self.slice_mut(address, bytes.len() as u64)?
            .copy_from_slice(bytes);
        Ok(())
    }

    /// Writes the lower 32 bits of `value`.
    pub(super) fn write_u32(&mut self, address: u64, value: u64) -> Result {
        self.write(address, &(value as u32).to_le_bytes())
    }

    /// Writes consecutive 64-bit words. Most WASI structures have this layout, with padding after
    /// small fields.
    pub(super) fn write_words<const N: usize>(&mut self, address: u64, words: [u64; N]) -> Result {
        self.write(address, words.map(u64::to_le_bytes).as_flattened())
    }
}

fn range(address: u64, length: u64) -> Option<Range<usize>> {
    Some(usize::try_from(address).ok()?..usize::try_from(address.checked_add(length)?).ok()?)
}
