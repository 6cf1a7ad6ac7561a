//! Holds a task back until the power is cleaner, for `mesh30k run --within`.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership_core::registry::Breadth;
use mesh30k_resources::grid::GridHandle;
use mesh30k_tasks_core::deferral::{
    Decision, Deferral, Grid, Observation, SleepReason, latest_start,
};
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::schedule::net_mg_per_kwh;
use tokio::time::sleep;

use crate::requester::shared_task::SharedTask;
use crate::requester::survey::{Survey, Surveyor};
use crate::services::{Services, now};

/// The system clock is checked this often, because timers do not advance while the machine is
/// suspended.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// Returns when the task should start, and records why. The task locks no money while it waits.
pub(super) async fn wait_for_clean_power(SharedTask { context, task }: &SharedTask) {
    let submission = &task.submission();
    let options = &task.submission().spec.options;
    if !task.record().is_deferred() {
        return;
    }
    let Some(within_ms) = options.within_ms else {
        return;
    };

    let services = &context.services;
    let mut deferral = Deferral::new(
        latest_start(submission.at, within_ms, options.timeout_ms),
        options.timeout_ms,
    );

    let reason = loop {
        let mut survey = Surveyor {
            context,
            submission,
        }
        .survey(false, Breadth::Narrow)
        .await;
        let mut grids = Vec::new();
        for host in hosts(&survey) {
            match grid_of(services, host) {
                Ok(grid) => grids.extend(grid),
                Err(error) => {
                    tracing::warn!(%host, %error, "cannot read a host's grid intensity");
                    survey.obstacle = Some(error.into());
                }
            }
        }

        let may_be_incomplete = services.grid.is_some() || survey.obstacle.is_some();
        let observation = Observation {
            grids,
            may_be_incomplete,
            is_forbidden: survey.is_forbidden,
        };
        let (next, reason) = match deferral.step(now(), &observation) {
            Decision::Start(reason) => break reason,
            Decision::Sleep(next, reason) => (next, reason),
        };

        task.set_reason(match reason {
            SleepReason::CleanerPower(wait) => Some(wait.to_string()),
            SleepReason::Outage => survey
                .obstacle
                .map(|obstacle| format!("waiting: {obstacle}")),
            SleepReason::WarmingUp => {
                Some("waiting a few seconds for hosts and their grid intensity".to_owned())
            }
        });

        // Poll the system clock, because a timer does not advance while the machine is suspended.
        while now() < next {
            sleep(CLOCK_CHECK).await;
        }
    };

    task.log(Event::Started {
        detail: reason.to_string(),
    });
}

/// Returns the hosts that green placement would use: the attested ones and this node, or all if
/// none is attested. Otherwise any host could end the wait by claiming a clean country.
fn hosts(survey: &Survey) -> BTreeSet<NodeId> {
    let candidates = || survey.targets.iter().map(|target| target.candidate);
    let has_attested = candidates().any(|it| it.is_attested);
    candidates()
        .filter(|it| it.is_attested || it.is_local || !has_attested)
        .map(|it| it.id.host)
        .collect()
}

/// Returns a host's grid, less the host's renewable share. This node trusts its own feed, and the
/// ledger for other hosts.
fn grid_of(services: &Services, host: NodeId) -> Result<Option<Grid>, StateError> {
    let Some(node) = services.node(host) else {
        return Ok(None);
    };

    let (zone, mut grid) = services.ledger.reader().read(|state| {
        let zone = query::location(state, &node)?.zone;
        let records = [
            query::reported_intensity(state, zone)?,
            query::reported_intensity(state, zone.country().into())?,
        ];
        let live = records
            .into_iter()
            .flatten()
            .find(|it| it.fresh_mg_per_kwh(now()).is_some());
        let history = live.map(|record| record.history).unwrap_or_default();
        let mg_per_kwh = query::intensity(state, zone)?.mg_per_kwh;
        Ok::<_, StateError>((
            zone,
            Grid {
                mg_per_kwh,
                history,
                ..Grid::default()
            },
        ))
    })?;

    let own_feed = services.grid.as_ref().filter(|_| host == services.me());
    if let Some(mg_per_kwh) = own_feed.and_then(|feed| feed.live_mg_per_kwh(now())) {
        let history = own_feed.map(GridHandle::history).unwrap_or_default();
        grid = Grid {
            mg_per_kwh,
            history,
            ..Grid::default()
        };
    }

    // A forecast can be compared only with a live reading, not with an annual average.
    if !grid.history.is_empty()
        && let Some(feed) = &services.grid
        && (host == services.me() || feed.own_zone() == Some(zone))
    {
        grid.provider_forecast = feed.forecast(now());
    }

    let hours = grid.history.iter_mut().chain(&mut grid.provider_forecast);
    let values = hours
        .map(|hour| &mut hour.mg_per_kwh)
        .chain([&mut grid.mg_per_kwh]);
    for mg_per_kwh in values {
        *mg_per_kwh = net_mg_per_kwh(*mg_per_kwh, node.renewable_ppm);
    }
    Ok(Some(grid))
}
