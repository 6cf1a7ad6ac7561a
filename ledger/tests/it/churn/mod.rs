//! Replays of host churn against the ledger, in virtual time: a real trace, and a mass join.

mod network;
mod oracle;

use flate2::read::GzDecoder;
use mesh30k_ledger::query;
use network::{Counts, Network};
use oracle::Oracle;
use std::collections::BTreeMap;
use std::ops::Range;

const TRACE_HOURS: u64 = 672;
/// The trace lasts 28 days, so it would deregister no host with the default of 30.
const DEREGISTER_AFTER_DAYS: u64 = 7;

/// The ranges of hours in which a host is online.
type Sessions = Vec<Range<u64>>;

/// Returns the sessions of every `step`-th host in the trace of Tor relays.
fn tor_trace(step: usize) -> Vec<Sessions> {
    let text = std::io::read_to_string(GzDecoder::new(&include_bytes!("../../data/churn.csv.gz")[..])).unwrap();
    let mut hosts: BTreeMap<u64, Sessions> = BTreeMap::new();
    for line in text.lines().skip(1) {
        let fields: Vec<u64> = line.split(',').map(|field| field.parse().unwrap()).collect();
        hosts.entry(fields[0]).or_default().push(fields[1]..fields[2]);
    }
    assert_eq!(hosts.len(), 20_684);
    hosts.into_values().step_by(step).collect()
}

/// Replays `trace` and checks the ledger after each hour.
#[allow(clippy::print_stdout, reason = "reports the figures with --nocapture")]
fn replay(trace: Vec<Sessions>, sector_capacity: u64, hours: u64) -> Network {
    let mut network = Network::new(trace, sector_capacity);
    let mut oracle = Oracle::new(sector_capacity);
    for hour in 0..hours {
        network.begin_hour(hour);
        oracle.count_outages(&network);
        network.report_lost_sectors();
        network.attest();
        oracle.check(&network);
    }
    println!("{} hosts, {hours} hours\n{:#?}\n{oracle}", network.hosts.len(), network.counts);
    network
}

fn assert_churn_is_covered(counts: &Counts) {
    assert!(counts.sector_losses > 0 && counts.deregistrations > 0 && counts.reregistrations > 0, "{counts:?}");
}

/// The sectors have a tenth of their default size, so that their number stays realistic.
#[test]
fn ledger_survives_a_tenth_of_the_tor_trace() {
    assert_churn_is_covered(&replay(tor_trace(10), 30, TRACE_HOURS).counts);
}

#[test]
#[ignore = "replays 20,684 hosts"]
fn soak_ledger_survives_the_whole_tor_trace() {
    assert_churn_is_covered(&replay(tor_trace(1), 300, TRACE_HOURS).counts);
}

#[test]
fn thousand_hosts_join_in_one_minute_and_leave_together() {
    let first_hour = 0..1;
    let network = replay(vec![vec![first_hour]; 1_000], 300, (DEREGISTER_AFTER_DAYS + 2) * 24 + 1);
    // Each of the four validators sponsors 120 registrations a minute.
    assert_eq!(network.counts.max_join_wait_minutes, 2);
    assert_eq!((network.counts.registrations, network.counts.deregistrations), (1_000, 1_000));
    assert_eq!(query::sectors(&network.world.state).unwrap().len(), 4);
    assert_eq!(query::nodes(&network.world.state).unwrap().len(), 4, "only the validators are left");
}
