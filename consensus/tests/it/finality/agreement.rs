//! The agreement on one height, against Byzantine validators that tell each honest validator
//! something else.

use std::collections::BTreeSet;

use mesh30k_consensus::finality::TrackerConfig;
use mesh30k_consensus::finality::agreement::{Agreement, Ballot, Stance};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{BlockId, Epoch, Hash, Height, NodeId, Round, TimeMs};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::fixture::Fixture;

const TICK_MS: u64 = 100;
/// Number of different blocks that the leader has committed.
const BLOCKS: u8 = 3;

/// An honest validator. Fetching a block takes it one tick.
struct Honest {
    node: NodeId,
    agreement: Agreement,
    held: Vec<BlockId>,
    stance: Option<Stance>,
}

pub(crate) fn config(validators: usize) -> TrackerConfig {
    let fixture = Fixture::new(validators);
    TrackerConfig {
        context: fixture.context,
        validators: fixture.set,
        epoch: Epoch(0),
        round: Round(0),
        own: None,
    }
}

fn any_block(rng: &mut ChaCha8Rng) -> BlockId {
    Hash([rng.random_range(0..BLOCKS); 32])
}

/// Returns a stance that either confirms what its receiver believes, or contradicts it at random.
fn lie(rng: &mut ChaCha8Rng, believed: &Stance) -> Stance {
    let block = believed
        .prevote
        .filter(|_| rng.random_bool(0.7))
        .unwrap_or_else(|| any_block(rng));
    let ballot = Ballot {
        view: believed.view,
        block,
    };
    let accepted = believed
        .accepted
        .iter()
        .copied()
        .chain([ballot])
        .filter(|_| rng.random_bool(0.7))
        .collect();
    Stance {
        prevote: Some(block),
        accepted,
        lock: rng.random_bool(0.5).then_some(ballot),
        ..believed.clone()
    }
}

/// Runs one height. Until `calm_ms`, messages between honest validators are lost or late. Returns
/// the time at which all honest validators had decided, and asserts that they decided one block.
fn decide(seed: u64, config: &TrackerConfig, calm_ms: u64) -> u64 {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let nodes: Vec<NodeId> = config.validators.0.iter().map(|seat| seat.node).collect();
    let (liars, others) = nodes.split_at((nodes.len() - 1) / 3);
    let height = Height(seed);
    let start = |node: &NodeId| Honest {
        node: *node,
        agreement: Agreement::new(config, *node, height),
        held: vec![any_block(&mut rng)],
        stance: None,
    };
    let mut honest: Vec<Honest> = others.iter().map(start).collect();
    let lie_rate = [0.0, 0.02, 0.2][rng.random_range(0..3_usize)];
    let mut in_flight: Vec<(u64, NodeId, NodeId, Stance)> = Vec::new();
    for now_ms in (0..calm_ms + 120_000).step_by(usize::try_from(TICK_MS).unwrap()) {
        for one in &mut honest {
            for (_, from, _, stance) in in_flight
                .iter()
                .filter(|(at_ms, _, to, _)| (*at_ms, *to) == (now_ms, one.node))
            {
                one.agreement.on_stance(*from, stance.clone());
            }
            for liar in liars {
                if let Some(believed) = one.stance.as_ref().filter(|_| rng.random_bool(lie_rate)) {
                    one.agreement.on_stance(*liar, lie(&mut rng, believed));
                }
            }
            let missing = one.agreement.step(TimeMs(now_ms), &one.held, None);
            one.held.extend(missing);
            let Some(stance) = one.agreement.due_stance(TimeMs(now_ms), true) else {
                continue;
            };
            for to in others {
                let ticks: u64 = if now_ms < calm_ms {
                    rng.random_range(1..30)
                } else {
                    1
                };
                if now_ms >= calm_ms || rng.random_bool(0.3) {
                    in_flight.push((now_ms + ticks * TICK_MS, one.node, *to, stance.clone()));
                }
            }
            one.stance = Some(stance);
        }
        in_flight.retain(|(at_ms, ..)| *at_ms > now_ms);
        let decided: Vec<BlockId> = honest
            .iter()
            .filter_map(|one| one.agreement.decided())
            .collect();
        assert!(
            decided.iter().collect::<BTreeSet<_>>().len() <= 1,
            "seed {seed}: decided {decided:?}"
        );
        // Those that have decided vote, and more votes than there are liars convince the rest.
        if decided.len() > liars.len() {
            return now_ms;
        }
    }
    panic!("seed {seed}: no decision");
}

#[test]
fn one_liar_of_four_delays_decision_by_less_than_30_s() {
    let config = config(4);
    for seed in 0..300 {
        let decided_ms = decide(seed, &config, 0);
        assert!(
            decided_ms < 30_000,
            "seed {seed}: decided after {decided_ms} ms"
        );
    }
}

#[test]
fn honest_validators_decide_one_block_despite_late_and_lost_messages() {
    for validators in 4..=7 {
        let config = config(validators);
        for seed in 0..30 {
            decide(seed, &config, 15_000);
        }
    }
}

#[test]
fn locked_validator_refuses_other_block_until_it_is_accepted_in_later_view() {
    let locked = Hash([1; 32]);
    let other = Hash([2; 32]);
    let held = [locked, other];
    let height = Height(0);
    let stance = |view: u32, block: BlockId, accepted: &[Ballot]| Stance {
        epoch: Epoch(0),
        round: Round(0),
        height,
        view,
        prevote: Some(block),
        accepted: accepted.iter().copied().collect(),
        lock: None,
    };
    let mut agreement = Agreement::new(&config(4), NodeId(1), height);
    // Validator 2 coordinates view 1, and validator 3 view 2.
    let mut hear = |stance: Stance| {
        agreement.on_stance(NodeId(2), stance.clone());
        agreement.on_stance(NodeId(3), stance);
        agreement.step(TimeMs(0), &held, None);
        agreement.due_stance(TimeMs(0), false).unwrap()
    };
    assert_eq!(
        hear(stance(0, locked, &[])).lock,
        Some(Ballot {
            view: 0,
            block: locked
        })
    );
    assert_eq!(hear(stance(1, other, &[])).prevote, None);
    let proven = [Ballot {
        view: 1,
        block: other,
    }];
    assert_eq!(hear(stance(1, other, &proven)).lock, Some(proven[0]));
    assert_eq!(hear(stance(2, other, &proven)).prevote, Some(other));
}

#[test]
fn stance_fits_in_vote_message_after_any_number_of_views() {
    let height = Height(1);
    let mut agreement = Agreement::new(&config(4), NodeId(1), height);
    for view in 0..100 {
        let ballot = Ballot {
            view,
            block: Hash::ZERO,
        };
        let accepted = BTreeSet::from([ballot]);
        let prevote = Some(ballot.block);
        let stance = Stance {
            epoch: Epoch(0),
            round: Round(0),
            height,
            view,
            prevote,
            accepted,
            lock: None,
        };
        agreement.on_stance(NodeId(2), stance.clone());
        agreement.on_stance(NodeId(3), stance);
        agreement.step(TimeMs(0), &[Hash::ZERO], None);
        assert!(encode(&agreement.due_stance(TimeMs(0), false).unwrap()).len() < 1_024);
    }
}

/// The others' prevotes may not be on disk, so their block could be lost in a power failure.
#[test]
fn validator_locks_in_view_0_only_a_block_that_it_has() {
    let block = Hash([1; 32]);
    let mut agreement = Agreement::new(&config(4), NodeId(1), Height(1));
    let prevote = Stance {
        prevote: Some(block),
        ..agreement.stance().clone()
    };
    for from in 2..=4 {
        agreement.on_stance(NodeId(from), prevote.clone());
    }
    assert_eq!(agreement.step(TimeMs(0), &[], None), Some(block));
    assert_eq!(agreement.stance().lock, None);
    agreement.step(TimeMs(0), &[block], None);
    assert_eq!(agreement.stance().lock, Some(Ballot { view: 0, block }));
}

/// The fourth validator is down, and has the first turn to coordinate at one of these heights.
#[test]
fn quorum_decides_although_restarted_validators_skip_view_0() {
    let block = Hash([1; 32]);
    let config = config(4);
    for (height, restarted) in
        (0..4).flat_map(|height| (1..=3).map(move |restarted| (height, restarted)))
    {
        let mut all = [1, 2, 3].map(|node| Agreement::new(&config, NodeId(node), Height(height)));
        all.iter_mut()
            .take(restarted)
            .for_each(Agreement::skip_view_0);
        for now_ms in (0..12_000).step_by(usize::try_from(TICK_MS).unwrap()) {
            let stances = all.each_ref().map(|one| one.stance().clone());
            for one in &mut all {
                for (from, stance) in (1..).zip(&stances) {
                    one.on_stance(NodeId(from), stance.clone());
                }
                one.step(TimeMs(now_ms), &[block], None);
            }
        }
        assert!(
            all.iter().all(|one| one.decided() == Some(block)),
            "height {height}, {restarted} restarted"
        );
    }
}
