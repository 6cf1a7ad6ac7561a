use mesh30k_ledger::types::{NodeId, Round};
use proptest::prelude::*;

use super::ForkVerdict::{Follow, NeedsConsent, NoFork, Stay};
use super::*;

const ANA: PublicKey = PublicKey([1; 32]);
const BEN: PublicKey = PublicKey([2; 32]);
/// The only member that has never been an operator.
const CLEO: PublicKey = PublicKey([3; 32]);
static ORIGINAL: Branch = Branch(Vec::new());

/// Returns the branch of these forced recoveries, each given by its signer and base block.
fn branch(recoveries: &[(PublicKey, u8)]) -> Branch {
    let point = |(round, &(signer, base)): (u32, &(PublicKey, u8))| BranchPoint {
        recovery: Hash::of(&[signer.0[0], base]),
        round: Round(round),
        signer,
        is_by_operator: signer != CLEO,
        operators: vec![ANA, BEN],
        is_forced: true,
        base: Height(base.into()),
        last: Height(base.into()),
        kept: vec![Hash([base; 32])],
        replaced: Vec::new(),
    };
    Branch((1..).zip(recoveries).map(point).collect())
}

fn node(own: &Branch, height: u64) -> ForkChoice<'_> {
    ForkChoice {
        own,
        height: Height(height),
        operators: &[ANA, BEN],
        unconfirmed_operators: &[],
        abandoned: &[],
        invited: None,
        witnesses: &[],
    }
}

/// Returns a plain member at block 100.
fn peer(branch: &Branch) -> PeerBranch {
    let status = BranchStatus { branch: branch.id(), height: Height(100), operators: vec![ANA, BEN] };
    PeerBranch {
        branch: branch.clone(),
        status,
        proven_height: Height(100),
        is_operator: false,
        extends_own_chain: true,
    }
}

fn peer_at(branch: &Branch, height: u64) -> PeerBranch {
    let mut peer = peer(branch);
    peer.status.height = Height(height);
    peer.proven_height = Height(height);
    peer
}

/// Returns a branch on which `signer` has replaced a validator that seemed lost.
fn unforced(signer: PublicKey, base: u8) -> Branch {
    let mut recovered = branch(&[(signer, base)]);
    recovered.0[0].is_forced = false;
    recovered.0[0].replaced = vec![NodeId(1)];
    recovered
}

#[test]
fn isolated_operator_yields_to_the_side_that_kept_working() {
    let stale = unforced(ANA, 10);
    for (working, height) in [(Branch::default(), 50), (unforced(BEN, 9), 500)] {
        assert_eq!(node(&working, height).judge(&peer(&stale)), Stay);
        assert_eq!(node(&stale, 100).judge(&peer_at(&working, height)), Follow(working));
    }
    assert_eq!(ForkChoice { witnesses: &[peer(&ORIGINAL)], ..node(&ORIGINAL, 5) }.judge(&peer(&stale)), Stay);
}

#[test]
fn recovery_in_use_survives_a_few_old_blocks_and_a_false_height() {
    let recovered = unforced(ANA, 10);
    let liar = PeerBranch { proven_height: Height(15), ..peer_at(&ORIGINAL, u64::MAX) };
    assert_eq!(node(&recovered, 100).judge(&liar), Stay);
    assert_eq!(node(&recovered, 0).judge(&liar), Stay);
    assert_eq!(node(&ORIGINAL, 15).judge(&peer(&recovered)), Follow(recovered));
}

#[test]
fn blocks_after_an_untrusted_recovery_add_no_weight() {
    let appended = |base| {
        let mut appended = branch(&[(ANA, 10), (CLEO, base)]);
        appended.0[0] = unforced(ANA, 10).0.remove(0);
        peer_at(&appended, u64::MAX)
    };
    assert_eq!(node(&ORIGINAL, 500).judge(&appended(12)), NeedsConsent);
    assert_eq!(node(&ORIGINAL, 15).judge(&appended(100)), Follow(unforced(ANA, 10)));
}

#[test]
fn false_height_of_an_ally_does_not_keep_a_node_on_the_losing_branch() {
    let recovered = unforced(ANA, 10);
    let liar = PeerBranch { proven_height: Height(15), ..peer_at(&ORIGINAL, u64::MAX) };
    let verdict = ForkChoice { witnesses: &[liar], ..node(&ORIGINAL, 12) }.judge(&peer(&recovered));
    assert_eq!(verdict, Follow(recovered));
}

#[test]
fn forced_recovery_wins_over_any_number_of_blocks() {
    let mut forced_later = branch(&[(ANA, 10), (ANA, 11)]);
    forced_later.0[0].is_forced = false;
    for forced in [branch(&[(ANA, 10)]), forced_later] {
        assert_eq!(node(&forced, 12).judge(&peer_at(&ORIGINAL, u64::MAX)), Stay);
        assert_eq!(node(&ORIGINAL, u64::MAX).judge(&peer_at(&forced, 12)), Follow(forced));
    }
}

#[test]
fn recovery_by_plain_member_needs_consent() {
    for height in [0, 10, 50] {
        assert_eq!(node(&ORIGINAL, height).judge(&peer(&branch(&[(CLEO, 10)]))), NeedsConsent);
    }
    let appended = branch(&[(ANA, 10), (CLEO, 20), (ANA, 30)]);
    assert_eq!(node(&ORIGINAL, 10).judge(&peer(&appended)), Follow(appended.prefix(1)));
}

#[test]
fn member_that_missed_a_removal_does_not_follow_the_removed_operator() {
    let rogue = peer(&branch(&[(BEN, 10)]));
    let judge = |theirs: &PeerBranch, witnessed: &Branch| {
        let mut witness = peer(witnessed);
        witness.status.operators = vec![ANA];
        ForkChoice { witnesses: &[witness], ..node(&ORIGINAL, 5) }.judge(theirs)
    };
    assert_eq!(judge(&rogue, &ORIGINAL), NeedsConsent);
    assert_eq!(judge(&peer(&branch(&[(BEN, 200)])), &ORIGINAL), NeedsConsent, "the base block is forged");
    assert_eq!(judge(&rogue, &branch(&[(ANA, 20)])), NeedsConsent);
    let appended = peer(&branch(&[(ANA, 8), (BEN, 10)]));
    assert_eq!(judge(&appended, &appended.branch.prefix(1)), Follow(appended.branch.prefix(1)));
    assert_eq!(judge(&rogue, &rogue.branch), Follow(rogue.branch.clone()), "the removal came after the recovery");
    assert_eq!(ForkChoice { operators: &[ANA], ..node(&ORIGINAL, 50) }.judge(&rogue), NeedsConsent);
}

#[test]
fn witness_that_missed_a_promotion_does_not_dissent() {
    let recovered = branch(&[(BEN, 200)]);
    let operator = PeerBranch { is_operator: true, ..peer(&recovered) };
    let mut witness = peer(&ORIGINAL);
    witness.status.operators = vec![ANA];
    let witnesses = [witness];
    for choice in [node(&ORIGINAL, 150), ForkChoice { operators: &[ANA], ..node(&ORIGINAL, 5) }] {
        assert_eq!(ForkChoice { witnesses: &witnesses, ..choice }.judge(&operator), Follow(recovered.clone()));
    }
}

#[test]
fn replaying_node_follows_an_unconfirmed_operator_only_on_a_known_operators_word() {
    let recovered = branch(&[(BEN, 10)]);
    for height in [0, 10] {
        let replaying = ForkChoice { unconfirmed_operators: &[BEN], ..node(&ORIGINAL, height) };
        assert_eq!(replaying.judge(&peer(&recovered)), NeedsConsent);
        assert_eq!(replaying.judge(&PeerBranch { is_operator: true, ..peer(&recovered) }), Follow(recovered.clone()));
    }
}

#[test]
fn deceived_member_returns_on_an_operators_word_and_stays() {
    let rogue = branch(&[(BEN, 10)]);
    let mut witness = peer(&ORIGINAL);
    witness.status.operators = vec![ANA];
    assert_eq!(node(&rogue, 20).judge(&witness), Stay);
    witness.is_operator = true;
    assert_eq!(node(&rogue, 20).judge(&witness), Follow(Branch::default()));
    let abandoned = [rogue.0[0].recovery];
    assert_eq!(ForkChoice { abandoned: &abandoned, ..node(&ORIGINAL, 0) }.judge(&peer(&rogue)), NeedsConsent);
}

#[test]
fn operator_that_missed_a_promotion_does_not_overrule_the_new_operator() {
    let own = branch(&[(BEN, 60)]);
    let mut isolated = PeerBranch { is_operator: true, ..peer(&unforced(ANA, 10)) };
    isolated.status.operators = vec![ANA];
    assert_eq!(node(&own, 500).judge(&isolated), Follow(isolated.branch.clone()), "Ana has removed Ben");
    isolated.branch.0[0].operators = vec![ANA];
    assert_eq!(node(&own, 500).judge(&isolated), Stay, "Ben was promoted after the fork");
    let earlier = branch(&[(BEN, 5)]);
    assert_eq!(node(&earlier, 500).judge(&isolated), Follow(isolated.branch.clone()), "Ben was removed before it");
}

#[test]
fn later_promotion_does_not_save_a_plain_members_recovery() {
    let mut operator = PeerBranch { is_operator: true, ..peer(&ORIGINAL) };
    operator.status.operators.push(CLEO);
    assert_eq!(node(&branch(&[(CLEO, 10)]), 20).judge(&operator), Follow(Branch::default()));
}

#[test]
fn unknown_operator_must_be_certified_by_current_validators() {
    let recovered = branch(&[(BEN, 10)]);
    let behind = ForkChoice { operators: &[ANA], ..node(&ORIGINAL, 5) };
    let operator = PeerBranch { is_operator: true, ..peer(&recovered) };
    assert_eq!(behind.judge(&PeerBranch { extends_own_chain: false, ..operator.clone() }), NeedsConsent);
    assert_eq!(behind.judge(&operator), Follow(recovered));
}

#[test]
fn plain_validators_cannot_certify_a_new_operator() {
    let honest = ForkChoice { operators: &[ANA], ..node(&ORIGINAL, 5) };
    assert_eq!(honest.judge(&peer(&branch(&[(BEN, 10)]))), NeedsConsent);
    let appended = branch(&[(ANA, 8), (BEN, 10)]);
    assert_eq!(honest.judge(&peer(&appended)), Follow(appended.prefix(1)));
}

#[test]
fn new_member_follows_only_its_inviters_branch() {
    let inviters = branch(&[(CLEO, 10)]);
    let invited = Some(InvitedBranch { branch: inviters.id(), height: Height(20) });
    let judge = |theirs: &Branch| ForkChoice { invited, ..node(&ORIGINAL, 0) }.judge(&peer(theirs));
    assert_eq!(judge(&branch(&[(ANA, 30)])), NeedsConsent);
    for later in [(ANA, 15), (CLEO, 30)] {
        assert_eq!(judge(&branch(&[(CLEO, 10), later])), Follow(inviters.clone()));
    }
    let continued = branch(&[(CLEO, 10), (ANA, 30)]);
    assert_eq!(judge(&continued), Follow(continued));
}

#[test]
fn recovery_drops_only_later_blocks_of_the_old_round() {
    let recovered = branch(&[(ANA, 10)]);
    let drops = |round, height, block| recovered.drops(Round(round), Height(height), Hash([block; 32]));
    assert!(drops(0, 11, 11) && drops(0, 10, 99));
    assert!(!drops(0, 9, 9) && !drops(0, 10, 10) && !drops(1, 11, 11));
}

#[test]
fn repaired_validator_does_not_undo_the_recovery_that_replaced_it() {
    let mut repaired = unforced(ANA, 11);
    repaired.0[0].replaced.clear();
    let recovered = unforced(BEN, 10);
    assert_eq!(node(&recovered, 100).judge(&peer_at(&repaired, 12)), Stay);
    assert_eq!(node(&repaired, 12).judge(&peer(&recovered)), Follow(recovered));
}

fn operators_branch() -> impl Strategy<Value = Branch> {
    let recovery = (prop::sample::select(vec![ANA, BEN]), 10_u8..13);
    (prop::collection::vec(recovery, 0..3), any::<[(bool, bool); 2]>()).prop_map(|(recoveries, kinds)| {
        let mut branch = branch(&recoveries);
        for (point, (is_forced, replaces)) in branch.0.iter_mut().zip(kinds) {
            point.is_forced = is_forced;
            point.replaced.extend(replaces.then_some(NodeId(1)));
            point.recovery.0[0] = u8::from(is_forced);
        }
        branch
    })
}

proptest! {
    #[test]
    fn exactly_one_side_of_a_fork_yields(
        left in operators_branch(),
        right in operators_branch(),
        left_height in 13_u64..40,
        right_height in 13_u64..40,
        is_operator in any::<bool>(),
    ) {
        let verdicts = [
            node(&left, left_height).judge(&PeerBranch { is_operator, ..peer_at(&right, right_height) }),
            node(&right, right_height).judge(&PeerBranch { is_operator, ..peer_at(&left, left_height) }),
        ];
        if left == right {
            prop_assert_eq!(verdicts, [NoFork, NoFork]);
        } else {
            prop_assert!(verdicts == [Stay, Follow(left)] || verdicts == [Follow(right), Stay]);
        }
    }
}
