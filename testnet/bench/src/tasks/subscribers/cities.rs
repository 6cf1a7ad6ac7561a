//! Places the nodes of a local testnet in cities, and gives their links the recorded pings.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use flate2::read::GzDecoder;

use crate::tools::SplitMix64;

/// The source and licence are in `testnet/sim/data/README.md`.
const PINGS: &[u8] = include_bytes!("../../../../sim/data/pings.csv.gz");
const SEED: u64 = 1;

/// The round trips between the cities of some nodes.
pub(super) struct Cities {
    /// The city of each node.
    names: Vec<String>,
    /// The range of round trips between two cities in milliseconds, with the names in ascending
    /// order.
    rtts_ms: BTreeMap<(String, String), (f64, f64)>,
}

impl Cities {
    /// Draws `count` different cities, with a recorded ping between any two of them.
    pub(super) fn draw(count: usize) -> Result<Self> {
        let mut rtts_ms = BTreeMap::new();
        let mut candidates = BTreeSet::new();
        for row in csv::Reader::from_reader(GzDecoder::new(PINGS)).deserialize() {
            let (from, to, mean_ms, min_ms, max_ms): (String, String, f64, f64, f64) = row?;
            // A link draws uniformly from its range, so this one keeps the recorded mean.
            let range_ms = (min_ms, (2.0 * mean_ms - min_ms).min(max_ms).max(min_ms));
            rtts_ms.entry(pair(&from, &to)).or_insert(range_ms);
            candidates.insert(from);
        }

        let mut candidates = Vec::from_iter(candidates);
        let mut random = SplitMix64::new(SEED);
        let mut names: Vec<String> = Vec::new();
        while names.len() < count {
            ensure!(!candidates.is_empty(), "there are no {count} cities");
            let city = candidates.swap_remove(random.below(candidates.len() as u64) as usize);
            if names
                .iter()
                .all(|it| rtts_ms.contains_key(&pair(it, &city)))
            {
                names.push(city);
            }
        }
        Ok(Self { names, rtts_ms })
    }

    /// Returns the value of `harness.link_delays` for the node at `index`. `ports` has the port of
    /// each node.
    pub(super) fn link_delays(&self, index: usize, ports: &[u16]) -> String {
        let entries = self.names.iter().zip(ports).filter_map(|(other, port)| {
            let (min_ms, max_ms) = self.rtts_ms.get(&pair(self.names.get(index)?, other))?;
            Some(format!("{port}={min_ms:.0}-{max_ms:.0}"))
        });
        entries.collect::<Vec<_>>().join(",")
    }
}

fn pair(one: &str, other: &str) -> (String, String) {
    (one.min(other).to_owned(), one.max(other).to_owned())
}

#[cfg(test)]
mod tests {
    use mesh30k_p2p::LinkDelays;

    use super::*;

    #[test]
    fn every_link_of_the_largest_testnet_has_a_delay() {
        let ports: Vec<u16> = (1..=128).collect();
        let cities = Cities::draw(ports.len()).unwrap();
        for index in 0..ports.len() {
            let delays = cities.link_delays(index, &ports);
            assert_eq!(delays.split(',').count(), ports.len() - 1);
            assert!(delays.parse::<LinkDelays>().is_ok(), "{delays}");
        }
    }
}
