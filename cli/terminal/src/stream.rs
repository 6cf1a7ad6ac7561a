//! Byte streams from programs and files.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::os::fd::AsFd as _;

use crate::filter::{Escapes, Filter};
use crate::output::{leads_to_stderr, record};

/// An unbuffered writer for untrusted bytes. A terminal gets them filtered. A pipe or a file gets
/// the exact bytes.
pub struct ByteStream {
    file: File,
    /// Present on a terminal.
    filter: Option<Filter>,
    /// Whether messages on stderr appear in the same place.
    is_beside_messages: bool,
}

impl ByteStream {
    /// Writes to `file`. `escapes` applies if that is a terminal.
    pub fn new(file: File, escapes: Escapes) -> Self {
        let filter = file.is_terminal().then(|| Filter::new(escapes));
        let is_beside_messages = leads_to_stderr(file.as_fd());
        Self {
            file,
            filter,
            is_beside_messages,
        }
    }

    /// Writes to stdout.
    pub fn stdout(escapes: Escapes) -> io::Result<Self> {
        Ok(Self::new(
            io::stdout().as_fd().try_clone_to_owned()?.into(),
            escapes,
        ))
    }

    /// Writes to stdout without a filter, for a remote terminal that the user has asked for.
    pub fn unfiltered_stdout() -> io::Result<Self> {
        let mut stream = Self::stdout(Escapes::Colours)?;
        stream.filter = None;
        Ok(stream)
    }

    /// Writes to stderr.
    pub fn stderr(escapes: Escapes) -> io::Result<Self> {
        Ok(Self::new(
            io::stderr().as_fd().try_clone_to_owned()?.into(),
            escapes,
        ))
    }

    pub const fn is_terminal(&self) -> bool {
        self.filter.is_some()
    }

    /// Ends one program's output, so that its colours and unfinished sequences do not affect what
    /// follows. Dropping the stream does the same.
    pub fn reset(&mut self) {
        if let Some(filter) = &mut self.filter {
            // A terminal that is gone needs no reset.
            let _ = self.file.write_all(filter.finish().as_bytes());
        }
    }
}

impl Write for ByteStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written_bytes = match &mut self.filter {
            Some(filter) => self
                .file
                .write_all(filter.push(bytes).as_bytes())
                .map(|()| bytes.len())?,
            None => self.file.write(bytes)?,
        };
        if self.is_beside_messages {
            record(&bytes[..written_bytes]);
        }
        Ok(written_bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for ByteStream {
    fn drop(&mut self) {
        self.reset();
    }
}
