use std::collections::VecDeque;

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AccountId, TimeMs};
use mesh30k_p2p::AddressPrefix;

use super::{Declined, SponsorLimits, SponsorRateLimiter};

const ACCOUNT: AccountId = AccountId([1; 20]);
const VALIDATORS: usize = 4;
const HOUR_MS: u64 = 3_600_000;
/// Duration of one puzzle attempt on a small machine, in ms.
const TRY_MS: u64 = 40;

fn terms() -> SponsorLimits {
    let of = |parameter: Parameter| parameter.default_value();
    SponsorLimits::new(
        of(Parameter::RegistrationTries),
        of(Parameter::RegistrationsPerPrefix),
        VALIDATORS,
    )
}

/// Returns the time in ms until a joining node on a small machine is admitted, asking the
/// validators in turn.
fn newcomer(limiters: &mut [SponsorRateLimiter], now: TimeMs, prefix: AddressPrefix) -> u64 {
    let mut spent_ms = 0;
    let mut tries = terms().tries;
    for turn in 0.. {
        spent_ms += tries * TRY_MS;
        match limiters[turn % VALIDATORS].take(now.plus_ms(spent_ms), prefix, tries, terms()) {
            Ok(()) => break,
            Err(Declined::MoreWorkRequired { tries: needed }) => tries = needed,
            Err(declined) => panic!("{declined}"),
        }
    }
    spent_ms
}

#[test]
fn sybil_flood_from_one_prefix_is_rate_limited() {
    let mut limiters: Vec<SponsorRateLimiter> = (0..VALIDATORS)
        .map(|_| SponsorRateLimiter::default())
        .collect();
    let flood = AddressPrefix::V4([192, 0, 2]);
    let home = AddressPrefix::V4([198, 51, 100]);
    let at_rest = terms().tries * TRY_MS;
    let mut taken = VecDeque::new();
    // Each Sybil identity asks every validator and claims more work than required.
    for nth in 0..10_000_u64 {
        let now = TimeMs(nth * 2 * HOUR_MS / 10_000);
        for limiter in &mut limiters {
            match limiter.take(now, flood, 1 << 20, terms()) {
                Ok(()) => {
                    limiter.on_sponsored(now, (ACCOUNT, nth));
                    taken.push_back(now);
                }
                Err(declined) => assert!(
                    matches!(declined, Declined::Prefix { limit: 25, .. }),
                    "{declined}"
                ),
            }
        }
        while taken.front().is_some_and(|at| now.since_ms(*at) >= HOUR_MS) {
            taken.pop_front();
        }
        assert!(taken.len() <= 100, "{} in an hour", taken.len());
        if nth % 997 == 1 {
            let spent_ms = newcomer(&mut limiters, now, home);
            assert!(spent_ms <= at_rest + 60_000, "{spent_ms} ms");
        }
    }
    assert_eq!(taken.len(), 100, "all of them were used");
}

#[test]
fn distributed_flood_raises_difficulty_up_to_limit() {
    let mut limiters: Vec<SponsorRateLimiter> = (0..VALIDATORS)
        .map(|_| SponsorRateLimiter::default())
        .collect();
    let home = AddressPrefix::V6([0x20, 0x01, 0x0d, 0xb8, 0, 7]);
    assert_eq!(
        newcomer(&mut limiters, TimeMs(0), home),
        terms().tries * TRY_MS,
        "nothing at rest"
    );
    for nth in 0..100_000_u32 {
        let [a, b, c, d] = nth.to_be_bytes();
        let limiter = &mut limiters[nth as usize % VALIDATORS];
        assert!(
            limiter
                .take(
                    TimeMs(1_000 + u64::from(nth)),
                    AddressPrefix::V6([a, b, c, d, 0, 0]),
                    1 << 20,
                    terms()
                )
                .is_ok()
        );
        limiter.on_sponsored(TimeMs(1_000 + u64::from(nth)), (ACCOUNT, nth.into()));
    }
    let spent_ms = newcomer(&mut limiters, TimeMs(101_000), home);
    assert!((5_000..60_000).contains(&spent_ms), "{spent_ms} ms");
    assert_eq!(
        newcomer(&mut limiters, TimeMs(101_000 + 60_000), home),
        terms().tries * TRY_MS,
        "a minute later all is quiet"
    );
}

#[test]
fn zero_parameters_disable_limits() {
    let mut limiter = SponsorRateLimiter::default();
    let local = AddressPrefix::V4([127, 0, 0]);
    assert!((0..5_000).all(|_| {
        limiter
            .take(TimeMs(0), local, 0, SponsorLimits::new(0, 0, VALIDATORS))
            .is_ok()
    }));
    assert_eq!(
        SponsorLimits::new(0, 100, 300).per_prefix,
        1,
        "a limit never turns into none"
    );
}

#[test]
fn unverified_work_does_not_raise_difficulty() {
    let mut limiter = SponsorRateLimiter::default();
    for range in 0..200 {
        assert_eq!(
            limiter.take(
                TimeMs(0),
                AddressPrefix::V4([10, 0, range]),
                u64::MAX,
                terms()
            ),
            Ok(())
        );
    }
    assert_eq!(
        limiter.take(
            TimeMs(0),
            AddressPrefix::V4([192, 0, 2]),
            terms().tries,
            terms()
        ),
        Ok(())
    );
}

#[test]
fn surge_of_registrations_stays_within_ledger_limit() {
    let mut limiter = SponsorRateLimiter::default();
    let limit = Parameter::SponsoredPerMinute.default_value();
    let mut included_ms = Vec::new();
    // Twenty requests a second for five minutes. A block includes each granted one up to 4 s later.
    for nth in 0..6_000 {
        let now = TimeMs(nth * 50);
        if limiter
            .submit_within_quota(now, limit, (ACCOUNT, nth), || Ok::<(), ()>(()))
            .is_ok()
        {
            included_ms.push(now.0 + nth * 7_919 % 4_000);
        }
    }
    assert_eq!(included_ms.len() as u64, 5 * limit);
    for start_ms in &included_ms {
        let in_window = included_ms
            .iter()
            .filter(|at_ms| (*start_ms..start_ms + 60_000).contains(*at_ms));
        assert!(
            in_window.count() as u64 <= limit,
            "the ledger rejects one in the minute after {start_ms} ms"
        );
    }
}

#[test]
fn replayed_and_failed_requests_do_not_use_up_quota() {
    let mut limiter = SponsorRateLimiter::default();
    let mut submit = |nonce, result: Result<(), ()>| {
        limiter.submit_within_quota(TimeMs(0), 2, (ACCOUNT, nonce), || result)
    };
    for nonce in 1..500 {
        assert_eq!(submit(0, Ok(())), Ok(Ok(())));
        assert_eq!(submit(nonce, Err(())), Ok(Err(())));
    }
    assert_eq!(submit(1, Ok(())), Ok(Ok(())));
    assert_eq!(submit(2, Ok(())), Err(Declined::Quota { limit: 2 }));
}
