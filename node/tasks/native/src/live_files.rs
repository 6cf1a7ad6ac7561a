//! Access to the files of a running part. Its helper answers one query at a time.

use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::{FileAnswer, FileQuery};
use tokio::sync::{mpsc, oneshot};

/// Maximum number of queries that wait for one part.
const WAITING_MAX: usize = 8;

pub(crate) type Responder = oneshot::Sender<Result<FileAnswer, Failure>>;

/// Sends queries to one run.
#[derive(Clone, Debug)]
pub struct LiveFiles(mpsc::Sender<(FileQuery, Responder)>);

/// The receiving end of a [`LiveFiles`], owned by the run. The default value never receives a
/// query.
#[derive(Debug)]
pub struct FileQueries(pub(crate) mpsc::Receiver<(FileQuery, Responder)>);

impl LiveFiles {
    /// Returns both ends.
    pub fn channel() -> (Self, FileQueries) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        (Self(sender), FileQueries(receiver))
    }

    /// Returns the answer once the program runs, or `None` if it has ended.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or too many queries wait.
    pub async fn query(&self, query: FileQuery) -> Result<Option<FileAnswer>, Failure> {
        let (responder, answer) = oneshot::channel();
        if let Err(mpsc::error::TrySendError::Full(_)) = self.0.try_send((query, responder)) {
            return Err(Failure::busy(format!(
                "{WAITING_MAX} queries already wait for this part; try again later"
            )));
        }
        answer.await.ok().transpose()
    }
}

impl Default for FileQueries {
    fn default() -> Self {
        LiveFiles::channel().1
    }
}
