//! Transport benchmark: message throughput over real sockets, with each sender and the receiver in a separate process.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde::Serialize;

use super::child::{ChildConfig, ReceiverMessage, TransportKind};
use super::frames::CLUSTER_AGENTS;
use super::link_nats::NatsServer;
use crate::tools::cpu_of;

/// Sender counts to measure. With the receiver, these give 2 and 10 processes.
const SENDERS: [u8; 2] = [1, 9];

/// The result of one transport measurement.
#[derive(Clone, Debug, Serialize)]
pub struct LinkRate {
    pub carrier: TransportKind,
    /// Number of processes, excluding the NATS server.
    pub processes: u8,
    /// Number of answers per frame.
    pub per_frame: usize,
    /// Answers received per second.
    pub messages_per_s: f64,
    /// Frames received per second.
    pub frames_per_s: f64,
    /// CPU use of all processes including the NATS server, in parts per million of one core.
    pub cpu_ppm: u64,
}

/// Child processes that are killed on drop.
struct Children(Vec<Child>);

impl Drop for Children {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // These calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Measures both transports with 2 and 10 processes, with and without batching. Skips NATS if it is not installed.
///
/// # Errors
/// Fails if a process fails, because the results would be invalid.
pub fn rates(duration: Duration, mut progress: impl FnMut(&str)) -> Result<Vec<LinkRate>> {
    let mut rates = Vec::new();
    for per_frame in [CLUSTER_AGENTS as usize, 1] {
        for senders in SENDERS {
            for carrier in [TransportKind::Mesh, TransportKind::Nats] {
                progress(&format!("{carrier}, {} processes, {per_frame} per frame", senders + 1));
                rates.extend(rate(carrier, senders, per_frame, duration)?);
            }
        }
    }
    Ok(rates)
}

fn rate(carrier: TransportKind, senders: u8, per_frame: usize, duration: Duration) -> Result<Option<LinkRate>> {
    let server = match carrier {
        TransportKind::Mesh => None,
        TransportKind::Nats => match NatsServer::start()? {
            Some(server) => Some(server),
            None => return Ok(None),
        },
    };
    let duration_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let address = server.as_ref().map(|server| server.address().to_owned());
    let mut part = ChildConfig { carrier, number: 0, per_frame, address, duration_ms };
    let mut children = Children(vec![start(&part, Stdio::piped())?]);
    let out =
        children.0.first_mut().and_then(|receiver| receiver.stdout.take()).context("the receiver has no stdout")?;
    let mut words = BufReader::new(out).lines();
    let mut next = || -> Result<ReceiverMessage> {
        let line = words.next().context("the receiver exited early")??;
        serde_json::from_str(&line).with_context(|| format!("unexpected output from the receiver: {line:?}"))
    };
    let ReceiverMessage::Address(address) = next()? else { bail!("the receiver did not report its address") };
    part.address = Some(address);
    for number in 1..=senders {
        part.number = number;
        children.0.push(start(&part, Stdio::null())?);
    }
    let pids: Vec<u32> = children.0.iter().map(Child::id).chain(server.as_ref().map(NatsServer::pid)).collect();
    let cpu = || pids.iter().map(|pid| cpu_of(*pid).unwrap_or_default()).sum::<Duration>();
    let ReceiverMessage::Begin = next()? else { bail!("the receiver did not report the start of the measurement") };
    let before = cpu();
    // Sample CPU time halfway through, because the receiver exits as soon as it has reported its counts.
    std::thread::sleep(duration / 2);
    let used = cpu().saturating_sub(before);
    let ReceiverMessage::End { messages, frames, took_us } = next()? else {
        bail!("the receiver did not report its final counts")
    };
    let seconds = took_us as f64 / 1e6;
    Ok(Some(LinkRate {
        carrier,
        processes: senders + 1,
        per_frame,
        messages_per_s: messages as f64 / seconds,
        frames_per_s: frames as f64 / seconds,
        cpu_ppm: (used.as_secs_f64() / (duration / 2).as_secs_f64() * 1e6) as u64,
    }))
}

fn start(part: &ChildConfig, out: Stdio) -> Result<Child> {
    let program = std::env::current_exe().context("cannot locate the current executable")?;
    Command::new(program)
        .args(["messages", "--part"])
        .arg(serde_json::to_string(part)?)
        .stdin(Stdio::null())
        .stdout(out)
        .spawn()
        .context("cannot start a benchmark process")
}
