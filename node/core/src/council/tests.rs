//! A convener and a host, with the messages between them carried by hand.

use mesh30k_ledger::types::{AgentId, Hash, NodeId};

use super::motion::{CLOSING_US, GRACE_US};
use super::*;
use crate::event::Event;
use crate::test_support::{context, key};
use crate::time::MeshTimeUs;

const START: MeshTimeUs = MeshTimeUs(0);
const READY: MeshTimeUs = MeshTimeUs(2_000_000);
const T: MeshTimeUs = MeshTimeUs(10_000_000);
const CONVENER: NodeId = NodeId(1);
const HOST: NodeId = NodeId(2);

fn event(members: u64, target: MeshTimeUs, nonce: u8) -> Event {
    let motion = Motion { convener: CONVENER, question: "Ship it?".to_owned() };
    motion.event((0..members).map(AgentId).collect(), target, &[nonce; 32])
}

struct Scene {
    event: Event,
    council: Council,
    barrier: Barrier,
}

impl Scene {
    /// The first of `members` have committed to `answers`.
    fn new(members: u64, answers: &[&str]) -> Self {
        let event = event(members, T, 0);
        let mut council = Council::open(START, event.clone(), |_| Some(HOST)).unwrap();
        let mut barrier = Barrier::default();
        for agent in &event.agents {
            assert_eq!(barrier.seat(START, &event, (*agent, "a"), Some(CONVENER), false), Ok(true));
        }
        for (agent, answer) in event.agents.iter().zip(answers) {
            let seat = SeatId { event: event.id, agent: *agent };
            let actions = barrier.on_ready(READY, seat, (*answer).to_owned(), Hash([9; 32])).unwrap();
            let [BarrierAction::Tell { message: ToConvener::Commit { commitment, .. }, .. }] = actions[..] else {
                panic!("{actions:?}")
            };
            assert!(!council.on_commit(CONVENER, commitment), "only its host speaks for an agent");
            assert!(council.on_commit(HOST, commitment));
            assert!(!council.on_commit(HOST, commitment));
        }
        Self { event, council, barrier }
    }

    fn seat(&self, agent: u64) -> SeatId {
        SeatId { event: self.event.id, agent: AgentId(agent) }
    }

    fn close(&mut self, now: MeshTimeUs) -> Vec<BarrierAction> {
        let Some(ToHost::Close { event, commitments }) = self.council.poll(now) else { panic!("still open") };
        self.barrier.on_close(now, CONVENER, event, &commitments)
    }

    fn revealed(&mut self, now: MeshTimeUs) -> Vec<Statement> {
        let statement = |action| match action {
            BarrierAction::Reveal { statement, .. } => Some(statement),
            _ => None,
        };
        self.barrier.poll(now, |_| true).into_iter().filter_map(statement).collect()
    }

    fn hear(&mut self, statement: Statement) -> Result<(), Forgery> {
        self.council.on_reveal(&context(), HOST, Some(key(2).public()), statement.sign(&context(), &key(2)))
    }

    fn states(&self) -> Vec<MemberState> {
        self.council.members().values().map(|member| member.state).collect()
    }
}

#[test]
fn answers_are_revealed_at_t_and_no_change_of_the_transcript_passes() {
    let mut scene = Scene::new(3, &["no", "Yes.\n", " yes"]);
    assert_eq!(scene.close(READY), []);
    assert_eq!(scene.revealed(T.minus_us(1)), []);
    scene.revealed(T).into_iter().for_each(|statement| scene.hear(statement).unwrap());
    assert_eq!((scene.council.poll(T), scene.council.is_complete(), scene.barrier.next_wakeup()), (None, true, None));
    let groups = [("Yes.".to_owned(), vec![AgentId(1), AgentId(2)]), ("no".to_owned(), vec![AgentId(0)])];
    assert_eq!(scene.council.transcript().groups(), groups);
    let changed = |change: fn(&mut Transcript)| {
        let mut transcript = scene.council.transcript().clone();
        change(&mut transcript);
        transcript.verify(&context(), |_| Some(key(2).public())).err()
    };
    let first = AgentId(0);
    assert_eq!(changed(|_| ()), None);
    assert_eq!(changed(|t| t.reveals[0].statement.answer.push('w')), Some(Forgery::Changed(first)));
    assert_eq!(changed(|t| t.reveals[0].statement.name.push('b')), Some(Forgery::Signature(first)));
    assert_eq!(changed(|t| t.commitments[2].hash = Hash::ZERO), Some(Forgery::OtherList(first)));
    assert_eq!(changed(|t| t.event.payload.push(0)), Some(Forgery::OtherList(first)));
    assert_eq!(changed(|t| t.commitments.push(t.commitments[0])), Some(Forgery::Twice(first)));
    assert_eq!(changed(|t| t.reveals.push(t.reveals[0].clone())), Some(Forgery::Twice(first)));
}

#[test]
fn neither_a_program_nor_its_host_changes_an_answer() {
    let mut scene = Scene::new(2, &["no", "yes"]);
    assert_eq!(scene.barrier.on_ready(READY, scene.seat(0), "yes".to_owned(), Hash::ZERO), Err(ReadyError::Changed));
    scene.close(READY);
    let honest = scene.revealed(T).remove(0);
    assert_eq!(scene.hear(Statement { answer: "yes".to_owned(), ..honest.clone() }), Err(Forgery::Changed(AgentId(0))));
    assert!(scene.hear(honest).is_err());
    scene.council.poll(T.plus_us(GRACE_US));
    assert!(scene.council.is_complete());
    assert_eq!(scene.states(), [MemberState::Refused, MemberState::Committed]);
}

#[test]
fn a_copied_commitment_cannot_be_opened() {
    let mut scene = Scene::new(2, &["42"]);
    let copy = Commitment { agent: AgentId(1), ..scene.council.transcript().commitments[0] };
    assert!(scene.council.on_commit(HOST, copy));
    scene.close(READY);
    let seen = scene.revealed(T).remove(0);
    assert_eq!(scene.hear(Statement { agent: AgentId(1), ..seen }), Err(Forgery::Changed(AgentId(1))));
}

#[test]
fn nothing_is_shown_without_the_conveners_list_or_after_a_freeze() {
    let mut scene = Scene::new(1, &["42"]);
    scene.barrier.on_close(READY, NodeId(9), scene.event.id, &scene.council.transcript().commitments);
    assert_eq!(scene.barrier.poll(T, |_| true), []);
    assert_eq!(scene.barrier.poll(T.plus_us(GRACE_US), |_| true), [BarrierAction::Stop(scene.seat(0))]);

    let mut scene = Scene::new(1, &["42"]);
    scene.close(READY);
    assert_eq!(scene.barrier.excuse(Absence::Frozen, |_| true), [BarrierAction::Stop(scene.seat(0))]);
    assert_eq!(scene.barrier.poll(T, |_| true), []);
}

#[test]
fn who_is_late_is_stopped_stays_counted_and_gets_longer_next_time() {
    let mut scene = Scene::new(2, &["42"]);
    let closing = T.minus_us(CLOSING_US);
    assert_eq!(scene.council.poll(closing.minus_us(1)), None);
    assert_eq!(scene.close(closing), [BarrierAction::Stop(scene.seat(1))]);
    assert_eq!(scene.barrier.on_ready(closing, scene.seat(1), String::new(), Hash::ZERO), Err(ReadyError::Over));
    assert!(!scene.council.on_commit(HOST, Commitment { agent: AgentId(1), hash: Hash::ZERO }));
    assert_eq!(scene.states(), [MemberState::Committed, MemberState::Silent]);
    let needs_us = [0, 1, 2].map(|agent| scene.barrier.needs_us(AgentId(agent), 3_000_000));
    assert_eq!(needs_us, [6_000_000, 19_000_000, 6_000_000]);
}

#[test]
fn others_have_a_program_work_once_an_event_and_within_a_budget() {
    let mut barrier = Barrier::default();
    let mut ask = |now: MeshTimeUs, nonce, is_own| {
        barrier.seat(now, &event(1, now.plus_us(T.0), nonce), (AgentId(0), "a"), Some(CONVENER), is_own)
    };
    for nonce in 0..60 {
        assert_eq!([ask(START, nonce, false), ask(START, nonce, false)], [Ok(true), Ok(false)]);
    }
    assert_eq!([ask(START, 200, false), ask(START, 200, true)], [Err(Absence::OverBudget), Ok(true)]);
    assert_eq!(ask(MeshTimeUs(3_600_000_000), 201, false), Ok(true));
}

#[test]
fn in_the_tree_a_program_acts_only_while_its_agent_holds_the_slot() {
    let event = event(1, T, 0);
    let seat = SeatId { event: event.id, agent: AgentId(0) };
    for (holds, told) in [(true, BarrierAction::Cue { seat, target: T }), (false, BarrierAction::Stop(seat))] {
        let mut barrier = Barrier::default();
        barrier.seat(START, &event, (seat.agent, "a"), None, false).unwrap();
        assert_eq!(barrier.on_ready(READY, seat, String::new(), Hash::ZERO), Ok(vec![BarrierAction::Arm(seat)]));
        assert_eq!(barrier.poll(barrier.next_wakeup().unwrap(), |_| holds), [told]);
        assert_eq!((barrier.poll(T, |_| holds), barrier.next_wakeup()), (Vec::new(), None));
    }
}
