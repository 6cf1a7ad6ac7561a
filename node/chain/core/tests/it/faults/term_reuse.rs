//! After a process restart, a validator never proposes in a Raft term in which it may already have
//! been the leader, even if its database lost data. This prevents double signing. See ADR 0039.

use std::sync::Arc;

use mesh30k_chain_core::{
    Core, Hooks, LedgerStore, Mempool, Proposal, SharedCore, SignatureCache, Validator,
};
use mesh30k_consensus::app::LogPosition;
use mesh30k_consensus::finality::sign_file::MemorySignFile;
use mesh30k_consensus::finality::{
    ChainTracker, FinalTip, Proposer, SignLog, SignLogExpectation, TrackerConfig,
};
use mesh30k_consensus::storage::{FlushMode, MemDisk};
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, Hash, NodeId, TimeMs};
use parking_lot::Mutex;

use super::sim::genesis::{START_MS, genesis, validator_key};

/// The current time, long enough after the genesis that an empty block is due.
const NOW: TimeMs = TimeMs(START_MS + 10_000);
const ME: NodeId = NodeId(1);

fn leader(term: u64, ink: Option<&MemorySignFile>) -> Validator<MemorySignFile> {
    leader_at(NOW, term, ink)
}

/// Returns a validator that is the leader of `term` and has applied its whole log. Its disk
/// contains only the genesis.
pub(super) fn leader_at(
    now: TimeMs,
    term: u64,
    ink: Option<&MemorySignFile>,
) -> Validator<MemorySignFile> {
    let genesis = genesis(4, 1);
    let store = LedgerStore::new(Arc::new(MemDisk::new(FlushMode::Immediate).open()));
    store
        .replace_state(&genesis.initial_changes().unwrap(), None)
        .unwrap();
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
        round: at.round,
        own: Some(ME),
    };
    let proposer = Proposer::new(TimeMs(START_MS));
    let mut core = Core::new(
        ChainTracker::new(config, tip),
        proposer,
        store,
        Arc::new(SignatureCache::default()),
    );
    core.skip(LogPosition { term, index: 1 });
    let hooks = Hooks {
        now: Box::new(move || now),
        wake: Box::new(|| ()),
        work: Box::new(|work| work()),
        storage_failed: Box::new(|error| panic!("{error}")),
    };
    let first = SignLogExpectation::Fresh {
        first_epoch: Epoch(0),
    };
    let log =
        ink.map(|ink| SignLog::over(ink.clone(), validator_key(ME.0).public(), first).unwrap());
    Validator::new(
        ME,
        validator_key(ME.0),
        genesis.context(),
        Arc::new(SharedCore::new(core, hooks)),
        log,
    )
}

fn propose(validator: &Validator<MemorySignFile>, term: u64) -> Proposal {
    validator
        .propose(
            term,
            &Mutex::new(Mempool::default()),
            &SignatureCache::default(),
        )
        .unwrap()
}

#[test]
fn restarted_validator_does_not_propose_in_old_term() {
    let ink = MemorySignFile::new();
    let mut first = leader(3, Some(&ink));
    assert!(first.is_new_leader(3));
    assert!(
        matches!(propose(&first, 3), Proposal::StepDown { .. }),
        "the term is not noted yet"
    );
    drop(first);
    first = leader(3, Some(&ink));
    first.record_leadership(3);
    assert!(!first.is_new_leader(3));
    assert!(matches!(propose(&first, 3), Proposal::Block(_)));
    assert!(
        matches!(propose(&first, 3), Proposal::Wait { .. }),
        "one block for a height"
    );
    drop(first);
    ink.lose_unsynced();

    // Neither Raft nor the state has a record of the earlier leadership.
    for term in [2, 3] {
        let mut again = leader(term, Some(&ink));
        again.record_leadership(term);
        assert!(
            matches!(propose(&again, term), Proposal::StepDown { .. }),
            "term {term}"
        );
    }
    let mut later = leader(4, Some(&ink));
    later.record_leadership(4);
    assert!(matches!(propose(&later, 4), Proposal::Block(_)));

    let mut unable = leader(5, None);
    unable.record_leadership(5);
    assert!(
        matches!(propose(&unable, 5), Proposal::StepDown { .. }),
        "no sign-log, no signing"
    );
}

#[test]
fn only_failed_write_asks_to_reopen_the_sign_log() {
    let ink = MemorySignFile::new();
    let mut first = leader(3, Some(&ink));
    first.record_leadership(3);
    first.record_leadership(2);
    assert!(
        !first.has_write_failed(),
        "reopening does not end a refusal"
    );
    ink.fail_syncs_after(0);
    first.record_leadership(4);
    assert!(first.has_write_failed());
    drop(first);

    ink.fail_syncs_after(u32::MAX);
    let mut reopened = leader(5, Some(&ink));
    reopened.record_leadership(5);
    assert!(!reopened.has_write_failed());
    assert!(matches!(propose(&reopened, 5), Proposal::Block(_)));
}
