//! The files of a part that has no result yet. They come from its host, or else from its
//! checkpoint.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use mesh30k_api::tasks::FileSource;
use mesh30k_blobs::BlobError;
use mesh30k_tasks_core::record::PlacedRun;
use mesh30k_tasks_wire::FilesRequest;
use mesh30k_types::blob::{BlobRef, check_path};
use mesh30k_types::checkpoint::{Checkpoint, FILES_PREFIX};
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::live_files::{FileAnswer, FileChunk, FileListBuilder, FileQuery};
use mesh30k_types::output::is_setting;

use crate::requester::error::TaskError;
use crate::requester::task::Task;
use crate::services::Services;

impl Task {
    /// Lists or reads a part's files. Without a `source`, it tries the running program, and then
    /// the checkpoint.
    ///
    /// # Errors
    /// Fails if the part has neither, or the file does not exist.
    pub async fn query_files(
        &self,
        part: u32,
        source: Option<FileSource>,
        query: FileQuery,
    ) -> Result<(FileSource, FileAnswer), TaskError> {
        let (FileQuery::List { below: path } | FileQuery::Read { path, .. }) = &query;
        if !path.is_empty() {
            check_path(path).map_err(|error| TaskError::Invalid(error.to_string()))?;
        }
        if !self.is_native() {
            return Err(TaskError::Conflict(
                "only a native job has files while it runs".to_owned(),
            ));
        }

        let (run, checkpoint) = {
            let record = self.0.task.record();
            let run = record
                .runs_of(part)
                .last()
                .copied()
                .filter(|_| record.ended().is_none());
            let checkpoint = match source {
                None | Some(FileSource::Checkpoint) => record.checkpoint(part),
                Some(FileSource::PreviousCheckpoint) => record.previous_checkpoint(part),
                Some(FileSource::ConfirmedCheckpoint) => record.confirmed_checkpoint(part),
                Some(FileSource::Host) => None,
            };
            (run, checkpoint)
        };

        let may_ask_host = matches!(source, None | Some(FileSource::Host));
        let live = match run {
            Some(run) if may_ask_host => self.query_host(&run, query.clone()).await,
            _ => Ok(None),
        };

        let answer = match (live, checkpoint) {
            (Ok(Some(answer)), _) => Ok((FileSource::Host, answer)),
            (
                Ok(None)
                | Err(Failure {
                    code: FailureCode::Unavailable,
                    ..
                }),
                Some(checkpoint),
            ) => {
                let services = Arc::clone(&self.0.context.services);
                let read = move || query_checkpoint(&services, checkpoint, &query);
                let answer = self
                    .0
                    .context
                    .executor
                    .read_task_listings(checkpoint.tree.size, read)
                    .await;
                answer.map(|answer| (source.unwrap_or(FileSource::Checkpoint), answer))
            }
            (Err(failure), _) => Err(failure),
            (Ok(None), None) => return Err(self.without_files(part, may_ask_host)),
        };

        answer.map_err(|failure| match failure.code {
            FailureCode::Declined => TaskError::NotFound(failure.detail),
            _ => TaskError::Unavailable(failure.to_string()),
        })
    }

    async fn query_host(
        &self,
        run: &PlacedRun,
        query: FileQuery,
    ) -> Result<Option<FileAnswer>, Failure> {
        let context = &self.0.context;
        let host = run.on.host;
        if host == context.services.me() {
            return context.executor.query_files((host, run.id), query).await;
        }
        Ok(context
            .call(host, FilesRequest { run: run.id, query })
            .await?)
    }

    fn without_files(&self, part: u32, may_ask_host: bool) -> TaskError {
        let id = self.0.task.id().short();
        TaskError::Conflict(if self.part(part).is_some_and(|row| row.result.is_some()) {
            format!("part {part} has ended; get its files with `mesh30k task result {id}`")
        } else if may_ask_host {
            format!("part {part} is not running; see `mesh30k task show {id}`")
        } else {
            format!("part {part} has no such checkpoint; see `mesh30k task show {id}`")
        })
    }
}

fn query_checkpoint(
    services: &Services,
    checkpoint: Checkpoint,
    query: &FileQuery,
) -> Result<FileAnswer, Failure> {
    let lease = |blob: BlobRef| {
        services
            .blobs
            .get(services.me(), &blob)
            .ok_or(BlobError::Missing(blob.hash))
    };

    let listing = services.blobs.listing(&lease(checkpoint.tree)?)?;
    let mut files = listing
        .files()
        .filter_map(|(name, blob)| Some((name.strip_prefix(FILES_PREFIX)?, blob)));

    match query {
        FileQuery::List { below } => {
            let mut list = FileListBuilder::default();
            for (path, blob) in files.filter(|(path, _)| Path::new(path).starts_with(below)) {
                if !(below.is_empty() && is_setting(path)) {
                    list.add(path, blob.size);
                }
            }
            Ok(FileAnswer::List(list.build()))
        }
        FileQuery::Read { path, offset } => {
            let file = files.find(|(name, _)| name == path);
            let (_, blob) = file
                .ok_or_else(|| Failure::declined(format!("the checkpoint has no file {path:?}")))?;
            let chunk = FileChunk::read(&File::open(lease(blob)?.path())?, *offset)?;
            // All files of one checkpoint have the same version, so a client can tell whether they
            // belong together.
            Ok(FileAnswer::Read(FileChunk {
                version: checkpoint.progress_ms,
                ..chunk
            }))
        }
    }
}
