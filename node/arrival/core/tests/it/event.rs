//! Tests of the event state machines: release safety, aggregation, enrolment counts and planning.

use mesh30k_arrival_core::event::{
    AgentSlot, AggregatedAck, ArrivalParams, ClassSet, DownMessage, Enrolment, Event, EventId,
    HIT_GRID_MS, InvalidEvent, LeadTimeReport, MAX_NAMED_AGENTS, ParentAction, ParentMachine,
    PlanError, PlanInputs, Prepare, Reach, Session, SignedEvent, SlotState, Slowest,
    Strategy as Way, Tally, UpMessage, Verb,
};
use mesh30k_ledger::codec;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentClass, AgentId, ChainId, ClusterId, Hash, Scope, SectorId};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use proptest::prelude::*;

fn context() -> ChainContext {
    ChainContext {
        chain: ChainId::new("test").unwrap(),
        genesis: Hash::ZERO,
    }
}

fn event(target: i64) -> SignedEvent {
    let key = SecretKey::from_seed([3; 32]);
    let target = MeshTimeUs(target);
    Event {
        id: EventId::new(target, &[1; 32]),
        origin: key.public(),
        target,
        strategy: Way::Hold,
        effects: false,
        kind: Verb::Observe,
        weight_milli: 0,
        payload: b"look".to_vec(),
        classes: ClassSet::MACHINES,
        capabilities: 0,
        priority: 1,
        deadline: target.plus_us(1_000_000),
        ttl_ms: 5_000,
        scope: Scope::Global,
        agents: Vec::new(),
        reach: Reach::Agents,
        names: Vec::new(),
        prepare_ms: 0,
        orchestrator: None,
        minimum: 0,
        context: None,
    }
    .sign(&context(), &key)
}

fn sector(index: u32) -> Scope {
    Scope::Sector(SectorId(index))
}

#[test]
fn tampered_or_unauthorised_event_is_rejected() {
    let key = SecretKey::from_seed([3; 32]);
    let signed = event(5_000_000);
    let operator = signed.event.origin;
    assert_eq!(signed.verify(&context(), &[operator]), Ok(()));
    assert_eq!(
        signed.verify(&context(), &[]),
        Err(InvalidEvent::NotAnOperator(operator))
    );
    let mut changed = signed.clone();
    changed.event.payload.push(0);
    assert_eq!(
        changed.verify(&context(), &[operator]),
        Err(InvalidEvent::Signature)
    );
    let elsewhere = ChainContext {
        genesis: Hash([9; 32]),
        ..context()
    };
    assert!(matches!(
        signed.verify(&elsewhere, &[operator]),
        Err(InvalidEvent::ForeignChain { .. })
    ));
    // Replacing the chain digest must not make the signature valid on another chain.
    let renamed = SignedEvent {
        chain: signed.clone().event.sign(&elsewhere, &key).chain,
        ..signed.clone()
    };
    assert_eq!(
        renamed.verify(&elsewhere, &[operator]),
        Err(InvalidEvent::Signature)
    );
    let bytes = codec::encode(&signed);
    assert_eq!(
        codec::decode::<SignedEvent>(&bytes, bytes.len()).unwrap(),
        signed
    );
    assert!(codec::decode::<SignedEvent>(&bytes[..bytes.len() - 1], bytes.len()).is_err());
}

#[test]
fn session_authorises_one_key_until_expiry() {
    let operator = [3; 32];
    let helper = [4; 32];
    let stranger = [5; 32];
    let [operator, helper, stranger] = [operator, helper, stranger].map(SecretKey::from_seed);
    let operators = [operator.public()];
    let event = || event(5_000_000).event;
    let session = |until| Session::grant(&context(), &operator, helper.public(), MeshTimeUs(until));
    let by = |session, key: &SecretKey| {
        event()
            .sign_by_session(&context(), key, session)
            .verify(&context(), &operators)
    };
    assert_eq!(
        by(session(5_000_000), &helper),
        Ok(()),
        "T may equal the expiry"
    );
    let expires = MeshTimeUs(4_999_999);
    let target = MeshTimeUs(5_000_000);
    assert_eq!(
        by(session(4_999_999), &helper),
        Err(InvalidEvent::SessionExpired { expires, target })
    );
    let forged = Err(InvalidEvent::ForgedSession(operator.public()));
    assert_eq!(
        by(session(6_000_000), &stranger),
        forged,
        "a session is for one key"
    );
    assert_eq!(
        by(
            Session {
                expires: MeshTimeUs(9_000_000),
                ..session(6_000_000)
            },
            &helper
        ),
        forged,
        "prolonged"
    );
    let own = Session::grant(
        &context(),
        &stranger,
        helper.public(),
        MeshTimeUs(9_000_000),
    );
    assert_eq!(
        by(own, &helper),
        Err(InvalidEvent::NotAnOperator(stranger.public()))
    );
    assert_eq!(
        event()
            .sign(&context(), &helper)
            .verify(&context(), &operators)
            .unwrap_err(),
        { InvalidEvent::NotAnOperator(helper.public()) }
    );
    let mut changed = event().sign_by_session(&context(), &helper, session(6_000_000));
    changed.event.priority = 0;
    assert_eq!(
        changed.verify(&context(), &operators),
        Err(InvalidEvent::Signature)
    );
}

#[test]
fn named_agents_are_validated_and_restrict_selection() {
    let with = |agents: Vec<u64>| Event {
        agents: agents.into_iter().map(AgentId).collect(),
        ..event(1).event
    };
    assert_eq!(with(vec![3, 5, 9]).check(), Ok(()));
    assert_eq!(
        with(vec![3, 9, 5]).check(),
        Err(InvalidEvent::AgentsOutOfOrder(AgentId(5)))
    );
    assert_eq!(
        with(vec![3, 3]).check(),
        Err(InvalidEvent::AgentsOutOfOrder(AgentId(3)))
    );
    let value = MAX_NAMED_AGENTS as u64 + 1;
    let limit = MAX_NAMED_AGENTS as u64;
    let field = "number of named agents";
    assert_eq!(
        with((0..value).collect()).check(),
        Err(InvalidEvent::Limit {
            field,
            value,
            limit
        })
    );
    let cluster = ClusterId {
        sector: SectorId(0),
        index: 0,
    };
    let meant = |event: &Event, agent| event.selects(AgentId(agent), AgentClass::A, 0, cluster);
    let named = with(vec![3, 9]);
    assert_eq!(
        [2, 3, 4, 9].map(|agent| meant(&named, agent)),
        [false, true, false, true]
    );
    assert!(meant(&with(Vec::new()), 4), "an empty list selects all");
    let elsewhere = Event {
        scope: sector(7),
        ..named
    };
    assert!(!meant(&elsewhere, 3), "a name does not widen the scope");
}

#[test]
fn coordinator_confirms_reporting_clusters_immediately() {
    let mut parent = ParentMachine::new(sector(0), ArrivalParams::default());
    let cluster = |index| {
        Scope::Cluster(ClusterId {
            sector: SectorId(0),
            index,
        })
    };
    parent.on_lead_times(
        MeshTimeUs(0),
        LeadTimeReport::empty(cluster(0), MeshTimeUs(0)),
    );
    let key = SecretKey::from_seed([3; 32]);
    let ask = |target: i64| {
        Event {
            reach: Reach::Sectors,
            ..event(target).event
        }
        .sign(&context(), &key)
    };
    let enrolments = [0, 1].map(|index| Enrolment {
        child: cluster(index),
        agents: [7, 0, 3, 0, 0, 0],
        has_attached: false,
    });
    let answer = |parent: &mut ParentMachine, now: i64| {
        let signed = ask(now + 500_000);
        let prepare = Prepare {
            deadline: signed.event.deadline,
            event: signed,
            sent_at: MeshTimeUs(now),
        };
        result(parent.on_prepare(MeshTimeUs(now), &prepare, &enrolments)).tally
    };
    let tally = answer(&mut parent, 1_000_000);
    let counts = |tally: &Tally| {
        (
            tally.sum(|c| c.enrolled),
            tally.sum(|c| c.armed_by_target),
            tally.sum(|c| c.transit),
        )
    };
    assert!(tally.is_consistent());
    assert_eq!(
        counts(&tally),
        (20, 10, 20),
        "an unresponsive cluster still counts as enrolled"
    );
    assert_eq!(
        counts(&answer(&mut parent, 60_000_000)),
        (20, 0, 20),
        "silent for a minute"
    );
    assert_eq!(parent.active(), 0, "nothing is waited for");
    // A summary for an event that stops at the coordinators is final, so the orchestrator completes
    // immediately.
    let mut orchestrator = ParentMachine::new(Scope::Global, ArrivalParams::default());
    let signed = ask(5_000_000);
    let id = signed.event.id;
    let prepare = Prepare {
        deadline: signed.event.deadline,
        event: signed,
        sent_at: MeshTimeUs(0),
    };
    let whole = [Enrolment {
        child: sector(0),
        agents: [14, 0, 6, 0, 0, 0],
        has_attached: false,
    }];
    assert_eq!(
        orchestrator
            .on_prepare(MeshTimeUs(0), &prepare, &whole)
            .len(),
        1
    );
    let fold = AggregatedAck::confirming(id, sector(0), MeshTimeUs(1), 1, tally);
    let all = result(orchestrator.on_aggregate(MeshTimeUs(2), fold));
    assert_eq!(
        (
            counts(&all.tally),
            all.is_correction(),
            orchestrator.active()
        ),
        ((20, 10, 20), false, 0)
    );
}

#[test]
fn coordinator_report_rate_follows_cluster_leads() {
    let mut parent = ParentMachine::new(sector(0), ArrivalParams::default());
    let cluster = Scope::Cluster(ClusterId {
        sector: SectorId(0),
        index: 0,
    });
    let mut reports_in = |seconds: std::ops::Range<i64>, lead_every: i64| {
        let mut reports = 0;
        for tenth in seconds.start * 10..seconds.end * 10 {
            let now = MeshTimeUs(tenth * 100_000);
            if lead_every > 0 && tenth % (lead_every * 10) == 0 {
                parent.on_lead_times(now, LeadTimeReport::empty(cluster, now));
            }
            reports += parent.poll(now).len();
        }
        reports
    };
    // If no cluster lead reports, the coordinator sends one report at the start and then one every
    // 15 seconds.
    assert_eq!(reports_in(0..60, 0), 4);
    assert_eq!(reports_in(60..120, 5), 12, "follows the lead's rate");
    assert_eq!(reports_in(120..180, 15), 4);
    let mut orchestrator = ParentMachine::new(Scope::Global, ArrivalParams::default());
    assert!(
        orchestrator.poll(MeshTimeUs(0)).is_empty(),
        "root has no parent"
    );
}

#[test]
fn event_id_round_trips_and_rejects_garbage() {
    let id = event(5_000_000).event.id;
    assert_eq!(id.to_string().parse::<EventId>(), Ok(id));
    assert!(
        "+123456789012345678901234567890ab"
            .parse::<EventId>()
            .is_err()
    );
    assert!("12".parse::<EventId>().is_err());
}

#[test]
fn late_child_summary_causes_one_correction() {
    let mut parent = ParentMachine::new(Scope::Global, ArrivalParams::default());
    let signed = event(5_000_000);
    let id = signed.event.id;
    let enrolments = [0, 1].map(|s| Enrolment {
        child: sector(s),
        agents: [10, 0, 0, 0, 5, 0],
        has_attached: false,
    });
    let prepare = Prepare {
        deadline: signed.event.deadline,
        event: signed,
        sent_at: MeshTimeUs(0),
    };
    let down = parent.on_prepare(MeshTimeUs(0), &prepare, &enrolments);
    assert_eq!(down.len(), 2);
    assert!(
        parent
            .on_prepare(MeshTimeUs(1), &prepare, &enrolments)
            .is_empty()
    );
    let answer = |from| {
        let mut tally = Tally::all_transit(&[10, 0, 0, 0, 4, 0]);
        for counts in &mut tally.classes {
            counts.released = counts.transit;
            counts.transit = 0;
        }
        AggregatedAck {
            event: id,
            from,
            revision: 0,
            is_final: true,
            sent_at: MeshTimeUs(0),
            prepare_delay_us: 0,
            tally,
        }
    };
    assert!(
        parent
            .on_aggregate(MeshTimeUs(5_100_000), answer(sector(0)))
            .is_empty()
    );
    assert!(
        parent
            .on_aggregate(MeshTimeUs(5_100_000), answer(sector(7)))
            .is_empty(),
        "no agent enrolled there"
    );
    let first = result(parent.poll(MeshTimeUs(6_000_000)));
    assert!(!first.is_correction());
    assert_eq!(
        (
            first.tally.sum(|c| c.enrolled),
            first.tally.sum(|c| c.released),
            first.tally.sum(|c| c.transit)
        ),
        (30, 14, 16)
    );
    let second = result(
        parent
            .on_aggregate(MeshTimeUs(6_500_000), answer(sector(1)))
            .into_iter()
            .chain(parent.poll(MeshTimeUs(10_000_000)))
            .collect(),
    );
    assert!(second.is_correction());
    assert_eq!(
        (
            second.tally.sum(|c| c.enrolled),
            second.tally.sum(|c| c.released),
            second.tally.sum(|c| c.transit)
        ),
        (30, 28, 2)
    );
    assert_eq!(parent.active(), 0);
    assert_eq!(parent.counters().foreign, 1);
}

#[test]
fn slow_mesh_leaves_time_for_acks() {
    let signed = event(5_000_000);
    let target = signed.event.target;
    let deadline = signed.event.deadline;
    let cluster = Scope::Cluster(ClusterId {
        sector: SectorId(0),
        index: 0,
    });
    let below = |scope, child, deadline| {
        let mut parent = ParentMachine::new(scope, ArrivalParams::default());
        for second in 0..20 {
            parent.on_lead_times(
                MeshTimeUs(second * 1_000_000),
                LeadTimeReport::empty(child, MeshTimeUs((second - 3) * 1_000_000)),
            );
        }
        let prepare = Prepare {
            deadline,
            event: signed.clone(),
            sent_at: MeshTimeUs(0),
        };
        let enrolments = [Enrolment {
            child,
            agents: [10, 0, 0, 0, 0, 0],
            has_attached: false,
        }];
        match parent
            .on_prepare(MeshTimeUs(0), &prepare, &enrolments)
            .as_slice()
        {
            [
                ParentAction::ToChild {
                    message: DownMessage::Prepare(prepare),
                    ..
                },
            ] => prepare.deadline,
            other => panic!("one prepare, not {other:?}"),
        }
    };
    let at_sector = below(Scope::Global, sector(0), deadline);
    let at_lead = below(sector(0), cluster, at_sector);
    assert!(
        at_sector < deadline && at_lead < at_sector,
        "summaries need their time, too"
    );
    assert!(
        at_lead.since_us(target) * 100 >= deadline.since_us(target) * 45,
        "{at_lead:?}"
    );
}

fn result(actions: Vec<ParentAction>) -> AggregatedAck {
    match actions.as_slice() {
        [ParentAction::ToParent(UpMessage::Aggregate(fold))] => fold.as_ref().clone(),
        other => panic!("one summary, not {other:?}"),
    }
}

#[test]
fn inconsistent_child_is_treated_as_silent() {
    let mut parent = ParentMachine::new(Scope::Global, ArrivalParams::default());
    let signed = event(5_000_000);
    let id = signed.event.id;
    let prepare = Prepare {
        deadline: signed.event.deadline,
        event: signed,
        sent_at: MeshTimeUs(0),
    };
    parent.on_prepare(
        MeshTimeUs(0),
        &prepare,
        &[Enrolment {
            child: sector(0),
            agents: [3, 0, 0, 0, 0, 0],
            has_attached: false,
        }],
    );
    let mut tally = Tally::all_transit(&[3, 0, 0, 0, 0, 0]);
    tally.classes[0].released = 3;
    let lie = AggregatedAck {
        event: id,
        from: sector(0),
        revision: 0,
        is_final: true,
        sent_at: MeshTimeUs(0),
        prepare_delay_us: 0,
        tally,
    };
    assert!(parent.on_aggregate(MeshTimeUs(1), lie).is_empty());
    assert_eq!(parent.counters().inconsistent, 1);
    assert_eq!(
        result(parent.poll(MeshTimeUs(6_000_000)))
            .tally
            .sum(|c| c.transit),
        3
    );
}

#[test]
fn insufficient_lead_reports_requirement_and_hit_rate() {
    let mut parent = ParentMachine::new(Scope::Global, ArrivalParams::default());
    let request = PlanInputs {
        target: None,
        classes: ClassSet::MACHINES,
        strategy: Way::Hold,
        confidence_ppm: 1_000_000,
        weight_milli: 0,
        slack_us: 0,
    };
    assert_eq!(
        parent.plan(MeshTimeUs(0), &request),
        Err(PlanError::NoAgents)
    );
    let mut report = LeadTimeReport::empty(sector(0), MeshTimeUs(0));
    report.classes[1].agents = 10;
    report.classes[1].hold_us = 200_000;
    report.classes[1].hits_milli = HIT_GRID_MS.map(|ms| (ms.saturating_sub(60) * 55).min(9_900));
    parent.on_lead_times(MeshTimeUs(500), report);
    let plan = parent.plan(MeshTimeUs(1_000), &request).unwrap();
    assert!(
        plan.needs_us >= 201_000 && plan.predicted_hit > 0.5,
        "{plan:?}"
    );
    let asked = PlanInputs {
        target: Some(MeshTimeUs(101_000)),
        ..request
    };
    match parent.plan(MeshTimeUs(1_000), &asked) {
        Err(PlanError::InsufficientLead {
            needs_ms,
            has_ms,
            earliest,
            predicted_hit,
        }) => {
            assert!((201..230).contains(&needs_ms) && has_ms == 100 && earliest == plan.target);
            assert!((0.05..0.4).contains(&predicted_hit), "{predicted_hit}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(
        parent.lead_time_report(MeshTimeUs(60_000_000)).down,
        10,
        "stale agents count as down"
    );
}

#[test]
fn outliers_and_dead_agents_do_not_delay_plan() {
    // Of 1,100 agents, 100 are dead, 997 need up to 400 ms and three need four seconds.
    let mut report = LeadTimeReport::empty(sector(0), MeshTimeUs(0));
    report.classes[1].agents = 1_100;
    report.classes[1].hold_us = 6_000_000;
    report.classes[1].hits_milli = HIT_GRID_MS.map(|ms| {
        if ms < 4_000 {
            ms.min(400) * 997_000 / 400
        } else {
            1_000_000
        }
    });
    let mut parent = ParentMachine::new(Scope::Global, ArrivalParams::default());
    let now = MeshTimeUs(5_000_000);
    for way_us in [0, 0, 2_000_000, 0] {
        parent.on_lead_times(
            now,
            LeadTimeReport {
                sent_at: now.minus_us(way_us),
                ..report.clone()
            },
        );
    }
    let plan = |confidence_ppm| {
        let request = PlanInputs {
            target: None,
            classes: ClassSet::MACHINES,
            strategy: Way::Hold,
            confidence_ppm,
            weight_milli: 0,
            slack_us: 0,
        };
        parent.plan(now, &request).unwrap()
    };
    let [usual, surer, all] = [990_000, 999_000, 1_000_000].map(plan);
    assert!((395_000..=400_000).contains(&usual.needs_us), "{usual:?}");
    assert!(
        (0.90..0.91).contains(&usual.predicted_hit),
        "dead agents still count: {usual:?}"
    );
    assert!(
        (4_000_000..=4_500_000).contains(&surer.needs_us),
        "{surer:?}"
    );
    assert!(all.needs_us > 7_900_000, "{all:?}");
}

fn tally_of(parts: &[(u32, u32, u32)], error: i64, agent: u64) -> Tally {
    let mut tally = Tally::default();
    for (counts, (released, conflict, transit)) in tally.classes.iter_mut().zip(parts) {
        counts.enrolled = released + conflict + transit;
        counts.released = *released;
        counts.conflict = *conflict;
        counts.transit = *transit;
        for k in 0..*released {
            tally.errors.record(error + i64::from(k));
        }
    }
    tally.note_slowest(Slowest {
        agent: AgentId(agent),
        error_us: error,
    });
    tally
}

proptest! {
    #[test]
    fn tally_merge_is_associative_commutative_and_lossless(
        parts in proptest::collection::vec((proptest::collection::vec((0u32..9, 0u32..9, 0u32..9), 6), -100_000i64..100_000), 3)
    ) {
        let t: Vec<Tally> = parts.iter().enumerate().map(|(k, (p, e))| tally_of(p, *e, k as u64)).collect();
        let join = |a: &Tally, b: &Tally| { let mut x = a.clone(); x.merge(b); x };
        let left = join(&join(&t[0], &t[1]), &t[2]);
        prop_assert_eq!(&left, &join(&t[0], &join(&t[1], &t[2])));
        prop_assert_eq!(&left, &join(&t[2], &join(&t[1], &t[0])));
        prop_assert_eq!(left.sum(|c| c.enrolled), t.iter().map(|x| x.sum(|c| c.enrolled)).sum::<u32>());
        prop_assert_eq!(left.trinary().enrolled(), u64::from(left.sum(|c| c.enrolled)));
        prop_assert_eq!(left.errors.total(), u64::from(left.sum(|c| c.released)));
        prop_assert!(left.is_consistent());
    }

    #[test]
    fn slot_releases_once_and_hold_never_early(
        hold in any::<bool>(), effects in any::<bool>(), target in 0i64..100,
        steps in proptest::collection::vec((0u8..4, 0i64..20), 1..30),
    ) {
        let way = if hold { Way::Hold } else { Way::Throw };
        let mut slot = AgentSlot::receive(way, effects, LocalTimeUs(target), LocalTimeUs(0));
        let mut now = 0;
        let mut releases = 0;
        for (step, wait) in steps {
            now += wait;
            let at = LocalTimeUs(now);
            let before = slot.state();
            let release = match step {
                0 => slot.on_work_done(at),
                1 => slot.poll(at),
                2 => { if slot.cancel(at) { prop_assert!(now < target); } None }
                _ => { if before == SlotState::Received { slot.conflict(); } None }
            };
            if let Some(release) = release {
                releases += 1;
                let armed = slot.armed().unwrap().0;
                prop_assert!(!hold || now >= target);
                prop_assert_eq!(release.late, armed > target);
                prop_assert!(!(effects && release.late), "side effects must not happen late");
                prop_assert_eq!(slot.state(), SlotState::Released);
            }
        }
        prop_assert!(releases <= 1);
    }
}
