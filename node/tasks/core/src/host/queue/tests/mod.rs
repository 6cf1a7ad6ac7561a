//! Tests of the queue in virtual time.

mod displacement;
mod everyday;
mod models;
mod simulation;
mod waiters;

use std::collections::BTreeSet;
use std::iter::from_fn;

use mesh30k_ledger::types::{NodeId, Purpose};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const MACHINE: Capacity = Capacity {
    cpus: 8,
    memory_bytes: 16,
    gpus: 1,
};
const PRIORITY: SchedulingPriority = SchedulingPriority {
    purpose: Purpose::GeneralResearch,
    access: false,
    vulnerable: false,
    emergency: false,
    renewable_ppm: 0,
};

fn claim(person: u32, cpus: u32) -> Claim {
    let needs = Capacity {
        cpus,
        memory_bytes: 1,
        gpus: 0,
    };
    Claim {
        person: NodeId(person.into()).into(),
        priority: PRIORITY,
        needs,
        gpu_share_bytes: None,
        is_foreign: true,
        giving_way: GivingWay::Never,
    }
}

fn whole_machine(purpose: Purpose) -> Claim {
    let mut claim = claim(1, MACHINE.cpus);
    claim.priority.purpose = purpose;
    claim
}

fn queue(waiting_max: usize) -> Queue {
    Queue::new(MACHINE, MACHINE, waiting_max)
}

fn admitted(queue: &mut Queue, now_ms: u64) -> Vec<Ticket> {
    from_fn(|| queue.admit(now_ms)).collect()
}

fn run_next(queue: &mut Queue, now_ms: u64) -> Option<Ticket> {
    queue
        .admit(now_ms)
        .inspect(|ticket| queue.leave(*ticket, now_ms))
}

/// Runs an endless backlog of each claim, whose jobs take about the given time. Returns each
/// backlog's start times.
fn simulate(backlogs: &[(Claim, u64)], until_ms: u64) -> Vec<Vec<u64>> {
    let mut host = everyday::Host::after(0, backlogs);
    host.run_for(until_ms);
    host.starts_ms
}

#[test]
fn waiting_time_grows_only_while_the_host_is_full_or_work_waits() {
    let figures = |queue: &Queue, now_ms| {
        let load = queue.load(true, now_ms);
        (load.running, load.queued, load.wait_ms)
    };
    let mut queue = queue(8);
    let first = queue.enter(claim(1, 4), 0);
    admitted(&mut queue, 0);
    assert_eq!(figures(&queue, 1_000), (1, 0, 0));

    let second = queue.enter(claim(1, 4), 1_000);
    admitted(&mut queue, 1_000);
    assert_eq!(figures(&queue, 3_000), (2, 0, 2_000));

    let reserved = queue.reserve(claim(2, 8), 3_000);
    queue.leave(first, 4_000);
    assert_eq!(figures(&queue, 9_000), (1, 1, 6_000));

    queue.leave(second, 9_000);
    queue.leave(reserved, 9_000);
    assert_eq!(figures(&queue, 99_000), (0, 0, 0));
}

#[test]
fn highest_priority_runs_first_then_fifo() {
    let mut queue = queue(8);
    let purposes = [
        Purpose::Luxury,
        Purpose::GeneralResearch,
        Purpose::GeneralResearch,
        Purpose::ClimateAdaptation,
    ];
    let [luxury, first, second, adaptation] =
        purposes.map(|purpose| queue.enter(whole_machine(purpose), 0));
    assert_eq!(
        from_fn(|| run_next(&mut queue, 10)).collect::<Vec<_>>(),
        [adaptation, first, second, luxury]
    );
}

#[test]
fn priority_lasts_for_long_jobs_and_only_the_lowest_purposes_starve() {
    for length_ms in [1_000, 3_600_000] {
        let purposes = [
            Purpose::Luxury,
            Purpose::GeneralResearch,
            Purpose::DisasterResponse,
        ];
        let backlogs = purposes.map(|purpose| (whole_machine(purpose), length_ms));
        let starts = simulate(&backlogs, 100 * length_ms);

        let counts: Vec<_> = starts.iter().map(Vec::len).collect();
        assert!(
            counts[0] == 0 && (10..=20).contains(&counts[1]),
            "{length_ms} ms: {counts:?}"
        );
    }
}

#[test]
fn full_queue_evicts_the_lowest_priority_of_the_largest_person() {
    let mut queue = queue(2);
    let [oldest, later, newest] = [(); 3].map(|()| queue.enter(whole_machine(Purpose::Luxury), 0));
    assert_eq!([queue.evict(), queue.evict()], [Some(newest), None]);
    queue.enter(whole_machine(Purpose::Education), 0);
    assert_eq!(queue.evict(), Some(later));
    queue.enter(
        Claim {
            person: NodeId(2).into(),
            ..whole_machine(Purpose::ProofOfWork)
        },
        0,
    );
    assert_eq!(queue.evict(), Some(oldest));
}

#[test]
fn held_memory_delays_a_job_and_is_never_overcommitted() {
    let mut queue = queue(1);
    let model = Claim {
        needs: Capacity { cpus: 0, ..MACHINE },
        ..claim(1, 0)
    };
    let held = queue.enter_model(model, 0);
    assert_eq!(admitted(&mut queue, 0), [held]);
    let job = queue.enter(claim(2, 1), 0);
    assert_eq!(queue.admit(0), None);
    queue.enter_model(model, 0);
    assert_eq!(queue.admit(0), None);
    queue.leave(held, 0);
    assert_eq!(admitted(&mut queue, 0), [job]);
}

#[test]
fn held_resources_are_awaited_only_by_a_job_that_lacks_them() {
    let needs = |cpus: u32, memory_bytes: u64, gpus: u32| Capacity {
        cpus,
        memory_bytes,
        gpus,
    };
    for (model, job, is_foreign, is_awaited) in [
        (needs(0, 6, 0), needs(1, 3, 0), true, true),
        (needs(0, 6, 0), needs(1, 3, 0), false, false),
        (needs(0, 6, 0), needs(1, 11, 0), false, true),
        (needs(0, 6, 0), needs(1, 9, 0), true, false),
        (needs(0, 6, 0), needs(8, 1, 1), true, false),
        (needs(0, 1, 1), needs(1, 1, 1), false, true),
    ] {
        let mut queue = Queue::new(
            MACHINE,
            Capacity {
                memory_bytes: 8,
                ..MACHINE
            },
            8,
        );
        let held = queue.enter_model(
            Claim {
                needs: model,
                ..claim(1, 0)
            },
            0,
        );
        queue.enter(claim(2, 1), 0);
        assert_eq!(admitted(&mut queue, 0).len(), 2);
        queue.reserve(
            Claim {
                needs: job,
                is_foreign,
                ..claim(3, 0)
            },
            0,
        );
        admitted(&mut queue, 0);
        assert_eq!(
            queue.is_awaited(held),
            is_awaited,
            "{model:?} and {job:?}, foreign: {is_foreign}"
        );
    }
}

#[test]
fn parked_job_keeps_its_memory_and_resumes_first() {
    let mut queue = queue(1);
    let parked = queue.enter(claim(1, 8), 0);
    assert_eq!(admitted(&mut queue, 0), [parked]);
    queue.park(parked, 0);
    let large = queue.enter(
        Claim {
            needs: MACHINE,
            ..claim(2, 8)
        },
        0,
    );
    assert_eq!(queue.admit(0), None);
    queue.leave(large, 0);
    let urgent = queue.enter(whole_machine(Purpose::ClimateAdaptation), 0);
    queue.resume(parked, 0);
    assert_eq!(queue.evict(), None);
    assert_eq!(
        [run_next(&mut queue, 0), run_next(&mut queue, 0)],
        [Some(parked), Some(urgent)]
    );
}

#[test]
fn small_jobs_overtake_an_overdue_job_until_its_first_blocker_ends() {
    const MONTH_MS: u64 = 30 * 24 * 3_600_000;
    let mut queue = queue(8);
    let blocker = queue.enter(claim(1, 1), 0);
    assert_eq!(admitted(&mut queue, 0), [blocker]);
    let large = queue.enter(claim(1, 8), 0);
    assert_eq!(queue.admit(0), None);
    let small = queue.enter(claim(1, 1), MONTH_MS);
    assert_eq!(admitted(&mut queue, MONTH_MS), [small]);
    queue.leave(blocker, MONTH_MS + 1);
    queue.enter(claim(1, 1), MONTH_MS + 1);
    assert_eq!(queue.admit(MONTH_MS + 1), None);
    queue.leave(small, MONTH_MS + 2);
    assert_eq!(admitted(&mut queue, MONTH_MS + 2), [large]);
}

#[test]
fn waiting_reservation_is_neither_load_nor_evicted() {
    let mut queue = queue(0);
    queue.reserve(claim(1, 8), 0);
    assert_eq!((queue.evict(), queue.demand()), (None, Demand::default()));
}

#[test]
fn grant_passes_only_to_a_job_that_it_covers() {
    for (taker, is_covered) in [
        (claim(1, 6), true),
        (claim(1, 7), false),
        (claim(3, 6), false),
    ] {
        let mut queue = queue(8);
        let reserved = queue.reserve(claim(1, 6), 0);
        assert_eq!(admitted(&mut queue, 0), [reserved]);
        queue.enter(claim(2, 8), 0);
        let job = queue.take_over(reserved, taker, 100);
        assert_eq!(
            admitted(&mut queue, 100).contains(&job),
            is_covered,
            "{taker:?}"
        );
    }
}

#[test]
fn deferred_grant_lets_others_work_and_keeps_its_turn() {
    let mut queue = queue(8);
    let [reserved, _successor] = [(); 2].map(|()| queue.reserve(claim(1, 8), 0));
    assert_eq!(admitted(&mut queue, 0), [reserved]);
    queue.defer(reserved, 2_000);
    assert_eq!(queue.admit(2_000), None);
    let [other, _next] = [(); 2].map(|()| queue.enter(claim(2, 8), 2_000));
    assert_eq!(admitted(&mut queue, 2_000), [other]);
    let job = queue.take_over(reserved, claim(1, 8), 2_001);
    queue.leave(other, 2_002);
    assert_eq!(admitted(&mut queue, 2_002), [job]);
}

#[test]
fn holdings_elsewhere_delay_a_job_only_until_it_is_overdue() {
    let mut queue = queue(8);
    let wanted = claim(1, 8);
    let reserved = queue.reserve(wanted, 0);
    let total = Capacity {
        cpus: u32::MAX,
        ..MACHINE
    };
    let lie = Holding {
        person: wanted.person,
        each: wanted.needs,
        total,
        age_ms: 0,
    };
    let granted_ms = (0..60_000).step_by(1_000).find(|&now_ms| {
        queue.set_elsewhere(&[lie], now_ms);
        queue.enter(claim(2, 8), now_ms);
        run_next(&mut queue, now_ms) == Some(reserved)
    });
    assert_eq!(granted_ms, Some(19_000));
}

#[test]
fn false_report_has_a_bounded_effect() {
    let mut queue = queue(8);
    let victim = claim(1, 8);
    let total = Capacity {
        cpus: u32::MAX,
        memory_bytes: u64::MAX,
        ..MACHINE
    };
    let lie = Holding {
        person: victim.person,
        each: victim.needs,
        total,
        age_ms: 0,
    };
    queue.enter(claim(2, 8), 0);
    queue.set_elsewhere(&[lie; HOLDINGS_MAX], 0);
    queue.set_elsewhere(&[], 1_000);
    assert!(queue.shares.rank(victim.person) <= 16.0);
}

#[test]
fn job_beyond_the_offer_blocks_nobody() {
    let mut queue = queue(8);
    let large = queue.enter(claim(1, 4), 0);
    assert_eq!(admitted(&mut queue, 0), [large]);
    queue.offer(1);
    assert!(queue.park_if_wanted(large, 0));
    queue.resume(large, 0);
    let small = queue.enter(claim(1, 1), 0);
    let own = queue.enter(
        Claim {
            is_foreign: false,
            ..claim(0, 3)
        },
        0,
    );
    assert_eq!(admitted(&mut queue, 0), [own, small]);
    queue.offer(8);
    assert_eq!(admitted(&mut queue, 0), [large]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn backlogs_get_equal_shares(durations_ms in vec(2_000..10_000_u64, 3)) {
        let backlogs: Vec<_> = (0..).zip(&durations_ms).map(|(person, ms)| (claim(person, 1), *ms)).collect();
        let starts = simulate(&backlogs, 1_200_000);
        let used_ms: Vec<_> = starts.iter().zip(&durations_ms).map(|(starts, ms)| starts.len() as u64 * ms).collect();
        prop_assert!(used_ms.iter().max().unwrap() * 10 <= used_ms.iter().min().unwrap() * 11, "{used_ms:?}");
    }

    #[test]
    fn whole_machine_job_never_starves(small in vec((0..3_u32, 1..4_u32, 2_000..10_000_u64), 1..5)) {
        let mut backlogs: Vec<_> = small.iter().map(|&(person, cpus, ms)| (claim(person, cpus), ms)).collect();
        backlogs.push((claim(0, 8), 5_000));
        let starts = simulate(&backlogs, 600_000).pop().unwrap();
        let times_ms = [vec![0], starts, vec![600_000]].concat();
        prop_assert!(times_ms.windows(2).all(|pair| pair[1] - pair[0] <= 180_000), "{times_ms:?}");
    }

    #[test]
    fn load_counts_equal_jobs_exactly(cpus in 1..=8_u32, jobs in 0..20_u32) {
        let mut queue = queue(64);
        for _ in 0..jobs {
            queue.enter(claim(1, cpus), 0);
        }
        prop_assert_eq!(queue.demand().in_units_of(claim(1, cpus).needs, MACHINE), jobs);
    }

    #[test]
    fn host_is_never_oversubscribed_and_always_drains(
        steps in vec((0..4_u8, 0..3_u32, 1..=8_u32, 0..=16_u64, 0..=1_u32), 0..200),
    ) {
        let mut queue = queue(5);
        let mut claims = BTreeMap::new();
        let mut started = BTreeSet::new();
        let mut running = BTreeSet::new();
        for (now_ms, (step, person, cpus, memory_bytes, gpus)) in (0..).zip(steps) {
            match step {
                0 => queue.offer(cpus),
                1 => if let Some(&ticket) = claims.keys().nth(person as usize) {
                    queue.leave(ticket, now_ms);
                    claims.remove(&ticket);
                    started.remove(&ticket);
                    running.remove(&ticket);
                },
                _ => {
                    let needs = Capacity { cpus, memory_bytes, gpus };
                    let claim = Claim { needs, is_foreign: person > 0, ..claim(person, cpus) };
                    claims.insert(queue.enter(claim, now_ms), claim);
                }
            }
            for ticket in running.clone() {
                if queue.park_if_wanted(ticket, now_ms) {
                    running.remove(&ticket);
                    queue.resume(ticket, now_ms);
                }
            }
            running.extend(admitted(&mut queue, now_ms));
            started.extend(running.iter().copied());
            while let Some(ticket) = queue.evict() {
                claims.remove(&ticket);
            }
            let held = started.iter().map(|it| claims[it].needs).fold(Capacity::default(), Capacity::saturating_add);
            let cpus = running.iter().map(|it| claims[it].needs.cpus).sum();
            let foreign = running.iter().map(|it| claims[it]).filter(|it| it.is_foreign);
            let in_use = Capacity { cpus, ..held };
            prop_assert!(MACHINE.contains(in_use) && claims.len() - started.len() <= 5);
            prop_assert!(foreign.map(|it| it.needs.cpus).sum::<u32>() <= queue.capacity(true).cpus);
        }
        queue.offer(8);
        for ticket in running.iter() {
            queue.leave(*ticket, 200);
        }
        prop_assert_eq!(from_fn(|| run_next(&mut queue, 200)).count(), claims.len() - running.len());
    }
}
