//! Pluggable task spawning.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::runtime::Handle;

/// The impact of a panic in a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskKind {
    /// The node loses all connectivity or stops receiving on a lane.
    Vital,
    /// One connection or stream is lost and will be re-established.
    Stream,
}

/// A callback that spawns named tasks. It may be called from any thread.
#[derive(Clone)]
pub struct Spawner(Arc<dyn Fn(&'static str, TaskKind, BoxFuture<'static, ()>) + Send + Sync>);

impl Spawner {
    /// Creates a custom spawner, for example to supervise tasks and observe panics.
    pub fn new(
        run: impl Fn(&'static str, TaskKind, BoxFuture<'static, ()>) + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(run))
    }

    /// Creates a spawner that runs detached tasks on `runtime`. Panics are not reported.
    pub(crate) fn on(runtime: Handle) -> Self {
        Self::new(move |_, _, task| drop(runtime.spawn(task)))
    }

    pub(crate) fn spawn(
        &self,
        name: &'static str,
        kind: TaskKind,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        (self.0)(name, kind, Box::pin(task));
    }
}

impl fmt::Debug for Spawner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Spawner")
    }
}
