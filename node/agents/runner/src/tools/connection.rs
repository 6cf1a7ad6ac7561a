//! A running MCP server, and the client session on its stdin and stdout.
//!
//! MCP has two lifecycles. Up to version 2025-11-25, a session begins with `initialize`. Since
//! 2026-07-28, the client asks `server/discover`, and subscribes to the notifications that it wants
//! (<https://modelcontextprotocol.io/specification/2026-07-28/basic/versioning>).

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
    PaginatedRequestParams, ProtocolVersion, ServerResult, SubscriptionFilter,
};
use rmcp::service::{
    ClientInitializeError, ClientLifecycleMode, ClientServiceExt as _, NotificationContext,
    RunningService,
};
use rmcp::{ClientHandler, Peer, RoleClient, ServiceError};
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
#[derive(Clone, Default)]
struct Listener(Arc<AtomicBool>);

struct Process {
    /// `None` once it is stopped.
    child: Mutex<Option<Child>>,
    /// The end of the server's stderr that has not been taken yet.
    log: Arc<Mutex<Vec<u8>>>,
}

/// A handshake that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct StartError {
    message: String,
    /// Whether the server has answered with a JSON-RPC error.
    is_refusal: bool,
}

impl ClientHandler for Listener {
    async fn on_tool_list_changed(&self, _: NotificationContext<RoleClient>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Listener {
    /// Subscribes to changes of the tools, and records them until the subscription ends.
    async fn subscribe(self, server: Peer<RoleClient>) -> Result<(), ServiceError> {
        let filter = SubscriptionFilter::builder().tools_list_changed().build();
        let mut subscription = server.listen(filter).await?;

        // The tools may have changed before the subscription began.
        self.0.store(true, Ordering::Relaxed);
        while subscription.next().await?.is_some() {
            self.0.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Connection {
    /// Starts the server and completes the handshake. A server that refuses `initialize` is started
    /// again, and asked `server/discover`.
    ///
    /// rmcp's automatic mode asks in the other order, and chooses `initialize` after 10 s. But some
    /// older servers exit at an unknown first request, and a download can take longer than that.
    pub(super) fn open(program: &Program, is_over: IsOver) -> Result<Self> {
        let refusal = match Self::start(program, ClientLifecycleMode::Initialize, is_over) {
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(StartError {
                        is_refusal: true,
                        ..
                    })
                ) =>
            {
                error
            }
            outcome => return outcome,
        };

        let lifecycle = ClientLifecycleMode::Discover {
            preferred_versions: vec![ProtocolVersion::V_2026_07_28],
        };
        let connection = Self::start(program, lifecycle, is_over)
            .map_err(|error| anyhow!("{refusal}; with `server/discover`, {error:#}"))?;

        // A server need not offer subscriptions. Its tools are listed again before each call.
        let listener = connection.session.service().clone();
        let server = connection.session.peer().clone();
        connection.runtime.spawn(listener.subscribe(server));
        Ok(connection)
    }

    fn start(program: &Program, lifecycle: ClientLifecycleMode, is_over: IsOver) -> Result<Self> {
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
            let session = Listener::default().serve_with_lifecycle(pipes, lifecycle);
            anyhow::Ok(Box::pin(session).await?)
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
                Err(StartError {
                    message: format!(
                        "{} did not start as an MCP server on stdio ({:.200}){stderr_note}",
                        program.path,
                        error.to_string()
                    ),
                    is_refusal: matches!(
                        error.downcast_ref(),
                        Some(ClientInitializeError::JsonRpcError(_))
                    ),
                }
                .into())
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::program::tests::shell;

    /// A server that answers the methods in `$1` with their results. At any other request, it exits
    /// if it knows `initialize`, as early SDKs do. It announces a change at each call.
    const SERVER: &str = r#"
import json, sys
results = json.loads(sys.argv[1])
def send(**message):
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)
for request in filter(lambda it: "id" in it, map(json.loads, sys.stdin)):
    method = request["method"]
    if method == "subscriptions/listen":
        meta = {"io.modelcontextprotocol/subscriptionId": request["id"]}
        send(method="notifications/subscriptions/acknowledged", params={**request["params"], "_meta": meta})
    elif method in results:
        if method == "tools/call":
            send(method="notifications/tools/list_changed", params={"_meta": meta})
        send(id=request["id"], result=results[method])
    elif "initialize" in results:
        break
    else:
        send(id=request["id"], error={"code": -32601, "message": "no " + method})
"#;

    fn open(results: &Value) -> Result<Connection> {
        let program = shell(&format!("exec python3 -c '{SERVER}' '{results}'"));
        Connection::open(&program, &|| false)
    }

    fn wait_for_new_tools(connection: &Connection) {
        let begun = Instant::now();
        while !connection.has_new_tools() {
            assert!(begun.elapsed() < LIST_MAX, "no change was recorded");
            thread::sleep(POLL_INTERVAL);
        }
    }

    #[test]
    fn server_without_initialize_lists_its_tools_and_announces_changes() {
        let tool = json!({ "name": "greet", "inputSchema": { "type": "object" } });
        let connection = open(&json!({
            "server/discover": {
                "resultType": "complete", "ttlMs": 0, "cacheScope": "private",
                "supportedVersions": ["2026-07-28"],
                "capabilities": { "tools": { "listChanged": true } },
                "_meta": { "io.modelcontextprotocol/serverInfo": { "name": "new", "version": "1" } },
            },
            "tools/list": { "resultType": "complete", "ttlMs": 0, "cacheScope": "private", "tools": [tool] },
            "tools/call": { "resultType": "complete", "content": [] },
        }))
        .unwrap();
        assert_eq!(connection.server_name().unwrap(), "new");

        wait_for_new_tools(&connection);
        assert_eq!(connection.list(&|| false).unwrap()[0].name, "greet");
        assert!(!connection.has_new_tools());

        let call = serde_json::from_value(json!({ "tool": "greet", "arguments": {} })).unwrap();
        connection.call(call, LIST_MAX, &|| false).unwrap().unwrap();
        wait_for_new_tools(&connection);
    }

    #[test]
    fn older_server_gets_no_request_before_initialize() {
        let connection = open(&json!({
            "initialize": {
                "protocolVersion": "2024-11-05",
                "capabilities": {},
                "serverInfo": { "name": "old", "version": "1" },
            },
        }));
        assert_eq!(connection.unwrap().server_name().unwrap(), "old");
    }

    #[test]
    fn both_refusals_are_reported() {
        let error = open(&json!({})).err().unwrap().to_string();
        assert!(
            error.contains("no initialize") && error.contains("no server/discover"),
            "{error}"
        );
    }
}
