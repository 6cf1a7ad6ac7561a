//! The stdout or stderr of a part. It stays in memory until it grows large or the supervisor
//! publishes it.

use std::fs::{self, File};
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Read as _, Write};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::fchown;
use std::path::PathBuf;

use mesh30k_types::output::LogStream;
use rustix::fs::OFlags;

use crate::part_dir::log_path;
use crate::protocol::Launch;

const PIPE_BYTES: usize = 64 << 10;

/// Dropping a log removes its file.
pub(crate) struct Log {
    /// The job can open a pipe again as `/dev/stdout`. With a file, that would truncate the log.
    reader: PipeReader,
    /// While the helper holds this end, the program's exit does not wake it a second time.
    writer: PipeWriter,
    path: PathBuf,
    stored: Stored,
    pub(crate) bytes: u64,
}

enum Stored {
    Memory(Vec<u8>),
    File(File),
}

impl Log {
    /// `owner` is the job's user, if that differs from the node's.
    pub(crate) fn new(launch: &Launch, stream: LogStream, owner: Option<u32>) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        // The job could empty the pipe between `poll` and `read`.
        rustix::fs::fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        if owner.is_some() {
            fchown(&writer, owner, owner)?;
        }
        Ok(Self {
            reader,
            writer,
            path: log_path(&launch.logs, stream),
            stored: Stored::Memory(Vec::new()),
            bytes: 0,
        })
    }

    pub(crate) fn events(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }

    pub(crate) fn writer(&self) -> BorrowedFd<'_> {
        self.writer.as_fd()
    }

    /// Reads what is waiting in the pipe, and keeps up to `room_bytes` of it. Returns how much it
    /// has read.
    pub(crate) fn store_chunk(&mut self, room_bytes: u64) -> io::Result<u64> {
        let mut chunk = Vec::with_capacity(PIPE_BYTES);
        match rustix::io::read(&self.reader, rustix::buffer::spare_capacity(&mut chunk)) {
            Err(rustix::io::Errno::AGAIN) => return Ok(0),
            read => read?,
        };
        self.append(&chunk[..room_bytes.min(chunk.len() as u64) as usize])?;
        Ok(chunk.len() as u64)
    }

    pub(crate) fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes += chunk.len() as u64;
        match &mut self.stored {
            Stored::Memory(bytes) => bytes.extend_from_slice(chunk),
            Stored::File(file) => file.write_all(chunk)?,
        }
        if self.bytes > PIPE_BYTES as u64 {
            self.publish()
        } else {
            Ok(())
        }
    }

    /// Moves the log into its file, where the node can follow it.
    pub(crate) fn publish(&mut self) -> io::Result<()> {
        if let Stored::Memory(bytes) = &mut self.stored
            && !bytes.is_empty()
        {
            let bytes = std::mem::take(bytes);
            let file = File::create_new(&self.path)?;
            let written = (&file).write_all(&bytes);
            self.stored = Stored::File(file);
            written?;
        }
        Ok(())
    }

    pub(crate) fn copy_to(&self, archive: &mut impl Write) -> io::Result<()> {
        match &self.stored {
            Stored::Memory(bytes) => archive.write_all(bytes),
            Stored::File(_)
                if io::copy(&mut File::open(&self.path)?.take(self.bytes), archive)?
                    == self.bytes =>
            {
                Ok(())
            }
            Stored::File(_) => Err(ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        if matches!(self.stored, Stored::File(_)) {
            // If this fails, the node tries again when it starts.
            drop(fs::remove_file(&self.path));
        }
    }
}
