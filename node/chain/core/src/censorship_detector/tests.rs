use mesh30k_ledger::types::Hash;
use proptest::prelude::*;

use super::*;

const ME: NodeId = NodeId(2);
const SECOND: u64 = 1_000;

fn id(n: u8) -> TxId {
    Hash::of(&[n])
}

/// Returns the detector of validator `me` in a set of the given size, led by validator 1.
fn watch(me: NodeId, validators: u64) -> CensorshipDetector {
    let mut watch = CensorshipDetector::new(me, Epoch(0), Round(0), (1..=validators).map(NodeId));
    assert_eq!(watch.check(TimeMs(0), view(1, 0), []), []);
    watch
}

fn view(term: u64, heard: u64) -> LeaderView {
    LeaderView { term, is_me: false, heard, is_free: true }
}

fn complaint(term: u64) -> Complaint {
    Complaint { epoch: Epoch(0), round: Round(0), term }
}

fn complains(actions: &[LeaderAction]) -> bool {
    actions.iter().any(|action| matches!(action, LeaderAction::Complain(_)))
}

fn depositions(actions: &[LeaderAction]) -> bool {
    actions.iter().any(|action| matches!(action, LeaderAction::Depose { .. }))
}

/// The events between two checks.
#[derive(Clone, Debug)]
struct Step {
    /// Clock change since the previous check. Some checks are late, and a clock step can be up to an hour.
    clock_ms: i64,
    is_heard: bool,
    is_free: bool,
    /// For each block of this Raft term, whether it had spare capacity.
    blocks: Vec<bool>,
    /// For each of three transactions, whether it is censored.
    left_out: [bool; 3],
}

fn step() -> impl Strategy<Value = Step> {
    let clock =
        prop_oneof![24 => 900_i64..1_300, 1 => 1_300_i64..2_000, 1 => -3_600_000_i64..0, 1 => Just(3_600_000_i64)];
    let mostly = || prop::bool::weighted(0.95);
    (clock, mostly(), mostly(), prop::collection::vec(prop::bool::weighted(0.7), 0..3), [mostly(), mostly(), mostly()])
        .prop_map(|(clock_ms, is_heard, is_free, blocks, left_out)| Step {
            clock_ms,
            is_heard,
            is_free,
            blocks,
            left_out,
        })
}

/// Reference model: returns how long a transaction has been censored as of the last step. Time counts only while the
/// leader could have included the transaction.
fn left_out_ms(steps: &[Step], transaction: usize) -> i64 {
    let without_a_gap = steps.iter().rev().take_while(|step| step.left_out[transaction]).collect::<Vec<_>>();
    // The step in which the transaction first appeared does not count.
    let waited = &without_a_gap[..without_a_gap.len().saturating_sub(1)];
    let is_the_leaders = |step: &&&Step| {
        step.is_heard && step.is_free && (step.blocks.is_empty() || step.blocks.iter().any(|had_room| *had_room))
    };
    waited.iter().filter(is_the_leaders).map(|step| step.clock_ms).filter(|ms| (0..1_500).contains(ms)).sum()
}

proptest! {
    #[test]
    fn censorship_triggers_complaint_but_no_deposition_alone(
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let (mut watch, mut now, mut heard) = (watch(ME, 4), 10_000_000_u64, 0);
        watch.check(TimeMs(now), view(1, 0), []);
        for at in 0..steps.len() {
            let step = &steps[at];
            now = now.saturating_add_signed(step.clock_ms);
            heard += u64::from(step.is_heard);
            step.blocks.iter().for_each(|had_room| watch.on_block(1, *had_room));
            let fit = (0..3).filter(|n| step.left_out[*n as usize]).map(id);
            let actions = watch.check(TimeMs(now), LeaderView { is_free: step.is_free, ..view(1, heard) }, fit);
            let expected = (0..3).any(|n| left_out_ms(&steps[..=at], n) >= CENSORSHIP_TIMEOUT_MS as i64);
            prop_assert_eq!(complains(&actions), expected, "step {}", at);
            prop_assert!(actions.len() <= 1 && !depositions(&actions), "{:?}", actions);
        }
    }

    #[test]
    fn concurrent_majority_of_followers_deposes_leader(
        validators in 2_u64..12,
        said in prop::collection::vec((0_u64..14, 0_u64..4), 1..60),
    ) {
        let mut watch = watch(ME, validators);
        let mut last: BTreeMap<u64, usize> = BTreeMap::new();
        for (second, (from, term)) in said.iter().enumerate() {
            // Complaints about other terms, from non-validators or in this validator's own name are ignored.
            watch.on_complaint(NodeId(*from), complaint(*term));
            if *term == 1 && (1..=validators).contains(from) && NodeId(*from) != ME {
                last.insert(*from, second);
            }
            let actions = watch.check(TimeMs((second as u64 + 1) * SECOND), view(1, 0), []);
            let now = last.values().filter(|at| second - **at < 2).count();
            let is_majority = now * 2 > validators as usize - 1 && now > 1;
            prop_assert_eq!(depositions(&actions), is_majority, "{} of {}", now, validators);
            if is_majority {
                return Ok(());
            }
        }
    }

    /// The maximum tolerated number of validators is Byzantine. They can neither protect a bad leader by staying silent
    /// nor depose a good one by complaining.
    #[test]
    fn byzantine_minority_cannot_keep_or_depose_leader(validators in 4_u64..22, is_bad in any::<bool>()) {
        let liars = validators.div_ceil(3) - 1;
        let honest: Vec<NodeId> = (2..=validators - liars + u64::from(is_bad)).map(NodeId).collect();
        let mut watches: Vec<CensorshipDetector> = honest.iter().map(|me| watch(*me, validators)).collect();
        let mut refused = 0;
        for second in 1..=12 {
            let left_out = is_bad.then(|| id(1));
            let actions: Vec<_> =
                watches.iter_mut().map(|one| one.check(TimeMs(second * SECOND), view(1, second), left_out)).collect();
            let complaining = honest.iter().zip(&actions).filter(|(_, actions)| complains(actions)).map(|(node, _)| *node);
            let lying = (validators - liars + 1..=validators).filter(|_| !is_bad).map(NodeId);
            for from in complaining.chain(lying).collect::<Vec<_>>() {
                watches.iter_mut().for_each(|one| one.on_complaint(from, complaint(1)));
            }
            refused += actions.iter().flatten().filter(|action| matches!(action, LeaderAction::Refuse { .. })).count();
        }
        prop_assert_eq!(refused, if is_bad { honest.len() } else { 0 });
    }
}

/// Checks a censoring leader once per second, with a second validator complaining throughout. Returns the seconds until
/// the leader is deposed.
fn seconds_until_deposed(watch: &mut CensorshipDetector, now: &mut u64, term: u64) -> u64 {
    for seconds in 0..1_000 {
        *now += SECOND;
        let actions = watch.check(TimeMs(*now), view(term, *now), [id(1)]);
        if depositions(&actions) {
            return seconds;
        }
        watch.on_complaint(NodeId(3), complaint(term));
    }
    panic!("it never has to go");
}

#[test]
fn timeout_doubles_per_deposed_leader_and_resets() {
    let (mut watch, mut now) = (watch(ME, 4), 0);
    let patience: Vec<u64> = (2..9).map(|term| seconds_until_deposed(&mut watch, &mut now, term)).collect();
    assert_eq!(patience, [5, 10, 20, 40, 80, 80, 80]);
    for _ in 0..BACKOFF_RESET_MS / SECOND {
        now += SECOND;
        assert_eq!(watch.check(TimeMs(now), view(9, now), []), []);
    }
    assert_eq!(seconds_until_deposed(&mut watch, &mut now, 9), 5);
}

#[test]
fn deposed_leader_is_ignored_for_limited_time() {
    let (mut watch, mut now) = (watch(ME, 4), 0);
    seconds_until_deposed(&mut watch, &mut now, 2);
    let mut said = Vec::new();
    for second in 1..=20 {
        watch.on_complaint(NodeId(3), complaint(2));
        now += SECOND;
        // No other leader is elected, and no messages arrive from the ignored one.
        let actions = watch.check(TimeMs(now), view(2, 0), [id(1)]);
        said.extend(actions.into_iter().filter(|action| !complains(&[*action])).map(|action| (second, action)));
    }
    assert_eq!(said, [(2, LeaderAction::Refuse { term: 2 }), (7, LeaderAction::Follow)]);
}

#[test]
fn deposed_leader_is_repeatedly_asked_to_step_down() {
    let mut watch = watch(ME, 4);
    let mut told = Vec::new();
    for second in 1..=7 {
        watch.on_complaint(NodeId(3), complaint(1));
        watch.on_complaint(NodeId(4), complaint(1));
        let me = LeaderView { is_me: true, ..view(1, 0) };
        told.extend(watch.check(TimeMs(second * SECOND), me, [id(1)]).into_iter().map(|action| (second, action)));
    }
    let recall = LeaderAction::Depose { term: 1, complaints: 2 };
    assert_eq!(told, [(1, recall), (4, recall), (7, recall)]);
}

#[test]
fn persistently_stale_blocks_trigger_complaint() {
    let mut watch = watch(ME, 4);
    let mut check = |second: u64, ages: &[u64]| {
        ages.iter().for_each(|age| watch.on_block_age(1, age * SECOND));
        complains(&watch.check(TimeMs(second * SECOND), view(1, second), []))
    };
    // Blocks committed while this validator was offline arrive in a burst and are stale.
    assert!(!check(1, &[3_600; 50]) && !check(2, &[1_800; 50]) && !check(3, &[60, 9, 0]));
    // An idle chain produces a block every five seconds.
    let complained = (4..30).find(|second| check(*second, if second % 5 == 0 { &[11] } else { &[] }));
    assert_eq!(complained, Some(10));
    assert!(!check(30, &[0]), "it is in time again");
}
