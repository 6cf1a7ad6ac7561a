use std::collections::VecDeque;

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::AddressPrefix;

use super::desk::{Declined, SponsorDesk, Terms};

const VALIDATORS: usize = 4;
const HOUR_MS: u64 = 3_600_000;
/// A try on a small machine, ms.
const TRY_MS: u64 = 40;

fn terms() -> Terms {
    let of = |parameter: Parameter| parameter.default_value();
    Terms::new(of(Parameter::RegistrationTries), of(Parameter::RegistrationsPerPrefix), VALIDATORS)
}

/// What a newcomer needs from `now` on until a validator takes it, ms, on a small machine that asks one validator after the other.
fn newcomer(desks: &mut [SponsorDesk], now: TimeMs, prefix: AddressPrefix) -> u64 {
    let (mut spent_ms, mut tries) = (0, terms().tries);
    for turn in 0.. {
        spent_ms += tries * TRY_MS;
        match desks[turn % VALIDATORS].take(now.plus_ms(spent_ms), prefix, tries, terms()) {
            Ok(()) => break,
            Err(Declined::Harder { tries: needed }) => tries = needed,
            Err(declined) => panic!("{declined}"),
        }
    }
    spent_ms
}

#[test]
fn ten_thousand_keys_of_one_address_get_a_hundred_places_and_delay_nobody() {
    let mut desks: Vec<SponsorDesk> = (0..VALIDATORS).map(|_| SponsorDesk::default()).collect();
    let (flood, home) = (AddressPrefix::V4([192, 0, 2]), AddressPrefix::V4([198, 51, 100]));
    let at_rest = terms().tries * TRY_MS;
    let mut taken = VecDeque::new();
    // Each key asks every validator, with more work done than anybody asks for.
    for nth in 0..10_000_u64 {
        let now = TimeMs(nth * 2 * HOUR_MS / 10_000);
        for desk in &mut desks {
            match desk.take(now, flood, 1 << 20, terms()) {
                Ok(()) => {
                    desk.on_sponsored(now);
                    taken.push_back(now);
                }
                Err(declined) => assert!(matches!(declined, Declined::Prefix { limit: 25, .. }), "{declined}"),
            }
        }
        while taken.front().is_some_and(|at| now.since_ms(*at) >= HOUR_MS) {
            taken.pop_front();
        }
        assert!(taken.len() <= 100, "{} in an hour", taken.len());
        if nth % 997 == 1 {
            let spent_ms = newcomer(&mut desks, now, home);
            assert!(spent_ms <= at_rest + 60_000, "{spent_ms} ms");
        }
    }
    assert_eq!(taken.len(), 100, "all of them were used");
}

#[test]
fn a_flood_from_everywhere_makes_it_harder_by_so_much_and_no_more() {
    let mut desks: Vec<SponsorDesk> = (0..VALIDATORS).map(|_| SponsorDesk::default()).collect();
    let home = AddressPrefix::V6([0x20, 0x01, 0x0d, 0xb8, 0, 7]);
    assert_eq!(newcomer(&mut desks, TimeMs(0), home), terms().tries * TRY_MS, "nothing at rest");
    for nth in 0..100_000_u32 {
        let [a, b, c, d] = nth.to_be_bytes();
        let desk = &mut desks[nth as usize % VALIDATORS];
        assert!(
            desk.take(TimeMs(1_000 + u64::from(nth)), AddressPrefix::V6([a, b, c, d, 0, 0]), 1 << 20, terms()).is_ok()
        );
        desk.on_sponsored(TimeMs(1_000 + u64::from(nth)));
    }
    let spent_ms = newcomer(&mut desks, TimeMs(101_000), home);
    assert!((5_000..60_000).contains(&spent_ms), "{spent_ms} ms");
    assert_eq!(
        newcomer(&mut desks, TimeMs(101_000 + 60_000), home),
        terms().tries * TRY_MS,
        "a minute later all is quiet"
    );
}

#[test]
fn where_the_ledger_asks_for_nothing_everybody_is_taken() {
    let (mut desk, local) = (SponsorDesk::default(), AddressPrefix::V4([127, 0, 0]));
    assert!((0..5_000).all(|_| desk.take(TimeMs(0), local, 0, Terms::new(0, 0, VALIDATORS)).is_ok()));
    assert_eq!(Terms::new(0, 100, 300).per_prefix, 1, "a limit never turns into none");
}

#[test]
fn work_that_is_only_claimed_makes_it_harder_for_nobody() {
    let mut desk = SponsorDesk::default();
    for range in 0..200 {
        assert_eq!(desk.take(TimeMs(0), AddressPrefix::V4([10, 0, range]), u64::MAX, terms()), Ok(()));
    }
    assert_eq!(desk.take(TimeMs(0), AddressPrefix::V4([192, 0, 2]), terms().tries, terms()), Ok(()));
}
