//! The WASI functions that work on a path.

use std::collections::BTreeMap;

use super::abi::{self, Args, Errno};
use super::descriptors::Descriptor;
use super::fault::{Result, require};
use super::fs::Location;
use super::fuel;
use super::memory::Memory;
use super::node::{Content, Ino};
use super::state::Wasi;

/// Maximum length of a path, in bytes. This is `PATH_MAX` on Linux.
const PATH_BYTES_MAX: u64 = 4_096;

impl Wasi {
    /// Resolves the path at `address` relative to the directory `fd`.
    fn locate<'a>(
        &mut self,
        memory: &'a Memory,
        [fd, address, length]: [u64; 3],
    ) -> Result<Location<'a>> {
        let base = self.descriptors.get(fd)?.ino;
        require(length <= PATH_BYTES_MAX, Errno::Nametoolong)?;
        self.fuel.charge(fuel::PATH_BYTE, length)?;
        let path = str::from_utf8(memory.slice(address, length)?)
            .ok()
            .filter(|path| !path.contains('\0'));
        self.fs.locate(base, path.ok_or(Errno::Ilseq)?)
    }

    fn existing(&mut self, memory: &Memory, path: [u64; 3]) -> Result<Ino> {
        Ok(self.locate(memory, path)?.ino.ok_or(Errno::Noent)?)
    }

    pub(super) fn path_open(&mut self, memory: &mut Memory, args: Args) -> Result {
        let [fd, _, path, length, oflags, rights, _, flags, result] = args;
        let has = |flag| oflags & flag != 0;
        let can_write = rights & abi::RIGHTS_FD_WRITE != 0;
        let can_read = rights & abi::RIGHTS_FD_READ != 0 || !can_write;

        self.fuel.charge(fuel::NODE, 1)?;
        memory.slice(result, 4)?;
        require(
            !(has(abi::OFLAGS_CREAT) && has(abi::OFLAGS_DIRECTORY)),
            Errno::Inval,
        )?;

        let at = self.locate(memory, [fd, path, length])?;
        let ino = match at.ino {
            Some(_) if has(abi::OFLAGS_CREAT) && has(abi::OFLAGS_EXCL) => {
                return Err(Errno::Exist.into());
            }
            Some(ino) => ino,
            None if !has(abi::OFLAGS_CREAT) => return Err(Errno::Noent.into()),
            None if at.has_trailing_slash => return Err(Errno::Isdir.into()),
            None => self.fs.create(&at, Content::Bytes(Vec::new()))?,
        };

        let node = self.fs.node(ino)?;
        require(
            node.is_directory() || !has(abi::OFLAGS_DIRECTORY),
            Errno::Notdir,
        )?;
        require(
            !node.is_directory() || !(can_write || has(abi::OFLAGS_CREAT)),
            Errno::Isdir,
        )?;
        require(node.is_writable || !can_write, Errno::Rofs)?;

        if has(abi::OFLAGS_TRUNC) {
            self.fs.resize(ino, 0, &mut self.fuel)?;
        }

        let flags = flags & abi::FDFLAGS_ALL;
        memory.write_u32(
            result,
            self.open(Descriptor {
                ino,
                flags,
                can_read,
                can_write,
                ..Descriptor::default()
            })?,
        )
    }

    pub(super) fn path_create_directory(
        &mut self,
        memory: &mut Memory,
        [fd, path, length, ..]: Args,
    ) -> Result {
        self.fuel.charge(fuel::NODE, 1)?;
        let at = self.locate(memory, [fd, path, length])?;
        self.fs
            .create(&at, Content::Directory(BTreeMap::new()))
            .map(drop)
    }

    pub(super) fn path_remove_directory(
        &mut self,
        memory: &mut Memory,
        [fd, path, length, ..]: Args,
    ) -> Result {
        self.fuel.charge(fuel::NODE, 1)?;
        let at = self.locate(memory, [fd, path, length])?;
        self.fs.entries(at.ino.ok_or(Errno::Noent)?)?;
        self.fs.remove(&at)
    }

    pub(super) fn path_unlink_file(
        &mut self,
        memory: &mut Memory,
        [fd, path, length, ..]: Args,
    ) -> Result {
        self.fuel.charge(fuel::NODE, 1)?;
        let at = self.locate(memory, [fd, path, length])?;
        require(
            !self.fs.node(at.ino.ok_or(Errno::Noent)?)?.is_directory(),
            Errno::Isdir,
        )?;
        self.fs.remove(&at)
    }

    pub(super) fn path_rename(&mut self, memory: &mut Memory, args: Args) -> Result {
        let [fd, path, length, new_fd, new_path, new_length, ..] = args;
        self.fuel.charge(fuel::NODE, 1)?;
        let from = self.locate(memory, [fd, path, length])?;
        let to = self.locate(memory, [new_fd, new_path, new_length])?;
        self.fs.rename(&from, &to, &mut self.fuel)
    }

    pub(super) fn path_filestat_get(
        &mut self,
        memory: &mut Memory,
        [fd, _, path, length, result, ..]: Args,
    ) -> Result {
        let ino = self.existing(memory, [fd, path, length])?;
        self.write_filestat(memory, ino, result)
    }

    pub(super) fn path_filestat_set_times(&mut self, memory: &mut Memory, args: Args) -> Result {
        let [fd, _, path, length, accessed, modified, flags, ..] = args;
        let ino = self.existing(memory, [fd, path, length])?;
        self.set_times(ino, [accessed, modified], flags)
    }

    /// Fails with `EINVAL` for every existing file, which tells `realpath` that it is not a link.
    pub(super) fn path_readlink(
        &mut self,
        memory: &mut Memory,
        [fd, path, length, ..]: Args,
    ) -> Result {
        self.existing(memory, [fd, path, length])
            .and(Err(Errno::Inval.into()))
    }
}
