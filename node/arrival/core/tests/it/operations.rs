//! Tests of cascades, agreement and sampling.

use mesh30k_arrival_core::event::{
    Agreement, CLASSES, Cascade, CascadeForm, CascadeNext, ClassSet, Reach, sample,
};
use mesh30k_ledger::types::{AgentClass, AgentId};
use proptest::prelude::*;

#[test]
fn priority_cascade_continues_after_missed_threshold() {
    let mut cascade = Cascade::new(CascadeForm::PriorityFirst, ClassSet::ALL);
    let mut order = Vec::new();
    while let CascadeNext::Next(step) = cascade.current() {
        let class = CLASSES
            .into_iter()
            .find(|c| step.classes.contains(*c))
            .unwrap();
        order.push((class, step.threshold_ppm));
        assert_eq!(step.reach, Reach::Agents);
        cascade.on_result(100, if class == AgentClass::C { 97 } else { 99 });
    }
    let want = [
        (AgentClass::D, 990_000),
        (AgentClass::C, 980_000),
        (AgentClass::B, 950_000),
        (AgentClass::A, 900_000),
        (AgentClass::E, 850_000),
    ];
    assert_eq!(order, want);
    assert_eq!(cascade.current(), CascadeNext::Done);
    assert_eq!(
        cascade
            .results()
            .iter()
            .map(|r| r.reached)
            .collect::<Vec<_>>(),
        [true, false, true, true, true]
    );
}

#[test]
fn only_wave_stops_at_unconfirmed_level() {
    let mut wave = Cascade::new(CascadeForm::Wave, ClassSet::MACHINES);
    let reach = |onward| match onward {
        CascadeNext::Next(step) => step.reach,
        other => panic!("{other:?}"),
    };
    assert_eq!(reach(wave.current()), Reach::Sectors);
    assert_eq!(reach(wave.on_result(100, 98)), Reach::Clusters);
    assert_eq!(wave.clone().on_result(100, 97), CascadeNext::Stopped);
    assert_eq!(reach(wave.on_result(100, 100)), Reach::Agents);
    assert_eq!(
        wave.on_result(100, 97),
        CascadeNext::Stopped,
        "the last level is checked too"
    );
    assert_eq!(
        wave.on_result(100, 100),
        CascadeNext::Stopped,
        "nothing more is counted"
    );
    assert_eq!(wave.results().len(), 3);
    let mut parallel = Cascade::new(CascadeForm::Parallel, ClassSet::MACHINES);
    assert_eq!(parallel.on_result(100, 97), CascadeNext::Done);
    assert!(parallel.results()[0].reached, "0.90 is enough");
    let mut torn = Cascade::new(CascadeForm::Parallel, ClassSet::MACHINES);
    torn.on_result(100, 89);
    assert!(!torn.results()[0].reached && torn.results()[0].ready_ppm == 890_000);
}

#[test]
fn agreement_reports_majority_and_silent_agents() {
    let said = |rows: &[(&str, u64)]| {
        rows.iter()
            .map(|(a, n)| ((*a).to_owned(), *n))
            .collect::<Vec<_>>()
    };
    let torn = Agreement::of(&said(&[("x", 2), ("y", 6)]), 10);
    assert_eq!(
        (
            torn.majority.as_deref(),
            torn.agreeing,
            torn.differing,
            torn.silent
        ),
        (Some("y"), 6, 2, 2)
    );
    assert_eq!(torn.divergence_ppm, 250_000);
    let even = Agreement::of(&said(&[("b", 3), ("a", 3)]), 6);
    assert_eq!(
        even.majority.as_deref(),
        Some("a"),
        "a tie goes to the answer that sorts first"
    );
    assert_eq!(
        Agreement::of(&[], 7),
        Agreement {
            silent: 7,
            ..Agreement::default()
        }
    );
}

proptest! {
    #[test]
    fn sample_is_deterministic_subset_of_requested_size(
        ids in proptest::collection::btree_set(0u64..50_000, 0..300), count in 0usize..400, seed in any::<u64>(),
    ) {
        let agents: Vec<AgentId> = ids.iter().copied().map(AgentId).collect();
        let drawn = sample(agents.iter().copied(), count, seed);
        prop_assert_eq!(drawn.len(), count.min(agents.len()));
        prop_assert!(drawn.is_sorted() && drawn.iter().all(|agent| ids.contains(&agent.0)));
        prop_assert_eq!(&drawn, &sample(agents.iter().rev().copied(), count, seed), "input order does not matter");
    }
}

#[test]
fn sampling_is_uniform() {
    let mut hits = [0_u32; 40];
    for seed in 0..4_000 {
        for agent in sample((0..40).map(AgentId), 10, seed) {
            hits[agent.0 as usize] += 1;
        }
    }
    // Each count has mean 1,000 and standard deviation 27. The range allows about six standard
    // deviations.
    assert!(hits.iter().all(|n| (840..1_160).contains(n)), "{hits:?}");
}
