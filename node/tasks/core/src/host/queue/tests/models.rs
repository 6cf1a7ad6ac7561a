//! Models and GPU memory, on a host with cards of 8 and 24 GiB.

use std::collections::BTreeMap;

use mesh30k_types::native::{Capacity, GpuMemory};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{admitted, claim};
use crate::host::queue::{Claim, Demand, GpuNeed, Holding, Queue, Ticket};

const GIB: u64 = 1 << 30;
const CARDS_GIB: [u64; 2] = [8, 24];
const HOST: Capacity = Capacity {
    cpus: 4,
    memory_bytes: 16,
    gpus: 2,
};
const WHOLE: GpuNeed = GpuNeed::Whole { count: 1 };
const DAY_MS: u64 = 24 * 3_600_000;
const SIMULATED_S: u64 = 600;

const fn share(gib: u64) -> GpuNeed {
    GpuNeed::Share { bytes: gib * GIB }
}

fn job(person: u32, cpus: u32, memory_bytes: u64, gpu: GpuNeed) -> Claim {
    let (gpus, gpu_share_bytes) = match gpu {
        GpuNeed::Share { bytes } => (0, Some(bytes)),
        _ => (gpu.cards(), None),
    };
    Claim {
        needs: Capacity {
            cpus,
            memory_bytes,
            gpus,
        },
        gpu_share_bytes,
        ..claim(person, cpus)
    }
}

fn model(person: u32, memory_bytes: u64, gpu: GpuNeed) -> Claim {
    job(person, 0, memory_bytes, gpu)
}

fn host(used_gib: [u64; 2]) -> Queue {
    let mut queue = Queue::new(HOST, HOST, 64);
    read(&mut queue, used_gib, 0);
    queue
}

fn read(queue: &mut Queue, used_gib: [u64; 2], now_ms: u64) {
    let memory = |card: usize| {
        Some(GpuMemory {
            total_bytes: CARDS_GIB[card] * GIB,
            used_bytes: used_gib[card] * GIB,
        })
    };
    queue.set_gpu_memory(&[memory(0), memory(1)], now_ms);
}

/// Enters a job, or a model if the claim has no cores.
fn enter(queue: &mut Queue, claim: Claim, now_ms: u64) -> Ticket {
    if claim.needs.cpus == 0 {
        queue.enter_model(claim, now_ms)
    } else {
        queue.enter(claim, now_ms)
    }
}

#[track_caller]
fn starts(queue: &mut Queue, claim: Claim, now_ms: u64) -> Ticket {
    let ticket = enter(queue, claim, now_ms);
    assert_eq!(admitted(queue, now_ms), [ticket]);
    ticket
}

#[track_caller]
fn waits(queue: &mut Queue, claim: Claim, now_ms: u64) -> Ticket {
    let ticket = enter(queue, claim, now_ms);
    assert_eq!(queue.admit(now_ms), None);
    ticket
}

#[test]
fn offer_for_a_share_counts_the_memory_of_each_card() {
    let mut queue = host([7, 0]);
    let offer = |queue: &Queue, gib: u64| {
        queue.slots_and_load(job(1, 1, 1, share(gib)).needs, Some(gib * GIB), true)
    };
    assert_eq!(
        [1, 6, 20, 24].map(|gib| offer(&queue, gib)),
        [(4, 0), (4, 1), (1, 0), (0, 0)]
    );
    for _ in 0..3 {
        let ticket = starts(&mut queue, job(1, 1, 1, share(6)), 0);
        assert_eq!(queue.gpus_of(ticket), [1]);
    }
    assert_eq!([6, 20].map(|gib| offer(&queue, gib)), [(4, 4), (1, 1)]);
    assert_eq!(queue.demand().needs.gpus, 2, "no card can be taken whole");
    waits(&mut queue, job(1, 1, 1, share(6)), 0);
    assert_eq!(offer(&queue, 6), (4, 5));
}

#[test]
fn small_models_share_a_card_and_a_large_one_waits_for_the_large_card() {
    let mut queue = host([0, 0]);
    let small = [1, 2, 3].map(|person| starts(&mut queue, model(person, 1, share(2)), 0));
    assert!(small.iter().all(|ticket| queue.gpus_of(*ticket) == [0]));
    let training = starts(&mut queue, job(4, 1, 1, WHOLE), 0);
    let large = waits(&mut queue, model(5, 1, share(20)), 0);
    read(&mut queue, [6, 20], 1_000);
    queue.leave(training, 2_000);
    // The memory stays in use, so another program has it.
    for now_ms in [2_000, 3_000, 60_000, DAY_MS] {
        read(&mut queue, [6, 20], now_ms);
        assert_eq!(queue.admit(now_ms), None);
        assert!(!small.iter().any(|ticket| queue.is_awaited(*ticket)));
    }
    read(&mut queue, [6, 1], DAY_MS);
    assert_eq!(admitted(&mut queue, DAY_MS), [large]);
    assert_eq!(queue.gpus_of(large), [1]);
}

#[test]
fn whole_card_is_the_largest_that_other_programs_hardly_use() {
    for (used_gib, cards, load) in [
        ([1, 3], vec![1], 0),
        ([1, 4], vec![0], 1),
        ([2, 4], vec![], 2),
    ] {
        let mut queue = host(used_gib);
        assert_eq!(
            queue.demand().in_units_of(job(1, 1, 1, WHOLE).needs, HOST),
            load
        );
        let ticket = queue.enter_model(model(1, 1, WHOLE), 0);
        admitted(&mut queue, 0);
        assert_eq!(queue.gpus_of(ticket), cards);
    }
}

#[test]
fn card_without_a_recent_reading_can_only_be_taken_whole() {
    let mut queue = host([8, 0]);
    queue.set_gpu_memory(&[None, None], 59_000);
    assert_eq!(queue.demand().needs.gpus, 1);
    queue.set_gpu_memory(&[None, None], 60_000);
    waits(&mut queue, model(1, 1, share(1)), 60_000);
    starts(
        &mut queue,
        job(2, 1, 1, GpuNeed::Whole { count: 2 }),
        60_000,
    );
}

#[test]
fn other_program_counts_until_it_has_gone() {
    // In the second case, it ends while the model allocates, so that the driver's figure never
    // falls.
    for (readings_gib, gone_ms) in [([10, 22, 12], 3_000), ([10, 12, 12], 600_000)] {
        let mut queue = host([8, 10]);
        starts(&mut queue, model(1, 1, share(12)), 0);
        let waiter = waits(&mut queue, job(2, 1, 1, share(11)), 0);
        for (now_ms, used_gib) in [1_000, 2_000, gone_ms].into_iter().zip(readings_gib) {
            assert_eq!(queue.admit(now_ms), None);
            read(&mut queue, [8, used_gib], now_ms);
        }
        assert_eq!(admitted(&mut queue, gone_ms), [waiter]);
    }
}

#[test]
fn waiter_asks_only_for_the_card_that_it_will_get() {
    for (wanted, awaited) in [
        (share(20), [false, true]),
        (share(6), [true, false]),
        (WHOLE, [true, false]),
    ] {
        let mut queue = host([0, 0]);
        let models = [(1, 3), (2, 22)]
            .map(|(person, gib)| starts(&mut queue, model(person, 1, share(gib)), 0));
        read(&mut queue, [3, 22], 1_000);
        let waiter = waits(&mut queue, job(3, 1, 1, wanted), 1_000);
        assert_eq!(
            models.map(|ticket| queue.is_awaited(ticket)),
            awaited,
            "{wanted:?}"
        );

        // Until the driver confirms that the memory is free, no other model gives way.
        let card = usize::from(awaited[1]);
        queue.leave(models[card], 2_000);
        assert_eq!(queue.admit(2_000), None);
        assert!(!queue.is_awaited(models[1 - card]));
        assert_eq!(queue.gpu_memory_interval_ms(), 250);
        read(&mut queue, [[0, 22], [3, 0]][card], 2_250);
        assert_eq!(queue.admit(2_250), Some(waiter));
    }
}

#[test]
fn model_needs_no_core_and_is_neither_load_nor_evicted() {
    let mut queue = Queue::new(HOST, HOST, 0);
    let busy = starts(&mut queue, job(1, HOST.cpus, 1, GpuNeed::None), 0);
    queue.offer(1);
    let loaded = starts(&mut queue, model(2, 15, GpuNeed::None), 0);
    waits(&mut queue, model(3, 15, GpuNeed::None), 0);
    queue.leave(busy, 0);
    assert_eq!((queue.evict(), queue.demand()), (None, Demand::default()));
    queue.leave(loaded, DAY_MS);
    assert_eq!(queue.shares.round_ms(), 1_000);
}

#[test]
fn waiter_that_cannot_start_anyway_neither_evicts_nor_blocks_models() {
    // It lacks the long job's memory, its cores, or the card that another program fills.
    for waiter in [
        model(3, 9, GpuNeed::None),
        job(3, 4, 8, GpuNeed::None),
        model(3, 8, share(20)),
    ] {
        let mut queue = host([0, 10]);
        let short = starts(&mut queue, job(2, 1, 8, GpuNeed::None), 0);
        waits(&mut queue, waiter, 0);
        // The long job is not its original blocker, so other jobs may not overtake the waiter.
        starts(&mut queue, job(2, 1, 8, GpuNeed::None), 0);
        queue.leave(short, 0);
        let models = [model(1, 2, share(10)), model(4, 5, share(2))]
            .map(|claim| starts(&mut queue, claim, DAY_MS));
        assert!(
            !models.iter().any(|ticket| queue.is_awaited(*ticket)),
            "{waiter:?}"
        );
    }
}

/// A backlog of equal jobs, or a busy model that queues again as soon as it has given way.
#[derive(Clone, Copy, Debug)]
struct User {
    claim: Claim,
    /// How long a job runs, or how long the model takes to give way.
    length_s: u64,
}

struct Holder {
    user: User,
    cards: Vec<usize>,
    started_s: u64,
    ends_s: Option<u64>,
}

/// A host with a simulated driver. It checks the queue's decisions against its own records.
struct Simulation {
    queue: Queue,
    other_gib: [u64; 2],
    waiting: BTreeMap<Ticket, (User, u64)>,
    holders: BTreeMap<Ticket, Holder>,
    longest_wait_s: u64,
}

/// Returns whether these needs may be on a card together.
fn card_holds(card: usize, other_gib: u64, needs: &[GpuNeed]) -> bool {
    let mut bytes = other_gib.max(1) * GIB;
    for need in needs {
        let GpuNeed::Share { bytes: share_bytes } = need else {
            return needs.len() == 1 && other_gib <= [1, 3][card];
        };
        bytes += share_bytes;
    }
    bytes <= CARDS_GIB[card] * GIB
}

impl Simulation {
    fn needs_on(&self, card: usize, with_models: bool) -> Vec<GpuNeed> {
        let on_card = self
            .holders
            .values()
            .filter(|it| it.cards.contains(&card))
            .map(|it| it.user.claim);
        on_card
            .filter(|claim| with_models || claim.needs.cpus > 0)
            .map(|claim| claim.gpus())
            .collect()
    }

    fn held(&self, with_models: bool) -> Capacity {
        let needs = self.holders.values().map(|it| it.user.claim.needs);
        needs
            .filter(|needs| with_models || needs.cpus > 0)
            .fold(Capacity::default(), Capacity::saturating_add)
    }

    fn fits_without_models(&self, claim: Claim) -> bool {
        let has_room = |card: &usize| {
            card_holds(
                *card,
                self.other_gib[*card],
                &[self.needs_on(*card, false), vec![claim.gpus()]].concat(),
            )
        };
        HOST.contains(self.held(false).saturating_add(claim.needs))
            && (0..2).filter(has_room).count() >= claim.gpus().cards() as usize
    }

    fn enter(&mut self, user: User, now_s: u64) {
        self.waiting.insert(
            enter(&mut self.queue, user.claim, now_s * 1_000),
            (user, now_s),
        );
    }

    fn admit(&mut self, now_s: u64) {
        while let Some(ticket) = self.queue.admit(now_s * 1_000) {
            let (user, since_s) = self.waiting.remove(&ticket).unwrap();
            self.longest_wait_s = self.longest_wait_s.max(now_s - since_s);
            let cards = self.queue.gpus_of(ticket);
            assert_eq!(cards.len(), user.claim.gpus().cards() as usize);
            let ends_s = (user.claim.needs.cpus > 0).then_some(now_s + user.length_s);
            self.holders.insert(
                ticket,
                Holder {
                    user,
                    cards,
                    started_s: now_s,
                    ends_s,
                },
            );
            assert!(HOST.contains(self.held(true)));
            assert!((0..2).all(|card| card_holds(
                card,
                self.other_gib[card],
                &self.needs_on(card, true)
            )));
            if ends_s.is_some() {
                self.enter(user, now_s);
            }
        }
    }

    /// A holder allocates late, and every second one uses only half of what it may.
    fn used_gib(&self, card: usize, now_s: u64) -> u64 {
        let holders = self
            .holders
            .iter()
            .filter(|(_, it)| it.cards.contains(&card) && now_s >= it.started_s + 2);
        let free_gib = CARDS_GIB[card] - self.other_gib[card];
        let allowed_gib = |holder: &Holder| {
            holder
                .user
                .claim
                .gpu_share_bytes
                .map_or(free_gib, |bytes| bytes / GIB)
        };
        self.other_gib[card]
            + holders
                .map(|(ticket, it)| allowed_gib(it) / (1 + ticket.0 % 2))
                .sum::<u64>()
    }

    fn step(&mut self, now_s: u64) {
        let used_gib = [0, 1].map(|card| self.used_gib(card, now_s));
        read(&mut self.queue, used_gib, now_s * 1_000);
        self.admit(now_s);
        for ticket in self.holders.keys().copied().collect::<Vec<_>>() {
            let Holder { user, ends_s, .. } = self.holders[&ticket];
            if ends_s == Some(now_s) {
                self.holders.remove(&ticket);
                self.queue.leave(ticket, now_s * 1_000);
                if user.claim.needs.cpus == 0 {
                    self.enter(user, now_s);
                }
                self.admit(now_s);
            } else if ends_s.is_none() && self.queue.is_awaited(ticket) {
                assert!(
                    self.waiting
                        .values()
                        .any(|(waiter, _)| self.fits_without_models(waiter.claim))
                );
                self.holders.get_mut(&ticket).unwrap().ends_s = Some(now_s + user.length_s);
            }
        }
    }
}

fn any_gpu() -> impl Strategy<Value = GpuNeed> {
    prop_oneof![
        Just(GpuNeed::None),
        (1..=23_u64).prop_map(share),
        (1..=2_u32).prop_map(|count| GpuNeed::Whole { count })
    ]
}

#[test]
fn oracle_finds_an_overcommitted_card() {
    assert!(card_holds(0, 0, &[share(3), share(4)]) && card_holds(1, 3, &[WHOLE]));
    assert!(!card_holds(0, 2, &[share(3), share(4)]));
    assert!(!card_holds(1, 4, &[WHOLE]) && !card_holds(1, 0, &[WHOLE, share(1)]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn jobs_and_models_never_overcommit_or_starve(
        other_gib in (0..=2_u64, 0..=6_u64),
        users in vec((any::<bool>(), 1..=4_u32, 1..=16_u64, any_gpu(), 1..=5_u64), 1..7),
    ) {
        let other_gib = [other_gib.0, other_gib.1];
        let mut simulation = Simulation {
            queue: host(other_gib),
            other_gib,
            waiting: BTreeMap::new(),
            holders: BTreeMap::new(),
            longest_wait_s: 0,
        };
        for (person, (is_model, cpus, memory_bytes, gpu, length_s)) in (0..).zip(users) {
            let claim = job(person, if is_model { 0 } else { cpus }, memory_bytes, gpu);
            simulation.enter(User { claim, length_s }, 0);
        }
        let mut possible = simulation.waiting.clone();
        possible.retain(|_, (user, _)| simulation.fits_without_models(user.claim));
        for now_s in 0..SIMULATED_S {
            simulation.step(now_s);
        }
        let is_possible = |user: &User| possible.values().any(|(it, _)| it.claim.person == user.claim.person);
        let waits_s = simulation.waiting.values().filter(|(user, _)| is_possible(user)).map(|it| SIMULATED_S - it.1);
        let longest_wait_s = waits_s.fold(simulation.longest_wait_s, u64::max);
        prop_assert!(longest_wait_s <= 180, "{longest_wait_s}");
    }

    #[test]
    fn model_that_has_given_way_does_not_overtake_the_waiter(
        models in vec((1..=5_u64, 1..=7_u64), 1..=3),
        (cpus, memory_bytes, gpu) in (0..=4_u32, 1..=16_u64, any_gpu()),
    ) {
        let mut queue = host([0, 0]);
        // The waiter's person has long jobs elsewhere, so the fair order favours the models.
        let wanted = job(9, cpus, memory_bytes, gpu);
        queue.set_elsewhere(&[Holding { person: wanted.person, each: HOST, total: HOST, age_ms: 0 }], 0);
        let mut loaded = Vec::new();
        for (person, (memory_bytes, gib)) in (0..).zip(models) {
            let claim = model(person, memory_bytes, share(gib));
            loaded.push((starts(&mut queue, claim, DAY_MS), claim));
        }
        let waiter = enter(&mut queue, wanted, DAY_MS);
        while !admitted(&mut queue, DAY_MS).contains(&waiter) {
            // A model that loads again is not in this list, so the waiter must do without its
            // memory.
            let awaited = loaded.iter().position(|(ticket, _)| queue.is_awaited(*ticket));
            prop_assert!(awaited.is_some());
            let (ticket, claim) = loaded.remove(awaited.unwrap());
            queue.leave(ticket, DAY_MS);
            queue.enter_model(claim, DAY_MS);
        }
    }
}
