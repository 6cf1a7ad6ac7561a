//! A running MCP server, and the client session on its stdin and stdout.

use std::io::Read as _;
use std::pin::pin;
use std::process::{Child, ChildStderr, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_agents_core::{TOOLS_MAX, Tool, ToolCall};
use parking_lot::Mutex;
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, ClientRequest, ListToolsRequest,
    PaginatedRequestParams, ServerResult,
};
use rmcp::service::{NotificationContext, RunningService};
use rmcp::{ClientHandler, RoleClient, ServiceError, ServiceExt as _};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout};

use super::super::attempt::{LOG_BYTES_MAX, keep_tail};
use super::super::program::{Program, has_exited, stop};

/// Maximum time for a server to start. `npx` and `uvx` may have to download it.
const START_MAX: Duration = Duration::from_secs(100);
/// Maximum time to list all pages of tools.
const LIST_MAX: Duration = Duration::from_secs(20);
/// Maximum size of all tools as JSON, in bytes. They must fit in one request to the node.
const TOOLS_BYTES_MAX: usize = 2 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Tells a waiting thread to give up.
pub(super) type IsOver<'a> = &'a dyn Fn() -> bool;

/// A running MCP server. It is stopped with all its descendants when this value is dropped, or when
/// the thread that opened it exits.
pub(super) struct Connection {
    session: RunningService<RoleClient, Listener>,
    runtime: Runtime,
    process: Process,
}

/// Records that the server has announced a change of its tools.
#[derive(Default)]
struct Listener(AtomicBool);

struct Process {
    /// `None` once it is stopped.
    child: Mutex<Option<Child>>,
    /// The end of the server's stderr that has not been taken yet.
    log: Arc<Mutex<Vec<u8>>>,
}

impl ClientHandler for Listener {
    async fn on_tool_list_changed(&self, _: NotificationContext<RoleClient>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Connection {
    /// Starts the server and completes the handshake.
    pub(super) fn open(program: &Program, is_over: IsOver) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;

        let mut command = program.command();
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .with_context(|| format!("cannot start {}", program.path))?;

        let pipes = child.stdout.take().zip(child.stdin.take());
        let log = collect(child.stderr.take());
        let process = Process {
            child: Mutex::new(Some(child)),
            log,
        };

        let handshake = async {
            let (output, input) = pipes.context("it has no pipes")?;
            let pipes = (ChildStdout::from_std(output)?, ChildStdin::from_std(input)?);
            anyhow::Ok(Box::pin(Listener::default().serve(pipes)).await?)
        };
        match wait(&runtime, handshake, START_MAX, is_over).flatten() {
            Ok(session) => Ok(Self {
                session,
                runtime,
                process,
            }),
            Err(error) => {
                process.stop();
                let log = String::from_utf8_lossy(&process.log.lock()).into_owned();
                let last = log.lines().rfind(|line| !line.trim().is_empty());
                let stderr_note = last
                    .map(|line| format!("; it said: {line:.300}"))
                    .unwrap_or_default();
                bail!(
                    "{} did not start as an MCP server on stdio ({:.200}){stderr_note}",
                    program.path,
                    error.to_string()
                )
            }
        }
    }

    /// Returns the name that the server gives itself.
    pub(super) fn server_name(&self) -> Option<String> {
        Some(self.session.peer_info()?.server_info.as_ref()?.name.clone())
    }

    /// Asks the server for its tools, and returns them sorted by name. None of them is marked as
    /// read-only.
    pub(super) fn list(&self, is_over: IsOver) -> Result<Vec<Tool>> {
        self.session.service().0.store(false, Ordering::Relaxed);
        wait(&self.runtime, self.read_pages(), LIST_MAX, is_over)
            .flatten()
            .context("cannot list the server's tools")
    }

    /// Reads all pages of the tool list. It does not use `list_all_tools`, which may answer from a
    /// cache.
    async fn read_pages(&self) -> Result<Vec<Tool>> {
        let mut tools = Vec::new();
        let mut cursor = None;
        loop {
            let request =
                ListToolsRequest::with_param(PaginatedRequestParams::default().with_cursor(cursor));
            let answer = self
                .session
                .send_request(ClientRequest::ListToolsRequest(request))
                .await?;
            let ServerResult::ListToolsResult(page) = answer else {
                bail!("its answer is not a list of tools")
            };

            tools.extend(page.tools.into_iter().map(|tool| Tool {
                name: tool.name.into_owned(),
                description: tool.description.unwrap_or_default().into_owned(),
                input_schema: Arc::unwrap_or_clone(tool.input_schema),
                is_read_only: false,
            }));
            if tools.len() > TOOLS_MAX || serde_json::to_vec(&tools)?.len() > TOOLS_BYTES_MAX {
                bail!(
                    "they exceed the limit of {TOOLS_MAX} tools or {TOOLS_BYTES_MAX} bytes; turn \
                     some of them off"
                );
            }

            cursor = page.next_cursor.filter(|next| !next.is_empty());
            if cursor.is_none() {
                tools.sort_by(|one, other| one.name.cmp(&other.name));
                return Ok(tools);
            }
        }
    }

    /// Sends one call, and never repeats it. The outer error means that the wait has ended without
    /// a reply.
    pub(super) fn call(
        &self,
        call: ToolCall,
        limit: Duration,
        is_over: IsOver,
    ) -> Result<Result<CallToolResponse, ServiceError>> {
        let request = CallToolRequestParams::new(call.tool).with_arguments(call.arguments);
        wait(
            &self.runtime,
            self.session.call_tool_once(request),
            limit,
            is_over,
        )
    }

    pub(super) fn is_alive(&self) -> bool {
        !self.session.is_transport_closed()
            && self
                .process
                .child
                .lock()
                .as_ref()
                .is_some_and(|it| !has_exited(it))
    }

    /// Returns whether the server has announced a change since the last [`Self::list`].
    pub(super) fn has_new_tools(&self) -> bool {
        self.session.service().0.load(Ordering::Relaxed)
    }

    pub(super) fn take_log(&self) -> Vec<u8> {
        std::mem::take(&mut self.process.log.lock())
    }

    /// Stops the server, and returns when its descendants have exited.
    pub(super) fn stop(&self) {
        self.process.stop();
    }
}

impl Process {
    fn stop(&self) {
        let mut held = self.child.lock();
        // This fails only if the process has already been collected.
        let _ = held.take().map(|mut child| stop(&mut child));
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Keeps the end of a server's stderr.
fn collect(mut stderr: Option<ChildStderr>) -> Arc<Mutex<Vec<u8>>> {
    let log = Arc::new(Mutex::default());
    let shared = Arc::clone(&log);
    thread::spawn(move || {
        let mut bytes = [0; 4_096];
        while let Some(Ok(count @ 1..)) = stderr.as_mut().map(|it| it.read(&mut bytes)) {
            keep_tail(&mut shared.lock(), &bytes[..count], LOG_BYTES_MAX);
        }
    });
    log
}

/// Blocks until `work` is done, `limit` has passed or `is_over` is true.
fn wait<T>(
    runtime: &Runtime,
    work: impl Future<Output = T>,
    limit: Duration,
    is_over: IsOver,
) -> Result<T> {
    runtime.block_on(async {
        let mut work = pin!(work);
        let begun = Instant::now();
        while !is_over() {
            match timeout(POLL_INTERVAL, &mut work).await {
                Ok(done) => return Ok(done),
                Err(_) if begun.elapsed() >= limit => {
                    bail!("no answer within {} s", limit.as_secs())
                }
                Err(_) => {}
            }
        }
        Err(anyhow!("cancelled"))
    })
}
