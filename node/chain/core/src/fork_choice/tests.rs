use mesh30k_ledger::types::{NodeId, Round};
use proptest::prelude::*;

use super::ForkVerdict::{Follow, NeedsConsent, NoFork, Stay};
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
        signer,
        is_by_operator: signer != CLEO,
        base: Height(base.into()),
        last: Height(base.into()),
        kept: vec![Hash([base; 32])],
        replaced: Vec::new(),
    };
    Branch((1..).zip(recoveries).map(point).collect())
}

fn node(own: &Branch, height: u64) -> ForkChoice<'_> {
    ForkChoice { own, height: Height(height), operators: &[ANA, BEN], abandoned: &[], invited: None, witnesses: &[] }
}

/// Returns a plain member at block 100.
fn peer(branch: &Branch) -> PeerBranch {
    let status = BranchStatus { branch: branch.id(), height: Height(100), operators: vec![ANA, BEN] };
    PeerBranch { branch: branch.clone(), status, is_operator: false, extends_own_chain: true }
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
    assert_eq!(judge(&rogue, &branch(&[(ANA, 20)])), NeedsConsent);
    let appended = peer(&branch(&[(ANA, 8), (BEN, 10)]));
    assert_eq!(judge(&appended, &appended.branch.prefix(1)), Follow(appended.branch.prefix(1)));
    assert_eq!(judge(&rogue, &rogue.branch), Follow(rogue.branch.clone()), "the removal came after the recovery");
    assert_eq!(ForkChoice { operators: &[ANA], ..node(&ORIGINAL, 50) }.judge(&rogue), NeedsConsent);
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
fn unknown_operator_must_be_certified_by_current_validators() {
    let recovered = branch(&[(BEN, 10)]);
    let behind = ForkChoice { operators: &[ANA], ..node(&ORIGINAL, 5) };
    assert_eq!(behind.judge(&PeerBranch { extends_own_chain: false, ..peer(&recovered) }), NeedsConsent);
    assert_eq!(behind.judge(&peer(&recovered)), Follow(recovered));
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
    let repaired = branch(&[(ANA, 11)]);
    let mut recovered = branch(&[(BEN, 10)]);
    recovered.0[0].replaced = vec![NodeId(1)];
    assert_eq!(node(&recovered, 100).judge(&peer(&repaired)), Stay);
    assert_eq!(node(&repaired, 12).judge(&peer(&recovered)), Follow(recovered));
}

fn operators_branch() -> impl Strategy<Value = Branch> {
    let recovery = (prop::sample::select(vec![ANA, BEN]), 10_u8..13);
    prop::collection::vec(recovery, 0..3).prop_map(|recoveries| branch(&recoveries))
}

proptest! {
    #[test]
    fn exactly_one_side_of_a_fork_yields(left in operators_branch(), right in operators_branch(), is_operator: bool) {
        let judge = |own: &Branch, theirs: &Branch| node(own, 100).judge(&PeerBranch { is_operator, ..peer(theirs) });
        let verdicts = [judge(&left, &right), judge(&right, &left)];
        if left == right {
            prop_assert_eq!(verdicts, [NoFork, NoFork]);
        } else {
            prop_assert!(verdicts == [Stay, Follow(left)] || verdicts == [Follow(right), Stay]);
        }
    }
}
