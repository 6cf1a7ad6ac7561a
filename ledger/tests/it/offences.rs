//! Penalties for validator equivocation, with or without a bond, in the current epoch or an earlier
//! one.

use crate::common::economy::award;
use crate::common::{
    World, alice, bob, header, id_of, key, prove, region, signed_header, two_headers, two_votes,
    vote,
};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::execute::execute;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::finality::{Equivocation, Header, SigningSlot, Validator, ValidatorSet};
use mesh30k_ledger::operation::{
    Bond, Effect, EndorseAward, Operation, ReportIntensity, Slashed, Transfer,
};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::state::MemoryState;
use mesh30k_ledger::types::{Epoch, NodeId, Round, TimeMs, Uftns};
use mesh30k_ledger::{invariants, query};

const JAIL_MS: u64 = 2_592_000_000;
const WEEK_MS: u64 = 604_800_000;

fn proof(world: &World, validator: u8, height: u64) -> Operation {
    prove(two_votes(world.context, validator, height))
}

/// Executes a transfer. Node 1 proposes every block in these tests, so it earns the proposer's fee.
fn pay(world: &mut World) {
    let op = Transfer {
        to: id_of(&alice()),
        amount: Uftns(1),
        memo: String::new(),
    };
    assert!(world.one(&bob(), Operation::Transfer(op)).is_executed());
}

#[test]
fn unbonded_offender_is_jailed_and_earns_nothing() {
    let mut world = World::new();
    let offender = id_of(&key(1));
    assert!(query::bond(&world.state, &offender).unwrap().is_none());
    let endorse = |amount| Operation::EndorseAward(EndorseAward(award(&key(1), Uftns(amount))));
    world.must(&key(2), endorse(1));
    let (_, outcome) = world.must(&bob(), proof(&world, 1, 9));
    let Outcome::Executed { effect, .. } = outcome else {
        panic!("{outcome:?}")
    };
    let until = world.now().plus_ms(JAIL_MS);
    let expected = Effect::Slashed(Slashed {
        account: offender,
        amount: Uftns::ZERO,
        reward: Uftns::ZERO,
        jailed_until: until,
    });
    assert_eq!(effect, expected);
    let record = query::jail(&world.state, &offender).unwrap().unwrap();
    assert_eq!((record.until, record.offences), (until, 1));

    // The offender still proposes blocks, but its fee share goes to the treasury.
    let own = world.balance(&offender);
    let treasury = query::totals(&world.state).unwrap().treasury;
    pay(&mut world);
    assert_eq!(world.balance(&offender), own, "no proposer's fee");
    assert!(query::totals(&world.state).unwrap().treasury > treasury);

    let jailed = |outcome: &Outcome| matches!(outcome.rejection(), Some(Rejection::Jailed { account, .. }) if *account == offender);
    let word = Operation::ReportIntensity(ReportIntensity {
        zone: region("DE").into(),
        mg_per_kwh: 390_000,
    });
    assert!(jailed(&world.one(&key(1), word.clone())), "no office");
    assert!(jailed(&world.one(&key(2), endorse(2))), "no award");
    assert!(
        jailed(&world.one(&key(3), endorse(1))),
        "none that was proposed before either"
    );

    // A second offence extends the jail term.
    world.must(&bob(), proof(&world, 1, 10));
    assert_eq!(
        query::jail(&world.state, &offender).unwrap().unwrap().until,
        until.plus_ms(JAIL_MS)
    );

    world.run(2 * JAIL_MS, vec![]);
    let own = world.balance(&offender);
    pay(&mut world);
    assert!(world.balance(&offender) > own, "it is over");
    assert!(
        world.one(&key(1), word).is_executed(),
        "its term was longer"
    );
    world.must(&key(2), endorse(2));
}

/// A third conflicting signature in an already punished signing slot is not a new offence. A slot
/// is a height, plus a Raft term for headers.
#[test]
fn double_proposal_is_punished_once_per_position() {
    let slashed = |outcome: &Outcome| match outcome {
        Outcome::Executed {
            effect:
                Effect::Slashed(Slashed {
                    account,
                    amount,
                    reward,
                    ..
                }),
            ..
        } => (*account, *amount, *reward),
        other => panic!("{other:?}"),
    };
    let [votes, headers] = [two_votes, two_headers].map(|shown| {
        let mut world = World::new();
        world.must(
            &key(2),
            Operation::Bond(Bond {
                role: StakeRole::Validator,
                amount: Uftns(1_000_000),
            }),
        );
        let (_, outcome) = world.must(&bob(), prove(shown(world.context, 2, 9)));
        let jail = query::jail(&world.state, &id_of(&key(2))).unwrap().unwrap();
        (
            slashed(&outcome),
            jail.offences,
            jail.until.since_ms(world.now()),
        )
    });
    assert_eq!(headers, votes);

    let mut world = World::new();
    let context = world.context;
    let signed = |height, term, block: &[u8]| {
        signed_header(
            Header {
                term,
                ..header(context, 2, height, block)
            },
            &context,
            &key(52),
        )
    };
    let both = |first, second| prove(Equivocation::Headers { first, second });
    let one = signed(9, 3, b"one");
    let other = signed(9, 3, b"other");
    let third = signed(9, 3, b"third");
    let (id, _) = world.must(&bob(), both(one, other));
    assert_eq!(
        query::punished(&world.state, &SigningSlot::of_header(&third.header)).unwrap(),
        Some(id)
    );
    for again in [
        both(one, other),
        both(other, one),
        both(one, third),
        both(third, other),
    ] {
        assert!(matches!(
            world.one(&alice(), again).rejection(),
            Some(Rejection::AlreadyDone(_))
        ));
    }
    // Votes, a different term and a different height each count as a separate offence.
    world.must(&bob(), prove(two_votes(context, 2, 9)));
    world.must(&bob(), both(signed(9, 4, b"one"), signed(9, 4, b"other")));
    world.must(&bob(), both(signed(10, 3, b"one"), signed(10, 3, b"other")));
    assert_eq!(
        query::jail(&world.state, &id_of(&key(2)))
            .unwrap()
            .unwrap()
            .offences,
        4
    );
}

/// Returns the validator set of the next epoch: node 2 is removed and the others have new keys.
fn next_set() -> ValidatorSet {
    let seat = |n: u8| Validator {
        node: NodeId(u64::from(n)),
        key: key(n + 150).public(),
        account: id_of(&key(n)),
    };
    ValidatorSet([1, 3, 4].map(seat).to_vec())
}

/// The chain after the operators have started a new epoch, as in a recovery.
struct Later {
    world: World,
    epoch: Epoch,
    set: ValidatorSet,
}

impl Later {
    fn begin(mut world: World, epoch: u32) -> Self {
        let epoch = Epoch(epoch);
        let set = next_set();
        let changes = restart(&world.state, epoch, Round(epoch.0), &set).unwrap();
        world.state.apply(changes);
        Self { world, epoch, set }
    }

    fn one(&mut self, after_ms: u64, op: Option<Operation>) -> Option<Outcome> {
        let transactions: Vec<_> = op
            .map(|op| self.world.signed(&bob(), op))
            .into_iter()
            .collect();
        let header = Header {
            epoch: self.epoch,
            round: Round(self.epoch.0),
            next_validators_hash: self.set.hash(),
            ..self.world.header(after_ms)
        };
        let header = Header {
            tx_root: Block::transactions_root(&transactions),
            ..header
        };
        let block = Block::sign(header, transactions, &self.world.context, &key(151));
        let mut execution = execute(&self.world.state, &block).unwrap();
        self.world.state.apply(execution.changes);
        invariants::check(&self.world.state).unwrap();
        execution.outcomes.pop()
    }
}

#[test]
fn recovery_does_not_pardon_offences() {
    let mut world = World::new();
    pay(&mut world);
    let mut later = Later::begin(world, 1);
    later.one(10, None);
    let ended = query::epoch_validators(&later.world.state, Epoch(0))
        .unwrap()
        .unwrap()
        .ended;
    assert_eq!(ended, Some(TimeMs(later.world.genesis.time.0 + 10)));
    // Node 2 is no longer a validator, and node 1 has a new key. Both can still be slashed for
    // messages signed with their old keys.
    for (validator, height) in [(2, 1), (1, 7)] {
        let outcome = later
            .one(10, Some(proof(&later.world, validator, height)))
            .unwrap();
        let Outcome::Executed {
            effect: Effect::Slashed(Slashed { account, .. }),
            ..
        } = outcome
        else {
            panic!("{outcome:?}")
        };
        assert_eq!(account, id_of(&key(validator)));
    }
    // Conflicting headers from the old epoch are slashable too.
    let headers = prove(two_headers(later.world.context, 2, 1));
    assert!(later.one(10, Some(headers)).unwrap().is_executed());
    let again = later.one(10, Some(proof(&later.world, 2, 1))).unwrap();
    assert!(matches!(again.rejection(), Some(Rejection::AlreadyDone(_))));
    // Signatures by the current epoch's keys are not evidence for the previous epoch.
    let vote = |block: &[u8]| vote(later.world.context, 3, 1, block).sign(&key(153));
    let forged = prove(Equivocation::Votes {
        first: vote(b"a"),
        second: vote(b"b"),
    });
    assert!(matches!(
        later.one(10, Some(forged)).unwrap().rejection(),
        Some(Rejection::BadEvidence(_))
    ));
    // Evidence expires after the unbonding period, when a former validator's stake has been
    // released.
    later.one(WEEK_MS, None);
    let late = later.one(10, Some(proof(&later.world, 3, 1))).unwrap();
    let headers = prove(two_headers(later.world.context, 3, 1));
    let late_headers = later.one(10, Some(headers)).unwrap();
    for late in [late, late_headers] {
        let Some(Rejection::BadEvidence(why)) = late.rejection() else {
            panic!("{late:?}")
        };
        assert!(why.to_string().contains("ended more than 7 d ago"), "{why}");
    }
}

#[test]
fn expired_epochs_are_pruned() {
    let mut later = Later::begin(World::new(), 1);
    for epoch in 2..=70 {
        later.one(WEEK_MS / 100, None);
        later = Later::begin(later.world, epoch);
    }
    later.one(WEEK_MS / 100, None);
    let known = |state: &MemoryState, epoch| {
        query::epoch_validators(state, Epoch(epoch))
            .unwrap()
            .is_some()
    };
    let kept = (0..=70)
        .filter(|epoch| known(&later.world.state, *epoch))
        .count();
    assert_eq!(kept, mesh30k_ledger::features::validators::MAX_EPOCHS);
    assert!(known(&later.world.state, 70) && !known(&later.world.state, 6));
    later.one(WEEK_MS, None);
    let mut later = Later::begin(later.world, 71);
    later.one(10, None);
    let kept: Vec<u32> = (0..=71)
        .filter(|epoch| known(&later.world.state, *epoch))
        .collect();
    assert_eq!(kept, [70, 71]);
}
