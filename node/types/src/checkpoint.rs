//! Checkpoints of native jobs. A program saves its own state in files, and its part continues from
//! them on any host.
//!
//! A checkpoint is a [`Tree`](crate::blob::Tree) with everything that the job has changed so far.
//! So the next run finds what it would find after a restart on the user's own machine, and a file
//! that has not changed is not sent again.
//!
//! | path | content |
//! |---|---|
//! | `deleted/PATH` | a directory entry for each input that the job has removed |
//! | `files/PATH` | each file, link and directory that it has created or changed, with all its parents |
//! | `open/PATH` | a directory entry for each file that was open for writing |
//! | `stdout`, `stderr` | the streams so far |
//! | `work-dir` | a link to the working directory, as the job saw it |

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::blob::{BlobRef, check_path};
use crate::job::JobError;

/// The prefix of the removed inputs in a checkpoint.
pub const DELETED_PREFIX: &str = "deleted/";
/// The prefix of the created and changed files in a checkpoint.
pub const FILES_PREFIX: &str = "files/";
/// The prefix of the open files in a checkpoint.
pub const OPEN_PREFIX: &str = "open/";
/// The path of the link to the working directory in a checkpoint.
pub const WORK_DIR_LINK: &str = "work-dir";
/// The paths of stdout and stderr in a checkpoint.
pub const STREAMS: [&str; 2] = ["stdout", "stderr"];
/// The file that a program creates in its checkpoint directory when a save is complete.
pub const MARKER: &str = "COMPLETE";
/// The interval at which an interactive job's files are saved by default, in milliseconds.
pub const INTERACTIVE_INTERVAL_MS: u64 = 60_000;
/// The shortest interval between checkpoints, in milliseconds.
pub const INTERVAL_MS_MIN: u64 = 1_000;

/// Where a program saves its state, and how often that is copied off its host.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct CheckpointPolicy {
    /// A directory or a file, relative to the working directory. A run continues only from a
    /// save that is known to be whole. An interactive job needs none, because any change of its files counts.
    pub path: Option<String>,
    /// The time between two checkpoints, in milliseconds.
    pub interval_ms: u64,
}

/// One checkpoint of a part.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Checkpoint {
    pub tree: BlobRef,
    /// The total run time up to this checkpoint, including that of earlier runs. Of two
    /// checkpoints, the one with more progress wins.
    pub progress_ms: u64,
    /// Whether the program's save is known to be whole, or the user has chosen this checkpoint.
    /// A run continues only from such a checkpoint.
    pub is_confirmed: bool,
}

/// One of the checkpoints that a part keeps, from which a retry continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CheckpointChoice {
    /// The one with the most progress, even if it is unconfirmed.
    Last,
    /// The one before that.
    Previous,
    /// The last one that is known to be whole.
    Confirmed,
    /// The part starts from the beginning.
    None,
}

impl CheckpointPolicy {
    /// Checks the path and the interval.
    ///
    /// # Errors
    /// Fails if the path is missing or could leave the working directory, or the interval is too
    /// short.
    pub fn check(&self, is_interactive: bool) -> Result<(), JobError> {
        if self.path.is_some() || !is_interactive {
            let path = self.path.as_deref().unwrap_or_default();
            check_path(path)
                .map_err(|_| JobError::CheckpointPath(path.chars().take(100).collect()))?;
        }
        if self.interval_ms < INTERVAL_MS_MIN {
            Err(JobError::CheckpointInterval(self.interval_ms))
        } else {
            Ok(())
        }
    }
}
