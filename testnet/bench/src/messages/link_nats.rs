//! Transport benchmark over NATS core, with one publisher per sender and one subscriber. Frames, send window and
//! acknowledgements are the same as in the mesh benchmark.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::child::{CONFIRM_EVERY, ChildConfig, Counter, ReceiverMessage, WINDOW, send_to_parent};
use super::frames::{FrameCodec, answer_batch};
use crate::baseline_server::BaselineServer;

/// Name of the Debian package and its binary.
const PROGRAM: &str = "nats-server";
/// Write buffer size. Writes are coalesced, as they are on our lanes.
const WRITE_BYTES: usize = 32 << 10;
/// Maximum length of a protocol line.
const MAX_LINE_BYTES: u64 = 64 << 10;

/// A private NATS server, killed on drop.
pub struct NatsServer {
    process: BaselineServer,
    address: String,
}

impl NatsServer {
    /// Starts a server. Returns `None` if NATS is not installed.
    ///
    /// # Errors
    /// Fails if NATS is installed but does not start.
    pub fn start() -> Result<Option<Self>> {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let address = format!("127.0.0.1:{port}");
        let mut command = Command::new(PROGRAM);
        command.args(["-a", "127.0.0.1", "-p", &port.to_string()]);
        let process = BaselineServer::start(&mut command, || TcpStream::connect(&address).is_ok())?;
        Ok(process.map(|process| Self { process, address }))
    }

    /// Returns the server's listen address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the server's process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }
}

/// A NATS client connection.
struct Client {
    reader: BufReader<TcpStream>,
    writer: TcpStream,
    unsent: Vec<u8>,
}

struct Received {
    subject: String,
    body: Vec<u8>,
}

impl Client {
    fn connect(part: &ChildConfig) -> Result<Self> {
        let address = part.address.as_deref().context("the client has no server address")?;
        let writer = TcpStream::connect(address).with_context(|| format!("cannot connect to NATS at {address}"))?;
        writer.set_nodelay(true)?;
        let reader = BufReader::with_capacity(64 << 10, writer.try_clone()?);
        let mut client = Self { reader, writer, unsent: Vec::new() };
        client.unsent.extend_from_slice(b"CONNECT {\"verbose\":false,\"pedantic\":false,\"protocol\":1}\r\n");
        Ok(client)
    }

    /// Subscribes and waits until the server has processed the subscription.
    fn subscribe(&mut self, subject: &str) -> Result<()> {
        self.unsent.extend_from_slice(format!("SUB {subject} 1\r\nPING\r\n").as_bytes());
        self.flush()?;
        while self.line()? != "PONG" {}
        Ok(())
    }

    fn publish(&mut self, subject: &str, body: &[u8]) -> Result<()> {
        self.unsent.extend_from_slice(format!("PUB {subject} {}\r\n", body.len()).as_bytes());
        self.unsent.extend_from_slice(body);
        self.unsent.extend_from_slice(b"\r\n");
        if self.unsent.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.writer.write_all(&self.unsent)?;
        self.unsent.clear();
        Ok(())
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.reader.by_ref().take(MAX_LINE_BYTES).read_line(&mut line)?;
        match line.strip_suffix("\r\n") {
            Some(text) if text.starts_with("-ERR") => bail!("NATS returned an error: {text}"),
            Some(text) => Ok(text.to_owned()),
            None => bail!("the server closed the connection"),
        }
    }

    fn receive(&mut self) -> Result<Received> {
        loop {
            let line = self.line()?;
            if line == "PING" {
                self.unsent.extend_from_slice(b"PONG\r\n");
                self.flush()?;
            }
            let Some(rest) = line.strip_prefix("MSG ") else { continue };
            let mut words = rest.split(' ');
            let subject = words.next().unwrap_or_default().to_owned();
            let length: usize =
                words.next_back().unwrap_or_default().parse().context("NATS message has no valid length")?;
            let mut body = vec![0; length + 2];
            self.reader.read_exact(&mut body)?;
            body.truncate(length);
            return Ok(Received { subject, body });
        }
    }
}

/// Runs the subscriber, which decodes, counts and acknowledges frames.
///
/// # Errors
/// See [`super::child::run`].
pub fn receive(part: &ChildConfig) -> Result<()> {
    let mut client = Client::connect(part)?;
    let mut counter = Counter::new(part)?;
    client.subscribe("answers.*")?;
    send_to_parent(&ReceiverMessage::Address(part.address.clone().unwrap_or_default()))?;
    let mut taken: HashMap<String, u64> = HashMap::new();
    loop {
        let Received { subject, body } = client.receive()?;
        if counter.take(&body)? {
            return Ok(());
        }
        let frames = taken.entry(subject.clone()).or_insert(0);
        *frames += 1;
        if frames.is_multiple_of(CONFIRM_EVERY) {
            let number = frames.to_be_bytes();
            client.publish(&subject.replace("answers", "confirmed"), &number)?;
            client.flush()?;
        }
    }
}

/// Runs a publisher, which encodes every frame separately and keeps the send window full.
///
/// # Errors
/// See [`super::child::run`].
pub fn send(part: &ChildConfig) -> Result<()> {
    let mut client = Client::connect(part)?;
    let subject = format!("answers.{}", part.number);
    client.subscribe(&format!("confirmed.{}", part.number))?;
    let batch = answer_batch(NodeId(u64::from(part.number)), part.per_frame);
    let mut frame_codec = FrameCodec::new(NodeId(u64::from(part.number)))?;
    let mut sent = 0_u64;
    let mut confirmed = 0_u64;
    loop {
        while sent < confirmed + WINDOW {
            let frame = frame_codec.encode_frame(MeshTimeUs(1), &batch)?;
            client.publish(&subject, &frame)?;
            sent += 1;
        }
        client.flush()?;
        let word = client.receive()?;
        let number: [u8; 8] = word.body.as_slice().try_into().context("acknowledgement has an invalid length")?;
        confirmed = u64::from_be_bytes(number);
    }
}
