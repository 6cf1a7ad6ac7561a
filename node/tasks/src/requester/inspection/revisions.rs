//! Describes the revisions of a task's code to clients.

use mesh30k_api::calls::Content;
use mesh30k_api::tasks::RevisionAnswer;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;

use crate::requester::error::TaskError;
use crate::requester::task::Task;
use crate::services::blocking;

impl Task {
    /// Returns the revision with this number, or else the latest.
    ///
    /// # Errors
    /// Fails if the task has no such revision.
    pub async fn revision(&self, number: Option<u32>) -> Result<RevisionAnswer, TaskError> {
        let mut answer = self.revision_without_blobs(number)?;
        let files = answer.revision.files();
        let lock_file = answer.revision.lock_file();

        // Only hosts check the size of a lock file.
        let lock_file = lock_file.filter(|blob| blob.size <= ENVIRONMENT_BYTES_MAX);
        answer.files = self.content(files).await;
        answer.lock_file = self.content(lock_file).await;
        Ok(answer)
    }

    fn revision_without_blobs(&self, number: Option<u32>) -> Result<RevisionAnswer, TaskError> {
        let record = self.0.task.record();
        let latest = record.latest_revision();
        let number = number.unwrap_or(latest);
        let index = (number as usize).checked_sub(1);
        let Some(revision) = index.and_then(|index| record.revisions().get(index)) else {
            return Err(TaskError::NotFound(format!(
                "the task has no revision {number}; its revisions are 1 to {latest}"
            )));
        };
        Ok(RevisionAnswer {
            number,
            parts: record.parts_with_revision(number),
            revision: revision.clone(),
            files: None,
            lock_file: None,
        })
    }

    /// Returns `None` if the blob is evicted or unreadable.
    async fn content(&self, blob: Option<BlobRef>) -> Option<Content> {
        let blob = blob?;
        let blobs = self.0.context.services.blobs.clone();
        let me = self.0.context.services.me();
        let read = move || std::fs::read(blobs.get(me, &blob)?.path()).ok();
        blocking(read).await.map(Content::new)
    }
}
