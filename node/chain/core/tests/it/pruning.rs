//! Pruning tests: a pruned store is compared with a model of the blocks that it must keep.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_chain_core::{LedgerStore, SnapshotFailed};
use mesh30k_consensus::finality::snapshot::Assembler;
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::Height;
use proptest::prelude::*;

use crate::export::{account, finalise_after, genesis, key, newcomer, pay, whole};

/// The time between two blocks made by `pay`.
const BLOCK_MS: u64 = 100;
/// The account whose history is kept.
const OWN: u8 = 3;

fn open(disk: &MemDisk, retained_blocks: u64) -> LedgerStore {
    LedgerStore::new(Arc::new(disk.open())).with_retention(Some(retained_blocks * BLOCK_MS))
}

fn start(retained_blocks: u64) -> (Genesis, MemDisk, LedgerStore) {
    let genesis = genesis("pruning");
    let disk = MemDisk::new(FlushMode::Immediate);
    let store = open(&disk, retained_blocks);
    store
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
    store
        .keep_history_of(&BTreeSet::from([account(OWN)]))
        .unwrap();
    (genesis, disk, store)
}

fn prune_all(store: &LedgerStore) {
    while store.prune(None).unwrap() {}
}

#[test]
fn whole_database_levels_off() {
    let (genesis, disk, store) = start(5);
    let run = || {
        // More blocks than one batch holds. A doubled count keeps the number of MMR peaks the same.
        for _ in 0..96 {
            pay(&store, &genesis, &key(9), (1, 2));
        }
        prune_all(&store);
        let entries = whole(&disk).concat();
        let bytes: usize = entries
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        (entries.len(), bytes, store.growth_bytes())
    };
    let first = run();
    assert_eq!(run(), first);
}

#[test]
fn latest_blocks_are_kept_whatever_their_age() {
    let (genesis, _disk, store) = start(0);
    let store = store.with_retained_blocks(4);
    for _ in 0..9 {
        pay(&store, &genesis, &key(9), (1, 2));
    }
    prune_all(&store);
    assert_eq!(store.pruned_below().unwrap(), Height(6));
}

#[test]
fn certificate_of_the_block_at_which_a_fork_would_start_is_kept() {
    let (genesis, _disk, store) = start(0);
    for pause_ms in [BLOCK_MS, BLOCK_MS, 3_600_000, BLOCK_MS, BLOCK_MS] {
        finalise_after(&store, &genesis, &key(9), pause_ms, Vec::new());
    }
    prune_all(&store);
    let anchors =
        [2, 3, 4, 5].map(|height| store.anchor(Height(height)).unwrap().map(|it| it.height.0));
    assert_eq!(anchors, [None, Some(3), Some(3), None]);
}

/// Returns a chain with these gaps between its blocks.
fn chain_with_gaps(genesis: &Genesis, gaps_ms: &[u64]) -> LedgerStore {
    let store = newcomer(genesis);
    for gap_ms in gaps_ms {
        finalise_after(&store, genesis, &key(9), *gap_ms, Vec::new());
    }
    store
}

/// Installs the state of `source`, without any of its blocks or certificates.
pub(crate) fn sync(
    genesis: &Genesis,
    own: &LedgerStore,
    source: &LedgerStore,
) -> Result<(), SnapshotFailed> {
    let mut installed = None;
    source.with_snapshot(genesis.context(), |view| {
        let view = view.unwrap();
        let manifest = view.manifest.clone();
        let verified = manifest.verify(&genesis.context(), &genesis.validators, Height(0));
        let mut assembler = Assembler::new(verified.unwrap());
        let chunk = view.chunk(0).unwrap().unwrap();
        let pairs = assembler.on_chunk(0, &chunk).unwrap();
        installed = Some(own.install_snapshot(assembler, pairs, &[]));
    })?;
    installed.unwrap().map(drop)
}

#[test]
fn snapshot_replaces_an_ancestor_but_not_another_branch() {
    const HOUR_MS: u64 = 3_600_000;
    let genesis = genesis("pruning");
    let source = chain_with_gaps(&genesis, &[1, HOUR_MS, 1, HOUR_MS, 1, HOUR_MS]);

    let ancestors: [&[u64]; 4] = [&[], &[1], &[1, HOUR_MS], &[1, HOUR_MS, 1, HOUR_MS, 1]];
    for gaps_ms in ancestors {
        sync(&genesis, &chain_with_gaps(&genesis, gaps_ms), &source).unwrap();
    }

    // The pause at the fork is on the source's side, on this node's side, or on both.
    let forks: [&[u64]; 4] = [
        &[1, 1],
        &[1, HOUR_MS, 1, 1, 1],
        &[1, HOUR_MS, HOUR_MS],
        &[1, 2 * HOUR_MS],
    ];
    for gaps_ms in forks {
        let own = chain_with_gaps(&genesis, gaps_ms);
        let tip = own.final_tip().unwrap();
        let synced = sync(&genesis, &own, &source);
        assert!(matches!(synced, Err(SnapshotFailed::Forked)), "{gaps_ms:?}");
        assert_eq!(own.final_tip().unwrap(), tip);
    }
}

#[test]
fn archive_node_prunes_nothing() {
    let (genesis, _disk, store) = start(1);
    for _ in 0..5 {
        pay(&store, &genesis, &key(9), (1, 2));
    }
    assert!(!store.clone().with_retention(None).prune(None).unwrap());
    assert!(store.block(Height(1)).unwrap().is_some());
}

/// The flood pays this node's own account, so every block has a transaction of its history.
#[test]
fn dust_flood_stays_within_the_size_limits() {
    const LIMIT_BYTES: u64 = 20_000;
    let (genesis, disk, _) = start(0);
    let mut sizes = Vec::new();
    pay(&open(&disk, 0), &genesis, &key(9), (OWN, 2));
    for _ in 0..4 {
        // After each restart, the store must find the size of its blocks again.
        let store = open(&disk, 1_000_000).with_retained_bytes(LIMIT_BYTES);
        for _ in 0..64 {
            pay(&store, &genesis, &key(9), (1, OWN));
        }
        prune_all(&store);
        while store.trim_history(LIMIT_BYTES).unwrap() {}
        let tip = store.final_tip().unwrap().unwrap().height;
        assert!(
            store.block(Height(tip.0 - 5)).unwrap().is_some(),
            "blocks within the limit stay"
        );
        assert!(
            store.kept_receipt(Height(1), 0).unwrap().is_some(),
            "strangers cannot displace an own receipt"
        );
        sizes.push(
            whole(&disk)
                .concat()
                .iter()
                .map(|(key, value)| (key.len() + value.len()) as u64)
                .sum::<u64>(),
        );
    }
    assert!(
        sizes.iter().all(|bytes| *bytes < 3 * LIMIT_BYTES),
        "{sizes:?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// After each block, the node may prune one batch and may restart.
    #[test]
    fn pruned_store_keeps_exactly_recent_blocks_and_own_history(
        retained_blocks in 0_u64..6,
        steps in prop::collection::vec(
            (prop::sample::select(vec![(1, 2), (2, 1), (1, OWN), (OWN, 2)]), any::<bool>(), any::<bool>()),
            1..30,
        ),
    ) {
        let (genesis, disk, mut store) = start(retained_blocks);
        let mut payments = Vec::new();
        for (parties, prunes, restarts) in steps {
            payments.push((parties, pay(&store, &genesis, &key(9), parties)));
            if prunes {
                store.prune(None).unwrap();
            }
            if restarts {
                store = open(&disk, retained_blocks);
            }
        }
        prune_all(&store);
        let tip = payments.len() as u64;
        let mut kept = Vec::new();
        for (height, ((from, to), id)) in (1_u64..).zip(payments) {
            let is_recent = tip - height <= retained_blocks;
            let is_kept = is_recent || from == OWN || to == OWN;
            let place = is_kept.then_some((Height(height), 0));
            prop_assert_eq!(store.block(Height(height)).unwrap().is_some(), is_recent);
            prop_assert_eq!(store.executed(Height(height), 0).unwrap().is_some(), is_kept);
            prop_assert_eq!(store.transaction(&id).unwrap(), place);
            prop_assert!(is_recent || Height(height) < store.pruned_below().unwrap());
            kept.extend(place.map(|place| ([from, to], place)));
        }
        for n in 1..=3 {
            let own = kept.iter().rev().filter(|(parties, _)| parties.contains(&n));
            let expected: Vec<_> = own.map(|(_, place)| *place).collect();
            prop_assert_eq!(store.history(&account(n), 100).unwrap(), expected);
        }
        let mut lines = Vec::new();
        store.export_state(|line| lines.push(line)).unwrap();
        let (_, _disk, copy) = start(0);
        prop_assert_eq!(copy.import_state(&genesis, lines.iter().map(Ok)).unwrap().height, Height(tip));
    }
}
