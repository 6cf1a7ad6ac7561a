//! The state of one tool call: its node, the task that it waits for, and whether the client has
//! cancelled it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mesh30k_api::calls::{CallRequest, CallRow};
use mesh30k_api::routes;
use mesh30k_api::tasks::{TaskStatus, TimelineEntry};
use mesh30k_api::wait::Wait;
use mesh30k_client::models::ChatAnswer;
use mesh30k_ledger::types::Hash;
use rmcp::model::{ProgressNotificationParam, ProgressToken};
use rmcp::{Peer, RoleServer};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::error::ToolError;
use crate::upstream::ToolApi;

/// Maximum time that a tool waits for a task. It is shorter than the timeouts of the API client and
/// of MCP clients.
const WAIT: Duration = Duration::from_secs(25);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Context {
    pub(super) node: ToolApi,
    cancelled: CancellationToken,
    task: Arc<OnceLock<Watched>>,
}

struct Watched {
    id: Hash,
    /// Whether cancelling the tool call cancels the task.
    is_owned: bool,
}

impl Context {
    pub(super) fn new(node: ToolApi, cancelled: CancellationToken) -> Self {
        Self {
            node,
            cancelled,
            task: Arc::default(),
        }
    }

    /// Submits a call without waiting for its result. A cancellation does not interrupt this,
    /// because the task could then run under an ID that is not known here.
    pub(super) async fn submit(&self, request: CallRequest) -> Result<CallRow, ToolError> {
        // Over HTTP, a lost connection can look like a cancellation. A client with an idempotency
        // key will ask again.
        let is_owned = request.request_id.is_none() || self.node.machine().is_some();
        let started: CallRow = self.node.call(routes::START_CALL.with(&request)).await?;
        self.task.get_or_init(|| Watched {
            id: started.id,
            is_owned,
        });
        Ok(started)
    }

    /// Submits a call and waits for it. If waiting fails, the result still has the task's ID.
    pub(super) async fn complete(&self, request: CallRequest) -> Result<CallRow, ToolError> {
        let started = self.submit(request).await?;
        Ok(self.wait(started.id).await.unwrap_or(started))
    }

    /// Returns a call's state when it has ended, or after [`WAIT`].
    pub(super) async fn wait(&self, id: Hash) -> Result<CallRow, ToolError> {
        self.task.get_or_init(|| Watched {
            id,
            is_owned: false,
        });
        let wait = Wait {
            wait_ms: WAIT.as_millis() as u64,
        };
        self.unless_cancelled(self.node.call(routes::CALL.at(&id).query(&wait)))
            .await
    }

    /// Returns a council's answer to a chat completion.
    pub(super) async fn council(&self, request: Value) -> Result<ChatAnswer, ToolError> {
        self.unless_cancelled(self.node.council(request)).await
    }

    /// Abandons `request` if the client cancels.
    async fn unless_cancelled<T>(
        &self,
        request: impl Future<Output = Result<T, ToolError>>,
    ) -> Result<T, ToolError> {
        let answer = self.cancelled.run_until_cancelled(request);
        answer
            .await
            .unwrap_or_else(|| Err(ToolError::new("the client cancelled the call")))
    }

    /// Cancels a task, and returns when its results are paid or after 20 s.
    pub(super) async fn cancel(&self, id: Hash) -> Result<TaskStatus, ToolError> {
        self.node.call(routes::CANCEL_TASK.at(&id)).await
    }

    /// Cancels the task that this tool call started, if the client has cancelled the tool call.
    pub(super) async fn finish(&self) {
        if let Some(task) = self
            .task
            .get()
            .filter(|task| task.is_owned && self.cancelled.is_cancelled())
        {
            // The client no longer reads the result. If this fails, the task ends at its timeout.
            let _ = self.cancel(task.id).await;
        }
    }

    /// Reports the task's latest stage to the client until the future is dropped. `progress` counts
    /// the reports, because the duration of a task is not known.
    pub(super) async fn report_progress(&self, client: &Peer<RoleServer>, token: ProgressToken) {
        for count in 1..=u32::MAX {
            sleep(PROGRESS_INTERVAL).await;
            let message = timeout(PROGRESS_INTERVAL, self.stage())
                .await
                .ok()
                .flatten();
            let report = ProgressNotificationParam::new(token.clone(), count.into());
            let _ = client
                .notify_progress(
                    report.with_message(message.unwrap_or_else(|| "waiting".to_owned())),
                )
                .await;
        }
    }

    async fn stage(&self) -> Option<String> {
        let id = self.task.get()?.id;
        let mut timeline: Vec<TimelineEntry> =
            self.node.call(routes::TASK_TIMELINE.at(&id)).await.ok()?;
        let TimelineEntry { stage, detail, .. } = timeline.pop()?;
        Some(format!(
            "task {} {}: {detail}",
            id.short(),
            json!(stage).as_str()?
        ))
    }
}
