//! Child processes of the transport benchmark: their configuration and their messages to the parent.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::Result;
use mesh30k_arrival_core::event::HostReply;
use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;
use serde::{Deserialize, Serialize};

use super::frames::FrameCodec;
use super::{link_mesh, link_nats};
use crate::tools::now;

/// Send window: the maximum number of unacknowledged frames per sender. It saturates the link without overflowing its
/// queues.
pub const WINDOW: u64 = 256;
/// Number of frames that the receiver acknowledges at once.
pub const CONFIRM_EVERY: u64 = 32;
/// Warm-up period before counting starts.
const WARM: Duration = Duration::from_millis(500);

/// The transport under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransportKind {
    /// Our lanes: direct TCP connections with Noise, Yamux and our framing.
    Mesh,
    /// NATS core: unencrypted TCP through a broker.
    Nats,
}

impl std::fmt::Display for TransportKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Mesh => "mesh lanes",
            Self::Nats => "NATS",
        })
    }
}

/// Configuration of one child process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildConfig {
    /// The transport to use.
    pub carrier: TransportKind,
    /// The sender's number, or 0 for the receiver.
    pub number: u8,
    /// Number of answers per frame.
    pub per_frame: usize,
    /// Address of the receiver or the NATS server.
    pub address: Option<String>,
    /// Duration of the measurement, in milliseconds.
    pub duration_ms: u64,
}

/// A message from the receiver to the parent process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReceiverMessage {
    /// The receiver is listening at this address.
    Address(String),
    /// The warm-up is over and counting has started.
    Begin,
    /// The final counts.
    End {
        /// Number of answers received.
        messages: u64,
        /// Number of frames received.
        frames: u64,
        /// Elapsed time, in microseconds.
        took_us: u64,
    },
}

/// Runs as the receiver or as a sender. A sender runs until it is killed.
///
/// # Errors
/// Fails if the connection cannot be opened or a frame is invalid.
pub fn run(part: &ChildConfig) -> Result<()> {
    match (part.carrier, part.number) {
        (TransportKind::Mesh, 0) => link_mesh::receive(part),
        (TransportKind::Mesh, _) => link_mesh::send(part),
        (TransportKind::Nats, 0) => link_nats::receive(part),
        (TransportKind::Nats, _) => link_nats::send(part),
    }
}

/// Sends a message to the parent process as one JSON line on stdout.
pub fn send_to_parent(word: &ReceiverMessage) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(word)?)?;
    Ok(out.flush()?)
}

/// Counts received frames, decoding each one as a cluster lead would.
pub struct Counter {
    frame_codec: FrameCodec,
    first: Option<Instant>,
    begun: Option<Instant>,
    duration: Duration,
    messages: u64,
    frames: u64,
}

impl Counter {
    /// Creates a counter for the duration configured in `part`.
    ///
    /// # Errors
    /// Does not fail in practice.
    pub fn new(part: &ChildConfig) -> Result<Self> {
        let duration = Duration::from_millis(part.duration_ms);
        Ok(Self {
            frame_codec: FrameCodec::new(NodeId(0))?,
            first: None,
            begun: None,
            duration,
            messages: 0,
            frames: 0,
        })
    }

    /// Decodes and counts a frame. Returns true once the time is up and the final counts have been sent to the parent.
    ///
    /// # Errors
    /// Fails if the frame is invalid.
    pub fn take(&mut self, frame: &[u8]) -> Result<bool> {
        let reply: HostReply = self.frame_codec.decode_frame(MeshTimeUs(1), frame)?;
        let at = now();
        let first = *self.first.get_or_insert(at);
        let Some(begun) = self.begun else {
            if at - first >= WARM {
                self.begun = Some(at);
                send_to_parent(&ReceiverMessage::Begin)?;
            }
            return Ok(false);
        };
        self.frames += 1;
        self.messages += reply.answers.len() as u64;
        let took = at - begun;
        if took < self.duration {
            return Ok(false);
        }
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        send_to_parent(&ReceiverMessage::End { messages: self.messages, frames: self.frames, took_us })?;
        Ok(true)
    }
}
