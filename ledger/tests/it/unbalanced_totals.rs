//! Conservation invariant: a block fails, with no state change, if the ledger's totals do not
//! balance.

use crate::common::{World, alice, bob, id_of};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::execute::BlockError;
use mesh30k_ledger::invariants::InvariantViolation;
use mesh30k_ledger::operation::{Operation, Transfer};
use mesh30k_ledger::records::Globals;
use mesh30k_ledger::state::{ChangeSet, StateRead};
use mesh30k_ledger::types::Uftns;

const GLOBALS: &[u8] = b"cg";

fn corrupt(world: &mut World, change: fn(&mut Globals)) {
    let bytes = world.state.get(GLOBALS).unwrap().unwrap();
    let mut globals: Globals = decode(&bytes, bytes.len()).unwrap();
    change(&mut globals);
    world.state.apply(ChangeSet::from([(
        GLOBALS.to_vec(),
        Some(encode(&globals)),
    )]));
}

#[test]
fn unbalanced_totals_fail_block_execution() {
    let pay = Operation::Transfer(Transfer {
        to: id_of(&alice()),
        amount: Uftns(1),
        memo: String::new(),
    });
    let bends: [fn(&mut Globals); 4] = [
        |globals| globals.totals.balances.0 += 1,
        |globals| globals.totals.treasury.0 += 1,
        |globals| globals.totals.burned.0 += 1,
        |globals| globals.totals.minted.0 += 1,
    ];
    for change in bends {
        let mut world = World::new();
        let signed = world.signed(&bob(), pay.clone());
        assert!(world.try_run(10, vec![signed.clone()]).is_ok());
        corrupt(&mut world, change);
        // An empty block must fail too.
        for transactions in [vec![signed], Vec::new()] {
            let error = world.try_run(10, transactions).unwrap_err();
            assert!(
                !error.is_deterministic(),
                "the machine stops instead of passing it over"
            );
            let BlockError::Broken(breach) = error else {
                panic!("{error:?}")
            };
            assert!(
                matches!(*breach, InvariantViolation::Conservation(_)),
                "{breach:?}"
            );
            assert!(breach.to_string().contains("token supply is not conserved"));
        }
    }
}
