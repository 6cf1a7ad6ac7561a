use mesh30k_ledger::features::carbon::{Footprint, Intensity, IntensitySource, Location};
use mesh30k_ledger::features::escrow::{EnergyMethod, MandateTerms, TaskReport};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::records::Regions;
use mesh30k_ledger::types::{AccountId, AgentId};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::Caller;
use mesh30k_types::checkpoint::{Checkpoint, CheckpointChoice};
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::job::{JobError, Limits};
use mesh30k_types::output::Exit;
use mesh30k_types::test_support::{context, key};

use super::*;
use crate::placement::trust::{CERTAIN_PPM, HostOwner, Trust};
use crate::schedule::CandidateId;
use crate::spec::{
    AgentQuery, NativeProgram, PartSpec, Program, SpecError, TaskOptions, TaskSpec, Verify,
    WasmProgram,
};

const AT: TimeMs = TimeMs(1);
const ESCROW: Hash = Hash([9; 32]);
pub(super) const HOST: NodeId = NodeId(2);
const TAB: TabId = TabId {
    host: HOST,
    agent: AgentId(1),
    prepaid: None,
};

pub(crate) fn submission() -> Submission {
    let part = PartSpec {
        name: String::new(),
        stdin: BlobRef::of(b""),
        args: Vec::new(),
        mounts: Vec::new(),
        values: Vec::new(),
    };
    let program = Program::Agent(AgentQuery::default());
    let spec = TaskSpec {
        id: Hash::ZERO,
        label: String::new(),
        program,
        parts: vec![part; 3],
        options: TaskOptions::default(),
    };
    let payer = AccountId([1; 20]);
    let limit = Uftns(1_000);
    Submission {
        spec,
        at: AT,
        requester: NodeId(1),
        payer,
        agents: None,
        pins: Vec::new(),
        listing: None,
        rate_max: limit,
        max_cost: limit,
        sequence: 0,
        submitter: Caller::Owner,
        advance: Uftns::ZERO,
        token_name: None,
    }
}

pub(crate) fn receipt() -> TaskReceipt {
    let report = TaskReport {
        task: Hash::ZERO,
        part: 0,
        module: Hash::ZERO,
        input: Hash::ZERO,
        output: Hash::ZERO,
        runs: 1,
        exit_code: 0,
        fuel: 1,
        tokens: 0,
        price: Uftns(7),
        wall_us: 1,
        peak_memory_bytes: 1,
        energy_mj: 1,
        energy_method: EnergyMethod::Tdp,
        intensity_mg_per_kwh: None,
        model: None,
        host: HOST,
        agent: AgentId(1),
    };
    report.sign(&context(), &key(1), &key(2))
}

/// Returns the events of a part that runs on `HOST` and is then paid alone.
/// It uses 1 Wh at 100 g/kWh, half of it renewable. Only part 0 has a live intensity and a measured
/// energy.
fn paid_part(part: u32, is_verified: bool) -> [Event; 4] {
    let output = BlobRef::of(b"out");
    let tx = Hash([part as u8; 32]);
    let (source, energy_method) = match part {
        0 => (IntensitySource::Oracles, EnergyMethod::Counters),
        _ => (IntensitySource::AnnualAverage, EnergyMethod::Tdp),
    };
    let location = Location {
        zone: "FR".parse().unwrap(),
        is_attested: true,
    };
    let grid = (
        location,
        Intensity {
            mg_per_kwh: 100_000,
            source,
        },
        500_000,
    );
    let regions = Regions {
        default_intensity_mg_per_kwh: 400_000,
        ..Regions::default()
    };
    let footprint = Some(Footprint::new(3_600_000, grid, None, &regions));
    let price = Price {
        royalty: Uftns(2),
        total: Uftns(7),
        ..Price::default()
    };
    let run = PartRun {
        host: HOST,
        agent: None,
        fuel: 1,
        wall_us: 1,
        cpu_us: 0,
        peak_memory_bytes: 0,
        reported_energy_mj: 1,
        energy_method,
        footprint,
        usage: None,
        cost_uftns: Uftns(7),
        payment: Some(tx),
        is_verified,
    };
    [
        Event::Charged(Box::new(Charge {
            part,
            attempt: 0,
            receipt: receipt(),
            expected: price,
            cost_max: Uftns(9),
            saving_ug: 350_000,
            is_prepaid: false,
        })),
        invoiced(1),
        Event::Paid {
            tab: TAB,
            release: Some(tx),
            settlement: Some(Settlement {
                price,
                credits_ug: 3,
                waived_premium: Uftns(5),
            }),
        },
        Event::Finished {
            part,
            result: PartResult {
                output,
                exit: Exit::Code(0),
                run: Some(run),
            },
        },
    ]
}

/// Begins the payment of the oldest `runs` charges.
fn invoiced(runs: u32) -> Event {
    let mut receipt = receipt();
    receipt.report.runs = runs;
    receipt.report.price = Uftns(7 * u64::from(runs));
    let invoice = Box::new(Invoice {
        receipt,
        reserve: Uftns(2),
        deficit_ug: 0,
        extra_ug: 0,
    });
    Event::Invoiced { tab: TAB, invoice }
}

fn replay(events: impl IntoIterator<Item = Event>) -> TaskRecord {
    record_of(&submission(), events)
}

/// Returns the events of a part whose result came on credit.
fn unpaid_part(part: u32) -> [Event; 2] {
    let [charged, .., finished] = paid_part(part, false);
    [charged, finished]
}

#[test]
fn repeated_delivery_and_repeated_payment_are_billed_once() {
    let [charged, invoiced, paid, _] = paid_part(0, false);
    let bill = replay([charged.clone(), invoiced, paid.clone(), charged, paid]).bill();
    assert_eq!(
        (bill.paid_parts, bill.cost_uftns, bill.owed_uftns),
        (1, Uftns(7), Uftns::ZERO)
    );
}

#[test]
fn debts_count_against_the_limit_until_one_payment_settles_them() {
    let mut record = replay([0, 1, 2].map(unpaid_part).concat());
    assert_eq!(
        (record.bill().cost_uftns, record.room()),
        (Uftns(21), Uftns(973))
    );

    let escrow = ESCROW;
    record.apply(AT, invoiced(2));
    record.apply(AT, Event::EscrowSigned { tab: TAB, escrow });
    record.apply(AT, Event::EscrowOpened { tab: TAB });
    assert_eq!(
        (record.bill().locked_uftns, record.room()),
        (Uftns(16), Uftns(973))
    );

    let paid = Event::Paid {
        tab: TAB,
        release: Some(ESCROW),
        settlement: None,
    };
    record.apply(AT, paid);
    assert_eq!(
        (record.bill().owed_uftns, record.room()),
        (Uftns(7), Uftns(977))
    );
    let payments: Vec<_> = record
        .results()
        .map(|(_, it)| it.run.unwrap().payment)
        .collect();
    assert_eq!(payments[..2], [Some(ESCROW); 2]);
}

#[test]
fn debt_that_was_given_up_is_named() {
    let failure = Failure::budget("no funds");
    let mut record = replay(unpaid_part(0));
    record.apply(AT, Event::PaymentFailed { tab: TAB, failure });
    assert!(record.warnings().is_empty());
    record.apply(AT, Event::Settled);
    assert_eq!(
        record.warnings(),
        ["this node could not pay node 2 its 0.000007 FTNS: no funds"]
    );
}

#[test]
fn bill_adds_up_the_parts_and_states_the_least_accurate_sources() {
    let bill = replay([paid_part(1, true), paid_part(0, true)].concat()).bill();
    assert_eq!((bill.royalty_uftns, bill.credits_ug), (Uftns(4), 6));
    assert_eq!(bill.waived_premium_uftns, Uftns(10));
    assert_eq!(
        (bill.energy_mj, bill.renewable_mj, bill.reported_energy_mj),
        (7_200_000, 3_600_000, 2)
    );
    assert_eq!((bill.carbon_ug, bill.baseline_ug), (100_000, 800_000));
    assert_eq!(bill.intensity_source, Some(IntensitySource::AnnualAverage));
    assert_eq!(bill.energy_method, Some(EnergyMethod::Tdp));
}

fn footprint() -> Option<Footprint> {
    let [.., Event::Finished { result, .. }] = paid_part(0, false) else {
        panic!("the last event is the result")
    };
    result.run?.footprint
}

#[test]
fn extra_runs_add_to_the_emissions_but_not_to_the_baseline() {
    let events = paid_part(0, false);
    let verified = vec![Event::ExtraRun {
        footprint: footprint(),
    }];
    let lost = [events.as_slice(), &[Event::OutputLost { part: 0 }]].concat();
    for before in [verified, lost] {
        let bill = replay(before.into_iter().chain(events.clone())).bill();
        assert_eq!(
            (bill.extra_runs, bill.extra_energy_mj, bill.extra_carbon_ug),
            (1, 3_600_000, 50_000)
        );
        assert_eq!(
            (bill.energy_mj, bill.carbon_ug, bill.baseline_ug),
            (7_200_000, 100_000, 400_000)
        );
    }
}

#[test]
fn deficit_of_a_verification_lasts_until_parts_have_saved_as_much() {
    let at_home = footprint().map(|it| Footprint {
        carbon_ug: it.baseline_ug,
        ..it
    });
    let mut record = replay([Event::ExtraRun { footprint: at_home }]);
    assert_eq!(record.deficit_ug(), 400_000);

    // What a part saves is credited with its payment, and so does not count before.
    let mut owing = record.clone();
    for event in unpaid_part(0) {
        owing.apply(AT, event);
    }
    assert_eq!(owing.deficit_ug(), 400_000);

    // Each part saves 350,000 ug, and is paid with 3 ug of credits.
    for (part, deficit_ug) in [(0, 50_003), (1, 0)] {
        for event in paid_part(part, false) {
            record.apply(AT, event);
        }
        assert_eq!(record.deficit_ug(), deficit_ug);
    }
}

#[test]
fn lie_discards_the_unverified_results_of_its_host() {
    let lie = Event::Refuted {
        part: 2,
        receipt: Box::new(receipt()),
        output: None,
    };
    let events = [paid_part(0, true).as_slice(), &paid_part(1, false)].concat();
    // The lie may be found before, during or after the payment of the other parts.
    for at in 0..=events.len() {
        let mut events = events.clone();
        events.insert(at, lie.clone());
        let record = replay(events);
        let status = record.status(&submission(), 0);
        assert_eq!(
            (record.waiting(), status.parts_done, status.liars),
            (&BTreeSet::from([1, 2]), 1, vec![HOST])
        );
    }
}

const DISTRUSTED: Event = Event::Distrusted { host: HOST };
const DONE: Event = Event::Ended {
    state: TaskState::Done,
    failure: None,
};

fn wasi_submission(verify: Verify) -> Submission {
    let mut submission = submission();
    submission.spec.program = Program::Wasm(WasmProgram {
        module: BlobRef::of(b""),
        args: Vec::new(),
        env: BTreeMap::new(),
        mounts: Vec::new(),
        limits: Limits::default(),
    });
    submission.spec.options.verify = Some(verify);
    submission
}

fn record_of(submission: &Submission, events: impl IntoIterator<Item = Event>) -> TaskRecord {
    let mut record = TaskRecord::new(submission);
    for event in events {
        record.apply(AT, event);
    }
    record
}

#[test]
fn lie_in_another_task_reruns_the_unverified_parts_of_a_running_task() {
    let submission = wasi_submission(Verify::Sampled);
    let run = |part, is_verified| {
        let placed = Event::Placed {
            part,
            on: CandidateId {
                host: HOST,
                agent: None,
            },
            work: Hash::ZERO,
            attempt: 0,
            free: None,
            detail: String::new(),
            choice: None,
        };
        [&[placed][..], &paid_part(part, is_verified)].concat()
    };
    let events = [run(0, true), run(1, false)].concat();
    for at in 1..=events.len() {
        let mut record = record_of(&submission, events[..at].to_vec());
        // A task that has only a verified result needs no notice.
        assert_eq!(record.relies_on(HOST), at != 5);
        assert!(!record.relies_on(NodeId(3)));

        record.apply(AT, DISTRUSTED);
        for event in &events[at..] {
            record.apply(AT, event.clone());
        }
        assert_eq!(record.waiting(), &BTreeSet::from([1, 2]));
        assert_eq!(record.bill().unverified_parts, 0);
        assert!(record.warnings().is_empty() && !record.relies_on(HOST));
    }
}

#[test]
fn lie_in_another_task_names_the_unverified_parts_that_cannot_run_again() {
    let [.., Event::Finished { part, result }] = paid_part(2, false) else {
        panic!("the last event finishes the part")
    };
    let cached = Event::Cached { part, result };
    let verified = paid_part(0, true).to_vec();
    let unverified = [paid_part(1, false).to_vec(), vec![cached]].concat();
    let complete = [verified, unverified.clone()].concat();
    let sampled = wasi_submission(Verify::Sampled);

    for (submission, events) in [
        (sampled.clone(), [complete.clone(), vec![DONE]].concat()),
        // The driver is about to end this one.
        (sampled, complete),
        (wasi_submission(Verify::Never), unverified.clone()),
        // A call to an agent may have side effects.
        (submission(), unverified),
    ] {
        let mut record = record_of(&submission, events);
        assert!(record.relies_on(HOST) && record.warnings().is_empty());
        let waiting = record.waiting().clone();

        record.apply(AT, DISTRUSTED);
        let status = record.status(&submission, 0);
        assert_eq!(record.waiting(), &waiting);
        assert_eq!(
            (status.bill.unverified_parts, status.bill.cached_parts),
            (2, 1)
        );
        assert!(status.liars.is_empty() && status.distrusted_hosts == [HOST]);
        assert!(
            status.warnings.concat().contains("wrong: parts 1, 2;"),
            "{status:?}"
        );
    }
}

#[test]
fn retry_reruns_the_parts_that_a_lie_has_made_suspect() {
    let cancelled = Event::Ended {
        state: TaskState::Cancelled,
        failure: None,
    };
    let events = paid_part(0, false)
        .into_iter()
        .chain([cancelled, DISTRUSTED]);
    let mut record = record_of(&wasi_submission(Verify::Sampled), events);
    assert_eq!(record.warnings().len(), 1);

    let retried = Event::Retried {
        max_cost: None,
        mandate: None,
        failed: false,
    };
    record.apply(AT, retried);
    assert_eq!(record.waiting(), &BTreeSet::from([0, 1, 2]));
    assert!(record.warnings().is_empty());
}

/// A host that is honest for some parts of equal price, and then always lies.
#[derive(Clone, Copy, Debug)]
struct Liar {
    owner: HostOwner,
    bond: Uftns,
    honest_parts: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    /// The operators were strangers, a bond was the whole stake, and a lie affected only its task.
    Before,
    Now,
}

impl Liar {
    fn check_ppm(self, mut trust: Trust, price: Uftns, rules: Rules) -> u64 {
        let mut owner = self.owner;
        if rules == Rules::Before {
            owner = HostOwner::Stranger;
            if !self.bond.is_zero() {
                trust.matched = Uftns(u64::MAX);
            }
        }
        trust.check_ppm(Verify::Sampled, owner, price, 0, self.bond)
    }

    /// Gives tasks of three parts to 1,000 such hosts until each is caught. Returns how many wrong
    /// results the tasks accepted, and how many of those they keep without a warning.
    fn wrong_results(self, rules: Rules) -> (u32, u32) {
        const PRICE: Uftns = Uftns(1_000);
        let submission = wasi_submission(Verify::Sampled);
        let results = [0, 1, 2].map(|part| {
            let [.., finished] = paid_part(part, false);
            finished
        });
        let refuted = Event::Refuted {
            part: 0,
            receipt: Box::new(receipt()),
            output: None,
        };
        // Knuth's linear congruential generator keeps the figures reproducible.
        let mut state = 1_u64;
        let mut is_checked = |trust: Trust| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % CERTAIN_PPM < self.check_ppm(trust, PRICE, rules)
        };

        let mut accepted = 0;
        let mut silent = 0;
        for _ in 0..1_000 {
            let mut trust = Trust::default();
            for _ in 0..self.honest_parts {
                if is_checked(trust) {
                    trust.on_match(PRICE);
                }
            }

            let mut lies = Vec::new();
            while !is_checked(trust) {
                lies.push(results[lies.len() % 3].clone());
                accepted += 1;
            }

            for task in lies.chunks(3) {
                let mut record = record_of(&submission, task.to_vec());
                let has_caught_host = task.len() < 3;
                record.apply(
                    AT,
                    if has_caught_host {
                        refuted.clone()
                    } else {
                        DONE
                    },
                );
                if rules == Rules::Now && record.relies_on(HOST) {
                    record.apply(AT, DISTRUSTED);
                }
                if record.warnings().is_empty() {
                    silent += record.status(&submission, 0).parts_done;
                }
            }
        }
        (accepted, silent)
    }
}

/// Run it with `--nocapture` to see the figures.
#[test]
fn caught_liar_leaves_no_wrong_result_without_a_warning() {
    let faucet = Uftns::ftns(10);
    for (owner, bond, honest_parts, accepted_max) in [
        (HostOwner::Stranger, Uftns::ZERO, 0, 0),
        (HostOwner::Stranger, faucet, 0, 0),
        (HostOwner::Stranger, Uftns::ZERO, 10, 2_000),
        (HostOwner::Stranger, faucet, 10, 2_000),
        (HostOwner::Stranger, faucet, 1_000, 17_000),
        (HostOwner::Operator, Uftns::ZERO, 0, 17_000),
    ] {
        let liar = Liar {
            owner,
            bond,
            honest_parts,
        };
        let before = liar.wrong_results(Rules::Before);
        let now = liar.wrong_results(Rules::Now);
        println!("1,000 of {liar:?}: (accepted, silent) before {before:?}, now {now:?}");
        assert!(now.0 <= accepted_max && now.1 == 0, "{liar:?}: {now:?}");
    }
}

#[test]
fn deferral_and_its_cancellation_survive_a_restart() {
    let mut submission = submission();
    submission.spec.options.within_ms = Some(3_600_000);
    let after = |event| {
        let mut record = TaskRecord::new(&submission);
        assert!(record.is_deferred());
        record.apply(AT, event);
        record
    };
    assert!(after(Event::Cancelling).is_cancelling());
    assert!(
        !after(Event::Started {
            detail: String::new()
        })
        .is_deferred()
    );
    assert!(
        !after(Event::Retried {
            max_cost: None,
            mandate: None,
            failed: false
        })
        .is_deferred()
    );
}

#[test]
fn deferral_must_be_longer_than_the_timeout() {
    let mut spec = submission().spec;
    spec.program = Program::Agent(AgentQuery {
        name: Some("echo".parse().unwrap()),
        ..AgentQuery::default()
    });
    spec.options.within_ms = Some(3_600_000);
    for (timeout_ms, is_valid) in [(60_000, true), (7_200_000, false)] {
        spec.options.timeout_ms = Some(timeout_ms);
        assert_eq!(spec.check().is_ok(), is_valid);
    }
}

#[test]
fn cancelled_task_shows_why_its_payment_waits_until_it_is_settled() {
    let submission = submission();
    let mut record = TaskRecord::new(&submission);
    record.apply(
        AT,
        Event::Ended {
            state: TaskState::Cancelled,
            failure: None,
        },
    );
    record.reason = Some("waiting".to_owned());
    assert_eq!(
        record.status(&submission, 0).reason.as_deref(),
        Some("waiting")
    );
    record.apply(AT, Event::Settled);
    assert_eq!(record.status(&submission, 0).reason, None);
}

/// Returns the result of a run on [`HOST`].
pub(super) fn ran(part: u32, exit: Exit, wall_ms: u64) -> Event {
    let [.., Event::Finished { result, .. }] = paid_part(part, false) else {
        panic!("the last event is the result")
    };
    let run = result.run.map(|run| PartRun {
        wall_us: wall_ms * 1_000,
        ..run
    });
    Event::Finished {
        part,
        result: PartResult {
            exit,
            run,
            ..result
        },
    }
}

fn exited(part: u32, code: u8) -> Event {
    Event::Finished {
        part,
        result: PartResult {
            output: BlobRef::of(b""),
            exit: Exit::Code(code),
            run: None,
        },
    }
}

#[test]
fn runs_without_a_result_are_remembered_and_placed_parts_leave_the_backlog() {
    let on = CandidateId {
        host: HOST,
        agent: None,
    };
    let placed = |attempt| Event::Placed {
        part: 0,
        on,
        work: Hash::ZERO,
        attempt,
        free: None,
        detail: String::new(),
        choice: None,
    };
    let mut record = TaskRecord::new(&submission());
    for (event, unplaced, stopped) in [
        (placed(0), 2, vec![]),
        (placed(0), 2, vec![]),
        (Event::Abandoned { part: 0, on }, 3, vec![0]),
        (placed(1), 2, vec![0]),
        (
            Event::Ended {
                state: TaskState::Cancelled,
                failure: None,
            },
            0,
            vec![0, 1],
        ),
        (
            Event::Retried {
                max_cost: None,
                mandate: None,
                failed: false,
            },
            3,
            vec![0, 1],
        ),
    ] {
        record.apply(AT, event);
        assert_eq!(record.unplaced_parts(), unplaced);
        assert_eq!(
            record
                .stopped_runs()
                .map(|(_, run)| run.attempt)
                .collect::<Vec<_>>(),
            stopped
        );
    }
}

#[test]
fn run_id_changes_only_when_a_run_is_given_up() {
    let on = CandidateId {
        host: HOST,
        agent: None,
    };
    let placed = Event::Placed {
        part: 0,
        on,
        work: Hash::ZERO,
        attempt: 0,
        free: None,
        detail: String::new(),
        choice: None,
    };
    let attempt = |events: &[Event]| {
        replay(events.to_vec())
            .runs_of(0)
            .last()
            .map(|run| run.id.attempt)
    };
    assert_eq!(
        attempt(&[placed.clone(), exited(0, 0), Event::OutputLost { part: 0 }]),
        Some(0)
    );
    for end in [
        Event::Abandoned { part: 0, on },
        Event::Retried {
            max_cost: None,
            mandate: None,
            failed: false,
        },
    ] {
        assert_eq!(attempt(&[placed.clone(), end.clone()]), None);
        assert_eq!(
            replay([placed.clone(), end])
                .run_id(0, on, Hash::ZERO)
                .attempt,
            1
        );
    }
}

#[test]
fn stopped_part_keeps_its_files_but_is_never_taken_for_done() {
    let result = PartResult {
        output: BlobRef::of(b""),
        exit: Exit::Stopped,
        run: None,
    };
    let mut record = replay([
        exited(0, 0),
        exited(1, 0),
        Event::Finished { part: 2, result },
    ]);
    assert_eq!(
        (
            record.results().count(),
            record.parts_left(),
            record.parts_failed()
        ),
        (3, 1, 0)
    );
    assert_eq!(
        record.failure_of_parts().unwrap().code,
        FailureCode::Incomplete
    );
    record.apply(
        AT,
        Event::Retried {
            max_cost: None,
            mandate: None,
            failed: false,
        },
    );
    assert_eq!(record.waiting(), &BTreeSet::from([2]));
}

#[test]
fn retry_removes_the_parts_that_run_again_from_the_end_order() {
    for (failed, kept) in [(false, vec![2, 1]), (true, vec![1])] {
        let refused = Event::PartFailed {
            part: 0,
            failure: Failure::invalid("too deep"),
        };
        let mut record = replay([exited(2, 7), refused, exited(1, 0)]);
        assert_eq!(record.ended_parts(1).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(record.parts_failed(), 2);
        assert_eq!(
            record.failure_of_parts().unwrap().code,
            FailureCode::Invalid
        );
        record.apply(
            AT,
            Event::Retried {
                max_cost: None,
                mandate: None,
                failed,
            },
        );
        assert_eq!(record.ended_parts(0).collect::<Vec<_>>(), kept);
    }
}

#[test]
fn different_fingerprints_cause_a_warning() {
    let version = |member: &str, byte| Event::Fingerprint {
        member: member.to_owned(),
        fingerprint: Hash([byte; 32]),
    };
    let warnings = |byte| {
        replay([version("a", 1), version("b", byte)])
            .status(&submission(), 0)
            .warnings
            .len()
    };
    assert_eq!([1, 2].map(warnings), [0, 1]);
}

#[test]
fn endless_interruptions_do_not_grow_the_journal() {
    let mut record = TaskRecord::new(&submission());
    let on = crate::schedule::CandidateId {
        host: NodeId(2),
        agent: None,
    };
    let mut stored = 0;
    for attempt in 0..3_000 {
        let placed = Event::Placed {
            part: 0,
            on,
            work: Hash::ZERO,
            attempt,
            free: None,
            detail: String::new(),
            choice: None,
        };
        for event in [placed, Event::Abandoned { part: 0, on }] {
            stored += usize::from(record.must_store(&event));
            record.apply(TimeMs(1), event);
        }
    }
    assert_eq!(stored, 2 * usize::from(parts::STORED_PLACEMENTS_MAX));
}

#[test]
fn native_result_is_cached_only_if_its_key_covers_the_inputs() {
    let key = |change: fn(&mut NativeProgram)| {
        let mut program = NativeProgram {
            is_idempotent: true,
            ..NativeProgram::default()
        };
        change(&mut program);
        let mut submission = submission();
        submission.spec.program = Program::Native(program);
        submission.cache_key(0)
    };

    assert!(key(|_| ()).is_some());
    assert_ne!(key(|it| it.working_dir = Some("/a".into())), key(|_| ()));
    assert_eq!(key(|it| it.needs_network = true), None);
    assert_eq!(key(|it| it.data.extend(HostDir::parse("a", None))), None);
    assert_eq!(key(|it| it.caches.extend(HostDir::parse("a", None))), None);
}

/// Copying the shared arguments for each part would take many minutes.
#[test]
fn checking_a_task_takes_linear_time() {
    let mut spec = submission().spec;
    spec.program = Program::Native(NativeProgram {
        args: vec!["a".to_owned(); 25_000],
        ..NativeProgram::default()
    });
    spec.parts = vec![spec.parts[0].clone(); 100_000];
    spec.parts[5].args = vec!["a".repeat(100)];
    assert_eq!(spec.check(), Ok(()));
    spec.parts[7].args = vec!["a".repeat(10_000)];
    assert!(matches!(
        spec.check(),
        Err(SpecError::Job(JobError::TooLarge(_)))
    ));
    spec.parts[7].args = vec!["\0".to_owned()];
    assert_eq!(spec.check(), Err(SpecError::Job(JobError::Text)));
}

#[test]
fn secrets_are_limited_and_count_as_memory() {
    let with_secrets = |count: usize, digits: usize| {
        let mut spec = submission().spec;
        spec.program = Program::Native(NativeProgram {
            args: vec!["a".to_owned()],
            ..NativeProgram::default()
        });
        spec.options.secrets = (0..count)
            .map(|number| (format!("{number:0digits$}"), String::new()))
            .collect();
        spec
    };
    assert_eq!(with_secrets(256, 32).check(), Ok(()));
    assert!(matches!(
        with_secrets(257, 3).check(),
        Err(SpecError::Secrets(_))
    ));
    assert!(matches!(
        with_secrets(1, 8_193).check(),
        Err(SpecError::Secrets(_))
    ));
    assert!(crate::backlog::Weight::memory_bytes(&with_secrets(256, 32)) > 24 << 10);
}

#[test]
fn hosts_and_signatures_are_limited() {
    let mut spec = submission().spec;
    spec.program = Program::Native(NativeProgram {
        args: vec!["a".to_owned()],
        ..NativeProgram::default()
    });
    spec.options.hosts = vec![HOST; 1_025];
    assert!(matches!(
        spec.check(),
        Err(SpecError::TooMany { count: 1_025, .. })
    ));
    spec.options.hosts.pop();
    assert_eq!(spec.check(), Ok(()));

    let payer = AccountId([1; 20]);
    let terms = MandateTerms {
        payer,
        spender: payer,
        task: spec.id,
        limit: Uftns(1),
        expires: AT,
    };
    let mut mandate = terms.sign(&context(), &[&key(1)]);
    mandate.signatures = mandate.signatures.repeat(33);
    spec.options.mandate = Some(mandate);
    assert!(matches!(
        spec.check(),
        Err(SpecError::TooMany { count: 33, .. })
    ));
}

#[test]
fn host_that_returns_with_an_old_checkpoint_does_not_replace_a_newer_one() {
    let checkpoint = |progress_ms: u64| Checkpoint {
        tree: BlobRef::of(&progress_ms.to_le_bytes()),
        progress_ms,
        is_confirmed: true,
    };
    let mut record = TaskRecord::new(&submission());
    for progress_ms in [100, 300, 200] {
        record.apply(
            TimeMs(0),
            Event::Checkpointed {
                part: 0,
                checkpoint: checkpoint(progress_ms),
            },
        );
    }
    assert_eq!(record.checkpoint(0), Some(checkpoint(300)));
    record.apply(TimeMs(0), Event::CheckpointLost { part: 0 });
    assert!(record.is_newer_checkpoint(0, &checkpoint(1)) && record.warnings().len() == 1);
}

#[test]
fn user_chooses_how_a_part_with_an_unconfirmed_checkpoint_continues() {
    for (choice, expected) in [
        (CheckpointChoice::Last, Some(3)),
        (CheckpointChoice::Previous, Some(2)),
        (CheckpointChoice::Confirmed, Some(1)),
        (CheckpointChoice::None, None),
    ] {
        let mut record = TaskRecord::new(&submission());
        for progress_ms in 1..=3_u64 {
            let checkpoint = Checkpoint {
                tree: BlobRef::of(&progress_ms.to_le_bytes()),
                progress_ms,
                is_confirmed: progress_ms == 1,
            };
            record.on_checkpointed(0, checkpoint);
        }
        assert!(record.unconfirmed_parts().eq([0]));
        let refusal = record.choose_checkpoints(None, false).unwrap_err();
        assert!(refusal.detail.contains("--from-checkpoint last"));

        for event in record.choose_checkpoints(Some(choice), false).unwrap() {
            record.apply(TimeMs(0), event);
        }
        let resumed = record.confirmed_checkpoint(0);
        assert_eq!(resumed.map(|it| it.progress_ms), expected);
        assert_eq!(record.unconfirmed_parts().count(), 0);
    }
}
