use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReport};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::Uftns;
use mesh30k_ledger::types::{
    AgentClass, AgentId, ClusterId, Hash, NodeId, PERIOD_MS, SectorId, TimeMs,
};
use mesh30k_types::blob::BlobRef;
use mesh30k_types::job::Job;
use mesh30k_types::time::MeshTimeUs;
use proptest::prelude::*;

use super::*;
use crate::agent_state::AgentState;
use crate::fencing::FencingToken;
use crate::health::{CONTEXT_GRACE_US, ContextWatch};
use crate::heartbeat::{AgentReport, BatchKind};
use crate::lead::{
    LEASE_US, LeaseGrant, MAX_SECTOR_SNAPSHOT_BYTES, SectorDelta, SectorEntry, SectorState,
};
use crate::registry::Registry;
use crate::test_support::{batch, context, key, registration, report};

const AT: FencingToken = FencingToken::new(1, 1);
const RIGHT: Hash = Hash([1; 32]);
const WRONG: Hash = Hash([2; 32]);

fn answer(agent: u64, lies: bool) -> SignedChallengeResponse {
    let digest = if lies {
        WRONG
    } else {
        Hash::of(RIGHT.as_bytes())
    };
    ChallengeResponse {
        agent: AgentId(agent),
        input: RIGHT,
        digest,
        context: WRONG,
    }
    .sign(&context(), &key(1))
}

#[test]
fn model_check_quarantines_only_on_an_operators_word() {
    let lost = Vec::from_iter(0..10_000);
    let observation = Observation::worse_score("lab".parse().unwrap(), &lost);
    assert!(!observation.is_malformed());

    for (finding, quarantined) in [(Finding::Nothing, 0), (Finding::ByOperator, 1)] {
        let conflict = Conflict {
            observation: observation.clone(),
            finding,
            ..accused(1, None)
        };
        let mut log = ConflictLog::default();
        log.append(AT, vec![conflict]);
        assert_eq!(log.counts().quarantined, quarantined);
    }
}

/// Builds a conflict about `agent`. `lies` selects a wrong answer (`Some(true)`), a correct answer
/// (`Some(false)`) or no answer (`None`).
fn accused(agent: u64, lies: Option<bool>) -> Conflict {
    let finding = lies.map_or(Finding::Nothing, |lies| Finding::Asked(answer(agent, lies)));
    let event = EventId::new(MeshTimeUs(0), &[0; 32]);
    let observation = Observation::Digest {
        event,
        expected: RIGHT,
        said: WRONG.to_string(),
    };
    Conflict {
        at: TimeMs(0),
        agent: AgentId(agent),
        reporter: NodeId(1),
        observation,
        finding,
    }
}

/// Builds an observation about agent 1. Its signed receipt states that `module` outputs [`WRONG`].
fn job(argument: &str) -> Job {
    let module = BlobRef::of(b"wasm");
    let stdin = BlobRef::of(b"");
    let args = vec![argument.to_owned()];
    Job {
        engine: 1,
        module,
        args,
        env: Default::default(),
        stdin,
        mounts: Vec::new(),
        limits: Default::default(),
    }
}

fn repeated(module: Hash, expected: Hash) -> Observation {
    let report = TaskReport {
        task: RIGHT,
        part: 0,
        module,
        input: job("").hash(),
        output: WRONG,
        runs: 1,
        exit_code: 0,
        fuel: 0,
        tokens: 0,
        price: Uftns::ZERO,
        wall_us: 0,
        peak_memory_bytes: 0,
        energy_mj: 0,
        energy_method: EnergyMethod::ClassDefault,
        intensity_mg_per_kwh: None,
        model: None,
        host: NodeId(1),
        agent: AgentId(1),
    };
    Observation::Repeat {
        receipt: Box::new(report.sign(&context(), &key(1), &key(2))),
        expected,
    }
}

fn lost_context() -> Conflict {
    let finding = Finding::Polled {
        answer: answer(1, false),
        poll: ContextPoll {
            agreeing: 2,
            differing: 1,
        },
    };
    Conflict {
        observation: Observation::Context {
            expected: RIGHT,
            found: WRONG,
        },
        finding,
        ..accused(1, None)
    }
}

fn decided(number: u64, verdict: ConflictDecision) -> Vec<(u64, Resolution)> {
    vec![(
        number,
        Resolution {
            at: TimeMs(0),
            decision: verdict,
            by: Decider::Rule(Rule::Reload),
        },
    )]
}

/// Submits conflicts to a newly elected coordinator at `now_ms` and returns how many it logs.
fn offer(log: &mut ConflictLog, now_ms: u64, conflicts: impl IntoIterator<Item = Conflict>) -> u32 {
    let mut intake = Intake::new(log, TimeMs(now_ms));
    let before = log.counts().logged;
    let dated = conflicts.into_iter().map(|conflict| Conflict {
        at: TimeMs(now_ms),
        ..conflict
    });
    log.append(
        AT,
        dated
            .filter(|conflict| intake.admit(conflict).is_ok())
            .collect(),
    );
    (log.counts().logged - before) as u32
}

#[test]
fn false_accusations_are_rate_limited_and_harmless() {
    let mut log = ConflictLog::default();
    assert_eq!(
        offer(
            &mut log,
            0,
            (0..100).map(|agent| accused(agent, Some(false)))
        ),
        REPORTER_BUDGET
    );
    assert_eq!(
        offer(&mut log, 1, [accused(500, Some(false))]),
        0,
        "an election renews nothing"
    );

    let crowd = (1_000..11_000).map(|agent| Conflict {
        reporter: NodeId(agent),
        ..accused(agent, Some(false))
    });
    assert_eq!(offer(&mut log, 2, crowd), SECTOR_BUDGET - REPORTER_BUDGET);
    assert_eq!(log.counts().quarantined, 0);
    assert_eq!(offer(&mut log, 3, vec![accused(1, Some(true)); 9]), 1);
    assert_eq!(log.quarantine().agents, [AgentId(1)].into());
    assert_eq!(
        offer(
            &mut log,
            2 * PERIOD_MS,
            (100..200).map(|agent| accused(agent, None))
        ),
        REPORTER_BUDGET
    );
    assert_eq!(
        offer(&mut log, 4 * PERIOD_MS, [accused(500, None)]),
        0,
        "what is open goes on counting"
    );
}

#[test]
fn dismissed_conflicts_do_not_crowd_out_open_ones() {
    let mut log = ConflictLog::default();
    assert_eq!(
        offer(
            &mut log,
            0,
            (0..40).map(|agent| accused(agent, Some(false)))
        ),
        REPORTER_BUDGET
    );
    assert_eq!(offer(&mut log, 1, vec![accused(1, None); 2]), 1);
    let crowd = (1_000..11_000).map(|agent| Conflict {
        reporter: NodeId(agent),
        ..accused(agent, None)
    });
    assert_eq!(offer(&mut log, 2, crowd), SECTOR_BUDGET - 1);
    let finding = Finding::Ran(WRONG);
    let dismissed = Conflict {
        observation: repeated(RIGHT, RIGHT),
        finding,
        ..accused(1, None)
    };
    assert!(dismissed.observation.priority() > accused(1, None).observation.priority());
    assert!(dismissed.severity() < accused(1, None).severity());
}

#[test]
fn every_quarantine_ends_with_release() {
    let Observation::Repeat { receipt, .. } = repeated(RIGHT, RIGHT) else {
        unreachable!()
    };
    let rerun = |observation| Conflict {
        observation,
        finding: Finding::Ran(RIGHT),
        ..accused(1, None)
    };
    let forged = rerun(Observation::Output {
        receipt,
        found: RIGHT,
    });
    for conflict in [
        accused(1, Some(true)),
        lost_context(),
        rerun(repeated(RIGHT, RIGHT)),
        forged,
    ] {
        let mut log = ConflictLog::default();
        log.append(AT, vec![conflict.clone()]);
        assert_eq!(log.counts().quarantined, 1, "{conflict:?}");
        log.resolve(AT, decided(1, ConflictDecision::Released));
        assert_eq!(log.counts().quarantined, 0, "{conflict:?}");
    }
}

#[test]
fn receipt_is_reviewed_and_punished_only_once() {
    let charge = |finding| {
        [Conflict {
            observation: repeated(RIGHT, RIGHT),
            finding,
            ..accused(1, None)
        }]
    };
    for (verdicts, convictions) in [
        (&[ConflictDecision::Dismissed][..], 1),
        (
            &[ConflictDecision::Upheld, ConflictDecision::Released][..],
            0,
        ),
    ] {
        let mut log = ConflictLog::default();
        assert_eq!(offer(&mut log, 0, charge(Finding::Nothing)), 1);
        for verdict in verdicts {
            log.resolve(AT, decided(1, *verdict));
        }
        assert_eq!(offer(&mut log, PERIOD_MS, charge(Finding::Nothing)), 0);
        assert_eq!(
            offer(&mut log, PERIOD_MS, charge(Finding::Ran(RIGHT))),
            convictions
        );
        assert_eq!(log.has_run(&repeated(RIGHT, Hash::ZERO)), convictions == 1);
    }
}

#[test]
fn incoherent_suspicions_are_rejected() {
    let of = |agent, module, expected| Suspicion::new(AgentId(agent), repeated(module, expected));
    let module = Hash::of(b"wasm");
    let work = |argument| {
        Some(Work {
            job: job(argument),
            ticket: Vec::new(),
        })
    };
    assert!(
        Suspicion {
            work: work(""),
            ..of(1, module, RIGHT)
        }
        .is_coherent()
    );
    let other_input = Suspicion {
        work: work("other"),
        ..of(1, module, RIGHT)
    };
    for suspicion in [
        other_input,
        of(2, module, RIGHT),
        of(1, module, WRONG),
        of(1, Skill::Infer.module(), RIGHT),
    ] {
        assert!(!suspicion.is_coherent(), "{suspicion:?}");
    }
}

#[test]
fn repeated_context_loss_cannot_flush_log() {
    let mut log = ConflictLog::default();
    let lost = lost_context();
    for time in 0..=u64::from(MAX_RELOADS) {
        offer(
            &mut log,
            time,
            (0..3_000).map(|agent| Conflict {
                agent: AgentId(agent),
                ..lost.clone()
            }),
        );
        let intake = Intake::new(&log, TimeMs(time));
        let freed = log
            .cases()
            .filter(|case| case.quarantines() && intake.may_reload(case.conflict.agent));
        let releases = freed
            .flat_map(|case| decided(case.number, ConflictDecision::Released))
            .collect();
        log.resolve(AT, releases);
    }
    assert_eq!(log.chain(0).next().unwrap().number, 1);
    offer(
        &mut log,
        9,
        [Conflict {
            agent: AgentId(3_000),
            ..lost
        }],
    );
    assert!(Intake::new(&log, TimeMs(9)).may_reload(AgentId(3_000)));
}

#[test]
fn log_always_fits_in_snapshot() {
    let mut log = ConflictLog::default();
    let event = EventId::new(MeshTimeUs(0), &[0; 32]);
    let observation = Observation::Digest {
        event,
        expected: RIGHT,
        said: "x".repeat(MAX_STORED_ANSWER_BYTES + 1),
    };
    log.append(
        AT,
        vec![Conflict {
            observation,
            ..accused(1, None)
        }],
    );
    assert_eq!(log.counts().logged, 0);
    let false_receipt = Conflict {
        observation: repeated(RIGHT, RIGHT),
        finding: Finding::Ran(RIGHT),
        ..accused(1, None)
    };
    log.append(
        AT,
        (0..33_000)
            .map(|agent| Conflict {
                agent: AgentId(agent),
                ..false_receipt.clone()
            })
            .collect(),
    );
    assert_eq!(log.counts().quarantined, 32_768);
    assert!(encode(&log).len() < MAX_SECTOR_SNAPSHOT_BYTES / 2);
}

#[test]
fn quarantine_ignores_agents_of_other_sectors() {
    let mut registry = heard(&[RIGHT], 0);
    registry.set_quarantine(Quarantine {
        since: AT,
        agents: [AgentId(1), AgentId(900)].into(),
    });
    assert!(registry.quarantined().eq([AgentId(1)]));
}

#[test]
fn repeated_context_loss_prevents_automatic_release() {
    let mut log = ConflictLog::default();
    for time in 0..=u64::from(MAX_RELOADS) {
        assert_eq!(offer(&mut log, time, [lost_context()]), 1);
        assert_eq!(
            Intake::new(&log, TimeMs(time)).may_reload(AgentId(1)),
            time < MAX_RELOADS.into()
        );
        log.resolve(AT, decided(2 * time + 1, ConflictDecision::Released));
    }
}

#[test]
fn full_log_keeps_open_and_quarantining_cases() {
    let mut log = ConflictLog::default();
    log.append(
        AT,
        vec![
            accused(1, Some(true)),
            accused(2, Some(false)),
            accused(3, None),
        ],
    );
    log.append(AT, (10..20_000).map(|agent| accused(agent, None)).collect());
    log.append(AT, vec![accused(4, Some(true))]);
    assert_eq!((log.counts().open, log.counts().quarantined), (MAX_OPEN, 2));
    assert_eq!(
        [1, 2, 3].map(|number| log.case(number).map(Case::state)),
        [Some("quarantined"), None, Some("open")]
    );
    log.resolve(AT, decided(1, ConflictDecision::Released));
    assert_eq!(log.quarantine().agents, [AgentId(4)].into());
    assert_eq!(
        (log.chain(0).count() as u64, verify_chain(log.chain(0))),
        (RECORDS_KEPT, Ok(log.head()))
    );
}

#[test]
fn log_state_propagates_and_tampered_snapshot_fails() {
    let sector = SectorId(0);
    let grant = |day: i64| {
        let cluster = ClusterId { sector, index: 0 };
        let from = MeshTimeUs(day * PERIOD_MS as i64 * 1_000);
        let until = from.plus_us(LEASE_US);
        SectorEntry::Leases(vec![LeaseGrant {
            cluster,
            lead: NodeId(1),
            deputy: None,
            from,
            until,
            after: FencingToken::NONE,
        }])
    };
    let logged = |agent, lies| SectorEntry::Conflicts(vec![accused(agent, lies)]);
    let mut state = SectorState::new(sector);
    for (index, entry) in (1..).zip([grant(9), logged(1, Some(true)), grant(10), logged(2, None)]) {
        state.apply(FencingToken::new(1, index), &entry.encode());
    }
    assert_eq!(
        state.seal(9).unwrap().conflicts_head,
        state.conflicts().chain(0).next().unwrap().hash()
    );
    assert_eq!(
        SectorDelta::of(&state, FencingToken::new(1, 2)).quarantine,
        None
    );
    let mut registry = heard(&[RIGHT, RIGHT], 0);
    registry.set_quarantine(SectorDelta::of(&state, AT).quarantine.unwrap());
    registry.set_quarantine(Quarantine::default());
    let states: Vec<_> = registry.view().iter().map(|record| record.state).collect();
    assert_eq!(states, [AgentState::Quarantined, AgentState::Active]);
    let mut bytes = state.snapshot();
    assert_eq!(
        SectorState::restore(sector, &bytes).unwrap().conflicts(),
        state.conflicts()
    );
    let at = bytes
        .windows(32)
        .position(|window| window == WRONG.0)
        .unwrap();
    bytes[at] ^= 1;
    assert!(SectorState::restore(sector, &bytes).is_err());
}

/// Builds a registry of hosts 1, 2, ... Each host has one agent and sent its last heartbeat at
/// `at_us`.
fn heard(contexts: &[Hash], at_us: i64) -> Registry {
    let mut registry = Registry::new(SectorId(0));
    registry.set_registrations(
        (1..=contexts.len() as u64).map(|id| registration(id, id, AgentClass::A)),
    );
    let told = (1..).zip(contexts).map(|(id, hash)| {
        let reports = vec![AgentReport {
            context: *hash,
            ..report(id, 1_000)
        }];
        let signed =
            batch(id, 1, BatchKind::Full, MeshTimeUs(at_us), reports).sign(&context(), &key(1));
        signed.verify(&context(), &key(1).public()).unwrap()
    });
    registry.apply(AT, told);
    registry
}

#[test]
fn only_persistent_minority_context_is_suspected() {
    let suspects = |contexts: &[Hash], heard_us| {
        let mut watch = ContextWatch::default();
        assert!(
            watch
                .look(heard(contexts, 0).view(), NodeId(1), RIGHT, MeshTimeUs(0))
                .is_empty()
        );
        watch
            .look(
                heard(contexts, heard_us).view(),
                NodeId(1),
                RIGHT,
                MeshTimeUs(CONTEXT_GRACE_US),
            )
            .len()
    };
    assert_eq!(suspects(&[RIGHT, RIGHT, WRONG], CONTEXT_GRACE_US), 1);
    assert_eq!(
        suspects(&[RIGHT, RIGHT, WRONG], 0),
        0,
        "it has said nothing since"
    );
    assert_eq!(
        suspects(&[RIGHT, WRONG, WRONG], CONTEXT_GRACE_US),
        0,
        "the coordinator is behind"
    );
}

#[test]
fn evidence_signature_binds_key_and_answer() {
    let signed = answer(1, false);
    let own = key(1).public();
    assert!(
        signed.is_signed_by(&own, &context()) && !signed.is_signed_by(&key(2).public(), &context())
    );
    assert!(
        !SignedChallengeResponse {
            signature: signed.signature,
            ..answer(1, true)
        }
        .is_signed_by(&own, &context())
    );
}

#[test]
fn outbox_is_bounded_and_deduplicates_per_agent() {
    let mut outbox = Outbox::default();
    let of = |agent| Suspicion::new(AgentId(agent), accused(0, None).observation);
    assert!((0..10_000).all(|_| outbox.push(of(0))));
    assert_eq!(
        (1..10_000).filter(|agent| outbox.push(of(*agent))).count(),
        4_095
    );
    let first = outbox.take(ReportKind::Batch, |agent| Some(NodeId(agent.0 / 4_095)));
    assert_eq!(
        (first.len(), first[64].agent),
        (65, AgentId(4_095)),
        "a large host holds up no small one"
    );
    assert_eq!(
        [(); 2].map(|()| outbox
            .take(ReportKind::Batch, |agent| Some(NodeId(agent.0)))
            .len()),
        [4_031, 0]
    );
}

#[test]
fn outbox_keeps_false_receipts_despite_wrong_digests_and_size() {
    let mut outbox = Outbox::default();
    outbox.push(Suspicion::new(AgentId(0), accused(0, None).observation));
    for agent in (0..20).map(AgentId) {
        let work = Some(Work {
            job: job(""),
            ticket: vec![0; 511 << 10],
        });
        assert!(outbox.push(Suspicion {
            agent,
            observation: repeated(RIGHT, RIGHT),
            work
        }));
    }
    let taken = [ReportKind::Batch, ReportKind::Task]
        .map(|kind| outbox.take(kind, |agent| Some(NodeId(agent.0))).len());
    assert_eq!(taken, [5, 16]);
}

proptest! {
    #[test]
    fn contradictory_decisions_eventually_close_case(
        lies in any::<Option<bool>>(),
        verdicts in prop::collection::vec(prop::sample::select(vec![ConflictDecision::Upheld, ConflictDecision::Dismissed, ConflictDecision::Released]), 0..12),
    ) {
        let mut log = ConflictLog::default();
        log.append(AT, vec![accused(1, lies); 2]);
        for verdict in verdicts {
            let was_closed = log.case(1).unwrap().is_closed();
            let before = encode(&log);
            log.resolve(AT, decided(1, verdict));
            // Record 2 is a resolution, not a case.
            log.resolve(AT, decided(2, verdict));
            prop_assert!(!was_closed || encode(&log) == before);
            prop_assert_eq!(log.counts().quarantined == 1, log.case(1).unwrap().verdict() == Some(ConflictDecision::Upheld));
        }
        prop_assert!(log.counts().logged == 1 && log.chain(0).count() <= 3);
        prop_assert_eq!(verify_chain(log.chain(0)), Ok(log.head()));
    }
}

#[test]
fn inherited_log_equals_the_original_and_ignores_an_outdated_copy() {
    let mut old = ConflictLog::default();
    old.append(
        AT,
        vec![
            accused(1, Some(true)),
            accused(2, Some(true)),
            accused(3, None),
        ],
    );
    let outdated: Vec<Case> = old.history().cloned().collect();
    old.resolve(AT, decided(1, ConflictDecision::Released));
    let complete: Vec<Case> = old.history().cloned().collect();
    for copies in [
        [&outdated, &complete],
        [&complete, &outdated],
        [&complete, &complete],
    ] {
        let mut new = ConflictLog::default();
        for page in copies.iter().flat_map(|copy| copy.chunks(2)) {
            new.inherit(AT, page.to_vec());
        }
        assert_eq!(new, old);
    }

    let mut used = ConflictLog::default();
    used.append(AT, vec![accused(9, Some(true))]);
    used.inherit(AT, complete);
    assert_eq!(used.quarantine().agents, [AgentId(2), AgentId(9)].into());
    assert_eq!(verify_chain(used.chain(0)), Ok(used.head()));
}

#[test]
fn copy_is_kept_until_the_next_generation_has_inherited_it() {
    let mut log = ConflictLog::default();
    let mut copy = LogCopy::default();
    assert!(!copy.follow(1, &log) && copy.pending(2).is_empty());
    log.append(AT, vec![accused(1, Some(true))]);
    assert!(copy.follow(1, &log) && copy.pending(1).is_empty());
    assert!(
        !copy.follow(1, &ConflictLog::default()),
        "a restarted voter has not replayed its log yet"
    );

    let mut next = ConflictLog::default();
    next.append(AT, vec![accused(2, None), accused(3, None)]);
    assert!(!copy.follow(2, &next));
    next.inherit(AT, copy.pending(2));
    copy.on_inherited(2, Vec::new());
    assert!(copy.follow(2, &next) && copy.pending(2).is_empty());
    assert_eq!(copy.pending(3).len(), 3);

    let mut bytes = copy.to_bytes();
    assert_eq!(LogCopy::from_bytes(&bytes), Some(copy));
    bytes[32] ^= 1;
    assert_eq!(LogCopy::from_bytes(&bytes), None);
}

#[test]
fn single_voter_cannot_hand_over_a_quarantine_or_a_release() {
    let voters = [1, 2, 3].map(NodeId);
    let mut log = ConflictLog::default();
    log.append(AT, vec![accused(1, Some(true))]);
    let mut forged = log.clone();
    forged.resolve(AT, decided(1, ConflictDecision::Released));
    forged.append(AT, vec![accused(2, Some(true))]);
    assert_eq!(
        forged
            .history()
            .map(|case| log.covers(case))
            .collect::<Vec<_>>(),
        [true, false, false]
    );

    let history = |log: &ConflictLog| log.history().cloned().collect::<Vec<_>>();
    let mut tally = HandoverTally::default();
    for forger in [3, 3, 4] {
        assert!(
            tally
                .confirm(&voters, NodeId(forger), history(&forged))
                .is_empty()
        );
    }
    assert_eq!(
        tally.confirm(&voters, NodeId(2), history(&log)),
        history(&log)
    );
    assert_eq!(
        tally.confirm(&voters, NodeId(3), history(&forged)),
        history(&log)
    );
}

#[test]
fn unconfirmed_records_stay_in_the_copy() {
    let [mut old, mut new] = [(); 2].map(|()| ConflictLog::default());
    old.append(AT, vec![accused(1, Some(true))]);
    new.append(AT, vec![accused(2, Some(true))]);
    let mut copy = LogCopy::default();
    copy.follow(1, &old);
    copy.on_inherited(2, copy.pending(2));
    assert_eq!(copy.pending(3).len(), 1);
    assert!(copy.follow(2, &new));
    assert_eq!((copy.pending(2).len(), copy.pending(3).len()), (1, 2));
}

fn stated(reason: &str) -> Conflict {
    let observation = Observation::Stated {
        event: EventId::new(MeshTimeUs(0), &[0; 32]),
        reason: reason.to_owned(),
    };
    Conflict {
        observation,
        finding: Finding::Admitted,
        ..accused(1, None)
    }
}

/// Builds a disagreement about agent 1, whose sides have these sizes.
fn disagreement(task: u8, sizes: &[usize]) -> Conflict {
    let member = SideMember {
        host: NodeId(1),
        agent: Some(AgentId(1)),
        version: Some(RIGHT.short()),
    };
    let sides: Vec<_> = sizes
        .iter()
        .map(|size| vec![member.clone(); *size])
        .collect();
    let callers = [AgentId(2); 20];
    let record = Disagreement::new(Hash([task; 32]), sizes.iter().sum(), &sides, &callers);
    Conflict {
        observation: Observation::Disagreement(Box::new(record)),
        ..accused(1, None)
    }
}

#[test]
fn no_decision_on_an_opinion_quarantines() {
    use ConflictDecision::{Dismissed, Released, Side, Upheld};
    let outvoted = Conflict {
        observation: Observation::Outvoted {
            lost: 10,
            votes: 10,
        },
        ..accused(1, None)
    };

    for (conflict, decision, state) in [
        (stated("no"), Upheld, "logged"),
        (outvoted, Upheld, "logged"),
        (disagreement(0, &[2, 1]), Upheld, "open"),
        (disagreement(0, &[2, 1]), Released, "open"),
        (disagreement(0, &[2, 1]), Side(0), "open"),
        (disagreement(0, &[2, 1]), Side(3), "open"),
        (disagreement(0, &[2, 1]), Side(2), "settled"),
        (disagreement(0, &[2, 1]), Dismissed, "dismissed"),
        (accused(1, None), Side(1), "open"),
    ] {
        let mut log = ConflictLog::default();
        log.append(AT, vec![conflict]);
        log.resolve(AT, decided(1, decision));
        assert_eq!(log.case(1).unwrap().state(), state, "{decision:?}");
        assert_eq!(log.counts().quarantined, 0);
    }
}

#[test]
fn opinions_are_rate_limited_and_never_crowd_out_evidence() {
    let mut log = ConflictLog::default();
    assert_eq!(offer(&mut log, 0, [stated("a"), stated("a")]), 1);
    let reasons = (0..100).map(|number| stated(&number.to_string()));
    assert_eq!(offer(&mut log, 0, reasons), REPORTER_BUDGET - 1);
    let tasks = (0..100).map(|task| disagreement(task / 2, &[2, 1]));
    assert_eq!(offer(&mut log, 0, tasks), REPORTER_BUDGET);
    assert_eq!(offer(&mut log, 0, [accused(1, None)]), 1);

    let mut outbox = Outbox::default();
    let mut push =
        |conflict: Conflict| outbox.push(Suspicion::new(AgentId(1), conflict.observation));
    let queued = (0..5_000).filter(|number| push(stated(&number.to_string())));
    assert_eq!(queued.count(), 1_024);
    assert!(push(accused(1, None)));
}

#[test]
fn stated_reason_is_one_short_line() {
    let mut log = ConflictLog::default();
    log.append(AT, vec![stated(&"x".repeat(121)), stated("\x1b[2J")]);
    assert_eq!(log.counts().logged, 0);
}

proptest! {
    #[test]
    fn any_disagreement_fits_in_a_page_and_names_each_listed_side(
        sizes in prop::collection::vec(1..100_usize, 2..10),
    ) {
        let mut log = ConflictLog::default();
        log.append(AT, vec![disagreement(0, &sizes)]);
        let by = Decider::Operator {
            key: key(1).public(),
            reason: "x".repeat(MAX_REASON_BYTES),
            signature: answer(1, false).signature,
        };
        let decision = ConflictDecision::Side(2);
        log.resolve(AT, vec![(1, Resolution { at: TimeMs(0), decision, by })]);

        let record = log.chain(1).next().unwrap();
        prop_assert!(encode(record).len() <= 800);
        prop_assert_eq!(record.case.state(), "settled");
    }
}
