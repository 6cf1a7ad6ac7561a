//! Large electorates. The result must be exact, and the work of one block must stay bounded.

use super::crowd::{Crowd, Trusting, account, genesis_of, pay};
use super::{propose, vote};
use mesh30k_ledger::block::MAX_TRANSACTIONS;
use mesh30k_ledger::execute::{BlockError, MAX_DUE_PER_BLOCK, select};
use mesh30k_ledger::features::governance::{Choice, Proposal, ProposalKind, ProposalStatus, Topic};
use mesh30k_ledger::operation::{BatchTransfer, DelegateVotes, Operation, TransferItem};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ProposalId, Uftns};
use std::collections::BTreeMap;

/// The most records that a block may read and write for counting. A full block of transfers uses
/// about 4,000.
const COUNT_WORK_MAX: usize = 12_000;

/// Returns a ledger in which account `n` holds `balances[n]`. Account 0 has paid all accounts from
/// 2 on.
fn funded(balances: &[u64]) -> Crowd {
    let mut crowd = Crowd::new(&[balances.iter().sum::<u64>() - balances[1], balances[1]]);
    let items = balances.iter().enumerate().skip(2);
    let items: Vec<_> = items
        .map(|(n, amount)| TransferItem {
            to: account(n),
            amount: Uftns(*amount),
        })
        .collect();
    for transfers in items.chunks(1_000) {
        crowd.all([(
            0,
            Operation::BatchTransfer(BatchTransfer {
                transfers: transfers.to_vec(),
            }),
        )]);
    }
    crowd
}

fn delegate_general(to: usize) -> Operation {
    Operation::DelegateVotes(DelegateVotes {
        to: Some(account(to)),
        topic: Some(Topic::General),
    })
}

/// Ends the vote and checks the work of each block. `meddle` runs after each block of the count.
fn count(crowd: &mut Crowd, id: ProposalId, mut meddle: impl FnMut(&mut Crowd, usize)) -> Proposal {
    for round in 0..2_000 {
        let proposal = crowd.world.proposal(id);
        if proposal.status != ProposalStatus::Active {
            return proposal;
        }
        crowd.block(
            proposal.voting_ends.since_ms(crowd.world.now()).max(1),
            vec![],
        );
        assert!(
            crowd.work <= COUNT_WORK_MAX,
            "block {round} of the count used {} records",
            crowd.work
        );
        meddle(crowd, round);
    }
    panic!("the count does not finish");
}

#[test]
fn graph_with_100_000_edges_is_counted_exactly_in_bounded_blocks() {
    const EDGES: usize = 100_000;
    // Four fifths form a tree of seven levels. The rest delegate to one account.
    let parent = |n: usize| if n <= EDGES / 5 * 4 { (n - 1) / 5 } else { 7 };
    let balances: Vec<u64> = (0..=EDGES as u64).map(|n| 1 + n % 97).collect();
    let mut crowd = funded(&balances);
    crowd.all((1..=EDGES).map(|n| (n, delegate_general(parent(n)))));
    let id = crowd.open(0, ProposalKind::Text);
    let others = (2..EDGES).step_by(997).map(|n| {
        (
            n,
            if n % 3 == 0 {
                Choice::Abstain
            } else {
                Choice::No
            },
        )
    });
    let votes: BTreeMap<usize, Choice> = others.chain([(0, Choice::Yes)]).collect();
    crowd.all(votes.iter().map(|(n, choice)| (*n, vote(id, *choice))));
    assert!(
        crowd.work < 20 * votes.len(),
        "a vote must not walk the graph: {} records",
        crowd.work
    );

    let counted = count(&mut crowd, id, |_, _| {});
    let choice_of = |n| {
        std::iter::successors(Some(n), |n: &usize| Some(parent((*n).max(1))))
            .find_map(|n| votes.get(&n))
    };
    let sum = |choice| {
        (0..=EDGES)
            .filter(|n| choice_of(*n) == Some(&choice))
            .map(|n| balances[n])
            .sum::<u64>()
    };
    let tally = counted.tally;
    assert_eq!(
        [tally.yes, tally.no, tally.abstain],
        [Choice::Yes, Choice::No, Choice::Abstain].map(sum)
    );
    assert_eq!(tally.turnout(), counted.total_power);
}

/// An account that moves between two voters while the count is under way may lose its vote, but
/// never counts twice.
#[test]
fn delegation_changed_during_count_never_counts_twice() {
    const MOVERS: usize = 1_000;
    for from in 0..2 {
        let mut crowd = funded(&[10; 6_002]);
        crowd.all((2..6_002).map(|n| (n, delegate_general(from))));
        let id = crowd.open(0, ProposalKind::Text);
        crowd.all([0, 1].map(|n| (n, vote(id, Choice::Yes))));
        crowd.block(4_500, vec![]);
        for _ in 0..10 {
            crowd.block(1, vec![]);
        }
        let counted = count(&mut crowd, id, |crowd, round| {
            if round == 0 {
                assert_eq!(
                    crowd.world.status(id),
                    ProposalStatus::Active,
                    "the count must span several blocks"
                );
                crowd.all((2..MOVERS + 2).map(|n| (n, delegate_general(1 - from))));
            }
        });
        assert!(
            (60_020 - 10 * MOVERS as u64..=60_020).contains(&counted.tally.yes),
            "{:?}",
            counted.tally
        );
    }
}

/// A block holds at most 1,000 transactions, so the proposer spreads the votes over ten blocks and
/// none is lost. The voters are dust accounts: together they have exactly the power of their
/// tokens.
#[test]
fn ten_thousand_dust_votes_at_once_are_spread_over_blocks_and_count_at_face_value() {
    const DUST: usize = 10_000;
    let mut balances = vec![1; DUST + 2];
    balances[..2].copy_from_slice(&[DUST as u64 + 2, 1]);
    let mut crowd = funded(&balances);
    let id = crowd.open(0, ProposalKind::Text);
    crowd.all([(0, vote(id, Choice::Yes)), (1, vote(id, Choice::No))]);
    let mut waiting: Vec<_> = (2..DUST + 2)
        .map(|n| crowd.transaction(n, 0, vote(id, Choice::No)))
        .collect();
    let refused = crowd.world.try_run(1, waiting.clone()).unwrap_err();
    assert_eq!(
        refused,
        BlockError::TooManyTransactions {
            found: DUST,
            max: MAX_TRANSACTIONS
        }
    );
    for _ in 0..DUST / MAX_TRANSACTIONS {
        let picked = select(
            &crowd.world.state,
            crowd.world.now().plus_ms(1),
            waiting,
            &Trusting,
        )
        .unwrap();
        waiting = picked.left;
        assert!(
            crowd
                .block(1, picked.included)
                .outcomes
                .iter()
                .all(|outcome| outcome.is_executed())
        );
        assert!(
            crowd.work <= 20 * MAX_TRANSACTIONS,
            "{} records",
            crowd.work
        );
    }
    assert!(waiting.is_empty());
    let Proposal { tally, status, .. } = count(&mut crowd, id, |_, _| {});
    assert_eq!(
        (tally.voters, tally.yes, tally.no, status),
        (10_002, 10_002, 10_001, ProposalStatus::Queued)
    );
}

/// Open proposals are unlimited, so the cost of a payment must not grow with their number.
#[test]
fn thousands_of_open_proposals_do_not_slow_other_transactions() {
    let mut genesis = genesis_of(&[1_000_000, 1_000_000]);
    genesis.parameters.set(Parameter::VotingMs, 60_000);
    let mut crowd = Crowd::of(genesis);
    let cost_of_payment = |crowd: &mut Crowd| {
        let changes = crowd
            .block(1, vec![crowd.transaction(0, 0, pay(1, 1))])
            .changes;
        (
            crowd.work,
            changes.values().flatten().map(Vec::len).sum::<usize>(),
        )
    };
    let (records, bytes) = cost_of_payment(&mut crowd);
    for _ in 0..200 {
        let spam = (0..10).map(|ahead| crowd.transaction(1, ahead, propose(ProposalKind::Text)));
        assert!(
            crowd
                .block(1, spam.collect())
                .outcomes
                .iter()
                .all(|outcome| outcome.is_executed())
        );
        cost_of_payment(&mut crowd);
    }
    let cost = cost_of_payment(&mut crowd);
    assert!(
        cost.0 <= records + MAX_DUE_PER_BLOCK && cost.1 <= bytes + 1_024,
        "{cost:?} after ({records}, {bytes})"
    );
    let id = crowd.open(0, ProposalKind::Text);
    crowd.all([(0, vote(id, Choice::Yes))]);
    assert_eq!(
        count(&mut crowd, id, |_, _| {}).status,
        ProposalStatus::Queued
    );
}
