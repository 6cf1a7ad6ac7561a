//! Runs a command of the node's own executable against the node, as its owner.

use std::io;
use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};

use mesh30k_api::tokens::API_TOKEN_VARIABLE;
use mesh30k_ledger::types::plain_line;
use mesh30k_platform::process::own_executable;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

/// Number of bytes kept from the end of the process's stderr. The last line explains a failure.
const STDERR_TAIL_BYTES: usize = 2 << 10;

/// Returns `mesh30k` without arguments, for the node whose API listens on `api`.
///
/// # Errors
/// Fails if the node's executable cannot be found.
pub fn own_command(api: SocketAddr) -> io::Result<Command> {
    let mut command = Command::new(own_executable()?);
    command
        .arg0("mesh30k")
        .env("MESH30K_API", format!("http://{api}"))
        // An inherited token is meant for another node, and would replace this node's owner token.
        .env_remove(API_TOKEN_VARIABLE)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    Ok(command)
}

/// Waits for the process of an [`own_command`]. Also returns its error message, if it has one.
///
/// # Errors
/// Fails if the system cannot wait for the process.
pub async fn wait_for_exit(child: &mut Child) -> io::Result<(ExitStatus, Option<String>)> {
    let mut tail = Vec::new();
    let mut bytes = vec![0; STDERR_TAIL_BYTES];
    if let Some(mut stderr) = child.stderr.take() {
        while let Ok(count @ 1..) = stderr.read(&mut bytes).await {
            tail.extend(bytes.iter().take(count).copied());
            tail.drain(..tail.len().saturating_sub(STDERR_TAIL_BYTES));
        }
    }

    let status = child.wait().await?;
    let tail = String::from_utf8_lossy(&tail);
    let message = tail
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("mesh30k: "));
    Ok((status, message.map(plain_line)))
}
