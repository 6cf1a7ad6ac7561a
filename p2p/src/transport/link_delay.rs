//! Emulated network delay, so that nodes on one machine behave like distant ones without root.
//!
//! The node that dials a connection delays both of its directions. The delay applies above TCP, so
//! it cannot emulate packet loss or limited bandwidth.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use libp2p::Multiaddr;
use mesh30k_backoff::SplitMix;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::peers::address::port_of;
use crate::spawner::{Spawner, TaskKind};

/// Maximum size of one read.
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of reads in flight in one direction.
const CHUNKS_MAX: usize = 1_024;

/// The range of an emulated round-trip time, written as `MIN-MAX` in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkDelay {
    rtt_min_ms: u16,
    rtt_max_ms: u16,
}

/// The delays of the connections that a node dials. The default is no delay.
///
/// The text form is a comma-separated list such as `7431=93-99,140-160`. An entry applies to the
/// remote port that it names, and an entry without a port applies to all others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkDelays {
    by_port: BTreeMap<u16, LinkDelay>,
    others: Option<LinkDelay>,
}

/// Error returned for an invalid entry of [`LinkDelays`].
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not a range of round-trip times in milliseconds, such as 140-160 or 7431=93-99")]
pub struct LinkDelayError(String);

impl FromStr for LinkDelays {
    type Err = LinkDelayError;

    fn from_str(text: &str) -> Result<Self, LinkDelayError> {
        let mut delays = Self::default();
        for entry in text.split_terminator(',') {
            delays
                .insert(entry)
                .ok_or_else(|| LinkDelayError(entry.to_owned()))?;
        }
        Ok(delays)
    }
}

impl LinkDelays {
    /// Returns `None` if the entry is invalid.
    fn insert(&mut self, entry: &str) -> Option<()> {
        if let Some((port, range)) = entry.split_once('=') {
            self.by_port
                .insert(port.parse().ok()?, LinkDelay::parse(range)?);
        } else {
            self.others = Some(LinkDelay::parse(entry)?);
        }
        Some(())
    }

    /// Returns the delay that this node adds to a connection that it has dialled.
    pub(crate) fn of(&self, address: &Multiaddr) -> Option<LinkDelay> {
        self.by_port
            .get(&port_of(address)?)
            .copied()
            .or(self.others)
    }
}

impl LinkDelay {
    fn parse(range: &str) -> Option<Self> {
        let (min, max) = range.split_once('-')?;
        let rtt_min_ms = min.parse().ok()?;
        let rtt_max_ms = max.parse().ok()?;
        (rtt_min_ms <= rtt_max_ms).then_some(Self {
            rtt_min_ms,
            rtt_max_ms,
        })
    }

    /// Returns a stream that reaches `socket` with this delay.
    pub(crate) fn apply(
        self,
        socket: impl AsyncRead + AsyncWrite + Send + 'static,
        spawner: &Spawner,
        seed: u64,
    ) -> DuplexStream {
        let (delayed, local) = tokio::io::duplex(4 * CHUNK_BYTES);
        let (from_local, to_local) = tokio::io::split(local);
        let (from_socket, to_socket) = tokio::io::split(socket);

        spawner.spawn("link-delay", TaskKind::Stream, async move {
            // Neither end uses a half-closed connection, so the end of one direction closes both.
            tokio::select! {
                () = self.forward(from_local, to_socket, SplitMix::new(seed)) => {}
                () = self.forward(from_socket, to_local, SplitMix::new(!seed)) => {}
            }
        });
        delayed
    }

    /// Copies one direction in order, until `source` has ended and all of its data is delivered.
    async fn forward(
        self,
        mut source: impl AsyncRead + Unpin,
        mut sink: impl AsyncWrite + Unpin,
        mut jitter: SplitMix,
    ) {
        let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);

        let read = async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(bytes @ 1..) = source.read(&mut buffer).await {
                let due = Instant::now() + self.one_way(&mut jitter);
                let chunk = buffer.get(..bytes).unwrap_or_default().to_vec();
                if sender.send((due, chunk)).await.is_err() {
                    break;
                }
            }
        };
        let write = async move {
            while let Some((due, chunk)) = in_flight.recv().await {
                sleep_until(due).await;
                // If the sink has closed, the other direction ends once it has delivered its data.
                let _ = sink.write_all(&chunk).await;
            }
        };
        tokio::join!(read, write);
    }

    fn one_way(self, jitter: &mut SplitMix) -> Duration {
        let rtt_min_us = u64::from(self.rtt_min_ms) * 1_000;
        let rtt_max_us = u64::from(self.rtt_max_ms) * 1_000;
        Duration::from_micros(rtt_min_us + jitter.below(rtt_max_us - rtt_min_us)) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_entries() {
        assert_eq!("".parse::<LinkDelays>().unwrap(), LinkDelays::default());
        for entry in ["150", "160-140", "x=1-2", "1-70000"] {
            let error = format!("7431=93-99,{entry}")
                .parse::<LinkDelays>()
                .unwrap_err();
            assert_eq!(error.0, entry);
        }
    }

    #[tokio::test]
    async fn echo_is_late_but_complete_and_in_order() {
        let sent: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
        let (socket, mut remote) = tokio::io::duplex(1 << 20);
        let spawner = Spawner::on(tokio::runtime::Handle::current());
        let mut local = LinkDelay::parse("100-160")
            .unwrap()
            .apply(socket, &spawner, 1);

        let started = Instant::now();
        local.write_all(&sent).await.unwrap();
        let mut received = vec![0; sent.len()];
        remote.read_exact(&mut received).await.unwrap();
        remote.write_all(&received).await.unwrap();
        drop(remote);

        let mut echo = Vec::new();
        local.read_to_end(&mut echo).await.unwrap();
        assert!(echo == sent);
        assert!(started.elapsed() >= Duration::from_millis(100));
    }
}
