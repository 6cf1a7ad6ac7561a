//! Deterministic simulation of openraft. A seed controls delays, message loss, partitions and
//! crashes. A crash can lose unsynced writes.
//!
//! `MESH30K_SIM_SEEDS` sets the number of seeds per test (default 4), and `MESH30K_SIM_FIRST_SEED`
//! sets the first seed. The panic message includes the failing seed.

pub(crate) mod cluster;
pub(crate) mod disk;
#[allow(
    dead_code,
    reason = "shared with node/chain/core/tests/it/faults, which use more of it"
)]
pub(crate) mod net;
mod scenario;

use cluster::Faults;
use scenario::{Outcome, Plan, run};

use crate::raft::recorder::Keeps;

pub(crate) fn seeds() -> std::ops::Range<u64> {
    let number =
        |name: &str, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("MESH30K_SIM_FIRST_SEED", 1);
    first..first + number("MESH30K_SIM_SEEDS", 4)
}

/// Runs every seed twice. Checks the invariants, and checks that both runs produce the same trace.
fn explore(plan: impl Fn(u64) -> Plan) {
    let mut total = Outcome::default();
    for seed in seeds() {
        let first = run(seed, &plan(seed));
        let second = run(seed, &plan(seed));
        assert_eq!(first, second, "seed {seed} is not deterministic");
        assert!(first.acknowledged > 0, "seed {seed} ordered nothing");
        eprintln!("seed {seed}: {first:?}");
        total.add(&first);
    }
    // Ensure that faults actually occurred.
    assert!(
        total.crashes > 0 && total.elections > seeds().count() as u64,
        "{total:?}"
    );
}

#[test]
fn four_synced_members_survive_power_cuts() {
    explore(|seed| Plan {
        members: 4,
        faults: Faults::PowerCut,
        keeps: Keeps::State {
            lag: (seed % 4) as usize,
        },
    });
}

#[test]
fn three_synced_members_without_stored_state_survive_power_cuts() {
    explore(|_| Plan {
        members: 3,
        faults: Faults::PowerCut,
        keeps: Keeps::Nothing,
    });
}

#[test]
fn three_unsynced_members_survive_killed_processes() {
    explore(|_| Plan {
        members: 3,
        faults: Faults::Kill,
        keeps: Keeps::State { lag: 1 },
    });
}

/// Tests the invariant checks themselves. The group is configured to acknowledge entries before
/// fsync, and the checks must detect the resulting data loss within a few simulated power cuts.
#[test]
fn checks_detect_acknowledgement_before_fsync() {
    let plan = Plan {
        members: 3,
        faults: Faults::PowerCutUnsynced,
        keeps: Keeps::State { lag: 1 },
    };
    let caught = (1..20).any(|seed| std::panic::catch_unwind(|| run(seed, &plan)).is_err());
    assert!(caught, "no seed lost anything");
}
