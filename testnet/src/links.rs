//! The places of a local testnet's nodes, and the round-trip times between them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use flate2::read::GzDecoder;

use crate::layout::NodeLayout;

/// The value of `harness.link_delays` for a round trip of 150 ms with jitter.
pub const DISTANT: &str = "140-160";

/// The source and licence are in `testnet/emulator/data/README.md`.
const AWS_TABLE: &[u8] = include_bytes!("../emulator/data/aws.csv.gz");

/// Large countries from all continents, each with an AWS region in or near it. Nodes get them in
/// round-robin order.
const PLACES: [(&str, &str); 20] = [
    ("US", "us-east-1"),
    ("DE", "eu-central-1"),
    ("KE", "af-south-1"),
    ("IN", "ap-south-1"),
    ("BR", "sa-east-1"),
    ("JP", "ap-northeast-1"),
    ("ZA", "af-south-1"),
    ("FR", "eu-west-3"),
    ("GB", "eu-west-2"),
    ("AU", "ap-southeast-2"),
    ("SE", "eu-north-1"),
    ("MX", "mx-central-1"),
    ("NG", "af-south-1"),
    ("PL", "eu-central-1"),
    ("CA", "ca-central-1"),
    ("ID", "ap-southeast-3"),
    ("EG", "il-central-1"),
    ("ES", "eu-south-2"),
    ("KR", "ap-northeast-2"),
    ("CL", "sa-east-1"),
];

/// The emulated links between the nodes of a local testnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Links {
    /// No delay.
    Loopback,
    /// All nodes are [`DISTANT`] from each other.
    Distant,
    /// Each round trip varies between the median and the 90th percentile that were measured between
    /// the two nodes' places.
    Measured,
}

impl Links {
    /// Returns the value of `harness.link_delays` for `node`.
    pub(crate) fn delays(self, node: &NodeLayout, nodes: &[NodeLayout]) -> Result<String> {
        match self {
            Self::Loopback => Ok(String::new()),
            Self::Distant => Ok(DISTANT.to_owned()),
            Self::Measured => measured_delays(node, nodes),
        }
    }
}

fn measured_delays(node: &NodeLayout, nodes: &[NodeLayout]) -> Result<String> {
    let table = AwsTable::load()?;
    let from = Place::of(node.number).aws_region;

    let mut entries = Vec::new();
    for other in nodes {
        let rtt = table.between(from, Place::of(other.number).aws_region)?;
        entries.push(format!(
            "{}={:.0}-{:.0}",
            other.p2p_port, rtt.p50_ms, rtt.p90_ms
        ));
    }
    Ok(entries.join(","))
}

/// Where a node of a local testnet pretends to be.
pub(crate) struct Place {
    pub(crate) country: &'static str,
    aws_region: &'static str,
}

impl Place {
    /// Returns the place of a node. Numbers start at 1.
    pub(crate) const fn of(number: u32) -> Self {
        let (country, aws_region) = PLACES[number.saturating_sub(1) as usize % PLACES.len()];
        Self {
            country,
            aws_region,
        }
    }
}

/// The median and the 90th percentile of a year's round-trip times.
#[derive(Clone, Copy, Debug)]
pub struct RoundTrip {
    pub p50_ms: f64,
    pub p90_ms: f64,
}

/// The measured round-trip times between AWS regions.
#[derive(Debug)]
pub struct AwsTable(BTreeMap<String, RoundTrip>);

impl AwsTable {
    /// Parses the embedded table.
    pub fn load() -> Result<Self> {
        let mut pairs = BTreeMap::new();
        for row in csv::Reader::from_reader(GzDecoder::new(AWS_TABLE)).deserialize() {
            let (series, _kind, p50_ms, p90_ms): (String, String, f64, f64) = row?;
            pairs.insert(series, RoundTrip { p50_ms, p90_ms });
        }
        Ok(Self(pairs))
    }

    /// Returns the round trip between two regions, such as `us-east-1`.
    ///
    /// # Errors
    /// Fails if the table lacks one of them.
    pub fn between(&self, from: &str, to: &str) -> Result<RoundTrip> {
        let rtt = self.0.get(&format!("aws-{from}>{to}"));
        rtt.copied()
            .with_context(|| format!("no round trip was measured from {from} to {to}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pair_of_places_was_measured() {
        let table = AwsTable::load().unwrap();
        for (_, from) in PLACES {
            for (_, to) in PLACES {
                let rtt = table.between(from, to).unwrap();
                assert!(rtt.p50_ms <= rtt.p90_ms, "{from} to {to}: {rtt:?}");
            }
        }
    }
}
