//! Which jobs give way, and to whom.

use super::*;

fn job(purpose: Purpose, cpus: u32, giving_way: GivingWay) -> Claim {
    let mut claim = claim(1, cpus);
    claim.priority.purpose = purpose;
    claim.giving_way = giving_way;
    claim
}

fn luxury(cpus: u32) -> Claim {
    job(Purpose::Luxury, cpus, GivingWay::Restart)
}

fn running(claims: &[Claim]) -> (Queue, Vec<Ticket>) {
    let mut queue = queue(64);
    let mut tickets = Vec::new();
    for claim in claims {
        tickets.push(queue.enter(*claim, 0));
        assert_eq!(admitted(&mut queue, 0).len(), 1);
    }
    (queue, tickets)
}

/// Returns all the jobs that must stop.
fn victims(queue: &mut Queue) -> Vec<Ticket> {
    queue.displace(0);
    let tickets = queue.entries.keys().copied();
    tickets
        .filter(|it| queue.displacer(*it).is_some())
        .collect()
}

#[test]
fn only_lower_purposes_and_checkpoints_in_an_emergency_give_way() {
    use GivingWay::{Checkpoint, Never, Restart};
    use Purpose::{ClimateAdaptation, DisasterResponse, GeneralResearch, Luxury, ProofOfWork};

    for (purpose, giving_way, newcomer, is_emergency, is_stopped) in [
        (Luxury, Restart, GeneralResearch, false, true),
        (ProofOfWork, Checkpoint, GeneralResearch, false, true),
        (ProofOfWork, Restart, Luxury, true, false),
        (Luxury, Never, DisasterResponse, true, false),
        (GeneralResearch, Checkpoint, DisasterResponse, true, true),
        (GeneralResearch, Restart, DisasterResponse, true, false),
        (GeneralResearch, Checkpoint, DisasterResponse, false, false),
        (GeneralResearch, Checkpoint, ClimateAdaptation, true, false),
        (DisasterResponse, Checkpoint, DisasterResponse, true, false),
    ] {
        let (mut queue, _) = running(&[job(purpose, 8, giving_way)]);
        let mut waiter = job(newcomer, 1, Never);
        waiter.priority.emergency = is_emergency;
        let offered = queue.displaceable_slots(waiter);
        queue.enter(waiter, 0);

        assert_eq!(
            (victims(&mut queue).len() == 1, offered == 8),
            (is_stopped, is_stopped),
            "{purpose} ({giving_way:?}) and {newcomer}, emergency: {is_emergency}"
        );
    }
}

#[test]
fn reservation_displaces_nothing() {
    let (mut queue, _) = running(&[luxury(8)]);
    queue.reserve(claim(2, 1), 0);
    assert_eq!(victims(&mut queue), []);
}

#[test]
fn job_with_the_least_to_lose_gives_way() {
    let saved = job(Purpose::Luxury, 2, GivingWay::Checkpoint);
    let (mut queue, tickets) = running(&[saved, luxury(2), luxury(2), luxury(2)]);
    queue.enter(claim(2, 4), 0);
    assert_eq!(victims(&mut queue), [tickets[0], tickets[3]]);
}

#[test]
fn room_that_opens_is_kept_from_the_jobs_that_gave_way() {
    let (mut queue, tickets) = running(&[luxury(4), luxury(4)]);
    let wide = queue.enter(claim(2, 8), 0);
    assert_eq!(victims(&mut queue), tickets);

    queue.leave(tickets[0], 1);
    queue.enter(luxury(4), 1);
    assert_eq!(queue.admit(1), None);
    queue.leave(tickets[1], 2);
    assert_eq!(admitted(&mut queue, 2), [wide]);
}

#[test]
fn suspended_job_keeps_its_memory_and_resumes_last() {
    let (mut queue, tickets) = running(&[job(Purpose::Luxury, 8, GivingWay::Suspend)]);
    let paid = tickets[0];
    let needs_its_memory = queue.enter(
        Claim {
            needs: MACHINE,
            ..claim(2, 8)
        },
        0,
    );
    assert!(!queue.displace(0));
    queue.leave(needs_its_memory, 0);

    let [first, second] = [(); 2].map(|()| queue.enter(claim(2, 8), 0));
    assert_eq!(victims(&mut queue), []);
    assert!(queue.park_if_wanted(paid, 0));
    queue.resume(paid, 0);
    assert_eq!(
        from_fn(|| run_next(&mut queue, 0)).collect::<Vec<_>>(),
        [first, second, paid]
    );
}

proptest! {
    #[test]
    fn waiter_starts_once_its_victims_have_left_and_needs_each_of_them(
        holders in vec((1..=2_u32, 0..=4_u64, any::<bool>()), 1..=4),
        (cpus, memory_bytes) in (1..=8_u32, 0..=16_u64),
    ) {
        let needing = |cpus, memory_bytes| Capacity { cpus, memory_bytes, gpus: 0 };
        let claims: Vec<_> = holders.iter().map(|&(cpus, memory_bytes, is_luxury)| {
            let purpose = if is_luxury { Purpose::Luxury } else { Purpose::GeneralResearch };
            Claim { needs: needing(cpus, memory_bytes), ..job(purpose, cpus, GivingWay::Restart) }
        }).collect();
        let (mut queue, tickets) = running(&claims);
        let wanted = Claim { needs: needing(cpus, memory_bytes), ..claim(2, cpus) };
        let waiter = queue.enter(wanted, 0);
        let mut started = admitted(&mut queue, 0);
        let victims = victims(&mut queue);

        let fits_beside = |stays: &dyn Fn(usize) -> bool| {
            let staying = (0..claims.len()).filter(|at| stays(*at)).map(|at| claims[at].needs);
            MACHINE.contains(staying.fold(wanted.needs, Capacity::saturating_add))
        };
        for victim in &victims {
            prop_assert!(!fits_beside(&|at| tickets[at] == *victim || !victims.contains(&tickets[at])));
        }
        for victim in &victims {
            prop_assert!(!queue.displace(0));
            queue.leave(*victim, 0);
            started.extend(admitted(&mut queue, 0));
        }
        let can_start = fits_beside(&|at| !holders[at].2);
        prop_assert_eq!(started == [waiter], can_start);
        prop_assert!(can_start || victims.is_empty());
    }

    #[test]
    fn each_offered_slot_stops_one_job(jobs in 0..12_u32) {
        let (mut queue, _) = running(&[luxury(1); 8]);
        for _ in 0..jobs {
            queue.enter(claim(2, 1), 0);
            queue.displace(0);
        }
        prop_assert_eq!(victims(&mut queue).len() as u32, jobs.min(8));
        prop_assert_eq!(queue.displaceable_slots(claim(2, 1)), 8 - jobs.min(8));
    }
}
