//! Model check of the agreement on one height with Stateright. Every transition runs the real
//! [`Agreement::step`].
//!
//! Three validators are honest, and the fourth may tell each of them anything at any time. Four
//! reductions keep the state space small. Each one only adds behaviours or merges equivalent
//! states:
//!
//! - The state has no network. A validator may hear any statement that a peer has ever made, or
//!   never hear it. That covers lost, late, repeated and reordered messages.
//! - A validator restarts before each step, and then hears one statement. Each rule counts one
//!   statement, so a step with more input equals several of these.
//!   `model_covers_steps_with_arbitrary_input` tests this.
//! - A view may time out at any moment, and any validator may coordinate it.
//! - The honest validators are therefore interchangeable, and the state lists them in sorted order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use mesh30k_consensus::finality::agreement::{Agreement, Ballot, Stance};
use mesh30k_consensus::finality::sign_file::MemorySignFile;
use mesh30k_consensus::finality::{Mistake, SignLog, SignLogExpectation, TrackerConfig, VoteKey};
use mesh30k_ledger::finality::Phase;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{BlockId, Epoch, Hash, Height, NodeId, Round, TimeMs};
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::agreement::config;

const BLOCKS: [BlockId; 2] = [Hash([1; 32]), Hash([2; 32])];
const HONEST: usize = 3;
/// The validator that takes a step has this id, and its peers have the next three.
const ME: NodeId = NodeId(1);
const PEERS: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

const ONE_FINAL_BLOCK: &str = "no two conflicting blocks are final";
const ONE_DECISION: &str = "honest validators vote for the same block";
const ONE_BLOCK_PER_VIEW: &str = "a view has at most one accepted block";
const FINAL_IN_LAST_VIEW: &str = "a block becomes final in the last view, and in no earlier one";
const FINAL_DESPITE_LOCK: &str =
    "a block becomes final although an honest validator had locked the other";

/// Something that a validator has told its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Statement {
    Prevote(Ballot),
    Accept(Ballot),
    Lock(Ballot),
    Vote(BlockId),
}

/// An honest validator: its stored stance, and everything that it has said.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Validator {
    view: u32,
    prevote: Option<BlockId>,
    lock: Option<Ballot>,
    said: BTreeSet<Statement>,
}

impl Validator {
    fn stance(&self, height: Height) -> Stance {
        let accepted = self.said.iter().filter_map(|statement| match statement {
            Statement::Accept(ballot) => Some(*ballot),
            _ => None,
        });
        Stance {
            prevote: self.prevote,
            accepted: accepted.collect(),
            lock: self.lock,
            ..blank(height, self.view)
        }
    }

    /// Stores `stance` and sends it.
    fn publish(&mut self, stance: &Stance) {
        self.view = stance.view;
        self.prevote = stance.prevote;
        self.lock = stance.lock;
        self.said.extend(stance.prevote.map(|block| {
            Statement::Prevote(Ballot {
                view: stance.view,
                block,
            })
        }));
        self.said
            .extend(stance.accepted.iter().copied().map(Statement::Accept));
        self.said.extend(stance.lock.map(Statement::Lock));
    }

    fn has_lost_prevote(&self) -> bool {
        let is_sent = |block: &BlockId| {
            self.said.contains(&Statement::Prevote(Ballot {
                view: 0,
                block: *block,
            }))
        };
        self.view == 0 && self.prevote.is_none() && BLOCKS.iter().any(is_sent)
    }
}

type State = [Validator; HONEST];

/// What happens to one honest validator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// It has this block, and the Raft leader or the view's coordinator proposes it.
    Proposal(BlockId),
    /// It has this block, and coordinates the view itself.
    OwnTurn(BlockId),
    /// It hears a statement from so many peers. One of them is the Byzantine validator.
    Hear {
        statement: Statement,
        peers: usize,
    },
    Timeout,
    /// It loses what it has sent without an fsync.
    PowerFailure,
}

struct AgreementModel {
    config: TrackerConfig,
    views: u32,
    mistake: Option<Mistake>,
    /// Without the sign-log, a validator votes for every block that it decides, so only the
    /// agreement prevents a fork.
    has_sign_log: bool,
    /// A cache. Most events do not change a validator, and each validator occurs in many states.
    effective_events: Mutex<BTreeMap<Validator, Vec<Event>>>,
}

impl AgreementModel {
    fn new(views: u32) -> Self {
        Self {
            config: config(HONEST + 1),
            views,
            mistake: None,
            has_sign_log: false,
            effective_events: Mutex::default(),
        }
    }

    fn ballots(&self) -> impl Iterator<Item = Ballot> {
        (0..self.views).flat_map(|view| BLOCKS.map(|block| Ballot { view, block }))
    }

    /// Returns the events that can happen to validator `index` and change it.
    fn events(&self, state: &State, index: usize) -> Vec<Event> {
        let validator = &state[index];
        let is_possible = |event: &Event| {
            let Event::Hear { statement, peers } = *event else {
                return true;
            };
            let honest_peers =
                speakers(state, statement) - usize::from(validator.said.contains(&statement));
            peers <= honest_peers + 1
        };
        let mut cache = self.effective_events.lock().unwrap();
        let effective = cache
            .entry(validator.clone())
            .or_insert_with(|| self.find_effective_events(validator));
        effective.iter().copied().filter(is_possible).collect()
    }

    fn find_effective_events(&self, validator: &Validator) -> Vec<Event> {
        let mut events = vec![Event::PowerFailure];
        events.extend(BLOCKS.map(Event::Proposal));
        events.extend(BLOCKS.map(Event::OwnTurn));
        if validator.view + 1 < self.views {
            events.push(Event::Timeout);
        }
        let about = |ballot| {
            [
                Statement::Prevote(ballot),
                Statement::Accept(ballot),
                Statement::Lock(ballot),
            ]
        };
        for statement in self
            .ballots()
            .flat_map(about)
            .chain(BLOCKS.map(Statement::Vote))
        {
            events.extend((1..=PEERS.len()).map(|peers| Event::Hear { statement, peers }));
        }
        events.retain(|event| self.apply(validator, *event) != *validator);
        events
    }

    /// Returns the validator after `event`.
    fn apply(&self, before: &Validator, event: Event) -> Validator {
        let view = before.view;
        // The height selects the coordinator, which is the validator at index `height + view`.
        let coordinator = if matches!(event, Event::OwnTurn(_)) {
            0
        } else {
            1
        };
        let height = Height(u64::from(4 * self.views + coordinator - view));
        let mut agreement = self.restart(before, height);
        match event {
            Event::Proposal(block) => {
                agreement.on_stance(
                    PEERS[0],
                    Stance {
                        prevote: Some(block),
                        ..blank(height, view)
                    },
                );
                agreement.step(TimeMs(0), &[block], Some(PEERS[0]));
            }
            Event::OwnTurn(block) => {
                start_timer(&mut agreement);
                let half_timeout_ms = u64::from(view + 1) * 1_500;
                agreement.step(TimeMs(half_timeout_ms), &[block], None);
            }
            Event::Timeout => {
                start_timer(&mut agreement);
                agreement.step(TimeMs(u64::MAX), &[], None);
            }
            Event::Hear { statement, peers } => {
                self.hear(&mut agreement, statement, peers);
                agreement.step(TimeMs(0), &[], None);
            }
            Event::PowerFailure => return self.lose_power(before),
        }
        let mut after = before.clone();
        after.publish(agreement.stance());
        after.said.extend(
            agreement
                .decided()
                .filter(|block| self.may_sign(before, *block))
                .map(Statement::Vote),
        );
        after
    }

    fn restart(&self, validator: &Validator, height: Height) -> Agreement {
        let mut agreement = Agreement::new(&self.config, ME, height);
        agreement.resume(validator.stance(height));
        if validator.has_lost_prevote() && self.mistake != Some(Mistake::RepeatView0) {
            agreement.skip_view_0();
        }
        if let Some(mistake) = self.mistake {
            agreement.plant(mistake);
        }
        agreement
    }

    fn hear(&self, agreement: &mut Agreement, statement: Statement, peers: usize) {
        let height = agreement.stance().height;
        let stance = match statement {
            Statement::Prevote(ballot) => Stance {
                prevote: Some(ballot.block),
                ..blank(height, ballot.view)
            },
            Statement::Accept(ballot) => Stance {
                accepted: BTreeSet::from([ballot]),
                ..blank(height, 0)
            },
            Statement::Lock(ballot) => Stance {
                lock: Some(ballot),
                ..blank(height, 0)
            },
            Statement::Vote(block) => {
                if peers > self.config.faulty_max() {
                    agreement.on_vouched(block);
                }
                return;
            }
        };
        for peer in &PEERS[..peers] {
            agreement.on_stance(*peer, stance.clone());
        }
    }

    fn lose_power(&self, before: &Validator) -> Validator {
        let mut after = before.clone();
        if self.mistake == Some(Mistake::UnsyncedStance) {
            after.lock = None;
        }
        let has_only_prevoted = before
            .said
            .iter()
            .all(|said| matches!(said, Statement::Prevote(_) | Statement::Vote(_)));
        if before.view == 0 && has_only_prevoted {
            after.prevote = None;
        }
        after
    }

    /// Asks a real sign-log that contains the validator's earlier vote.
    fn may_sign(&self, validator: &Validator, block: BlockId) -> bool {
        if !self.has_sign_log {
            return true;
        }
        let fresh = SignLogExpectation::Fresh {
            first_epoch: Epoch(0),
        };
        let mut log = SignLog::over(MemorySignFile::new(), PublicKey([0; 32]), fresh).unwrap();
        let key = VoteKey {
            phase: Phase::First,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(1),
        };
        for earlier in BLOCKS
            .into_iter()
            .filter(|earlier| validator.said.contains(&Statement::Vote(*earlier)))
        {
            log.record(key, earlier).unwrap();
        }
        log.record(key, block).is_ok()
    }

    /// Returns whether the honest validators and the Byzantine one make a quorum for `statement`.
    fn has_quorum(&self, state: &State, statement: Statement) -> bool {
        speakers(state, statement) + 1 >= self.config.validators.quorum()
    }

    fn is_final(&self, state: &State, block: BlockId) -> bool {
        self.has_quorum(state, Statement::Vote(block))
    }
}

impl Model for AgreementModel {
    type State = State;
    /// The index of a validator in the sorted state, and what happens to it.
    type Action = (usize, Event);

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for index in 0..HONEST {
            actions.extend(
                self.events(state, index)
                    .into_iter()
                    .map(|event| (index, event)),
            );
        }
    }

    fn next_state(&self, state: &State, (index, event): Self::Action) -> Option<State> {
        let mut next = state.clone();
        next[index] = self.apply(&state[index], event);
        next.sort();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_FINAL_BLOCK, |model, state| {
                !BLOCKS.into_iter().all(|block| model.is_final(state, block))
            }),
            Property::<Self>::always(ONE_DECISION, |_, state| {
                BLOCKS
                    .into_iter()
                    .any(|block| speakers(state, Statement::Vote(block)) == 0)
            }),
            Property::<Self>::always(ONE_BLOCK_PER_VIEW, |model, state| {
                let is_accepted =
                    |view, block| speakers(state, Statement::Accept(Ballot { view, block })) > 0;
                (0..model.views)
                    .all(|view| !BLOCKS.into_iter().all(|block| is_accepted(view, block)))
            }),
            Property::<Self>::sometimes(FINAL_IN_LAST_VIEW, |model, state| {
                let first_decided = model
                    .ballots()
                    .find(|ballot| model.has_quorum(state, Statement::Lock(*ballot)));
                first_decided.is_some_and(|ballot| {
                    ballot.view + 1 == model.views && model.is_final(state, ballot.block)
                })
            }),
            Property::<Self>::sometimes(FINAL_DESPITE_LOCK, |model, state| {
                let other = Statement::Lock(Ballot {
                    view: 0,
                    block: BLOCKS[1],
                });
                model.is_final(state, BLOCKS[0]) && speakers(state, other) > 0
            }),
        ]
    }
}

fn blank(height: Height, view: u32) -> Stance {
    Stance {
        epoch: Epoch(0),
        round: Round(0),
        height,
        view,
        prevote: None,
        accepted: BTreeSet::new(),
        lock: None,
    }
}

/// Starts the view's timer at time 0. It runs once a quorum has reached the view.
fn start_timer(agreement: &mut Agreement) {
    let stance = blank(agreement.stance().height, agreement.stance().view);
    for peer in PEERS {
        agreement.on_stance(peer, stance.clone());
    }
    agreement.step(TimeMs(0), &[], None);
}

/// Returns the number of honest validators that have made `statement`.
fn speakers(state: &State, statement: Statement) -> usize {
    state
        .iter()
        .filter(|validator| validator.said.contains(&statement))
        .count()
}

/// Explores every state of the correct protocol.
fn assert_safe(views: u32) {
    let checker = AgreementModel::new(views)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_dfs()
        .join();
    println!(
        "{views} views: {} states, {} transitions",
        checker.unique_state_count(),
        checker.state_count() - 1
    );
    checker.assert_properties();
}

/// Searches for a state in which `property` does not hold.
fn assert_violates(views: u32, mistake: Mistake, property: &'static str) {
    let model = AgreementModel {
        mistake: Some(mistake),
        ..AgreementModel::new(views)
    };
    let checker = model
        .checker()
        .finish_when(HasDiscoveries::AnyOf(BTreeSet::from([property])))
        .spawn_dfs()
        .join();
    assert!(
        checker.discovery(property).is_some(),
        "with {mistake:?}, still {property}"
    );
    println!(
        "{mistake:?}, {views} views: '{property}' fails within {} states",
        checker.unique_state_count()
    );
}

#[test]
fn no_conflicting_final_blocks_in_two_views() {
    assert_safe(2);
}

#[test]
#[ignore = "takes minutes: make soak"]
fn no_conflicting_final_blocks_in_three_views() {
    assert_safe(3);
}

#[test]
fn checker_finds_a_violation_when_a_rule_is_removed() {
    assert_violates(2, Mistake::IgnoreLock, ONE_FINAL_BLOCK);
    assert_violates(2, Mistake::UnsyncedStance, ONE_FINAL_BLOCK);
    assert_violates(2, Mistake::SecondPrevote, ONE_FINAL_BLOCK);
    assert_violates(2, Mistake::TrustOnePeer, ONE_FINAL_BLOCK);
    assert_violates(1, Mistake::SmallQuorum, ONE_FINAL_BLOCK);
    assert_violates(1, Mistake::RepeatView0, ONE_BLOCK_PER_VIEW);
}

#[test]
#[ignore = "needs three views: make soak"]
fn checker_finds_conflicting_final_blocks_when_a_rule_for_later_views_is_removed() {
    assert_violates(3, Mistake::LockInAnyView, ONE_FINAL_BLOCK);
    assert_violates(3, Mistake::UnlockByOlderBallot, ONE_FINAL_BLOCK);
}

#[test]
#[ignore = "explores a second model: make soak"]
fn sign_log_prevents_fork_even_if_validators_ignore_their_locks() {
    let model = AgreementModel {
        mistake: Some(Mistake::IgnoreLock),
        has_sign_log: true,
        ..AgreementModel::new(2)
    };
    let checker = model.checker().spawn_dfs().join();
    println!(
        "IgnoreLock with the sign-log, 2 views: {} states",
        checker.unique_state_count()
    );
    checker.assert_no_discovery(ONE_FINAL_BLOCK);
    checker.assert_any_discovery(ONE_DECISION);
}

/// Returns whether events of the model lead validator `index` to `goal`, while the others stand
/// still.
fn can_reach(model: &AgreementModel, state: &State, index: usize, goal: &Validator) -> bool {
    let mut state = state.clone();
    let mut seen = BTreeSet::new();
    let mut pending = vec![state[index].clone()];
    while let Some(validator) = pending.pop() {
        if validator == *goal {
            return true;
        }
        if validator.said.is_subset(&goal.said) && seen.insert(validator.clone()) {
            state[index] = validator;
            pending.extend(
                model
                    .events(&state, index)
                    .into_iter()
                    .map(|event| model.apply(&state[index], event)),
            );
        }
    }
    false
}

/// Runs validators that never restart, with whole stances, real timers and the real rotation of
/// coordinators.
#[test]
fn model_covers_steps_with_arbitrary_input() {
    let model = AgreementModel::new(4);
    let nodes = [ME, PEERS[0], PEERS[1]];
    let liar = PEERS[2];
    let held: [&[BlockId]; 5] = [
        &[],
        &BLOCKS[..1],
        &BLOCKS[1..],
        &BLOCKS,
        &[BLOCKS[1], BLOCKS[0]],
    ];
    for seed in 0..200 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let height = Height(seed);
        let mut agreements = nodes.map(|node| Agreement::new(&model.config, node, height));
        let mut state = State::default();
        let mut sent: Vec<(NodeId, Stance)> = Vec::new();
        for now_ms in (0..30_000).step_by(300) {
            let index = rng.random_range(0..HONEST);
            let agreement = &mut agreements[index];
            for (from, stance) in sent.iter().filter(|_| rng.random_bool(0.3)) {
                agreement.on_stance(*from, stance.clone());
            }
            let lie = Stance {
                prevote: BLOCKS.choose(&mut rng).copied(),
                accepted: model.ballots().filter(|_| rng.random_bool(0.5)).collect(),
                lock: model.ballots().choose(&mut rng),
                ..blank(
                    height,
                    agreement.stance().view + u32::from(rng.random_bool(0.1)),
                )
            };
            agreement.on_stance(liar, lie);
            agreement.step(
                TimeMs(now_ms),
                held.choose(&mut rng).unwrap(),
                PEERS.choose(&mut rng).copied(),
            );
            if agreement.stance().view >= model.views {
                break;
            }
            let mut after = state[index].clone();
            after.publish(agreement.stance());
            after.said.extend(agreement.decided().map(Statement::Vote));
            assert!(
                can_reach(&model, &state, index, &after),
                "seed {seed}: the model misses {after:?} in {state:?}"
            );
            state[index] = after;
            sent.extend(
                agreement
                    .due_stance(TimeMs(now_ms), false)
                    .map(|stance| (nodes[index], stance)),
            );
        }
    }
}
