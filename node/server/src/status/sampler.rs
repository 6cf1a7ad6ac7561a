//! Samples the node's key metrics for the trends, and serves `GET /v1/trends`.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use mesh30k_api::tasks::TaskState;
use mesh30k_api::trends::{TrendParams, Trends};
use mesh30k_ledger::query;
use mesh30k_ledger::types::TimeMs;
use mesh30k_membership_core::sli::Sli;
use mesh30k_runtime::{clock, supervise};
use tokio_util::sync::CancellationToken;

use super::trends::Sample;
use super::usage::UsageReading;
use crate::http::extract::Params;
use crate::state::{ApiState, Member};

/// Interval between samples. The shortest step of a trend contains three samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(20);
/// The trends are saved after this many samples (ten minutes), and at shutdown.
const SAMPLES_PER_SAVE: usize = 30;
const JOULES_PER_KWH: f64 = 3.6e6;

pub(crate) async fn trends(
    State(state): State<ApiState>,
    Params(params): Params<TrendParams>,
) -> Json<Trends> {
    Json(state.trends().read(params.range, TimeMs(clock::wall_ms())))
}

/// Samples the node's key metrics until `stop` is cancelled.
pub async fn sample_trends(state: &ApiState, stop: &CancellationToken) {
    let mut before = Totals::read(state);
    while !stop.is_cancelled() {
        for _ in 0..SAMPLES_PER_SAVE {
            if stop
                .run_until_cancelled(tokio::time::sleep(SAMPLE_EVERY))
                .await
                .is_none()
            {
                break;
            }
            let now = Totals::read(state);
            record_usage(state, &now);
            if let Ok(member) = state.member() {
                state
                    .trends()
                    .record(now.time, sample(state, member, &before, &now));
            }
            before = now;
        }
        let store = state.trends().clone();
        let _ = supervise::spawn_blocking("trends-save", move || store.save()).await;
    }
}

fn record_usage(state: &ApiState, now: &Totals) {
    let wire = state.control().counters().node;
    let reading = UsageReading {
        monotonic: now.monotonic,
        block_time: state.ledger().reader().tip().time,
        is_ready: now.is_ready,
        traffic_bytes: wire.wire_bytes_in.saturating_add(wire.wire_bytes_out),
        growth_bytes: state.ledger().reader().store().growth_bytes(),
    };
    state.usage().record(reading);
}

/// The counters at one time. A rate is the difference between two readings.
struct Totals {
    time: TimeMs,
    monotonic: TimeMs,
    is_ready: bool,
    transactions: u64,
    parts: u64,
    energy_j: f64,
    /// The numbers of agents that were on time in events, and of all agents in events.
    arrivals: Option<(f64, f64)>,
}

impl Totals {
    fn read(state: &ApiState) -> Self {
        let (parts, energy_j) = state.metrics().task_totals();
        let row = state
            .member()
            .ok()
            .and_then(|member| member.mesh.sectors().slis().store().last_row(Sli::Arrival));
        let arrivals = row.map(|row| {
            (
                row.value.unwrap_or(0) as f64 / 1e6 * row.samples as f64,
                row.samples as f64,
            )
        });
        Self {
            time: TimeMs(clock::wall_ms()),
            monotonic: clock::monotonic(),
            is_ready: state.not_ready().is_empty(),
            transactions: state.metrics().transactions_final.get(),
            parts,
            energy_j,
            arrivals,
        }
    }
}

fn sample(state: &ApiState, member: &Member, before: &Totals, now: &Totals) -> Sample {
    let minutes = now.monotonic.since_ms(before.monotonic) as f64 / 60_000.0;
    let rate = |count: u64| count as f64 / minutes;
    let is_new = |time: TimeMs| before.time < time && time <= now.time;

    let changed = member
        .tasks
        .list()
        .into_iter()
        .filter(|task| task.was_submitted_or_ended_after(before.time));
    let tasks: Vec<_> = changed.map(|task| task.status()).collect();
    let submitted = tasks.iter().filter(|task| is_new(task.created)).count();
    let failed = tasks
        .iter()
        .filter(|task| task.state == TaskState::Failed && task.ended.is_some_and(is_new))
        .count();

    let roster = member.mesh.roster();
    let health = member.mesh.health();
    let view = health.view();
    let report = health.report();
    let online = roster
        .nodes
        .keys()
        .filter(|node| !view.down.contains(*node))
        .count();

    let mg_per_kwh = roster.nodes.get(&member.mesh.me()).and_then(|node| {
        let intensity = state
            .ledger()
            .reader()
            .read(|view| query::intensity(view, query::location(view, &node.record)?.zone));
        Some(intensity.ok()?.mg_per_kwh)
    });
    let kwh_per_minute = (now.energy_j - before.energy_j) / JOULES_PER_KWH / minutes;
    let machine = member.tasks.resources().readings;

    let arrivals = before
        .arrivals
        .zip(now.arrivals)
        .map(|(before, now)| (now.0 - before.0, now.1 - before.1));
    // A node that is catching up executes old blocks, which are not current traffic.
    let is_current = before.is_ready && now.is_ready;

    [
        Some(online as f64),
        report.mode.map(|_| f64::from(report.active)),
        Some(rate(now.parts.saturating_sub(before.parts))),
        Some(rate(submitted as u64)),
        Some(rate(failed as u64)),
        is_current.then(|| rate(now.transactions.saturating_sub(before.transactions))),
        arrivals
            .filter(|(_, all)| *all > 0.0)
            .map(|(on_time, all)| (100.0 * on_time / all).clamp(0.0, 100.0)),
        mg_per_kwh.map(|mg| kwh_per_minute * mg as f64),
        machine
            .load_millicores
            .map(|load| f64::from(load) / 10.0 / f64::from(machine.machine_cores)),
    ]
}
