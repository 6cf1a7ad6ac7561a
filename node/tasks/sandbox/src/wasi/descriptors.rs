//! The table of file descriptors.

use super::abi::Errno;
use super::fault::{Result, require};
use super::node::Ino;

/// Maximum number of open descriptors. This is the usual default on Linux.
const DESCRIPTORS_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Descriptor {
    pub(super) ino: Ino,
    pub(super) position: u64,
    pub(super) flags: u64,
    pub(super) can_read: bool,
    pub(super) can_write: bool,
    /// Whether this is stdout or stderr, which behave like pipes.
    pub(super) is_stream: bool,
    pub(super) is_preopen: bool,
    /// The cookie and name of the last directory entry that was read. The listing continues after
    /// that name, so a program can remove entries while it lists them.
    pub(super) last_entry: Option<(u64, String)>,
}

#[derive(Default)]
pub(super) struct Descriptors(Vec<Option<Descriptor>>);

impl Descriptors {
    pub(super) fn get(&mut self, fd: u64) -> Result<&mut Descriptor> {
        Ok(self
            .0
            .get_mut(fd as usize)
            .and_then(Option::as_mut)
            .ok_or(Errno::Badf)?)
    }

    pub(super) fn take(&mut self, fd: u64) -> Result<Descriptor> {
        Ok(self
            .0
            .get_mut(fd as usize)
            .and_then(Option::take)
            .ok_or(Errno::Badf)?)
    }

    /// Adds a descriptor with the lowest free number.
    pub(super) fn insert(&mut self, descriptor: Descriptor) -> Result<u64> {
        let fd = self
            .0
            .iter()
            .position(Option::is_none)
            .unwrap_or(self.0.len());
        require(fd < DESCRIPTORS_MAX, Errno::Mfile)?;
        match self.0.get_mut(fd) {
            Some(free) => *free = Some(descriptor),
            None => self.0.push(Some(descriptor)),
        }
        Ok(fd as u64)
    }
}
