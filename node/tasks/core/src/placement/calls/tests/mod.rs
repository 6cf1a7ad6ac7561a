mod simulation;

use mesh30k_ledger::types::{NodeId, Uftns};
use proptest::prelude::*;

use super::*;
use crate::schedule::Scheduler;
use crate::schedule::choice::LeftReason;
use crate::schedule::tests::host;
use crate::spec::Prefer;

const CHEAP: u64 = 0;
const COSTLY: u64 = 1;

/// Returns an idle copy, whose agent and host have this number.
fn copy(number: u64) -> Candidate {
    let mut candidate = host(number);
    candidate.id.agent = Some(AgentId(number));
    candidate
}

/// A requester that sends one call at a time to a cheap and a costly copy.
struct Caller {
    observed: ObservedCalls,
    network: NetworkKind,
    reports_ms: [Option<u64>; 2],
    input_bytes: u64,
    now: TimeMs,
}

impl Caller {
    fn new(network: NetworkKind) -> Self {
        Self {
            observed: ObservedCalls::default(),
            network,
            reports_ms: [None; 2],
            input_bytes: 0,
            now: TimeMs(0),
        }
    }

    fn kind(&self) -> CallKind {
        CallKind::new(AgentQuery::default(), self.input_bytes)
    }

    fn survey(&self) -> Scheduler {
        let mut copies = [CHEAP, COSTLY].map(|number| Candidate {
            rate: Uftns(100 + number),
            work: self.reports_ms[number as usize].map(WorkTime::reported),
            ..copy(number)
        });
        self.observed
            .estimate(self.kind(), &mut copies.each_mut(), self.network, self.now);
        let mut scheduler = Scheduler::new(Prefer::Fast);
        scheduler.set_candidates(copies.to_vec());
        scheduler
    }

    /// Returns the copy for an ordinary call, and why the other is left.
    fn choice(&self) -> (u64, LeftReason) {
        let scheduler = self.survey();
        let placement = scheduler.choose(0, 0, |_| true, self.now).unwrap();
        let choice = scheduler.explain(&placement, 0, |_| None, self.now);
        (
            placement.candidate.id.host.0,
            choice.unwrap().left[0].reason,
        )
    }

    fn start(&mut self, number: u64) -> StartedCall {
        self.observed
            .on_started(self.kind(), AgentId(number), self.now)
    }

    fn call_on(&mut self, number: u64, took_ms: u64, end: CallEnd) {
        let call = self.start(number);
        self.now = self.now.plus_ms(took_ms);
        self.observed.on_ended(call, end, self.now);
    }

    /// Sends a call or a probe, and returns who got it. A copy without a work time fails at once.
    fn call(&mut self, times_ms: [Option<u64>; 2]) -> u64 {
        let scheduler = self.survey();
        let mut uncertain = vec![copy(CHEAP).id, copy(COSTLY).id];
        uncertain.retain(|on| scheduler.is_uncertain(*on));
        let number = match self.observed.take_probe(self.kind(), &uncertain, self.now) {
            Some(on) => on.host.0,
            None => self.choice().0,
        };
        match times_ms[number as usize] {
            Some(work_ms) => self.call_on(number, work_ms, CallEnd::Answered { work_ms }),
            None => self.call_on(number, 1, CallEnd::Failed),
        }
        number
    }

    /// Sends `count` calls, and returns how many the cheap copy got.
    fn calls(&mut self, count: usize, times_ms: [Option<u64>; 2]) -> usize {
        (0..count).filter(|_| self.call(times_ms) == CHEAP).count()
    }

    /// Returns a requester that has measured both copies.
    fn warm(work_ms: u64) -> Self {
        let mut caller = Self::new(NetworkKind::Public);
        for number in [CHEAP, COSTLY].repeat(SAMPLES_MAX) {
            caller.call_on(number, work_ms, CallEnd::Answered { work_ms });
        }
        caller
    }
}

#[test]
fn answer_outdates_an_earlier_report_of_a_single_call() {
    let mut caller = Caller::new(NetworkKind::Public);
    caller.call_on(CHEAP, 400, CallEnd::Answered { work_ms: 400 });
    let depth = |caller: &Caller, number, queued, reported_ms| {
        let load = QueueLoad {
            running: 1,
            queued,
            wait_ms: 250,
        };
        let observed = &caller.observed;
        let current =
            observed.current_load(caller.kind(), AgentId(number), load, TimeMs(reported_ms));
        current.depth()
    };

    assert_eq!(depth(&caller, CHEAP, 0, 250), 0);
    assert_eq!(depth(&caller, CHEAP, 0, 401), 1, "the report is newer");
    assert_eq!(depth(&caller, CHEAP, 1, 250), 2, "another call was waiting");
    assert_eq!(depth(&caller, COSTLY, 0, 250), 1, "it has not answered");
    caller.start(CHEAP);
    assert_eq!(depth(&caller, CHEAP, 0, 250), 1, "it has a new call");
}

#[test]
fn third_slow_call_moves_the_calls() {
    let mut caller = Caller::warm(200);
    assert_eq!(caller.calls(2, [Some(2_000), Some(200)]), 2);
    assert_eq!(caller.choice(), (CHEAP, LeftReason::Price));
    caller.call([Some(2_000), Some(200)]);
    assert_eq!(caller.choice(), (COSTLY, LeftReason::Slower));
}

#[test]
fn survey_that_finds_the_slow_copy_waits_for_the_fast_one() {
    let mut caller = Caller::warm(200);
    caller.calls(3, [Some(2_000), Some(200)]);
    let lags_ms = [CHEAP, COSTLY].map(|number| {
        caller
            .observed
            .lag_ms(caller.kind(), AgentId(number), caller.now)
    });
    assert_eq!(lags_ms, [1_800, 0]);
}

#[test]
fn about_equal_copy_keeps_its_calls_by_price() {
    for (cheap_ms, costly_ms) in [(90, 5), (1_400, 1_000), (80_000, 60_000)] {
        let mut caller = Caller::warm(costly_ms);
        assert_eq!(caller.calls(100, [Some(cheap_ms), Some(costly_ms)]), 100);
    }
}

#[test]
fn large_inputs_do_not_make_a_copy_look_slow() {
    let mut caller = Caller::warm(200);
    caller.input_bytes = 1 << 20;
    caller.calls(5, [Some(20_000); 2]);
    caller.input_bytes = 100;
    assert_eq!(caller.calls(100, [Some(200); 2]), 100);
}

#[test]
fn copy_that_fails_quickly_gets_only_probes_until_it_works() {
    let mut caller = Caller::warm(5_000);
    assert_eq!(caller.calls(3, [None, Some(5_000)]), 3);
    assert_eq!(caller.choice(), (COSTLY, LeftReason::Failures));
    assert_eq!(caller.calls(120, [None, Some(5_000)]), 10);

    caller.calls(12, [Some(5_000); 2]);
    assert_eq!(caller.calls(10, [Some(5_000); 2]), 10);
}

#[test]
fn hanging_copy_is_left_before_it_answers() {
    let mut caller = Caller::warm(200);
    for _ in 0..3 {
        caller.start(CHEAP);
    }
    assert_eq!(caller.choice().0, CHEAP);
    caller.now = caller.now.plus_ms(1_000);
    assert_eq!(caller.choice(), (COSTLY, LeftReason::Slower));
}

#[test]
fn timeouts_count_as_slow_calls_but_early_cancellations_prove_nothing() {
    let mut caller = Caller::warm(200);
    for took_ms in [5_000, 5_000, 5_000, 1, 1, 1] {
        caller.call_on(CHEAP, took_ms, CallEnd::Interrupted);
    }
    assert_eq!(caller.choice(), (COSTLY, LeftReason::Slower));
}

#[test]
fn recovery_is_noticed_while_the_other_copy_is_as_slow() {
    let mut caller = Caller::warm(200);
    caller.calls(20, [Some(2_000); 2]);
    assert_eq!(caller.choice(), (CHEAP, LeftReason::Price));
    caller.calls(30, [Some(2_000), Some(200)]);
    assert_eq!(caller.choice(), (COSTLY, LeftReason::Slower));
}

#[test]
fn report_of_speed_wins_calls_in_a_private_mesh_and_only_a_probe_elsewhere() {
    // The cheap copy gets one probe in a private mesh, and elsewhere all calls until the other's.
    for (network, expected) in [(NetworkKind::Private, 1), (NetworkKind::Public, 12)] {
        let mut caller = Caller::new(network);
        caller.reports_ms = [Some(2_000), Some(200)];
        assert_eq!(caller.calls(20, [Some(2_000), Some(200)]), expected);
    }
}

#[test]
fn report_shortens_a_paid_call_only_by_its_wait_behind_own_calls() {
    let mut caller = Caller::new(NetworkKind::Public);
    let [first, second] = [(); 2].map(|()| caller.start(CHEAP));
    assert_eq!(first.paid_work_ms(2_000, 1), 2_000);
    assert_eq!(second.paid_work_ms(2_000, 1), 1_500);
    assert_eq!(second.paid_work_ms(400, 200), 200);
}

#[test]
fn false_report_of_speed_earns_one_call() {
    let mut caller = Caller::new(NetworkKind::Public);
    caller.reports_ms = [None, Some(1)];
    assert_eq!(caller.calls(100, [Some(200), Some(2_000)]), 99);
}

proptest! {
    #[test]
    fn probes_are_at_most_one_call_in_twelve(
        calls in prop::collection::vec((0..8_u64, 0..60_000_u64), 0..300),
    ) {
        let mut caller = Caller::new(NetworkKind::Public);
        let uncertain: Vec<_> = (0..100).map(|number| copy(number).id).collect();
        let mut since_probe = 0;
        for (mut number, work_ms) in calls {
            if let Some(on) = caller.observed.take_probe(caller.kind(), &uncertain, caller.now) {
                prop_assert!(since_probe >= 12);
                since_probe = 0;
                number = on.host.0;
            }
            caller.call_on(number, work_ms, CallEnd::Answered { work_ms });
            since_probe += 1;
        }
    }
}
