//! Compares the predicted on-time rate with ground truth, for 560 agents in eight processes.

use std::time::Duration;

use mesh30k_arrival_core::event::{EventKind, Strategy};
use mesh30k_client::ApiClient;
use mesh30k_client::events::{self, EventRequest, IfTooSoon, When};
use mesh30k_client::wallet::Wallet;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::Stopwatch;

const EVENTS: u32 = 20;
const LEADS_MS: [i64; 7] = [150, 300, 450, 525, 600, 700, 850];
const SUMMARY_MAX: Duration = Duration::from_secs(30);

/// Means over all events with the same lead time. `arrived` and `predicted` are percentages.
#[derive(Clone, Copy, Debug, Default)]
struct Pooled {
    lead_ms: f64,
    arrived: f64,
    predicted: f64,
}

impl Pooled {
    fn add(&mut self, operator: &Wallet, nodes: &[ApiClient], when: When) {
        let order = EventRequest {
            when,
            ..EventRequest::cascade(Strategy::Hold)
        };
        let (started, report) = events::run(operator, &order, SUMMARY_MAX).unwrap();
        let releases = events::truth(nodes, started.id).unwrap().unwrap();
        let within = releases
            .iter()
            .filter(|row| row.error_us.abs() <= 10_000)
            .count();
        self.lead_ms += (started.at_us - started.plan.now_us) as f64 / 1e3 / f64::from(EVENTS);
        self.arrived += 100.0 * within as f64 / report.selected as f64 / f64::from(EVENTS);
        self.predicted += f64::from(started.plan.predicted_hit_ppm) / 1e4 / f64::from(EVENTS);
    }
}

/// Sends an `ask` event to 100 agents. Returns the time to collect all answers, divided by the
/// response time of the slowest agent.
fn ask(operator: &Wallet, nodes: &[ApiClient]) -> f64 {
    let kind = EventKind::Ask;
    let payload = b"state".to_vec();
    let order = EventRequest {
        kind,
        payload,
        sample: Some(100),
        ..EventRequest::cascade(Strategy::AtOnce)
    };
    let asked = Stopwatch::start();
    let (started, report) = events::run(operator, &order, SUMMARY_MAX).unwrap();
    let took = asked.elapsed();
    let releases = events::truth(nodes, started.id).unwrap().unwrap();
    let slowest_us = releases
        .iter()
        .filter_map(|row| row.turnaround_us)
        .max()
        .unwrap();
    eprintln!(
        "{} of 100 answers in {took:.0?}; the slowest agent took {} ms",
        report.acted,
        slowest_us / 1_000
    );
    if report.acted == 100 {
        took.as_micros() as f64 / slowest_us as f64
    } else {
        f64::INFINITY
    }
}

#[test]
#[ignore = "checks timings on a quiet machine, takes a minute: `make soak ARGS=lead_times::`"]
fn ask_latency_is_close_to_slowest_agent() {
    let mesh = TestMesh::start(8, 4, 600);
    let operator = mesh.wallet(OPERATOR, 1);
    let nodes: Vec<ApiClient> = mesh
        .numbers()
        .into_iter()
        .map(|number| mesh.api(number))
        .collect();
    let mut ratios = [(); 21].map(|()| ask(&operator, &nodes));
    ratios.sort_by(f64::total_cmp);
    eprintln!("all answers / slowest agent: {ratios:.2?}");
    assert!(ratios[ratios.len() / 2] <= 1.2);
}

#[test]
#[ignore = "160 events on a quiet machine, five minutes: `make soak ARGS=lead_times::`"]
fn default_lead_time_is_short_and_predictions_hold() {
    let mesh = TestMesh::start(8, 4, 600);
    let operator = mesh.wallet(OPERATOR, 1);
    let nodes: Vec<ApiClient> = mesh
        .numbers()
        .into_iter()
        .map(|number| mesh.api(number))
        .collect();
    let mut default = Pooled::default();
    let mut ladder = [Pooled::default(); LEADS_MS.len()];
    for _ in 0..EVENTS {
        default.add(&operator, &nodes, When::Best);
        for (pooled, ms) in ladder.iter_mut().zip(LEADS_MS) {
            pooled.add(
                &operator,
                &nodes,
                When::In {
                    us: ms * 1_000,
                    if_near: IfTooSoon::Go,
                },
            );
        }
    }
    for pooled in &ladder {
        eprintln!("asked for  {pooled:.2?}");
    }
    eprintln!("by default {default:.2?}");
    for pooled in ladder {
        let points = if pooled.lead_ms < 290.0 { 5.0 } else { 2.0 };
        assert!(
            (pooled.arrived - pooled.predicted).abs() <= points,
            "{pooled:?}"
        );
    }
    assert!(default.arrived >= 99.0, "{default:?}");
    let shortest = ladder
        .iter()
        .find(|pooled| pooled.arrived >= 99.0)
        .unwrap_or(&default);
    assert!(
        default.lead_ms <= 1.3 * shortest.lead_ms,
        "{default:?} beside {shortest:?}"
    );
}
