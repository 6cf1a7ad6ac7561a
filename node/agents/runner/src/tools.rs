//! MCP backend (`--mcp`): keeps an MCP server running, declares its tools to the node, and passes
//! the agent's calls to them.
//!
//! A call's input is a [`ToolCall`] as JSON.
//!
//! A plan must know whether a failed call can have had an effect, so failures are of two kinds:
//! - With an exit code, the outcome is known: the tool has reported an error, or was not called.
//! - Without one, the call was sent but not answered. The node does not repeat it, and the server
//!   is restarted.

mod connection;

use std::num::NonZeroU8;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_agents_core::{OUTPUT_BYTES_MAX, Offer, OfferKind, Tool, ToolCall};
use mesh30k_api::routes;
use mesh30k_api::work::{Accepted, DoneRequest, FailRequest, STDERR_BYTES_MAX};
use mesh30k_client::ApiClient;
use mesh30k_plans_core::action::Action;
use mesh30k_plans_core::image;
use mesh30k_runtime::clock::monotonic;
use mesh30k_runtime::supervise::RestartDelay;
use mesh30k_terminal::{UsageError, note};
use mesh30k_types::agent_name::{AgentName, NAME_BYTES_MAX};
use mesh30k_types::json::parse_untrusted;
use parking_lot::Mutex;
use rmcp::ServiceError;
use rmcp::model::{CallToolResponse, CallToolResult, ContentBlock, ErrorCode, ResourceContents};

use self::connection::{Connection, IsOver};
use super::attempt::{Answer, Attempt, Backend};
use super::program::Program;

/// The exit code of a call whose tool has reported an error.
const TOOL_FAILED: u8 = 1;
/// The exit code of a call whose tool was not called.
const NOT_CALLED: u8 = 2;
/// The errors with which a server refuses a request before it runs a tool.
const REFUSALS: [ErrorCode; 3] = [
    ErrorCode::INVALID_REQUEST,
    ErrorCode::METHOD_NOT_FOUND,
    ErrorCode::INVALID_PARAMS,
];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An attached MCP server.
pub struct ToolServer {
    name: AgentName,
    program: Program,
    /// The values of `--read-only`.
    read_only: Vec<String>,
    owner: ApiClient,
    state: Mutex<State>,
}

struct State {
    connection: Arc<Connection>,
    /// The tools that the node knows.
    declared: Vec<Tool>,
}

impl ToolServer {
    /// Starts the server and lists its tools. The server ends with the calling thread.
    pub fn start(
        name: AgentName,
        program: Program,
        read_only: Vec<String>,
        owner: ApiClient,
    ) -> Result<Self> {
        let connection = Arc::new(Connection::open(&program, &|| false)?);
        let declared = marked(name, connection.list(&|| false)?, &read_only)?;

        if let Some(word) = read_only
            .iter()
            .find(|word| !declared.iter().any(|tool| is_named(name, tool, word)))
        {
            let names =
                Vec::from_iter(declared.iter().map(|tool| format!("{:.64}", tool.name))).join(", ");
            bail!(UsageError(format!(
                "--read-only names {word}, but the server's tools are {names}"
            )));
        }

        Ok(Self {
            name,
            program,
            read_only,
            owner,
            state: Mutex::new(State {
                connection,
                declared,
            }),
        })
    }

    /// Starts a server once, and derives an agent name from the name that the server reports.
    pub fn ask_name(program: &Program) -> Result<AgentName> {
        let given = Connection::open(program, &|| false)?
            .server_name()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let words = given
            .split(|it: char| !it.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty());
        let name = format!("{:.NAME_BYTES_MAX$}", Vec::from_iter(words).join("_")).parse();
        Ok(name
            .map_err(|_| UsageError("the MCP server has no usable name; give a NAME".to_owned()))?)
    }

    pub fn tools(&self) -> Vec<Tool> {
        self.state.lock().declared.clone()
    }

    /// Restarts the server when it exits and follows changes of its tools, until `is_stopping`.
    /// Then stops the server.
    pub fn supervise(&self, is_stopping: &AtomicBool) {
        let is_over = || is_stopping.load(Ordering::Relaxed);
        let mut backoff = RestartDelay::default();
        let mut next_try = monotonic();
        let mut has_failed = false;

        while !is_over() {
            let connection = Arc::clone(&self.state.lock().connection);
            let is_alive = connection.is_alive();
            if monotonic() >= next_try && (has_failed || !is_alive || connection.has_new_tools()) {
                has_failed = self
                    .refresh(&is_over)
                    .inspect_err(|error| note(format_args!("{error:#}")))
                    .is_err();
                if has_failed || !is_alive {
                    let pause = backoff.after_crash(monotonic());
                    next_try =
                        monotonic().plus_ms(u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
                }
            }
            thread::sleep(POLL_INTERVAL);
        }

        self.state.lock().connection.stop();
    }

    /// Restarts the server if it has stopped, and declares its tools if they have changed. Returns
    /// the connection and the tools.
    fn refresh(&self, is_over: IsOver) -> Result<(Arc<Connection>, Vec<Tool>)> {
        let mut state = self.state.lock();
        if !state.connection.is_alive() {
            state.connection.stop();
            note("The MCP server has stopped; restarting it.");
            state.connection = Arc::new(Connection::open(&self.program, is_over)?);
        }

        let listed = state.connection.list(is_over).inspect_err(|_| {
            // Stop a server that does not answer, because it may be hung.
            if !is_over() {
                state.connection.stop();
            }
        });
        let tools = marked(self.name, listed?, &self.read_only)?;

        if tools != state.declared {
            let declared = self
                .owner
                .call(routes::SET_AGENT_TOOLS.at(&self.name).with(&tools));
            let Accepted {} = declared.context("cannot declare the server's new tools")?;
            note("The server's tools have changed; see `mesh30k plan actions`.");
            state.declared.clone_from(&tools);
        }

        Ok((Arc::clone(&state.connection), tools))
    }

    /// Checks a call against the tools that the server has now. Not every server announces a
    /// change.
    fn admit(&self, offer: &Offer, is_over: IsOver) -> Result<(Arc<Connection>, ToolCall)> {
        if offer.kind != OfferKind::Task || offer.endpoint.is_some() || !offer.callers.is_empty() {
            bail!(
                "{} is an MCP server, and takes only tasks and the calls of plans",
                self.name
            );
        }

        let form = r#"the input must be JSON such as {"tool": "NAME", "arguments": {}}"#;
        let call: ToolCall = parse_untrusted(&offer.input).context(form)?;

        let (connection, tools) = self.refresh(is_over)?;
        let tool = tools.iter().find(|tool| tool.name == call.tool);
        let action = Action::of_tool(
            self.name.as_str(),
            tool.context("the server has no tool of that name")?,
        );

        if call
            .version
            .as_ref()
            .is_some_and(|version| *version != action.version)
        {
            bail!(
                "the schema of {} has changed since the plan was approved; approve the plan again",
                action.name
            );
        }

        Ok((connection, call))
    }
}

impl Backend for Arc<ToolServer> {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let is_over = || attempt.is_over();
        let (connection, call) = self
            .admit(offer, &is_over)
            .map_err(|error| exit(NOT_CALLED, &format!("{error:#}")))?;
        let reply = connection.call(call, Duration::from_millis(attempt.limit().0), &is_over);
        attempt.log(&connection.take_log());

        let reason = match reply {
            Ok(Ok(CallToolResponse::Complete(result))) => return answer_of(&result),
            Ok(Err(ServiceError::McpError(error))) if REFUSALS.contains(&error.code) => {
                return Err(exit(NOT_CALLED, &error.message));
            }
            Ok(Err(ServiceError::McpError(error))) => return Err(unknown(&error.message)),
            Ok(Err(ServiceError::TransportClosed)) => {
                "the MCP server stopped during the call".to_owned()
            }
            Ok(Ok(_)) => {
                "the tool asked for more input or started a background task, which is not supported"
                    .to_owned()
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };

        // The tool may still be working, and must not overlap with the next call.
        connection.stop();
        Err(unknown(&reason))
    }
}

/// Returns whether `word` is `all`, the tool's name, or the name of its action with or without the
/// agent.
fn is_named(agent: AgentName, tool: &Tool, word: &str) -> bool {
    let is_action =
        |name: String| name == word || name.split_once('.').is_some_and(|(_, short)| short == word);
    word == "all" || word == tool.name || is_action(Action::of_tool(agent.as_str(), tool).name)
}

/// Marks the read-only tools. Refuses an empty list, because the node lets tokens call an agent
/// that has no tools.
fn marked(agent: AgentName, tools: Vec<Tool>, read_only: &[String]) -> Result<Vec<Tool>> {
    if tools.is_empty() {
        bail!("the MCP server offers no tools");
    }
    let mark = |tool| Tool {
        is_read_only: read_only.iter().any(|word| is_named(agent, &tool, word)),
        ..tool
    };
    Ok(tools.into_iter().map(mark).collect())
}

/// Returns a result's texts, one per line, or else its structured content as JSON. Its images
/// follow. Audio is dropped.
fn answer_of(result: &CallToolResult) -> Answer {
    let texts = Vec::from_iter(result.content.iter().filter_map(|block| match block {
        ContentBlock::Text(block) => Some(block.text.as_str()),
        ContentBlock::Resource(block) => match &block.resource {
            ResourceContents::TextResourceContents { text, .. } => Some(text.as_str()),
            _ => None,
        },
        _ => None,
    }));
    let mut text = match &result.structured_content {
        Some(structured) if texts.is_empty() => structured.to_string(),
        _ => texts.join("\n"),
    };

    if result.is_error == Some(true) {
        return Err(exit(TOOL_FAILED, &text));
    }

    // Fail without an exit code, because one would let `retries` repeat a call that has succeeded.
    if text.len() > OUTPUT_BYTES_MAX {
        let bytes = text.len();
        let reason = format!(
            "the tool has run, but its result has {bytes} bytes; the limit is {OUTPUT_BYTES_MAX}"
        );
        return Err(FailRequest::permanent(reason));
    }

    for (mime_type, base64) in result.content.iter().filter_map(image_of) {
        append_image(&mut text, mime_type, base64);
    }
    Ok(DoneRequest::new(text.into_bytes()))
}

/// Returns the MIME type and the Base64 data of a block that is an image.
fn image_of(block: &ContentBlock) -> Option<(&str, &str)> {
    match block {
        ContentBlock::Image(block) => Some((block.mime_type.as_str(), block.data.as_str())),
        ContentBlock::Resource(block) => match &block.resource {
            ResourceContents::BlobResourceContents {
                mime_type: Some(mime_type),
                blob,
                ..
            } => mime_type
                .starts_with("image/")
                .then_some((mime_type.as_str(), blob.as_str())),
            _ => None,
        },
        _ => None,
    }
}

/// Adds an image on a line of its own, or a notice if it cannot be added. The tool has run, so this
/// is not a failure.
fn append_image(text: &mut String, mime_type: &str, base64: &str) {
    let separator = if text.is_empty() { "" } else { "\n" };
    let room_bytes = OUTPUT_BYTES_MAX.saturating_sub(text.len() + separator.len());
    let line = match image::to_text(mime_type, base64) {
        Some(line) if line.len() <= room_bytes => line,
        Some(line) => format!(
            "[image of {} bytes left out; a result may have {OUTPUT_BYTES_MAX}]",
            line.len()
        ),
        None => "[malformed image left out]".to_owned(),
    };
    if line.len() <= room_bytes {
        text.push_str(separator);
        text.push_str(&line);
    }
}

/// Returns a failure whose outcome is known. The reason is one line, because errors show only the
/// last line of stderr.
fn exit(code: u8, reason: &str) -> FailRequest {
    let mut reason = Vec::from_iter(reason.split_whitespace()).join(" ");
    reason.truncate(reason.floor_char_boundary(STDERR_BYTES_MAX));
    FailRequest {
        exit_code: NonZeroU8::new(code),
        ..FailRequest::permanent(reason)
    }
}

fn unknown(reason: &str) -> FailRequest {
    FailRequest::permanent(format!(
        "{reason:.200}; the call was sent, so its outcome is unknown"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn result_is_its_text_or_else_its_structured_content() {
        let text = |text: &str| json!({ "type": "text", "text": text });
        let audio = json!({ "type": "audio", "data": "", "mimeType": "audio/wav" });
        for (result, expected) in [
            (
                json!({ "content": [text("a"), audio, text("b")], "structuredContent": { "a": 1 } }),
                Ok("a\nb"),
            ),
            (
                json!({ "content": [audio], "structuredContent": { "a": 1 } }),
                Ok(r#"{"a":1}"#),
            ),
            (
                json!({ "content": [text("no")], "isError": true }),
                Err(NonZeroU8::new(TOOL_FAILED)),
            ),
            (
                json!({ "content": [text(&"a".repeat(OUTPUT_BYTES_MAX + 1))] }),
                Err(None),
            ),
        ] {
            let answer = answer_of(&serde_json::from_value(result).unwrap());
            assert_eq!(
                answer.map(|done| done.output).map_err(|it| it.exit_code),
                expected.map(Vec::from)
            );
        }
    }

    #[test]
    fn images_follow_the_text_as_far_as_they_fit() {
        let picture =
            |data: &str| json!({ "type": "image", "data": data, "mimeType": "image/png" });
        let file = json!({ "type": "resource", "resource": { "uri": "a:b", "mimeType": "image/gif", "blob": "BBBB" } });
        let large = picture(&"A".repeat(OUTPUT_BYTES_MAX));
        let result = json!({ "content": [picture("AAAA"), { "type": "text", "text": "a" }, large, picture("?"), file] });
        let output = answer_of(&serde_json::from_value(result).unwrap())
            .map(|done| done.output)
            .ok()
            .unwrap();
        let expected = [
            "a",
            "![image](data:image/png;base64,AAAA)",
            "[image of 2097184 bytes left out; a result may have 2097152]",
            "[malformed image left out]",
            "![image](data:image/gif;base64,BBBB)",
        ];
        assert_eq!(String::from_utf8(output).unwrap(), expected.join("\n"));
    }
}
