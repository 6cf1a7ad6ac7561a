use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Hash, NodeId, PERIOD_MS, SectorId, TimeMs};
use proptest::prelude::*;

use super::*;
use crate::heartbeat::{AgentReport, BatchKind};
use crate::lead::{Fencing, LEASE_US, LeaseGrant, SectorEntry, SectorNews, SectorState};
use crate::registry::{AgentState, Registry};
use crate::test_support::{batch, context, key, registration, report};
use crate::time::MeshTimeUs;
use crate::wire::Hlc;

const AT: Fencing = Fencing::new(1, 1);
const RIGHT: Hash = Hash([1; 32]);
const WRONG: Hash = Hash([2; 32]);

fn answer(agent: u64, lies: bool) -> SignedTestimony {
    let (cause, effect) = (Hlc::default(), Hlc { logical: 1, ..Hlc::default() });
    let digest = if lies { WRONG } else { Hash::of(RIGHT.as_bytes()) };
    Testimony { agent: AgentId(agent), input: RIGHT, digest, context: WRONG, cause, effect }.sign(&context(), &key(1))
}

/// Asked again the agent lies, or does not, or is silent.
fn accused(agent: u64, lies: Option<bool>) -> Conflict {
    let finding = lies.map_or(Finding::Nothing, |lies| Finding::Asked(answer(agent, lies)));
    let observation = Observation::Probe { expected: RIGHT, found: WRONG };
    Conflict { at: TimeMs(0), agent: AgentId(agent), reporter: NodeId(1), observation, finding }
}

fn decided(number: u64, verdict: Verdict) -> Vec<(u64, Resolution)> {
    vec![(number, Resolution { at: TimeMs(0), verdict, by: Decider::Rule(Rule::Reload) })]
}

/// How many of them a new coordinator logs at `now_ms`.
fn offer(log: &mut ConflictLog, now_ms: u64, conflicts: impl IntoIterator<Item = Conflict>) -> u32 {
    let (mut intake, before) = (Intake::new(log, TimeMs(now_ms)), log.counts().logged);
    let dated = conflicts.into_iter().map(|conflict| Conflict { at: TimeMs(now_ms), ..conflict });
    log.append(AT, dated.filter(|conflict| intake.admit(conflict).is_ok()).collect());
    (log.counts().logged - before) as u32
}

#[test]
fn slander_quarantines_nobody_has_a_budget_and_shields_no_liar() {
    let mut log = ConflictLog::default();
    assert_eq!(offer(&mut log, 0, (0..100).map(|agent| accused(agent, Some(false)))), REPORTER_BUDGET);
    assert_eq!(offer(&mut log, 1, [accused(500, None)]), 0, "an election renews nothing");
    let crowd = (1_000..11_000).map(|agent| Conflict { reporter: NodeId(agent), ..accused(agent, None) });
    assert_eq!(offer(&mut log, 2, crowd), SECTOR_BUDGET - REPORTER_BUDGET);
    assert_eq!(log.counts().quarantined, 0);
    assert_eq!(offer(&mut log, 3, vec![accused(1, Some(true)); 9]), 1);
    assert_eq!(log.quarantine().agents, [AgentId(1)].into());
    assert_eq!(offer(&mut log, 2 * PERIOD_MS, (100..200).map(|agent| accused(agent, None))), REPORTER_BUDGET);
    assert_eq!(offer(&mut log, 4 * PERIOD_MS, [accused(500, None)]), 0, "what is open goes on counting");
}

#[test]
fn who_loses_its_context_again_and_again_waits_for_a_person() {
    let finding = Finding::Polled { answer: answer(1, false), poll: ContextPoll { agreeing: 2, differing: 1 } };
    let lost =
        Conflict { observation: Observation::Context { expected: RIGHT, found: WRONG }, finding, ..accused(1, None) };
    let mut log = ConflictLog::default();
    for time in 0..=u64::from(MAX_RELOADS) {
        assert_eq!(offer(&mut log, time, [lost.clone()]), 1);
        assert_eq!(Intake::new(&log, TimeMs(time)).may_reload(AgentId(1)), time < MAX_RELOADS.into());
        log.resolve(AT, decided(2 * time + 1, Verdict::Released));
    }
}

#[test]
fn a_full_log_lets_go_of_nothing_that_is_open_or_holds_an_agent() {
    let mut log = ConflictLog::default();
    log.append(AT, vec![accused(1, Some(true)), accused(2, Some(false)), accused(3, None)]);
    log.append(AT, (10..20_000).map(|agent| accused(agent, None)).collect());
    log.append(AT, vec![accused(4, Some(true))]);
    assert_eq!((log.counts().open, log.counts().quarantined), (MAX_OPEN, 2));
    assert_eq!([1, 2, 3].map(|number| log.case(number).map(Case::state)), [Some("quarantined"), None, Some("open")]);
    log.resolve(AT, decided(1, Verdict::Released));
    assert_eq!(log.quarantine().agents, [AgentId(4)].into());
    assert_eq!((log.chain(0).count() as u64, verify_chain(log.chain(0))), (RECORDS_KEPT, Ok(log.head())));
}

#[test]
fn the_head_is_sealed_the_quarantine_told_and_an_altered_snapshot_refused() {
    let sector = SectorId(0);
    let grant = |day: i64| {
        let (cluster, from) = (ClusterId { sector, index: 0 }, MeshTimeUs(day * PERIOD_MS as i64 * 1_000));
        let until = from.plus_us(LEASE_US);
        SectorEntry::Leases(vec![LeaseGrant {
            cluster,
            lead: NodeId(1),
            deputy: None,
            from,
            until,
            after: Fencing::NONE,
        }])
    };
    let logged = |agent, lies| SectorEntry::Conflicts(vec![accused(agent, lies)]);
    let mut state = SectorState::new(sector);
    for (index, entry) in (1..).zip([grant(9), logged(1, Some(true)), grant(10), logged(2, None)]) {
        state.apply(Fencing::new(1, index), &entry.encode());
    }
    assert_eq!(state.seal(9).unwrap().conflicts_head, state.conflicts().chain(0).next().unwrap().hash());
    assert_eq!(SectorNews::of(&state, Fencing::new(1, 2)).quarantine, None);
    let mut registry = heard(&[RIGHT, RIGHT], 0);
    registry.set_quarantine(SectorNews::of(&state, AT).quarantine.unwrap());
    registry.set_quarantine(Quarantine::default());
    let states: Vec<_> = registry.view().iter().map(|record| record.state).collect();
    assert_eq!(states, [AgentState::Quarantined, AgentState::Active]);
    let mut bytes = state.snapshot();
    assert_eq!(SectorState::restore(sector, &bytes).unwrap().conflicts(), state.conflicts());
    let at = bytes.windows(32).position(|window| window == WRONG.0).unwrap();
    bytes[at] ^= 1;
    assert!(SectorState::restore(sector, &bytes).is_err());
}

/// Hosts 1, 2, ... with one agent each, last heard of at `at_us`.
fn heard(contexts: &[Hash], at_us: i64) -> Registry {
    let mut registry = Registry::new(SectorId(0));
    registry.set_registrations((1..=contexts.len() as u64).map(|id| registration(id, id, AgentClass::A)));
    let told = (1..).zip(contexts).map(|(id, hash)| {
        let reports = vec![AgentReport { context: *hash, ..report(id, 1_000) }];
        let signed = batch(id, 1, BatchKind::Full, MeshTimeUs(at_us), reports).sign(&context(), &key(1));
        signed.verify(&context(), &key(1).public()).unwrap()
    });
    registry.apply(AT, told);
    registry
}

#[test]
fn a_context_is_suspected_only_if_it_stays_wrong_among_hosts_that_are_right() {
    let suspects = |contexts: &[Hash], heard_us| {
        let mut watch = ContextWatch::default();
        assert!(watch.look(heard(contexts, 0).view(), NodeId(1), RIGHT, MeshTimeUs(0)).is_empty());
        watch.look(heard(contexts, heard_us).view(), NodeId(1), RIGHT, MeshTimeUs(CONTEXT_GRACE_US)).len()
    };
    assert_eq!(suspects(&[RIGHT, RIGHT, WRONG], CONTEXT_GRACE_US), 1);
    assert_eq!(suspects(&[RIGHT, RIGHT, WRONG], 0), 0, "it has said nothing since");
    assert_eq!(suspects(&[RIGHT, WRONG, WRONG], CONTEXT_GRACE_US), 0, "the coordinator is behind");
}

#[test]
fn a_testimony_is_of_one_key_and_one_answer() {
    let (signed, own) = (answer(1, false), key(1).public());
    assert!(signed.is_signed_by(&own, &context()) && !signed.is_signed_by(&key(2).public(), &context()));
    assert!(!SignedTestimony { signature: signed.signature, ..answer(1, true) }.is_signed_by(&own, &context()));
}

#[test]
fn an_outbox_is_bounded_and_one_liar_takes_one_place() {
    let (mut outbox, of) = (Outbox::default(), |agent| Suspicion::new(AgentId(agent), accused(0, None).observation));
    assert!((0..10_000).all(|_| outbox.push(of(0))));
    assert_eq!((1..10_000).filter(|agent| outbox.push(of(*agent))).count(), 4_095);
    assert_eq!((outbox.take().len(), outbox.take().len()), (4_096, 0));
}

proptest! {
    #[test]
    fn verdicts_that_contradict_each_other_come_to_an_end(
        lies in any::<Option<bool>>(),
        verdicts in prop::collection::vec(prop::sample::select(vec![Verdict::Upheld, Verdict::Dismissed, Verdict::Released]), 0..12),
    ) {
        let mut log = ConflictLog::default();
        log.append(AT, vec![accused(1, lies); 2]);
        for verdict in verdicts {
            let (was_closed, before) = (log.case(1).unwrap().is_closed(), encode(&log));
            log.resolve(AT, decided(1, verdict));
            // Record 2 is a verdict, and no case.
            log.resolve(AT, decided(2, verdict));
            prop_assert!(!was_closed || encode(&log) == before);
            prop_assert_eq!(log.counts().quarantined == 1, log.case(1).unwrap().verdict() == Some(Verdict::Upheld));
        }
        prop_assert!(log.counts().logged == 1 && log.chain(0).count() <= 3);
        prop_assert_eq!(verify_chain(log.chain(0)), Ok(log.head()));
    }
}
