//! Tests of proposal timing and block timestamps.

use mesh30k_consensus::finality::proposer::{
    BATCH_DELAY_MS, Decision, FULL_BATCH_TXS, HALTED_STEP_DOWN_INTERVAL_MS, IDLE_BLOCK_MS,
    PIPELINE_DEPTH, PROPOSAL_GAP_MS, ProposalReason, Proposer, ProposerView, RESUBMIT_WAIT_MS,
    STEP_DOWN_AGAIN_MS, WaitReason,
};
use mesh30k_ledger::types::{Height, TimeMs};
use proptest::prelude::*;

const NOW: TimeMs = TimeMs(1_000_000);

fn ready() -> ProposerView {
    ProposerView {
        leader: true,
        term: 3,
        last_log_index: 40,
        applied: (3, 40),
        tip_height: Height(9),
        tip_time: TimeMs(NOW.0 - 100),
        unfinal: 0,
        waiting: 1,
        next_due: None,
        halted: false,
        epoch_over: false,
        min_interval_ms: 0,
    }
}

fn waits(proposer: &Proposer, view: &ProposerView) -> WaitReason {
    match proposer.decide(NOW, view) {
        Decision::Wait { reason, .. } => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn pacing_delays_every_block_except_a_backlog() {
    let mut proposer = Proposer::new(NOW);
    let paced = ProposerView {
        min_interval_ms: 500,
        ..ready()
    };
    assert!(matches!(
        proposer.decide(NOW, &paced),
        Decision::Propose { .. }
    ));
    proposer.proposed(NOW, 3, Height(10), 1);
    proposer.on_block(NOW, true, 3, Height(10));
    let work = ProposerView {
        tip_height: Height(10),
        ..paced
    };
    let due = ProposerView {
        waiting: 0,
        next_due: Some(NOW),
        ..work
    };
    for view in [work, due] {
        let waiting = Decision::Wait {
            until: Some(NOW.plus_ms(500)),
            reason: WaitReason::Gap,
        };
        assert_eq!(proposer.decide(NOW.plus_ms(499), &view), waiting);
        assert!(matches!(
            proposer.decide(NOW.plus_ms(500), &view),
            Decision::Propose { .. }
        ));
    }
    let backlog = ProposerView {
        waiting: FULL_BATCH_TXS,
        ..work
    };
    assert!(matches!(
        proposer.decide(NOW.plus_ms(PROPOSAL_GAP_MS), &backlog),
        Decision::Propose { .. }
    ));
}

#[test]
fn each_wait_condition_blocks_proposal() {
    let proposer = Proposer::new(NOW);
    let ready = ready();
    assert_eq!(
        proposer.decide(NOW, &ready),
        Decision::Propose {
            time: NOW,
            reason: ProposalReason::Work
        }
    );
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                leader: false,
                ..ready
            }
        ),
        WaitReason::NotLeader
    );
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                epoch_over: true,
                ..ready
            }
        ),
        WaitReason::EpochOver
    );
    // The previous term's entries are applied, but this term's first entry is not.
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                applied: (2, 40),
                ..ready
            }
        ),
        WaitReason::LogNotApplied
    );
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                applied: (3, 39),
                ..ready
            }
        ),
        WaitReason::LogNotApplied
    );
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                unfinal: PIPELINE_DEPTH,
                ..ready
            }
        ),
        WaitReason::PipelineFull
    );
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                waiting: 0,
                ..ready
            }
        ),
        WaitReason::Idle
    );
}

#[test]
fn enforces_minimum_proposal_interval() {
    let mut proposer = Proposer::new(NOW);
    proposer.proposed(NOW, 3, Height(10), 1);
    assert_eq!(waits(&proposer, &ready()), WaitReason::InFlight);
    proposer.on_block(NOW, true, 3, Height(10));
    let view = ProposerView {
        tip_height: Height(10),
        ..ready()
    };
    let until = Some(NOW.plus_ms(PROPOSAL_GAP_MS));
    assert_eq!(
        proposer.decide(NOW, &view),
        Decision::Wait {
            until,
            reason: WaitReason::Gap
        }
    );
    assert!(matches!(
        proposer.decide(NOW.plus_ms(PROPOSAL_GAP_MS), &view),
        Decision::Propose { .. }
    ));
}

#[test]
fn batching_delay_applies_only_to_small_blocks() {
    let mut proposer = Proposer::new(NOW);
    proposer.proposed(NOW, 3, Height(10), 60);
    proposer.on_block(NOW, true, 3, Height(10));
    let at = NOW.plus_ms(PROPOSAL_GAP_MS);
    let under_way = ProposerView {
        tip_height: Height(10),
        unfinal: 1,
        waiting: 59,
        ..ready()
    };
    let until = Some(NOW.plus_ms(BATCH_DELAY_MS));
    assert_eq!(
        proposer.decide(at, &under_way),
        Decision::Wait {
            until,
            reason: WaitReason::Gap
        }
    );
    assert!(matches!(
        proposer.decide(NOW.plus_ms(BATCH_DELAY_MS), &under_way),
        Decision::Propose { .. }
    ));
    let much = ProposerView {
        waiting: FULL_BATCH_TXS,
        ..under_way
    };
    assert!(matches!(
        proposer.decide(at, &much),
        Decision::Propose { .. }
    ));
    // After finality, the leader waits briefly for the same clients to submit again.
    proposer.on_final(at);
    let first = ProposerView {
        unfinal: 0,
        waiting: 1,
        ..under_way
    };
    let until = Some(at.plus_ms(RESUBMIT_WAIT_MS));
    assert_eq!(
        proposer.decide(at, &first),
        Decision::Wait {
            until,
            reason: WaitReason::Gap
        }
    );
    assert!(matches!(
        proposer.decide(at.plus_ms(RESUBMIT_WAIT_MS), &first),
        Decision::Propose { .. }
    ));
    let half = ProposerView {
        waiting: 30,
        ..first
    };
    assert!(matches!(
        proposer.decide(at, &half),
        Decision::Propose { .. }
    ));
}

#[test]
fn idle_leader_proposes_on_deadline_and_idle_interval() {
    let proposer = Proposer::new(NOW);
    let idle = ProposerView {
        waiting: 0,
        ..ready()
    };
    let idle_at = NOW.plus_ms(IDLE_BLOCK_MS);
    assert_eq!(
        proposer.decide(NOW, &idle),
        Decision::Wait {
            until: Some(idle_at),
            reason: WaitReason::Idle
        }
    );
    let proposal = proposer.decide(idle_at, &idle);
    assert_eq!(
        proposal,
        Decision::Propose {
            time: idle_at,
            reason: ProposalReason::Idle
        }
    );
    let due_at = NOW.plus_ms(300);
    let due = ProposerView {
        next_due: Some(due_at),
        ..idle
    };
    assert_eq!(
        proposer.decide(NOW, &due),
        Decision::Wait {
            until: Some(due_at),
            reason: WaitReason::Idle
        }
    );
    assert_eq!(
        proposer.decide(due_at, &due),
        Decision::Propose {
            time: due_at,
            reason: ProposalReason::Due
        }
    );
}

#[test]
fn proposes_each_height_once_per_term() {
    let mut proposer = Proposer::new(NOW);
    proposer.proposed(NOW, 3, Height(10), 1);
    assert_eq!(waits(&proposer, &ready()), WaitReason::InFlight);
    // The block was ordered but did not extend the chain, so the leader must step down.
    proposer.on_block(NOW, false, 3, Height(10));
    assert_eq!(proposer.decide(NOW, &ready()), Decision::StepDown);
    proposer.stepped_down(NOW, 3);
    assert_eq!(waits(&proposer, &ready()), WaitReason::SteppingDown);
    assert_eq!(
        proposer.decide(NOW.plus_ms(STEP_DOWN_AGAIN_MS), &ready()),
        Decision::StepDown
    );
    let later = ProposerView {
        term: 4,
        applied: (4, 40),
        ..ready()
    };
    assert!(matches!(
        proposer.decide(NOW.plus_ms(10), &later),
        Decision::Propose { .. }
    ));
    // The block was never ordered and may be lost. Even so, no other block is proposed at this
    // height in this term.
    let mut proposer = Proposer::new(NOW);
    proposer.proposed(NOW, 3, Height(10), 1);
    let much_later = NOW.plus_ms(1_000_000);
    let waiting = Decision::Wait {
        until: None,
        reason: WaitReason::InFlight,
    };
    assert_eq!(proposer.decide(much_later, &ready()), waiting);
    assert!(matches!(
        proposer.decide(much_later, &later),
        Decision::Propose { .. }
    ));
}

/// A random event that occurs between two calls to `decide`.
#[derive(Clone, Copy, Debug)]
enum Turn {
    /// Nothing happens.
    Silence,
    /// The proposer's last block is ordered. Whether it extends the chain depends on earlier
    /// events.
    Ordered,
    /// Another proposer's block is ordered.
    Other,
    /// The proposer is re-elected in a new term.
    Elected,
}

proptest! {
    /// Signing a second block for the same term and height is a slashable offence, even if the
    /// first block was never ordered.
    #[test]
    fn never_signs_same_term_and_height_twice(
        turns in prop::collection::vec(
            prop::sample::select(vec![Turn::Silence, Turn::Ordered, Turn::Ordered, Turn::Other, Turn::Elected]),
            1..200,
        ),
    ) {
        let mut proposer = Proposer::new(NOW);
        let mut view = ready();
        let mut signed = Vec::new();
        for (now, turn) in (1..).map(|n| NOW.plus_ms(n * BATCH_DELAY_MS)).zip(turns) {
            let place = (view.term, view.tip_height.next());
            match proposer.decide(now, &view) {
                Decision::Propose { .. } => {
                    prop_assert!(!signed.contains(&place), "{place:?} twice");
                    signed.push(place);
                    proposer.proposed(now, place.0, place.1, 1);
                }
                Decision::StepDown => proposer.stepped_down(now, view.term),
                Decision::Wait { reason: WaitReason::SteppingDown, .. } => {}
                Decision::Wait { .. } => prop_assert!(signed.contains(&place), "{place:?} is free"),
            }
            match (turn, signed.last()) {
                (Turn::Ordered, Some(&(term, height))) => {
                    let extends = height == view.tip_height.next();
                    view.tip_height = view.tip_height.max(height);
                    proposer.on_block(now, extends, term, height);
                }
                (Turn::Other, _) => {
                    view.tip_height = view.tip_height.next();
                    proposer.on_block(now, true, view.term - 1, view.tip_height);
                }
                (Turn::Elected, _) => {
                    view.term += 1;
                    view.applied.0 += 1;
                }
                (Turn::Silence | Turn::Ordered, _) => {}
            }
        }
    }
}

#[test]
fn halted_leader_steps_down_with_rate_limit() {
    let mut proposer = Proposer::new(NOW);
    let halted = ProposerView {
        halted: true,
        ..ready()
    };
    assert_eq!(
        waits(
            &proposer,
            &ProposerView {
                leader: false,
                ..halted
            }
        ),
        WaitReason::NotLeader
    );
    assert_eq!(proposer.decide(NOW, &halted), Decision::StepDown);
    proposer.stepped_down(NOW, 3);
    assert_eq!(waits(&proposer, &halted), WaitReason::SteppingDown);
    assert_eq!(
        proposer.decide(NOW.plus_ms(STEP_DOWN_AGAIN_MS), &halted),
        Decision::StepDown,
        "its word was lost"
    );
    let again = ProposerView {
        term: 5,
        applied: (5, 41),
        ..halted
    };
    let until = Some(NOW.plus_ms(HALTED_STEP_DOWN_INTERVAL_MS));
    assert_eq!(
        proposer.decide(NOW.plus_ms(1), &again),
        Decision::Wait {
            until,
            reason: WaitReason::SteppingDown
        }
    );
    assert_eq!(
        proposer.decide(NOW.plus_ms(HALTED_STEP_DOWN_INTERVAL_MS), &again),
        Decision::StepDown
    );
    // The clock has stepped back in the meantime.
    assert_eq!(
        proposer.decide(TimeMs(NOW.0 - 900_000), &again),
        Decision::StepDown
    );
    // Operators have resumed the chain.
    assert!(matches!(
        proposer.decide(NOW.plus_ms(1), &ready()),
        Decision::Propose { .. }
    ));
}

proptest! {
    #[test]
    fn block_time_increases_and_never_trails_clock(now in 0_u64..1 << 50, tip in 0_u64..1 << 50) {
        let view = ProposerView { tip_time: TimeMs(tip), ..ready() };
        let decision = Proposer::new(TimeMs(now)).decide(TimeMs(now), &view);
        let Decision::Propose { time, .. } = decision else { return Err(TestCaseError::fail("no proposal")) };
        prop_assert!(time.0 > tip && time.0 >= now && time.0 <= now.max(tip + 1));
    }
}

#[test]
fn leader_keeps_proposing_after_clock_steps_back() {
    let mut proposer = Proposer::new(NOW);
    proposer.proposed(NOW, 3, Height(10), 1);
    proposer.on_block(NOW, true, 3, Height(10));
    let back = TimeMs(NOW.0 - 900_000);
    let view = ProposerView {
        tip_height: Height(10),
        tip_time: NOW,
        ..ready()
    };
    let time = NOW.plus_ms(1);
    assert_eq!(
        proposer.decide(back, &view),
        Decision::Propose {
            time,
            reason: ProposalReason::Work
        }
    );
    let idle = ProposerView { waiting: 0, ..view };
    assert_eq!(
        proposer.decide(back, &idle),
        Decision::Propose {
            time,
            reason: ProposalReason::Idle
        }
    );
    proposer.on_block(back, true, 2, Height(11));
    assert!(matches!(
        proposer.decide(back, &idle),
        Decision::Wait {
            reason: WaitReason::Idle,
            ..
        }
    ));
}
