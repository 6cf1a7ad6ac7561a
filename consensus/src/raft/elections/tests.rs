use std::sync::atomic::{AtomicU64, Ordering};

use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{ChainId, Hash};

use super::*;
use crate::group::StoreId;
use crate::storage::{FlushMode, MemDisk};

fn key(member: MemberId) -> SecretKey {
    SecretKey::from_seed([u8::try_from(member).unwrap(); 32])
}

/// Returns the three voters of a sector. Their clock is `now_s`.
fn sector(now_s: &Arc<AtomicU64>) -> [Elections; 3] {
    [1, 2, 3].map(|me| {
        let context = ChainContext {
            chain: ChainId::new("test").unwrap(),
            genesis: Hash::ZERO,
        };
        let voters = || (1..=3).map(|voter| (voter, key(voter).public())).collect();
        let electorate = Electorate::changing(context, move || Arc::new(key(me)), voters);
        let config = GroupConfig::sector(GroupId::sector(0, 0, 0), me, StoreId([0; 8]));
        let kv = Arc::new(MemDisk::new(FlushMode::Immediate).open());
        let now_s = Arc::clone(now_s);
        let clock = Box::new(move || Duration::from_secs(now_s.load(Ordering::Relaxed)));
        Elections::open(&config, electorate, kv, clock).unwrap()
    })
}

/// Returns whether `requester` adopts the term with which `responder` rejects its request.
fn adopts(requester: &Elections, responder: &Elections, term: u64) -> bool {
    let proof = responder.highest();
    let attestation = responder.attest(term, requester.me);
    requester
        .check_reported(term, responder.me, 1, proof.as_ref(), attestation)
        .is_ok()
}

/// The liar leads one honest voter for most of an hour, so that it learns late of the other's false
/// term. The liar's hour then ends just after the honest voter's has begun.
#[test]
fn liar_cannot_keep_honest_voters_in_different_terms() {
    let now_s = Arc::new(AtomicU64::new(0));
    let [deceived, other, liar] = sector(&now_s);
    assert!(adopts(&deceived, &liar, 100));
    now_s.store(3_599, Ordering::Relaxed);
    assert!(!adopts(&deceived, &liar, 200), "one false term per hour");
    assert!(adopts(&other, &deceived, 100));
    now_s.store(3_600, Ordering::Relaxed);
    assert!(adopts(&deceived, &liar, 200));
    assert!(adopts(&other, &deceived, 200));
}

#[test]
fn unproven_term_needs_attestation_for_this_term_and_member() {
    let [honest, other, liar] = sector(&Arc::default());
    for attestation in [
        None,
        liar.attest(99, honest.me),
        liar.attest(100, other.me),
        other.attest(100, honest.me),
    ] {
        assert!(
            honest
                .check_reported(100, liar.me, 1, None, attestation)
                .is_err()
        );
    }
    assert!(adopts(&honest, &liar, 100));
}

#[test]
fn member_that_is_far_behind_catches_up_later() {
    let now_s = Arc::new(AtomicU64::new(0));
    let [behind, ahead, _] = sector(&now_s);
    let term = UNPROVEN_TERMS_MAX + 10;
    assert!(!adopts(&behind, &ahead, term));
    now_s.store(10, Ordering::Relaxed);
    assert!(adopts(&behind, &ahead, term));
}
