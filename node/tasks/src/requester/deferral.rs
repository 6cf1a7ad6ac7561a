//! Holds a task back until the power is cleaner, for `mesh30k run --within`.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::registry::Breadth;
use mesh30k_tasks_core::deferral::{Grid, Wait, decide, latest_start};
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::schedule::net_mg_per_kwh;
use tokio::time::sleep;

use super::funding::Funding;
use super::survey::{Survey, Surveyor};
use crate::services::{Services, now};

/// Time between two decisions, in ms.
const DECIDE_EVERY_MS: u64 = 600_000;
/// Time between two surveys while a waiting task has no hosts, in ms.
const OUTAGE_RETRY_MS: u64 = 30_000;
/// A node that has just started knows no hosts and has no grid reading. It waits this often for a second to get them.
const WARM_UP_TRIES: u32 = 10;
/// The system clock is checked this often, because timers do not advance while the machine is suspended.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// Returns when the task should start, and records why. The task locks no money while it waits.
pub(super) async fn wait_for_clean_power(Funding { context, task }: &Funding) {
    let submission = &task.submission;
    let options = &task.submission.spec.options;
    let Some(within_ms) = options.within_ms.filter(|_| task.record().is_deferred()) else { return };
    let services = &context.services;
    let latest = latest_start(submission.at, within_ms, options.timeout_ms);
    let mut tries = 0;
    let mut has_waited = false;
    let detail = loop {
        let survey = Surveyor { context, submission }.survey(false, Breadth::Narrow).await;
        let grids: Vec<Grid> = hosts(&survey).into_iter().filter_map(|host| grid_of(services, host).ok()?).collect();
        let has_history = grids.iter().any(|grid| !grid.history.is_empty());
        let may_learn_more = grids.is_empty() || services.grid.is_some() || survey.obstacle.is_some();
        let is_warming_up = !has_history && may_learn_more && tries < WARM_UP_TRIES;
        let next = match decide(now(), latest, &grids) {
            Some(wait) => {
                (tries, has_waited) = (0, true);
                task.set_reason(Some(describe(&wait)));
                wait.until.min(now().plus_ms(DECIDE_EVERY_MS))
            }
            None if now() >= latest => break "starting now, to finish in time",
            // Starting during an outage or a freeze would fail a task that still has time.
            None if grids.is_empty() && has_waited => {
                task.set_reason(survey.obstacle.as_ref().map(|obstacle| format!("waiting: {obstacle}")));
                latest.min(now().plus_ms(OUTAGE_RETRY_MS))
            }
            None if is_warming_up && !survey.is_forbidden => {
                tries += 1;
                now().plus_ms(1_000)
            }
            None if grids.is_empty() => break "not waiting for cleaner power, because no host is available",
            None if grids.iter().any(|grid| grid.has_forecast(now(), latest)) => {
                break "starting now, because no cleaner power is forecast in time";
            }
            None if has_history => break "starting now, because a forecast needs yesterday's data for the coming hours",
            None => break "starting now, because no host's grid has live intensity data",
        };
        while now() < next {
            sleep(CLOCK_CHECK).await;
        }
    };
    task.log(Event::Started { detail: detail.to_owned() });
}

/// Returns the hosts that green placement would use. Otherwise any host could end the wait by claiming a clean country.
fn hosts(survey: &Survey) -> BTreeSet<NodeId> {
    let candidates = || survey.targets.iter().map(|target| target.candidate);
    let has_attested = candidates().any(|it| it.is_attested);
    candidates().filter(|it| it.is_attested || it.is_local || !has_attested).map(|it| it.id.host).collect()
}

fn describe(wait: &Wait) -> String {
    let now_g = wait.now_mg_per_kwh / 1_000;
    let forecast_g = wait.forecast_mg_per_kwh / 1_000;
    format!("waiting for cleaner power: {now_g} g/kWh now, {forecast_g} g/kWh forecast for {}", wait.until)
}

/// Returns a host's grid, less the host's renewable share. This node trusts its own feed, and the ledger for other hosts.
fn grid_of(services: &Services, host: NodeId) -> Result<Option<Grid>, StateError> {
    let Some(node) = services.node(host) else { return Ok(None) };
    let feed = services.grid.as_ref().filter(|_| host == services.me());
    let own = feed.and_then(|feed| Some(Grid { mg_per_kwh: feed.live_mg_per_kwh(now())?, history: feed.history() }));
    let mut grid = match own {
        Some(grid) => grid,
        None => services.ledger.read(|state| {
            let zone = query::location(state, &node)?.zone;
            let records = [zone, zone.country().into()].map(|zone| query::reported_intensity(state, zone));
            let live = records.into_iter().flatten().flatten().find(|it| it.fresh_mg_per_kwh(now()).is_some());
            let history = live.map(|record| record.history).unwrap_or_default();
            Ok::<_, StateError>(Grid { mg_per_kwh: query::intensity(state, zone)?.mg_per_kwh, history })
        })?,
    };
    let values = grid.history.iter_mut().map(|hour| &mut hour.mg_per_kwh).chain([&mut grid.mg_per_kwh]);
    values.for_each(|mg_per_kwh| *mg_per_kwh = net_mg_per_kwh(*mg_per_kwh, node.renewable_ppm));
    Ok(Some(grid))
}
