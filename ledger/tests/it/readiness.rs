//! Readiness checks: no change of the validator set stops the chain, and validators can leave.
//!
//! Node `n` has the account key `key(n)` and the validator key `key(n + 50)`.

use crate::common::{World, alice, genesis, id_of, key};
use crate::governance::propose;
use crate::seats::{candidate, seat};
use mesh30k_ledger::features::governance::{ProposalKind, ProposalStatus, StandbyApproval};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::features::validators::{APPROVAL_MS, PendingSeats, READINESS_CHECK_MS};
use mesh30k_ledger::finality::ValidatorSet;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Bond, GiveUpSeat, Operation, RotateKey, SignalReady};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{NodeId, PERIOD_MS, TimeMs, Uftns};
use proptest::prelude::*;
use std::collections::BTreeSet;

pub const LEAVE: Operation = Operation::GiveUpSeat(GiveUpSeat {});
/// The number of nodes in [`world`].
const NODES: u8 = 7;

impl World {
    /// Returns node `n`'s report that it has the last block.
    pub fn report(&self, n: u8, validator_key: &SecretKey) -> Operation {
        Operation::SignalReady(SignalReady::new(
            &self.context,
            &id_of(&key(n)),
            self.now(),
            validator_key,
        ))
    }

    /// Executes a block in which those of `nodes` report that the ledger waits for, each with its
    /// validator key.
    pub fn answer_with(&mut self, nodes: impl IntoIterator<Item = (u8, SecretKey)>) {
        let is_awaited = |(n, by): &(u8, SecretKey)| {
            query::awaits_readiness(&self.state, &id_of(&key(*n)), &by.public()).unwrap()
        };
        let reports = nodes
            .into_iter()
            .filter(is_awaited)
            .map(|(n, by)| self.signed(&key(n), self.report(n, &by)));
        let reports = reports.collect();
        let (_, execution) = self.run(10, reports);
        assert!(
            execution
                .outcomes
                .iter()
                .all(|outcome| outcome.is_executed()),
            "{:?}",
            execution.outcomes
        );
    }

    /// Executes a block in which every node answers the readiness check. The next block is the last
    /// of the epoch.
    pub fn answer_all(&mut self) {
        self.answer_with((1..=22).map(|n| (n, key(n + 50))));
    }

    /// Lets the nodes that are `up` answer, until the check has ended and its change is in force.
    fn check_with(&mut self, up: &[u8]) {
        // The first report may open a new check, which the others answer in the second block.
        for _ in 0..2 {
            self.answer_with(up.iter().map(|&n| (n, key(n + 50))));
        }
        self.run(READINESS_CHECK_MS, vec![]);
        self.run(10, vec![]);
    }

    fn seated(&self) -> Vec<u8> {
        numbers(&query::validator_set(&self.state).unwrap())
    }

    fn pending(&self) -> PendingSeats {
        query::pending_seats(&self.state)
            .unwrap()
            .unwrap_or_default()
    }

    fn candidates(&self) -> Vec<u64> {
        self.pending()
            .candidates
            .iter()
            .map(|candidate| candidate.seat.node.0)
            .collect()
    }

    fn admit(&mut self, n: u8) {
        assert_eq!(
            self.pass(seat(n.into(), Some(&key(n + 50)))).status,
            ProposalStatus::Executed
        );
    }
}

fn numbers(set: &ValidatorSet) -> Vec<u8> {
    set.0
        .iter()
        .map(|seat| u8::try_from(seat.node.0).unwrap())
        .collect()
}

/// Returns a ledger on which every node qualifies for a seat, and the first `validators` have one.
fn world(validators: usize) -> World {
    world_of(validators, 1)
}

fn world_of(validators: usize, protocol_version: u64) -> World {
    let mut genesis = genesis();
    genesis
        .parameters
        .set(Parameter::ProtocolVersion, protocol_version);
    genesis.validators.0.truncate(validators);
    genesis
        .parameters
        .extend([(Parameter::VotingMs, 5_000), (Parameter::TimelockMs, 2_000)]);
    let mut world = World::of(genesis);
    for n in 1..=4 {
        world.must(
            &key(n),
            Operation::Bond(Bond {
                role: StakeRole::Validator,
                amount: Uftns::ftns(100),
            }),
        );
    }
    for n in 5..=NODES {
        candidate(&mut world, n);
    }
    world
}

/// Returns a ledger with an open check, and two operations that node 1 may send.
pub fn examples() -> (World, [Operation; 2]) {
    let mut world = World::new();
    world.must(&key(4), LEAVE);
    let report = world.report(1, &key(51));
    (world, [report, LEAVE])
}

#[test]
fn validator_replaces_its_key_without_a_vote_once_a_day() {
    let mut world = world(3);
    let context = world.context;
    let rotation = |n, new| {
        Operation::RotateKey(RotateKey::for_validator_key(
            &context,
            &id_of(&key(n)),
            &key(new),
        ))
    };
    let is_executed = |world: &mut World, n, new| {
        let signed = world.signed(&key(n), rotation(n, new));
        world.run(10, vec![signed]).1.outcomes[0].is_executed()
    };
    assert!(
        !is_executed(&mut world, 5, 90),
        "node 5 has neither a seat nor an approval"
    );
    assert!(!is_executed(&mut world, 1, 52), "the key is node 2's");
    assert!(is_executed(&mut world, 1, 90));
    for _ in 0..2 {
        world.answer_with([(1, key(90)), (2, key(52)), (3, key(53))]);
    }
    world.check_with(&[]);
    assert_eq!(world.seated(), [1, 2, 3]);
    assert_eq!(
        query::validator_set(&world.state).unwrap().0[0].key,
        key(90).public()
    );

    assert!(!is_executed(&mut world, 1, 91));
    assert!(
        is_executed(&mut world, 2, 92),
        "the limit is for each validator"
    );
    world.run(PERIOD_MS, vec![]);
    assert!(is_executed(&mut world, 1, 91));
}

/// Returns a ledger of protocol version 3 on which node 5 stands by.
fn world_with_standby(validators: usize) -> World {
    let mut world = world_of(validators, 3);
    let approval = standby(5, &key(55));
    assert_eq!(world.pass(approval).status, ProposalStatus::Executed);
    world.check_with(&[1, 2, 3, 4, 5]);
    world
}

pub fn standby(node: u64, key: &SecretKey) -> ProposalKind {
    ProposalKind::Standby(StandbyApproval {
        node: NodeId(node),
        key: key.public(),
    })
}

impl World {
    /// Makes a block every 5 s, as an idle chain does, while the nodes that are `up` answer.
    fn idle_with(&mut self, up: &[u8], seconds: u64) {
        for _ in 0..seconds / 5 {
            self.run(4_990, vec![]);
            self.answer_with(up.iter().map(|&n| (n, key(n + 50))));
        }
    }

    fn standbys(&self) -> Vec<u64> {
        let standbys = query::standbys(&self.state).unwrap();
        standbys.nodes.iter().map(|node| node.0).collect()
    }
}

#[test]
fn standby_replaces_a_dead_validator_within_ten_minutes_but_not_a_rebooting_one() {
    for seconds_into_interval in [0, 20, 115] {
        let mut world = world_with_standby(3);
        world.idle_with(&[1, 2, 3, 5], seconds_into_interval);
        for _ in 0..2 {
            world.idle_with(&[1, 3, 5], 290);
            world.idle_with(&[1, 2, 3, 5], 20);
        }
        assert_eq!((world.seated(), world.standbys()), (vec![1, 2, 3], vec![5]));

        world.idle_with(&[1, 2, 3, 5], seconds_into_interval);
        world.idle_with(&[1, 3, 5], 540);
        assert_eq!((world.seated(), world.standbys()), (vec![1, 3, 5], vec![2]));
    }
}

#[test]
fn absent_standby_replaces_nobody_and_one_standby_replaces_one() {
    let mut world = world_with_standby(4);
    world.idle_with(&[1, 2, 3], 600);
    assert_eq!(world.seated(), [1, 2, 3, 4]);

    // Nodes 3 and 4 are both gone, and only 4 has been for long enough.
    world.idle_with(&[1, 2, 5], 60);
    assert_eq!(world.seated(), [1, 2, 3, 5]);
    world.idle_with(&[1, 2, 5], 600);
    assert_eq!(world.seated(), [1, 2, 3, 5]);
}

#[test]
fn standby_takes_the_seat_of_a_leaver_or_gets_its_own_by_vote() {
    let mut world = world_with_standby(3);
    world.must(&key(2), LEAVE);
    world.check_with(&[1, 2, 3, 5]);
    assert_eq!((world.seated(), world.standbys()), (vec![1, 3, 5], vec![]));

    let mut world = world_with_standby(3);
    world.admit(5);
    world.check_with(&[1, 2, 3, 5]);
    assert_eq!(
        (world.seated(), world.standbys()),
        (vec![1, 2, 3, 5], vec![])
    );
}

#[test]
fn set_grows_from_one_to_three_once_both_candidates_are_up() {
    let mut world = world(1);
    world.admit(2);
    world.check_with(&[1, 2]);
    assert_eq!((world.seated(), world.candidates()), (vec![1], vec![2]));
    world.admit(3);
    world.check_with(&[1, 3]);
    assert_eq!(
        world.seated(),
        [1],
        "node 2 answered only the earlier check"
    );
    world.check_with(&[1, 2, 3]);
    assert_eq!(world.seated(), [1, 2, 3]);
    assert_eq!(query::pending_seats(&world.state).unwrap(), None);
}

#[test]
fn approval_expires_unless_the_candidate_answers() {
    for (up, candidates) in [(&[1, 2][..], vec![2]), (&[1][..], vec![])] {
        let mut world = world(1);
        world.admit(2);
        for _ in 0..APPROVAL_MS / PERIOD_MS {
            assert_eq!(world.candidates(), [2]);
            world.run(PERIOD_MS, vec![]);
            world.check_with(up);
        }
        assert_eq!(world.candidates(), candidates);
    }
}

#[test]
fn outage_neither_ends_an_approval_nor_keeps_old_reports() {
    let mut world = world(4);
    world.admit(5);
    world.answer_with([1, 2, 3, 5].map(|n| (n, key(n + 50))));
    world.run(2 * APPROVAL_MS, vec![]);
    assert_eq!(
        (world.candidates(), world.pending().check.ready.len()),
        (vec![5], 0)
    );
    assert_eq!(query::next_validator_set(&world.state).unwrap().len(), 4);
}

#[test]
fn report_needs_the_approved_key_and_a_recent_block() {
    let mut world = world(4);
    assert_eq!(
        world.refusal(&key(1), world.report(1, &key(51))),
        "already_done",
        "no change is pending"
    );
    world.admit(5);
    assert_eq!(world.refusal(&key(5), world.report(5, &key(56))), "unknown");
    assert_eq!(
        world.refusal(&key(5), world.report(6, &key(55))),
        "key_unproven"
    );
    let behind = TimeMs(world.now().0 - READINESS_CHECK_MS);
    let report = SignalReady::new(&world.context, &id_of(&key(5)), behind, &key(55));
    assert_eq!(
        world.refusal(&key(5), Operation::SignalReady(report)),
        "out_of_bounds"
    );
    world.must(&key(5), world.report(5, &key(55)));
    assert_eq!(
        world.refusal(&key(5), world.report(5, &key(55))),
        "already_done"
    );
}

#[test]
fn validators_leave_until_one_is_left() {
    let mut world = world(4);
    world.must(&key(4), LEAVE);
    world.check_with(&[1, 2, 3]);
    assert_eq!(world.seated(), [1, 2, 3]);
    world.must(&key(1), LEAVE);
    world.check_with(&[2, 3]);
    assert_eq!((world.seated(), world.candidates()), (vec![2], vec![3]));
    world.must(&key(2), LEAVE);
    world.check_with(&[]);
    assert_eq!(world.seated(), [2], "its successor is down");
    world.check_with(&[3]);
    assert_eq!((world.seated(), world.candidates()), (vec![3], vec![]));
    assert_eq!(world.refusal(&key(3), LEAVE), "last_validator");
}

#[test]
fn leave_waits_while_the_others_lack_a_quorum() {
    let mut world = world(4);
    world.admit(5);
    world.admit(6);
    world.check_with(&[1, 2, 3, 4, 5, 6]);
    world.must(&key(1), LEAVE);
    world.check_with(&[2, 3, 4]);
    assert_eq!(world.seated().len(), 6, "five validators need four votes");
    world.check_with(&[2, 3, 4, 5]);
    assert_eq!(world.seated(), [2, 3, 4, 5, 6]);
}

#[test]
fn only_validator_keeps_a_key_whose_replacement_never_runs() {
    let mut world = world(1);
    world.pass(seat(1, Some(&key(99))));
    world.check_with(&[1]);
    assert_eq!(
        query::validator_set(&world.state).unwrap(),
        world.genesis.validators
    );
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Approve,
    VoteOut,
    Leave,
    /// The node stops or starts.
    Toggle,
    /// Enough time passes to end an approval, or after a few times a term.
    Wait,
}

/// Performs an action. The ledger may reject it.
fn perform(world: &mut World, up: &mut BTreeSet<u8>, action: Action, n: u8) {
    match action {
        Action::Approve | Action::VoteOut => {
            let kind = seat(
                n.into(),
                matches!(action, Action::Approve)
                    .then(|| key(n + 50))
                    .as_ref(),
            );
            let trial = world
                .try_run(10, vec![world.signed(&alice(), propose(kind.clone()))])
                .unwrap();
            if trial.1.outcomes[0].is_executed() {
                world.pass(kind);
            }
        }
        Action::Leave => _ = world.one(&key(n), LEAVE),
        Action::Toggle => {
            if !up.remove(&n) {
                up.insert(n);
            }
        }
        Action::Wait => _ = world.run(30 * PERIOD_MS, vec![]),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn every_new_set_has_a_live_quorum_and_every_request_completes(
        validators in 1..=4_usize,
        actions in prop::collection::vec((prop::sample::select(vec![
            Action::Approve, Action::Approve, Action::VoteOut, Action::Leave, Action::Toggle, Action::Toggle, Action::Wait,
        ]), 1..=NODES), 1..20),
    ) {
        let mut world = world(validators);
        let mut up: BTreeSet<u8> = (1..=NODES).collect();
        for (action, n) in actions {
            let before = world.seated();
            perform(&mut world, &mut up, action, n);
            world.check_with(&Vec::from_iter(up.iter().copied()));
            let set = query::validator_set(&world.state).unwrap();
            let after = numbers(&set);
            if after != before {
                prop_assert!(set.is_well_formed() && ![0, 2].contains(&set.len()), "{:?}", after);
                prop_assert!(after.iter().all(|n| before.contains(n) || up.contains(n)), "{:?}, up {:?}", after, up);
                prop_assert!(after.iter().filter(|n| up.contains(n)).count() >= set.quorum(), "{:?}, up {:?}", after, up);
            }
        }
        world.check_with(&Vec::from_iter(1..=NODES));
        let pending = world.pending();
        let may_wait = usize::from(world.seated().len() == 1);
        prop_assert!(pending.leaving.is_empty() && pending.candidates.len() <= may_wait, "{:?}", pending);
    }
}
