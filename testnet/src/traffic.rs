//! Measures the connections and traffic of node processes from outside, with the kernel's TCP
//! counters.
//!
//! The counters come from `ss` (iproute2), so the results do not depend on a node's own metrics. A
//! connection that opens and closes between two samples is missed.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mesh30k_runtime::clock::monotonic_us;

/// Size of the IPv4 header and the TCP header with timestamps, in bytes.
const HEADER_BYTES: u64 = 52;

/// The network use of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    /// Median number of open connections in the samples.
    pub connections: usize,
    /// TCP payload, sent plus received, in bytes per second.
    pub bytes_per_s: f64,
    /// The IP and TCP headers of all segments, including acknowledgements, in bytes per second.
    pub header_bytes_per_s: f64,
}

/// The counters of one connection, sent plus received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counters {
    bytes: u64,
    segments: u64,
}

/// Identifies a connection by its process id, local port and remote address.
type Connection = (u32, u16, String);

/// Adds up the peer traffic of node processes between samples.
#[derive(Debug)]
pub struct TrafficMeter {
    api_ports: BTreeMap<u32, u16>,
    open: BTreeMap<Connection, Counters>,
    totals: BTreeMap<u32, Counters>,
    connections: BTreeMap<u32, Vec<usize>>,
    started_us: u64,
    sampled_us: u64,
}

impl TrafficMeter {
    /// Starts measuring. `api_ports` maps each process id to its API port, whose connections are
    /// ignored.
    pub fn start(api_ports: BTreeMap<u32, u16>) -> Result<Self> {
        Ok(Self::new(api_ports, &list_sockets()?, monotonic_us()))
    }

    /// Takes a sample.
    pub fn sample(&mut self) -> Result<()> {
        self.add(&list_sockets()?, monotonic_us());
        Ok(())
    }

    /// Returns the traffic of a process between the start and the latest sample.
    pub fn of(&self, pid: u32) -> Traffic {
        let seconds = self.sampled_us.saturating_sub(self.started_us).max(1) as f64 / 1e6;
        let total = self.totals.get(&pid).copied().unwrap_or_default();
        let mut counts = self.connections.get(&pid).cloned().unwrap_or_default();
        counts.sort_unstable();
        Traffic {
            connections: counts.get(counts.len() / 2).copied().unwrap_or(0),
            bytes_per_s: total.bytes as f64 / seconds,
            header_bytes_per_s: (total.segments * HEADER_BYTES) as f64 / seconds,
        }
    }

    fn new(api_ports: BTreeMap<u32, u16>, sockets: &str, now_us: u64) -> Self {
        let open = parse(sockets, &api_ports);
        let totals = BTreeMap::new();
        let connections = BTreeMap::new();
        Self {
            api_ports,
            open,
            totals,
            connections,
            started_us: now_us,
            sampled_us: now_us,
        }
    }

    fn add(&mut self, sockets: &str, now_us: u64) {
        let open = parse(sockets, &self.api_ports);
        for (connection, now) in &open {
            // Lower counters belong to a new connection between the same ports.
            let before = self
                .open
                .get(connection)
                .filter(|before| before.bytes <= now.bytes);
            let before = before.copied().unwrap_or_default();
            let total = self.totals.entry(connection.0).or_default();
            total.bytes += now.bytes - before.bytes;
            total.segments += now.segments.saturating_sub(before.segments);
        }

        for pid in self.api_ports.keys() {
            self.connections
                .entry(*pid)
                .or_default()
                .push(open.keys().filter(|(owner, ..)| owner == pid).count());
        }

        self.open = open;
        self.sampled_us = now_us;
    }
}

fn list_sockets() -> Result<String> {
    let output = Command::new("ss")
        .args(["-HOtinp", "state", "established"])
        .output();
    let output = output.context("cannot run `ss`; install iproute2")?;
    ensure!(
        output.status.success(),
        "`ss` failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn parse(sockets: &str, api_ports: &BTreeMap<u32, u16>) -> BTreeMap<Connection, Counters> {
    sockets
        .lines()
        .filter_map(|line| parse_line(line, api_ports))
        .collect()
}

/// Reads one socket. Returns `None` for that of another process, or of a node's API.
fn parse_line(line: &str, api_ports: &BTreeMap<u32, u16>) -> Option<(Connection, Counters)> {
    let pid: u32 = line
        .split_once(",pid=")?
        .1
        .split(',')
        .next()?
        .parse()
        .ok()?;
    let api_port = *api_ports.get(&pid)?;
    let mut words = line.split_whitespace().skip(2);
    let port: u16 = words.next()?.rsplit_once(':')?.1.parse().ok()?;
    let remote = words.next()?;

    let sum = |names: [&str; 2]| -> u64 {
        let fields = line
            .split_whitespace()
            .filter_map(|word| word.split_once(':'));
        fields
            .filter(|(name, _)| names.contains(name))
            .filter_map(|(_, value)| value.parse::<u64>().ok())
            .sum()
    };
    let counters = Counters {
        bytes: sum(["bytes_acked", "bytes_received"]),
        segments: sum(["segs_out", "segs_in"]),
    };
    (port != api_port).then(|| ((pid, port, remote.to_owned()), counters))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(pid: u32, port: u16, bytes: u64) -> String {
        format!(
            "0 0 127.0.0.1:{port} 127.0.0.1:9 users:((\"mesh30k\",pid={pid},fd=4)) bbr \
             wscale:10,10 bytes_sent:7 bytes_acked:{bytes} bytes_received:{bytes} segs_out:{bytes} \
             segs_in:0 data_segs_out:23\n"
        )
    }

    #[test]
    fn counts_only_new_peer_traffic_and_keeps_closed_connections() {
        let mut meter = TrafficMeter::new(BTreeMap::from([(1, 80)]), &socket(1, 5, 100), 0);
        meter.add(
            &[
                socket(1, 5, 110),
                socket(1, 6, 5),
                socket(1, 80, 999),
                socket(2, 7, 999),
            ]
            .concat(),
            1_000_000,
        );
        meter.add(&socket(1, 6, 10), 1_500_000);
        meter.add(&socket(1, 6, 10), 2_000_000);
        assert_eq!(
            meter.of(1),
            Traffic {
                connections: 1,
                bytes_per_s: 20.0,
                header_bytes_per_s: 520.0
            }
        );
    }
}
