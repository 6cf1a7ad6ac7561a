use mesh30k_ledger::types::{Round, TimeMs};
use proptest::prelude::*;

use super::ForkVerdict::{Follow, NoFork, Stay, Stop, Unauthorised};
use super::*;

const ANA: PublicKey = PublicKey([1; 32]);
const BEN: PublicKey = PublicKey([2; 32]);
/// The only member that has never been an operator.
const CLEO: PublicKey = PublicKey([3; 32]);
static ORIGINAL: Branch = Branch(Vec::new());

/// Returns the branch of these recoveries, each given by its signer and base block.
fn branch(recoveries: &[(PublicKey, u8)]) -> Branch {
    let point = |(round, &(signer, base)): (u32, &(PublicKey, u8))| BranchPoint {
        recovery: Hash::of(&[signer.0[0], base]),
        round: Round(round),
        operator: (signer != CLEO).then_some(signer),
        base: Height(base.into()),
        last: Height(base.into()),
        kept: vec![Hash([base; 32])],
        replaced: Vec::new(),
    };
    Branch((1..).zip(recoveries).map(point).collect())
}

/// Returns the tip of a node that has applied the recoveries of `own`.
fn tip(own: &Branch, height: u8) -> Tip {
    Tip {
        height: Height(height.into()),
        block: Hash([height; 32]),
        time: TimeMs(0),
        state_root: Hash::ZERO,
        round: own.0.last().map_or(Round(0), |point| point.round),
    }
}

fn node<'a>(own: &'a Branch, tip: &'a Tip) -> ForkChoice<'a> {
    ForkChoice {
        own,
        tip,
        is_halted: false,
        operators: &[ANA, BEN],
        rejected: &[],
        invited: None,
        members: &[],
    }
}

/// Returns a plain member.
fn peer(branch: &Branch, height: u8) -> PeerBranch {
    let status = BranchStatus {
        branch: branch.id(),
        height: Height(height.into()),
        operators: vec![ANA, BEN],
    };
    PeerBranch {
        branch: branch.clone(),
        status,
        is_operator: false,
        extends_own_chain: true,
    }
}

fn judge(own: &Branch, height: u8, theirs: &PeerBranch) -> ForkVerdict {
    node(own, &tip(own, height)).judge(theirs)
}

fn stop_at(branch: &Branch) -> ForkVerdict {
    Stop(branch.0[0].recovery)
}

#[test]
fn halted_node_follows_only_a_recovery_that_names_its_last_block() {
    let recovered = branch(&[(ANA, 10)]);
    for (height, verdict) in [(5, stop_at(&recovered)), (10, Follow(recovered.clone()))] {
        let tip = tip(&ORIGINAL, height);
        let halted = ForkChoice {
            is_halted: true,
            ..node(&ORIGINAL, &tip)
        };
        assert_eq!(halted.judge(&peer(&recovered, 11)), verdict);
    }
}

#[test]
fn operators_recovery_is_followed_only_if_it_keeps_the_last_block() {
    let recovered = branch(&[(ANA, 10)]);
    for height in [0, 10] {
        assert_eq!(
            judge(&ORIGINAL, height, &peer(&recovered, 100)),
            Follow(recovered.clone())
        );
    }
    assert_eq!(
        judge(&ORIGINAL, 11, &peer(&recovered, 100)),
        stop_at(&recovered)
    );
    let from_former_validators = PeerBranch {
        extends_own_chain: false,
        ..peer(&recovered, 100)
    };
    assert_eq!(
        judge(&ORIGINAL, 5, &from_former_validators),
        stop_at(&recovered)
    );
}

#[test]
fn recovered_side_keeps_working_and_reports_dropped_blocks() {
    let recovered = branch(&[(ANA, 10)]);
    assert_eq!(judge(&recovered, 12, &peer(&ORIGINAL, 10)), NoFork);
    assert_eq!(
        judge(
            &recovered,
            12,
            &PeerBranch {
                is_operator: true,
                ..peer(&ORIGINAL, 200)
            }
        ),
        Stay
    );
}

#[test]
fn plain_member_can_neither_move_nor_stop_a_node() {
    for height in [0, 10, 50] {
        assert_eq!(
            judge(&ORIGINAL, height, &peer(&branch(&[(CLEO, 10)]), 100)),
            Unauthorised
        );
    }
    let appended = branch(&[(ANA, 10), (CLEO, 20), (ANA, 30)]);
    assert_eq!(
        judge(&ORIGINAL, 10, &peer(&appended, 100)),
        Follow(appended.prefix(1))
    );
}

#[test]
fn signer_that_is_not_a_current_operator_needs_one_that_follows_it() {
    let recovered = branch(&[(BEN, 10)]);
    for (height, with_operator) in [(5, Follow(recovered.clone())), (50, stop_at(&recovered))] {
        let tip = tip(&ORIGINAL, height);
        let choice = ForkChoice {
            operators: &[ANA],
            ..node(&ORIGINAL, &tip)
        };
        assert_eq!(choice.judge(&peer(&recovered, 100)), Unauthorised);
        assert_eq!(
            choice.judge(&PeerBranch {
                is_operator: true,
                ..peer(&recovered, 100)
            }),
            with_operator
        );
    }
}

#[test]
fn node_that_lags_asks_its_owner_if_another_member_would_lose_blocks() {
    let tip = tip(&ORIGINAL, 5);
    let judge = |theirs: &Branch, member: PeerBranch| {
        ForkChoice {
            members: &[member],
            ..node(&ORIGINAL, &tip)
        }
        .judge(&peer(theirs, 250))
    };
    let recovered = branch(&[(BEN, 10)]);
    assert_eq!(
        judge(&recovered, peer(&ORIGINAL, 10)),
        Follow(recovered.clone())
    );
    assert_eq!(
        judge(&recovered, peer(&recovered, 100)),
        Follow(recovered.clone())
    );
    assert_eq!(judge(&recovered, peer(&ORIGINAL, 11)), stop_at(&recovered));
    assert_eq!(
        judge(&recovered, peer(&branch(&[(ANA, 8)]), 9)),
        stop_at(&recovered)
    );
    let appended = branch(&[(ANA, 8), (BEN, 10)]);
    assert_eq!(
        judge(&appended, peer(&appended.prefix(1), 100)),
        Follow(appended.prefix(1))
    );

    let forged_base = branch(&[(BEN, 200)]);
    let mut saw_removal = peer(&ORIGINAL, 100);
    saw_removal.status.operators = vec![ANA];
    assert_eq!(judge(&forged_base, saw_removal), stop_at(&forged_base));
}

#[test]
fn rejected_recovery_is_not_followed_and_stops_nothing() {
    let recovered = branch(&[(BEN, 10)]);
    let rejected = [recovered.0[0].recovery];
    for height in [0, 50] {
        let tip = tip(&ORIGINAL, height);
        assert_eq!(
            ForkChoice {
                rejected: &rejected,
                ..node(&ORIGINAL, &tip)
            }
            .judge(&peer(&recovered, 100)),
            Stay
        );
    }
}

#[test]
fn new_member_follows_only_its_inviters_branch() {
    let inviters = branch(&[(CLEO, 10)]);
    let invited = Some(InvitedBranch {
        branch: inviters.id(),
        height: Height(20),
    });
    let genesis = tip(&ORIGINAL, 0);
    let judge = |own: &Branch, theirs: &Branch| {
        ForkChoice {
            invited,
            ..node(own, &genesis)
        }
        .judge(&peer(theirs, 100))
    };
    assert_eq!(judge(&ORIGINAL, &branch(&[(ANA, 30)])), Unauthorised);
    let continued = branch(&[(CLEO, 10), (ANA, 30)]);
    assert_eq!(judge(&ORIGINAL, &continued), Follow(inviters.clone()));
    assert_eq!(judge(&inviters, &continued), Follow(continued));
    for later in [(ANA, 15), (CLEO, 30)] {
        assert_eq!(
            judge(&inviters, &branch(&[(CLEO, 10), later])),
            Unauthorised
        );
    }
}

#[test]
fn recovery_drops_only_later_blocks_of_the_old_round() {
    let recovered = branch(&[(ANA, 10)]);
    let drops =
        |round, height, block| recovered.drops(Round(round), Height(height), Hash([block; 32]));
    assert!(drops(0, 11, 11) && drops(0, 10, 99));
    assert!(!drops(0, 9, 9) && !drops(0, 10, 10) && !drops(1, 11, 11));
}

fn any_branch() -> impl Strategy<Value = Branch> {
    let recovery = (prop::sample::select(vec![ANA, BEN, CLEO]), 10_u8..14);
    prop::collection::vec(recovery, 0..3).prop_map(|recoveries| branch(&recoveries))
}

proptest! {
    #[test]
    fn node_never_undoes_a_block_or_a_recovery_by_itself(
        own in any_branch(),
        theirs in any_branch(),
        own_height in 8_u8..16,
        their_height: u8,
        is_operator: bool,
    ) {
        let theirs = PeerBranch { is_operator, ..peer(&theirs, their_height) };
        if let Follow(followed) = judge(&own, own_height, &theirs) {
            prop_assert!(followed.0.starts_with(&own.0) && theirs.branch.0.starts_with(&followed.0));
            prop_assert!(followed.0[own.0.len()].last >= Height(own_height.into()));
        }
    }
}
