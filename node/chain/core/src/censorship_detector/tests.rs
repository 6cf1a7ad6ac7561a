use mesh30k_ledger::types::Hash;
use proptest::prelude::*;

use super::*;

const LEADER: NodeId = NodeId(1);
const SECOND: u64 = 1_000;

fn id(n: u8) -> TxId {
    Hash::of(&[n])
}

/// Returns a timely block by the leader that had spare capacity.
fn block() -> BlockConduct {
    BlockConduct {
        proposer: LEADER,
        had_room: true,
        age_ms: 0,
        vote_delay_ms: 0,
    }
}

/// Returns the view of a leader that has sent `heard` messages and as many blocks.
fn view(heard: u64) -> LeaderView {
    LeaderView {
        leader: Some(LEADER),
        heard,
        height: Height(heard),
        is_free: true,
        withheld: None,
    }
}

/// A follower that checks once per second and hears a heartbeat in between.
#[derive(Default)]
struct Follower {
    detector: CensorshipDetector,
    second: u64,
    height: u64,
}

impl Follower {
    fn check(
        &mut self,
        leader: Option<NodeId>,
        fit: Option<TxId>,
    ) -> Option<(NodeId, OffenceKind)> {
        self.second += 1;
        let view = LeaderView {
            leader,
            height: Height(self.height),
            ..view(self.second)
        };
        self.detector.check(TimeMs(self.second * SECOND), view, fit)
    }

    /// Returns the seconds until the follower accuses a leader that produces blocks only if
    /// `has_blocks`.
    fn until_accused(&mut self, has_blocks: bool, fit: Option<TxId>) -> (u64, OffenceKind) {
        let mut accusation = |seconds| {
            self.height += u64::from(has_blocks);
            self.check(Some(LEADER), fit)
                .map(|(_, kind)| (seconds, kind))
        };
        (0..1_000).find_map(&mut accusation).unwrap()
    }

    /// Runs an honest leader that leaves nothing out.
    fn recover(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.height += 1;
            assert_eq!(self.check(Some(NodeId(3)), None), None);
        }
    }
}

/// The events between two checks.
#[derive(Clone, Debug)]
struct Step {
    /// Clock change since the previous check. Some checks are late, and a clock step can be up to
    /// an hour.
    clock_ms: i64,
    is_heard: bool,
    is_free: bool,
    /// For each of the leader's blocks, whether it had spare capacity.
    blocks: Vec<bool>,
    /// For each of three transactions, whether it is censored.
    left_out: [bool; 3],
}

fn step() -> impl Strategy<Value = Step> {
    let clock = prop_oneof![24 => 900_i64..1_300, 1 => 1_300_i64..2_000, 1 => -3_600_000_i64..0, 1 => Just(3_600_000_i64)];
    let mostly = || prop::bool::weighted(0.95);
    (
        clock,
        mostly(),
        mostly(),
        prop::collection::vec(prop::bool::weighted(0.7), 0..3),
        [mostly(), mostly(), mostly()],
    )
        .prop_map(|(clock_ms, is_heard, is_free, blocks, left_out)| Step {
            clock_ms,
            is_heard,
            is_free,
            blocks,
            left_out,
        })
}

/// Reference model: returns how long a transaction has been censored as of the last step. Time
/// counts only while the leader could have included the transaction.
fn left_out_ms(steps: &[Step], transaction: usize) -> i64 {
    let mut waited_ms = None;
    let mut silent_ms = 0;
    for step in steps {
        if (0..1_500).contains(&step.clock_ms) {
            silent_ms += step.clock_ms;
        }
        let had_room = step.blocks.is_empty() || step.blocks.contains(&true);
        let is_the_leaders = step.is_heard && step.is_free && had_room;
        waited_ms = match waited_ms {
            _ if !step.left_out[transaction] => None,
            // The step in which the transaction first appeared does not count.
            None => Some(0),
            Some(ms) if is_the_leaders => Some(ms + silent_ms.min(3_000)),
            unchanged => unchanged,
        };
        if step.is_heard {
            silent_ms = 0;
        }
    }
    waited_ms.unwrap_or(0)
}

proptest! {
    #[test]
    fn leader_is_accused_exactly_when_it_has_censored_for_the_timeout(steps in prop::collection::vec(step(), 0..40)) {
        let mut detector = CensorshipDetector::default();
        let mut now = 200_000_000_u64;
        let mut heard = 0;
        detector.check(TimeMs(now), view(0), []);
        for (at, step) in steps.iter().enumerate() {
            now = now.saturating_add_signed(step.clock_ms);
            heard += u64::from(step.is_heard);
            step.blocks.iter().for_each(|had_room| detector.on_block(BlockConduct { had_room: *had_room, ..block() }));
            let fit = (0..3).filter(|n| step.left_out[*n as usize]).map(id);
            let accusation = detector.check(TimeMs(now), LeaderView { is_free: step.is_free, ..view(heard) }, fit);
            let expected = (0..3).any(|n| left_out_ms(&steps[..=at], n) >= CENSORSHIP_TIMEOUT_MS as i64);
            prop_assert_eq!(accusation, expected.then_some((LEADER, OffenceKind::Censored)), "step {}", at);
        }
    }
}

#[test]
fn leader_without_blocks_is_accused_of_stalling() {
    assert_eq!(
        Follower::default().until_accused(false, Some(id(1))),
        (8, OffenceKind::Stalled)
    );
    assert_eq!(
        Follower::default().until_accused(false, None),
        (13, OffenceKind::Stalled),
        "idle blocks are due"
    );
}

#[test]
fn timeout_doubles_per_suspension_and_resets() {
    let mut follower = Follower::default();
    for seconds in [8, 16, 32, 64, 80, 80] {
        assert_eq!(
            follower.until_accused(true, Some(id(1))),
            (seconds, OffenceKind::Censored)
        );
        follower.detector.on_suspension(LEADER);
    }
    follower.recover(BACKOFF_RESET_MS / SECOND);
    assert_eq!(follower.until_accused(true, Some(id(1))).0, 8);
}

#[test]
fn elections_do_not_clear_delay() {
    let mut follower = Follower::default();
    let leaders = [Some(LEADER), Some(LEADER), None]
        .into_iter()
        .cycle()
        .take(20);
    let accusations: Vec<_> = leaders
        .map(|leader| follower.check(leader, Some(id(1))))
        .collect();
    assert_eq!(accusations.iter().position(Option::is_some), Some(12));
}

#[test]
fn delay_of_short_tenures_adds_up_until_it_expires() {
    for (pause_s, seconds) in [(10, 5), (BACKOFF_RESET_MS / SECOND + 1, 8)] {
        let mut follower = Follower::default();
        for _ in 0..=3 {
            assert_eq!(follower.check(Some(LEADER), Some(id(1))), None);
        }
        follower.recover(pause_s);
        assert_eq!(follower.until_accused(false, Some(id(2))).0, seconds);
    }
}

#[test]
fn postdated_block_is_charged_to_its_proposer() {
    let mut follower = Follower::default();
    follower.detector.on_block(BlockConduct {
        vote_delay_ms: 8 * SECOND,
        ..block()
    });
    follower.recover(3);
    assert_eq!(
        follower.until_accused(true, None),
        (0, OffenceKind::InvalidEntry)
    );
}

#[test]
fn persistently_stale_blocks_trigger_complaint() {
    let mut detector = CensorshipDetector::default();
    let mut check = |second: u64, ages: &[u64]| {
        for age in ages {
            detector.on_block(BlockConduct {
                age_ms: age * SECOND,
                ..block()
            });
        }
        detector
            .check(TimeMs(second * SECOND), view(second), [])
            .is_some()
    };
    // Blocks committed while this validator was offline arrive in a burst and are stale.
    assert!(
        !check(0, &[])
            && !check(1, &[3_600; 50])
            && !check(2, &[1_800; 50])
            && !check(3, &[60, 9, 0])
    );
    // An idle chain produces a block every five seconds.
    let complained =
        (4..30).find(|second| check(*second, if second % 5 == 0 { &[11] } else { &[] }));
    assert_eq!(complained, Some(15));
    assert!(!check(30, &[0]), "it is in time again");
}

#[test]
fn leader_is_accused_once_one_block_has_waited_for_its_vote() {
    let accused_after = |withheld: fn(u64) -> Height| {
        let mut detector = CensorshipDetector::default();
        (0..20).find_map(|second| {
            let view = LeaderView {
                is_free: false,
                withheld: Some(withheld(second)),
                ..view(second)
            };
            detector
                .check(TimeMs(second * SECOND), view, None)
                .map(|accusation| (second, accusation))
        })
    };
    assert_eq!(
        accused_after(|_| Height(7)),
        Some((8, (LEADER, OffenceKind::Stalled)))
    );
    assert_eq!(
        accused_after(Height),
        None,
        "the other validators' votes are enough"
    );
}

#[test]
fn validator_that_catches_up_does_not_complain() {
    let complained = |age_ms: fn(u64) -> u64, fit: Option<TxId>| {
        let mut detector = CensorshipDetector::default();
        (0..60).find(|second| {
            detector.on_block(BlockConduct {
                age_ms: age_ms(*second),
                ..block()
            });
            detector
                .check(TimeMs(second * SECOND), view(*second), fit)
                .is_some()
        })
    };
    assert_eq!(
        complained(|second| (100 - second) * SECOND, Some(id(1))),
        None
    );
    assert_eq!(
        complained(|second| 100 * SECOND - second, None),
        Some(9),
        "block time barely gains"
    );
    assert_eq!(
        complained(|second| (101 - second % 2) * SECOND, None),
        Some(9),
        "block time only oscillates"
    );
}

#[test]
fn desertion_must_last_without_interruption() {
    let mut detector = CensorshipDetector::default();
    assert_eq!(
        (0..20).find(|check| detector.record_desertion(*check != 4)),
        Some(11)
    );
}
