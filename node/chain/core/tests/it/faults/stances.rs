//! What one validator tells the others in the agreement, when its disk is full or it restarts or
//! loses power.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_chain_core::{
    AgreementMessage, Applied, Core, Hooks, LedgerStore, SharedCore, SignatureCache,
};
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::agreement::{Ballot, Stance};
use mesh30k_consensus::finality::{ChainAction, ChainTracker, FinalTip, Proposer, TrackerConfig};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{BlockId, Epoch, Hash, Height, NodeId, Round, TimeMs};

use super::sim::genesis::{START_MS, genesis, validator_key};

const NOW: TimeMs = TimeMs(START_MS + 10_000);

fn disk_with_genesis(mode: FlushMode) -> MemDisk {
    let disk = MemDisk::new(mode);
    let store = LedgerStore::new(Arc::new(disk.open()));
    store
        .replace_state(&genesis(4, 1).initial_changes().unwrap(), None)
        .unwrap();
    disk.flush();
    disk
}

/// Starts the core of validator 1.
fn start(disk: &MemDisk) -> Arc<SharedCore> {
    let genesis = genesis(4, 1);
    let store = LedgerStore::new(Arc::new(disk.open()));
    let at = query::tip(&store).unwrap();
    let tip = FinalTip {
        height: at.height,
        block: at.block,
        commitment: Hash::ZERO,
        time: at.time,
    };
    let config = TrackerConfig {
        context: genesis.context(),
        validators: genesis.validators.clone(),
        epoch: Epoch(0),
        round: Round(0),
        own: Some(NodeId(1)),
    };
    let signatures = Arc::new(SignatureCache::default());
    let mut core = Core::new(
        ChainTracker::new(config, tip),
        Proposer::new(NOW),
        store,
        signatures,
    );
    core.set_network_kind(genesis.kind());
    let hooks = Hooks {
        now: Box::new(|| NOW),
        wake: Box::new(|| ()),
        work: Box::new(|work| work()),
        storage_failed: Box::new(|error| panic!("{error}")),
    };
    Arc::new(SharedCore::new(core, hooks))
}

/// Delivers a prevote for height 1 from each of the other validators.
fn hear(shared: &SharedCore, view: u32, block: BlockId) {
    let stance = Stance {
        epoch: Epoch(0),
        round: Round(0),
        height: Height(1),
        view,
        prevote: Some(block),
        accepted: BTreeSet::new(),
        lock: None,
    };
    for from in 2..=4 {
        shared.core().on_stance(NodeId(from), stance.clone());
    }
}

fn all_sent(shared: &Arc<SharedCore>) -> Vec<Stance> {
    let stances = shared
        .agree()
        .unwrap()
        .into_iter()
        .filter_map(|message| match message {
            AgreementMessage::Stance(stance) => Some(*stance),
            AgreementMessage::Fetch { .. } => None,
        });
    stances.collect()
}

fn sent(shared: &Arc<SharedCore>) -> Option<Stance> {
    all_sent(shared).pop()
}

#[test]
fn read_only_validator_takes_no_part_in_agreement() {
    let shared = start(&disk_with_genesis(FlushMode::Immediate));
    shared.core().set_read_only(true);
    hear(&shared, 0, Hash::ZERO);
    assert_eq!(sent(&shared), None);
    shared.core().set_read_only(false);
    assert!(sent(&shared).is_some());
}

/// Returns a valid, empty block that follows the last executed one.
fn next_block(shared: &SharedCore, time: TimeMs) -> Block {
    let state = shared.core().state().clone();
    let context = query::context(&state).unwrap();
    let tip = query::tip(&state).unwrap();
    let header = Header {
        chain: context.chain,
        epoch: Epoch(0),
        round: Round(0),
        height: tip.height.next(),
        parent: tip.block,
        tx_root: Block::transactions_root(&[]),
        parent_state_root: tip.state_root,
        next_validators_hash: query::next_validator_set(&state).unwrap().hash(),
        time,
        term: 1,
        proposer: NodeId(2),
        reset: None,
    };
    Block::sign(header, Vec::new(), &context, &validator_key(2))
}

/// Delivers a block from Raft. Its log index is its height.
fn commit(shared: &SharedCore, block: &Block) {
    let applied = shared
        .apply(
            LogPosition {
                term: 1,
                index: block.header.height.0,
            },
            &encode(block),
        )
        .unwrap();
    assert_eq!(applied, Applied::Executed(block.header.height));
}

/// Delivers a lock on `block` in view 0 from two other validators. This validator's lock completes
/// the quorum.
fn hear_locks(shared: &SharedCore, block: &Block) {
    let ballot = Ballot {
        view: 0,
        block: block.id(),
    };
    let stance = Stance {
        epoch: Epoch(0),
        round: Round(0),
        height: block.header.height,
        view: 0,
        prevote: Some(ballot.block),
        accepted: BTreeSet::from([ballot]),
        lock: Some(ballot),
    };
    for from in 2..=3 {
        shared.core().on_stance(NodeId(from), stance.clone());
    }
}

/// Returns whether the validator has asked to sign a vote since the last call.
fn votes(shared: &SharedCore) -> bool {
    let actions: Vec<ChainAction> = std::iter::from_fn(|| shared.core().next_action()).collect();
    actions
        .iter()
        .any(|action| matches!(action, ChainAction::SignAndSendVote { .. }))
}

/// Starts a validator whose fsyncs wait for the test, and lets it vote for block 1.
fn after_first_vote(disk: &MemDisk) -> (Arc<SharedCore>, Block) {
    let shared = start(disk);
    let block = next_block(&shared, NOW);
    commit(&shared, &block);
    hear_locks(&shared, &block);
    shared.agree().unwrap();
    disk.flush();
    shared.agree().unwrap();
    assert!(votes(&shared));
    (shared, block)
}

#[test]
fn lock_is_neither_sent_nor_voted_on_before_it_is_on_disk() {
    let disk = disk_with_genesis(FlushMode::Manual);
    let shared = start(&disk);
    let block = next_block(&shared, NOW);
    commit(&shared, &block);
    hear_locks(&shared, &block);
    assert_eq!(sent(&shared), None);
    assert!(!votes(&shared));

    // The process is killed. Its writes are still only in the page cache.
    let shared = start(&disk);
    assert_eq!(sent(&shared), None);
    disk.flush();
    let stance = sent(&shared).unwrap();
    assert_eq!(
        stance.lock,
        Some(Ballot {
            view: 0,
            block: block.id()
        })
    );

    disk.crash(0);
    let shared = start(&disk);
    shared.agree().unwrap();
    disk.flush();
    assert_eq!(sent(&shared), Some(stance));
}

#[test]
fn undisputed_height_takes_one_fsync() {
    for locks_arrive_first in [false, true] {
        let disk = disk_with_genesis(FlushMode::Manual);
        let (shared, _) = after_first_vote(&disk);
        let block = next_block(&shared, NOW.plus_ms(1));
        commit(&shared, &block);
        if locks_arrive_first {
            hear_locks(&shared, &block);
        }
        let prevote = sent(&shared).unwrap();
        assert_eq!((prevote.prevote, prevote.lock), (Some(block.id()), None));
        hear_locks(&shared, &block);
        assert_eq!(sent(&shared), None);
        assert_eq!(disk.flush(), 1);
        assert!(sent(&shared).unwrap().lock.is_some() && votes(&shared));
    }
}

#[test]
fn prevote_that_a_power_failure_erased_is_not_contradicted() {
    let disk = disk_with_genesis(FlushMode::Manual);
    let (shared, first) = after_first_vote(&disk);
    let second = next_block(&shared, NOW.plus_ms(1));
    let rival = next_block(&shared, NOW.plus_ms(2));
    commit(&shared, &second);
    assert_eq!(sent(&shared).unwrap().prevote, Some(second.id()));
    disk.crash(0);

    // The leader now commits another block, and two validators want it.
    let shared = start(&disk);
    for block in [&first, &rival] {
        commit(&shared, block);
        hear_locks(&shared, block);
    }
    let mut said: Vec<Stance> = Vec::new();
    for _ in 0..3 {
        said.extend(
            all_sent(&shared)
                .into_iter()
                .filter(|stance| stance.height == Height(2)),
        );
        disk.flush();
    }
    let said: Vec<_> = said
        .iter()
        .map(|stance| (stance.view, stance.prevote, stance.lock))
        .collect();
    assert_eq!(said, [(1, None, None)]);
}

#[test]
fn later_view_and_its_fetched_block_survive_power_failure() {
    let disk = disk_with_genesis(FlushMode::Immediate);
    let shared = start(&disk);
    let block = next_block(&shared, NOW);
    hear(&shared, 1, block.id());
    let waiting = sent(&shared).unwrap();
    assert_eq!((waiting.view, waiting.prevote), (1, None));
    disk.crash(0);
    let shared = start(&disk);
    assert_eq!(
        sent(&shared),
        Some(waiting),
        "if all restart, one must speak first"
    );

    hear(&shared, 1, block.id());
    shared.agree().unwrap();
    shared.on_candidate(block.clone());
    let stance = sent(&shared).unwrap();
    assert_eq!(stance.prevote, Some(block.id()));
    disk.crash(0);
    let shared = start(&disk);
    assert_eq!(sent(&shared), Some(stance));
    assert_eq!(
        shared
            .core()
            .unfinal_block(block.id())
            .map(|served| served.header),
        Some(block.header)
    );
}
