//! `mesh30k task files`: lists, prints or saves what a running job has written so far.

use std::cell::OnceCell;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use mesh30k_api::routes;
use mesh30k_api::tasks::{
    FileParams, FileSource, FilesParams, PartFileChunk, PartFiles, TaskStatus,
};
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Hash, visible};
use mesh30k_platform::files::project::ProjectCheck;
use mesh30k_types::output::{LogStream, saved_path};

use super::delivery::output_dir::{Ending, Names, Origin, OutputDir, Producer, Remedy};
use super::delivery::streams::LocalStreams;
use super::input::tree::job_path;
use super::{TaskId, report};
use crate::output::note;
use crate::render::{Output, require_text};
use crate::session::Session;
use crate::units::size;

/// Arguments of `task files`.
#[derive(Args)]
pub(crate) struct Files {
    #[command(flatten)]
    task: TaskId,
    /// Print this file of the job, or list only this directory.
    #[arg(value_parser = job_path)]
    path: Option<String>,
    /// Select this part; the first part is 0.
    #[arg(long, value_name = "N")]
    part: Option<u32>,
    /// Save the files in this directory.
    #[arg(long = "out", short = 'o', value_name = "DIR", value_parser = crate::files::directory)]
    output: Option<PathBuf>,
    /// Use the last checkpoint, or an earlier one [default: only if the part is not running]
    #[arg(long, value_name = "WHICH", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "last")]
    from_checkpoint: Option<CheckpointChoice>,
    /// Trust the host: do not add .untrusted to the names of code, project files and hidden files.
    #[arg(long, requires = "output")]
    keep_names: bool,
}

/// One of the checkpoints that a part keeps.
#[derive(Clone, Copy, ValueEnum)]
enum CheckpointChoice {
    Last,
    Previous,
    Confirmed,
}

/// The selected files of one part.
struct Selection {
    client: ApiClient,
    task: Hash,
    part: u32,
    files: PartFiles,
    /// The version of the first piece that was read.
    version: OnceCell<String>,
}

impl Files {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let (client, task) = self.task.find_with_output(session)?;
        report::check_part(&task, self.part)?;
        if self.part.is_none() && task.parts > 1 {
            bail!("the task has {} parts; select one with --part", task.parts);
        }

        let part = self.part.unwrap_or(0);
        let path = self.path.as_deref().unwrap_or_default();
        let query = FilesParams {
            path: path.to_owned(),
            source: self.from_checkpoint.map(|choice| match choice {
                CheckpointChoice::Last => FileSource::Checkpoint,
                CheckpointChoice::Previous => FileSource::PreviousCheckpoint,
                CheckpointChoice::Confirmed => FileSource::ConfirmedCheckpoint,
            }),
        };
        let files = client.call(routes::PART_FILES.at(&task.id, part).query(&query))?;

        if files.source == FileSource::Checkpoint && self.from_checkpoint.is_none() {
            note(
                "The part is not running or its host does not answer, so this is its last \
                 checkpoint.",
            );
        }
        ensure!(
            path.is_empty() || !files.list.files.is_empty(),
            "the job has not created or changed {path} so far"
        );

        let omitted = files.list.omitted;
        let is_file = files.list.files.iter().any(|file| file.path == path);
        let selection = Selection {
            client,
            task: task.id,
            part,
            files,
            version: OnceCell::new(),
        };
        let mut out = match &self.output {
            Some(dir) if self.keep_names => selection.save(&task, part, dir, Names::All),
            Some(dir) => selection.save(&task, part, dir, Names::Data),
            None if is_file => selection.print(path),
            None => Ok(selection.list()),
        }?;
        if omitted > 0 {
            out.fail(anyhow!(
                "{omitted} more files are left out; name one directory at a time"
            ));
        }
        Ok(out)
    }
}

impl Selection {
    fn list(&self) -> Output {
        let files = &self.files.list.files;
        let mut out = Output::new(&self.files);
        let rows = files
            .iter()
            .map(|file| vec![size(file.bytes), visible(&file.path).to_string()]);
        out.table(&["size", "path"], &[0], rows.collect());
        if files.is_empty() {
            out.hint("The job has not created or changed a file so far.");
        }
        out
    }

    fn print(&self, path: &str) -> Result<Output> {
        require_text("a file has no JSON form; omit --json, or add --out")?;
        let mut streams = LocalStreams::open(false)?;
        self.download(path, |bytes| streams.print(LogStream::Stdout, bytes))?;
        streams.reset();
        Ok(Output::empty())
    }

    fn save(&self, task: &TaskStatus, part: u32, path: &Path, names: Names) -> Result<Output> {
        OutputDir::prepare(path)?;
        let canonical = path.canonicalize()?;
        let shown = path.display();

        let mut projects = ProjectCheck::new(&canonical, task.work_dir.as_deref().map(Path::new));
        let mut files = self.files.list.files.iter();
        if projects.is_project() || files.any(|file| projects.enters_project(Path::new(&file.path)))
        {
            bail!(
                "{shown} is a project or contains one, and the host chooses the names of these \
                 files; use a new directory"
            );
        }

        // Refuse the task's output directory, where an unfinished file could be mistaken for a
        // result.
        let results = task
            .output_dir
            .as_deref()
            .and_then(|dir| Path::new(dir).canonicalize().ok());
        if results.as_ref() == Some(&canonical) {
            bail!(
                "{shown} receives the task's results; use another directory for its unfinished \
                 files"
            );
        }

        let producer = Producer {
            id: task.id.short(),
            created: task.created,
            remedy: Remedy::Add("--keep-names"),
        };
        let mut dir = OutputDir::open(path, producer, names)?;
        let origin = Origin::new(part, "", Ending::Succeeded);
        for file in &self.files.list.files {
            dir.save(&origin, saved_path(&file.path), false, |target| {
                self.download(&file.path, |bytes| Ok(target.write_all(bytes)?))
                    .map_err(io::Error::other)
            })?;
        }

        for message in dir.summary().into_iter().chain(dir.messages()) {
            note(message);
        }
        if let Some(refusal) = dir.refusal() {
            bail!(refusal);
        }
        Ok(Output::new(&self.files))
    }

    fn chunk(&self, path: &str, offset: u64) -> Result<PartFileChunk> {
        let query = FileParams {
            path: path.to_owned(),
            source: Some(self.files.source),
            offset,
        };
        let chunk = self
            .client
            .call(routes::PART_FILE.at(&self.task, self.part).query(&query))?;

        let first_version = self.version.get_or_init(|| chunk.version.clone());
        if self.files.source != FileSource::Host && chunk.version != *first_version {
            bail!(
                "a newer checkpoint has replaced this one, so the copy is incomplete; run the \
                 command again"
            );
        }
        Ok(chunk)
    }

    /// Reads a file up to its size at the first request, because a log may grow faster than it is
    /// read.
    fn download(&self, path: &str, mut write: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let PartFileChunk {
            mut data,
            file_bytes,
            version,
        } = self.chunk(path, 0)?;
        let mut offset = 0;
        let mut has_changed = false;
        loop {
            let bytes = data.into_bytes()?;
            write(&bytes)?;
            offset += bytes.len() as u64;
            if bytes.is_empty() || offset >= file_bytes {
                break;
            }
            let next: PartFileChunk = self.chunk(path, offset)?;
            has_changed |= next.version != version;
            data = next.data;
        }
        if has_changed {
            note(format_args!(
                "warning: {} changed while it was read, so this copy may be torn",
                visible(path)
            ));
        }
        Ok(())
    }
}
