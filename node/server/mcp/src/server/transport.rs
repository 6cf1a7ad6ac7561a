//! Reads a client's messages, more tolerantly than `rmcp` does, and answers those that cannot be
//! read.

use std::io;
use std::os::fd::AsFd;

use mesh30k_api::json::count_values;
use mesh30k_runtime::supervise::spawn;
use rmcp::model::{ClientJsonRpcMessage, RequestId, ServerJsonRpcMessage};
use rmcp::transport::Transport;
use rmcp::transport::async_rw::AsyncRwTransport;
use rmcp::{ErrorData, RoleServer};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Empty};
use tokio::task::JoinHandle;

/// Maximum size of a client's message.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of JSON values in a message. It leaves eight for each of a program's 4,096 files.
const VALUES_MAX: usize = 32_768;

/// Refuses a number of JSON values that would take too much memory.
pub(super) fn check_values(values: usize) -> serde_json::Result<()> {
    if values <= VALUES_MAX {
        return Ok(());
    }
    let reason = format!(
        "the message has {values} JSON values, but the limit is {VALUES_MAX}; send data as text"
    );
    Err(serde::de::Error::custom(reason))
}

/// Parses a client's JSON, unless it has too many values.
pub(super) fn parse_bounded(json: &[u8]) -> serde_json::Result<Value> {
    check_values(count_values(json)?)?;
    serde_json::from_slice(json)
}

/// Parses a message. A tool call's `arguments` may be null, an empty string or list, or a string of
/// JSON.
pub(super) fn parse(bytes: &[u8]) -> serde_json::Result<Value> {
    // The parser reports bytes that are not text as a syntax error.
    let text = mesh30k_text::decode(bytes);
    let mut message = parse_bounded(text.as_deref().map_or(bytes, str::as_bytes))?;
    if let Some(arguments) = message.pointer_mut("/params/arguments") {
        if let Some(decoded) = arguments
            .as_str()
            .and_then(|text| parse_bounded(text.as_bytes()).ok())
        {
            *arguments = decoded;
        }
        if arguments.is_null()
            || *arguments == ""
            || arguments.as_array().is_some_and(Vec::is_empty)
        {
            *arguments = serde_json::json!({});
        }
    }
    Ok(message)
}

/// The stdio transport: one JSON-RPC message per line.
pub(super) struct Stdio {
    input: BufReader<File>,
    /// The part of the current line that has been read. It is kept here, because `receive` must be
    /// cancel safe.
    line: Vec<u8>,
    output: AsyncRwTransport<RoleServer, Empty, File>,
    /// The write of the last error reply. No input is read until it ends.
    reply: Option<JoinHandle<io::Result<()>>>,
}

impl Stdio {
    pub(super) fn open() -> io::Result<Self> {
        let output = AsyncRwTransport::new(tokio::io::empty(), file_of(io::stdout())?);
        Ok(Self {
            input: BufReader::new(file_of(io::stdin())?),
            line: Vec::new(),
            output,
            reply: None,
        })
    }

    /// Returns the next line, or `None` at the end of the input. An oversized line is truncated,
    /// but stays longer than the limit so that the caller can detect it.
    async fn read_line(&mut self) -> Option<Vec<u8>> {
        while !self.line.ends_with(b"\n") {
            self.line.truncate(MESSAGE_BYTES_MAX + 1);
            let mut chunk = (&mut self.input).take(1 << 16);
            chunk
                .read_until(b'\n', &mut self.line)
                .await
                .ok()
                .filter(|count| *count > 0)?;
        }
        Some(std::mem::take(&mut self.line))
    }

    fn refuse(&mut self, error: ErrorData, id: Option<RequestId>) {
        self.reply = Some(spawn(
            "gateway",
            self.output.send(ServerJsonRpcMessage::error(error, id)),
        ));
    }
}

impl Transport<RoleServer> for Stdio {
    type Error = io::Error;

    fn send(
        &mut self,
        message: ServerJsonRpcMessage,
    ) -> impl Future<Output = io::Result<()>> + Send + 'static {
        self.output.send(message)
    }

    async fn receive(&mut self) -> Option<ClientJsonRpcMessage> {
        loop {
            if let Some(reply) = &mut self.reply {
                let written = reply.await;
                self.reply = None;
                written.ok()?.ok()?;
            }

            let line = self.read_line().await?;
            if line.len() > MESSAGE_BYTES_MAX {
                let reason = format!("the message exceeds the limit of {MESSAGE_BYTES_MAX} bytes");
                self.refuse(ErrorData::invalid_request(reason, None), None);
                continue;
            }

            match parse(&line).map(|json| (ClientJsonRpcMessage::deserialize(&json), json)) {
                Ok((Ok(message), _)) => return Some(message),
                // JSON-RPC forbids a reply to a notification.
                Ok((Err(_), json)) if json["method"].is_string() && json.get("id").is_none() => {}
                Ok((Err(error), json)) => {
                    let error =
                        ErrorData::invalid_request(format!("Invalid request: {error}"), None);
                    self.refuse(error, RequestId::deserialize(&json["id"]).ok());
                }
                Err(_) if line.trim_ascii().is_empty() => {}
                Err(error) => self.refuse(
                    ErrorData::parse_error(format!("Parse error: {error}"), None),
                    None,
                ),
            }
        }
    }

    async fn close(&mut self) -> io::Result<()> {
        self.output.close().await
    }
}

fn file_of(stream: impl AsFd) -> io::Result<File> {
    Ok(File::from_std(stream.as_fd().try_clone_to_owned()?.into()))
}
