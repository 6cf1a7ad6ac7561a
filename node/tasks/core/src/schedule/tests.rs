use mesh30k_types::failure::Failure;
use proptest::prelude::*;

use super::recent_failures::RecentFailures;
use super::retries::{Penalty, Retries};
use super::*;

pub(crate) fn host(node: u64) -> Candidate {
    Candidate {
        id: CandidateId {
            host: NodeId(node),
            agent: None,
        },
        is_local: false,
        rate: Uftns(1_000),
        mg_per_kwh: 400_000,
        is_attested: true,
        is_established: true,
        slots: 1,
        queued: 0,
        fetch_bytes: 0,
        compile_bytes: 0,
        has_project: false,
        displaceable: 0,
        latency_ms: 1,
        wait_ms: 0,
        work: None,
    }
}

fn first_choice(prefer: Prefer, candidates: &[Candidate]) -> u64 {
    let mut scheduler = Scheduler::new(prefer);
    scheduler.set_candidates(candidates.to_vec());
    scheduler
        .choose(0, 0, |_| true, TimeMs(0))
        .unwrap()
        .candidate
        .id
        .host
        .0
}

#[test]
fn far_idle_host_beats_a_near_one_with_a_long_wait() {
    let near = Candidate {
        wait_ms: 5_000,
        ..host(1)
    };
    let far = Candidate {
        latency_ms: 300,
        ..host(2)
    };
    assert!(near.survey_wait_ms(true) > far.latency_ms);
    assert_eq!(first_choice(Prefer::Fast, &[near, far]), 2);
}

#[test]
fn task_with_a_deadline_does_not_queue_on_the_cleanest_host() {
    let candidates = [
        Candidate {
            mg_per_kwh: 50_000,
            queued: 40,
            ..host(1)
        },
        host(2),
    ];
    let mut scheduler = Scheduler::new(Prefer::Green).with_deadline(true);
    scheduler.set_candidates(candidates.to_vec());
    assert_eq!(
        scheduler
            .choose(0, 0, |_| true, TimeMs(0))
            .unwrap()
            .candidate
            .id
            .host
            .0,
        2
    );
    assert_eq!(first_choice(Prefer::Green, &candidates), 1);
}

/// Runs `parts` parts in virtual time on single-slot hosts that take `speeds_ms` per part. Returns
/// the total time.
fn makespan_ms(speeds_ms: &[u64], mut parts: usize) -> u64 {
    let mut scheduler = Scheduler::new(Prefer::Fast);
    scheduler.set_candidates((0..speeds_ms.len() as u64).map(host).collect());
    let mut now = 0;
    let mut free_at = vec![0; speeds_ms.len()];
    let mut running = Vec::new();
    while parts > 0 || !running.is_empty() {
        while parts > 0
            && let Some(placement) = scheduler.choose(0, parts - 1, |_| true, TimeMs(now))
        {
            let id = placement.candidate.id;
            let at = placement.candidate.id.host.0 as usize;
            free_at[at] = free_at[at].max(now) + speeds_ms[at];
            scheduler.on_started(id);
            running.push((free_at[at], id));
            parts -= 1;
        }
        running.sort_unstable();
        let (ended, id) = running.remove(0);
        now = ended;
        scheduler.on_ended(id);
        scheduler.on_result(id, speeds_ms[id.host.0 as usize], 0);
    }
    now
}

#[test]
fn project_returns_to_its_host_unless_that_is_busy() {
    let previous = Candidate {
        has_project: true,
        latency_ms: 5,
        ..host(2)
    };
    assert_eq!(first_choice(Prefer::Fast, &[host(1), previous]), 2);

    let busy = Candidate {
        queued: 1,
        ..previous
    };
    assert_eq!(first_choice(Prefer::Fast, &[host(1), busy]), 1);
}

#[test]
fn single_part_avoids_queues_fetching_and_compiling() {
    let cold = [
        Candidate {
            queued: 2,
            ..host(1)
        },
        Candidate {
            fetch_bytes: 50 << 20,
            ..host(2)
        },
        Candidate {
            compile_bytes: 26 << 20,
            ..host(3)
        },
    ];
    let warm = Candidate {
        rate: Uftns(5_000),
        latency_ms: 80,
        ..host(4)
    };
    assert_eq!(
        first_choice(Prefer::Fast, &[cold.as_slice(), &[warm]].concat()),
        4
    );
}

#[test]
fn price_and_then_carbon_break_ties() {
    let cheap = |node, mg_per_kwh| Candidate {
        rate: Uftns(900),
        mg_per_kwh,
        ..host(node)
    };
    assert_eq!(
        first_choice(
            Prefer::Fast,
            &[
                Candidate {
                    mg_per_kwh: 1,
                    ..host(1)
                },
                cheap(2, 9),
                cheap(3, 8)
            ]
        ),
        3
    );
}

#[test]
fn preference_outranks_speed() {
    let candidates = [
        host(1),
        Candidate {
            rate: Uftns(500),
            queued: 9,
            ..host(2)
        },
        Candidate {
            mg_per_kwh: 9,
            queued: 9,
            ..host(3)
        },
    ];
    assert_eq!(
        [Prefer::Fast, Prefer::Cheap, Prefer::Green]
            .map(|prefer| first_choice(prefer, &candidates)),
        [1, 2, 3]
    );
}

#[test]
fn claimed_clean_country_beats_only_other_claims() {
    let claims = |node, mg_per_kwh| Candidate {
        mg_per_kwh,
        is_attested: false,
        ..host(node)
    };
    let clean = claims(1, 20_000);
    let dirty = claims(2, 700_000);
    for prefer in [Prefer::Green, Prefer::Fast] {
        assert_eq!(
            first_choice(
                prefer,
                &[
                    clean,
                    dirty,
                    Candidate {
                        mg_per_kwh: 900_000,
                        ..host(3)
                    }
                ]
            ),
            3
        );
        assert_eq!(first_choice(prefer, &[dirty, clean]), 1);
    }
}

#[test]
fn crowd_that_quotes_low_and_does_not_deliver_neither_blocks_nor_fails_a_part() {
    // Each Sybil host undercuts the next by half, so a requester that prefers low prices tries them
    // one by one.
    let sybil = |node: u64| Candidate {
        rate: Uftns(1 << node),
        is_established: false,
        ..host(node)
    };
    let honest = Candidate {
        rate: Uftns(1 << 31),
        ..host(31)
    };
    for failure in [Penalty::Transient, Penalty::Failed, Penalty::Declined] {
        let mut scheduler = Scheduler::new(Prefer::Cheap);
        let mut retries = Retries::default();
        scheduler.set_candidates((0..31).map(sybil).chain([honest]).collect());
        let is_placed = (0..=PREFERENCE_WAIT_MS + 2 * PAUSE_MS)
            .step_by(50)
            .map(TimeMs)
            .any(|now| {
                let Some(placement) = retries.choose(
                    &scheduler,
                    &RecentFailures::default(),
                    0,
                    (0, 0),
                    |_| true,
                    now,
                ) else {
                    return false;
                };
                let on = placement.candidate.id;
                if on != honest.id {
                    retries
                        .on_failure(0, on, failure, Failure::busy(""))
                        .unwrap();
                    if failure == Penalty::Transient {
                        scheduler.on_refused(on, now);
                    }
                }
                on == honest.id
            });
        assert!(is_placed, "{failure:?}");
    }
}

#[test]
fn new_task_uses_an_agent_that_has_just_failed_only_instead_of_waiting() {
    let [cheap, dear] = [1, 9].map(|node| {
        let id = CandidateId {
            host: NodeId(node),
            agent: Some(AgentId(node)),
        };
        Candidate {
            id,
            rate: Uftns(node),
            ..host(node)
        }
    });
    let now = TimeMs(0);
    let choose = |scheduler: &Scheduler, recent: &RecentFailures| {
        Retries::default()
            .choose(scheduler, recent, 0, (0, 0), |_| true, now)
            .unwrap()
            .candidate
            .id
    };
    let mut scheduler = Scheduler::new(Prefer::Cheap);
    scheduler.set_candidates(vec![cheap, dear]);
    let mut recent = RecentFailures::default();
    assert_eq!(choose(&scheduler, &recent), cheap.id);
    recent.on_failure(AgentId(1), now);
    assert_eq!(choose(&scheduler, &recent), dear.id);
    scheduler.on_refused(dear.id, now);
    assert_eq!(choose(&scheduler, &recent), cheap.id);
}

#[test]
fn preferred_host_that_only_refuses_does_not_block_the_task() {
    let mut scheduler = Scheduler::new(Prefer::Cheap);
    scheduler.set_candidates(vec![
        Candidate {
            rate: Uftns(1),
            ..host(1)
        },
        host(2),
    ]);
    let choices = [0, PREFERENCE_WAIT_MS].map(TimeMs).map(|now| {
        scheduler.on_refused(host(1).id, now);
        scheduler
            .choose(0, 0, |_| true, now)
            .map(|it| it.candidate.id.host.0)
    });
    assert_eq!(choices, [None, Some(2)]);
}

#[test]
fn fastest_host_that_keeps_timing_out_loses_the_part() {
    let mut scheduler = Scheduler::new(Prefer::Fast);
    scheduler.set_candidates(vec![
        host(1),
        Candidate {
            latency_ms: 2_000,
            ..host(2)
        },
    ]);
    for at in [0, 8_000] {
        scheduler.on_refused(host(1).id, TimeMs(at));
    }
    assert_eq!(
        scheduler
            .choose(0, 0, |_| true, TimeMs(9_000))
            .unwrap()
            .candidate
            .id
            .host,
        NodeId(2)
    );
}

#[test]
fn cold_host_is_used_only_for_a_long_backlog() {
    let mut scheduler = Scheduler::new(Prefer::Fast);
    scheduler.set_candidates(vec![
        host(1),
        Candidate {
            compile_bytes: 26 << 20,
            ..host(2)
        },
    ]);
    (0..2).for_each(|_| scheduler.on_started(host(1).id));
    let choice = |backlog| {
        scheduler
            .choose(0, backlog, |_| true, TimeMs(0))
            .map(|it| it.candidate.id.host.0)
    };
    assert_eq!([1, 100].map(choice), [None, Some(2)]);
}

#[test]
fn straggler_is_judged_against_finished_parts() {
    let mut scheduler = Scheduler::new(Prefer::Fast);
    assert!(!scheduler.is_straggler(u64::MAX));
    scheduler.on_result(host(1).id, 900, 1_000);
    assert_eq!(
        [2_900, 3_100].map(|ms| scheduler.is_straggler(ms)),
        [false, true]
    );
}

proptest! {
    #[test]
    fn map_finishes_close_to_the_optimum(speeds_ms in prop::collection::vec(50..2_000_u64, 1..8), parts in 1..300_usize) {
        let per_ms: f64 = speeds_ms.iter().map(|ms| 1.0 / *ms as f64).sum();
        let optimum_ms = parts as f64 / per_ms;
        let slowest_ms = *speeds_ms.iter().max().unwrap() as f64;
        prop_assert!(makespan_ms(&speeds_ms, parts) as f64 <= 1.1 * optimum_ms + 2.0 * slowest_ms);
    }
}
