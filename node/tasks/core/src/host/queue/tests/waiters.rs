//! Who waits for the resources of a running job.

use mesh30k_types::connectivity::Waiters;

use super::*;

#[test]
fn job_learns_who_lacks_its_cores() {
    let mut queue = queue(8);
    let worker = queue.enter(claim(1, 7), 0);
    queue.enter(claim(2, 1), 0);
    admitted(&mut queue, 0);
    assert_eq!(queue.waiters_for(worker), Waiters::Nobody);

    // Nobody can make room for a job that exceeds the machine.
    queue.enter(claim(2, 9), 0);
    assert_eq!(queue.waiters_for(worker), Waiters::Nobody);

    queue.enter(claim(1, 1), 0);
    assert_eq!(queue.waiters_for(worker), Waiters::SamePerson);

    let reserved = queue.reserve(claim(3, 1), 0);
    assert_eq!(queue.waiters_for(worker), Waiters::OtherPerson);
    queue.leave(reserved, 0);
    assert_eq!(queue.waiters_for(worker), Waiters::SamePerson);

    queue.park(worker, 0);
    assert_eq!(queue.waiters_for(worker), Waiters::OtherPerson);
}

#[test]
fn only_the_holder_of_a_gpu_is_in_the_way_of_its_waiter() {
    let with_gpu = |person| {
        let mut claim = claim(person, 1);
        claim.needs.gpus = 1;
        claim
    };
    let mut queue = queue(8);
    let plain = queue.enter(claim(1, 1), 0);
    let holder = queue.enter(with_gpu(1), 0);
    admitted(&mut queue, 0);
    queue.enter(with_gpu(2), 0);

    assert_eq!(queue.waiters_for(plain), Waiters::Nobody);
    assert_eq!(queue.waiters_for(holder), Waiters::OtherPerson);
}
