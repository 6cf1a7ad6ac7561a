//! Builds the environment of a native job, or unpacks its image.
//!
//! A build ends when no job waits for it. But a job that has moved to another host leaves its build
//! running, because the task's next part, or the same one, may come here.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use mesh30k_native::Prefix;
use mesh30k_runtime::supervise::spawn;
use mesh30k_sandbox::StartGate;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{Environment, EnvironmentKind};
use tokio::sync::oneshot;

use super::{Executor, Inputs};

/// Interval at which a build without a job checks whether the owner drains the node.
const DRAIN_CHECK: Duration = Duration::from_secs(1);

impl Executor {
    /// Returns the directory of an environment or an image, and builds it first if necessary.
    pub(super) async fn environment(
        &self,
        wanted: &Environment,
        inputs: &Inputs,
        gate: &StartGate,
    ) -> Result<Prefix, Failure> {
        let environments = self.services.environments.clone();
        let wanted = wanted.clone();
        let trees = self.tree_source(inputs);
        let build = if wanted.kind == EnvironmentKind::Image {
            async move { environments.unpack(&wanted, trees).await }.boxed()
        } else {
            let lock = inputs.path(&wanted.lock.hash)?;
            async move { environments.prepare(&wanted, &lock, trees).await }.boxed()
        };

        let (_waiting, job_ended) = oneshot::channel::<()>();
        let gate = gate.clone();
        let jobs = Arc::clone(&self.job_table);
        let unwanted = async move {
            _ = job_ended.await;
            if gate.has_moved() {
                tracing::debug!("continuing the build for a job that has moved");
                while !jobs.is_draining() {
                    tokio::time::sleep(DRAIN_CHECK).await;
                }
            }
        };

        let shutdown = self.services.shutdown.clone();
        let built = spawn("environment", async move {
            tokio::select! {
                built = build => Some(built),
                () = unwanted => None,
                () = shutdown.cancelled() => None,
            }
        });
        match built.await {
            Ok(Some(built)) => built,
            Ok(None) | Err(_) => Err(Failure::unavailable(
                "the build of the environment was interrupted",
            )),
        }
    }
}
