use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::types::Hash;
use proptest::prelude::*;

use mesh30k_types::agent_name::{AgentName, NameError};

use super::*;

const LEASE_US: u64 = 100;
const FIRST: LeaseId = LeaseId(1);

fn task() -> Offer {
    Offer::new(OfferKind::Task, Hash::ZERO, b"rain".to_vec())
}

fn say(worker: &mut Worker, now_us: u64, id: LeaseId, text: &str) -> Result<Offer, WorkError> {
    worker.finish(now_us, id, Ok((text.as_bytes().to_vec(), None)))
}

/// Returns a worker with a concurrency limit of one. Its lease [`FIRST`] started at time 0.
fn at_work() -> Worker {
    let mut worker = Worker::new(1, LEASE_US);
    worker.on_heard(0);
    worker.offer(0, FIRST, task()).unwrap();
    assert_eq!(worker.lease(0), Some((FIRST, task())));
    worker
}

#[test]
fn renewed_lease_stays_valid_and_completes_once() {
    let mut worker = at_work();
    for now_us in (0..10_000).step_by(99) {
        worker.renew(now_us, FIRST).unwrap();
        assert_eq!(
            (worker.lease(now_us), worker.outcome(now_us, FIRST)),
            (None, None)
        );
    }
    assert_eq!(
        say(&mut worker, 10_000, LeaseId(2), "other"),
        Err(WorkError::NoLease)
    );
    assert_eq!(say(&mut worker, 10_000, FIRST, "first"), Ok(task()));
    assert_eq!(
        say(&mut worker, 10_000, FIRST, "second"),
        Err(WorkError::NoLease)
    );
    assert_eq!(
        worker.outcome(10_000, FIRST).unwrap().unwrap().output,
        b"first"
    );
    assert_eq!(worker.record().work_us(), Some((10_000, 10_000)));
}

#[test]
fn expired_lease_lowers_reliability_for_one_hour() {
    let mut worker = at_work();
    assert!(!worker.is_present(LEASE_US));
    assert_eq!(
        say(&mut worker, LEASE_US, FIRST, "late"),
        Err(WorkError::NoLease)
    );
    assert_eq!(worker.outcome(LEASE_US, FIRST), Some(Err(WorkError::Lost)));
    assert_eq!(
        [LEASE_US, 3_700_000_000].map(|now_us| worker.record().reliability_ppm(now_us)),
        [Some(818_181), None]
    );
}

#[test]
fn suspension_of_the_node_does_not_count_against_a_lease() {
    const RESUMED_US: u64 = super::worker::PAUSE_US_MIN;
    let mut renewed = at_work();
    assert_eq!(say(&mut renewed, RESUMED_US, FIRST, "in time"), Ok(task()));

    let mut silent = at_work();
    assert_eq!(silent.outcome(RESUMED_US, FIRST), None);
    assert_eq!(
        silent.outcome(RESUMED_US + LEASE_US, FIRST),
        Some(Err(WorkError::Lost))
    );

    let mut crashed = at_work();
    crashed.on_crash(RESUMED_US);
    assert_eq!(
        crashed.outcome(RESUMED_US, FIRST),
        Some(Err(WorkError::Lost))
    );
}

#[test]
fn successful_actions_do_not_hide_a_lost_call() {
    let mut worker = at_work();
    worker.record_mut().on_action(1, true);
    assert_eq!(worker.record().reliability_ppm(1), Some(909_090));
    assert_eq!(
        say(&mut worker, LEASE_US, FIRST, "late"),
        Err(WorkError::NoLease)
    );
    assert_eq!(worker.outcome(LEASE_US, FIRST), Some(Err(WorkError::Lost)));
    assert_eq!(worker.record().reliability_ppm(LEASE_US), Some(818_181));
    worker.record_mut().on_action(LEASE_US, false);
    assert_eq!([worker.record().done, worker.record().failed], [1, 2]);
}

#[test]
fn only_retryable_failures_lower_reliability() {
    for (retry, exit_code, reliability_ppm) in [
        (false, None, None),
        (false, Some(1), None),
        (true, None, Some(818_181)),
    ] {
        let mut worker = at_work();
        worker
            .finish(
                1,
                FIRST,
                Err(WorkError::Failed {
                    reason: String::new(),
                    retry,
                    exit_code,
                }),
            )
            .unwrap();
        assert_eq!(
            (worker.record().failed, worker.record().reliability_ppm(1)),
            (1, reliability_ppm)
        );
    }
}

#[test]
fn tasks_never_queue_and_withdrawal_frees_slot() {
    let mut worker = at_work();
    assert_eq!(worker.offer(1, LeaseId(2), task()), Err(WorkError::Busy));
    worker.withdraw(FIRST);
    assert_eq!(worker.renew(1, FIRST), Err(WorkError::NoLease));
    assert_eq!(worker.offer(1, LeaseId(3), task()), Ok(()));
    assert_eq!(
        worker.offer(
            1,
            LeaseId(4),
            Offer {
                kind: OfferKind::Trial,
                ..task()
            }
        ),
        Ok(())
    );
    assert_eq!(worker.record().failed, 0);
}

#[test]
fn broken_poll_marks_program_absent_immediately() {
    let mut worker = Worker::new(1, LEASE_US);
    assert_eq!(worker.offer(0, FIRST, task()), Err(WorkError::Absent));
    worker.begin_poll().unwrap();
    worker.offer(1_000, FIRST, task()).unwrap();
    worker.end_poll(1_001, false);
    assert_eq!(worker.outcome(1_001, FIRST), Some(Err(WorkError::Absent)));
    assert_eq!(
        [(); 3].map(|()| worker.begin_poll().is_ok()),
        [true, true, false]
    );
}

#[test]
fn token_claims_are_capped_by_text_length() {
    let usage = |prompt_tokens, completion_tokens| Usage {
        prompt_tokens,
        completion_tokens,
    };
    assert_eq!(Usage::plausible(Some(usage(40, 5)), 10, 20), usage(40, 5));
    assert_eq!(
        Usage::plausible(Some(usage(u32::MAX, 9_000)), 10, 20),
        usage(266, 28)
    );
    assert_eq!(Usage::plausible(None, 10, 20), usage(3, 5));
}

#[test]
fn names_are_validated_when_parsed_or_decoded() {
    let name: AgentName = "qwen3:8b".parse().unwrap();
    let mut bytes = encode(&name);
    assert_eq!(decode::<AgentName>(&bytes, 64).unwrap(), name);
    bytes[20] = b'x';
    assert!(decode::<AgentName>(&bytes, 64).is_err());
    for text in ["", "..", "a/b", "a\u{1b}[2J", &"a".repeat(33)] {
        assert_eq!(text.parse::<AgentName>(), Err(NameError), "{text:?}");
    }
}

proptest! {
    #[test]
    fn each_offer_has_one_lease_and_one_outcome(
        steps in proptest::collection::vec((0..5_u8, 0..40_u64, 0..3_usize), 0..200),
    ) {
        let mut worker = Worker::new(2, LEASE_US);
        let mut now_us = 0;
        let mut offered = Vec::new();
        let mut leased = BTreeSet::new();
        let mut outcomes = BTreeMap::new();
        for (number, (step, pause_us, back)) in (1..).zip(steps) {
            now_us += pause_us;
            let id = offered.iter().rev().nth(back).copied().unwrap_or(LeaseId(0));
            match step {
                0 => worker.on_heard(now_us),
                1 => offered.extend(worker.offer(now_us, LeaseId(number), task()).map(|()| LeaseId(number))),
                2 => prop_assert!(worker.lease(now_us).is_none_or(|(id, _)| leased.insert(id))),
                3 => prop_assert!(worker.renew(now_us, id).is_err() || leased.contains(&id)),
                _ => prop_assert!(say(&mut worker, now_us, id, "a").is_err() || !outcomes.contains_key(&id)),
            }
            prop_assert!(worker.queue_depth() <= 2);
            for id in &offered {
                if let Some(outcome) = worker.outcome(now_us, *id) {
                    prop_assert_eq!(&*outcomes.entry(*id).or_insert_with(|| outcome.clone()), &outcome);
                }
            }
        }
        prop_assert!(offered.iter().all(|id| worker.outcome(now_us + LEASE_US, *id).is_some()));
    }
}
