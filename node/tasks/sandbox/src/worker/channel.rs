//! The worker's end of the connection to the sandbox.

use std::io::{self, BufWriter, Write};

use borsh::BorshDeserialize;

use crate::error::SandboxError;
use crate::protocol::{Reply, frame};

/// The capacity of a pipe on Linux, in bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// Reads one message from stdin.
pub(super) fn receive<T: BorshDeserialize>() -> Result<T, SandboxError> {
    let bytes = Vec::<u8>::deserialize_reader(&mut io::stdin().lock());
    bytes
        .and_then(|bytes| borsh::from_slice(&bytes))
        .map_err(SandboxError::cannot("read from the node"))
}

/// Writes one message to stdout.
pub(super) fn send(reply: &Reply) -> Result<(), SandboxError> {
    send_with(reply, |_| Ok(()))
}

/// Writes one message to stdout, followed by the bytes that `body` writes.
pub(super) fn send_with(
    reply: &Reply,
    body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), SandboxError> {
    let mut stdout = BufWriter::with_capacity(BUFFER_BYTES, io::stdout().lock());
    let written = stdout
        .write_all(&frame(reply))
        .and_then(|()| body(&mut stdout))
        .and_then(|()| stdout.flush());
    written.map_err(SandboxError::cannot("write to the node"))
}
