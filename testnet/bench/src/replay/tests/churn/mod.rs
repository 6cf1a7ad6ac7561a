//! Replays of host churn against the ledger, in virtual time: a real trace, a mass join, and a test
//! network's first year.

mod history;
mod mesh;
mod network;
mod oracle;
mod year;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use flate2::read::GzDecoder;
use mesh30k_home::config::founding::{self, FoundingValidator};
use mesh30k_ledger::features::governance::ParameterChange;
use mesh30k_ledger::features::topology::SectorRecord;
use mesh30k_ledger::genesis::GenesisAccount;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, PERIOD_MS, TimeMs, Uftns};

use self::network::{Counts, Host, Network, registration};
use self::oracle::Oracle;
use crate::replay::chain::Signer;

/// The genesis time, at midnight UTC.
const START: TimeMs = TimeMs(21_000 * PERIOD_MS);
const VALIDATORS: u64 = 4;
/// Each host's balance in the genesis.
const FUNDS: Uftns = Uftns::ftns(10);
const TRACE_HOURS: u64 = 672;
/// The trace lasts 28 days, so it would deregister no host with the default of 30.
const DEREGISTER_AFTER_DAYS: u64 = 7;

/// The ranges of hours in which a host is online.
type Sessions = Vec<Range<u64>>;

/// Returns the sessions of each host in the trace of Tor relays.
fn tor_trace() -> Vec<Sessions> {
    let text = std::io::read_to_string(GzDecoder::new(
        &include_bytes!("../../../../../data/churn.csv.gz")[..],
    ))
    .unwrap();
    let mut hosts: BTreeMap<u64, Sessions> = BTreeMap::new();
    for line in text.lines().skip(1) {
        let fields: Vec<u64> = line
            .split(',')
            .map(|field| field.parse().unwrap())
            .collect();
        hosts
            .entry(fields[0])
            .or_default()
            .push(fields[1]..fields[2]);
    }
    assert_eq!(hosts.len(), 20_684);
    hosts.into_values().collect()
}

/// Returns a validator that uses one key for everything, and is no hub.
fn founding_validator(signer: &Signer) -> FoundingValidator {
    let key = signer.key.public();
    FoundingValidator {
        account_key: key,
        validator_key: key,
        node: registration(signer, key, true, false),
    }
}

/// Founds a network of four validators. Each host has one agent. Every fourth host volunteers as a
/// hub and has an attested region, however unstable it is.
fn found(trace: Vec<Sessions>, sector_capacity: u64) -> Network {
    let set = [
        ParameterChange {
            parameter: Parameter::SectorCapacity,
            value: sector_capacity,
        },
        ParameterChange {
            parameter: Parameter::DeregisterAfterMs,
            value: DEREGISTER_AFTER_DAYS * PERIOD_MS,
        },
    ];
    let mut network = founding::begin("churn".parse().unwrap(), START, 1, &set).unwrap();
    founding::add_operator(
        &mut network,
        "operator",
        Signer::new("operator").key.public(),
    );
    let mut validators = Vec::new();
    for name in (1..=VALIDATORS).map(|number| format!("validator {number}")) {
        let signer = Signer::new(&name);
        founding::add_validator(&mut network, &name, founding_validator(&signer));
        validators.push(signer);
    }
    let hosts: Vec<_> = trace
        .into_iter()
        .enumerate()
        .map(|(index, sessions)| Host::new(index, sessions, 1))
        .collect();
    network
        .genesis
        .accounts
        .extend(hosts.iter().map(|host| GenesisAccount {
            policy: KeyPolicy::single(host.signer.key.public()),
            balance: FUNDS,
            region: host.is_hub_volunteer.then(|| "DE".parse().unwrap()),
        }));
    Network::new(&network.genesis, validators, hosts)
}

/// Returns the nodes that a sector's voters report: voters after six hours without a heartbeat, and
/// others after a day.
fn away(network: &Network, sector: &SectorRecord) -> BTreeSet<NodeId> {
    let is_away = |node: &NodeId| {
        network.offline_hours(*node) > if sector.voters.contains(node) { 6 } else { 24 }
    };
    sector.nodes.iter().copied().filter(is_away).collect()
}

/// Replays `trace` and checks the ledger after each hour.
#[allow(clippy::print_stdout, reason = "reports the figures with --nocapture")]
fn replay(trace: Vec<Sessions>, sector_capacity: u64, hours: u64) -> Network {
    let mut network = found(trace, sector_capacity);
    let mut oracle = Oracle::new(sector_capacity);
    for hour in 0..hours {
        network.begin_hour(hour);
        oracle.count_outages(&network);
        network.report_lost_sectors();
        network.attest(away);
        network.blocks.clear();
        oracle.check(&network);
    }
    println!(
        "{} hosts, {hours} hours\n{:#?}\n{oracle}",
        network.hosts.len(),
        network.counts
    );
    assert_eq!(network.counts.early_deregistrations, 0);
    network
}

fn assert_churn_is_covered(counts: &Counts) {
    assert!(
        counts.sector_losses > 0 && counts.deregistrations > 0 && counts.reregistrations > 0,
        "{counts:?}"
    );
}

#[test]
#[ignore = "replays 20,684 hosts"]
fn soak_ledger_survives_the_whole_tor_trace() {
    assert_churn_is_covered(&replay(tor_trace(), 300, TRACE_HOURS).counts);
}

#[test]
fn thousand_hosts_join_in_one_minute_and_leave_together() {
    let first_hour = 0..1;
    let network = replay(
        vec![vec![first_hour]; 1_000],
        300,
        (DEREGISTER_AFTER_DAYS + 2) * 24 + 1,
    );
    // Each of the four validators sponsors 120 registrations a minute.
    assert_eq!(network.counts.max_join_wait_minutes, 2);
    assert_eq!(
        (network.counts.registrations, network.counts.deregistrations),
        (1_000, 1_000)
    );
    assert_eq!(query::sectors(&network.chain.state).unwrap().len(), 4);
    assert_eq!(
        query::nodes(&network.chain.state).unwrap().len(),
        4,
        "only the validators are left"
    );
}

mod extended {
    use super::*;

    /// The sectors have a tenth of their default size, so that their number stays realistic. In so
    /// small a sample, a sector loses its quorum only by chance, so all hosts also fail for one hour.
    #[test]
    #[ignore = "is slow: make test-all"]
    fn ledger_survives_a_tenth_of_the_tor_trace() {
        const OUTAGE_HOUR: u64 = 400;
        let around_outage = |it: Range<u64>| {
            [
                it.start..it.end.min(OUTAGE_HOUR),
                it.start.max(OUTAGE_HOUR + 1)..it.end,
            ]
        };
        let sample = tor_trace().into_iter().step_by(10);
        let trace = sample
            .map(|sessions| sessions.into_iter().flat_map(around_outage).collect())
            .collect();
        assert_churn_is_covered(&replay(trace, 30, TRACE_HOURS).counts);
    }
}
