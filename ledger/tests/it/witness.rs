//! A query gives the same answer on a witness as on the state, and fails on an altered witness.

use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::state_receipt::ProveError;
use mesh30k_ledger::types::{AccountId, ElectedRole, Uftns};
use mesh30k_ledger::witness::{MAX_WITNESS_RECORDS, Witness};

use crate::common::{World, alice, bob, id_of};

/// Returns a state after one payment, with the witness of `query`.
fn witness_of(
    query: impl Fn(&dyn StateRead) -> Result<String, StateError>,
) -> (World, Result<Witness, ProveError>) {
    let mut world = World::new();
    let payment = Operation::Transfer(Transfer {
        to: id_of(&bob()),
        amount: Uftns(7),
        memo: String::new(),
    });
    let (block, executed) = world.run(10, vec![world.signed(&alice(), payment)]);
    let witness = Witness::build(
        &world.state,
        block.header,
        executed.commitment,
        world.certify(&block, &executed),
        |state| query(state).map(drop),
    );
    (world, witness)
}

fn balances(state: &dyn StateRead) -> Result<String, StateError> {
    let present = query::account(state, &id_of(&bob()))?;
    let absent = query::account(state, &AccountId([7; 20]))?;
    Ok(format!("{present:?} {absent:?} {:?}", query::tip(state)?))
}

fn oracles(state: &dyn StateRead) -> Result<String, StateError> {
    Ok(format!("{:?}", query::terms(state, ElectedRole::Oracle)?))
}

#[test]
fn query_has_the_same_answer_and_only_a_scan_is_marked() {
    for (query, is_scan) in [
        (balances as fn(&dyn StateRead) -> _, false),
        (oracles, true),
    ] {
        let (world, witness) = witness_of(query);
        let proven = witness.unwrap().open().unwrap();
        assert_eq!(query(&proven), query(&world.state));
        assert_eq!(proven.has_scanned(), is_scan);
    }
}

#[test]
fn no_record_can_be_altered_or_left_out() {
    let witness = witness_of(balances).1.unwrap();
    for index in 0..witness.records.len() {
        for value in [None, Some(vec![1])] {
            let mut altered = witness.clone();
            altered.records[index].value = value;
            assert!(altered == witness || altered.open().is_err(), "{index}");
        }

        let mut shortened = witness.clone();
        let removed = shortened.records.remove(index);
        assert!(shortened.open().unwrap().get(&removed.key).is_err());
    }
}

#[test]
fn query_is_stopped_at_the_limit() {
    let endless = |state: &dyn StateRead| {
        for number in 0..=MAX_WITNESS_RECORDS {
            state.get(format!("a{number}").as_bytes())?;
        }
        unreachable!("the recorder lets a query read beyond its limit");
    };
    assert_eq!(witness_of(endless).1, Err(ProveError::TooManyRecords));
}
