use mesh30k_ledger::codec::encode;
use mesh30k_ledger::merkle;
use mesh30k_ledger::types::{ClusterId, Hash, NodeId, PERIOD_MS, SectorId};
use mesh30k_types::time::MeshTimeUs;
use proptest::prelude::*;

use crate::fencing::FencingToken;
use crate::heartbeat::BatchKind;
use crate::lead::*;
use crate::test_support::{batch, context, key, report};

const SECTOR: SectorId = SectorId(0);
const DAY: u64 = 20_000;
const DAY_US: i64 = PERIOD_MS as i64 * 1_000;

/// Returns the time `after_us` after the start of day 20,000.
fn at(after_us: i64) -> MeshTimeUs {
    MeshTimeUs(DAY as i64 * DAY_US + after_us)
}

/// Encodes a grant issued at `now` that ignores earlier leases. A grant advances the current period
/// even if it is rejected.
fn grant(now: MeshTimeUs) -> Vec<u8> {
    let cluster = ClusterId {
        sector: SECTOR,
        index: 0,
    };
    let from = now.plus_us(-1_000);
    let until = now.plus_us(LEASE_US);
    let grant = LeaseGrant {
        cluster,
        lead: NodeId(1),
        deputy: None,
        from,
        until,
        after: FencingToken::NONE,
    };
    SectorEntry::Leases(vec![grant]).encode()
}

fn report_of(host: u64, sequence: u64) -> Vec<u8> {
    let batch = batch(
        host,
        sequence,
        BatchKind::Full,
        at(0),
        vec![report(host, sequence * 1_000)],
    );
    SectorEntry::HostBatches(vec![batch.sign(&context(), &key(1))]).encode()
}

fn applied(entries: &[Vec<u8>]) -> SectorState {
    let mut state = SectorState::new(SECTOR);
    for (index, entry) in entries.iter().enumerate() {
        state.apply(FencingToken::new(1, index as u64 + 1), entry);
    }
    state
}

/// Computes the root independently, from the delta that a reader would receive.
fn root(state: &SectorState) -> Hash {
    let told = SectorDelta::of(state, FencingToken::NONE).batches;
    merkle::root(
        &told
            .iter()
            .map(|batch| Hash::of(&encode(batch)))
            .collect::<Vec<_>>(),
    )
}

fn seal(state: &SectorState, period: u64) -> Option<Hash> {
    state.seal(period).map(|seal| seal.root)
}

#[test]
fn first_grant_of_day_digests_previous_day() {
    let mut log = vec![
        report_of(1, 1),
        grant(at(1)),
        report_of(2, 1),
        grant(at(DAY_US - 1)),
    ];
    let evening = applied(&log);
    assert_eq!(
        (seal(&evening, DAY - 1), seal(&evening, DAY)),
        (None, None),
        "yesterday's end was missed, today is not over"
    );
    // This report precedes the next grant, so it belongs to the same day.
    log.extend([
        report_of(1, 2),
        grant(at(DAY_US)),
        report_of(1, 3),
        grant(at(DAY_US + 1)),
    ]);
    let morning = applied(&log);
    assert_eq!(seal(&morning, DAY), Some(root(&applied(&log[..5]))));
    assert_ne!(
        seal(&morning, DAY),
        Some(root(&morning)),
        "what came later is of the next day"
    );
    assert_eq!(seal(&morning, DAY + 1), None);
    assert_eq!(end_of_period(DAY).0 as i64 * 1_000, at(DAY_US).0);
}

#[test]
fn only_last_idle_day_gets_digest() {
    let state = applied(&[grant(at(0)), report_of(1, 1), grant(at(5 * DAY_US))]);
    assert_eq!(
        (seal(&state, DAY), seal(&state, DAY + 4)),
        (None, Some(root(&state)))
    );
}

#[test]
fn clock_jumps_neither_alter_nor_block_digests() {
    let mut log = vec![report_of(1, 1), grant(at(1)), grant(at(DAY_US))];
    let sealed = seal(&applied(&log), DAY);
    assert!(sealed.is_some());
    log.extend([
        report_of(1, 2),
        grant(at(DAY_US - 1)),
        grant(at(DAY_US + 1)),
    ]);
    assert_eq!(seal(&applied(&log), DAY), sealed);
    // The clock jumps years ahead and is then corrected.
    log.extend([
        grant(at(9_000 * DAY_US)),
        grant(at(DAY_US + 2)),
        report_of(2, 1),
        grant(at(2 * DAY_US)),
    ]);
    let state = applied(&log);
    assert_eq!(
        (seal(&state, DAY), seal(&state, DAY + 1)),
        (sealed, Some(root(&state)))
    );
}

#[test]
fn snapshot_with_duplicate_digests_is_rejected() {
    let days = (0..10)
        .map(|day| grant(at(day * DAY_US)))
        .collect::<Vec<_>>();
    let state = applied(&days);
    let kept = (DAY..DAY + 10)
        .filter(|period| state.seal(*period).is_some())
        .collect::<Vec<_>>();
    assert_eq!(kept, (DAY + 5..DAY + 9).collect::<Vec<_>>());
    let good = state.snapshot();
    assert!(SectorState::restore(SECTOR, &good).is_ok());
    // Make the last two digests identical. They are 72 bytes each and precede the conflict log.
    let (good, conflicts) = good.split_at(good.len() - encode(state.conflicts()).len());
    let (head, last) = good.split_at(good.len() - 72);
    let twice = [&head[..head.len() - 72], last, last, conflicts].concat();
    assert!(matches!(
        SectorState::restore(SECTOR, &twice),
        Err(SectorStateError::Digests(_))
    ));
}

/// Generates a log of reports and grants that spans about three days. Grant times increase, except
/// for simulated clock skew.
fn arb_log() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let step = prop_oneof![
        3 => (1..4_u64, 1..9_u64).prop_map(|(host, sequence)| (None, report_of(host, sequence))),
        2 => (-2_i64..8).prop_map(|hours| (Some(hours), Vec::new())),
        1 => prop::collection::vec(any::<u8>(), 0..20).prop_map(|noise| (None, noise)),
    ];
    prop::collection::vec(step, 1..60).prop_map(|steps| {
        let mut hour = 0;
        let entry = |(hours, entry)| match hours {
            None => entry,
            Some(hours) => {
                hour += hours;
                grant(at(hour * DAY_US / 24))
            }
        };
        steps.into_iter().map(entry).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn digests_agree_after_restart_and_snapshot_restore(log in arb_log(), crash in 0..60_usize, join in 0..60_usize) {
        let steady = applied(&log);
        // This voter crashes and replays entries that it had already applied.
        let crash = crash.min(log.len());
        let mut restarted = SectorState::restore(SECTOR, &applied(&log[..crash]).snapshot()).unwrap();
        // This voter joins late and starts from another voter's snapshot.
        let join = join.min(log.len());
        let mut newcomer = SectorState::restore(SECTOR, &applied(&log[..join]).snapshot()).unwrap();
        for (index, entry) in log.iter().enumerate() {
            restarted.apply(FencingToken::new(1, index as u64 + 1), entry);
            if index >= join {
                newcomer.apply(FencingToken::new(1, index as u64 + 1), entry);
            }
        }
        for period in DAY - 2..DAY + 22 {
            prop_assert_eq!(steady.seal(period), restarted.seal(period));
            prop_assert_eq!(steady.seal(period), newcomer.seal(period));
        }
        prop_assert_eq!(steady.snapshot(), restarted.snapshot());
        prop_assert_eq!(steady.snapshot(), newcomer.snapshot());
    }
}
