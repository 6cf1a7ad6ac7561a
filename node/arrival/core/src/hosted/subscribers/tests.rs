//! Tests with one host, whose wall clock is a minute ahead of mesh time.

use std::collections::BTreeSet;

use mesh30k_ledger::types::NodeId;
use proptest::prelude::*;

use super::super::ReportState;
use super::*;
use crate::event::{EventKind, Strategy as EventStrategy};

const AHEAD_US: i64 = 60_000_000;
const T: i64 = 5_000_000;
const GO: i64 = T - GO_AHEAD_US;
const END: i64 = T + 7_000_000;
const TOKEN: Hash = Hash([1; 32]);

struct OneEventPerHour;

impl AttachedAgents for OneEventPerHour {
    fn admit(&self, _: EventId, _: AgentId) -> Result<Handler, Miss> {
        Ok(Handler::Program {
            token: TOKEN,
            events_per_hour: 1,
        })
    }

    fn switch(&self, _: EventId, _: AgentId) -> Result<MeshTimeUs, Miss> {
        panic!("the event has no context")
    }
}

fn session(process: u8) -> SessionId {
    SessionId {
        token: TOKEN,
        name: Hash([process; 32]),
    }
}

fn event(target_us: i64) -> Event {
    EventKind::Broadcast.event(
        EventStrategy::Hold,
        MeshTimeUs(target_us),
        Vec::new(),
        &[0; 32],
    )
}

struct Scene {
    host: Subscribers,
    event: Event,
    now: HostTime,
    after: BTreeMap<u8, u64>,
}

impl Scene {
    fn new(agents: u64, target_us: i64) -> Self {
        let now = HostTime {
            mesh: MeshTimeUs(0),
            wall_us: AHEAD_US,
            monotonic_us: AHEAD_US.unsigned_abs(),
        };
        let mut scene = Self {
            host: Subscribers::new(0),
            event: event(target_us),
            now,
            after: BTreeMap::new(),
        };
        for agent in 0..agents {
            scene.enrol(agent);
        }
        scene.at(BATCH_US);
        scene
    }

    /// Creates a scene in which process 0 is ready to act for agent 0.
    fn ready() -> Self {
        let mut scene = Self::new(1, T);
        assert_eq!(
            scene.told(0),
            [Instruction::Prepare {
                at_us: T + AHEAD_US
            }]
        );
        scene.report(0, 0, ReportState::Ready, None);
        scene
    }

    fn going() -> Self {
        let mut scene = Self::ready();
        assert_eq!(
            scene.at(GO).told(0),
            [Instruction::Go {
                at_us: T + AHEAD_US
            }]
        );
        scene.steps();
        scene
    }

    fn enrol(&mut self, agent: u64) {
        self.host.enrol(self.now, &self.event, AgentId(agent));
    }

    fn at(&mut self, mesh_us: i64) -> &mut Self {
        let wall_us = mesh_us + AHEAD_US;
        self.now = HostTime {
            mesh: MeshTimeUs(mesh_us),
            wall_us,
            monotonic_us: wall_us.unsigned_abs(),
        };
        self.host.poll(self.now.mesh, &OneEventPerHour);
        assert!(
            self.host.next_wakeup().is_none_or(|at| at > self.now.mesh),
            "a due timer would spin"
        );
        self
    }

    /// Polls without acknowledging the answer, as if it were lost.
    fn peek(&mut self, process: u8) -> Vec<SessionNotice> {
        let after = *self.after.entry(process).or_default();
        self.host
            .on_poll(self.now.mesh, session(process), after, 0)
            .unwrap();
        self.host.deliver(self.now, session(process))
    }

    fn poll(&mut self, process: u8) -> Vec<SessionNotice> {
        let notices = self.peek(process);
        self.after
            .extend(notices.last().map(|notice| (process, notice.seq)));
        notices
    }

    fn told(&mut self, process: u8) -> Vec<Instruction> {
        self.poll(process)
            .iter()
            .map(|notice| notice.instruction)
            .collect()
    }

    fn report(
        &mut self,
        process: u8,
        agent: u64,
        state: ReportState,
        started_mesh_us: Option<i64>,
    ) {
        let started_us = started_mesh_us.map(|us| us.saturating_add(AHEAD_US));
        let report = Report {
            event: self.event.id,
            agent: AgentId(agent),
            state,
            started_us,
            text: None,
        };
        self.host.on_report(self.now, session(process), &report);
    }

    fn steps(&mut self) -> Vec<Progress> {
        self.host
            .take_progress()
            .into_iter()
            .map(|(_, _, step)| step)
            .collect()
    }

    fn misses(&mut self) -> Vec<MissReason> {
        let reason = |step| {
            if let Progress::Missed(miss) = step {
                Some(miss.reason)
            } else {
                None
            }
        };
        self.steps().into_iter().filter_map(reason).collect()
    }
}

#[test]
fn silence_has_the_reason_of_its_phase() {
    assert_eq!(Scene::new(1, T).at(END).misses(), [MissReason::NoProgram]);
    assert_eq!(Scene::ready().at(END).misses(), [MissReason::NoProgram]);
    assert_eq!(Scene::going().at(END).misses(), [MissReason::NoAnswer]);
    let mut hung = Scene::new(1, T);
    hung.poll(0);
    assert_eq!(hung.at(T).misses(), [MissReason::NotReady]);
    assert_eq!(hung.told(0), [Instruction::Cancel]);
}

#[test]
fn program_that_dies_between_polls_is_not_said_to_be_preparing() {
    let mut scene = Scene::new(1, T);
    scene.poll(0);
    let miss = Miss::new(
        MissReason::NotReady,
        "its program did not report that it was ready",
    );
    assert_eq!(
        scene.at(T).steps(),
        [Progress::Received, Progress::Missed(miss)]
    );
}

#[test]
fn preparation_waits_for_mesh_time() {
    let mut scene = Scene::new(0, T);
    scene.enrol(0);
    scene.host.set_clock_bound_us(None);
    assert_eq!(scene.at(GO - 2).told(0), []);
    scene.host.set_clock_bound_us(Some(0));
    assert_eq!(
        scene.at(GO - 1).told(0),
        [Instruction::Prepare {
            at_us: T + AHEAD_US
        }]
    );
}

#[test]
fn go_allows_for_the_clock_error_and_the_report_shows_the_delay() {
    for (bound_us, delay_us) in [(Some(150), 150), (Some(75_000), 2_000), (None, 2_000)] {
        let mut scene = Scene::ready();
        scene.host.set_clock_bound_us(bound_us);
        let at_us = T + delay_us + AHEAD_US;
        assert_eq!(scene.at(GO).told(0), [Instruction::Go { at_us }]);

        scene.at(T + delay_us).steps();
        scene.report(0, 0, ReportState::Started, Some(T + delay_us));
        assert_eq!(scene.steps(), [Progress::Started(MeshTimeUs(T + delay_us))]);
    }
}

#[test]
fn full_host_gets_one_notice_for_each_phase() {
    const AGENTS: u64 = 3_200;
    let sizes = |notices: Vec<SessionNotice>| -> Vec<u64> {
        notices.iter().map(|it| it.agents.len() as u64).collect()
    };

    let mut scene = Scene::new(AGENTS, T);
    assert_eq!(sizes(scene.poll(0)), [AGENTS]);
    for agent in 0..AGENTS {
        scene.report(0, agent, ReportState::Ready, None);
    }
    assert_eq!(sizes(scene.at(GO).poll(0)), [AGENTS]);
    scene.host.cancel(scene.event.id, (0..AGENTS).map(AgentId));
    assert_eq!(sizes(scene.poll(0)), [AGENTS]);
}

#[test]
fn disconnect_is_a_miss_unless_the_session_returns() {
    for (process, misses) in [(0, vec![]), (1, vec![MissReason::NoProgram])] {
        let mut scene = Scene::ready();
        scene.host.on_disconnect(scene.now.mesh, session(0));
        assert_eq!(scene.told(process), []);
        assert_eq!(scene.at(1_000_000).misses(), misses);
    }
}

#[test]
fn late_report_corrects_no_answer() {
    let mut scene = Scene::going();
    scene.host.on_disconnect(scene.now.mesh, session(0));
    assert_eq!(scene.at(T + 900_000).misses(), [MissReason::NoAnswer]);
    scene.report(0, 0, ReportState::Done, Some(T + 7));
    assert_eq!(
        scene.steps(),
        [Progress::Started(MeshTimeUs(T + 7)), Progress::Finished]
    );
}

#[test]
fn program_may_finish_after_its_poll_broke() {
    let mut scene = Scene::going();
    scene.at(T).report(0, 0, ReportState::Started, Some(T));
    scene.host.on_disconnect(scene.now.mesh, session(0));
    assert_eq!(scene.at(T + 900_000).misses(), [MissReason::NoAnswer]);
    scene.report(0, 0, ReportState::Done, Some(T));
    assert_eq!(scene.steps(), [Progress::Finished]);
}

#[test]
fn freeze_after_go_counts_only_if_the_program_obeys() {
    let obeys = (
        ReportState::Cancelled,
        None,
        Progress::Missed(MissReason::Frozen.into()),
    );
    let acts = (
        ReportState::Started,
        Some(T),
        Progress::Started(MeshTimeUs(T)),
    );
    for (state, started_us, step) in [obeys, acts] {
        let mut scene = Scene::going();
        scene
            .host
            .stop(scene.now.mesh, |_| Some(MissReason::Frozen.into()));
        assert_eq!(scene.told(0), [Instruction::Cancel]);
        scene.at(T).report(0, 0, state, started_us);
        assert_eq!(scene.steps(), [step]);
    }
}

#[test]
fn impossible_start_is_not_trusted() {
    for started_us in [i64::MIN, GO - 1, T + 1_000_000, i64::MAX] {
        let mut scene = Scene::going();
        scene
            .at(T)
            .report(0, 0, ReportState::Done, Some(started_us));
        assert_eq!(scene.misses(), [MissReason::NoAnswer]);
    }
}

#[test]
fn restarted_node_does_not_repeat_go() {
    let mut scene = Scene::going();
    scene.host = Subscribers::new(scene.now.monotonic_us);
    // The node started with a slow clock, which mesh time has now corrected.
    scene.now.wall_us += 5_000_000;
    scene.enrol(0);
    assert_eq!(scene.at(T - 1).told(0), []);
    assert_eq!(scene.misses(), [MissReason::NoAnswer]);
}

#[test]
fn minimum_needs_the_word_of_the_orchestrator() {
    for is_met in [false, true] {
        let mut scene = Scene::new(0, T);
        scene.event = Event {
            minimum: 1,
            orchestrator: Some(NodeId(1)),
            ..event(T)
        };
        scene.enrol(0);
        scene.at(1_000_000).poll(0);
        scene.report(0, 0, ReportState::Ready, None);
        assert_eq!(scene.at(GO).told(0), []);
        if is_met {
            scene.host.on_minimum_met(scene.event.id);
            assert_eq!(
                scene.told(0),
                [Instruction::Go {
                    at_us: T + AHEAD_US
                }]
            );
        }
        assert_eq!(
            scene.at(T).misses().contains(&MissReason::Cancelled),
            !is_met
        );
    }
}

#[test]
fn rate_limit_is_named() {
    let mut scene = Scene::new(1, T);
    scene.event = event(T + 1_000);
    scene.enrol(0);
    let steps = scene.at(GO).steps();
    assert!(
        matches!(&steps[..], [Progress::Missed(miss)] if miss.text.contains("limit is 1 per hour")),
        "{steps:?}"
    );
}

#[test]
fn distant_event_outlasts_a_freeze_and_needs_one_notice() {
    let day_us = 86_400_000_000;
    let mut scene = Scene::new(3_000, day_us);
    scene
        .host
        .stop(scene.now.mesh, |_| Some(MissReason::Frozen.into()));
    assert_eq!(scene.told(0), []);
    let lost = scene.at(day_us - T).peek(0);
    assert_eq!(
        lost.iter()
            .map(|notice| notice.agents.len())
            .collect::<Vec<_>>(),
        [3_000]
    );
    assert_eq!(scene.poll(0), lost);
}

/// What the programs were told, and what they said.
#[derive(Default)]
struct Logs {
    ready: BTreeSet<(u8, u64)>,
    gone: BTreeMap<u64, u8>,
    claimed: BTreeSet<(u8, u64, i64)>,
}

impl Logs {
    fn poll(&mut self, scene: &mut Scene, process: u8) {
        for notice in scene.poll(process) {
            let Instruction::Go { at_us } = notice.instruction else {
                continue;
            };
            assert!(at_us == T + AHEAD_US && scene.now.mesh.0 >= GO, "early");
            for AgentId(agent) in notice.agents {
                assert!(self.ready.contains(&(process, agent)), "go without ready");
                assert_eq!(self.gone.insert(agent, process), None, "twice");
            }
        }
    }
}

proptest! {
    #[test]
    fn never_twice_never_early_never_unreported(steps in prop::collection::vec((0..64_u8, 0..2_u8, 0..4_u64), 0..200)) {
        let mut scene = Scene::new(3, T);
        let mut logs = Logs::default();
        scene.at(T - 900_000);
        for (step, process, agent) in steps {
            let now_us = scene.now.mesh.0;
            match step {
                0 => scene.host.cancel(scene.event.id, [AgentId(agent)]),
                1..3 => scene.host.on_disconnect(scene.now.mesh, session(process)),
                3..7 => scene.enrol(agent),
                7..10 => drop(scene.peek(process)),
                10..25 => logs.poll(&mut scene, process),
                25..40 => {
                    logs.ready.insert((process, agent));
                    scene.report(process, agent, ReportState::Ready, None);
                }
                40..52 if now_us >= T => {
                    let state = [ReportState::Started, ReportState::Done, ReportState::Failed][usize::from(step % 3)];
                    logs.poll(&mut scene, process);
                    logs.claimed.insert((process, agent, now_us));
                    scene.report(process, agent, state, Some(now_us));
                }
                _ => _ = scene.at(now_us + 50_000),
            }
        }
        let mut started = BTreeSet::new();
        for (_, AgentId(agent), step) in scene.at(2 * END).host.take_progress() {
            match step {
                Progress::Started(at) => {
                    prop_assert!(started.insert(agent));
                    let may_report = |process| logs.gone.get(&agent).is_none_or(|told| *told == process);
                    prop_assert!((0..2).any(|by| may_report(by) && logs.claimed.contains(&(by, agent, at.0))));
                }
                Progress::Finished => prop_assert!(started.contains(&agent)),
                Progress::Missed(miss) => {
                    prop_assert!(!miss.reason.rules_out_start() || !logs.gone.contains_key(&agent));
                }
                Progress::Received | Progress::Ready { .. } => {}
            }
        }
    }
}
