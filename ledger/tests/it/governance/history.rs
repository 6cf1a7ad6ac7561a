//! Properties of voting over random histories. [`Model`] checks every block of every run.

use super::model::{Change, Model, Step, TREASURY};
use mesh30k_ledger::features::governance::{Choice, Proposal, ProposalStatus, Topic};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::ProposalId;
use proptest::prelude::*;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;

const ACCOUNTS: usize = 12;
const CHOICES: [Choice; 5] = [
    Choice::Yes,
    Choice::Yes,
    Choice::Yes,
    Choice::No,
    Choice::Abstain,
];

fn draw_change(rng: &mut ChaCha8Rng) -> Change {
    match rng.random_range(0..10) {
        0 => Change::Text,
        1 => Change::Set(Parameter::HoldMarginMs, rng.random_range(1..1_000)),
        2 => Change::Set(Parameter::QuorumPpm, rng.random_range(10_000..600_000)),
        3 => Change::Set(Parameter::VotingMs, 1_000 * rng.random_range(2..9)),
        4 => Change::Set(Parameter::TimelockMs, rng.random_range(1..4_000)),
        5..8 => Change::Reviewer(rng.random_range(0..4), rng.random()),
        _ => Change::Pay(rng.random_range(0..ACCOUNTS), rng.random_range(1..TREASURY)),
    }
}

fn draw_step(rng: &mut ChaCha8Rng, model: &Model) -> Step {
    let from = rng.random_range(0..ACCOUNTS);
    let other = rng.random_range(0..ACCOUNTS);
    let part = rng.random_range(0..=model.holdings[from]);
    let topic = Topic::ALL.choose(rng).copied().filter(|_| rng.random());
    match rng.random_range(0..40) {
        0..5 => Step::Wait(rng.random_range(1..1_200)),
        5..9 => Step::Pay(from, other, part),
        // Merges two accounts.
        9 => Step::Pay(from, other, model.holdings[from]),
        10 => Step::Bond(from, part),
        11 => Step::Unbond(from, part / 4),
        12..14 => Step::Delegate(from, Some(other), topic),
        // Builds long chains.
        14..16 => Step::Delegate(from, Some((from + 1) % ACCOUNTS), topic),
        16 => Step::Delegate(from, None, topic),
        17..20 => Step::Propose(
            from,
            draw_change(rng),
            rng.random_ratio(1, 5).then(|| rng.random_range(1..20_000)),
        ),
        _ => {
            let index = model.proposals().saturating_sub(rng.random_range(1..6));
            Step::Vote(from, index, *CHOICES.choose(rng).unwrap())
        }
    }
}

/// Covers: delegation conserves power, nothing executes early, and a failed execution changes
/// nothing.
#[test]
fn ledger_matches_model_over_random_histories() {
    let mut reached = BTreeSet::new();
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let balances: Vec<u64> = (0..ACCOUNTS).map(|_| rng.random_range(0..2_000)).collect();
        let mut model = Model::new(&balances, [0, 1].into());
        for _ in 0..250 {
            let step = draw_step(&mut rng, &model);
            model.step(step);
        }
        model.finish();
        reached.extend(model.reached);
    }
    let all = [
        "bonus",
        "cycle refused",
        "defeated",
        "delegated power",
        "executed",
        "extended",
        "failed",
    ];
    assert_eq!(
        reached,
        all.into_iter()
            .chain(["rules changed", "stated time"])
            .collect()
    );
}

/// The owner of account 0 also owns the accounts from here on, which start empty.
const SPARE: usize = 8;

/// One proposal, with what the accounts 1 to 7 do before and during the vote.
#[derive(Debug, Clone)]
struct Election {
    balances: Vec<u64>,
    reviewers: BTreeSet<usize>,
    before: Vec<Step>,
    during: Vec<Step>,
}

impl Election {
    /// Runs the election with additional steps before and during the vote.
    fn run(&self, change: Change, before: &[Step], during: &[Step]) -> Proposal {
        let mut balances = self.balances.clone();
        balances.resize(ACCOUNTS, 0);
        let mut model = Model::new(&balances, self.reviewers.clone());
        let open = [Step::Propose(1, change, None)];
        for step in [&self.before, before, &open, &self.during, during].concat() {
            model.step(step);
        }
        model.finish();
        model.crowd.world.proposal(ProposalId(1))
    }
}

fn choice() -> impl Strategy<Value = Choice> {
    prop::sample::select(&CHOICES[..])
}

fn election() -> impl Strategy<Value = Election> {
    let pay = || {
        (1..SPARE, 1..SPARE, 1..600_u64).prop_map(|(from, to, amount)| Step::Pay(from, to, amount))
    };
    let delegate =
        || (1..SPARE, 0..SPARE).prop_map(|(from, to)| Step::Delegate(from, Some(to), None));
    let bond = (1..SPARE, 1..600_u64).prop_map(|(from, amount)| Step::Bond(from, amount));
    let vote = (1..SPARE, choice()).prop_map(|(from, choice)| Step::Vote(from, 0, choice));
    (
        prop::collection::vec(4..1_000_u64, SPARE),
        prop::collection::btree_set(0..ACCOUNTS, 0..6),
        prop::collection::vec(prop_oneof![pay(), delegate(), bond], 0..6),
        prop::collection::vec(prop_oneof![1 => pay(), 1 => delegate(), 5 => vote], 0..10),
    )
        .prop_map(|(balances, reviewers, before, during)| Election {
            balances,
            reviewers,
            before,
            during,
        })
}

const ORDINARY: Change = Change::Text;
const CONSTITUTIONAL: Change = Change::Set(Parameter::QuorumPpm, 10_000);

/// Votes with all accounts of the owner of account 0.
fn vote_with_all(choice: Choice) -> Vec<Step> {
    [0].into_iter()
        .chain(SPARE..ACCOUNTS)
        .map(|n| Step::Vote(n, 0, choice))
        .collect()
}

/// Transfers between the accounts of the owner of account 0. They split it, and sometimes merge the
/// parts again.
fn own_transfers() -> impl Strategy<Value = Vec<Step>> {
    let own = || prop_oneof![Just(0), SPARE..ACCOUNTS];
    prop::collection::vec(
        (own(), own(), 1..300_u64).prop_map(|(from, to, amount)| Step::Pay(from, to, amount)),
        1..12,
    )
}

const fn face_values(proposal: &Proposal) -> [u64; 3] {
    [
        proposal.tally.yes,
        proposal.tally.no,
        proposal.tally.abstain,
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Equality holds in both directions, so this also covers merging.
    #[test]
    fn splitting_never_changes_constitutional_result(e in election(), split in own_transfers(), choice in choice()) {
        let whole = e.run(CONSTITUTIONAL, &[], &[Step::Vote(0, 0, choice)]);
        let parts = e.run(CONSTITUTIONAL, &split, &vote_with_all(choice));
        prop_assert_eq!((face_values(&parts), parts.status), (face_values(&whole), whole.status));
        prop_assert_eq!((parts.tally.yes_bonus, parts.tally.no_bonus), (0, 0));
    }

    #[test]
    fn splitting_gains_at_most_the_multiplier_on_ordinary_track(e in election(), split in own_transfers()) {
        let whole = e.run(ORDINARY, &[], &[Step::Vote(0, 0, Choice::Yes)]);
        let parts = e.run(ORDINARY, &split, &vote_with_all(Choice::Yes));
        prop_assert_eq!((face_values(&parts), parts.tally.no_bonus), (face_values(&whole), whole.tally.no_bonus));
        prop_assert!(parts.tally.yes_bonus.abs_diff(whole.tally.yes_bonus) <= e.balances[0] / 4);
    }

    #[test]
    fn moving_tokens_during_vote_never_gains(e in election(), moves in own_transfers(), is_ordinary in any::<bool>()) {
        let change = if is_ordinary { ORDINARY } else { CONSTITUTIONAL };
        let votes = vote_with_all(Choice::Yes);
        let held = e.run(change, &[], &votes).tally;
        let moved = e.run(change, &[], &[votes.as_slice(), &moves, &votes].concat()).tally;
        prop_assert!(moved.yes <= held.yes && moved.yes_bonus <= held.yes_bonus, "{:?} > {:?}", moved, held);
        prop_assert_eq!((moved.no, moved.no_bonus, moved.abstain), (held.no, held.no_bonus, held.abstain));
    }

    #[test]
    fn added_yes_never_defeats(e in election(), voter in 0..ACCOUNTS, is_ordinary in any::<bool>()) {
        let change = if is_ordinary { ORDINARY } else { CONSTITUTIONAL };
        if e.run(change, &[], &[]).status == ProposalStatus::Executed {
            prop_assert_eq!(e.run(change, &[], &[Step::Vote(voter, 0, Choice::Yes)]).status, ProposalStatus::Executed);
        }
    }

    /// When every account either votes or delegates towards one that does, the turnout is exactly
    /// the total power.
    #[test]
    fn delegation_conserves_power(
        balances in prop::collection::vec(1..1_000_u64, 9),
        plans in prop::collection::vec((any::<prop::sample::Index>(), prop::option::weighted(0.3, choice())), 8),
    ) {
        let mut model = Model::new(&balances, BTreeSet::new());
        model.step(Step::Propose(0, CONSTITUTIONAL, None));
        model.step(Step::Vote(0, 0, Choice::No));
        for (n, (delegate, choice)) in (1..).zip(plans) {
            model.step(Step::Delegate(n, Some(delegate.index(n)), None));
            if let Some(choice) = choice {
                model.step(Step::Vote(n, 0, choice));
            }
        }
        model.finish();
        prop_assert_eq!(model.crowd.world.proposal(ProposalId(1)).tally.turnout(), balances.iter().sum::<u64>());
    }
}
