use mesh30k_consensus::finality::snapshot::{ChunkInfo, Manifest};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{
    Certificate, Commitment, Header, Phase, SignedVote, Validator, ValidatorSet, Vote,
};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AccountId, ChainId, NodeId};
use proptest::prelude::*;

use super::*;

const WINDOW_BLOCKS: u64 = 10;

fn key(n: u8) -> SecretKey {
    SecretKey::from_seed([n; 32])
}

fn validators() -> ValidatorSet {
    let seat = |n: u8| Validator {
        node: NodeId(n.into()),
        key: key(n).public(),
        account: AccountId([n; 20]),
    };
    ValidatorSet((1..=4).map(seat).collect())
}

/// Returns a manifest at `height`, certified by `signers`. Different `list` values give different
/// chunk lists.
fn manifest(height: u64, round: u32, chunks: usize, list: u8, signers: &[u8]) -> Manifest {
    let context = ChainContext {
        chain: ChainId::new("offers").unwrap(),
        genesis: Hash::of(b"genesis"),
    };
    let epoch = Epoch(round);
    let round = Round(round);
    let height = Height(height);
    let header = Header {
        chain: context.chain,
        epoch,
        round,
        height,
        parent: Hash::of(b"parent"),
        tx_root: Hash::ZERO,
        parent_state_root: Hash::ZERO,
        next_validators_hash: Hash::ZERO,
        time: TimeMs(height.0),
        term: 1,
        proposer: NodeId(1),
        reset: None,
    };
    let block = Block::sign(header, Vec::new(), &context, &key(1));
    let commitment = Commitment {
        state_root: Hash::of(b"state"),
        outcomes_root: Hash::ZERO,
        blocks_root: Hash::ZERO,
    };
    let vote = |n: &u8| {
        let of = Vote {
            phase: Phase::First,
            context,
            epoch,
            round,
            height,
            block: block.id(),
            parent: block.header.parent,
            commitment: commitment.hash(),
            lock: None,
            validator: NodeId((*n).into()),
        };
        of.sign(&key(*n))
    };
    let votes: Vec<SignedVote> = signers.iter().map(vote).collect();
    let info = |n: usize| ChunkInfo {
        hash: Hash::of(&[list, u8::try_from(n).unwrap()]),
        bytes: 9,
    };
    Manifest {
        chain: context.chain,
        genesis: context.genesis,
        certificate: Certificate::assemble(&votes).unwrap(),
        commitment,
        validators: validators(),
        chunks: (0..chunks).map(info).collect(),
        header: block.header,
    }
}

fn offer_of(manifest: Manifest) -> Offer {
    let context = ChainContext {
        chain: manifest.chain,
        genesis: manifest.genesis,
    };
    Offer {
        manifest: manifest.verify(&context, &validators(), Height(0)).unwrap(),
        validator_set_changes: Vec::new(),
    }
}

fn offer(height: u64, round: u32, list: u8) -> Offer {
    offer_of(manifest(
        height,
        round,
        PER_SOURCE_MAX + 1,
        list,
        &[1, 2, 3],
    ))
}

/// Returns an `Offers` in which each offer came from a different peer.
fn gathered(offered: impl IntoIterator<Item = Offer>) -> Offers<usize> {
    let mut offers = Offers::new(WINDOW_BLOCKS, 0);
    for (peer, offer) in offered.into_iter().enumerate() {
        assert_eq!(offers.to_ask(TimeMs(0), [peer]), [peer]);
        offers.on_offer(TimeMs(0), peer, offer);
    }
    offers
}

fn taken(offers: &Offers<usize>) -> Option<Height> {
    match offers.next_step(TimeMs(GATHER_MS)) {
        NextStep::Take(content) => offers.offer(content).map(Offer::height),
        _ => None,
    }
}

#[test]
fn certificate_signers_do_not_affect_snapshot_identity() {
    let one = manifest(5, 0, 9, 0, &[1, 2, 3]);
    let other = manifest(5, 0, 9, 0, &[2, 3, 4]);
    assert_ne!(one.encode(), other.encode());
    let content = one.content();
    let offers = gathered([
        offer_of(one),
        offer_of(other),
        offer(5, 0, 1),
        offer(6, 0, 0),
    ]);
    assert_eq!(
        offers.sources(content),
        [0, 1],
        "neither another list nor another height"
    );
}

#[test]
fn most_offered_recent_snapshot_is_selected() {
    assert_eq!(
        taken(&gathered([
            offer(95, 0, 0),
            offer(95, 0, 0),
            offer(99, 0, 0)
        ])),
        Some(Height(95))
    );
    let old = [
        offer(20, 0, 0),
        offer(20, 0, 0),
        offer(20, 0, 0),
        offer(99, 0, 0),
    ];
    assert_eq!(taken(&gathered(old)), Some(Height(99)));
    let before = [offer(900, 0, 0), offer(900, 0, 0), offer(99, 1, 0)];
    assert_eq!(taken(&gathered(before)), Some(Height(99)));
    let mut offers = gathered([offer(95, 0, 7), offer(95, 0, 7), offer(95, 0, 0)]);
    let NextStep::Take(content) = offers.next_step(TimeMs(GATHER_MS)) else {
        panic!("nothing to take")
    };
    assert_eq!(offers.sources(content), [0, 1]);
    offers.refuse(content);
    let NextStep::Take(content) = offers.next_step(TimeMs(GATHER_MS)) else {
        panic!("nothing to take")
    };
    assert_eq!(
        offers.sources(content),
        [2],
        "a list that led nowhere makes room for another"
    );
    assert!(offers.is_spent(&0) && offers.to_ask(TimeMs(9_000), [0, 1]).is_empty());
}

#[test]
fn nodes_spread_over_equally_offered_recent_snapshots() {
    let offers = gathered([20, 96, 97, 98, 99].map(|height| offer(height, 0, 0)));
    let mut nodes = BTreeMap::new();
    for seed in 0..1_000 {
        *nodes
            .entry(
                taken(&Offers {
                    seed,
                    ..offers.clone()
                })
                .unwrap()
                .0,
            )
            .or_insert(0) += 1;
    }
    assert!(
        nodes.keys().copied().eq(96..=99) && nodes.values().all(|count| (180..320).contains(count)),
        "{nodes:?}"
    );
}

#[test]
fn busy_peer_is_asked_again_a_limited_number_of_times() {
    let mut offers = Offers::new(WINDOW_BLOCKS, 0);
    let mut now = TimeMs(0);
    let mut asked = 0;
    while offers.to_ask(now, ['a']) == ['a'] && asked < 100 {
        assert_eq!(offers.next_step(now), NextStep::Wait);
        offers.on_busy(now, 'a');
        now = now.plus_ms(RETRY_MS);
        asked += 1;
    }
    assert_eq!(
        (asked, offers.next_step(now)),
        (TRIES_MAX + BUSY_MAX, NextStep::NoOffers)
    );
}

#[test]
fn only_large_snapshots_wait_for_more_offers() {
    let offers = gathered([offer(9, 0, 0)]);
    assert_eq!(offers.next_step(TimeMs(GATHER_MS - 1)), NextStep::Wait);
    assert!(matches!(
        offers.next_step(TimeMs(GATHER_MS)),
        NextStep::Take(_)
    ));
    let small = gathered([offer_of(manifest(9, 0, PER_SOURCE_MAX, 0, &[1, 2, 3]))]);
    assert!(matches!(small.next_step(TimeMs(0)), NextStep::Take(_)));
    let many = gathered((0..SOURCES_MAX).map(|_| offer(9, 0, 0)));
    assert!(matches!(many.next_step(TimeMs(0)), NextStep::Take(_)));
}

#[test]
fn falls_back_to_block_sync_without_offers() {
    let mut offers = Offers::new(WINDOW_BLOCKS, 0);
    assert_eq!(
        offers.next_step(TimeMs(0)),
        NextStep::Wait,
        "no peer is connected"
    );
    assert_eq!(offers.to_ask(TimeMs(0), ['a', 'b']), ['a', 'b']);
    offers.on_near(TimeMs(0), 'a');
    assert_eq!(
        offers.next_step(TimeMs(GATHER_MS - 1)),
        NextStep::Wait,
        "b may know better"
    );
    assert_eq!(offers.next_step(TimeMs(GATHER_MS)), NextStep::Near);
    offers.on_offer(TimeMs(GATHER_MS), 'b', offer(50, 0, 0));
    assert!(
        matches!(offers.next_step(TimeMs(GATHER_MS)), NextStep::Take(_)),
        "a was wrong, or lied"
    );
    offers.exclude('b');
    assert_eq!(offers.next_step(TimeMs(GATHER_MS)), NextStep::Near);

    let mut offers = Offers::new(WINDOW_BLOCKS, 0);
    let mut now = TimeMs(0);
    for _ in 0..TRIES_MAX {
        assert_eq!(offers.to_ask(now, ['a']), ['a']);
        assert!(offers.to_ask(now, ['a']).is_empty(), "it is being asked");
        offers.on_failed(now, 'a');
        assert!(
            offers.to_ask(now.plus_ms(RETRY_MS - 1), ['a']).is_empty(),
            "too soon"
        );
        now = now.plus_ms(RETRY_MS);
    }
    assert!(offers.to_ask(now, ['a']).is_empty() && offers.is_spent(&'a'));
    assert_eq!(offers.next_step(now), NextStep::NoOffers);
}

#[test]
fn abandoned_retry_does_not_block_progress() {
    let mut offers = Offers::new(WINDOW_BLOCKS, 0);
    let now = TimeMs(0);
    let later = TimeMs(RETRY_WITHIN_MS);
    assert_eq!(offers.to_ask(now, [9, 1]), [9, 1]);
    offers.on_offer(now, 9, offer(30, 0, 0));
    offers.on_offer(now, 1, offer(31, 0, 0));
    offers.on_failed(now, 9);
    assert!(offers.to_ask(later, [1]).is_empty());
    assert_eq!(
        [now, later].map(|at| offers.may_hear_more(at)),
        [true, false]
    );
    offers.exclude(1);
    assert_eq!(
        [now, later].map(|at| offers.next_step(at)),
        [NextStep::Wait, NextStep::NoOffers]
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    /// For any responses, concurrent requests and retries stay within their limits and discovery
    /// terminates.
    #[test]
    fn discovery_is_bounded_and_terminates(answers in proptest::collection::vec(0..4_u8, 300)) {
        let mut offers = Offers::new(WINDOW_BLOCKS, 0);
        let mut now = TimeMs(0);
        let mut asks = BTreeMap::new();
        let mut waiting = BTreeSet::new();
        for answer in answers {
            for peer in offers.to_ask(now, 0..60_usize) {
                *asks.entry(peer).or_insert(0) += 1;
                prop_assert!(waiting.insert(peer), "it is being asked");
            }
            prop_assert!(waiting.len() <= SOURCES_MAX && asks.len() <= ASKED_MAX);
            let Some(peer) = waiting.pop_first() else {
                now = now.plus_ms(RETRY_MS);
                continue;
            };
            match answer {
                0 => offers.on_failed(now, peer),
                1 => offers.exclude(peer),
                2 => offers.on_near(now, peer),
                _ => {
                    offers.on_offer(now, peer, offer(30, 0, 0));
                    offers.refuse(offer(30, 0, 0).content());
                }
            }
        }
        prop_assert!(asks.values().all(|&tries| tries <= TRIES_MAX));
        prop_assert!(waiting.is_empty() && !offers.may_hear_more(now), "{:?}", waiting);
        prop_assert!(matches!(offers.next_step(now.plus_ms(GATHER_MS)), NextStep::Near | NextStep::NoOffers));
    }
}

#[test]
fn stalled_download_switches_offer_with_growing_timeout_and_bans_no_peer() {
    let mut offers = gathered([offer(99, 0, 0), offer(99, 0, 0), offer(20, 0, 0)]);
    for (height, timeout_ms) in [
        (99, 30_000),
        (20, 30_000),
        (99, 60_000),
        (20, 60_000),
        (99, 120_000),
    ] {
        assert_eq!(taken(&offers), Some(Height(height)));
        let content = offer(height, 0, 0).content();
        assert!(!offers.abandon_if_stalled(content, timeout_ms - 1));
        assert!(offers.abandon_if_stalled(content, timeout_ms));
    }
}

#[test]
fn stalled_download_continues_without_other_offer_from_latest_validator_set() {
    let mut offers = gathered([offer(99, 1, 0), offer(99, 1, 0), offer(95, 0, 0)]);
    assert!(!offers.abandon_if_stalled(offer(99, 1, 0).content(), u64::MAX));
}

fn sized(height: u64, chunks: usize) -> Offer {
    offer_of(manifest(height, 0, chunks, 0, &[1, 2, 3]))
}

#[test]
fn long_forged_chunk_list_loses_to_one_honest_offer_even_after_its_download_began() {
    let mut offers = gathered([sized(99, 200), sized(99, 200), sized(99, 200)]);
    assert!(taken(&offers) == Some(Height(99)) && !offers.is_oversized(200));
    assert_eq!(offers.to_ask(TimeMs(0), [3]), [3]);
    offers.on_offer(TimeMs(0), 3, sized(95, 10));
    assert!(offers.is_oversized(200) && !offers.is_oversized(20));
    assert_eq!(taken(&offers), Some(Height(95)));
}

#[test]
fn short_forged_chunk_list_interrupts_a_download_only_once() {
    let mut offers = gathered([sized(95, 10), sized(99, 1)]);
    assert_eq!(taken(&offers), Some(Height(99)));
    assert!(offers.abandon_if_stalled(sized(99, 1).content(), STALL_MS));
    assert!(taken(&offers) == Some(Height(95)) && !offers.is_oversized(10));
    assert!(
        !gathered([sized(95, 10), sized(20, 1)]).is_oversized(10),
        "an old state may be much smaller"
    );
}
