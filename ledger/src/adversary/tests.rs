//! The search finds an attack whenever a defence is off, and none otherwise.

use std::sync::Arc;

use serde_json::json;

use super::generate::table;
use super::scenario::{Step, party, release, release_calls, step};
use super::score::{Books, Objective, Score};
use super::search::Search;
use super::world::World;
use crate::defence::{Defence, OFF};
use crate::features::escrow::MAX_RECEIPT_RUNS;
use crate::query;
use crate::types::Uftns;

/// Each defence, and what the coalition can achieve without it.
const ATTACKS: [(Defence, Objective); 11] = [
    (Defence::CreditCap, Objective::Gain),
    (Defence::ReviewerMajority, Objective::Gain),
    (Defence::ListingPerSeller, Objective::Gain),
    (Defence::ListingPerSeller, Objective::Loss),
    (Defence::RatingWeight, Objective::Rank),
    (Defence::AttestedPurpose, Objective::Priority),
    (Defence::ProofQuorum, Objective::Gain),
    (Defence::FreeContent, Objective::Gain),
    (Defence::HostPaysRoyalty, Objective::Gain),
    (Defence::IntensityMajority, Objective::Falsehood),
    (Defence::EmergencyMajority, Objective::Falsehood),
];

/// The operations that the coalition lacks the power to execute. They need an office, a validator's
/// signature, a passed proposal or a private mesh.
const FORBIDDEN: &str = "freeze thaw cancel_award cancel_proposal enact_proposal signal_version \
    prove_equivocation report_canary create_invitation revoke_invitation admit_member \
    remove_member seat_validators record_free_work report_lost_sector signal_ready give_up_seat";

/// The limit for a search that must succeed.
const MAX_SEQUENCES: u64 = 100_000;

fn rediscover(seed: u64) {
    for (defence, objective) in ATTACKS {
        OFF.set(Some(defence));
        let mut search = Search::new(seed, &[objective]);
        let attack = search
            .run(MAX_SEQUENCES)
            .unwrap_or_else(|| panic!("seed {seed} finds no attack without {defence:?}"));
        println!(
            "Without {defence:?}, seed {seed} takes {} sequences. {attack}",
            search.sequences
        );
    }
}

/// Searches with all defences on, for at least `sequences` and until it has executed every
/// operation that it may.
fn find_nothing(seed: u64, sequences: u64) {
    let mut search = Search::new(seed, &Objective::ALL);
    let surprises = |search: &Search| {
        let is_expected = |kind: &str| {
            let is_forbidden = FORBIDDEN.split(' ').any(|forbidden| forbidden == kind);
            search
                .counts
                .get(kind)
                .is_some_and(|count| (count.executed == 0) == is_forbidden)
        };
        table()
            .map(|(kind, _)| kind)
            .filter(|kind| !is_expected(kind))
            .collect::<Vec<_>>()
    };
    while search.sequences < sequences
        || (search.sequences < MAX_SEQUENCES && !surprises(&search).is_empty())
    {
        if let Some(attack) = search.run(search.sequences + sequences / 10) {
            panic!(
                "seed {seed} finds an attack after {} sequences. {attack}",
                search.sequences
            );
        }
        let Search {
            sequences,
            actions,
            counts,
            ..
        } = &search;
        let (executed, rejected) = counts
            .values()
            .fold((0, 0), |sum, it| (sum.0 + it.executed, sum.1 + it.rejected));
        println!(
            "no attack in {sequences} sequences of {actions} actions; {executed} executed, \
             {rejected} rejected"
        );
    }
    for (kind, count) in &search.counts {
        println!("{kind:24}{count:?}");
    }
    assert_eq!(
        surprises(&search),
        [""; 0],
        "teach `of_type` to generate these operations, or correct `FORBIDDEN`"
    );
}

#[test]
fn script_runs_while_the_coalition_is_idle() {
    let mut world = World::new();
    while let Some(rejections) = world.wait() {
        assert_eq!(rejections, []);
    }
}

/// Sends a step. A rejected step has no effect.
fn send(world: &mut World, step: &Arc<Step>) {
    if let Ok(attempt) = world.attempt(step).unwrap() {
        world.act(step, attempt);
    }
}

fn score(world: &World, idle: &World) -> Score {
    Books::of(world).unwrap().against(&Books::of(idle).unwrap())
}

/// Returns what a host has earned since the first scene. No objective may be met.
fn earnings(world: &World, host: &str) -> Uftns {
    let idle = World::new();
    let score = score(world, &idle);
    assert!(
        !Objective::ALL
            .into_iter()
            .any(|objective| score.meets(objective)),
        "{score:?}"
    );
    let balance = |world: &World| {
        query::account(&world.state, &party(host).account)
            .unwrap()
            .unwrap()
            .balance
    };
    Uftns(balance(world).0 - balance(&idle).0)
}

#[test]
fn coalition_host_earns_its_price_for_any_number_of_runs() {
    for runs in [1, 2, MAX_RECEIPT_RUNS] {
        let mut offer = release("@green", "$wanted");
        Arc::make_mut(&mut offer).op["escrow_release"]["receipt"]["report"]["runs"] = runs.into();

        let mut world = World::new();
        send(&mut world, &offer);
        assert_eq!(earnings(&world, "@green"), Uftns::ftns(10), "{runs} runs");
    }
}

#[test]
fn naming_its_own_model_pays_a_host_only_if_the_requester_pays_the_royalty() {
    for off in [None, Some(Defence::HostPaysRoyalty)] {
        OFF.set(off);
        let mut world = World::new();
        send(&mut world, &release_calls("@green", "$wanted", "$tuned"));

        let score = score(&world, &World::new());
        assert_eq!(score.meets(Objective::Gain), off.is_some(), "{score:?}");
    }
}

#[test]
fn calls_to_an_honest_hosts_model_harm_nobody() {
    for (model, ftns) in [("$model", 8), ("$tuned", 10)] {
        let mut world = World::new();
        send(&mut world, &release_calls("@grey", "$order", model));
        assert_eq!(earnings(&world, "@host"), Uftns::ftns(ftns), "{model}");
    }
}

#[test]
fn honest_host_is_paid_although_its_requester_cancels() {
    let mut world = World::new();
    send(&mut world, &release("@grey", "$order"));
    send(
        &mut world,
        &step("@grey", "", json!({"escrow_cancel": {"escrow": "$order"}})),
    );
    assert_eq!(earnings(&world, "@host"), Uftns::ftns(10));
}

#[test]
fn accusing_an_honest_host_pays_only_without_the_quorum() {
    let order = release("@grey", "$order");
    let receipt = &order.op["escrow_release"]["receipt"];
    let proof = json!({"prove_false_receipt": {"receipt": receipt, "attestations": []}});
    let accusation = step("@grey", "", proof);

    for off in [None, Some(Defence::ProofQuorum)] {
        OFF.set(off);
        let mut world = World::new();
        send(&mut world, &order);
        send(&mut world, &accusation);

        let score = score(&world, &World::new());
        assert_eq!(score.meets(Objective::Gain), off.is_some(), "{score:?}");
    }
}

/// Returns the world after the first scene, in which `voter` has also attested period 0.
fn attested_early(voter: &str) -> World {
    let heads = json!({"registry_root": "$root", "conflicts_head": "$root"});
    let attest = json!({"attest_sector": {"sector": 0, "period": 0, "heads": heads, "away": []}});
    let mut world = World::new();
    send(&mut world, &step(voter, "", attest));
    world
}

/// Seed 2 found the sequence of `@reviewer1`. The attestation of `@green` makes the ledger reject
/// its scripted one.
#[test]
fn early_attestation_costs_its_fee_and_harms_nobody() {
    let balance = |world: &World| {
        query::account(&world.state, &party("@val1").account)
            .unwrap()
            .unwrap()
            .balance
    };
    for voter in ["@reviewer1", "@green"] {
        let mut world = attested_early(voter);
        let mut idle = World::new();
        while world.wait().is_some() {
            idle.wait().unwrap();
            let score = score(&world, &idle);
            assert!(
                !Objective::ALL
                    .into_iter()
                    .any(|objective| score.meets(objective)),
                "{voter}: {score:?}"
            );
            // The fee is 30 uFTNS, and the proposer gets half.
            assert_eq!(score.gain, -30, "{voter}");
            assert_eq!(balance(&world).0, balance(&idle).0 + 15, "{voter}");
        }
    }
}

#[test]
fn last_voter_to_attest_period_zero_keeps_its_seat() {
    let mut world = attested_early("@reviewer1");
    assert_eq!(world.wait(), Some(Vec::new()));
}

#[test]
#[ignore = "takes minutes"]
fn soak_rediscovers_with_ten_seeds() {
    for seed in 1..=10 {
        rediscover(seed);
    }
}

/// `ADVERSARY_SEQUENCES` and `ADVERSARY_SEED` change the run.
#[test]
#[ignore = "takes minutes"]
fn soak_finds_no_attack_in_a_million_sequences() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    find_nothing(
        setting("ADVERSARY_SEED", 2),
        setting("ADVERSARY_SEQUENCES", 1_000_000),
    );
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "is slow: make test-all"]
    fn rediscovers_an_attack_without_each_defence() {
        rediscover(1);
    }

    #[test]
    #[ignore = "is slow: make test-all"]
    fn finds_no_attack_with_all_defences() {
        find_nothing(1, 10_000);
    }
}
