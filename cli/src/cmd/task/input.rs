//! A task's input: stores stdin, a file or a directory in the node, as one or more parts.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _, Write as _};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread;

use anyhow::{Context as _, Result, bail};
use clap::{Args, ValueEnum};
use mesh30k_api::tasks::{PARTS_MAX, PartSpec, Program};
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_tasks::split::{Format, Splitter};
use mesh30k_types::blob::BlobRef;

use super::{quantity, tree};

const PART_BYTES_DEFAULT: u64 = 8 << 20;
/// The default for attached agents, which accept less input. It leaves room for the header and the last record.
const AGENT_PART_BYTES_DEFAULT: u64 = 1 << 20;
/// A stream of at least this size goes through a temporary file, because its hash must be known before the upload.
const BUFFERED_BYTES_MAX: u64 = 8 << 20;

/// The values of `--split`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Split {
    /// Cut after a newline.
    Lines,
    /// Cut after a newline outside quotes, and repeat the header in every part.
    Csv,
}

/// The input arguments of `mesh30k run`.
#[derive(Args)]
pub(super) struct Input {
    /// Read the program's stdin from this file [default: stdin, unless it is a terminal]
    #[arg(long, value_name = "FILE", help_heading = "Input")]
    input: Option<PathBuf>,
    /// Use this text as the program's stdin.
    #[arg(long, conflicts_with = "input", help_heading = "Input")]
    text: Option<String>,
    /// Split the input into parts that run in parallel.
    #[arg(long, value_name = "FORMAT", help_heading = "Input")]
    split: Option<Split>,
    /// Cut each part at the first record boundary after this size [default: 8MiB, or 1MiB for an attached agent]
    #[arg(long, value_name = "SIZE", requires = "split", value_parser = quantity::parse_bytes, help_heading = "Input")]
    part_size: Option<u64>,
    /// Run one part for each file in this directory and its subdirectories.
    ///
    /// In the program's arguments, {} is the file's path and {name} is its name without the extension. If no argument
    /// contains {}, the file is the program's stdin.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["input", "text", "split"], help_heading = "Input")]
    each: Option<PathBuf>,
}

impl Input {
    /// Stores the input in the node and returns the parts. `args` are added to `program` or, if they differ by part, to
    /// the parts.
    pub(super) fn store(&self, client: &ApiClient, program: &mut Program, args: &[String]) -> Result<Vec<PartSpec>> {
        let shared = args.iter().take_while(|arg| self.each.is_none() || !tree::has_placeholder(arg)).count();
        let (shared, templates) = args.split_at(shared);
        let is_sandboxed = matches!(program, Program::Wasm(_));
        if let Program::Wasm(program) = program {
            program.args.extend_from_slice(shared);
        }
        let stdins = match (&self.each, self.split, self.file()) {
            (Some(dir), ..) => return tree::store_each(client, dir, templates, is_sandboxed),
            (None, Some(split), _) => {
                let format = if split == Split::Csv { Format::Csv } else { Format::Lines };
                let default = if is_sandboxed { PART_BYTES_DEFAULT } else { AGENT_PART_BYTES_DEFAULT };
                store_parts(client, Splitter::new(self.open()?, format, self.part_size.unwrap_or(default)))?
            }
            (None, None, Some(file)) if file.is_file() => vec![client.put_blob_file(file)?],
            (None, None, _) => vec![store_stream(client, self.open()?)?],
        };
        let part = |stdin| PartSpec { name: String::new(), stdin, args: Vec::new(), mounts: Vec::new() };
        Ok(stdins.into_iter().map(part).collect())
    }

    /// Returns the input file. `-` means stdin.
    fn file(&self) -> Option<&Path> {
        self.input.as_deref().filter(|path| *path != Path::new("-"))
    }

    fn open(&self) -> Result<Box<dyn BufRead + '_>> {
        if let Some(text) = &self.text {
            return Ok(Box::new(text.as_bytes()));
        }
        match self.file() {
            Some(path) if path.is_dir() => bail!("{} is a directory; use --each or --mount", path.display()),
            Some(path) => {
                let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
                Ok(Box::new(BufReader::new(file)))
            }
            None if self.input.is_none() && io::stdin().is_terminal() => Ok(Box::new(io::empty())),
            None => Ok(Box::new(io::stdin().lock())),
        }
    }
}

/// Stores a stream of unknown length as one blob, in constant memory.
fn store_stream(client: &ApiClient, mut reader: impl BufRead) -> Result<BlobRef> {
    let mut head = Vec::new();
    reader.by_ref().take(BUFFERED_BYTES_MAX).read_to_end(&mut head).context("cannot read the input")?;
    if (head.len() as u64) < BUFFERED_BYTES_MAX {
        return Ok(client.put_blob_bytes(&head)?);
    }
    let mut spool = || -> io::Result<tempfile::NamedTempFile> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(&head)?;
        io::copy(&mut reader, file.as_file_mut())?;
        Ok(file)
    };
    let file = spool().context("cannot copy the input to a temporary file; use --input FILE, or set TMPDIR")?;
    Ok(client.put_blob_file(file.path())?)
}

/// Stores each part as a blob. One part is hashed and uploaded while the next is read, so two are in memory.
fn store_parts(client: &ApiClient, mut splitter: Splitter<impl BufRead>) -> Result<Vec<BlobRef>> {
    thread::scope(|scope| -> Result<Vec<BlobRef>> {
        let (sender, parts) = sync_channel::<Vec<u8>>(0);
        let uploader = scope.spawn(move || {
            parts.into_iter().map(|part| client.put_blob_bytes(&part)).collect::<Result<Vec<_>, ClientError>>()
        });
        let mut count = 0;
        while let Some(part) = splitter.next_part()? {
            count += 1;
            if count > PARTS_MAX {
                bail!("the input has more than {PARTS_MAX} parts, which is the limit of a task; raise --part-size");
            }
            if sender.send(part).is_err() {
                // The uploader has failed and returns the reason.
                break;
            }
        }
        drop(sender);
        Ok(uploader.join().unwrap_or_else(|panic| resume_unwind(panic))?)
    })
}
