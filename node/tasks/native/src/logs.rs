//! Live access to the stdout and stderr of a running part.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};

use mesh30k_types::output::LogStream;
use tokio::sync::watch;

use crate::part_dir::PartDir;

/// The logs of one run. They are empty before it starts, and again after it has moved them into its output archive.
#[derive(Clone, Debug, Default)]
pub struct Logs(watch::Sender<Option<PartDir>>);

impl Logs {
    pub(crate) fn attach(&self, dir: PartDir) {
        self.0.send_replace(Some(dir));
    }

    /// Returns up to `max_bytes` of a stream, starting at `offset`.
    ///
    /// # Errors
    /// Fails if the log exists but cannot be read.
    pub fn read(&self, stream: LogStream, offset: u64, max_bytes: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let Some(dir) = self.0.borrow().clone() else { return Ok(bytes) };
        let mut file = match File::open(dir.log(stream)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(bytes),
            opened => opened?,
        };
        file.seek(SeekFrom::Start(offset.min(file.metadata()?.len())))?;
        file.take(max_bytes as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}
