use super::*;
use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;
use proptest::prelude::*;

use crate::fencing::FencingToken;
use crate::test_support::{batch, context, key, report};

const T0: MeshTimeUs = MeshTimeUs(1_000_000_000);

fn signed(batch: HostBatch) -> SignedHostBatch {
    batch.sign(&context(), &key(1))
}

fn verified(batch: HostBatch) -> VerifiedBatch {
    signed(batch).verify(&context(), &key(1).public()).unwrap()
}

fn full(host: u64, sequence: u64) -> HostBatch {
    batch(
        host,
        sequence,
        BatchKind::Full,
        T0,
        vec![report(host * 10, sequence)],
    )
}

#[test]
fn batch_signature_binds_key_chain_and_content() {
    let ours = signed(full(1, 5));
    assert!(ours.clone().verify(&context(), &key(1).public()).is_ok());
    assert!(matches!(
        ours.clone().verify(&context(), &key(2).public()),
        Err(BatchError::BadSignature { sequence: 5, .. })
    ));
    let mut other_chain = context();
    other_chain.genesis.0[0] ^= 1;
    assert!(ours.clone().verify(&other_chain, &key(1).public()).is_err());
    let mut changed = ours;
    changed.batch.reports[0].price_uftns += 1;
    assert!(changed.verify(&context(), &key(1).public()).is_err());
}

#[test]
fn load_causes_no_extra_heartbeat_and_an_idle_host_sends_empty_deltas() {
    let mut sender = HeartbeatSender::new(NodeId(1), 0);
    let mut sent = Vec::new();
    for second in 0..=30_u32 {
        let mut report = report(1, 1_000);
        if (3..13).contains(&second) {
            report.impedance.load.wait_ms = second * 1_000;
        }
        sender.observe(report).unwrap();
        let now = T0.plus_us(i64::from(second) * 1_000_000);
        if let Some(batch) = sender.poll(now, Hlc::default()) {
            sender.on_committed(batch.sequence);
            let wait_ms = batch.reports.first().map(|it| it.impedance.load.wait_ms);
            sent.push((second, wait_ms));
        }
    }
    let busy = [
        (0, Some(0)),
        (5, Some(5_000)),
        (10, Some(10_000)),
        (15, Some(0)),
    ];
    assert_eq!(sent[..4], busy);
    assert_eq!(sent[4..], [(20, None), (25, None), (30, None)]);
}

#[test]
fn forward_has_at_most_one_batch_per_host() {
    assert!(is_plausible_forward(&[]));
    assert!(is_plausible_forward(&[
        signed(full(1, 5)),
        signed(full(2, 5))
    ]));
    assert!(!is_plausible_forward(&[
        signed(full(1, 5)),
        signed(full(1, 6))
    ]));
}

#[test]
fn largest_batches_fit_message_size_limit() {
    let name = Some(
        "x".repeat(mesh30k_types::agent_name::NAME_BYTES_MAX)
            .parse()
            .unwrap(),
    );
    let hosts: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
    let mut aggregator = HeartbeatAggregator::new();
    aggregator.set_hosts(&hosts, T0);
    for host in hosts {
        let mut sender = HeartbeatSender::new(host, 0);
        for agent in 1..=super::MAX_REPORTS as u64 {
            sender
                .observe(AgentReport {
                    name,
                    ..report(agent, 1)
                })
                .unwrap();
        }
        aggregator.push(
            verified(
                sender
                    .poll(
                        T0,
                        Hlc {
                            wall: T0,
                            logical: 0,
                        },
                    )
                    .unwrap(),
            ),
            T0,
        );
    }
    let mut reported = 0;
    for action in (0..3).flat_map(|turn| aggregator.poll(T0.plus_us(turn * FORWARD_GAP_US))) {
        let AggregatorAction::Forward(batches) = action else {
            panic!("{action:?}")
        };
        assert!(borsh::object_length(&batches).unwrap() < mesh30k_types::wire::MAX_BODY_BYTES);
        reported += batches
            .iter()
            .map(|signed| signed.batch.reports.len())
            .sum::<usize>();
    }
    assert_eq!(reported, 3 * super::MAX_REPORTS);
}

#[test]
fn malformed_batches_are_rejected() {
    let refuse = |batch: HostBatch| VerifiedBatch::trusted(signed(batch)).unwrap_err();
    assert!(matches!(refuse(full(1, 0)), BatchError::Sequence { .. }));
    assert!(matches!(
        refuse(batch(1, 3, BatchKind::Delta { base: 3 }, T0, vec![])),
        BatchError::Sequence { base: 3, .. }
    ));
    assert!(matches!(
        refuse(batch(1, 3, BatchKind::Delta { base: 0 }, T0, vec![])),
        BatchError::Sequence { .. }
    ));
    let twice = vec![report(1, 1), report(1, 1)];
    assert!(matches!(
        refuse(batch(1, 1, BatchKind::Full, T0, twice)),
        BatchError::Unsorted { .. }
    ));
    let mut bad = report(1, 1);
    bad.impedance.one_way_p95_us = 0;
    assert!(matches!(
        refuse(batch(1, 1, BatchKind::Full, T0, vec![bad])),
        BatchError::OutOfRange {
            field: "one_way_p50_us",
            ..
        }
    ));
}

#[test]
fn sender_reports_periodically_and_early_on_jump() {
    let mut sender = HeartbeatSender::new(NodeId(1), 100);
    sender.observe(report(1, 100_000)).unwrap();
    let first = sender.poll(T0, Hlc::default()).unwrap();
    assert_eq!((first.sequence, first.kind), (101, BatchKind::Full));
    sender.on_committed(101);
    sender.observe(report(1, 103_000)).unwrap();
    assert!(
        sender
            .poll(
                T0.plus_us(HEARTBEAT_INTERVAL_US - EARLY_US - 1),
                Hlc::default()
            )
            .is_none()
    );
    let second = sender
        .poll(T0.plus_us(HEARTBEAT_INTERVAL_US), Hlc::default())
        .unwrap();
    assert_eq!(
        (second.kind, second.reports.len()),
        (BatchKind::Delta { base: 101 }, 0),
        "3 % is noise"
    );
    sender.observe(report(1, 121_000)).unwrap();
    assert_eq!(
        sender.next_wakeup(),
        T0.plus_us(HEARTBEAT_INTERVAL_US + MIN_HEARTBEAT_GAP_US)
    );
    let third = sender.poll(sender.next_wakeup(), Hlc::default()).unwrap();
    assert_eq!((third.sequence, third.reports.len()), (103, 1));
}

#[test]
fn delta_omits_the_jitter_of_a_lan() {
    let reported = [(300, 330), (30_000, 33_000)].map(|(old_us, new_us)| {
        let mut sender = HeartbeatSender::new(NodeId(1), 0);
        sender.observe(report(1, old_us)).unwrap();
        sender.poll(T0, Hlc::default()).unwrap();
        sender.on_committed(1);

        sender.observe(report(1, new_us)).unwrap();
        let delta = sender.poll(sender.next_wakeup(), Hlc::default());
        delta.unwrap().reports.len()
    });
    assert_eq!(reported, [0, 1]);
}

#[test]
fn sender_skips_past_sequence_of_earlier_run() {
    let mut sender = HeartbeatSender::new(NodeId(1), 5);
    sender.observe(report(1, 1)).unwrap();
    sender.poll(T0, Hlc::default()).unwrap();
    sender.on_stale(900);
    let next = sender
        .poll(T0.plus_us(MIN_HEARTBEAT_GAP_US), Hlc::default())
        .unwrap();
    assert_eq!((next.sequence, next.kind), (901, BatchKind::Full));
}

#[test]
fn reported_sequence_cannot_lock_a_host_out() {
    let now = MeshTimeUs(1_800_000_000_000_000);
    assert!(
        is_plausible_sequence(now.to_ms().0, MeshTimeUs(0)),
        "the clock was reset to 1970"
    );
    let highest = now.to_ms().0 + (1 << 48);
    let later = now.plus_us(MIN_HEARTBEAT_GAP_US);
    assert!(is_plausible_sequence(highest, now) && !is_plausible_sequence(highest + 1, now));
    assert!(
        is_plausible_sequence(highest + 1, later),
        "the host's next batch"
    );
}

#[test]
fn slightly_early_poll_sends_keep_alive() {
    let mut aggregator = HeartbeatAggregator::new();
    assert!(matches!(
        aggregator.poll(T0).as_slice(),
        [AggregatorAction::Forward(_)]
    ));
    assert!(
        aggregator
            .poll(T0.plus_us(FORWARD_EVERY_US - 500_000))
            .is_empty()
    );
    assert!(matches!(
        aggregator
            .poll(T0.plus_us(FORWARD_EVERY_US - 2_000))
            .as_slice(),
        [AggregatorAction::Forward(_)]
    ));
}

#[test]
fn sparing_host_reports_jitter_only_in_full_batches() {
    // Returns the seconds at which a host reports its agent, whose delay alternates.
    let reported_at = |pace, step_us: u64| {
        let mut sender = HeartbeatSender::new(NodeId(1), 0);
        sender.set_pace(pace);
        let mut seconds = Vec::new();
        for second in 0..70_u32 {
            let mut report = AgentReport::unmeasured(AgentId(1));
            report.impedance.one_way_p95_us = 2_000 + u64::from(second % 2) * step_us;
            sender.observe(report).unwrap();
            let now = T0.plus_us(i64::from(second) * 1_000_000);
            if let Some(batch) = sender.poll(now, Hlc::default()) {
                sender.on_committed(batch.sequence);
                seconds.extend(batch.reports.first().map(|_| second));
            }
        }
        seconds
    };
    assert_eq!(reported_at(Pace::Sparing, 5_000), [0, 65]);
    assert_eq!(reported_at(Pace::Sparing, 25_000).len(), 70);
    assert_eq!(reported_at(Pace::Prompt, 5_000).len(), 70);
}

#[test]
fn sparing_lead_holds_only_unchanged_heartbeats() {
    let wait_us = |pace, reports| {
        let mut aggregator = HeartbeatAggregator::new();
        aggregator.set_pace(pace);
        aggregator.set_hosts(&BTreeSet::from([NodeId(1)]), T0);
        aggregator.poll(T0);
        let heartbeat = batch(1, 2, BatchKind::Delta { base: 1 }, T0, reports);
        aggregator.push(verified(heartbeat), T0);
        aggregator.next_update().unwrap().since_us(T0)
    };
    assert_eq!(wait_us(Pace::Sparing, Vec::new()), FORWARD_EVERY_US);
    assert_eq!(wait_us(Pace::Sparing, vec![report(10, 1)]), FORWARD_GAP_US);
    assert_eq!(wait_us(Pace::Prompt, Vec::new()), FORWARD_GAP_US);
}

#[test]
fn forwarding_is_immediate_but_rate_limited() {
    let mut aggregator = HeartbeatAggregator::new();
    aggregator.set_hosts(&BTreeSet::from([NodeId(1)]), T0);
    let passed = |actions: Vec<AggregatorAction>| {
        actions
            .into_iter()
            .filter_map(|a| {
                if let AggregatorAction::Forward(batches) = a {
                    Some(batches.len())
                } else {
                    None
                }
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(passed(aggregator.poll(T0)), [0]);
    let at = T0.plus_us(300_000);
    assert_eq!(aggregator.next_update(), None);
    aggregator.push(verified(full(1, 1)), at);
    assert!(aggregator.next_update().unwrap() <= at);
    assert_eq!(passed(aggregator.poll(at)), [1]);
    aggregator.push(verified(full(1, 2)), at.plus_us(10_000));
    assert_eq!(passed(aggregator.poll(at.plus_us(10_000))), [0_usize; 0]);
    assert_eq!(aggregator.next_update(), Some(at.plus_us(FORWARD_GAP_US)));
    assert_eq!(passed(aggregator.poll(at.plus_us(FORWARD_GAP_US))), [1]);
    assert_eq!(
        aggregator.next_wakeup(),
        at.plus_us(FORWARD_GAP_US + FORWARD_EVERY_US),
        "and then that it lives"
    );
}

#[test]
fn silent_host_is_suspected_once_then_cleared() {
    let mut aggregator = HeartbeatAggregator::new();
    aggregator.set_hosts(&BTreeSet::from([NodeId(1), NodeId(2)]), T0);
    aggregator.push(verified(batch(2, 1, BatchKind::Leave, T0, vec![])), T0);
    let late = T0.plus_us(SUSPECT_AFTER_US);
    let suspects = |actions: Vec<AggregatorAction>| {
        actions
            .into_iter()
            .filter(|a| !matches!(a, AggregatorAction::Forward(_)))
            .collect::<Vec<_>>()
    };
    assert!(suspects(aggregator.poll(late.plus_us(-1))).is_empty());
    assert_eq!(
        suspects(aggregator.poll(late)),
        [AggregatorAction::Suspect {
            host: NodeId(1),
            silent_us: SUSPECT_AFTER_US
        }]
    );
    assert!(suspects(aggregator.poll(late.plus_us(1))).is_empty());
    aggregator.push(verified(full(1, 1)), late.plus_us(2));
    assert_eq!(
        suspects(aggregator.poll(late.plus_us(3))),
        [AggregatorAction::Cleared { host: NodeId(1) }]
    );
    aggregator.push(verified(full(9, 1)), late);
    assert_eq!(aggregator.dropped(), 1, "a host that is not ours");
}

#[test]
fn delta_without_base_requires_full_batch() {
    let mut store = BatchStore::new();
    let gap = store
        .put(
            FencingToken::new(1, 1),
            verified(batch(1, 7, BatchKind::Delta { base: 6 }, T0, vec![])),
        )
        .unwrap_err();
    assert!(
        gap.needs_full()
            && matches!(
                gap,
                StoreError::Gap {
                    base: 6,
                    newest: 0,
                    ..
                }
            )
    );
    for sequence in 1..=MAX_LIVE_BATCHES as u64 {
        let kind = if sequence == 1 {
            BatchKind::Full
        } else {
            BatchKind::Delta { base: sequence - 1 }
        };
        store
            .put(
                FencingToken::new(1, sequence),
                verified(batch(1, sequence, kind, T0, vec![report(sequence, 1)])),
            )
            .unwrap();
    }
    let next = MAX_LIVE_BATCHES as u64 + 1;
    let delta = verified(batch(
        1,
        next,
        BatchKind::Delta { base: next - 1 },
        T0,
        vec![report(next, 1)],
    ));
    assert!(matches!(
        store.put(FencingToken::new(1, next), delta),
        Err(StoreError::TooManyBatches { .. })
    ));
    store
        .put(FencingToken::new(1, next), verified(full(1, next)))
        .unwrap();
    assert_eq!(store.len(), 1);
}

#[test]
fn deltas_share_one_allowance_for_unregistered_agents() {
    let sized = |kind, agents: u64| {
        batch(
            1,
            2,
            kind,
            T0,
            (1..=agents).map(|agent| report(agent, 1)).collect(),
        )
    };
    let delta = BatchKind::Delta { base: 1 };
    assert!(
        sized(BatchKind::Full, 513).has_plausible_size(1)
            && !sized(BatchKind::Full, 514).has_plausible_size(1)
    );
    assert!(sized(delta, 17).has_plausible_size(1) && !sized(delta, 18).has_plausible_size(1));
    assert!(sized(delta, 600).has_plausible_size(600));
}

#[test]
fn full_store_evicts_longest_silent_host() {
    let mut store = BatchStore::new();
    let most = MAX_HOSTS as u64;
    for host in 1..=most {
        store
            .put(FencingToken::new(1, host), verified(full(host, 1)))
            .unwrap();
    }
    store
        .put(FencingToken::new(1, most + 1), verified(full(1, 2)))
        .unwrap();
    store
        .put(FencingToken::new(1, most + 2), verified(full(most + 1, 1)))
        .unwrap();
    assert_eq!(store.hosts().count(), MAX_HOSTS);
    assert_eq!(
        [1, 2, 3, most + 1].map(|host| store.newest_sequence(NodeId(host))),
        [2, 0, 1, 1]
    );
}

/// Returns the stored price of each agent of a host.
fn told(store: &BatchStore, host: u64, agents: u64) -> BTreeMap<u64, u64> {
    (1..=agents)
        .filter_map(|a| Some((a, store.report(NodeId(host), AgentId(a))?.0.price_uftns)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn coalescing_is_order_independent_and_lossless(
        batches in prop::collection::vec((1..20_u64, 1..6_u64), 1..60), seed in any::<prop::sample::Index>(),
    ) {
        let drain = |batches: &[(u64, u64)]| {
            let mut coalescer = Coalescer::new();
            for (host, sequence) in batches.iter() {
                coalescer.push(verified(full(*host, *sequence)));
            }
            let mut now = T0;
            let mut out = BTreeMap::new();
            while let Some(due) = coalescer.next_wakeup() {
                now = now.max(due);
                let entry = coalescer.poll(now).unwrap();
                assert!(!entry.is_empty() && coalescer.poll(now).is_none_or(|e| e.is_empty()), "four a second");
                out.extend(entry.into_iter().map(|b| (b.batch.host.0, b)));
            }
            out
        };
        let mut turned = batches.clone();
        turned.rotate_left(seed.index(batches.len()));
        turned.reverse();
        let once = drain(&batches);
        prop_assert_eq!(&once, &drain(&turned));
        for (host, sequence) in &batches {
            prop_assert!(once[host].batch.sequence >= *sequence);
            prop_assert!(once[host].clone().verify(&context(), &key(1).public()).is_ok());
        }
    }

    /// Batches and commit notifications are dropped at random, and a reader follows deltas from
    /// arbitrary positions.
    #[test]
    fn group_and_readers_converge_to_host_state(
        steps in prop::collection::vec((1..5_u64, 0..3_u64, any::<bool>(), any::<bool>(), any::<bool>()), 1..60),
    ) {
        let mut sender = HeartbeatSender::new(NodeId(1), 0);
        let mut store = BatchStore::new();
        let mut reader = BatchStore::new();
        let mut now = T0;
        let mut index = 0;
        let mut seen = FencingToken::NONE;
        let mut truth = BTreeMap::new();
        let calm = std::iter::repeat_n((0, 0, true, true, true), 2);
        for (agent, price, arrives, noticed, reads) in steps.into_iter().chain(calm) {
            if agent > 0 {
                let value = AgentReportWithPrice(agent, price).get();
                sender.observe(value).unwrap();
                truth.insert(agent, price);
            }
            now = now.plus_us(HEARTBEAT_INTERVAL_US);
            let batch = sender.poll(now, Hlc { wall: now, logical: 0 }).unwrap();
            if arrives {
                index += 1;
                match store.put(FencingToken::new(1, index), verified(batch.clone())) {
                    Ok(_) if noticed => sender.on_committed(batch.sequence),
                    Ok(_) => {}
                    Err(error) => { prop_assert!(error.needs_full(), "{error}"); sender.on_full_requested(); }
                }
            }
            if reads {
                for told in store.since(seen) {
                    let _ = reader.put_replicated(told.position, VerifiedBatch::trusted(told.signed.clone()).unwrap());
                }
                seen = FencingToken::new(1, index);
                prop_assert_eq!(told(&reader, 1, 5), told(&store, 1, 5));
                prop_assert_eq!(reader.since(FencingToken::NONE), store.since(FencingToken::NONE));
            }
        }
        prop_assert_eq!(told(&store, 1, 5), truth);
        prop_assert!(store.len() <= MAX_LIVE_BATCHES);
    }
}

struct AgentReportWithPrice(u64, u64);

impl AgentReportWithPrice {
    fn get(&self) -> AgentReport {
        AgentReport {
            price_uftns: self.1,
            ..report(self.0, 1_000)
        }
    }
}
