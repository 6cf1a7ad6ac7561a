//! Automatic emission rewards: validators earn for their time in the validator set, and hosts for paid work.

use crate::common::tasks::{mesh, receipt, report};
use crate::common::{self, World, alice, bob, id_of, key, operator, prove, two_votes};
use mesh30k_ledger::execute::{Zip215, select};
use mesh30k_ledger::features::emission::{Contribution, PERIODS_KEPT, PeriodRecord};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::finality::{Validator, ValidatorSet};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::{Effect, EscrowOpen, EscrowRelease, Operation, PartReleased, Transfer};
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::types::{AccountId, Capabilities, Epoch, Hash, NodeId, Round, Uftns};
use proptest::prelude::*;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The time from genesis (08:00) to midnight.
const TO_MIDNIGHT_MS: u64 = 16 * HOUR_MS;
/// The daily budget for validator rewards: 10 % of the daily emission. The hosting budget is the same.
const SHARE: u64 = 100_000_000;

/// Returns the reward for serving as a validator for `held_ms`.
fn seat(held_ms: u64) -> u64 {
    u64::try_from(u128::from(SHARE) * u128::from(held_ms) / u128::from(21 * DAY_MS)).unwrap()
}

/// Returns the recipients and amounts of the emission payments of kind `asked`.
fn paid(events: &[DueEvent], asked: Contribution) -> Vec<(AccountId, u64)> {
    let of_kind = events.iter().filter_map(|event| match event {
        DueEvent::EmissionPaid { account, kind, amount } if *kind == asked => Some((*account, amount.0)),
        _ => None,
    });
    of_kind.collect()
}

/// Pairs every account with the same amount.
fn each(accounts: &[AccountId], amount: u64) -> Vec<(AccountId, u64)> {
    accounts.iter().map(|id| (*id, amount)).collect()
}

fn validators_paid(world: &mut World, after_ms: u64) -> Vec<(AccountId, u64)> {
    paid(&world.run(after_ms, vec![]).1.due, Contribution::Validating)
}

#[test]
fn validators_are_paid_automatically_at_day_end() {
    let mut world = World::new();
    assert_eq!(validators_paid(&mut world, TO_MIDNIGHT_MS - 1), []);
    let accounts: Vec<AccountId> = (1..=4).map(|n| id_of(&key(n))).collect();
    let before: Vec<u64> = accounts.iter().map(|id| world.balance(id)).collect();
    let expected = seat(TO_MIDNIGHT_MS - 1);
    let coming = query::own_pay(&world.state, &accounts[0]).unwrap().seat.unwrap();
    assert_eq!(
        (coming.since, coming.amount.0),
        (world.genesis.time, expected),
        "the pending emission is reported in advance"
    );

    let found = validators_paid(&mut world, 5_000);
    assert_eq!(found, each(&accounts, expected));
    for (id, before) in accounts.iter().zip(before) {
        assert_eq!(world.balance(id), before + expected);
        assert_eq!(query::earnings(&world.state, id).unwrap().unwrap().validating.0, expected);
    }
    assert_eq!(validators_paid(&mut world, HOUR_MS), [], "once");

    // The chain halts from 01:00 until noon two days later. Validators are not paid for that time.
    assert_eq!(validators_paid(&mut world, 2 * DAY_MS + 11 * HOUR_MS), each(&accounts, seat(HOUR_MS)));
    assert_eq!(validators_paid(&mut world, DAY_MS), []);
}

/// Submits evidence that `validator` voted twice at one height.
fn offend(world: &mut World, validator: u8) {
    world.must(&bob(), prove(two_votes(world.context, validator, 7)));
}

#[test]
fn offender_reward_is_withheld_not_redistributed() {
    let mut world = World::new();
    world.run(HOUR_MS, vec![]);
    offend(&mut world, 2);
    world.run(TO_MIDNIGHT_MS - HOUR_MS - 11, vec![]);
    let pay = query::own_pay(&world.state, &id_of(&key(2))).unwrap();
    assert_eq!(pay.seat.unwrap().amount, Uftns::ZERO);
    let others: Vec<AccountId> = [1, 3, 4].map(|n| id_of(&key(n))).to_vec();
    assert_eq!(validators_paid(&mut world, 5), each(&others, seat(TO_MIDNIGHT_MS - 1)));

    // The offender earns nothing for the day on which its jail term ends, and is paid normally from the next day.
    let free_after_ms = pay.locked_until.unwrap().since_ms(world.now());
    world.run(free_after_ms - HOUR_MS, vec![]);
    world.run(2 * HOUR_MS, vec![]);
    assert_eq!(validators_paid(&mut world, DAY_MS), each(&others, seat(2 * HOUR_MS)));
    world.run(HOUR_MS, vec![]);
    assert_eq!(validators_paid(&mut world, DAY_MS).len(), 4);
}

#[test]
fn seat_reward_is_proportional_to_time_held() {
    let mut world = World::new();
    world.run(2 * HOUR_MS, vec![]);
    let mut seats = world.genesis.validators.0.clone();
    seats.pop();
    seats.push(Validator { node: NodeId(9), key: key(99).public(), account: id_of(&alice()) });
    let changes = restart(&world.state, Epoch(1), Round(1), &ValidatorSet(seats)).unwrap();
    world.state.apply(changes);
    let accounts = |last: &SecretKey| [id_of(&key(1)), id_of(&key(2)), id_of(&key(3)), id_of(last)];
    assert_eq!(validators_paid(&mut world, 1_000), each(&accounts(&key(4)), seat(2 * HOUR_MS)));
    world.run(3 * HOUR_MS, vec![]);
    assert_eq!(validators_paid(&mut world, DAY_MS), each(&accounts(&alice()), seat(3 * HOUR_MS)));
}

/// Returns a ledger in which node 1 is a host but not a validator, so no automatic payment updates its account. Fees
/// are zero and the access fund is empty.
fn workshop() -> World {
    let mut genesis = common::genesis();
    genesis.nodes[0].renewable_ppm = 1_000_000;
    genesis.validators.0.iter_mut().for_each(|seat| seat.account = id_of(&operator()));
    genesis.pools.access_fund = Uftns::ZERO;
    genesis.pools.carbon_pool = Uftns::ftns(1_000);
    for parameter in [Parameter::BaseFee, Parameter::BaseFeeMax] {
        genesis.parameters.0.insert(parameter, 0);
    }
    mesh(World::of(genesis))
}

/// Opens a one-part task and returns the operation that releases its payment.
fn done(world: &mut World, from: &SecretKey, units: u64, renewable_ppm: u32) -> Operation {
    let task = Hash::of(&world.height().0.to_le_bytes());
    let most = Uftns(units * 8_000);
    let open = EscrowOpen {
        task,
        module: Hash::of(b"module"),
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: most,
        reserve_per_part: most,
        release_deadline: world.now().plus_ms(2 * DAY_MS),
        mandate: None,
    };
    let (escrow, _) = world.must(from, Operation::EscrowOpen(open));
    let fuel = units * 1_000_000;
    let report =
        TaskReport { task, fuel, price: Uftns(units * 1_000), energy_mj: 0, carbon_ug: 0, renewable_ppm, ..report(0) };
    Operation::EscrowRelease(EscrowRelease { escrow, receipt: receipt(world, report) })
}

/// Pays node 1 for `units` of work and returns the price.
fn work(world: &mut World, from: &SecretKey, units: u64, renewable_ppm: u32) -> Price {
    let release = done(world, from, units, renewable_ppm);
    match world.must(from, release).1 {
        Outcome::Executed { effect: Effect::PartReleased(PartReleased { price, .. }), .. } => price,
        other => panic!("{other:?}"),
    }
}

/// Updates the host's account with a transfer, which makes the ledger pay any pending hosting reward. Returns that
/// reward.
fn touch(world: &mut World, after_ms: u64) -> u64 {
    let to = id_of(&key(1));
    let signed = world.signed(&bob(), Operation::Transfer(Transfer { to, amount: Uftns(1), memo: String::new() }));
    let before = world.balance(&to);
    let events = world.run(after_ms, vec![signed]).1.due;
    let found = paid(&events, Contribution::Hosting);
    assert!(found.iter().all(|(id, _)| *id == to));
    let sum = found.iter().map(|(_, amount)| amount).sum();
    assert_eq!(world.balance(&to), before + 1 + sum);
    sum
}

/// Returns the expected hosting reward: (premium - maximum green discount) / 2. The numerator is what a requester would
/// lose by paying its own host.
fn brought(prices: &[Price]) -> u64 {
    prices.iter().map(|price| price.premium.0 - (price.base.0 * 15).div_ceil(100)).sum::<u64>() / 2
}

#[test]
fn host_reward_is_paid_on_next_touch() {
    let mut world = workshop();
    let host = id_of(&key(1));
    let prices = [work(&mut world, &bob(), 500, 0), work(&mut world, &bob(), 70, 1_000_000)];
    assert_eq!(touch(&mut world, 10), 0, "not before the day is over");
    let coming = query::own_pay(&world.state, &host).unwrap().work;
    assert_eq!((coming.len(), coming[0].is_over, coming[0].amount.0), (1, false, brought(&prices)));

    let (_, execution) = world.run(TO_MIDNIGHT_MS, vec![]);
    assert_eq!(paid(&execution.due, Contribution::Hosting), [], "the end of the day touches no host");
    assert!(!execution.changes.keys().any(|key| key.starts_with(b"a") && key.ends_with(&host.0)));
    // Paying for the next day's work updates the account, which triggers the pending reward. The new work counts only
    // towards the next day's reward.
    let later = work(&mut world, &bob(), 40, 0);
    let earned = query::earnings(&world.state, &host).unwrap().unwrap();
    assert_eq!(earned.hosting.0, brought(&prices));
    assert_eq!(touch(&mut world, 10), 0, "once");
    assert_eq!(touch(&mut world, DAY_MS), brought(&[later]));
}

#[test]
fn uncollected_host_reward_expires() {
    let mut world = workshop();
    world.run(TO_MIDNIGHT_MS, vec![]);
    let first = work(&mut world, &bob(), 500, 0);
    let days = |world: &mut World, days: u64| (0..days).for_each(|_| drop(world.run(DAY_MS, vec![])));
    days(&mut world, PERIODS_KEPT - 1);
    assert_eq!(touch(&mut world, DAY_MS), brought(&[first]), "on the last day");
    work(&mut world, &bob(), 500, 0);
    days(&mut world, PERIODS_KEPT);
    assert_eq!(touch(&mut world, DAY_MS), 0, "a day later");
    assert!(query::period(&world.state, world.now().0 / DAY_MS - PERIODS_KEPT - 1).unwrap().is_none());
}

#[test]
fn offender_earns_no_hosting_reward() {
    let mut world = mesh(World::new());
    work(&mut world, &bob(), 500, 0);
    let host = id_of(&key(1));
    let coming = |world: &World| query::own_pay(&world.state, &host).unwrap().work[0].amount;
    assert!(coming(&world) > Uftns::ZERO);
    offend(&mut world, 1);
    assert_eq!(coming(&world), Uftns::ZERO);
    let pay = Operation::Transfer(Transfer { to: host, amount: Uftns(1), memo: String::new() });
    let signed = world.signed(&bob(), pay);
    assert_eq!(paid(&world.run(DAY_MS, vec![signed]).1.due, Contribution::Hosting), []);
    assert_eq!(query::own_pay(&world.state, &host).unwrap().work, [], "nor later");
}

#[test]
fn selection_works_across_day_boundary() {
    let mut world = workshop();
    let release = done(&mut world, &bob(), 500, 0);
    let signed = world.signed(&bob(), release);
    let tomorrow = world.now().plus_ms(TO_MIDNIGHT_MS);
    let selection = select(&world.state, tomorrow, vec![signed.clone()], &Zip215).unwrap();
    assert_eq!(selection.included, std::slice::from_ref(&signed));
    assert!(world.run(TO_MIDNIGHT_MS, vec![signed]).1.outcomes[0].is_executed());
    assert!(touch(&mut world, DAY_MS) > 0);
}

/// An attacker pays itself for work, then recovers the premium through an account on the access list. Only the first
/// cycle earns a full reward.
#[test]
fn cycling_access_fund_is_rewarded_once() {
    let mut world = workshop();
    world.run(TO_MIDNIGHT_MS, vec![]);
    let mut earned = Vec::new();
    for _ in 0..4 {
        let premium = work(&mut world, &bob(), 300, 0).premium;
        earned.push(touch(&mut world, DAY_MS));
        let mut taken = 0;
        while taken < premium.0 {
            taken += work(&mut world, &alice(), 300, 0).discount.0;
        }
        assert_eq!(query::totals(&world.state).unwrap().access_fund, Uftns::ZERO);
        world.run(DAY_MS, vec![]);
    }
    assert!(earned[0] > 0);
    // Only growth of the access fund above its previous peak is rewarded. The recorded peak decays slowly, so a later
    // cycle earns at most 1/90 of the first cycle's reward.
    assert!(earned[1..].iter().all(|later| later * PERIODS_KEPT <= earned[0]), "{earned:?}");
}

/// An attacker cycles premiums through the access fund. Each cycle pays in slightly more than the previous one and
/// withdraws the amount at once.
#[test]
fn growing_cycles_earn_only_their_increments() {
    const STEPS: u64 = 8;
    let mut world = workshop();
    world.run(TO_MIDNIGHT_MS, vec![]);
    let (mut earned, mut highest) = (0, 0);
    for step in 1..=STEPS {
        let price = work(&mut world, &bob(), 100 * step, 0);
        highest = brought(&[price]);
        earned += touch(&mut world, DAY_MS);
        let mut taken = 0;
        while taken < price.premium.0 {
            taken += work(&mut world, &alice(), 100 * step, 0).discount.0;
        }
    }
    // Allow for rounding, which happens once per paid part.
    assert!(earned > 0 && earned <= highest + STEPS, "{earned}, and the highest step alone brings {highest}");
}

#[test]
fn emission_never_exceeds_supply_cap() {
    let mut genesis = common::genesis();
    let minted = query::totals(&World::of(genesis.clone()).state).unwrap().minted;
    genesis.supply_cap = Uftns(minted.0 + seat(TO_MIDNIGHT_MS - 1) + 5);
    let mut world = World::of(genesis);
    world.run(TO_MIDNIGHT_MS - 1, vec![]);
    let paid: Vec<u64> = validators_paid(&mut world, 1).into_iter().map(|(_, amount)| amount).collect();
    assert_eq!(paid, [seat(TO_MIDNIGHT_MS - 1), 5]);
    let totals = query::totals(&world.state).unwrap();
    assert_eq!(totals.minted, totals.supply_cap);
}

proptest! {
    #[test]
    fn host_rewards_are_bounded_by_share_and_weight(
        emission in any::<u64>(), in_fund in any::<u64>(), most in any::<u64>(), discounted in any::<u64>(),
        weights in proptest::collection::vec(0..u64::MAX / 20, 1..20)
    ) {
        let weight = Uftns(weights.iter().sum());
        let premium = Uftns(weight.0.saturating_add(discounted));
        let (in_fund, most_in_fund) = (Uftns(in_fund), Uftns(most));
        let record = PeriodRecord { emission: Uftns(emission), weight, premium, in_fund, most_in_fund };
        let mut sum = 0_u128;
        for weight in weights {
            let pay = record.hosting_pay(Uftns(weight)).0;
            prop_assert!(pay <= weight / 2);
            sum += u128::from(pay);
        }
        prop_assert!(sum * 10 <= u128::from(emission));
        prop_assert!(sum * 2 <= u128::from(in_fund.0.saturating_sub(most_in_fund.0)));
    }

    #[test]
    fn seat_rewards_never_exceed_share(
        emission in any::<u64>(), seats in 1..100_usize, ends in proptest::collection::vec(0..=DAY_MS, 1..8)
    ) {
        let record = PeriodRecord { emission: Uftns(emission), ..PeriodRecord::default() };
        let mut ends = ends;
        ends.sort_unstable();
        let mut since = 0;
        let mut sum = 0_u128;
        for end in ends {
            sum += u128::from(record.validator_reward(end - since, seats).0) * seats as u128;
            since = end;
        }
        prop_assert!(sum * 10 <= u128::from(emission));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    /// Self-dealing always loses money, even if the attacker controls any number of requester and worker accounts.
    #[test]
    fn self_dealing_is_never_profitable(
        parts in proptest::collection::vec((1..5_000_u64, 0..=1_000_000_u32, 0..3_u8), 1..8)
    ) {
        let mut world = workshop();
        let own = [id_of(&bob()), id_of(&key(1)), id_of(&key(2))];
        let wealth = |world: &World| own.iter().map(|id| world.balance(id)).sum::<u64>();
        let before = wealth(&world);
        for (units, renewable_ppm, from) in parts {
            let from = if from == 0 { key(2) } else { bob() };
            work(&mut world, &from, units, renewable_ppm);
            if from.public() == key(2).public() {
                touch(&mut world, DAY_MS);
            }
        }
        touch(&mut world, DAY_MS);
        prop_assert!(wealth(&world) < before);
    }
}
