//! Helpers for tests of money: a ledger without fees, one-part tasks, listings, declarations and
//! awards.

use super::tasks::{escrow_terms, mesh, receipt};
use super::{World, genesis, id_of, key};
use mesh30k_ledger::features::awards::AwardTerms;
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::market::{Content, Item, Listing, ListingTerms};
use mesh30k_ledger::features::priority::priority_milli;
use mesh30k_ledger::genesis::{Genesis, GenesisPools};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::*;
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::records::Totals;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{Contribution, Declaration, EscrowId, Hash, NodeId, Purpose, Uftns};

pub const HOUR_MS: u64 = 3_600_000;
/// The initial balance of the carbon pool and the treasury.
pub const FUND: Uftns = Uftns::ftns(10_000);

/// Returns a ledger without transaction fees, so that balances can be compared exactly. Node 1
/// has agents, Alice has 200,000 FTNS, and each fund holds [`FUND`].
pub fn world() -> World {
    world_with(|_| {})
}

/// Like [`world`], with a changed genesis.
pub fn world_with(change: impl FnOnce(&mut Genesis)) -> World {
    let mut genesis = genesis();
    let zeros = [Parameter::BaseFee, Parameter::BaseFeeMax];
    genesis
        .parameters
        .extend(zeros.map(|parameter| (parameter, 0)));
    genesis.pools = GenesisPools {
        carbon_pool: FUND,
        treasury: FUND,
    };
    genesis.accounts[0].balance = Uftns::ftns(200_000);
    change(&mut genesis);
    mesh(World::of(genesis))
}

pub fn totals(world: &World) -> Totals {
    query::totals(&world.state).unwrap()
}

/// Runs `action`, and returns the change of each account's balance in uFTNS.
pub fn gains<const N: usize>(
    world: &mut World,
    who: [SecretKey; N],
    action: impl FnOnce(&mut World),
) -> [i64; N] {
    let balances = |world: &World| who.each_ref().map(|key| world.balance(&id_of(key)) as i64);
    let before = balances(world);
    action(world);
    let after = balances(world);
    std::array::from_fn(|at| after[at] - before[at])
}

/// Executes the operations of one sender in one block, and asserts their success.
pub fn must_all(world: &mut World, from: &SecretKey, ops: Vec<Operation>) {
    let sign = |(offset, op)| {
        let tx = world.tx(from, op);
        Transaction {
            nonce: tx.nonce + offset,
            ..tx
        }
        .sign(&[from])
    };
    let transactions = (0_u64..).zip(ops).map(sign).collect();
    let outcomes = world.run(10, transactions).1.outcomes;
    assert_eq!(outcomes.iter().find(|outcome| !outcome.is_executed()), None);
}

/// Returns an escrow for one part of at most `limit`, with a reserve for the highest charges.
pub fn one_part(world: &World, limit: Uftns) -> EscrowOpen {
    let reserve_per_part = Uftns(limit.0 / 5 * 3 + 10);
    EscrowOpen {
        amount_per_part: limit,
        reserve_per_part,
        ..escrow_terms(world, 1, HOUR_MS)
    }
}

pub fn release(world: &World, escrow: EscrowId, report: TaskReport) -> Operation {
    Operation::EscrowRelease(EscrowRelease {
        escrow,
        receipt: receipt(world, report),
        deficit_ug: 0,
        extra_ug: 0,
    })
}

/// Releases a part that node 1 ran.
pub fn pay(
    world: &mut World,
    from: &SecretKey,
    escrow: EscrowId,
    report: TaskReport,
) -> PartReleased {
    match world.one(from, release(world, escrow, report)) {
        Outcome::Executed {
            effect: Effect::PartReleased(released),
            ..
        } => released,
        other => panic!("{other}"),
    }
}

/// Opens an escrow and releases one part.
pub fn settle(
    world: &mut World,
    from: &SecretKey,
    open: EscrowOpen,
    report: TaskReport,
) -> PartReleased {
    let (escrow, _) = world.must(from, Operation::EscrowOpen(open));
    pay(world, from, escrow, report)
}

/// Pays node 1 the base price `price` for a task with one part.
pub fn task(world: &mut World, from: &SecretKey, price: Uftns, report: TaskReport) -> PartReleased {
    settle(
        world,
        from,
        one_part(world, price),
        TaskReport { price, ..report },
    )
}

pub fn content(name: &str) -> Content {
    Content {
        hash: Hash::of(name.as_bytes()),
        size: 1_000,
    }
}

/// Returns a listing without parents. Node 1 delivers it.
pub fn offer(item: Item, price: u64, stock: u64, royalty_ppm: u32) -> Publish {
    let title = "an offer".into();
    let about = String::new();
    let node = Some(NodeId(1));
    let terms = ListingTerms {
        title,
        about,
        price: Uftns(price),
        stock,
        royalty_ppm,
        node,
    };
    Publish {
        item,
        terms,
        parents: vec![],
    }
}

/// Publishes a listing and returns its id.
pub fn publish(world: &mut World, seller: &SecretKey, offer: Publish) -> Hash {
    let id = offer.item.listing_id(&id_of(seller));
    world.must(seller, Operation::Publish(offer));
    id
}

pub fn listing(world: &World, id: Hash) -> Listing {
    query::listing(&world.state, &id).unwrap().unwrap()
}

/// Buys at any price, for delivery to node 2.
pub const fn buy(listing: Hash, quantity: u64) -> Operation {
    Operation::Buy(Buy {
        listing,
        quantity,
        max_price: Uftns(u64::MAX),
        deliver_to: Some(NodeId(2)),
    })
}

pub const fn rate(listing: Hash, stars: u8) -> Operation {
    Operation::Rate(Rate { listing, stars })
}

pub const fn declare(what: Declaration) -> Operation {
    Operation::Declare(Declare {
        what,
        evidence: Hash::ZERO,
    })
}

pub fn attest(who: &SecretKey, what: Declaration) -> Operation {
    Operation::Attest(Attest {
        account: id_of(who),
        what,
    })
}

/// Makes a declaration, and has two of the three reviewers attest it.
pub fn attested(world: &mut World, who: &SecretKey, what: Declaration) {
    world.must(who, declare(what));
    world.must(&key(3), attest(who, what));
    world.must(&key(4), attest(who, what));
}

/// Returns the priority of a new task on node 1, in thousandths.
pub fn priority(world: &World, requester: &SecretKey, purpose: Purpose) -> u64 {
    let host = query::node(&world.state, NodeId(1)).unwrap().unwrap();
    priority_milli(
        &query::scheduling_priority(&world.state, &id_of(requester), purpose, &host).unwrap(),
    )
}

pub fn award(to: &SecretKey, amount: Uftns) -> AwardTerms {
    AwardTerms {
        to: id_of(to),
        amount,
        kind: Contribution::Data,
        evidence: Hash::of(b"evidence"),
    }
}

/// Has reviewers 2 and 3 endorse an award. Returns the outcome of the second endorsement.
pub fn endorse_twice(world: &mut World, terms: AwardTerms) -> Outcome {
    world.must(&key(2), Operation::EndorseAward(EndorseAward(terms)));
    world.one(&key(3), Operation::EndorseAward(EndorseAward(terms)))
}
