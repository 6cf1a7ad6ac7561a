//! The WASI functions that work on a file descriptor.

use std::ops::Bound;

use super::abi::{self, Args, Errno};
use super::fault::{Result, require};
use super::fuel;
use super::memory::Memory;
use super::node::Ino;
use super::state::Wasi;

/// Maximum number of buffers in one read or write. This is `IOV_MAX` on Linux.
const BUFFERS_MAX: u64 = 1_024;
/// The device number of all files.
const DEVICE: u64 = 1;
/// The name of the only preopened directory.
const PREOPEN: &[u8] = b"/";

impl Wasi {
    pub(super) fn fd_read(
        &mut self,
        memory: &mut Memory,
        [fd, iovs, count, result, ..]: Args,
    ) -> Result {
        let position = self.descriptors.get(fd)?.position;
        let length = self.read_at(memory, fd, [iovs, count], position)?;
        self.descriptors.get(fd)?.position += length;
        memory.write_u32(result, length)
    }

    pub(super) fn fd_pread(
        &mut self,
        memory: &mut Memory,
        [fd, iovs, count, offset, result, ..]: Args,
    ) -> Result {
        let length = self.read_at(memory, fd, [iovs, count], offset)?;
        memory.write_u32(result, length)
    }

    pub(super) fn fd_write(
        &mut self,
        memory: &mut Memory,
        [fd, iovs, count, result, ..]: Args,
    ) -> Result {
        let descriptor = self.descriptors.get(fd)?;
        let appends = descriptor.flags & abi::FDFLAGS_APPEND != 0;
        let position = if appends {
            self.fs.node(descriptor.ino)?.size()
        } else {
            descriptor.position
        };
        let length = self.write_at(memory, fd, [iovs, count], position)?;
        self.descriptors.get(fd)?.position = position + length;
        memory.write_u32(result, length)
    }

    pub(super) fn fd_pwrite(
        &mut self,
        memory: &mut Memory,
        [fd, iovs, count, offset, result, ..]: Args,
    ) -> Result {
        require(!self.descriptors.get(fd)?.is_stream, Errno::Spipe)?;
        let length = self.write_at(memory, fd, [iovs, count], offset)?;
        memory.write_u32(result, length)
    }

    fn read_at(
        &mut self,
        memory: &mut Memory,
        fd: u64,
        iovs: [u64; 2],
        offset: u64,
    ) -> Result<u64> {
        let descriptor = self.descriptors.get(fd)?;
        let ino = descriptor.ino;
        let mut total = 0;
        require(!self.fs.node(ino)?.is_directory(), Errno::Isdir)?;
        require(descriptor.can_read, Errno::Badf)?;
        for (address, length) in self.buffers(memory, iovs)? {
            total += self.fs.read(
                ino,
                offset + total,
                memory.slice_mut(address, length)?,
                &mut self.fuel,
            )?;
        }
        Ok(total)
    }

    fn write_at(&mut self, memory: &Memory, fd: u64, iovs: [u64; 2], offset: u64) -> Result<u64> {
        let descriptor = self.descriptors.get(fd)?;
        let ino = descriptor.ino;
        let mut total = 0;
        require(descriptor.can_write, Errno::Badf)?;
        for (address, length) in self.buffers(memory, iovs)? {
            self.fs.write(
                ino,
                offset + total,
                memory.slice(address, length)?,
                &mut self.fuel,
            )?;
            total += length;
        }
        Ok(total)
    }

    /// Returns the address and length of each buffer in an array of `iovec`. All of them are inside
    /// the memory.
    fn buffers(&mut self, memory: &Memory, [array, count]: [u64; 2]) -> Result<Vec<(u64, u64)>> {
        require(count <= BUFFERS_MAX, Errno::Inval)?;
        self.fuel.charge(fuel::ITEM, count)?;

        let buffer = |index| {
            let at = array + index * abi::IOVEC_BYTES;
            let address = memory.read_int(at, 4)?;
            let length = memory.read_int(at + 4, 4)?;
            memory.slice(address, length).map(|_| (address, length))
        };
        let buffers = (0..count).map(buffer).collect::<Result<Vec<_>>>()?;

        require(
            u32::try_from(buffers.iter().map(|(_, length)| length).sum::<u64>()).is_ok(),
            Errno::Inval,
        )?;
        Ok(buffers)
    }

    pub(super) fn fd_seek(
        &mut self,
        memory: &mut Memory,
        [fd, offset, whence, result, ..]: Args,
    ) -> Result {
        let descriptor = self.descriptors.get(fd)?;
        let node = self.fs.node(descriptor.ino)?;
        require(!descriptor.is_stream, Errno::Spipe)?;
        require(!node.is_directory(), Errno::Badf)?;

        let origin = *[0, descriptor.position, node.size()]
            .get(whence as usize)
            .ok_or(Errno::Inval)?;
        let position = origin
            .checked_add_signed(offset as i64)
            .filter(|position| i64::try_from(*position).is_ok());
        descriptor.position = position.ok_or(Errno::Inval)?;
        memory.write_words(result, [descriptor.position])
    }

    pub(super) fn fd_tell(&mut self, memory: &mut Memory, [fd, result, ..]: Args) -> Result {
        self.fd_seek(memory, [fd, 0, 1, result, 0, 0, 0, 0, 0])
    }

    pub(super) fn fd_close(&mut self, _: &mut Memory, [fd, ..]: Args) -> Result {
        self.fs.close(self.descriptors.take(fd)?.ino)
    }

    pub(super) fn fd_renumber(&mut self, _: &mut Memory, [from, to, ..]: Args) -> Result {
        self.descriptors.get(to)?;
        if from == to {
            return Ok(());
        }
        let moved = self.descriptors.take(from)?;
        self.fs
            .close(std::mem::replace(self.descriptors.get(to)?, moved).ino)
    }

    pub(super) fn fd_allocate(&mut self, _: &mut Memory, [fd, offset, length, ..]: Args) -> Result {
        let ino = self.resizable(fd)?;
        self.fs
            .extend(ino, offset.saturating_add(length), &mut self.fuel)
    }

    pub(super) fn fd_filestat_set_size(&mut self, _: &mut Memory, [fd, size, ..]: Args) -> Result {
        let ino = self.resizable(fd)?;
        self.fs.resize(ino, size, &mut self.fuel)
    }

    fn resizable(&mut self, fd: u64) -> Result<Ino> {
        let descriptor = self.descriptors.get(fd)?;
        require(descriptor.can_write, Errno::Badf)?;
        require(!descriptor.is_stream, Errno::Inval)?;
        Ok(descriptor.ino)
    }

    pub(super) fn fd_fdstat_get(&mut self, memory: &mut Memory, [fd, result, ..]: Args) -> Result {
        let descriptor = self.descriptors.get(fd)?;
        let node = self.fs.node(descriptor.ino)?;

        let unless = |is_allowed: bool, rights: u64| if is_allowed { 0 } else { rights };
        let missing = unless(descriptor.can_read, abi::RIGHTS_FD_READ)
            | unless(descriptor.can_write, abi::RIGHTS_FD_WRITE)
            | unless(!descriptor.is_stream, abi::RIGHTS_SEEK);
        let (rights, inherited) = if node.is_directory() {
            (
                abi::RIGHTS_DIRECTORY,
                abi::RIGHTS_DIRECTORY | abi::RIGHTS_FILE,
            )
        } else {
            (abi::RIGHTS_FILE & !missing, 0)
        };

        // Programs would take a character device for a terminal.
        let filetype = if descriptor.is_stream {
            abi::FILETYPE_UNKNOWN
        } else {
            node.filetype()
        };
        memory.write_words(
            result,
            [
                u64::from(filetype) | descriptor.flags << 16,
                rights,
                inherited,
            ],
        )
    }

    pub(super) fn fd_fdstat_set_flags(&mut self, _: &mut Memory, [fd, flags, ..]: Args) -> Result {
        self.descriptors.get(fd)?.flags = flags & abi::FDFLAGS_ALL;
        Ok(())
    }

    pub(super) fn fd_filestat_get(
        &mut self,
        memory: &mut Memory,
        [fd, result, ..]: Args,
    ) -> Result {
        let descriptor = self.descriptors.get(fd)?;
        let ino = descriptor.ino;
        if descriptor.is_stream {
            return memory.write_words(
                result,
                [DEVICE, ino, abi::FILETYPE_UNKNOWN.into(), 1, 0, 0, 0, 0],
            );
        }
        self.write_filestat(memory, ino, result)
    }

    pub(super) fn write_filestat(&self, memory: &mut Memory, ino: Ino, address: u64) -> Result {
        let node = self.fs.node(ino)?;
        let [accessed, modified] = node.times_ns;
        memory.write_words(
            address,
            [
                DEVICE,
                ino,
                node.filetype().into(),
                1,
                node.size(),
                accessed,
                modified,
                modified,
            ],
        )
    }

    pub(super) fn fd_filestat_set_times(
        &mut self,
        _: &mut Memory,
        [fd, accessed, modified, flags, ..]: Args,
    ) -> Result {
        let ino = self.descriptors.get(fd)?.ino;
        self.set_times(ino, [accessed, modified], flags)
    }

    /// Sets the access and modification times. `flags` has two bits for each: use the given time,
    /// or the current time.
    pub(super) fn set_times(&mut self, ino: Ino, given_ns: [u64; 2], flags: u64) -> Result {
        let now_ns = self.clock_ns(abi::CLOCK_REALTIME)?;
        let node = self.fs.node_mut(ino)?;
        let choose = |index: usize| match flags >> (2 * index) & 0b11 {
            0 => Ok(node.times_ns[index]),
            1 => Ok(given_ns[index]),
            2 => Ok(now_ns),
            _ => Err(Errno::Inval),
        };
        let times_ns = [choose(0)?, choose(1)?];
        require(node.is_writable, Errno::Rofs)?;
        node.times_ns = times_ns;
        Ok(())
    }

    pub(super) fn fd_prestat_get(&mut self, memory: &mut Memory, [fd, result, ..]: Args) -> Result {
        require(self.descriptors.get(fd)?.is_preopen, Errno::Badf)?;
        memory.write_words(result, [(PREOPEN.len() as u64) << 32])
    }

    pub(super) fn fd_prestat_dir_name(
        &mut self,
        memory: &mut Memory,
        [fd, address, length, ..]: Args,
    ) -> Result {
        require(self.descriptors.get(fd)?.is_preopen, Errno::Badf)?;
        require(length >= PREOPEN.len() as u64, Errno::Nametoolong)?;
        memory.write(address, PREOPEN)
    }

    /// Lists a directory. A cookie is the number of entries before the next one, including `.` and
    /// `..`.
    pub(super) fn fd_readdir(
        &mut self,
        memory: &mut Memory,
        [fd, address, length, cookie, result, ..]: Args,
    ) -> Result {
        let descriptor = self.descriptors.get(fd)?;
        let dir = descriptor.ino;
        let entries = self.fs.entries(dir)?;

        let (start, skipped) = match descriptor.last_entry.clone() {
            Some((last_cookie, name)) if last_cookie == cookie => (Bound::Excluded(name), 0),
            _ => (
                Bound::Unbounded,
                cookie.saturating_sub(2).min(entries.len() as u64),
            ),
        };
        self.fuel.charge(fuel::ITEM, skipped)?;

        let dots = [(".", dir), ("..", self.fs.node(dir)?.parent.unwrap_or(dir))]
            .into_iter()
            .skip(cookie as usize);
        let names = entries
            .range((start, Bound::Unbounded))
            .skip(skipped as usize)
            .map(|(name, ino)| (&**name, *ino));

        let mut free = memory.slice_mut(address, length)?;
        let mut next = cookie;
        for (name, ino) in dots.chain(names) {
            self.fuel.charge(4 * fuel::ITEM + name.len() as u64, 1)?;
            next += 1;
            let header = [
                next,
                ino,
                name.len() as u64 | u64::from(self.fs.node(ino)?.filetype()) << 32,
            ];
            let entry = [header.map(u64::to_le_bytes).as_flattened(), name.as_bytes()].concat();

            // The last entry is cut off, which tells the program that there are more.
            let (target, rest) = free.split_at_mut(entry.len().min(free.len()));
            target.copy_from_slice(&entry[..target.len()]);
            free = rest;
            if target.len() < entry.len() {
                break;
            }
            descriptor.last_entry = (next > 2).then(|| (next, name.to_owned()));
        }

        let used = length - free.len() as u64;
        memory.write_u32(result, used)
    }
}
